//! Prefaults an arena's pages before its owner needs them.
//!
//! Zeroing a huge page takes 0.1 ms, or tens of milliseconds in a virtual machine whose host must find the memory
//! first. On a thread that serves clients that would be tail latency, so another thread calls [`Prefault::step`].

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use memmap2::Advice;

use super::arena::SMALL_PAGES_BYTES;
use super::extent::{Extent, HUGE_PAGE_BYTES};

/// How far prefaulting runs ahead of carving: two huge pages, enough for a burst of 20,000 small items.
const AHEAD_BYTES: usize = 2 * HUGE_PAGE_BYTES;

/// The prefault progress for one arena.
pub struct Prefault {
    /// The extent of the next page. Earlier extents are done.
    extent: Arc<Extent>,
    carved_bytes: Arc<AtomicUsize>,
    seen_bytes: usize,
    done_bytes: usize,
    limit_bytes: usize,
}

impl Prefault {
    pub(super) fn new(first: Arc<Extent>, carved_bytes: Arc<AtomicUsize>, limit_bytes: usize) -> Prefault {
        Prefault { extent: first, carved_bytes, seen_bytes: 0, done_bytes: SMALL_PAGES_BYTES, limit_bytes }
    }

    /// Prefaults the pages just ahead of the carved part, up to the limit. Returns true if more was carved since the
    /// last call, in which case the next call should come soon. Cheap when there is nothing to do.
    pub fn step(&mut self) -> bool {
        let carved = self.carved_bytes.load(Ordering::Relaxed);
        let has_moved = carved != self.seen_bytes;
        self.seen_bytes = carved;
        // The owner's writes have already faulted in the carved part.
        self.done_bytes = self.done_bytes.max(carved.next_multiple_of(HUGE_PAGE_BYTES));
        // The stores fill their first segments at the same pace, and so open their next ones at once.
        let start_bytes = if carved > SMALL_PAGES_BYTES / 2 { SMALL_PAGES_BYTES } else { 0 };
        let target = (carved.max(start_bytes) + AHEAD_BYTES).min(self.limit_bytes);
        while self.done_bytes + HUGE_PAGE_BYTES <= target {
            while self.done_bytes >= self.extent.end() {
                let Some(next) = self.extent.next().map(Arc::clone) else { return has_moved };
                self.extent = next;
            }
            // Kernels before 5.14 refuse this; pages are then faulted in on first write.
            let _ = self.extent.advise(Advice::PopulateWrite, self.done_bytes, HUGE_PAGE_BYTES);
            self.done_bytes += HUGE_PAGE_BYTES;
        }
        has_moved
    }
}

#[cfg(test)]
mod tests {
    use super::super::Arena;
    use super::*;

    #[test]
    fn pages_are_ahead_in_every_extent_and_below_the_limit() {
        const SEGMENT_BYTES: usize = HUGE_PAGE_BYTES / 4;
        const LIMIT_BYTES: usize = 16 * HUGE_PAGE_BYTES;
        let mut arena = Arena::new(SEGMENT_BYTES).unwrap();
        assert!(arena.prefault(LIMIT_BYTES).is_none(), "small pages need no help");
        arena.is_huge = true;
        let mut prefault = arena.prefault(LIMIT_BYTES).unwrap();
        assert!(!prefault.step());
        assert_eq!(prefault.done_bytes, SMALL_PAGES_BYTES, "an empty server takes no pages");
        let mut segments = Vec::new();
        for count in 1..=128 {
            segments.push(arena.carve().unwrap());
            assert!(prefault.step() && !prefault.step());
            let ahead = (count * SEGMENT_BYTES + AHEAD_BYTES) / HUGE_PAGE_BYTES * HUGE_PAGE_BYTES;
            let carved = (count * SEGMENT_BYTES).next_multiple_of(HUGE_PAGE_BYTES);
            let least = SMALL_PAGES_BYTES + if count * SEGMENT_BYTES > SMALL_PAGES_BYTES / 2 { AHEAD_BYTES } else { 0 };
            assert_eq!(prefault.done_bytes, ahead.clamp(least, LIMIT_BYTES.max(carved)));
        }
        assert!(prefault.extent.begin > 0, "prefaulting moved on to later extents");
    }
}
