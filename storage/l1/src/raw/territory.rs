//! Which addresses belong to which core, and on which NUMA node their pages are.
//!
//! A core's *territory* is the mappings of its arena and of its part of the heap.
//!
//! Invariants
//! - A range is recorded before its pages are used, and stays for the life of the process.
//! - Nothing here allocates or locks after `Territories::new`, because the heap's allocator calls it.
//! - Once `set_strict` and every concurrent `include` have returned, all recorded ranges have the new policy.

use std::cell::Cell;
use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicUsize};

/// The maximum number of NUMA nodes that the kernel supports.
const NODES_MAX: usize = 1024;
/// Mappings grow geometrically, so a terabyte on one core needs fewer than this.
const RANGES_MAX: usize = 256;

thread_local! {
    /// The allocator's flags for the heap that this thread is visiting; 0 for its own.
    static HEAP_FLAGS: Cell<i32> = const { Cell::new(0) };
}

/// The territories of all cores.
#[derive(Debug)]
pub struct Territories {
    cores: Box<[Ranges]>,
    /// The kernel is told which node each range prefers.
    has_policy: bool,
    /// Pages may come from no other node.
    is_strict: AtomicBool,
    spans_nodes: bool,
}

#[derive(Debug)]
struct Ranges {
    node: Option<usize>,
    /// The start and the end of each. One that is still being recorded ends at 0.
    bounds: [[AtomicUsize; 2]; RANGES_MAX],
    count: AtomicUsize,
    /// The allocator's flags for visitors of the core's heap.
    heap_flags: AtomicI32,
}

impl Ranges {
    fn iter(&self) -> impl Iterator<Item = Range<usize>> {
        let bounds = &self.bounds[..self.count.load(SeqCst).min(RANGES_MAX)];
        bounds.iter().map(|[start, end]| (end.load(SeqCst), start.load(SeqCst))).map(|(end, start)| start..end)
    }
}

impl Territories {
    /// Empty territories for cores on these nodes. They are never freed, since the heap outlives every thread.
    pub fn new(nodes: &[Option<usize>], has_policy: bool, is_strict: bool) -> &'static Territories {
        let ranges = |&node| {
            let bounds = [const { [const { AtomicUsize::new(0) }; 2] }; RANGES_MAX];
            Ranges { node, bounds, count: AtomicUsize::new(0), heap_flags: AtomicI32::new(0) }
        };
        let spans_nodes = has_policy && nodes.iter().any(|node| *node != nodes[0]);
        let cores = nodes.iter().map(ranges).collect();
        Box::leak(Box::new(Territories { cores, has_policy, is_strict: is_strict.into(), spans_nodes }))
    }

    /// The territory of a core.
    pub fn of(&'static self, core: usize) -> Territory {
        Territory { all: self, core }
    }

    /// The core whose territory has this address.
    pub fn core_at(&self, address: usize) -> Option<usize> {
        self.cores.iter().position(|core| core.iter().any(|range| range.contains(&address)))
    }

    /// Forbids or allows pages from other nodes. Existing pages stay where they are.
    pub fn set_strict(&self, is_strict: bool) {
        self.is_strict.store(is_strict, SeqCst);
        for core in &self.cores {
            for (node, range) in core.iter().filter_map(|range| Some((core.node?, range))) {
                // The first range of each core has shown that the call is permitted.
                let _ = bind(&range, node, is_strict);
            }
        }
    }
}

/// The territory of one core.
#[derive(Clone, Copy, Debug)]
pub struct Territory {
    all: &'static Territories,
    core: usize,
}

impl Territory {
    /// The node of the core's CPU, if it is pinned to one.
    pub fn node(self) -> Option<usize> {
        self.all.cores[self.core].node
    }

    /// True if some core's memory belongs on another node.
    #[inline]
    pub fn spans_nodes(self) -> bool {
        self.all.spans_nodes
    }

