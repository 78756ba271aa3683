//! The positions at which eviction and compaction resume.

use crate::log::{Queue, SegmentNumber};

/// A position in a segment being scanned.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Walk {
    pub(crate) store: usize,
    pub(crate) segment: SegmentNumber,
    /// The segment's serial number, which reveals whether `segment` was freed and its number reused.
    pub(crate) serial: u64,
    pub(crate) unit: u32,
}

/// A segment that is being compacted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Victim {
    pub(crate) walk: Walk,
    /// Bytes to scan per byte written.
    pub(crate) price: usize,
}

/// The state that reclaim keeps between calls.
#[derive(Default)]
pub(crate) struct Cursors {
    /// The positions in the oldest segments of the small and main queues.
    pub(crate) evict: [Option<Walk>; 2],
    /// The queue that eviction stays with until it evicts something.
    pub(crate) evicting: Option<Queue>,
    /// Pinned records that eviction has passed since it last evicted something.
    pub(crate) spared: usize,
    /// The segment that is being compacted.
    pub(crate) victim: Option<Victim>,
    /// The bytes that compaction still has to scan on behalf of earlier writes.
    pub(crate) compact_credit: usize,
    /// The store and segment at which the search for a victim resumes.
    pub(crate) search: (usize, usize),
    /// How many more writes do not search for one.
    pub(crate) skipped_searches: usize,
    /// Eviction pauses once the charged bytes have fallen to this.
    pub(crate) floor_bytes: u64,
}

impl Cursors {
    /// Resets all positions, which refer to stores by index, after the core's list of stores has changed. No work is
    /// lost, except that eviction must skip the dead records of its segment again.
    pub(crate) fn forget_stores(&mut self) {
        let Cursors { evicting, compact_credit, .. } = *self;
        *self = Cursors { evicting, compact_credit, ..Cursors::default() };
    }

    /// Whether eviction is scanning this segment, which will then be freed without copying.
    pub(crate) fn is_evicting(&self, store: usize, segment: SegmentNumber) -> bool {
        self.evict.iter().flatten().any(|walk| walk.store == store && walk.segment == segment)
    }
}
