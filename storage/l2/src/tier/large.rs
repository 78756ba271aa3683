//! Values that do not fit into one frame, and are stored in chunks.
//!
//! ```text
//!   key ID --index--> head: [ record ][ hash, 8 | length, 8 | the first 64 bytes ]
//!   hash of (key ID, value hash, position) --index--> chunk: [ record ][ 224 KiB ]
//! ```
//!
//! Invariants
//! - The head is written after all chunks. Until it is indexed, the value stays in memory, where lookups find it.
//! - Only the head is invalidated. Chunks of another value have other IDs, and the value's hash is checked, so two
//!   values are never mixed. A value that lacks a chunk is a miss.

use item::Record;
use xxhash_rust::xxh3::xxh3_64;

use super::{Item, Offer, Tier};
use crate::admission::Rejection;
use crate::frame::{self, FRAME_BYTES_MAX, Frame, Part};
use crate::geometry::PIECE_BYTES;
use crate::slot::Slot;
use crate::stream::Kind;

/// Leaves room in a frame for the record of the longest key.
const CHUNK_BYTES: usize = 224 * 1024;
/// The start of the value that the head holds. It tells a collection's type.
const FIRST_BYTES: usize = 64;
/// The hash and the length.
const DESCRIPTION_BYTES: usize = 16;
/// A value may take at most the file's size divided by this, so that its first chunks outlast its write.
const FILE_DIVISOR: u64 = 4;

/// An item with a value that is stored in chunks.
#[derive(Debug)]
pub struct LargeItem {
    /// A valid record.
    record: Vec<u8>,
    value: Vec<u8>,
}

impl LargeItem {
    /// Borrows the record and the value.
    pub fn item(&self) -> Item<'_> {
        let record = Record::parse(&self.record).expect("it was parsed before it was copied");
        Item { record, value: Some(&self.value) }
    }

    /// Takes the value, and leaves an empty one.
    pub fn take_value(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.value)
    }
}

/// A value on its way to the disk.
#[derive(Debug)]
pub(crate) struct LargeWrite {
    pub id: u64,
    /// The epoch at its admission.
    pub epoch: u64,
    pub item: LargeItem,
    hash: u64,
    kind: Kind,
    /// The position of the next chunk to buffer.
    at: usize,
    pub is_head_buffered: bool,
    /// It has not been promoted.
    pub is_counted: bool,
}

/// A value whose chunks are being read.
#[derive(Debug)]
pub(super) struct Assembly {
    pub id: u64,
    pub epoch: u64,
    hash: u64,
    pub length: usize,
    item: LargeItem,
}

impl Assembly {
    /// Starts with a head; `None` if that is malformed.
    pub fn begin(head: &Frame<'_>) -> Option<Assembly> {
        let (hash, rest) = head.value?.split_first_chunk()?;
        let (length, first) = rest.split_first_chunk()?;
        let (hash, length) = (u64::from_le_bytes(*hash), usize::try_from(u64::from_le_bytes(*length)).ok()?);
        let item = LargeItem { record: Record::parse(head.record).ok()?.bytes().to_vec(), value: first.to_vec() };
        Some(Assembly { id: head.id, epoch: head.epoch, hash, length, item })
    }

    pub fn is_complete(&self) -> bool {
        self.item.value.len() >= self.length
    }

    /// The ID of the next chunk.
    pub fn next_id(&self) -> u64 {
        chunk_id(self.id, self.hash, self.item.value.len())
    }

    /// Appends a frame. Returns false if it is not the next chunk, or the value cannot be allocated.
    pub fn add(&mut self, frame: &Frame<'_>) -> bool {
        let chunk = frame.value.filter(|_| frame.part == Part::Chunk && frame.id == self.next_id());
        let value = &mut self.item.value;
        let has_room = value.try_reserve_exact(self.length.saturating_sub(value.len())).is_ok();
        chunk.filter(|_| has_room).map(|chunk| value.extend_from_slice(chunk)).is_some()
    }
}

/// The start of the value, from a head's content.
pub(super) fn first_bytes(head: Option<&[u8]>) -> Option<&[u8]> {
    head?.get(DESCRIPTION_BYTES..)
}

fn chunk_id(id: u64, hash: u64, at: usize) -> u64 {
    xxh3_64([id, hash, at as u64].map(u64::to_le_bytes).as_flattened())
}

impl Tier {
    /// Sets the size of the largest value that is stored in chunks. Initially none is.
    pub fn set_value_bytes_max(&mut self, bytes: usize) {
        let of_file = usize::try_from(self.geometry.file_bytes() / FILE_DIVISOR).unwrap_or(usize::MAX);
        self.value_bytes_max = bytes.min(of_file);
    }

    /// No larger value is admitted.
    pub fn value_bytes_max(&self) -> usize {
        self.value_bytes_max.max(FRAME_BYTES_MAX)
    }

