//! Maps a key to its slot and hash.
//!
//! Slots are those of Redis Cluster: CRC16 (XMODEM) modulo 16384 of the key, or of its hash tag (the bytes between the
//! first `{` and the next `}`, if there are any). The hash is xxh3 with a seed that is fixed for the life of the data.
//!
//! Inside the process, items carry the *position* of their slot instead of its number. Positions reorder the slots so
//! that each shard owns one contiguous range, even if slots are assigned to shards round-robin.
//!
//! Absent on purpose: slot ownership.

use crc::{CRC_16_XMODEM, Crc, Table};
use item::KeyPlace;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The number of hash slots, as in Redis Cluster.
pub const SLOT_COUNT: u16 = 16384;

/// The number of databases.
pub const DATABASE_COUNT: usize = 16;

const CRC: Crc<u16, Table<16>> = Crc::<u16, Table<16>>::new(&CRC_16_XMODEM);

const BLOCK_BYTES: usize = 8;

/// For each position in a block, what a byte there adds to the CRC16. For `{`, it also has a higher bit of its own.
static TERMS: [[u32; 256]; BLOCK_BYTES] = {
    let (crc, mut terms, mut at) = (CRC, [[0; 256]; BLOCK_BYTES], 0);
    while at < 256 * BLOCK_BYTES {
        let (position, byte) = (at / 256, at % 256);
        let brace = ((byte == b'{' as usize) as u32) << (16 + position);
        terms[position][byte] = crc.table()[BLOCK_BYTES - 1 - position][byte] as u32 | brace;
        at += 1;
    }
    terms
};

/// The base-2 logarithm of `SLOT_COUNT`.
const SLOT_BITS: u32 = SLOT_COUNT.ilog2();

/// How slots are assigned to shards. A standalone server uses contiguous ranges, so it can advertise its cores by slot
/// range. A cluster node interleaves them, because it owns one long range that all its cores must share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotMap {
    /// Each shard owns every `2^shift`th slot; 0 means contiguous ranges.
    shift: u32,
}

impl SlotMap {
    /// One contiguous range of slots per shard.
    pub const RANGES: SlotMap = SlotMap { shift: 0 };

    /// Assigns slot `s` to shard `s % shard_count`. Returns `None` unless `shard_count` is a power of two.
    pub fn interleaved(shard_count: usize) -> Option<SlotMap> {
        let is_possible = shard_count.is_power_of_two() && shard_count <= usize::from(SLOT_COUNT);
        is_possible.then(|| SlotMap { shift: shard_count.ilog2() })
    }

    /// The position of a slot: its bits rotated so that the shard number comes first.
    #[inline]
    pub fn position(self, slot: u16) -> u16 {
        if self.shift == 0 {
            return slot;
        }
        let slot = u32::from(slot);
        ((slot << (SLOT_BITS - self.shift) | slot >> self.shift) & u32::from(SLOT_COUNT - 1)) as u16
    }

    /// The slot at a position.
    pub fn slot_at(self, position: u16) -> u16 {
        SlotMap { shift: SLOT_BITS - self.shift }.position(position)
    }

    /// A plain function from key to position, for callers that cannot store the map.
    pub fn position_of(self) -> fn(&[u8]) -> u16 {
        const fn by<const SHIFT: u32>() -> fn(&[u8]) -> u16 {
            |key| SlotMap { shift: SHIFT }.position(slot(key))
        }
        const ALL: [fn(&[u8]) -> u16; SLOT_BITS as usize + 1] = [
            slot,
            by::<1>(),
            by::<2>(),
            by::<3>(),
            by::<4>(),
            by::<5>(),
            by::<6>(),
            by::<7>(),
            by::<8>(),
            by::<9>(),
            by::<10>(),
            by::<11>(),
            by::<12>(),
            by::<13>(),
            by::<14>(),
        ];
        ALL[self.shift as usize]
    }
}

/// Maps keys to their `KeyPlace`. It must not change during the life of the data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Routing {
    /// Seed of the key hash.
    pub seed: u64,
    /// How slots are assigned to shards.
    pub map: SlotMap,
}

impl Routing {
    /// The routing of a standalone server.
    pub const fn with_seed(seed: u64) -> Routing {
        Routing { seed, map: SlotMap::RANGES }
    }

    /// The slot position and hash of `key`.
    #[inline]
    pub fn place(self, key: &[u8]) -> KeyPlace {
        KeyPlace { slot: self.map.position(slot(key)), hash: xxh3_64_with_seed(key, self.seed) }
    }
}

/// The slot of `key`.
#[inline]
pub fn slot(key: &[u8]) -> u16 {
    match crc16(key) {
        (_, true) => slot_by_tag(key),
        (crc, false) => crc % SLOT_COUNT,
    }
}

