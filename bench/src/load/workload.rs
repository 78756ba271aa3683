//! Generates requests (keys, mix of commands, value sizes, TTLs) and verifies their replies.

use std::collections::VecDeque;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use harness::keys::{KeyDraw, Popularity};
use harness::weights::Weights;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::protocol::Protocol;
use super::reply::Items;
use super::template::Template;
use super::values::{Sizes, Values};
use super::versions::Versions;

/// The ratio of SETs to GETs in memtier_benchmark's notation, with an optional third part for DELs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ratio {
    /// Parts of SET.
    pub sets: u32,
    /// Parts of GET.
    pub gets: u32,
    /// Parts of DEL.
    pub deletes: u32,
}

impl FromStr for Ratio {
    type Err = String;

    fn from_str(text: &str) -> Result<Ratio, String> {
        let parts: Option<Vec<u32>> = text.split(':').map(|part| part.parse().ok()).collect();
        let ratio = match parts.as_deref() {
            Some([sets, gets]) => Some(Ratio { sets: *sets, gets: *gets, deletes: 0 }),
            Some([sets, gets, deletes]) => Some(Ratio { sets: *sets, gets: *gets, deletes: *deletes }),
            _ => None,
        };
        let sum = |ratio: &Ratio| [ratio.sets, ratio.gets, ratio.deletes].into_iter().map(u64::from).sum::<u64>();
        let ratio = ratio.filter(|ratio| (1..=1_000_000).contains(&sum(ratio)));
        ratio.ok_or_else(|| "expected SETS:GETS or SETS:GETS:DELETES, as in 1:10".into())
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.sets, self.gets)?;
        if self.deletes > 0 { write!(f, ":{}", self.deletes) } else { Ok(()) }
    }
}

/// A range of TTLs in seconds; each write draws one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TtlRange {
    /// Shortest, at least 1.
    pub min_s: u64,
    /// Longest.
    pub max_s: u64,
}

impl FromStr for TtlRange {
    type Err = String;

    fn from_str(text: &str) -> Result<TtlRange, String> {
        let (min, max) = text.split_once('-').unwrap_or((text, text));
        match (min.parse(), max.parse()) {
            (Ok(min_s), Ok(max_s)) if 1 <= min_s && min_s <= max_s => Ok(TtlRange { min_s, max_s }),
            _ => Err("expected SECONDS or MIN-MAX with 1 <= MIN <= MAX".into()),
        }
    }
}

/// A description of the requests to send.
#[derive(Clone, Debug)]
pub struct Workload {
    /// The prefix of every key.
    pub key_prefix: String,
    /// The width to which the numbers in keys are padded with zeros.
    pub key_digits: usize,
    /// The number in the name of the first key.
    pub key_first: u64,
    /// Number of keys.
    pub key_count: u64,
    /// How keys are chosen.
    pub popularity: Popularity,
    /// Keys per read, at least 1.
    pub keys_per_get: u32,
    /// Mix of SET and GET.
    pub ratio: Ratio,
    /// Sizes of values.
    pub sizes: Sizes,
    /// The TTLs of written keys; `None` for no expiry.
    pub ttls: Option<TtlRange>,
    /// Commands to send in place of GET and SET, with their weights.
    pub commands: Vec<(Template, f64)>,
    /// Send `commands` in order and with one key, instead of drawing each. The pipeline depth must be a multiple of
    /// their number, so that a sequence stays on one connection.
    pub is_sequence: bool,
    /// Commands that fill a server instead of SET, used in turn.
    pub filling: Vec<Template>,
    /// The random seed.
    pub seed: u64,
}

/// Small values, 100,000 uniformly distributed keys, and ten reads per write.
impl Default for Workload {
    fn default() -> Workload {
        Workload {
            key_prefix: "key:".into(),
            key_digits: 0,
            key_first: 0,
            key_count: 100_000,
            popularity: Popularity::Uniform,
            keys_per_get: 1,
            ratio: Ratio { sets: 1, gets: 10, deletes: 0 },
            sizes: Sizes::fixed(64),
            ttls: None,
            commands: Vec::new(),
            is_sequence: false,
            filling: Vec::new(),
            seed: 1,
        }
    }
}

