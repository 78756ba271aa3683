//! The stages of a batched lookup. Each prefetches what the next one reads.

use item::{KeyPlace, Keyspace};

use super::Store;
use crate::index::{Bucket, Entry, SlotIndex, tag_of};

/// A lookup that is being prefetched.
#[derive(Clone, Copy)]
pub struct Probe<'a> {
    store: &'a Store,
    slot: &'a SlotIndex,
    hash_high: u32,
    bucket: Option<&'a Bucket>,
}

impl Probe<'_> {
    /// Second stage: prefetches the key's home bucket.
    #[inline(always)]
    pub fn prefetch_bucket(&mut self) {
        self.bucket = self.slot.table(self.hash_high).home_bucket(&self.store.lines, self.hash_high);
        self.bucket.into_iter().for_each(crate::raw::prefetch_value);
    }

    /// Third stage: prefetches the record of the first index entry whose one-byte hash tag matches, if there is one.
    /// It belongs to another key in only one lookup of forty.
    #[inline(always)]
    pub fn prefetch_record(&self) -> bool {
        let Some(bucket) = self.bucket else { return false };
        let Some(lane) = bucket.matching(tag_of(self.hash_high)).next() else {
            return bucket.was_passed() && self.prefetch_displaced_record();
        };
        self.store.log.prefetch(Entry::from_bits(bucket.entry(lane)).location());
        true
    }

    #[inline(never)]
    fn prefetch_displaced_record(&self) -> bool {
        let entry = self.slot.table(self.hash_high).find_map(&self.store.lines, self.hash_high, |_, entry| Some(entry));
        entry.inspect(|entry| self.store.log.prefetch(entry.location())).is_some()
    }
}

impl Store {
    /// First stage of a batched lookup: prefetches the descriptor of the slot's table.
    #[inline(always)]
    pub fn prefetch_slot(&self, keyspace: Keyspace, place: KeyPlace) -> Option<Probe<'_>> {
        let slot = self.slot(keyspace, place)?;
        crate::raw::prefetch_value(slot);
        Some(Probe { store: self, slot, hash_high: place.hash_high(), bucket: None })
    }

    /// Fourth stage, for values that may be on the heap: prefetches the heap entry and returns its number.
    #[inline]
    pub fn prefetch_heap_entry(&self, keyspace: Keyspace, place: KeyPlace) -> Option<u32> {
        let slot = self.slot(keyspace, place)?;
        let mut record = None;
        slot.table(place.hash_high()).find(&self.lines, place.hash_high(), |entry| {
            record = self.log.record(entry.location());
            true
        });
        let number = Self::heap_number(record.filter(|record| record.kind().is_stub())?);
        self.heap.prefetch(number);
        Some(number)
    }

    /// Last stage: prefetches the heap value with this number if it is an object.
    #[inline]
    pub fn prefetch_object(&self, number: u32) {
        if let Some(object) = self.heap.get(number).as_object() {
            crate::raw::prefetch_value(object);
        }
    }
}
