//! The primary role: state shared between the cores and the thread that streams changes to replicas and the AOF.
//!
//! ```text
//! PSYNC   --connection--> replication source: starts full syncs, tracks each replica's offset
//! changes --journal-----> replication source
//! ```
//!
//! Invariants
//! - A journal chunk is handed over before any client can observe the changes in it.
//! - There is no journal while nothing consumes it.
//!
//! The server owns the sockets and buffers, and reports each replica's progress here.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::task::Waker;

use crate::acl::User;
use crate::persistence::{AofStats, StreamPosition};
use crate::replication::ReplicaRole;
use crate::replication::login::ReplicaLogin;

/// A client in the replication handshake.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PendingReplica {
    /// The listening port that it has announced.
    pub port: u16,
    /// The address that it has announced; if empty, its peer address is used.
    pub host: String,
    /// It announced `capa eof`, so it accepts a snapshot of unknown length.
    pub supports_eof_marker: bool,
    /// The replication ID and offset that it wants to resume from.
    pub position: Option<(String, u64)>,
    /// It sent SYNC instead of PSYNC, so it expects the snapshot without a replication ID.
    pub is_legacy_sync: bool,
    /// Set once it has asked for a sync.
    pub login: Option<Arc<ReplicaLogin>>,
    /// It wants the snapshot and no stream after it, as `redis-cli --rdb` does.
    pub is_rdb_only: bool,
    /// It announced itself as Pinion, so it understands Pinion's own commands.
    pub is_pinion: bool,
    /// It announced a capability that Redis has from 8.0 on.
    pub is_redis_8: bool,
    /// The major version from `REPLCONF version`, which Valkey sends; 0: none.
    pub valkey_major: u32,
    /// It has an SSD tier, so it gets this server's SSD items after a full sync.
    pub has_ssd_tier: bool,
    /// It wants those items after a partial resync too.
    pub lacks_ssd_items: bool,
    /// The node of this cluster that it is.
    pub node: Option<cluster::NodeId>,
    /// It is about to serve the shard, and asks this halted replica for the writes that it lacks.
    pub is_fetching: bool,
}

/// The status of a connected replica.
#[derive(Clone, Debug, Default)]
pub struct ReplicaStats {
    /// Its address.
    pub host: String,
    /// The listening port that it has announced.
    pub port: u16,
    /// `online`, or the current stage of its full sync.
    pub state: &'static str,
    /// The replication offset that it has acknowledged.
    pub offset: u64,
    /// False until its first acknowledgement.
    pub has_acknowledged: bool,
    /// The time of its last acknowledgement, in Unix milliseconds.
    pub heard_ms: u64,
}

/// The status of the replication stream, its replicas and the AOF.
#[derive(Clone, Debug, Default)]
pub struct PrimaryStats {
    /// The replication ID; empty until there is a stream.
    pub id: String,
    /// The previous replication ID, and the first offset that is not part of that history.
    pub before: Option<(String, u64)>,
    /// The replication offset.
    pub offset: u64,
    /// The connected replicas.
    pub replicas: Vec<ReplicaStats>,
    /// The first offset in the backlog, and its length in bytes.
    pub backlog: (u64, u64),
    /// The capacity of the backlog in bytes; 0 if there is no stream.
    pub backlog_max: u64,
    /// The status of the AOF.
    pub aof: AofStats,
    /// Full syncs that replicas needed.
    pub sync_full: u64,
    /// Partial resyncs that were accepted.
    pub sync_partial_ok: u64,
    /// Partial resyncs that were requested and refused.
    pub sync_partial_err: u64,
    /// Bytes sent to replicas, snapshots included.
    pub output_bytes: u64,
    /// Memory of the backlog, in bytes.
    pub backlog_bytes: u64,
    /// Memory of the stream that is kept beyond the backlog for lagging replicas, in bytes.
    pub replica_buffer_bytes: u64,
}

