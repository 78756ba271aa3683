//! DEBUG, for test suites and troubleshooting. It is disabled unless `enable-debug-command` allows it.
//!
//! Some subcommands block all clients: SLEEP by design, DIGEST and POPULATE because they process all keys at once.
//!
//! Absent on purpose: subcommands that expose Redis internals or crash the server.

use std::time::Duration;

use cache::dispatch::{Cache, Effect, Job, Outcome};
use interface::config::DebugAccess;
use interface::spec::{Spec, flag};
use interface::text::glob::{self, Case};
use interface::text::number;
use interface::{Call, CommandError};
use item::Fields;
use keyspace::{Change, DATABASE_COUNT, rdb};
use l1::{Put, Value};
use protocol::{Reply, Version};
use xxhash_rust::xxh3::xxh3_128;

use crate::server::AOF_DISABLED;
use crate::server::digest::digest_of;
use crate::server::object::encoding_of;

const NOT_ALLOWED: CommandError = CommandError::text(
    "ERR DEBUG command not allowed. If the enable-debug-command option is set to \"local\", you can run it from a \
     local connection, otherwise you need to set this option in the configuration file, and then restart the server.",
);
const NO_SUCH_KEY: CommandError = CommandError::text("ERR no such key");

/// The usage and summary of each subcommand, for DEBUG HELP.
const HELP: &[(&str, &str)] = &[
    ("CONFIG-REWRITE-FORCE-ALL", "Writes the current settings to the configuration file."),
    ("DIGEST", "Returns a digest of all databases."),
    ("DIGEST-VALUE <key> [<key> ...]", "Returns a digest of each key's value."),
    ("ERROR <message>", "Returns the message as an error."),
    ("L2-ITEMS", "Counts the items in the SSD tier by scanning its whole index."),
    ("LOADAOF", "Flushes all data and loads the append-only file."),
    ("OBJECT <key>", "Returns low-level information about a key."),
    ("POPULATE <count> [<prefix>] [<size>]", "Creates count string keys, skipping those that exist."),
    ("PROTOCOL <type>", "Returns a sample reply of the given RESP type."),
    ("QUICKLIST-PACKED-THRESHOLD <size>", "Has no effect. Accepted for compatibility."),
    ("RELOAD [MERGE] [NOFLUSH]", "Saves a snapshot in memory, flushes all data and loads it back."),
    ("SDSLEN <key>", "Returns the lengths of a key and its value."),
    ("PAUSE-CRON <0|1>", "Pauses or resumes the enforcement of tracking-table-max-keys."),
    ("SET-ACTIVE-EXPIRE <0|1>", "Disables or enables the background deletion of expired keys."),
    ("SET-DISABLE-DENY-SCRIPTS <0|1>", "Sets whether scripts may run noscript commands."),
    ("SLEEP <seconds>", "Blocks the server for the given time."),
    ("STRINGMATCH-LEN <length> <pattern>", "Matches the pattern against length zero bytes."),
];

pub(crate) const DEBUG: Spec = Spec {
    name: "debug",
    arity: -2,
    syntax: "subcommand [argument [argument ...]]",
    flags: flag::ADMIN | flag::NOSCRIPT | flag::LOADING | flag::STALE | flag::BORROWS_ALL,
    summary: "Runs a testing or troubleshooting subcommand. See DEBUG HELP.",
    complexity: "O(1), or O(N) for DIGEST and POPULATE where N is the number of keys",
    ..Spec::PLAIN
};

pub(crate) fn debug(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
    let is_allowed = match cache.settings.enable_debug_command {
        DebugAccess::Yes => true,
        DebugAccess::No => false,
        DebugAccess::Local => cache.clients.get(call.client).origin().is_local(),
    };
    if !is_allowed {
        return Err(NOT_ALLOWED);
    }
    if call.len() == 2 && call.arg(1).eq_ignore_ascii_case(b"loadaof") {
        return load_aof(cache);
    }
    run(cache, call, reply).map(|()| Outcome::Done)
}

