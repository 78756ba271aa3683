//! MSETNX and MSETEX, which set either all of their keys or none.

use interface::spec::{ACCESS_OVERWRITE, Keys, Spec, category, flag};
use interface::steps::Steps;
use interface::text::number;
use interface::{Call, CommandError, Dataset, KEY_TOO_LONG, value_of};
use item::{Fields, KEY_BYTES_MAX, Key};
use keyspace::{Change, Source};
use l1::Put;
use protocol::{Arg, Reply};

use crate::string::conditional::Condition;
use crate::string::set::{Expiry, ExpiryOption, existence};

pub(crate) const MSETNX: Spec = Spec {
    name: "msetnx",
    arity: -3,
    syntax: "key value [key value ...]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::every(2, ACCESS_OVERWRITE),
    group: "string",
    since: "1.0.1",
    summary: "Sets several keys only if none of them exists.",
    complexity: "O(N) where N is the number of keys",
    ..Spec::PLAIN
};

pub(crate) fn msetnx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.len().is_multiple_of(2) {
        return Err(CommandError::arity(call.command));
    }
    let are_set = set_all(dataset, call, call.args_from(1), Condition::IfMissing, Expiry::Never)?;
    reply.integer(i64::from(are_set));
    Ok(())
}

pub(crate) const MSETEX: Spec = Spec {
    name: "msetex",
    arity: -4,
    syntax: "numkeys key value [key value ...] [condition: NX | XX] \
             [expiration: EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds \
             | KEEPTTL]",
    flags: flag::WRITE | flag::DENYOOM | flag::MOVABLEKEYS,
    keys: Keys::counted(1, 2, ACCESS_OVERWRITE),
    since: "8.4.0",
    summary: "Sets several keys with one TTL, optionally only if all or none of them exist.",
    ..MSETNX
};

pub(crate) fn msetex(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const BAD_COUNT: CommandError = CommandError::text("ERR invalid numkeys value or out of range");
    // A count above `i32::MAX` exceeds any request, so it is invalid too.
    let count = number::parse(call.arg(1)).and_then(|count| i32::try_from(count).ok()).filter(|count| *count > 0);
    let count = count.ok_or(BAD_COUNT)? as usize;
    let given = call.args_from(2);
    let bytes_of_pairs = count.checked_mul(2).and_then(|args| given.split_at_checked(args));
    let (pairs, options) = bytes_of_pairs.ok_or(CommandError::SYNTAX)?;
    let mut expiry = ExpiryOption::default();
    let mut condition = Condition::Always;
    let mut rest = options.iter().map(|arg| arg.bytes());
    while let Some(option) = rest.next() {
        if let Some(given) = existence(option).filter(|given| [Condition::Always, *given].contains(&condition)) {
            condition = given;
        } else if !expiry.take(option, &mut rest, b"keepttl") {
            return Err(CommandError::SYNTAX);
        }
    }
    let has_keyword = expiry.has_keyword;
    let expiry = match expiry.resolve(call, dataset.now.unix_ms)? {
        Some(at_ms) => Expiry::AtMs(at_ms),
        None if has_keyword => Expiry::Keep,
        None => Expiry::Never,
    };
    let are_set = set_all(dataset, call, pairs, condition, expiry)?;
    reply.integer(i64::from(are_set));
    Ok(())
}

