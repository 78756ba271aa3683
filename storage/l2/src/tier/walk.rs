//! Walks: sequential reads of a tier's file that yield its items, for snapshots, replicas, slot migration and SCAN.
//!
//! The index has no keys, so the file is the only list of them. A walk belongs to its caller, and may be dropped at any
//! time.
//!
//! Invariants
//! - An item is checked against the index when it is yielded, not when it is read, so it is the key's current value.
//!   Only a point-in-time walk also yields the values that keys had when it began.
//! - A walk covers what was buffered or written when it began. It misses items that reclaim moves meanwhile, unless
//!   it is that of a backup. A scan finds those among the `MovedKeys`.
//! - The large values of all walks share a limit. A walk waits for room before it reads the first chunk.
//! - A walk of current items first waits for the items that were in the queue.
//! - A corrupt frame costs a walk no other item, unless it is a chunk whose length is corrupt.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashMap;
use item::Record;

use super::large::{self, Assembly, LargeItem};
use super::reads::Page;
use super::{Item, Tier};
use crate::budget::Reservation;
use crate::frame::{self, Part};
use crate::geometry::{BLOCK_BYTES, UNIT_BYTES, whole_blocks};
use crate::shared::KEYSPACES_MAX;
use crate::slot::Slot;
use crate::stream::Kind;

