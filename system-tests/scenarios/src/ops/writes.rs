//! The writes of clients, each with its effect on the model.
//!
//! Invariants
//! - A key's name starts with its type, so no write meets the wrong type.
//! - Each write is atomic, and its effect follows from the model alone.
//! - TTLs are decades away: nothing expires during a seed.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::StdRng;

use super::dataset::{DATABASES, Dataset, FILLER_PREFIX, Key, Part, Value, element};
use super::history::Edit;
use super::settings::{Product, pick};

/// Keys that are written through the memcached protocol start with this.
pub const MEMCACHED_PREFIX: &str = "memcached:";
/// The consumer group of streams.
pub const GROUP: &str = "workers";
/// The types, as TYPE names them.
pub const TYPES: [&str; 6] = ["string", "list", "set", "zset", "hash", "stream"];
/// The types that only seeds without Redis and Valkey write.
pub const JSON: &str = "ReJSON-RL";
pub const BLOOM: &str = "MBbloom--";
/// A filter cannot list its items, so it gets only these. Their second hash is odd. With an even one, an item can have
/// few distinct bits in a small filter, and be a false positive.
pub const BLOOM_ITEMS: [u8; 24] =
    [2, 3, 4, 5, 8, 9, 12, 13, 16, 18, 20, 22, 23, 24, 25, 26, 27, 28, 30, 33, 36, 39, 40, 41];
/// A large value and its copy, in database 0.
pub const LARGE_KEYS: [&str; 2] = ["large", "large-copy"];
/// The small keys are named `TYPE:NUMBER`, with numbers below this.
pub const KEYS_PER_TYPE: usize = 4;
/// Together, the filler keys take about 48 MiB. A server holds some of them, so many writes replace a value.
const FILLER_KEY_COUNT: usize = 12_000;
/// Ascending. Pinion gives a value above 16 KiB an allocation of its own.
const FILLER_BYTES: [usize; 6] = [100, 1000, 1000, 2000, 4000, 17_000];
const STREAM_LENGTH_MAX: usize = 6;
/// A Unix time in 2096.
const FAR_FUTURE_MS: u64 = 4_000_000_000_000;
const SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('SADD', KEYS[2], ARGV[1])";

/// What a client sends.
#[derive(Clone)]
pub enum Request {
    /// One command, or several in a transaction.
    Resp(Vec<Vec<String>>),
    Memcached(String),
}

/// A write and its effect.
#[derive(Clone)]
pub struct Write {
    pub database: u8,
    pub request: Request,
    pub edits: Vec<Edit>,
}

impl Write {
    /// One RESP command.
    pub fn command(database: u8, words: &[&str], edits: Vec<Edit>) -> Write {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        Write { database, request: Request::Resp(vec![words]), edits }
    }

    /// DEL of keys in one database.
    pub fn delete(database: u8, names: &[&str]) -> Write {
        let edits = names.iter().map(|name| Edit::Delete(Key { database, name: (*name).to_owned() })).collect();
        Write::command(database, &[&["DEL"], names].concat(), edits)
    }

    /// The names of the keys that it changes in its database.
    pub fn key_names(&self) -> BTreeSet<String> {
        let keys = self.edits.iter().filter_map(|edit| match edit {
            Edit::Set(key, ..) | Edit::Unset(key, _) | Edit::Delete(key) | Edit::Copy { to: key, .. } => Some(key),
            Edit::Flush => None,
        });
        let names: BTreeSet<&String> = keys.filter(|key| key.database == self.database).map(|key| &key.name).collect();
        names.into_iter().cloned().collect()
    }

    /// RESP writes to one database as a transaction.
    pub fn transaction(database: u8, writes: impl IntoIterator<Item = Write>) -> Write {
        let (mut commands, mut edits) = (vec![vec!["MULTI".to_owned()]], Vec::new());
        for write in writes {
            let Request::Resp(more) = write.request else { unreachable!("callers pass RESP writes") };
            commands.extend(more);
            edits.extend(write.edits);
        }
        commands.push(vec!["EXEC".to_owned()]);
        Write { database, request: Request::Resp(commands), edits }
    }
}

