//! pinion-allocator: makes `reactor::heap` the allocator of the program that links this crate.
//!
//! The allocator's entry points are compiled with the crate that declares it. The program's crate is not optimized, and
//! the reactor's crate is also linked by tests with allocators of their own.

#![forbid(unsafe_code)]

use reactor::heap::Heap;

/// Serves every heap allocation. The arena that stores the items is mapped separately.
#[global_allocator]
static HEAP: Heap = Heap;
