//! Values that do not fit into one frame, and are stored in chunks.
//!
//! ```text
//!   key ID --index--> head: [ record ][ version, 8 | length, 8 | the first 64 bytes ]
//!   hash of (key ID, version, position) --index--> chunk: [ record ][ 224 KiB ]
//!   hash of (key ID, 0, 0) --index--> marker: [ record ], written before the chunks
//! ```
//!
//! Invariants
//! - The head is written after all chunks. Until it is indexed, the value stays in the queue, where lookups find it.
//! - Only the head is invalidated. Each write has its own version, and a frame's checksum covers its ID, so two values
//!   are never mixed. A value that lacks a chunk is a miss.

use bytes::Bytes;
use item::Record;
use xxhash_rust::xxh3::xxh3_64;

use super::{Item, Tier};
use crate::budget::Reservation;
use crate::frame::{FRAME_BYTES_MAX, Frame, Part};
use crate::slot::Slot;
use crate::stream::Kind;

/// Leaves room in a frame for the record of the longest key.
pub(super) const CHUNK_BYTES: usize = 224 * 1024;
/// The start of the value that the head holds. It tells a collection's type.
pub(super) const FIRST_BYTES: usize = 64;
/// The version and the length.
const DESCRIPTION_BYTES: usize = 16;
/// A value may take at most the file's size divided by this, so that its first chunks outlast its write.
const FILE_DIVISOR: u64 = 2;
/// The limit on values of earlier releases, whose chunks the index does not mark.
const UNMARKED_BYTES_MAX: usize = 16 << 20;

/// An item that owns its record and shares its value.
#[derive(Clone, Debug)]
pub struct LargeItem {
    /// A valid record.
    pub(super) record: Box<[u8]>,
    /// Empty if the value is inside the record.
    pub value: Bytes,
}

impl LargeItem {
    /// Borrows the record and the value.
    pub fn item(&self) -> Item<'_> {
        let record = Record::parse(&self.record).expect("it was parsed before it was copied");
        Item { record, value: (!self.value.is_empty()).then_some(&self.value) }
    }

    pub(super) fn holding(self, room: Option<Reservation>) -> LargeItem {
        let Some(room) = room else { return self };
        LargeItem { value: Bytes::from_owner(Reserved { value: self.value, _room: room }), ..self }
    }

    pub(super) fn bytes(&self) -> usize {
        self.record.len() + self.value.len()
    }
}

/// A value that keeps its room for as long as anybody refers to it.
struct Reserved {
    value: Bytes,
    _room: Reservation,
}

impl AsRef<[u8]> for Reserved {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

/// A value whose chunks are being read.
#[derive(Debug)]
pub(super) struct Assembly {
    pub id: u64,
    pub epoch: u64,
    version: u64,
    pub length: usize,
    record: Box<[u8]>,
    value: Vec<u8>,
}

impl Assembly {
    /// Starts with a head; `None` if that is malformed.
    pub fn begin(head: &Frame<'_>) -> Option<Assembly> {
        let ((version, length), value) = (description(head.value)?, first_bytes(head.value)?.to_vec());
        let record = Record::parse(head.record).ok()?.bytes().into();
        Some(Assembly { id: head.id, epoch: head.epoch, version, length, record, value })
    }

    pub fn is_complete(&self) -> bool {
        self.value.len() >= self.length
    }

    /// The ID of the next chunk.
    pub fn next_id(&self) -> u64 {
        chunk_id(self.id, self.version, self.value.len())
    }

