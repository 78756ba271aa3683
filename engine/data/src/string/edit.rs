//! Partial updates of a string, shared by APPEND, SETRANGE and the bitmap and HyperLogLog commands.
//!
//! Invariants
//! - An edit that fails with `-OOM` leaves the old value intact.
//! - An edit within the current length happens in place, unless a pending reply still references the value. A string
//!   of 2 KiB or more that grows in small steps is copied once per allocator size class.
//! - An edit preserves the TTL and memcached flags, and marks the value as edited.

use bytes::Bytes;
use interface::steps::Steps;
use interface::{Call, CommandError, Dataset, Found, Text};
use item::{Fields, INLINE_VALUE_BYTES_MAX, Key};
use keyspace::{BYTES_PER_WORK, Change, Source, Stepper};
use l1::{GROWING_BYTES_MIN, Put, Value};

/// For `Spec::may_be_long`: whether a write at a byte offset may have to copy a long string, in order to extend it.
/// `known_bytes` is at least half of its length.
pub(crate) fn may_extend_long(at: usize, known_bytes: usize) -> bool {
    at >= known_bytes.max(1 << 20)
}

/// Writes `bytes` at offset `at` and returns the string's new length. A short or missing string is padded with zeros.
/// The caller must check `at + bytes.len()` against the maximum string length.
pub(crate) fn write_at(dataset: &mut Dataset, key: &Key<'_>, at: usize, bytes: &[u8]) -> Result<usize, CommandError> {
    write(dataset, None, key, at, bytes)
}

/// Like `write_at` for the first key of a command that has changed nothing yet. A long string is copied in steps.
pub(crate) fn write_in_steps(
    dataset: &mut Dataset,
    call: &Call<'_>,
    at: usize,
    bytes: &[u8],
) -> Result<usize, CommandError> {
    write(dataset, Some(call), &call.key(), at, bytes)
}

fn write(
    dataset: &mut Dataset,
    call: Option<&Call<'_>>,
    key: &Key<'_>,
    at: usize,
    bytes: &[u8],
) -> Result<usize, CommandError> {
    let end = at + bytes.len();
    let Some(old) = dataset.shards.get(key).string()? else {
        rewrite_with(dataset, call, key, [end, at], bytes)?;
        return Ok(end);
    };
    let (old_length, is_large) = (old.bytes.len(), old.large.is_some());
    let length = old_length.max(end);
    let may_fit = is_large || length == old_length;
    if may_fit && dataset.commit(Change::Write { key: *key, at, bytes })? {
        if length > old_length {
            dataset.shards.make_room_at(key.place.slot, length - old_length);
        }
    } else {
        rewrite_with(dataset, call, key, [length, at], bytes)?;
    }
    Ok(length)
}

/// Stores a copy of the string, resized to `length`, with the edit applied.
fn rewrite_with(
    dataset: &mut Dataset,
    call: Option<&Call<'_>>,
    key: &Key<'_>,
    [length, at]: [usize; 2],
    bytes: &[u8],
) -> Result<(), CommandError> {
    if length > dataset.value_bytes_max() {
        return Err(CommandError::too_long(dataset.value_bytes_max()));
    }
    let old = dataset.shards.peek(key).string()?;
    let (expires_at_ms, flags) = old.map_or((None, 0), |text| (text.record.expires_at_ms(), text.record.flags()));
    let source = old.map_or(Source::Missing, Text::source);
    let old = source.bytes();
    let is_growing = length >= GROWING_BYTES_MIN && (1..length).contains(&old.len());
    let value = if length > INLINE_VALUE_BYTES_MAX || is_growing {
        let (steps, work) =
            (call.map_or(Steps::NONE, |call| dataset.steps(call)), if old.is_empty() { 0 } else { length });
        let mut copy = steps.compute(&[source], work / BYTES_PER_WORK, move |sources, stepper| {
            copy_with_capacity(sources[0].bytes(), length, stepper)
        })?;
        copy[at..at + bytes.len()].copy_from_slice(bytes);
        Value::Large(Bytes::from(copy))
    } else {
        let copy = &mut dataset.scratch;
        copy.clear();
        copy.extend_from_slice(old);
        copy.resize(length, 0);
        copy[at..at + bytes.len()].copy_from_slice(bytes);
        Value::Inline(copy)
    };
    let put = Put { value, fields: Fields { flags, is_edited: true, ..Fields::until(expires_at_ms) } };
    dataset.shards.rewrite(key, put)?;
    Ok(())
}

