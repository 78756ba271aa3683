//! The largest items of a store, noted as they are written, so that listing them needs no scan.
//!
//! Invariants
//! - A write of a small value costs one comparison, and no write allocates: an entry has a key's hash, not its name.
//! - Entries may be out of date. Reading the list looks each one up, so it shows only live items at their current size.
//!
//! Absent on purpose: completeness. An item that was displaced from the list returns only when it is written again.

use item::{Key, KeyPlace, Keyspace, Record};

use super::{Store, Stored, stored};

/// Smaller values are not listed. An object is noted again whenever it has grown by this much.
pub(super) const LARGE_BYTES_MIN: usize = 1024;
/// Entries per store.
const ENTRIES: usize = 32;
/// How many items, in how many slots, are considered for an entry that has become free.
const NEIGHBOURS: usize = 2;
const NEIGHBOUR_SLOTS: usize = 16;

#[derive(Clone, Copy)]
struct Entry {
    /// 0 in a free entry.
    bytes: usize,
    hash_high: u32,
    slot: u16,
    keyspace: Keyspace,
}

pub(super) struct Largest {
    /// The size from which an item enters the list.
    floor_bytes: usize,
    entries: Box<[Entry; ENTRIES]>,
}

impl Largest {
    pub fn new() -> Largest {
        let free = Entry { bytes: 0, hash_high: 0, slot: 0, keyspace: Keyspace(0) };
        Largest { floor_bytes: LARGE_BYTES_MIN, entries: Box::new([free; ENTRIES]) }
    }

    /// Notes that the value of `key` is about to have this size.
    #[inline]
    pub fn note(&mut self, key: &Key<'_>, bytes: usize) {
        if bytes >= self.floor_bytes {
            self.insert(Entry {
                bytes,
                hash_high: key.place.hash_high(),
                slot: key.place.slot,
                keyspace: key.keyspace,
            });
        }
    }

    #[cold]
    fn insert(&mut self, new: Entry) {
        let identity = |entry: &Entry| (entry.hash_high, entry.slot, entry.keyspace);
        let rank = |old: &Entry| (identity(old) != identity(&new), old.bytes);
        *self.entries.iter_mut().min_by_key(|old| rank(old)).expect("there are entries") = new;
        self.update_floor();
    }

    fn update_floor(&mut self) {
        self.floor_bytes = self.entries.iter().map(|entry| entry.bytes + 1).min().unwrap_or(0).max(LARGE_BYTES_MIN);
    }
}

impl Store {
    /// The keyspaces and names of up to 32 of the largest items, unordered. They may have expired.
    pub fn largest(&self) -> impl Iterator<Item = (Keyspace, &[u8])> {
        self.largest.entries.iter().filter_map(|entry| Some((entry.keyspace, self.resolve(entry)?.key())))
    }

    /// Updates the sizes in the list. An item that is gone is replaced by one from the slots after its own, so the list
    /// does not run empty when a full cache evicts what was written last.
    pub fn refresh_largest(&mut self) {
        let before = *self.largest.entries;
        let sizes = before.map(|entry| self.resolve(&entry).map_or(0, |record| self.value_bytes(record)));
        for (entry, bytes) in self.largest.entries.iter_mut().zip(sizes) {
            entry.bytes = if bytes >= LARGE_BYTES_MIN { bytes } else { 0 };
        }
        self.largest.update_floor();
        for (gone, _) in before.iter().zip(sizes).filter(|(entry, bytes)| entry.bytes > 0 && *bytes == 0) {
            if let Some(other) = self.neighbour(gone).filter(|other| other.bytes >= self.largest.floor_bytes) {
                self.largest.insert(other);
            }
        }
    }

    /// The largest of a few items in the slot of `gone` and in those after it.
    fn neighbour(&self, gone: &Entry) -> Option<Entry> {
        let slots = (gone.slot..self.slots.end).take(NEIGHBOUR_SLOTS);
        let indexes = slots.filter_map(|slot| Some((slot, self.slot(gone.keyspace, KeyPlace { slot, hash: 0 })?)));
        let items = indexes.flat_map(|(slot, index)| index.entries(&self.lines).map(move |(_, entry)| (slot, entry)));
        let described = items.take(NEIGHBOURS).filter_map(|(slot, entry)| {
            let record = self.log.record(entry.location())?;
            Some(Entry { bytes: self.value_bytes(record), hash_high: record.hash_high(), slot, ..*gone })
        });
        described.max_by_key(|entry| entry.bytes)
    }

    fn resolve(&self, entry: &Entry) -> Option<Record<'_>> {
        let Entry { bytes: 1.., hash_high, slot, keyspace } = *entry else { return None };
        let table = self.slot(keyspace, KeyPlace { slot, hash: 0 })?.table(hash_high);
        let position = table.find(&self.lines, hash_high, |found| {
            self.log.record(found.location()).is_some_and(|record| record.hash_high() == hash_high)
        })?;
        self.log.record(position.entry(&self.lines).location())
    }

    fn value_bytes(&self, record: Record<'_>) -> usize {
        match stored(&self.heap, record) {
            Stored::Object(object) => object.held_bytes(),
            value @ (Stored::Inline(_) | Stored::Large(_)) => value.bytes().len(),
        }
    }
}
