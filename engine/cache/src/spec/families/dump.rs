//! Values as bytes that other servers read.

use keyspace::Names;

use crate::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, Spec, category, flag};

pub(crate) const DUMP: Spec = Spec {
    name: "dump",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::GLANCES,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_READ),
    tips: &["nondeterministic_output"],
    group: "generic",
    since: "2.6.0",
    summary: "Answers a value in the form that RESTORE takes, here or on a Redis or Valkey.",
    complexity: "O(N), N bytes of the value",
    ..Spec::PLAIN
};

pub(crate) const RESTORE: Spec = Spec {
    name: "restore",
    arity: -4,
    syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::KEYSPACE | category::DANGEROUS,
    keys: Keys::one(ACCESS_OVERWRITE),
    events: Names::stored("restore"),
    summary: "Stores a value that DUMP has answered.",
    ..DUMP
};

pub(crate) const RESTORE_ASKING: Spec = Spec {
    name: "restore-asking",
    group: "server",
    since: "3.0.0",
    summary: "RESTORE, as a Redis Cluster node replicates it while it imports a slot.",
    ..RESTORE
};
