//! The superblock, which describes a tier's file in its first blocks.
//!
//! ```text
//!  byte 0      8        16        20      24         32         40      44      48      56         60
//!  [ magic ][ check ][ version ][ flags ][ sequence ][ identity ][ shard ][ count ][ seed ][ region ][ regions ]
//!  64         72       80               88             96              112      120     128
//!  [ buckets ][ asked ][ words' check ][ written ms ][ boot, 16 bytes ][ stamp ][ keys ][ key 0 ][ key 1 ] ...
//!
//!  704, after the last of 8 keys
//!  [ inode ][ slot map, 4 ]
//!
//!  a key: [ its first sequence, 8 ][ nonce, 12 ][ wrapped key with its tag, 48 ][ zero, 4 ]
//! ```
//!
//! There are two copies, and each write replaces the older one, so a torn write leaves the other intact.
//!
//! Invariants
//! - No input makes [`Superblock::read`] panic.
//! - A superblock that it returns has valid sizes, which cannot make other code panic either.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64;

use crate::geometry::{BLOCK_BYTES, Geometry, UNIT_BYTES};
use crate::index::BUCKET_WORDS;

const MAGIC: &[u8; 8] = b"pinionS1";
/// The current format version, which added values in chunks.
pub const VERSION: u32 = 5;
const VERSION_OF_BANS: u32 = 4;
const VERSION_OF_SLOT_EPOCHS: u32 = 3;
/// The format version that added a salt per region to the shared state of encrypted files.
const VERSION_OF_SALTS: u32 = 2;
const VERSION_FIRST: u32 = 1;
const CLEAN: u32 = 1;
const ENCRYPTED: u32 = 1 << 1;
const CHECKED_FROM: usize = 16;
/// An upper bound on the sequence that no real file reaches.
const SEQUENCE_END: u64 = 1 << 63;
const KEYS_AT: usize = 128;
const KEY_BYTES: usize = 72;
/// The maximum number of data keys per file.
pub const KEYS_MAX: usize = 8;
/// The bytes at the start of a file that hold both copies.
pub const SUPERBLOCKS_BYTES: usize = 2 * BLOCK_BYTES;

/// The offset of the inode number, right after the space for the last key.
const INODE_AT: usize = KEYS_AT + KEYS_MAX * KEY_BYTES;

const SLOT_MAP_AT: usize = INODE_AT + size_of::<u64>();

const _: () = assert!(SLOT_MAP_AT + size_of::<u32>() <= BLOCK_BYTES);

/// A data key encrypted with the key from the key file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WrappedKey {
    /// The sequence number of the first region generation that this key encrypts. It applies until the next key's.
    pub from_sequence: u64,
    /// The nonce used to wrap it.
    pub nonce: [u8; 12],
    /// The encrypted key and its authentication tag.
    pub wrapped: [u8; 48],
}

/// The persistent description of one shard's file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// Incremented with every superblock written.
    pub sequence: u64,
    /// A random number shared by all files of a directory, drawn when they were created.
    pub identity: u64,
    /// The shard that owns this file.
    pub shard: u32,
    /// The number of shards.
    pub shard_count: u32,
    /// Seed of the key hash.
    pub seed: u64,
    /// Sizes of the file.
    pub geometry: Geometry,
    /// Buckets of the index.
    pub buckets: u64,
    /// The total size requested for all files when they were created.
    pub asked_bytes: u64,
    /// After a clean shutdown, the checksum of the shared state (including the index) that was saved to disk.
    pub saved_words: Option<u64>,
    /// When this was written, in Unix milliseconds.
    pub written_ms: u64,
    /// The boot ID of the machine that wrote it.
    pub boot: [u8; 16],
    /// The identifier that the writing process also put into the shared state. If the two differ, that state is stale.
    pub stamp: u64,
    /// The data keys, oldest first; `None` if the file is not encrypted.
    pub keys: Option<Vec<WrappedKey>>,
    /// The format version of the file and its shared state, as written by the last server.
    pub version: u32,
    /// The file's inode number, which differs in a copy.
    pub inode: u64,
    /// An opaque code for how slots are assigned to shards.
    pub slot_map: u32,
}

/// Why a file has no usable superblock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuperblockError {
    /// The superblock area is all zeroes.
    Empty,
    /// The file is not an SSD tier's.
    Foreign,
    /// The superblock is corrupt.
    Damaged,
    /// The format version is not supported.
    Version(u32),
}

impl fmt::Display for SuperblockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SuperblockError::Empty => f.write_str("it is empty"),
            SuperblockError::Foreign => f.write_str("it is not an SSD tier file"),
            SuperblockError::Damaged => f.write_str("its superblock is damaged"),
            SuperblockError::Version(version) => write!(f, "it has format {version}, and this is format {VERSION}"),
        }
    }
}