    /// Adds a new mapping. Its pages then come from the core's node, whichever thread touches them first.
    ///
    /// # Errors
    /// The error of `mbind`, which most containers forbid.
    pub fn include(self, range: Range<usize>) -> io::Result<()> {
        let own = &self.all.cores[self.core];
        let bounds = own.bounds.get(own.count.fetch_add(1, SeqCst));
        if let Some([start, end]) = bounds {
            start.store(range.start, SeqCst);
            end.store(range.end, SeqCst);
        }
        let Some(node) = own.node.filter(|_| self.all.has_policy) else { return Ok(()) };
        loop {
            let is_strict = self.all.is_strict.load(SeqCst);
            // A range that is not recorded could not be relaxed.
            bind(&range, node, is_strict && bounds.is_some())?;
            if self.all.is_strict.load(SeqCst) == is_strict {
                return Ok(());
            }
        }
    }

    /// The node to which an address belongs, if it is in any core's territory.
    pub fn node_at(self, address: usize) -> Option<usize> {
        let is_own = self.all.cores[self.core].iter().any(|range| range.contains(&address));
        self.all.cores[if is_own { self.core } else { self.all.core_at(address)? }].node
    }

    /// Publishes the flags with which the threads of other nodes allocate in this core's heap.
    pub fn set_heap_flags(self, flags: i32) {
        self.all.cores[self.core].heap_flags.store(flags, Relaxed);
    }

    /// The node of the first core whose flags match.
    pub fn node_of_heap(self, matches: impl Fn(i32) -> bool) -> Option<usize> {
        self.all.cores.iter().find(|core| matches(core.heap_flags.load(Relaxed)))?.node
    }

    /// Makes this core's thread allocate on the node of core `owner`, until the result is dropped.
    pub fn visit(self, owner: usize) -> Visit {
        let owner = &self.all.cores[owner];
        Visit::begin(if owner.node == self.node() { 0 } else { owner.heap_flags.load(Relaxed) })
    }
}

/// The time in which a thread allocates in another core's heap.
#[derive(Debug)]
#[must_use]
pub struct Visit {
    flags_before: i32,
}

impl Visit {
    /// Begins a visit with the allocator's `flags`.
    #[inline(always)]
    pub fn begin(flags: i32) -> Visit {
        Visit { flags_before: HEAP_FLAGS.replace(flags) }
    }

    /// The flags of this thread's current visit; 0 without one.
    #[inline(always)]
    pub fn flags() -> i32 {
        HEAP_FLAGS.get()
    }
}

impl Drop for Visit {
    #[inline(always)]
    fn drop(&mut self) {
        HEAP_FLAGS.set(self.flags_before);
    }
}

fn bind(range: &Range<usize>, node: usize, is_strict: bool) -> io::Result<()> {
    let mode = if is_strict { libc::MPOL_BIND } else { libc::MPOL_PREFERRED };
    let mut mask = [0u64; NODES_MAX / 64];
    *mask.get_mut(node / 64).ok_or(io::ErrorKind::InvalidInput)? = 1 << (node % 64);
    // SAFETY: mbind(2) only sets where the range's pages come from and changes no byte of them. `mask` outlives the
    // call and has the declared number of bits (the kernel subtracts one).
    let done =
        unsafe { libc::syscall(libc::SYS_mbind, range.start, range.len(), mode, mask.as_ptr(), NODES_MAX + 1, 0) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_lead_to_cores_and_only_other_nodes_are_visited() {
        let all = Territories::new(&[Some(0), Some(0), Some(1)], false, false);
        for core in 0..3 {
            all.of(core).include(4096 * (core + 1)..4096 * (core + 2)).unwrap();
            all.of(core).set_heap_flags(10 + core as i32);
        }
        assert_eq!([4095, 4096, 8192, 16_384].map(|at| all.core_at(at)), [None, Some(0), Some(1), None]);
        assert_eq!([8192, 12_288].map(|at| all.of(0).node_at(at)), [Some(0), Some(1)]);
        let visit = all.of(0).visit(2);
        assert_eq!((all.of(0).visit(1), Visit::flags()).1, 0);
        assert_eq!(Visit::flags(), 12);
        drop(visit);
        assert_eq!(Visit::flags(), 0);
    }
}
