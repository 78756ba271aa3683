//! The Pinion server: the program around the event loops.
//!
//! `runtime` reads the settings, gives each core a ring and starts all threads. `admin`, `backup`, `cluster` and
//! `handshakes` hold the slow work, which stays off the cores.
//!
//! Absent on purpose: work per request, per tick or per byte, because `cargo build --release` does not optimize this
//! crate. It does not know how a request is served, or the formats of snapshots and the replication stream.

#![deny(unsafe_code)]

mod admin;
mod backup;
pub mod cluster;
mod control;
mod handshakes;
mod notify;
pub mod runtime;

// Registers the commands.
#[cfg(test)]
use rig as _;
