//! The state of one core: the cache, the connections, the subsystems, and the queues of connections with work to do.
//!
//! Invariant: a connection is at most once in each of `dirty`, `unsettled` and `run_list`. Its flags track them.
//!
//! Absent on purpose: the ring. Methods here only record what is due, and the tick does the I/O.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use cache::{
    BufferStats, Cache, ClientIndex, ConnectionCounters, CoreId, Job, Now, Prepared, Queue, SerialPosition, Shards,
    StatsNeeded, WaitReason,
};
use cluster::View;
use protocol::resp::Limits;
use protocol::{Arg, ArgBuffer, Spliced, memcache};
use uring::{RingUsage, Token};

use crate::connection::connections::Connections;
use crate::connection::replies::{ReplyTarget, SlotNumber};
use crate::connection::transport::Transport;
use crate::connection::{Connection, Grant, Lane, State};
use crate::pace::budget::TickBudget;
use crate::pace::overload::Overload;
use crate::pace::tick::TickStats;
use crate::reactor::clients::buffers::BufferUsage;
use crate::reactor::clients::cork::Corks;
use crate::reactor::clients::grants::Grants;
use crate::reactor::clients::limits::ConnectionLimits;
use crate::reactor::clients::long_replies::LongReplies;
use crate::reactor::clients::run_list::{Class, LIGHT_BYTES_MAX, RunList, Turn};
use crate::reactor::clients::suspects::ProgressSweep;
use crate::reactor::clients::tls::UpgradeSink;
use crate::reactor::clients::unsynced::UnsyncedReplies;
use crate::reactor::clients::waiting::{self, Waiting};
use crate::reactor::cluster::peers::Peers;
use crate::reactor::cores::loans::Loans;
use crate::reactor::cores::mesh::{Mesh, Place};
use crate::reactor::cores::rebalance::Rebalancer;
use crate::reactor::cores::serve::Scratch;
use crate::reactor::doorbell::Doorbell;
use crate::reactor::fetch::disk::Disk;
use crate::reactor::fetch::waiters::{Waiter, Waiters};
use crate::reactor::message::CoreMessage;
use crate::reactor::periodic::Periodic;
use crate::reactor::pressure::Pressure;
use crate::reactor::replication::Replication;
use crate::reactor::snapshot::load::SnapshotInput;
use crate::reactor::snapshot::save::Saver;

/// CLIENT LIST reports output as Redis keeps it: in one buffer of this size, and a list of further ones.
const REDIS_BUFFER_BYTES: usize = 16 * 1024;

/// The options of a SHUTDOWN command.
#[derive(Clone, Debug, Default)]
pub struct ShutdownRequest {
    /// The client's address, for the log.
    pub address: String,
    /// SAVE or NOSAVE. With `None`, a snapshot is saved if save points are configured.
    pub saves: Option<bool>,
    /// FORCE: shut down even if saving fails.
    pub is_forced: bool,
    /// NOW: do not wait for replicas.
    pub is_immediate: bool,
}

