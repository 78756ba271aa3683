//! RENAME, RENAMENX, COPY and MOVE.
//!
//! Invariants
//! - The TTL, the memcached flags and the "edited" flag (for OBJECT ENCODING) move with the value, replacing those of
//!   an overwritten key.
//! - An out-of-memory error leaves both keys unchanged. Both need memory while the new item is written.
//! - RENAME and MOVE never copy a large value. COPY does, because a shared value could not be charged to both keys.

use interface::spec::keys::named_database;
use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, ACCESS_TAKE, Keys, LONG_PASS_BYTES, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset, KEY_TOO_LONG};
use item::{KEY_BYTES_MAX, Key};
use keyspace::{BYTES_PER_WORK, DATABASE_COUNT, EventNames, Source};
use protocol::Reply;

const NO_SUCH_KEY: CommandError = CommandError::text("ERR no such key");
const SAME_OBJECT: CommandError = CommandError::text("ERR source and destination objects are the same");
const NO_SUCH_DATABASE: CommandError = CommandError::text("ERR DB index is out of range");

/// Creates a key that did not exist.
const ACCESS_INSERT_NEW: &[&str] = &["OW", "insert"];

pub(crate) const RENAME: Spec = Spec {
    name: "rename",
    arity: 3,
    syntax: "key newkey",
    flags: flag::WRITE,
    categories: category::KEYSPACE,
    keys: Keys::two(ACCESS_TAKE, ACCESS_OVERWRITE),
    events: EventNames { stored: "rename_to", released: "rename_from" },
    group: "generic",
    summary: "Renames a key, overwriting the destination.",
    ..Spec::PLAIN
};

pub(crate) fn rename(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (from, to) = (call.key(), second_key(dataset, call)?);
    let existed = if from.bytes == to.bytes { dataset.touch(&from) } else { transfer(dataset, &from, &to)? };
    if !existed {
        return Err(NO_SUCH_KEY);
    }
    reply.ok();
    Ok(())
}

pub(crate) const RENAMENX: Spec = Spec {
    name: "renamenx",
    syntax: "key newkey",
    flags: flag::WRITE | flag::FAST,
    keys: Keys::two(ACCESS_TAKE, ACCESS_INSERT_NEW),
    summary: "Renames a key only if the destination does not exist.",
    ..RENAME
};

pub(crate) fn renamenx(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (from, to) = (call.key(), second_key(dataset, call)?);
    if !dataset.touch(&from) {
        return Err(NO_SUCH_KEY);
    }
    // Renaming a key to itself fails, because the destination exists.
    let is_renamed = !dataset.touch(&to) && transfer(dataset, &from, &to)?;
    reply.integer(i64::from(is_renamed));
    Ok(())
}

pub(crate) const COPY: Spec = Spec {
    name: "copy",
    arity: -3,
    syntax: "source destination [DB destination-db] [REPLACE]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::KEYSPACE,
    keys: Keys::two(ACCESS_READ, ACCESS_OVERWRITE),
    events: EventNames::stored("copy_to"),
    other_database: |args| {
        let at = args.iter().skip(3).position(|arg| arg.bytes().eq_ignore_ascii_case(b"db"))?;
        named_database(args.get(3 + at + 1)?)
    },
    group: "generic",
    since: "6.2.0",
    summary: "Copies a key's value to another key, optionally in another database.",
    complexity: "O(N) where N is the size of the value",
    may_be_long: Some(|_, bytes| bytes >= LONG_PASS_BYTES),
    ..Spec::PLAIN
};

pub(crate) fn copy(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (from, mut to) = (call.key(), second_key(dataset, call)?);
    let mut replaces = false;
    let mut options = call.args_from(3).iter();
    while let Some(option) = options.next() {
        if option.bytes().eq_ignore_ascii_case(b"replace") {
            replaces = true;
        } else if option.bytes().eq_ignore_ascii_case(b"db") {
            let database = options.next().ok_or(CommandError::SYNTAX)?;
            to.keyspace = dataset.shards.keyspace(database_number(database.bytes())?);
            if to.keyspace != from.keyspace && dataset.is_clustered() {
                return Err(CommandError::text("ERR Copying to another database is not allowed in cluster mode"));
            }
        } else {
            return Err(CommandError::SYNTAX);
        }
    }
    if (from.keyspace, from.bytes) == (to.keyspace, to.bytes) {
        return Err(SAME_OBJECT);
    }
    dataset.touch(&from);
    let is_copied = (replaces || !dataset.touch(&to)) && duplicate(dataset, call, &from, &to)?;
    reply.integer(i64::from(is_copied));
    Ok(())
}