#[inline(never)]
fn slot_by_tag(key: &[u8]) -> u16 {
    crc16(tag(key)).0 % SLOT_COUNT
}

/// The hash tag of `key`, or the whole key if it has none.
fn tag(key: &[u8]) -> &[u8] {
    let Some(open) = key.iter().position(|&b| b == b'{') else { return key };
    let inner = &key[open + 1..];
    match inner.iter().position(|&b| b == b'}') {
        None | Some(0) => key,
        Some(close) => &inner[..close],
    }
}

/// The CRC16 of `bytes` and whether they contain `{`, computed in one pass.
#[inline(always)]
fn crc16(bytes: &[u8]) -> (u16, bool) {
    // Leading zeros do not change this CRC, so the bytes before the whole blocks count as the end of a block.
    let (head, blocks) = bytes.as_rchunks::<BLOCK_BYTES>();
    let mut sum = match *head {
        [a] => sum_of_terms(&[a]),
        [a, b] => sum_of_terms(&[a, b]),
        [a, b, c] => sum_of_terms(&[a, b, c]),
        [a, b, c, d] => sum_of_terms(&[a, b, c, d]),
        [a, b, c, d, e] => sum_of_terms(&[a, b, c, d, e]),
        [a, b, c, d, e, f] => sum_of_terms(&[a, b, c, d, e, f]),
        [a, b, c, d, e, f, g] => sum_of_terms(&[a, b, c, d, e, f, g]),
        _ => 0,
    };
    let mut all = sum;
    for block in blocks {
        let carried = TERMS[0][usize::from((sum >> 8) as u8)] ^ TERMS[1][usize::from(sum as u8)];
        sum = sum_of_terms(block);
        all |= sum;
        sum ^= carried;
    }
    (sum as u16, all > u32::from(u16::MAX))
}

/// Combines the terms of a block's last bytes. The lookups are independent; byte by byte, each would wait for the last.
#[inline(always)]
fn sum_of_terms<const COUNT: usize>(bytes: &[u8; COUNT]) -> u32 {
    (0..COUNT).fold(0, |sum, at| sum ^ TERMS[BLOCK_BYTES - COUNT + at][usize::from(bytes[at])])
}

/// Up to 16 bytes as one big-endian number, read as two overlapping halves.
#[inline]
pub fn padded(bytes: &[u8]) -> u128 {
    let length = bytes.len();
    if let [a, b, c] = *bytes {
        return u32::from_be_bytes([0, a, b, c]).into();
    }
    if let (Some(first), Some(last)) = (bytes.first_chunk::<8>(), bytes.last_chunk::<8>()) {
        let (first, last) = (u64::from_be_bytes(*first), u64::from_be_bytes(*last));
        return u128::from(first) << (8 * (length - 8)) | u128::from(last);
    }
    if let (Some(first), Some(last)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        let (first, last) = (u32::from_be_bytes(*first), u32::from_be_bytes(*last));
        return u128::from(first) << (8 * (length - 4)) | u128::from(last);
    }
    bytes.iter().fold(0, |number, &b| number << 8 | u128::from(b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn slots_are_those_of_redis_cluster() {
        let table: &[(&str, u16)] = &[
            ("", 0),
            ("123456789", 12739),
            ("foo", 12182),
            ("bar", 5061),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("user1000", 3443),
            ("foo{bar}{zap}", 5061),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("{}", 15257),
            ("{", 4092),
            ("0123456789abcdef", 10405),
            ("0123456789abcdef0", 12149),
            ("{a}0123456789abcdef0", 15495),
        ];
        for (key, expected) in table {
            assert_eq!(slot(key.as_bytes()), *expected, "{key}");
        }
    }

    #[test]
    fn a_shard_has_one_run_of_positions_under_either_map() {
        for shard_count in [1, 2, 8, 64, 16384] {
            let map = SlotMap::interleaved(shard_count).unwrap();
            let run = usize::from(SLOT_COUNT) / shard_count;
            for slot in 0..SLOT_COUNT {
                let position = map.position(slot);
                assert_eq!(usize::from(position) / run, usize::from(slot) % shard_count);
                assert_eq!((map.slot_at(position), SlotMap::RANGES.position(slot)), (slot, slot));
            }
            assert_eq!(map.position_of()(b"foo"), map.position(12182));
        }
        assert_eq!((SlotMap::interleaved(12), SlotMap::interleaved(1 << 15)), (None, None));
    }

    proptest! {
        #[test]
        fn blocks_have_the_crc_of_their_bytes(key in proptest::collection::vec(any::<u8>(), 0..100)) {
            let expected = (Crc::<u16>::new(&CRC_16_XMODEM).checksum(&key), key.contains(&b'{'));
            prop_assert_eq!(crc16(&key), expected);
        }
    }
}
