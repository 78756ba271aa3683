//! The primary's side of replication: the propagation thread, which merges the cores' writes into one stream for the
//! replicas and the AOF.
//!
//! ```text
//!   cores --> queue --> merge --+--> backlog --> replicas --REPLCONF ACK--> WAIT, min-replicas-to-write, INFO
//!                               +--> AOF
//!                               +--> a snapshot starts: waiting replicas move to the snapshot writer until its end
//! ```
//!
//! Invariants
//! - A snapshot plus the stream from the snapshot's offset equals the server's data.
//! - Memory held for replicas is bounded. The rest of their lag is on disk, or writes wait for them.
//! - When this thread is idle the cores wake it. Under load it polls the queue every `BATCH_DELAY` instead.

mod aof;
mod aof_queue;
mod backlog;
mod barrier;
mod checkpoint;
mod failover;
mod flow;
mod fsynced;
mod full_sync;
mod lag;
mod merge;
mod queue;
mod replica;
mod shard;
mod snapshot;
mod spill;
mod ssd_sync;
mod stream;
mod waiters;
mod waker;

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use cache::config::Config;
use cache::{Commands, JournalEvent, Now, PrimaryRole, PrimaryStats, SaveState, StreamPosition};
use client::request;
use reactor::WakingSender;
use reactor::{Clock, HostClock, ReplicationEvent, ReplicationSink};
use rustix::event::{PollFd, PollFlags};
use settings::{LiveSettings, Settings};

use self::aof::AofWriter;
use self::aof_queue::AofQueue;
use self::checkpoint::Checkpoint;
use self::failover::Failovers;
use self::flow::Flow;
use self::fsynced::{FsyncTracker, save_position};
pub use self::merge::{Merge, Released};
use self::queue::EventQueue;
use self::replica::{GET_ACK, Replica, Stage};
use self::snapshot::{KEEP_ALIVE_EVERY_US, SnapshotJob, SnapshotResult};
pub use self::snapshot::{SnapshotChannels, SnapshotSender};
use self::ssd_sync::SsdSync;
use self::stream::ReplicationStream;
use self::waiters::AckWaiters;
use crate::persistence::aof::AofLog;
use crate::replication::proof::{Prover, TimedCluster};

/// How long writes may be held to be sent in one batch.
const BATCH_DELAY: Duration = Duration::from_micros(500);
/// How often the merge is checked while a client or a replica waits for it.
const MERGE_POLL: Duration = Duration::from_micros(50);
/// The longest wait of the idle thread.
const IDLE_WAIT: Duration = Duration::from_millis(100);
/// The same without replicas, a backlog, an AOF or a cluster. Whatever could change that wakes the thread.
const DORMANT_WAIT: Duration = Duration::from_secs(60);
/// The thread counts as idle after this long without activity, in microseconds.
const IDLE_AFTER_US: u64 = 5_000;
/// It does at once if the cores have sent nothing for this long, in microseconds.
const QUIET_AFTER_US: u64 = 1_000_000;
/// How often timeouts and limits are checked and stats are published, in microseconds.
const MAINTENANCE_EVERY_US: u64 = 100_000;
/// The most events that are handled before the replicas are served again.
const EVENTS_PER_TURN_MAX: usize = 1024;
/// How long a promoted server waits for the final position in its old primary's stream, in microseconds.
const PREVIOUS_STREAM_TIMEOUT_US: u64 = 2_000_000;
/// Items from the SSD wait while this much of the stream has not reached this thread, or some replica.
const BULK_LAG_BYTES: u64 = 512 * 1024;

