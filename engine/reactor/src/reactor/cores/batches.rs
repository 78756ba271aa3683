//! The batches that a core has sent and that are not complete, and the floor below which it has none.
//!
//! An envelope returns only after its writes have been flushed. Once all cores' floors are above a ticket, the
//! replication thread therefore has every write up to it.
//!
//! Invariant: the floor is lowered before a batch can get a ticket.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mesh::TicketCell;

/// Complete batches behind an incomplete one are dropped once there are this many.
const SWEEP_COUNT_MIN: usize = 64;

/// No batch of a core that is incomplete has a lower ticket than this. Only that core writes it.
#[derive(Debug)]
#[repr(align(128))]
pub struct Floor(AtomicU64);

impl Default for Floor {
    fn default() -> Floor {
        Floor(AtomicU64::new(u64::MAX))
    }
}

impl Floor {
    /// The floor; `u64::MAX` if the core has no incomplete batch.
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Changes the floor.
    #[inline]
    pub fn set(&self, ticket: u64) {
        self.0.store(ticket, Ordering::Release);
    }
}

/// A core's batches.
#[derive(Default)]
pub struct Batches {
    /// Each with its ticket, oldest first. A batch is complete once no envelope refers to its cell.
    sent: VecDeque<(Arc<TicketCell>, u64)>,
    /// How many of them were incomplete at the last sweep.
    swept_count: usize,
    spare_cells: Vec<Arc<TicketCell>>,
    /// A ticket, and the memory of the admitted parts that have run once the batches up to it are complete.
    admitted: (u64, u64),
    /// The floor of these batches.
    // Arc: the replication thread reads it.
    pub floor: Arc<Floor>,
}

impl Batches {
    /// Returns the cell for a new batch, whose ticket will be above `reached`.
    #[inline]
    pub(super) fn begin(&mut self, reached: u64) -> Arc<TicketCell> {
        if self.sent.is_empty() {
            self.floor.set(reached + 1);
        }
        self.spare_cells.pop().unwrap_or_default()
    }

    /// Keeps a batch that has been sent.
    #[inline]
    pub(super) fn add(&mut self, cell: Arc<TicketCell>, ticket: u64) {
        self.sent.push_back((cell, ticket));
    }

    /// Forgets the complete batches, and raises the floor. The journal must have been flushed: the batches may hold
    /// requests that follow its writes.
    #[inline(always)]
    pub fn retire(&mut self) {
        if self.sent.is_empty() {
            return;
        }
        while let Some(cell) = self.sent.front_mut().and_then(|(cell, _)| Arc::get_mut(cell)) {
            *cell = TicketCell::default();
            self.spare_cells.extend(self.sent.pop_front().map(|(cell, _)| cell));
        }
        if self.sent.len() >= SWEEP_COUNT_MIN + 2 * self.swept_count {
            self.sweep();
        }
        self.floor.set(self.sent.front().map_or(u64::MAX, |(_, ticket)| *ticket));
    }

    /// The ticket of the oldest batch that was incomplete at the last `retire`.
    #[inline]
    pub fn oldest_ticket(&self) -> Option<u64> {
        self.sent.front().map(|(_, ticket)| *ticket)
    }

    /// Drops the complete batches behind one that waits for a stalled core.
    #[cold]
    fn sweep(&mut self) {
        self.sent.retain_mut(|(cell, _)| Arc::get_mut(cell).is_none());
        self.swept_count = self.sent.len();
    }

    /// Lowers `bytes`, the memory of the admitted parts, by what has run. No batch may be open.
    #[cold]
    pub fn release_admitted(&mut self, bytes: &mut u64) {
        if self.sent.front().is_none_or(|(_, ticket)| *ticket > self.admitted.0) {
            *bytes = if self.sent.is_empty() { 0 } else { *bytes - self.admitted.1 };
            self.admitted = (self.sent.back().map_or(0, |(_, ticket)| *ticket), *bytes);
        }
    }

    /// Frees the cells that a burst has left.
    pub(super) fn shrink(&mut self) {
        self.spare_cells.truncate(mesh::REQUESTS_MAX);
        self.sent.shrink_to(mesh::REQUESTS_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stalled_batch_holds_the_floor_but_not_the_later_batches() {
        let (mut batches, mut stalled) = (Batches::default(), None);
        for ticket in 5..1000 {
            let cell = batches.begin(ticket - 1);
            stalled.get_or_insert_with(|| Arc::clone(&cell));
            batches.add(cell, ticket);
            batches.retire();
            assert!(batches.floor.get() == 5 && batches.sent.len() < 2 * SWEEP_COUNT_MIN);
        }
        drop(stalled);
        batches.retire();
        assert_eq!(batches.floor.get(), u64::MAX);
    }
}
