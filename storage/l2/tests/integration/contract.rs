//! One test for each invariant (I) and each race (R) of the tier.
//!
//! Gaps in the numbering are cases that the tier's owner handles: full memory, multi-key commands, locks and clocks.

use l2::{DiskOp, Geometry, LookUp, Rejection, TierOptions};

use crate::rig::{self, End, Given, Name, Rig, slot_of, small};

const OLD: &[u8] = b"the old value";
const NEW: &[u8] = b"the new value";

fn name(number: usize) -> Name {
    Name::new(0, &format!("key:{number}"))
}

/// A rig with `OLD` on the disk, hit once.
fn with_old() -> (Rig, Name) {
    let (mut rig, name) = (Rig::new(small()), name(0));
    rig.offer(&name, OLD, None, 1).unwrap();
    rig.write_all();
    assert_eq!(rig.get(&name).as_deref(), Some(OLD));
    (rig, name)
}

/// Writes other items until every region was used `laps` times.
fn churn(rig: &mut Rig, laps: usize, mut each: impl FnMut(&mut Rig)) {
    let others = 6 * laps * 8;
    for number in 0..others {
        let value = vec![number as u8; 30_000];
        let _ = rig.offer(&name(1000 + number), &value, None, 1);
        rig.tier.advance(rig.now_ms);
        rig.accept();
        each(rig);
    }
}

/// Completes all operations in flight except the read `held`.
fn end_others(rig: &mut Rig, held: l2::ReadId) {
    let is_other = |op: &DiskOp| !matches!(op, DiskOp::Read { id, .. } if *id == held);
    while let Some(at) = rig.under_way.iter().position(is_other) {
        rig.end(at, End::Whole);
        rig.accept();
    }
}

/// Regression: a disk image taken after a clean shutdown started warm alongside the original. Both continued with the
/// same sequences and offsets, and encrypted different values with the same key and nonce.
#[test]
fn i12_copies_of_a_file_encrypt_the_same_with_different_keys() {
    let (mut rig, old) = (Rig::encrypted(small()), name(0));
    rig.offer(&old, OLD, None, 1).unwrap();
    rig.write_all();
    let mut copies = [rig.copy(), rig.copy(), rig];
    let written = copies.each_mut().map(|rig| {
        rig.offer(&name(1), NEW, None, 1).unwrap();
        rig.tier.flush_buffers();
        rig.accept();
        let [DiskOp::Write(write)] = &rig.under_way[..] else { panic!("one piece is written") };
        let written = (write.at(), write.bytes().to_vec());
        rig.write_all();
        written
    });
    for (one, other) in [(0, 1), (1, 2), (2, 0)] {
        let ((one_at, one), (other_at, other)) = (&written[one], &written[other]);
        let in_the_clear = 8..32;
        assert_eq!((one_at, &one[in_the_clear.clone()]), (other_at, &other[in_the_clear]), "it is the same frame");
        assert_ne!(one[32..48], other[32..48]);
    }
    for rig in &mut copies {
        // A restarted process can still decrypt older frames, because the salts of earlier processes are stored.
        for _ in 0..3 {
            assert_eq!((rig.get(&old).as_deref(), rig.get(&name(1)).as_deref()), (Some(OLD), Some(NEW)));
            rig.kill();
        }
    }
}

/// Regions written by many successive processes, each with its own salt, stay readable until they are reused.
#[test]
fn i12_frames_of_earlier_processes_decrypt_until_their_region_is_reused() {
    let mut rig =
        Rig::encrypted(TierOptions { geometry: Geometry { region_count: 100, ..small().geometry }, ..small() });
    for number in 0..90 {
        rig.offer(&name(number), &[number as u8; 100], None, 1).unwrap();
        rig.write_all();
        rig.kill();
    }
    (0..90).for_each(|number| assert_eq!(rig.get(&name(number)), Some(vec![number as u8; 100]), "{number}"));
    churn(&mut rig, 40, |rig| _ = rig.settle());
    for number in 0..90 {
        let found = rig.get(&name(number));
        assert!(found.is_none_or(|value| value == [number as u8; 100]), "{number}");
    }
    let stats = rig.tier.stats();
    assert!(stats.reinserted > 0 && stats.damaged == 0, "{stats:?}");
}

#[test]
fn r1_i7_an_item_deleted_during_its_read_is_not_promoted() {
    let (mut rig, name) = with_old();
    let read = rig.begin(&name);
    assert_eq!(rig.end_read(read, End::Whole), Given::Value { value: OLD.into(), promotes: true });
    let read = rig.begin(&name);
    rig.tier.invalidate(&name.key());
    assert_eq!(rig.end_read(read, End::Whole), Given::Value { value: OLD.into(), promotes: false });
    assert_eq!(rig.get(&name), None);
}

