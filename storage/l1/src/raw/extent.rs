//! An extent: one mapping of an arena, linked to the next.
//!
//! ```text
//!   margin | segments, lowest address first ...      | margin
//!          a multiple of a huge page                 at least a page
//! ```
//!
//! Invariants
//! - An extent and its successors stay mapped while any reference to it exists.
//! - Pages are zero until written.
//! - The margins have different `madvise` flags from the range between them. Otherwise the kernel would merge adjacent
//!   mappings, and its per-mapping statistics could not be attributed to an arena.

use std::io;
use std::ops::Range;
use std::ptr::NonNull;
use std::sync::{Arc, OnceLock};

use memmap2::{Advice, MmapMut, MmapOptions};

/// The size of a transparent huge page.
pub(super) const HUGE_PAGE_BYTES: usize = 2 << 20;

/// Largest page of the supported processors; mappings begin at a page boundary.
pub(super) const PAGE_BYTES_MAX: usize = 64 * 1024;

/// A mapping that segments are carved from.
pub(super) struct Extent {
    pub(super) map: MmapMut,
    /// Where the segments are in `map`.
    inner: Range<usize>,
    /// Bytes of segments in the extents before this one.
    pub(super) begin: usize,
    /// Set once by the arena's owner; read by the prefault thread.
    next: OnceLock<Arc<Extent>>,
}

impl Extent {
    /// Maps `bytes`, a multiple of the huge page size, for an arena whose earlier extents total `begin` bytes.
    pub(super) fn new(begin: usize, bytes: usize) -> io::Result<Arc<Extent>> {
        let map = MmapOptions::new().len(HUGE_PAGE_BYTES + bytes + PAGE_BYTES_MAX).no_reserve_swap().map_anon()?;
        let address = map.as_ptr() as usize;
        let start = address.next_multiple_of(HUGE_PAGE_BYTES) - address;
        // The process never forks, so this flag's only effect is to distinguish the range from its margins.
        let _ = map.advise_range(Advice::DontFork, start, bytes);
        Ok(Arc::new(Extent { map, inner: start..start + bytes, begin, next: OnceLock::new() }))
    }

    /// Bytes of segments in all extents up to this one.
    pub(super) fn end(&self) -> usize {
        self.begin + self.inner.len()
    }

    /// The addresses of its segments.
    pub(super) fn addresses(&self) -> Range<usize> {
        let address = self.map.as_ptr() as usize;
        address + self.inner.start..address + self.inner.end
    }

    /// The address of arena byte `offset`, which must be in this extent.
    pub(super) fn start_of(&self, offset: usize) -> NonNull<u8> {
        let start = self.inner.start + offset - self.begin;
        assert!(start < self.inner.end, "the offset is within this extent");
        // SAFETY: `start` is less than the mapping's length.
        let address = unsafe { self.map.as_ptr().cast_mut().add(start) };
        NonNull::new(address).expect("a mapping does not start at address 0")
    }

    /// The next extent of the arena.
    pub(super) fn next(&self) -> Option<&Arc<Extent>> {
        self.next.get()
    }

    /// Links `next` after this extent, which must be the arena's last.
    pub(super) fn append(&self, next: Arc<Extent>) {
        let is_last = self.next.set(next).is_ok();
        assert!(is_last, "an arena grows at its end");
    }

    /// Calls `madvise` on `bytes` starting at arena offset `begin`.
    pub(super) fn advise(&self, advice: Advice, begin: usize, bytes: usize) -> io::Result<()> {
        self.map.advise_range(advice, self.inner.start + begin - self.begin, bytes)
    }
}
