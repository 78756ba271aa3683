//! The words that templates name: keys, elements, and numbers that are mostly ordinary and sometimes extreme.
//!
//! Invariants
//! - A TTL is invalid, over, or at least a day long. Relative TTLs differ from each other by at least 1,000 seconds.
//! - No word makes a server wait for long, or allocate or send more than a few megabytes.

use harness::template::{Run, Vocabulary};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Keys by the name of their word. Any command may get one of these, so each can come to hold any type.
const SHARED_KEYS: [(&str, &[&str]); 7] = [
    ("str", &["str:1", "str:2", "{t}str:3"]),
    ("num", &["num:1", "{t}num:2"]),
    ("hash", &["hash:1", "{t}hash:2"]),
    ("list", &["list:1", "list:2", "{t}list:3"]),
    ("set", &["set:1", "set:2", "{t}set:3"]),
    ("zset", &["zset:1", "zset:2", "{t}zset:3"]),
    ("stream", &["stream:1", "{t}stream:2"]),
];
/// Keys for commands whose result is unspecified on arbitrary values: equal scores, valid coordinates, and so on.
const RESERVED_KEYS: [(&str, &[&str]); 4] = [
    ("lex", &["lex:1", "lex:2"]),
    ("geo", &["geo:1", "geo:2"]),
    ("hll", &["hll:1", "hll:2", "hll:3"]),
    ("sorted", &["sorted:list", "sorted:zset"]),
];

const NOT_INTEGERS: &str = "| 1|1 |+1|01|-0|1.0|1e2|0x10|a|-|9223372036854775808|-9223372036854775809";
const INTEGERS: &str = "0|-1|2147483647|2147483648|-2147483648|-2147483649|4294967295|4294967296|4611686018427387904|\
                        9223372036854775806|9223372036854775807|-9223372036854775807|-9223372036854775808";
const FLOATS: &str = "inf|-inf|+inf|Infinity|-0|0|-0.0|0.1|0.2|-1.5|.5|5.|+3|1e3|1E-3|1e17|1e-7|1e21|\
                      123456789012345678|9007199254740993|4503599627370497.5|3.0000000000000004|\
                      1.7976931348623157e308|-1e308|5e-324|9223372036854775807|-9223372036854775808|\
                      0.30000000000000004|1234567.125|007";
const NOT_FLOATS: &str = "|nan|-nan|1e400|-1e400|1e-400|1e5000| 1|1 |1e|.|a|1,5|0x10|0x1p-2|--1|infinit|1\0";
const STRINGS: &str = "| |a\0b|\r\n|é|-0|007|+1|1.5|1e3|-|9223372036854775807|-9223372036854775808|\
                       9223372036854775808|32767|32768|-2147483649|inf|A";
const NOT_TTLS: &str = "0|-1|-100000||a|1.5|9223372036854775807|-9223372036854775808|9223372036854775808";
const STREAM_IDS: &str = "0|0-0|0-1|18446744073709551615|18446744073709551615-18446744073709551615|\
                          18446744073709551616|5-18446744073709551615|1-|-1|1-1-1|a||-|+|$|>|+5|05-01| 5|5-+1|5-*";

/// Words that are one of a list, separated by bars.
const LISTS: [(&str, &str); 10] = [
    ("glob", "*|*|m*|m?|*1*|[a-m]*|[^m]*|m[0-3]|\\m1|m[|[]|[z-a]*|m[1-]|*\\||**?|*:1|{t}*|?"),
    ("type", "string|list|set|zset|hash|stream|ZSET|none|junk"),
    ("timeout", "0.001|0.001|0.001|0.001|0.001|0.001|-1|a||nan|inf|1e30"),
    ("block", "1|1|1|1|1|-1|a|0.5|9223372036854775807"),
    ("group", "g1|g1|g1|g1|g2|g2|"),
    ("consumer", "c1|c1|c2|c3|"),
    // XCLAIM IDLE sets 0 or 50 days.
    ("idle", "0|0|0|0|0|-1|1000000000|1000000000|9223372036854775807|a"),
    // A stream's counters overflow in Valkey if they start near 2^63.
    ("counter", "0|1|2|3|7|40|300|300|4294967296|-1|-2|a|9223372036854775808"),
    ("unit", "m|km|km|KM|ft|mi|mi|km|km|yd"),
    ("field_type", "u1|u8|i8|i5|u16|i16|u31|i32|u63|i63|i64|i1|u8|i8|u4|I8|u64|i65|u0|x8"),
];

/// Counts the distinct words of a whole iteration.
const SCAN_SCRIPT: &str = "local cursor, seen = '0', {} repeat \
                           local reply = redis.call(ARGV[1], KEYS[1], cursor, 'COUNT', ARGV[2], 'MATCH', ARGV[3]) \
                           cursor = reply[1] for _, word in ipairs(reply[2]) do seen[word] = true end \
                           until cursor == '0' \
                           local count = 0 for _ in pairs(seen) do count = count + 1 end return count";
