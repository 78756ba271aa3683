//! pinion-cluster-sim: whole servers, with all their threads and the real Raft, on simulated time.
//!
//! ```text
//!   chaos, or a test --starts, stops, asks--> Server --Environment--> kernel: threads, clocks, network, disks
//! ```
//!
//! Invariants
//! - A run depends only on its seed and its build.
//! - A process has one run. Libraries keep counters in statics, and the memory of a crashed node is never freed.
//!
//! Absent on purpose: io_uring, which `pinion-sim` covers; TLS, origins and HTTP.
#![deny(unsafe_code)]

pub mod chaos;
mod connection;
pub mod kernel;
mod node;
mod run;

pub use self::connection::Connection;
pub use self::node::Server;
pub use self::run::{directory, poll_until, simulate, wait_until};
