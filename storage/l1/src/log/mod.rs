//! The log: one store's segments, in chains.
//!
//! ```text
//!   chain = {small, main} x {volatile, persistent}
//!
//!   oldest                                            youngest
//!   [sealed] -> [sealed] -> ... -> [sealed] -> [open]          inserts append here
//!                 [survivor]                                   reclaim copies here; keeps its first victim's age
//! ```
//!
//! Invariants
//! - A record is live if and only if it is not marked dead and its keyspace was not flushed after its segment opened.
//!   The index has one entry per live record, and `live_bytes` sums the lengths of the records not marked dead.
//! - A sealed segment has live bytes; it is freed when they reach zero.
//! - Ages order the segments of a chain. They come from one counter per core, so they also compare across stores. A
//!   store that moves from another core keeps its ages.
//!
//! Absent on purpose: deciding what to evict or copy, which `reclaim` does.

mod chain;
mod segment;

pub use chain::Queue;
pub(crate) use chain::{Chain, ChainId, Lifetime};
pub(crate) use segment::{Location, Segment, SegmentNumber, State};

use std::collections::BTreeSet;

use item::{Header, Record, Span};

use crate::index::SEGMENT_COUNT_MAX;
use crate::memory::{Memory, Purpose};
use crate::raw::SegmentMemory;

/// Which of a chain's two open segments an append goes to.
#[derive(Clone, Copy)]
pub(crate) enum Stream {
    /// The newest segment of the chain, which takes new writes.
    Head,
    /// The segment into which compaction copies the live records of the segment that it is emptying.
    Survivors {
        /// The age (position in FIFO order) of the segment being emptied. A destination segment opened for this append
        /// inherits it, so that the copied records keep their place in the eviction order.
        age: u64,
        /// When the records of the segment being emptied were written.
        written_s: u32,
    },
}

/// A position in a pass over one segment.
#[derive(Clone, Copy)]
pub(crate) struct Cursor {
    pub at: Location,
    pub serial: u64,
}

/// The segments of one store.
pub(crate) struct Log {
    /// Each segment's bytes, indexed by segment number. Kept apart from `descriptors`, which lookups do not need.
    memories: Vec<Option<SegmentMemory>>,
    descriptors: Vec<Segment>,
    vacant: Vec<SegmentNumber>,
    chains: [Chain; ChainId::COUNT],
    /// The segments with a `review_ms`.
    reviews: BTreeSet<(u64, SegmentNumber)>,
}

impl Log {
    pub(crate) fn new() -> Log {
        Log {
            memories: Vec::new(),
            descriptors: Vec::new(),
            vacant: Vec::new(),
            chains: Default::default(),
            reviews: BTreeSet::new(),
        }
    }

