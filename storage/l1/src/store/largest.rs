//! The largest items of a store, noted as they are written, so that listing them needs no scan.
//!
//! Invariants
//! - A write of a small value costs one comparison, and no write allocates: an entry has a key's hash, not its name.
//! - Entries may be out of date. Reading the list looks each one up, so it shows only live items at their current size.
//!
//! Absent on purpose: completeness. An item that was displaced from the list returns only when it is written again.

use item::{Key, KeyPlace, Keyspace};

use super::{Store, Stored, stored};

/// Smaller values are not listed. An object is noted again whenever it has grown by this much.
pub(super) const LARGE_BYTES_MIN: usize = 1024;
/// Entries per store.
const ENTRIES: usize = 32;

#[derive(Clone, Copy)]
struct Entry {
    /// 0 in a free entry.
    bytes: usize,
    hash: u64,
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
        let free = Entry { bytes: 0, hash: 0, slot: 0, keyspace: Keyspace(0) };
        Largest { floor_bytes: LARGE_BYTES_MIN, entries: Box::new([free; ENTRIES]) }
    }

    /// Notes that the value of `key` is about to have this size.
    #[inline]
    pub fn note(&mut self, key: &Key<'_>, bytes: usize) {
        if bytes >= self.floor_bytes {
            self.insert(Entry { bytes, hash: key.place.hash, slot: key.place.slot, keyspace: key.keyspace });
        }
    }

    #[cold]
    fn insert(&mut self, new: Entry) {
        let rank = |old: &Entry| ((old.hash, old.keyspace) != (new.hash, new.keyspace), old.bytes);
        *self.entries.iter_mut().min_by_key(|old| rank(old)).expect("there are entries") = new;
        self.update_floor();
    }

    fn update_floor(&mut self) {
        self.floor_bytes = self.entries.iter().map(|entry| entry.bytes + 1).min().unwrap_or(0).max(LARGE_BYTES_MIN);
    }
}

impl Store {
    /// The keys of up to 32 of the largest items, unordered. They may have expired.
    pub fn largest(&self) -> impl Iterator<Item = Key<'_>> {
        self.largest.entries.iter().filter_map(|entry| Some(self.resolve(entry)?.0))
    }

    /// Frees the entries of items that are gone or have shrunk, which lets smaller ones enter the list.
    pub fn refresh_largest(&mut self) {
        for at in 0..ENTRIES {
            self.largest.entries[at].bytes = self.resolve(&self.largest.entries[at]).map_or(0, |(_, bytes)| bytes);
        }
        self.largest.update_floor();
    }

    /// The key of an entry and the size of its value, if it is still large.
    fn resolve(&self, entry: &Entry) -> Option<(Key<'_>, usize)> {
        if entry.bytes == 0 {
            return None;
        }
        let place = KeyPlace { slot: entry.slot, hash: entry.hash };
        let table = self.slot(entry.keyspace, place)?.table(place.hash_high());
        let position = table.find(&self.lines, place.hash_high(), |found| {
            self.log.record(found.location()).is_some_and(|record| record.hash_high() == place.hash_high())
        })?;
        let location = table.entry(&self.lines, position).location();
        let record = self.log.record(location)?;
        let bytes = match stored(&self.heap, record) {
            Stored::Object(object) => object.held_bytes(),
            value @ (Stored::Inline(_) | Stored::Large(_)) => value.bytes().len(),
        };
        (bytes >= LARGE_BYTES_MIN).then_some((Key { keyspace: entry.keyspace, place, bytes: record.key() }, bytes))
    }
}
