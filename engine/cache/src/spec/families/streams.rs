//! Streams: entries by their ids.

use keyspace::Names;

use crate::spec::{ACCESS_DELETE, ACCESS_METADATA, ACCESS_READ, ACCESS_UPDATE, Keys, Spec, category, flag};

/// Reads entries.
pub(super) const READ: Spec = Spec {
    arity: -4,
    syntax: "key start/string end/string [COUNT count]",
    flags: flag::READONLY,
    categories: category::STREAM,
    keys: Keys::one(ACCESS_READ),
    group: "stream",
    since: "5.0.0",
    complexity: "O(N), N entries answered",
    ..Spec::PLAIN
};

pub(crate) const XADD: Spec = Spec {
    name: "xadd",
    arity: -5,
    syntax: "key [NOMKSTREAM] [condition: KEEPREF | DELREF | ACKED] [trim: <strategy: MAXLEN | MINID> \
             [operator: = | ~] threshold [LIMIT count]] <id-selector: auto-id: * | id> field value [field value ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    tips: &["nondeterministic_output"],
    events: Names::stored("xadd"),
    summary: "Adds an entry behind all others of a stream, and answers its id.",
    complexity: "O(N), N fields and entries trimmed",
    ..READ
};

pub(crate) const XLEN: Spec = Spec {
    name: "xlen",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST,
    keys: Keys::one(ACCESS_METADATA),
    summary: "Answers how many entries a stream has.",
    complexity: "O(1)",
    ..READ
};

pub(crate) const XRANGE: Spec = Spec { name: "xrange", summary: "Answers the entries from one id to another.", ..READ };

pub(crate) const XREVRANGE: Spec = Spec {
    name: "xrevrange",
    syntax: "key end/string start/string [COUNT count]",
    summary: "Answers the entries from one id to another, the last one first.",
    ..READ
};

pub(crate) const XDEL: Spec = Spec {
    name: "xdel",
    arity: -3,
    syntax: "key id [id ...]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    events: Names::stored("xdel"),
    summary: "Removes entries, and answers how many were there.",
    complexity: "O(N), N ids",
    ..READ
};

pub(crate) const XDELEX: Spec = Spec {
    name: "xdelex",
    arity: -5,
    syntax: "key [condition: KEEPREF | DELREF | ACKED] <ids: IDS numids/integer id [id ...]>",
    since: "8.2.0",
    summary: "Removes entries, with or without what is pending of them, or only what no group needs.",
    ..XDEL
};

pub(crate) const XTRIM: Spec = Spec {
    name: "xtrim",
    arity: -4,
    syntax: "key <trim: <strategy: MAXLEN | MINID> [operator: = | ~] threshold [LIMIT count]> \
             [condition: KEEPREF | DELREF | ACKED]",
    flags: flag::WRITE,
    tips: &["nondeterministic_output"],
    events: Names::stored("xtrim"),
    summary: "Removes the first entries of a stream, and answers how many.",
    complexity: "O(N), N entries removed",
    ..XDEL
};

pub(crate) const XSETID: Spec = Spec {
    name: "xsetid",
    arity: -3,
    syntax: "key last-id [ENTRIESADDED entries-added/integer] [MAXDELETEDID max-deleted-id]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_UPDATE),
    events: Names::stored("xsetid"),
    summary: "Sets the last id of a stream, which new ones come behind.",
    complexity: "O(1)",
    ..READ
};
