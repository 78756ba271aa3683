//! A store: one shard's items in memory.
//!
//! ```text
//!   Key -> keyspaces[keyspace].slots[slot] -> table -> entry -> log record -> value
//!                                                                   | stub
//!                                                                   +-> heap value
//! ```
//!
//! Invariants
//! - Every live record has exactly one index entry, every stub exactly one heap value, and every record with a TTL a
//!   timer, unless that is `deferred`.
//! - Only `get` and `read` decompress. Everything else yields the record's value as it is.
//! - An expired item is never returned, whether or not it has been removed.
//! - A write that fails with [`NoRoom`](crate::NoRoom) changes nothing.
//!
//! Absent on purpose: hashing, the clock and other stores. Hashes, times and the `Memory` are arguments; code that
//! needs all stores of a core is in `reclaim`.

mod cas;
mod charges;
mod clear;
mod codec;
mod compress;
mod deferred;
mod detail;
mod edited;
mod expiry;
mod field_timers;
mod idle;
#[cfg(test)]
mod inspect;
mod lag;
mod largest;
mod moves;
mod object;
mod prefetch;
mod rescue;
mod scan;
mod write;

use std::ops::Range;

use bytes::Bytes;
use item::{Fields, Key, KeyPlace, Keyspace, Kind, Record};

use crate::heap::{Heap, HeapValue, Object};
use crate::index::{Entry, KeyspaceIndex, Lines, Position, SlotIndex, Table};
use crate::log::{ChainId, Cursor, Location, Log};
use crate::memory::Memory;
use crate::wheel::Wheel;
use clear::Retired;
use codec::Codec;
use field_timers::FieldTimers;
use largest::Largest;
use rescue::Rescue;

pub use charges::transfer;
pub use codec::CompressionStats;
pub use detail::Footprint;
pub(crate) use expiry::Nearest;
pub use field_timers::Due;
pub use lag::LagHistogram;
pub(crate) use moves::{Find, Located};
pub use object::ObjectCell;
pub use prefetch::Probe;
pub use scan::cursor_of;

/// The size of the value in a stub (a record whose real value is on the heap): just the heap value's number.
const STUB_BYTES: usize = 4;

/// Options for a [`Store`].
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The slots it owns.
    pub slots: Range<u16>,
    /// Computes a key's slot as routing does. Reclaim needs it because records do not store their slot.
    pub slot_of: fn(&[u8]) -> u16,
}

impl StoreOptions {
    /// A store for these slots.
    pub fn new(slots: Range<u16>, slot_of: fn(&[u8]) -> u16) -> StoreOptions {
        StoreOptions { slots, slot_of }
    }
}

/// A value to store.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    /// Bytes to copy.
    Inline(&'a [u8]),
    /// A refcounted value. Kept as it is, or copied into the record if it is short.
    Large(Bytes),
    /// A collection on the heap, which the store takes over.
    Object(&'a ObjectCell),
}

impl Value<'_> {
    /// Length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes().len()
    }

    /// Whether the value has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The bytes.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        match self {
            Value::Inline(bytes) => bytes,
            Value::Large(bytes) => bytes,
            Value::Object(_) => &[],
        }
    }
}

/// A stored value.
#[derive(Clone, Copy, Debug)]
pub enum Stored<'a> {
    /// Bytes inside a segment. Records can move, so copy the bytes out within the current tick.
    Inline(&'a [u8]),
    /// Refcounted: may be kept as long as needed.
    Large(&'a Bytes),
    /// A collection on the heap.
    Object(&'a dyn Object),
}

impl<'a> Stored<'a> {
    /// The bytes; an object has none.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Stored::Inline(bytes) => bytes,
            Stored::Large(bytes) => bytes,
            Stored::Object(_) => &[],
        }
    }
}

/// A stored item.
#[derive(Clone, Copy, Debug)]
pub struct Item<'a> {
    /// The value.
    pub value: Stored<'a>,
    /// The key and metadata.
    pub record: Record<'a>,
    /// The recent access count, 0 to 3.
    pub frequency: u8,
}

impl Item<'_> {
    /// Whether the item has not expired.
    #[inline]
    pub fn is_alive(&self, now_ms: u64) -> bool {
        !is_past(self.record.expires_at_ms(), now_ms)
    }
}

/// A value and its metadata, to be stored under a key.
#[derive(Clone, Debug)]
pub struct Put<'a> {
    /// The value.
    pub value: Value<'a>,
    /// The metadata.
    pub fields: Fields<'a>,
}

/// A limit on the work of one call.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// Items or index entries to look at.
    pub entries: usize,
}

/// Why the store removed an item by itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// Its TTL ran out.
    Expired,
    /// Memory was short.
    Evicted,
}

