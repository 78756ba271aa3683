//! Versions and leases: VGET, VSET, VDEL.

use crate::spec::families::strings::GET;
use crate::spec::{ACCESS_DELETE, ACCESS_UPDATE, Keys, Spec, flag};

pub(crate) const VGET: Spec = Spec {
    name: "vget",
    arity: -2,
    syntax: "key [LEASE milliseconds] [REFRESH milliseconds] [NOWAIT]",
    flags: flag::READONLY | flag::FAST,
    summary: "Answers a value with its version; with LEASE one caller fills a missing key, and the others wait.",
    ..GET
};

pub(crate) const VSET: Spec = Spec {
    name: "vset",
    arity: -3,
    syntax: "key value [VER version/integer] [LEASE token/integer] \
             [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds] \
             [TAG tag [TAG tag ...]]",
    flags: flag::WRITE | flag::DENYOOM,
    keys: Keys::one(ACCESS_UPDATE),
    summary: "Sets a key unless it has had a higher version, or the lease is void.",
    ..GET
};

pub(crate) const VDEL: Spec = Spec {
    name: "vdel",
    arity: -4,
    syntax: "key VER version/integer [STALE milliseconds]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_DELETE),
    summary: "Removes a key unless it has a higher version, and refuses lower ones afterwards.",
    ..GET
};
