//! A segment: an append-only sequence of records.
//!
//! ```text
//!            full, or reclaimed early            live_bytes = 0
//!   [open] ---------------------------> [sealed] --------------> freed
//! ```
//! A segment is never reopened, so a scan of a sealed segment sees every record that it will ever have.
//!
//! Invariants
//! - `write_offset` only grows.
//! - A sealed segment changes only when a record is overwritten by one of the same length, has its expiry time updated
//!   in place, or is marked dead.
//!
//! Absent on purpose: locks. A segment belongs to one store, and a store to one core at a time.

use item::Span;

use super::ChainId;

/// Identifies a segment within a store. Numbers are reused; `Segment::serial` tells segments with the same number
/// apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SegmentNumber(pub(crate) u32);

impl SegmentNumber {
    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0 as usize
    }
}

/// Where a record starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    pub(crate) segment: SegmentNumber,
    /// Offset in the segment, in units of 8 bytes.
    pub(crate) unit: u32,
}

impl Location {
    #[inline]
    pub(crate) fn offset(self) -> usize {
        self.unit as usize * 8
    }
}

/// Whether a segment takes appends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    Open,
    Sealed,
}

/// A segment's metadata.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    /// A number that is unique within the store and never reused. Segments opened later have higher ones.
    pub(crate) serial: u64,
    /// The position in FIFO order. Normally equal to `serial`, but a segment that compaction copies into inherits the
    /// age of the first segment copied from.
    pub(crate) age: u64,
    pub(crate) chain: ChainId,
    /// Bytes written so far.
    pub(crate) write_offset: u32,
    /// Bytes of records that are not dead.
    pub(crate) live_bytes: u32,
    pub(crate) state: State,
    /// When its oldest record was written, in Unix seconds.
    pub(crate) written_s: u32,
    /// When its records are next searched for deferred timers, in Unix milliseconds; `u64::MAX` for never.
    pub(crate) review_ms: u64,
}

impl Segment {
    #[inline]
    pub(crate) fn has_room(&self, span: Span, segment_bytes: usize) -> bool {
        self.write_offset as usize + span.bytes() <= segment_bytes
    }

    /// The bytes that compacting this segment would free. The unused tail does not count, since the destination segment
    /// will have one too.
    pub(crate) fn dead_bytes(&self) -> usize {
        (self.write_offset - self.live_bytes) as usize
    }
}