/// Copies a key through its own DUMP.
const RESTORE_SCRIPT: &str = "local dump = redis.call('DUMP', KEYS[1]) \
                              return dump and redis.call('RESTORE', KEYS[2], 0, dump, 'REPLACE')";
/// The DUMP of the string `v`.
const PAYLOAD: &[u8] = b"\x00\x01\x76\x09\x00\x41\xfa\x9f\x7e\x4d\xbe\xe9\x7f";

/// The random source of one seed.
pub struct Words {
    rng: StdRng,
    /// The number of relative TTLs so far.
    ttl_count: u64,
    /// The milliseconds of the newest generated stream ID.
    stream_ms: u64,
    /// The number of ordinary elements to choose from.
    element_count: u64,
}

/// Whether an argument is one of the keys that templates use.
pub fn is_key(arg: &[u8]) -> bool {
    const OTHER_KEYS: [&str; 10] = [
        "missing",
        "stream:retries",
        "other-type",
        "sorted:set",
        "sorted:result",
        "geo:result",
        "stream:clock",
        "lcs:1",
        "lcs:2",
        "restored",
    ];
    let pools = SHARED_KEYS.iter().chain(&RESERVED_KEYS).flat_map(|(_, keys)| *keys);
    pools.chain(&OTHER_KEYS).any(|key| key.as_bytes() == arg)
}

impl Vocabulary for Words {
    fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    fn repetitions_max(&mut self, run: Run) -> u64 {
        match run {
            Run::Few => *self.choose(&[1, 2, 4]),
            Run::Many => *self.choose(&[8, 8, 30, 30, 200, 700]),
            Run::Counted => 3,
        }
    }

    /// Occasionally a wrong count.
    fn count_argument(&mut self, count: u64) -> Vec<u8> {
        match self.below(50) {
            0 => self.one_of("0|-1|a|9223372036854775807|100"),
            1 => (count - 1).to_string(),
            _ => count.to_string(),
        }
        .into_bytes()
    }

    fn word(&mut self, name: &str) -> Vec<u8> {
        if name == "payload" {
            return PAYLOAD.to_vec();
        }
        let text = self.string(name).or_else(|| self.number(name)).or_else(|| self.key(name));
        let text = text.or_else(|| self.time(name)).or_else(|| self.stream_id(name)).or_else(|| {
            let (_, list) = LISTS.iter().find(|(known, _)| *known == name)?;
            Some(self.one_of(list))
        });
        text.unwrap_or_else(|| unreachable!("a template names ${name}")).into_bytes()
    }
}

impl Words {
    pub fn new(seed: u64) -> Words {
        let mut words = Words { rng: StdRng::seed_from_u64(seed), ttl_count: 0, stream_ms: 1, element_count: 0 };
        words.element_count = *words.choose(&[4, 12, 40, 1000]);
        words
    }

