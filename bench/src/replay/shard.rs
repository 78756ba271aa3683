//! Replays a trace directly against the store, to measure its eviction policy.
//!
//! Reference simulators count only item sizes. The memory limit is therefore set so that the eviction threshold, minus
//! index, ghost table, headers and rounding, equals the requested cache size exactly.

use std::collections::HashMap;

use bytes::Bytes;
use item::{Fields, Key, KeyPlace, Keyspace};
use l1::{Budget, Memory, MemoryOptions, Policy, Put, RemovedItem, Store, StoreOptions, Tuning, Value};

use super::trace::{Access, Request};
use super::{Hits, Unit};

const SLOTS: u16 = 16;
/// When sizes count objects, every item is a record of this many bytes.
const RECORD_BYTES: usize = 256;
/// The bytes of a record that precede its key.
const RECORD_HEAD_BYTES: usize = 8;
/// Raises the limit, of which a share is the room for open segments. Without it, a small cache would refuse items.
const BALLAST_BYTES: u64 = 8 << 20;
const SEEDS: [u64; 2] = [0, 1];
const MS_PER_S: u64 = 1000;

/// A cache of one size under one policy.
pub struct Shard {
    memory: Memory,
    store: Store,
    unit: Unit,
    size: u64,
    /// Sizes of the items held, by number, and their sum.
    held: HashMap<u64, u64>,
    held_bytes: u64,
    now_ms: u64,
    /// An item with a TTL has been stored.
    is_volatile: bool,
    /// The requests so far.
    pub counts: Hits,
}

/// The length of the number that identifies a key.
const NUMBER_BYTES: usize = size_of::<u64>();

/// Hashes only the leading number; the rest of the key is long padding.
fn hash_of(key: &[u8], seed: u64) -> u64 {
    keyspace::Routing::with_seed(seed).place(&key[..NUMBER_BYTES]).hash
}

fn slot_of(key: &[u8]) -> u16 {
    hash_of(key, SEEDS[1]) as u16 % SLOTS
}

impl Shard {
    /// A cache of `size` items or bytes.
    pub fn new(policy: Policy, unit: Unit, size: u64) -> Shard {
        let segment_bytes = match unit {
            Unit::Objects => RECORD_BYTES * 4,
            Unit::Bytes => 4096,
        };
        let options = MemoryOptions {
            limit_bytes: 2 * BALLAST_BYTES,
            policy,
            segment_bytes: Some(segment_bytes),
            value_divisor: 1,
            ..MemoryOptions::default()
        };
        let mut memory = Memory::new(options).expect("address space is available");
        memory.charge(BALLAST_BYTES);
        let store = Store::new(StoreOptions::new(0..SLOTS, slot_of));
        let mut shard = Shard {
            memory,
            store,
            unit,
            size,
            held: HashMap::new(),
            held_bytes: 0,
            now_ms: 1,
            is_volatile: false,
            counts: Hits::default(),
        };
        shard.set_limit();
        shard
    }

    /// One request of a trace; a read that misses stores its item at once.
    pub fn request(&mut self, request: &Request) {
        self.pass_to(request.time_s * MS_PER_S + 1);
        let mut buffer = [0; RECORD_BYTES];
        buffer[..NUMBER_BYTES].copy_from_slice(&request.key.to_le_bytes());
        let key_bytes = match self.unit {
            Unit::Objects => RECORD_BYTES - RECORD_HEAD_BYTES,
            Unit::Bytes => NUMBER_BYTES,
        };
        let bytes = &buffer[..key_bytes];
        let place = KeyPlace { slot: slot_of(bytes), hash: hash_of(bytes, SEEDS[0]) };
        let key = Key { keyspace: Keyspace(0), place, bytes };
        match request.access {
            Access::Read => {
                let is_hit = self.store.get(&key, self.now_ms).is_some();
                self.counts.count(request, is_hit);
                if !is_hit {
                    self.put(&key, request);
                }
            }
            Access::Write => self.put(&key, request),
            Access::Delete => {
                self.store.remove(&mut self.memory, &key);
                self.forget(request.key);
            }
        }
    }

    /// True if it holds the item with this number.
    pub fn holds(&self, number: u64) -> bool {
        self.held.contains_key(&number)
    }

