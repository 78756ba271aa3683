//! The SSD tier of one shard. It does no I/O itself.
//!
//! ```text
//!   L1 evicts --offer--> admission --> stream: frames are buffered in a piece --DiskOp::Write--> region of the file
//!                                                                             <--write_done--- frames are indexed
//!   L1 misses --look_up--> piece in memory, or index --DiskOp::Read--> one read --read_done--> the item, checked
//!   any write --invalidate--> the index forgets the key, before the write is acknowledged
//! ```
//!
//! The owner performs the [`DiskOp`]s and reports their results, in any order. Times are arguments.
//!
//! Invariants, numbered as in the tests
//! - I1 A key is invalidated here before a change to it is acknowledged.
//! - I2 The index points only to frames that were written completely.
//! - I3 A change to a key cancels its pending write; any bytes already written become a hole.
//! - I4 An entry found to be wrong is removed only if the index still holds that entry.
//! - I5 A region's generation changes before it is written again. Every frame's checksum covers its generation and
//!   offset.
//! - I6 A region is not reused while it is being read or its items are being moved.
//! - I7 An item that changed or was dropped while it was being read is not loaded back into memory.
//! - I8 A flush invalidates everything at once, by incrementing a counter (the epoch) that each frame must match.
//! - I12 Two processes never encrypt with the same key, even if both continue from the same file.
//! - A miss is always correct; a stale value never is.
//!
//! docs/internals/ssd-format.md specifies the format.
//!
//! Absent on purpose: files (except the index's mapping), rings, clocks and locks. `unsafe` is in [`raw`] only.
#![deny(unsafe_code)]

mod admission;
mod bans;
mod budget;
mod cipher;
mod frame;
mod geometry;
mod hits;
mod index;
mod inspect;
mod keyring;
pub mod raw;
mod reclaim;
mod shared;
mod slot;
mod stats;
mod stream;
mod superblock;
mod tier;

pub use admission::{AdmissionOptions, Rejection};
pub use bans::BAN_WORDS;
pub use budget::Budget;
pub use cipher::DataKey;
pub use frame::FRAME_BYTES_MAX;
pub use geometry::{BLOCK_BYTES, FILE_BYTES_MAX, Geometry, PIECE_BYTES, REGION_BYTES_MAX};
pub use inspect::{Inspection, RegionFindings};
pub use keyring::{Keyring, Salt};
pub use shared::{key_slots_of, stamp_of};
pub use stats::Stats;
pub use stream::WriteId;
pub use superblock::{KEYS_MAX, SUPERBLOCKS_BYTES, Superblock, SuperblockError, VERSION, WrappedKey};
pub use tier::{
    DiskOp, Fetched, Item, LargeItem, LookUp, MovedKeys, Offer, PieceWrite, QUEUED_BYTES_MIN, ReadBudget, ReadId,
    ReadRoom, SizeLimits, Step, Tier, TierOptions, Walk, id_of, words_for,
};
