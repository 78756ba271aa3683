//! Compresses strings with zstd, and a dictionary for each key family.
//!
//! ```text
//!   a shard's Compressor --samples--> Dictionaries --train, off the cores--> catalog --> every Compressor
//!                                                                                  |
//!                           a follower's catalog <--snapshot, AOF, replication-- updates
//! ```
//!
//! Invariants
//! - Whatever stores a compressed value holds its dictionary, so a dictionary ends with its last value.
//! - A dictionary's ID is a hash of its content, so a value whose dictionary was lost finds no other.
//! - A write never waits for the trainer.
//!
//! Absent on purpose: records, files, threads, and the choice of which items are cold.
#![deny(unsafe_code)]

mod compressor;
mod cover;
mod dictionaries;
mod dictionary;
mod samples;
#[cfg(test)]
mod tests;
mod training;
mod updates;

pub use compressor::Compressor;
pub use dictionaries::{Decompressor, Dictionaries, Options};
pub use dictionary::{Dictionary, id_of, plain_length};
pub use samples::Samples;
pub use updates::Checkpoint;

/// The lengths of the values that are compressed. A longer one would take more than a tick's budget.
pub const VALUE_BYTES: std::ops::RangeInclusive<usize> = 64..=16 * 1024;

/// The longest prefix that names a family.
const PREFIX_BYTES_MAX: usize = 32;

/// The family of a key: all up to its first colon. It is empty if there is none, or if that looks like an ID.
#[inline]
pub fn family_of(key: &[u8]) -> &[u8] {
    let mut digits = 0;
    for (at, byte) in key.iter().enumerate().take(PREFIX_BYTES_MAX) {
        digits += u8::from(byte.is_ascii_digit());
        if digits > 2 {
            break;
        } else if *byte == b':' {
            return &key[..=at];
        }
    }
    &[]
}