    /// Sets the parameters of S3-FIFO.
    pub fn set_tuning(&mut self, tuning: Tuning) {
        self.memory.set_tuning(tuning);
    }

    fn put(&mut self, key: &Key<'_>, request: &Request) {
        let (value, cost) = match self.unit {
            Unit::Objects => (Value::Inline(&[]), RECORD_BYTES as u64),
            Unit::Bytes => (Value::Large(Bytes::from(vec![0; request.size as usize])), u64::from(request.size)),
        };
        self.memory.pin(key);
        let expires_at_ms = (request.ttl_s > 0).then(|| self.now_ms + u64::from(request.ttl_s) * MS_PER_S);
        self.is_volatile |= expires_at_ms.is_some();
        let put = Put { value, fields: Fields::until(expires_at_ms) };
        // An item larger than the whole cache is not stored, and the key's old value is removed.
        if self.store.put(&mut self.memory, key, &put).is_err() {
            self.counts.refused += 1;
            self.store.remove(&mut self.memory, key);
            return self.forget(request.key);
        }
        self.held_bytes += cost;
        self.held_bytes -= self.held.insert(request.key, cost).unwrap_or(0);
        self.make_room(cost);
        self.set_limit();
    }

    fn forget(&mut self, number: u64) {
        self.held_bytes -= self.held.remove(&number).unwrap_or(0);
    }

    /// Advances the clock and removes expired items.
    fn pass_to(&mut self, now_ms: u64) {
        if now_ms <= self.now_ms {
            return;
        }
        self.now_ms = now_ms;
        if !self.is_volatile {
            return;
        }
        let Shard { memory, store, held, held_bytes, .. } = self;
        memory.maintain(now_ms);
        while store.maintain(memory, now_ms, Budget { entries: 1024 }, |departure| {
            let number = departure.key.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
            *held_bytes -= number.and_then(|number| held.remove(&number)).unwrap_or(0);
        }) {}
    }

