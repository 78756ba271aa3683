//! SET with all its options, and its older forms SETNX, SETEX, PSETEX.

use protocol::Arg;

use crate::spec::{ACCESS_INSERT, ACCESS_OVERWRITE, ACCESS_VARIABLE, Keys, Spec, category, flag};
use crate::words::number;

/// True if SET has no condition and does not want the old value.
fn is_plain(args: &[Arg<'_>]) -> bool {
    args[3..].iter().all(|arg| {
        // A deadline's option or its number; all others are conditions, or want the old value.
        let is_option = |name: &str| arg.bytes().eq_ignore_ascii_case(name.as_bytes());
        ["ex", "px", "exat", "pxat"].into_iter().any(is_option) || number::parse(arg.bytes()).is_some()
    })
}

pub(crate) const SET: Spec = Spec {
    name: "set",
    arity: -3,
    syntax: "key value \
             [condition: NX | XX | IFEQ comparison-value | IFNE comparison-value | IFDEQ digest | IFDNE digest] \
             [GET] \
             [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
             | KEEPTTL] \
             [TAG tag [TAG tag ...]]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::one(ACCESS_VARIABLE),
    overwrites: is_plain,
    group: "string",
    summary: "Sets a key, on conditions and with a deadline if asked to.",
    ..Spec::PLAIN
};

pub(crate) const SETNX: Spec = Spec {
    name: "setnx",
    arity: 3,
    syntax: "key value",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    keys: Keys::one(ACCESS_INSERT),
    summary: "Sets a key that does not exist.",
    overwrites: |_| false,
    ..SET
};

pub(crate) const SETEX: Spec = Spec {
    name: "setex",
    arity: 4,
    syntax: "key seconds value",
    keys: Keys::one(ACCESS_OVERWRITE),
    since: "2.0.0",
    summary: "Sets a key that expires after so many seconds.",
    overwrites: |_| true,
    ..SET
};

pub(crate) const PSETEX: Spec = Spec {
    name: "psetex",
    syntax: "key milliseconds value",
    since: "2.6.0",
    summary: "Sets a key that expires after so many milliseconds.",
    ..SETEX
};
