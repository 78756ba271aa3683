//! The test rig: stores over one or two memories, an oracle and a clock.

use std::collections::BTreeMap;

use bytes::Bytes;
use item::{Fields, Key, KeyPlace, Keyspace};

use super::audit::audit;
use crate::{
    Budget, Cause, Memory, MemoryOptions, NoRoom, Put, RemovedItem, Store, StoreOptions, Value, maintain_room,
    make_room, make_room_to_retry, transfer,
};

/// Slots of a test key space, divided among the stores.
pub(super) const SLOTS: u16 = 8;
const STORES: u16 = 2;

/// The oracle's record of an item.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Expected {
    pub(super) value: Vec<u8>,
    pub(super) expires_at_ms: Option<u64>,
    pub(super) flags: u32,
}

pub(super) struct OtherCore {
    pub(super) memory: Memory,
    pub(super) stores: Vec<Store>,
}

pub(super) struct Rig {
    pub(super) memory: Memory,
    pub(super) stores: Vec<Store>,
    /// A second core's memory, which exchanges stores with the first by `transfer`.
    pub(super) elsewhere: OtherCore,
    pub(super) now_ms: u64,
    pub(super) oracle: BTreeMap<(u16, Vec<u8>), Expected>,
    pub(super) evicted: u64,
    /// If true, nearly all hashes collide.
    pub(super) collide: bool,
}

/// A simple deterministic slot function for test keys.
pub(super) fn slot_of(key: &[u8]) -> u16 {
    key.iter().fold(0u16, |slot, byte| slot.wrapping_mul(31).wrapping_add(u16::from(*byte))) % SLOTS
}

impl Rig {
    /// A rig with segments of 2 KiB.
    pub(super) fn new(limit_bytes: u64) -> Rig {
        Rig::with(MemoryOptions { limit_bytes, ..Rig::options() })
    }

    pub(super) fn options() -> MemoryOptions {
        MemoryOptions { segment_bytes: Some(2048), ..MemoryOptions::default() }
    }

    pub(super) fn with(options: MemoryOptions) -> Rig {
        let width = SLOTS / STORES;
        let store = |index| Store::new(StoreOptions::new(index * width..(index + 1) * width, slot_of));
        let elsewhere = OtherCore {
            memory: Memory::new(MemoryOptions { core: options.budget.core_count() - 1, ..options.clone() }).unwrap(),
            stores: Vec::new(),
        };
        Rig {
            elsewhere,
            memory: Memory::new(options).unwrap(),
            stores: (0..STORES).map(store).collect(),
            now_ms: 1_000_000,
            oracle: BTreeMap::new(),
            evicted: 0,
            collide: false,
        }
    }

    pub(super) fn place(&self, key: &[u8]) -> KeyPlace {
        let hash =
            if self.collide { u64::from(key[0] % 3) << 32 } else { xxhash_rust::xxh3::xxh3_64_with_seed(key, 7) };
        KeyPlace { slot: slot_of(key), hash }
    }

