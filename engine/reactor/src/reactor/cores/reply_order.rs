//! Whose replies the envelopes of a batch bring back. This never leaves the core that sends the batch.
//!
//! ```text
//! runs:       [ connection 7: three requests ] [ connection 2: one ]
//! routes:       (0, 0)   (1, 0)   (0, 1)         (1, 1)               an envelope, and an index in it
//! envelopes:  0 is back, 1 is away
//! ```
//!
//! A returned envelope is kept until the other envelopes of its runs are back too. Each run's replies are then copied
//! once, in order, into their connection's output.
//!
//! Invariant: an envelope is kept for at most `CORK_US`. After that, or if it has large or late replies, its batch is
//! *overdue*, and each reply is delivered on its own as soon as it is back.

use cache::Caller;
use uring::Token;

use crate::connection::replies::{ReplyTarget, SlotNumber};
use crate::reactor::cores::envelope::Envelope;

/// The envelopes of a batch from this number on share one bit in a mask.
const LAST_BIT: u32 = u64::BITS - 1;
/// An envelope with more bytes of replies is not kept.
const KEPT_BYTES_MAX: usize = 64 * 1024;

/// Where the reply to a request is, and where it goes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Route {
    /// The number of its envelope; `DELIVERED` in an overdue batch once that is done.
    pub envelope: u32,
    pub index: u32,
    pub slot: SlotNumber,
}

impl Route {
    /// No envelope has this number.
    pub const DELIVERED: u32 = u32::MAX;
}

/// Consecutive requests of one connection, with one caller.
#[derive(Debug)]
pub(super) struct Run {
    pub token: Token,
    pub caller: Caller,
    /// The indexes of its first route, and of the one after its last.
    pub routes: [u32; 2],
    /// The bits of the envelopes that it needs.
    pub envelopes: u64,
}

/// The requests of one batch, in the order in which they were forwarded.
#[derive(Debug, Default)]
pub(super) struct ReplyOrder {
    /// The runs that have not been delivered.
    pub runs: Vec<Run>,
    pub routes: Vec<Route>,
    /// By number, the envelopes that are back and are kept.
    pub envelopes: Vec<Option<Box<Envelope>>>,
    /// The bits of the envelopes that have come back.
    pub back: u64,
    pub away_count: u32,
    /// An envelope has come back since the last delivery.
    pub has_news: bool,
    pub is_overdue: bool,
    /// While envelopes are kept: when the batch becomes overdue, in monotonic microseconds.
    pub due_us: Option<u64>,
    /// Its part of `ReplyOrders::held_bytes`.
    held_bytes: usize,
}

/// The bit of an envelope in a mask.
#[inline]
pub(super) fn bit_of(envelope: u32) -> u64 {
    1 << envelope.min(LAST_BIT)
}

impl ReplyOrder {
    /// Returns the number of a new envelope.
    #[inline]
    pub fn add_envelope(&mut self) -> u32 {
        self.envelopes.push(None);
        self.away_count += 1;
        self.away_count - 1
    }

    /// Adds a request, which has this index in that envelope. Returns the number of its run. `is_follower`: it is
    /// known to belong to the last run.
    #[inline(always)]
    pub fn add(&mut self, (target, is_follower): (&ReplyTarget, bool), envelope: u32, index: u32) -> u32 {
        self.routes.push(Route { envelope, index, slot: target.slot });
        let (end, envelopes) = (self.routes.len() as u32, bit_of(envelope));
        match self.runs.last_mut() {
            Some(run) if is_follower || run.token == target.token && run.caller == target.caller => {
                (run.routes[1], run.envelopes) = (end, run.envelopes | envelopes);
            }
            _ => self.runs.push(Run { token: target.token, caller: target.caller, routes: [end - 1, end], envelopes }),
        }
        self.runs.len() as u32 - 1
    }
}

/// The reply orders of a core's batches.
#[derive(Debug, Default)]
pub(super) struct ReplyOrders {
    /// That of the open batch.
    pub open: Box<ReplyOrder>,
    /// By number, those of the batches that have been sent. The numbers in `free` have empty ones.
    sent: Vec<Option<Box<ReplyOrder>>>,
    free: Vec<u32>,
    /// The numbers of the batches that have news or keep envelopes.
    pub waiting: Vec<u32>,
    held_bytes: usize,
}

impl ReplyOrders {
    /// Closes the order of the open batch, and returns its number.
    #[inline]
    pub fn close(&mut self) -> u32 {
        let open = &mut *self.open;
        let bytes = open.runs.capacity() * size_of::<Run>() + open.routes.capacity() * size_of::<Route>();
        self.held_bytes = self.held_bytes + bytes - std::mem::replace(&mut open.held_bytes, bytes);
        let number = self.free.pop().unwrap_or_else(|| {
            self.sent.push(None);
            self.sent.len() as u32 - 1
        });
        let entry = &mut self.sent[number as usize];
        *entry = Some(std::mem::replace(&mut self.open, entry.take().unwrap_or_default()));
        number
    }

    /// The order of a batch that has been sent.
    #[inline]
    pub fn get(&mut self, batch: u32) -> &mut ReplyOrder {
        self.sent[batch as usize].as_deref_mut().expect("a batch outlasts its envelopes")
    }

    /// Keeps an envelope that has come back, for the next delivery.
    #[inline]
    pub fn keep(&mut self, envelope: Box<Envelope>) {
        let (batch, number) = (envelope.batch, envelope.number);
        let order = self.get(batch);
        let is_mixed = envelope.extras().is_some_and(|extras| !extras.late.is_empty() || !extras.splices.is_empty());
        order.is_overdue |= is_mixed || envelope.bytes.len() > KEPT_BYTES_MAX;
        order.away_count -= 1;
        order.back = if order.away_count == 0 { u64::MAX } else { order.back | bit_of(number) & !(1 << LAST_BIT) };
        order.envelopes[number as usize] = Some(envelope);
        if !std::mem::replace(&mut order.has_news, true) && order.due_us.is_none() {
            self.waiting.push(batch);
        }
    }

    /// Takes out the order of a batch, until `put_back`.
    #[inline]
    pub fn take(&mut self, batch: u32) -> Box<ReplyOrder> {
        self.sent[batch as usize].take().expect("the batch is waiting")
    }

    /// Undoes `take`. A batch whose envelopes have all been delivered is forgotten.
    #[inline]
    pub fn put_back(&mut self, batch: u32, mut order: Box<ReplyOrder>) {
        if order.away_count == 0 {
            debug_assert!(order.runs.is_empty() && order.envelopes.iter().all(Option::is_none));
            order.routes.clear();
            order.envelopes.clear();
            (order.back, order.is_overdue) = (0, false);
            self.free.push(batch);
        }
        self.sent[batch as usize] = Some(order);
    }

    /// When the next batch becomes overdue, in monotonic microseconds.
    #[inline]
    pub fn next_due_us(&self) -> Option<u64> {
        self.waiting.iter().filter_map(|batch| self.sent[*batch as usize].as_ref()?.due_us).min()
    }

    /// Allocated bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Frees the orders that a burst has left. The last few in `free` are the ones in use.
    pub fn shrink(&mut self) {
        for number in self.free.iter().rev().skip(2) {
            self.held_bytes -= self.sent[*number as usize].take().map_or(0, |order| order.held_bytes);
        }
    }
}