/// An expired or evicted item, reported before its memory is freed.
#[derive(Clone, Copy)]
pub struct RemovedItem<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The database.
    pub keyspace: Keyspace,
    /// The slot of the key.
    pub slot: u16,
    /// Why it was removed.
    pub cause: Cause,
    /// Its record, which may be a stub.
    pub record: Record<'a>,
    /// Its value.
    pub value: Stored<'a>,
    /// Whether it was accessed, either recently or before its promotion to the main queue.
    pub was_used: bool,
}

/// One shard's items in memory.
pub struct Store {
    slots: Range<u16>,
    pub(crate) slot_of: fn(&[u8]) -> u16,
    pub(crate) log: Log,
    pub(crate) heap: Heap,
    /// The bytes charged for heap values, by chain.
    heap_bytes: [usize; ChainId::COUNT],
    /// The buckets of all tables.
    lines: Lines,
    /// Indexed by keyspace number, up to the highest number used so far.
    keyspaces: Vec<KeyspaceIndex>,
    pub(crate) wheel: Wheel,
    field_timers: FieldTimers,
    /// Timers set by writes since the last maintenance.
    armed: usize,
    /// The number of timers above which the next purge of stale ones may begin.
    purge_at: usize,
    retired: Vec<Retired>,
    /// Collects flushed items while a snapshot is in progress.
    rescue: Option<Box<Rescue>>,
    lag: LagHistogram,
    largest: Largest,
    periods: idle::Periods,
    /// The segment that is being searched for deferred timers.
    review: Option<Cursor>,
    /// Set once compression has been on.
    codec: Option<Box<Codec>>,
}

impl AsMut<Store> for Store {
    fn as_mut(&mut self) -> &mut Store {
        self
    }
}

impl Store {
    /// An empty store.
    pub fn new(options: StoreOptions) -> Store {
        Store {
            slots: options.slots,
            slot_of: options.slot_of,
            log: Log::new(),
            heap: Heap::default(),
            heap_bytes: [0; ChainId::COUNT],
            lines: Lines::default(),
            keyspaces: Vec::new(),
            wheel: Wheel::default(),
            field_timers: FieldTimers::default(),
            armed: 0,
            purge_at: 0,
            retired: Vec::new(),
            rescue: None,
            lag: LagHistogram::default(),
            largest: Largest::new(),
            review: None,
            periods: idle::Periods::new(),
            codec: None,
        }
    }

    /// Returns the key's item and counts an access.
    #[inline(always)]
    pub fn get(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let (position, old, record) = find_in(self.slot(key.keyspace, key.place)?, &self.lines, &self.log, key)?;
        if is_past(record.expires_at_ms(), now_ms) {
            return None;
        }
        let entry = old.used(self.periods.current);
        if entry != old {
            position.replace(&mut self.lines, entry);
        }
        let value = match record.kind() {
            Kind::Dead | Kind::Inline | Kind::Packed => Stored::Inline(record.value()),
            Kind::Compressed | Kind::CompressedModule => {
                Stored::Inline(self.codec.as_mut()?.expand_for_read(record.bytes())?)
            }
            Kind::Stub | Kind::PackedStub | Kind::Object => stored(&self.heap, record),
        };
        Some(Item { value, record, frequency: entry.frequency() })
    }

    /// Returns the key's item without counting an access.
    pub fn read(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let mut item = self.peek(key, now_ms)?;
        if item.record.is_compressed() {
            item.value = Stored::Inline(self.codec.as_ref()?.expand(item.record.compressed_value())?);
        }
        Some(item)
    }

    /// Like `read`, but a compressed value stays compressed.
    pub fn peek(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let (_, entry, record) = self.find_record(key).filter(|(.., it)| !is_past(it.expires_at_ms(), now_ms))?;
        Some(Item { value: stored(&self.heap, record), record, frequency: entry.frequency() })
    }

    /// The number of items in a keyspace, including expired ones not yet removed.
    #[inline]
    pub fn len(&self, keyspace: Keyspace) -> u64 {
        self.keyspaces.get(usize::from(keyspace.0)).map_or(0, |index| index.len)
    }

    /// Whether no keyspace has an item.
    pub fn is_empty(&self) -> bool {
        self.keyspaces.iter().all(|index| index.len == 0)
    }

    /// The number of items with a TTL in a keyspace.
    #[inline]
    pub fn volatile_len(&self, keyspace: Keyspace) -> u64 {
        self.keyspaces.get(usize::from(keyspace.0)).map_or(0, |index| index.volatile_len)
    }

    /// The sum of the expiry times in a keyspace, in Unix milliseconds.
    pub fn expiry_sum_ms(&self, keyspace: Keyspace) -> u128 {
        self.keyspaces.get(usize::from(keyspace.0)).map_or(0, |index| index.expiry_sum_ms)
    }

    /// The delay between expiry times and removal by the wheel.
    pub fn lag(&self) -> &LagHistogram {
        &self.lag
    }

