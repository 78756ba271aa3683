//! Values in chunks are returned whole or not at all.

use l2::{DiskOp, Geometry, LookUp, Rejection, TierOptions};

use crate::rig::{End, Given, Name, Rig, small};

/// Three chunks.
pub const BYTES: usize = 600_000;

pub fn roomy(is_encrypted: bool) -> Rig {
    let options = TierOptions { geometry: Geometry { region_count: 40, ..small().geometry }, buckets: 1024, ..small() };
    let mut rig = if is_encrypted { Rig::encrypted(options) } else { Rig::new(options) };
    rig.tier.set_limits(crate::rig::limits(2 * BYTES));
    rig
}

pub fn value(seed: usize, bytes: usize) -> Vec<u8> {
    (0..bytes).map(|at| (at / 997 + seed) as u8).collect()
}

fn with_value(is_encrypted: bool) -> (Rig, Name) {
    let (mut rig, name) = (roomy(is_encrypted), Name::new(0, "large"));
    rig.offer(&name, &value(1, BYTES), None, 1).unwrap();
    (rig, name)
}

#[test]
fn a_large_value_is_found_at_every_stage_and_after_a_kill() {
    for is_encrypted in [false, true] {
        let (mut rig, name) = with_value(is_encrypted);
        while !rig.tier.is_at_rest() {
            assert!(matches!(rig.tier.look_up(&name.key(), true, rig.now_ms), LookUp::Found(_)));
            rig.tier.advance(rig.now_ms);
            rig.write_all();
        }
        assert_eq!(rig.offer(&name, &value(1, BYTES), None, 1), Err(Rejection::Held));
        rig.kill();
        assert!(rig.get(&name) == Some(value(1, BYTES)));
    }
}

#[test]
fn a_chunk_does_not_take_the_index_slot_of_another_item() {
    let (mut rig, name) = with_value(false);
    rig.settle();
    let head = [&(BYTES as u64).to_le_bytes()[..], &value(1, 64)].concat();
    let head_at = rig.disk.windows(head.len()).position(|bytes| bytes == head).unwrap();
    let fields = [&name.hash.to_le_bytes()[..], &rig.disk[head_at - 8..head_at], &64_u64.to_le_bytes()].concat();
    // Its ID has the bucket and the fingerprint of the first chunk above.
    let other = Name { hash: xxhash_rust::xxh3::xxh3_64(&fields) ^ 1 << 16, ..Name::new(0, "other") };

    let mut rig = roomy(false);
    for (name, bytes) in [(&other, 10), (&name, BYTES)] {
        rig.offer(name, &value(1, bytes), None, 1).unwrap();
        rig.write_all();
        rig.settle();
    }
    assert_eq!(rig.get(&other), Some(value(1, 10)));
    assert!(rig.get(&name) == Some(value(1, BYTES)));
}

/// Looks up five values, of which one core may read two at once, and completes the reads of their heads.
fn with_waiting_reads() -> (Rig, [l2::ReadId; 5]) {
    let (mut rig, names) = (roomy(false), ["a", "b", "c", "d", "e"].map(|key| Name::new(0, key)));
    rig.room.bytes_max = 6 * BYTES;
    for name in &names {
        rig.offer(name, &value(1, BYTES), None, 1).unwrap();
        rig.settle();
    }
    let reads = names.map(|name| {
        let LookUp::Reading(read) = rig.tier.look_up(&name.key(), true, rig.now_ms) else {
            panic!("it is on the disk")
        };
        read
    });
    rig.accept();
    rig.under_way.reverse();
    assert!((0..5).rev().all(|at| rig.end(at, End::Whole).is_none()));
    (rig, reads)
}

#[test]
fn reads_beyond_the_budget_wait_even_if_they_are_urgent() {
    let (mut rig, reads) = with_waiting_reads();
    let urgent = rig.tier.awaited(reads[4]);
    while rig.tier.awaited(reads[4]).is_some() {
        rig.admit();
        rig.under_way.extend(std::iter::from_fn(|| rig.tier.next_urgent_read(|key| Some(key) == urgent)));
        assert!((1..=2).contains(&rig.under_way.len()), "{:?}", rig.under_way);
        let whole = Given::Value { value: value(1, BYTES), promotes: true };
        assert!(rig.end(0, End::Whole).is_none_or(|(_, given)| given == whole));
    }
    rig.settle();
    assert!(rig.tier.is_at_rest());
}