/// The state of one core, without its ring.
pub struct Core {
    /// Shards, sessions and the current config.
    pub cache: Box<Cache>,
    /// Queues to and from the other cores.
    pub mesh: Mesh,
    /// Shards that this core borrows or lends.
    pub loans: Loans,
    /// Moves shards between cores to even out the load.
    pub(crate) rebalancer: Rebalancer,
    /// Reads and writes of the SSD tier.
    pub disk: Disk,
    /// Requests for this core's keys that wait for the SSD, a script or an origin.
    pub waiters: Waiters,
    /// The request from another core whose script is this core's slow script, and its job.
    pub(crate) forwarded_script: Option<(Waiter, Box<Job>)>,
    /// Requests that were queued behind a script could run, but the budget is spent.
    pub(super) has_script_backlog: bool,
    /// Links to the other nodes of the cluster.
    pub peers: Peers,
    /// The cluster view to apply during the next loan of all shards.
    pub(crate) pending_view: Option<Arc<View>>,
    /// When that view was last postponed, in monotonic microseconds.
    pub(super) view_postponed_us: Option<u64>,
    /// Serializes this core's part of a snapshot.
    pub saver: Saver,
    /// The snapshot being loaded.
    pub snapshot_input: Option<SnapshotInput>,
    /// This core's part in replication and the AOF.
    pub replication: Replication,
    /// Messages from background threads.
    pub inbox: Option<Receiver<CoreMessage>>,
    /// Wakes this core for an urgent message.
    pub doorbell: Option<Doorbell>,
    /// Takes connections that begin TLS on a plain port. `None` unless this is a cluster node with TLS.
    pub upgrades: Option<Box<dyn UpgradeSink>>,
    /// Client connections.
    pub connections: Connections,
    /// Limits on client connections.
    pub limits: ConnectionLimits,
    /// Memory held by the connections' buffers.
    pub buffers: BufferUsage,
    /// Connections whose large requests wait for memory.
    pub(crate) grants: Grants,
    /// What waits for a full account.
    pub pressure: Pressure,
    /// When periodic work is due.
    pub periodic: Periodic,
    /// Network counters.
    pub counters: ConnectionCounters,
    /// Stats of the event loop.
    pub ticks: TickStats,
    /// The timestamp of this tick.
    pub now: Now,
    /// Until this time, in monotonic microseconds, only an event gives the core work. A change between ticks resets it.
    pub(crate) idle_until_us: u64,
    /// The number of this tick.
    pub tick: u64,
    /// Connections whose state has changed. At the end of the tick, each is settled: its next send, receive or close is
    /// started.
    pub(crate) dirty: Vec<u32>,
    /// Dirty connections that earlier ticks have left: see `clients::bursts`.
    pub(crate) unsettled: VecDeque<u32>,
    /// Connections with received input that is still to be served.
    pub run_list: RunList,
    /// The time that the tick has spent on requests.
    pub(crate) budget: TickBudget,
    /// Whether requests queue for too long.
    pub(crate) overload: Overload,
    /// Connections whose first queued job (a blocking or long-running command) can run. May contain duplicates.
    pub jobs: Vec<u32>,
    /// Connections whose long replies are to be continued.
    pub(crate) long_replies: LongReplies,
    /// `Cache::step_indexes` may have work.
    pub(crate) has_index_work: bool,
    /// Connections that wait, by reason.
    pub waiting: Waiting,
    /// Finds connections whose wake-up was lost.
    pub progress: ProgressSweep,
    /// Connections whose finished replies are held back, to be sent together with pending replies from other cores.
    pub(crate) corks: Corks,
    pub(super) unsynced: UnsyncedReplies,
    /// Connections waiting for the client to close its side.
    pub lingering: Vec<Token>,
    /// The connections beyond `maxclients` that may have yet to log in as nodes, oldest first.
    pub(crate) reserve: Vec<Token>,
    /// A SHUTDOWN command that the runtime has not picked up yet.
    pub shutdown_request: Option<ShutdownRequest>,
    /// Clients that sent SHUTDOWN. They get an error if it is cancelled.
    pub(crate) shutdown_clients: Vec<Token>,
    /// The server is shutting down and admits no connections.
    pub stopping: bool,
    /// Sleeps, for DEBUG SLEEP or the script lock. In the simulator it returns at once.
    pub sleep: fn(Duration),
    /// Reused allocation for the arguments of requests that were assembled from several receives.
    pub(crate) assembled_args: ArgBuffer,
    /// Reused allocations for the requests in envelopes.
    pub(crate) scratch: Option<Box<Scratch>>,
}

impl Core {
    /// Creates a core without connections.
    pub fn new(cache: Cache, limits: ConnectionLimits, mesh: Mesh) -> Core {
        assert_eq!(cache.shards.core(), mesh.id(), "the cache and the mesh port belong to the same core");
        Core {
            cache: Box::new(cache),
            mesh,
            loans: Loans::default(),
            rebalancer: Rebalancer::default(),
            disk: Disk::default(),
            waiters: Waiters::default(),
            forwarded_script: None,
            has_script_backlog: false,
            peers: Peers::default(),
            pending_view: None,
            view_postponed_us: None,
            saver: Saver::default(),
            snapshot_input: None,
            replication: Replication::default(),
            inbox: None,
            doorbell: None,
            upgrades: None,
            connections: Connections::default(),
            limits,
            buffers: BufferUsage::default(),
            grants: Grants::default(),
            pressure: Pressure::default(),
            periodic: Periodic::default(),
            counters: ConnectionCounters::default(),
            ticks: TickStats::default(),
            now: Now { unix_ms: 0, mono_us: 0 },
            idle_until_us: 0,
            tick: 0,
            dirty: Vec::new(),
            run_list: RunList::default(),
            budget: TickBudget::default(),
            overload: Overload::default(),
            jobs: Vec::new(),
            long_replies: LongReplies::default(),
            has_index_work: false,
            unsettled: VecDeque::new(),
            waiting: Waiting::default(),
            progress: ProgressSweep::default(),
            corks: Corks::default(),
            unsynced: UnsyncedReplies::default(),
            lingering: Vec::new(),
            reserve: Vec::new(),
            shutdown_request: None,
            shutdown_clients: Vec::new(),
            stopping: false,
            sleep: |_| {},
            assembled_args: ArgBuffer::new(),
            scratch: None,
        }
    }

