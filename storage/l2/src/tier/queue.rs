//! The large items that have left memory and wait for the disk. The queue shares their values, and writes them in
//! order.
//!
//! Invariants
//! - The owner makes the clients that add large values wait for the queue. So an item is dropped only if the disk
//!   is stuck, or so slow that the item has waited for `WAIT_MS_MAX`, or if other writes have filled the queue.
//! - Every value that enters the queue returns to the owner: through `take_released`, or by its promotion.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use hashbrown::HashSet;

use super::large::{self, CHUNK_BYTES, FIRST_BYTES, LargeItem};
use super::{Item, Offer, Tier};
use crate::admission::Rejection;
use crate::frame::{self, FRAME_BYTES_MAX, Part};
use crate::geometry::PIECE_BYTES;
use crate::stream::Kind;

/// An item from this size on waits if the disk is behind. A smaller one is dropped, since its writer cannot wait.
pub const QUEUED_BYTES_MIN: usize = 16 * 1024;
/// The most items in a queue, which is searched linearly.
const COUNT_MAX: usize = 4096;
const WAIT_MS_MAX: u64 = 10_000;
/// The disk is stuck if it has completed no write for this long, in milliseconds.
const STUCK_MS: u64 = 2_000;
/// Longer intervals between two calls are the core's time and not the disk's, in milliseconds.
const STEP_MS_MAX: u64 = 100;
/// The most frames that one call buffers. Each takes up to about 50 microseconds.
const FRAMES_AT_ONCE: usize = 2;
/// How many versions a value in chunks can choose from.
const VERSION_COUNT: u64 = 4;

/// The next thing to do for an item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Whole,
    Marker,
    /// The chunk at this position.
    Chunk(usize),
    Head,
    /// The head is in a write buffer.
    Buffered,
}

#[derive(Debug)]
struct Queued {
    id: u64,
    item: LargeItem,
    /// The epoch at its admission.
    epoch: u64,
    /// Its place among all items that this process has queued.
    number: u64,
    /// Part of the IDs of its chunks. It is chosen when the marker is written.
    version: u64,
    kind: Kind,
    stage: Stage,
    since_ms: u64,
}

/// The items of one tier, oldest first.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    items: VecDeque<Queued>,
    ids: HashSet<u64>,
    bytes: usize,
    pub(super) last_number: u64,
    /// Differs at every start. With an item's number, it makes the version.
    pub(super) seed: u64,
    released: Vec<Bytes>,
    /// A clock that runs only while items wait, and the time when it was last advanced.
    clock_ms: u64,
    called_ms: u64,
    /// Its reading when a write last completed.
    progress_ms: u64,
}

impl Queue {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    #[inline]
    pub(super) fn contains(&self, id: u64) -> bool {
        !self.items.is_empty() && self.ids.contains(&id)
    }

    /// The item with a key ID, and its epoch.
    pub(super) fn get(&self, id: u64) -> Option<(&LargeItem, u64)> {
        self.contains(id).then(|| self.items.iter().find(|it| it.id == id))?.map(|it| (&it.item, it.epoch))
    }

    /// True if an item up to this number has yet to be written.
    pub(super) fn has_up_to(&self, number: u64) -> bool {
        self.items.front().is_some_and(|it| it.number <= number)
    }

    /// The items of a keyspace that no write buffer counts.
    pub(super) fn key_count(&self, keyspace: u16) -> u64 {
        let is_counted = |it: &&Queued| it.stage != Stage::Buffered && it.item.item().record.keyspace().0 == keyspace;
        self.items.iter().filter(is_counted).count() as u64
    }

    /// The number of write buffers that the items are equal to.
    pub(super) fn piece_count(&self) -> usize {
        self.bytes / PIECE_BYTES
    }

    pub(super) fn note_progress(&mut self) {
        self.progress_ms = self.clock_ms;
    }

    fn is_stuck(&self) -> bool {
        self.clock_ms - self.progress_ms >= STUCK_MS
    }
}

