//! Walks yield every item once, and never a value that its key no longer has.

use std::collections::{BTreeMap, BTreeSet};

use l2::{DiskOp, Step, Walk};

use crate::large::{BYTES, roomy, value};
use crate::rig::{Name, Rig, small, value_of};

type Items = BTreeMap<Vec<u8>, Vec<u8>>;

const COUNT: usize = 300;

fn name(number: usize) -> Name {
    Name::new(0, &format!("key:{number}"))
}

/// Items of all sizes: within a page, across pages, and in chunks. The last ones are still in a write buffer.
fn filled(is_encrypted: bool) -> (Rig, Items) {
    let (mut rig, mut items) = (roomy(is_encrypted), Items::new());
    for number in 0..COUNT {
        let bytes = if number % 100 == 7 { BYTES } else { [10, 3000, 90_000][number % 20 / 9 % 3] / (1 + number % 3) };
        let expires_at_ms = (number % 5 == 0).then_some(1_000_000);
        rig.offer(&name(number), &value(number, bytes), expires_at_ms, 1).unwrap();
        items.insert(name(number).bytes, value(number, bytes));
        rig.settle();
    }
    (rig, items)
}

/// Finishes a walk, calling `meanwhile` with the number of items found whenever it waits.
fn finish(rig: &mut Rig, walk: &mut Walk, mut meanwhile: impl FnMut(&mut Rig, usize)) -> Items {
    let mut found = Items::new();
    loop {
        match rig.tier.step(walk, rig.now_ms) {
            Step::Item(item) => assert!(found.insert(item.record.key().to_vec(), value_of(&item)).is_none()),
            Step::Large(it) => assert!(found.insert(it.item().record.key().to_vec(), it.value.to_vec()).is_none()),
            Step::Outdated(..) | Step::Skipped(_) => {}
            Step::Waiting => {
                rig.settle();
                meanwhile(rig, found.len());
            }
            Step::Done => return found,
        }
    }
}

#[test]
fn a_walk_yields_every_item_once() {
    for is_encrypted in [false, true] {
        let (mut rig, items) = filled(is_encrypted);
        let mut walk = rig.tier.walk_items();
        assert!(finish(&mut rig, &mut walk, |_, _| {}) == items);
        assert!(walk.left_bytes() == 0 && rig.tier.is_at_rest());
    }
}

#[test]
fn a_walk_counts_a_large_value_with_a_corrupt_chunk() {
    for is_encrypted in [false, true] {
        let mut rig = roomy(is_encrypted);
        rig.offer(&name(0), &value(0, BYTES), None, 1).unwrap();
        rig.settle();
        let end = rig.disk.iter().rposition(|byte| *byte != 0).unwrap();
        rig.disk[end - 10_000] ^= 1;
        let mut walk = rig.tier.walk_items();
        assert!(finish(&mut rig, &mut walk, |_, _| {}).is_empty());
        assert_eq!(rig.tier.stats().damaged, 1);
    }
}

#[test]
fn a_corrupt_byte_costs_a_walk_one_item_and_is_counted() {
    for is_encrypted in [false, true] {
        let mut rig = roomy(is_encrypted);
        (0..60).for_each(|number| rig.offer(&name(number), &value(number, 100), None, 1).unwrap());
        let damage = |rig: &mut Rig| {
            let (mut walk, before) = (rig.tier.walk_items(), rig.tier.stats().damaged);
            (60 - finish(rig, &mut walk, |_, _| {}).len(), rig.tier.stats().damaged - before)
        };
        assert_eq!(damage(&mut rig), (0, 0));
        let first = rig.disk.iter().position(|byte| *byte != 0).unwrap();
        let last = rig.disk.iter().rposition(|byte| *byte != 0).unwrap();
        let outcomes = BTreeSet::from_iter((first..=last).step_by(7).map(|at| {
            rig.disk[at] ^= 0x41;
            let outcome = damage(&mut rig);
            rig.disk[at] ^= 0x41;
            outcome
        }));
        // No checksum covers the bytes that align a frame.
        assert_eq!(Vec::from_iter(outcomes), [(0, 0), (1, 1)]);
    }
}

