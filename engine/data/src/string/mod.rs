//! String commands. This file has GET, MGET, MSET, APPEND and STRLEN.

pub(crate) mod conditional;
pub(crate) mod edit;
pub(crate) mod getex;
pub(crate) mod incr;
pub(crate) mod incrbyfloat;
pub(crate) mod increx;
pub(crate) mod lcs;
pub(crate) mod msetex;
pub(crate) mod range;
pub mod set;
#[cfg(test)]
mod tests_of_types;

use interface::spec::{
    ACCESS_INSERT, ACCESS_METADATA, ACCESS_OVERWRITE, ACCESS_READ, Command, Keys, Parts, Spec, category, flag,
};
use interface::steps::AT_ONCE_WORK_MAX;
use interface::{Call, CommandError, Dataset, Found, Text, value_of};
use item::{Fields, Key};
use keyspace::{Change, EventNames};
use l1::Put;
use protocol::Reply;

/// The base of the specs that read a string.
pub const GET: Spec = Spec {
    name: "get",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE,
    categories: category::STRING,
    keys: Keys::one(ACCESS_READ),
    group: "string",
    summary: "Returns the string value of a key.",
    ..Spec::PLAIN
};

#[inline]
pub(crate) fn get(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    match dataset.read(&call.key()).string() {
        Ok(Some(text)) => reply_text(reply, &text),
        Ok(None) => reply.null(),
        // As part of an MGET, a key of another type yields null.
        Err(_) if call.is_part => reply.null(),
        Err(error) => return Err(error),
    }
    Ok(())
}

pub(crate) const MGET: Spec = Spec {
    name: "mget",
    arity: -2,
    syntax: "key [key ...]",
    flags: flag::READONLY | flag::FAST,
    categories: category::STRING,
    keys: Keys::every(1, ACCESS_READ),
    parts: Parts::Elements(Command::GET),
    tips: &["request_policy:multi_shard"],
    group: "string",
    summary: "Returns the values of keys, with null for each missing key.",
    complexity: "O(N) where N is the number of keys",
    ..Spec::PLAIN
};

pub(crate) fn mget(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    call.check_keys(1)?;
    if let Some(strings) = dataset.read_strings(call, reply)? {
        return strings.reply(dataset.now.unix_ms, reply);
    }
    reply.array(call.len() - 1);
    for_each_key(dataset, call, 1, |dataset, key, _| {
        match dataset.read(key).string() {
            Ok(Some(text)) => reply_text(reply, &text),
            // A key of another type yields null.
            Ok(None) | Err(_) => reply.null(),
        }
        if reply.is_over_limit() { Err(CommandError::REPLY_TOO_LARGE) } else { Ok(()) }
    })
}

pub(crate) const MSET: Spec = Spec {
    name: "mset",
    arity: -3,
    syntax: "key value [key value ...]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::STRING,
    keys: Keys::every(2, ACCESS_OVERWRITE),
    overwrites: |_| true,
    tips: &["request_policy:multi_shard", "response_policy:all_succeeded"],
    group: "string",
    since: "1.0.1",
    summary: "Sets the values of several keys atomically.",
    complexity: "O(N) where N is the number of keys",
    ..Spec::PLAIN
};

pub(crate) fn mset(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if call.len().is_multiple_of(2) {
        return Err(CommandError::arity(call.command));
    }
    // A part was checked and admitted on its client's core.
    if let ([_, value], true) = (call.args_from(1), call.is_part) {
        let put = Put { value: value_of(*value), fields: Fields::STRING };
        dataset.as_one_operation(|dataset| dataset.commit(Change::Put { key: call.key(), put }))?;
        reply.ok();
        return Ok(());
    }
    call.check_keys(2)?;
    dataset.as_one_operation(|dataset| {
        dataset.admit_strings(call.args_from(1).as_chunks::<2>().0.iter().map(|pair| (pair[0].bytes(), pair[1])))?;
        for_each_key(dataset, call, 2, |dataset, key, index| {
            let put = Put { value: value_of(call.request.args()[index + 1]), fields: Fields::STRING };
            dataset.commit(Change::Put { key: *key, put }).map(|_| ())
        })
    })?;
    reply.ok();
    Ok(())
}

pub(crate) const APPEND: Spec = Spec {
    name: "append",
    arity: 3,
    syntax: "key value",
    flags: flag::WRITE | flag::DENYOOM | flag::FAST,
    categories: category::STRING,
    keys: Keys::one(ACCESS_INSERT),
    events: EventNames::stored("append"),
    group: "string",
    since: "2.0.0",
    summary: "Appends a string to a value, creating the key if needed.",
    complexity: "O(N) where N is the length of the new value",
    may_be_long: Some(|_, bytes| edit::may_extend_long(bytes, bytes)),
    ..Spec::PLAIN
};

