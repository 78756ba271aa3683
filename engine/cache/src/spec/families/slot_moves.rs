//! What has slots move from one node of a cluster to another with their items.

use crate::spec::families::cluster_changes::CHANGE;
use crate::spec::families::pinion::{OVER_ALL, SUBCOMMAND};
use crate::spec::{ACCESS_METADATA, ACCESS_OVERWRITE, ACCESS_UPDATE, Keys, Names, Spec, flag};

pub(crate) const CLUSTER_SETSLOT: Spec = Spec {
    name: "cluster|setslot",
    arity: -4,
    syntax: "slot/integer <subcommand: IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE>",
    flags: flag::ADMIN | flag::STALE | flag::NO_MULTI,
    summary: "NODE has a slot move to a master with its items; the other words are taken, and not needed.",
    complexity: "O(1)",
    ..CHANGE
};

pub(crate) const PINION_EXPECT_SLOTS: Spec = Spec {
    name: "pinion|expect-slots",
    arity: -3,
    syntax: "session/integer [first/integer last/integer [first/integer last/integer ...]]",
    flags: OVER_ALL,
    summary: "Gets ready for the items of slots that another node hands over; without slots that move is off.",
    complexity: "O(N), N keys of these slots here",
    ..SUBCOMMAND
};

pub(crate) const PINION_EXPORT: Spec = Spec {
    name: "pinion|export",
    arity: 3,
    syntax: "key",
    flags: flag::ADMIN | flag::READONLY | flag::NOSCRIPT,
    keys: Keys::at(2, ACCESS_METADATA),
    summary: "Answers an item with its deadline and flags, for PINION IMPORT.",
    complexity: "O(N), N elements",
    ..SUBCOMMAND
};

pub(crate) const PINION_HOLD_SLOTS: Spec = Spec {
    name: "pinion|hold-slots",
    arity: -2,
    syntax: "[first/integer last/integer [first/integer last/integer ...]]",
    flags: OVER_ALL | flag::LOADING | flag::STALE,
    summary: "Has clients of these slots wait, and those of others go on.",
    complexity: "O(N), N slots; all cores wait for their requests under way",
    ..SUBCOMMAND
};

pub(crate) const PINION_IMPORT: Spec = Spec {
    name: "pinion|import",
    arity: -6,
    syntax: "key unix-time-milliseconds flags/integer value [marks]",
    flags: flag::ADMIN | flag::WRITE | flag::DENYOOM | flag::NOSCRIPT,
    keys: Keys::at(2, ACCESS_OVERWRITE),
    events: Names::stored("restore"),
    summary: "Takes an item in that PINION EXPORT has answered; without a value it removes the key.",
    complexity: "O(N), N elements",
    ..SUBCOMMAND
};

pub(crate) const PINION_MARK: Spec = Spec {
    name: "pinion|mark",
    arity: 4,
    syntax: "key marks",
    keys: Keys::at(2, ACCESS_UPDATE),
    summary: "Gives an item the version and the tags that it has at its master.",
    complexity: "O(1)",
    ..PINION_IMPORT
};

pub(crate) const PINION_MOVE_SLOTS: Spec = Spec {
    name: "pinion|move-slots",
    arity: -5,
    syntax: "node-id first/integer last/integer [first/integer last/integer ...]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI,
    summary: "Has the masters of these slots hand them to another one, with their items.",
    complexity: "O(N), N slots; their items move behind the answer",
    ..SUBCOMMAND
};

/// What every core answers.
const ASKS_ALL: u32 = flag::ADMIN | flag::NOSCRIPT | flag::NO_MULTI | flag::GATHERS | flag::LOADING | flag::STALE;

pub(crate) const PINION_RELEASED: Spec = Spec {
    name: "pinion|released",
    arity: 3,
    syntax: "epoch/integer",
    flags: ASKS_ALL,
    summary: "Says that the slots that come in an epoch have no other master; answers this node's epoch.",
    ..SUBCOMMAND
};

pub(crate) const PINION_TRACK_SLOTS: Spec = Spec {
    name: "pinion|track-slots",
    flags: ASKS_ALL,
    summary: "Notes the keys of these slots as unsent, and again whenever they change.",
    complexity: "O(N), N slots",
    ..PINION_HOLD_SLOTS
};

pub(crate) const PINION_UNSENT_KEYS: Spec = Spec {
    name: "pinion|unsent-keys",
    arity: 3,
    syntax: "count",
    flags: ASKS_ALL,
    summary: "Takes about so many unsent keys from each core.",
    complexity: "O(N), N keys",
    ..SUBCOMMAND
};
