//! DUMP and RESTORE, which serialize a value in the format that Redis and Valkey use.

use interface::spec::{ACCESS_OVERWRITE, ACCESS_READ, Keys, LONG_BUILD_BYTES, Spec, category, flag};
use interface::steps::{Cost, reply_in_steps};
use interface::text::number;
use interface::time::Unit;
use interface::{Call, CommandError, Dataset, payload, source_of};
use item::Fields;
use keyspace::{BYTES_PER_WORK, EventNames, Source, rdb};
use protocol::Reply;

/// A smaller value is serialized in one piece.
const LARGE_BYTES_MIN: usize = 32 * 1024;
/// Decoding this many bytes of a payload is one unit of work.
const DECODED_BYTES_PER_WORK: usize = 4;

pub(crate) const DUMP: Spec = Spec {
    name: "dump",
    arity: 2,
    syntax: "key",
    flags: flag::READONLY | flag::COPY_READABLE,
    categories: category::KEYSPACE,
    keys: Keys::one(ACCESS_READ),
    tips: &["nondeterministic_output"],
    group: "generic",
    since: "2.6.0",
    summary: "Returns the value of a key serialized for RESTORE, in the format of Redis and Valkey.",
    complexity: "O(N) where N is the size of the value",
    ..Spec::PLAIN
};

pub(crate) fn dump(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (now_ms, mut payload) = (dataset.now.unix_ms, Vec::new());
    let item = dataset.read(&call.key());
    if let Some(value) = item.as_ref().and_then(Source::of_large).filter(|value| value.size().1 >= LARGE_BYTES_MIN) {
        return dump_large(value, now_ms, reply);
    }
    match item.and_then(|item| rdb::write(&item, now_ms, &mut payload)) {
        Some(version) => {
            rdb::append_footer(&mut payload, version);
            reply.bulk(&payload);
        }
        None => reply.null(),
    }
    Ok(())
}

fn dump_large(value: Source<'_>, now_ms: u64, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (count, bytes) = value.size();
    // A string counts as elements of one unit of work each.
    let returned = if count > 0 { count } else { bytes / BYTES_PER_WORK };
    reply_in_steps(reply, &[value], Cost { work: 2 * count, kept: bytes / 32, ..Cost::of(returned) }, move |it, out| {
        let parts = rdb::dump_large(it[0], now_ms, out.stepper);
        if parts.is_empty() {
            out.null();
            return Ok(());
        }
        out.begin_bulk(parts.iter().map(Vec::len).sum());
        for part in parts {
            out.raw(&part);
            out.check(CommandError::REPLY_TOO_LARGE)?;
        }
        out.end_bulk();
        Ok(())
    })
}

/// The options of RESTORE.
#[derive(Default)]
struct Options {
    replaces: bool,
    is_absolute: bool,
    /// The key's memcached flags. A Pinion primary sends them as the first of two IDLETIME options, which a Redis
    /// replica ignores because it uses only the last.
    flags: u32,
    idle_s: u64,
}

impl Options {
    /// FREQ is validated as in Redis, but not applied.
    fn parse(call: &Call<'_>) -> Result<Options, CommandError> {
        let (mut options, mut rest) = (Options::default(), call.args_from(4).iter().map(|arg| arg.bytes()));
        let (mut usage, mut idle_s) = (None, None);
        while let Some(option) = rest.next() {
            let mut number =
                || number::parse(rest.next().ok_or(CommandError::SYNTAX)?).ok_or(CommandError::NOT_INTEGER);
            match option.to_ascii_lowercase().as_slice() {
                b"replace" => options.replaces = true,
                b"absttl" => options.is_absolute = true,
                b"idletime" if usage != Some("freq") => {
                    usage = Some("idletime");
                    let seconds = number()?;
                    if seconds < 0 {
                        return Err(CommandError::text("ERR Invalid IDLETIME value, must be >= 0"));
                    }
                    options.idle_s = seconds.unsigned_abs();
                    options.flags = idle_s.replace(seconds).and_then(|first| u32::try_from(first).ok()).unwrap_or(0);
                }
                b"freq" if usage != Some("idletime") => {
                    usage = Some("freq");
                    if !(0..=255).contains(&number()?) {
                        return Err(CommandError::text("ERR Invalid FREQ value, must be >= 0 and <= 255"));
                    }
                }
                _ => return Err(CommandError::SYNTAX),
            }
        }
        Ok(options)
    }
}

