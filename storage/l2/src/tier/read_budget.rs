//! Limits the memory of the large values that are read at once. Further reads wait. A core starts them
//! in the order of their requests, so that a pipeline gets its first reply first. The cores take turns.
//!
//! ```text
//!   head read --> waiting --it fits beside the values being read or sent--> reserved --evicted for--> running
//! ```
//!
//! Invariants
//! - A read waits only for another read, for a reply that is being sent, or for eviction. So a value above the limit is
//!   read alone.
//! - The replies in `ReadRoom::slow_bytes` delay only the reads of slow clients. Other reads overtake those.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use super::{DiskOp, ReadId, Tier};

/// Once the reads take the limit divided by this, the next one lets eviction make room first.
const RESERVING_DIVISOR: usize = 8;
/// The longest wait for that, in milliseconds.
const EVICTION_MS_MAX: u64 = 1000;
/// The wait ends earlier if this core has reclaimed nothing for this many reviews, and no evicted value is unwritten.
const STALLED_REVIEWS: u64 = 10;
/// A core that is already reading starts a further read only while all reads take at most the limit divided by this.
/// The disk gains little from more, and their memory comes from evicted items.
const PARALLEL_DIVISOR: usize = 3;
/// A core that waits for room tries again within this time, in milliseconds.
const RETRY_MS_MAX: u64 = 2;

/// What the server's memory leaves for reads.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadRoom {
    /// The limit on the values that are being read or sent. With 0, they are read one at a time.
    pub bytes_max: usize,
    /// The size of those that are being sent, on all cores.
    pub sending_bytes: usize,
    /// The part of `sending_bytes` that goes to slow clients, and that exempt reads do not wait for.
    pub slow_bytes: usize,
    /// Values that cannot be sent yet leave no room for any read.
    pub is_full: bool,
    /// The process is above its limit.
    pub is_short_of_memory: bool,
    /// The number of items that this core has ever evicted or moved to free memory.
    pub reclaimed_items: u64,
}

/// The state of one core's turns.
#[derive(Debug, Default)]
pub struct ReadBudget {
    room: ReadRoom,
    /// This core's number plus one.
    core: usize,
    /// The time of the last review, in Unix milliseconds, and the number of reviews.
    now_ms: u64,
    review_count: u64,
    /// The last review that saw reclaim advance.
    reclaim_review: u64,
    /// The tier that starts a read next, if two were asked at once.
    turn: usize,
    /// This core has admitted a read since it last found no room.
    has_had_turn: bool,
}

impl ReadBudget {
    /// Call every millisecond while reads wait, once their memory has been charged.
    pub fn review(&mut self, core: usize, room: ReadRoom, now_ms: u64) {
        if room.reclaimed_items != self.room.reclaimed_items {
            self.reclaim_review = self.review_count;
        }
        (self.core, self.room, self.now_ms, self.review_count) = (core + 1, room, now_ms, self.review_count + 1);
    }

    /// Starts the waiting reads that fit. Call it before taking the operations of the tiers. If the reads are urgent,
    /// they wait only for each other.
    #[inline]
    pub fn admit(&mut self, tiers: &mut [Tier], is_urgent: bool) {
        if tiers.iter().any(Tier::has_waiting_reads) {
            while self.admit_next(tiers, is_urgent).is_some() {}
            tiers.iter_mut().for_each(|tier| self.start_reserved(tier, is_urgent));
        }
    }

    fn admit_next(&mut self, tiers: &mut [Tier], is_urgent: bool) -> Option<()> {
        let is_idle = tiers.iter().all(|tier| tier.reading_bytes() == 0);
        let ReadRoom { bytes_max, sending_bytes, slow_bytes, is_full, .. } = self.room;
        let admits_all = is_urgent || slow_bytes == 0 || sending_bytes < bytes_max / 2;
        let firsts = (self.turn..self.turn + tiers.len()).map(|at| at % tiers.len()).filter_map(|at| {
            let mut waiting = tiers[at].large_reads.waiting.iter().enumerate();
            waiting.find(|(_, it)| admits_all || it.is_exempt).map(|(place, it)| (at, place, it.order, it.bytes))
        });
        let (turn, place, _, bytes) = firsts.min_by_key(|(_, _, order, _)| *order)?;
        self.turn = turn;
        let Tier { large_reads, ops, admission, .. } = &mut tiers[self.turn];
        let totals = admission.budget.totals();
        let refused_core = totals.refused_core.load(Relaxed);
        let is_wanted = ![0, self.core].contains(&refused_core)
            && totals.refused_ms.load(Relaxed).abs_diff(self.now_ms) <= RETRY_MS_MAX;
        let is_forced = is_urgent && is_idle;
        let has_enough = !is_idle && totals.reading_bytes.load(Relaxed) + bytes > bytes_max / PARALLEL_DIVISOR;
        if (is_full || has_enough || is_wanted && self.has_had_turn) && !is_forced {
            return None;
        }
        let add = |reading_bytes: usize| {
            let held_bytes = reading_bytes + sending_bytes - slow_bytes;
            (is_forced || held_bytes == 0 || held_bytes + bytes <= bytes_max).then_some(reading_bytes + bytes)
        };
        let Ok(reading_bytes) = totals.reading_bytes.try_update(Relaxed, Relaxed, add) else {
            totals.refused_ms.store(self.now_ms, Relaxed);
            totals.refused_core.store(self.core, Relaxed);
            self.has_had_turn = false;
            return None;
        };
        let _ = totals.refused_core.compare_exchange(self.core, 0, Relaxed, Relaxed);
        let WaitingRead { read, op, .. } = large_reads.waiting.remove(place)?;
        large_reads.running.push((read, bytes));
        match self.review_count > 0 && reading_bytes + bytes > bytes_max / RESERVING_DIVISOR {
            true => large_reads.reserved.push_back((self.review_count, self.now_ms, op)),
            false => ops.push_back(op),
        }
        (self.turn, self.has_had_turn) = (self.turn + 1, true);
        Some(())
    }