/// The state of the propagation thread.
pub struct Propagator {
    queue: EventQueue,
    merge: Merge,
    checkpoint: Option<Checkpoint>,
    stream: ReplicationStream,
    replicas: Vec<Replica>,
    flow: Flow,
    /// Replicas that have connected since startup.
    replica_count: u64,
    /// The revision of the cluster's state, and that count, when the replicas were last compared with the view.
    checked_members: (u64, u64),
    waiters: AckWaiters,
    failovers: Failovers,
    ssd_sync: SsdSync,
    aof: AofQueue,
    fsynced: FsyncTracker,
    snapshot_jobs: Sender<SnapshotJob>,
    snapshot_results: Receiver<SnapshotResult>,
    primary_role: PrimaryRole,
    saves: SaveState,
    live: LiveSettings,
    /// `None` outside a cluster.
    prover: Option<Prover>,
    clock: HostClock,
    now: Now,
    /// When a replica last needed the stream. This and the following times are in monotonic microseconds.
    last_needed_us: u64,
    last_maintenance_us: u64,
    /// The numbers of the replicas that were online when `publish_online_change` last looked.
    online: Vec<u64>,
    last_keep_alive_us: u64,
    last_ping_us: u64,
    last_link_us: u64,
    /// A restart or failover would cancel a delayed flush, and the log says so.
    is_flush_at_risk: bool,
    has_ended: Box<dyn Fn() -> bool + Send>,
}

/// What the propagation thread needs from the rest of the server.
pub struct PropagatorInputs {
    /// The inbox of each core.
    pub inboxes: Vec<WakingSender>,
    /// The shared state of snapshots.
    pub saves: SaveState,
    /// The AOF, if it is enabled at startup.
    pub log: Option<AofLog>,
    /// This node's cluster, if it has one.
    pub cluster: Option<TimedCluster>,
    /// Prints the message of an error that ends the process, bypassing the log queue.
    pub report_fatal: fn(&str),
    /// Returns true once all cores have stopped serving.
    pub has_ended: Box<dyn Fn() -> bool + Send>,
}

/// The propagation thread's state, and the other threads' channels to it.
pub struct PropagatorParts {
    /// The state to run.
    pub propagator: Propagator,
    /// One event sender for each core.
    pub core_senders: Vec<Box<dyn ReplicationSink>>,
    /// An event sender for a thread that makes requests but propagates no writes.
    pub control_sender: Box<dyn ReplicationSink>,
    /// The channels for the snapshot writer.
    pub snapshot_channels: SnapshotChannels,
}

/// Sets up propagation.
///
/// # Errors
/// A message for the operator, if no file descriptor is left.
pub fn create_propagator(
    primary_role: PrimaryRole,
    live: LiveSettings,
    links: PropagatorInputs,
) -> Result<PropagatorParts, String> {
    let PropagatorInputs { inboxes, saves, log, cluster, report_fatal, has_ended } = links;
    let (queue, core_senders) =
        EventQueue::new(&inboxes, live.clone()).map_err(|error| format!("cannot create an eventfd: {error}"))?;
    queue.barrier.set_has_aof(log.is_some());
    let control_sender = queue.control_sender();
    let ((snapshot_jobs, jobs), (results, snapshot_results)) = (mpsc::channel(), mpsc::channel());
    let snapshot_channels =
        SnapshotChannels { jobs, results, primary_role: primary_role.clone(), saves: saves.clone() };
    let (mut clock, mut flow) = (HostClock::new(live.environment()), Flow::default());
    flow.apply_settings(&live.settings());
    let writer = AofWriter::new(
        log,
        Arc::clone(&queue.barrier),
        primary_role.clone(),
        saves.clone(),
        live.clone(),
        report_fatal,
    );
    let propagator = Propagator {
        aof: AofQueue::new(writer, &queue),
        merge: Merge::new(queue.floors.clone()),
        checkpoint: None,
        queue,
        stream: ReplicationStream::default(),
        replicas: Vec::new(),
        flow,
        replica_count: 0,
        checked_members: (0, 0),
        waiters: AckWaiters::default(),
        failovers: Failovers::new(primary_role.clone(), inboxes[0].clone()),
        ssd_sync: SsdSync::default(),
        fsynced: FsyncTracker::default(),
        snapshot_jobs,
        snapshot_results,
        primary_role,
        saves,
        live,
        prover: cluster.map(Prover::new),
        now: clock.now(),
        clock,
        last_needed_us: 0,
        last_maintenance_us: 0,
        online: Vec::new(),
        last_keep_alive_us: 0,
        last_ping_us: 0,
        last_link_us: 0,
        is_flush_at_risk: false,
        has_ended,
    };
    Ok(PropagatorParts { propagator, core_senders, control_sender, snapshot_channels })
}

