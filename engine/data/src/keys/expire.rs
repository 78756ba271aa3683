//! Key expiration: the EXPIRE and TTL families, and PERSIST.
//!
//! Invariants
//! - An expiry time is in Unix milliseconds. The key is expired from that millisecond on.
//! - An expiry time that is not in the future deletes the key immediately.

use interface::spec::{ACCESS_READ, ACCESS_UPDATE, Keys, Spec, category, flag};
use interface::text::number;
use interface::time::Unit;
use interface::{Call, CommandError, Dataset};
use keyspace::Change;
use protocol::{Arg, Reply};

const EXPIRE_BASE: Spec = Spec {
    arity: -3,
    flags: flag::WRITE | flag::FAST,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_UPDATE),
    group: "generic",
    ..Spec::PLAIN
};

pub(crate) const EXPIRE: Spec = Spec {
    name: "expire",
    syntax: "key seconds [condition: NX | XX | GT | LT]",
    summary: "Sets the TTL of a key in seconds.",
    flags: EXPIRE_BASE.flags | flag::ONLY_EXPIRES,
    ..EXPIRE_BASE
};

pub(crate) fn expire(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::Seconds, reply)
}

pub(crate) const PEXPIRE: Spec = Spec {
    name: "pexpire",
    syntax: "key milliseconds [condition: NX | XX | GT | LT]",
    since: "2.6.0",
    summary: "Sets the TTL of a key in milliseconds.",
    flags: EXPIRE_BASE.flags | flag::ONLY_EXPIRES,
    ..EXPIRE_BASE
};

pub(crate) fn pexpire(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::Milliseconds, reply)
}

pub(crate) const EXPIREAT: Spec = Spec {
    name: "expireat",
    syntax: "key unix-time-seconds [condition: NX | XX | GT | LT]",
    since: "1.2.0",
    summary: "Sets the expiry time of a key as a Unix timestamp in seconds.",
    flags: EXPIRE_BASE.flags | flag::ONLY_EXPIRES,
    ..EXPIRE_BASE
};

pub(crate) fn expireat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::UnixSeconds, reply)
}

pub(crate) const PEXPIREAT: Spec = Spec {
    name: "pexpireat",
    syntax: "key unix-time-milliseconds [condition: NX | XX | GT | LT]",
    since: "2.6.0",
    summary: "Sets the expiry time of a key as a Unix timestamp in milliseconds.",
    flags: EXPIRE_BASE.flags | flag::ONLY_EXPIRES,
    ..EXPIRE_BASE
};

pub(crate) fn pexpireat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    set_expiry(dataset, call, Unit::UnixMilliseconds, reply)
}

pub(crate) const PERSIST: Spec = Spec {
    name: "persist",
    arity: 2,
    syntax: "key",
    since: "2.2.0",
    summary: "Removes the TTL of a key.",
    flags: EXPIRE_BASE.flags | flag::ONLY_EXPIRES,
    ..EXPIRE_BASE
};

pub(crate) fn persist(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let volatile = dataset.shards.peek_stored(&key).is_some_and(|item| item.record.expires_at_ms().is_some());
    if !volatile {
        dataset.touch(&key);
    }
    // Making room for the update may evict this key, in which case nothing is persisted.
    let persisted = volatile && dataset.commit(Change::Expire { key, at_ms: None })?;
    reply.integer(i64::from(persisted));
    Ok(())
}

/// Used to round to the nearest second.
const HALF_SECOND_MS: i64 = 500;

pub(crate) const TTL: Spec = Spec {
    name: "ttl",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE | flag::DESCRIBES,
    keys: Keys::one(ACCESS_READ),
    tips: &["nondeterministic_output"],
    summary: "Returns the remaining TTL in seconds: -1 if there is none, -2 if the key is missing.",
    ..EXPIRE_BASE
};

pub(crate) fn ttl(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply_expiry(dataset, call, reply, |at_ms, now_ms| (at_ms - now_ms + HALF_SECOND_MS) / 1000);
}

pub(crate) const PTTL: Spec = Spec {
    name: "pttl",
    since: "2.6.0",
    summary: "Returns the remaining TTL in milliseconds: -1 if there is none, -2 if the key is missing.",
    ..TTL
};

pub(crate) fn pttl(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply_expiry(dataset, call, reply, |at_ms, now_ms| at_ms - now_ms);
}

pub(crate) const EXPIRETIME: Spec = Spec {
    name: "expiretime",
    since: "7.0.0",
    tips: &[],
    summary: "Returns the expiry time in Unix seconds: -1 if there is none, -2 if the key is missing.",
    ..TTL
};

pub(crate) fn expiretime(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply_expiry(dataset, call, reply, |at_ms, _| at_ms / 1000 + i64::from(at_ms % 1000 >= HALF_SECOND_MS));
}