/// Regression: the read brought back a key that a scan had found missing.
#[test]
fn i7_an_item_that_reclaim_drops_during_its_read_is_not_promoted() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    rig.offer(&name, OLD, None, 1).unwrap();
    rig.write_all();
    let read = rig.begin(&name);
    churn(&mut rig, 3, |rig| end_others(rig, read));
    assert_eq!(rig.end_read(read, End::Whole), Given::Value { value: OLD.into(), promotes: false });
    assert_eq!(rig.get(&name), None);
}

#[test]
fn r2_i4_an_old_read_leaves_the_new_value_alone() {
    for end in [End::Whole, End::Failed(0), End::Rotten(77)] {
        let (mut rig, name) = with_old();
        let old = rig.begin(&name);
        rig.tier.invalidate(&name.key());
        rig.offer(&name, NEW, None, 1).unwrap();
        rig.write_all();
        let new = rig.begin(&name);
        assert_ne!(new, old, "it does not wait for the old one");
        assert!(!matches!(rig.end_read(old, end), Given::Value { promotes: true, .. }));
        assert!(matches!(rig.end_read(new, End::Whole), Given::Value { value, .. } if value == NEW), "{end:?}");
        assert_eq!(rig.get(&name).as_deref(), Some(NEW), "{end:?}");
    }
}

#[test]
fn r3_concurrent_lookups_of_a_key_share_a_read() {
    let (mut rig, name) = with_old();
    assert_eq!(rig.begin(&name), rig.begin(&name));
    assert_eq!(rig.under_way.len(), 1);
}

#[test]
fn r4_an_item_that_expires_during_its_read_is_a_miss() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    rig.offer(&name, OLD, Some(5000), 1).unwrap();
    rig.write_all();
    rig.now_ms = 4999;
    let read = rig.begin(&name);
    rig.now_ms = 5000;
    assert_eq!(rig.end_read(read, End::Whole), Given::Miss);
}

#[test]
fn r5_i3_an_item_changed_during_its_write_is_not_indexed() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    rig.offer(&name, OLD, None, 1).unwrap();
    rig.tier.flush_buffers();
    rig.accept();
    rig.tier.invalidate(&name.key());
    rig.offer(&name, NEW, None, 1).unwrap();
    rig.end(0, End::Whole);
    assert_eq!(rig.get(&name).as_deref(), Some(NEW), "from memory");
    rig.tier.invalidate(&name.key());
    rig.write_all();
    assert_eq!(rig.get(&name), None);
    assert_eq!(rig.tier.stats().cancelled, 2);
}

#[test]
fn r6_a_buffered_item_is_found_in_memory() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    let long = vec![7; 100_000];
    rig.offer(&name, &long, None, 1).unwrap();
    for _ in 0..2 {
        let LookUp::Found(item) = rig.tier.look_up(&name.key(), true, rig.now_ms) else { panic!("it is in memory") };
        assert_eq!(rig::value_of(&item), long);
        rig.tier.flush_buffers();
        rig.accept();
    }
    assert_eq!(rig.offer(&name, &long, None, 1), Err(Rejection::Held));
}

#[test]
fn r7_an_item_that_changed_while_reclaim_carried_it_stays_changed() {
    let (mut rig, name) = with_old();
    let mut is_changed = false;
    churn(&mut rig, 3, |rig| {
        while let Some(op) = rig.under_way.first() {
            // A one-block write can only be reclaim moving the single item that was hit.
            let is_carried = matches!(op, DiskOp::Write(write) if write.bytes().len() == l2::BLOCK_BYTES);
            if is_carried && !is_changed {
                rig.tier.invalidate(&name.key());
                is_changed = true;
            }
            rig.end(0, End::Whole);
            rig.accept();
        }
    });
    assert!(is_changed && rig.tier.stats().reinserted == 0, "{:?}", rig.tier.stats());
    assert_eq!(rig.get(&name), None);
}

#[test]
fn r8_i6_a_region_that_is_read_is_not_used_again() {
    let (mut rig, name) = with_old();
    let read = rig.begin(&name);
    let DiskOp::Read { at, .. } = rig.under_way[0] else { panic!("a read was begun") };
    let is_over_it = |op: &DiskOp| {
        let DiskOp::Write(write) = op else { return false };
        (write.at()..write.at() + write.bytes().len() as u64).contains(&at)
    };
    churn(&mut rig, 3, |rig| {
        assert!(!rig.under_way.iter().any(is_over_it), "a read pins the region");
        end_others(rig, read);
    });
    assert_eq!(rig.end_read(read, End::Whole), Given::Value { value: OLD.into(), promotes: true });
    let mut is_used = false;
    churn(&mut rig, 3, |rig| {
        is_used |= rig.under_way.iter().any(is_over_it);
        rig.settle();
    });
    assert!(is_used, "now it is");
}

