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
//! Absent on purpose: handling the messages, which `exchange` does, or `stand_in` while this core sleeps.

use std::collections::VecDeque;
use std::sync::Arc;

use cache::{Attachment, Cache, CoreId, CoreSet, CoreTask, Prepared, Shards};
use mesh::{Claims, MeshFacts, Received, TicketCell};
use protocol::Arg;
use uring::{Ring, RingHandle, Token};

use crate::connection::replies::{Encoded, ReplyTarget};
use crate::pace::cost::MeanCost;
use crate::reactor::cores::batches::Batches;
use crate::reactor::cores::envelope::{COMMANDS_MAX, Envelope, Repeat};
use crate::reactor::cores::inbound::Message;
use crate::reactor::cores::loads::{Loads, Share};
use crate::reactor::cores::loan_table::LoanTable;
use crate::reactor::cores::message::{LateReplies, LoanMessage, MeshMessage, Notice};
use crate::reactor::cores::part::{Ends, MeshPort, Part};
use crate::reactor::cores::pool::Pool;
use crate::reactor::cores::repeats::{Read, RecentReads};
use crate::reactor::cores::reply_order::ReplyOrders;
use crate::reactor::cores::waker::Waker;

/// The token of a task whose answer is discarded. No connection has it.
const DISCARD: Token = Token { slot: u32::MAX - 1, generation: 0 };

/// A core is congested once it has this many full envelopes to run. Each takes about a tick's budget.
const FULL_ENVELOPES_MAX: u32 = 2;

/// Where a forwarded request is among those of its connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// It is a whole command, and its connection has nothing else in flight.
    Alone,
    /// The last request in the open batch has the same connection and caller.
    Follower,
    /// Any other.
    Other,
}

/// Cumulative counters of a core's dealings with the others.
#[derive(Clone, Copy, Debug, Default)]
pub struct MeshCounters {
    /// Requests in the envelopes sent so far.
    pub forwarded_requests: u64,
    /// How often an envelope was sent without a flow-control credit.
    pub credit_shortages: u64,
    /// The sleeping cores that this one has claimed, and the requests that it has run for them.
    pub stand_ins: u64,
    /// See `stand_ins`.
    pub stand_in_requests: u64,
}

/// A core's queues to and from the other cores.
pub struct Mesh {
    pub(super) id: CoreId,
    /// `None` on a single-core server, and while it is offered.
    pub(super) part: Option<Box<Part>>,
    /// `None` on a single-core server.
    claims: Option<Claims<Box<Part>>>,
    /// The cores that have been sent something, since the last `publish`, that a stand-in can handle.
    pub(super) stand_in_candidates: CoreSet,
    /// Whose replies the envelopes bring back.
    pub(super) orders: ReplyOrders,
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
    recent_reads: RecentReads,
    /// The horizon of a drain that a loan has interrupted.
    pub(super) interrupted_horizon: Option<u64>,
    pub(in crate::reactor) pool: Pool,
    /// For each core, this tick's replies to requests whose envelope has already been returned.
    late: Vec<Option<Box<LateReplies>>>,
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
    /// For INFO.
    pub counters: MeshCounters,
    /// An envelope with this many requests is sent before the tick ends.
    pub envelope_commands_max: usize,
    /// The same limit, from the time that recent requests took.
    pub(super) commands_per_slice: usize,
    pub(super) cost: MeanCost,
    waker: Waker,
    /// The client load of all cores.
    pub loads: Loads,
    pub(crate) share: Share,
    pub(super) loan_table: LoanTable,
}

impl Mesh {
    /// Creates the mesh of a single-core server.
    pub fn single_core() -> Mesh {
        let port = mesh::mesh(1).pop().expect("there is one port per core");
        Mesh::new(port, vec![RingHandle(-1)], Loads::new(1), LoanTable::default())
    }