    /// The valid large items that have not reached the disk yet, which a walk that begins now does not find.
    pub fn unwritten_large(&self, now_ms: u64) -> impl Iterator<Item = Item<'_>> {
        let items = self.large.iter().map(|write| (write.item.item(), write.epoch));
        items.filter(move |(item, epoch)| self.is_alive(*epoch, item.record, now_ms)).map(|(item, _)| item)
    }

    pub(super) fn large_bytes(&self) -> usize {
        self.large.iter().map(|write| write.item.value.len()).sum()
    }

    /// The number of write buffers that the unwritten values are equal to.
    pub(super) fn large_pieces(&self) -> usize {
        self.large_bytes() / PIECE_BYTES
    }

    /// Admits an item that is too large for one frame.
    pub(super) fn take_large(&mut self, id: u64, kind: Kind, offer: &Offer<'_>, now_ms: u64) -> Result<(), Rejection> {
        let (record, value) = (offer.record, offer.value.unwrap_or_default());
        let chunk_frame_bytes = frame::bytes_for(record.bytes().len() + CHUNK_BYTES, self.tag_bytes);
        if value.len() > self.value_bytes_max || chunk_frame_bytes > FRAME_BYTES_MAX {
            return Err(Rejection::Size);
        }
        if self.large.iter().any(|write| write.id == id) {
            return Err(Rejection::Held);
        }
        // The first chunk is the oldest, so reclaim drops it before the others.
        let hash = xxh3_64(value);
        if self.holds(id) && self.holds(chunk_id(id, hash, FIRST_BYTES)) {
            return Err(Rejection::Held);
        }
        if self.large_pieces() >= self.pieces_max {
            return Err(Rejection::Busy);
        }
        self.admission.admit(id, value.len(), offer.uses, record.expires_at_ms(), now_ms)?;
        self.forget(id);
        let epoch = self.shared.epoch_of(record, (self.slot_of)(record.key()));
        let item = LargeItem { record: record.bytes().to_vec(), value: value.to_vec() };
        self.large.push(LargeWrite {
            id,
            epoch,
            item,
            hash,
            kind,
            at: FIRST_BYTES,
            is_head_buffered: false,
            is_counted: true,
        });
        self.stats.admitted += 1;
        self.stats.admitted_bytes += value.len() as u64;
        Ok(())
    }

    /// Buffers at most one frame of each unwritten value, and forgets the values that have been written.
    pub(crate) fn write_large(&mut self) {
        let mut large = std::mem::take(&mut self.large);
        large.retain_mut(|write| self.write_next_frame(write));
        self.large = large;
    }

    /// Returns false once the value needs to stay in memory no longer.
    fn write_next_frame(&mut self, write: &mut LargeWrite) -> bool {
        let (record, value) = (write.item.item().record, &write.item.value);
        if write.is_head_buffered {
            return self.pending.contains_key(&write.id);
        }
        if !self.is_alive(write.epoch, record, 0) {
            return false;
        }
        if self.writing.len() >= self.pieces_max {
            return true;
        }
        let id_at = |at| chunk_id(write.id, write.hash, at);
        if let Some(chunk) = value.get(write.at..).and_then(|rest| rest.chunks(CHUNK_BYTES).next()) {
            let id = id_at(write.at);
            self.forget(id);
            if self.buffer_item(write.kind, (id, Part::Chunk), record, Some(chunk), None).is_some() {
                write.at += chunk.len();
            }
        } else if !(FIRST_BYTES..value.len()).step_by(CHUNK_BYTES).any(|at| self.pending.contains_key(&id_at(at))) {
            let head = [&write.hash.to_le_bytes()[..], &(value.len() as u64).to_le_bytes(), &value[..FIRST_BYTES]];
            let buffered = self.buffer_item(write.kind, (write.id, Part::Head), record, Some(&head.concat()), None);
            write.is_head_buffered = buffered.is_some();
            if write.is_head_buffered && !write.is_counted {
                self.note_promotion(write.id);
            }
        } else {
            return true;
        }
        self.send(write.kind);
        true
    }

    /// The index slot of a value's next chunk, and its region's generation.
    pub(super) fn next_chunk(&self, assembly: &Assembly) -> Option<(Slot, u64)> {
        let slot = self.shared.index.find(&self.shared.words, assembly.next_id())?;
        Some((slot, self.generation_of(slot)?.1))
    }

    /// False if a head has outlived one of its chunks.
    pub(super) fn has_all_chunks(&self, head: &Frame<'_>) -> bool {
        let [hash, length, ..] = *head.value.unwrap_or_default().as_chunks().0 else { return false };
        let mut starts = (FIRST_BYTES..u64::from_le_bytes(length) as usize).step_by(CHUNK_BYTES);
        starts.all(|at| self.holds(chunk_id(head.id, u64::from_le_bytes(hash), at)))
    }

    /// The most regions that are opened between the first chunk of a value and its head.
    pub(super) fn head_lag(&self) -> u64 {
        let lag_bytes = 2 * (self.value_bytes_max + self.pieces_max * crate::PIECE_BYTES);
        (lag_bytes.div_ceil(self.geometry.region_bytes as usize) + Kind::ALL.len()) as u64
    }

    /// The item of a complete assembly, if it is intact and still valid.
    pub(super) fn assembled(&self, Assembly { epoch, hash, item, .. }: Assembly, now_ms: u64) -> Option<LargeItem> {
        (xxh3_64(&item.value) == hash && self.is_alive(epoch, item.item().record, now_ms)).then_some(item)
    }
}