    /// The number of timers in the wheel, including stale ones.
    #[cfg(test)]
    pub(crate) fn timer_count(&self) -> usize {
        self.wheel.len()
    }

    #[inline]
    fn slot(&self, keyspace: Keyspace, place: KeyPlace) -> Option<&SlotIndex> {
        let slot = usize::from(place.slot.wrapping_sub(self.slots.start));
        self.keyspaces.get(usize::from(keyspace.0))?.slots.get(slot)
    }

    /// The key of a record, with the part of its hash that the store uses.
    fn key_of<'r>(&self, record: Record<'r>) -> Key<'r> {
        let place = KeyPlace { slot: (self.slot_of)(record.key()), hash: u64::from(record.hash_high()) << 32 };
        Key { keyspace: record.keyspace(), place, bytes: record.key() }
    }

    /// Whether a record in the segment with this serial is neither dead nor flushed.
    fn is_live(&self, record: Record<'_>, serial: u64) -> bool {
        !record.header().is_dead() && !self.is_cleared(record.keyspace(), serial)
    }

    /// The entry of this key, expired or not.
    fn find(&self, key: &Key<'_>) -> Option<(Position, Entry)> {
        self.find_record(key).map(|(position, entry, _)| (position, entry))
    }

    /// Like `find`, with the record.
    #[inline(always)]
    fn find_record(&self, key: &Key<'_>) -> Option<(Position, Entry, Record<'_>)> {
        find_in(self.slot(key.keyspace, key.place)?, &self.lines, &self.log, key)
    }

    fn item(&self, entry: Entry) -> Option<Item<'_>> {
        let record = self.log.record(entry.location())?;
        let value = stored(&self.heap, record);
        Some(Item { value, record, frequency: entry.frequency() })
    }

    /// The number of a stub's heap value.
    fn heap_number(record: Record<'_>) -> u32 {
        let number = record.value().first_chunk().expect("a stub holds four bytes");
        u32::from_le_bytes(*number)
    }

    fn add_heap(&mut self, memory: &mut Memory, chain: ChainId, bytes: usize) {
        self.heap_bytes[chain.index()] += bytes;
        memory.add_heap(chain, bytes);
    }

    fn remove_heap(&mut self, memory: &mut Memory, chain: ChainId, bytes: usize) {
        self.heap_bytes[chain.index()] -= bytes;
        memory.remove_heap(chain, bytes);
    }

    fn volatile_total(&self) -> u64 {
        self.keyspaces.iter().map(|index| index.volatile_len).sum()
    }

    /// The bytes charged for a record's heap value, or 0 if it has none.
    fn heap_charge(&self, location: Location) -> usize {
        match self.log.record(location) {
            Some(record) if record.kind().is_stub() => self.heap.get(Self::heap_number(record)).charge(),
            Some(_) | None => 0,
        }
    }
}

#[inline(always)]
fn find_in<'a>(slot: &SlotIndex, lines: &Lines, log: &'a Log, key: &Key<'_>) -> Option<(Position, Entry, Record<'a>)> {
    let table = slot.table(key.place.hash_high());
    // Without the loops of a full search, everything stays in registers.
    if let Some((position, entry)) = table.first_candidate(lines, key.place.hash_high())
        && let Some(record) = log.record(entry.location())
        && is_same_key(record.key(), key.bytes)
    {
        return Some((position, entry, record));
    }
    let position = search(table, lines, log, key)?;
    let entry = position.entry(lines);
    Some((position, entry, log.record(entry.location())?))
}

#[cold]
#[inline(never)]
fn search(table: &Table, lines: &Lines, log: &Log, key: &Key<'_>) -> Option<Position> {
    table.find(lines, key.place.hash_high(), |entry| {
        log.record(entry.location()).is_some_and(|it| it.key() == key.bytes)
    })
}

/// Compares keys eight bytes at a time. A call of `memcmp` would make the search save all its registers.
#[inline(always)]
fn is_same_key(a: &[u8], b: &[u8]) -> bool {
    let (words, others) = (a.as_chunks::<8>().0, b.as_chunks::<8>().0);
    a.len() == b.len()
        && match a.last_chunk::<8>() {
            Some(last) => b.last_chunk() == Some(last) && words.iter().zip(others).all(|(a, b)| a == b),
            None => a.iter().zip(b).all(|(a, b)| a == b),
        }
}

#[inline]
fn stored<'a>(heap: &'a Heap, record: Record<'a>) -> Stored<'a> {
    if !record.kind().is_stub() {
        return Stored::Inline(record.value());
    }
    match heap.get(Store::heap_number(record)) {
        HeapValue::Bytes(value) => Stored::Large(value),
        HeapValue::Object(object) => Stored::Object(&**object),
    }
}

/// Whether an expiry time has been reached.
#[inline]
fn is_past(expires_at_ms: Option<u64>, now_ms: u64) -> bool {
    expires_at_ms.is_some_and(|expiry| expiry <= now_ms)
}
