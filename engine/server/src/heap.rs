//! Heap: the process's allocator, and how it is set.
//!
//! The settings stand in the program, so they hold however it was built. Whoever runs it may change them:
//! `_RJEM_MALLOC_CONF` in the environment wins.
//!
//! Freed pages go back to the kernel at once, so each new large value would fault all of its pages in. A core therefore
//! keeps the last few large blocks that it has freed as *spares*, for one or two rounds of its housekeeping.
//!
//! Invariants
//! - A spare is a live allocation of jemalloc's that nobody else has.
//! - A spare is reused only for as many pages as it had, or more: a value takes no page that it has no bytes for.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::NonNull;

use tikv_jemallocator::Jemalloc;

/// Smaller blocks are in jemalloc's own cache of the thread.
const SPARE_BYTES_MIN: usize = 32 * 1024 + 1;
/// What the spares of a core may hold: this part of its memory, and so many bytes at most.
const SPARES_DIVISOR: usize = 256;
const SPARES_BYTES_MAX: usize = 64 << 20;
const SPARE_COUNT_MAX: usize = 64;
/// The smallest page that there is.
const PAGE_BYTES: usize = 4096;

/// Pages go back as soon as they are free, and a value takes no page more than it has bytes for: what the process
/// takes is what its accounts say.
// SAFETY: jemalloc declares the symbol as a weak `const char *`, for programs to define. A reference to an array is
// such a pointer, and the text ends with a zero.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: &[u8; 56] = b"dirty_decay_ms:0,muzzy_decay_ms:0,cache_oblivious:false\0";

thread_local! {
    // Without a destructor and lazy initialisation, so the allocator may use it at any time.
    static SPARES: Spares = const { Spares { blocks: [const { Cell::new(None) }; _], room_bytes: Cell::new(0) } };
}

/// jemalloc, with spares on the threads that call `tend_spares`.
pub struct Heap;

/// Frees the spares that this thread had at the last call already. Until the next one it may keep as many as suit a
/// core with `memory_bytes`.
pub fn tend_spares(memory_bytes: usize) {
    SPARES.with(|spares| {
        let mut room_bytes = (memory_bytes / SPARES_DIVISOR).min(SPARES_BYTES_MAX);
        for block in &spares.blocks {
            let Some(spare) = block.take() else { continue };
            if spare.is_old || spare.layout.size() > room_bytes {
                // SAFETY: a spare is a live allocation with this layout, and it has just left the list.
                unsafe { Jemalloc.dealloc(spare.start.as_ptr(), spare.layout) };
            } else {
                room_bytes -= spare.layout.size();
                block.set(Some(Spare { is_old: true, ..spare }));
            }
        }
        spares.room_bytes.set(room_bytes);
    });
}

// SAFETY: every block comes from jemalloc with the layout that was asked for, and has one owner: a spare leaves the
// list before it is handed out, and enters it only from `dealloc`, whose caller gives it up.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= SPARE_BYTES_MIN
            && let Some(start) = reuse(layout)
        {
            return start.as_ptr();
        }
        // SAFETY: the caller's promise about the layout is passed on.
        unsafe { Jemalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if layout.size() < SPARE_BYTES_MIN || !keep(start, layout) {
            // SAFETY: the caller gives up a block of jemalloc's with this layout.
            unsafe { Jemalloc.dealloc(start, layout) };
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise about the layout is passed on.
        unsafe { Jemalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller's promises are passed on; its block is one of jemalloc's with this layout.
        unsafe { Jemalloc.realloc(start, layout, bytes) }
    }
}

/// The spares of one thread.
struct Spares {
    blocks: [Cell<Option<Spare>>; SPARE_COUNT_MAX],
    /// Bytes that further spares may hold.
    room_bytes: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Spare {
    start: NonNull<u8>,
    layout: Layout,
    /// It has outlived a call of `tend_spares`.
    is_old: bool,
}

/// Keeps a freed block as a spare; false if there is no room.
#[cold]
fn keep(start: *mut u8, layout: Layout) -> bool {
    SPARES.with(|spares| {
        let Some(room_bytes) = spares.room_bytes.get().checked_sub(layout.size()) else { return false };
        let Some(free) = spares.blocks.iter().find(|block| block.get().is_none()) else { return false };
        free.set(NonNull::new(start).map(|start| Spare { start, layout, is_old: false }));
        spares.room_bytes.set(room_bytes);
        true
    })
}

/// A spare as a block with this layout, if one fits.
#[cold]
fn reuse(layout: Layout) -> Option<NonNull<u8>> {
    SPARES.with(|spares| {
        let block = spares.blocks.iter().find(|block| block.get().is_some_and(|spare| fits(spare.layout, layout)))?;
        let Spare { start, layout: had, .. } = block.get()?;
        // SAFETY: the spare is a live allocation with the layout `had`, whose alignment is that of `layout`. If this
        // fails it stays one, and on the list.
        let start = NonNull::new(unsafe { Jemalloc.realloc(start.as_ptr(), had, layout.size()) })?;
        block.set(None);
        spares.room_bytes.set(spares.room_bytes.get() + had.size());
        Some(start)
    })
}

/// True if jemalloc turns a block of one layout into one of the other in place, and no page of it stays unused.
fn fits(had: Layout, wanted: Layout) -> bool {
    // jemalloc has four size classes to each doubling.
    let class = |bytes: usize| bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2));
    had.align() == wanted.align()
        && class(had.size()) == class(wanted.size())
        && had.size() <= wanted.size().next_multiple_of(PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    /// Frees a block on a core with so much memory; true if the next allocation is that block with its pages.
    fn is_reused(memory_bytes: usize, freed_bytes: usize, wanted_bytes: usize) -> bool {
        tend_spares(memory_bytes);
        let [freed, wanted] = [freed_bytes, wanted_bytes].map(|bytes| Layout::array::<u8>(bytes).unwrap());
        // SAFETY: the sizes are above zero; the block is written within its size and freed once, with its layout.
        unsafe {
            let start = Heap.alloc(freed);
            start.write_bytes(7, freed_bytes);
            Heap.dealloc(start, freed);
        }
        let spare = SPARES.with(|spares| spares.blocks[0].get());
        // SAFETY: as above.
        let start = unsafe {
            let start = Heap.alloc(wanted);
            start.write_bytes(9, wanted_bytes);
            Heap.dealloc(start, wanted);
            start
        };
        tend_spares(memory_bytes);
        tend_spares(memory_bytes);
        assert!(SPARES.with(|spares| spares.blocks.iter().all(|block| block.get().is_none())));
        spare.is_some_and(|spare| spare.start.as_ptr() == start)
    }

    #[test]
    fn a_freed_block_serves_the_next_one_of_its_size_within_the_bound() {
        for (memory_bytes, freed_bytes, wanted_bytes, expected) in [
            (1 << 30, 64 * KIB, 64 * KIB, true),
            (1 << 30, 900 * KIB, 1024 * KIB, true),
            (1 << 30, 1000 * KIB, 1000 * KIB - 100, true),
            (1 << 30, 1024 * KIB, 900 * KIB, false),
            (1 << 30, 64 * KIB, 64 * KIB + 1, false),
            (1 << 30, 8 * KIB, 8 * KIB, false),
            (64 << 20, 300 * KIB, 300 * KIB, false),
            (0, 64 * KIB, 64 * KIB, false),
        ] {
            assert_eq!(is_reused(memory_bytes, freed_bytes, wanted_bytes), expected, "{freed_bytes} {wanted_bytes}");
        }
    }
}