    /// This core's number.
    #[inline]
    pub fn id(&self) -> CoreId {
        self.mesh.id()
    }

    /// True on core 0, which does the work that is needed only once per server.
    #[inline]
    pub fn is_first(&self) -> bool {
        self.id().index() == 0
    }

    /// True if this core receives the cluster's views and applies them for all cores.
    #[inline]
    pub(crate) fn receives_views(&self) -> bool {
        self.cache.is_clustered() && self.is_first()
    }

    /// True if this core has nothing in flight to other cores or to the SSD. SSD operations stop counting after a
    /// timeout, so that a slow SSD cannot block a loan.
    pub fn is_quiescent(&self) -> bool {
        let is_disk_done = self.disk.is_idle() || self.loans.has_quiesce_timed_out(self.now.mono_us);
        self.mesh.is_quiescent() && self.waiters.have_all_run() && is_disk_done
    }

    /// True while this core runs no tick, because its shards are lent or it waits for those of its lenders.
    #[inline]
    pub(crate) fn waits_for_shards(&self) -> bool {
        self.cache.shards.is_lent() | self.loans.is_gathering()
    }

    /// Takes back the shards that a borrower has had, with whatever it has changed.
    pub(crate) fn take_back_shards(&mut self, shards: Box<Shards>) {
        self.cache.take_back(shards);
        self.mesh.is_frozen = self.cache.saves.is_last();
        self.periodic.note_event();
    }

    /// Hands the journal to the replication thread. Must precede any reply or message that reveals those writes.
    #[inline]
    pub fn flush_journal(&mut self) {
        self.replication.flush_journal(&mut self.cache);
    }

    /// Moves this core to `position` in the order of all cores. It stays behind while requests wait for a slow script,
    /// since they take effect at their own positions.
    #[inline]
    pub(super) fn reach(&mut self, position: SerialPosition, is_part: bool) {
        if !self.cache.has_busy_data() & !self.has_script_backlog {
            self.cache.shards.begin_record(position, is_part);
        }
    }

    /// True while a snapshot is being saved or loaded.
    #[inline]
    pub(crate) fn has_snapshot_work(&self) -> bool {
        self.cache.shards.snapshot().is_some() | self.snapshot_input.is_some() | self.mesh.is_frozen
    }

    /// True if jobs, long replies or the steps of indexes can run.
    #[inline]
    pub(crate) fn has_long_work(&self) -> bool {
        !self.jobs.is_empty() | self.long_replies.has_work() | self.has_index_work
    }

    /// Stores the next batch of the snapshot being loaded. Returns true if more work is ready.
    #[cold]
    pub(crate) fn advance_load(&mut self) -> bool {
        let Some(source) = self.snapshot_input.as_mut().filter(|_| !self.loans.is_lending()) else { return false };
        if !source.is_done() {
            return source.advance(&mut self.cache, self.now.mono_us);
        }
        // Clients are served once every core has loaded its keys.
        let are_all_done = !self.cache.saves.is_loading();
        if are_all_done {
            self.snapshot_input = None;
            self.cache.set_loading(false);
        }
        are_all_done
    }

    /// Resumes serving clients if they were stopped for a shutdown's final snapshot and the shutdown has been
    /// cancelled.
    #[cold]
    pub(crate) fn unfreeze_if_cancelled(&mut self) {
        if !self.cache.saves.is_last() {
            self.mesh.is_frozen = false;
            self.loans.unfreeze();
            self.reject_shutdown();
        }
    }

