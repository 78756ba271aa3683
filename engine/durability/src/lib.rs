//! pinion-durability: every copy of the data outside a core's memory.
//!
//! `persistence` has snapshots and the append-only file, `replication` the stream to and from other servers, `ssd` the
//! files of the SSD tier, and `migration` the copy of slots to another node. This code runs on background threads, and
//! meets the cores only through sinks, messages and commands.
//!
//! Absent on purpose: client connections, Raft, backups and HTTP. The server starts the long-lived threads.

#![forbid(unsafe_code)]

pub mod migration;
pub mod persistence;
pub mod replication;
pub mod ssd;

// Registers the commands.
#[cfg(test)]
use rig as _;
