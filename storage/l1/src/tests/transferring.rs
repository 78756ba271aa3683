//! Stores that move between two memories, and the behaviour of both memories afterwards.

use item::{Fields, Keyspace};

use super::rig::{Expected, Rig, slot_of};
use crate::{MemoryBudget, MemoryOptions, Put, Usage, Value, make_room};

fn known(size: usize) -> Expected {
    Expected { value: vec![7; size], expires_at_ms: None, flags: 0 }
}

fn name(number: u32) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

/// Both memories' accounts.
fn usages(rig: &mut Rig) -> [Usage; 2] {
    rig.cores().map(|(memory, _)| memory.usage())
}

#[test]
fn charges_move_with_the_store() {
    let mut rig = Rig::new(4_000_000);
    for number in 0..3_000 {
        rig.put(0, &name(number), known(number as usize % 200)).unwrap();
        let expiry = Some(rig.now_ms + 1_000_000);
        rig.put(1, &name(number), Expected { expires_at_ms: expiry, ..known(10) }).unwrap();
    }
    let before = usages(&mut rig);
    let charged: u64 = rig.stores.iter().map(crate::Store::charged_bytes).sum();
    assert_eq!(charged, before[0].charged_bytes);
    rig.transfer(0);
    rig.audit();
    let halves = usages(&mut rig);
    assert_eq!(halves[0].charged_bytes + halves[1].charged_bytes, charged);
    assert!(halves.iter().all(|usage| usage.charged_bytes > charged / 4), "{halves:?}");
    rig.transfer(7);
    rig.audit();
    let usage = usages(&mut rig)[0];
    assert_eq!((usage.charged_bytes, usage.segments_used, usage.index_bytes, usage.wheel_bytes), (0, 0, 0, 0));
    for number in 0..3_000 {
        assert!(rig.check(0, &name(number), false) && rig.check(1, &name(number), true));
    }
    rig.transfer(7);
    rig.transfer(0);
    rig.audit();
    assert_eq!(usages(&mut rig)[0].charged_bytes, before[0].charged_bytes);
}

/// Regression: after a move, the store's new segments got lower serial numbers than its last flush, so new records
/// counted as flushed.
#[test]
fn writes_after_a_move_do_not_count_as_flushed() {
    let mut rig = Rig::new(4_000_000);
    for number in 0..2_000 {
        rig.put(0, &name(number), known(100)).unwrap();
        rig.put(1, &name(number), known(100)).unwrap();
    }
    for store in &mut rig.stores {
        store.clear(&mut rig.memory, Keyspace(0));
    }
    rig.oracle.retain(|(keyspace, _), _| *keyspace != 0);
    rig.transfer(0);
    for number in 0..1_000 {
        rig.put(0, &name(number), known(50)).unwrap();
        rig.maintain(5);
    }
    rig.settle();
    rig.audit();
    for number in 0..2_000 {
        assert!(rig.check(1, &name(number), false));
        assert_eq!(rig.check(0, &name(number), false), number < 1_000);
    }
}

#[test]
fn a_store_that_does_not_fit_is_evicted_by_steps_and_both_limits_hold_in_the_end() {
    let mut rig = Rig::new(300_000);
    let mut number = 0;
    while rig.evicted == 0 {
        number += 1;
        rig.put(0, &name(number), known(40)).unwrap();
    }
    rig.elsewhere.memory.set_limit(60_000);
    rig.maintain_room();
    assert!(!rig.elsewhere.memory.is_lowering());
    rig.transfer(0);
    rig.memory.set_limit(150_000);
    assert!(rig.elsewhere.memory.is_lowering());
    let (mut steps, mut evicted) = (0, rig.evicted);
    while rig.cores().iter().any(|(memory, _)| memory.is_lowering()) {
        rig.maintain_room();
        assert!(rig.evicted - evicted <= 700, "a step is bounded: {}", rig.evicted - evicted);
        (steps, evicted) = (steps + 1, rig.evicted);
        assert!(steps < 1000, "it ends");
    }
    rig.settle();
    rig.audit();
    for usage in usages(&mut rig) {
        let physical = usage.charged_bytes - usage.live_bytes + usage.segments_used * usage.segment_bytes;
        assert!(physical <= usage.limit_bytes, "{usage:?}");
        assert!(usage.live_bytes > 0);
    }
}