impl Tier {
    /// The valid items of the queue, which a walk that begins now does not find.
    pub fn unwritten_large(&self, now_ms: u64) -> impl Iterator<Item = &LargeItem> {
        self.queue
            .items
            .iter()
            .filter(move |it| self.is_alive(it.epoch, it.item.item().record, now_ms))
            .map(|it| &it.item)
    }

    /// The size of the items in the queue. `held_bytes` does not include it.
    pub fn unwritten_bytes(&self) -> usize {
        self.queue.bytes
    }

    /// The value of a key ID in the queue, unless it is inside its record.
    pub fn queued_value(&self, id: u64) -> Option<&Bytes> {
        self.queue.get(id).map(|(item, _)| &item.value).filter(|value| !value.is_empty())
    }

    /// True if the last offer has queued this very buffer.
    pub fn has_taken(&self, value: &Bytes) -> bool {
        self.queue.items.back().is_some_and(|it| it.item.value.as_ptr() == value.as_ptr())
    }

    /// Takes a value that the queue no longer needs. A reply may still refer to it.
    #[inline]
    pub fn take_released(&mut self) -> Option<Bytes> {
        self.queue.released.pop()
    }

    /// Fails if the queue has no room for an item of `bytes`.
    pub(super) fn check_queue(&self, bytes: usize, may_retry: bool) -> Result<(), Rejection> {
        let (queue, all_bytes) = (&self.queue, self.admission.budget.unwritten_bytes());
        let is_full = match may_retry {
            true => queue.piece_count() >= self.pieces_max,
            false => all_bytes > 0 && all_bytes + bytes > self.limits.unwritten_bytes,
        };
        let is_stuck = queue.is_stuck() && !self.writing.is_empty();
        if is_full || is_stuck || queue.items.len() >= COUNT_MAX { Err(Rejection::Busy) } else { Ok(()) }
    }

    /// Adds an item that was admitted.
    pub(super) fn enqueue(&mut self, id: u64, kind: Kind, offer: &Offer<'_>) {
        let copied = || Bytes::copy_from_slice(offer.value.unwrap_or_default());
        let item =
            LargeItem { record: offer.record.bytes().into(), value: offer.shared.map_or_else(copied, Bytes::clone) };
        let epoch = self.shared.epoch_of(offer.record, (self.slot_of)(offer.record.key()));
        let is_whole = frame::bytes_for(item.bytes(), self.tag_bytes) <= FRAME_BYTES_MAX;
        let (queue, stage) = (&mut self.queue, if is_whole { Stage::Whole } else { Stage::Marker });
        if queue.is_empty() {
            queue.note_progress();
        }
        self.largest_bytes = self.largest_bytes.max(item.value.len());
        self.admission.budget.totals().unwritten_bytes.fetch_add(item.bytes(), Relaxed);
        (queue.bytes, queue.last_number) = (queue.bytes + item.bytes(), queue.last_number + 1);
        queue.ids.insert(id);
        queue.items.push_back(Queued {
            id,
            item,
            epoch,
            number: queue.last_number,
            version: 0,
            kind,
            stage,
            since_ms: queue.clock_ms,
        });
    }

    /// Removes the item with a key ID, and returns its value.
    pub(super) fn dequeue(&mut self, id: u64) -> Option<Bytes> {
        let queue = &mut self.queue;
        let at = queue.contains(id).then(|| queue.items.iter().position(|it| it.id == id))??;
        let Queued { item, .. } = queue.items.remove(at)?;
        queue.ids.remove(&id);
        queue.bytes -= item.bytes();
        self.admission.budget.totals().unwritten_bytes.fetch_sub(item.bytes(), Relaxed);
        Some(item.value)
    }

    /// Removes the item with a key ID, if there is one.
    #[inline]
    pub(super) fn release(&mut self, id: u64) {
        if self.queue.contains(id) {
            let value = self.dequeue(id);
            self.queue.released.extend(value);
        }
    }

