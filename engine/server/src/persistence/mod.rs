//! Persistence: snapshots, the append-only file, their encryption, and loading them.

pub mod aof;
pub(crate) mod aside;
pub mod data_files;
pub mod distributor;
pub(crate) mod keep;
pub(crate) mod key_file;
pub mod load;
pub(crate) mod load_plan;
pub(crate) mod pairing;
pub(crate) mod reload;
pub(crate) mod replica_position;
pub mod saves;
pub(crate) mod sealed;
pub(crate) mod shard_position;
pub(crate) mod ssd_commands;