/// Draws writes.
pub struct Writer {
    rng: StdRng,
    /// Makes every value unique, and makes list elements and stream IDs ascend.
    serial: u64,
    /// Only filler keys get a TTL, so that a `volatile-*` policy evicts no other key.
    has_filler: bool,
    /// Documents, filters and search indexes are written too.
    pub has_modules: bool,
    /// The text from which filler values are cut.
    padding: String,
}

impl Writer {
    /// A writer whose choices come from `rng`.
    pub fn new(rng: StdRng, has_filler: bool) -> Writer {
        Writer { rng, serial: 0, has_filler, has_modules: false, padding: String::new() }
    }

    /// Any small write that a primary of this product accepts.
    pub fn draw(&mut self, dataset: &Dataset, product: Product) -> Write {
        let database = if self.rng.random_ratio(1, 5) { DATABASES[1] } else { DATABASES[0] };
        let is_module = self.has_modules && self.rng.random_ratio(1, 4);
        let kind = pick(&mut self.rng, if is_module { &[JSON, BLOOM] } else { &TYPES });
        let key = self.key(database, kind);
        let special = match self.rng.random_range(0..20) {
            0 | 1 if product == Product::Pinion => Some(self.memcached()),
            2 | 3 if product != Product::Redis7 => Some(self.field_ttl(database, dataset)),
            4 => Some(self.increment(database, dataset)),
            5 => Some(self.several_keys(database)),
            6 if self.rng.random_ratio(1, 3) => Some(self.function()),
            6 if self.has_modules => Some(self.index(dataset)),
            7 | 8 => dataset.contains_key(&key).then(|| self.whole_key(&key, kind)),
            9 | 10 => dataset.get(&key).and_then(|value| remove_first(&key, kind, value)),
            11..=13 => self.stream(database, dataset, product),
            _ => None,
        };
        special.unwrap_or_else(|| {
            let (count, bytes) = (pick(&mut self.rng, &[1, 1, 1, 2, 5]), pick(&mut self.rng, &[0, 0, 24, 100, 600]));
            self.add(&key, kind, count, bytes)
        })
    }

    /// Adds `count` elements of at least `bytes` each to a collection, or sets a string of that length.
    pub fn add(&mut self, key: &Key, kind: &str, count: usize, bytes: usize) -> Write {
        let set = |part, text: &str| Edit::Set(key.clone(), part, text.to_owned());
        let mut edits = vec![set(Part::Type, kind)];
        let command = match kind {
            "string" => {
                let text = self.text(bytes);
                return Write::command(key.database, &["SET", &key.name, &text], set_string(key, &text));
            }
            "stream" if count == 1 => return self.stream_entry(key, &[], bytes),
            "stream" => {
                return Write::transaction(key.database, (0..count).map(|_| self.stream_entry(key, &[], bytes)));
            }
            JSON => return self.json_members(key, count, bytes),
            BLOOM => return self.bloom_item(key),
            "list" => "RPUSH",
            "set" => "SADD",
            "zset" => "ZADD",
            _ => "HSET",
        };
        let mut words = vec![command.to_owned(), key.name.clone()];
        for _ in 0..count {
            let (text, number) = (self.text(bytes), self.serial.to_string());
            edits.push(match kind {
                "hash" => set(element(&number), &text),
                "zset" => set(element(&text), &number),
                _ => set(element(&text), ""),
            });
            words.extend(matches!(kind, "hash" | "zset").then_some(number));
            words.push(text);
        }
        Write { database: key.database, request: Request::Resp(vec![words]), edits }
    }

