//! Commands that return a value and modify its key: GETSET, GETDEL and GETEX.

use interface::spec::{ACCESS_MODIFY, ACCESS_TAKE, Keys, Spec, category, flag};
use interface::{Call, CommandError, Dataset, Found, value_of};
use item::Fields;
use keyspace::Change;
use l1::Put;
use protocol::Reply;

use crate::string::reply_text;
use crate::string::set::ExpiryOption;

pub(crate) const GETSET: Spec = Spec {
    name: "getset",
    arity: 3,
    syntax: "key value",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::STRING,
    keys: Keys::one(ACCESS_MODIFY),
    group: "string",
    summary: "Sets the value of a key and returns its previous value.",
    ..Spec::PLAIN
};

pub(crate) fn getset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    reply_current(dataset, call, reply)?;
    let put = Put { value: value_of(call.request.args()[2]), fields: Fields::STRING };
    dataset.commit(Change::Put { key, put })?;
    Ok(())
}

pub(crate) const GETDEL: Spec = Spec {
    name: "getdel",
    arity: 2,
    syntax: "key",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(ACCESS_TAKE),
    since: "6.2.0",
    summary: "Returns the value of a key and deletes the key.",
    ..GETSET
};

pub(crate) fn getdel(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if reply_current(dataset, call, reply)?.is_some() {
        dataset.commit(Change::Remove { key: call.key() })?;
    }
    Ok(())
}

pub(crate) const GETEX: Spec = Spec {
    name: "getex",
    arity: -2,
    syntax: "key [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
             | PERSIST]",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::one(&["RW", "access", "update"]),
    // Without options, GETEX is a plain read.
    only_reads: |args| args.len() == 2,
    since: "6.2.0",
    summary: "Returns the value of a key and optionally sets or removes its TTL.",
    ..GETSET
};

pub(crate) fn getex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let mut expiry = ExpiryOption::default();
    let mut rest = call.args_from(2).iter().map(|arg| arg.bytes());
    while let Some(option) = rest.next() {
        if !expiry.take(option, &mut rest, b"persist") {
            return Err(CommandError::SYNTAX);
        }
    }
    let (key, now_ms) = (call.key(), dataset.now.unix_ms);
    let Some(old_expiry_ms) = reply_current(dataset, call, reply)? else { return Ok(()) };
    let new_expiry_ms = expiry.resolve(call, now_ms)?;
    match new_expiry_ms {
        Some(at_ms) if at_ms <= now_ms => dataset.commit(Change::Remove { key })?,
        Some(at_ms) => dataset.commit(Change::Expire { key, at_ms: Some(at_ms) })?,
        None if expiry.has_keyword && old_expiry_ms.is_some() => dataset.commit(Change::Expire { key, at_ms: None })?,
        None => false,
    };
    Ok(())
}

/// Replies with the value. Returns the key's expiry time, or `None` if the key is missing.
fn reply_current(
    dataset: &mut Dataset,
    call: &Call<'_>,
    reply: &mut Reply<'_>,
) -> Result<Option<Option<u64>>, CommandError> {
    let text = dataset.read(&call.key()).string()?;
    match &text {
        Some(text) => reply_text(reply, text),
        None => reply.null(),
    }
    Ok(text.map(|text| text.record.expires_at_ms()))
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn the_old_value_is_returned() {
        check(&[
            ("GETSET k a", "nil"),
            ("GETSET k b", "'a'"),
            ("GET k", "'b'"),
            ("EXPIRE k 10", ":1"),
            ("GETSET k c", "'b'"),
            ("TTL k", ":-1"),
            ("GETDEL k", "'c'"),
            ("GETDEL k", "nil"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn getex_changes_the_ttl() {
        check(&[
            ("GETEX k", "nil"),
            ("SET k v", "+OK"),
            ("GETEX k", "'v'"),
            ("TTL k", ":-1"),
            ("GETEX k EX 10", "'v'"),
            ("PTTL k", ":10000"),
            ("GETEX k", "'v'"),
            ("PTTL k", ":10000"),
            ("GETEX k PX 1500", "'v'"),
            ("PTTL k", ":1500"),
            ("GETEX k EXAT 1700000020", "'v'"),
            ("PTTL k", ":20000"),
            ("GETEX k PXAT 1700000000001", "'v'"),
            ("PTTL k", ":1"),
            ("GETEX k PERSIST", "'v'"),
            ("TTL k", ":-1"),
            ("GETEX k PERSIST PERSIST", "'v'"),
            ("GETEX k EX 10 EX 20", "'v'"),
            ("TTL k", ":20"),
            ("GETEX k EXAT 1", "'v'"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn invalid_options_are_rejected_as_in_redis() {
        check(&[
            ("GETEX", "-ERR wrong number of arguments for 'getex' command"),
            ("GETEX k FOO", "-ERR syntax error"),
            ("GETEX k EX", "-ERR syntax error"),
            ("GETEX k EX 10 PX 10", "-ERR syntax error"),
            ("GETEX k EX 10 PERSIST", "-ERR syntax error"),
            ("GETEX k PERSIST EX 10", "-ERR syntax error"),
            ("GETEX k KEEPTTL", "-ERR syntax error"),
            ("GETEX k EX x", "nil"),
            ("SET k v EX 5", "+OK"),
            ("GETEX k EX x", "-ERR value is not an integer or out of range"),
            ("GETEX k EX 0", "-ERR invalid expire time in 'getex' command"),
            ("GETEX k PX -1", "-ERR invalid expire time in 'getex' command"),
            ("GETEX k EX 9223372036854775807", "-ERR invalid expire time in 'getex' command"),
            ("TTL k", ":5"),
        ]);
    }

    #[test]
    fn an_expired_value_is_not_returned() {
        let mut rig = Rig::new();
        rig.check(&[("SET k v PX 10", "+OK")]);
        rig.advance_ms(10);
        rig.check(&[("GETEX k EX 10", "nil"), ("GETDEL k", "nil"), ("GETSET k w", "nil"), ("TTL k", ":-1")]);
    }

    #[test]
    fn getset_keeps_the_old_value_when_out_of_memory() {
        let mut rig = Rig::with(&[("maxmemory", "8388608")]);
        let huge = "x".repeat(rig.cache().value_bytes_max() + 1);
        rig.check(&[
            ("SET k old", "+OK"),
            (
                &format!("GETSET k {huge}"),
                "-OOM command not allowed when a value exceeds 1048576 bytes, an eighth of 'maxmemory'.",
            ),
            ("GET k", "'old'"),
        ]);
    }
}