pub(crate) const PEXPIRETIME: Spec = Spec {
    name: "pexpiretime",
    summary: "Returns the expiry time in Unix milliseconds: -1 if there is none, -2 if the key is missing.",
    ..EXPIRETIME
};

pub(crate) fn pexpiretime(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    reply_expiry(dataset, call, reply, |at_ms, _| at_ms);
}

/// Replies with `in_unit(expiry, now)`. Both arguments are in Unix milliseconds.
fn reply_expiry(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>, in_unit: impl FnOnce(i64, i64) -> i64) {
    let signed = |ms: u64| i64::try_from(ms).expect("expiry times and the clock fit in i64");
    let now_ms = dataset.now.unix_ms;
    reply.integer(match dataset.shards.peek_stored(&call.key()).map(|item| item.record.expires_at_ms()) {
        None => -2,
        Some(None) => -1,
        Some(Some(at_ms)) => in_unit(signed(at_ms), signed(now_ms)),
    });
}

/// The NX, XX, GT and LT options, which restrict when an expiry time may change.
#[derive(Clone, Copy, Default)]
pub(crate) struct Conditions {
    only_if_none: bool,
    only_if_any: bool,
    only_later: bool,
    only_earlier: bool,
}

impl Conditions {
    /// Parses one optional condition from the start of `args`.
    pub fn first_of<'a>(args: &'a [Arg<'a>]) -> (Conditions, &'a [Arg<'a>]) {
        let mut conditions = Conditions::default();
        match args {
            [first, rest @ ..] if conditions.take(first.bytes()) => (conditions, rest),
            _ => (conditions, args),
        }
    }

    /// Records `option` and returns whether it is a condition.
    fn take(&mut self, option: &[u8]) -> bool {
        match option.to_ascii_lowercase().as_slice() {
            b"nx" => self.only_if_none = true,
            b"xx" => self.only_if_any = true,
            b"gt" => self.only_later = true,
            b"lt" => self.only_earlier = true,
            _ => return false,
        }
        true
    }

    fn parse(call: &Call<'_>) -> Result<Conditions, CommandError> {
        let mut conditions = Conditions::default();
        for option in call.args_from(3).iter().map(|arg| arg.bytes()) {
            if !conditions.take(option) {
                return Err(CommandError::new(format!("ERR Unsupported option {}", String::from_utf8_lossy(option))));
            }
        }
        let Conditions { only_if_none, only_if_any, only_later, only_earlier } = conditions;
        if only_if_none && (only_if_any || only_later || only_earlier) {
            return Err(CommandError::text("ERR NX and XX, GT or LT options at the same time are not compatible"));
        }
        if only_later && only_earlier {
            return Err(CommandError::text("ERR GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether the expiry time may change from `old` to `new`. No TTL counts as an infinite one.
    pub fn allow(self, old: Option<u64>, new: i64) -> bool {
        // Expiry times were parsed as `i64`, so this conversion preserves their order.
        let old = old.map(|at_ms| i64::try_from(at_ms).unwrap_or(i64::MAX));
        !(self.only_if_none && old.is_some()
            || self.only_if_any && old.is_none()
            || self.only_later && old.is_none_or(|old| new <= old)
            || self.only_earlier && old.is_some_and(|old| new >= old))
    }
}

fn set_expiry(dataset: &mut Dataset, call: &Call<'_>, unit: Unit, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let conditions = Conditions::parse(call)?;
    let number = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let now_ms = dataset.now.unix_ms;
    let Some(at_ms) = unit.expiry_ms(number, now_ms) else {
        return Err(CommandError::new(format!("ERR invalid expire time in '{}' command", call.command.name())));
    };
    let key = call.key();
    let old = dataset.shards.peek_stored(&key).map(|item| item.record.expires_at_ms());
    let Some(old_expiry) = old.filter(|old| conditions.allow(*old, at_ms)) else {
        dataset.touch(&key);
        reply.integer(0);
        return Ok(());
    };
    let change = match u64::try_from(at_ms) {
        Ok(at_ms) if at_ms > now_ms => Change::Expire { key, at_ms: Some(at_ms) },
        Ok(_) | Err(_) => Change::Remove { key },
    };
    debug_assert!(old_expiry.is_none_or(|at_ms| at_ms > now_ms), "an expired item was found");
    let changed = dataset.commit(change)?;
    reply.integer(i64::from(changed));
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn ttls_are_set_read_and_removed() {
        check(&[
            ("TTL k", ":-2"),
            ("PTTL k", ":-2"),
            ("EXPIRE k 10", ":0"),
            ("PERSIST k", ":0"),
            ("SET k v", "+OK"),
            ("TTL k", ":-1"),
            ("PERSIST k", ":0"),
            ("EXPIRE k 10", ":1"),
            ("PTTL k", ":10000"),
            ("PEXPIRE k 1499", ":1"),
            ("TTL k", ":1"),
            ("PEXPIRE k 1500", ":1"),
            ("TTL k", ":2"),
            ("EXPIREAT k 1700000100", ":1"),
            ("PTTL k", ":100000"),
            ("PEXPIREAT k 1700000000001", ":1"),
            ("PTTL k", ":1"),
            ("PERSIST k", ":1"),
            ("TTL k", ":-1"),
            ("GET k", "'v'"),
        ]);
    }

    #[test]
    fn an_expiry_time_in_the_past_deletes_the_key() {
        check(&[
            ("MSET a 1 b 2 c 3 d 4", "+OK"),
            ("EXPIRE a 0", ":1"),
            ("EXPIRE b -1", ":1"),
            ("EXPIREAT c 1", ":1"),
            ("PEXPIREAT d 1700000000000", ":1"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn conditions_control_whether_the_ttl_changes() {
        check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k 10 XX", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 10 NX", ":1"),
            ("EXPIRE k 20 NX", ":0"),
            ("EXPIRE k 20 LT", ":0"),
            ("EXPIRE k 10 LT", ":0"),
            ("EXPIRE k 10 GT", ":0"),
            ("EXPIRE k 20 GT", ":1"),
            ("TTL k", ":20"),
            ("EXPIRE k 15 xx lt", ":1"),
            ("TTL k", ":15"),
            ("EXPIRE k -1 GT", ":0"),
            ("PERSIST k", ":1"),
            ("EXPIRE k 10 LT", ":1"),
            ("PERSIST k", ":1"),
            ("EXPIRE k 10 XX LT", ":0"),
        ]);
    }

    #[test]
    fn invalid_expiry_times_are_rejected_as_in_redis() {
        check(&[
            ("SET k v", "+OK"),
            ("EXPIRE k", "-ERR wrong number of arguments for 'expire' command"),
            ("EXPIRE k x", "-ERR value is not an integer or out of range"),
            ("EXPIRE k 10 NX XX", "-ERR NX and XX, GT or LT options at the same time are not compatible"),
            ("EXPIRE k 10 NX GT", "-ERR NX and XX, GT or LT options at the same time are not compatible"),
            ("EXPIRE k 10 GT LT", "-ERR GT and LT options at the same time are not compatible"),
            ("EXPIRE k 10 FOO", "-ERR Unsupported option FOO"),
            ("EXPIRE k x FOO", "-ERR Unsupported option FOO"),
            ("EXPIRE k 9223372036854775807", "-ERR invalid expire time in 'expire' command"),
            ("EXPIRE k -9223372036854775808", "-ERR invalid expire time in 'expire' command"),
            ("PEXPIRE k 9223372036854775807", "-ERR invalid expire time in 'pexpire' command"),
            ("EXPIREAT k 9223372036854775807", "-ERR invalid expire time in 'expireat' command"),
            ("TTL k", ":-1"),
            ("PEXPIREAT k 9223372036854775807", ":1"),
            ("PTTL k", ":9223370336854775807"),
        ]);
    }

    #[test]
    fn a_longer_ttl_replaces_a_shorter_one() {
        let mut rig = Rig::new();
        rig.check(&[("SET k v PX 100", "+OK"), ("PEXPIRE k 1000", ":1")]);
        rig.advance_ms(999);
        rig.check(&[("GET k", "'v'"), ("PERSIST k", ":1")]);
        rig.advance_ms(10_000);
        rig.check(&[("GET k", "'v'"), ("DBSIZE", ":1")]);
    }

    #[test]
    fn active_expiry_deletes_keys_that_are_never_read() {
        let mut rig = Rig::new();
        for i in 0..100 {
            rig.check(&[(&format!("SET k{i} v PX {}", 1 + i), "+OK")]);
        }
        rig.check(&[("SET stays v", "+OK"), ("DBSIZE", ":101")]);
        rig.advance_ms(200);
        rig.maintain();
        rig.check(&[("DBSIZE", ":1")]);
    }

    /// Regression test: rounding by adding half a second overflowed.
    #[test]
    fn the_maximum_expiry_time_is_reported_in_seconds() {
        check(&[
            ("SET k v", "+OK"),
            ("PEXPIREAT k 9223372036854775807", ":1"),
            ("PEXPIRETIME k", ":9223372036854775807"),
            ("EXPIRETIME k", ":9223372036854776"),
            ("PEXPIREAT k 9223372036854775499", ":1"),
            ("EXPIRETIME k", ":9223372036854775"),
        ]);
    }
}
