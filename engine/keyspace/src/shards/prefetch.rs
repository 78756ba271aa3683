//! The stages of prefetching a key's item into the CPU cache. Each needs what the one before it has loaded.

use item::{KeyPlace, Keyspace};
use l1::Probe;

use super::Shards;

/// The keys that pass each stage together.
const GROUP_KEYS: usize = 64;

impl Shards {
    /// Prefetches the slot entries, then the index buckets, and then the records of requests' keys.
    #[inline(never)]
    pub fn prefetch_items<T>(&self, requests: &[T], key_of: impl Fn(&T) -> Option<(Keyspace, KeyPlace)>) {
        for group in requests.chunks(GROUP_KEYS) {
            let mut probes = [None; GROUP_KEYS];
            let probes = &mut probes[..group.len()];
            for (probe, request) in probes.iter_mut().zip(group) {
                *probe = key_of(request)
                    .and_then(|(keyspace, place)| self.shard(place.slot).store().prefetch_slot(keyspace, place));
            }
            if !self.observers.tiers.is_empty() {
                group.iter().filter_map(&key_of).for_each(|(keyspace, place)| self.prefetch_ssd_index(keyspace, place));
            }
            probes.iter_mut().flatten().for_each(Probe::prefetch_bucket);
            for (probe, request) in probes.iter().zip(group) {
                if probe.as_ref().is_some_and(|probe| !probe.prefetch_record())
                    && let Some((keyspace, place)) = key_of(request)
                {
                    self.memory.prefetch_ghost(keyspace, place);
                }
            }
        }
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

    /// Like `prefetch_items`, for the keys of one command.
    pub fn prefetch_all(&self, keyspace: Keyspace, places: &[KeyPlace]) {
        self.prefetch_items(places, |place| Some((keyspace, *place)));
    }
}
