//! Limits the memory of the large values that the tiers of a core read at once. Further reads wait in their tier, in
//! order of arrival, and the tiers take turns.
//!
//! Invariant: a read waits only while another one is running, so a value above the limit is read alone.

use std::collections::VecDeque;

use super::{DiskOp, ReadId, Tier};

/// The limit that the tiers of one core share.
#[derive(Debug, Default)]
pub struct ReadBudget {
    /// The total length of the values that are read at once. With 0, they are read one at a time.
    pub bytes_max: usize,
    /// The tier that starts a read next.
    turn: usize,
}

impl ReadBudget {
    /// Starts the waiting reads that fit. Call it before taking the operations of the tiers.
    #[inline]
    pub fn admit(&mut self, tiers: &mut [Tier]) {
        if tiers.iter().any(|tier| !tier.large_reads.waiting.is_empty()) {
            while self.admit_next(tiers).is_some() {}
        }
    }

    fn admit_next(&mut self, tiers: &mut [Tier]) -> Option<()> {
        let held_bytes: usize = tiers.iter().map(|tier| tier.large_reads.held_bytes()).sum();
        let mut turns = (self.turn..self.turn + tiers.len()).map(|at| at % tiers.len());
        self.turn = turns.find(|at| !tiers[*at].large_reads.waiting.is_empty())?;
        let Tier { large_reads, ops, .. } = &mut tiers[self.turn];
        let (read, bytes, op) = large_reads
            .waiting
            .pop_front_if(|(_, bytes, _)| held_bytes == 0 || held_bytes + *bytes <= self.bytes_max)?;
        large_reads.running.push((read, bytes));
        ops.push_back(op);
        self.turn += 1;
        Some(())
    }
}

impl Tier {
    /// True if this is the read of a large value that has been admitted.
    pub fn is_reading_large(&self, read: ReadId) -> bool {
        self.large_reads.running.iter().any(|(id, _)| *id == read)
    }

    /// Lets each waiting read try one chunk. Call it when an admitted read has timed out, so that with a hung disk the
    /// others time out together instead of one after another.
    pub fn try_waiting_reads(&mut self) {
        self.ops.extend(self.large_reads.waiting.drain(..).map(|(_, _, op)| op));
    }

    /// Queues the read of a value's next chunk, now or when the value fits.
    pub(super) fn read_chunk(&mut self, read: ReadId, value_bytes: usize, op: DiskOp) {
        match self.is_reading_large(read) {
            true => self.ops.push_back(op),
            false => self.large_reads.waiting.push_back((read, value_bytes, op)),
        }
    }
}

/// A tier's reads of large values, each with the length of its value.
#[derive(Debug, Default)]
pub(super) struct LargeReads {
    running: Vec<(ReadId, usize)>,
    waiting: VecDeque<(ReadId, usize, DiskOp)>,
}

impl LargeReads {
    /// The total length of the values that are being read.
    pub fn held_bytes(&self) -> usize {
        self.running.iter().map(|(_, bytes)| bytes).sum()
    }

    /// Call when a read needs no more chunks, or is given up.
    pub fn end(&mut self, read: ReadId) {
        self.running.retain(|(id, _)| *id != read);
    }
}