#[test]
fn i1_a_change_outlives_the_process() {
    let (mut rig, name) = with_old();
    rig.kill();
    assert_eq!(rig.get(&name).as_deref(), Some(OLD), "it is warm");
    rig.tier.invalidate(&name.key());
    rig.kill();
    assert_eq!(rig.get(&name), None);
}

#[test]
fn i2_a_partial_write_is_not_indexed() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    rig.offer(&name, &[7; 100_000], None, 1).unwrap();
    rig.tier.flush_buffers();
    rig.accept();
    rig.end(0, End::Failed(3));
    assert_eq!((rig.tier.len(), rig.get(&name)), (0, None));
    rig.offer(&name, OLD, None, 1).unwrap();
    rig.tier.flush_buffers();
    rig.accept();
    rig.kill();
    assert_eq!((rig.tier.len(), rig.get(&name)), (0, None));
}

#[test]
fn i5_a_frame_of_an_earlier_generation_is_invalid() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    let mut first = None;
    for number in 1..100 {
        // One item fills a region, so it lands at the offset of an earlier one.
        rig.offer(&name, &[number; 200_000], None, 1).unwrap();
        rig.tier.flush_buffers();
        rig.accept();
        let [DiskOp::Write(write)] = &*rig.under_way else { panic!("one write: {:?}", rig.under_way) };
        if first == Some(write.at()) {
            rig.end(0, End::Misdirected(0));
            assert_eq!((rig.tier.len(), rig.get(&name)), (1, None), "the disk said that it was there");
            return;
        }
        first = first.or(Some(write.at()));
        rig.end(0, End::Whole);
        rig.tier.invalidate(&name.key());
        rig.settle();
    }
    panic!("no region was used twice");
}

#[test]
fn i5_a_misdirected_frame_is_invalid() {
    let (mut rig, name) = (Rig::new(small()), name(0));
    for value in [OLD, NEW] {
        rig.tier.invalidate(&name.key());
        rig.offer(&name, value, None, 1).unwrap();
        rig.tier.flush_buffers();
        rig.accept();
    }
    let DiskOp::Write(new) = &rig.under_way[1] else { panic!("two writes") };
    let file_offset = new.at();
    rig.end(1, End::Whole);
    rig.end(0, End::Misdirected(file_offset));
    assert_eq!((rig.tier.len(), rig.get(&name)), (1, None));
}

#[test]
fn i5_a_frame_of_an_earlier_era_is_invalid() {
    let (mut rig, name) = with_old();
    rig.reboot();
    assert_eq!(rig.get(&name), None);
    rig.offer(&name, NEW, None, 1).unwrap();
    rig.tier.flush_buffers();
    rig.accept();
    rig.end(0, End::Misdirected(0));
    assert_eq!((rig.tier.len(), rig.get(&name)), (1, None), "it would lie where the old one does");
}

#[test]
fn reclaim_moves_hit_items_from_any_offset() {
    let options = TierOptions { geometry: Geometry { region_bytes: 1 << 20, region_count: 4 }, ..small() };
    let value = [7; 30_000];
    for wanted in 0..34 {
        let mut rig = Rig::new(options);
        // Consecutive items fill the first region and two more.
        for number in 0..34 * 3 {
            rig.offer(&name(number), &value, None, 1).unwrap();
            rig.accept();
            while !rig.under_way.is_empty() {
                rig.end(0, End::Whole);
            }
            if number == 34 {
                assert!(rig.get(&name(wanted)).is_some());
            }
        }
        rig.settle();
        let left = (0..34).filter(|number| rig.get(&name(*number)).is_some());
        assert_eq!((left.collect::<Vec<_>>(), rig.tier.stats().reinserted), (vec![wanted], 1));
    }
}

/// A region's old contents resemble frames that extend past a read. That must not cause a read per block.
#[test]
fn reclaim_reads_a_region_once_whatever_it_held_before() {
    let mut rig = Rig::new(TierOptions { geometry: Geometry { region_bytes: 1 << 20, region_count: 4 }, ..small() });
    rig.disk
        .as_chunks_mut::<4>()
        .0
        .iter_mut()
        .for_each(|word| word.copy_from_slice(&(l2::FRAME_BYTES_MAX as u32).to_le_bytes()));
    for number in 0..3 {
        rig.offer(&name(number), OLD, None, 1).unwrap();
        rig.write_all();
        rig.kill();
    }
    let reads = rig.settle().len();
    assert!((4..=6).contains(&reads), "{reads} of 256 KiB");
}