fn run(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let name = call.arg(1).to_ascii_lowercase();
    match (&name[..], call.len()) {
        (b"config-rewrite-force-all", 2) => cache.config.rewrite().map(|()| reply.ok()).map_err(CommandError::new),
        (b"digest", 2) => {
            reply.simple(&digest(cache));
            Ok(())
        }
        (b"digest-value", 3..) => {
            digest_values(cache, call, reply);
            Ok(())
        }
        (b"error", 3) => Err(CommandError::new(String::from_utf8_lossy(call.arg(2)).into_owned())),
        (b"help", 2) => {
            help(reply);
            Ok(())
        }
        (b"l2-items", 2) => {
            reply.integer(cache.shards.tier_items() as i64);
            Ok(())
        }
        (b"object", 3) => object(cache, call, reply),
        (b"populate", 3..=5) => populate(cache, call, reply),
        (b"protocol", 3) => protocol(call, reply),
        (b"set-disable-deny-scripts", 3) => {
            let is_on = call.arg(2) == b"1";
            cache.run_on_all_cores(move |cache| cache.scripts.may_run_all = is_on);
            reply.ok();
            Ok(())
        }
        (b"quicklist-packed-threshold", 3) => {
            reply.ok();
            Ok(())
        }
        (b"reload", 2..) => reload(cache, call).map(|()| reply.ok()),
        (b"sdslen", 3) => sdslen(cache, call, reply),
        (b"pause-cron", 3) => {
            let is_paused = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)? != 0;
            cache.shards.set_tracking_eviction(!is_paused);
            reply.ok();
            Ok(())
        }
        (b"set-active-expire", 3) => {
            let is_on = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)? != 0;
            cache.shards.set_active_expiry(is_on);
            reply.ok();
            Ok(())
        }
        (b"sleep", 3) => sleep(cache, call, reply),
        (b"stringmatch-len", 4) => stringmatch(cache, call, reply),
        _ => Err(unknown(call.arg(1))),
    }
}

fn unknown(name: &[u8]) -> CommandError {
    let name = String::from_utf8_lossy(&name[..name.len().min(128)]);
    CommandError::new(format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try DEBUG HELP."))
}

fn help(reply: &mut Reply<'_>) {
    reply.array(1 + 2 * HELP.len());
    reply.simple("DEBUG <subcommand> [<argument> ...], where the subcommand is one of:");
    for (subcommand, summary) in HELP {
        reply.simple(subcommand);
        reply.simple(&format!("    {summary}"));
    }
}

/// Formats a digest as 40 hex digits, the length of Redis's SHA-1. An empty dataset is all zeros.
fn digits(digest: u128) -> String {
    format!("{digest:040x}")
}

fn digest(cache: &mut Cache) -> String {
    let mut digest = 0;
    for database in 0..DATABASE_COUNT {
        let keyspace = cache.shards.keyspace(database);
        let mut cursor = 0;
        loop {
            let next = cache.shards.scan(keyspace, cursor, 100, |bytes, _| {
                let key = item::Key { keyspace, place: cache.shards.place(bytes), bytes };
                let Some(item) = cache.shards.peek(&key) else { return };
                let value = digest_of(&item, cache.now.unix_ms);
                // Hash the key with its value, so that swapping two keys' values changes the digest.
                let parts = [&[database as u8][..], &value.to_le_bytes(), bytes].concat();
                digest ^= xxh3_128(&parts);
            });
            cursor = next.expect("DEBUG holds all shards");
            cache.shards.refresh_compression();
            if cursor == 0 {
                break;
            }
        }
    }
    digits(digest)
}

fn digest_values(cache: &Cache, call: &Call<'_>, reply: &mut Reply<'_>) {
    let keys = call.args_from(2);
    reply.array(keys.len());
    for key in keys {
        let key = item::Key { keyspace: call.keyspace, place: cache.shards.place(key.bytes()), bytes: key.bytes() };
        let item = cache.shards.peek(&key);
        let digest = item.map_or(0, |item| digest_of(&item, cache.now.unix_ms));
        reply.simple(&digits(digest));
    }
}

/// Returns argument 2 as a key in the client's database.
fn key<'a>(cache: &Cache, call: &Call<'a>) -> item::Key<'a> {
    let bytes = call.arg(2);
    item::Key { keyspace: call.keyspace, place: cache.shards.place(bytes), bytes }
}

