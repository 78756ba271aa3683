//! The process's allocator: jemalloc, with a small cache of large blocks per core.
//!
//! jemalloc's options are compiled in, so they apply however the binary was built. `_RJEM_MALLOC_CONF` in the
//! environment overrides them.
//!
//! Freed pages return to the kernel at once, so each new large value would have to fault in all its pages. To avoid
//! that, a core keeps its last few freed large blocks as *spares*, for 100 to 200 ms.
//!
//! Returning pages takes 100 to 400 us per megabyte, so a core returns those of a larger block in steps, between ticks.
//!
//! Invariants
//! - A spare, and a block that is being returned, is a live jemalloc allocation with no other owner.
//! - A spare is reused only for a size that needs at least as many pages, so a value never holds unused pages.
//! - A block that could hold a large value is reused only for its own NUMA node.
#![allow(unsafe_code)]

mod home;

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ptr::{NonNull, null_mut};

use cache::Visit;
use protocol::LARGE_BULK_MIN;
use rustix::mm::{Advice, madvise};
use tikv_jemalloc_sys::{MALLOCX_ALIGN, MALLOCX_TCACHE_NONE, MALLOCX_ZERO, mallctl, mallocx, rallocx, sdallocx};
use tikv_jemallocator::Jemalloc;

use self::home::home_flags;
pub use self::home::{Home, settle_in};

/// The smallest block that is kept as a spare. Smaller ones are kept by jemalloc's own thread cache.
const SPARE_BYTES_MIN: usize = 32 * 1024 + 1;
/// A core's spares may always take 1 / `SPARES_DIVISOR` of its memory, which no account counts.
const SPARES_DIVISOR: usize = 256;
const UNCHARGED_BYTES_MAX: usize = 64 << 20;
const SPARE_COUNT_MAX: usize = 64;
/// The bytes that one step returns to the kernel. Smaller blocks are freed at once.
const RETURNED_PER_STEP_BYTES: usize = 256 * 1024;
/// Once the blocks that wait to be returned take 1 / `RETURNING_DIVISOR` of a core's memory, others are freed at once.
const RETURNING_DIVISOR: usize = 8;
const RETURNING_COUNT_MAX: usize = 32;
/// The smallest page size.
const PAGE_BYTES: usize = 4096;

/// jemalloc's options. Free pages are returned at once and allocations get no extra page, so the RSS matches the memory
/// accounting. A thread caches few blocks per size, because it flushes half of them at once, and each may free a page.
/// Cores create their own arenas, so a few suffice for the other threads.
// SAFETY: jemalloc declares this symbol as a weak `const char *` for programs to define. A reference to an array has
// that layout, and the string is NUL-terminated.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: &[u8; 107] =
    b"dirty_decay_ms:0,muzzy_decay_ms:0,cache_oblivious:false,narenas:4,tcache_ncached_max:1-448:32|512-14336:20\0";

thread_local! {
    // `SPARES` has no destructor and no lazy initialization, so the allocator can use it at any time.
    static SPARES: Spares = const {
        Spares { blocks: [const { Cell::new(None) }; _], room_bytes: Cell::new(0), charged_bytes_max: Cell::new(0) }
    };
    static RETURNING: Returning = const {
        Returning { blocks: [const { Cell::new(None) }; _], bytes: Cell::new(0), bytes_max: Cell::new(0) }
    };
}

/// jemalloc, with spares on the threads that call `trim_spares`.
pub struct Heap;

/// Frees this thread's spares that have been unused since the previous call, and sets the limit on spares from
/// `memory_bytes`, the core's share of `maxmemory`. They may take `charged_bytes_max` more, which the core charges.
pub fn trim_spares(memory_bytes: usize, charged_bytes_max: usize) {
    RETURNING.with(|returning| returning.bytes_max.set(memory_bytes / RETURNING_DIVISOR));
    trim_spares_to((memory_bytes / SPARES_DIVISOR).min(UNCHARGED_BYTES_MAX), charged_bytes_max);
}

/// Like `trim_spares`, with the two parts of the limit given.
pub fn trim_spares_to(uncharged_bytes: usize, charged_bytes_max: usize) {
    SPARES.with(|spares| {
        let mut room_bytes = uncharged_bytes + charged_bytes_max;
        spares.charged_bytes_max.set(charged_bytes_max);
        for block in &spares.blocks {
            let Some(spare) = block.take() else { continue };
            if spare.is_old || spare.layout.size() > room_bytes {
                // SAFETY: a spare is a live allocation with this layout, and it was just removed from the list.
                unsafe { free_large(spare.start.as_ptr(), spare.layout) };
            } else {
                room_bytes -= spare.layout.size();
                block.set(Some(Spare { is_old: true, ..spare }));
            }
        }
        spares.room_bytes.set(room_bytes);
    });
}

/// The part of this thread's spares that the core charges.
pub fn spare_bytes() -> usize {
    SPARES.with(|spares| spares.charged_bytes_max.get().saturating_sub(spares.room_bytes.get()))
}