pub(crate) const MOVE: Spec = Spec {
    name: "move",
    arity: 3,
    syntax: "key db",
    flags: flag::WRITE | flag::FAST | flag::COMPLEX_ROUTING,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_TAKE),
    events: EventNames { stored: "move_to", released: "move_from" },
    other_database: |args| named_database(args.get(2)?),
    group: "generic",
    summary: "Moves a key to another database, unless it already exists there.",
    ..Spec::PLAIN
};

pub(crate) fn move_key(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    if dataset.is_clustered() {
        return Err(CommandError::text("ERR MOVE is not allowed in cluster mode"));
    }
    let from = call.key();
    let to = Key { keyspace: dataset.shards.keyspace(database_number(call.arg(2))?), ..from };
    if from.keyspace == to.keyspace {
        return Err(SAME_OBJECT);
    }
    let is_moved = !dataset.touch(&to) && transfer(dataset, &from, &to)?;
    reply.integer(i64::from(is_moved));
    Ok(())
}

/// Parses a database index.
fn database_number(text: &[u8]) -> Result<usize, CommandError> {
    let number = number::parse(text).ok_or(CommandError::NOT_INTEGER)?;
    let number = i32::try_from(number).map_err(|_| CommandError::NOT_INT32)?;
    usize::try_from(number).ok().filter(|&number| number < DATABASE_COUNT).ok_or(NO_SUCH_DATABASE)
}

/// Returns argument 2 as a key in the client's database.
fn second_key<'a>(dataset: &Dataset, call: &Call<'a>) -> Result<Key<'a>, CommandError> {
    let bytes = call.arg(2);
    if bytes.len() > KEY_BYTES_MAX {
        return Err(KEY_TOO_LONG);
    }
    Ok(Key { keyspace: call.keyspace, place: dataset.shards.place(bytes), bytes })
}

/// Moves an item. Returns false if the source does not exist.
fn transfer(dataset: &mut Dataset, from: &Key<'_>, to: &Key<'_>) -> Result<bool, CommandError> {
    let Dataset { shards, scratch, .. } = dataset;
    Ok(shards.rename(from, to, scratch)?)
}

