//! Lets the small queue of S3-FIFO grow when clients look for keys that it has just evicted, and do not store them
//! again.
//!
//! S3-FIFO corrects an early eviction when the key is stored again. Nobody does that for a job's result or a one-time
//! code, so the main queue would keep its items forever, read or not. Such misses therefore make eviction examine items
//! of the main queue, and the small queue takes the place of those that are not in use.
//!
//! Invariants
//! - Misses whose fills follow within a round change nothing.
//! - Eviction examines no more items than it has evicted in the round before, however many misses there are.

/// A round ends when the capacity divided by this has been evicted.
const ROUND_DIVISOR: u64 = 32;
/// The recent misses that are remembered, so that polling for a key counts once.
const RECENT_COUNT: usize = 256;
/// The items of the main queue that are examined for each miss without a fill.
const EXAMINED_PER_MISS: u32 = 4;

/// Counts the misses of keys that are in the ghost table.
pub(crate) struct Misses {
    /// The top halves of their ghost hashes.
    recent: Box<[u32; RECENT_COUNT]>,
    /// Misses minus fills, and its lowest value in this round.
    open_count: u32,
    unfilled_count: u32,
    /// What this round has evicted.
    evicted_count: u32,
    evicted_bytes: u64,
    /// Items of the main queue that eviction has yet to examine.
    due_count: u32,
}

impl Misses {
    pub(crate) fn new() -> Misses {
        let recent = Box::new([0; RECENT_COUNT]);
        Misses { recent, open_count: 0, unfilled_count: 0, evicted_count: 0, evicted_bytes: 0, due_count: 0 }
    }

    /// Records that a lookup did not find a remembered item.
    pub(crate) fn note_miss(&mut self, ghost_hash: u64) {
        let tag = (ghost_hash >> 32) as u32;
        let is_new = std::mem::replace(&mut self.recent[ghost_hash as usize % RECENT_COUNT], tag) != tag;
        self.open_count = self.open_count.saturating_add(is_new.into());
    }

    /// Records that a remembered item is stored again.
    pub(crate) fn note_fill(&mut self) {
        self.open_count = self.open_count.saturating_sub(1);
        self.unfilled_count = self.unfilled_count.min(self.open_count);
    }

    /// Records the eviction of `bytes` from a core with this capacity.
    #[inline]
    pub(crate) fn note_eviction(&mut self, bytes: u64, capacity_bytes: u64) {
        (self.evicted_count, self.evicted_bytes) = (self.evicted_count + 1, self.evicted_bytes + bytes);
        if self.evicted_bytes >= capacity_bytes / ROUND_DIVISOR {
            self.due_count = self.unfilled_count.saturating_mul(EXAMINED_PER_MISS).min(self.evicted_count);
            self.open_count -= self.unfilled_count;
            (self.unfilled_count, self.evicted_count, self.evicted_bytes) = (self.open_count, 0, 0);
        }
    }

    /// Whether eviction should examine the main queue next.
    #[inline]
    pub(crate) fn is_main_due(&self) -> bool {
        self.due_count > 0
    }

    /// Records that eviction has examined an item of the main queue.
    #[inline]
    pub(crate) fn note_examined(&mut self) {
        self.due_count = self.due_count.saturating_sub(1);
    }
}