pub(crate) fn append(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = call.key();
    let tail = call.request.args()[2];
    let Some(head) = dataset.shards.get(&key).string()? else {
        let put = Put { value: value_of(tail), fields: Fields::STRING };
        dataset.commit(Change::Put { key, put })?;
        reply.integer(tail.bytes().len() as i64);
        return Ok(());
    };
    let head_length = head.bytes.len();
    let length = head_length + tail.bytes().len();
    if length > dataset.string_bytes_max() {
        return Err(CommandError::TOO_LARGE);
    }
    // As in Redis, appending an empty string still counts as a modification.
    edit::write_in_steps(dataset, call, head_length, tail.bytes())?;
    reply.integer(length as i64);
    Ok(())
}

pub(crate) const STRLEN: Spec = Spec {
    name: "strlen",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::FAST | flag::COPY_READABLE | flag::DESCRIBES,
    categories: category::STRING,
    keys: Keys::one(ACCESS_METADATA),
    group: "string",
    since: "2.2.0",
    summary: "Returns the length of a string value in bytes.",
    ..Spec::PLAIN
};

pub(crate) fn strlen(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let length = dataset.read(&call.key()).string_bytes()?.len();
    reply.integer(dataset.shards.described_length().filter(|_| length > 0).unwrap_or(length) as i64);
    Ok(())
}

/// Writes a stored string to the reply. A large string is shared instead of copied.
#[inline]
pub fn reply_text(reply: &mut Reply<'_>, text: &Text<'_>) {
    match text.large {
        None => reply.bulk(text.bytes),
        Some(value) => reply.large(value),
    }
}

/// The most bytes of a string that are scanned at once.
pub(crate) const SCANNED_AT_ONCE_BYTES_MAX: usize = 2 << 20;

/// The work of scanning this many bytes.
pub(crate) fn scan_work(bytes: usize) -> usize {
    bytes / (SCANNED_AT_ONCE_BYTES_MAX / AT_ONCE_WORK_MAX)
}

/// The number of a command's keys that are prefetched together.
const KEYS_PER_BATCH: usize = 16;

