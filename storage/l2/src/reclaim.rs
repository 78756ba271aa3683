//! Reclaim: frees the oldest full region.
//!
//! ```text
//!  oldest --read the hit parts---> items hit since they were written --> moved to the `Reinserted` stream,
//!                                                                        as if they had no hit
//!                                  the rest                          --> removed from the index
//!  all moved items written, no read in flight --> clean
//! ```
//!
//! The items of the other parts become stale when the generation ends, and a sweep of the index removes them.
//!
//! Invariant: a region becomes clean (free for reuse) only after its generation has ended, and no read or moved item
//! still depends on it.

use item::Record;

use crate::frame::{self, Frame, Part};
use crate::geometry::{BLOCK_BYTES, PIECE_BYTES};
use crate::slot::Slot;
use crate::stream::Kind;
use crate::tier::Tier;

/// The number of free regions kept ready for writes.
const CLEAN_WANTED: usize = 2;
/// The maximum percentage of a region's bytes that reclaim moves to another region. Moving costs an extra disk write.
const CARRIED_PERCENT_MAX: u32 = 15;

/// The index is swept once in the time in which this fraction of the regions is reclaimed, so no more of it is stale.
const STALE_DIVISOR: usize = 32;
/// The index words that one call sweeps, in about ten microseconds.
const SWEPT_WORDS: usize = 4096;

/// The sweep for stale index slots.
#[derive(Default)]
pub(crate) struct Sweep {
    /// The next word, counted from the start of the index.
    at: usize,
    due_words: usize,
}

/// A region being reclaimed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reclaim {
    region: u32,
    /// The offset of the next frame; the region size once all is read.
    offset: u32,
    carried_bytes: u32,
    is_reading: bool,
    /// Whether `offset` is known to be at a frame boundary: the last frame was valid, and only padding has followed.
    is_in_step: bool,
}

impl Tier {
    /// Advances reclaim and the writes of large values without waiting. Call it once per iteration of the owner's loop.
    pub fn advance(&mut self, now_ms: u64) {
        if self.moved.is_recording() {
            self.moved.advance(now_ms);
        }
        if !self.queue.is_empty() {
            self.write_queued(now_ms);
        }
        // The old slots of moved items look stale until their new copies are written.
        if self.sweep.due_words > 0 && self.reclaim.is_none_or(|it| it.offset < self.geometry.region_bytes) {
            self.sweep_index();
        }
        let Some(reclaim) = self.reclaim else {
            // Frames still being written to the region are not indexed yet.
            let is_written = |region: &u32| self.writing.values().all(|piece| piece.region != *region);
            if self.clean.len() < CLEAN_WANTED
                && let Some(region) = self.sealed.front().copied().filter(is_written)
                && !self.is_needed_for_backup(region)
            {
                self.sealed.pop_front();
                self.scanned(Reclaim { region, offset: 0, carried_bytes: 0, is_reading: false, is_in_step: true });
                // A region without hits needs no read, whose completion would lead to the next call.
                self.advance(now_ms);
            }
            return;
        };
        let is_read = reclaim.offset >= self.geometry.region_bytes && !reclaim.is_reading;
        if is_read && self.pins[reclaim.region as usize] == 0 {
            self.clean.push_back(reclaim.region);
            self.reclaim = None;
        } else if !is_read && !reclaim.is_reading && !self.is_needed_for_backup(reclaim.region) {
            self.read_next_piece();
        }
    }

    /// Starts reading the next piece of the region. It begins at the block in which the next frame starts, so it
    /// contains that whole frame.
    fn read_next_piece(&mut self) {
        let Some(reclaim) = &mut self.reclaim else { return };
        let from = reclaim.offset / BLOCK_BYTES as u32 * BLOCK_BYTES as u32;
        let bytes = (PIECE_BYTES as u32).min(self.geometry.region_bytes - from);
        reclaim.is_reading = true;
        let at = self.geometry.file_offset(reclaim.region, from);
        self.read_region(at, bytes as usize);
    }

