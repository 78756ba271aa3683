//! Counts the keys that only the SSD has, by keyspace and region.
//!
//! Each index slot has a mark: the keyspace that it counts for. Chunks, and items that are also in memory, have none.
//! Expiries, bans and dropped hash slots change no index slot, and a new process has no marks. A recount corrects
//! that by reading the regions concerned. It runs only on request.
//!
//! Invariant: a region's count is that of its marked slots and counted pending items that have not been flushed.

use item::{Key, Record};

use super::large::CHUNK_BYTES;
use super::{Step, Tier, Walk, id_of};
use crate::frame::{self, Frame, Part};
use crate::slot::Slot;

/// The keyspaces that are counted: those of the databases.
const KEYSPACES: usize = 16;
const NO_MARK: u8 = u8::MAX;
/// After a recount, the next one waits this many times as long as it has exceeded `BRIEF_MS`.
const REST_FACTOR: u64 = 9;
const BRIEF_MS: u64 = 500;
/// The marks that the search for a random key looks at, in some tens of microseconds.
const SEARCHED_MAX: usize = 1 << 15;

/// What is known about the frames of one region. Offsets are within the region.
#[derive(Clone, Copy, Default)]
pub(super) struct Tally {
    counts: [u32; KEYSPACES],
    /// The frames of each keyspace before this offset have been flushed.
    flushed_to: [u32; KEYSPACES],
    /// The keyspaces that may have frames which are not flushed.
    has_frames: [bool; KEYSPACES],
    /// The end of the last frame.
    pub end: u32,
    /// When the first item expires.
    expires_ms: Option<u64>,
    /// An earlier process wrote the region, and all its slots count for database 0.
    is_assumed: bool,
    /// It has chunks or heads of large values.
    has_large: bool,
}

impl Tally {
    pub fn may_have(&self, keyspace: u16) -> bool {
        self.has_frames.get(usize::from(keyspace)) != Some(&false)
    }
}

#[derive(Default)]
pub(super) struct Census {
    /// By word of the shared state.
    marks: Vec<u8>,
    pub regions: Vec<Tally>,
    totals: [u64; KEYSPACES],
    /// Items may have been banned or dropped in any region.
    pub has_unknown_losses: bool,
    /// The running recount, and when it began.
    recount: Option<(Walk, u64)>,
    rests_until_ms: u64,
}

impl Census {
    pub fn held_bytes(&self) -> usize {
        self.marks.len() + size_of_val(&self.regions[..])
    }

    pub fn flush(&mut self, keyspace: u16) {
        let at = usize::from(keyspace);
        let Some(total) = self.totals.get_mut(at) else { return };
        *total = 0;
        for tally in &mut self.regions {
            (tally.counts[at], tally.flushed_to[at], tally.has_frames[at]) = (0, tally.end, false);
        }
    }
}

impl Tier {
    /// The keys of a keyspace that are not in memory. Until a recount, that includes expired and banned ones.
    pub fn key_count(&self, keyspace: u16) -> u64 {
        let total = self.census.totals.get(usize::from(keyspace)).filter(|_| !self.is_off());
        total.map_or(0, |total| total + self.queue.key_count(keyspace))
    }

    /// Stops counting an item that is now in memory too. The next offer counts it again. Memory takes back a queued
    /// item.
    pub fn note_promotion(&mut self, key: &Key<'_>) {
        let id = id_of(key.keyspace.0, key.place.hash);
        self.note_move(key);
        if self.dequeue(id).is_some() {
            self.forget(id);
        }
        self.count_as(id, None);
    }

    /// The file offset of the first counted key of a keyspace after a random place in the index, if one is near.
    pub fn random_offset(&self, keyspace: u16, random: u64) -> Option<u64> {
        let all = self.shared.index.all();
        let first = all.start + random as usize % all.len();
        let near = (first..all.end).chain(all.start..first).take(SEARCHED_MAX);
        let marked = near.filter(|at| u16::from(self.census.marks[*at]) == keyspace);
        let mut slots = marked.filter_map(|at| Slot::of(self.shared.words.get(at)));
        slots.find(|slot| self.generation_of(*slot).is_some()).map(Slot::file_offset)
    }

    /// Starts a recount if the count of a keyspace may be wrong.
    pub fn request_recount(&mut self, keyspace: u16, now_ms: u64) {
        let census = &mut self.census;
        let has_unknown_losses = census.has_unknown_losses;
        let has_losses = |it: &Tally| has_unknown_losses || it.expires_ms.is_some_and(|at_ms| at_ms <= now_ms);
        let is_wrong =
            |it: &Tally, at: usize| it.is_assumed && it.has_frames[at] || has_losses(it) && it.counts[at] > 0;
        if census.recount.is_none()
            && now_ms >= census.rests_until_ms
            && census.regions.iter().any(|it| is_wrong(it, keyspace.into()))
        {
            census.has_unknown_losses = false;
            self.begin_recount(now_ms, |it| (0..KEYSPACES).any(|at| is_wrong(it, at)));
        }
    }