    /// Adds members to a document. Each is named after its serial number.
    fn json_members(&mut self, key: &Key, count: usize, bytes: usize) -> Write {
        let (mut members, mut edits) = (Vec::new(), vec![Edit::Set(key.clone(), Part::Type, JSON.into())]);
        for _ in 0..count {
            let text = self.text(bytes);
            members.push(format!("\"{}\":\"{text}\"", self.serial));
            edits.push(Edit::Set(key.clone(), element(&self.serial.to_string()), text));
        }
        Write::command(key.database, &["JSON.MERGE", &key.name, "$", &format!("{{{}}}", members.join(","))], edits)
    }

    /// Adds an item to a filter. A new filter either grows soon, or is too large to be propagated in one command.
    fn bloom_item(&mut self, key: &Key) -> Write {
        let capacity = if self.rng.random_ratio(1, 8) { "50000" } else { "2" };
        let item = pick(&mut self.rng, &BLOOM_ITEMS).to_string();
        let edits =
            [(Part::Type, BLOOM), (element(&item), "")].map(|(part, text)| Edit::Set(key.clone(), part, text.into()));
        let words = ["BF.INSERT", &key.name, "CAPACITY", capacity, "ERROR", "1e-12", "ITEMS", &item];
        Write::command(key.database, &words, edits.to_vec())
    }

    /// Sets the strings `bulk:N` for each N of `numbers`.
    pub fn bulk(&mut self, numbers: std::ops::Range<usize>, bytes: usize) -> Write {
        let (mut words, mut edits) = (vec!["MSET".to_owned()], Vec::new());
        for number in numbers {
            let (key, text) = (Key::new(format!("bulk:{number}")), self.text(bytes));
            edits.extend(set_string(&key, &text));
            words.extend([key.name, text]);
        }
        Write { database: 0, request: Request::Resp(vec![words]), edits }
    }

    /// Sets a filler key, with a TTL. The value starts with the serial number of the write and the key's name.
    pub fn filler(&mut self) -> Write {
        if self.padding.is_empty() {
            self.padding = self.text(FILLER_BYTES[FILLER_BYTES.len() - 1]);
        }
        let key = Key::new(format!("{FILLER_PREFIX}{}", self.rng.random_range(0..FILLER_KEY_COUNT)));
        let (serial, bytes, expiry) = (self.text(0), pick(&mut self.rng, &FILLER_BYTES), self.expiry());
        let text = format!("{serial} {} {}", key.name, &self.padding[..bytes]);
        let mut edits = set_string(&key, &text);
        edits.push(Edit::Set(key.clone(), Part::Ttl, expiry.clone()));
        Write::command(0, &["SET", &key.name, &text, "PXAT", &expiry], edits)
    }

    fn key(&mut self, database: u8, kind: &str) -> Key {
        Key { database, name: format!("{kind}:{}", self.rng.random_range(0..KEYS_PER_TYPE)) }
    }

    /// The next serial number, padded to `bytes` with text of which about half compresses.
    fn text(&mut self, bytes: usize) -> String {
        self.serial += 1;
        let mut text = format!("{:09}", self.serial);
        while text.len() < bytes {
            text.push_str(&format!("{:032x}, and this half of it compresses", self.rng.random::<u128>()));
        }
        text.truncate(bytes.max(9));
        text
    }

    fn expiry(&mut self) -> String {
        (FAR_FUTURE_MS + self.rng.random_range(0..1_000_000)).to_string()
    }

    fn memcached(&mut self) -> Write {
        let key = Key::new(format!("{MEMCACHED_PREFIX}{}", self.rng.random_range(0..KEYS_PER_TYPE)));
        let (flags, text) = (pick(&mut self.rng, &[0, 1, 70_000, u32::MAX]), self.text(20));
        let (request, edits) = if self.rng.random_ratio(1, 6) {
            (format!("delete {}\r\n", key.name), vec![Edit::Delete(key)])
        } else {
            let edits = [set_string(&key, &text), vec![Edit::Set(key.clone(), Part::Flags, flags.to_string())]];
            (format!("set {} {flags} 0 {}\r\n{text}\r\n", key.name, text.len()), edits.concat())
        };
        Write { database: 0, request: Request::Memcached(request), edits }
    }

