//! A core's end of the mesh: the queues to and from every other core.
//!
//! ```text
//! forward -> one open envelope per core --flush, using a credit--> that core's queue
//! control -> that core's queue, or the outbox while the queue is full
//! publish -> wakes sleeping receivers, through an operation on our own ring
//! ```
//!
//! Invariants
//! - Requests to a core arrive in the order in which they were forwarded.
//! - An envelope needs a flow-control credit to be sent. While full ones wait for a credit, a client that adds to
//!   them is not served again until it has its replies. Other clients are not affected.
//! - The work of a tick grows with the cores that it has dealings with, not with the number of cores.
//!
//! Absent on purpose: handling the messages, which `exchange` does.

use std::collections::VecDeque;
use std::sync::Arc;

use cache::{
    Attachment, Cache, CoreId, CoreSet, CoreTask, Prepared, Published, QueuedInvalidation, Shards, TaskResult,
};
use mesh::{MeshFacts, Port, Received};
use protocol::Arg;
use uring::{Op, Ring, RingHandle, Socket, Token};

use crate::connection::replies::{Encoded, ReplyTarget};
use crate::pace::cost::MeanCost;
use crate::reactor::cores::envelope::{COMMANDS_MAX, Envelope};
use crate::reactor::cores::loads::Loads;
use crate::reactor::cores::pool::Pool;

/// The token of a task whose answer is discarded. No connection has it.
const DISCARD: Token = Token { slot: u32::MAX - 1, generation: 0 };

/// A message between cores.
#[expect(missing_debug_implementations, reason = "shards cannot be printed")]
pub enum MeshMessage {
    /// Requests or, on the way back, their replies.
    Envelope(Box<Envelope>),
    /// A task from a job, such as INFO asking for a core's stats.
    Task {
        /// The job's connection.
        token: Token,
        /// What to compute.
        task: CoreTask,
    },
    /// The result of a `Task`.
    TaskResult {
        /// The job's connection.
        token: Token,
        /// The result.
        answer: TaskResult,
    },
    /// Replies that were not ready when their envelope returned, because a value had to be fetched.
    LateReplies(Box<Envelope>),
    /// Output for MONITOR clients.
    MonitorLines(Vec<u8>),
    /// A pub/sub message, sent to the core that orders its channel's messages or to a core with subscribers.
    // Arc: all receiving cores share one copy.
    Published(Arc<Published>),
    /// Client tracking invalidations. They are queued after all replies that the sender has already produced.
    Invalidations(Vec<QueuedInvalidation>),
    /// A new connection for the receiver to serve.
    Connection {
        /// Its socket.
        socket: Socket,
        /// The index of the listener that accepted it.
        listener: usize,
        /// The result of `Loads::add`.
        others: usize,
    },
    /// A step of the protocol in `loans`.
    Loan(LoanMessage),
}

/// A step of the loan protocol.
#[expect(missing_debug_implementations, reason = "shards cannot be printed")]
pub enum LoanMessage {
    /// To the granting core: the sender wants the shards of these cores, which include itself.
    Request(CoreSet),
    /// From the granting core: no other loan involves these cores now.
    Granted,
    /// To a lender: send your shards.
    Ask,
    /// To a lender: finish what is in flight, start nothing new, then reply `Quiescent`.
    Quiesce,
    /// To a lender: the loan that sent `Quiesce` is withdrawn. Reply `Quiescent` now, if that is still due.
    Resume,
    /// From a lender: it has nothing in flight, or was told to `Resume`.
    Quiescent,
    /// From a lender: its shards.
    Lent(Box<Shards>),
    /// To a lender: its shards, back from the loan.
    Returned(Box<Shards>),
    /// To the granting core: all shards have been returned.
    Ended,
}

