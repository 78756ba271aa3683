//! The hot path does not allocate.
#![allow(missing_docs)]

use item::{Fields, Key, KeyPlace, Keyspace};
use l1::{Memory, MemoryOptions, Put, Store, StoreOptions, Value, make_room};
use testkit::{CountingAllocator, allocation_count};

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

const ITEMS: u32 = 20_000;

struct Rig {
    memory: Memory,
    stores: Vec<Store>,
}

fn slot_of(key: &[u8]) -> u16 {
    u16::from(key[key.len() - 1] % 16)
}

fn with_key<R>(number: u32, run: impl FnOnce(&Key<'_>) -> R) -> R {
    let mut bytes = *b"key:00000000";
    bytes[4..].copy_from_slice(&number.to_be_bytes().map(|byte| [b'a' + byte / 16, b'a' + byte % 16]).concat()[..8]);
    let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&bytes, 0);
    let place = KeyPlace { slot: slot_of(&bytes), hash };
    run(&Key { keyspace: Keyspace(0), place, bytes: &bytes })
}

impl Rig {
    /// Stores items with and without a TTL, and one large value.
    fn warm() -> Rig {
        let memory = Memory::new(MemoryOptions { limit_bytes: 64 << 20, ..MemoryOptions::default() });
        let mut rig = Rig {
            memory: memory.expect("address space is there"),
            stores: vec![Store::new(StoreOptions::new(0..16, slot_of))],
        };
        for number in 0..ITEMS {
            rig.put(number, &[7; 64], Rig::expiry(number));
        }
        rig
    }

    fn expiry(number: u32) -> Option<u64> {
        (number % 2 == 1).then_some(1_000_000)
    }

    fn put(&mut self, number: u32, value: &[u8], expires_at_ms: Option<u64>) {
        with_key(number, |key| {
            let put = Put { value: Value::Inline(value), fields: Fields::until(expires_at_ms) };
            self.stores[0].put(&mut self.memory, key, &put).expect("there is room");
            make_room(&mut self.memory, &mut self.stores, 100, |_, _| {});
        });
    }
}

/// The allocations that `run` makes over all items, excluding those that build the keys.
fn allocations(mut run: impl FnMut(&mut Rig, u32)) -> u64 {
    let mut rig = Rig::warm();
    let before = allocation_count();
    for number in 0..ITEMS {
        with_key(number, |_| {});
    }
    let for_keys = allocation_count() - before;
    for number in 0..ITEMS {
        run(&mut rig, number);
    }
    allocation_count() - before - 2 * for_keys
}

#[test]
fn hit_allocates_nothing() {
    let count = allocations(|rig, number| {
        with_key(number, |key| {
            if let Some(mut probe) = rig.stores[0].prefetch_slot(key.keyspace, key.place) {
                probe.prefetch_bucket();
                probe.prefetch_record();
            }
            assert!(rig.stores[0].get(key, 1).is_some());
        });
    });
    assert_eq!(count, 0);
}

#[test]
fn miss_allocates_nothing() {
    let count = allocations(|rig, number| {
        with_key(number + ITEMS, |key| assert!(rig.stores[0].get(key, 1).is_none()));
    });
    assert_eq!(count, 0);
}

#[test]
fn expired_miss_allocates_nothing() {
    let count = allocations(|rig, number| {
        with_key(number, |key| {
            assert_eq!(rig.stores[0].get(key, 2_000_000).is_some(), Rig::expiry(number).is_none());
        });
    });
    assert_eq!(count, 0);
}

#[test]
fn overwrite_of_equal_span_allocates_nothing() {
    // With a 12-byte key, values of 61 to 64 bytes are padded to the same record length.
    let count = allocations(|rig, number| rig.put(number, &[8; 61], Rig::expiry(number)));
    assert_eq!(count, 0);
}

#[test]
fn change_in_place_allocates_nothing() {
    let count = allocations(|rig, number| {
        with_key(number, |key| {
            assert_eq!(rig.stores[0].write_in_place(&mut rig.memory, key, 0, &[9]), Ok(true));
        });
    });
    assert_eq!(count, 0);
}

#[test]
fn extending_a_ttl_allocates_nothing() {
    let count = allocations(|rig, number| {
        if Rig::expiry(number).is_some() {
            with_key(number, |key| {
                assert_eq!(rig.stores[0].set_expiry(&mut rig.memory, key, Some(2_000_000)), Ok(true));
            });
        } else {
            with_key(number, |_| {});
        }
    });
    assert_eq!(count, 0);
}
