//! Seeded generation of keys, values and numbers: the words of the soak's templates.
//!
//! The names that `diff` uses too have only valid values here, so an error reply to one of its templates is a failure.
//!
//! Keys
//! - `v:N` (`$checked`), shared: every value names its key, so any connection can verify it.
//! - `m:N` (`$str`), shared: any command may change them, and only reply types are checked. `n:N` mostly hold numbers.
//! - `h:N`, `s:N`, `z:N` and `l:N`, shared: hashes, sets, sorted sets and lists; `g:N` geospatial indexes, `p:N`
//!   HyperLogLogs and `t:N` streams.
//! - `x:S:N` (`$own`), private to connection S: the model tracks them exactly.

use harness::template::{Run, Template, Vocabulary};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// Private keys live in the databases below this number. The higher ones are left for SWAPDB, which is sent
/// occasionally.
pub const OWN_DATABASES: u64 = 12;
/// All databases.
pub const DATABASES: u64 = 16;
/// Longest value.
pub const VALUE_BYTES_MAX: usize = 1 << 20;

/// The length of the pattern that fills values. It is prime, so that shifted data is detected.
const PATTERN_PERIOD: usize = 251;
const OWN_KEYS: u64 = 12;
/// Words that name a shared key, each with the prefix of its keys.
const SHARED_KEYS: [(&str, &str); 10] = [
    ("str", "m"),
    ("num", "n"),
    ("hash", "h"),
    ("set", "s"),
    ("zset", "z"),
    ("lex", "z"),
    ("list", "l"),
    ("geo", "g"),
    ("hll", "p"),
    ("stream", "t"),
];

/// The request generator of one connection.
pub struct Draw {
    rng: StdRng,
    /// Number of the connection, unique in a run.
    pub serial: u64,
    version: u64,
    /// The database that is selected when the request being drawn runs.
    pub db: u64,
    /// The server's memory limit, which is lowered occasionally.
    pub maxmemory: u64,
    /// Ids of connections that a request may name.
    pub ids: Vec<u64>,
    last_key: Vec<u8>,
    /// No word names a key whose values are checked.
    is_unchecked: bool,
}

