//! Tickets, which give the batches of all cores one order without making any core wait for another.
//!
//! ```text
//!   sender:    push the batch's requests -> seal its cell -> take its ticket
//!   receiver:  read the horizon -> look at every queue -> run the batches up to the horizon, in ticket order
//! ```
//!
//! Invariants
//! - A ticket is drawn only for a sealed batch. A core that has read a horizon therefore finds every batch whose ticket
//!   is at most that horizon.
//! - A batch has one ticket. Any core that finds it sealed may draw one, and the first to store it wins.
//!
//! tests/ticket.rs includes this file and checks both invariants with loom.

use crate::atomics::{AtomicU64, Ordering};

const OPEN: u64 = 0;
const SEALED: u64 = 1;

/// The last ticket that was drawn. All cores share it.
#[derive(Debug)]
#[repr(align(128))]
pub struct TicketCounter(AtomicU64);

/// The ticket of one batch, which all its messages share.
#[derive(Debug)]
#[repr(align(64))]
pub struct TicketCell(AtomicU64);

impl Default for TicketCounter {
    fn default() -> TicketCounter {
        TicketCounter(AtomicU64::new(SEALED))
    }
}

impl TicketCounter {
    /// The highest ticket so far. Read it before looking at the queues.
    #[inline]
    pub fn horizon(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }
}

impl Default for TicketCell {
    fn default() -> TicketCell {
        TicketCell(AtomicU64::new(OPEN))
    }
}

impl TicketCell {
    /// Declares that all messages of the batch are in their queues.
    #[inline]
    pub fn seal(&self) {
        self.0.store(SEALED, Ordering::Release);
    }

    /// The batch's ticket; `None` if it is not sealed yet.
    #[inline]
    pub fn ticket(&self, counter: &TicketCounter) -> Option<u64> {
        match self.0.load(Ordering::Acquire) {
            OPEN => None,
            SEALED => {
                let drawn = counter.0.fetch_add(1, Ordering::SeqCst) + 1;
                Some(self.0.compare_exchange(SEALED, drawn, Ordering::AcqRel, Ordering::Acquire).err().unwrap_or(drawn))
            }
            ticket => Some(ticket),
        }
    }
}
