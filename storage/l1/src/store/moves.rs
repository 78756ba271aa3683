//! The record-level operations that reclaim performs on a store.
//!
//! Invariants
//! - A record that is neither dead nor flushed has an index entry that points to it.

use item::{Keyspace, Record};

use super::{Cause, RemovedItem, Store, stored};
use crate::index::Position;
use crate::log::{ChainId, Location, Queue, SegmentNumber, Stream};
use crate::memory::{Memory, Purpose};

/// How many records ahead a walk prefetches.
const WALK_LOOKAHEAD: u32 = 4;

/// A live record and its index entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Located {
    pub(crate) keyspace: u16,
    pub(crate) slot: u16,
    pub(crate) hash_high: u32,
    pub(crate) frequency: u8,
    pub(crate) chain: ChainId,
    /// The bytes of the record and its heap value.
    pub(crate) weight: u64,
    pub(crate) location: Location,
    pub(crate) expires_at_ms: Option<u64>,
    position: Position,
}

/// The result of one step of a segment scan.
pub(crate) enum Find {
    /// A live record, and where the one after it starts.
    Live(Located, u32),
    /// A dead record, and where the next one starts.
    Skip(u32),
    /// The end of the segment.
    End,
}

impl Store {
    /// Reads the record that starts at `unit`, and marks it dead if it was flushed.
    pub(crate) fn walk(&mut self, memory: &mut Memory, number: SegmentNumber, unit: u32) -> Find {
        let segment = self.log.segment(number);
        if unit * 8 >= segment.write_offset {
            return Find::End;
        }
        let (chain, serial) = (segment.chain, segment.serial);
        let location = Location { segment: number, unit };
        let record = self.log.record(location).expect("records follow each other up to the write offset");
        let next = unit + u32::from(record.span().units());
        // Neighbours tend to have one size.
        self.log.prefetch(Location { segment: number, unit: next + WALK_LOOKAHEAD * (next - unit) });
        if record.header().is_dead() {
            return Find::Skip(next);
        }
        if self.is_cleared(record.keyspace(), serial) {
            self.free_cleared(memory, location);
            return Find::Skip(next);
        }
        Find::Live(self.locate(record, chain, location), next)
    }

    /// Prefetches what the eviction of the record at `unit` is going to read.
    pub(crate) fn prefetch_victim(&self, memory: &Memory, segment: SegmentNumber, unit: u32) {
        if unit * 8 < self.log.segment(segment).write_offset
            && let Some(record) = self.log.record(Location { segment, unit }).filter(|it| !it.header().is_dead())
        {
            let place =
                item::KeyPlace { slot: (self.slot_of)(record.key()), hash: u64::from(record.hash_high()) << 32 };
            self.prefetch_slot(record.keyspace(), place).iter_mut().for_each(super::Probe::prefetch_bucket);
            memory.prefetch_ghost(record.keyspace(), place);
        }
    }

    /// Copies a record to another segment and updates its entry. Returns false if no segment is available.
    pub(crate) fn relocate(
        &mut self,
        memory: &mut Memory,
        located: &Located,
        chain: ChainId,
        stream: Stream,
        frequency: u8,
    ) -> bool {
        let span = self.log.record(located.location).expect("it was located").span();
        let Some(to) = self.log.append(memory, chain, stream, span, Purpose::Copy) else { return false };
        self.log.copy(located.location, to);
        if chain != located.chain {
            let heap = located.weight as usize - span.bytes();
            self.remove_heap(memory, located.chain, heap);
            self.add_heap(memory, chain, heap);
        }
        self.log.kill(memory, located.location);
        let entry = located.position.entry(&self.lines).moved(to, frequency);
        self.repoint(memory, located.position, entry, located.expires_at_ms);
        true
    }

    /// Reports a located record to `on_removed` and removes it.
    pub(crate) fn remove_located(
        &mut self,
        memory: &mut Memory,
        located: &Located,
        cause: Cause,
        on_removed: &mut dyn FnMut(RemovedItem<'_>),
    ) {
        let record = self.log.record(located.location).expect("it was located");
        on_removed(RemovedItem {
            key: record.key(),
            keyspace: Keyspace(located.keyspace),
            slot: located.slot,
            cause,
            record,
            value: stored(&self.heap, record),
            was_used: located.frequency > 0 || located.chain.queue == Queue::Main,
        });
        let Located { keyspace, slot, hash_high, position, location, .. } = *located;
        self.remove_entry(memory, keyspace, slot, hash_high, position, location);
    }

    /// Items in all keyspaces.
    pub(crate) fn total_len(&self) -> u64 {
        self.keyspaces.iter().map(|index| index.len).sum()
    }

    fn locate(&self, record: Record<'_>, chain: ChainId, location: Location) -> Located {
        let (keyspace, hash_high) = (record.keyspace(), record.hash_high());
        let slot = (self.slot_of)(record.key());
        let local = usize::from(slot.wrapping_sub(self.slots.start));
        let index = &self.keyspaces[usize::from(keyspace.0)];
        let table = index.slots[local].table(hash_high);
        let position = table
            .find(&self.lines, hash_high, |entry| entry.location() == location)
            .expect("a live record has an entry");
        Located {
            keyspace: keyspace.0,
            slot,
            hash_high,
            frequency: position.entry(&self.lines).frequency(),
            chain,
            weight: (record.span().bytes() + self.heap_charge(location)) as u64,
            location,
            expires_at_ms: record.expires_at_ms(),
            position,
        }
    }
}
