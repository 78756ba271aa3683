//! A core's endpoint in the mesh.
//!
//! Invariants
//! - `outgoing` and `incoming` have one entry per peer, in the order of their numbers, none for the core itself.
//! - `unpublished` lists each peer with `is_unpublished` once, so it never outgrows its initial capacity.

use std::sync::Arc;

use crate::arrivals::Arrivals;
use crate::claims::Claims;
use crate::facts::MeshFacts;
use crate::handshake::{Sleeper, wake_sleepers};
use crate::link::{Incoming, Outgoing, Received};
use crate::ticket::TicketCounter;

/// A core's number in the mesh: 0 to `core_count` - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u16);

/// A core's end of the mesh. `P` is what a core offers while it sleeps. One thread at a time uses a port:
///
/// ```compile_fail
/// fn shared<T: Sync>() {}
/// shared::<mesh::Port<u32>>();
/// ```
pub struct Port<T, P = ()> {
    id: CoreId,
    outgoing: Box<[Outgoing<T>]>,
    incoming: Box<[Incoming<T>]>,
    /// Peers that were sent something since the last publish.
    unpublished: Vec<CoreId>,
    /// The sleep state of every core, by number. Shared because any core may wake any other; the reference count
    /// changes only when a port is created or dropped.
    sleepers: Arc<[Sleeper<P>]>,
    arrivals: Arrivals,
    tickets: Arc<TicketCounter>,
    facts: MeshFacts,
}

impl<T, P> Port<T, P> {
    pub(crate) fn new(
        id: CoreId,
        outgoing: Box<[Outgoing<T>]>,
        incoming: Box<[Incoming<T>]>,
        sleepers: Arc<[Sleeper<P>]>,
        arrivals: Arrivals,
        tickets: Arc<TicketCounter>,
    ) -> Port<T, P> {
        assert_eq!(outgoing.len() + 1, sleepers.len(), "a queue to each peer");
        assert_eq!(incoming.len() + 1, sleepers.len(), "a queue from each peer");
        let unpublished = Vec::with_capacity(outgoing.len());
        Port { id, outgoing, incoming, unpublished, sleepers, arrivals, tickets, facts: MeshFacts::default() }
    }

    /// The core's own number.
    #[inline]
    pub fn id(&self) -> CoreId {
        self.id
    }

    /// Cores of the mesh, this one included.
    pub fn core_count(&self) -> usize {
        self.sleepers.len()
    }

    /// All cores but this one, in order.
    pub fn peers(&self) -> impl Iterator<Item = CoreId> + use<T, P> {
        let own = self.id;
        (0..self.core_count() as u16).map(CoreId).filter(move |&core| core != own)
    }

    /// The core's handle for offers and claims. Call it once.
    pub fn claims(&self) -> Claims<P> {
        Claims { id: self.id, sleepers: Arc::clone(&self.sleepers) }
    }

    /// The counter of the mesh's tickets.
    #[inline]
    pub fn tickets(&self) -> &TicketCounter {
        &self.tickets
    }

    /// Requests that may still be sent to `to` before one is answered.
    #[inline]
    pub fn credits(&self, to: CoreId) -> usize {
        self.outgoing[self.index(to)].credits()
    }

    /// True if every request to `to` was answered.
    pub fn is_settled(&self, to: CoreId) -> bool {
        self.outgoing[self.index(to)].is_settled()
    }

    /// Lowers the requests in flight per peer below `REQUESTS_MAX`, so that tests can run out of credit. Must be called
    /// before the first request.
    pub fn limit_credits(&mut self, credits: usize) {
        self.outgoing.iter_mut().for_each(|outgoing| outgoing.limit_credits(credits));
    }

    /// Lowers the limit of unreceived control messages below `CONTROLS_MAX`.
    pub fn limit_controls(&mut self, controls: usize) {
        self.outgoing.iter_mut().for_each(|outgoing| outgoing.limit_controls(controls));
    }

    /// Sends a request, which takes a credit until its answer is received. Without a credit, it overdraws.
    #[inline]
    pub fn request(&mut self, to: CoreId, message: T) {
        self.outgoing_to(to).request(message);
        self.facts.requests_sent += 1;
        self.note_sent(to);
    }

    /// Answers a request that was received from `to`. There is always room for it.
    ///
    /// # Panics
    /// If `to` has no unanswered request.
    #[inline(always)]
    pub fn answer(&mut self, to: CoreId, message: T) {
        let index = self.index(to);
        self.incoming[index].settle_answer();
        self.outgoing[index].answer(message);
        self.facts.answers_sent += 1;
        self.note_sent(to);
    }

    /// Answers a request without the queue, for a stand-in that has sent it through `requester`. Returns false if the
    /// answer would overtake a message.
    #[inline(always)]
    pub fn answer_directly(&mut self, requester: &mut Port<T, P>) -> bool {
        let (there, here) = (self.index(requester.id), requester.index(self.id));
        let is_next = requester.incoming[here].is_empty();
        if is_next {
            self.incoming[there].settle_answer();
            requester.outgoing[here].return_credit();
        }
        is_next
    }

