//! One sorted set of several.

use keyspace::Names;

use crate::spec::families::sorted_sets::READ;
use crate::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, Spec, flag};

pub(crate) const ZUNION: Spec = Spec {
    name: "zunion",
    arity: -3,
    syntax: "numkeys key [key ...] [WEIGHTS weight [weight ...]] [AGGREGATE <aggregate: SUM | MIN | MAX | COUNT>] \
             [WITHSCORES]",
    flags: flag::READONLY | flag::MOVABLEKEYS,
    keys: Keys::counted(1, 1, ACCESS_READ),
    since: "6.2.0",
    summary: "Answers what is in any of several sorted sets.",
    complexity: "O(N)+O(M*log(M)), N members together, M of them different",
    ..READ
};

pub(crate) const ZINTER: Spec = Spec {
    name: "zinter",
    summary: "Answers what is in all of several sorted sets.",
    complexity: "O(N*K)+O(M*log(M)), N members of the smallest of K sets, M in all",
    ..ZUNION
};

pub(crate) const ZDIFF: Spec = Spec {
    name: "zdiff",
    syntax: "numkeys key [key ...] [WITHSCORES]",
    summary: "Answers what is in the first of several sorted sets and in none of the others.",
    complexity: "O(N*K)+O(M*log(M)), N members of the first of K sets, M in no other",
    ..ZUNION
};

pub(crate) const ZINTERCARD: Spec = Spec {
    name: "zintercard",
    syntax: "numkeys key [key ...] [LIMIT limit]",
    since: "7.0.0",
    summary: "Answers how many members are in all of several sorted sets.",
    complexity: "O(N*K), N members of the smallest of K sets",
    ..ZUNION
};

pub(crate) const ZUNIONSTORE: Spec = Spec {
    name: "zunionstore",
    arity: -4,
    syntax: "destination numkeys key [key ...] [WEIGHTS weight [weight ...]] \
             [AGGREGATE <aggregate: SUM | MIN | MAX | COUNT>]",
    flags: flag::WRITE | flag::DENYOOM | flag::MOVABLEKEYS,
    keys: Keys::stored_counted(ACCESS_OVERWRITE, ACCESS_READ),
    events: Names::stored("zunionstore"),
    since: "2.0.0",
    summary: "Stores what is in any of several sorted sets, and answers how many members that are.",
    ..ZUNION
};

pub(crate) const ZINTERSTORE: Spec = Spec {
    name: "zinterstore",
    events: Names::stored("zinterstore"),
    summary: "Stores what is in all of several sorted sets, and answers how many members that are.",
    complexity: ZINTER.complexity,
    ..ZUNIONSTORE
};

pub(crate) const ZDIFFSTORE: Spec = Spec {
    name: "zdiffstore",
    syntax: "destination numkeys key [key ...]",
    events: Names::stored("zdiffstore"),
    since: "6.2.0",
    summary: "Stores what is in the first of several sorted sets and in none of the others.",
    complexity: ZDIFF.complexity,
    ..ZUNIONSTORE
};
