//! The system tests: scenarios that run real server processes on the harness. `pinion-bench` has a subcommand for each.
//!
//! - [`ops`], [`ops::cluster`] and [`ops::origins`] perform seeded operator actions, and check what survives.
//! - [`cluster`] injects faults into a cluster under traffic, and measures downtime and lost writes.
//! - [`kill`] crashes a server with an SSD tier.
//! - [`soak`] sends every command over connections that stall and break.
//! - [`diff`] compares Pinion's replies with Valkey's.
//! - [`staleness`] measures how old the values of local caches get under faults.

#![forbid(unsafe_code)]

pub mod cluster;
pub mod diff;
pub mod kill;
pub mod ops;
pub mod soak;
pub mod staleness;
mod wire;