    /// Sends a one-way message, or returns it if the peer has [`CONTROLS_MAX`](crate::CONTROLS_MAX) unreceived ones.
    pub fn control(&mut self, to: CoreId, message: T) -> Result<(), T> {
        self.outgoing_to(to).control(message)?;
        self.facts.controls_sent += 1;
        self.note_sent(to);
        Ok(())
    }

    /// One bit for each peer that may have sent a message. It includes every peer that has.
    #[inline(always)]
    pub fn senders(&mut self) -> u128 {
        if self.arrivals.is_polled() { self.poll() } else { self.arrivals.collect() }
    }

    /// Like `senders`, by a look at every queue of a small mesh.
    #[inline]
    fn poll(&self) -> u128 {
        let queues = self.incoming.iter().rev().fold(0, |bits, queue| bits << 1 | u32::from(!queue.is_empty()));
        // The queues omit this core, so the bits from its own on move up.
        (queues + (queues >> self.id.0 << self.id.0)).into()
    }

    /// The next message from `from`, in the order in which it was sent. An answer brings its request's credit back.
    #[inline(always)]
    pub fn receive(&mut self, from: CoreId) -> Option<Received<T>> {
        let index = self.index(from);
        let Some(received) = self.incoming[index].receive() else {
            self.arrivals.remove(usize::from(from.0));
            return None;
        };
        if let Received::Answer(_) = received {
            self.outgoing[index].return_credit();
        }
        self.facts.received += 1;
        Some(received)
    }

    /// True if `from`, which may be this core, has another message in its queue.
    #[inline(always)]
    pub fn has_more_from(&mut self, from: CoreId) -> bool {
        let has_more = from != self.id && !self.incoming[self.index(from)].is_empty();
        if !has_more {
            self.arrivals.remove(usize::from(from.0));
        }
        has_more
    }

    /// True if any peer has sent an unreceived message. Reads a few cache lines, which stay cached until a peer sends,
    /// so it is cheap enough to spin on.
    #[inline]
    pub fn has_messages(&self) -> bool {
        if self.arrivals.is_polled() {
            return self.incoming.iter().any(|queue| !queue.is_empty());
        }
        self.arrivals.any(|peer| !self.incoming[self.index(CoreId(peer as u16))].is_empty())
    }

    /// Leaves `to` out of the next `publish`, because this core has claimed it and sees its own messages.
    #[inline]
    pub fn skip_publish(&mut self, to: CoreId) {
        if let Some(at) = self.unpublished.iter().position(|core| *core == to) {
            self.unpublished.swap_remove(at);
            self.outgoing_to(to).is_unpublished = false;
        }
    }

    /// Called after a tick's sends: calls `wake` for each sleeping peer that this core must wake. Costs one fence, or
    /// nothing if nothing was sent.
    #[inline]
    pub fn publish(&mut self, mut wake: impl FnMut(CoreId)) {
        if self.unpublished.is_empty() {
            return;
        }
        let Port { id, outgoing, unpublished, sleepers, facts, .. } = self;
        let receivers = unpublished.drain(..).map(|to| {
            outgoing[peer_index(*id, to)].is_unpublished = false;
            (to, &sleepers[usize::from(to.0)])
        });
        wake_sleepers(receivers, |to| {
            facts.wakes_sent += 1;
            wake(to);
        });
    }

    /// Called after `publish` and before a sleep. Returns false if messages are pending and the core must not sleep. If
    /// it returns true, `end_sleep` or an offer must follow, even if the core does not sleep.
    #[inline]
    pub fn begin_sleep(&mut self) -> bool {
        assert!(self.unpublished.is_empty(), "what was sent is published before a sleep");
        let sleeps = self.sleepers[usize::from(self.id.0)].begin_sleep(|| self.has_messages());
        self.facts.sleeps += u64::from(sleeps);
        sleeps
    }

    /// Ends a sleep, also after `Claims::take_back`. If it `timed_out`, pending messages count as a lost wake.
    #[inline]
    pub fn end_sleep(&mut self, timed_out: bool) {
        self.sleepers[usize::from(self.id.0)].end_sleep();
        self.facts.lost_wakes += u64::from(timed_out && self.has_messages());
    }

    /// The port's counters.
    pub fn facts(&self) -> MeshFacts {
        self.facts
    }

    #[inline]
    fn outgoing_to(&mut self, to: CoreId) -> &mut Outgoing<T> {
        let index = self.index(to);
        &mut self.outgoing[index]
    }

    #[inline]
    fn note_sent(&mut self, to: CoreId) {
        self.arrivals.announce(usize::from(to.0));
        let outgoing = self.outgoing_to(to);
        if !outgoing.is_unpublished {
            outgoing.is_unpublished = true;
            self.unpublished.push(to);
        }
    }

    #[inline]
    fn index(&self, peer: CoreId) -> usize {
        peer_index(self.id, peer)
    }
}

/// A peer's index in the lists of core `own`, which omit that core itself.
#[inline]
fn peer_index(own: CoreId, peer: CoreId) -> usize {
    assert_ne!(own, peer, "a core has no queue to itself");
    usize::from(peer.0) - usize::from(peer > own)
}