/// Counts the replicas and AOFs that have acknowledged all writes up to some point, for WAIT and WAITAOF.
#[derive(Clone, Debug, Default)]
pub struct AckCounts(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    replicas: AtomicUsize,
    /// Replicas that have fsynced the writes to their AOF.
    with_files: AtomicUsize,
    /// The writes are fsynced to the local AOF.
    is_on_disk: AtomicBool,
    /// The counts are final.
    has_ended: AtomicBool,
}

impl AckCounts {
    /// Number of replicas that have acknowledged.
    pub fn replicas(&self) -> usize {
        self.0.replicas.load(Ordering::Acquire)
    }

    /// The number of local AOFs (0 or 1) and of replica AOFs that are fsynced.
    pub fn files(&self) -> [usize; 2] {
        [usize::from(self.0.is_on_disk.load(Ordering::Acquire)), self.0.with_files.load(Ordering::Acquire)]
    }

    /// Sets how many replicas have acknowledged, and how many of them have fsynced.
    pub fn set_replicas(&self, count: usize, with_files: usize) {
        self.0.replicas.store(count, Ordering::Release);
        self.0.with_files.store(with_files, Ordering::Release);
    }

    /// Records that the local AOF is fsynced.
    pub fn set_on_disk(&self) {
        self.0.is_on_disk.store(true, Ordering::Release);
    }

    /// Marks the counts as final.
    pub fn end(&self) {
        self.0.has_ended.store(true, Ordering::Release);
    }

    /// True if the counts are final.
    pub fn has_ended(&self) -> bool {
        self.0.has_ended.load(Ordering::Acquire)
    }

    /// True while another handle to the counts exists.
    pub fn is_awaited(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }
}

/// An event that is ordered after all commands journaled so far.
#[derive(Clone, Debug)]
pub enum JournalEvent {
    /// A client waits for replicas to acknowledge everything before this point.
    AckRequest(AckCounts),
    /// This server became a primary: its stream continues that of its former primary.
    Promoted,
    /// This server became a replica.
    Demoted,
    /// Writes are paused, and a replica is to take over.
    Failover(Failover),
    /// Some shards have journaled all their SSD items for replicas.
    SsdSent {
        /// What `PrimaryRole::request_ssd_sync` has returned.
        round: u64,
        /// The number of those shards.
        count: usize,
        /// The number of all shards.
        of: usize,
    },
}

/// The options of FAILOVER.
#[derive(Clone, Debug)]
pub struct Failover {
    /// The replica to promote; `None`: the first one that catches up.
    pub target: Option<(String, u16)>,
    /// The timeout, in monotonic microseconds; `None`: no timeout.
    pub until_us: Option<u64>,
    /// At the timeout, fail over anyway instead of aborting.
    pub is_forced: bool,
}

/// A stream position that one thread hands to another on a role change.
#[derive(Debug, Default)]
enum Handoff {
    /// No handoff is in progress.
    #[default]
    Unset,
    /// The sender has not provided the position yet.
    Pending,
    /// The position; `None` if the stream cannot be continued.
    Set(Option<StreamPosition>),
}

impl Handoff {
    /// Takes the position; `None` while it is pending.
    fn take(&mut self) -> Option<Option<StreamPosition>> {
        match std::mem::take(self) {
            Handoff::Set(position) => Some(position),
            Handoff::Unset => Some(None),
            Handoff::Pending => {
                *self = Handoff::Pending;
                None
            }
        }
    }
}