#[test]
fn what_earlier_generations_have_left_in_a_region_is_no_damage() {
    let mut rig = Rig::new(small());
    for number in 0..3000 {
        rig.offer(&name(number), &value(number, number * 37 % 9000), None, 1).unwrap();
        rig.settle();
        if number % 150 == 0 {
            let mut walk = rig.tier.walk_items();
            finish(&mut rig, &mut walk, |_, _| {});
        }
        if number % 400 == 399 {
            rig.kill();
        }
        assert_eq!(rig.tier.stats().damaged, 0, "after {number} items");
    }
}

/// The keys change after the first page was read, and before its items are yielded.
#[test]
fn only_a_snapshot_yields_items_that_changed_after_its_start() {
    for is_snapshot in [false, true] {
        let (mut rig, mut items) = filled(false);
        let mut walk = if is_snapshot { rig.tier.walk_snapshot() } else { rig.tier.walk_items() };
        let mut changes = Vec::from_iter((0..COUNT).filter(|number| number % 2 == 1).map(name));
        items.retain(|key, _| is_snapshot || changes.iter().all(|name| name.bytes != *key));
        let found = finish(&mut rig, &mut walk, |rig, _| {
            for name in changes.drain(..) {
                rig.tier.invalidate(&name.key());
                rig.offer(&name, b"newer", None, 1).unwrap();
            }
        });
        assert!(found == items, "{} of {} items", found.len(), items.len());
    }
}

#[test]
fn a_backup_loses_nothing_to_a_flush_or_a_full_tier_and_notices_a_failed_read() {
    let (mut rig, items) = filled(false);
    let (mut walk, filler) = (rig.tier.walk_backup(), value(0, 200_000));
    rig.tier.flush(0);
    let offer = |rig: &mut Rig, number: usize| {
        rig.settle();
        rig.offer(&name(COUNT + number), &filler, None, 1)
    };
    let refused = (0..rig.disk.len() / filler.len()).find(|number| offer(&mut rig, *number).is_err());
    assert!(finish(&mut rig, &mut walk, |_, _| {}) == items && !rig.tier.has_backup_failed());
    assert_eq!(offer(&mut rig, refused.unwrap()), Ok(()), "reclaim has resumed");

    let mut walk = rig.tier.walk_backup();
    rig.settle();
    assert!(matches!(rig.tier.step(&mut walk, rig.now_ms), Step::Waiting));
    let Some(DiskOp::Read { id, .. }) = rig.tier.next_op() else { panic!("the walk reads") };
    rig.tier.read_done(id, None, rig.now_ms);
    assert!(rig.tier.has_backup_failed());
}

#[test]
fn a_walk_yields_nothing_after_a_flush() {
    let (mut rig, _) = filled(false);
    let (mut walk, mut count) = (rig.tier.walk_items(), None);
    let found = finish(&mut rig, &mut walk, |rig, found| {
        if found > 50 && count.is_none() {
            count = Some(found);
            rig.tier.flush(0);
        }
    });
    assert_eq!(Some(found.len()), count);
}

#[test]
fn walks_of_keys_continue_from_any_position() {
    let (mut rig, items) = filled(false);
    let (mut position, mut keys) = (0, Vec::new());
    while let Some(mut walk) = rig.tier.walk_keys(0, position) {
        loop {
            match rig.tier.step(&mut walk, rig.now_ms) {
                Step::Item(item) => break keys.push(item.record.key().to_vec()),
                Step::Large(_) => panic!("a walk of keys reads no chunks"),
                Step::Outdated(..) | Step::Skipped(_) => {}
                Step::Waiting => _ = rig.settle(),
                Step::Done => break,
            }
        }
        position = walk.position();
    }
    keys.sort();
    assert!(keys.iter().eq(items.keys()));
}

#[test]
fn a_withdrawn_background_read_is_queued_again() {
    let (mut rig, items) = filled(false);
    let mut walk = rig.tier.walk_items();
    rig.settle();
    assert!(matches!(rig.tier.step(&mut walk, rig.now_ms), Step::Waiting));
    let Some(DiskOp::Read { id, .. }) = rig.tier.next_op() else { panic!("the walk reads") };
    rig.tier.withdraw(id);
    assert!(finish(&mut rig, &mut walk, |_, _| {}) == items);
}
