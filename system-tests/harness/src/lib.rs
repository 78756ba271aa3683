//! What the system tests, the benchmarks and `testkit` share.
//!
//! - [`process`] is the launcher, with [`program`] to find binaries and [`ports`] to listen on.
//! - A [`node`] is a server that restarts on the same files and address. [`cluster`] forms a cluster of them.
//! - [`proxy`] injects faults into TCP connections.
//! - [`seeds`] runs a scenario for many seeds, and reports the [`check`]s that they violate.
//! - [`history`] judges reads by the writes to their key, and [`order`] judges all commands together.
//!
//! Absent on purpose: any part of the server. The harness sees a server only as a process and its sockets, so a change
//! to the server does not rebuild it.

#![forbid(unsafe_code)]

pub mod about;
pub mod check;
pub mod clock;
pub mod cluster;
pub mod cpu;
pub mod files;
pub mod history;
pub mod host;
pub mod keys;
pub mod launch;
pub mod node;
pub mod order;
pub mod ports;
pub mod postgres;
pub mod print;
pub mod process;
pub mod program;
pub mod progress;
pub mod proxy;
pub mod query;
pub mod seeds;
pub mod stats;
pub mod svg;
pub mod table;
pub mod template;
pub mod timer;
pub mod weights;