/// Prints Redis's fields. An item has no meaningful address, so its hash is shown instead.
fn object(cache: &Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (key, now_ms) = (key(cache, call), cache.now.unix_ms);
    // As in Redis, it shows whether an expired key is still there.
    let item = cache.shards.peek(&key).or_else(|| cache.shards.peek_expired(&key)).ok_or(NO_SUCH_KEY)?;
    let idle_s = cache.shards.idle_s(&key).unwrap_or(0);
    let value = item.value.bytes();
    reply.simple(&format!(
        "Value at:{:#x} refcount:1 encoding:{} serializedlength:{} lru:{} lru_seconds_idle:{idle_s}",
        key.place.hash,
        encoding_of(&item, cache.shards.is_edited(&key), cache.settings.list_packing()),
        value.len(),
        (now_ms / 1000).saturating_sub(idle_s),
    ));
    Ok(())
}

/// Prints Redis's fields. Pinion's strings have no spare capacity.
fn sdslen(cache: &Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let key = key(cache, call);
    let item = cache.shards.peek(&key).ok_or(NO_SUCH_KEY)?;
    let footprint = cache.shards.footprint(&key).ok_or(NO_SUCH_KEY)?;
    let (key_bytes, value_bytes) = (key.bytes.len(), item.value.bytes().len());
    reply.simple(&format!(
        "key_sds_len:{key_bytes}, key_sds_avail:0, key_zmalloc: {key_bytes}, val_sds_len:{value_bytes}, \
         val_sds_avail:0, val_zmalloc: {}",
        footprint.total_bytes() - key_bytes as u64,
    ));
    Ok(())
}

fn populate(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let count = number::parse(call.arg(2)).ok_or(CommandError::NOT_INTEGER)?;
    let prefix = call.args_from(3).first().map_or(&b"key"[..], |prefix| prefix.bytes());
    let size = match call.args_from(4) {
        [] => None,
        [size, ..] => Some(
            number::parse(size.bytes()).and_then(|size| usize::try_from(size).ok()).ok_or(CommandError::NOT_INTEGER)?,
        ),
    };
    if size.is_some_and(|size| size > cache.value_bytes_max()) {
        return Err(CommandError::NO_ROOM);
    }
    for i in 0..count {
        let bytes = [prefix, format!(":{i}").as_bytes()].concat();
        let key = item::Key { keyspace: call.keyspace, place: cache.shards.place(&bytes), bytes: &bytes };
        if bytes.len() > item::KEY_BYTES_MAX || cache.shards.peek_stored(&key).is_some() {
            continue;
        }
        let mut value = format!("value:{i}").into_bytes();
        if let Some(size) = size {
            value.resize(size, 0);
        }
        let put = Put { value: Value::Inline(&value), fields: Fields::STRING };
        cache.commit(Change::Put { key, put })?;
    }
    reply.ok();
    Ok(())
}

fn protocol(call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let kind = call.arg(2).to_ascii_lowercase();
    let is_resp3 = reply.version() == Version::Resp3;
    match &kind[..] {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3141.0 / 1000.0),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|i| reply.integer(i));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|i| reply.integer(i));
        }
        b"map" => {
            reply.map(3);
            for i in 0..3 {
                reply.integer(i);
                reply.boolean(i == 1);
            }
        }
        b"attrib" => {
            if is_resp3 {
                reply.raw(b"|1\r\n");
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if is_resp3 => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
        }
        b"push" => return Err(CommandError::text("ERR RESP2 is not supported by this command")),
        b"verbatim" => reply.verbatim("txt", "This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        b"bignum" if is_resp3 => reply.raw(b"(1234567999999999999999999999999999999\r\n"),
        b"bignum" => reply.bulk(b"1234567999999999999999999999999999999"),
        _ => {
            return Err(CommandError::text(
                "ERR Wrong protocol type name. Please use one of the following: \
                 string|integer|double|null|array|set|map|attrib|push|verbatim|true|false|bignum",
            ));
        }
    }
    Ok(())
}

fn sleep(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    const NOT_A_DURATION: CommandError = CommandError::text("ERR value is not a valid float");
    let seconds = std::str::from_utf8(call.arg(2)).ok().and_then(|text| text.parse::<f64>().ok());
    // The conversion fails for negative, NaN and absurdly large values.
    let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()).ok_or(NOT_A_DURATION)?;
    cache.timing.add_sleep(duration);
    cache.effects.push(Effect::Sleep(duration));
    reply.ok();
    Ok(())
}