    /// Replies with an error to the clients whose SHUTDOWN was cancelled.
    pub fn reject_shutdown(&mut self) {
        for token in std::mem::take(&mut self.shutdown_clients) {
            if let Some(connection) = self.connections.get(token) {
                connection.replies.tail().bytes.extend_from_slice(b"-ERR Errors trying to SHUTDOWN. Check logs.\r\n");
                self.mark_dirty(token.slot);
            }
        }
    }

    /// The session of the connection in slot `index`.
    #[inline]
    pub fn client(&mut self, index: u32) -> Option<ClientIndex> {
        self.connections.at(index)?.client
    }

    /// Removes a connection with nothing in flight, and returns its transport for closing.
    pub fn remove(&mut self, index: u32) -> Transport {
        let mut connection = self.connections.remove(index);
        self.mesh.loads.remove(self.id());
        self.periodic.note_event();
        self.waiting.note_closed(&connection, &mut self.connections);
        self.buffers.discharge(&mut connection);
        self.buffers.set_awaiting(&mut connection, false);
        if connection.grant == Grant::Unbounded {
            drop(connection.assembler);
            self.grants.end_unbounded(&self.mesh.loads);
        }
        connection.transport
    }

    /// Stops serving a connection. It is closed once its replies are sent.
    pub fn drain(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        if connection.state == State::Open {
            connection.state = State::Draining;
        }
        self.mark_dirty(index);
    }

