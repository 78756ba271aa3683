//! Each policy evicts the right items, and only when memory is short.

use super::rig::{Expected, Rig};
use crate::{MemoryOptions, NoRoom, Policy};

fn known(size: usize, expires_at_ms: Option<u64>) -> Expected {
    Expected { value: vec![b'x'; size], expires_at_ms, flags: 0 }
}

fn rig(policy: Policy) -> Rig {
    let mut rig = Rig::with(MemoryOptions { policy, limit_bytes: 500_000, ..Rig::options() });
    rig.maintain(10);
    rig
}

fn name(number: u32) -> Vec<u8> {
    format!("key-{number}").into_bytes()
}

#[test]
fn nothing_is_evicted_below_the_threshold_whatever_is_overwritten() {
    for policy in Policy::ALL {
        let mut rig = rig(policy);
        let mut state = 7u64;
        // Sizes change all the time, and the live bytes stay near 60 % of the limit.
        for round in 0..40_000u32 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            let size = (state >> 58) as usize;
            rig.put(0, &name(round % 4_700), known(size, None)).unwrap();
        }
        let usage = rig.memory.usage();
        assert!(usage.charged_bytes > usage.limit_bytes * 55 / 100, "{usage:?}");
        assert_eq!((rig.evicted, usage.statistics.stalls), (0, 0), "{policy:?} {usage:?}");
        assert!(usage.statistics.compacted_items > 0);
        rig.audit();
    }
}

#[test]
fn a_full_cache_stays_full_of_live_bytes() {
    for policy in [Policy::AllkeysS3fifo, Policy::AllkeysLru, Policy::AllkeysLfu, Policy::AllkeysRandom] {
        let mut rig = rig(policy);
        for round in 0..40_000u32 {
            rig.put(0, &name(round), known((round % 50) as usize, None)).unwrap();
            if round % 3 == 0 {
                rig.check(0, &name(round / 2), false);
            }
        }
        let usage = rig.memory.usage();
        assert!(rig.evicted > 10_000);
        assert!(usage.charged_bytes * 100 >= usage.limit_bytes * 85, "{policy:?} {usage:?}");
        let physical = usage.charged_bytes - usage.live_bytes + usage.segments_used * usage.segment_bytes;
        assert!(physical <= usage.limit_bytes, "{policy:?} {usage:?}");
        rig.audit();
    }
}

#[test]
fn noeviction_refuses_and_leaves_everything() {
    let mut rig = rig(Policy::NoEviction);
    let stored = (0..).take_while(|number| rig.put(0, &name(*number), known(100, None)).is_ok()).count() as u32;
    let before = rig.oracle.clone();
    assert_eq!(rig.put(0, &name(0), known(60_000, None)), Err(NoRoom));
    assert_eq!(rig.put(0, b"new", known(100, None)), Err(NoRoom));
    // Writes that need no room still succeed.
    assert_eq!(rig.put(0, &name(1), known(100, None)), Ok(()));
    assert_eq!(rig.oracle, before);
    assert!((0..stored).all(|number| rig.check(0, &name(number), true)));
    let usage = rig.memory.usage();
    assert!(usage.charged_bytes * 100 >= usage.limit_bytes * 85, "{usage:?}");
    rig.audit();
}

/// Regression: a multi-key write passed the check for free bytes but ran out of segments, so only its first items were
/// stored.
#[test]
fn the_writes_of_an_operation_succeed_without_room() {
    let mut rig = rig(Policy::NoEviction);
    let stored = (0..).take_while(|number| rig.put(0, &name(*number), known(100, None)).is_ok()).count() as u32;
    rig.memory.begin_operation();
    for number in stored..stored + 30 {
        assert_eq!(rig.put(0, &name(number), known(100, None)), Ok(()));
    }
    rig.memory.end_operation();
    assert_eq!(rig.put(0, b"new", known(100, None)), Err(NoRoom));
    assert!((0..stored + 30).all(|number| rig.check(0, &name(number), true)));
    rig.audit();
}

#[test]
fn volatile_policies_evict_only_items_with_a_ttl() {
    for policy in [
        Policy::VolatileS3fifo,
        Policy::VolatileLru,
        Policy::VolatileLfu,
        Policy::VolatileLrm,
        Policy::VolatileRandom,
        Policy::VolatileTtl,
    ] {
        let mut rig = rig(policy);
        for number in 0..1_000 {
            rig.put(0, &name(number), known(60, None)).unwrap();
        }
        let expiry = rig.now_ms + 1_000_000;
        for number in 1_000..10_000 {
            rig.put(0, &name(number), known(60, Some(expiry + u64::from(number)))).unwrap();
        }
        assert!(rig.evicted > 1_000, "{policy:?}");
        assert!((0..1_000).all(|number| rig.check(0, &name(number), true)), "{policy:?}");
        rig.audit();
        // Once only persistent items are left, writes fail.
        let refused = (20_000..30_000).any(|number| rig.put(0, &name(number), known(60, None)).is_err());
        assert!(refused, "{policy:?}");
        rig.audit();
    }
}

