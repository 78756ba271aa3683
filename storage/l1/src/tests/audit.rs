//! Recounts all stores and compares the result with the accounts.

use std::collections::{BTreeMap, BTreeSet};

use crate::log::{ChainId, Location};
use crate::memory::Memory;
use crate::store::Store;
use crate::wheel::Timer;

/// Panics if any account, counter or link between index, log, heap and wheel is wrong.
pub(super) fn audit(memory: &Memory, stores: &[Store]) {
    let mut chain_bytes = [0u64; ChainId::COUNT];
    let (mut heap_bytes, mut index_bytes, mut wheel_bytes, mut segments) = (0u64, 0u64, 0u64, 0u64);
    for store in stores {
        segments += audit_log(store, &mut chain_bytes, &mut heap_bytes);
        index_bytes += audit_index(store) + store.lines_bytes();
        let (retired_index, _retired_wheel) = store.retired_bytes();
        index_bytes += retired_index;
        wheel_bytes += store.charges().wheel_bytes;
    }
    assert_eq!(memory.account.chain_bytes, chain_bytes, "chains");
    assert_eq!(memory.account.heap_bytes, heap_bytes, "heap");
    assert_eq!(memory.account.index_bytes, index_bytes, "index");
    assert_eq!(memory.account.wheel_bytes, wheel_bytes, "wheels");
    assert_eq!(memory.usage().segments_used, segments, "segments");
}

/// Recounts the log and returns its segments.
fn audit_log(store: &Store, chain_bytes: &mut [u64], heap_bytes: &mut u64) -> u64 {
    let (mut segments, mut records, mut stubs) = (0, 0, 0);
    let mut entry_counts = BTreeMap::new();
    for keyspace in store.keyspace_numbers() {
        for (_, location) in store.entries(keyspace) {
            *entry_counts.entry((keyspace.0, location.segment.0, location.unit)).or_insert(0) += 1;
        }
    }
    for number in store.log.numbers() {
        segments += 1;
        let segment = store.log.segment(number).clone();
        let mut unit = 0;
        let mut live = 0;
        while unit * 8 < segment.write_offset {
            let location = Location { segment: number, unit };
            let record = store.log.record(location).expect("records follow each other");
            unit += u32::from(record.span().units());
            if record.header().is_dead() {
                continue;
            }
            live += record.span().bytes();
            let charge = store.heap_charge_at(location);
            chain_bytes[segment.chain.index()] += (record.span().bytes() + charge) as u64;
            *heap_bytes += charge as u64;
            stubs += usize::from(record.kind().is_stub());
            if !store.is_cleared(record.keyspace(), segment.serial) {
                records += 1;
                let count = entry_counts.get(&(record.keyspace().0, number.0, location.unit));
                assert_eq!(count, Some(&1), "a live record has one entry");
            }
        }
        assert_eq!(live, segment.live_bytes as usize, "live bytes of a segment");
    }
    assert_eq!(stubs, store.heap_len(), "stubs and heap values");
    assert_eq!(records, store.total_len(), "live records");
    segments
}

/// Recounts the index and returns its bytes.
fn audit_index(store: &Store) -> u64 {
    let timers: BTreeSet<Timer> = store.wheel.timers().into_iter().collect();
    let mut bytes = 0;
    for keyspace in store.keyspace_numbers() {
        let entries = store.entries(keyspace);
        let (mut volatile, mut expiry_sum_ms) = (0, 0);
        for (slot, location) in &entries {
            let record = store.log.record(*location).expect("an entry points to a record");
            assert!(!record.header().is_dead() && record.keyspace() == keyspace);
            assert_eq!((store.slot_of)(record.key()), *slot);
            if let Some(expiry_ms) = record.expires_at_ms() {
                volatile += 1;
                expiry_sum_ms += u128::from(expiry_ms);
                assert!(
                    timers.contains(&Timer::new(keyspace.0, *slot, record.hash_high())) || store.is_deferred(*location),
                    "a volatile item has a timer"
                );
            }
        }
        assert_eq!(entries.len() as u64, store.len(keyspace));
        assert_eq!((volatile, expiry_sum_ms), (store.volatile_len(keyspace), store.expiry_sum_ms(keyspace)));
        bytes += store.recount_index(keyspace);
    }
    bytes
}