#[test]
fn a_slow_disk_refuses_before_memory_is_full() {
    let mut rig = Rig::new(TierOptions { geometry: Geometry { region_count: 100, ..small().geometry }, ..small() });
    let taken = (0..100).take_while(|number| rig.offer(&name(*number), &[7; 200_000], None, 1).is_ok()).count();
    // Nine write buffers, and the one item that may always wait.
    assert_eq!((taken, rig.offer(&name(200), OLD, None, 1)), (10, Err(Rejection::Busy)));
    rig.settle();
    rig.offer(&name(200), OLD, None, 1).unwrap();
}

#[test]
fn words_that_are_damaged_are_a_miss() {
    let (mut rig, name) = with_old();
    let end = l2::words_for(&rig.options) - l2::BAN_WORDS - l2::key_slots_of(rig.options.shard_count);
    let index = end - 8 * rig.options.buckets..end;
    for bits in [1, u64::MAX >> 16, 1 << 35] {
        rig.damage(|words| {
            let at = index.clone().find(|at| words.get(*at) != 0).unwrap();
            words.set(at, (words.get(at) >> 48 << 48) | bits);
        });
        assert_eq!(rig.get(&name), None, "{bits:x}");
        rig.offer(&name, OLD, None, 1).unwrap();
        rig.write_all();
    }
}

/// Regression: a forged frame with a valid checksum made reclaim look up a keyspace that does not exist.
#[test]
fn a_frame_with_an_unknown_keyspace_is_invalid() {
    let (mut rig, name) = (Rig::new(small()), Name::new(1, "key"));
    rig.offer(&name, OLD, None, 1).unwrap();
    rig.write_all();
    let (record, _) = rig::record_of(&Name { keyspace: u16::MAX, ..name.clone() }, OLD, None);
    let file_offset = 1 << 20;
    let frame = &mut rig.disk[file_offset..][..32 + record.len()];
    frame[32..].copy_from_slice(&record);
    // The first generation has sequence 1.
    let seed = rig.options.new_era ^ ((1 << 4 << 36) | (file_offset as u64 / 16));
    let check = xxhash_rust::xxh3::xxh3_64_with_seed(&frame[8..], seed);
    frame[..8].copy_from_slice(&check.to_le_bytes());
    churn(&mut rig, 2, |rig| _ = rig.settle());
    assert_eq!((rig.get(&name), rig.tier.stats().damaged), (None, 0), "the check was right");
}

/// The offset of `needle` on the disk.
fn found_at(rig: &Rig, needle: &[u8]) -> Option<usize> {
    rig.disk.windows(needle.len()).position(|bytes| bytes == needle)
}

#[test]
fn an_encrypted_disk_shows_no_key_and_no_value() {
    let (long, name) = ([b'v'; 20_000], name(0));
    for (mut rig, is_shown) in [(Rig::new(small()), true), (Rig::encrypted(small()), false)] {
        rig.offer(&name, OLD, None, 1).unwrap();
        rig.offer(&Name::new(0, "another"), &long, None, 1).unwrap();
        rig.write_all();
        for text in [OLD, &name.bytes, &long[..100], b"another"] {
            assert_eq!(found_at(&rig, text).is_some(), is_shown, "{text:?}");
        }
        for _ in 0..2 {
            assert_eq!(rig.get(&name).as_deref(), Some(OLD));
            assert_eq!(rig.get(&Name::new(0, "another")).as_deref(), Some(&long[..]));
            rig.kill();
        }
    }
}

#[test]
fn modified_or_swapped_encrypted_frames_are_invalid() {
    let names = [name(0), name(1)];
    let with_both = || {
        let mut rig = Rig::encrypted(small());
        // Store values of equal length, each in its own block.
        for name in &names {
            rig.offer(name, OLD, None, 1).unwrap();
            rig.write_all();
        }
        // Any single byte of an encrypted frame can be zero.
        let is_written = |at: &usize| rig.disk[*at..][..l2::BLOCK_BYTES].iter().any(|byte| *byte != 0);
        let blocks: Vec<usize> = (1 << 20..rig.disk.len()).step_by(l2::BLOCK_BYTES).filter(is_written).collect();
        (rig, blocks)
    };
    let (mut rig, blocks) = with_both();
    rig.disk[blocks[0] + 40] ^= 1;
    assert_eq!(names.each_ref().map(|name| rig.get(name).is_some()), [false, true]);
    let (mut rig, blocks) = with_both();
    for at in 0..l2::BLOCK_BYTES {
        rig.disk.swap(blocks[0] + at, blocks[1] + at);
    }
    assert_eq!(names.each_ref().map(|name| rig.get(name).is_some()), [false, false]);
}

