//! A core's end of the mesh: the queues to and from every other core.
//!
//! ```text
//! forward -> the open batch: an envelope per core, this one included --seal, with one ticket--> the cores' queues
//! control -> that core's queue, or the outbox while the queue is full
//! publish -> wakes sleeping receivers, through an operation on our own ring
//! ```
//!
//! Invariants
//! - Requests to a core arrive in the order in which they were forwarded.
//! - A batch is sealed between two commands, and is sent whole, also to a core that has no credit left. A client that
//!   adds a request for such a core is not served again until it has its replies. Other clients are not affected.
//! - The work of a tick grows with the cores that it has dealings with, not with the number of cores.
//!
//! Absent on purpose: handling the messages, which `exchange` does.

use std::collections::VecDeque;
use std::sync::Arc;

use cache::{
    Attachment, Cache, CoreId, CoreSet, CoreTask, Prepared, Published, QueuedInvalidation, Shards, TaskResult,
};
use mesh::{MeshFacts, Port, Received, TicketCell};
use protocol::Arg;
use uring::{Op, Ring, RingHandle, Socket, Token};

use crate::connection::replies::{Encoded, ReplyTarget};
use crate::pace::cost::MeanCost;
use crate::reactor::cores::batches::Batches;
use crate::reactor::cores::envelope::{COMMANDS_MAX, Envelope};
use crate::reactor::cores::inbound::{Inbound, Message};
use crate::reactor::cores::loads::Loads;
use crate::reactor::cores::loan_table::LoanTable;
use crate::reactor::cores::pool::Pool;
use crate::reactor::cores::repeats::RecentReads;

/// The token of a task whose answer is discarded. No connection has it.
const DISCARD: Token = Token { slot: u32::MAX - 1, generation: 0 };

/// A core is congested once it has this many full envelopes to run. Each takes about a tick's budget.
const FULL_ENVELOPES_MAX: u32 = 2;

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
        /// The highest ticket when it was sent.
        after: u64,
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
    /// To a borrower: no other loan involves its cores now.
    Granted,
    /// To all cores of the loan, as a batch: stop at this ticket, and send your shards.
    Ask(Arc<TicketCell>),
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
}

/// A core's queues to and from the other cores.
pub struct Mesh {
    id: CoreId,
    /// `None` on a single-core server.
    port: Option<Port<MeshMessage>>,
    /// For each core, the envelope that collects this tick's requests to it.
    open: Vec<Option<Box<Envelope>>>,
    /// The full envelopes of the open batch. They precede the open ones.
    full: Vec<(CoreId, Box<Envelope>)>,
    /// For each core, the full envelopes that have not come back.
    full_counts: Vec<u32>,
    /// The bytes of the envelopes that were sent without a credit, and have not come back.
    charged_bytes: usize,
    /// The cores that have an entry in `open`.
    open_cores: CoreSet,
    /// The batches that have been sent.
    pub batches: Batches,
    /// The number of commands in the open batch.
    step: u32,
    /// The ticket of the last batch.
    last_ticket: u64,
    /// The horizon of the last complete drain.
    reached: u64,
    /// Advances whenever this core has passed all its own batches.
    round: u64,
    inbound: Inbound,
    recent_reads: RecentReads,
    /// The horizon of a drain that a loan has interrupted.
    pub(super) interrupted_horizon: Option<u64>,
    pub(in crate::reactor) pool: Pool,
    /// For each core, this tick's replies to requests whose envelope has already been returned.
    late: Vec<Option<Box<Envelope>>>,
    /// For each core, the control messages that did not fit into its queue.
    outbox: Vec<VecDeque<MeshMessage>>,
    /// The cores that have an entry in `late` or `outbox`.
    unsent_cores: CoreSet,
    /// Executed envelopes that wait for the journal to be flushed.
    pub(super) executed: Vec<(CoreId, Box<Envelope>)>,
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
    /// This core has reached the ticket of a loan, so no clients are served in the rest of the tick.
    pub is_halted: bool,
    /// Called between the steps of sealing and draining, so that the simulator can pause the core there.
    pub pause: Option<fn()>,
    /// Called with the time that commands have seen so far, before a ticket changes it. For the simulator.
    pub on_time_change: Option<Box<dyn FnMut(u64) + Send>>,
    /// How often an envelope was sent without a flow-control credit.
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
    pub(super) loan_table: LoanTable,
}

