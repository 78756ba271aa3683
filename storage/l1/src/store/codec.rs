//! A store's state of compression: the dictionaries of its values, decompressed copies, and which keys are hot.
//!
//! Invariant: `held` keeps the dictionaries of the records that are not marked dead, with the plain size of those.

use std::collections::VecDeque;
use std::sync::Arc;

use compression::{Compressor, Dictionaries, Dictionary};
use elsa::FrozenVec;
use hashbrown::HashSet;
use item::{Keyspace, Record};

use crate::log::Cursor;

/// A key is hot after this many uses during which no other key took its place among the `RECENT_KEYS`.
const HOT_USES: u8 = 3;
const RECENT_KEYS: usize = 1024;
/// The hot keys of a store, and those among them that wait to be stored plain.
const HOT_KEYS_MAX: usize = 7000;
const WARMING_KEYS_MAX: usize = 16;
/// About what a hot key takes here.
const HOT_KEY_BYTES: usize = 80;

/// The compressed values in memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CompressionStats {
    /// Their number.
    pub keys: u64,
    /// Their size as clients see it.
    pub plain_bytes: u64,
    /// Their size in memory.
    pub stored_bytes: u64,
}

impl CompressionStats {
    /// Adds the values of another store.
    pub fn add(&mut self, more: &CompressionStats) {
        self.keys += more.keys;
        self.plain_bytes += more.plain_bytes;
        self.stored_bytes += more.stored_bytes;
    }
}

/// A keyspace and a hash. Keys that share them are hot together.
pub(super) type KeyId = (u16, u32);

#[derive(Clone)]
pub(super) struct HotKey {
    pub id: KeyId,
    pub name: Box<[u8]>,
    bytes: usize,
}

/// A pass over the log that compresses plain values.
pub(super) struct Sweep {
    /// It skips segments with lower serials.
    pub from_serial: u64,
    /// The newest serial when it began.
    pub began_serial: u64,
    pub next_number: usize,
    pub cursor: Option<Cursor>,
}

pub(super) struct Codec {
    pub compressor: Compressor,
    pub stats: CompressionStats,
    pub buffer: Vec<u8>,
    pub sweep: Option<Sweep>,
    /// The `from_serial` of the next sweep; `u64::MAX` if none is needed.
    pub unswept_serial: u64,
    /// Where long operations have left plain values.
    pub postponed: Vec<Cursor>,
    pub warming: Vec<HotKey>,
    held: Vec<(Arc<Dictionary>, u64)>,
    /// The values that reads have lent out.
    expanded: FrozenVec<Vec<u8>>,
    recent: [(u32, u8); RECENT_KEYS],
    hot: HashSet<KeyId>,
    /// The same keys, oldest first.
    hot_queue: VecDeque<HotKey>,
    hot_bytes: usize,
}

impl Codec {
    pub fn new(dictionaries: Dictionaries) -> Codec {
        Codec {
            compressor: Compressor::new(dictionaries),
            stats: CompressionStats::default(),
            buffer: Vec::new(),
            sweep: None,
            unswept_serial: u64::MAX,
            postponed: Vec::new(),
            warming: Vec::new(),
            held: Vec::new(),
            expanded: FrozenVec::new(),
            recent: [(0, 0); _],
            hot: HashSet::new(),
            hot_queue: VecDeque::new(),
            hot_bytes: 0,
        }
    }

    /// Call when all records are gone.
    pub fn clear(&mut self) {
        (self.stats, self.recent) = (CompressionStats::default(), [(0, 0); _]);
        self.held.clear();
        self.hot.clear();
    }

    /// Counts a compressed value that was stored or removed.
    #[inline(never)]
    pub fn count(&mut self, compressed: &[u8], change: i64) {
        let id = compression::id_of(compressed);
        let at = self.held.iter().position(|(it, _)| it.id() == id).unwrap_or_else(|| {
            self.held.push((self.compressor.dictionaries().find(id).expect("the compressor holds it"), 0));
            self.held.len() - 1
        });
        let add = |total: &mut u64, amount: usize| *total = total.wrapping_add_signed(change * amount as i64);
        let plain_bytes = compression::plain_length(compressed);
        add(&mut self.held[at].1, plain_bytes);
        add(&mut self.stats.keys, 1);
        add(&mut self.stats.stored_bytes, compressed.len());
        add(&mut self.stats.plain_bytes, plain_bytes);
    }

    pub fn drop_unused_dictionaries(&mut self) {
        self.held.retain(|(_, bytes)| *bytes > 0);
    }

    pub fn decompress(&self, compressed: &[u8]) -> Option<Vec<u8>> {
        self.held.iter().find_map(|(dictionary, _)| dictionary.decompress(compressed))
    }

    /// The plain value, which is kept until `release`.
    #[cold]
    pub fn expand(&self, compressed: &[u8]) -> Option<&[u8]> {
        Some(self.expanded.push_get(self.decompress(compressed)?))
    }

    pub fn release(&mut self) {
        self.expanded.as_mut().clear();
    }

    /// Like `expand`, for a whole record, and counts a use.
    #[cold]
    #[inline(never)]
    pub fn expand_for_read(&mut self, record: &[u8]) -> Option<&[u8]> {
        let record = Record::parse(record).ok()?;
        let plain = self.decompress(record.compressed_value())?;
        if self.warming.len() < WARMING_KEYS_MAX
            && self.heat(record.keyspace(), record.hash_high(), record.key(), plain.len())
        {
            self.warming.extend(self.hot_queue.back().cloned());
        }
        self.release();
        Some(self.expanded.push_get(plain))
    }

    pub fn is_hot(&self, keyspace: Keyspace, hash_high: u32) -> bool {
        self.hot.contains(&(keyspace.0, hash_high))
    }

    /// Counts a use. Returns true if the key has become hot by it.
    pub fn heat(&mut self, keyspace: Keyspace, hash_high: u32, name: &[u8], value_bytes: usize) -> bool {
        let (id, (hash, uses)) = ((keyspace.0, hash_high), &mut self.recent[hash_high as usize % RECENT_KEYS]);
        *uses = if std::mem::replace(hash, hash_high) == hash_high { (*uses + 1) % HOT_USES } else { 1 };
        let is_new = *uses == 0 && self.hot_queue.len() <= HOT_KEYS_MAX && self.hot.insert(id);
        if is_new {
            let bytes = HOT_KEY_BYTES + name.len() + value_bytes;
            self.hot_bytes += bytes;
            self.hot_queue.push_back(HotKey { id, name: name.into(), bytes });
        }
        is_new
    }

    /// The oldest hot key, if there are too many. `keep_oldest` or `cool_oldest` must follow.
    pub fn oldest_of_too_many(&self, bytes_max: usize) -> Option<&HotKey> {
        let is_full = self.hot_bytes > bytes_max || self.hot_queue.len() > HOT_KEYS_MAX - WARMING_KEYS_MAX;
        self.hot_queue.front().filter(|_| is_full)
    }

    /// Gives the oldest hot key a second chance.
    pub fn keep_oldest(&mut self) {
        self.hot_queue.rotate_left(1);
    }

    /// Takes the oldest hot key.
    pub fn cool_oldest(&mut self) -> Option<HotKey> {
        let key = self.hot_queue.pop_front()?;
        self.hot_bytes -= key.bytes;
        self.hot.remove(&key.id);
        Some(key)
    }
}
