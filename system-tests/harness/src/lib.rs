//! What the system tests, the benchmarks and `testkit` share.
//!
//! Absent on purpose: any part of the server. The harness sees a server only as a process and its sockets, so a change
//! to the server does not rebuild it.

#![forbid(unsafe_code)]

pub mod about;
pub mod check;
pub mod clock;
pub mod cpu;
pub mod files;
pub mod host;
pub mod keys;
pub mod postgres;
pub mod print;
pub mod program;
pub mod progress;
pub mod query;
pub mod stats;
pub mod table;
pub mod timer;
pub mod weights;
