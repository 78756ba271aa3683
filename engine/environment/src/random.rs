//! Random numbers for IDs and delays. They are not fit for secrets.

use std::hash::{BuildHasher, RandomState};

/// Returns a random number. Each `RandomState` has different keys, seeded by the OS.
pub fn random() -> u64 {
    RandomState::new().hash_one(())
}

/// A unique ID of 40 hexadecimal digits, the format of Redis's replication and node IDs.
pub fn random_name() -> String {
    format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32)
}
