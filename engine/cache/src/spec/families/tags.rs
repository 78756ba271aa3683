//! Tags and prefixes: TAG, INVALIDATE.

use crate::spec::{ACCESS_UPDATE, Keys, Spec, category, flag};

pub(crate) const TAG: Spec = Spec {
    name: "tag",
    arity: -3,
    syntax: "key tag [tag ...]",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_UPDATE),
    group: "generic",
    summary: "Adds tags to a key, by which INVALIDATE removes it.",
    ..Spec::PLAIN
};

pub(crate) const INVALIDATE: Spec = Spec {
    name: "invalidate",
    arity: -3,
    syntax: "<kind: TAG | PREFIX> name [name ...]",
    flags: flag::WRITE | flag::ALL_CORES | flag::NOSCRIPT | flag::NO_MULTI,
    categories: category::KEYSPACE | category::DANGEROUS,
    group: "generic",
    summary: "Removes all keys of the database with one of these tags or prefixes, on all nodes.",
    complexity: "O(N), N names; memory is freed afterwards",
    ..Spec::PLAIN
};
