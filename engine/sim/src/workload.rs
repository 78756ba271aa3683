//! Generates each client's next command.
//!
//! `sequences` generates multi-command patterns: transactions, suppressed replies and blocking.
//!
//! There are few keys, so that clients contend. Values cover every size class and are unique, so that a wrong one is
//! noticed. TTLs are short enough to expire.

mod between;
mod hashes;
mod memcached;
mod sequences;
mod streams;

use std::collections::VecDeque;

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;

pub use self::sequences::TWINS;
use crate::behavior::{Behavior, Work};
use crate::command::{Command, Deadline, ExpireIf, Key, KeyOp, SetIf};
use crate::fault_rates::pick;
use crate::near::Near;
use crate::terms::SimSettings;
use crate::world::{Layout, World};

/// Databases that clients share.
const SHARED_DBS: [u8; 2] = [0, 3];
/// The first of the private databases, one per client. `CLIENTS_MAX` prevents wrap-around.
const PRIVATE_DB_BASE: u8 = 4;
/// Maximum clients, limited by the number of private databases.
pub const CLIENTS_MAX: usize = 12;
/// Slightly less than what the SSD tier stores in chunks.
const CHUNKED_BYTES_MIN: usize = 220 * 1024;
/// Shared keys per database that hold numbers for the most part.
const NUMBER_KEYS: u32 = 6;
/// The share of requests taken from the multi-core workload, in every scenario but `World::OneCore`.
const BETWEEN_CORES: f64 = 0.2;
/// The share of requests that read hot keys, in runs that have them.
const HOT_READS: f64 = 0.8;
/// The share of a tracking client's commands that are PINION SYNC.
const SYNCS: f64 = 0.15;
/// The share of requests that use collections, in runs that have them.
const WITH_HASHES: f64 = 0.4;
/// Keys in a private database; KEYS runs incrementally above 1000.
const PRIVATE_KEYS: u32 = 2500;
/// Keys stored per MSET while a client fills its private database.
const PRIVATE_KEYS_PER_FILL: u32 = 250;
/// The exclusive upper bound on the length of short values, such as those that APPEND adds, in bytes.
const APPENDED_MAX: u32 = 40;

/// Inputs that each violate the protocol differently.
const BROKEN: &[&[u8]] = &[
    b"*-5x\r\n",
    b"*99999999999999999999\r\n",
    b"*1048577\r\n",
    b"*2\r\n:1\r\n",
    b"*1\r\n$-7\r\n",
    b"*1\r\n$9223372036854775808\r\n",
    b"*1\r\n$536870913\r\n",
    b"*1\r\nPING\r\n",
    b"GET \"unbalanced\r\n",
];

/// The length of an unterminated line that is long enough to be a protocol error, in bytes.
const ENDLESS_LINE_BYTES: usize = 66 * 1024;

/// The `maxmemory` values, in bytes, that clients set with CONFIG SET in runs with little memory.
const TINY_LIMITS: &[&str] = &["2097152", "3000000", "4194304", "8388608"];

/// Chooses one client's commands.
#[derive(Debug)]
pub struct Workload {
    client: usize,
    db: u8,
    serial: u64,
    /// Bytes that values are cut from.
    filler: Bytes,
    stocked: u32,
    /// The database of the SCAN in progress.
    walk_db: u8,
    /// Longest value that is stored; longer ones are answered with OOM.
    large_bytes_max: usize,
    /// `maxmemory` may be changed.
    changes_memory: bool,
    /// The output buffer limit is set.
    limits_replies: bool,
    /// The server requires a password, so the client must not send RESET, which would undo its AUTH.
    has_password: bool,
    /// Clients pause, kill and unblock each other.
    is_rough: bool,
    /// Shared keys per database that hold any string.
    text_keys: u32,
    /// Some keys hold hashes.
    has_hashes: bool,
    /// Some commands are sent as scripts.
    pub has_scripts: bool,
    /// Many requests read one of a few keys.
    has_hot_keys: bool,
    /// The client uses client tracking and pub/sub.
    pub has_tracking: bool,
    layout: Layout,
    /// The remaining commands of the current multi-command sequence.
    script: VecDeque<Command>,
}

impl Workload {
    /// The workload of client number `client`.
    pub fn new(client: usize, filler: Bytes, terms: &SimSettings, layout: Layout) -> Workload {
        assert!(client <= CLIENTS_MAX, "at most the auditor beside the clients");
        Workload {
            client,
            db: 0,
            serial: 0,
            filler,
            stocked: 0,
            walk_db: 0,
            large_bytes_max: terms.large_bytes_max,
            changes_memory: terms.refuses(),
            limits_replies: terms.unsent_hard_bytes.is_some(),
            has_password: terms.password.is_some(),
            is_rough: terms.is_rough,
            text_keys: terms.text_keys,
            has_hashes: terms.has_hashes,
            has_scripts: terms.has_scripts,
            has_hot_keys: terms.has_hot_keys && layout.cores > 1,
            has_tracking: terms.has_tracking && client % 4 != 3,
            layout,
            script: VecDeque::new(),
        }
    }

