//! Queues of waiting requests. They are kept by the core that owns the key, for clients of any core.
//!
//! ```text
//! Queue::Ssd     --the read completes-----> executed again, in order
//! Queue::Script  --the shards are free----> executed again, in order
//! Queue::Origin  --the flight completes---> answered from its result
//! ```
//!
//! Invariants
//! - Requests for one key run in arrival order: while one waits for the SSD, later ones queue after it.
//! - Every request is answered exactly once, whatever the SSD does.
//! - A request that waits for a flight has already taken effect and lacks only its reply, so loans, shard moves and
//!   later requests do not wait for it.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use cache::{Attachment, Cache, CoreId, Flight, OwnedRequest, Prepared, Queue, SerialPosition};
use hashbrown::HashMap;
use mesh::TicketCell;
use protocol::{Reply, Request, Spliced};

use crate::connection::replies::{Encoded, ReplyTarget};

/// Identical replies longer than this share one copy in memory.
pub(super) const LONG_BYTES: usize = 2048;
/// How many distinct long replies are remembered for sharing.
const SHARED_MAX: usize = 4;

/// A waiting request.
#[derive(Debug)]
pub struct Waiter {
    /// The core that serves its client.
    pub(in crate::reactor) from: CoreId,
    pub(in crate::reactor) target: ReplyTarget,
    pub(in crate::reactor) prepared: Prepared,
    pub(super) request: OwnedRequest,
    /// Only a request that waits for a script can have one.
    pub(in crate::reactor) attachment: Option<Box<Attachment>>,
    /// The position of a request that waits for a script. Others take effect when they run.
    pub(in crate::reactor) position: SerialPosition,
    /// The batch of such a request, if it is a part of a write. The stream must not pass that batch without it.
    pub(in crate::reactor) batch: Option<Arc<TicketCell>>,
}

impl Waiter {
    /// Copies a request from a client of core `from`.
    pub fn new(from: CoreId, target: ReplyTarget, prepared: &Prepared, request: Request<'_>) -> Waiter {
        let (request, position) = (OwnedRequest::new(request), SerialPosition::default());
        Waiter { from, target, prepared: *prepared, request, attachment: None, position, batch: None }
    }

    fn held_bytes(&self) -> usize {
        size_of::<Waiter>() + self.request.held_bytes()
    }
}

/// The queues of one core.
#[derive(Debug, Default)]
pub struct Waiters {
    queues: HashMap<Queue, VecDeque<Waiter>>,
    /// The requests that have yet to run, and those that only lack their reply.
    counts: [usize; 2],
    /// Completed flights, each with its requests that are still unanswered (at least one).
    completed: VecDeque<(Arc<Flight>, VecDeque<Waiter>)>,
    /// The most recent long replies for the flight at the front of `completed`, kept so that identical replies can
    /// share them.
    shared: VecDeque<Bytes>,
    held_bytes: usize,
}

impl Waiters {
    /// Adds a request to the end of a queue.
    pub fn push(&mut self, queue: Queue, waiter: Waiter) {
        self.held_bytes += waiter.held_bytes();
        self.counts[usize::from(matches!(queue, Queue::Origin(_)))] += 1;
        // Most queues have a single request.
        self.queues.entry(queue).or_insert_with(|| VecDeque::with_capacity(1)).push_back(waiter);
    }

    /// Takes the first request of a queue whose requests have yet to run.
    pub(super) fn pop(&mut self, queue: Queue) -> Option<Waiter> {
        let waiters = self.queues.get_mut(&queue)?;
        let waiter = waiters.pop_front().expect("empty queues are removed");
        if waiters.is_empty() {
            self.queues.remove(&queue);
        }
        (self.held_bytes, self.counts[0]) = (self.held_bytes - waiter.held_bytes(), self.counts[0] - 1);
        Some(waiter)
    }