    /// Queues a connection so that `lifecycle::settle` starts its next send, receive or close at the end of the tick.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(index);
        }
    }

    /// Puts a connection on the run list if it has unserved input and can be served. A connection that cannot be served
    /// yet is scheduled by another call, once it is unblocked.
    pub(crate) fn schedule_backlog(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        if connection.on_run_list || connection.backlog.is_empty() {
            return;
        }
        if !connection.is_runnable(self.limits.pending_max.min(self.buffers.window_of(connection))) {
            return;
        }
        connection.on_run_list = true;
        let is_heavy =
            connection.is_costly || connection.backlog.len() > LIGHT_BYTES_MAX || connection.was_served_in(self.tick);
        let class = match self.has_priority(index) {
            true => Class::Priority,
            false if is_heavy => Class::Heavy,
            false => Class::Light,
        };
        self.run_list.push(class, Turn { index, since_us: self.now.mono_us });
    }

    /// True for a connection that overload must not delay: one to the admin port, or a link between nodes.
    pub(crate) fn has_priority(&mut self, index: u32) -> bool {
        self.connections.at(index).is_some_and(|connection| {
            connection.lane != Lane::Client
                || connection.client.is_some_and(|client| self.cache.session(client).is_peer())
        })
    }

    /// Runs requests, and charges the time to the budget.
    #[inline(always)]
    pub(crate) fn in_batch(&mut self, work: impl FnOnce(&mut Core)) {
        self.cache.begin_batch();
        let began_ns = self.cache.last_reading_ns();
        work(self);
        self.cache.end_batch();
        self.charge_budget(began_ns);
    }

    /// Charges the budget for work that began at `began_ns` and has just ended.
    #[inline]
    pub(crate) fn charge_budget(&mut self, began_ns: u64) {
        self.budget.record(began_ns, self.cache.last_reading_ns(), self.limits.budget_ns);
    }

    /// Schedules a connection's next job, or else its backlog, after the reply at the front has completed.
    pub(crate) fn schedule_next(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        if connection.replies.job().is_some() {
            self.jobs.push(index);
        } else {
            self.schedule_backlog(index);
        }
    }

    /// Reserves a position in a connection's reply order, for a request that completes later. `to` is the core to which
    /// it is forwarded as a whole, if any.
    #[inline(always)]
    pub(crate) fn reserve_reply(&mut self, index: u32, to: Option<CoreId>, is_silent: bool) -> Option<ReplyTarget> {
        let connection = self.connections.at(index)?;
        let client = connection.client?;
        connection.in_flight.add(to, connection.replies.pending_count() == 0);
        self.buffers.set_awaiting(connection, true);
        let slot = connection.replies.reserve(is_silent);
        Some(ReplyTarget { token: connection.token(), slot, caller: self.cache.caller(client) })
    }

    /// Sends a request whose reply has been reserved to the core that owns its keys.
    #[inline(always)]
    pub(crate) fn forward(&mut self, to: CoreId, target: &ReplyTarget, prepared: &Prepared, args: &[Arg<'_>]) {
        let Some(connection) = self.connections.at(target.token.slot) else { return };
        let is_alone = connection.replies.pending_count() == 1 && !prepared.is_part();
        let place = if is_alone { Place::Alone } else { Place::Other };
        let has_room = self.mesh.forward(&self.cache, to, (target, place), prepared, args);
        connection.in_flight.add_key(prepared.only_key_hash());
        connection.in_flight.is_congested |= !has_room;
        if self.cache.is_strictly_ordered() {
            connection.in_flight.round = self.mesh.round();
        }
    }

    /// Delivers a reply to its reserved position. If the client has disconnected, the reply is dropped.
    #[inline]
    pub fn deliver(&mut self, token: Token, slot: SlotNumber, bytes: &[u8], splices: impl Iterator<Item = Spliced>) {
        let Some(connection) = self.connections.get(token) else { return };
        let mut length = bytes.len();
        let was_front = connection.replies.deliver(slot, bytes, splices.inspect(|it| length += it.wire_bytes()));
        connection.size_estimate.record(length);
        self.after_delivery(token.slot, was_front);
    }

    /// Schedules what a connection can do now that replies have arrived. `was_front`: they were the next to be sent.
    #[inline(always)]
    pub(crate) fn after_delivery(&mut self, index: u32, was_front: bool) {
        let Some(connection) = self.connections.at(index) else { return };
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(index);
        }
        if was_front && connection.replies.is_blocked() {
            self.schedule_next(index);
        } else if !connection.backlog.is_empty() {
            self.schedule_backlog(index);
        }
    }

    /// Adds a request to a queue.
    pub(crate) fn enqueue(&mut self, queue: Queue, waiter: Waiter) {
        if let Queue::Ssd(key) = queue {
            self.cache.fetches.add_awaited(key);
            self.disk.stats.waits += 1;
        }
        if waiter.from == self.id()
            && let Some(connection) = self.connections.get(waiter.target.token)
        {
            connection.in_flight.reason = Some(queue.reason());
            // Its client's later requests for this core's keys would run at once, and so overtake it.
            connection.in_flight.has_script |= queue == Queue::Script;
        }
        self.waiters.push(queue, waiter);
    }

    /// Marks the connections dirty whose replies have been held back long enough.
    #[inline]
    pub(crate) fn uncork_due(&mut self) {
        while let Some(index) = self.corks.pop_due(&mut self.connections, self.now.mono_us) {
            self.mark_dirty(index);
        }
    }

    /// Has the connections tried again whose reasons to wait were woken.
    pub(crate) fn wake_waiting(&mut self) {
        for reason in self.cache.waits.take_due().iter() {
            for token in self.waiting.take(reason) {
                let Some(connection) = self.connections.get(token) else { continue };
                connection.listed.set(reason, false);
                if connection.is_parked {
                    self.jobs.push(token.slot);
                }
                // A grant and a long reply are reconsidered when their connection is settled.
                self.mark_dirty(token.slot);
            }
        }
    }

    /// The parser limits for the next request of a RESP connection. Until the client authenticates, Redis's small
    /// limits for unauthenticated clients apply.
    #[inline]
    pub(crate) fn resp_limits(&mut self, index: u32) -> Limits {
        let authenticated = self.is_authenticated(index);
        if self.cache.replication.has_primary()
            && self.client(index).is_some_and(|client| self.cache.replication.is_primary(client))
        {
            return Limits::NONE;
        }
        Limits { authenticated, ..self.limits.requests }
    }

    /// The parser limits for the next request of a memcached connection.
    #[inline]
    pub(crate) fn memcache_limits(&mut self, index: u32) -> memcache::Limits {
        memcache::Limits { authenticated: self.is_authenticated(index), ..self.limits.memcache_requests }
    }

    /// True if the client has authenticated, or does not need to.
    #[inline]
    pub(crate) fn is_authenticated(&mut self, index: u32) -> bool {
        !self.cache.requires_auth()
            || self.client(index).is_some_and(|client| self.cache.session(client).is_authenticated())
    }

    /// True if the output buffers of all clients together have reached their limit.
    #[inline]
    pub(crate) fn is_output_full(&self) -> bool {
        self.buffers.is_output_full()
    }

    /// Pauses a connection whose unsent replies exceed the limit.
    #[inline]
    pub(crate) fn pause_if_unread(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        let unsent = connection.unsent_bytes();
        self.buffers.recharge_if_grown(connection, unsent);
        let (limit, is_output_full) = (self.limits.unsent_pause_bytes, self.buffers.is_output_full());
        if !connection.paused && unsent > connection.pause_bytes(limit, is_output_full) {
            connection.paused = true;
            connection.progress_us = self.now.mono_us;
            self.counters.output_pauses += 1;
            self.pressure.largest_unread_bytes = self.pressure.largest_unread_bytes.max(connection.unread_bytes);
            self.mark_dirty(index);
        }
    }

    /// Updates the memory charged for a connection's buffers.
    pub(crate) fn recharge(&mut self, index: u32) {
        if let Some(connection) = self.connections.at(index) {
            self.buffers.recharge(connection);
        }
    }

    /// Updates the stats that a request is about to report, such as those of INFO or CLIENT LIST.
    #[cold]
    pub(crate) fn refresh_stats_for(&mut self, index: u32, prepared: &Prepared) {
        let Some(client) = self.client(index) else { return };
        let shown = prepared.shows(self.cache.session(client));
        if shown.wires {
            self.refresh_client_stats(index);
        }
        self.refresh_stats(shown);
    }

    /// Copies the selected stats from the reactor to the cache.
    pub(crate) fn refresh_stats(&mut self, shows: StatsNeeded) {
        self.cache.connections_of(shows.clients).into_iter().for_each(|index| self.refresh_client_stats(index));
        if shows.counters {
            self.count_accounts();
            self.publish_counters();
        }
    }

    /// Updates a connection's memory charge, and the buffer sizes and the wait that CLIENT LIST reports for it.
    pub(crate) fn refresh_client_stats(&mut self, index: u32) {
        let Some(connection) = self.connections.at(index) else { return };
        connection.shrink_if_idle(self.now.mono_us);
        self.buffers.recharge(connection);
        let Some(client) = connection.client else { return };
        let unsent_bytes = connection.unsent_bytes();
        let listed_bytes = unsent_bytes.saturating_sub(REDIS_BUFFER_BYTES);
        let stats = BufferStats {
            query_bytes: connection.assembler.held_bytes() + connection.backlog.len(),
            query_free_bytes: connection.backlog.held_bytes().saturating_sub(connection.backlog.len()),
            output_bytes: unsent_bytes.min(REDIS_BUFFER_BYTES),
            output_values: listed_bytes.div_ceil(REDIS_BUFFER_BYTES),
            output_value_bytes: listed_bytes,
            total_bytes: size_of::<Connection>() + connection.charged_bytes,
            received_bytes: connection.received_bytes,
            sent_bytes: connection.sent_bytes,
        };
        let wait = waiting::wait_of(connection, self.cache.is_clustered() && !self.cache.cluster.is_leased());
        let wait = wait.map(|wait| match wait.reason {
            WaitReason::Script if !connection.is_parked => self.cache.script_wait(),
            WaitReason::Replies => self.cache.waits.hold(wait.reason).unwrap_or(wait),
            _ => wait,
        });
        let session = self.cache.session_mut(client);
        session.buffers = stats;
        session.show_wait(wait, self.now.mono_us);
    }

    /// Copies all of the reactor's stats to the cache, for INFO. Call with each sweep.
    pub fn publish(&mut self, ring: RingUsage) {
        self.cache.server_info_mut().tick = self.ticks.facts(ring, self.counters.buffer_shortages);
        self.publish_counters();
        self.cache.sample();
    }

    fn publish_counters(&mut self) {
        let info = self.cache.server_info_mut();
        info.clients_max = self.limits.clients_max as u64;
        info.connections = self.counters;
        let (tick, counters) = (&mut info.tick, self.mesh.counters);
        (tick.forwarded_requests, tick.stand_in_requests) = (counters.forwarded_requests, counters.stand_in_requests);
        (tick.core_wakes, tick.loans) = (self.mesh.wake_count(), self.loans.count);
        info.tick.overloaded_cores = u64::from(self.overload.is_overloaded());
        info.tick.queue_delay_us = self.overload.delay_us;
        info.disk = self.disk.stats;
    }
}
