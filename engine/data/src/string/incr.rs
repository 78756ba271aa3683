//! INCR, DECR, INCRBY and DECRBY. A counter is an `i64` stored as an ordinary decimal string.

use interface::spec::{ACCESS_MODIFY, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found};
use item::Fields;
use keyspace::EventNames;
use l1::{Put, Value};
use protocol::Reply;

const COUNTER: Spec = Spec {
    arity: 2,
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::STRING,
    keys: Keys::one(ACCESS_MODIFY),
    events: EventNames::stored("incrby"),
    group: "string",
    ..Spec::PLAIN
};

pub(crate) const INCR: Spec = Spec {
    name: "incr",
    syntax: "key",
    summary: "Increments an integer value by one. A missing key counts as 0.",
    ..COUNTER
};

#[inline]
pub(crate) fn incr(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    add(dataset, call, 1, reply)
}

pub(crate) const DECR: Spec = Spec {
    name: "decr",
    syntax: "key",
    summary: "Decrements an integer value by one. A missing key counts as 0.",
    ..COUNTER
};

pub(crate) fn decr(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    add(dataset, call, -1, reply)
}

pub(crate) const INCRBY: Spec = Spec {
    name: "incrby",
    arity: 3,
    syntax: "key increment",
    summary: "Increments an integer value by a number. A missing key counts as 0.",
    ..COUNTER
};

pub(crate) fn incrby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let amount = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    add(dataset, call, amount, reply)
}

pub(crate) const DECRBY: Spec = Spec {
    name: "decrby",
    arity: 3,
    syntax: "key decrement",
    summary: "Decrements an integer value by a number. A missing key counts as 0.",
    ..COUNTER
};

pub(crate) fn decrby(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let amount = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let negated = amount.checked_neg().ok_or(CommandError::text("ERR decrement would overflow"))?;
    add(dataset, call, negated, reply)
}

#[inline]
fn add(dataset: &mut Dataset, call: &Call<'_>, amount: i64, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const OVERFLOW: CommandError = CommandError::text("ERR increment or decrement would overflow");
    let key = call.key();
    let (old, expires_at_ms, flags) = match dataset.shards.get(&key).string()? {
        None => (0, None, 0),
        Some(item) => {
            let old = number::parse(item.bytes).ok_or(CommandError::NOT_INTEGER)?;
            (old, item.record.expires_at_ms(), item.record.flags())
        }
    };
    let new = old.checked_add(amount).ok_or(OVERFLOW)?;
    let mut digits = itoa::Buffer::new();
    let put = Put {
        value: Value::Inline(digits.format(new).as_bytes()),
        fields: Fields { flags, ..Fields::until(expires_at_ms) },
    };
    dataset.shards.rewrite(&key, put)?;
    reply.integer(new);
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn counters_are_incremented_and_decremented() {
        check(&[
            ("INCR n", ":1"),
            ("INCR n", ":2"),
            ("DECR n", ":1"),
            ("INCRBY n 10", ":11"),
            ("DECRBY n 20", ":-9"),
            ("INCRBY n -1", ":-10"),
            ("DECRBY n -20", ":10"),
            ("GET n", "'10'"),
            ("SET n 99999", "+OK"),
            ("INCR n", ":100000"),
            ("GET n", "'100000'"),
        ]);
    }

    #[test]
    fn incr_keeps_the_ttl() {
        check(&[("SET n 9 EX 10", "+OK"), ("INCR n", ":10"), ("TTL n", ":10")]);
    }

    #[test]
    fn non_integers_are_rejected() {
        let error = "-ERR value is not an integer or out of range";
        check(&[
            ("SET n x", "+OK"),
            ("INCR n", error),
            ("SET n ''", "+OK"),
            ("INCR n", error),
            ("SET n ' 1'", "+OK"),
            ("INCR n", error),
            ("SET n 01", "+OK"),
            ("INCR n", error),
            ("SET n 9223372036854775808", "+OK"),
            ("INCR n", error),
            ("INCRBY m x", error),
            ("DECRBY m 9223372036854775808", error),
            ("EXISTS m", ":0"),
        ]);
    }

    #[test]
    fn overflow_is_rejected_and_changes_nothing() {
        let error = "-ERR increment or decrement would overflow";
        check(&[
            ("SET n 9223372036854775807", "+OK"),
            ("INCR n", error),
            ("GET n", "'9223372036854775807'"),
            ("SET n -9223372036854775808", "+OK"),
            ("DECR n", error),
            ("INCRBY n -1", error),
            ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
            ("DECRBY n -9223372036854775807", ":-1"),
        ]);
    }
}
