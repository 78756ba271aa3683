//! Iteration over a keyspace in slot and hash order, over one slot, or by item number.
//!
//! The cursor is `slot << 32 | hash`, the position at which the next call starts. It holds no state of the store, so
//! tables may split, shrink and grow between calls. An item that exists throughout is visited, because its position
//! never changes.
//!
//! Invariants
//! - Items with the same 22 hash bits are visited by the same call.
//! - One call visits at most `count` items, plus up to one table's worth that share the top bits of the last hash.
//!   It advances by at most [`SLOTS_MAX`] slots.

use item::{KeyPlace, Keyspace};

use super::{Cause, Item, RemovedItem, Store, stored};
use crate::index::{Entry, SlotIndex};
use crate::log::Queue;

/// The most slots that one call skips, so a sparse keyspace takes several calls.
const SLOTS_MAX: usize = 1024;
const SLOT_SHIFT: u32 = 32;
/// A cursor has only zeros after this many bits of the hash, unless a slot has tens of millions of keys.
const CURSOR_HASH_BITS: u32 = 16;

/// The cursor position of a key. A scan has passed the key once its cursor is greater.
#[inline]
pub fn cursor_of(place: KeyPlace) -> u64 {
    u64::from(place.slot) << SLOT_SHIFT | u64::from(Entry::hash_bits(place.hash_high()))
}