    /// Creates a core's end of the mesh. `handles` has the ring of each core.
    pub fn new(port: MeshPort, handles: Vec<RingHandle>, loads: Loads, loan_table: LoanTable) -> Mesh {
        let (count, number) = (port.core_count(), port.id().0);
        assert_eq!(handles.len(), count, "each core has a ring");
        Mesh {
            id: CoreId(number),
            claims: (count > 1).then(|| port.claims()),
            part: (count > 1).then(|| Box::new(Part::new(port))),
            stand_in_candidates: CoreSet::default(),
            orders: ReplyOrders::default(),
            open: (0..count).map(|_| None).collect(),
            full: Vec::new(),
            full_counts: vec![0; count],
            charged_bytes: 0,
            batches: Batches::default(),
            step: 0,
            last_ticket: 0,
            reached: 0,
            round: 1,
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
            counters: MeshCounters::default(),
            envelope_commands_max: COMMANDS_MAX,
            commands_per_slice: COMMANDS_MAX,
            cost: MeanCost::default(),
            waker: Waker::new(handles),
            loads,
            share: Share::default(),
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
        self.waker.handles.len()
    }

    /// True if there is no other core.
    #[inline]
    pub fn is_single_core(&self) -> bool {
        self.claims.is_none()
    }

    #[inline(always)]
    fn ends(&mut self) -> &mut Ends {
        &mut self.part.as_deref_mut().expect("the core is one of several, and has its queues").ends
    }

    #[inline(always)]
    fn port(&self) -> Option<&MeshPort> {
        self.part.as_ref().map(|part| &part.ends.port)
    }

    /// The cores that may have sent a message.
    #[inline]
    pub(super) fn senders(&mut self) -> CoreSet {
        CoreSet::from_bits(self.part.as_mut().map_or(0, |part| part.ends.port.senders()))
    }

    /// The highest ticket that any core has drawn.
    #[inline]
    fn horizon(&self, now_ms: u64) -> u64 {
        self.port().map_or(0, |port| port.tickets().horizon(now_ms))
    }

    /// Begins a drain up to `horizon`, or else up to the current one, and returns that.
    #[inline(always)]
    pub(super) fn begin_drain(&mut self, horizon: Option<u64>, now_ms: u64) -> u64 {
        self.seal();
        let horizon = horizon.unwrap_or_else(|| self.horizon(now_ms));
        self.pause();
        self.ends().begin_drain(horizon);
        horizon
    }

    /// Completes a drain that has nothing to do, and returns its horizon.
    #[inline(always)]
    pub(super) fn drain_if_empty(&mut self, now_ms: u64) -> Option<u64> {
        let horizon = self.horizon(now_ms);
        self.pause();
        let has_work = self.holds_messages() || !self.open_cores.is_empty() || !self.full.is_empty();
        if has_work || !self.orders.waiting.is_empty() || self.is_halted || self.has_messages() {
            return None;
        }
        self.end_drain(horizon);
        Some(horizon)
    }

    /// The next message of the drain.
    #[inline(always)]
    pub(super) fn next_message(&mut self) -> Option<(CoreId, Message)> {
        self.pause();
        self.ends().next_message()
    }

    /// The ticket of the last batch, loan or task that the drain has yielded.
    #[inline]
    pub(super) fn ticket(&self) -> u64 {
        self.part.as_ref().map_or(0, |part| part.ends.inbound.ticket())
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
        self.ends().inbound.hold(from, message);
    }

    /// True if messages wait for the next drain.
    #[inline]
    pub fn holds_messages(&self) -> bool {
        self.part.as_ref().is_some_and(|part| !part.ends.inbound.is_empty())
    }

    /// True if this core has sent itself a message that it has not handled.
    #[inline]
    pub fn has_own_messages(&self) -> bool {
        self.part.as_ref().is_some_and(|part| part.ends.inbound.holds(self.id))
    }

    /// Lets the simulator run other cores.
    #[inline]
    pub(super) fn pause(&self) {
        if let Some(pause) = self.pause {
            pause();
        }
    }

    /// Adds a request to the open batch, for `core`, which may be this one. Returns false if that core is congested.
    #[inline(always)]
    pub fn forward(
        &mut self,
        cache: &Cache,
        core: CoreId,
        (target, place): (&ReplyTarget, Place),
        prepared: &Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        let read_hash = prepared.plain_read_hash();
        let earlier = read_hash.and_then(|hash| self.recent_reads.find(hash, place == Place::Alone));
        self.step += u32::from(!prepared.is_part());
        if earlier.is_some_and(|earlier| self.repeat(cache, (core, earlier), *target, *prepared, args)) {
            return self.has_room(core);
        }
        let (read, envelope) = self.push(core, (target, place), prepared, args);
        let (is_full, is_congested) = (envelope.is_full(), envelope.is_congested);
        match read_hash {
            Some(hash) => self.recent_reads.add(hash, read),
            None => self.recent_reads.note_write(prepared.only_key_hash()),
        }
        if is_full { self.close_full(core) } else { !is_congested }
    }

    /// True if the last request in the open batch is from this connection.
    #[inline]
    pub fn is_last_sender(&self, token: Token) -> bool {
        self.orders.open.runs.last().is_some_and(|run| run.token == token)
    }

    /// Adds a request to the open envelope for `core`. Returns where it is, and that envelope.
    #[inline(always)]
    fn push(
        &mut self,
        core: CoreId,
        (target, place): (&ReplyTarget, Place),
        prepared: &Prepared,
        args: &[Arg<'_>],
    ) -> (Read, &Envelope) {
        if self.open[core.index()].is_none() {
            self.open_envelope(core);
        }
        let envelope = self.open[core.index()].as_deref_mut().expect("it is open");
        let (index, at) = (envelope.count, envelope.bytes.len() as u32);
        let run = self.orders.open.add((target, place == Place::Follower), envelope.number, index);
        envelope.push((target, run), prepared, self.step, args);
        (Read { core, index, at, run }, envelope)
    }

    /// Adds a read as a repeat of an earlier one for `core`, if they are equal. The last argument of both is the key.
    #[inline(never)]
    fn repeat(
        &mut self,
        cache: &Cache,
        (core, earlier): (CoreId, Read),
        target: ReplyTarget,
        prepared: Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        // With a hash collision, the earlier read may be for another core.
        let Some(envelope) = self.open[core.index()].as_mut().filter(|_| earlier.core == core) else { return false };
        let Some((first, key)) = envelope.request_at(earlier.at as usize) else { return false };
        let is_equal = args.last().is_some_and(|last| last.bytes() == key)
            && cache.may_repeat(
                key,
                (&prepared, &target.caller),
                (&first, &self.orders.open.runs[earlier.run as usize].caller),
            );
        if is_equal {
            envelope.extras_mut().repeats.push(Repeat { target, of: earlier.index });
            self.orders.open.add((&target, false), envelope.number, earlier.index);
        }
        is_equal
    }

    #[inline]
    fn has_room(&self, core: CoreId) -> bool {
        self.full_counts[core.index()] < FULL_ENVELOPES_MAX && (self.charged_bytes == 0 || self.has_credit(core))
    }

    /// Sends a round of the replication stream to `cores`, in a batch of its own. Returns false if one is congested.
    pub(super) fn forward_round(
        &mut self,
        cores: CoreSet,
        target: &ReplyTarget,
        prepared: &Prepared,
        args: &[Arg<'_>],
    ) -> bool {
        self.seal();
        for core in cores.iter() {
            self.push(core, (target, Place::Other), prepared, args);
            self.open_envelope(core).is_round = true;
            self.close_full(core);
        }
        self.send_batch();
        cores.iter().all(|core| self.has_room(core))
    }

    /// Begins a command whose parts are forwarded next.
    pub fn begin_parts(&mut self) {
        self.step += 1;
    }

    /// Closes the open envelope for `core`, which runs each envelope to its end. Returns false if it is congested now.
    #[inline(never)]
    fn close_full(&mut self, core: CoreId) -> bool {
        let mut envelope = self.open[core.index()].take().expect("the core has an open envelope");
        self.open_cores = self.open_cores.without(core);
        envelope.was_full = true;
        self.recent_reads.clear();
        self.full_counts[core.index()] += 1;
        self.full.push((core, envelope));
        self.has_room(core)
    }

    #[inline]
    fn has_credit(&self, core: CoreId) -> bool {
        core == self.id || self.port().is_none_or(|port| port.credits(mesh::CoreId(core.0)) > 0)
    }

    /// Adds the attachment of the request that is forwarded to `core` next.
    pub fn attach(&mut self, core: CoreId, attachment: Attachment) {
        self.open_envelope(core).attach(attachment);
    }

    #[inline(never)]
    fn open_envelope(&mut self, core: CoreId) -> &mut Envelope {
        let is_congested = !self.has_room(core);
        self.open[core.index()].get_or_insert_with(|| {
            let mut envelope = self.pool.take();
            envelope.is_congested = is_congested;
            (envelope.number, self.open_cores) = (self.orders.open.add_envelope(), self.open_cores.with(core));
            envelope.count_max = self.envelope_commands_max.min(self.commands_per_slice) as u32;
            envelope
        })
    }

    /// True while no client may be served.
    #[inline]
    pub fn is_stopped(&self) -> bool {
        self.is_quiescing | self.is_frozen | self.is_halted
    }

    /// True if `seal_if_full` would send the open batch.
    #[inline]
    pub fn has_full_envelope(&self) -> bool {
        !self.full.is_empty()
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

    #[inline(never)]
    fn send_batch(&mut self) {
        self.recent_reads.clear();
        self.step = 0;
        let (cell, batch) = (self.batches.begin(self.last_ticket.max(self.reached)), self.orders.close());
        if !self.full.is_empty() {
            let mut full = std::mem::take(&mut self.full);
            full.drain(..).for_each(|(core, envelope)| self.send_envelope(core, envelope, (&cell, batch)));
            self.full = full;
        }
        for core in std::mem::take(&mut self.open_cores).iter() {
            let envelope = self.open[core.index()].take().expect("the core has an open envelope");
            self.send_envelope(core, envelope, (&cell, batch));
        }
        self.last_ticket = self.draw_ticket(&cell);
        self.batches.add(cell, self.last_ticket);
    }

    #[inline(always)]
    fn send_envelope(&mut self, core: CoreId, mut envelope: Box<Envelope>, (cell, batch): (&Arc<TicketCell>, u32)) {
        if !self.has_credit(core) {
            self.counters.credit_shortages += 1;
            envelope.extras_mut().charged_bytes = envelope.held_bytes();
            self.charged_bytes += envelope.extras.charged_bytes;
        }
        if core != self.id {
            let repeat_count = envelope.extras().map_or(0, |extras| extras.repeats.len());
            self.counters.forwarded_requests += u64::from(envelope.count) + repeat_count as u64;
            if envelope.suits_stand_in() {
                self.stand_in_candidates = self.stand_in_candidates.with(core);
            }
        }
        (envelope.ticket, envelope.batch) = (Some(Arc::clone(cell)), batch);
        self.request(core, MeshMessage::Envelope(envelope));
    }

    #[inline(always)]
    fn request(&mut self, core: CoreId, message: MeshMessage) {
        match core == self.id {
            true => self.hold(core, Received::Request(message)),
            false => self.ends().port.request(mesh::CoreId(core.0), message),
        }
        self.pause();
    }

    #[inline]
    fn draw_ticket(&mut self, cell: &TicketCell) -> u64 {
        cell.seal();
        self.pause();
        cell.ticket(self.ends().port.tickets()).expect("the batch is sealed")
    }

    /// Asks `cores`, which include this one, to stop for a loan after all requests that this core has forwarded.
    pub(super) fn ask_for_shards(&mut self, cores: CoreSet) {
        self.seal();
        let cell = Arc::default();
        cores.iter().for_each(|core| self.request(core, MeshMessage::Loan(LoanMessage::Ask(Arc::clone(&cell)))));
        self.draw_ticket(&cell);
        self.stand_in_candidates = self.stand_in_candidates.or(cores.without(self.id));
    }

    /// Returns borrowed shards to their core.
    pub(super) fn return_shards(&mut self, lender: CoreId, shards: Box<Shards>) {
        self.control(lender, MeshMessage::Loan(LoanMessage::Returned(shards)));
        self.stand_in_candidates = self.stand_in_candidates.with(lender);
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
        let (Some(part), outbox) = (&mut self.part, &mut self.outbox[core.index()]) else { return };
        while let Some(message) = outbox.pop_front() {
            if let Err(message) = part.ends.port.control(mesh::CoreId(core.0), message) {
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
        self.control(core, Notice::Task { token, task, after: self.horizon(0) }.into());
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
    #[inline]
    pub fn answer(&mut self, core: CoreId, message: MeshMessage) {
        self.ends().port.answer(mesh::CoreId(core.0), message);
    }

    /// Queues a reply for a client of `core` whose request's envelope has already been returned.
    pub fn reply_late(&mut self, core: CoreId, target: &ReplyTarget, reply: Encoded) {
        self.late_replies(core).replies.push((target.token, target.slot, reply));
    }

    /// Notifies `core` that one of its requests has run after waiting for the SSD.
    pub fn report_cold_done(&mut self, core: CoreId) {
        self.late_replies(core).cold_count += 1;
    }

    fn late_replies(&mut self, core: CoreId) -> &mut LateReplies {
        self.unsent_cores = self.unsent_cores.with(core);
        self.late[core.index()].get_or_insert_default()
    }

    /// Takes the next message from the queue of `core`, outside a drain.
    pub(super) fn receive(&mut self, core: CoreId) -> Option<Message> {
        self.ends().port.receive(mesh::CoreId(core.0))
    }

    /// Takes back an envelope from `core`, and keeps it until its replies are delivered.
    #[inline(always)]
    pub(super) fn take_back(&mut self, core: CoreId, mut envelope: Box<Envelope>) {
        self.charged_bytes -= envelope.extras().map_or(0, |extras| extras.charged_bytes);
        self.full_counts[core.index()] -= u32::from(std::mem::take(&mut envelope.was_full));
        envelope.ticket = None;
        self.orders.keep(envelope);
    }

    /// When replies that wait for others of their batch must be delivered, in monotonic microseconds.
    #[inline]
    pub fn next_delivery_us(&self) -> Option<u64> {
        self.orders.next_due_us()
    }

    /// Frees the pooled envelopes that were not used since the last call.
    pub fn shrink_pool(&mut self) {
        self.pool.shrink();
        self.batches.shrink();
        self.orders.shrink();
    }

    /// Queues a wake-up on `ring` for each sleeping core that was sent a message. Returns true if this tick has queued
    /// any.
    #[inline(never)]
    pub fn publish<R: Ring>(&mut self, ring: &mut R) -> bool {
        self.stand_in_candidates = CoreSet::default();
        if let Some(part) = &mut self.part {
            part.ends.port.publish(|core| self.waker.wake(ring, core));
        }
        std::mem::take(&mut self.waker.has_queued)
    }

    /// The handle for offers and claims.
    #[inline]
    pub(super) fn claims(&self) -> &Claims<Box<Part>> {
        self.claims.as_ref().expect("the core is one of several")
    }

    /// True if this core has made an offer, and nobody has woken it since.
    #[inline]
    pub fn sleeps_on(&self) -> bool {
        self.claims().is_offered()
    }

    /// True if `core` sleeps, and a claim would have succeeded a moment ago.
    pub fn is_claimable(&self, core: CoreId) -> bool {
        self.claims().is_claimable(mesh::CoreId(core.0))
    }

    /// Takes the part of a sleeping core, which then needs no wake-up for what this one has sent.
    #[inline(always)]
    pub(super) fn claim(&mut self, owner: CoreId) -> Option<Box<Part>> {
        let part = self.claims().claim(mesh::CoreId(owner.0))?;
        self.ends().port.skip_publish(mesh::CoreId(owner.0));
        self.counters.stand_ins += 1;
        Some(part)
    }

    /// Like `Port::answer_directly`, through the port of a claimed core.
    #[inline(always)]
    pub(super) fn is_answered_directly(&mut self, port: &mut MeshPort) -> bool {
        let ends = self.ends();
        !ends.inbound.holds(CoreId(port.id().0)) && port.answer_directly(&mut ends.port)
    }

    /// Like `publish`, for what a stand-in has sent through the owner's port.
    #[inline(always)]
    pub(super) fn publish_for<R: Ring>(&mut self, port: &mut MeshPort, ring: &mut R) {
        port.skip_publish(mesh::CoreId(self.id.0));
        port.publish(|core| self.waker.wake(ring, core));
    }

    /// Ends a claim, and wakes the owner.
    #[cold]
    pub(super) fn hand_back<R: Ring>(&mut self, owner: CoreId, part: Box<Part>, ring: &mut R) {
        if self.claims().hand_back(mesh::CoreId(owner.0), part) {
            self.waker.wake(ring, mesh::CoreId(owner.0));
        }
    }

    /// True if nothing is left to handle or send, and clients are served.
    #[inline]
    pub(super) fn is_at_rest(&self) -> bool {
        !(self.is_stopped() | self.is_backlogged() | self.holds_messages())
            && self.interrupted_horizon.is_none()
            && self.deferred.is_empty()
    }

    /// True if another core has sent a message.
    #[inline]
    pub fn has_messages(&self) -> bool {
        self.port().is_some_and(MeshPort::has_messages)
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
        self.part.as_mut().is_none_or(|part| part.ends.port.begin_sleep())
    }

    /// Ends a sleep that `begin_sleep` allowed.
    #[inline]
    pub fn end_sleep(&mut self, timed_out: bool) {
        if let Some(part) = &mut self.part {
            part.ends.port.end_sleep(timed_out);
        }
    }

    /// Bytes allocated by open and pooled envelopes, and by those that were sent without a credit.
    pub fn held_bytes(&self) -> usize {
        let open = self.open_cores.iter().flat_map(|core| &self.open[core.index()]).map(|open| open.held_bytes());
        open.sum::<usize>() + self.charged_bytes + self.pool.held_bytes() + self.orders.held_bytes()
    }

    /// How many sleeping cores this one has woken.
    pub fn wake_count(&self) -> u64 {
        self.waker.count
    }

    /// The port's counters.
    pub fn stats(&self) -> MeshFacts {
        self.port().map(MeshPort::facts).unwrap_or_default()
    }

    /// True if a task to another core has not been answered.
    pub fn awaits_answers(&self) -> bool {
        self.unanswered > 0
    }

    /// True if a request or task to another core has not been answered.
    pub fn awaits_replies(&self) -> bool {
        let is_settled = |port: &MeshPort| port.peers().all(|peer| port.is_settled(peer));
        self.unanswered > 0
            || self.cold_requests > 0
            || !self.open_cores.is_empty()
            || !self.full.is_empty()
            || self.has_own_messages()
            || !self.orders.waiting.is_empty()
            || !self.port().is_none_or(is_settled)
    }

    /// True if no request or task awaits an answer, and no message is waiting to be sent or handled.
    pub fn is_quiescent(&self) -> bool {
        !self.awaits_replies() && self.unsent_cores.is_empty() && !self.holds_messages()
    }
}
