//! Persistence: snapshots, the append-only file, their encryption, and loading them.

pub mod aof;
pub mod aside;
pub mod data_files;
pub(crate) mod distributor;
pub(crate) mod keep;
pub mod key_file;
pub mod load;
mod load_plan;
pub(crate) mod pairing;
mod reload;
pub mod replica_position;
pub mod saves;
pub mod sealed;
pub(crate) mod shard_position;
pub(crate) mod ssd_commands;

pub use self::distributor::Distributor;
pub use self::keep::sync_parent;
pub use self::load_plan::LoadPlan;
pub use self::reload::Reloader;

/// The checksum of a part of a backup. It is here because the hash is compiled with its caller.
#[inline(never)]
pub fn checksum(bytes: &[u8]) -> u64 {
    xxhash_rust::xxh3::xxh3_64(bytes)
}