    /// Removes the items that were flushed or banned, or all.
    pub(super) fn release_invalid(&mut self) {
        let is_gone = |it: &&Queued| self.is_off() || !self.is_alive(it.epoch, it.item.item().record, 0);
        let gone = Vec::from_iter(self.queue.items.iter().filter(is_gone).map(|it| it.id));
        gone.into_iter().for_each(|id| self.forget(id));
    }

    /// Buffers the next frames, and releases the items that have been written or have waited too long.
    pub(crate) fn write_queued(&mut self, now_ms: u64) {
        let queue = &mut self.queue;
        queue.clock_ms += now_ms.abs_diff(std::mem::replace(&mut queue.called_ms, now_ms)).min(STEP_MS_MAX);
        let (mut at, mut frames_left) = (0, FRAMES_AT_ONCE);
        while let Some(&Queued { id, stage, since_ms, .. }) = self.queue.items.get(at) {
            if stage == Stage::Buffered && !self.pending.contains_key(&id) {
                self.release(id);
            } else if self.queue.is_stuck() || self.queue.clock_ms - since_ms >= WAIT_MS_MAX {
                self.reject(Rejection::Busy);
                self.forget(id);
            } else if stage == Stage::Buffered || stage == Stage::Head && !self.has_written_chunks(at) {
                at += 1;
            } else if frames_left == 0 || self.buffer_next(at).is_none() {
                break;
            } else {
                frames_left -= usize::from(matches!(stage, Stage::Whole | Stage::Chunk(_)));
            }
        }
        // The last frames of an item do not fill their buffer, and no others may follow.
        if self.writing.is_empty() || at == self.queue.items.len() {
            [Kind::Normal, Kind::ShortLived].into_iter().for_each(|kind| self.send(kind));
        }
    }

    fn has_written_chunks(&self, at: usize) -> bool {
        let Queued { id, version, ref item, .. } = self.queue.items[at];
        !large::chunk_ids(id, version, item.value.len()).any(|id| self.pending.contains_key(&id))
    }

    /// Picks a version whose chunks share no index slot with other items. Each such chunk would remove a whole item.
    fn choose_version(&self, at: usize) -> u64 {
        let Queued { id, number, ref item, .. } = self.queue.items[at];
        let version = |choice: u64| self.queue.seed.wrapping_add(number * VERSION_COUNT + choice);
        let is_free = |version: &u64| !large::chunk_ids(id, *version, item.value.len()).any(|id| self.holds(id));
        (1..VERSION_COUNT).map(version).find(is_free).unwrap_or(version(0))
    }

    /// Buffers the next frame of an item. Returns `None` if the disk is behind, or no region is free.
    fn buffer_next(&mut self, at: usize) -> Option<()> {
        // The other half is for small items.
        (self.writing.len() < self.pieces_max.div_ceil(2)).then_some(())?;
        let Queued { id, version, kind, stage, ref item, .. } = self.queue.items[at];
        let item = item.clone();
        let Item { record, value } = item.item();
        let next = match stage {
            Stage::Whole => {
                self.buffer_item(kind, (id, Part::Whole), record, value, None)?;
                self.release(id);
                return Some(());
            }
            Stage::Marker => {
                self.forget(large::marker_id(id));
                self.buffer_item(kind, (large::marker_id(id), Part::Chunk), record, None, None)?;
                self.queue.items[at].version = self.choose_version(at);
                Stage::Chunk(FIRST_BYTES)
            }
            Stage::Chunk(from) => {
                let (id, to) = (large::chunk_id(id, version, from), item.value.len().min(from + CHUNK_BYTES));
                self.buffer_item(kind, (id, Part::Chunk), record, Some(&item.value[from..to]), None)?;
                if to < item.value.len() { Stage::Chunk(to) } else { Stage::Head }
            }
            Stage::Head | Stage::Buffered => {
                self.buffer_item(kind, (id, Part::Head), record, Some(&large::head_of(version, &item.value)), None)?;
                Stage::Buffered
            }
        };
        self.queue.items[at].stage = next;
        Some(())
    }
}
