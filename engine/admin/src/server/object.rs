//! OBJECT, which inspects a key's encoding and access statistics.
//!
//! Intentional differences from Redis
//! - ENCODING reports what Redis would use, such as `raw` after APPEND, and not how Pinion stores the value.
//!   INCRBYFLOAT stores like SET, so an integral result is `int` where Redis reports `embstr`.
//! - FREQ is on Redis's scale only for keys that hot key sampling has seen repeatedly. For others it is the access
//!   counter of the eviction policy, from 0 to 3.
//! - IDLETIME is a lower bound, since keys record only the period of their last access.

use keyspace::{Elements, PackingLimits, Type};
use l1::{Item, Policy};
use protocol::Reply;

use cache::dispatch::Cache;
use interface::spec::{ACCESS_METADATA, Keys, Spec, category, flag};
use interface::text::number;
use interface::{Call, CommandError, Dataset};
pub(crate) use interface::{container, help};

const NO_FREQUENCY: CommandError = CommandError::text(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching \
     between policies at runtime LRU and LFU data will take some time to adjust.",
);
const NO_IDLE_TIME: CommandError = CommandError::text(
    "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies \
     at runtime LRU and LFU data will take some time to adjust.",
);

pub(crate) const OBJECT: Spec = Spec {
    name: "object",
    arity: -2,
    group: "generic",
    since: "2.2.3",
    summary: "A container for key introspection commands.",
    ..Spec::PLAIN
};

const SUBCOMMAND: Spec = Spec {
    arity: 3,
    syntax: "key",
    flags: flag::READONLY,
    categories: category::KEYSPACE,
    keys: Keys::at(2, ACCESS_METADATA),
    tips: &["nondeterministic_output"],
    ..OBJECT
};

pub(crate) const OBJECT_ENCODING: Spec = Spec {
    name: "object|encoding",
    summary: "Returns the encoding that Redis would use for a key's value.",
    ..SUBCOMMAND
};

pub(crate) fn encoding(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    let key = call.key_at(2);
    let (is_edited, list_size) = (dataset.shards.is_edited(&key), dataset.settings.list_packing());
    match dataset.shards.peek(&key) {
        Some(item) => reply.bulk(encoding_of(&item, is_edited, list_size).as_bytes()),
        None => reply.null(),
    }
}

pub(crate) const OBJECT_FREQ: Spec = Spec {
    name: "object|freq",
    since: "4.0.0",
    summary: "Returns the access frequency counter of a key: 0 to 3, or up to 255 for a hot key.",
    ..SUBCOMMAND
};