    /// A new connection begins in database 0.
    pub fn reconnect(&mut self) {
        self.db = 0;
        self.script.clear();
    }

    /// True if a long reply may be rejected by the output buffer limit.
    pub fn may_be_truncated(&self) -> bool {
        self.limits_replies
    }

    /// True if a reply may be produced in parts, by several cores or after an SSD read.
    pub fn has_parts(&self) -> bool {
        !self.layout.runs_in_order()
    }

    /// Memory is so small that anything may be refused.
    pub fn may_be_refused(&self) -> bool {
        self.changes_memory
    }

    /// False if a failing SSD could make the server refuse the script without a reply that shows it.
    pub fn may_send_as_script(&self, command: &Command) -> bool {
        self.layout.world != World::BadSsd || !matches!(command, Command::Silent(_))
    }

    /// The next command. `cursor` is the client's SCAN cursor, or `None` while requests are in flight. `connections` is
    /// the number of connections so far.
    pub fn next(&mut self, rng: &mut StdRng, behavior: &Behavior, cursor: Option<u64>, connections: usize) -> Command {
        if let Some(command) = self.script.pop_front() {
            return command;
        }
        if rng.random_bool(behavior.quits) {
            return Command::Quit;
        }
        if rng.random_bool(behavior.breaks) {
            if behavior.large_values && rng.random_bool(0.2) {
                return Command::Broken(Bytes::from(vec![b'x'; ENDLESS_LINE_BYTES]));
            }
            return Command::Broken(Bytes::from_static(pick(rng, BROKEN)));
        }
        match behavior.work {
            Work::Memcached => unreachable!("it has a workload of its own"),
            Work::Shared if self.has_tracking && rng.random_bool(SYNCS) => Near::sync(None),
            Work::Shared | Work::Idle if rng.random_bool(0.04) => {
                self.begin_sequence(rng, behavior, connections);
                self.script.pop_front().unwrap_or(Command::Ping(None))
            }
            Work::Shared | Work::Idle => self.next_shared(rng, behavior, cursor),
            Work::PrivateKeys => self.next_private(rng, cursor),
        }
    }

    fn next_shared(&mut self, rng: &mut StdRng, behavior: &Behavior, cursor: Option<u64>) -> Command {
        if !SHARED_DBS.contains(&self.db) || rng.random_bool(0.01) {
            self.db = pick(rng, &SHARED_DBS);
            return Command::Select(self.db);
        }
        if self.has_hot_keys && rng.random_bool(HOT_READS) {
            return self.hot_read(rng);
        }
        if self.has_hashes && rng.random_bool(WITH_HASHES) {
            return self.with_hash(rng, behavior);
        }
        if self.layout.world != World::OneCore && rng.random_bool(BETWEEN_CORES) {
            return self.between_cores(rng);
        }
        match rng.random_range(0..100) {
            0..50 => self.text_touch(rng, behavior),
            50..65 => self.number_touch(rng),
            65..75 => self.several(rng, behavior),
            75..85 => self.deadline_touch(rng),
            85..90 => match cursor {
                Some(cursor) => self.scan(cursor, rng.random_range(1..20)),
                None => Command::Size(self.db),
            },
            90..92 => pick(rng, &[Command::Keys as fn(u8) -> Command, Command::Size, Command::Keys])(self.db),
            92 if rng.random_bool(0.3) => Command::Flush(self.db),
            _ => self.miscellaneous(rng),
        }
    }

    fn text_touch(&mut self, rng: &mut StdRng, behavior: &Behavior) -> Command {
        let key = self.text_key(rng);
        let touch = match rng.random_range(0..20) {
            0..8 => KeyOp::Get,
            8..15 => {
                let value = self.value(rng, behavior.large_values);
                if value.len() > self.large_bytes_max {
                    return Command::Wrong(vec![Bytes::from_static(b"SET"), key.name, value], "OOM ");
                }
                let condition =
                    pick(rng, &[SetIf::Always, SetIf::Always, SetIf::Always, SetIf::Missing, SetIf::Exists]);
                KeyOp::Set { value, condition, deadline: self.deadline(rng), answer_old: rng.random_bool(0.1) }
            }
            15 => KeyOp::Append(self.short_value(rng)),
            16 => KeyOp::Strlen,
            17 => KeyOp::Delete,
            18 => KeyOp::Exists,
            _ => KeyOp::Type,
        };
        Command::One(key, touch)
    }

