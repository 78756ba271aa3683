//! Deadlines of a hash's fields.

use keyspace::Names;

use crate::spec::families::hash::{READ, WRITE};
use crate::spec::{ACCESS_MODIFY, ACCESS_TAKE, Keys, Spec, flag};

pub(crate) const HEXPIRE: Spec = Spec {
    name: "hexpire",
    arity: -6,
    syntax: "key seconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    events: Names::stored("hexpire"),
    since: "7.4.0",
    summary: "Lets fields expire after so many seconds.",
    complexity: "O(N), N fields",
    ..WRITE
};

pub(crate) const HPEXPIRE: Spec = Spec {
    name: "hpexpire",
    syntax: "key milliseconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Lets fields expire after so many milliseconds.",
    ..HEXPIRE
};

pub(crate) const HEXPIREAT: Spec = Spec {
    name: "hexpireat",
    syntax: "key unix-time-seconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Lets fields expire at a Unix time in seconds.",
    ..HEXPIRE
};

pub(crate) const HPEXPIREAT: Spec = Spec {
    name: "hpexpireat",
    syntax: "key unix-time-milliseconds [condition: NX | XX | GT | LT] FIELDS numfields field [field ...]",
    summary: "Lets fields expire at a Unix time in milliseconds.",
    ..HEXPIRE
};

pub(crate) const HPERSIST: Spec = Spec {
    name: "hpersist",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    events: Names::stored("hpersist"),
    summary: "Takes the deadlines of fields away.",
    ..HEXPIRE
};

pub(crate) const HTTL: Spec = Spec {
    name: "httl",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    tips: &["nondeterministic_output"],
    since: "7.4.0",
    summary: "Answers how many seconds fields have left.",
    complexity: "O(N), N fields",
    ..READ
};

pub(crate) const HPTTL: Spec =
    Spec { name: "hpttl", summary: "Answers how many milliseconds fields have left.", ..HTTL };

pub(crate) const HEXPIRETIME: Spec = Spec {
    name: "hexpiretime",
    tips: &[],
    summary: "Answers the Unix times in seconds at which fields expire.",
    ..HTTL
};

pub(crate) const HPEXPIRETIME: Spec = Spec {
    name: "hpexpiretime",
    summary: "Answers the Unix times in milliseconds at which fields expire.",
    ..HEXPIRETIME
};

pub(crate) const HGETEX: Spec = Spec {
    name: "hgetex",
    arity: -5,
    syntax: "key [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds | \
             PERSIST] FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_MODIFY),
    since: "8.0.0",
    summary: "Answers the values of fields and changes their deadlines.",
    ..HEXPIRE
};

pub(crate) const HSETEX: Spec = Spec {
    name: "hsetex",
    arity: -6,
    syntax: "key [key-condition: NX | XX] [condition: FNX | FXX] [expiration: EX seconds | PX milliseconds | \
             EXAT unix-time-seconds | PXAT unix-time-milliseconds | KEEPTTL] FIELDS numfields field value \
             [field value ...]",
    events: Names::stored("hset"),
    since: "8.0.0",
    summary: "Sets fields with a deadline, if all or none of them exist.",
    ..HEXPIRE
};

pub(crate) const HGETDEL: Spec = Spec {
    name: "hgetdel",
    arity: -5,
    syntax: "key FIELDS numfields field [field ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_TAKE),
    events: Names::stored("hdel"),
    since: "8.0.0",
    summary: "Answers the values of fields and removes them.",
    ..HEXPIRE
};
