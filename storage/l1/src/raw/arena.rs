//! The arena: anonymous memory carved into equal segments, in address order within each mapping.
//!
//! Memory is mapped only as the arena grows, one mapping (extent) at a time. Reserving it all up front would fail: a
//! kernel without overcommit (`vm.overcommit_memory=2`) counts mapped bytes, and the address space may be too small for
//! every core to reserve the host's whole memory.
//!
//! Invariants
//! - `carved_bytes` only grows; the memory beyond it has no owner yet.
//! - The pages of a segment are zero until written, and again after [`SegmentMemory::discard`].

use std::io;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use memmap2::{Advice, UncheckedAdvice};

use super::extent::{Extent, HUGE_PAGE_BYTES, PAGE_BYTES_MAX};
use super::prefault::Prefault;
use super::territory::Territory;

/// The first segments have small pages. A new cache opens them all at once, before any huge page could be prefaulted.
pub(super) const SMALL_PAGES_BYTES: usize = 6 * HUGE_PAGE_BYTES;
/// The size of the first extent and the minimum of later ones. It covers the first prefaulted pages.
const EXTENT_BYTES_MIN: usize = 8 * HUGE_PAGE_BYTES;
/// A new extent has the total size of the earlier ones divided by this, so a terabyte takes about a hundred mappings.
const EXTENT_DIVISOR: usize = 8;
/// The next extent is mapped while this many bytes are still unused, so that compaction has room if the OS refuses.
const LEFT_BYTES: usize = EXTENT_BYTES_MIN / 2;

/// Hands out ranges of its mappings.
pub struct Arena {
    first: Arc<Extent>,
    /// The extent being carved. The next one is mapped before this one is used up.
    current: Arc<Extent>,
    segment_bytes: usize,
    /// The bytes handed out as segments so far, over all extents. Atomic only because the prefault thread reads it; it
    /// is written once per segment and synchronises no other data.
    carved_bytes: Arc<AtomicUsize>,
    /// The kernel was asked for huge pages.
    pub(super) is_huge: bool,
    /// Gets each mapping.
    territory: Option<Territory>,
    /// The OS refused the last mapping.
    is_refused: bool,
    /// A simulated limit on mapped bytes.
    #[cfg(test)]
    pub(crate) bytes_max: usize,
}

impl Arena {
    /// Maps the first extent. No memory is resident until segments are written.
    pub fn new(segment_bytes: usize) -> io::Result<Arena> {
        assert!(segment_bytes.is_power_of_two() && segment_bytes >= LINE_BYTES, "segments are whole cache lines");
        assert!(segment_bytes <= HUGE_PAGE_BYTES, "an extent is whole segments");
        let first = Extent::new(0, EXTENT_BYTES_MIN)?;
        Ok(Arena {
            current: Arc::clone(&first),
            first,
            segment_bytes,
            carved_bytes: Arc::default(),
            is_huge: false,
            territory: None,
            is_refused: false,
            #[cfg(test)]
            bytes_max: usize::MAX,
        })
    }

    /// Requests huge pages; call it before carving. A refusal is not an error and only costs TLB misses.
    pub fn ask_for_huge_pages(&mut self) {
        self.is_huge = ask_for_huge_pages(&self.first).is_ok();
        let _ = self.first.advise(Advice::NoHugePage, 0, SMALL_PAGES_BYTES);
    }

    /// Adds the arena's mappings to a territory, including later ones.
    ///
    /// # Errors
    /// As for [`Territory::include`].
    pub fn set_territory(&mut self, territory: Territory) -> io::Result<()> {
        self.territory = Some(territory);
        self.extents().map(|extent| territory.include(extent.addresses())).fold(Ok(()), Result::and)
    }

    /// What `set_territory` has set.
    #[inline]
    pub fn territory(&self) -> Option<Territory> {
        self.territory
    }

    /// A handle with which another thread prefaults pages, or `None` without huge pages.
    pub fn prefault(&self, limit_bytes: usize) -> Option<Prefault> {
        self.is_huge.then(|| Prefault::new(Arc::clone(&self.first), Arc::clone(&self.carved_bytes), limit_bytes))
    }

    /// Carves the next unused segment, or returns `None` if the OS maps no more.
    pub fn carve(&mut self) -> Option<SegmentMemory> {
        let carved = self.carved_bytes.load(Ordering::Relaxed);
        if carved + LEFT_BYTES >= self.current.end() && self.current.next().is_none() && !self.is_refused {
            self.grow();
        }
        if carved == self.current.end() {
            self.current = Arc::clone(self.current.next()?);
        }
        self.carved_bytes.store(carved + self.segment_bytes, Ordering::Relaxed);
        let start = self.current.start_of(carved);
        Some(SegmentMemory { start, bytes: self.segment_bytes, extent: Arc::clone(&self.current) })
    }

    /// Once the OS has refused a mapping, the number of segments that can still be carved; `None` until then.
    pub fn left(&self) -> Option<usize> {
        let last = self.current.next().unwrap_or(&self.current);
        self.is_refused.then(|| (last.end() - self.carved_bytes.load(Ordering::Relaxed)) / self.segment_bytes)
    }

