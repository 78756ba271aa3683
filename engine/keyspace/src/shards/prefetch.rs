//! The stages of prefetching a key's item into the CPU cache. Each needs what the one before it has loaded.

use item::{KeyPlace, Keyspace};

use super::Shards;

impl Shards {
    /// Prefetches the key's index bucket in memory and in the SSD tier.
    #[inline]
    pub fn prefetch_bucket(&self, keyspace: Keyspace, place: KeyPlace) {
        self.shard(place.slot).store().prefetch_bucket(keyspace, place);
        if !self.observers.tiers.is_empty() {
            self.prefetch_ssd_index(keyspace, place);
        }
    }

    /// Prefetches the descriptor of the slot's index table.
    #[inline]
    pub fn prefetch_slot(&self, keyspace: Keyspace, place: KeyPlace) {
        self.shard(place.slot).store().prefetch_slot(keyspace, place);
    }

    /// Prefetches the key's record. Its index bucket should already be cached.
    #[inline]
    pub fn prefetch_record(&self, keyspace: Keyspace, place: KeyPlace) {
        self.shard(place.slot).store().prefetch_record(keyspace, place);
    }

    /// Prefetches the key's heap entry and returns its number, if it has one. Its record should already be cached.
    #[inline]
    pub fn prefetch_heap_entry(&self, keyspace: Keyspace, place: KeyPlace) -> Option<u32> {
        self.shard(place.slot).store().prefetch_heap_entry(keyspace, place)
    }

    /// Prefetches the object with a number from `prefetch_heap_entry`.
    #[inline]
    pub fn prefetch_object(&self, place: KeyPlace, number: u32) {
        self.shard(place.slot).store().prefetch_object(number);
    }

    /// Prefetches the buckets and then the records of one command's keys, whose slots were prefetched earlier.
    #[inline]
    pub fn prefetch_all(&self, keyspace: Keyspace, places: &[KeyPlace]) {
        places.iter().for_each(|place| self.prefetch_bucket(keyspace, *place));
        places.iter().for_each(|place| self.prefetch_record(keyspace, *place));
    }
}