    fn number_touch(&mut self, rng: &mut StdRng) -> Command {
        let key = Key { db: self.db, name: Bytes::from(format!("n{}", rng.random_range(0..NUMBER_KEYS))) };
        let touch = match rng.random_range(0..20) {
            0..14 => KeyOp::Add(pick(rng, &[1, 1, 1, -1, 7, -4, 1 << 40])),
            14 => KeyOp::Append(Bytes::from_static(b"0")),
            15 => KeyOp::Set {
                value: Bytes::from_static(b"9223372036854775800"),
                condition: SetIf::Always,
                deadline: self.deadline(rng),
                answer_old: false,
            },
            16 => KeyOp::Delete,
            _ => KeyOp::Get,
        };
        Command::One(key, touch)
    }

    fn deadline_touch(&mut self, rng: &mut StdRng) -> Command {
        let condition = pick(
            rng,
            &[ExpireIf::Always, ExpireIf::Always, ExpireIf::None, ExpireIf::Any, ExpireIf::Later, ExpireIf::Earlier],
        );
        let touch = match rng.random_range(0..10) {
            0 => KeyOp::ExpireSeconds(pick(rng, &[-1, 0, 1, 2, 10]), condition),
            1..4 => KeyOp::ExpireMillis(pick(rng, &[0, 1, 20, 300, 5_000, 100_000]), condition),
            4..6 => KeyOp::TtlSeconds,
            6..9 => KeyOp::TtlMillis,
            _ => KeyOp::Persist,
        };
        Command::One(self.text_key(rng), touch)
    }

    fn several(&mut self, rng: &mut StdRng, behavior: &Behavior) -> Command {
        if behavior.large_values && rng.random_bool(0.1) || self.limits_replies && rng.random_bool(0.3) {
            // A reply with more values than one system call takes, or than the output buffer limit allows.
            return Command::Mget(vec![self.text_key(rng); rng.random_range(30..70)]);
        }
        let count = rng.random_range(1..6);
        let keys: Vec<Key> = (0..count).map(|_| self.text_key(rng)).collect();
        match rng.random_range(0..10) {
            0..4 => Command::Mget(keys),
            4..7 => {
                Command::Mset(keys.into_iter().map(|key| (key, self.storable(rng, behavior.large_values))).collect())
            }
            7..9 => Command::Delete(keys, pick(rng, &["DEL", "UNLINK"])),
            _ => Command::Exists(keys),
        }
    }

    fn miscellaneous(&mut self, rng: &mut StdRng) -> Command {
        let words = |words: &[&'static str]| -> Vec<Bytes> {
            words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect()
        };
        match rng.random_range(0..16) {
            0 => Command::Hello(pick(rng, &[2, 3])),
            1 => Command::ClientId,
            2 => Command::SetName(Bytes::from(format!("client{}", self.client))),
            3 => Command::GetName,
            4 => Command::Echo(self.value(rng, false)),
            5 => Command::Ping(Some(self.short_value(rng))),
            6 => Command::Any(words(&["CLIENT", "LIST"])),
            7 => Command::Any(words(&["INFO"])),
            8 => Command::Any(words(&["COMMAND", "COUNT"])),
            9 => Command::Wrong(words(&["GET"]), "ERR wrong number of arguments for 'get' command"),
            10 => Command::Wrong(words(&["NOSUCH", "x"]), "ERR unknown command 'NOSUCH'"),
            11 => Command::Wrong(words(&["SET", "k0", "v", "EX", "0"]), "ERR invalid expire time in 'set' command"),
            12 => Command::Wrong(words(&["EXPIRE", "k0", "x"]), "ERR value is not an integer"),
            13 if !self.has_password => {
                self.db = 0;
                Command::Reset
            }
            14 if self.changes_memory => {
                let limit = Bytes::from_static(pick(rng, TINY_LIMITS).as_bytes());
                Command::Any([words(&["CONFIG", "SET", "maxmemory"]), vec![limit]].concat())
            }
            _ => Command::Ping(None),
        }
    }