    /// Starts a recount that passes every item with a TTL. Returns false during another recount or a shutdown.
    pub fn recount_expiring(&mut self, now_ms: u64) -> bool {
        let may_begin = !self.is_recounting() && !self.is_stopping();
        if may_begin {
            self.begin_recount(now_ms, |it| it.is_assumed || it.expires_ms.is_some());
        }
        may_begin
    }

    fn begin_recount(&mut self, now_ms: u64, is_due: impl Fn(&Tally) -> bool) {
        let due = (0..).zip(&mut self.census.regions).filter(|(_, it)| is_due(it));
        let due = Vec::from_iter(due.map(|(region, tally)| {
            (tally.expires_ms, tally.is_assumed) = (None, false);
            region
        }));
        self.census.recount = Some((self.walk_to_recount(due), now_ms));
    }

    /// When the running recount began.
    pub fn recount_began_ms(&self) -> Option<u64> {
        self.census.recount.as_ref().map(|(_, began_ms)| *began_ms)
    }

    /// True until `advance_recount` has completed the recount.
    pub fn is_recounting(&self) -> bool {
        self.census.recount.is_some()
    }

    /// True after `stop_recounts`.
    pub fn is_stopping(&self) -> bool {
        self.census.rests_until_ms == u64::MAX
    }

    /// Ends all recounts, for a shutdown.
    pub fn stop_recounts(&mut self) {
        (self.census.recount, self.census.rests_until_ms) = (None, u64::MAX);
    }

