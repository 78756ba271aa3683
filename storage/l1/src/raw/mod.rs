//! The only module of this crate with `unsafe` code.
//!
//! Invariants
//! - A [`SegmentMemory`] is the only way to its bytes: the arena carves each range once, and the value is not cloned.
//! - A [`SegmentMemory`] keeps the mapping alive, so it may outlive the arena and move to another thread.
//!
//! Absent on purpose: free lists, limits and records. Everything that can be safe code is outside this module.
#![allow(unsafe_code)]

mod arena;
mod extent;
mod page;
mod prefault;
mod prefetch;
mod territory;
mod vectors;

pub use arena::{Arena, Line, SegmentMemory};
pub use page::page_bytes;
pub use prefault::Prefault;
pub use prefetch::{prefetch, prefetch_value};
pub use territory::{Territories, Territory, Visit};
pub use vectors::vectorized;