    fn field_ttl(&mut self, database: u8, dataset: &Dataset) -> Write {
        let (key, expiry, text) = (self.key(database, "hash"), self.expiry(), self.text(0));
        let set = |part, text: &str| Edit::Set(key.clone(), part, text.to_owned());
        let existing = dataset.get(&key).and_then(|value| value.elements().last()).filter(|_| self.rng.random());
        let field = existing.unwrap_or(&text);
        let ttl = set(Part::FieldTtl(field.to_owned()), &expiry);
        if existing.is_none() {
            let edits = vec![set(Part::Type, "hash"), set(element(field), &text), ttl];
            Write::command(database, &["HSETEX", &key.name, "PXAT", &expiry, "FIELDS", "1", field, &text], edits)
        } else if self.rng.random_ratio(1, 4) {
            let edits = vec![Edit::Unset(key.clone(), Part::FieldTtl(field.to_owned()))];
            Write::command(database, &["HPERSIST", &key.name, "FIELDS", "1", field], edits)
        } else {
            Write::command(database, &["HPEXPIREAT", &key.name, &expiry, "FIELDS", "1", field], vec![ttl])
        }
    }

    /// An increment, which reveals a write that is applied twice.
    fn increment(&mut self, database: u8, dataset: &Dataset) -> Write {
        let key = self.key(database, "counter");
        let old: u64 = dataset.get(&key).and_then(|value| value.get(&Part::Content)?.parse().ok()).unwrap_or(0);
        Write::command(database, &["INCR", &key.name], set_string(&key, &(old + 1).to_string()))
    }

    /// A transaction or a script, whose keys may be on different cores.
    fn several_keys(&mut self, database: u8) -> Write {
        if self.rng.random() {
            let writes = ["string", "list", "hash"].map(|kind| {
                let key = self.key(database, kind);
                self.add(&key, kind, 1, 0)
            });
            return Write::transaction(database, writes);
        }
        let (string, set, text) = (self.key(database, "string"), self.key(database, "set"), self.text(0));
        let mut edits = set_string(&string, &text);
        edits.push(Edit::Set(set.clone(), Part::Type, "set".into()));
        edits.push(Edit::Set(set.clone(), element(&text), String::new()));
        Write::command(database, &["EVAL", SCRIPT, "2", &string.name, &set.name, &text], edits)
    }