impl Draw {
    /// Creates the generator for connection number `serial`.
    pub fn new(seed: u64, serial: u64) -> Draw {
        let rng = StdRng::seed_from_u64(seed ^ serial.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        Draw {
            rng,
            serial,
            version: 0,
            db: 0,
            maxmemory: 0,
            ids: Vec::new(),
            last_key: Vec::new(),
            is_unchecked: false,
        }
    }

    /// A value size: usually small, occasionally up to 1 MiB.
    pub fn size(&mut self) -> usize {
        let (low, high) = match self.below(1000) {
            0..300 => (0, 16),
            300..750 => (16, 300),
            750..930 => (300, 5_000),
            930..994 => (5_000, 70_000),
            _ => (70_000, VALUE_BYTES_MAX as u64 + 1),
        };
        (low + self.below(high - low)) as usize
    }

    /// A time to live in milliseconds: from 1, mostly short.
    pub fn ttl_ms(&mut self) -> u64 {
        let high = *self.choose(&[10, 200, 3_000, 60_000, 10_000_000]);
        1 + self.below(high)
    }

    /// A shared key whose values are checked.
    pub fn value_key(&mut self) -> Vec<u8> {
        let bound = *self.choose(&[100, 20_000]);
        format!("v:{}", self.below(bound)).into_bytes()
    }

    /// A key of this connection.
    pub fn own_key(&mut self) -> Vec<u8> {
        let number = self.below(OWN_KEYS);
        format!("x:{}:{number}", self.serial).into_bytes()
    }

    /// The next value of `key`, which `is_value_of` can verify.
    pub fn value_of(&mut self, key: &[u8]) -> Vec<u8> {
        self.version += 1;
        let size = self.size();
        let mut value = [key, format!("|{}.{}|", self.serial, self.version).as_bytes()].concat();
        fill(&mut value, self.version as usize, size);
        value
    }

    /// Any bytes.
    pub fn blob(&mut self) -> Vec<u8> {
        let (shift, size) = (self.below(256) as usize, self.size());
        let mut blob = Vec::new();
        match self.below(4) {
            0 => blob.extend((0..size.min(64)).map(|_| self.rng.random::<u8>())),
            1 => blob.extend(self.below(100_000).to_string().bytes()),
            _ => fill(&mut blob, shift, size),
        }
        blob
    }

    /// Expands a template with `m:` keys instead of `v:` keys, so that the request can be corrupted without changing
    /// a value that is verified.
    pub fn expand_unchecked(&mut self, template: &Template) -> Vec<Vec<u8>> {
        self.is_unchecked = true;
        let args = template.expand(self);
        self.is_unchecked = false;
        args
    }

    /// A client ID, which may or may not exist.
    pub fn id(&mut self) -> u64 {
        let at = self.below(self.ids.len().max(1) as u64) as usize;
        self.ids.get(at).copied().unwrap_or(1)
    }

    fn text(&mut self, name: &str) -> String {
        if let Some((_, prefix)) = SHARED_KEYS.iter().find(|(known, _)| *known == name) {
            let bound = *self.choose(&[40, 4_000]);
            return format!("{prefix}:{}", self.below(bound));
        }
        let choices: &[&str] = match name {
            "word" | "m" | "v" | "plain" | "unique" => return format!("w{}", self.below(1000)),
            "bound" if self.one_in(2) => &["-inf", "+inf", "inf", "(3"],
            "float" | "score" | "bound" | "longitude" | "latitude" => &["0.5", "-1.25", "3", "1e3", "10.0001"],
            "near_longitude" | "near_latitude" => &["0.5", "-1.25", "1", "3"],
            "lex_bound" => &["-", "+", "-", "+", "[w3", "(w7"],
            "glob" => &["*", "v:1*", "m:?", "n:[0-4]*", "x:*:1", "none*"],
            "field_type" => &["u8", "i8", "u1", "i64", "u63", "i5"],
            "unit" => &["km", "km", "m", "mi"],
            "timeout" => &["0.01"],
            "group" => &["g"],
            "consumer" | "tag" => &["a", "b", "c"],
            "start" => &["-"],
            "end" => &["+"],
            "element_itself" => &["#"],
            _ => return self.number(name).to_string(),
        };
        (*self.choose(choices)).to_owned()
    }

    fn number(&mut self, name: &str) -> i64 {
        let unix = 4_000_000_000_i64;
        let number = match name {
            "int" | "draws" | "field_value" => return self.below(2_001) as i64 - 1_000,
            "index" => return self.below(601) as i64 - 300,
            "at" => return unix + self.below(1_000_000) as i64,
            "at_ms" => return (unix + self.below(1_000_000) as i64) * 1000,
            "offset" => self.below(6_000),
            "bit" => self.below(40_000),
            "bool" | "idle" => self.below(2),
            "secs" => 1 + self.ttl_ms() / 1000,
            "ms" => self.ttl_ms(),
            "moment" | "block" => 1 + self.below(20),
            "db" => self.below(DATABASES),
            "swapped" => OWN_DATABASES + self.below(DATABASES - OWN_DATABASES),
            "count" => 1 + self.below(7),
            "number" | "small" | "distance" | "counter" | "id" | "next_id" | "valid_id" => 1 + self.below(300),
            // Usually restore the full limit, so that the memory trend is that of a full cache.
            "limit" if self.one_in(6) => self.maxmemory / 100 * self.choose(&[70, 85]),
            "limit" => self.maxmemory,
            "client" => self.id(),
            other => unreachable!("a template names ${other}"),
        };
        number as i64
    }
}

impl Vocabulary for Draw {
    fn word(&mut self, name: &str) -> Vec<u8> {
        match name {
            "checked" if self.is_unchecked => self.word("str"),
            "checked" => {
                self.last_key = self.value_key();
                self.last_key.clone()
            }
            "own" => self.own_key(),
            "key" if self.one_in(4) => self.word("checked"),
            "key" => {
                let (name, _) = self.choose(&SHARED_KEYS);
                self.word(name)
            }
            // The value for the last `$checked`.
            "value" if !self.is_unchecked => {
                let key = std::mem::take(&mut self.last_key);
                self.value_of(&key)
            }
            "value" | "blob" => self.blob(),
            "v" if self.one_in(40) => self.blob(),
            _ => self.text(name).into_bytes(),
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.rng.random_range(0..bound)
    }

    fn repetitions_max(&mut self, run: Run) -> u64 {
        match run {
            Run::Few => 12,
            Run::Many => 100,
            Run::Counted => 5,
        }
    }
}

fn fill(value: &mut Vec<u8>, shift: usize, size: usize) {
    value.extend((shift..shift + size).map(|at| (at % PATTERN_PERIOD) as u8));
}

/// True if `value` is one that `Draw::value_of` makes for `key`.
pub fn is_value_of(key: &[u8], value: &[u8]) -> bool {
    let Some(rest) = value.strip_prefix(key).and_then(|rest| rest.strip_prefix(b"|")) else { return false };
    let Some(bar) = rest.iter().take(48).position(|byte| *byte == b'|') else { return false };
    let (stamp, filler) = (&rest[..bar], &rest[bar + 1..]);
    let version = std::str::from_utf8(stamp).ok().and_then(|stamp| stamp.split_once('.')?.1.parse::<usize>().ok());
    version.is_some_and(|version| {
        filler.iter().enumerate().all(|(at, byte)| *byte == ((version + at) % PATTERN_PERIOD) as u8)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_expand_to_arguments() {
        let mut draw = Draw::new(1, 7);
        for _ in 0..200 {
            let words = Template::parse("SET $checked $value [NX|XX] [EX $secs|PX $ms] (A|B [C])").expand(&mut draw);
            assert!((4..=8).contains(&words.len()), "{words:?}");
            assert_eq!(words[0], b"SET");
            assert!(is_value_of(&words[1], &words[2]), "the value follows its key");
        }
    }

    #[test]
    fn a_value_verifies_only_for_its_key_and_unmodified() {
        let mut draw = Draw::new(1, 7);
        let mut value = draw.value_of(b"v:1");
        value.extend([0; 3]);
        assert!(!is_value_of(b"v:1", &value), "bytes were added");
        while value.len() < 40 {
            value = draw.value_of(b"v:1");
        }
        assert!(is_value_of(b"v:1", &value));
        assert!(!is_value_of(b"v:2", &value) && !is_value_of(b"v:", &value));
        value[35] ^= 1;
        assert!(!is_value_of(b"v:1", &value), "a byte was changed");
    }

    #[test]
    fn the_same_seed_draws_the_same() {
        let words = |seed| Template::parse("{$str $blob $int $glob}").expand(&mut Draw::new(seed, 3));
        assert_eq!(words(5), words(5));
        assert_ne!(words(5), words(6));
    }
}