/// A core's queues to and from the other cores.
pub struct Mesh {
    id: CoreId,
    /// `None` on a single-core server.
    port: Option<Port<MeshMessage>>,
    /// For each core, the envelope that collects this tick's requests to it.
    open: Vec<Option<Box<Envelope>>>,
    /// For each core, the full envelopes that wait for a credit. They precede the open one.
    waiting: Vec<VecDeque<Box<Envelope>>>,
    /// The bytes of all envelopes in `waiting`.
    waiting_bytes: usize,
    /// The cores that have an entry in `open` or `waiting`.
    open_cores: CoreSet,
    pool: Pool,
    /// For each core, this tick's replies to requests whose envelope has already been returned.
    late: Vec<Option<Box<Envelope>>>,
    /// For each core, the control messages that did not fit into its queue.
    outbox: Vec<VecDeque<MeshMessage>>,
    /// The cores that have an entry in `late` or `outbox`.
    unsent_cores: CoreSet,
    /// Executed envelopes that wait for the journal to be flushed.
    pub(super) executed: Vec<(CoreId, Box<Envelope>)>,
    /// Messages that arrived while our shards were lent. They are handled once the shards are back.
    pub(super) stash: VecDeque<(CoreId, Received<MeshMessage>)>,
    /// Tasks that other cores have not answered yet.
    pub(super) unanswered: usize,
    /// Forwarded requests that are waiting for another core's SSD read.
    pub(super) cold_requests: usize,
    /// Broadcasts postponed until shards have moved.
    deferred: Vec<(CoreSet, CoreTask)>,
    /// Shards are about to move, so no clients are served.
    pub is_quiescing: bool,
    /// A shutdown's final snapshot has started, so no clients are served.
    pub is_frozen: bool,
    /// How often an envelope had to wait for a flow-control credit.
    pub credit_shortages: u64,
    /// Requests in the envelopes sent so far.
    pub forwarded_requests: u64,
    /// An envelope with this many requests is sent before the tick ends.
    pub envelope_commands_max: usize,
    /// The same limit, from the time that recent requests took.
    pub(super) commands_per_slice: usize,
    pub(super) cost: MeanCost,
    /// For each core, the handle for waking its ring.
    handles: Vec<RingHandle>,
    /// The client load of all cores.
    pub loads: Loads,
}

impl Mesh {
    /// Creates the mesh of a single-core server.
    pub fn single_core() -> Mesh {
        let port = mesh::mesh(1).pop().expect("there is one port per core");
        Mesh::new(port, vec![RingHandle(-1)], Loads::new(1))
    }

    /// Creates a core's end of the mesh. `handles` has the ring of each core.
    pub fn new(port: Port<MeshMessage>, handles: Vec<RingHandle>, loads: Loads) -> Mesh {
        let count = port.core_count();
        assert_eq!(handles.len(), count, "each core has a ring");
        Mesh {
            id: CoreId(port.id().0),
            port: (count > 1).then_some(port),
            open: (0..count).map(|_| None).collect(),
            waiting: (0..count).map(|_| VecDeque::new()).collect(),
            waiting_bytes: 0,
            open_cores: CoreSet::default(),
            pool: Pool::default(),
            late: (0..count).map(|_| None).collect(),
            outbox: (0..count).map(|_| VecDeque::new()).collect(),
            unsent_cores: CoreSet::default(),
            executed: Vec::new(),
            stash: VecDeque::new(),
            unanswered: 0,
            cold_requests: 0,
            deferred: Vec::new(),
            is_quiescing: false,
            is_frozen: false,
            credit_shortages: 0,
            forwarded_requests: 0,
            envelope_commands_max: COMMANDS_MAX,
            commands_per_slice: COMMANDS_MAX,
            cost: MeanCost::default(),
            handles,
            loads,
        }
    }

    /// This core's number.
    #[inline]
    pub fn id(&self) -> CoreId {
        self.id
    }

    /// The number of cores.
    pub fn core_count(&self) -> usize {
        self.handles.len()
    }

    /// True if there is no other core.
    #[inline]
    pub fn is_single_core(&self) -> bool {
        self.port.is_none()
    }

    /// The first core that may have sent a message.
    #[inline]
    pub fn first_sender(&mut self) -> Option<CoreId> {
        self.port.as_mut()?.first_sender().map(|core| CoreId(core.0))
    }

    /// The next core after `after` that may have sent a message.
    #[inline]
    pub fn next_sender(&self, after: CoreId) -> Option<CoreId> {
        self.port.as_ref()?.next_sender(mesh::CoreId(after.0)).map(|core| CoreId(core.0))
    }