    fn next_private(&mut self, rng: &mut StdRng, cursor: Option<u64>) -> Command {
        let own_db = PRIVATE_DB_BASE + u8::try_from(self.client).expect("few clients");
        if self.db != own_db {
            self.db = own_db;
            return Command::Select(own_db);
        }
        // Use fewer keys with an SSD: its index identifies keys by a partial hash, so among thousands it may lose one.
        let books = if self.layout.has_ssd() { PRIVATE_KEYS_PER_FILL } else { PRIVATE_KEYS };
        if self.stocked < books {
            let from = self.stocked;
            self.stocked += PRIVATE_KEYS_PER_FILL;
            return Command::Mset((from..self.stocked).map(|n| (self.book(n), self.short_value(rng))).collect());
        }
        let book = |rng: &mut StdRng| rng.random_range(0..books);
        match (rng.random_range(0..10), cursor) {
            (0..2, _) => Command::Keys(own_db),
            (2..5, Some(cursor)) => self.scan(cursor, rng.random_range(100..1500)),
            (5, _) => Command::Size(own_db),
            (6, _) => Command::One(self.book(book(rng)), KeyOp::Delete),
            (7, _) => Command::Mset(vec![(self.book(book(rng)), self.short_value(rng))]),
            (8, _) if rng.random_bool(0.05) => {
                self.stocked = 0;
                Command::Flush(own_db)
            }
            _ => Command::One(self.book(book(rng)), KeyOp::Get),
        }
    }

    /// The next SCAN of the current iteration, or the first of a new one if the database has changed.
    fn scan(&mut self, cursor: u64, count: u32) -> Command {
        let goes_on = self.walk_db == self.db;
        self.walk_db = self.db;
        Command::Scan(self.db, if goes_on { cursor } else { 0 }, count)
    }

    fn book(&self, number: u32) -> Key {
        Key { db: self.db, name: Bytes::from(format!("book:{number}")) }
    }

    fn text_key(&self, rng: &mut StdRng) -> Key {
        Key { db: self.db, name: Bytes::from(format!("k{}", rng.random_range(0..self.text_keys))) }
    }

    fn deadline(&self, rng: &mut StdRng) -> Deadline {
        match rng.random_range(0..10) {
            0 => Deadline::Keep,
            1 => Deadline::Seconds(pick(rng, &[1, 3, 100])),
            2 => Deadline::Millis(pick(rng, &[1, 5, 50, 700])),
            3 => Deadline::AtMs(pick(rng, &[1, 1_780_000_000_500, 1_780_000_020_000, 1_990_000_000_000])),
            _ => Deadline::Never,
        }
    }

    fn short_value(&mut self, rng: &mut StdRng) -> Bytes {
        let length = rng.random_range(0..APPENDED_MAX) as usize;
        self.value_of(length)
    }

    /// A value of any size, now and then a large one.
    fn value(&mut self, rng: &mut StdRng, large: bool) -> Bytes {
        let length = match rng.random_range(0..20) {
            0 => 0,
            1..3 => rng.random_range(100..2000),
            3..5 if large => pick(rng, &[16_383, 16_384, 16_385, 20_000, 32_767, 32_768]),
            5 if large && rng.random_bool(0.7) => rng.random_range(16_000..150_000),
            6 if large && rng.random_bool(0.5) => self.large_bytes_max + 1,
            7..14 if large && self.large_bytes_max > CHUNKED_BYTES_MIN => {
                let bytes_max = pick(rng, &[3 * CHUNKED_BYTES_MIN, 3 * CHUNKED_BYTES_MIN, self.large_bytes_max]);
                rng.random_range(CHUNKED_BYTES_MIN..=bytes_max)
            }
            _ => rng.random_range(1..40),
        };
        self.value_of(length.min(self.large_bytes_max + 1))
    }

    /// A value that is not too large to be stored.
    fn storable(&mut self, rng: &mut StdRng, large: bool) -> Bytes {
        let value = self.value(rng, large);
        value.slice(..value.len().min(self.large_bytes_max))
    }

    /// A value that starts with its serial number, least significant digit first, so that even short values differ.
    fn value_of(&mut self, length: usize) -> Bytes {
        const DIGITS: &[u8] = b"abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";
        self.serial += 1;
        let (mut value, mut rest) = (Vec::new(), self.serial as usize * (CLIENTS_MAX + 1) + self.client);
        while rest > 0 {
            value.push(DIGITS[rest % DIGITS.len()]);
            rest /= DIGITS.len();
        }
        value.push(b':');
        let from = (self.serial as usize * 31) % 1000;
        let rest = length.saturating_sub(value.len());
        value.extend_from_slice(&self.filler[from..from + rest]);
        value.truncate(length);
        Bytes::from(value)
    }
}

/// Random bytes from which values are cut. They include CR and LF, to exercise the protocol's framing.
pub fn filler(rng: &mut StdRng, large_bytes_max: usize) -> Bytes {
    let mut bytes = vec![0; large_bytes_max + 2000];
    rng.fill(&mut bytes[..]);
    Bytes::from(bytes)
}
