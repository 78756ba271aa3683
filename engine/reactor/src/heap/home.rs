//! Each core's own part of the heap: a jemalloc arena whose mappings are in the core's territory.
//!
//! Defragmentation copies a value into its core's pages. That frees memory only if the value was there before, so a
//! thread that works for another core allocates in that core's `Home`. This also puts the value on that core's NUMA
//! node.
//!
//! Invariant: a mapping is never unmapped or replaced, so it keeps its NUMA policy. Only its pages are returned.

use std::alloc::Layout;
use std::cell::Cell;
use std::ffi::{CStr, c_int, c_uint, c_void};
use std::ptr::null_mut;

use cache::{Territory, Visit};
use rustix::mm::{Advice, MapFlags, MprotectFlags, ProtFlags, madvise, mmap_anonymous, mprotect, munmap};
use tikv_jemalloc_sys::{MALLOCX_ALIGN, MALLOCX_ARENA, MALLOCX_TCACHE, MALLOCX_TCACHE_NONE, extent_hooks_t, mallctl};

thread_local! {
    /// The territory of this thread's core, if the cores are on several NUMA nodes.
    static TERRITORY: Cell<Option<Territory>> = const { Cell::new(None) };
}

/// Gives the calling thread an arena in `territory`. If jemalloc cannot create one, the thread keeps its shared arena.
pub fn settle_in(territory: Territory) {
    let table = extent_hooks_t {
        alloc: Some(map),
        purge_forced: Some(purge),
        split: Some(split),
        merge: Some(merge),
        ..extent_hooks_t::default()
    };
    let mut hooks: *mut Hooks = Box::leak(Box::new(Hooks { table, territory }));
    let (mut arena, mut bytes): (c_uint, _) = (0, size_of::<c_uint>());
    let (number, hooks) = ((&raw mut arena).cast(), (&raw mut hooks).cast());
    // SAFETY: the first control writes an `unsigned` and takes a pointer to hooks, which live forever. The second takes
    // an `unsigned`.
    let has_moved = unsafe {
        mallctl(c"arenas.create".as_ptr(), number, &raw mut bytes, hooks, size_of::<*mut Hooks>()) == 0
            && mallctl(c"thread.arena".as_ptr(), null_mut(), null_mut(), number, size_of::<c_uint>()) == 0
    };
    if has_moved {
        territory.set_heap_flags(MALLOCX_ARENA(arena as usize) | MALLOCX_TCACHE_NONE);
        TERRITORY.set(Some(territory).filter(|territory| territory.spans_nodes()));
    }
}

/// The NUMA node of a block, or `None` if that is unknown or all cores have the same.
pub(super) fn node_of(start: *mut u8) -> Option<usize> {
    TERRITORY.get()?.node_at(start.addr())
}

/// The node for which this thread is allocating, in the same way.
pub(super) fn wanted_node() -> Option<usize> {
    // The bits from that of the first arena on hold the arena's number.
    let (territory, arena_of) = (TERRITORY.get()?, |flags: c_int| flags / MALLOCX_ARENA(0));
    match Visit::flags() {
        0 => territory.node(),
        visited => territory.node_of_heap(|flags| arena_of(flags) == arena_of(visited)),
    }
}

/// The jemalloc arena of a core's thread, with a cache of freed blocks for the other threads that allocate in it. Until
/// `maintain` has been called, they use their own.
#[derive(Debug, Default)]
pub struct Home {
    flags: c_int,
    cache: c_uint,
}

impl Home {
    /// Call regularly on the core's thread. Defragmentation needs the cached blocks as gaps.
    pub fn maintain(&mut self, is_defragmenting: bool) {
        if self.flags == 0
            && let (Some(arena), Some(cache)) = (read_number(c"thread.arena"), read_number(c"tcache.create"))
        {
            *self = Home { flags: MALLOCX_ARENA(arena as usize) | MALLOCX_TCACHE(cache as usize), cache };
        } else if self.flags != 0 && is_defragmenting {
            let cache = (&raw mut self.cache).cast();
            // SAFETY: this control takes the number of a cache that no thread is using, which `&mut self` ensures.
            unsafe { mallctl(c"tcache.flush".as_ptr(), null_mut(), null_mut(), cache, size_of::<c_uint>()) };
        }
    }

