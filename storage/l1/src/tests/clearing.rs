//! Flushed items vanish at once, are freed incrementally, and are never confused with later items.

use item::Keyspace;

use super::rig::{Expected, Rig};

fn known(fill: u8, size: usize) -> Expected {
    Expected { value: vec![fill; size], expires_at_ms: None, flags: 0 }
}

fn clear(rig: &mut Rig, keyspace: u16) {
    for store in &mut rig.stores {
        store.clear(&mut rig.memory, Keyspace(keyspace));
    }
    rig.oracle.retain(|(number, _), _| *number != keyspace);
}

#[test]
fn clearing_the_only_keyspace_gives_all_segments_back_at_once() {
    let mut rig = Rig::new(4_000_000);
    for number in 0..3_000 {
        rig.put(0, format!("key-{number}").as_bytes(), known(1, number % 200)).unwrap();
    }
    clear(&mut rig, 0);
    let usage = rig.memory.usage();
    assert_eq!((usage.segments_used, usage.live_bytes, usage.heap_bytes), (0, 0, 0));
    rig.audit();
    rig.settle();
    assert_eq!(rig.memory.usage().index_bytes, 0);
    assert!(rig.stores.iter().all(|store| !store.is_clearing()));
}

#[test]
fn clearing_one_keyspace_leaves_the_others_and_frees_in_steps() {
    let mut rig = Rig::new(4_000_000);
    for number in 0..2_000 {
        rig.put(0, format!("key-{number}").as_bytes(), known(1, number % 150)).unwrap();
        rig.put(1, format!("key-{number}").as_bytes(), known(2, number % 150)).unwrap();
    }
    let before = rig.memory.usage();
    clear(&mut rig, 0);
    assert_eq!(rig.stores.iter().map(|store| store.len(Keyspace(0))).sum::<u64>(), 0);
    // New items in the flushed keyspace must survive the sweep of the old ones.
    for number in 0..1_000 {
        rig.put(0, format!("key-{number}").as_bytes(), known(3, 20)).unwrap();
        rig.maintain(1);
        if number % 100 == 0 {
            rig.audit();
        }
    }
    rig.settle();
    rig.audit();
    for number in 0..2_000 {
        assert!(rig.check(1, format!("key-{number}").as_bytes(), true));
        assert_eq!(rig.check(0, format!("key-{number}").as_bytes(), true), number < 1_000);
    }
    assert!(rig.memory.usage().live_bytes < before.live_bytes * 85 / 100);
}

#[test]
fn clearing_again_and_again_ends_with_nothing() {
    let mut rig = Rig::new(400_000);
    for round in 0..50u8 {
        for number in 0..100 {
            rig.put(u16::from(round % 3), format!("key-{number}").as_bytes(), known(round, 100)).unwrap();
        }
        clear(&mut rig, u16::from(round % 2));
        rig.maintain(5);
    }
    for keyspace in 0..3 {
        clear(&mut rig, keyspace);
    }
    rig.settle();
    rig.audit();
    assert_eq!(rig.memory.usage().segments_used, 0);
}

#[test]
fn cleared_memory_is_used_before_anything_is_evicted() {
    let mut rig = Rig::new(400_000);
    let mut number = 0;
    while rig.memory.usage().charged_bytes < rig.memory.usage().threshold_bytes * 8 / 10 {
        number += 1;
        rig.put(number % 2, format!("key-{number}").as_bytes(), known(1, 50)).unwrap();
    }
    clear(&mut rig, 0);
    // No maintenance runs here, so the writes themselves sweep the flushed items.
    for more in 0..number / 2 {
        rig.put(0, format!("more-{more}").as_bytes(), known(2, 50)).unwrap();
    }
    assert_eq!(rig.evicted, 0);
    rig.audit();
}

/// Items removed by the first flush are rescued exactly once, and later items never.
#[test]
fn items_flushed_during_a_snapshot_are_rescued() {
    for (others, limit_bytes) in [(0, 4_000_000), (1_000, 4_000_000), (1_000, 180_000)] {
        let mut rig = Rig::new(limit_bytes);
        rig.memory.set_policy(crate::Policy::NoEviction);
        for number in 0..700 {
            rig.put(1, format!("key-{number}").as_bytes(), known(1, number % 90)).unwrap();
        }
        for number in 0..others {
            let _ = rig.put(0, format!("key-{number}").as_bytes(), known(2, 9));
        }
        rig.stores.iter_mut().for_each(crate::Store::begin_rescue);
        clear(&mut rig, 1);
        let mut found = std::collections::BTreeMap::new();
        for round in 0..20 {
            for number in 0..100 {
                let _ = rig.put(1, format!("key-{number}").as_bytes(), known(3, 50));
            }
            rig.maintain(10);
            clear(&mut rig, if round % 5 == 0 { 2 } else { 1 });
            let Rig { memory, stores, .. } = &mut rig;
            for store in stores {
                store.take_rescued(memory, 1000, |record, value| {
                    assert_eq!(record.keyspace(), Keyspace(1));
                    let is_first = found.insert(record.key().to_vec(), value.bytes().to_vec()).is_none();
                    assert!(is_first, "handed out twice");
                });
            }
        }
        while rig.stores.iter().any(crate::Store::is_rescuing) {
            rig.maintain(50);
            let Rig { memory, stores, .. } = &mut rig;
            let each = |record: item::Record<'_>, value: crate::Stored<'_>| {
                assert!(found.insert(record.key().to_vec(), value.bytes().to_vec()).is_none(), "handed out twice");
            };
            let mut each = each;
            stores.iter_mut().for_each(|store| store.take_rescued(memory, 1000, &mut each));
        }
        let expected = (0..700).map(|number| (format!("key-{number}").into_bytes(), vec![1; number % 90]));
        assert_eq!(found, expected.collect());
        let Rig { memory, stores, .. } = &mut rig;
        stores.iter_mut().for_each(|store| store.end_rescue(memory));
        rig.settle();
        rig.audit();
    }
}

/// The sweep follows the index, so it frees hardly any segment before it has copied all of a store's items.
#[test]
fn a_write_that_needs_a_segment_rescues_only_a_few_segments() {
    let mut rig =
        Rig::with(crate::MemoryOptions { limit_bytes: 8_000_000, segment_bytes: Some(32_768), ..Rig::options() });
    for number in 0..50_000 {
        rig.put(0, format!("old-{number}").as_bytes(), known(1, 200)).unwrap();
    }
    rig.stores.iter_mut().for_each(crate::Store::begin_rescue);
    clear(&mut rig, 0);
    let Rig { memory, stores, .. } = &mut rig;
    let count = (1..).find(|count| memory.lacks_segments(*count)).unwrap() + 1;
    crate::reclaim::catch_up(memory, stores, count, &mut |_, _| panic!("nothing needs to be evicted"));
    let rescued: usize = stores.iter().map(crate::Store::rescued_bytes).sum();
    assert!(!memory.lacks_segments(count) && rescued < 10 * memory.segment_bytes(), "{rescued}");
}