impl Superblock {
    /// Returns the newest superblock in the first `SUPERBLOCKS_BYTES` of a file.
    ///
    /// # Errors
    /// The file has no usable superblock.
    pub fn read(bytes: &[u8]) -> Result<Superblock, SuperblockError> {
        let copies: Vec<_> = bytes.as_chunks::<BLOCK_BYTES>().0.iter().take(2).map(|block| decode(block)).collect();
        let reasons = copies.iter().filter_map(|copy| copy.as_ref().err());
        // If either copy has an unknown version, a newer release wrote last, and the readable copy is outdated.
        if let Some(version) = reasons.clone().find(|why| matches!(why, SuperblockError::Version(_))) {
            return Err(*version);
        }
        if let Some(found) = copies.iter().flatten().max_by_key(|found| found.sequence) {
            return Ok(found.clone());
        }
        if bytes.iter().all(|byte| *byte == 0) {
            return Err(SuperblockError::Empty);
        }
        Err(reasons.copied().max_by_key(|why| *why == SuperblockError::Damaged).unwrap_or(SuperblockError::Foreign))
    }

    /// True if a tier could have written this superblock.
    fn is_possible(&self) -> bool {
        // An index has no more slots than the file has frame offsets.
        let buckets_max = self.geometry.file_bytes() / UNIT_BYTES / BUCKET_WORDS as u64;
        let is_index = self.buckets.is_multiple_of(2) && (2..=buckets_max).contains(&self.buckets);
        // Format 2 existed only for encrypted files.
        let is_format = self.keys.is_some() || self.version != VERSION_OF_SALTS;
        let is_file = self.geometry.is_possible() && is_index && is_format;
        is_file && self.shard < self.shard_count && self.sequence < SEQUENCE_END
    }

    /// True if this file's shared state has a salt for each region.
    pub(crate) fn has_salts(&self) -> bool {
        self.keys.is_some() && self.version >= VERSION_OF_SALTS
    }

    /// True if this file's shared state has an epoch for each hash slot.
    pub(crate) fn has_slot_epochs(&self) -> bool {
        self.version >= VERSION_OF_SLOT_EPOCHS
    }

    /// True if this file's shared state has counters for invalidated tags and prefixes.
    pub fn has_bans(&self) -> bool {
        self.version >= VERSION_OF_BANS
    }

    /// The file offset of this copy.
    pub fn file_offset(&self) -> u64 {
        self.sequence % 2 * BLOCK_BYTES as u64
    }

    /// Encodes the superblock as one block.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![0; BLOCK_BYTES];
        let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
        let flags = u32::from(self.saved_words.is_some()) * CLEAN + u32::from(self.keys.is_some()) * ENCRYPTED;
        put(0, MAGIC);
        put(16, &self.version.to_le_bytes());
        put(20, &flags.to_le_bytes());
        put(24, &self.sequence.to_le_bytes());
        put(32, &self.identity.to_le_bytes());
        put(40, &self.shard.to_le_bytes());
        put(44, &self.shard_count.to_le_bytes());
        put(48, &self.seed.to_le_bytes());
        put(56, &self.geometry.region_bytes.to_le_bytes());
        put(60, &self.geometry.region_count.to_le_bytes());
        put(64, &self.buckets.to_le_bytes());
        put(72, &self.asked_bytes.to_le_bytes());
        put(80, &self.saved_words.unwrap_or(0).to_le_bytes());
        put(88, &self.written_ms.to_le_bytes());
        put(96, &self.boot);
        put(112, &self.stamp.to_le_bytes());
        let keys = self.keys.as_deref().unwrap_or_default();
        assert!(keys.len() <= KEYS_MAX, "old keys are dropped before new ones come");
        put(120, &(keys.len() as u64).to_le_bytes());
        put(INODE_AT, &self.inode.to_le_bytes());
        put(SLOT_MAP_AT, &self.slot_map.to_le_bytes());
        for (number, key) in keys.iter().enumerate() {
            let at = KEYS_AT + number * KEY_BYTES;
            put(at, &key.from_sequence.to_le_bytes());
            put(at + 8, &key.nonce);
            put(at + 20, &key.wrapped);
        }
        let check = xxh3_64(&bytes[CHECKED_FROM..]);
        bytes[8..16].copy_from_slice(&check.to_le_bytes());
        bytes
    }
}