    fn function(&mut self) -> Write {
        let (name, text) = (pick(&mut self.rng, &["first", "second"]), self.text(0));
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return '{text}' end)");
        let edits = vec![Edit::Set(Key::functions(), element(name), code.clone())];
        Write::command(0, &["FUNCTION", "LOAD", "REPLACE", &code], edits)
    }

    /// Creates or drops the index of all keys of a type. It is named like the type.
    fn index(&mut self, dataset: &Dataset) -> Write {
        let (name, on, path) = pick(&mut self.rng, &[("hash", "HASH", "absent"), (JSON, "JSON", "$.absent")]);
        let (key, prefix) = (Key::indexes(), format!("{name}:"));
        if self.rng.random_ratio(1, 4) && dataset.contains_key(&key) {
            return Write::command(0, &["FT._DROPINDEXIFX", name], vec![Edit::Unset(key, element(name))]);
        }
        let words = ["FT._CREATEIFNX", name, "ON", on, "PREFIX", "1", &prefix, "SCHEMA", path, "TAG"];
        Write::command(0, &words, vec![Edit::Set(key, element(name), String::new())])
    }

    /// A write to an existing key of any type.
    fn whole_key(&mut self, key: &Key, kind: &str) -> Write {
        let (other, expiry) = (self.key(key.database, kind), self.expiry());
        let (copy, delete) = (Edit::Copy { from: key.clone(), to: other.clone() }, Edit::Delete(key.clone()));
        let (words, edits): (&[&str], _) = match self.rng.random_range(0..6) {
            0 if other != *key => (&["COPY", &key.name, &other.name, "REPLACE"], vec![copy]),
            1 if other != *key => (&["RENAME", &key.name, &other.name], vec![copy, delete]),
            2 => (&["DEL", &key.name], vec![delete]),
            choice if choice == 3 || self.has_filler => {
                (&["PERSIST", &key.name], vec![Edit::Unset(key.clone(), Part::Ttl)])
            }
            _ => (&["PEXPIREAT", &key.name, &expiry], vec![Edit::Set(key.clone(), Part::Ttl, expiry.clone())]),
        };
        Write::command(key.database, words, edits)
    }

    fn stream_entry(&mut self, key: &Key, options: &[&str], bytes: usize) -> Write {
        let (text, id) = (self.text(bytes), format!("{}-0", self.serial));
        let entry = Edit::Set(key.clone(), element(&format!("{:09}", self.serial)), text.clone());
        let edits = vec![Edit::Set(key.clone(), Part::Type, "stream".into()), entry];
        Write::command(key.database, &[&["XADD", &key.name], options, &[&id, "field", &text]].concat(), edits)
    }

    /// Trims a stream, or uses its consumer group.
    fn stream(&mut self, database: u8, dataset: &Dataset, product: Product) -> Option<Write> {
        let key = self.key(database, "stream");
        let (value, set) = (dataset.get(&key)?, |part, text: &str| Edit::Set(key.clone(), part, text.to_owned()));
        let excess = (value.elements().count() + 1).saturating_sub(STREAM_LENGTH_MAX);
        if excess > 0 {
            let length = STREAM_LENGTH_MAX.to_string();
            let options = ["KEEPREF", "MAXLEN", &length];
            let mut write = self.stream_entry(&key, &options[usize::from(product != Product::RedisNewest)..], 0);
            write.edits.extend(value.elements().take(excess).map(|id| Edit::Unset(key.clone(), element(id))));
            return Some(write);
        }
        let Some(delivered) = value.get(&Part::Group) else {
            let edits = vec![set(Part::Group, "000000000")];
            return Some(Write::command(database, &["XGROUP", "CREATE", &key.name, GROUP, "0"], edits));
        };
        if self.rng.random_ratio(1, 3) {
            let edits = vec![Edit::Unset(key.clone(), Part::Pending(delivered.to_owned()))];
            let id = format!("{}-0", delivered.parse::<u64>().ok()?);
            return Some(Write::command(database, &["XACK", &key.name, GROUP, &id], edits));
        }
        let (next, consumer) = (value.elements().find(|id| *id > delivered)?, pick(&mut self.rng, &["ann", "bob"]));
        let edits = vec![set(Part::Group, next), set(Part::Pending(next.to_owned()), consumer)];
        let words = ["XREADGROUP", "GROUP", GROUP, consumer, "COUNT", "1", "STREAMS", &key.name, ">"];
        Some(Write::command(database, &words, edits))
    }
}

/// Removes the oldest element of a list, sorted set, hash or document.
fn remove_first(key: &Key, kind: &str, value: &Value) -> Option<Write> {
    let first = value.elements().next()?;
    let words: &[&str] = match kind {
        "list" => &["LPOP", &key.name],
        "zset" => &["ZPOPMIN", &key.name],
        "hash" => &["HDEL", &key.name, first],
        JSON => &["JSON.DEL", &key.name, first],
        _ => return None,
    };
    let parts = [Part::FieldTtl(first.to_owned()), Part::Element(first.to_owned())];
    Some(Write::command(key.database, words, parts.map(|part| Edit::Unset(key.clone(), part)).to_vec()))
}

fn set_string(key: &Key, text: &str) -> Vec<Edit> {
    let set = |part, text: &str| Edit::Set(key.clone(), part, text.to_owned());
    vec![Edit::Delete(key.clone()), set(Part::Type, "string"), set(Part::Content, text)]
}