pub(crate) const RESTORE: Spec = Spec {
    name: "restore",
    arity: -4,
    syntax: "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    flags: flag::WRITE | flag::DENYOOM,
    categories: category::KEYSPACE | category::DANGEROUS,
    keys: Keys::one(ACCESS_OVERWRITE),
    events: EventNames::stored("restore"),
    summary: "Creates a key from a value serialized by DUMP.",
    may_be_long: Some(|request, _| request.arg(3).len() >= LONG_BUILD_BYTES),
    ..DUMP
};

pub(crate) const RESTORE_ASKING: Spec = Spec {
    name: "restore-asking",
    group: "server",
    since: "3.0.0",
    summary: "Internal: the form of RESTORE that Redis Cluster propagates while importing a slot.",
    ..RESTORE
};

pub(crate) fn restore(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let options = Options::parse(call)?;
    let (key, now_ms) = (call.key(), dataset.now.unix_ms);
    if !options.replaces && dataset.shards.peek_stored(&key).is_some() {
        return Err(CommandError::text("BUSYKEY Target key name already exists."));
    }
    let ttl = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    if ttl < 0 {
        return Err(CommandError::text("ERR Invalid TTL value, must be >= 0"));
    }
    let unit = if options.is_absolute { Unit::UnixMilliseconds } else { Unit::Milliseconds };
    let at_ms = unit.expiry_ms(ttl, now_ms).ok_or(CommandError::text("ERR Invalid TTL value, must be >= 0"))?;
    let expires_at_ms = (ttl > 0).then(|| at_ms.unsigned_abs());
    let is_from_client = !dataset.is_replaying();
    let bytes_max = if is_from_client { payload::decoded_bytes_max(dataset, &key) } else { usize::MAX };
    let (payload, decoder) = (source_of(&call.args_from(3)[0]), payload::PayloadDecoder::new(dataset, now_ms));
    let work = payload.bytes().len() / DECODED_BYTES_PER_WORK;
    let built = dataset.steps(call).compute(&[payload], work, move |sources, stepper| {
        const CORRUPT: CommandError = CommandError::text("ERR DUMP payload version or checksum are wrong");
        decoder.decode(rdb::strip_footer_in_steps(sources[0].bytes(), stepper).ok_or(CORRUPT)?, bytes_max, stepper)
    })??;
    payload::store_decoded(dataset, key, built, Fields { flags: options.flags, ..Fields::until(expires_at_ms) })?;
    // A replayed command runs without the clock.
    if options.idle_s > 0 && is_from_client {
        dataset.shards.set_idle_s(&key, options.idle_s);
    }
    reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use rig::Rig;

    /// Copies a value to another key with DUMP and RESTORE.
    fn dump_and_restore(rig: &mut Rig, options: &[&[u8]]) -> String {
        let dumped = rig.bulk("DUMP k");
        let mut args = vec![&b"RESTORE"[..], b"other", b"0", &dumped];
        args.extend_from_slice(options);
        rig.run_args(&args)
    }

    #[test]
    fn a_restored_key_gets_its_idle_time_up_to_the_uptime() {
        let mut rig = Rig::new().in_memory();
        rig.maintain();
        rig.check(&[("SET k v", "+OK")]);
        for _ in 0..6 {
            rig.advance_ms(1000);
            rig.sample();
        }
        for (given, expected) in [("3", ":3"), ("0", ":0"), ("9223372036854775807", ":5")] {
            assert_eq!(dump_and_restore(&mut rig, &[b"REPLACE", b"IDLETIME", given.as_bytes()]), "+OK");
            rig.check(&[("OBJECT IDLETIME other", expected)]);
        }
    }

    #[test]
    fn a_value_that_inflates_beyond_the_free_memory_is_refused_and_evicts_nothing() {
        let element = "v".repeat(100_000);
        // A list of one LZF string: a literal, and 25,000 references of 264 bytes each to the byte before.
        let lengths = [2 + 3 * 25_000_u32, 1 + 264 * 25_000].map(|bytes| [&[0x80][..], &bytes.to_be_bytes()].concat());
        let mut compressed = [&[1, 1, 0xC3][..], &lengths.concat(), b"\0v", &[0xE0, 0xFF, 0].repeat(25_000)].concat();
        keyspace::rdb::append_footer(&mut compressed, 10);
        let mut payloads = vec![compressed];
        for fill in ["RPUSH k @", "HSET k # @", "XADD k * field @", "SADD k #@"] {
            let mut source = Rig::new().alone();
            (0..70).for_each(|i| drop(source.run(&fill.replace('#', &i.to_string()).replace('@', &element))));
            payloads.push(source.bulk("DUMP k"));
        }
        for policy in ["noeviction", "allkeys-s3fifo"] {
            let mut rig = Rig::with(&[("maxmemory", "16777216"), ("maxmemory-policy", policy)]);
            (0..120).for_each(|i| rig.check(&[(&format!("SET {i} {element}"), "+OK")]));
            for (index, payload) in payloads.iter().enumerate() {
                assert!(rig.run_args(&[b"RESTORE", b"k", b"0", payload]).starts_with("-OOM"), "{index}, {policy}");
            }
            rig.check(&[("DBSIZE", ":120"), ("FLUSHALL", "+OK")]);
            rig.maintain();
            assert_eq!(rig.run_args(&[b"RESTORE", b"k", b"0", &payloads[0]]), "+OK");
        }
    }

    #[test]
    fn a_dumped_value_is_restored() {
        for value in ["''", "12", "-3000", "70000", "99999999999", "007", "text"] {
            let mut rig = Rig::new().alone();
            rig.check(&[(&format!("SET k {value}"), "+OK")]);
            assert_eq!(dump_and_restore(&mut rig, &[]), "+OK");
            let expected = rig.run("GET k");
            rig.check(&[("GET other", &expected)]);
        }
        for count in [1, 100, 2000] {
            let mut rig = Rig::new().alone();
            for i in 0..count {
                rig.check(&[(&format!("HSET k field:{i} {i}"), ":1")]);
            }
            rig.check(&[("HEXPIRE k 100 FIELDS 1 field:0", "[:1]")]);
            assert_eq!(dump_and_restore(&mut rig, &[]), "+OK");
            assert_eq!(dump_and_restore(&mut rig, &[]), "-BUSYKEY Target key name already exists.");
            assert_eq!(dump_and_restore(&mut rig, &[b"replace"]), "+OK");
            let encoding = rig.run("OBJECT ENCODING k");
            rig.check(&[
                ("HLEN other", &format!(":{count}")),
                ("HTTL other FIELDS 1 field:0", "[:100]"),
                ("OBJECT ENCODING other", &encoding),
                ("HMGET other field:0 x", "['0' nil]"),
            ]);
        }
    }

    /// Payloads dumped by Redis 7.0: a string, a compressed string, a listpack hash and a hashtable hash.
    #[test]
    fn redis_payloads_are_restored() {
        let text: &[u8] = b"\x00\x05hello\n\x00cr\xdfve4 \n";
        let compressed: &[u8] = b"\x00\xc3\t@d\x01aa\xe0W\x00\x01aa\n\x00\xe8\xa3\xb5\x07\xb0m\xf2q";
        let listpack: &[u8] =
            b"\x10  \x00\x00\x00\x06\x00\x81a\x02\x01\x01\x81b\x02\xde\xd4\x02\x84name\x05\x86a text\x07\xff\
            \n\x00\xa3`c\xd4y\x86L\x03";
        let table: &[u8] = b"\x04\x02\x01a\xc0\x01\x01b\x04text\n\x00\nN41[b\xf3@";
        let long = format!("'{}'", "a".repeat(100));
        for (payload, command, expected) in [
            (text, "GET k", "'hello'"),
            (compressed, "GET k", &*long),
            (listpack, "HGETALL k", "['a' '1' 'b' '-300' 'name' 'a text']"),
            (table, "HGETALL k", "['a' '1' 'b' 'text']"),
        ] {
            let mut rig = Rig::new().alone();
            assert_eq!(rig.run_args(&[b"RESTORE", b"k", b"5000", payload]), "+OK");
            rig.check(&[(command, expected), ("PTTL k", ":5000")]);
        }
    }

    #[test]
    fn a_stream_is_restored_with_its_groups() {
        let mut rig = Rig::new().alone();
        for number in 1..250 {
            let other = if number % 7 == 0 { "b" } else { "a" };
            rig.check(&[(&format!("XADD k {number}-{number} {other} {number} text {}", "x".repeat(number)), "...")]);
        }
        rig.check(&[
            ("XDEL k 9-9 200-200", ":2"),
            ("XGROUP CREATE k g 5", "+OK"),
            ("XREADGROUP GROUP g one COUNT 3 STREAMS k >", "..."),
            ("XREADGROUP GROUP g two COUNT 2 STREAMS k >", "..."),
            ("XACK k g 7-7", ":1"),
        ]);
        assert_eq!(dump_and_restore(&mut rig, &[]), "+OK");
        for command in ["XRANGE K - +", "XPENDING K g - + 10", "XINFO GROUPS K"] {
            let expected = rig.run(&command.replace('K', "k"));
            rig.check(&[(&command.replace('K', "other"), &expected)]);
        }
        let info = rig.run("XINFO STREAM other");
        assert!(info.contains("'max-deleted-entry-id' '200-200' 'entries-added' :249"), "{info}");
    }

    /// A payload dumped by Redis 7.0, with a deleted entry and a consumer group.
    #[test]
    fn a_stream_dumped_by_redis_is_restored() {
        let payload: &[u8] = b"\x13\x01\x10\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01@GG\x00\
            \x00\x00\x1b\x00\x02\x01\x01\x01\x02\x01\x81a\x02\x81b\x02\x00\x01\x02\x01\x00\x01\x00\x01\x01\x01\x02\
            \x01\x05\x01\x01\x01\x04\x01\x02\x01\x02\x01\x81a\x02\x03\x01\x81c\x02\x85hello\x06\x08\x01\x02\x01\x04\
            \x01\x03\x01\x07\x01\xdf\xfb\x02\x05\x01\xff\x02\x05\x04\x01\x01\x05\x03\x03\x01\x01g\x01\x01\x81\xff\
            \xff\xff\xff\xff\xff\xff\xff\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\xa9\x8f\
            \xf0\x97\xa2\x01\x00\x00\x01\x01\x02c1\xa8\x8f\xf0\x97\xa2\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\
            \x01\x00\x00\x00\x00\x00\x00\x00\x01\x0a\x00\xb3\xdf\xa9\x83Y\xb5_p";
        let mut rig = Rig::new().alone();
        assert_eq!(rig.run_args(&[b"RESTORE", b"k", b"0", payload]), "+OK");
        rig.check(&[
            ("XRANGE k - +", "[['1-1' ['a' '1' 'b' '2']] ['5-4' ['a' '7' 'b' '-5']]]"),
            ("XPENDING k g", "[:1 '1-1' '1-1' [['c1' '1']]]"),
            ("XREADGROUP GROUP g c1 STREAMS k >", "[['k' [['5-4' ['a' '7' 'b' '-5']]]]]"),
        ]);
    }

    #[test]
    fn corrupt_payloads_and_invalid_options_are_rejected_as_in_redis() {
        let wrong = "-ERR DUMP payload version or checksum are wrong";
        let mut rig = Rig::new().alone();
        rig.check(&[("HSET k a 1", ":1"), ("DUMP none", "nil")]);
        let dumped = rig.bulk("DUMP k");
        for at in 0..dumped.len() {
            let mut damaged = dumped.clone();
            damaged[at] ^= 1;
            assert_eq!(rig.run_args(&[b"RESTORE", b"other", b"0", &damaged]), wrong);
        }
        rig.check(&[
            ("RESTORE other 0 x", wrong),
            ("RESTORE other -1 x", "-ERR Invalid TTL value, must be >= 0"),
            ("RESTORE other x x", "-ERR value is not an integer or out of range"),
            ("RESTORE other 0 x FOO", "-ERR syntax error"),
            ("RESTORE other 0 x IDLETIME -1", "-ERR Invalid IDLETIME value, must be >= 0"),
            ("RESTORE other 0 x FREQ 256", "-ERR Invalid FREQ value, must be >= 0 and <= 255"),
            ("RESTORE other 0 x FREQ 1 IDLETIME 1", "-ERR syntax error"),
            ("EXISTS other", ":0"),
        ]);
    }
}