    fn start_reserved(&self, tier: &mut Tier, is_urgent: bool) {
        let is_writing = tier.admission.budget.unwritten_bytes() > 0;
        let is_due = |(review, since_ms, _): &mut (u64, u64, DiskOp)| {
            let is_evicting = is_writing || self.review_count - self.reclaim_review.max(*review) < STALLED_REVIEWS;
            let waits =
                self.room.is_short_of_memory && is_evicting && self.now_ms.abs_diff(*since_ms) < EVICTION_MS_MAX;
            is_urgent || *review != self.review_count && !waits
        };
        while let Some((.., op)) = tier.large_reads.reserved.pop_front_if(is_due) {
            tier.ops.push_back(op);
        }
    }
}

impl Tier {
    /// True if this is the read of a large value that has been admitted.
    pub fn is_reading_large(&self, read: ReadId) -> bool {
        self.large_reads.running.iter().any(|(id, _)| *id == read)
    }

    /// The total length of the values that are being read. `held_bytes` does not include it.
    pub fn reading_bytes(&self) -> usize {
        self.large_reads.running.iter().map(|(_, bytes)| bytes).sum()
    }

    /// True if reads wait for memory.
    #[inline]
    pub fn has_waiting_reads(&self) -> bool {
        !self.large_reads.waiting.is_empty() || !self.large_reads.reserved.is_empty()
    }

    /// Marks the waiting reads that are not for slow clients. `is_exempt` takes the ID of a read's key.
    pub fn exempt_reads(&mut self, is_exempt: impl Fn(u64) -> bool) {
        let mut waiting = std::mem::take(&mut self.large_reads.waiting);
        waiting.iter_mut().for_each(|it| it.is_exempt = self.awaited(it.read).is_none_or(&is_exempt));
        self.large_reads.waiting = waiting;
    }

    /// Takes a read that waits for room. The caller withdraws it.
    pub fn take_waiting_read(&mut self) -> Option<ReadId> {
        self.large_reads.waiting.pop_front().map(|it| it.read)
    }

    /// Lets each waiting read try one chunk. Call it when an admitted read has timed out, so that with a hung disk the
    /// others time out together instead of one after another.
    pub fn try_waiting_reads(&mut self) {
        self.ops.extend(self.large_reads.waiting.drain(..).map(|it| it.op));
    }

    /// Queues the read of a value's next chunk, now or when the value fits.
    pub(super) fn read_chunk(&mut self, read: ReadId, order: u64, bytes: usize, op: DiskOp) {
        match self.is_reading_large(read) {
            true => self.ops.push_back(op),
            false => {
                let waiting = &mut self.large_reads.waiting;
                let read = WaitingRead { read, order, bytes, is_exempt: false, op };
                waiting.insert(waiting.partition_point(|it| it.order <= order), read);
            }
        }
    }

    /// Call when a read needs no more chunks, or is given up.
    pub(super) fn end_large_read(&mut self, read: ReadId) {
        for (_, bytes) in self.large_reads.running.extract_if(.., |(id, _)| *id == read) {
            self.admission.budget.totals().reading_bytes.fetch_sub(bytes, Relaxed);
        }
    }
}

/// A tier's reads of large values.
#[derive(Debug, Default)]
pub(super) struct LargeReads {
    /// Those that count against the limit, with the lengths of their values.
    running: Vec<(ReadId, usize)>,
    /// The first operations of those that have not begun, with the review and the time of their admission.
    reserved: VecDeque<(u64, u64, DiskOp)>,
    waiting: VecDeque<WaitingRead>,
}

#[derive(Debug)]
struct WaitingRead {
    read: ReadId,
    /// `Tier::lookup_number` at its lookup.
    order: u64,
    /// The length of the value.
    bytes: usize,
    /// It is known to be for a client that is not slow.
    is_exempt: bool,
    op: DiskOp,
}