/// The size of a read, unless one frame needs more. Longer reads would delay those of clients.
const PAGE_BYTES: usize = 64 * 1024;
/// The result of one step of a walk.
pub enum Step<'a> {
    /// An item. In a walk of keys, a large value has only its first bytes.
    Item(Item<'a>),
    /// An item that was stored in chunks. Other walks may wait until its value is dropped.
    Large(LargeItem),
    /// In a walk of keys: an item that has since been changed, deleted or dropped from the index, and its size.
    Outdated(Record<'a>, usize),
    /// This many bytes held nothing to yield.
    Skipped(usize),
    /// A disk operation has to complete first, or another walk has to release a large value.
    Waiting,
    /// The walk has ended.
    Done,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Yields {
    Keys,
    CurrentItems,
    ItemsAtStart,
    Recounted,
}

/// The unread part of a region, as file offsets.
#[derive(Clone, Copy, Debug)]
struct Span {
    generation: u64,
    at: u64,
    end: u64,
}

/// Bytes that are neither frames nor padding: damage, or what an earlier generation has left after the last write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Gap {
    /// It is damage if a frame follows.
    Unexplained,
    Counted,
}

/// A large value whose head the walk has passed.
#[derive(Debug)]
struct Chunked {
    assembly: Assembly,
    keyspace: u16,
    /// The file offset and generation of its head.
    head: (u64, u64),
    /// The chunk that is being read, and its generation.
    chunk: Option<(Slot, u64, Page)>,
    room: Option<Reservation>,
}

/// The position of a walk in one tier.
#[derive(Debug)]
pub struct Walk {
    yields: Yields,
    spans: VecDeque<Span>,
    page: Vec<u8>,
    /// The file offset of `page`, or of the one being read.
    page_at: u64,
    read: Option<Page>,
    chunked: Option<Chunked>,
    resume_at: u64,
    /// The number of the last queued item that has to be written before the walk begins.
    awaited: Option<u64>,
    /// It has just skipped a chunk, so another one probably follows.
    is_in_chunks: bool,
    /// What it is skipping.
    gap: Option<Gap>,
}

impl Walk {
    /// The file offset at which another walk of keys continues this one.
    pub fn position(&self) -> u64 {
        self.spans.front().filter(|span| span.at < span.end).map_or(self.resume_at, |span| span.at)
    }

    /// The bytes of the file that are still to be read.
    pub fn left_bytes(&self) -> u64 {
        self.spans.iter().map(|span| span.end.saturating_sub(span.at)).sum()
    }

    fn new(yields: Yields, spans: VecDeque<Span>) -> Walk {
        let (page, read, chunked, awaited, gap) = (Vec::new(), None, None, None, None);
        Walk { yields, spans, page, page_at: 0, read, chunked, resume_at: 0, awaited, is_in_chunks: false, gap }
    }
}

/// The frames that have been invalidated since a point-in-time walk began.
#[derive(Debug)]
pub(super) struct Retained {
    /// The tier's sequence number at the start.
    sequence: u64,
    /// Key IDs by file offset.
    frames: HashMap<u64, u64>,
    backup: Option<Backup>,
}

/// What keeps the walk of a backup complete.
#[derive(Debug)]
struct Backup {
    /// The sequence number of the region that the walk has reached.
    unread_sequence: u64,
    /// The lower half of each keyspace's epoch at the start, which counts its flushes.
    flush_counts: [u32; KEYSPACES_MAX],
    /// `Stats::errors` at the start.
    error_count: u64,
}

impl Retained {
    pub fn held_bytes(&self) -> usize {
        self.frames.allocation_size()
    }
}

impl Tier {
    /// Begins a walk over all items, oldest first, which yields those that are current when it reaches them.
    pub fn walk_items(&mut self) -> Walk {
        let regions = 0..self.geometry.region_count;
        let mut spans: Vec<Span> = regions.filter_map(|region| self.span_of(region)).collect();
        spans.sort_unstable_by_key(|span| span.generation);
        let awaited = (!self.queue.is_empty()).then_some(self.queue.last_number);
        Walk { awaited, ..Walk::new(Yields::CurrentItems, spans.into()) }
    }

    /// Like `walk_items`, but also yields items that are overwritten or deleted from now on. A tier has one such walk
    /// at a time, which `end_snapshot` ends.
    pub fn walk_snapshot(&mut self) -> Walk {
        self.retained = Some(Retained { sequence: self.sequence(), frames: HashMap::new(), backup: None });
        Walk { yields: Yields::ItemsAtStart, awaited: None, ..self.walk_items() }
    }

    /// Like `walk_snapshot`, but also yields items that are flushed from now on, and reclaim waits for it.
    pub fn walk_backup(&mut self) -> Walk {
        let (walk, error_count) = (self.walk_snapshot(), self.stats.errors);
        let flush_counts = std::array::from_fn(|keyspace| self.shared.epoch(keyspace as u16, 0) as u32);
        self.retained
            .iter_mut()
            .for_each(|it| it.backup = Some(Backup { unread_sequence: 0, flush_counts, error_count }));
        walk
    }

    /// True if a disk error may have cost the walk of a backup some items.
    pub fn has_backup_failed(&self) -> bool {
        self.backup().is_some_and(|backup| backup.error_count != self.stats.errors)
    }

    /// True if the walk of a backup has yet to read a region.
    pub(crate) fn is_needed_for_backup(&self, region: u32) -> bool {
        // A large value is read at its head, which follows its chunks and what was written between them.
        let sequence = frame::sequence_of(self.shared.generation(region));
        self.backup().is_some_and(|backup| backup.unread_sequence <= sequence + self.head_lag())
    }

    fn backup(&self) -> Option<&Backup> {
        self.retained.as_ref()?.backup.as_ref()
    }

    /// The flushes of a keyspace that a walk ignores. Each has added one to the epoch.
    fn ignored_flushes(&self, yields: Yields, keyspace: u16) -> u64 {
        let backup = self.backup().filter(|_| yields == Yields::ItemsAtStart);
        let before = backup.and_then(|backup| backup.flush_counts.get(usize::from(keyspace)));
        before.map_or(0, |before| (self.shared.epoch(keyspace, 0) as u32).wrapping_sub(*before).into())
    }

    /// Stops keeping invalidated items for a point-in-time walk.
    pub fn end_snapshot(&mut self) {
        self.retained = None;
    }

    /// True if reclaim has ever removed frames.
    pub fn has_reclaimed(&self) -> bool {
        self.has_reclaimed
    }

    /// Begins a walk of keys at the frame that the index has for a key ID.
    pub fn walk_frame(&self, id: u64) -> Option<Walk> {
        let slot = self.shared.index.find(&self.shared.words, id)?;
        let (generation, (at, bytes)) = (self.generation_of(slot)?.1, self.extent_of(slot));
        Some(Walk::new(Yields::Keys, [Span { generation, at: slot.file_offset(), end: at + bytes as u64 }].into()))
    }

    /// Begins a walk over the keys of one region: the first that may have some of `keyspace` at or after `file_offset`.
    /// `None` if there is no such region.
    pub fn walk_keys(&mut self, keyspace: u16, file_offset: u64) -> Option<Walk> {
        let from = file_offset.max(self.geometry.file_offset(0, 0)) / UNIT_BYTES * UNIT_BYTES;
        let first = self.geometry.contains(from).then(|| self.geometry.region_of(from).0)?;
        let (region, span) = (first..self.geometry.region_count).find_map(|region| {
            let tally = &self.census.regions[region as usize];
            let [at, end] = [0, tally.end].map(|offset| self.geometry.file_offset(region, offset).max(from));
            let span = if at < end && tally.may_have(keyspace) { self.span_of(region)? } else { return None };
            Some((region, Span { at, ..span }))
        })?;
        let walk = Walk::new(Yields::Keys, [span].into());
        Some(Walk { resume_at: self.geometry.file_offset(region + 1, 0), ..walk })
    }

    pub(super) fn walk_to_recount(&mut self, regions: Vec<u32>) -> Walk {
        Walk::new(Yields::Recounted, regions.into_iter().filter_map(|region| self.span_of(region)).collect())
    }

    /// The used part of a region. Its buffered frames are written now.
    fn span_of(&mut self, region: u32) -> Option<Span> {
        if self.shared.is_empty(region) || self.errors.is_off {
            return None;
        }
        let kind = Kind::ALL.into_iter().find(|kind| self.streams[*kind as usize].offset_in(region).is_some());
        kind.into_iter().for_each(|kind| self.send(kind));
        let used = kind.and_then(|kind| self.streams[kind as usize].offset_in(region));
        let [at, end] = [0, used.unwrap_or(self.geometry.region_bytes)].map(|it| self.geometry.file_offset(region, it));
        Some(Span { generation: self.shared.generation(region), at, end })
    }

    /// Remembers the frame of a key that is about to be invalidated, for the point-in-time walk.
    #[cold]
    pub(super) fn retain(&mut self, id: u64) {
        let indexed = self.shared.index.find(&self.shared.words, id).filter(|slot| self.generation_of(*slot).is_some());
        let file_offset = indexed.map(Slot::file_offset).or_else(|| self.pending.get(&id).map(|it| it.file_offset));
        if let (Some(retained), Some(at)) = (&mut self.retained, file_offset)
            && frame::sequence_of(self.shared.generation(self.geometry.region_of(at).0)) <= retained.sequence
        {
            retained.frames.insert(at, id);
        }
    }

    /// Takes one step of a walk that this tier began: at most one frame.
    pub fn step<'w>(&mut self, walk: &'w mut Walk, now_ms: u64) -> Step<'w> {
        if self.errors.is_off {
            return Step::Done;
        }
        if let Some(number) = walk.awaited {
            if self.queue.has_up_to(number) {
                return Step::Waiting;
            }
            *walk = Walk { awaited: None, ..self.walk_items() };
        }
        if let Some(chunked) = walk.chunked.take() {
            return self.step_chunked(walk, chunked, now_ms);
        }
        if let (Yields::ItemsAtStart, Some(Retained { backup: Some(backup), .. })) = (walk.yields, &mut self.retained) {
            backup.unread_sequence = walk.spans.front().map_or(u64::MAX, |span| frame::sequence_of(span.generation));
        }
        let Some(span) = walk.spans.front().copied() else { return Step::Done };
        if span.at >= span.end || self.shared.generation(self.geometry.region_of(span.at).0) != span.generation {
            walk.spans.pop_front();
            (walk.page, walk.read, walk.gap) = (Vec::new(), None, None);
            return Step::Skipped(0);
        }
        if let Err(step) = self.load_frame(walk, span) {
            return step;
        }
        let (yields, rest) = (walk.yields, &mut walk.page[(span.at - walk.page_at) as usize..]);
        let is_frame = self.verify_and_decrypt(rest, self.address(span.generation, span.at));
        let Some(frame) = frame::parse(rest, self.tag_bytes).filter(|_| is_frame) else {
            let bytes = self.skip_gap(yields, span, rest, &mut walk.gap);
            walk.spans[0].at += bytes as u64;
            return Step::Skipped(bytes);
        };
        self.stats.damaged += u64::from(walk.gap.take() == Some(Gap::Unexplained) && self.counts_gaps(yields));
        (walk.spans[0].at, walk.is_in_chunks) = (span.at + frame.bytes as u64, frame.part != Part::Whole);
        let epoch = |record: &Record<'_>| frame.epoch.wrapping_add(self.ignored_flushes(yields, record.keyspace().0));
        let record = Record::parse(frame.record).ok().filter(|record| self.is_alive(epoch(record), *record, now_ms));
        let is_yielded = self.is_yielded(yields, frame.id, (span.at, span.generation));
        let lacks_chunks = record.is_some() && frame.part == Part::Head && is_yielded && !self.has_all_chunks(&frame);
        let record = record.filter(|_| !lacks_chunks);
        if yields == Yields::Recounted && is_yielded && frame.part != Part::Chunk {
            self.stats.evicted += u64::from(lacks_chunks);
            self.recount_frame(&frame, span.at, record);
        }
        let Some(record) = record.filter(|_| frame.part != Part::Chunk) else { return Step::Skipped(frame.bytes) };
        match (is_yielded, yields, frame.part) {
            (false, Yields::Keys, _) => Step::Outdated(record, frame.bytes),
            (false, ..) => Step::Skipped(frame.bytes),
            (true, Yields::Keys | Yields::Recounted, Part::Head) => {
                Step::Item(Item { record, value: large::first_bytes(frame.value) })
            }
            (true, _, Part::Head) => {
                let (head, keyspace) = ((span.at, span.generation), record.keyspace().0);
                walk.chunked = Assembly::begin(&frame).map(|assembly| Chunked {
                    assembly,
                    keyspace,
                    head,
                    chunk: None,
                    room: None,
                });
                Step::Skipped(frame.bytes)
            }
            (true, _, Part::Whole | Part::Chunk) => Step::Item(Item { record, value: frame.value }),
        }
    }

    /// Counts the damage at the start of `span`, where `rest` has no valid frame. Returns the distance to the next
    /// frame that the walk may have to yield, or else to the next block, where a write may have started.
    fn skip_gap(&mut self, yields: Yields, span: Span, rest: &[u8], gap: &mut Option<Gap>) -> usize {
        let block_bytes = BLOCK_BYTES - span.at as usize % BLOCK_BYTES;
        let is_zero = |bytes: &[u8]| bytes.iter().take(block_bytes).all(|byte| *byte == 0);
        if gap.is_none() && block_bytes < BLOCK_BYTES && is_zero(rest) {
            return block_bytes;
        }
        let is_indexed = |at: usize| {
            let address = (span.at + at as u64, span.generation);
            frame::id_at(&rest[at..]).is_some_and(|id| self.is_yielded(yields, id, address))
        };
        let units = (0..block_bytes.min(rest.len())).step_by(UNIT_BYTES as usize).skip(1);
        let mut headers = units.filter(|at| frame::needed_bytes(&rest[*at..], self.tag_bytes).is_some());
        let bytes = headers.find(|at| is_indexed(*at)).unwrap_or(block_bytes);
        let (region, offset) = self.geometry.region_of(span.at);
        // The end is not known for a region that an earlier process has written.
        let end = Some(self.census.regions[region as usize].end).filter(|end| *end < self.geometry.region_bytes);
        let is_damage = is_indexed(0) || gap.is_none() && self.counts_gaps(yields) && Some(offset) < end;
        self.stats.damaged += u64::from(is_damage);
        *gap = if is_damage { Some(Gap::Counted) } else { gap.or(Some(Gap::Unexplained)) };
        bytes
    }

    /// False if a gap has another explanation than damage: a walk of keys may begin anywhere, and a failed write or
    /// read leaves one.
    fn counts_gaps(&self, yields: Yields) -> bool {
        yields != Yields::Keys && self.stats.errors == 0
    }

    /// Makes the walk's page hold the whole frame at the start of `span`, or returns the step to take instead.
    fn load_frame(&mut self, walk: &mut Walk, span: Span) -> Result<(), Step<'static>> {
        if let Some(read) = walk.read.take() {
            walk.page = take_page(read).map_err(|read| {
                walk.read = Some(read);
                Step::Waiting
            })?;
            if walk.page.is_empty() {
                walk.spans[0].at = walk.page_at + PAGE_BYTES as u64;
                return Err(Step::Skipped(PAGE_BYTES));
            }
        }
        let rest = span.at.checked_sub(walk.page_at).and_then(|at| walk.page.get(at as usize..)).unwrap_or_default();
        // A chunk is read only for its head. The index vouches for its header.
        if let Some((id, bytes)) = frame::chunk_at(rest, self.tag_bytes)
            && self.is_yielded(Yields::Keys, id, (span.at, span.generation))
        {
            if walk.yields == Yields::Recounted {
                self.recount_chunk(id, span.at);
            }
            (walk.spans[0].at, walk.is_in_chunks) = (span.at + bytes as u64, true);
            return Err(Step::Skipped(bytes.min(BLOCK_BYTES)));
        }
        let needed_bytes = frame::needed_bytes(rest, self.tag_bytes).unwrap_or(0);
        let is_possible = span.at + needed_bytes as u64 <= span.end;
        if !rest.is_empty() && (needed_bytes <= rest.len() || !is_possible) {
            return Ok(());
        }
        let at = span.at / BLOCK_BYTES as u64 * BLOCK_BYTES as u64;
        let page_bytes = if walk.is_in_chunks { 2 * BLOCK_BYTES } else { PAGE_BYTES };
        let bytes = whole_blocks((span.at - at) as usize + needed_bytes).max(page_bytes).min((span.end - at) as usize);
        let is_unwritten = |from: u64, length: usize| from < at + bytes as u64 && at < from + length as u64;
        if !self.writing.values().any(|piece| is_unwritten(piece.at, piece.filled)) {
            (walk.read, walk.page, walk.page_at) = (Some(self.read_page((at, bytes))), Vec::new(), at);
        }
        Err(Step::Waiting)
    }

    /// Reads the next chunk of a large value, and yields the value once it is complete.
    fn step_chunked(&mut self, walk: &mut Walk, mut chunked: Chunked, now_ms: u64) -> Step<'static> {
        if let Some((slot, generation, read)) = chunked.chunk.take() {
            let mut page = match take_page(read) {
                Ok(page) => page,
                Err(read) => {
                    walk.chunked = Some(Chunked { chunk: Some((slot, generation, read)), ..chunked });
                    return Step::Waiting;
                }
            };
            let is_in_use = self.generation_of(slot).is_some_and(|(_, now)| now == generation);
            let frame = if is_in_use { self.frame_of(slot, generation, &mut page) } else { None };
            let is_corrupt = is_in_use && frame.is_none();
            walk.chunked = frame.is_some_and(|frame| chunked.assembly.add(&frame)).then_some(chunked);
            // A read that has failed leaves no page, and is counted as an error.
            self.stats.damaged += u64::from(is_corrupt && !page.is_empty());
            return Step::Skipped(page.len());
        }
        if !self.is_yielded(walk.yields, chunked.assembly.id, chunked.head) {
            return Step::Skipped(0);
        }
        if chunked.assembly.is_complete() {
            let flushes = self.ignored_flushes(walk.yields, chunked.keyspace);
            chunked.assembly.epoch = chunked.assembly.epoch.wrapping_add(flushes);
            let item = self.assembled(chunked.assembly, now_ms);
            return item.map_or(Step::Skipped(0), |item| Step::Large(item.holding(chunked.room)));
        }
        let Some((slot, generation)) = self.next_chunk(&chunked.assembly) else { return Step::Skipped(0) };
        let (is_for_snapshot, sizes) =
            (walk.yields == Yields::ItemsAtStart, [chunked.assembly.length, self.limits.walked_bytes]);
        chunked.room = chunked.room.or_else(|| self.admission.budget.reserve(is_for_snapshot, sizes, now_ms));
        if let Some(room) = &chunked.room {
            room.note_progress(now_ms);
            chunked.chunk = Some((slot, generation, self.read_page(self.extent_of(slot))));
        }
        walk.chunked = Some(chunked);
        Step::Waiting
    }

    /// True if the frame at a file offset is the one that a walk has to yield for its key.
    fn is_yielded(&self, yields: Yields, id: u64, (file_offset, generation): (u64, u64)) -> bool {
        let slot = self.shared.index.find(&self.shared.words, id).filter(|slot| slot.file_offset() == file_offset);
        let retained = self.retained.as_ref().filter(|_| yields == Yields::ItemsAtStart);
        slot.and_then(|slot| self.generation_of(slot)).is_some_and(|(_, now)| now == generation)
            || retained.is_some_and(|retained| retained.frames.get(&file_offset) == Some(&id))
    }
}

/// The bytes of a read, or the read itself if it has not ended.
fn take_page(read: Page) -> Result<Vec<u8>, Page> {
    Arc::try_unwrap(read).map(|page| page.into_inner().unwrap_or_default())
}