    /// The record at `location`, which came from the index.
    #[inline(always)]
    pub(crate) fn record(&self, location: Location) -> Option<Record<'_>> {
        let memory = self.memories.get(location.segment.index())?.as_ref()?;
        Record::parse(memory.get(location.offset()..)?).ok()
    }

    /// The bytes from the start of the record at `location` to the end of its segment.
    #[inline]
    pub(crate) fn tail_mut(&mut self, location: Location) -> Option<&mut [u8]> {
        let memory = self.memories.get_mut(location.segment.index())?.as_mut()?;
        memory.get_mut(location.offset()..)
    }

    /// Prefetches the two or three cache lines of the record's first 120 bytes: header, key and a short value.
    #[inline]
    pub(crate) fn prefetch(&self, location: Location) {
        if let Some(Some(memory)) = self.memories.get(location.segment.index()) {
            crate::raw::prefetch(memory, location.offset());
            crate::raw::prefetch(memory, location.offset() + 64);
            crate::raw::prefetch(memory, location.offset() + 112);
        }
    }

    /// The 32 hash bits of the record at `location`.
    pub(crate) fn hash_high(&self, location: Location) -> u32 {
        self.record(location).expect("index entries point to records").hash_high()
    }

    #[inline]
    pub(crate) fn segment(&self, number: SegmentNumber) -> &Segment {
        &self.descriptors[number.index()]
    }

    /// The chain that the record at `location` is in.
    #[inline]
    pub(crate) fn chain_of(&self, location: Location) -> ChainId {
        self.segment(location.segment).chain
    }

    /// Whether `number` still refers to the segment with this serial, which has thus not been freed or replaced.
    pub(crate) fn is_current(&self, number: SegmentNumber, serial: u64) -> bool {
        self.memories.get(number.index()).is_some_and(Option::is_some) && self.segment(number).serial == serial
    }

    /// Segments in use, as numbers.
    #[cfg(test)]
    pub(crate) fn numbers(&self) -> impl Iterator<Item = SegmentNumber> + '_ {
        let used = self.memories.iter().enumerate().filter(|(_, memory)| memory.is_some());
        used.map(|(index, _)| SegmentNumber(index as u32))
    }

    /// One more than the highest segment number in use.
    pub(crate) fn number_bound(&self) -> usize {
        self.memories.len()
    }

    /// The segment with this number, if it is in use.
    pub(crate) fn segment_if_used(&self, index: usize) -> Option<(SegmentNumber, &Segment)> {
        self.memories.get(index)?.as_ref()?;
        Some((SegmentNumber(index as u32), &self.descriptors[index]))
    }

    /// Sets a segment's `review_ms`.
    #[cold]
    pub(crate) fn set_review(&mut self, number: SegmentNumber, at_ms: u64) {
        let before_ms = std::mem::replace(&mut self.descriptors[number.index()].review_ms, at_ms);
        self.reviews.remove(&(before_ms, number));
        self.reviews.extend((at_ms < u64::MAX).then_some((at_ms, number)));
    }

    /// The earliest review, and its segment.
    pub(crate) fn next_review(&self) -> Option<(u64, SegmentNumber)> {
        self.reviews.first().copied()
    }

    /// Starts a pass over a segment.
    pub(crate) fn cursor(&self, segment: SegmentNumber) -> Cursor {
        Cursor { at: Location { segment, unit: 0 }, serial: self.segment(segment).serial }
    }

    /// The next record of a pass, dead or not; `None` at the end, or if the segment was freed.
    pub(crate) fn advance(&self, Cursor { at, serial }: &mut Cursor) -> Option<Record<'_>> {
        let has_more = self.is_current(at.segment, *serial) && at.unit * 8 < self.segment(at.segment).write_offset;
        let record = has_more.then(|| self.record(*at))??;
        at.unit += u32::from(record.span().units());
        Some(record)
    }

    /// The oldest segment of a chain.
    pub(crate) fn oldest(&self, chain: ChainId) -> Option<(u64, SegmentNumber)> {
        self.chains[chain.index()].oldest()
    }

    /// The chain's segment for new writes, if its live records fit into the segment that compaction is copying to.
    pub(crate) fn mergeable(&self, chain: ChainId, segment_bytes: usize) -> Option<SegmentNumber> {
        let [Some(open), Some(survivor)] = self.chains[chain.index()].currents() else { return None };
        let needed = self.segment(survivor).write_offset + self.segment(open).live_bytes;
        (needed as usize <= segment_bytes).then_some(open)
    }

    /// Reserves space for a record, which the caller must write at once. Returns `None` if no segment is available.
    #[inline]
    pub(crate) fn append(
        &mut self,
        memory: &mut Memory,
        chain: ChainId,
        stream: Stream,
        span: Span,
        purpose: Purpose,
    ) -> Option<Location> {
        let current = self.chains[chain.index()].current(stream);
        let number = match current {
            Some(number) if self.segment(number).has_room(span, memory.segment_bytes()) => number,
            Some(_) | None => self.open(memory, chain, stream, span, purpose)?,
        };
        let segment = &mut self.descriptors[number.index()];
        let location = Location { segment: number, unit: segment.write_offset / 8 };
        segment.write_offset += span.bytes() as u32;
        segment.live_bytes += span.bytes() as u32;
        if let Stream::Survivors { written_s, .. } = stream {
            segment.written_s = segment.written_s.min(written_s);
        }
        memory.add_live(chain, span.bytes());
        Some(location)
    }

    /// Marks the record at `location` dead, and frees its segment if that is sealed and now empty.
    #[inline]
    pub(crate) fn kill(&mut self, memory: &mut Memory, location: Location) {
        let tail = self.tail_mut(location).expect("index entries point to records");
        let span = Header::read(tail).and_then(Header::span).expect("records have a span").bytes();
        Record::kill(tail);
        let segment = &mut self.descriptors[location.segment.index()];
        let chain = segment.chain;
        segment.live_bytes -= span as u32;
        let is_done = segment.live_bytes == 0 && segment.state == State::Sealed;
        memory.remove_live(chain, span);
        if is_done {
            self.release(memory, location.segment);
        }
    }

    /// Closes a segment for appends. Returns false if it had no live bytes and was freed.
    pub(crate) fn seal(&mut self, memory: &mut Memory, number: SegmentNumber) -> bool {
        let segment = &mut self.descriptors[number.index()];
        self.chains[segment.chain.index()].forget_current(number);
        segment.state = State::Sealed;
        let is_live = segment.live_bytes != 0;
        if !is_live {
            self.release(memory, number);
        }
        is_live
    }

    /// Closes all open segments, so that later appends go to new segments with higher serial numbers.
    pub(crate) fn seal_all(&mut self, memory: &mut Memory) {
        for chain in 0..ChainId::COUNT {
            for number in self.chains[chain].currents().into_iter().flatten() {
                self.seal(memory, number);
            }
        }
    }

    /// Frees every segment, live or not.
    pub(crate) fn release_all(&mut self, memory: &mut Memory) {
        for index in 0..self.memories.len() {
            let Some(segment_memory) = self.memories[index].take() else { continue };
            let segment = &self.descriptors[index];
            memory.remove_live(segment.chain, segment.live_bytes as usize);
            memory.give_segment(segment_memory);
        }
        *self = Log::new();
    }

    /// Copies the record at `from` to `to`, which `append` made room for.
    pub(crate) fn copy(&mut self, from: Location, to: Location) {
        let span = self.record(from).expect("only records are copied").span().bytes();
        let pair = [from.segment.index(), to.segment.index()];
        let [source, target] =
            self.memories.get_disjoint_mut(pair).expect("a sealed source and an open target are two segments");
        let source = source.as_ref().expect("the source has a record");
        let target = target.as_mut().expect("append opened the target");
        target[to.offset()..to.offset() + span].copy_from_slice(&source[from.offset()..from.offset() + span]);
    }

    #[cold]
    fn open(
        &mut self,
        memory: &mut Memory,
        chain: ChainId,
        stream: Stream,
        span: Span,
        purpose: Purpose,
    ) -> Option<SegmentNumber> {
        if span.bytes() > memory.segment_bytes()
            || (self.vacant.is_empty() && self.memories.len() >= SEGMENT_COUNT_MAX as usize)
        {
            return None;
        }
        let segment_memory = memory.take_segment(purpose)?;
        if let Some(full) = self.chains[chain.index()].current(stream) {
            self.seal(memory, full);
        }
        let serial = memory.next_serial();
        let (age, written_s) = match stream {
            Stream::Head => (serial, memory.now_s()),
            Stream::Survivors { age, written_s } => (age, written_s),
        };
        let segment = Segment {
            serial,
            age,
            chain,
            write_offset: 0,
            live_bytes: 0,
            state: State::Open,
            written_s,
            review_ms: u64::MAX,
        };
        let number = match self.vacant.pop() {
            Some(number) => {
                self.memories[number.index()] = Some(segment_memory);
                self.descriptors[number.index()] = segment;
                number
            }
            None => {
                self.memories.push(Some(segment_memory));
                self.descriptors.push(segment);
                SegmentNumber(self.memories.len() as u32 - 1)
            }
        };
        self.chains[chain.index()].add(stream, age, number);
        Some(number)
    }

    fn release(&mut self, memory: &mut Memory, number: SegmentNumber) {
        let segment = &self.descriptors[number.index()];
        debug_assert!(segment.live_bytes == 0 && segment.state == State::Sealed);
        self.chains[segment.chain.index()].remove(segment.age, number);
        self.reviews.remove(&(segment.review_ms, number));
        let segment_memory = self.memories[number.index()].take().expect("a segment in use has memory");
        self.vacant.push(number);
        memory.give_segment(segment_memory);
    }
}
