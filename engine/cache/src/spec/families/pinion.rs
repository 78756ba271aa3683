//! PINION: what only Pinion has, its shards and the cores that own them.

use crate::spec::{Spec, flag};

pub(crate) const PINION: Spec = Spec {
    name: "pinion",
    arity: -2,
    since: "8.0.0",
    summary: "Container of the commands about shards, cores and nodes.",
    ..Spec::PLAIN
};

/// What needs the data of all cores, with nothing under way.
pub(super) const OVER_ALL: u32 = flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::ALL_CORES | flag::QUIET;

pub(super) const SUBCOMMAND: Spec = Spec { flags: flag::ADMIN | flag::NOSCRIPT, since: "8.0.0", ..Spec::PLAIN };

pub(crate) const PINION_SHARDS: Spec = Spec {
    name: "pinion|shards",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::GATHERS,
    tips: &["nondeterministic_output"],
    summary: "Answers which core has which shard, and what is in it.",
    complexity: "O(N), N shards and segments of memory",
    ..SUBCOMMAND
};

pub(crate) const PINION_MOVE_SHARD: Spec = Spec {
    name: "pinion|move-shard",
    arity: 4,
    syntax: "shard/integer core/integer",
    flags: OVER_ALL,
    summary: "Moves a shard to another core.",
    complexity: "O(N), N segments of the shard; all cores wait for their requests under way",
    ..SUBCOMMAND
};

pub(crate) const PINION_NODES: Spec = Spec {
    name: "pinion|nodes",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE,
    summary: "Answers the nodes of the cluster, for PINION PLAN-NODES and SET-NODES.",
    complexity: "O(N), N nodes",
    ..SUBCOMMAND
};

pub(crate) const PINION_PEER: Spec = Spec {
    name: "pinion|peer",
    arity: -2,
    syntax: "[MEMCACHED] [RELAY]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::LOADING | flag::STALE,
    summary: "Says that another node of the cluster asks on behalf of its clients, in this protocol.",
    ..SUBCOMMAND
};

pub(crate) const PINION_PLAN_NODES: Spec = Spec {
    name: "pinion|plan-nodes",
    arity: -3,
    syntax: "nodes/string [replicas: REPLICAS count/integer] [ring: RING-VNODES vnodes/integer]",
    summary: "Answers these nodes with the slots that they should have, for PINION SET-NODES.",
    complexity: "O(N), N slots",
    ..SUBCOMMAND
};

pub(crate) const PINION_REBALANCE: Spec = Spec {
    name: "pinion|rebalance",
    arity: 2,
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI,
    summary: "Gives each master its share of the slots, and answers how many move.",
    complexity: "O(N), N slots; their items move behind the answer",
    ..SUBCOMMAND
};

pub(crate) const PINION_DRAIN: Spec = Spec {
    name: "pinion|drain",
    arity: 3,
    syntax: "node-id",
    summary: "Sets a master's weight to 0, so that its slots move to the others, and answers how many move.",
    ..PINION_REBALANCE
};

pub(crate) const PINION_SET_NODES: Spec = Spec {
    name: "pinion|set-nodes",
    arity: -3,
    syntax: "nodes/string [NEWER]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::ALL_CORES | flag::QUIET | flag::LOADING | flag::STALE,
    summary: "Sets the nodes of the cluster and their slots, as CLUSTER NODES prints them.",
    complexity: "O(N), N keys that another node serves from now on; all cores wait",
    ..SUBCOMMAND
};

pub(crate) const PINION_HELP: Spec = Spec {
    name: "pinion|help",
    arity: 2,
    flags: flag::LOADING | flag::STALE,
    summary: "Lists the subcommands.",
    ..SUBCOMMAND
};
