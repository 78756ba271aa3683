//! Substring commands: SETRANGE, GETRANGE and SUBSTR.

use interface::spec::{ACCESS_READ, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, Found};
use keyspace::EventNames;
use protocol::{LARGE_BULK_MIN, Reply};

use crate::string::edit;

pub(crate) const SETRANGE: Spec = Spec {
    name: "setrange",
    arity: 4,
    syntax: "key offset value",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::one(&["RW", "update"]),
    events: EventNames::stored("setrange"),
    group: "string",
    since: "2.2.0",
    summary: "Overwrites part of a string at an offset, padding it with zero bytes if needed.",
    complexity: "O(N) where N is the number of bytes written",
    may_be_long: Some(|request, bytes| {
        let end = |at: i64| (at as usize).saturating_add(request.arg(3).len());
        number::parse(request.arg(2)).is_some_and(|at| edit::may_extend_long(end(at), bytes))
    }),
    ..Spec::PLAIN
};

pub(crate) fn setrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let offset = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let at = usize::try_from(offset).map_err(|_| CommandError::text("ERR offset is out of range"))?;
    let (key, bytes) = (call.key(), call.arg(3));
    if bytes.is_empty() {
        let length = dataset.shards.peek(&key).string_bytes()?.len();
        reply.integer(length as i64);
        return Ok(());
    }
    if at.saturating_add(bytes.len()) > dataset.string_bytes_max() {
        return Err(CommandError::TOO_LARGE);
    }
    let length = edit::write_in_steps(dataset, call, at, bytes)?;
    reply.integer(length as i64);
    Ok(())
}

pub(crate) const GETRANGE: Spec = Spec {
    name: "getrange",
    arity: 4,
    syntax: "key start end",
    flags: flag::READONLY | flag::COPY_READABLE,
    categories: category::STRING,
    keys: Keys::one(ACCESS_READ),
    group: "string",
    since: "2.4.0",
    summary: "Returns a substring of a string value.",
    complexity: "O(N) where N is the number of bytes returned",
    ..Spec::PLAIN
};

pub(crate) const SUBSTR: Spec =
    Spec { name: "substr", since: "1.0.0", summary: "The former name of GETRANGE.", ..GETRANGE };

pub(crate) fn getrange(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let start = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let end = number::parse(call.arg(3)).ok_or(CommandError::NOT_INTEGER)?;
    let Some(text) = dataset.read(&call.key()).string()? else {
        reply.bulk(b"");
        return Ok(());
    };
    let Some((start, end)) = clamp_ordered_range(start, end, text.bytes.len() as u64) else {
        reply.bulk(b"");
        return Ok(());
    };
    let range = start as usize..end as usize + 1;
    match text.large {
        Some(value) if range.len() >= LARGE_BULK_MIN => reply.large(&value.slice(range)),
        Some(_) | None => reply.bulk(&text.bytes[range]),
    }
    Ok(())
}

/// Like `clamp_range`, but also returns `None` if both indexes are negative and out of order.
pub(crate) fn clamp_ordered_range(start: i64, end: i64, length: u64) -> Option<(u64, u64)> {
    if start < 0 && end < 0 && start > end { None } else { clamp_range(start, end, length) }
}

/// Clamps an inclusive range to `0..length`, where negative indexes count from the end. Returns `None` if it is empty.
pub(crate) fn clamp_range(start: i64, end: i64, length: u64) -> Option<(u64, u64)> {
    let at_or_after_zero = |index: i64| match u64::try_from(index) {
        Ok(index) => index,
        Err(_) => length.saturating_sub(index.unsigned_abs()),
    };
    let (start, end) = (at_or_after_zero(start), at_or_after_zero(end).min(length.checked_sub(1)?));
    if start > end { None } else { Some((start, end)) }
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    use super::*;

    #[test]
    fn setrange_overwrites_and_pads_with_zeros() {
        check(&[
            ("SETRANGE k 0 ''", ":0"),
            ("EXISTS k", ":0"),
            ("SETRANGE k 1 foo", ":4"),
            ("GET k", "'\0foo'"),
            ("SET k foo", "+OK"),
            ("SETRANGE k 0 b", ":3"),
            ("GET k", "'boo'"),
            ("SETRANGE k 9 ''", ":3"),
            ("SETRANGE k 4 bar", ":7"),
            ("GET k", "'boo\0bar'"),
            ("SET n 1234", "+OK"),
            ("SETRANGE n 5 2", ":6"),
            ("GET n", "'1234\x002'"),
        ]);
    }

    #[test]
    fn out_of_range_offsets_are_rejected() {
        let too_large = "-ERR string exceeds maximum allowed size (proto-max-bulk-len)";
        check(&[
            ("SETRANGE k 536870908 world", too_large),
            ("SETRANGE k 9223372036854775807 A", too_large),
            ("SETRANGE k -1 world", "-ERR offset is out of range"),
            ("SETRANGE k x world", "-ERR value is not an integer or out of range"),
            ("SETRANGE k 9223372036854775808 ''", "-ERR value is not an integer or out of range"),
            ("SETRANGE k -1 ''", "-ERR offset is out of range"),
            ("SETRANGE k 9223372036854775807 ''", ":0"),
            ("EXISTS k", ":0"),
        ]);
    }

    #[test]
    fn getrange_returns_substrings() {
        check(&[
            ("GETRANGE none 0 -1", "''"),
            ("SET k 'Hello World'", "+OK"),
            ("GETRANGE k 0 3", "'Hell'"),
            ("GETRANGE k 0 -1", "'Hello World'"),
            ("GETRANGE k -4 -1", "'orld'"),
            ("GETRANGE k 5 3", "''"),
            ("GETRANGE k 5 5000", "' World'"),
            ("GETRANGE k -5000 10000", "'Hello World'"),
            ("GETRANGE k -5000 -12", "'H'"),
            ("GETRANGE k -5000 -5001", "''"),
            ("GETRANGE k 0 -5000", "'H'"),
            ("GETRANGE k 11 12", "''"),
            ("GETRANGE k 0 4294967297", "'Hello World'"),
            ("GETRANGE k -9223372036854775808 9223372036854775807", "'Hello World'"),
            ("SUBSTR k -5 -1", "'World'"),
            ("GETRANGE k a 1", "-ERR value is not an integer or out of range"),
            ("SET k ''", "+OK"),
            ("GETRANGE k 0 -1", "''"),
        ]);
    }

    #[test]
    fn a_long_substring_is_not_copied() {
        let mut rig = Rig::new();
        let value = bytes::Bytes::from(vec![b'x'; 100_000]);
        rig.set_large("k", &value);
        let splices = rig.splices("GETRANGE k 10 -1");
        assert_eq!((splices[0].as_ptr(), splices[0].len()), (value[10..].as_ptr(), 99_990));
        assert!(rig.splices("GETRANGE k 0 9").is_empty());
    }

    proptest::proptest! {
        #[test]
        fn ranges_match_the_reference(start in -20i64..20, end in -20i64..20, length in 0u64..12) {
            // Redis clamps both ends to the string before comparing them.
            let moved = |index: i64| if index < 0 { (index + length as i64).max(0) } else { index };
            let crossed = start < 0 && end < 0 && start > end;
            let kept: Vec<i64> =
                (0..length as i64).filter(|index| !crossed && (moved(start)..=moved(end)).contains(index)).collect();
            let expected = kept.first().map(|first| (*first as u64, kept[kept.len() - 1] as u64));
            proptest::prop_assert_eq!(clamp_ordered_range(start, end, length), expected);
        }
    }
}