/// A reclaim cursor refers to its store by index. After a move, another store has that index, and may have a segment
/// with the same serial but different record boundaries.
#[test]
fn reclaim_cursors_do_not_carry_over_to_another_store() {
    let names = |is_first: bool| (0..).map(name).filter(move |name| (slot_of(name) < 4) == is_first);
    let mut rig = Rig::new(100_000);
    rig.transfer(7);
    for name in names(false).take(300) {
        rig.put(0, &name, known(40)).unwrap();
    }
    for name in names(true) {
        rig.put(0, &name, known(16)).unwrap();
        if rig.evicted > 4 {
            break;
        }
    }
    rig.transfer(0);
    rig.transfer(7);
    for name in names(false).skip(300).take(2_000) {
        rig.put(0, &name, known(40)).unwrap();
    }
    rig.audit();
}

/// Regression: each round trip of a store left its freed segments in the other memory's pool, so the first arena kept
/// growing.
#[test]
fn repeated_moves_do_not_grow_an_arena() {
    let mut rig = Rig::new(200_000);
    for _ in 0..40 {
        for number in 0..1_000 {
            rig.put(0, &name(number), known(60)).unwrap();
        }
        rig.transfer(0);
        for (memory, stores) in rig.cores() {
            stores.iter_mut().for_each(|store| store.clear(memory, Keyspace(0)));
            // With a limit of 0, the pages of all free segments are released.
            memory.set_limit(0);
        }
        rig.oracle.clear();
        rig.settle();
        for _ in 0..200 {
            rig.maintain_room();
        }
        rig.cores().into_iter().for_each(|(memory, _)| memory.set_limit(200_000));
        rig.transfer(0);
        rig.audit();
    }
    for (memory, _) in rig.cores() {
        assert!(memory.carved_bytes() < 400_000, "{} bytes", memory.carved_bytes());
    }
}

#[test]
fn a_core_whose_buffers_come_and_go_keeps_its_share() {
    let mut rig = Rig::with(MemoryOptions { limit_bytes: 16 << 20, budget: MemoryBudget::new(2), ..Rig::options() });
    rig.transfer(0);
    for burst in 0..60 {
        for (buffer_bytes, numbers) in [(600 << 10, 0..250), (0, 250..500)] {
            rig.memory.charge(buffer_bytes);
            for number in numbers {
                rig.put(0, &name(burst * 500 + number), known(1_000)).unwrap();
                rig.maintain_room();
            }
        }
    }
    let [with_buffers, without] = usages(&mut rig).map(|usage| usage.charged_bytes);
    assert!(rig.evicted > 10_000 && with_buffers > without * 3 / 4, "{with_buffers} and {without} bytes");
}

#[test]
fn buffers_that_move_between_cores_evict_only_once() {
    let mut rig = Rig::with(MemoryOptions { limit_bytes: 16 << 20, budget: MemoryBudget::new(2), ..Rig::options() });
    rig.transfer(0);
    for number in 0..20_000 {
        rig.put(0, &name(number), known(1_000)).unwrap();
        rig.maintain_room();
    }
    let evicted = [0, 1, 0, 1].map(|core| {
        let before = rig.evicted;
        for step in (1..=50).chain([0]) {
            rig.cores()[core].0.charge(step * 20_000);
            (0..5).for_each(|_| rig.maintain_room());
        }
        rig.evicted - before
    });
    assert!(evicted[0] > 700 && evicted[1] + evicted[2] + evicted[3] < evicted[0] / 4, "{evicted:?}");
}

#[test]
fn a_core_does_not_evict_while_another_holds_flushed_items() {
    let mut rig = Rig::with(MemoryOptions { limit_bytes: 16 << 20, budget: MemoryBudget::new(2), ..Rig::options() });
    rig.transfer(7);
    let names = |is_first: bool| (0..).map(name).filter(move |name| (slot_of(name) < 4) == is_first);
    names(false).take(34_000).for_each(|name| rig.put(0, &name, known(200)).unwrap());
    let [_, (memory, stores)] = rig.cores();
    // A snapshot keeps the flush from freeing all segments at once.
    stores[0].begin_rescue();
    stores[0].clear(memory, Keyspace(0));
    // The other core gets no turn during this burst, of which about 22,000 items fit in the free memory.
    for name in names(true).take(26_000) {
        let (key, put) = (rig.key(0, &name), Put { value: Value::Inline(&[7; 200]), fields: Fields::until(None) });
        rig.stores[0].put(&mut rig.memory, &key, &put).unwrap();
        make_room(&mut rig.memory, &mut rig.stores, 300, |_, _| panic!("evicted for {}", name.escape_ascii()));
    }
    assert_eq!(Vec::from_iter(rig.memory.take_donors()), [1]);
}