    /// Runs `work` with this thread's allocations in this home.
    #[inline(always)]
    pub fn enter<T>(&mut self, work: impl FnOnce() -> T) -> T {
        let _visit = Visit::begin(self.flags);
        work()
    }
}

/// Reads one of jemalloc's controls of type `unsigned`.
fn read_number(name: &CStr) -> Option<c_uint> {
    let (mut number, mut bytes): (c_uint, _) = (0, size_of::<c_uint>());
    // SAFETY: the name is NUL-terminated, and jemalloc writes at most `bytes` bytes.
    let status = unsafe { mallctl(name.as_ptr(), (&raw mut number).cast(), &raw mut bytes, null_mut(), 0) };
    (status == 0).then_some(number)
}

/// jemalloc's flags for a block, if this thread is in another core's home.
#[inline]
pub(super) fn home_flags(layout: Layout) -> Option<c_int> {
    Some(Visit::flags()).filter(|flags| *flags != 0).map(|flags| flags | MALLOCX_ALIGN(layout.align()))
}

/// jemalloc passes each hook a pointer to the table, and so to the territory.
#[repr(C)]
struct Hooks {
    table: extent_hooks_t,
    territory: Territory,
}

/// Maps `bytes` between inaccessible margins. Without them the kernel would merge the mappings of different cores.
unsafe extern "C" fn map(
    hooks: *mut extent_hooks_t,
    at: *mut c_void,
    bytes: usize,
    alignment: usize,
    is_zero: *mut bool,
    is_committed: *mut bool,
    _: c_uint,
) -> *mut c_void {
    let page_bytes = rustix::param::page_size();
    let Some(total) = bytes.checked_add(alignment + 2 * page_bytes).filter(|_| at.is_null()) else { return null_mut() };
    // SAFETY: the mapping is new, and `bytes` from `start` lie inside it. jemalloc passes valid flags, and the table
    // that `settle_in` gave it, which is the first field of `Hooks`.
    unsafe {
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        let Ok(whole) = mmap_anonymous(null_mut(), total, ProtFlags::empty(), flags) else { return null_mut() };
        let start = whole.map_addr(|address| (address + page_bytes).next_multiple_of(alignment));
        if mprotect(start, bytes, MprotectFlags::READ | MprotectFlags::WRITE).is_err() {
            let _ = munmap(whole, total);
            return null_mut();
        }
        // The core's start reports whether binding is permitted.
        let _ = (*hooks.cast::<Hooks>()).territory.include(start.addr()..start.addr() + bytes);
        (*is_zero, *is_committed) = (true, true);
        start
    }
}

/// Returns pages to the kernel. Like the hooks below, it returns false on success.
unsafe extern "C" fn purge(
    _: *mut extent_hooks_t,
    start: *mut c_void,
    _: usize,
    offset: usize,
    bytes: usize,
    _: c_uint,
) -> bool {
    // SAFETY: jemalloc passes whole pages of a mapping from `map` that hold no allocation.
    unsafe { madvise(start.byte_add(offset), bytes, Advice::LinuxDontNeed).is_err() }
}

extern "C" fn split(_: *mut extent_hooks_t, _: *mut c_void, _: usize, _: usize, _: usize, _: bool, _: c_uint) -> bool {
    false
}

/// Adjacent blocks are in one mapping, because of the margins.
extern "C" fn merge(
    _: *mut extent_hooks_t,
    _: *mut c_void,
    _: usize,
    _: *mut c_void,
    _: usize,
    _: bool,
    _: c_uint,
) -> bool {
    false
}