impl Propagator {
    /// Propagates writes until the server stops.
    pub fn run(mut self) {
        let (environment, mut last_busy_us, mut maintained_count) = (self.live.environment(), 0, 0);
        self.aof.environment = Some(environment);
        let _watcher = environment.watch(Arc::clone(&self.queue.waker).into());
        let (mut event_count, mut last_event_us) = (0, 0);
        while !(self.has_ended)() {
            let (now, notification_count) = (self.clock.now(), environment.notification_count());
            if self.turn(now) {
                last_busy_us = now.mono_us;
            }
            if self.last_maintenance_us == now.mono_us {
                maintained_count = notification_count;
            }
            if std::mem::replace(&mut event_count, self.merge.arrival_count()) != event_count {
                last_event_us = now.mono_us;
            }
            // A PING to the replicas does not mean that writes will follow.
            let idle_after_us = if now.mono_us - last_event_us < QUIET_AFTER_US { IDLE_AFTER_US } else { 1 };
            let is_idle = now.mono_us - last_busy_us >= idle_after_us && self.merge.held_bytes() == 0;
            self.queue.waker.prepare_wait(is_idle);
            let has_more = self.handle_events() > 0;
            self.flush_aof();
            if !has_more && is_idle {
                let is_current =
                    self.last_maintenance_us > last_busy_us && maintained_count == environment.notification_count();
                self.wait(if is_current && self.is_dormant() { DORMANT_WAIT } else { IDLE_WAIT });
            } else if !has_more {
                self.wait(self.poll_interval());
            } else {
                last_busy_us = now.mono_us;
            }
            self.queue.waker.finish_wait();
        }
        self.check_delayed_flush(Some("is shutting down"));
        // Send the last writes, as far as the sockets take them.
        while self.handle_events() > 0 {}
        self.release(u64::MAX);
        self.serve_replicas();
        // This also unblocks the snapshot writer if it is sending to a replica.
        self.disconnect(|_| Some("this server is shutting down".to_owned()));
        self.replica_mark().into_iter().for_each(|mark| self.aof.mark(mark));
        self.flush_aof();
        self.aof.run(move |writer| {
            writer.close();
            if let (Some(replica_role), Some(aof)) = (self.primary_role.upstream(), writer.log()) {
                save_position(replica_role, aof);
            }
        });
        self.aof.join();
        self.queue.barrier.close();
    }

    /// Runs one iteration without waiting for events. True if any event arrived or any replica made progress.
    pub fn turn(&mut self, now: Now) -> bool {
        self.now = now;
        let is_maintenance_due = now.mono_us - self.last_maintenance_us >= MAINTENANCE_EVERY_US;
        let is_asked = self.replicas.iter().any(|replica| replica.question.is_some());
        self.begin_checkpoint();
        let event_count = self.handle_events();
        self.flush_aof();
        self.pass_checkpoint();
        self.follow_cluster();
        while let Ok(result) = self.snapshot_results.try_recv() {
            self.finish_full_sync(result);
        }
        if !self.stream.id.is_empty() && !self.primary_role.is_failing_over() {
            self.ssd_sync.finish(&mut self.replicas, &mut self.stream.backlog);
        }
        self.publish_online_change();
        // Items from the SSD leave half of the AOF's queue to clients. The end of a wait does not wake this thread.
        let is_aof_behind = self.aof.queued_bytes() > self.queue.barrier.queued_bytes_max() / 2;
        let is_waiting = is_aof_behind || self.primary_role.is_stream_full();
        let has_progressed = self.serve_replicas() | is_waiting;
        self.control_flow();
        let lag_bytes = self.stream.backlog.end() - self.oldest_needed_offset();
        self.primary_role.set_stream_behind(is_waiting || lag_bytes > BULK_LAG_BYTES);
        self.poll_previous_stream();
        self.failovers.advance(&self.replicas, &self.stream.backlog, now.mono_us);
        if is_maintenance_due {
            self.maintain();
            self.flush_aof();
        }
        self.failovers.report_successor(&self.replicas);
        event_count > 0 || has_progressed || !is_asked && self.replicas.iter().any(|it| it.question.is_some())
    }