    /// Retries a mapping that the OS refused.
    pub fn retry_mapping(&mut self) {
        if self.is_refused {
            self.grow();
        }
    }

    /// Size of every segment.
    pub fn segment_bytes(&self) -> usize {
        self.segment_bytes
    }

    /// Bytes of the segments carved so far.
    #[cfg(test)]
    pub(crate) fn carved_bytes(&self) -> usize {
        self.carved_bytes.load(Ordering::Relaxed)
    }

    fn extents(&self) -> impl Iterator<Item = &Arc<Extent>> {
        std::iter::successors(Some(&self.first), |extent| extent.next())
    }

    #[cold]
    fn grow(&mut self) {
        let begin = self.current.end();
        let bytes = (begin / EXTENT_DIVISOR).next_multiple_of(HUGE_PAGE_BYTES).max(EXTENT_BYTES_MIN);
        #[cfg(test)]
        if begin + bytes > self.bytes_max {
            self.is_refused = true;
            return;
        }
        let grown = Extent::new(begin, bytes);
        self.is_refused = grown.is_err();
        let Ok(extent) = grown else { return };
        if self.is_huge {
            let _ = ask_for_huge_pages(&extent);
        }
        if let Some(territory) = self.territory {
            // The first extent has shown whether binding is permitted.
            let _ = territory.include(extent.addresses());
        }
        self.current.append(extent);
    }
}

fn ask_for_huge_pages(extent: &Extent) -> io::Result<()> {
    extent.advise(Advice::HugePage, extent.begin, extent.end() - extent.begin)
}

/// A cache line as eight words.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(C, align(64))]
pub struct Line(pub [u64; 8]);

const LINE_BYTES: usize = size_of::<Line>();
const _: () = assert!(LINE_BYTES == 64 && align_of::<Line>() == 64);

/// The memory of one segment: exclusive, and free to move between threads.
pub struct SegmentMemory {
    start: NonNull<u8>,
    bytes: usize,
    /// Keeps the mapping alive and is used to release pages.
    extent: Arc<Extent>,
}

// SAFETY: the range is exclusive to this value (`Arena::carve` hands each out once), so moving it moves the only
// access.
unsafe impl Send for SegmentMemory {}
// SAFETY: `&SegmentMemory` gives only `&[u8]`; every change needs `&mut`.
unsafe impl Sync for SegmentMemory {}

impl SegmentMemory {
    /// The start address, used to prefer the lowest segments.
    pub fn address(&self) -> usize {
        self.start.as_ptr() as usize
    }

    /// The segment as cache lines.
    #[inline]
    pub fn lines(&self) -> &[Line] {
        // SAFETY: the range is initialised, exclusive, and a multiple of 64 bytes at a multiple of 64: the extent
        // begins at a page, and segments are powers of two of at least 64 bytes, asserted in `Arena::new`. Every bit
        // pattern is a `Line`. Writes need `&mut self`.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr().cast::<Line>(), self.bytes / LINE_BYTES) }
    }

    /// The segment as mutable cache lines.
    #[inline]
    pub fn lines_mut(&mut self) -> &mut [Line] {
        // SAFETY: as above, and `&mut self` is the only access.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr().cast::<Line>(), self.bytes / LINE_BYTES) }
    }

    /// Gives the pages back to the operating system. The bytes read as zero afterwards.
    pub fn discard(&mut self) {
        let offset = self.address() - self.extent.map.as_ptr() as usize;
        if !self.address().is_multiple_of(PAGE_BYTES_MAX) || !self.bytes.is_multiple_of(PAGE_BYTES_MAX) {
            // The kernel would discard whole pages, including bytes of other segments.
            return self.fill(0);
        }
        // SAFETY: the range is inside the mapping and exclusive to `self`, which is borrowed mutably, so no reference
        // observes the bytes changing. It is page-aligned at both ends, checked above, so the kernel does not extend
        // it. The mapping is private and anonymous, so the bytes become zero.
        let result = unsafe { self.extent.map.unchecked_advise_range(UncheckedAdvice::DontNeed, offset, self.bytes) };
        debug_assert!(result.is_ok(), "MADV_DONTNEED on an unlocked private mapping does not fail");
    }
}

impl Deref for SegmentMemory {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        // SAFETY: start..start+bytes is inside the mapping, which `self.extent` keeps; it is initialised (zero pages);
        // writes need `&mut self`, so nothing changes it while the slice lives.
        unsafe { std::slice::from_raw_parts(self.start.as_ptr(), self.bytes) }
    }
}