/// The bytes of freed blocks that this thread has yet to return to the kernel.
#[inline]
pub fn unreturned_bytes() -> usize {
    RETURNING.try_with(|returning| returning.bytes.get()).unwrap_or(0)
}

/// Returns some of those bytes.
#[cold]
pub fn return_some() {
    RETURNING.with(|returning| {
        let Some((place, block)) = returning.blocks.iter().find_map(|place| Some((place, place.take()?))) else {
            return;
        };
        let left_bytes = block.left_bytes.saturating_sub(RETURNED_PER_STEP_BYTES);
        returning.bytes.set(returning.bytes.get() - (block.left_bytes - left_bytes));
        if left_bytes == 0 {
            // SAFETY: the block is a live allocation with this layout, and it was just removed from the list.
            return unsafe { Jemalloc.dealloc(block.start, block.layout) };
        }
        let page_bytes = rustix::param::page_size();
        let from = (block.start.addr() + left_bytes).next_multiple_of(page_bytes);
        let to = (block.start.addr() + block.left_bytes) / page_bytes * page_bytes;
        // SAFETY: these whole pages are inside a block whose content nobody reads again. If the call fails, jemalloc
        // returns them with the rest.
        let _ = unsafe { madvise(block.start.with_addr(from).cast(), to - from, Advice::LinuxDontNeed) };
        place.set(Some(Freed { left_bytes, ..block }));
    });
}

/// Keeps glibc from reserving 64 MiB of address space for every thread. Its allocator serves only itself and zstd.
pub fn limit_glibc_arenas() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes no pointers, and sets one parameter under the allocator's lock.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, 8);
    }
}

/// Turns jemalloc's cache of small freed blocks on or off for this thread. Without it, blocks fill the oldest gaps.
pub fn set_thread_cache(mut is_on: bool) {
    let (name, value) = (c"thread.tcache.enabled".as_ptr(), (&raw mut is_on).cast());
    // SAFETY: the name is NUL-terminated, and this control takes one `bool`, which is valid during the call.
    let status = unsafe { mallctl(name, null_mut(), null_mut(), value, size_of::<bool>()) };
    debug_assert_eq!(status, 0);
}

// SAFETY: every block comes from jemalloc with the requested layout and has one owner. A spare is removed from the list
// before it is returned, and is added only by `dealloc`, whose caller gives up the block. A home's cache is used only
// during `Home::enter`, and so by one thread at a time.
unsafe impl GlobalAlloc for Heap {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.size() >= SPARE_BYTES_MIN
            && let Some(start) = reuse(layout)
        {
            return start.as_ptr();
        }
        // SAFETY: the caller guarantees a valid layout.
        unsafe { home_flags(layout).map_or_else(|| Jemalloc.alloc(layout), |it| mallocx(layout.size(), it).cast()) }
    }

    #[inline]
    unsafe fn dealloc(&self, start: *mut u8, layout: Layout) {
        if layout.size() < LARGE_BULK_MIN {
            // SAFETY: the caller gives up a jemalloc block with this layout.
            unsafe {
                match home_flags(layout) {
                    Some(flags) => sdallocx(start.cast(), layout.size(), flags),
                    None => Jemalloc.dealloc(start, layout),
                }
            }
        } else {
            // SAFETY: as above.
            unsafe { keep_or_free(start, layout) };
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller guarantees a valid layout.
        unsafe {
            match home_flags(layout) {
                Some(flags) => mallocx(layout.size(), flags | MALLOCX_ZERO).cast(),
                None => Jemalloc.alloc_zeroed(layout),
            }
        }
    }

    #[inline]
    unsafe fn realloc(&self, start: *mut u8, layout: Layout, bytes: usize) -> *mut u8 {
        // SAFETY: the caller guarantees a valid new size, and a jemalloc block with this layout.
        unsafe {
            match home_flags(layout) {
                Some(flags) => rallocx(start.cast(), bytes, flags).cast(),
                None => Jemalloc.realloc(start, layout, bytes),
            }
        }
    }
}

