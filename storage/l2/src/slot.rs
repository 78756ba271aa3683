//! An index slot: eight bytes per item.
//!
//! ```text
//!  63          48 47        44 43  42 41         36 35                                0
//!  +-------------+------------+------+-------------+----------------------------------+
//!  |  tag, 16    | generation | heat |   blocks    |  offset in units of 16 bytes, 36 |
//!  +-------------+------------+------+-------------+----------------------------------+
//! ```
//!
//! No frame has offset 0, so a zero word is an empty slot. `blocks` is the number of blocks to read, minus one.
//! `generation` is the region's reuse count modulo 16, so a stale slot from any of the region's previous 15 generations
//! is recognised without a disk read. Of `heat`, the lower bit marks a frame that has had a hit, and the upper one a
//! chunk.

use crate::geometry::{BLOCK_BYTES, OFFSET_BITS, PIECE_BYTES, UNIT_BYTES};

const BLOCKS_SHIFT: u32 = 36;
const HEAT_SHIFT: u32 = 42;
const GENERATION_SHIFT: u32 = 44;
const TAG_SHIFT: u32 = 48;
const HEAT_MAX: u64 = 3;
const HIT: u64 = 1 << HEAT_SHIFT;
const CHUNK: u64 = 2 << HEAT_SHIFT;
const BLOCKS_MAX: u64 = (PIECE_BYTES / BLOCK_BYTES) as u64;

const _: () = assert!(BLOCKS_MAX == 1 << (HEAT_SHIFT - BLOCKS_SHIFT));

/// The location of one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Slot(pub u64);

impl Slot {
    /// A slot for the frame of `bytes` at file offset `file_offset`.
    pub fn new(id: u64, file_offset: u64, bytes: usize, generation: u64) -> Slot {
        let units = file_offset / UNIT_BYTES;
        debug_assert!(units != 0 && units >> OFFSET_BITS == 0 && file_offset.is_multiple_of(UNIT_BYTES));
        let blocks = ((file_offset % BLOCK_BYTES as u64) as usize + bytes).div_ceil(BLOCK_BYTES) as u64;
        debug_assert!((1..=BLOCKS_MAX).contains(&blocks), "a frame lies in one piece");
        Slot(
            units
                | ((blocks - 1) << BLOCKS_SHIFT)
                | ((generation & 15) << GENERATION_SHIFT)
                | (u64::from(tag_of(id)) << TAG_SHIFT),
        )
    }

    /// The slot in a word; `None` if it is empty.
    #[inline]
    pub fn of(word: u64) -> Option<Slot> {
        (word != 0).then_some(Slot(word))
    }

    /// Where the frame begins in the file.
    #[inline]
    pub fn file_offset(self) -> u64 {
        (self.0 & ((1 << OFFSET_BITS) - 1)) * UNIT_BYTES
    }

    /// The bytes to read, starting at the frame's first block.
    #[inline]
    pub fn read_bytes(self) -> usize {
        ((self.0 >> BLOCKS_SHIFT & (BLOCKS_MAX - 1)) as usize + 1) * BLOCK_BYTES
    }

    /// A full bucket drops the slot for which this is least. That spares chunks, whose loss costs a whole large value.
    #[inline]
    pub fn heat(self) -> u64 {
        self.0 >> HEAT_SHIFT & HEAT_MAX
    }

    /// True if the frame has been read.
    #[inline]
    pub fn was_hit(self) -> bool {
        self.0 & HIT != 0
    }

    /// This slot after a read.
    #[inline]
    pub fn hit(self) -> Slot {
        Slot(self.0 | HIT)
    }

    /// True if the frame is a chunk, and so no key. In an index of version 0.3, it has had two hits instead.
    #[inline]
    pub fn is_chunk(self) -> bool {
        self.0 & CHUNK != 0
    }

    /// This slot, for a chunk or for a key.
    #[inline]
    pub fn for_chunk(self, is_chunk: bool) -> Slot {
        Slot(self.0 & !CHUNK | if is_chunk { CHUNK } else { 0 })
    }
    /// True if the slot may belong to this generation of its region.
    #[inline]
    pub fn may_be_of(self, generation: u64) -> bool {
        self.0 >> GENERATION_SHIFT & 15 == generation & 15
    }

    /// The low 16 bits of the key's ID, which distinguish keys that share a bucket.
    #[inline]
    pub fn tag(self) -> u16 {
        (self.0 >> TAG_SHIFT) as u16
    }

    /// True if both slots point to the same frame, whatever their heat.
    #[inline]
    pub fn is_same(self, other: Slot) -> bool {
        (self.0 ^ other.0) & !(HEAT_MAX << HEAT_SHIFT) == 0
    }
}

/// The low 16 bits of a key's ID, which play no part in selecting its bucket.
#[inline]
pub(crate) fn tag_of(id: u64) -> u16 {
    id as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slot_fields_round_trip() {
        let slot = Slot::new(0xabcd_0000_0000_1234, 3 * 4096 + 4080, 32, 0x17);
        assert_eq!((slot.file_offset(), slot.read_bytes(), slot.tag()), (3 * 4096 + 4080, 2 * 4096, 0x1234));
        assert!(slot.may_be_of(7) && !slot.may_be_of(8));
        let often = slot.hit().hit().for_chunk(true);
        assert_eq!((slot.heat(), often.heat(), often.file_offset()), (0, 3, slot.file_offset()));
        assert!(often.is_same(slot) && !often.is_same(Slot::new(1, 4096, 32, 7)));
        assert_eq!(Slot::of(0), None);
    }
}
