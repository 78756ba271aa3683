//! Deferred timers: an item with a long TTL gets its timer only shortly before it expires.
//!
//! Until then its TTL takes no memory outside the record, and its eviction leaves no stale timer to purge. Instead, its
//! segment has a time for a *review*, which reads all records and sets the timers that will soon be needed.
//!
//! Invariant: the segment of a deferred item is reviewed before the item expires, unless an earlier timer exists.

use super::Store;
use crate::eviction::Order;
use crate::index::{Entry, Position};
use crate::log::SegmentNumber;
use crate::memory::Memory;
use crate::wheel::Timer;

/// A shorter TTL gets its timer at once.
const DEFERRED_MS_MIN: u64 = 40_000;
/// A review is due this long before the first expiry.
const LEAD_MS: u64 = 20_000;
/// It covers this much time, which is about the least between two reviews of a sealed segment.
const REVIEWED_MS: u64 = 600_000;

/// Whether a new TTL needs no timer yet. `volatile-ttl` needs all, since it evicts in their order.
#[inline]
pub(super) fn may_defer(memory: &Memory, expiry_ms: Option<u64>) -> bool {
    expiry_ms.is_some_and(|at_ms| at_ms > memory.now_ms() + DEFERRED_MS_MIN && memory.order() != Order::NearestExpiry)
}

impl Store {
    /// Stores the entry of a record that has been copied.
    #[inline]
    pub(super) fn repoint(&mut self, memory: &mut Memory, position: Position, entry: Entry, expiry_ms: Option<u64>) {
        position.replace(&mut self.lines, entry);
        if let Some(expiry_ms) = expiry_ms.filter(|_| entry.is_deferred()) {
            self.review_before(memory, entry.location().segment, expiry_ms);
        }
    }

    #[inline]
    pub(super) fn review_before(&mut self, memory: &mut Memory, segment: SegmentNumber, expiry_ms: u64) {
        let due_ms = expiry_ms.saturating_sub(LEAD_MS);
        if due_ms < self.log.segment(segment).review_ms {
            self.log.set_review(segment, due_ms);
            memory.agenda.add(due_ms);
        }
    }

    /// When `review` is next due.
    pub(super) fn next_review_ms(&self) -> Option<u64> {
        self.review.map(|_| 0).or(self.log.next_review().map(|(due_ms, _)| due_ms))
    }

    /// Reviews up to `count` records. Returns true if more are due.
    pub(crate) fn review(&mut self, memory: &mut Memory, now_ms: u64, count: usize) -> bool {
        let now_ms = if memory.order() == Order::NearestExpiry { u64::MAX } else { now_ms };
        (0..count).all(|_| self.review_record(memory, now_ms))
    }

    fn review_record(&mut self, memory: &mut Memory, now_ms: u64) -> bool {
        let Some((cursor, record)) = self.review.as_mut().and_then(|it| Some((*it, self.log.advance(it)?))) else {
            let due = self.log.next_review().filter(|(due_ms, _)| *due_ms <= now_ms);
            self.review = due.map(|(_, segment)| self.log.cursor(segment));
            return due.map(|(_, segment)| self.log.set_review(segment, u64::MAX)).is_some();
        };
        let Some(expiry_ms) = record.expires_at_ms().filter(|_| self.is_live(record, cursor.serial)) else {
            return true;
        };
        if expiry_ms.saturating_sub(now_ms) > REVIEWED_MS {
            self.review_before(memory, cursor.at.segment, expiry_ms);
            return true;
        }
        let key = self.key_of(record);
        if let Some((position, entry)) = self.find(&key).filter(|(_, entry)| entry.is_deferred()) {
            let timer = Timer::new(key.keyspace.0, key.place.slot, key.place.hash_high());
            position.replace(&mut self.lines, entry.deferred(false));
            self.set_timer(memory, timer, expiry_ms);
        }
        true
    }
}
