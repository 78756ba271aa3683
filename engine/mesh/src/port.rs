//! A core's endpoint in the mesh.
//!
//! Invariants
//! - `outgoing` and `incoming` have one entry per peer, in the order of their numbers, none for the core itself.
//! - `unpublished` lists each peer with `is_unpublished` once, so it never outgrows its initial capacity.
//! - Only `begin_sleep`, `end_sleep` and the one sender that wakes a core write to `sleepers`.

use std::sync::Arc;

use crate::arrivals::Arrivals;
use crate::facts::MeshFacts;
use crate::handshake::{Sleeper, wake_sleepers};
use crate::link::{Incoming, Outgoing, Received};
use crate::ticket::TicketCounter;

/// A core's number in the mesh: 0 to `core_count` - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CoreId(pub u16);

/// A core's end of the mesh. It moves into the core's thread and is used by that thread alone:
///
/// ```compile_fail
/// fn shared<T: Sync>() {}
/// shared::<mesh::Port<u32>>();
/// ```
pub struct Port<T> {
    id: CoreId,
    outgoing: Box<[Outgoing<T>]>,
    incoming: Box<[Incoming<T>]>,
    /// Peers that were sent something since the last publish.
    unpublished: Vec<CoreId>,
    /// The sleep state of every core, by number. Shared because any core may wake any other; the reference count
    /// changes only when a port is created or dropped.
    sleepers: Arc<[Sleeper]>,
    arrivals: Arrivals,
    tickets: Arc<TicketCounter>,
    facts: MeshFacts,
}

impl<T> Port<T> {
    pub(crate) fn new(
        id: CoreId,
        outgoing: Box<[Outgoing<T>]>,
        incoming: Box<[Incoming<T>]>,
        sleepers: Arc<[Sleeper]>,
        arrivals: Arrivals,
        tickets: Arc<TicketCounter>,
    ) -> Port<T> {
        assert_eq!(outgoing.len() + 1, sleepers.len(), "a queue to each peer");
        assert_eq!(incoming.len() + 1, sleepers.len(), "a queue from each peer");
        let unpublished = Vec::with_capacity(outgoing.len());
        Port { id, outgoing, incoming, unpublished, sleepers, arrivals, tickets, facts: MeshFacts::default() }
    }

    /// The core's own number.
    pub fn id(&self) -> CoreId {
        self.id
    }

    /// Cores of the mesh, this one included.
    pub fn core_count(&self) -> usize {
        self.sleepers.len()
    }

    /// All cores but this one, in order.
    pub fn peers(&self) -> impl Iterator<Item = CoreId> + use<T> {
        let own = self.id;
        (0..self.core_count() as u16).map(CoreId).filter(move |&core| core != own)
    }

    /// The counter of the mesh's tickets.
    #[inline]
    pub fn tickets(&self) -> &TicketCounter {
        &self.tickets
    }

    /// Requests that may still be sent to `to` before one is answered.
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
    pub fn request(&mut self, to: CoreId, message: T) {
        self.outgoing_to(to).request(message);
        self.facts.requests_sent += 1;
        self.note_sent(to);
    }

    /// Answers a request that was received from `to`. There is always room for it.
    ///
    /// # Panics
    /// If `to` has no unanswered request.
    pub fn answer(&mut self, to: CoreId, message: T) {
        let index = self.index(to);
        self.incoming[index].settle_answer();
        self.outgoing[index].answer(message);
        self.facts.answers_sent += 1;
        self.note_sent(to);
    }

    /// Sends a one-way message, or returns it if the peer has [`CONTROLS_MAX`](crate::CONTROLS_MAX) unreceived ones.
    pub fn control(&mut self, to: CoreId, message: T) -> Result<(), T> {
        self.outgoing_to(to).control(message)?;
        self.facts.controls_sent += 1;
        self.note_sent(to);
        Ok(())
    }

    /// The first peer that may have sent a message. Together with `next_sender`, this visits every peer that has.
    #[inline]
    pub fn first_sender(&mut self) -> Option<CoreId> {
        self.arrivals.collect(usize::from(self.id.0));
        self.arrivals.next(0).map(|peer| CoreId(peer as u16))
    }

    /// The next peer after `after` that may have sent a message.
    #[inline]
    pub fn next_sender(&self, after: CoreId) -> Option<CoreId> {
        self.arrivals.next(usize::from(after.0) + 1).map(|peer| CoreId(peer as u16))
    }

    /// The next message from `from`, in the order in which it was sent. An answer brings its request's credit back.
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

    /// True if any peer has sent an unreceived message. Reads a few cache lines, which stay cached until a peer sends,
    /// so it is cheap enough to spin on.
    #[inline]
    pub fn has_messages(&self) -> bool {
        self.arrivals.any(usize::from(self.id.0), |peer| !self.incoming[self.index(CoreId(peer as u16))].is_empty())
    }

    /// Called after a tick's sends: calls `wake` for each sleeping peer that this core must wake. Costs one fence, or
    /// nothing if nothing was sent.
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
    /// it returns true, `end_sleep` must follow, even if the core does not sleep.
    pub fn begin_sleep(&mut self) -> bool {
        assert!(self.unpublished.is_empty(), "what was sent is published before a sleep");
        let sleeps = self.sleepers[usize::from(self.id.0)].begin_sleep(|| self.has_messages());
        self.facts.sleeps += u64::from(sleeps);
        sleeps
    }

    /// Ends a sleep. If it `timed_out`, pending messages count as a lost wake.
    pub fn end_sleep(&mut self, timed_out: bool) {
        self.sleepers[usize::from(self.id.0)].end_sleep();
        self.facts.lost_wakes += u64::from(timed_out && self.has_messages());
    }

    /// The port's counters.
    pub fn facts(&self) -> MeshFacts {
        self.facts
    }

    fn outgoing_to(&mut self, to: CoreId) -> &mut Outgoing<T> {
        let index = self.index(to);
        &mut self.outgoing[index]
    }

    fn note_sent(&mut self, to: CoreId) {
        self.arrivals.announce(usize::from(self.id.0), usize::from(to.0));
        let outgoing = self.outgoing_to(to);
        if !outgoing.is_unpublished {
            outgoing.is_unpublished = true;
            self.unpublished.push(to);
        }
    }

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