#[derive(Debug, Default)]
struct Shared {
    /// The position in the former primary's stream when this server was promoted.
    inherited_position: Mutex<Handoff>,
    /// The position in this server's own stream when it became a replica.
    final_position: Mutex<Handoff>,
    /// A failover is in progress, and writes are paused.
    is_failing_over: AtomicBool,
    stats: Mutex<PrimaryStats>,
    /// The runtime supports replicas.
    is_enabled: AtomicBool,
    /// A replica is waiting for a full sync.
    wants_full_sync: AtomicBool,
    /// The journal has a consumer, or a disconnected replica may still resume.
    is_journaling: AtomicBool,
    /// Replicas that count towards `min-replicas-to-write`.
    good_replicas: AtomicUsize,
    /// Writes to the AOF are failing.
    has_aof_failed: AtomicBool,
    /// An AOF rewrite was requested.
    wants_rewrite: AtomicBool,
    held_bytes: AtomicUsize,
    /// The bound of the replication account; 0 until a core has set it.
    stream_bytes_max: AtomicU64,
    /// Writes wait for a replica.
    is_stream_full: AtomicBool,
    sync_full: AtomicU64,
    sync_partial_ok: AtomicU64,
    sync_partial_err: AtomicU64,
    output_bytes: AtomicU64,
    upstream: OnceLock<ReplicaRole>,
    has_stock_replica: AtomicBool,
    /// How often replicas have needed the items on the SSD.
    ssd_sync_round: AtomicU64,
    logins: Mutex<Vec<Weak<ReplicaLogin>>>,
    ssd_keys: AtomicU64,
    /// Much of the stream has not reached some replica, or the AOF.
    is_stream_behind: AtomicBool,
    /// A replica waits for a snapshot.
    has_waiting_replica: AtomicBool,
    /// The number of the last snapshot that was taken for the AOF alone, with the items on the SSD.
    ssd_snapshot: AtomicU64,
    watcher: OnceLock<Waker>,
}

/// A handle to the primary role's state, shared by all cores. It is read by server commands and with each sweep.
#[derive(Clone, Debug, Default)]
pub struct PrimaryRole(Arc<Shared>);

impl PrimaryRole {
    /// Has `watcher` woken when something changes that the cores have to act on.
    pub fn watch(&self, watcher: Waker) {
        self.0.watcher.get_or_init(|| watcher);
    }

    fn set_watched(&self, flag: &AtomicBool, value: bool) {
        if flag.swap(value, Ordering::AcqRel) != value {
            self.0.watcher.get().into_iter().for_each(Waker::wake_by_ref);
        }
    }

