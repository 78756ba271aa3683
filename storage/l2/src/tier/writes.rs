//! The write path: an evicted item is admitted, collected in a write buffer (a piece) and written to the SSD.

use std::sync::Arc;

use item::Record;

use super::large::{self, CHUNK_BYTES};
use super::{DiskOp, Offer, Pending, PieceWrite, QUEUED_BYTES_MIN, RESERVED_REGIONS, SHORT_LIFE_MS, Tier, id_of};
use crate::admission::Rejection;
use crate::frame::{self, FRAME_BYTES_MAX, Part, Payload};
use crate::geometry::whole_blocks;
use crate::shared::KEYSPACES_MAX;
use crate::slot::Slot;
use crate::stream::{Buffered, Kind, WriteId};

/// The most write buffers that a tier keeps for reuse.
const SPARES_MAX: usize = 2;
/// A write buffer of large values has no more frames than this.
const LARGE_FRAMES_MAX: usize = 8;

impl Tier {
    /// Admits an evicted item if it is worth a write.
    ///
    /// # Errors
    /// The reason for rejecting the item, which is then lost.
    pub fn offer(&mut self, offer: &Offer<'_>, now_ms: u64) -> Result<(), Rejection> {
        let is_final = |rejection: Rejection| !(offer.may_retry && rejection.is_temporary());
        let (result, keyspace) = (self.take(offer, now_ms), offer.record.keyspace().0);
        if result == Err(Rejection::Held) {
            self.count_as(id_of(keyspace, offer.hash), Some(keyspace));
        }
        result.map_err(|it| if is_final(it) { self.reject(it) } else { it })
    }

    /// True if a large item has to be offered again later. Asking first saves serializing a collection.
    pub fn is_behind_for(&self, keyspace: u16, hash: u64) -> bool {
        let id = id_of(keyspace, hash);
        !self.queue.contains(id) && !self.holds(id) && self.check_queue(0, true).is_err()
    }
    /// True if the queued writes have reached half of the limit at which items are rejected.
    pub fn is_backlogged(&self) -> bool {
        !self.errors.is_off && self.writing.len().max(self.queue.piece_count()) >= self.pieces_max.div_ceil(2)
    }

    /// Counts a rejected item in the statistics. Public so that the caller can count items that it rejects itself.
    pub fn reject(&mut self, rejection: Rejection) -> Rejection {
        self.stats.refused[rejection as usize] += 1;
        rejection
    }

    fn take(&mut self, offer: &Offer<'_>, now_ms: u64) -> Result<(), Rejection> {
        if self.errors.is_off {
            return Err(Rejection::Off);
        }
        let keyspace = offer.record.keyspace().0;
        if usize::from(keyspace) >= KEYSPACES_MAX {
            return Err(Rejection::Keyspace);
        }
        let payload_bytes = offer.record.bytes().len() + offer.value.map_or(0, <[u8]>::len);
        let bytes = frame::bytes_for(payload_bytes, self.tag_bytes);
        let (id, expires_at_ms) = (id_of(keyspace, offer.hash), offer.record.expires_at_ms());
        let is_short = expires_at_ms.is_some_and(|at_ms| at_ms < now_ms + SHORT_LIFE_MS);
        let kind = if is_short { Kind::ShortLived } else { Kind::Normal };
        let is_chunked = bytes > FRAME_BYTES_MAX;
        let chunk_frame_bytes = frame::bytes_for(offer.record.bytes().len() + CHUNK_BYTES, self.tag_bytes);
        if is_chunked
            && (offer.value.map_or(0, <[u8]>::len) > self.limits.value_bytes || chunk_frame_bytes > FRAME_BYTES_MAX)
        {
            return Err(Rejection::Size);
        }
        if self.queue.contains(id) || self.holds(id) && (!is_chunked || self.holds(large::marker_id(id))) {
            return Err(Rejection::Held);
        }
        let may_wait = bytes >= QUEUED_BYTES_MIN && !offer.may_retry;
        let must_wait = is_chunked || self.writing.len() >= self.pieces_max;
        match must_wait {
            true if is_chunked || may_wait => self.check_queue(bytes, offer.may_retry)?,
            true => return Err(Rejection::Busy),
            false => {}
        }
        self.admission.admit(id, bytes, offer.uses, expires_at_ms, now_ms)?;
        if is_chunked {
            // Its head may have outlived a chunk.
            self.forget(id);
        }
        if must_wait || self.buffer_item(kind, (id, Part::Whole), offer.record, offer.value, None).is_none() {
            if !must_wait && (!may_wait || self.check_queue(bytes, false).is_err()) {
                return Err(Rejection::NoRegion);
            }
            self.enqueue(id, kind, offer);
        }
        self.stats.admitted += 1;
        self.stats.admitted_bytes += bytes as u64;
        Ok(())
    }

    /// True if the tier has an item with this key ID. That copy is up to date, since any change would have invalidated
    /// it.
    pub(super) fn holds(&self, id: u64) -> bool {
        let slot = self.shared.index.find(&self.shared.words, id);
        self.pending.contains_key(&id) || slot.is_some_and(|slot| self.generation_of(slot).is_some())
    }

