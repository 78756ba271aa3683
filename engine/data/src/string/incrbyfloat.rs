//! INCRBYFLOAT. The number is stored as a decimal string, and sums match those of Redis on x86 digit for digit.

use interface::spec::{ACCESS_MODIFY, Keys, Spec, category, flag};
use interface::text::extended::{Extended, Parsed};
use interface::{Call, CommandError, Dataset, Found};
use item::Fields;
use keyspace::EventNames;
use l1::{Put, Value};
use protocol::Reply;

pub(crate) const INCRBYFLOAT: Spec = Spec {
    name: "incrbyfloat",
    arity: 3,
    syntax: "key increment/double",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::STRING,
    keys: Keys::one(ACCESS_MODIFY),
    events: EventNames::stored("incrbyfloat"),
    group: "string",
    since: "2.6.0",
    summary: "Increments a value by a floating-point number. A missing key counts as 0.",
    ..Spec::PLAIN
};

pub(crate) fn incrbyfloat(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const NOT_FINITE: CommandError = CommandError::text("ERR increment would produce NaN or Infinity");
    let parse = |text: &[u8]| Extended::parse(text).ok_or(CommandError::text("ERR value is not a valid float"));
    let key = call.key();
    let (old, expires_at_ms, flags) = match dataset.shards.get(&key).string()? {
        None => (parse(b"0")?, None, 0),
        Some(item) => (parse(item.bytes)?, item.record.expires_at_ms(), item.record.flags()),
    };
    let (Parsed::Finite(old), Parsed::Finite(amount)) = (old, parse(call.arg(2))?) else { return Err(NOT_FINITE) };
    let text = old.sum(amount).ok_or(NOT_FINITE)?.text();
    let put = Put { value: Value::Inline(text.as_bytes()), fields: Fields { flags, ..Fields::until(expires_at_ms) } };
    dataset.shards.rewrite(&key, put)?;
    reply.bulk(text.as_bytes());
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::check;

    #[test]
    fn floats_are_added() {
        check(&[
            ("INCRBYFLOAT n 1", "'1'"),
            ("INCRBYFLOAT n 0.25", "'1.25'"),
            ("GET n", "'1.25'"),
            ("SET n 17179869184 EX 10", "+OK"),
            ("INCRBYFLOAT n 1.5", "'17179869185.5'"),
            ("TTL n", ":10"),
            ("SET n 1", "+OK"),
            ("INCRBYFLOAT n -1.1", "'-0.1'"),
            ("INCRBYFLOAT n 0.1", "'0'"),
            ("SET n 3.0e3", "+OK"),
            ("INCRBYFLOAT n 200", "'3200'"),
            ("SET n 10.50", "+OK"),
            ("INCRBYFLOAT n 0.1", "'10.6'"),
        ]);
    }

    #[test]
    fn invalid_floats_are_rejected() {
        let error = "-ERR value is not a valid float";
        let not_finite = "-ERR increment would produce NaN or Infinity";
        check(&[
            ("INCRBYFLOAT m v", error),
            ("INCRBYFLOAT m nan", error),
            ("INCRBYFLOAT m +inf", not_finite),
            ("EXISTS m", ":0"),
            ("SET n ' 11'", "+OK"),
            ("INCRBYFLOAT n 1", error),
            ("SET n '11 '", "+OK"),
            ("INCRBYFLOAT n 1", error),
            ("SET n ''", "+OK"),
            ("INCRBYFLOAT n 1", error),
            ("SET n 1", "+OK"),
            ("SETRANGE n 2 2", ":3"),
            ("INCRBYFLOAT n 1", error),
            ("SET n inf", "+OK"),
            ("INCRBYFLOAT n 1", not_finite),
            ("SET n 1e4932", "+OK"),
            ("INCRBYFLOAT n 1e4932", not_finite),
            ("GET n", "'1e4932'"),
        ]);
    }
}