impl Store {
    /// Visits about `count` items from `cursor` and returns the next cursor, or 0 at the end of this store. A cursor
    /// below this store's slots, such as 0, starts at its first slot.
    pub fn scan(&self, keyspace: Keyspace, cursor: u64, count: usize, mut each: impl FnMut(&[u8], &Item<'_>)) -> u64 {
        // Records are scattered over the log, so all are prefetched before the first is read.
        let mut entries = Vec::with_capacity(count.min(self.len(keyspace) as usize));
        let next = self.walk_entries(keyspace, cursor, count, |entry| {
            self.log.prefetch(entry.location());
            entries.push(entry);
        });
        for entry in entries {
            let record = self.log.record(entry.location()).expect("index entries point to records");
            each(record.key(), &Item { value: stored(&self.heap, record), record, frequency: entry.frequency() });
        }
        next
    }

    /// Like `scan`, but presents each item as if it were being evicted, for copying to another tier.
    pub fn visit(&self, keyspace: Keyspace, cursor: u64, count: usize, mut each: impl FnMut(&RemovedItem<'_>)) -> u64 {
        self.walk_entries(keyspace, cursor, count, |entry| {
            let record = self.log.record(entry.location()).expect("index entries point to records");
            let is_main = self.log.chain_of(entry.location()).queue == Queue::Main;
            each(&RemovedItem {
                key: record.key(),
                keyspace,
                slot: (self.slot_of)(record.key()),
                cause: Cause::Evicted,
                record,
                value: stored(&self.heap, record),
                was_used: entry.frequency() > 0 || is_main,
            });
        })
    }

    fn walk_entries(&self, keyspace: Keyspace, cursor: u64, count: usize, mut each: impl FnMut(Entry)) -> u64 {
        let Some(index) = self.keyspaces.get(usize::from(keyspace.0)) else { return 0 };
        let first_slot = usize::from(self.slots.start);
        let mut slot = ((cursor >> SLOT_SHIFT) as usize).max(first_slot);
        let mut hash = if slot == (cursor >> SLOT_SHIFT) as usize { cursor as u32 } else { 0 };
        let mut left = count.max(1);
        let end = slot + SLOTS_MAX;
        while slot < end {
            let Some(slot_index) = index.slots.get(slot - first_slot) else { return 0 };
            if hash == 0 && slot_index.len() < left {
                let slots = &index.slots[slot - first_slot..];
                slot += self.walk_whole_slots(&slots[..slots.len().min(end - slot)], &mut left, &mut each);
                continue;
            }
            while left > 0 {
                let Some(next) = self.scan_table(slot_index, hash, &mut left, &mut each) else {
                    hash = 0;
                    slot += 1;
                    break;
                };
                hash = next;
            }
            if left == 0 {
                break;
            }
        }
        if slot - first_slot >= index.slots.len() { 0 } else { (slot as u64) << SLOT_SHIFT | u64::from(hash) }
    }

    /// Visits leading `slots` for as long as that leaves some of `left`, and returns their number. The call does not
    /// end inside any of them, so the order of their items does not matter.
    fn walk_whole_slots(&self, slots: &[SlotIndex], left: &mut usize, each: &mut impl FnMut(Entry)) -> usize {
        /// Slots whose first buckets are prefetched together.
        const GROUP_SLOTS: usize = 64;
        // Whether a slot is empty is hard to predict, so the others are collected without a branch.
        let (mut filled, mut filled_count, mut taken) = ([0_u8; GROUP_SLOTS], 0, 0);
        while taken < slots.len().min(GROUP_SLOTS) && slots[taken].len() < *left {
            filled[filled_count] = taken as u8;
            filled_count += usize::from(!slots[taken].is_empty());
            *left -= slots[taken].len();
            taken += 1;
        }
        for &at in &filled[..filled_count] {
            slots[usize::from(at)].table(0).prefetch(&self.lines, 0);
        }
        for &at in &filled[..filled_count] {
            for table in slots[usize::from(at)].tables() {
                table.for_each_entry(&self.lines, each);
            }
        }
        taken
    }

    /// The `n`th item of a keyspace (`n` below `len`), expired or not. The numbering is stable until the store changes.
    /// Whole slots are skipped by their item counts, so the cost hardly depends on `n`.
    pub fn nth(&self, keyspace: Keyspace, n: u64) -> Option<(&[u8], Item<'_>)> {
        let index = self.keyspaces.get(usize::from(keyspace.0))?;
        let mut left = usize::try_from(n).ok()?;
        for slot in &index.slots {
            match left.checked_sub(slot.len()) {
                Some(rest) => left = rest,
                None => {
                    let entry = slot.nth(&self.lines, left)?;
                    return Some((self.log.record(entry.location())?.key(), self.item(entry)?));
                }
            }
        }
        None
    }

    /// The number of items in a slot, including expired ones not yet removed.
    pub fn slot_len(&self, keyspace: Keyspace, slot: u16) -> usize {
        self.slot_index(keyspace, slot).map_or(0, SlotIndex::len)
    }

    /// Visits items of one slot of a keyspace in hash order, at most `count`.
    pub fn scan_slot(&self, keyspace: Keyspace, slot: u16, count: usize, mut each: impl FnMut(&[u8], &Item<'_>)) {
        let Some(slot_index) = self.slot_index(keyspace, slot) else { return };
        let (mut hash, mut left, mut unseen) = (Some(0), count, count);
        while left > 0
            && let Some(from) = hash
        {
            // `scan_table` never stops between items with equal hashes, so it may visit too many; `unseen` enforces the
            // exact count.
            hash = self.scan_table(slot_index, from, &mut left, &mut |entry| {
                if unseen > 0 {
                    unseen -= 1;
                    let record = self.log.record(entry.location()).expect("index entries point to records");
                    each(record.key(), &self.item(entry).expect("index entries point to records"));
                }
            });
        }
    }

    fn slot_index(&self, keyspace: Keyspace, slot: u16) -> Option<&SlotIndex> {
        debug_assert!(self.slots.contains(&slot), "the caller routed the slot to this store");
        self.keyspaces.get(usize::from(keyspace.0))?.slots.get(usize::from(slot - self.slots.start))
    }

    /// Visits the items of the table that holds `hash`, from that hash on. Returns the next hash in this slot, if any.
    fn scan_table(&self, slot: &SlotIndex, hash: u32, left: &mut usize, each: &mut impl FnMut(Entry)) -> Option<u32> {
        let table = slot.table(hash);
        let mut entries = Vec::with_capacity(table.len());
        table.for_each_entry(&self.lines, &mut |entry| entries.extend((entry.hash_high() >= hash).then_some(entry)));
        let mut next = None;
        if entries.len() > *left {
            // Sorting a whole table for a few of its items would dominate the scan of a large slot.
            let (_, last, later) = entries.select_nth_unstable_by_key(*left - 1, |entry| entry.hash_high());
            // Ending at a round hash keeps the cursor that clients see small.
            let depth = u32::from(table.depth());
            let last =
                last.hash_high() | u32::MAX >> (depth + table.len().ilog2() + 1).min(CURSOR_HASH_BITS).max(depth);
            next = later.iter().any(|entry| entry.hash_high() > last).then(|| last + 1);
            entries.retain(|entry| entry.hash_high() <= last);
        }
        entries.sort_unstable_by_key(|entry| entry.hash_high());
        *left = left.saturating_sub(entries.len());
        entries.into_iter().for_each(each);
        if next.is_some() {
            return next;
        }
        // The table covers the hashes that share its top `depth` bits; the next one begins after them.
        let covered = 1u64 << (32 - u32::from(table.depth()));
        let next = (u64::from(hash) / covered + 1) * covered;
        u32::try_from(next).ok()
    }
}