    /// Buffers an item in a stream. Returns `None` if no region is free.
    pub(crate) fn buffer_item(
        &mut self,
        kind: Kind,
        (id, part): (u64, Part),
        record: Record<'_>,
        value: Option<&[u8]>,
        carried: Option<Slot>,
    ) -> Option<()> {
        let bytes = frame::bytes_for(record.bytes().len() + value.map_or(0, <[u8]>::len), self.tag_bytes);
        self.ensure_piece(kind, bytes)?;
        let keyspace = record.keyspace().0;
        let key_slot = (self.slot_of)(record.key());
        let epoch = self.shared.epoch_of(record, key_slot);
        let payload = Payload { id, epoch, part, record: record.bytes(), value };
        let (file_offset, write) = self.streams[kind as usize].append(self.shared.era, &payload, self.tag_bytes);
        if let Some(slot) = carried {
            let (region, _) = self.geometry.region_of(slot.file_offset());
            self.pins[region as usize] += 1;
        }

        let is_counted = (carried.is_none() || self.count_as(id, None).is_some()) && part != Part::Chunk;
        let counted = is_counted.then_some(keyspace);
        self.note_frame(file_offset, bytes, record, part);
        if record.is_compressed() {
            self.hold_dictionary(record);
        }
        self.add_count(file_offset, counted, 1);
        let pending = Pending { file_offset, write, keyspace, key_slot, carried, part, counted };
        let before = self.pending.insert(id, pending);
        debug_assert!(before.is_none(), "an item has at most one pending write");
        Some(())
    }

    /// Ensures that a stream's write buffer has room for a frame of `bytes`. Returns `None` if no region is free.
    fn ensure_piece(&mut self, kind: Kind, bytes: usize) -> Option<()> {
        if self.streams[kind as usize].fits(bytes) {
            return Some(());
        }
        self.send(kind);
        if !self.streams[kind as usize].has_room(self.geometry, bytes) {
            self.sealed.extend(self.streams[kind as usize].seal());
            let reserved = if kind == Kind::Reinserted { 0 } else { RESERVED_REGIONS };
            if self.clean.len() <= reserved {
                return None;
            }
            let region = self.clean.pop_front()?;
            let generation = self.shared.begin_generation(region, self.salt);
            self.hits.clear(region);
            self.streams[kind as usize].open(region, generation);
        }
        let write = WriteId(self.name());
        self.streams[kind as usize].begin(self.geometry, write, bytes, &mut self.spares);
        Some(())
    }

    /// Queues the disk write of a stream's current buffer, if it has one.
    pub(crate) fn send(&mut self, kind: Kind) {
        let Some(piece) = self.streams[kind as usize].take() else { return };
        self.pins[piece.region as usize] += 1;
        self.stats.written_bytes += whole_blocks(piece.filled) as u64;
        self.admission.spend_anyway((whole_blocks(piece.filled) - piece.filled) as u64);
        let piece = Arc::new(piece);
        self.writing.insert(piece.id, Arc::clone(&piece));
        let sealed = self.cipher.as_ref().map(|cipher| Arc::new(piece.sealed(cipher, self.shared.era)));
        self.ops.push_back(DiskOp::Write(PieceWrite { piece, sealed }));
    }

    /// Queues writes for all buffered frames, before shutdown or when idle. Frees the spare buffers.
    pub fn flush_buffers(&mut self) {
        self.spares.clear();
        Kind::ALL.into_iter().for_each(|kind| self.send(kind));
    }

    /// Completes a write. If it succeeded, its items that have not changed are added to the index.
    pub fn write_done(&mut self, write: WriteId, is_whole: bool) {
        let Some(piece) = self.writing.remove(&write) else { return };
        self.pins[piece.region as usize] -= 1;
        self.queue.note_progress();
        if is_whole {
            self.errors.failed_writes = 0;
        } else {
            self.note_error(true, 0);
        }
        for Buffered { id, file_offset, bytes, .. } in &piece.items {
            let Some(pending) = self.pending.get(id).filter(|pending| pending.file_offset == *file_offset).copied()
            else {
                continue;
            };
            if !is_whole {
                self.cancel(*id);
                continue;
            }
            self.pending.remove(id);
            let slot = Slot::new(*id, *file_offset, *bytes, piece.generation).for_chunk(pending.part == Part::Chunk);
            self.add_count(*file_offset, pending.counted, -1);
            match pending.carried {
                None => self.index(*id, slot, pending.counted),
                Some(old) => {
                    if self.shared.index.replace_if(&self.shared.words, *id, old, slot) {
                        self.stats.reinserted += 1;
                        self.count_as(*id, pending.counted);
                    }
                    self.unpin(old.file_offset());
                }
            }
        }
        // A piece that was flushed half empty shows that writes are rare, unless it ends a large value.
        let (is_large, is_full) =
            (piece.items.len() <= LARGE_FRAMES_MAX && self.largest_bytes > 0, piece.filled > crate::PIECE_BYTES / 2);
        if self.spares.len()
            < if is_large { self.pieces_max.div_ceil(2) + 1 } else { SPARES_MAX * usize::from(is_full) }
        {
            self.spares.extend(Arc::into_inner(piece));
        }
    }
}