    /// True if there is an AOF that a restart could load.
    pub fn has_whole_aof(&self) -> bool {
        self.aof.synced().is_some()
    }

    /// True if `maintain` has nothing to do until an event or a notification.
    fn is_dormant(&self) -> bool {
        let has_aof = self.aof.is_on() || self.aof.wants_rewrite() || self.live.settings().appendonly;
        let has_stream = !self.replicas.is_empty() || !self.stream.id.is_empty() || self.primary_role.is_journaling();
        let is_busy = self.primary_role.is_failing_over() || self.saves.is_pending();
        // The memory of a replica's backlog has to be counted.
        let is_replica = self.primary_role.upstream().is_some_and(|link| link.target().primary.is_some());
        !(has_aof || has_stream || is_replica || is_busy || self.prover.is_some() || (self.has_ended)())
    }

    /// How long to wait while writes are arriving.
    fn poll_interval(&self) -> Duration {
        let is_urgent =
            self.merge.holds_events() || self.is_checkpoint_urgent() || self.queue.barrier.waits_for_fsync();
        if is_urgent && self.merge.held_bytes() > 0 { MERGE_POLL } else { BATCH_DELAY }
    }

    /// Passes the writes so far to the AOF, and acts on what its writer has done.
    fn flush_aof(&mut self) {
        let was_on = self.aof.is_on();
        self.publish_position();
        // Before new work is queued, so that the writer is seen to have been idle.
        self.aof.refresh(self.now.mono_us);
        self.aof.flush(self.merge.released_count());
        self.aof.refresh(self.now.mono_us);
        if was_on && !self.aof.is_on() {
            // No more writes will reach the AOF, so clients in WAITAOF would wait in vain.
            self.waiters.release_all();
        }
        if self.aof.wants_rewrite() {
            self.primary_role.set_wants_full_sync(true);
        }
        if self.aof.take_news() {
            self.publish_stats(&self.live.settings().clone());
        }
    }

    /// Takes queued events, handles those that are due, and returns how many it has taken.
    fn handle_events(&mut self) -> usize {
        let mut count = 0;
        while count < EVENTS_PER_TURN_MAX && self.take_event() {
            count += 1;
        }
        let ticket = self.merge.complete_ticket();
        // The batches up to that ticket may have completed just now, with chunks that are still in the queue.
        let sent_count = self.queue.barrier.sent_count();
        while self.merge.arrival_count() < sent_count && self.take_event() {
            count += 1;
        }
        self.release(ticket);
        count
    }

    fn take_event(&mut self) -> bool {
        self.queue.pop().map(|(core, event)| self.merge.push(core, event)).is_some()
    }

    /// Handles the events up to `ticket`.
    fn release(&mut self, ticket: u64) {
        let mut merge = std::mem::take(&mut self.merge);
        merge.release(ticket, |released| match released {
            Released::Commands(commands) => self.propagate(commands),
            Released::Event(core, event) => self.handle(core, event),
            Released::Spent(core, bytes) => self.queue.recycle(core, bytes),
        });
        self.merge = merge;
    }