#[test]
fn a_read_waits_for_eviction_while_it_advances_and_at_most_a_second() {
    // The rig reviews twice in each millisecond.
    for (evicting_ms, expected_ms) in [(0, 5), (300, 304), (5000, 1000)] {
        let (mut rig, _) = with_waiting_reads();
        let began_ms = rig.now_ms;
        rig.room.is_short_of_memory = true;
        let waited_ms = (0..10_000).find(|ms| {
            (rig.now_ms, rig.room.reclaimed_items) = (began_ms + ms, evicting_ms.min(*ms));
            rig.accept();
            !rig.under_way.is_empty()
        });
        assert_eq!(waited_ms, Some(expected_ms));
    }
}

#[test]
fn only_exempt_reads_pass_the_replies_to_slow_clients() {
    let (mut rig, reads) = with_waiting_reads();
    (rig.room.sending_bytes, rig.room.slow_bytes) = (6 * BYTES, 6 * BYTES);
    assert!(rig.settle().is_empty());
    let exempt = rig.tier.awaited(reads[3]);
    rig.tier.exempt_reads(|key| Some(key) == exempt);
    assert_eq!(Vec::from_iter(rig.settle().into_iter().map(|(read, _)| read)), [reads[3]]);
    (rig.room.sending_bytes, rig.room.slow_bytes) = (BYTES, BYTES);
    assert_eq!(rig.settle().len(), 4);
}

#[test]
fn tiers_share_one_budget_and_take_turns() {
    let (rigs, reads): (Vec<_>, Vec<_>) = (0..3).map(|_| with_waiting_reads()).unzip();
    let (mut tiers, mut budget) = (Vec::from_iter(rigs.into_iter().map(|rig| rig.tier)), l2::ReadBudget::default());
    let shared = l2::Budget::default();
    tiers.iter_mut().for_each(|tier| tier.share_budget(&shared));
    for (number, shard) in (0..5).flat_map(|number| [0, 1, 2].map(|shard| (number, shard))) {
        budget.admit(&mut tiers, false);
        assert!(tiers[shard].is_reading_large(reads[shard][number]));
        assert_eq!(tiers.iter_mut().flat_map(|tier| std::iter::from_fn(|| tier.next_op())).count(), 1);
        tiers[shard].withdraw(reads[shard][number]);
    }
}

#[test]
fn after_a_timeout_all_waiting_reads_reach_the_disk() {
    let (mut rig, reads) = with_waiting_reads();
    rig.accept();
    rig.tier.abandon(reads[0]);
    rig.tier.try_waiting_reads();
    rig.accept();
    assert_eq!(rig.under_way.len(), 5);
    assert_eq!(rig.settle().iter().filter(|(_, given)| matches!(given, Given::Value { .. })).count(), 4);
    assert!(rig.tier.is_at_rest());
}

#[test]
fn a_value_above_the_limit_is_rejected() {
    assert_eq!(roomy(false).offer(&Name::new(0, "k"), &value(1, 2 * BYTES + 1), None, 1), Err(Rejection::Size));
}

#[test]
fn an_invalidation_at_any_stage_of_the_write_is_final() {
    let invalidations: [fn(&mut Rig, &Name); 3] = [
        |rig, name| rig.tier.invalidate(&name.key()),
        |rig, _| rig.tier.flush(0),
        |rig, _| rig.tier.ban(0, item::Ban::Prefix(b"lar")),
    ];
    for (invalidate, steps) in invalidations.into_iter().flat_map(|it| (0..12).map(move |steps| (it, steps))) {
        let (mut rig, name) = with_value(false);
        (0..steps).for_each(|step| if step % 2 == 0 { rig.tier.advance(rig.now_ms) } else { rig.write_all() });
        invalidate(&mut rig, &name);
        assert!(rig.get(&name).is_none(), "after {steps} steps");
        rig.settle();
        rig.kill();
        assert!(rig.get(&name).is_none(), "after {steps} steps and a kill");
    }
}

#[test]
fn a_change_or_damage_at_any_chunk_of_a_read_gives_a_miss() {
    for (reads, is_damage) in (0..4).flat_map(|reads| [(reads, false), (reads, true)]) {
        let (mut rig, name) = with_value(false);
        rig.settle();
        rig.begin(&name);
        for _ in 0..reads {
            assert!(rig.end(0, End::Whole).is_none());
            rig.accept();
        }
        assert!(matches!(rig.under_way[..], [DiskOp::Read { .. }]));
        if !is_damage {
            rig.tier.invalidate(&name.key());
        }
        let ended = rig.end(0, if is_damage { End::Rotten(if reads == 0 { 400 } else { 40_000 }) } else { End::Whole });
        assert!(matches!(ended, Some((_, Given::Miss))), "at read {reads}");
        assert!(rig.tier.is_at_rest() && rig.get(&name).is_none());
    }
}