#[test]
fn volatile_ttl_evicts_the_items_that_expire_first() {
    let mut rig = rig(Policy::VolatileTtl);
    let mut number = 0u32;
    while rig.evicted < 1_000 {
        // Insert in random order of expiry.
        let ttl_ms = u64::from(number.wrapping_mul(0x9E37_79B1) % 1_000_000) + 10_000;
        let expiry = rig.now_ms + ttl_ms;
        rig.put(0, &name(number), known(60, Some(expiry))).unwrap();
        number += 1;
    }
    let kept: Vec<u64> = rig.oracle.values().filter_map(|known| known.expires_at_ms).collect();
    let near = kept.iter().filter(|expiry| **expiry < rig.now_ms + 131_000).count();
    // A fifth of the items were evicted; apart from the latest inserts, they expired soonest.
    assert!(near * 20 < kept.len(), "{near} of {}", kept.len());
}

#[test]
fn used_items_survive_a_scan_under_s3fifo() {
    let mut rig = rig(Policy::AllkeysS3fifo);
    for round in 0..30 {
        for number in 0..300 {
            if !rig.check(0, &name(number), false) {
                rig.put(0, &name(number), known(60, None)).unwrap();
            }
        }
        for number in 0..2_000 {
            rig.put(0, &name(10_000 + round * 2_000 + number), known(60, None)).unwrap();
        }
    }
    let kept = (0..300).filter(|number| rig.check(0, &name(*number), true)).count();
    assert!(kept > 290, "{kept}");
}

#[test]
fn lower_limit_is_reached_in_bounded_steps() {
    let mut rig = rig(Policy::AllkeysS3fifo);
    for number in 0..8_000 {
        rig.put(0, &name(number), known(60, None)).unwrap();
    }
    rig.memory.set_limit(200_000);
    for _ in 0..2_000 {
        rig.maintain_room();
    }
    let usage = rig.memory.usage();
    assert!(usage.charged_bytes <= usage.threshold_bytes && usage.segments_used <= usage.segments_allowed, "{usage:?}");
    rig.audit();
}

#[test]
fn values_beyond_their_part_of_the_limit_are_refused() {
    let mut rig = rig(Policy::AllkeysS3fifo);
    let largest = rig.memory.value_bytes_max() as usize;
    rig.put(0, b"key", known(10, None)).unwrap();
    assert_eq!(rig.put(0, b"key", known(largest + 1, None)), Err(NoRoom));
    assert!(rig.check(0, b"key", true));
    assert_eq!(rig.put(0, b"key", known(largest, None)), Ok(()));
    assert!(rig.check(0, b"key", true));
}

/// Under `vm.overcommit_memory=2` or `ulimit -v`, less memory than the limit may be available.
#[test]
fn failed_mappings_cause_eviction_not_errors() {
    let options = MemoryOptions { limit_bytes: 100 << 20, segment_bytes: Some(1 << 16), ..Rig::options() };
    let mut rig = Rig::with(options);
    rig.maintain(10);
    rig.memory.set_mapped_max(0);
    let fill = |rig: &mut Rig| {
        for number in 0..30_000 {
            rig.put(0, &name(number), known(1000, None)).unwrap();
        }
        rig.memory.usage().charged_bytes
    };
    let held_bytes = fill(&mut rig);
    assert!((12 << 20..16 << 20).contains(&held_bytes), "{held_bytes} bytes");
    rig.audit();
    rig.memory.set_mapped_max(usize::MAX);
    rig.memory.feedback(0);
    let held_bytes = fill(&mut rig);
    assert!(held_bytes > 30_000_000, "{held_bytes} bytes");
    rig.audit();
}

#[test]
fn above_a_soft_limit_the_same_items_take_no_more_memory_than_under_a_limit() {
    let churn = |rig: &mut Rig, count: usize| {
        for round in 0..2 * count {
            let number = if round < count { round } else { xxhash_rust::xxh3::xxh3_64(&round.to_le_bytes()) as usize };
            let key = format!("key-{:05}", number % count);
            let placed = rig.key(0, key.as_bytes());
            let (memory, store) = rig.store_of(&placed);
            store.remove(memory, &placed);
            rig.oracle.remove(&(0, key.clone().into_bytes()));
            rig.put(0, key.as_bytes(), known(300, None)).unwrap();
        }
    };
    let rig = |limit_bytes| Rig::with(MemoryOptions { limit_bytes, segment_bytes: Some(16_384), ..Rig::options() });
    let (mut primary, mut replica) = (rig(8_000_000), rig(80_000_000));
    churn(&mut primary, 25_000);
    replica.memory.set_soft_limit(Some(500_000));
    churn(&mut replica, primary.oracle.len());
    let bytes = [primary, replica].map(|rig| rig.memory.accounted_bytes());
    assert!(bytes[1] <= bytes[0] + bytes[0] / 50, "{bytes:?}");
}
