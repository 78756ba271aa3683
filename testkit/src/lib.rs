//! Support code shared by the tests of all crates.
//!
//! Invariants
//! - Every function panics on failure. A missing program fails the test; it never skips it.
//! - Servers listen on free loopback ports, keep their files in temporary directories, and are killed on drop.
//! - `wait_until` is the only place where a test sleeps.

#![deny(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code, with real processes and a real clock")]

mod allocator;
#[cfg(feature = "certificates")]
mod certificates;
mod fuzz;
mod generated;
mod seeds;
#[cfg(feature = "servers")]
mod servers;
mod wait;

pub use allocator::{CountingAllocator, allocation_count};
#[cfg(feature = "certificates")]
pub use certificates::{Authority, TlsFiles};
pub use fuzz::corpus;
pub use generated::check_generated;
pub use seeds::seeds;
#[cfg(feature = "servers")]
pub use servers::*;
pub use wait::{WAIT_TIMEOUT, wait_until};