    /// Undoes `pop`.
    pub(super) fn put_back(&mut self, queue: Queue, waiter: Waiter) {
        (self.held_bytes, self.counts[0]) = (self.held_bytes + waiter.held_bytes(), self.counts[0] + 1);
        self.queues.entry(queue).or_default().push_front(waiter);
    }

    /// The requests that wait for a script.
    pub(super) fn behind_script(&mut self) -> impl Iterator<Item = &mut Waiter> {
        self.queues.get_mut(&Queue::Script).into_iter().flatten()
    }

    /// True if no request waits for the SSD or a script.
    #[inline]
    pub fn have_all_run(&self) -> bool {
        self.counts[0] == 0
    }

    /// True if a request is in `queue`.
    pub fn has_queue(&self, queue: Queue) -> bool {
        !self.have_all_run() && self.queues.contains_key(&queue)
    }

    /// True if requests are in `queue`, and `matches` accepts the client ID of each.
    pub fn has_only(&self, queue: Queue, matches: impl Fn(u64) -> bool) -> bool {
        self.queues.get(&queue).is_some_and(|waiters| waiters.iter().all(|it| matches(it.target.caller.id())))
    }

    /// Bytes allocated for the waiting requests.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// True if `poll` may find something.
    #[inline]
    pub fn needs_polling(&self, cache: &Cache) -> bool {
        cache.flights.is_active() | (self.counts[1] > 0)
    }

    /// The longest that the core may sleep before it polls again.
    pub fn sleep_us_max(&self, cache: &Cache) -> Option<u64> {
        if self.is_ready(cache) { Some(0) } else { cache.origin_poll_us() }
    }

    /// Collects the flights that have completed. Returns true if requests can be answered now.
    pub(super) fn poll(&mut self, cache: &mut Cache) -> bool {
        let Waiters { queues, completed, .. } = self;
        cache.poll_origins(|flight| {
            completed.extend(queues.remove(&Queue::Origin(flight.id())).map(|queue| (flight, queue)))
        });
        self.is_ready(cache)
    }

    fn is_ready(&self, cache: &Cache) -> bool {
        !self.completed.is_empty() && !cache.has_busy_data()
    }

    /// Removes the next request of a completed flight. Returns it with its reply and the reply's encoded length.
    pub(super) fn answer_next(&mut self, cache: &mut Cache, bytes_max: usize) -> Option<(Waiter, Encoded, usize)> {
        let (flight, queue) = self.completed.front_mut()?;
        let waiter = queue.pop_front().expect("empty queues are removed");
        let (caller, mut encoded) = (&waiter.target.caller, Encoded::default());
        let mut reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, caller.version()).with_limit(bytes_max);
        waiter.request.with(|request| cache.answer_deferred(caller, &waiter.prepared, request, flight, &mut reply));
        let (is_last, length) = (queue.is_empty(), encoded.bytes.len());
        self.share(&mut encoded);
        if is_last {
            self.shared.clear();
            self.completed.pop_front();
        }
        (self.held_bytes, self.counts[1]) = (self.held_bytes - waiter.held_bytes(), self.counts[1] - 1);
        Some((waiter, encoded, length))
    }

    /// Turns a long reply into a reference to a shared copy. Waiting clients are answered even if they are not reading,
    /// so without sharing, a thundering herd would hold one copy per client.
    fn share(&mut self, encoded: &mut Encoded) {
        if encoded.bytes.len() > LONG_BYTES && encoded.splices.is_empty() {
            let bytes = std::mem::take(&mut encoded.bytes);
            let value = self.shared.iter().find(|shared| **shared == bytes).cloned().unwrap_or_else(|| {
                self.shared.truncate(SHARED_MAX - 1);
                self.shared.push_front(bytes.into());
                self.shared[0].clone()
            });
            // A spliced value needs at least one byte of its reply on either side, so copy the first and last bytes.
            let last = value.len() - 1;
            encoded.bytes.extend([value[0], value[last]]);
            encoded.splices.push(Spliced::new(1, value.slice(1..last)));
        }
    }
}
