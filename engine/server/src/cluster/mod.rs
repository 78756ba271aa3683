//! Cluster membership: the Raft member, joining, links to other nodes, slot migration and health.

pub(crate) mod consensus;
pub(crate) mod dial;

pub(crate) mod health;
mod host;
mod lost_shard;
pub mod migration;
pub(crate) mod nodes_file;
pub(crate) mod peers;
mod raft_log;
mod repairs;
pub(crate) mod seed_watch;
pub(crate) mod seeds;
mod users;
mod watchdog;