/// Calls `each` with every `step`th argument, starting at 1, as a key and with its index. The keys are prefetched in
/// batches so that their cache misses overlap.
pub(crate) fn for_each_key<'a>(
    dataset: &mut Dataset,
    call: &Call<'a>,
    step: usize,
    mut each: impl FnMut(&mut Dataset, &Key<'a>, usize) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    if call.len() <= 1 + step {
        // Do not prefetch a single key. That was done with its batch of requests, or the command is reading a temporary
        // copy of an item whose shard may be on another core.
        return each(dataset, &call.key(), 1);
    }
    let keyspace = call.keyspace;
    let mut places = [call.place; KEYS_PER_BATCH];
    for (batch, args) in call.args_from(1).chunks(KEYS_PER_BATCH * step).enumerate() {
        let places = &mut places[..args.len().div_ceil(step)];
        for (place, arg) in places.iter_mut().zip(args.iter().step_by(step)) {
            *place = dataset.shards.place(arg.bytes());
        }
        dataset.shards.prefetch_all(keyspace, places);
        let first = 1 + batch * KEYS_PER_BATCH * step;
        for (i, (place, arg)) in places.iter().zip(args.iter().step_by(step)).enumerate() {
            each(dataset, &Key { keyspace, place: *place, bytes: arg.bytes() }, first + i * step)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use interface::Found;
    use rig::{Rig, check};

    #[test]
    fn values_are_written_and_read() {
        check(&[
            ("GET k", "nil"),
            ("SET k v", "+OK"),
            ("GET k", "'v'"),
            ("get k", "'v'"),
            ("SET k ''", "+OK"),
            ("GET k", "''"),
            ("GET", "-ERR wrong number of arguments for 'get' command"),
            ("GET a b", "-ERR wrong number of arguments for 'get' command"),
            ("HELLO 3", "..."),
            ("GET none", "null"),
        ]);
    }

    #[test]
    fn mget_and_mset_handle_several_keys() {
        check(&[
            ("MSET a 1 b 2 c 3", "+OK"),
            ("MGET a b c d", "['1' '2' '3' nil]"),
            ("MSET a 1 b", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a", "-ERR wrong number of arguments for 'mset' command"),
            ("MSET a 1 a 2", "+OK"),
            ("MGET a a", "['2' '2']"),
            ("MSET a new EX 10", "+OK"),
            ("GET EX", "'10'"),
        ]);
    }

    #[test]
    fn keys_span_several_prefetch_batches() {
        let mut rig = Rig::new();
        let pairs: String = (0..100).map(|i| format!(" key:{i} {i}")).collect();
        let keys: String = (0..101).map(|i| format!(" key:{i}")).collect();
        let values: String = (0..100).map(|i| format!("'{i}' ")).collect();
        rig.check(&[
            (&format!("MSET{pairs}"), "+OK"),
            (&format!("MGET{keys}"), &format!("[{values}nil]")),
            (&format!("EXISTS{keys}"), ":100"),
            (&format!("DEL{keys}"), ":100"),
            ("DBSIZE", ":0"),
        ]);
    }

    #[test]
    fn mset_removes_ttls() {
        check(&[("SET k v EX 10", "+OK"), ("MSET k w", "+OK"), ("TTL k", ":-1")]);
    }

    #[test]
    fn append_grows_the_value_and_keeps_the_ttl() {
        check(&[
            ("APPEND k ab", ":2"),
            ("APPEND k cd", ":4"),
            ("GET k", "'abcd'"),
            ("STRLEN k", ":4"),
            ("STRLEN none", ":0"),
            ("EXPIRE k 10", ":1"),
            ("APPEND k ''", ":4"),
            ("APPEND k e", ":5"),
            ("TTL k", ":10"),
            ("APPEND none ''", ":0"),
            ("EXISTS none", ":1"),
        ]);
    }

    #[test]
    fn append_respects_the_maximum_string_length() {
        let mut rig = Rig::new();
        rig.check(&[
            ("CONFIG SET proto-max-bulk-len 1048576", "+OK"),
            (&format!("SET k {}", "x".repeat(1_048_570)), "+OK"),
            ("APPEND k 1234567", "-ERR string exceeds maximum allowed size (proto-max-bulk-len)"),
            ("STRLEN k", ":1048570"),
            ("APPEND k 123456", ":1048576"),
        ]);
    }

    #[test]
    fn values_grow_from_inline_to_large() {
        let mut rig = Rig::new();
        let (half, whole) = ("a".repeat(10_000), "a".repeat(20_000));
        rig.check(&[
            (&format!("APPEND k {half}"), ":10000"),
            (&format!("APPEND k {half}"), ":20000"),
            ("GET k", &format!("'{whole}'")),
            (&format!("SET k {half}"), "+OK"),
            ("GET k", &format!("'{half}'")),
        ]);
    }

    #[test]
    fn small_appends_do_not_copy_a_string_of_a_few_kilobytes() {
        let mut rig = Rig::new().alone();
        rig.check(&[(&format!("SET k {}", "a".repeat(3_000)), "+OK"), ("APPEND k b", ":3001")]);
        let address = |rig: &mut Rig| {
            let shards = &rig.cache().shards;
            shards.peek(&shards.key_of(item::Keyspace(0), b"k")).string_bytes().unwrap().as_ptr()
        };
        let before = address(&mut rig);
        for length in 3_002..=3_072 {
            rig.check(&[("APPEND k b", &format!(":{length}"))]);
            assert_eq!(address(&mut rig), before);
        }
        rig.check(&[("APPEND k c", ":3073"), ("GET k", &format!("'{}{}c'", "a".repeat(3_000), "b".repeat(72)))]);
    }

    #[test]
    fn a_large_value_is_never_copied() {
        let mut rig = Rig::new();
        let value = bytes::Bytes::from(vec![b'x'; 100_000]);
        rig.set_large("k", &value);
        let splices = rig.splices("GET k");
        assert_eq!(splices.len(), 1);
        assert_eq!(splices[0].as_ptr(), value.as_ptr());
        assert_eq!(splices[0].len(), value.len());
    }

    #[test]
    fn an_overlong_key_is_rejected_by_every_command() {
        let mut rig = Rig::new();
        let long = "k".repeat(16 * 1024 + 1);
        let error = "-ERR key is longer than 16384 bytes";
        rig.check(&[
            (&format!("SET {long} v"), error),
            (&format!("GET {long}"), error),
            (&format!("MGET k {long}"), error),
            (&format!("MSET k v {long} v"), error),
            (&format!("DEL k {long}"), error),
            ("EXISTS k", ":0"),
            (&format!("SET {} v", &long[1..]), "+OK"),
            (&format!("GET {}", &long[1..]), "'v'"),
        ]);
    }
}
