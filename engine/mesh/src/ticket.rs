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
//! - A ticket's upper bits are a time, so that all cores agree on which keys have expired at it.
//!
//! tests/ticket.rs includes this file and checks the first two with loom.

use crate::atomics::{AtomicU64, Ordering};

const OPEN: u64 = 0;
const SEALED: u64 = 1;
/// The bits below a ticket's time. No host draws a million tickets in a millisecond.
const SEQUENCE_BITS: u32 = 20;
/// The latest time, in the year 2248. It leaves a ticket's highest bit free.
const TIME_MS_MAX: u64 = (1 << 43) - 2;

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
    /// The time of a ticket or horizon, in Unix milliseconds.
    #[inline]
    pub fn time_ms_of(ticket: u64) -> u64 {
        ticket >> SEQUENCE_BITS
    }

    /// The highest ticket so far, with a time of at least `now_ms`. Read it before looking at the queues.
    #[inline]
    pub fn horizon(&self, now_ms: u64) -> u64 {
        let (horizon, start) = (self.0.load(Ordering::SeqCst), now_ms.min(TIME_MS_MAX) << SEQUENCE_BITS);
        if horizon >= start { horizon } else { self.0.fetch_max(start, Ordering::SeqCst).max(start) }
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