    /// Processes a piece of the region. If the read failed, its items are lost.
    pub(crate) fn scan(&mut self, bytes: Option<&mut [u8]>, now_ms: u64) {
        let Some(mut reclaim) = self.reclaim else { return };
        reclaim.is_reading = false;
        if self.is_needed_for_backup(reclaim.region) {
            // `advance` reads the piece again.
            self.reclaim = Some(reclaim);
            return;
        }
        let generation = self.shared.generation(reclaim.region);
        let from = reclaim.offset / BLOCK_BYTES as u32 * BLOCK_BYTES as u32;
        let Some(bytes) = bytes else {
            reclaim.offset = self.geometry.region_bytes.min(from + PIECE_BYTES as u32);
            return self.scanned(reclaim);
        };
        let end = from + bytes.len() as u32;
        while reclaim.offset < end {
            let file_offset = self.geometry.file_offset(reclaim.region, reclaim.offset);
            let address = self.address(generation, file_offset);
            let rest = &mut bytes[(reclaim.offset - from) as usize..];
            let is_frame = self.verify_and_decrypt(rest, address);
            let Some(frame) = frame::parse(rest, self.tag_bytes).filter(|_| is_frame) else {
                // If the frame is merely cut off at the end of this read, stop: the next read starts at its block. Do
                // so only at a known frame boundary, since leftovers from an earlier generation can look like a cut-off
                // frame, and each would cost a read.
                let may_go_on = reclaim.offset - from >= BLOCK_BYTES as u32 && end < self.geometry.region_bytes;
                if reclaim.is_in_step && may_go_on && frame::is_truncated(rest, self.tag_bytes) {
                    break;
                }
                reclaim.is_in_step &= frame::is_padding(rest);
                reclaim.offset = (reclaim.offset / BLOCK_BYTES as u32 + 1) * BLOCK_BYTES as u32;
                continue;
            };
            reclaim.is_in_step = true;
            if self.carry(&frame, file_offset, generation, reclaim.carried_bytes, now_ms) {
                reclaim.carried_bytes += frame.bytes as u32;
            }
            reclaim.offset += frame.bytes as u32;
        }
        self.scanned(reclaim);
    }

    fn sweep_index(&mut self) {
        let all = self.shared.index.all();
        let count = SWEPT_WORDS.min(self.sweep.due_words).min(all.len() - self.sweep.at);
        for at in all.start + self.sweep.at..all.start + self.sweep.at + count {
            if let Some(slot) = Slot::of(self.shared.words.get(at)).filter(|slot| self.generation_of(*slot).is_none()) {
                self.shared.words.set(at, 0);
                self.stats.evicted += u64::from(!slot.is_chunk());
            }
        }
        self.sweep = Sweep { at: (self.sweep.at + count) % all.len(), due_words: self.sweep.due_words - count };
    }

    fn scanned(&mut self, mut reclaim: Reclaim) {
        let next = self.hits.next(reclaim.region, reclaim.offset).unwrap_or(self.geometry.region_bytes);
        (reclaim.is_in_step, reclaim.offset) = (reclaim.is_in_step || next > reclaim.offset, next);
        self.reclaim = Some(reclaim);
        if reclaim.offset < self.geometry.region_bytes {
            self.read_next_piece();
        } else {
            // Items that were not read are still indexed; ending the generation invalidates them.
            self.empty_region(reclaim.region);
            let words = self.shared.index.all().len();
            let share = (words * STALE_DIVISOR).div_ceil(self.geometry.region_count as usize);
            self.sweep.due_words = words.min(self.sweep.due_words + share);
            // Write the moved items out now. Otherwise they would wait for their buffer to fill, and delay the region's
            // reuse.
            self.send(Kind::Reinserted);
        }
    }

    /// Moves an item that is worth keeping, or else removes it from the index. Returns true if it was moved.
    fn carry(&mut self, frame: &Frame<'_>, file_offset: u64, generation: u64, carried_bytes: u32, now_ms: u64) -> bool {
        let Some(slot) = self.shared.index.find(&self.shared.words, frame.id) else { return false };
        if slot.file_offset() != file_offset || !slot.may_be_of(generation) {
            return false;
        }
        let bytes_max = self.geometry.region_bytes / 100 * CARRIED_PERCENT_MAX;
        let has_budget = carried_bytes + frame.bytes as u32 <= bytes_max;
        let record = Record::parse(frame.record).ok().filter(|record| self.is_alive(frame.epoch, *record, now_ms));
        let is_carried = match record {
            Some(record)
                if slot.was_hit() && has_budget && self.admission.spend(frame.bytes as u64, now_ms).is_ok() =>
            {
                if frame.part != Part::Chunk {
                    self.moved.add(record.keyspace(), record.key(), frame.id);
                }
                self.buffer_item(Kind::Reinserted, (frame.id, frame.part), record, frame.value, Some(slot)).is_some()
            }
            Some(_) | None => false,
        };
        if !is_carried {
            self.unindex_if(frame.id, slot);
            self.stats.evicted += u64::from(record.is_some() && frame.part != Part::Chunk);
        }
        is_carried
    }
}