    fn lock(&self) -> MutexGuard<'_, PrimaryStats> {
        self.0.stats.lock().expect("the lock is not poisoned")
    }

    /// The current status.
    pub fn stats(&self) -> PrimaryStats {
        let [sync_full, sync_partial_ok, sync_partial_err, output_bytes] =
            self.counters().map(|counter| counter.load(Ordering::Relaxed));
        PrimaryStats { sync_full, sync_partial_ok, sync_partial_err, output_bytes, ..self.lock().clone() }
    }

    fn counters(&self) -> [&AtomicU64; 4] {
        [&self.0.sync_full, &self.0.sync_partial_ok, &self.0.sync_partial_err, &self.0.output_bytes]
    }

    /// Resets the counters, for CONFIG RESETSTAT.
    pub fn reset_stats(&self) {
        self.counters().iter().for_each(|counter| counter.store(0, Ordering::Relaxed));
    }

    /// Counts a full sync. `wanted_partial`: the replica had asked for a partial resync.
    pub fn count_full_sync(&self, wanted_partial: bool) {
        self.0.sync_full.fetch_add(1, Ordering::Relaxed);
        self.0.sync_partial_err.fetch_add(wanted_partial.into(), Ordering::Relaxed);
    }

    /// Counts an accepted partial resync.
    pub fn count_partial_sync(&self) {
        self.0.sync_partial_ok.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts bytes sent to a replica.
    pub fn count_output(&self, bytes: u64) {
        self.0.output_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// True once a replica that is not Pinion, such as Redis or Valkey, has connected to read the stream.
    pub fn has_stock_replica(&self) -> bool {
        self.0.has_stock_replica.load(Ordering::Acquire)
    }

    /// Registers this server's link to its own primary. The AOF writer uses it to track up to which offset of that
    /// primary's stream the file is synced.
    pub fn set_upstream(&self, replica_role: ReplicaRole) {
        let _ = self.0.upstream.set(replica_role);
    }

    /// The link to this server's own primary; `None` if the runtime cannot have one.
    pub fn upstream(&self) -> Option<&ReplicaRole> {
        self.0.upstream.get()
    }

    /// Publishes the current status. `good_replicas` counts the replicas that have acknowledged recently.
    pub fn set_stats(&self, stats: PrimaryStats, good_replicas: usize) {
        self.0.has_aof_failed.store(stats.aof.failure.is_some(), Ordering::Release);
        *self.lock() = stats;
        self.0.good_replicas.store(good_replicas, Ordering::Release);
    }

    /// Publishes the memory of the stream, and whether writes have to wait for a replica.
    pub fn set_stream_usage(&self, held_bytes: usize, is_full: bool) {
        // Most calls change nothing, and a store would take the cache line away from the cores.
        if (self.held_bytes(), self.is_stream_full()) != (held_bytes, is_full) {
            self.0.held_bytes.store(held_bytes, Ordering::Relaxed);
            self.0.is_stream_full.store(is_full, Ordering::Relaxed);
        }
    }

    /// See `set_stream_usage`.
    pub fn is_stream_full(&self) -> bool {
        self.0.is_stream_full.load(Ordering::Relaxed)
    }

    /// Sets how much memory the stream may take.
    pub(crate) fn set_stream_bytes_max(&self, bytes: u64) {
        if self.0.stream_bytes_max.load(Ordering::Relaxed) != bytes {
            self.0.stream_bytes_max.store(bytes, Ordering::Relaxed);
        }
    }

    /// How much memory the stream may take, in bytes.
    pub fn stream_bytes_max(&self) -> u64 {
        Some(self.0.stream_bytes_max.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
    }

    /// Declares that the runtime supports replicas.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Release);
    }

    /// Sets whether a replica is waiting for a full sync.
    pub fn set_wants_full_sync(&self, wants_full_sync: bool) {
        self.set_watched(&self.0.wants_full_sync, wants_full_sync);
    }

    /// True if a full sync should start.
    pub fn wants_full_sync(&self) -> bool {
        self.0.wants_full_sync.load(Ordering::Acquire)
    }

    /// Sets whether a replica waits for the next snapshot. Call it before `set_wants_full_sync`.
    pub fn set_waiting_replica(&self, has_one: bool) {
        self.0.has_waiting_replica.store(has_one, Ordering::Release);
    }

    /// Decides whether snapshot `number` includes the items on the SSD. The AOF needs them there, and replicas get them
    /// later, so with an SSD tier the two never share a snapshot. Replicas go first.
    pub(crate) fn choose_ssd_snapshot(&self, number: u64) -> bool {
        let is_for_aof = !self.0.has_waiting_replica.load(Ordering::Acquire);
        self.0.ssd_snapshot.store(if is_for_aof { number } else { 0 }, Ordering::Release);
        is_for_aof
    }

    /// True if the latest snapshot has this number and includes the items on the SSD.
    pub fn is_ssd_snapshot(&self, number: u64) -> bool {
        self.0.ssd_snapshot.load(Ordering::Acquire) == number
    }

    /// Makes the cores add all items on the SSD to the stream, from the first. Returns the number of this round.
    pub fn request_ssd_sync(&self) -> u64 {
        self.0.ssd_sync_round.fetch_add(1, Ordering::AcqRel) + 1
    }

    /// The number of calls of `request_ssd_sync`.
    pub(crate) fn ssd_sync_round(&self) -> u64 {
        self.0.ssd_sync_round.load(Ordering::Acquire)
    }

    /// Records the login of a new replica, for as long as the result is kept.
    pub(crate) fn log_in(&self, user: Arc<User>) -> Arc<ReplicaLogin> {
        let login = Arc::new(ReplicaLogin::new(user));
        let mut logins = self.0.logins.lock().unwrap_or_else(PoisonError::into_inner);
        logins.retain(|it| it.strong_count() > 0);
        logins.push(Arc::downgrade(&login));
        login
    }

    /// Has the replicas of a user, or all, disconnected. Returns their number.
    pub fn kill_replicas(&self, user: Option<&[u8]>) -> usize {
        let logins = self.0.logins.lock().unwrap_or_else(PoisonError::into_inner);
        logins.iter().filter_map(Weak::upgrade).filter(|login| login.kill(user)).count()
    }

    /// The keys that were only on the SSD at the cores' last samples.
    pub fn ssd_keys(&self) -> u64 {
        self.0.ssd_keys.load(Ordering::Relaxed)
    }

    /// Replaces one core's part of that number.
    pub(crate) fn update_ssd_keys(&self, before: u64, now: u64) {
        self.0.ssd_keys.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
    }

    /// Sets whether items from the SSD have to wait for a replica or for the AOF.
    pub fn set_stream_behind(&self, is_behind: bool) {
        // Most calls change nothing, and a store would take the cache line away from the cores.
        if self.is_stream_behind() != is_behind {
            self.0.is_stream_behind.store(is_behind, Ordering::Relaxed);
        }
    }

    /// See `set_stream_behind`.
    pub fn is_stream_behind(&self) -> bool {
        self.0.is_stream_behind.load(Ordering::Relaxed)
    }

    /// Requests an AOF rewrite.
    pub fn request_rewrite(&self) {
        self.0.wants_rewrite.store(true, Ordering::Release);
    }

    /// True once after each `request_rewrite`.
    pub fn take_rewrite(&self) -> bool {
        self.0.wants_rewrite.swap(false, Ordering::AcqRel)
    }

    /// Sets whether the cores should keep a journal.
    pub fn set_journaling(&self, is_journaling: bool) {
        self.set_watched(&self.0.is_journaling, is_journaling);
    }

    /// True while the cores should keep a journal.
    pub fn is_journaling(&self) -> bool {
        self.0.is_journaling.load(Ordering::Acquire)
    }

    /// Announces that `set_inherited_position` will be called soon.
    pub(crate) fn expect_inherited_position(&self) {
        *self.0.inherited_position.lock().expect("the lock is not poisoned") = Handoff::Pending;
    }

    /// Provides the position in the former primary's stream at the promotion; `None` if it is unknown.
    pub fn set_inherited_position(&self, position: Option<StreamPosition>) {
        *self.0.inherited_position.lock().expect("the lock is not poisoned") = Handoff::Set(position);
    }

    /// Takes the inherited position; `None` while it is pending.
    pub fn take_inherited_position(&self) -> Option<Option<StreamPosition>> {
        self.0.inherited_position.lock().expect("the lock is not poisoned").take()
    }

    /// Announces that `set_final_position` will be called soon.
    pub(crate) fn expect_final_position(&self) {
        *self.0.final_position.lock().expect("the lock is not poisoned") = Handoff::Pending;
    }

    /// Provides the position in this server's own stream at which it became a replica.
    pub fn set_final_position(&self, position: Option<StreamPosition>) {
        *self.0.final_position.lock().expect("the lock is not poisoned") = Handoff::Set(position);
    }

    /// Takes the final position; `None` while it is pending.
    pub fn take_final_position(&self) -> Option<Option<StreamPosition>> {
        self.0.final_position.lock().expect("the lock is not poisoned").take()
    }

    /// Sets whether a failover is in progress.
    pub fn set_failing_over(&self, is_failing_over: bool) {
        self.set_watched(&self.0.is_failing_over, is_failing_over);
    }

    /// True while a failover is in progress.
    pub fn is_failing_over(&self) -> bool {
        self.0.is_failing_over.load(Ordering::Acquire)
    }

    /// Memory used by the replication stream, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.0.held_bytes.load(Ordering::Relaxed)
    }

    /// True if the runtime supports replicas.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_enabled.load(Ordering::Acquire)
    }

    /// Records what kind of server a new replica is.
    pub(crate) fn add_replica(&self, replica: &PendingReplica) {
        if !replica.is_pinion && !replica.is_rdb_only {
            self.set_watched(&self.0.has_stock_replica, true);
        }
    }

    /// True while writes to the AOF are failing.
    pub fn has_aof_failed(&self) -> bool {
        self.0.has_aof_failed.load(Ordering::Acquire)
    }

    /// Number of replicas that count towards `min-replicas-to-write`.
    pub(crate) fn good_replicas(&self) -> usize {
        self.0.good_replicas.load(Ordering::Acquire)
    }
}