    /// Recounts one frame, and returns its size; `None` if there is none to recount now. `id_in_memory` gives the ID
    /// of a key that memory has.
    pub fn advance_recount(
        &mut self,
        now_ms: u64,
        id_in_memory: impl FnOnce(Record<'_>) -> Option<u64>,
    ) -> Option<usize> {
        let (mut walk, began_ms) = self.census.recount.take()?;
        let bytes = match self.step(&mut walk, now_ms) {
            Step::Item(item) => {
                id_in_memory(item.record).into_iter().for_each(|id| _ = self.count_as(id, None));
                Some(item.record.bytes().len() + item.value.map_or(0, <[u8]>::len))
            }
            Step::Skipped(bytes) => Some(bytes),
            Step::Large(_) | Step::Outdated(..) | Step::Waiting => None,
            Step::Done => {
                self.census.rests_until_ms = now_ms + now_ms.saturating_sub(began_ms + BRIEF_MS) * REST_FACTOR;
                return Some(0);
            }
        };
        self.census.recount = Some((walk, began_ms));
        bytes
    }

    /// Corrects the mark of an indexed frame. `record` is `None` if its item is no longer valid.
    pub(super) fn recount_frame(&mut self, frame: &Frame<'_>, file_offset: u64, record: Option<Record<'_>>) {
        let Some(record) = record else {
            self.retain(frame.id);
            return self.unindex(frame.id);
        };
        self.note_frame(file_offset, frame.bytes, record, frame.part);
        self.set_is_chunk(frame.id, false);
        self.count_as(frame.id, Some(record.keyspace().0));
    }

    /// Like `recount_frame`, for a chunk. It stays in the index even if it was flushed, since a backup may need it.
    pub(super) fn recount_chunk(&mut self, id: u64, file_offset: u64) {
        self.census.regions[self.geometry.region_of(file_offset).0 as usize].has_large = true;
        self.set_is_chunk(id, true);
        self.count_as(id, None);
    }

    fn set_is_chunk(&mut self, id: u64, is_chunk: bool) {
        if let Some((at, slot)) = self.shared.index.position(&self.shared.words, id) {
            self.shared.words.set(at, slot.for_chunk(is_chunk).0);
        }
    }
    /// Takes the items that an earlier process has left for keys of database 0.
    pub(super) fn begin_census(&mut self) {
        let (all, end) = (self.shared.index.all(), self.geometry.region_bytes);
        let used = Tally { has_frames: [true; KEYSPACES], end, is_assumed: true, ..Tally::default() };
        let tally = |region| if self.shared.is_empty(region) { Tally::default() } else { used };
        self.census.regions = (0..self.geometry.region_count).map(tally).collect();
        self.census.marks = vec![NO_MARK; all.end];
        let keyspace = (self.databases() % KEYSPACES as u64) as u16;
        for at in all {
            match Slot::of(self.shared.words.get(at)) {
                Some(slot) if slot.is_chunk() => self.largest_bytes += CHUNK_BYTES,
                Some(slot) => _ = self.mark((at, slot), Some(keyspace)),
                None => {}
            }
        }
    }

    /// Ends a region's generation, and so drops its keys.
    pub(crate) fn empty_region(&mut self, region: u32) {
        if self.census.regions[region as usize].has_large || self.census.regions[region as usize].is_assumed {
            // The heads of its chunks no longer count.
            let sequence_of = |region| frame::sequence_of(self.shared.generation(region));
            let last = sequence_of(region) + self.head_lag();
            let later = (0..).zip(&mut self.census.regions).filter(|(at, it)| it.has_large && sequence_of(*at) <= last);
            later.for_each(|(_, tally)| tally.expires_ms = Some(0));
        }
        self.shared.end_generation(region);
        self.has_reclaimed = true;
        self.drop_unused_dictionaries();
        let counts = std::mem::take(&mut self.census.regions[region as usize]).counts;
        self.census.totals.iter_mut().zip(counts).for_each(|(total, count)| *total -= u64::from(count));
    }

    /// Records a frame in its region's tally, without counting it.
    pub(super) fn note_frame(&mut self, file_offset: u64, bytes: usize, record: Record<'_>, part: Part) {
        let (region, offset) = self.geometry.region_of(file_offset);
        let tally = &mut self.census.regions[region as usize];
        tally.has_large |= part != Part::Whole;
        tally.end = tally.end.max(offset + bytes as u32);
        tally.expires_ms = tally.expires_ms.into_iter().chain(record.expires_at_ms()).min();
        if let Some(has_frames) = tally.has_frames.get_mut(usize::from(record.keyspace().0)) {
            *has_frames = true;
        }
    }

    /// Changes the count of a keyspace for the frame at a file offset.
    pub(super) fn add_count(&mut self, file_offset: u64, keyspace: Option<u16>, change: i32) {
        let Some(at) = keyspace.map(usize::from).filter(|at| *at < KEYSPACES) else { return };
        let (region, offset) = self.geometry.region_of(file_offset);
        let tally = &mut self.census.regions[region as usize];
        // A damaged index slot may point into another region than the one that counts it.
        if let Some(count) = tally.counts[at].checked_add_signed(change).filter(|_| offset >= tally.flushed_to[at]) {
            tally.counts[at] = count;
            self.census.totals[at] = self.census.totals[at].wrapping_add_signed(change.into());
        }
    }

    /// Sets the keyspace that an item counts for, wherever it is, and returns the previous one.
    pub(super) fn count_as(&mut self, id: u64, keyspace: Option<u16>) -> Option<u16> {
        let Some(pending) = self.pending.get_mut(&id) else {
            return self.mark(self.shared.index.position(&self.shared.words, id)?, keyspace);
        };
        let (file_offset, before) = (pending.file_offset, std::mem::replace(&mut pending.counted, keyspace));
        self.add_count(file_offset, before, -1);
        self.add_count(file_offset, keyspace, 1);
        before
    }

    /// Adds an item to the index.
    pub(super) fn index(&mut self, id: u64, slot: Slot, counted: Option<u16>) {
        let (at, before) = self.shared.index.insert(&self.shared.words, id, slot);
        if let Some(before) = before {
            self.stats.displaced += u64::from(before.tag() != slot.tag());
            self.mark((at, before), None);
        }
        // The sweep leaves the marks of stale slots.
        self.census.marks[at] = NO_MARK;
        self.mark((at, slot), counted);
    }

    /// Removes an item from the index.
    #[inline]
    pub(super) fn unindex(&mut self, id: u64) {
        if let Some(removed) = self.shared.index.clear(&self.shared.words, id) {
            self.mark(removed, None);
        }
    }

    /// Like `unindex`, if the item still has this slot.
    pub(crate) fn unindex_if(&mut self, id: u64, slot: Slot) {
        if self.shared.index.find(&self.shared.words, id).is_some_and(|now| now.is_same(slot)) {
            self.unindex(id);
        }
    }

    /// Sets the mark of the slot in word `at`, and returns the previous one.
    fn mark(&mut self, (at, slot): (usize, Slot), keyspace: Option<u16>) -> Option<u16> {
        let before = std::mem::replace(&mut self.census.marks[at], keyspace.map_or(NO_MARK, |it| it as u8));
        let before = (before != NO_MARK).then_some(before.into());
        self.generation_of(slot)?;
        self.add_count(slot.file_offset(), before, -1);
        self.add_count(slot.file_offset(), keyspace, 1);
        before
    }
}