impl Mesh {
    /// Creates the mesh of a single-core server.
    pub fn single_core() -> Mesh {
        let port = mesh::mesh(1).pop().expect("there is one port per core");
        Mesh::new(port, vec![RingHandle(-1)], Loads::new(1), LoanTable::default())
    }

    /// Creates a core's end of the mesh. `handles` has the ring of each core.
    pub fn new(port: Port<MeshMessage>, handles: Vec<RingHandle>, loads: Loads, loan_table: LoanTable) -> Mesh {
        let count = port.core_count();
        assert_eq!(handles.len(), count, "each core has a ring");
        Mesh {
            id: CoreId(port.id().0),
            port: (count > 1).then_some(port),
            open: (0..count).map(|_| None).collect(),
            full: Vec::new(),
            full_counts: vec![0; count],
            charged_bytes: 0,
            batches: Batches::default(),
            step: 0,
            last_ticket: 0,
            reached: 0,
            round: 1,
            inbound: Inbound::new(count),
            recent_reads: RecentReads::default(),
            interrupted_horizon: None,
            is_halted: false,
            pause: None,
            on_time_change: None,
            open_cores: CoreSet::default(),
            pool: Pool::default(),
            late: (0..count).map(|_| None).collect(),
            outbox: (0..count).map(|_| VecDeque::new()).collect(),
            unsent_cores: CoreSet::default(),
            executed: Vec::new(),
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
            loan_table,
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

    /// The cores that may have sent a message.
    #[inline]
    pub(super) fn senders(&mut self) -> CoreSet {
        let Some(port) = &mut self.port else { return CoreSet::default() };
        let senders = std::iter::successors(port.first_sender(), |after| port.next_sender(*after));
        senders.fold(CoreSet::default(), |cores, core| cores.with(CoreId(core.0)))
    }

    /// The highest ticket that any core has drawn.
    #[inline]
    fn horizon(&self, now_ms: u64) -> u64 {
        self.port.as_ref().map_or(0, |port| port.tickets().horizon(now_ms))
    }

    /// Begins a drain up to `horizon`, or else up to the current one, and returns that.
    #[inline]
    pub(super) fn begin_drain(&mut self, horizon: Option<u64>, now_ms: u64) -> u64 {
        self.seal();
        let horizon = horizon.unwrap_or_else(|| self.horizon(now_ms));
        self.pause();
        let senders = self.senders();
        self.inbound.begin_drain(horizon, senders);
        horizon
    }

    /// The next message of the drain.
    #[inline]
    pub(super) fn next_message(&mut self) -> Option<(CoreId, Message)> {
        self.pause();
        self.inbound.next(self.port.as_mut()?)
    }

    /// The ticket of the last batch, loan or task that the drain has yielded.
    #[inline]
    pub(super) fn ticket(&self) -> u64 {
        self.inbound.rank() / 2
    }

    /// Ends a drain that has run every batch up to `horizon`.
    #[inline]
    pub(super) fn end_drain(&mut self, horizon: u64) {
        self.reached = horizon;
        self.round += u64::from(self.last_ticket <= horizon);
    }

    /// A number that changes once this core has passed all the requests that it has forwarded so far. Until then, later
    /// requests of their connections cannot run at once.
    #[inline]
    pub fn round(&self) -> u64 {
        self.round
    }

    /// Keeps a message for a later drain.
    pub(super) fn hold(&mut self, from: CoreId, message: Message) {
        self.inbound.hold(from, message);
    }

    /// True if messages wait for the next drain.
    #[inline]
    pub fn holds_messages(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// True if this core has sent itself a message that it has not handled.
    #[inline]
    pub fn has_own_messages(&self) -> bool {
        self.inbound.holds(self.id)
    }

    #[inline]
    fn pause(&self) {
        if let Some(pause) = self.pause {
            pause();
        }
    }

    /// Adds a request to the open batch, for `core`, which may be this one. Returns false if that core is congested.
    /// `is_alone`: it is a whole command, and its connection has nothing else in flight.
    #[inline(always)]
    pub fn forward(
        &mut self,
        cache: &Cache,
        core: CoreId,
        (target, is_alone): (ReplyTarget, bool),
        prepared: Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        let commands_max = self.envelope_commands_max.min(self.commands_per_slice);
        let read_hash = prepared.plain_read_hash();
        let earlier = read_hash.and_then(|hash| self.recent_reads.find(hash, is_alone));
        self.step += u32::from(!prepared.is_part());
        let step = self.step;
        let envelope = self.open_envelope(core);
        if !earlier.is_some_and(|earlier| envelope.repeat(cache, earlier, target, &prepared, args)) {
            let index = envelope.entries.len();
            envelope.push(target, prepared, step, args.iter().copied());
            let is_full = envelope.is_full(commands_max);
            match read_hash {
                Some(hash) => self.recent_reads.add(hash, index),
                None => self.recent_reads.note_write(prepared.only_key_hash()),
            }
            if is_full {
                self.close_full(core);
            }
        }
        self.has_room(core)
    }

    #[inline]
    fn has_room(&self, core: CoreId) -> bool {
        self.full_counts[core.index()] < FULL_ENVELOPES_MAX && (self.charged_bytes == 0 || self.has_credit(core))
    }

    /// Sends a round of the replication stream to `cores`, in a batch of its own. Returns false if one is congested.
    pub(super) fn forward_round(
        &mut self,
        cores: CoreSet,
        target: ReplyTarget,
        prepared: Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        self.seal();
        for core in cores.iter() {
            let envelope = self.open_envelope(core);
            envelope.push(target, prepared, 0, args.iter().copied());
            envelope.is_round = true;
            self.close_full(core);
        }
        self.send_batch();
        cores.iter().all(|core| self.has_room(core))
    }

    /// Begins a command whose parts are forwarded next.
    pub fn begin_parts(&mut self) {
        self.step += 1;
    }

    /// Closes the open envelope for `core`, since that core runs each envelope to its end.
    fn close_full(&mut self, core: CoreId) {
        let mut envelope = self.open[core.index()].take().expect("the core has an open envelope");
        self.open_cores = self.open_cores.without(core);
        envelope.was_full = true;
        self.recent_reads.clear();
        self.full_counts[core.index()] += 1;
        self.full.push((core, envelope));
    }

    fn has_credit(&self, core: CoreId) -> bool {
        core == self.id || self.port.as_ref().is_none_or(|port| port.credits(mesh::CoreId(core.0)) > 0)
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
        self.is_quiescing | self.is_frozen | self.is_halted
    }

    /// Sends the open batch before the tick ends, if an envelope is full. Call between two commands.
    #[inline]
    pub fn seal_if_full(&mut self) {
        if !self.full.is_empty() {
            self.send_batch();
        }
    }

    /// Sends the open batch.
    #[inline]
    fn seal(&mut self) {
        if !self.open_cores.is_empty() || !self.full.is_empty() {
            self.send_batch();
        }
    }

    fn send_batch(&mut self) {
        self.recent_reads.clear();
        self.step = 0;
        let cell = self.batches.begin(self.last_ticket.max(self.reached));
        let mut full = std::mem::take(&mut self.full);
        full.drain(..).for_each(|(core, envelope)| self.send_envelope(core, envelope, &cell));
        self.full = full;
        for core in std::mem::take(&mut self.open_cores).iter() {
            let envelope = self.open[core.index()].take().expect("the core has an open envelope");
            self.send_envelope(core, envelope, &cell);
        }
        self.last_ticket = self.draw_ticket(&cell);
        self.batches.add(cell, self.last_ticket);
    }

    fn send_envelope(&mut self, core: CoreId, mut envelope: Box<Envelope>, cell: &Arc<TicketCell>) {
        if !self.has_credit(core) {
            self.credit_shortages += 1;
            envelope.charged_bytes = envelope.held_bytes();
            self.charged_bytes += envelope.charged_bytes;
        }
        self.forwarded_requests +=
            if core == self.id { 0 } else { (envelope.entries.len() + envelope.repeats.len()) as u64 };
        envelope.ticket = Some(Arc::clone(cell));
        self.request(core, MeshMessage::Envelope(envelope));
    }

    fn request(&mut self, core: CoreId, message: MeshMessage) {
        match &mut self.port {
            Some(port) if core != self.id => port.request(mesh::CoreId(core.0), message),
            _ => self.inbound.hold(core, Received::Request(message)),
        }
        self.pause();
    }

    fn draw_ticket(&self, cell: &TicketCell) -> u64 {
        cell.seal();
        self.pause();
        let port = self.port.as_ref().expect("only a server with several cores has batches");
        cell.ticket(port.tickets()).expect("the batch is sealed")
    }

    /// Asks `cores`, which include this one, to stop for a loan after all requests that this core has forwarded.
    pub(super) fn ask_for_shards(&mut self, cores: CoreSet) {
        self.seal();
        let cell = Arc::default();
        cores.iter().for_each(|core| self.request(core, MeshMessage::Loan(LoanMessage::Ask(Arc::clone(&cell)))));
        self.draw_ticket(&cell);
    }

    /// Sends the open batch, and as many late replies and control messages as the queues take.
    #[inline]
    pub fn flush(&mut self) {
        self.seal();
        if self.is_backlogged() {
            self.flush_backlog();
        }
    }

    #[inline(never)]
    fn flush_backlog(&mut self) {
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
        self.control(core, MeshMessage::Task { token, task, after: self.horizon(0) });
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

    /// Answers a request from another core: returns its envelope, or lends it the shards.
    pub fn answer(&mut self, core: CoreId, message: MeshMessage) {
        let port = self.port.as_mut().expect("the request came from another core");
        port.answer(mesh::CoreId(core.0), message);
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

    /// Takes the next message from the queue of `core`, outside a drain.
    pub(super) fn receive(&mut self, core: CoreId) -> Option<Message> {
        self.port.as_mut()?.receive(mesh::CoreId(core.0))
    }

    /// Keeps a delivered envelope from `core` for reuse.
    pub fn recycle(&mut self, core: CoreId, mut envelope: Box<Envelope>) {
        self.charged_bytes -= std::mem::take(&mut envelope.charged_bytes);
        self.full_counts[core.index()] -= u32::from(std::mem::take(&mut envelope.was_full));
        envelope.ticket = None;
        self.pool.put(envelope);
    }

    /// Frees the pooled envelopes that were not used since the last call.
    pub fn shrink_pool(&mut self) {
        self.pool.shrink();
        self.batches.shrink();
    }

    /// Queues a wake-up on `ring` for each sleeping core that was sent a message. Returns true if it queued any.
    #[inline(never)]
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

    /// Bytes allocated by open and pooled envelopes, and by those that were sent without a credit.
    pub fn held_bytes(&self) -> usize {
        let open = self.open_cores.iter().flat_map(|core| &self.open[core.index()]).map(|open| open.held_bytes());
        open.sum::<usize>() + self.charged_bytes + self.pool.held_bytes()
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
            || !self.full.is_empty()
            || self.has_own_messages()
            || !self.port.as_ref().is_none_or(is_settled)
    }

    /// True if no request or task awaits an answer, and no message is waiting to be sent or handled.
    pub fn is_quiescent(&self) -> bool {
        !self.awaits_replies() && self.unsent_cores.is_empty() && self.inbound.is_empty()
    }
}