/// Encodes a snapshot in memory, flushes the data, and loads the snapshot back.
fn reload(cache: &mut Cache, call: &Call<'_>) -> Result<(), CommandError> {
    let mut is_flushed = true;
    for option in call.args_from(2) {
        match &option.bytes().to_ascii_lowercase()[..] {
            b"merge" => {}
            b"noflush" => is_flushed = false,
            b"nosave" => {
                return Err(CommandError::text("ERR DEBUG RELOAD does not read a file, so NOSAVE is not supported"));
            }
            _ => return Err(CommandError::SYNTAX),
        }
    }
    if cache.saves.current().is_some() {
        return Err(CommandError::text("ERR Background save already in progress"));
    }
    if cache.has_tiers() {
        return Err(CommandError::text(
            "ERR DEBUG RELOAD would lose keys that are only on the SSD; restart without l2-path",
        ));
    }

    cache.shards.begin_snapshot(u64::MAX, Vec::new());
    let all = cache.shards.held_cores();
    let pieces = cache.shards.map_cores(all, |shards| {
        let mut pieces = Vec::new();
        while !shards.advance_snapshot(usize::MAX) {
            pieces.extend(shards.observers.take_snapshot());
            shards.expire();
        }
        pieces.extend(shards.observers.take_snapshot());
        shards.end_snapshot();
        pieces
    });
    let pieces: Vec<rdb::Piece> = pieces.into_iter().flatten().collect();
    let file = rdb::Encoder::new(rdb::Options { compresses: true, ..rdb::Options::default() }).file(&pieces);
    if is_flushed {
        cache.shards.clear_all();
    }
    cache
        .load_file(&file[..])
        .map(drop)
        .map_err(|why| CommandError::new(format!("ERR Error trying to load the RDB dump: {why}")))
}

/// Replaces all data with the contents of the AOF.
fn load_aof(cache: &Cache) -> Result<Outcome, CommandError> {
    let reload = if cache.settings.appendonly { cache.saves.reload() } else { None };
    reload.map(|reload| Outcome::Job(Box::new(Job::event(reload)))).ok_or(AOF_DISABLED)
}

