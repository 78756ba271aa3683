//! The local cache.
//!
//! Invariants
//! - A value is stored only if its key was not invalidated since before it was requested.
//! - A value is served only under a proof that was valid when the value was found. A later proof may have come after
//!   the value's invalidation.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quick_cache::sync::Cache;
use quick_cache::{OptionsBuilder, Weighter};

use crate::proof::{Proof, now_ns};

/// An estimate of an entry's memory besides its key and value.
const OVERHEAD_BYTES: u64 = 200;
/// The expected size of an entry.
const TYPICAL_BYTES: u64 = 1024;
/// An entry must fit into one shard, so their number does not grow with the CPUs.
const SHARD_COUNT: usize = 16;

/// A value, or the absence of one.
#[derive(Debug)]
pub struct Entry {
    pub value: Option<Bytes>,
    pub expires_ns: u64,
    /// How stale it may be.
    pub bound_ns: u64,
    pub proof: Arc<Proof>,
    /// That of the proof, from before the request was sent.
    pub generation: u64,
}

#[derive(Clone)]
struct BySize;

impl Weighter<Box<[u8]>, Arc<Entry>> for BySize {
    fn weight(&self, key: &Box<[u8]>, entry: &Arc<Entry>) -> u64 {
        OVERHEAD_BYTES + (key.len() + entry.value.as_ref().map_or(0, Bytes::len)) as u64
    }
}

/// The keys that are being requested.
#[derive(Default)]
struct Fills {
    /// For each key, an ID that ends with its invalidation, and the number of requests.
    keys: HashMap<Box<[u8]>, (u64, usize)>,
    last_id: u64,
}

pub struct Store {
    entries: Cache<Box<[u8]>, Arc<Entry>, BySize>,
    /// Its lock is also held while `entries` is changed.
    fills: Mutex<Fills>,
    /// Counts the extensions of all proofs.
    extensions: AtomicU64,
}

/// The right to store the reply to a request.
pub struct Fill<'f> {
    store: &'f Store,
    pub key: &'f [u8],
    id: u64,
}

impl Store {
    pub fn new(bytes_max: u64) -> Store {
        let count = (bytes_max / TYPICAL_BYTES).clamp(1, 1 << 20) as usize;
        let mut options = OptionsBuilder::new();
        let options = options.shards(SHARD_COUNT).estimated_items_capacity(count).weight_capacity(bytes_max).build();
        let options = options.expect("both capacities are set");
        let entries = Cache::with_options(options, BySize, Default::default(), Default::default());
        Store { entries, fills: Mutex::default(), extensions: AtomicU64::new(0) }
    }

    /// The key's entry, if it may be served.
    #[inline]
    pub fn get(&self, key: &[u8]) -> Option<Arc<Entry>> {
        loop {
            let extensions = self.extensions.load(Ordering::Acquire);
            let (entry, now_ns) = (self.entries.get(key)?, now_ns());
            if now_ns >= entry.expires_ns || !entry.proof.covers(entry.generation, entry.bound_ns, now_ns) {
                return None;
            }
            if self.extensions.load(Ordering::Acquire) == extensions {
                return Some(entry);
            }
        }
    }

    /// Extends a proof. Call it after the invalidations that preceded the reply to PINION SYNC.
    pub fn extend(&self, proof: &Proof, synced_ns: u64) {
        self.extensions.fetch_add(1, Ordering::AcqRel);
        proof.extend(synced_ns);
    }

    /// Call it before requesting a key.
    pub fn begin_fill<'f>(&'f self, key: &'f [u8]) -> Fill<'f> {
        let Fills { keys, last_id } = &mut *self.fills();
        *last_id += 1;
        let (id, count) = keys.entry(key.into()).or_insert((*last_id, 0));
        *count += 1;
        Fill { store: self, key, id: *id }
    }

    pub fn invalidate(&self, key: &[u8]) {
        let mut fills = self.fills();
        fills.keys.remove(key);
        self.entries.remove(key);
    }

    pub fn clear(&self) {
        let mut fills = self.fills();
        fills.keys.clear();
        self.entries.clear();
    }

    pub fn used_bytes(&self) -> u64 {
        self.entries.weight()
    }

    fn fills(&self) -> MutexGuard<'_, Fills> {
        self.fills.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Fill<'_> {
    /// Stores the entry, unless the key was invalidated or another request has stored it.
    pub fn complete(self, entry: Entry) {
        let mut fills = self.store.fills();
        if fills.keys.get(self.key).is_some_and(|(id, _)| *id == self.id) {
            fills.keys.remove(self.key);
            self.store.entries.insert(self.key.into(), Arc::new(entry));
        }
    }
}

impl Drop for Fill<'_> {
    fn drop(&mut self) {
        let mut fills = self.store.fills();
        match fills.keys.get_mut(self.key).filter(|(id, _)| *id == self.id) {
            Some((_, 1)) => _ = fills.keys.remove(self.key),
            Some((_, count)) => *count -= 1,
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(proof: &Arc<Proof>, value: &'static str) -> Entry {
        let generation = proof.generation();
        Entry { value: Some(value.into()), expires_ns: u64::MAX, bound_ns: 1, proof: proof.clone(), generation }
    }

    fn proven_store(bytes_max: u64) -> (Store, Arc<Proof>) {
        let (store, proof) = (Store::new(bytes_max), Arc::new(Proof::new(1)));
        store.extend(&proof, u64::MAX);
        (store, proof)
    }

    #[test]
    fn a_reply_does_not_overwrite_its_invalidation() {
        let invalidations: [fn(&Store, &Proof); 3] =
            [|store, _| store.invalidate(b"k"), |store, _| store.clear(), |_, proof| proof.invalidate_all()];
        for invalidate in invalidations {
            let (store, proof) = proven_store(1 << 20);
            let (early, old) = (store.begin_fill(b"k"), entry(&proof, "old"));
            invalidate(&store, &proof);
            let _late = store.begin_fill(b"k");
            early.complete(old);
            assert!(store.get(b"k").is_none());
            store.begin_fill(b"k").complete(entry(&proof, "new"));
            assert_eq!(store.get(b"k").unwrap().value, Some("new".into()));
        }
    }

    #[test]
    fn a_value_needs_a_proof_and_must_not_have_expired() {
        let (store, proof) = (Store::new(1 << 20), Arc::new(Proof::new(1)));
        store.begin_fill(b"k").complete(entry(&proof, "v"));
        store.begin_fill(b"expired").complete(Entry { expires_ns: now_ns(), ..entry(&proof, "v") });
        store.extend(&proof, now_ns());
        assert!(store.get(b"k").is_none());
        store.extend(&proof, u64::MAX);
        assert!(store.get(b"k").is_some() && store.get(b"expired").is_none());
    }

    #[test]
    fn a_value_of_a_twentieth_of_the_size_is_cached() {
        let (store, proof) = proven_store(20 << 20);
        store.begin_fill(b"k").complete(Entry { value: Some(vec![0; 1 << 20].into()), ..entry(&proof, "") });
        assert!(store.get(b"k").is_some());
    }

    #[test]
    fn memory_is_bounded_and_abandoned_requests_leave_nothing() {
        let (store, proof) = proven_store(100_000);
        for number in 0..10_000_u32 {
            let key = number.to_be_bytes();
            drop([store.begin_fill(&key[1..]), store.begin_fill(&key[1..])]);
            store.begin_fill(&key).complete(entry(&proof, "v"));
        }
        assert!((50_000..=100_000).contains(&store.used_bytes()) && store.fills().keys.is_empty());
    }
}