/// Copies an item. Returns false if the source does not exist.
fn duplicate(dataset: &mut Dataset, call: &Call<'_>, from: &Key<'_>, to: &Key<'_>) -> Result<bool, CommandError> {
    let mut copied = None;
    if let Some(source @ (Source::Large(value) | Source::Flat(value))) =
        dataset.shards.peek_stored(from).as_ref().and_then(Source::of_large)
    {
        let copy = dataset.steps(call).compute(&[source], value.len() / BYTES_PER_WORK, |sources, stepper| {
            let mut copy = Vec::with_capacity(sources[0].bytes().len());
            stepper.extend(&mut copy, sources[0].bytes(), 0);
            copy
        })?;
        copied = Some(copy.into());
    }
    let Dataset { shards, scratch, .. } = dataset;
    Ok(shards.copy(from, to, copied, scratch)?)
}

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn a_key_is_renamed() {
        check(&[
            ("MSET a 1 b 2", "+OK"),
            ("RENAME a b", "+OK"),
            ("MGET a b", "[nil '1']"),
            ("RENAME b b", "+OK"),
            ("RENAME none b", "-ERR no such key"),
            ("RENAME none none", "-ERR no such key"),
            ("RENAME b", "-ERR wrong number of arguments for 'rename' command"),
            ("GET b", "'1'"),
        ]);
    }

    #[test]
    fn renamenx_does_not_overwrite() {
        check(&[
            ("MSET a 1 b 2", "+OK"),
            ("RENAMENX a b", ":0"),
            ("RENAMENX a a", ":0"),
            ("MGET a b", "['1' '2']"),
            ("RENAMENX a c", ":1"),
            ("MGET a c", "[nil '1']"),
            ("RENAMENX none c", "-ERR no such key"),
        ]);
    }

    #[test]
    fn the_ttl_moves_with_the_value() {
        let mut rig = Rig::new();
        rig.check(&[
            ("SET a 1 PX 5000", "+OK"),
            ("SET b 2", "+OK"),
            ("RENAME a b", "+OK"),
            ("PTTL b", ":5000"),
            ("SET c 3", "+OK"),
            ("RENAME c b", "+OK"),
            ("PTTL b", ":-1"),
            ("SET a 1 PX 5000", "+OK"),
            ("COPY a d", ":1"),
            ("MOVE a 3", ":1"),
            ("PTTL d", ":5000"),
            ("SELECT 3", "+OK"),
            ("PTTL a", ":5000"),
        ]);
        rig.advance_ms(5000);
        rig.check(&[
            ("RENAME a b", "-ERR no such key"),
            ("SET other 1", "+OK"),
            ("RENAMENX other a", ":1"),
            ("TTL a", ":-1"),
            ("COPY none a REPLACE", ":0"),
        ]);
        rig.maintain();
        rig.check(&[("GET a", "'1'")]);
    }

    #[test]
    fn a_copy_is_independent() {
        check(&[
            ("SET a 1", "+OK"),
            ("COPY a b", ":1"),
            ("COPY a b", ":0"),
            ("COPY none c", ":0"),
            ("SET a 2", "+OK"),
            ("COPY a b REPLACE", ":1"),
            ("APPEND b 3", ":2"),
            ("MGET a b", "['2' '23']"),
            ("COPY a a", "-ERR source and destination objects are the same"),
            ("COPY a a DB 0", "-ERR source and destination objects are the same"),
            ("COPY a a DB 1", ":1"),
            ("COPY a a DB 1", ":0"),
            ("COPY b a replace db 1", ":1"),
            ("SELECT 1", "+OK"),
            ("GET a", "'23'"),
            ("COPY a b DB x", "-ERR value is not an integer or out of range"),
            ("COPY a b DB 16", "-ERR DB index is out of range"),
            ("COPY a b DB -1", "-ERR DB index is out of range"),
            ("COPY a b DB", "-ERR syntax error"),
            ("COPY a b FOO", "-ERR syntax error"),
        ]);
    }

    #[test]
    fn a_key_moves_to_another_database() {
        check(&[
            ("SET a 1", "+OK"),
            ("MOVE a 0", "-ERR source and destination objects are the same"),
            ("MOVE a 16", "-ERR DB index is out of range"),
            ("MOVE a x", "-ERR value is not an integer or out of range"),
            ("MOVE a 99999999999", "-ERR value is out of range, value must between -2147483648 and 2147483647"),
            ("COPY a b DB 2147483648", "-ERR value is out of range, value must between -2147483648 and 2147483647"),
            ("MOVE none 1", ":0"),
            ("MOVE a 1", ":1"),
            ("DBSIZE", ":0"),
            ("SET a 2", "+OK"),
            ("MOVE a 1", ":0"),
            ("GET a", "'2'"),
            ("SELECT 1", "+OK"),
            ("GET a", "'1'"),
        ]);
    }

    #[test]
    fn a_large_value_is_moved_by_reference_and_charged_once() {
        let mut rig = Rig::new();
        let value = bytes::Bytes::from(vec![b'x'; 1_000_000]);
        rig.set_large("a", &value);
        let address = value.as_ptr();
        drop(value);
        let held = |rig: &mut Rig| (rig.cache().usage().heap_bytes, rig.cache().usage().other_bytes);
        let before = held(&mut rig);
        rig.check(&[("SET b 1", "+OK"), ("RENAME a b", "+OK"), ("MOVE b 1", ":1"), ("SELECT 1", "+OK")]);
        assert_eq!(rig.splices("GET b")[0].as_ptr(), address);
        assert_eq!(held(&mut rig), before);
        rig.check(&[("COPY b c", ":1")]);
        assert_ne!(rig.splices("GET c")[0].as_ptr(), address);
        rig.check(&[("DEL b c", ":2")]);
        assert_eq!(held(&mut rig), (0, 0));
    }

    #[test]
    fn a_full_server_moves_keys_but_does_not_copy_them() {
        const OUT_OF_MEMORY: &str = "-OOM command not allowed when used memory > 'maxmemory'.";
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "noeviction")]);
        let value = "v".repeat(10_000);
        let mut stored = 0;
        while rig.run(&format!("SET key:{stored} {value}")) == "+OK" {
            stored += 1;
        }
        rig.check(&[
            ("COPY key:0 new", OUT_OF_MEMORY),
            ("EXISTS new key:0", ":1"),
            ("RENAME key:0 new", "+OK"),
            ("RENAMENX new newer", ":1"),
            ("DBSIZE", &format!(":{stored}")),
            ("MOVE newer 1", ":1"),
        ]);
    }

    #[test]
    fn rename_succeeds_in_a_full_cache() {
        let mut rig = Rig::with(&[("maxmemory", "8388608"), ("maxmemory-policy", "allkeys-lru")]);
        let value = "v".repeat(40_000);
        for i in 0..1000 {
            rig.check(&[(&format!("SET key:{i} {value}"), "+OK"), (&format!("RENAME key:{i} moved:{i}"), "+OK")]);
        }
        rig.check(&[("STRLEN moved:999", ":40000")]);
        rig.maintain();
        assert!(rig.cache().usage().charged_bytes <= 8_388_608, "{:?}", rig.cache().usage());
    }
}