/// Sets all `pairs` if `condition` holds for every key. Returns whether they were set.
fn set_all(
    dataset: &mut Dataset,
    call: &Call<'_>,
    pairs: &[Arg<'_>],
    condition: Condition<'_>,
    expiry: Expiry,
) -> Result<bool, CommandError> {
    let now_ms = dataset.now.unix_ms;
    let pairs = || pairs.as_chunks::<2>().0.iter().map(|pair| (pair[0].bytes(), pair[1]));
    if pairs().any(|(key, _)| key.len() > KEY_BYTES_MAX) {
        return Err(KEY_TOO_LONG);
    }
    for (key, _) in pairs() {
        let key = Key { keyspace: call.keyspace, place: dataset.shards.place(key), bytes: key };
        // NX and XX test only for existence, so any value will do.
        if !condition.holds(dataset.shards.peek_stored(&key).map(|_| Source::Bytes(&[])), &Steps::NONE)? {
            dataset.touch(&key);
            return Ok(false);
        }
    }
    let store = |dataset: &mut Dataset, (key, value)| -> Result<(), CommandError> {
        let key = Key { keyspace: call.keyspace, place: dataset.shards.place(key), bytes: key };
        let expires_at_ms = match expiry {
            Expiry::Never => None,
            Expiry::Keep => dataset.shards.peek_stored(&key).and_then(|item| item.record.expires_at_ms()),
            Expiry::AtMs(at_ms) => Some(at_ms),
        };
        let change = match expires_at_ms {
            Some(at_ms) if at_ms <= now_ms => Change::Remove { key },
            Some(_) | None => {
                Change::Put { key, put: Put { value: value_of(value), fields: Fields::until(expires_at_ms) } }
            }
        };
        dataset.commit(change)?;
        if matches!(expiry, Expiry::AtMs(at_ms) if at_ms > now_ms) {
            dataset.notify(&key, "expire");
        }
        Ok(())
    };
    dataset.as_one_operation(|dataset| {
        dataset.admit_strings(pairs())?;
        pairs().try_for_each(|pair| store(dataset, pair))
    })?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn msetnx_sets_all_or_none() {
        check(&[
            ("SET x 1", "+OK"),
            ("MSETNX a 1 b 2 x 3", ":0"),
            ("EXISTS a b", ":0"),
            ("MSETNX a 1 b 2", ":1"),
            ("MGET a b", "['1' '2']"),
            ("MSETNX c 1 c 2", ":1"),
            ("GET c", "'2'"),
            ("MSETNX c 3 c 4", ":0"),
            ("GET c", "'2'"),
            ("MSETNX a 1 b", "-ERR wrong number of arguments for 'msetnx' command"),
        ]);
    }

    #[test]
    fn msetex_gives_all_keys_the_same_ttl() {
        check(&[
            ("MSETEX 2 a 1 b 2 EX 10", ":1"),
            ("PTTL a", ":10000"),
            ("PTTL b", ":10000"),
            ("MSETEX 2 a 3 b 4 KEEPTTL", ":1"),
            ("PTTL b", ":10000"),
            ("MSETEX 1 c 5 NX PXAT 1700000000500", ":1"),
            ("PTTL c", ":500"),
            ("MSETEX 2 c 6 d 7 NX", ":0"),
            ("MSETEX 2 c 6 d 7 XX", ":0"),
            ("EXISTS d", ":0"),
            ("MSETEX 2 a 6 b 7 XX", ":1"),
            ("MGET a b c", "['6' '7' '5']"),
            ("TTL a", ":-1"),
            ("MSETEX 2 a 8 new 9 EXAT 1", ":1"),
            ("EXISTS a new", ":0"),
        ]);
    }

    #[test]
    fn invalid_counts_and_options_are_rejected() {
        check(&[
            ("MSETEX 1 a", "-ERR wrong number of arguments for 'msetex' command"),
            ("MSETEX 0 a 1", "-ERR invalid numkeys value or out of range"),
            ("MSETEX -1 a 1", "-ERR invalid numkeys value or out of range"),
            ("MSETEX x a 1", "-ERR invalid numkeys value or out of range"),
            ("MSETEX 2 a 1 b", "-ERR syntax error"),
            ("MSETEX 9223372036854775807 a 1 b", "-ERR invalid numkeys value or out of range"),
            ("MSETEX 1 a 1 b 2", "-ERR syntax error"),
            ("MSETEX 1 a 1 NX XX", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 10 KEEPTTL", "-ERR syntax error"),
            ("MSETEX 1 a 1 EX 0", "-ERR invalid expire time in 'msetex' command"),
            ("MSETEX 1 a 1 EX x", "-ERR value is not an integer or out of range"),
            ("EXISTS a b", ":0"),
        ]);
    }

    #[test]
    fn out_of_memory_sets_no_key() {
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
        let pairs: String = (0..400).map(|i| format!(" k{i} {}", "x".repeat(30_000))).collect();
        let error = "-OOM command not allowed when used memory > 'maxmemory'.";
        rig.check(&[
            (&format!("MSETNX{pairs}"), error),
            (&format!("MSETEX 400{pairs} EX 10"), error),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn overlong_keys_are_rejected() {
        let long = "k".repeat(16 * 1024 + 1);
        let error = "-ERR key is longer than 16384 bytes";
        check(&[
            (&format!("MSETNX a 1 {long} 2"), error),
            (&format!("MSETEX 2 a 1 {long} 2"), error),
            (&format!("MSETEX 1 {long} 2"), error),
            ("DBSIZE", ":0"),
        ]);
    }
}