/// Regression: the read brought back a key that a scan had found missing.
#[test]
fn i7_a_value_that_loses_a_chunk_during_its_read_stays_dropped() {
    let hits = Vec::from_iter((0..900).step_by(20).map(|others| {
        let (mut rig, name) = with_value(false);
        rig.settle();
        rig.begin(&name);
        for _ in 0..3 {
            rig.end(0, End::Whole);
            rig.accept();
        }
        let last_read = rig.under_way.pop().unwrap();
        for number in 0..others {
            let _ = rig.offer(&Name::new(0, &number.to_string()), &[0; 30_000], None, 1);
            rig.settle();
        }
        rig.under_way.push(last_read);
        let is_hit = matches!(rig.end(0, End::Whole), Some((_, Given::Value { .. })));
        assert_eq!(is_hit, rig.get(&name).is_some(), "after {others} other items");
        is_hit
    }));
    assert!(hits.contains(&true) && hits.contains(&false));
}

#[test]
fn rewritten_values_are_never_mixed_while_regions_are_reused() {
    let (mut rig, mut hits) = (roomy(false), 0);
    let names = Vec::from_iter((0..9).map(|number| Name::new(0, &format!("large:{number}"))));
    for round in 0..60 {
        rig.tier.invalidate(&names[round % 9].key());
        rig.offer(&names[round % 9], &value(round, BYTES + round), None, 1).unwrap();
        rig.settle();
        let earlier = round.saturating_sub(round % 8);
        if let Some(found) = rig.get(&names[earlier % 9]) {
            assert!(found == value(earlier, BYTES + earlier), "round {round}");
            hits += 1;
        }
    }
    assert!(hits > 50, "{hits} hits");
}

#[test]
fn a_description_takes_one_read_and_a_restart_counts_keys_at_once() {
    let (mut rig, name) = with_value(false);
    rig.settle();
    rig.kill();
    assert_eq!(rig.tier.key_count(0), 1);
    let LookUp::Reading(read) = rig.tier.look_up(&name.key(), false, rig.now_ms) else { panic!("it is on the disk") };
    rig.accept();
    assert_eq!(rig.end_read(read, End::Whole), Given::Length(BYTES));
    assert!(rig.tier.is_at_rest());
}

/// Offers values of both kinds to a tier whose disk has not begun to write.
fn with_burst() -> (Rig, Vec<(Name, Vec<u8>)>) {
    let (mut rig, sizes) = (roomy(false), [100_000; 24].into_iter().chain([BYTES; 4]));
    let items = Vec::from_iter(sizes.enumerate().map(|(at, bytes)| (Name::new(0, &at.to_string()), value(at, bytes))));
    items.iter().for_each(|(name, value)| rig.offer(name, value, None, 1).unwrap());
    (rig, items)
}

#[test]
fn a_burst_waits_for_the_disk_and_a_walk_for_the_burst() {
    let (mut rig, items) = with_burst();
    assert_eq!((rig.tier.key_count(0), rig.tier.budget().unwritten_bytes() > 4 * BYTES), (28, true));
    let (mut walk, mut count) = (rig.tier.walk_items(), 0);
    loop {
        match rig.tier.step(&mut walk, rig.now_ms) {
            l2::Step::Item(_) | l2::Step::Large(_) => count += 1,
            l2::Step::Done => break,
            _ => _ = rig.settle(),
        }
    }
    assert!(items.into_iter().all(|(name, value)| rig.get(&name) == Some(value)));
    assert_eq!((count, rig.tier.key_count(0), rig.tier.budget().unwritten_bytes()), (28, 28, 0));
}

#[test]
fn a_stuck_disk_releases_the_queue_but_a_busy_core_does_not() {
    let (mut rig, _) = with_burst();
    [0, 60_000].into_iter().for_each(|ms| rig.tier.advance(rig.now_ms + ms));
    assert!(rig.tier.take_released().is_none());
    (0..30).for_each(|step| rig.tier.advance(rig.now_ms + 60_000 + step * 100));
    let released = std::iter::from_fn(|| rig.tier.take_released()).count() as u64;
    assert!(released > 4 && rig.tier.stats().refused[Rejection::Busy as usize] == released);
    assert_eq!(rig.tier.budget().unwritten_bytes(), 0);
    assert_eq!(rig.offer(&Name::new(0, "k"), &value(1, BYTES), None, 1), Err(Rejection::Busy));
}

#[test]
fn reads_wait_for_replies_that_are_being_sent() {
    let (mut rig, name) = with_value(false);
    rig.settle();
    rig.room = l2::ReadRoom { bytes_max: 2 * BYTES, sending_bytes: BYTES + 1, ..l2::ReadRoom::default() };
    let read = rig.begin(&name);
    assert!(rig.settle().is_empty() && rig.tier.has_waiting_reads());
    rig.room.sending_bytes = BYTES;
    assert_eq!(rig.settle(), [(read, Given::Value { value: value(1, BYTES), promotes: true })]);
}
