//! Flight waiters: requests whose values a database or another client fetches, for clients of this core and of others.
//!
//! ```text
//! Outcome::Deferred --wait--> line of the flight --it has landed--> reply --> its slot, here or on another core
//! ```
//!
//! Invariant: such a request has taken effect, so it is not under way: no loan, move or later request waits for it.

use std::collections::VecDeque;
use std::sync::Arc;

use cache::{Flight, FlightId};
use hashbrown::HashMap;
use protocol::Reply;

use crate::connection::replies::Encoded;
use crate::reactor::disk_waiters::{self, Waiter};
use crate::reactor::effects;
use crate::reactor::node::Node;

/// Replies that one tick writes: a herd holds up nobody else.
const ANSWERS_PER_TICK: usize = 512;

/// All that waits on a core.
#[derive(Debug, Default)]
pub struct FlightWaiters {
    lines: HashMap<FlightId, VecDeque<Waiter>>,
    landed: VecDeque<(Arc<Flight>, VecDeque<Waiter>)>,
    held_bytes: usize,
}

impl FlightWaiters {
    /// Lets a request wait for the flight that it has joined.
    pub fn wait(&mut self, flight: FlightId, waiter: Waiter) {
        self.held_bytes += waiter.held_bytes();
        self.lines.entry(flight).or_insert_with(|| VecDeque::with_capacity(1)).push_back(waiter);
    }

    /// Bytes of the requests that wait; 0 only if none does.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

/// True if `advance` may have something to do.
#[inline]
pub fn are_expected(node: &Node) -> bool {
    node.cache.expects_mail() | (node.flight_waiters.held_bytes > 0)
}

/// How long the core may sleep for their sake, in microseconds.
pub fn patience_us(node: &Node) -> Option<u64> {
    let is_due = !node.flight_waiters.landed.is_empty() && !node.cache.has_busy_data();
    if is_due { Some(0) } else { node.cache.mail_pause_us() }
}

/// Reads the core's mail, and answers a bounded number of those whose flights have landed.
pub fn advance(node: &mut Node) {
    let FlightWaiters { lines, landed, .. } = &mut node.flight_waiters;
    node.cache.read_mail(|flight| landed.extend(lines.remove(&flight.id()).map(|line| (flight, line))));
    if landed.is_empty() || node.cache.has_busy_data() {
        return;
    }
    let unsent_bytes_max = node.limits.unsent_hard_bytes.unwrap_or(usize::MAX);
    node.cache.begin_batch();
    for _ in 0..ANSWERS_PER_TICK {
        let Some((flight, line)) = node.flight_waiters.landed.front_mut() else { break };
        let waiter = line.pop_front().expect("no line is empty");
        let (principal, mut encoded) = (&waiter.sender.principal, Encoded::default());
        let reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, principal.version());
        let mut reply = reply.with_limit(unsent_bytes_max);
        waiter.request.with(|it| node.cache.answer_deferred(principal, &waiter.prepared, it, flight, &mut reply));
        if line.is_empty() {
            node.flight_waiters.landed.pop_front();
        }
        node.flight_waiters.held_bytes -= waiter.held_bytes();
        disk_waiters::answer(node, &waiter, encoded);
    }
    node.cache.end_batch();
    effects::apply(node);
}