    /// Evicts after a write of `cost` bytes, or follows a lower limit if that is 0. Eviction works in bounded steps,
    /// so it is repeated.
    fn make_room(&mut self, cost: u64) {
        for _ in 0..1000 {
            let before = self.held.len();
            let (held, held_bytes) = (&mut self.held, &mut self.held_bytes);
            let store = std::slice::from_mut(&mut self.store);
            let on_removed = |_, departure: RemovedItem<'_>| {
                let number = departure.key.first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
                *held_bytes -= number.and_then(|number| held.remove(&number)).unwrap_or(0);
            };
            match cost {
                0 => l1::maintain_room(&mut self.memory, store, on_removed),
                _ => l1::make_room(&mut self.memory, store, cost as usize, on_removed),
            }
            if self.held.len() == before {
                return;
            }
        }
    }

    fn set_limit(&mut self) {
        let usage = self.memory.usage();
        let wanted = match self.unit {
            Unit::Objects => self.size * RECORD_BYTES as u64,
            Unit::Bytes => self.size,
        };
        // The eviction threshold is not proportional to the memory limit, so approach the right limit in a few steps.
        let target = wanted + usage.charged_bytes - self.held_bytes.min(usage.charged_bytes);
        if target == usage.threshold_bytes {
            return;
        }
        self.set_limit_at_once(target + target / 9);
        for _ in 0..4 {
            let threshold = self.memory.usage().threshold_bytes;
            self.set_limit_at_once((self.memory.limit() + target).saturating_sub(threshold).max(target));
        }
    }

    /// Sets a limit that covers the current contents, without the usual gradual adjustment.
    fn set_limit_at_once(&mut self, bytes: u64) {
        self.memory.set_limit(bytes);
        while self.memory.is_lowering() {
            self.make_room(0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OBJECTS: usize = 100_000;
    const REQUESTS: usize = 2_000_000;
    const SEED: u64 = 20_240_229;

    fn read(key: u64) -> Request {
        Request { time_s: 0, key, size: 1, access: Access::Read, ttl_s: 0, count: 1 }
    }

    /// The sequence that the reference was computed with: SplitMix64, inverse of the cumulative weights `rank^-alpha`.
    fn sequence(alpha: f64) -> impl Iterator<Item = u64> {
        let mut sum = 0.0;
        let cumulative: Vec<f64> = (1..=OBJECTS)
            .map(|rank| {
                sum += (rank as f64).powf(-alpha);
                sum
            })
            .collect();
        let mut state = SEED;
        (0..REQUESTS).map(move |_| {
            state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
            let mut mixed = state;
            mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
            mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
            mixed ^= mixed >> 31;
            let uniform = (mixed >> 11) as f64 * (-53f64).exp2() * sum;
            let rank = cumulative.partition_point(|weight| *weight <= uniform).min(OBJECTS - 1) + 1;
            rank as u64
        })
    }

    /// Checks each size against libCacheSim's hit ratio and our golden one, in percent.
    fn check(alpha: f64, sizes: [(u64, f64, f64); 3]) {
        let mut shards = sizes.map(|(objects, ..)| Shard::new(Policy::AllkeysS3fifo, Unit::Objects, objects));
        sequence(alpha).for_each(|key| shards.iter_mut().for_each(|shard| shard.request(&read(key))));
        for (shard, (objects, reference, golden)) in shards.iter().zip(sizes) {
            let ratio = shard.counts.hits as f64 * 100.0 / shard.counts.reads as f64;
            println!("zipf {alpha}, {objects} objects: {ratio:.3} %, reference {reference:.3} %");
            assert!((ratio - reference).abs() < 0.5, "{ratio} is far from the reference {reference}");
            assert!((ratio - golden).abs() < 0.01, "{ratio} is not the golden figure {golden}");
        }
    }

    #[test]
    fn sequence_is_the_one_of_the_reference() {
        for (alpha, first) in [(0.8, [72, 8286, 714, 1345]), (0.99, [4, 656, 28, 56]), (1.2, [1, 22, 3, 4])] {
            assert!(sequence(alpha).take(4).eq(first));
        }
    }

    #[test]
    #[ignore = "slow"]
    fn zipf_08_hits_as_the_reference() {
        check(0.8, [(4_987, 46.8391, 46.846), (9_974, 55.0431, 55.047), (19_948, 64.5659, 64.577)]);
    }

    #[test]
    #[ignore = "slow"]
    fn zipf_099_hits_as_the_reference() {
        check(0.99, [(4_737, 71.1783, 71.181), (9_475, 76.8133, 76.813), (18_950, 82.4902, 82.496)]);
    }

    #[test]
    #[ignore = "slow"]
    fn zipf_12_hits_as_the_reference() {
        check(1.2, [(3_211, 89.2278, 89.227), (6_423, 91.6959, 91.695), (12_846, 93.7483, 93.746)]);
    }

    #[test]
    fn a_small_cache_holds_its_size() {
        let mut shard = Shard::new(Policy::AllkeysS3fifo, Unit::Objects, 30);
        (0..1000).for_each(|key| shard.request(&read(key)));
        assert_eq!((shard.held.len(), shard.counts.refused), (30, 0));
    }

    #[test]
    fn ttls_writes_and_deletes_are_applied() {
        let mut shard = Shard::new(Policy::AllkeysS3fifo, Unit::Bytes, 1 << 20);
        let at = |time_s, access, ttl_s| Request { time_s, access, ttl_s, size: 100, ..read(1) };
        shard.request(&at(0, Access::Write, 10));
        shard.request(&at(9, Access::Read, 0));
        assert_eq!((shard.counts.hits, shard.held.len()), (1, 1));
        shard.request(&at(11, Access::Read, 0));
        assert_eq!((shard.counts.hits, shard.counts.reads), (1, 2));
        shard.request(&at(12, Access::Delete, 0));
        assert_eq!((shard.held.len(), shard.held_bytes), (0, 0));
        shard.request(&Request { count: 5, ..at(12, Access::Read, 0) });
        assert_eq!((shard.counts.hits, shard.counts.reads, shard.counts.hit_bytes), (5, 7, 500));
        let huge = Request { key: 2, size: 2 << 20, ..read(2) };
        shard.request(&huge);
        assert_eq!(shard.held.len(), 1, "it is larger than the cache, and the other one stays");
    }
}