impl Workload {
    /// The same workload with the random seed of a round.
    pub fn of_round(&self, round: u64) -> Workload {
        Workload { seed: self.seed + round, ..self.clone() }
    }

    /// The mix of commands, for headlines.
    pub fn mix(&self) -> String {
        match self.commands.len() {
            0 => format!("SET:GET {}", self.ratio),
            count => format!("{count} commands"),
        }
    }
}

/// Order of the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// Random keys from `popularity`, with commands mixed by `ratio`.
    Drawn,
    /// Keys in ascending order, with only SET or the fill commands. Used to fill a server.
    Sequential,
}

/// Generates the requests of one thread.
pub struct Generator {
    protocol: Protocol,
    order: Order,
    keys: KeyDraw,
    next_key: u64,
    key_count: u64,
    keys_per_get: u32,
    ratio: Ratio,
    sizes: Sizes,
    ttls: Option<TtlRange>,
    commands: Vec<Template>,
    command_weights: Option<Weights>,
    /// The index and the key of the latest command, if the commands form a sequence.
    sequence: Option<(usize, u64)>,
    filling: Vec<Template>,
    values: Values,
    /// Write numbers per key, if stale values are to be detected.
    versions: Option<Arc<Versions>>,
    rng: Xoshiro256PlusPlus,
    name: KeyName,
}

/// A request, with what is needed to verify its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A write.
    Set {
        /// Number of the key.
        key: u64,
    },
    /// A read of one key.
    Get {
        /// Number of the key.
        key: u64,
        /// The oldest write whose value is valid; see `versions`.
        floor: u32,
    },
    /// A multi-key read. The connection stores its key numbers in request order.
    GetMany {
        /// The number of keys.
        count: u32,
    },
    /// A delete.
    Delete {
        /// Number of the key.
        key: u64,
    },
    /// A custom command.
    Command,
    /// Part of the connection handshake.
    Handshake,
}

impl RequestKind {
    /// The number of keys that the connection stores for this request.
    pub fn keys_kept(self) -> usize {
        match self {
            RequestKind::GetMany { count } => count as usize,
            RequestKind::Set { .. }
            | RequestKind::Get { .. }
            | RequestKind::Delete { .. }
            | RequestKind::Command
            | RequestKind::Handshake => 0,
        }
    }
}

/// A request that has been chosen but not yet encoded.
#[derive(Clone, Copy, Debug)]
pub struct DraftRequest {
    request_kind: RequestKind,
    key: u64,
    /// The number of a write.
    version: u32,
}

impl DraftRequest {
    /// The kind of request.
    pub fn request_kind(&self) -> RequestKind {
        self.request_kind
    }
}

/// The result of a multi-key read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Found {
    /// Keys with a value.
    pub hits: u64,
    /// Keys that the server does not hold.
    pub misses: u64,
    /// Every value matches its key, and no unrequested item was returned.
    pub is_right: bool,
}

/// The exclusive upper bound of `__number__`.
const NUMBERS: u32 = 10_000;
/// Bytes of a wrong value that are shown.
const SHOWN_BYTES: usize = 40;

/// The text of keys: a prefix and a number.
struct KeyName {
    text: Vec<u8>,
    prefix_bytes: usize,
    digits_min: usize,
    first: u64,
}

impl KeyName {
    fn new(workload: &Workload) -> KeyName {
        let text = workload.key_prefix.as_bytes().to_vec();
        KeyName { prefix_bytes: text.len(), text, digits_min: workload.key_digits, first: workload.key_first }
    }

    fn of(&mut self, key: u64) -> &[u8] {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.first + key).as_bytes();
        self.text.truncate(self.prefix_bytes);
        self.text.resize(self.prefix_bytes + self.digits_min.saturating_sub(digits.len()), b'0');
        self.text.extend_from_slice(digits);
        &self.text
    }
}