    fn key(&mut self, name: &str) -> Option<String> {
        let pool = |pools: &[(&str, &'static [&'static str])]| Some(pools.iter().find(|(known, _)| *known == name)?.1);
        let keys = match (pool(&SHARED_KEYS), pool(&RESERVED_KEYS)) {
            (_, Some(_)) if self.one_in(25) => &["other-type"],
            (_, Some(keys)) => keys,
            (Some(keys), _) if !self.one_in(16) => keys,
            (None, None) if name != "key" => return None,
            _ if self.one_in(6) => &["missing"],
            _ => self.choose(&SHARED_KEYS).1,
        };
        Some((*self.choose(keys)).into())
    }

    fn string(&mut self, name: &str) -> Option<String> {
        Some(match name {
            "m" => match self.below(200) {
                0..12 => self.one_of(STRINGS),
                12 => "x".repeat(*self.choose(&[63, 64, 65, 300])),
                13..50 => self.below(self.element_count).to_string(),
                _ => format!("m{}", self.below(self.element_count)),
            },
            "v" => match self.below(100) {
                0 => "long".repeat(*self.choose(&[11, 12, 100, 1100, 5000])),
                1..10 => self.number("float")?,
                10..30 => self.number("int")?,
                _ => self.string("m")?,
            },
            "plain" => format!("m{}", self.below(self.element_count)),
            "unique" => format!("e{}", self.below(1 << 40)),
            "text" => (0..self.below(24)).map(|_| *self.choose(&['a', 'b', 'c', '\0', '\x7f'])).collect(),
            "lex_bound" => match self.below(20) {
                0..5 => self.one_of("-|+"),
                5 => self.one_of("|m1|[|(|+a|-a"),
                _ => self.one_of("[|(") + &self.string("m")?,
            },
            "element_itself" => "#".into(),
            "scan_script" => SCAN_SCRIPT.into(),
            "restore_script" => RESTORE_SCRIPT.into(),
            _ => return None,
        })
    }

    fn number(&mut self, name: &str) -> Option<String> {
        let is_edge = self.one_in(8);
        Some(match name {
            "int" | "index" | "count" | "draws" | "offset" | "bit" if self.one_in(40) => self.one_of(NOT_INTEGERS),
            "int" | "index" | "count" if is_edge => self.one_of(INTEGERS),
            "int" => self.between(-20, 300),
            "index" if self.one_in(6) => self.between(-300, 300),
            "index" => self.between(-8, 8),
            "count" => self.between(0, 7),
            // With OVERFLOW SAT, Valkey's SET wraps a value within 2^62 of the lowest integer.
            "field_value" => self.number("int")?.replace("-922337203685477580", "-22337203685477580"),
            "small" => self.below(self.element_count).to_string(),
            // Negative counts are replies of that length, so the only large one is out of range.
            "draws" if is_edge => self.one_of("-300|300|2147483648|9223372036854775807|-9223372036854775808"),
            "draws" => self.between(-6, 8),
            "offset" if is_edge => self.one_of("-1|536870912|9223372036854775807|20000|1000"),
            "bit" if is_edge => self.one_of("-1|4294967296|9223372036854775807|#1|#-1|#9223372036854775807|150000"),
            "offset" | "bit" => self.between(0, 70),
            "float" if self.one_in(30) => self.one_of(NOT_FLOATS),
            "float" => self.number("score")?,
            "score" if self.one_in(4) => self.one_of(FLOATS),
            "score" if is_edge => (self.rng.random_range(-1e3..1e3_f64)).to_string(),
            "score" => self.between(-3, 10),
            "bound" if is_edge => self.one_of("-inf|+inf|(-inf|(+inf|(|[1"),
            "bound" => self.one_of("||(") + &self.number("float")?,
            "longitude" if is_edge => self.one_of("180|-180|0|179.9999|-179.9999|180.0001|inf|nan|a"),
            "latitude" if is_edge => self.one_of("85.05112878|-85.05112878|0|85|-85|85.06|90|"),
            "longitude" | "near_longitude" => format!("{:.6}", self.rng.random_range(12.0..15.0)),
            "latitude" | "near_latitude" => format!("{:.6}", self.rng.random_range(37.0..39.0)),
            "distance" if is_edge => self.one_of("0|-1|1e-9|20000|50000|1e9|a|nan"),
            "distance" => self.between(1, 400),
            _ => return None,
        })
    }

    fn time(&mut self, name: &str) -> Option<String> {
        /// A prime above the number of TTLs in a seed, so that multiplication shuffles them without repeating one.
        const TTL_COUNT: u64 = 100_003;
        /// In the year 2223: later than any relative TTL ends.
        const FUTURE_S: u64 = 8_000_000_000;
        let unit = if name.ends_with("ms") { 1000 } else { 1 };
        Some(match name {
            "secs" | "ms" | "at" | "at_ms" if self.one_in(8) => self.one_of(NOT_TTLS),
            "secs" | "ms" => {
                self.ttl_count += 1;
                ((100 + self.ttl_count * 7919 % TTL_COUNT) * 1000 * unit).to_string()
            }
            "at" | "at_ms" if self.one_in(12) => self.one_of("1|1000000|9223372036854776"),
            "at" | "at_ms" => ((FUTURE_S + self.below(4)) * unit + self.below(unit)).to_string(),
            _ => return None,
        })
    }

    fn stream_id(&mut self, name: &str) -> Option<String> {
        Some(match name {
            "next_id" => {
                self.stream_ms += 1;
                self.stream_ms.to_string() + &self.one_of("|-0|-1|-*")
            }
            "same_ms" => format!("{}-*", self.stream_ms),
            "id" if self.one_in(16) => self.one_of(STREAM_IDS),
            "id" | "valid_id" => {
                let span = *self.choose(&[4, 12, self.stream_ms]);
                format!("{}{}", (self.stream_ms + 1).saturating_sub(self.below(span)), self.one_of("|-0|-0|-1"))
            }
            "start" | "end" if self.one_in(2) => if name == "start" { "-" } else { "+" }.into(),
            "start" | "end" => self.one_of("|||(") + &self.stream_id("id")?,
            _ => return None,
        })
    }

    fn between(&mut self, low: i64, high: i64) -> String {
        self.rng.random_range(low..=high).to_string()
    }

    fn one_of(&mut self, list: &str) -> String {
        let index = self.below(list.split('|').count() as u64);
        list.split('|').nth(index as usize).unwrap_or_default().into()
    }
}
