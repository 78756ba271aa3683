//! Flushes a keyspace at once for all readers, and frees its memory incrementally.
//!
//! ```text
//!   clear ---> other keyspaces have items: seal all segments; the old index is retired and swept:
//!         |      each entry's record is marked dead, unless reclaim reached it first
//!         +--> nothing else is left: all segments are freed at once; heap values and timers are dropped in steps
//! ```
//!
//! Invariants
//! - A record is dead if its segment's serial is at most the serial at which its keyspace was flushed. A flush seals
//!   all segments, so they contain no later records.
//! - An entry of a flushed (retired) index is followed only if its segment's serial shows that the segment predates the
//!   flush. Otherwise the segment number has been reused.

use item::Keyspace;

use super::Store;
use super::field_timers::FieldTimers;
use crate::heap::{Heap, PAGE_VALUES};
use crate::index::{KeyspaceIndex, SlotIndex};
use crate::log::{ChainId, Location};
use crate::memory::Memory;
use crate::wheel::Wheel;

/// Heap values or timer wheel chunks freed per unit of the sweep's `entries_max` budget.
const FREES_PER_STEP: usize = 16;

/// The remains of a flush, waiting to be freed.
pub(super) enum Retired {
    /// An index whose records have to be marked dead.
    Index(RetiredIndex),
    /// Heap values and timers that are no longer referenced.
    Rest { heap: Heap, wheel: Box<Wheel> },
}

pub(super) struct RetiredIndex {
    slots: Box<[SlotIndex]>,
    next: usize,
    /// The newest segment serial at the time of the flush. Later segments hold none of this index's records.
    serial: u64,
    /// Bytes still charged.
    pub(super) bytes: usize,
}

impl Store {
    /// Removes all items of a keyspace and its slot array. The items vanish at once; `maintain` and `make_room` free
    /// their memory later.
    pub fn clear(&mut self, memory: &mut Memory, keyspace: Keyspace) {
        let number = usize::from(keyspace.0);
        let cleared_before = self.keyspaces.get(number).map_or(0, |index| index.cleared_serial);
        if let Some(index) = self.keyspaces.get_mut(number).filter(|index| !index.slots.is_empty()) {
            let serial = memory.last_serial();
            let old = std::mem::replace(index, KeyspaceIndex { cleared_serial: serial, ..KeyspaceIndex::default() });
            let retired = RetiredIndex { slots: old.slots, next: 0, serial, bytes: old.bytes };
            self.retired.push(Retired::Index(retired));
            memory.agenda.add(0);
            self.log.seal_all(memory);
        }
        if let Some(rescue) = &mut self.rescue {
            // Later writes to this keyspace must go to segments with higher serials.
            rescue.note_cleared(keyspace, [cleared_before, memory.last_serial()]);
            self.log.seal_all(memory);
        } else {
            self.release_if_empty(memory);
        }
        memory.set_clearing(memory.is_clearing() || self.is_clearing());
    }

    /// Frees all segments at once if no item is left.
    pub(super) fn release_if_empty(&mut self, memory: &mut Memory) {
        if self.is_empty() && self.log.number_bound() > 0 {
            self.release_everything(memory);
        }
    }

    /// Whether memory of cleared items is still to be freed.
    pub fn is_clearing(&self) -> bool {
        !self.retired.is_empty()
    }

    /// Whether a record of this keyspace in a segment with this serial was cleared.
    pub(crate) fn is_cleared(&self, keyspace: Keyspace, serial: u64) -> bool {
        self.keyspaces.get(usize::from(keyspace.0)).is_none_or(|index| serial <= index.cleared_serial)
    }

    /// Frees some flushed data. Returns true while there is more.
    pub(crate) fn sweep(&mut self, memory: &mut Memory, entries_max: usize) -> bool {
        match self.retired.pop() {
            None => return false,
            Some(Retired::Rest { heap, wheel }) => self.sweep_rest(memory, heap, wheel, entries_max),
            Some(Retired::Index(index)) => self.sweep_index(memory, index, entries_max),
        }
        !self.retired.is_empty()
    }

    fn release_everything(&mut self, memory: &mut Memory) {
        // Retired indexes are no longer needed: their records and tables are freed with everything else.
        for retired in std::mem::take(&mut self.retired) {
            match retired {
                Retired::Index(index) => memory.account.index_bytes -= index.bytes as u64,
                Retired::Rest { .. } => self.retired.push(retired),
            }
        }
        // An empty keyspace may still have tables, after a write that failed.
        for index in &mut self.keyspaces {
            memory.account.index_bytes -= index.bytes as u64;
            *index = KeyspaceIndex { cleared_serial: index.cleared_serial, ..KeyspaceIndex::default() };
        }
        self.lines.release_all(memory);
        let (heap, wheel) = (std::mem::take(&mut self.heap), std::mem::take(&mut self.wheel));
        for (chain, bytes) in ChainId::ALL.into_iter().zip(std::mem::take(&mut self.heap_bytes)) {
            memory.remove_heap(chain, bytes);
        }
        self.log.release_all(memory);
        self.retired.push(Retired::Rest { heap, wheel: Box::new(wheel) });
        let FieldTimers { wheel, .. } = std::mem::take(&mut self.field_timers);
        if wheel.bytes() > 0 {
            self.retired.push(Retired::Rest { heap: Heap::default(), wheel: Box::new(wheel) });
        }
        self.purge_at = 0;
        self.codec.iter_mut().for_each(|codec| codec.clear());
        memory.agenda.add(0);
        memory.note_cleared();
    }

    fn sweep_rest(&mut self, memory: &mut Memory, mut heap: Heap, mut wheel: Box<Wheel>, entries_max: usize) {
        let before = wheel.bytes() as u64;
        let frees = entries_max * FREES_PER_STEP;
        let has_heap = heap.drop_pages(frees.div_ceil(PAGE_VALUES), |value| memory.orphan(value));
        let has_wheel = wheel.dismantle(frees);
        if has_heap || has_wheel {
            memory.account.wheel_bytes = memory.account.wheel_bytes + wheel.bytes() as u64 - before;
            self.retired.push(Retired::Rest { heap, wheel });
        } else {
            memory.account.wheel_bytes -= before;
        }
    }

    fn sweep_index(&mut self, memory: &mut Memory, mut index: RetiredIndex, entries_max: usize) {
        let mut left = entries_max as isize;
        while left > 0
            && let Some(slot) = index.slots.get_mut(index.next)
        {
            let before = slot.allocated_bytes();
            let taken = slot.take_table();
            let freed = before - slot.allocated_bytes();
            index.bytes -= freed;
            memory.account.index_bytes -= freed as u64;
            let Some(mut table) = taken else {
                index.next += 1;
                left -= 1;
                continue;
            };
            left -= table.len() as isize;
            let locations: Vec<Location> = table.entries(&self.lines).map(|(_, entry)| entry.location()).collect();
            for location in locations {
                self.sweep_record(memory, location, index.serial);
            }
            table.release(&mut self.lines, memory);
            if self.has_found_enough() {
                break;
            }
        }
        if index.next < index.slots.len() {
            self.retired.push(Retired::Index(index));
        } else {
            memory.account.index_bytes -= index.bytes as u64;
        }
    }

    fn sweep_record(&mut self, memory: &mut Memory, location: Location, serial: u64) {
        let is_same_segment =
            self.log.segment_if_used(location.segment.index()).is_some_and(|(_, s)| s.serial <= serial);
        let is_live = is_same_segment && self.log.record(location).is_some_and(|record| !record.header().is_dead());
        if is_live {
            self.free_cleared(memory, location);
        }
    }
}