pub(crate) fn freq(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let is_tracked = match AccessMetric::by(cache.settings.maxmemory_policy) {
        AccessMetric::Frequency | AccessMetric::Both => true,
        AccessMetric::Time => false,
    };
    let key = call.key_at(2);
    let sampled = cache.hot.detection.frequency(key.place.hash, key.keyspace);
    let frequency = cache.shards.peek_stored(&key).map(|item| item.frequency.max(sampled));
    match frequency {
        Some(_) if !is_tracked => return Err(NO_FREQUENCY),
        Some(frequency) => reply.integer(i64::from(frequency)),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const OBJECT_IDLETIME: Spec =
    Spec { name: "object|idletime", summary: "Returns the approximate idle time of a key in seconds.", ..SUBCOMMAND };

pub(crate) fn idletime(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let is_tracked = match AccessMetric::by(dataset.settings.maxmemory_policy) {
        AccessMetric::Time | AccessMetric::Both => true,
        AccessMetric::Frequency => false,
    };
    match dataset.shards.idle_s(&call.key_at(2)) {
        Some(_) if !is_tracked => return Err(NO_IDLE_TIME),
        Some(seconds) => reply.integer(seconds as i64),
        None => reply.null(),
    }
    Ok(())
}

pub(crate) const OBJECT_REFCOUNT: Spec = Spec {
    name: "object|refcount",
    summary: "Returns the reference count of a key's value, which is always 1.",
    ..SUBCOMMAND
};

/// Always 1, because keys never share a value.
pub(crate) fn refcount(dataset: &mut Dataset, call: &Call<'_>, reply: &mut Reply<'_>) {
    match dataset.shards.peek_stored(&call.key_at(2)) {
        Some(_) => reply.integer(1),
        None => reply.null(),
    }
}

/// The encoding that Redis would report for this item.
pub(crate) fn encoding_of(item: &Item<'_>, is_edited: bool, list_size: PackingLimits) -> &'static str {
    let elements = match Type::of(item) {
        Some(Type::Stream) => return "stream",
        Some(Type::Module(_)) => return "raw",
        Some(kind @ (Type::Hash | Type::Set | Type::SortedSet | Type::List)) => Elements::of(item, kind),
        Some(Type::String) | None => None,
    };
    match elements {
        Some(elements) => elements.encoding(list_size),
        None => encoding_of_string(item.value.bytes(), is_edited),
    }
}

/// The encoding that Redis would report for a string. `is_edited` means that it was modified in place.
fn encoding_of_string(value: &[u8], is_edited: bool) -> &'static str {
    /// The longest string that Redis embeds in its object header.
    const EMBEDDED_BYTES_MAX: usize = 44;
    if is_edited {
        "raw"
    } else if number::parse(value).is_some() {
        "int"
    } else if value.len() <= EMBEDDED_BYTES_MAX {
        "embstr"
    } else {
        "raw"
    }
}

/// The statistic that an eviction policy tracks. Redis tracks only one and rejects a query for the other.
enum AccessMetric {
    Frequency,
    Time,
    Both,
}

impl AccessMetric {
    fn by(policy: Policy) -> AccessMetric {
        match policy {
            Policy::AllkeysLfu | Policy::VolatileLfu => AccessMetric::Frequency,
            Policy::AllkeysS3fifo | Policy::VolatileS3fifo => AccessMetric::Both,
            Policy::NoEviction
            | Policy::AllkeysLru
            | Policy::VolatileLru
            | Policy::AllkeysLrm
            | Policy::VolatileLrm
            | Policy::AllkeysRandom
            | Policy::VolatileRandom
            | Policy::VolatileTtl => AccessMetric::Time,
        }
    }
}

pub(crate) const OBJECT_HELP: Spec = Spec {
    name: "object|help",
    arity: 2,
    syntax: "",
    flags: flag::LOADING | flag::STALE,
    keys: Keys::NONE,
    tips: &[],
    since: "6.2.0",
    summary: "Returns help text for the subcommands.",
    ..SUBCOMMAND
};

#[cfg(test)]
mod tests {
    use rig::{Rig, check};

    #[test]
    fn encodings_match_redis() {
        let (embedded, raw) = ("x".repeat(44), "x".repeat(45));
        for (value, encoding) in [
            ("1", "int"),
            ("-9223372036854775808", "int"),
            ("9223372036854775808", "embstr"),
            ("01", "embstr"),
            ("''", "embstr"),
            (&embedded, "embstr"),
            (&raw, "raw"),
        ] {
            check(&[(&format!("SET k {value}"), "+OK"), ("OBJECT ENCODING k", &format!("'{encoding}'"))]);
        }
    }

    #[test]
    fn a_string_edited_in_place_is_raw_until_overwritten() {
        for (edit, is_edited) in [
            ("APPEND k 2", true),
            ("APPEND k ''", true),
            ("SETRANGE k 0 2", true),
            ("SETRANGE k 3 2", true),
            ("SETRANGE k 0 ''", false),
            ("SETBIT k 7 0", true),
            ("SETBIT k 7 1", true),
            ("SETBIT k 70 1", true),
            ("BITFIELD k SET u8 0 50", true),
            ("BITFIELD k SET u8 80 50", true),
            ("BITFIELD k SET u8 0 49", true),
            ("BITFIELD k GET u8 0", false),
            ("BITOP OR k k", true),
            ("GETEX k PERSIST", false),
        ] {
            let mut rig = Rig::new();
            let encoding = if is_edited { "'raw'" } else { "'int'" };
            rig.check(&[("SET k 1", "+OK"), (edit, "..."), ("OBJECT ENCODING k", encoding)]);
            for after in ["EXPIRE k 10", "PERSIST k", "COPY k other", "RENAME other k", "GET k"] {
                rig.check(&[(after, "..."), ("OBJECT ENCODING k", encoding)]);
            }
            rig.check(&[("MOVE k 1", ":1"), ("SELECT 1", "+OK"), ("OBJECT ENCODING k", encoding)]);
            rig.check(&[("SET k 1", "+OK"), ("OBJECT ENCODING k", "'int'")]);
        }
    }

    #[test]
    fn strings_created_by_edits_are_raw_except_for_append() {
        check(&[
            ("APPEND a 1", ":1"),
            ("OBJECT ENCODING a", "'int'"),
            ("SETRANGE b 0 1", ":1"),
            ("OBJECT ENCODING b", "'raw'"),
            ("SETBIT c 1 0", ":0"),
            ("OBJECT ENCODING c", "'raw'"),
            ("BITFIELD d SET u8 0 49", "[:0]"),
            ("OBJECT ENCODING d", "'raw'"),
        ]);
    }

    #[test]
    fn incr_makes_an_edited_string_an_int() {
        for count in ["INCR k", "DECR k", "INCRBY k 1", "DECRBY k 1", "GETSET k 1", "SET k 1 KEEPTTL", "MSET k 1"] {
            check(&[
                ("SET k 1", "+OK"),
                ("APPEND k 2", ":2"),
                ("OBJECT ENCODING k", "'raw'"),
                (count, "..."),
                ("OBJECT ENCODING k", "'int'"),
            ]);
        }
    }

    #[test]
    fn frequency_and_idle_time_are_reported() {
        let mut rig = Rig::new().in_memory();
        rig.maintain();
        rig.check(&[("SET k v", "+OK"), ("OBJECT FREQ k", ":0"), ("OBJECT REFCOUNT k", ":1")]);
        // The idle time counts from the first sample after the write.
        for _ in 0..4 {
            rig.advance_ms(1000);
            rig.sample();
        }
        rig.check(&[
            ("TTL k", "..."),
            ("TYPE k", "..."),
            ("EXISTS k", ":1"),
            ("OBJECT IDLETIME k", ":3"),
            ("TOUCH k", ":1"),
            ("OBJECT IDLETIME k", ":0"),
            ("OBJECT FREQ k", ":1"),
            ("GET k", "'v'"),
            ("OBJECT FREQ k", ":2"),
        ]);
        for subcommand in ["ENCODING", "FREQ", "IDLETIME", "REFCOUNT"] {
            rig.check(&[(&format!("OBJECT {subcommand} none"), "nil")]);
        }
    }

    #[test]
    fn the_eviction_policy_selects_the_available_statistic() {
        const NO_FREQUENCY: &str = "-ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
                                    note that when switching between policies at runtime LRU and LFU data will take \
                                    some time to adjust.";
        let mut rig = Rig::with(&[("maxmemory-policy", "allkeys-lru")]);
        rig.check(&[("SET k v", "+OK"), ("OBJECT FREQ k", NO_FREQUENCY), ("OBJECT FREQ none", "nil")]);
        rig.check(&[("CONFIG SET maxmemory-policy allkeys-lfu", "+OK"), ("OBJECT FREQ k", ":0")]);
        assert!(rig.run("OBJECT IDLETIME k").starts_with("-ERR An LFU maxmemory policy is selected"));
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        check(&[
            ("OBJECT", "-ERR wrong number of arguments for 'object' command"),
            ("OBJECT ENCODING", "-ERR wrong number of arguments for 'object|encoding' command"),
            ("OBJECT FOO k", "-ERR unknown subcommand 'FOO'. Try OBJECT HELP."),
        ]);
        assert!(Rig::new().run("OBJECT HELP").starts_with("[+OBJECT <subcommand> "));
    }
}