impl Generator {
    /// Creates a generator. Its requests are determined by `workload`, and with `versions` also by the replies.
    pub fn new(workload: &Workload, protocol: Protocol, order: Order, versions: Option<Arc<Versions>>) -> Generator {
        Generator {
            protocol,
            order,
            keys: KeyDraw::new(workload.popularity.clone(), workload.key_count),
            next_key: 0,
            key_count: workload.key_count,
            keys_per_get: workload.keys_per_get,
            ratio: workload.ratio,
            sizes: workload.sizes.clone(),
            ttls: workload.ttls,
            commands: workload.commands.iter().map(|(template, _)| template.clone()).collect(),
            command_weights: Weights::new(workload.commands.iter().map(|(_, weight)| *weight)),
            sequence: workload.is_sequence.then(|| (workload.commands.len() - 1, 0)),
            filling: workload.filling.clone(),
            values: Values::new(&workload.sizes),
            versions,
            rng: Xoshiro256PlusPlus::seed_from_u64(workload.seed),
            name: KeyName::new(workload),
        }
    }

    /// The text of a chosen request's key.
    pub fn name_of(&mut self, draft: &DraftRequest) -> &[u8] {
        self.name.of(draft.key)
    }

    /// Encodes the latest chosen request into `out`, and appends the keys of a multi-key read to `keys`.
    pub fn write(&mut self, draft: &DraftRequest, out: &mut Vec<u8>, keys: &mut VecDeque<u64>) -> RequestKind {
        let DraftRequest { request_kind, key, version } = *draft;
        match request_kind {
            RequestKind::Set { key } => {
                let bytes = self.sizes.draw(key, &mut self.rng);
                let expire_s = self.ttls.map(|range| self.rng.random_range(range.min_s..=range.max_s));
                let values = &self.values;
                let name = self.name.of(key);
                self.protocol.write_set(name, bytes, expire_s, out, |out| values.write(key, version, bytes, out));
            }
            RequestKind::Get { key, .. } => self.protocol.write_get(self.name.of(key), out),
            RequestKind::Delete { key } => self.protocol.write_delete(self.name.of(key), out),
            RequestKind::GetMany { count } => {
                self.protocol.begin_get_many(count as usize, out);
                for _ in 0..count {
                    let key = self.keys.draw(&mut self.rng);
                    keys.push_back(key);
                    self.protocol.write_key(self.name.of(key), out);
                }
                self.protocol.end_get_many(out);
            }
            RequestKind::Command => {
                let template = match self.order {
                    Order::Sequential => &self.filling[key as usize % self.filling.len()],
                    Order::Drawn if let Some((index, _)) = self.sequence => &self.commands[index],
                    Order::Drawn => {
                        let weights = self.command_weights.as_ref();
                        &self.commands[weights.map_or(0, |weights| weights.at(self.rng.random()))]
                    }
                };
                let (bytes, number) = (self.sizes.draw(key, &mut self.rng), self.rng.random_range(0..NUMBERS));
                let values = &self.values;
                template.write((self.name.of(key), number), |out| values.write(key, 0, bytes, out), out);
            }
            RequestKind::Handshake => unreachable!("a greeting is written when its connection opens"),
        }
        request_kind
    }

    /// Records the outcome of a write.
    pub fn settle(&self, request_kind: RequestKind, is_done: bool) {
        if let (Some(versions), RequestKind::Set { key } | RequestKind::Delete { key }) = (&self.versions, request_kind)
        {
            versions.end(key, is_done);
        }
    }

    /// Checks the reply to a multi-key read of `asked`. Values are verified only if `verifies`.
    ///
    /// If the protocol echoes keys, those without an item are misses. Otherwise every key must have an item.
    pub fn judge(&mut self, asked: impl ExactSizeIterator<Item = u64>, items: &Items<'_>, verifies: bool) -> Found {
        let names_keys = self.protocol.names_keys();
        let mut found = Found { hits: 0, misses: 0, is_right: names_keys || items.len() == asked.len() };
        let mut items = items.iter().peekable();
        for key in asked {
            let is_its = |name: &[u8]| name == self.name.of(key);
            let Some(item) = items.next_if(|item| item.key.is_none_or(is_its)) else {
                found.misses += u64::from(names_keys);
                continue;
            };
            match item.value {
                None => found.misses += 1,
                Some(value) => {
                    found.hits += 1;
                    found.is_right &= !verifies || self.values.is_right(key, value);
                }
            }
        }
        found.is_right &= items.next().is_none();
        found
    }

