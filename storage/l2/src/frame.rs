//! A frame: the on-disk form of an item.
//!
//! ```text
//!  byte 0                                                                                multiple of 16
//!  +---------+---------+---------------+--------------+---------+----------------+-------+-----+
//!  |  check  |   id    | payload bytes | record bytes |  epoch  |  item record   | value | pad |
//!  |    8    |    8    |       4       |      4       |    8    |                |       |     |
//!  +---------+---------+---------------+--------------+---------+----------------+-------+-----+
//!
//!  check   xxh3 of all following bytes up to the pad, seeded with the frame's `FrameAddress`
//!  id      the key's hash, mixed with its database
//!  epoch   how often that database was flushed; the upper half: how often the key's slot was dropped
//!  value   only for a long value, whose record is a stub
//!  The two highest bits of `record bytes` are the frame's `Part`.
//! ```
//!
//! Invariants
//! - No input makes [`verify`] panic or read outside its slice.
//! - A frame at the wrong offset, or from an earlier generation of its region, fails its checksum.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::geometry::{BLOCK_BYTES, OFFSET_BITS, PIECE_BYTES, UNIT_BYTES};
use crate::shared::REUSE_BITS;

pub(crate) const HEAD_BYTES: usize = 32;
const CHECK_BYTES: usize = 8;

/// The maximum frame size, so that one block-aligned reclaim read always contains a whole frame.
pub const FRAME_BYTES_MAX: usize = PIECE_BYTES - BLOCK_BYTES;

const PART_SHIFT: u32 = 30;

/// Which part of an item a frame holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    /// All of it.
    Whole,
    /// The description of a value that is stored in chunks.
    Head,
    /// One of those chunks.
    Chunk,
}

/// Identifies where and when a frame was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameAddress {
    /// The random number drawn when the tier's index was last initialised. Frames from before that fail their checksum.
    pub era: u64,
    /// The region's generation, which changes each time the region is reused.
    pub generation: u64,
    /// The frame's offset in the file.
    pub file_offset: u64,
}

impl FrameAddress {
    /// The seed of the frame's checksum. Within an era it repeats only when the low 28 bits of the generation wrap
    /// around, and by then every frame has been overwritten.
    fn seed(self) -> u64 {
        self.era ^ ((self.generation << OFFSET_BITS) | (self.file_offset / UNIT_BYTES))
    }

    /// The sequence number of the region's generation.
    pub fn sequence(self) -> u64 {
        sequence_of(self.generation)
    }

    /// A 96-bit number that no other frame of this era has, used as the encryption nonce.
    pub fn number(self) -> u128 {
        u128::from(self.sequence()) << OFFSET_BITS | u128::from(self.file_offset / UNIT_BYTES)
    }
}

/// A generation's sequence number, from a tier-wide counter that advances whenever a region is opened for writing.
pub(crate) fn sequence_of(generation: u64) -> u64 {
    generation >> REUSE_BITS
}

/// A frame that was read and verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Frame<'a> {
    pub id: u64,
    pub epoch: u64,
    pub part: Part,
    /// The bytes of an `item::Record`.
    pub record: &'a [u8],
    /// The value, if the record is a stub.
    pub value: Option<&'a [u8]>,
    /// Bytes from its start to the next frame.
    pub bytes: usize,
}

/// The size of a frame with this payload and authentication tag.
#[inline]
pub(crate) fn bytes_for(payload_bytes: usize, tag_bytes: usize) -> usize {
    (HEAD_BYTES + payload_bytes + tag_bytes).next_multiple_of(UNIT_BYTES as usize)
}

/// The contents of a frame to encode.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Payload<'a> {
    pub id: u64,
    pub epoch: u64,
    pub part: Part,
    pub record: &'a [u8],
    pub value: Option<&'a [u8]>,
}

/// Encodes a frame at the start of `into`, which must have room for it and `tag_bytes` more.
pub(crate) fn encode(into: &mut [u8], address: FrameAddress, payload: &Payload<'_>, tag_bytes: usize) {
    let Payload { id, epoch, part, record, value } = *payload;
    let value = value.unwrap_or_default();
    let payload_bytes = record.len() + value.len();
    let into = &mut into[..bytes_for(payload_bytes, tag_bytes)];
    into[8..16].copy_from_slice(&id.to_le_bytes());
    into[16..20].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
    into[20..24].copy_from_slice(&(record.len() as u32 | (part as u32) << PART_SHIFT).to_le_bytes());
    into[24..32].copy_from_slice(&epoch.to_le_bytes());
    let (own, rest) = into[HEAD_BYTES..].split_at_mut(record.len());
    own.copy_from_slice(record);
    rest[..value.len()].copy_from_slice(value);
    rest[value.len()..].fill(0);
    mark(into, address, payload_bytes + tag_bytes);
}

/// Writes the checksum of a frame with `bytes` after its header.
pub(crate) fn mark(frame: &mut [u8], address: FrameAddress, bytes: usize) {
    let check = xxh3_64_with_seed(&frame[CHECK_BYTES..HEAD_BYTES + bytes], address.seed());
    frame[..CHECK_BYTES].copy_from_slice(&check.to_le_bytes());
}

/// Verifies the checksum of the frame at the start of `bytes` and returns its payload size.
pub(crate) fn verify(bytes: &[u8], address: FrameAddress, tag_bytes: usize) -> Option<usize> {
    let check = u64::from_le_bytes(*bytes.first_chunk()?);
    let (payload_bytes, record_bytes, _) = layout(bytes)?;
    if payload_bytes > FRAME_BYTES_MAX || record_bytes > payload_bytes || record_bytes == 0 {
        return None;
    }
    let checked = bytes.get(CHECK_BYTES..HEAD_BYTES + payload_bytes + tag_bytes)?;
    (xxh3_64_with_seed(checked, address.seed()) == check).then_some(payload_bytes)
}