    fn handle(&mut self, core: usize, event: ReplicationEvent) {
        match event {
            ReplicationEvent::Chunk(chunk) => {
                if chunk.is_broken {
                    self.aof.note_gap();
                    self.end_stream("a change cannot be expressed as commands, so a full sync is needed");
                }
                if !chunk.bytes.is_empty() {
                    self.propagate(chunk.commands());
                    self.queue.recycle(core, chunk.bytes);
                }
            }
            ReplicationEvent::Mark(JournalEvent::AckRequest(counts)) => {
                self.waiters.add(counts, self.stream.backlog.end(), self.aof.appended());
                if self.replicas.iter().any(|replica| replica.stage == Stage::Online) {
                    self.stream.backlog.push(GET_ACK);
                }
            }
            ReplicationEvent::Mark(JournalEvent::Failover(command)) => {
                self.failovers.start(command, &mut self.stream.backlog)
            }
            ReplicationEvent::Mark(JournalEvent::Promoted) => self.start_stream_after_promotion(),
            ReplicationEvent::Mark(JournalEvent::Demoted) => {
                self.check_delayed_flush(Some("is now a replica"));
                self.publish_position();
                (self.stream.term, self.stream.is_relayed) = (0, false);
                let (id, end) = (self.stream.id.clone(), self.stream.backlog.end());
                self.primary_role.set_final_position(Some((id, end)).filter(|(id, _)| !id.is_empty()));
                self.live.environment().notify();
                // The new primary may be one of these replicas. They get the last writes that their sockets take.
                self.serve_replicas();
                self.disconnect(|_| Some("this server is now a replica".to_owned()));
            }
            ReplicationEvent::Mark(JournalEvent::SsdSent { round, count, of }) => {
                self.ssd_sync.note_sent(round, count, of);
            }
            ReplicationEvent::FullSyncStarted(number) => self.start_full_sync(number),
            ReplicationEvent::NewReplica(stream, handshake) => {
                self.add_replica(self.live.environment().adopt(stream), handshake)
            }
            ReplicationEvent::AwaitReplica(target, reply) => {
                self.failovers.request_successor(target, reply, &self.replicas, &mut self.stream.backlog);
            }
            ReplicationEvent::FlushAof(reply) => self.aof.run(move |writer| {
                writer.flush();
                let _ = reply.send(writer.log().and_then(AofLog::files));
            }),
        }
    }

    fn propagate(&mut self, commands: Commands<'_>) {
        self.aof.append(commands);
        if !self.stream.id.is_empty() {
            if let Some(announcement) = self.prover.as_mut().and_then(Prover::announce_view) {
                self.stream.backlog.push(&announcement);
            }
            self.push_commands(commands);
        }
    }

    /// Starts a new stream. It will continue the old primary's offsets once the replica thread has reported them.
    fn start_stream_after_promotion(&mut self) {
        self.end_stream("this server was promoted and has a new replication ID");
        let pending_until_us = Some(self.now.mono_us + PREVIOUS_STREAM_TIMEOUT_US);
        self.stream = ReplicationStream { pending_until_us, ..self.new_stream() };
        self.last_needed_us = self.now.mono_us;
    }

    /// After a promotion, checks whether the replica thread has reported its final position or has run out of time.
    fn poll_previous_stream(&mut self) {
        let Some(until_us) = self.stream.pending_until_us else { return };
        let reported = self.primary_role.take_inherited_position();
        if reported.is_some() || self.now.mono_us >= until_us {
            self.set_previous_stream(reported.flatten());
        }
    }

    /// Makes the stream's offsets continue from `previous`, the final position in the old primary's stream, if it is
    /// known. Then answers the PSYNCs that were held while waiting for it.
    fn set_previous_stream(&mut self, previous: Option<StreamPosition>) {
        self.stream.pending_until_us = None;
        let end = previous.as_ref().map(|(_, end)| *end);
        let kept = self.primary_role.upstream().map(|link| link.tail().take_retired(end)).unwrap_or_default();
        if let Some(previous) = previous {
            self.stream.backlog.shift(previous.1);
            self.stream.backlog.prepend(previous.1, kept.into());
            self.stream.written += if self.stream.written > 0 { previous.1 } else { 0 };
            self.waiters.map_offsets(|offset| offset + previous.1);
            self.stream.previous = Some(previous);
        }
        for index in 0..self.replicas.len() {
            if self.replicas[index].stage == Stage::Waiting {
                self.choose_sync(index);
            }
        }
    }

    /// Discards the stream. Every replica that reads it is disconnected and needs a full sync.
    fn end_stream(&mut self, reason: &str) {
        if !self.stream.id.is_empty() {
            self.drop_stream();
            self.failovers.cancel_request();
            // Clients in WAIT now need only offset 0 of the next stream, because its snapshot includes their writes.
            self.waiters.map_offsets(|_| 0);
            self.disconnect(|replica| replica.needs_stream().then(|| reason.to_owned()));
        }
    }