/// The spares of one thread.
struct Spares {
    blocks: [Cell<Option<Spare>>; SPARE_COUNT_MAX],
    /// Bytes that further spares may hold.
    room_bytes: Cell<usize>,
    /// The last part of that room, whose use is charged.
    charged_bytes_max: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Spare {
    start: NonNull<u8>,
    layout: Layout,
    node: Option<usize>,
    /// It has survived one call of `trim_spares`.
    is_old: bool,
}

/// The freed blocks of one thread whose pages are being returned.
struct Returning {
    blocks: [Cell<Option<Freed>>; RETURNING_COUNT_MAX],
    /// The sum of their `left_bytes`, and its limit, which is 0 on a thread that is not a core's.
    bytes: Cell<usize>,
    bytes_max: Cell<usize>,
}

#[derive(Clone, Copy)]
struct Freed {
    start: *mut u8,
    layout: Layout,
    /// The bytes at its start that have not been returned.
    left_bytes: usize,
}

/// Keeps a block in a cache or as a spare, or else frees it.
///
/// # Safety
/// The caller gives up a jemalloc block with this layout.
#[cold]
unsafe fn keep_or_free(start: *mut u8, layout: Layout) {
    if layout.size() < SPARE_BYTES_MIN {
        let cache = if home::node_of(start) == home::wanted_node() { Visit::flags() } else { MALLOCX_TCACHE_NONE };
        // SAFETY: the caller guarantees it.
        unsafe { sdallocx(start.cast(), layout.size(), cache | MALLOCX_ALIGN(layout.align())) };
    } else if !keep(start, layout) {
        // SAFETY: the caller guarantees it.
        unsafe { free_large(start, layout) };
    }
}

/// Frees a block, in steps if it is large and there is room to keep it meanwhile.
///
/// # Safety
/// The caller gives up a jemalloc block with this layout.
#[cold]
unsafe fn free_large(start: *mut u8, layout: Layout) {
    RETURNING.with(|Returning { blocks, bytes, bytes_max }| {
        let has_room = bytes.get() < bytes_max.get() && layout.size() > RETURNED_PER_STEP_BYTES;
        if let Some(place) = blocks.iter().find(|place| has_room && place.get().is_none()) {
            place.set(Some(Freed { start, layout, left_bytes: layout.size() }));
            bytes.set(bytes.get() + layout.size());
        } else {
            // SAFETY: the caller guarantees it.
            unsafe { Jemalloc.dealloc(start, layout) };
        }
    });
}

/// Keeps a freed block as a spare. Returns false if there is no room.
#[cold]
fn keep(start: *mut u8, layout: Layout) -> bool {
    SPARES.with(|spares| {
        let Some(room_bytes) = spares.room_bytes.get().checked_sub(layout.size()) else { return false };
        let Some(free) = spares.blocks.iter().find(|block| block.get().is_none()) else { return false };
        free.set(NonNull::new(start).map(|start| Spare {
            start,
            layout,
            node: home::node_of(start.as_ptr()),
            is_old: false,
        }));
        spares.room_bytes.set(room_bytes);
        true
    })
}

/// Takes a spare that fits `layout`, if there is one.
#[cold]
fn reuse(layout: Layout) -> Option<NonNull<u8>> {
    SPARES.with(|spares| {
        let node = home::wanted_node();
        let suits = |spare: Spare| spare.node == node && fits(spare.layout, layout);
        let block = spares.blocks.iter().find(|block| block.get().is_some_and(suits))?;
        let Spare { start, layout: had, .. } = block.get()?;
        // SAFETY: the spare is a live allocation with the layout `had`, which has the alignment of `layout`. If the
        // call fails, the spare stays valid and on the list.
        let start = NonNull::new(unsafe { Jemalloc.realloc(start.as_ptr(), had, layout.size()) })?;
        block.set(None);
        spares.room_bytes.set(spares.room_bytes.get() + had.size());
        Some(start)
    })
}

/// True if jemalloc can resize a block from `had` to `wanted` in place, without leaving a page unused.
fn fits(had: Layout, wanted: Layout) -> bool {
    // jemalloc has four size classes per doubling.
    let class = |bytes: usize| bytes.next_multiple_of(1 << ((bytes - 1).ilog2() - 2));
    had.align() == wanted.align()
        && class(had.size()) == class(wanted.size())
        && had.size() <= wanted.size().next_multiple_of(PAGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIB: usize = 1024;

    /// Frees a block on a core with `memory_bytes`, and returns true if the next allocation reuses it.
    fn is_reused(memory_bytes: usize, freed_bytes: usize, wanted_bytes: usize) -> bool {
        trim_spares(memory_bytes, 0);
        let [freed, wanted] = [freed_bytes, wanted_bytes].map(|bytes| Layout::array::<u8>(bytes).unwrap());
        // SAFETY: the sizes are above zero; the block is written within its size and freed once, with its layout.
        unsafe {
            let start = Heap.alloc(freed);
            start.write_bytes(7, freed_bytes);
            Heap.dealloc(start, freed);
        }
        let spare = SPARES.with(|spares| spares.blocks[0].get());
        // SAFETY: the size is above zero; the block is written within its size and freed once, with its layout.
        let start = unsafe {
            let start = Heap.alloc(wanted);
            start.write_bytes(9, wanted_bytes);
            Heap.dealloc(start, wanted);
            start
        };
        trim_spares(memory_bytes, 0);
        trim_spares(memory_bytes, 0);
        assert!(SPARES.with(|spares| spares.blocks.iter().all(|block| block.get().is_none())));
        spare.is_some_and(|spare| spare.start.as_ptr() == start)
    }

    #[test]
    fn a_freed_block_is_reused_for_a_similar_size_within_the_limit() {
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