    /// Whether `value` was written under `key`, and is not older than `floor`.
    #[inline]
    pub fn is_right(&self, key: u64, floor: u32, value: &[u8]) -> bool {
        let is_current = || match (&self.versions, Values::version(value)) {
            (Some(versions), Some(version)) => versions.may_be(key, floor, version),
            (None, _) | (_, None) => true,
        };
        self.values.is_right(key, value) && is_current()
    }

    /// Describes a wrong value: the key, what was expected, and what arrived.
    #[cold]
    pub fn explain(&mut self, key: u64, floor: u32, value: &[u8]) -> String {
        let name = String::from_utf8_lossy(self.name.of(key)).into_owned();
        let start = value[..value.len().min(SHOWN_BYTES)].escape_ascii();
        if self.values.is_right(key, value) {
            let version = Values::version(value).unwrap_or(0);
            return format!("{name}: wanted write {floor} or a later one, got the value of write {version}: stale");
        }
        format!("{name}: wanted a value of its own, got {} bytes that begin with \"{start}\"", value.len())
    }

    /// Chooses the next request.
    #[inline]
    pub fn draw(&mut self) -> DraftRequest {
        if self.order == Order::Sequential {
            let key = self.next_key;
            self.next_key = (key + 1) % self.key_count;
            let request_kind = if self.filling.is_empty() { RequestKind::Set { key } } else { RequestKind::Command };
            return DraftRequest { request_kind, key, version: 0 };
        }
        if let Some((index, key)) = &mut self.sequence {
            *index = (*index + 1) % self.commands.len();
            if *index == 0 {
                *key = self.keys.draw(&mut self.rng);
            }
            return DraftRequest { request_kind: RequestKind::Command, key: *key, version: 0 };
        }
        let key = self.keys.draw(&mut self.rng);
        if !self.commands.is_empty() {
            return DraftRequest { request_kind: RequestKind::Command, key, version: 0 };
        }
        let Ratio { sets, gets, deletes } = self.ratio;
        let part = self.rng.random_range(0..sets + gets + deletes);
        if part < sets + deletes {
            // Only one write per key may be in flight, or the newest value would be ambiguous.
            let version = self.versions.as_ref().map_or(Some(0), |versions| versions.begin(key));
            if let Some(version) = version {
                let request_kind = if part < sets { RequestKind::Set { key } } else { RequestKind::Delete { key } };
                return DraftRequest { request_kind, key, version };
            }
        }
        let request_kind = match self.keys_per_get {
            1 => RequestKind::Get { key, floor: self.versions.as_ref().map_or(0, |versions| versions.floor(key)) },
            count => RequestKind::GetMany { count },
        };
        DraftRequest { request_kind, key, version: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::super::reply::Reply;
    use super::*;

    fn workload(ratio: &str) -> Workload {
        Workload { key_count: 10, ratio: ratio.parse().unwrap(), sizes: Sizes::fixed(3), ..Workload::default() }
    }

    fn queue_request(generator: &mut Generator) -> RequestKind {
        let draft = generator.draw();
        generator.write(&draft, &mut Vec::new(), &mut VecDeque::new())
    }

    #[test]
    fn the_mix_follows_the_ratio() {
        for (ratio, expected) in [("1:10", 1000), ("0:1", 0), ("1:0", 11_000), ("1:1", 5500)] {
            let mut generator = Generator::new(&workload(ratio), Protocol::Resp, Order::Drawn, None);
            let sets = (0..11_000).filter(|_| matches!(queue_request(&mut generator), RequestKind::Set { .. })).count();
            assert!(sets.abs_diff(expected) <= 300, "{ratio}: {sets}");
        }
    }

    #[test]
    fn every_read_asks_for_as_many_keys_as_wanted() {
        let workload = Workload { keys_per_get: 3, ..workload("0:1") };
        for (protocol, heads) in [(Protocol::Resp, "*4\r\n$4\r\nMGET\r\n"), (Protocol::MemcacheText, "get key:")] {
            let (mut out, mut keys) = (Vec::new(), VecDeque::new());
            let mut generator = Generator::new(&workload, protocol, Order::Drawn, None);
            let draft = generator.draw();
            let request_kind = generator.write(&draft, &mut out, &mut keys);
            assert_eq!((request_kind, keys.len()), (RequestKind::GetMany { count: 3 }, 3));
            let text = String::from_utf8(out).unwrap();
            assert!(text.starts_with(heads) && text.matches("key:").count() == 3, "{text}");
            assert!(keys.iter().all(|key| text.contains(&format!("key:{key}"))), "{text}: {keys:?}");
        }
    }

    /// Checks `reply` to a read of the keys 1, 2, 1 and 3. `{1}` stands for the correct value of key 1, and so on.
    fn check_judged(protocol: Protocol, reply: &str, expected: (u64, u64, bool)) {
        let mut generator = Generator::new(&workload("0:1"), protocol, Order::Drawn, None);
        let mut bytes = Vec::new();
        for part in reply.split_inclusive(['{', '}']) {
            match part.strip_suffix('}') {
                Some(key) => generator.values.write(key.parse().unwrap(), 0, 3, &mut bytes),
                None => bytes.extend_from_slice(part.trim_end_matches('{').as_bytes()),
            }
        }
        let mut spans = Vec::new();
        let Ok((Reply::Items(items), consumed)) = protocol.scan_items(&bytes, &mut spans) else {
            panic!("{reply:?}: no items")
        };
        assert_eq!(consumed, bytes.len(), "{reply:?}");
        let found = generator.judge([1, 2, 1, 3].into_iter(), &items, true);
        assert_eq!((found.hits, found.misses, found.is_right), expected, "{reply:?}");
    }

    #[test]
    fn multi_key_values_are_matched_by_position() {
        for (reply, expected) in [
            ("*4\r\n$3\r\n{1}\r\n$3\r\n{2}\r\n$3\r\n{1}\r\n$3\r\n{3}\r\n", (4, 0, true)),
            ("*4\r\n$3\r\n{1}\r\n$-1\r\n$3\r\n{1}\r\n_\r\n", (2, 2, true)),
            ("*4\r\n$3\r\n{2}\r\n$3\r\n{1}\r\n$3\r\n{1}\r\n$3\r\n{3}\r\n", (4, 0, false)),
            ("*4\r\n$3\r\n{1}\r\n$3\r\n{2}\r\n$3\r\n{1}\r\n$3\r\nabc\r\n", (4, 0, false)),
            ("*3\r\n$3\r\n{1}\r\n$3\r\n{2}\r\n$3\r\n{1}\r\n", (3, 0, false)),
            ("*5\r\n$-1\r\n$-1\r\n$-1\r\n$-1\r\n$-1\r\n", (0, 4, false)),
            ("*0\r\n", (0, 0, false)),
        ] {
            check_judged(Protocol::Resp, reply, expected);
        }
    }

    #[test]
    fn multi_key_values_are_matched_by_key() {
        for (items, expected) in [
            ("1={1} 2={2} 1={1} 3={3}", (4, 0, true)),
            ("1={1} 1={1}", (2, 2, true)),
            ("3={3}", (1, 3, true)),
            ("", (0, 4, true)),
            ("1={1} 2={1} 1={1} 3={3}", (4, 0, false)),
            ("3={3} 2={2}", (1, 3, false)),
            ("4={4}", (0, 4, false)),
            ("1={1} 2={2} 1={1} 3={3} 3={3}", (4, 0, false)),
        ] {
            let item =
                |item: &str| item.split_once('=').map(|(key, value)| format!("VALUE key:{key} 0 3\r\n{value}\r\n"));
            let reply: String = items.split_whitespace().filter_map(item).collect();
            check_judged(Protocol::MemcacheText, &(reply + "END\r\n"), expected);
        }
    }

    #[test]
    fn sequential_order_writes_every_key_once_and_starts_over() {
        let mut generator = Generator::new(&workload("0:1"), Protocol::Resp, Order::Sequential, None);
        let questions: Vec<_> = (0..11).map(|_| queue_request(&mut generator)).collect();
        assert_eq!(questions, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 0].map(|key| RequestKind::Set { key }));
    }

    #[test]
    fn a_key_with_a_write_in_flight_is_read_instead() {
        let workload = Workload { key_count: 1, sizes: Sizes::fixed(64), ..workload("1:0") };
        let versions = Arc::new(Versions::new(1));
        let mut generator = Generator::new(&workload, Protocol::Resp, Order::Drawn, Some(versions));
        assert_eq!(queue_request(&mut generator), RequestKind::Set { key: 0 });
        assert_eq!(queue_request(&mut generator), RequestKind::Get { key: 0, floor: 0 });
        generator.settle(RequestKind::Set { key: 0 }, true);
        assert_eq!(queue_request(&mut generator), RequestKind::Set { key: 0 });
        generator.settle(RequestKind::Set { key: 0 }, true);
        let mut old = Vec::new();
        generator.values.write(0, 1, 64, &mut old);
        assert!(!generator.is_right(0, 2, &old) && generator.is_right(0, 1, &old));
        assert!(generator.explain(0, 2, &old).contains("key:0: wanted write 2"));
        assert!(generator.explain(0, 2, b"abc").contains("3 bytes that begin with \"abc\""));
    }

    #[test]
    fn numbers_in_keys_are_padded_to_a_minimum_width() {
        let mut name = KeyName::new(&Workload { key_digits: 3, ..Workload::default() });
        assert_eq!(name.of(1234), b"key:1234");
        assert_eq!(name.of(7), b"key:007");
    }

    #[test]
    fn a_sequence_keeps_its_order_and_its_key() {
        let commands = ["A __key__", "B __key__"].map(|text| (text.parse().unwrap(), 1.0)).to_vec();
        let workload = Workload { commands, is_sequence: true, ..Workload::default() };
        let (mut generator, mut out) = (Generator::new(&workload, Protocol::Resp, Order::Drawn, None), Vec::new());
        for _ in 0..4 {
            let draft = generator.draw();
            generator.write(&draft, &mut out, &mut VecDeque::new());
        }
        let text = String::from_utf8(out).unwrap();
        let words: Vec<&str> = text.lines().filter(|line| !line.starts_with(['*', '$'])).collect();
        assert_eq!(words, ["A", words[1], "B", words[1], "A", words[5], "B", words[5]]);
        assert_ne!(words[1], words[5]);
    }

    #[test]
    fn equal_seeds_make_equal_requests() {
        let stream = || {
            let mut generator = Generator::new(&workload("1:1"), Protocol::Resp, Order::Drawn, None);
            let mut out = Vec::new();
            for _ in 0..100 {
                let draft = generator.draw();
                generator.write(&draft, &mut out, &mut VecDeque::new());
            }
            out
        };
        assert_eq!(stream(), stream());
    }

    #[test]
    fn ratios_and_lifetimes_are_checked() {
        assert_eq!("1:10".parse(), Ok(Ratio { sets: 1, gets: 10, deletes: 0 }));
        assert_eq!("1:10:2".parse::<Ratio>().map(|ratio| ratio.to_string()), Ok("1:10:2".into()));
        for text in ["", "1", "1:1:1:1", "0:0", "a:b", "-1:1", "1:99999999999"] {
            assert!(text.parse::<Ratio>().is_err(), "{text}");
        }
        assert_eq!("5".parse(), Ok(TtlRange { min_s: 5, max_s: 5 }));
        for text in ["0", "5-1", "", "1-"] {
            assert!(text.parse::<TtlRange>().is_err(), "{text}");
        }
    }
}