    /// Reads acknowledgements and sends the stream. True if either made progress.
    fn serve_replicas(&mut self) -> bool {
        let (mut has_progressed, mut failed) = (false, Vec::new());
        for replica in self.replicas.iter_mut().filter(|replica| !matches!(replica.stage, Stage::Syncing(_))) {
            let received = replica.receive(self.now);
            let sent = if replica.stage == Stage::Online { replica.send(&mut self.stream.backlog) } else { Ok(0) };
            match (received, sent) {
                (Ok(has_acked), Ok(sent)) => {
                    self.primary_role.count_output(sent);
                    if replica.is_loading() {
                        replica.lag.note_loading(replica.last_input_us, self.now.mono_us);
                    } else if replica.stage == Stage::Online {
                        replica.lag.note_stream(
                            sent,
                            self.stream.backlog.end() - replica.sent_offset,
                            self.now.mono_us,
                        );
                    }
                    has_progressed |= has_acked || sent > 0;
                }
                (Err(error), _) | (_, Err(error)) => failed.push((replica.number, error)),
            }
        }
        if !failed.is_empty() {
            self.disconnect(|replica| failed.iter().find(|it| it.0 == replica.number).map(|it| it.1.to_string()));
        }
        self.waiters.update(&self.replicas, self.aof.synced());
        has_progressed
    }

    /// Disconnects every replica for which `reason` returns a message.
    fn disconnect(&mut self, mut reason: impl FnMut(&mut Replica) -> Option<String>) {
        self.replicas.retain_mut(|replica| {
            let Some(reason) = reason(replica) else { return true };
            tracing::warn!("replica {} disconnected: {reason}", replica.name());
            replica.shutdown();
            false
        });
        self.publish_waiting();
        if !self.aof.wants_rewrite() && self.replicas.iter().all(Replica::needs_stream) {
            self.primary_role.set_wants_full_sync(false);
        }
    }

    /// Enforces timeouts, follows the settings, and publishes stats.
    fn maintain(&mut self) {
        let (now_us, settings) = (self.now.mono_us, Arc::new(self.live.settings().clone()));
        self.last_maintenance_us = now_us;
        self.aof.maintain(Arc::clone(&settings), now_us);
        if !self.replicas.is_empty() {
            self.last_needed_us = now_us;
        } else if !self.stream.id.is_empty() && self.has_elapsed(self.last_needed_us, settings.repl_backlog_ttl) {
            tracing::info!("replication backlog freed: no replica has connected within repl-backlog-ttl");
            self.primary_role.set_journaling(self.aof.is_on());
            self.drop_stream();
        }
        self.send_heartbeats(settings.repl_ping_replica_period);
        let acl = self.live.acl();
        self.disconnect(|replica| replica.handshake.login.as_ref()?.revocation(&acl).map(str::to_owned));
        self.disconnect(|replica| {
            replica.has_timed_out(settings.repl_timeout, now_us).then(|| "timed out (repl-timeout)".to_owned())
        });
        self.flow.apply_settings(&settings);
        self.size_tail();
        self.queue.barrier.set_memory_limit(self.flow.memory_bytes());
        self.report_disk_failure();
        self.check_delayed_flush(None);
        self.publish_stats(&settings);
    }

    /// Warns if replicas or files could outlive a delayed flush, and again at a `change` of this server that lets them.
    fn check_delayed_flush(&mut self, change: Option<&str>) {
        let left_s = self.saves.stats().flush_due_ms.unwrap_or(0).saturating_sub(self.now.unix_ms).div_ceil(1000);
        let settings = self.live.settings();
        // An SSD tier stores the time of the flush.
        let has_files = (settings.appendonly || !settings.save.is_empty() || settings.backup_on_shutdown)
            && settings.l2_path.is_empty();
        let is_at_risk = left_s > 0 && (has_files || !self.replicas.is_empty());
        let was_at_risk = std::mem::replace(&mut self.is_flush_at_risk, is_at_risk);
        match change {
            Some(change) if is_at_risk => tracing::warn!(
                "this server {change}, so the flush_all that is due in {left_s} s is lost; repeat it on the primary"
            ),
            None if is_at_risk && !was_at_risk => {
                tracing::warn!("a flush_all is due in {left_s} s, but a restart or failover before then can cancel it")
            }
            Some(_) | None => {}
        }
    }

