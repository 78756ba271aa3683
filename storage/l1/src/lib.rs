//! The memory tier: a log-structured store of items.
//!
//! ```text
//!   Store (one shard)                              Memory (one core)
//!   +-----------------------------------+          +---------------------------+
//!   | index: slot -> table -> entry     |  charges | accounts, limit, feedback |
//!   | log:   chains of segments         | -------> | free segments <- arena    |
//!   | heap:  values above 16 KiB        |          | ghost table, cursors      |
//!   | wheel: timers of items with a TTL |          +---------------------------+
//!   +-----------------------------------+                       ^
//!                     ^                make_room                |
//!                     +---------- evicts and compacts ----------+
//! ```
//!
//! Why a log: the order of segments is the FIFO order that S3-FIFO needs, so eviction needs no per-item links; no
//! allocator overhead separates the limit from resident memory; and records go to the SSD tier unchanged.
//!
//! Invariants
//! - A lookup returns only the last value stored, and never an expired one.
//! - No live record is evicted while memory use (the charged bytes) is at most 90 to 97 % of the effective limit:
//!   the core's quota of the configured limit, corrected by RSS readings.
//! - A write never evicts its own keys, and a write that fails evicts nothing.
//! - One call moves at most 1024 index entries and does reclaim in proportion to the bytes it adds.
//! - A lookup allocates nothing, nor does an overwrite with a record of the same length.
//!
//! Absent on purpose: sockets, disks, clocks, threads and the meaning of commands. `unsafe` is in [`raw`] only.
#![deny(unsafe_code)]

mod allocation;
mod eviction;
mod heap;
mod index;
mod log;
mod memory;
pub mod raw;
mod reclaim;
mod store;
#[cfg(test)]
mod tests;
mod wheel;

pub use allocation::{GROWING_BYTES_MIN, allocated_size, growth_capacity, reallocate_bytes, shares_pages};
pub use eviction::s3fifo::Tuning;
pub use eviction::{Balance, Decision, NewItem, Order, Policy};
pub use heap::Object;
pub use log::Queue;
pub use memory::{
    Growth, HUGE_LIMIT_BYTES_MIN, Handover, LIMIT_BYTES_MIN, LargeValues, Memory, MemoryBudget, MemoryOptions, NoRoom,
    Statistics, Usage,
};
pub use raw::{Prefault, Territories, Territory, Visit, prefetch};
pub use reclaim::{defragment, evicting_at_most, maintain_room, make_room, make_room_to_retry, sweep};
pub use store::{
    Budget, Cause, CompressionStats, Due, Footprint, Item, LagHistogram, ObjectCell, Probe, Put, RemovedItem, Store,
    StoreOptions, Stored, Value, cursor_of, transfer,
};