/// After repeated write errors the tier disables itself, and must not serve its old contents after a restart.
#[test]
fn i9_a_failing_disk_is_disabled_and_restarts_empty() {
    let mut rig = Rig::new(small());
    let written = name(0);
    rig.offer(&written, OLD, None, 1).unwrap();
    rig.write_all();
    for number in 1..4 {
        assert!(!rig.tier.is_off());
        rig.offer(&name(number), OLD, None, 1).unwrap();
        rig.tier.flush_buffers();
        rig.accept();
        rig.end(0, End::Failed(0));
    }
    assert!(rig.tier.is_off() && rig.offer(&name(4), OLD, None, 1).is_err());
    assert_eq!(rig.get(&written), None);
    rig.kill();
    assert_eq!(rig.get(&written), None, "the next process starts empty");
    rig.offer(&written, NEW, None, 1).unwrap();
    rig.write_all();
    assert_eq!(rig.get(&written).as_deref(), Some(NEW));
}

#[test]
fn i8_a_flush_ends_everything_of_its_database() {
    let mut rig = Rig::new(small());
    let [written, elsewhere] = [0, 1].map(|keyspace| Name::new(keyspace, "key"));
    rig.offer(&written, OLD, None, 1).unwrap();
    rig.offer(&elsewhere, OLD, None, 1).unwrap();
    rig.write_all();
    let on_its_way = name(1);
    rig.offer(&on_its_way, OLD, None, 1).unwrap();
    let read = rig.begin(&written);
    rig.tier.flush(0);
    assert_eq!(rig.end_read(read, End::Whole), Given::Miss);
    rig.write_all();
    rig.kill();
    assert_eq!([written, on_its_way, elsewhere].map(|name| rig.get(&name).is_some()), [false, false, true]);
}

/// Another node may have changed a slot's items since this node owned it.
#[test]
fn a_dropped_slot_is_empty_when_it_returns() {
    let mut rig = Rig::new(small());
    let [gone, kept] = [Name::new(0, "a key"), Name::new(0, "other")];
    rig.offer(&gone, OLD, None, 1).unwrap();
    rig.offer(&kept, OLD, None, 1).unwrap();
    rig.write_all();
    let on_its_way = Name::new(1, "my key");
    rig.offer(&on_its_way, OLD, None, 1).unwrap();
    let read = rig.begin(&gone);
    rig.tier.drop_slot(slot_of(b"a key"));
    assert_eq!(rig.end_read(read, End::Whole), Given::Miss);
    rig.write_all();
    rig.kill();
    assert_eq!([&gone, &on_its_way, &kept].map(|name| rig.get(name).is_some()), [false, false, true]);
    rig.offer(&gone, OLD, None, 1).unwrap();
    rig.write_all();
    assert!(rig.get(&gone).is_some(), "what is stored since then counts");
}

#[test]
fn reclaim_reads_only_the_parts_with_hits_and_sweeps_the_other_items() {
    let geometry = l2::Geometry { region_bytes: 1 << 20, region_count: 6 };
    let (mut rig, mut read_count) = (Rig::new(l2::TierOptions { geometry, ..small() }), 0);
    for number in 0..800 {
        rig.offer(&name(number), &[7; 10_000], None, 1).unwrap();
        read_count += rig.settle().len();
        if number == 200 {
            assert!(rig.get(&name(60)).is_some());
        }
        if number == 550 {
            assert_eq!((rig.tier.stats().reinserted, rig.get(&name(59)), rig.get(&name(61))), (1, None, None));
        }
    }
    rig.write_all();
    let stats = rig.tier.stats();
    assert_eq!((read_count, stats.evicted + stats.displaced + rig.tier.len() as u64), (1, 800));
}

#[test]
fn a_read_begins_at_the_sector_of_its_item() {
    let mut rig = Rig::new(small());
    rig.tier.set_sector_bytes(512);
    (0..9).for_each(|number| rig.offer(&name(number), &[number as u8; 1000], None, 1).unwrap());
    rig.write_all();
    rig.begin(&name(2));
    assert!(matches!(rig.under_way[..], [DiskOp::Read { bytes: 2048, .. }]), "{:?}", rig.under_way);
    (0..9).for_each(|number| assert_eq!(rig.get(&name(number)), Some(vec![number as u8; 1000])));
}