    /// Appends a frame. Returns false if it is not the next chunk, or the value cannot be allocated.
    pub fn add(&mut self, frame: &Frame<'_>) -> bool {
        let chunk = frame.value.filter(|_| frame.part == Part::Chunk && frame.id == self.next_id());
        let Some(chunk) = chunk else { return false };
        if self.value.capacity() < self.length {
            // Unlike growing the buffer, a new allocation can reuse the pages of an earlier value.
            let mut value = Vec::new();
            if value.try_reserve_exact(self.length).is_err() {
                return false;
            }
            value.extend_from_slice(&self.value);
            self.value = value;
        }
        self.value.extend_from_slice(chunk);
        true
    }
}

/// The start of the value, from a head's content.
pub(super) fn first_bytes(head: Option<&[u8]>) -> Option<&[u8]> {
    head?.get(DESCRIPTION_BYTES..)
}

/// The version and the length of the value, from a head's content.
pub(super) fn description(head: Option<&[u8]>) -> Option<(u64, usize)> {
    let [version, length, ..] = *head?.as_chunks().0 else { return None };
    Some((u64::from_le_bytes(version), usize::try_from(u64::from_le_bytes(length)).ok()?))
}

/// The content of a head.
pub(super) fn head_of(version: u64, value: &[u8]) -> Vec<u8> {
    [&version.to_le_bytes()[..], &(value.len() as u64).to_le_bytes(), &value[..FIRST_BYTES]].concat()
}

pub(super) fn chunk_id(id: u64, version: u64, at: usize) -> u64 {
    xxh3_64([id, version, at as u64].map(u64::to_le_bytes).as_flattened())
}

/// The IDs of all chunks of a value.
pub(super) fn chunk_ids(id: u64, version: u64, length: usize) -> impl DoubleEndedIterator<Item = u64> {
    (FIRST_BYTES..length).step_by(CHUNK_BYTES).map(move |at| chunk_id(id, version, at))
}

/// The marker is older than the chunks, and is never moved. So while the tier has it, reclaim has dropped no chunk.
pub(super) fn marker_id(id: u64) -> u64 {
    chunk_id(id, 0, 0)
}

/// The limits of a tier that can change while it runs, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct SizeLimits {
    /// The largest value that is stored in chunks.
    pub value_bytes: usize,
    /// The largest collection, which has to be serialized first.
    pub collection_bytes: usize,
    /// The items that wait to be written, in all tiers of the `Budget`. One may always wait.
    pub unwritten_bytes: usize,
    /// The large values that walks hold, in all tiers of the `Budget`. One always fits.
    pub walked_bytes: usize,
    /// The names of the keys that have moved during a scan.
    pub moved_bytes: usize,
}

impl Tier {
    /// Sets the limits. Initially no value is stored in chunks.
    pub fn set_limits(&mut self, limits: SizeLimits) {
        let of_file = usize::try_from(self.geometry.file_bytes() / FILE_DIVISOR).unwrap_or(usize::MAX);
        self.limits = SizeLimits { value_bytes: limits.value_bytes.min(of_file), ..limits };
        self.moved.bytes_max = limits.moved_bytes;
    }

    /// No larger collection is admitted.
    pub fn collection_bytes_max(&self) -> usize {
        self.limits.collection_bytes.min(self.limits.value_bytes).max(FRAME_BYTES_MAX)
    }

    /// The index slot of a value's next chunk, and its region's generation.
    pub(super) fn next_chunk(&self, assembly: &Assembly) -> Option<(Slot, u64)> {
        let slot = self.shared.index.find(&self.shared.words, assembly.next_id())?;
        Some((slot, self.generation_of(slot)?.1))
    }

    /// False if a head has outlived one of its chunks.
    pub(super) fn has_all_chunks(&self, head: &Frame<'_>) -> bool {
        description(head.value)
            .is_some_and(|(version, length)| chunk_ids(head.id, version, length).all(|id| self.holds(id)))
    }

    /// The most regions that are opened between the first chunk of a value and its head.
    pub(super) fn head_lag(&self) -> u64 {
        let value_bytes = self.limits.value_bytes.min(self.largest_bytes.max(UNMARKED_BYTES_MAX));
        let lag_bytes = 2 * (value_bytes + self.pieces_max * crate::PIECE_BYTES);
        (lag_bytes.div_ceil(self.geometry.region_bytes as usize) + Kind::ALL.len()) as u64
    }

    /// The item of a complete assembly, if it is still valid and reclaim has dropped none of its chunks.
    pub(super) fn assembled(&self, assembly: Assembly, now_ms: u64) -> Option<LargeItem> {
        let Assembly { id, epoch, version, length, record, value } = assembly;
        let is_whole = chunk_ids(id, version, length).all(|id| self.holds(id));
        let item = LargeItem { record, value: value.into() };
        (is_whole && self.is_alive(epoch, item.item().record, now_ms)).then_some(item)
    }
}