    /// Adds a request to the envelope for `core`. Returns false if that core is congested: full envelopes are waiting
    /// for it.
    #[inline]
    pub fn forward<'a>(
        &mut self,
        core: CoreId,
        target: ReplyTarget,
        prepared: Prepared,
        args: impl Iterator<Item = Arg<'a>>,
    ) -> bool {
        let commands_max = self.envelope_commands_max.min(self.commands_per_slice);
        let envelope = self.open_envelope(core);
        envelope.push(target, prepared, args);
        if envelope.is_full(commands_max) {
            return self.send_full(core);
        }
        self.waiting_bytes == 0 || self.waiting[core.index()].is_empty()
    }

    /// Closes the open envelope even if it cannot be sent yet, since the other core runs each envelope to its end.
    fn send_full(&mut self, core: CoreId) -> bool {
        let envelope = self.open[core.index()].take().expect("the core has an open envelope");
        self.waiting_bytes += envelope.held_bytes();
        self.waiting[core.index()].push_back(envelope);
        self.send_open(core)
    }

    /// Adds the attachment of the request that is forwarded to `core` next.
    pub fn attach(&mut self, core: CoreId, attachment: Attachment) {
        self.open_envelope(core).attach(attachment);
    }

    #[inline]
    fn open_envelope(&mut self, core: CoreId) -> &mut Envelope {
        self.open[core.index()].get_or_insert_with(|| {
            self.open_cores = self.open_cores.with(core);
            self.pool.take()
        })
    }

    /// True while no client may be served.
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.is_quiescing | self.is_frozen
    }

    /// Sends the waiting envelopes for `core`, then the open one. Returns false if flow-control credits ran out.
    fn send_open(&mut self, core: CoreId) -> bool {
        let (port, to) = (self.port.as_mut().expect("only other cores get envelopes"), mesh::CoreId(core.0));
        let (waiting, open) = (&mut self.waiting[core.index()], &mut self.open[core.index()]);
        while !waiting.is_empty() || open.is_some() {
            if port.credits(to) == 0 {
                self.credit_shortages += 1;
                return false;
            }
            let full = waiting.pop_front().inspect(|envelope| self.waiting_bytes -= envelope.held_bytes());
            let envelope = full.or_else(|| open.take()).expect("an envelope is left");
            self.forwarded_requests += envelope.entries.len() as u64;
            assert!(port.request(to, MeshMessage::Envelope(envelope)).is_ok(), "a credit was available");
        }
        self.open_cores = self.open_cores.without(core);
        true
    }

    /// Sends the open envelopes, late replies and queued control messages, as far as credits and queues allow.
    #[inline]
    pub fn flush(&mut self) {
        self.open_cores.iter().for_each(|core| _ = self.send_open(core));
        for core in self.unsent_cores.iter() {
            self.outbox[core.index()].extend(self.late[core.index()].take().map(MeshMessage::LateReplies));
            self.flush_outbox(core);
        }
    }

    /// Sends only the queued control messages.
    pub fn flush_controls(&mut self) {
        self.unsent_cores.iter().for_each(|core| self.flush_outbox(core));
    }

    fn flush_outbox(&mut self, core: CoreId) {
        let (Some(port), outbox) = (&mut self.port, &mut self.outbox[core.index()]) else { return };
        while let Some(message) = outbox.pop_front() {
            if let Err(message) = port.control(mesh::CoreId(core.0), message) {
                outbox.push_front(message);
                break;
            }
        }
        let is_sent = outbox.is_empty() && self.late[core.index()].is_none();
        self.unsent_cores = if is_sent { self.unsent_cores.without(core) } else { self.unsent_cores.with(core) };
    }

    /// Sends a message that is exempt from flow control. If the queue is full, the message waits in the outbox.
    pub fn control(&mut self, core: CoreId, message: MeshMessage) {
        self.outbox[core.index()].push_back(message);
        self.flush_outbox(core);
    }

    /// Sends a task to another core. Its answer will carry `token`.
    pub fn ask(&mut self, core: CoreId, token: Token, task: CoreTask) {
        self.unanswered += 1;
        self.control(core, MeshMessage::Task { token, task });
    }

    /// Runs a task on each of `cores` and discards the answers. This is postponed while shards are about to move:
    /// some cores would run it before the move and some after, and a moved shard could be missed.
    pub fn broadcast(&mut self, cores: CoreSet, task: CoreTask, cache: &mut Cache) {
        // Broadcasts stay in order, so this one also waits if earlier ones do.
        if self.is_quiescing || !self.deferred.is_empty() {
            self.deferred.push((cores, task));
            return;
        }
        for core in cores.without(self.id).iter() {
            self.ask(core, DISCARD, task.clone());
        }
        if cores.contains(self.id) {
            drop(task.run(cache));
        }
    }

    /// Sends the postponed broadcasts, once the shards have moved.
    #[inline]
    pub fn broadcast_deferred(&mut self, cache: &mut Cache) {
        if !self.deferred.is_empty() && !self.is_quiescing {
            for (cores, task) in std::mem::take(&mut self.deferred) {
                self.broadcast(cores, task, cache);
            }
        }
    }

    /// Returns an executed envelope to its sender.
    pub fn reply(&mut self, core: CoreId, envelope: Box<Envelope>) {
        let port = self.port.as_mut().expect("the envelope came from another core");
        port.answer(mesh::CoreId(core.0), MeshMessage::Envelope(envelope));
    }

    /// Queues a reply for a client of `core` whose request's envelope has already been returned.
    pub fn reply_late(&mut self, core: CoreId, target: ReplyTarget, prepared: Prepared, reply: Encoded) {
        self.late_envelope(core).push_reply(target, prepared, reply);
    }

    /// Notifies `core` that one of its requests has run after waiting for the SSD.
    pub fn report_cold_done(&mut self, core: CoreId) {
        self.late_envelope(core).cold_count += 1;
    }

    fn late_envelope(&mut self, core: CoreId) -> &mut Envelope {
        self.unsent_cores = self.unsent_cores.with(core);
        self.late[core.index()].get_or_insert_with(|| self.pool.take())
    }

    /// Takes the next message from `core`.
    #[inline]
    pub fn receive(&mut self, core: CoreId) -> Option<Received<MeshMessage>> {
        self.port.as_mut()?.receive(mesh::CoreId(core.0))
    }

    /// Keeps a delivered envelope for reuse.
    pub fn recycle(&mut self, envelope: Box<Envelope>) {
        self.pool.put(envelope);
    }

    /// Frees the pooled envelopes that were not used since the last call.
    pub fn shrink_pool(&mut self) {
        self.pool.shrink();
    }

    /// Queues a wake-up on `ring` for each sleeping core that was sent a message. Returns true if it queued any.
    pub fn publish<R: Ring>(&mut self, ring: &mut R) -> bool {
        let Some(port) = &mut self.port else { return false };
        let mut wakes = false;
        port.publish(|core| {
            wakes = true;
            let target = self.handles[usize::from(core.0)];
            ring.push(Token { slot: 0, generation: 0 }, Op::Wake { target });
        });
        wakes
    }

    /// True if another core has sent a message.
    #[inline]
    pub fn has_messages(&self) -> bool {
        self.port.as_ref().is_some_and(Port::has_messages)
    }

    /// True if a late reply or a control message has not been sent yet.
    #[inline]
    pub fn is_backlogged(&self) -> bool {
        !self.unsent_cores.is_empty()
    }

    /// Tells the other cores that this one is about to sleep. Returns false if messages are waiting, in which case it
    /// must not sleep.
    #[inline]
    pub fn begin_sleep(&mut self) -> bool {
        self.port.as_mut().is_none_or(Port::begin_sleep)
    }

    /// Ends a sleep that `begin_sleep` allowed.
    #[inline]
    pub fn end_sleep(&mut self, timed_out: bool) {
        if let Some(port) = &mut self.port {
            port.end_sleep(timed_out);
        }
    }

    /// Bytes allocated by open, waiting and pooled envelopes.
    pub fn held_bytes(&self) -> usize {
        let open = self.open_cores.iter().flat_map(|core| &self.open[core.index()]).map(|open| open.held_bytes());
        open.sum::<usize>() + self.waiting_bytes + self.pool.held_bytes()
    }

    /// The port's counters.
    pub fn stats(&self) -> MeshFacts {
        self.port.as_ref().map(Port::facts).unwrap_or_default()
    }

    /// True if a request or task to another core has not been answered.
    pub fn awaits_replies(&self) -> bool {
        let is_settled = |port: &Port<MeshMessage>| port.peers().all(|peer| port.is_settled(peer));
        self.unanswered > 0
            || self.cold_requests > 0
            || !self.open_cores.is_empty()
            || !self.port.as_ref().is_none_or(is_settled)
    }

    /// True if no request or task awaits an answer, and no message is waiting to be sent or handled.
    pub fn is_quiescent(&self) -> bool {
        !self.awaits_replies() && self.unsent_cores.is_empty() && self.stash.is_empty()
    }
}