impl DerefMut for SegmentMemory {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and `&mut self` is the only access: each range was handed out once.
        unsafe { std::slice::from_raw_parts_mut(self.start.as_ptr(), self.bytes) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_are_disjoint_zeroed_and_outlive_the_arena() {
        const COUNT: usize = 40;
        let mut arena = Arena::new(HUGE_PAGE_BYTES / 2).unwrap();
        let territories = crate::Territories::new(&[None], false, false);
        arena.set_territory(territories.of(0)).unwrap();
        let mut segments: Vec<_> = (0..COUNT).map(|_| arena.carve().unwrap()).collect();
        assert!(arena.extents().count() > 2);
        assert!(segments.iter().all(|segment| territories.core_at(segment.address()) == Some(0)));
        assert_eq!(territories.core_at(std::ptr::from_ref(&arena) as usize), None);
        drop(arena);
        for (number, segment) in segments.iter_mut().enumerate() {
            assert!([segment[0], segment[segment.len() - 1]] == [0; 2]);
            let last = segment.len() - 1;
            (segment[0], segment[last]) = (number as u8 + 1, number as u8 + 1);
        }
        for (number, segment) in segments.iter().enumerate() {
            assert!([segment[0], segment[segment.len() - 1]] == [number as u8 + 1; 2]);
        }
        segments.sort_unstable_by_key(SegmentMemory::address);
        assert!(segments.windows(2).all(|pair| pair[0].address() + pair[0].len() <= pair[1].address()));
    }

    /// Regression: each core reserved the host's whole memory, so 128 cores with a terabyte ran out of address space.
    #[test]
    fn mappings_grow_with_the_carved_bytes() {
        let mut arena = Arena::new(HUGE_PAGE_BYTES).unwrap();
        let mut segments = Vec::new();
        for gib in [1usize, 4, 16] {
            while segments.len() * HUGE_PAGE_BYTES < gib << 30 {
                segments.push(arena.carve().unwrap());
            }
            let mapped: usize = arena.extents().map(|extent| extent.map.len()).sum();
            let count = arena.extents().count();
            assert!(mapped < (gib << 30) / 4 * 5 && count < 64, "{gib} GiB: {mapped} bytes in {count} mappings");
        }
    }

    #[test]
    fn a_failed_mapping_is_known_early_and_can_be_retried() {
        let mut arena = Arena::new(HUGE_PAGE_BYTES).unwrap();
        arena.bytes_max = 2 * EXTENT_BYTES_MIN;
        let count = arena.bytes_max / HUGE_PAGE_BYTES;
        let mut segments: Vec<_> = (0..count - 4).map(|_| arena.carve().unwrap()).collect();
        assert_eq!(arena.left(), None);
        for left in (0..4).rev() {
            segments.push(arena.carve().unwrap());
            assert_eq!(arena.left(), Some(left));
        }
        assert!(arena.carve().is_none());
        arena.bytes_max = usize::MAX;
        assert!(arena.carve().is_none(), "the mapping was not retried");
        arena.retry_mapping();
        assert!(arena.left().is_none() && arena.carve().is_some());
    }

    #[test]
    fn discarded_segment_reads_as_zero_and_can_be_written_again() {
        for segment_bytes in [2048, 65536] {
            check_discard(segment_bytes);
        }
    }

    /// Regression: nothing was returned unless the mapping happened to begin at a multiple of the largest page.
    #[test]
    fn a_discarded_segment_is_not_resident_wherever_its_arena_is_mapped() {
        use std::os::unix::fs::FileExt;
        let (pages, mut kept) = (std::fs::File::open("/proc/self/pagemap").unwrap(), Vec::new());
        let page_bytes = rustix::param::page_size();
        for count in 1..=16 {
            let shift = memmap2::MmapMut::map_anon((32 << 20) + count * page_bytes).unwrap();
            let mut segment = Arena::new(65536).unwrap().carve().unwrap();
            segment.fill(7);
            segment.discard();
            let mut entry = [0; 8];
            pages.read_exact_at(&mut entry, (segment.address() / page_bytes * 8) as u64).unwrap();
            assert_eq!(u64::from_ne_bytes(entry) >> 63, 0, "the page is present");
            kept.push((shift, segment));
        }
    }

    fn check_discard(segment_bytes: usize) {
        let mut arena = Arena::new(segment_bytes).unwrap();
        let (mut first, mut second) = (arena.carve().unwrap(), arena.carve().unwrap());
        first.fill(7);
        second.fill(9);
        first.discard();
        assert!(first.iter().all(|byte| *byte == 0));
        assert!(second.iter().all(|byte| *byte == 9));
        first[segment_bytes - 1] = 1;
        assert_eq!(first[segment_bytes - 1], 1);
    }

    #[test]
    fn lines_and_bytes_are_the_same_memory() {
        let mut arena = Arena::new(2048).unwrap();
        let (mut first, second) = (arena.carve().unwrap(), arena.carve().unwrap());
        assert_eq!(first.lines().len(), 32);
        first.lines_mut()[31].0[7] = u64::from_le_bytes(*b"lastword");
        assert_eq!(&first[2040..], b"lastword");
        assert!(second.lines().iter().all(|line| line.0 == [0; 8]));
    }

    #[test]
    fn segment_moves_to_another_thread() {
        let mut arena = Arena::new(65536).unwrap();
        let mut segment = arena.carve().unwrap();
        segment[1] = 5;
        let read = std::thread::scope(|scope| scope.spawn(move || segment[1]).join().unwrap());
        assert_eq!(read, 5);
    }
}