/// Marks the string as edited, if it exists. This is the only effect of an edit that changes no bytes.
pub(crate) fn mark(dataset: &mut Dataset, key: &Key<'_>) -> Result<(), CommandError> {
    dataset.commit(Change::MarkEdited { key: *key })?;
    Ok(())
}

/// Copies `old` and pads it with zeros to `length`. A string that grows gets spare capacity for further growth.
fn copy_with_capacity(old: &[u8], length: usize, stepper: &Stepper<'_>) -> Vec<u8> {
    if old.is_empty() {
        // `vec![0; n]` gets zeroed pages from the kernel, which cost nothing until they are written.
        return vec![0; length];
    }
    let mut copy = Vec::with_capacity(if length > old.len() { l1::growth_capacity(length) } else { length });
    stepper.extend(&mut copy, old, length);
    copy
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use rig::Rig;

    fn address(rig: &mut Rig) -> usize {
        rig.splices("GET k")[0].as_ptr() as usize
    }

    #[test]
    fn a_large_string_is_edited_in_place() {
        let mut rig = Rig::new();
        rig.set_large("k", &Bytes::from(vec![b'x'; 1 << 20]));
        let before = address(&mut rig);
        rig.check(&[("SETRANGE k 1000000 abc", ":1048576"), ("GETRANGE k 999999 1000003", "'xabcx'")]);
        assert_eq!(address(&mut rig), before);
    }

    #[test]
    fn an_edit_does_not_affect_a_pending_reply() {
        let mut rig = Rig::new();
        rig.set_large("k", &Bytes::from(vec![b'x'; 100_000]));
        let reply = rig.splices("GET k");
        rig.check(&[("SETRANGE k 0 abc", ":100000"), ("GETRANGE k 0 3", "'abcx'")]);
        assert!(reply[0].iter().all(|&b| b == b'x'));
        let part = rig.splices("GETRANGE k 0 50000");
        rig.check(&[("SETRANGE k 0 def", ":100000"), ("GETRANGE k 0 3", "'defx'")]);
        assert_eq!(&part[0][..4], b"abcx");
    }

    #[test]
    fn a_large_string_is_not_copied_on_every_append() {
        let mut rig = Rig::new();
        rig.check(&[("SETRANGE k 999999 x", ":1000000"), ("APPEND k y", ":1000001")]);
        let before = address(&mut rig);
        rig.check(&[("APPEND k z", ":1000002"), ("SETRANGE k 1000004 !", ":1000005")]);
        assert_eq!(address(&mut rig), before);
        rig.check(&[("GETRANGE k -7 -1", "'\0xyz\0\0!'")]);
        let charged = rig.cache().usage().heap_bytes;
        rig.check(&[("APPEND k ''", ":1000005"), ("SETRANGE k 1040000 x", ":1040001")]);
        assert!(rig.cache().usage().heap_bytes >= charged + 36_000, "growth in place is charged");
        rig.check(&[("DEL k", ":1")]);
        assert_eq!(rig.cache().usage().heap_bytes, 0);
    }

    #[test]
    fn an_edit_keeps_the_ttl() {
        let mut rig = Rig::new();
        rig.check(&[
            ("SET k abc EX 10", "+OK"),
            ("SETRANGE k 1 x", ":3"),
            ("SETRANGE k 20000 x", ":20001"),
            ("SETRANGE k 1 y", ":20001"),
            ("TTL k", ":10"),
        ]);
        rig.advance_ms(10_000);
        rig.check(&[("SETRANGE k 1 z", ":2"), ("GET k", "'\0z'"), ("TTL k", ":-1")]);
    }

    #[test]
    fn growth_beyond_maxmemory_is_rejected_and_changes_nothing() {
        let error = "-OOM command not allowed when a value exceeds 1048576 bytes, an eighth of 'maxmemory'.";
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
        rig.check(&[
            ("SET k abc", "+OK"),
            ("SETRANGE k 500000000 x", error),
            ("SETRANGE none 500000000 x", error),
            ("STRLEN k", ":3"),
            ("EXISTS none", ":0"),
        ]);
        let grow = |rig: &mut Rig, length: usize| rig.run(&format!("SETRANGE k {} x", length - 1));
        let stopped = (1..).map(|step| step * 50_000).find(|length| grow(&mut rig, *length) == error);
        let length = stopped.expect("memory runs out") - 50_000;
        assert!(length + 50_000 > rig.cache().value_bytes_max(), "{length}");
        rig.check(&[("STRLEN k", &format!(":{length}")), ("GETRANGE k 0 2", "'abc'")]);
    }
}