fn decode(bytes: &[u8]) -> Result<Superblock, SuperblockError> {
    let u32_at = |at: usize| u32::from_le_bytes(*bytes[at..].first_chunk().expect("a block is longer"));
    let u64_at = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("a block is longer"));
    if !bytes.starts_with(MAGIC) {
        return Err(SuperblockError::Foreign);
    }
    if xxh3_64(&bytes[CHECKED_FROM..]) != u64_at(8) {
        return Err(SuperblockError::Damaged);
    }
    let version = u32_at(16);
    if !(VERSION_FIRST..=VERSION).contains(&version) {
        return Err(SuperblockError::Version(version));
    }
    let flags = u32_at(20);
    let key = |number: usize| {
        let at = KEYS_AT + number * KEY_BYTES;
        WrappedKey {
            from_sequence: u64_at(at),
            nonce: *bytes[at + 8..].first_chunk().expect("a block is longer"),
            wrapped: *bytes[at + 20..].first_chunk().expect("a block is longer"),
        }
    };
    let key_count =
        usize::try_from(u64_at(120)).ok().filter(|count| *count <= KEYS_MAX).ok_or(SuperblockError::Damaged)?;
    let superblock = Superblock {
        sequence: u64_at(24),
        identity: u64_at(32),
        shard: u32_at(40),
        shard_count: u32_at(44),
        seed: u64_at(48),
        geometry: Geometry { region_bytes: u32_at(56), region_count: u32_at(60) },
        buckets: u64_at(64),
        asked_bytes: u64_at(72),
        saved_words: (flags & CLEAN != 0).then(|| u64_at(80)),
        written_ms: u64_at(88),
        boot: *bytes[96..].first_chunk().expect("a block is longer"),
        stamp: u64_at(112),
        keys: (flags & ENCRYPTED != 0).then(|| (0..key_count).map(key).collect()),
        version,
        inode: u64_at(INODE_AT),
        slot_map: u32_at(SLOT_MAP_AT),
    };
    // Anyone can compute the checksum, so a correct one does not prove that the sizes are valid.
    if superblock.is_possible() { Ok(superblock) } else { Err(SuperblockError::Damaged) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn superblock(sequence: u64) -> Superblock {
        let key = |from_sequence| WrappedKey { from_sequence, nonce: [7; 12], wrapped: [9; 48] };
        Superblock {
            sequence,
            identity: 1,
            shard: 2,
            shard_count: 8,
            seed: 3,
            geometry: Geometry { region_bytes: 1 << 24, region_count: 64 },
            buckets: 1000,
            asked_bytes: 1 << 33,
            saved_words: sequence.is_multiple_of(2).then_some(77),
            version: 1 + sequence as u32 % 3,
            slot_map: 1,
            written_ms: 4,
            boot: [5; 16],
            stamp: 6,
            keys: (sequence != 2).then(|| vec![key(0), key(9)]),
            inode: 7,
        }
    }

    fn write(file: &mut [u8], superblock: &Superblock) {
        file[superblock.file_offset() as usize..][..BLOCK_BYTES].copy_from_slice(&superblock.encode());
    }

    #[test]
    fn the_newest_valid_copy_wins() {
        let mut file = vec![0; SUPERBLOCKS_BYTES];
        assert_eq!(Superblock::read(&file), Err(SuperblockError::Empty));
        for sequence in 1..5 {
            write(&mut file, &superblock(sequence));
            assert_eq!(Superblock::read(&file), Ok(superblock(sequence)));
        }
        for at in [0, 8, 60, 700] {
            let mut torn = file.clone();
            torn[at] ^= 1;
            assert_eq!(Superblock::read(&torn), Ok(superblock(3)), "byte {at} of the newest");
            torn[BLOCK_BYTES + at] ^= 1;
            assert!(
                matches!(Superblock::read(&torn), Err(SuperblockError::Damaged | SuperblockError::Foreign)),
                "byte {at}"
            );
        }
    }

    #[test]
    fn foreign_files_are_recognised() {
        assert_eq!(Superblock::read(&[1; SUPERBLOCKS_BYTES]), Err(SuperblockError::Foreign));
        assert_eq!(Superblock::read(&[]), Err(SuperblockError::Empty));
        let mut file = vec![0; SUPERBLOCKS_BYTES];
        for sequence in [2, 3] {
            // The copy from before the newer version is still there, but outdated.
            write(&mut file, &superblock(sequence));
            file[16] = 9;
            let check = xxh3_64(&file[CHECKED_FROM..BLOCK_BYTES]);
            file[8..16].copy_from_slice(&check.to_le_bytes());
            assert_eq!(Superblock::read(&file), Err(SuperblockError::Version(9)));
        }
    }

    /// Regression: a forged superblock with a valid checksum and impossible sizes made the server and `pinion-l2`
    /// panic.
    #[test]
    fn impossible_sizes_count_as_damage() {
        type Change = fn(&mut Superblock);
        let changes: [(&str, Change); 12] = [
            ("no region size", |it| it.geometry.region_bytes = 0),
            ("no power of two", |it| it.geometry.region_bytes -= 4096),
            ("a small region", |it| it.geometry.region_bytes = 4096),
            ("a huge region", |it| it.geometry.region_bytes = 1 << 31),
            ("few regions", |it| it.geometry.region_count = 3),
            ("more than a tebibyte", |it| it.geometry.region_count = u32::MAX),
            ("an odd number of buckets", |it| it.buckets = 3),
            ("no buckets", |it| it.buckets = 0),
            ("no shards", |it| it.shard_count = 0),
            ("no next sequence", |it| it.sequence = u64::MAX - 1),
            ("more buckets than items", |it| it.buckets = 1 << 60),
            ("salts for nothing", |it| (it.version, it.keys) = (2, None)),
        ];
        for (what, change) in changes {
            let (mut file, mut superblock) = (vec![0; SUPERBLOCKS_BYTES], superblock(2));
            change(&mut superblock);
            write(&mut file, &superblock);
            assert_eq!(Superblock::read(&file), Err(SuperblockError::Damaged), "{what}");
        }
    }
}