    /// Publishes stats as soon as other replicas are online, so that INFO and FAILOVER know every replica that WAIT has
    /// counted.
    fn publish_online_change(&mut self) {
        let online = self.replicas.iter().filter(|replica| replica.stage == Stage::Online).map(|it| it.number);
        if !online.clone().eq(self.online.iter().copied()) {
            self.online = online.collect();
            self.publish_stats(&self.live.settings().clone());
        }
    }

    /// The lowest offset that has not been sent to every replica.
    fn oldest_needed_offset(&self) -> u64 {
        let readers = self.replicas.iter().filter(|replica| replica.needs_stream());
        readers.map(|replica| replica.sent_offset).min().unwrap_or(self.stream.backlog.end())
    }

    fn has_elapsed(&self, since_us: u64, duration: Duration) -> bool {
        u128::from(self.now.mono_us.saturating_sub(since_us)) >= duration.as_micros()
    }

    /// Keeps replicas from timing out: a PING in the stream, and a newline for those that wait for a snapshot.
    fn send_heartbeats(&mut self, ping_period: Duration) {
        if self.has_elapsed(self.last_ping_us, ping_period) && !self.is_ending_stream() {
            self.last_ping_us = self.now.mono_us;
            if self.replicas.iter().any(Replica::needs_stream) {
                self.stream.backlog.push(&request(["PING"]));
            }
        }
        if self.now.mono_us - self.last_keep_alive_us >= KEEP_ALIVE_EVERY_US {
            self.last_keep_alive_us = self.now.mono_us;
            let waiting = self.replicas.iter_mut().filter(|replica| replica.stage == Stage::Waiting);
            // A later read or write reports a broken connection.
            waiting.for_each(|replica| _ = replica.send_line(b"\n"));
        }
    }

    fn publish_stats(&self, settings: &Settings) {
        let (backlog_max, lag_max) = (self.flow.backlog_bytes, settings.min_replicas_max_lag);
        let backlog = &self.stream.backlog;
        let good_replicas = self.replicas.iter().filter(|replica| {
            replica.stage == Stage::Online && (lag_max.is_zero() || !self.has_elapsed(replica.last_input_us, lag_max))
        });
        let has_stream = !self.stream.id.is_empty();
        let held_bytes = backlog.held_bytes() as u64;
        let lag_bytes = backlog.end() - self.oldest_needed_offset();
        let replica_buffer_bytes = lag_bytes.saturating_sub(backlog_max).min(held_bytes);
        let stats = PrimaryStats {
            backlog_bytes: held_bytes - replica_buffer_bytes,
            replica_buffer_bytes,
            id: self.stream.id.clone(),
            before: self.stream.previous.clone().map(|(id, end)| (id, end + 1)),
            offset: backlog.end(),
            replicas: self.replicas.iter().map(Replica::stats).collect(),
            backlog: if has_stream { (backlog.start() + 1, backlog.end() - backlog.start()) } else { (0, 0) },
            backlog_max: if has_stream { backlog_max } else { 0 },
            aof: self.aof.stats(),
            ..PrimaryStats::default()
        };
        let is_news = milestones(&stats) != milestones(&self.primary_role.stats());
        self.primary_role.set_stats(stats, good_replicas.count());
        if is_news {
            self.live.environment().notify();
        }
    }

    /// Waits for a wake from a core or an event on a replica's socket, for at most `timeout`.
    fn wait(&self, timeout: Duration) {
        let mut descriptors = vec![PollFd::new(&*self.queue.waker, PollFlags::IN)];
        descriptors.extend(self.replicas.iter().filter_map(Replica::poll_fd));
        let _ = self.live.environment().poll(&mut descriptors, timeout);
    }
}

/// The parts of the stats that other threads wait for.
fn milestones(PrimaryStats { id, replicas, aof, .. }: &PrimaryStats) -> impl PartialEq + use<> {
    let synced = replicas.iter().filter(|replica| replica.has_acknowledged).count();
    let rewrites = (aof.rewrites.count, aof.rewrites.consecutive_failures, aof.is_rewriting, aof.needs_rewrite);
    (id.clone(), replicas.len(), synced, aof.is_on, rewrites)
}
