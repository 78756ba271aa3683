//! The memory use and idle time of single items agree with the accounts and the maintenance clock.

use super::rig::{Expected, Rig};

fn known(len: usize) -> Expected {
    Expected { value: vec![b'v'; len], expires_at_ms: None, flags: 0 }
}

fn idle_s(rig: &mut Rig, name: &[u8]) -> Option<u64> {
    let (key, now_ms) = (rig.key(0, name), rig.now_ms);
    let (_, store) = rig.store_of(&key);
    store.idle_s(&key, now_ms)
}

#[test]
fn footprints_sum_up_to_the_accounts() {
    let mut rig = Rig::new(4_000_000);
    let names: Vec<String> = (0..500).map(|number| format!("key-{number}")).collect();
    for (number, name) in names.iter().enumerate() {
        rig.put(0, name.as_bytes(), known(number * 3)).unwrap();
    }
    let (mut live_bytes, mut heap_bytes, mut index_bytes) = (0, 0, 0);
    for name in &names {
        let (key, now_ms) = (rig.key(0, name.as_bytes()), rig.now_ms);
        let (_, store) = rig.store_of(&key);
        let footprint = store.footprint(&key, now_ms).unwrap();
        assert_eq!(
            footprint.total_bytes(),
            footprint.record_bytes + footprint.heap_bytes + footprint.index_bytes,
            "{footprint:?}"
        );
        live_bytes += footprint.record_bytes;
        heap_bytes += footprint.heap_bytes;
        index_bytes += footprint.index_bytes;
    }
    let usage = rig.memory.usage();
    assert_eq!((usage.live_bytes, usage.heap_bytes), (live_bytes, heap_bytes));
    assert!((500 * 9..=usage.index_bytes).contains(&index_bytes), "{index_bytes} of {}", usage.index_bytes);
    let key = rig.key(0, b"none");
    assert_eq!(rig.store_of(&key).1.footprint(&key, 0), None);
}

#[test]
fn an_idle_time_is_never_overstated_and_at_least_half_of_the_truth() {
    let (mut rig, mut used_ms) = (Rig::new(4_000_000), Vec::new());
    for second in 0..10_000_usize {
        if second % 50 == 0 {
            rig.put(0, &used_ms.len().to_le_bytes(), known(10)).unwrap();
            used_ms.push(rig.now_ms);
            let (read, peeked) = (second * 7919 % 1009 % used_ms.len(), used_ms.len() / 2);
            assert!(rig.check(0, &read.to_le_bytes(), false) && rig.check(0, &peeked.to_le_bytes(), true));
            used_ms[read] = rig.now_ms;
            for (number, at_ms) in used_ms.iter().enumerate() {
                let (truth, shown) = ((rig.now_ms - at_ms) / 1000, idle_s(&mut rig, &number.to_le_bytes()).unwrap());
                assert!((truth / 2..=truth).contains(&shown), "{shown} s for {truth} s");
            }
        }
        rig.now_ms += 1000;
        for store in &mut rig.stores {
            store.advance_period(rig.now_ms);
            store.merge_periods();
        }
    }
    assert_eq!(idle_s(&mut rig, b"none"), None);
}

#[test]
fn a_copied_record_keeps_its_age() {
    let mut rig = Rig::new(100_000);
    rig.maintain(1);
    let old = |number: usize| format!("old-{number}").into_bytes();
    for number in 0..400 {
        rig.put(0, &old(number), known(50)).unwrap();
    }
    for number in (0..400).filter(|number| number % 4 != 0) {
        let key = old(number);
        let key = rig.key(0, &key);
        let (memory, store) = rig.store_of(&key);
        assert!(store.remove(memory, &key));
        rig.oracle.remove(&(0, old(number)));
    }
    rig.stores.iter_mut().for_each(|store| store.advance_period(rig.now_ms));
    rig.now_ms += 50_000;
    rig.maintain(1);
    for round in 0..8000 {
        rig.put(0, format!("new-{}", round % 1000).as_bytes(), known(16 + round % 5 * 8)).unwrap();
    }
    assert!(rig.memory.usage().statistics.compacted_items > 0, "{:?}", rig.memory.usage());
    let ages: Vec<u64> = (0..400).filter_map(|number| idle_s(&mut rig, &old(number))).collect();
    assert!(ages.iter().all(|age| *age == 50) && ages.len() > 50, "{ages:?}");
}
