//! The pool of free segments.
//!
//! Invariants
//! - The lowest free segment is taken first, which keeps used segments together and huge pages full.
//! - `retained` segments have resident pages; `empty` ones were released to the OS and read as zero.
//! - When a store moves between cores, its segments join the new core's pool although they lie in the old core's arena.
//!   To even this out, the pool that has received more than it gave hands back empty segments at each move. Non-empty
//!   segments are bounded by the memory limits, so no arena grows without bound, however often stores move.

use std::collections::BTreeMap;
use std::io;

use crate::raw::{Arena, Prefault, SegmentMemory, Territory};

pub(super) struct Pool {
    pub(super) arena: Arena,
    segment_shift: u32,
    /// Free segments whose pages are still resident, keyed by address.
    retained: BTreeMap<usize, SegmentMemory>,
    empty: BTreeMap<usize, SegmentMemory>,
    used: u64,
    /// Segments received from other pools minus those given to them.
    surplus: i64,
}

impl Pool {
    pub(super) fn new(arena: Arena) -> Pool {
        let segment_shift = arena.segment_bytes().ilog2();
        Pool { arena, segment_shift, retained: BTreeMap::new(), empty: BTreeMap::new(), used: 0, surplus: 0 }
    }

    /// The base-2 logarithm of the segment size.
    #[inline]
    pub(super) fn segment_shift(&self) -> u32 {
        self.segment_shift
    }

    /// See [`Arena::prefault`].
    pub(super) fn prefault(&self, limit_bytes: u64) -> Option<Prefault> {
        self.arena.prefault(usize::try_from(limit_bytes).unwrap_or(usize::MAX))
    }

    /// See [`Arena::set_territory`].
    pub(super) fn set_territory(&mut self, territory: Territory) -> io::Result<()> {
        self.arena.set_territory(territory)
    }

    #[inline]
    pub(super) fn territory(&self) -> Option<Territory> {
        self.arena.territory()
    }

    /// Once the OS has refused a mapping, the most record segments this pool can hold; `None` until then.
    pub(super) fn attainable(&self) -> Option<u64> {
        let left = self.arena.left()?;
        Some(self.used + (self.retained.len() + self.empty.len() + left) as u64)
    }

    /// See [`Arena::retry_mapping`].
    pub(super) fn retry_mapping(&mut self) {
        self.arena.retry_mapping();
    }

    #[inline]
    pub(super) fn segment_bytes(&self) -> usize {
        1 << self.segment_shift
    }

    /// Segments with records.
    #[inline]
    pub(super) fn used(&self) -> u64 {
        self.used
    }

    /// Free segments whose pages are still resident.
    #[inline]
    pub(super) fn retained(&self) -> u64 {
        self.retained.len() as u64
    }

    /// Takes a segment for records.
    pub(super) fn take(&mut self) -> Option<SegmentMemory> {
        let segment = self.take_other()?;
        self.used += 1;
        Some(segment)
    }

    /// Returns a segment from `take`.
    pub(super) fn give(&mut self, segment: SegmentMemory) {
        self.used -= 1;
        self.give_other(segment);
    }

    /// Takes a segment for something other than records, such as index tables. It does not count as `used`.
    pub(super) fn take_other(&mut self) -> Option<SegmentMemory> {
        let free = self.retained.pop_first().or_else(|| self.empty.pop_first());
        free.map(|(_, segment)| segment).or_else(|| self.arena.carve())
    }

    /// Returns a segment from `take_other`.
    pub(super) fn give_other(&mut self, segment: SegmentMemory) {
        self.retained.insert(segment.address(), segment);
    }

    /// Accounts for a store that moves from `from` to `to` with `used` record segments and `others` index segments. The
    /// pool that has received more than it gave then hands back empty segments.
    pub(super) fn hand_over(from: &mut Pool, to: &mut Pool, used: u64, others: u64) {
        from.used -= used;
        to.used += used;
        from.surplus -= (used + others).cast_signed();
        to.surplus += (used + others).cast_signed();
        from.settle(to);
        to.settle(from);
    }

    /// Gives `other` as many empty segments as this pool has in surplus and `other` lacks.
    fn settle(&mut self, other: &mut Pool) {
        while self.surplus > 0
            && other.surplus < 0
            && let Some((address, segment)) = self.empty.pop_last()
        {
            other.empty.insert(address, segment);
            self.surplus -= 1;
            other.surplus += 1;
        }
    }

    /// Releases the pages of up to `count_max` free segments to the OS, highest address first, until at most `allowed`
    /// segments are resident.
    pub(super) fn trim(&mut self, allowed: u64, count_max: usize) {
        for _ in 0..count_max {
            if self.used + self.retained() <= allowed {
                return;
            }
            let Some((address, mut segment)) = self.retained.pop_last() else { return };
            segment.discard();
            self.empty.insert(address, segment);
        }
    }
}