    pub(super) fn key<'a>(&self, keyspace: u16, bytes: &'a [u8]) -> Key<'a> {
        Key { keyspace: Keyspace(keyspace), place: self.place(bytes), bytes }
    }

    pub(super) fn store_of(&mut self, key: &Key<'_>) -> (&mut Memory, &mut Store) {
        let OtherCore { memory, stores } = &mut self.elsewhere;
        match stores.iter_mut().find(|store| store.owns(key.place.slot)) {
            Some(store) => (memory, store),
            None => {
                let store = self.stores.iter_mut().find(|store| store.owns(key.place.slot));
                (&mut self.memory, store.expect("a slot has a store"))
            }
        }
    }

    /// Both memories with their stores.
    pub(super) fn cores(&mut self) -> [(&mut Memory, &mut Vec<Store>); 2] {
        let OtherCore { memory, stores } = &mut self.elsewhere;
        [(&mut self.memory, &mut self.stores), (memory, stores)]
    }

    /// Moves the store of `slot` to the other memory.
    pub(super) fn transfer(&mut self, slot: u16) {
        let mut cores = self.cores();
        if cores[1].1.iter().any(|store| store.owns(slot)) {
            cores.reverse();
        }
        let [(from, sources), (to, targets)] = cores;
        let number = sources.iter().position(|store| store.owns(slot)).expect("a slot has a store");
        let mut store = sources.remove(number);
        transfer(&mut store, from, to);
        targets.insert(0, store);
    }

    pub(super) fn put(&mut self, keyspace: u16, bytes: &[u8], known: Expected) -> Result<(), NoRoom> {
        let written_bytes = known.value.len() + bytes.len() + 64;
        let key = self.key(keyspace, bytes);
        let value = if known.value.len().is_multiple_of(2) {
            Value::Inline(&known.value)
        } else {
            Value::Large(Bytes::copy_from_slice(&known.value))
        };
        let put = Put { value, fields: Fields { flags: known.flags, ..Fields::until(known.expires_at_ms) } };
        let (memory, store) = self.store_of(&key);
        memory.pin(&key);
        let mut result = store.put(memory, &key, &put);
        while result.is_err() && self.reclaim(|memory, stores, removed| make_room_to_retry(memory, stores, removed)) {
            let (memory, store) = self.store_of(&key);
            result = store.put(memory, &key, &put);
        }
        if result.is_ok() {
            self.oracle.insert((keyspace, bytes.to_vec()), known);
            self.make_room(written_bytes);
        }
        result
    }

    /// Compares a read with the oracle. Returns whether the item exists.
    pub(super) fn check(&mut self, keyspace: u16, bytes: &[u8], peek: bool) -> bool {
        let key = self.key(keyspace, bytes);
        let now_ms = self.now_ms;
        let expected = self.oracle.get(&(keyspace, bytes.to_vec())).cloned();
        let expected = expected.filter(|known| known.expires_at_ms.is_none_or(|expiry| expiry > now_ms));
        let (_, store) = self.store_of(&key);
        if let Some(mut probe) = store.prefetch_slot(key.keyspace, key.place) {
            probe.prefetch_bucket();
            probe.prefetch_record();
        }
        let item = if peek { store.peek(&key, now_ms) } else { store.get(&key, now_ms) };
        let found = item.map(|item| Expected {
            value: item.value.bytes().to_vec(),
            expires_at_ms: item.record.expires_at_ms(),
            flags: item.record.flags(),
        });
        assert_eq!(found, expected, "{}", String::from_utf8_lossy(bytes));
        found.is_some()
    }

    pub(super) fn make_room(&mut self, bytes: usize) {
        self.reclaim(|memory, stores, removed| {
            make_room(memory, stores, bytes, removed);
            false
        });
    }

    pub(super) fn maintain_room(&mut self) {
        self.reclaim(|memory, stores, removed| {
            maintain_room(memory, stores, removed);
            false
        });
    }

    /// Runs `reclaim` on both cores. Returns true if it did for either.
    fn reclaim(
        &mut self,
        reclaim: impl Fn(&mut Memory, &mut [Store], &mut dyn FnMut(usize, RemovedItem<'_>)) -> bool,
    ) -> bool {
        let Rig { memory, stores, elsewhere, oracle, now_ms, evicted, .. } = self;
        let mut result = false;
        for (memory, stores) in [(memory, stores), (&mut elsewhere.memory, &mut elsewhere.stores)] {
            let slots: Vec<Vec<u16>> =
                stores.iter().map(|store| (0..SLOTS).filter(|slot| store.owns(*slot)).collect()).collect();
            result |= reclaim(memory, stores, &mut |store, removed| {
                assert!(slots[store].contains(&removed.slot));
                *evicted += u64::from(removed.cause == Cause::Evicted);
                remove_matched(oracle, *now_ms, removed);
            });
        }
        result
    }

    pub(super) fn maintain(&mut self, entries: usize) -> bool {
        let Rig { memory, stores, elsewhere, oracle, now_ms, .. } = self;
        let mut more = false;
        for (memory, stores) in [(memory, stores), (&mut elsewhere.memory, &mut elsewhere.stores)] {
            for store in stores {
                let remove_matched = |removed: RemovedItem<'_>| {
                    assert_eq!(removed.cause, Cause::Expired);
                    remove_matched(oracle, *now_ms, removed);
                };
                memory.maintain(*now_ms);
                more |= store.maintain(memory, *now_ms, Budget { entries }, remove_matched);
            }
        }
        more
    }

    /// Runs maintenance until nothing is left to do.
    pub(super) fn settle(&mut self) {
        let rounds = (0..100_000).find(|_| !self.maintain(50));
        assert!(rounds.is_some(), "maintenance terminates");
    }

    pub(super) fn audit(&self) {
        audit(&self.memory, &self.stores);
        audit(&self.elsewhere.memory, &self.elsewhere.stores);
        for keyspace in 0..4 {
            let counted = self.oracle.keys().filter(|(number, _)| *number == keyspace).count() as u64;
            let stores = self.stores.iter().chain(&self.elsewhere.stores);
            let len: u64 = stores.map(|store| store.len(Keyspace(keyspace))).sum();
            assert_eq!(len, counted, "items of keyspace {keyspace}");
        }
    }
}

fn remove_matched(oracle: &mut BTreeMap<(u16, Vec<u8>), Expected>, now_ms: u64, removed: RemovedItem<'_>) {
    let known = oracle.remove(&(removed.keyspace.0, removed.key.to_vec())).expect("only an existing item is removed");
    assert_eq!(removed.slot, slot_of(removed.key));
    if removed.cause == Cause::Expired {
        assert!(known.expires_at_ms.is_some_and(|expiry| expiry <= now_ms), "expired too early");
    }
}