/// Parses the frame at the start of `bytes`, which must be verified and decrypted.
pub(crate) fn parse(bytes: &[u8], tag_bytes: usize) -> Option<Frame<'_>> {
    let number = |at: usize| bytes.get(at..)?.first_chunk().copied().map(u64::from_le_bytes);
    let (payload_bytes, record_bytes, part) = layout(bytes)?;
    let payload = bytes.get(HEAD_BYTES..)?.get(..payload_bytes)?;
    let (record, value) = payload.split_at_checked(record_bytes)?;
    let value = (!value.is_empty()).then_some(value);
    Some(Frame { id: number(8)?, epoch: number(24)?, part, record, value, bytes: bytes_for(payload_bytes, tag_bytes) })
}

/// The ID of the frame that `bytes` would start with, unless it is zero. Nothing is verified.
pub(crate) fn id_at(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(CHECK_BYTES..)?.first_chunk()?)).filter(|id| *id != 0)
}

/// The ID and size of the chunk that `bytes` seem to start with. Nothing is verified.
pub(crate) fn chunk_at(bytes: &[u8], tag_bytes: usize) -> Option<(u64, usize)> {
    let (payload_bytes, ..) =
        layout(bytes).filter(|(bytes, _, part)| *part == Part::Chunk && *bytes <= FRAME_BYTES_MAX)?;
    Some((id_at(bytes)?, bytes_for(payload_bytes, tag_bytes)))
}

/// The payload size, record size and part that a frame's header states.
fn layout(bytes: &[u8]) -> Option<(usize, usize, Part)> {
    let field = |at: usize| bytes.get(at..)?.first_chunk().copied().map(u32::from_le_bytes);
    let part = *[Part::Whole, Part::Head, Part::Chunk].get((field(20)? >> PART_SHIFT) as usize)?;
    Some((field(16)? as usize, (field(20)? & ((1 << PART_SHIFT) - 1)) as usize, part))
}

/// How many bytes are needed to verify the frame that `bytes` may start with; `None` if no frame starts like that.
pub(crate) fn needed_bytes(bytes: &[u8], tag_bytes: usize) -> Option<usize> {
    if bytes.len() < HEAD_BYTES {
        return Some(HEAD_BYTES);
    }
    let (payload_bytes, ..) = layout(bytes).filter(|(payload_bytes, ..)| *payload_bytes <= FRAME_BYTES_MAX)?;
    Some(bytes_for(payload_bytes, tag_bytes))
}

/// True if `bytes` may be the start of a frame that extends past their end.
pub(crate) fn is_truncated(bytes: &[u8], tag_bytes: usize) -> bool {
    let payload_bytes = bytes.get(16..20).and_then(|field| field.first_chunk().copied()).map(u32::from_le_bytes);
    payload_bytes.is_none_or(|payload_bytes| {
        let payload_bytes = payload_bytes as usize;
        payload_bytes <= FRAME_BYTES_MAX && bytes_for(payload_bytes, tag_bytes) > bytes.len()
    })
}

/// True if `bytes` start with the zero padding that follows the last frame of each disk write.
pub(crate) fn is_padding(bytes: &[u8]) -> bool {
    bytes.iter().take(HEAD_BYTES).all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: FrameAddress = FrameAddress { era: 5, generation: 7, file_offset: 4096 };

    fn decode(bytes: &[u8], address: FrameAddress) -> Option<Frame<'_>> {
        verify(bytes, address, 0).and_then(|_| parse(bytes, 0))
    }

    #[test]
    fn a_frame_is_valid_only_at_its_offset_and_generation() {
        for (record, value) in [(&b"record"[..], None), (b"r", Some(&b"a long value"[..]))] {
            let mut bytes = [0xff; 100];
            encode(&mut bytes, ADDRESS, &Payload { id: 1, epoch: 2, part: Part::Whole, record, value }, 0);
            let frame = decode(&bytes, ADDRESS).unwrap();
            assert_eq!((frame.id, frame.epoch, frame.record, frame.value), (1, 2, record, value));
            assert_eq!(frame.bytes % 16, 0);
            for other in [
                FrameAddress { generation: 8, ..ADDRESS },
                FrameAddress { era: 6, ..ADDRESS },
                FrameAddress { file_offset: 4096 + 16, ..ADDRESS },
            ] {
                assert_eq!(decode(&bytes, other), None, "{other:?}");
            }
        }
    }

    #[test]
    fn damage_is_found_wherever_it_is() {
        let mut bytes = [0; 64];
        encode(
            &mut bytes,
            ADDRESS,
            &Payload { id: 1, epoch: 2, part: Part::Whole, record: b"a record", value: Some(b"value") },
            0,
        );
        let intact = bytes;
        for at in 0..HEAD_BYTES + 13 {
            for bit in 0..8 {
                bytes[at] ^= 1 << bit;
                assert_eq!(decode(&bytes, ADDRESS), None, "byte {at}");
                bytes = intact;
            }
            assert_eq!(decode(&bytes[..at], ADDRESS), None, "cut at {at}");
        }
        assert_eq!(decode(&[0; 64], ADDRESS), None);
        assert_eq!(decode(&[0xff; 64], ADDRESS), None);
    }
}