fn stringmatch(cache: &Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let length = number::parse(call.arg(2)).and_then(|length| usize::try_from(length).ok());
    let length = length.filter(|&length| length <= cache.string_bytes_max()).ok_or(CommandError::NOT_INTEGER)?;
    reply.integer(i64::from(glob::matches(call.arg(3), &vec![0; length], Case::Sensitive)));
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cache::dispatch::Effect;
    use cache::session::ClientOrigin;
    use rig::Rig;

    fn debug_rig() -> Rig {
        Rig::with(&[("enable-debug-command", "yes")])
    }

    #[test]
    fn debug_is_disabled_unless_allowed() {
        let refused = |rig: &mut Rig| rig.run("DEBUG HELP").starts_with("-ERR DEBUG command not allowed. If the");
        assert!(refused(&mut Rig::new()));
        assert!(!refused(&mut debug_rig()));
        assert!(!refused(&mut Rig::with(&[("enable-debug-command", "local")])));
        for (address, is_local) in [
            ("127.0.0.1:5000", true),
            ("[::1]:5000", true),
            ("[::ffff:127.0.0.1]:5000", true),
            ("/tmp/pinion.sock:0", true),
            ("10.0.0.1:5000", false),
            ("", false),
        ] {
            let origin = ClientOrigin { address: address.to_owned(), ..ClientOrigin::default() };
            assert_eq!(origin.is_local(), is_local, "{address}");
        }
    }

    #[test]
    fn active_expiry_is_paused_and_resumed() {
        let mut rig = debug_rig().in_memory();
        rig.check(&[("DEBUG SET-ACTIVE-EXPIRE 0", "+OK")]);
        for key in ["a", "b", "c"] {
            rig.check(&[(&format!("SET {key} v PX 10"), "+OK")]);
        }
        rig.advance_ms(1000);
        rig.maintain();
        rig.on_each(|node| {
            node.each(|cache| assert!(cache.next_deadline_ms().is_none(), "nothing is due while it is stopped"));
        });
        rig.check(&[
            ("DBSIZE", ":3"),
            ("MGET a none", "[nil nil]"),
            ("DBSIZE", ":2"),
            ("EXISTS b", ":0"),
            ("DBSIZE", ":1"),
            ("EXPIRE c 10", ":0"),
            ("SET d v PX 10", "+OK"),
            ("DEBUG SET-ACTIVE-EXPIRE 1", "+OK"),
        ]);
        assert!(rig.run("INFO stats").contains("expired_keys:2\r\n"));
        rig.advance_ms(100);
        rig.maintain();
        rig.check(&[("DBSIZE", ":0")]);
        assert!(rig.run("INFO stats").contains("expired_keys:4\r\n"));
    }

    #[test]
    fn equal_data_have_equal_digests() {
        let digest = |commands: &[&str]| {
            let mut rig = debug_rig();
            commands.iter().for_each(|command| assert!(!rig.run(command).starts_with('-')));
            rig.run("DEBUG DIGEST")
        };
        let empty = format!("+{}", "0".repeat(40));
        assert_eq!(digest(&[]), empty);
        assert_eq!(digest(&["SET a 1", "DEL a"]), empty);
        let two = digest(&["MSET a 1 b 2"]);
        assert_eq!(digest(&["SET b 2", "SET c 1", "RENAME c a"]), two);
        for other in [&["MSET a 2 b 1"][..], &["MSET a 1 b 2", "EXPIRE a 10"], &["SELECT 1", "MSET a 1 b 2"]] {
            assert_ne!(digest(other), two);
        }
        // A long list has a different encoding until it is reloaded from a snapshot.
        let words: Vec<String> = (0..300).map(|n| format!("word{n}")).collect();
        let push = |words: &[String]| digest(&[&format!("RPUSH l {}", words.join(" "))]);
        let (long, [first, rest]) = (push(&words), [&words[..9], &words[9..]].map(|words| words.join(" ")));
        assert_eq!(digest(&[&format!("RPUSH l {first}"), &format!("RPUSH l {rest}"), "DEBUG RELOAD"]), long);
        assert_ne!(push(&words[1..]), long);
        assert_eq!(digest(&["SADD s a b c"]), digest(&["SADD s c b a"]));
        assert_ne!(digest(&["XADD s 1-1 a b"]), digest(&["XADD s 1-1 a c"]));
        let mut rig = debug_rig();
        rig.run("MSET a 1 b 1");
        let values = rig.run("DEBUG DIGEST-VALUE a b none");
        let values: Vec<&str> = values.trim_matches(['[', ']']).split(' ').collect();
        assert_eq!((values[0], values[2]), (values[1], &*empty));
        assert_ne!(values[0], values[2]);
    }

    #[test]
    fn debug_object_describes_a_key() {
        let mut rig = debug_rig();
        rig.check(&[("SET k v", "+OK"), ("DEBUG OBJECT none", "-ERR no such key")]);
        let text = rig.run("DEBUG OBJECT k");
        assert!(text.contains(" refcount:1 encoding:embstr serializedlength:1 lru:"), "{text}");
        assert!(
            rig.run("DEBUG SDSLEN k").starts_with("+key_sds_len:1, key_sds_avail:0, key_zmalloc: 1, val_sds_len:1,")
        );
    }

    #[test]
    fn debug_protocol_returns_each_reply_type() {
        let mut rig = debug_rig();
        rig.check(&[
            ("DEBUG PROTOCOL string", "'Hello World'"),
            ("DEBUG PROTOCOL attrib", "'Some real reply following the attribute'"),
            ("DEBUG PROTOCOL true", ":1"),
            ("DEBUG PROTOCOL bignum", "'1234567999999999999999999999999999999'"),
            ("DEBUG PROTOCOL map", "[:0 :0 :1 :1 :2 :0]"),
            ("HELLO 3", "..."),
            ("DEBUG PROTOCOL map", "{:0 #f :1 #t :2 #f}"),
            ("DEBUG PROTOCOL verbatim", "'txt:This is a verbatim\nstring'"),
            ("DEBUG PROTOCOL null", "null"),
        ]);
    }

    #[test]
    fn miscellaneous_subcommands_work() {
        let mut rig = debug_rig();
        rig.check(&[
            ("DEBUG POPULATE 3", "+OK"),
            ("MGET key:0 key:2 key:3", "['value:0' 'value:2' nil]"),
            ("DEBUG POPULATE 2 other 20", "+OK"),
            ("STRLEN other:1", ":20"),
            ("DEBUG ERROR 'WRONG way'", "-WRONG way"),
            ("DEBUG STRINGMATCH-LEN 10 *", ":1"),
            ("DEBUG STRINGMATCH-LEN 10 ?", ":0"),
            ("DEBUG SLEEP 0.25", "+OK"),
            ("DEBUG SLEEP x", "-ERR value is not a valid float"),
            ("DEBUG SLEEP -1", "-ERR value is not a valid float"),
            ("DEBUG LOADAOF", "-ERR there is no append-only file; enable it with CONFIG SET appendonly yes"),
            ("DEBUG FOO", "-ERR unknown subcommand or wrong number of arguments for 'FOO'. Try DEBUG HELP."),
            ("DEBUG OBJECT", "-ERR unknown subcommand or wrong number of arguments for 'OBJECT'. Try DEBUG HELP."),
        ]);
        assert_eq!(rig.cache().take_effects(), [Effect::Sleep(Duration::from_millis(250))]);
    }

    #[test]
    fn reload_preserves_the_data() {
        let mut rig = debug_rig().in_memory();
        let long = "x".repeat(20_000);
        rig.check(&[
            ("SET text hello PX 100000", "+OK"),
            (&format!("SET long {long}"), "+OK"),
            ("RPUSH list a b 3", ":3"),
            ("SADD numbers 1 2 300", ":3"),
            ("ZADD scores 1.5 a -inf b", ":2"),
            ("HSET hash a 1 b 2", ":2"),
            ("HPEXPIRE hash 50000 FIELDS 1 a", "[:1]"),
            ("XADD stream 5-1 a b", "'5-1'"),
            ("XGROUP CREATE stream g 0", "+OK"),
            ("SELECT 3", "+OK"),
            ("SET other 1", "+OK"),
            ("SWAPDB 3 4", "+OK"),
            ("DEBUG RELOAD", "+OK"),
            ("DBSIZE", ":0"),
            ("SELECT 4", "+OK"),
            ("GET other", "'1'"),
            ("SELECT 0", "+OK"),
            ("PTTL text", ":100000"),
            ("GET long", &format!("'{long}'")),
            ("LRANGE list 0 -1", "['a' 'b' '3']"),
            ("OBJECT ENCODING numbers", "'intset'"),
            ("ZRANGE scores 0 -1 WITHSCORES", "['b' '-inf' 'a' '1.5']"),
            ("HPTTL hash FIELDS 2 a b", "[:50000 :-1]"),
            ("XPENDING stream g", "[:0 nil nil nil]"),
            ("DEBUG RELOAD NOSAVE", "-ERR DEBUG RELOAD does not read a file, so NOSAVE is not supported"),
        ]);
        rig.check(&[("DBSIZE", ":7")]);
    }
}
