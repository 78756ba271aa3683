//! The wheel removes expired items promptly and stays bounded.

use super::rig::{Expected, Rig};

fn known(expires_at_ms: Option<u64>) -> Expected {
    Expected { value: b"value".to_vec(), expires_at_ms, flags: 0 }
}

#[test]
fn items_are_removed_within_two_ticks_of_expiring() {
    for ttl_ms in [1u64, 9, 500, 2_047, 2_049, 5_000, 130_000, 140_000, 9_000_000, 600_000_000, 40_000_000_000] {
        let mut rig = Rig::new(4_000_000);
        rig.maintain(100);
        let expiry = rig.now_ms + ttl_ms;
        rig.put(0, b"volatile", known(Some(expiry))).unwrap();
        rig.put(0, b"persistent", known(None)).unwrap();
        // Time advances in steps, as maintenance sees it, starting with large ones.
        while rig.now_ms < expiry - 1 {
            rig.now_ms = (rig.now_ms + (expiry - rig.now_ms).div_ceil(7)).min(expiry - 1);
            rig.settle();
            assert_eq!(rig.oracle.len(), 2, "too early, ttl {ttl_ms}");
        }
        rig.now_ms = expiry + 8;
        rig.settle();
        assert_eq!(rig.oracle.len(), 1, "too late, ttl {ttl_ms}");
        rig.audit();
    }
}

#[test]
fn expiry_lag_stays_within_a_tick_when_maintenance_keeps_pace() {
    let mut rig = Rig::new(4_000_000);
    rig.maintain(100);
    for number in 0..5_000u64 {
        let expiry = rig.now_ms + 10 + number * 3 % 7_000;
        rig.put(0, format!("key-{number}").as_bytes(), known(Some(expiry))).unwrap();
    }
    while !rig.oracle.is_empty() {
        rig.now_ms += 1;
        while rig.maintain(64) {}
    }
    for store in &rig.stores {
        assert!(store.lag().count() > 0 && store.lag().quantile_ms(1.0) <= 15, "{:?}", store.lag());
    }
}

#[test]
fn a_ttl_can_be_extended_and_shortened() {
    let mut rig = Rig::new(4_000_000);
    rig.maintain(100);
    let start = rig.now_ms;
    for (name, first, second) in [(&b"later"[..], 100, 5_000), (b"earlier", 5_000, 100)] {
        rig.put(0, name, known(Some(start + first))).unwrap();
        let key = rig.key(0, name);
        let (memory, store) = rig.store_of(&key);
        assert_eq!(store.set_expiry(memory, &key, Some(start + second)), Ok(true));
        rig.oracle.get_mut(&(0, name.to_vec())).unwrap().expires_at_ms = Some(start + second);
    }
    rig.now_ms = start + 120;
    rig.settle();
    assert!(rig.check(0, b"later", true));
    assert!(!rig.oracle.contains_key(&(0, b"earlier".to_vec())));
    rig.now_ms = start + 5_020;
    rig.settle();
    assert!(rig.oracle.is_empty());
}

#[test]
fn set_with_ttl_and_delete_in_a_loop_leaves_the_wheel_bounded() {
    let mut rig = Rig::new(4_000_000);
    rig.maintain(100);
    for round in 0..100_000u64 {
        let name = format!("key-{}", round % 50);
        rig.put(0, name.as_bytes(), known(Some(rig.now_ms + 30_000))).unwrap();
        let key = rig.key(0, name.as_bytes());
        let (memory, store) = rig.store_of(&key);
        assert!(store.remove(memory, &key));
        rig.oracle.clear();
        rig.maintain(64);
    }
    rig.settle();
    for store in &rig.stores {
        assert!(store.timer_count() < 1500, "{}", store.timer_count());
    }
    rig.audit();
}

#[test]
fn alternating_ttls_leave_the_wheel_bounded() {
    let mut rig = Rig::new(4_000_000);
    rig.maintain(100);
    for round in 0..50_000u64 {
        // Every second expiry time is earlier than the previous one and needs its own timer.
        let expiry = rig.now_ms + if round % 2 == 0 { 7_200_000 } else { 30_000 };
        rig.put(0, b"key", known(Some(expiry))).unwrap();
        rig.maintain(64);
    }
    rig.settle();
    assert!(rig.stores.iter().all(|store| store.timer_count() < 2500));
    rig.audit();
}

#[test]
fn a_long_ttl_has_no_timer_until_it_is_near_wherever_the_record_moves() {
    let mut rig = Rig::new(4_000_000);
    rig.maintain(100);
    let start = rig.now_ms;
    for round in 0..60_000_u64 {
        let number = round * round % 1009;
        let value = vec![0; (round % 200) as usize];
        rig.put(0, &number.to_le_bytes(), Expected { value, ..known(Some(start + 60_000 + number * 7_000)) }).unwrap();
    }
    rig.audit();
    assert!(rig.stores.iter().all(|store| store.timer_count() == 0));
    while !rig.oracle.is_empty() {
        rig.now_ms += 9_000;
        rig.settle();
        assert!(rig.oracle.values().all(|it| it.expires_at_ms > Some(rig.now_ms - 8)));
        assert!(rig.stores.iter().all(|store| store.timer_count() <= 90));
    }
}
