//! Cluster state that is shared by all cores and background threads of a node.
//!
//! Invariant: the `ClusterState` changes only while one core holds all shards and no request is in flight.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::fmt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cluster::{Health, Healths, MigrationStatus, Node, NodeId, NodeProblem, ShardCopy, View, Vote};
use keyspace::FrozenValue;

use crate::cluster::{IncomingSlots, ReplicaProof};
use crate::replication::Primary;

/// Number of recent durations that quantiles are computed from.
const DURATIONS_MAX: usize = 1024;
/// Maximum number of entries in `Shared::released`. An entry is needed only until the Raft leader reports that no node
/// serves slots under an older epoch.
const RELEASED_MAX: usize = 1024;

/// Persists the cluster view.
pub trait ViewStore: Send + Sync {
    /// Saves the view for the next start, and logs any failure. `is_urgent`: this node has gained slots or begun to
    /// import some, so a start with the previous view would delete their keys. False if that is so, and the save has
    /// failed. A failed save is retried.
    fn save(&self, cluster_state: Arc<ClusterState>, is_urgent: bool) -> bool;

    /// Waits until the last save has completed. False if that has failed.
    fn finish(&self) -> bool;
}

/// A view, this node's id in it, and the slot migrations in progress.
#[derive(Clone, Debug)]
pub struct ClusterState {
    /// All nodes and their slots.
    pub view: Arc<View>,
    /// The id of this node.
    pub own: NodeId,
    /// Slots whose requests are held until another node takes them over, in ascending order.
    pub(crate) held: Vec<u16>,
    pub(crate) expected: Vec<IncomingSlots>,
}

impl ClusterState {
    /// The state of node `own`, with no migration in progress.
    pub fn new(view: View, own: NodeId) -> ClusterState {
        ClusterState { view: Arc::new(view), own, held: Vec::new(), expected: Vec::new() }
    }

    /// This node.
    pub fn myself(&self) -> &Node {
        self.view.node(self.own).expect("the view contains this node")
    }

    /// The address of the primary that this node replicates.
    pub fn primary(&self) -> Option<Primary> {
        self.address_of(self.myself().primary?)
    }

    pub(crate) fn address_of(&self, id: NodeId) -> Option<Primary> {
        self.view.node(id).map(|node| Primary { host: node.host().to_owned(), port: node.port })
    }

    /// True if this node owns `slot`.
    pub fn owns(&self, slot: u16) -> bool {
        self.view.owner(slot).is_some_and(|owner| owner.id == self.own)
    }

    /// The slots that this node owns.
    pub fn slots(&self) -> impl Iterator<Item = u16> {
        self.myself().slots.iter().cloned().flatten()
    }

    /// True if `slot` belongs to another shard than this node's. Any keys in it are on their way here, or left over.
    pub fn is_of_other_shard(&self, slot: u16) -> bool {
        self.view.owner(slot).is_some_and(|owner| owner.id != self.own && Some(owner.id) != self.myself().primary)
    }

    /// True if another node owns `slot`.
    pub(crate) fn is_foreign(&self, slot: u16) -> bool {
        self.view.owner(slot).is_some_and(|owner| owner.id != self.own)
    }

    /// The import that includes `slot`.
    pub(crate) fn expected(&self, slot: u16) -> Option<&IncomingSlots> {
        self.expected.iter().find(|expected| expected.slots.binary_search(&slot).is_ok())
    }
}

/// The most recent durations of an operation.
#[derive(Clone, Debug, Default)]
pub struct RecentDurations {
    /// Number of durations recorded since startup.
    pub count: u64,
    last: VecDeque<Duration>,
}

impl RecentDurations {
    /// Records a duration.
    pub fn add(&mut self, time: Duration) {
        self.count += 1;
        self.last.truncate(DURATIONS_MAX - 1);
        self.last.push_front(time);
    }

    /// The median and the 99th percentile, in microseconds; 0 if there are no durations.
    pub fn quantiles_us(&self) -> [u64; 2] {
        let mut sorted = Vec::from(self.last.clone());
        sorted.sort_unstable();
        [50, 99].map(|percent| sorted.get(sorted.len() * percent / 100).map_or(0, |time| time.as_micros() as u64))
    }
}

/// Cluster statistics for monitoring. No request depends on them.
#[derive(Clone, Debug, Default)]
pub struct ClusterStats {
    /// The Raft leader.
    pub leader: Option<NodeId>,
    /// Number of Raft voters.
    pub voter_count: usize,
    /// The last index of this node's Raft log.
    pub log_index: u64,
    /// Commit latency of the changes that this node proposed.
    pub commits: RecentDurations,
    /// How long clients were paused when this node handed slots over.
    pub pauses: RecentDurations,
    /// No change of the voters is due or in progress.
    pub are_voters_settled: bool,
    /// Whether this node votes.
    pub vote: Vote,
    /// This node is ready for clients: a primary with a lease, or a replica that is in sync.
    pub is_ready: bool,
    /// A thread or the disk has made no progress for `cluster-stall-timeout`.
    pub is_stuck: bool,
    /// Since this node started, the cluster has had its wanted layout and voters, with every live node heard from.
    pub has_settled: bool,
    /// This node is shutting down, and is handing over its slots and leadership.
    pub is_handing_over: bool,
    /// This node is shutting down, and leaves the cluster first.
    pub is_leaving: bool,
    /// CLUSTER RESET has been accepted, and the cores still have the view of the old cluster.
    pub is_resetting: bool,
    /// The health of this node, once it was measured.
    pub health: Option<Health>,
    /// The most important of this node's own problems.
    pub problem: Option<NodeProblem>,
    /// The advisor's curve, once it has one.
    pub curve: Option<cluster::HitCurve>,
    /// This node's last second.
    pub traffic: Option<cluster::Traffic>,
    /// The URL of its dashboard, or empty.
    pub dashboard: String,
    /// The health of all nodes.
    pub healths: Healths,
    /// Number of slots that this node still has to migrate.
    pub slots_to_move: u64,
    /// This node's outgoing migrations: those in progress, then the latest that have ended.
    pub migrations: Vec<MigrationStatus>,
    /// An operator has cancelled them, and the migration task has yet to notice.
    pub must_cancel_migrations: bool,
    /// The planned failovers that wait for the migration task. They interrupt its current batch.
    pub requested_failovers: u32,
    /// How often migrations were cancelled.
    pub cancel_count: u64,
    /// The host and port of a node that has this one among its seeds, and whose cluster has slots.
    pub inviter: Option<(String, u16)>,
    /// While this node is alone, the number of its keys in slots that it does not own. `None` until it has loaded its
    /// files and applied a view.
    pub unowned_keys: Option<u64>,
    /// The replica for whose data this node's shard waits.
    pub awaited: Option<NodeId>,
    /// The directory in which this process has last set data aside.
    pub set_aside: Option<PathBuf>,
}

/// Why a node takes no part in Raft.
#[derive(Clone, Debug)]
pub struct RaftFault {
    /// Its log cannot be read or written, and the node continues once it can. Otherwise it needs an operator.
    pub is_of_disk: bool,
    /// The error and its remedy.
    pub text: String,
}

impl ClusterStats {
    /// Whether this node can form a cluster with others and keep its keys; `None` until that is known. The error names
    /// the remedies.
    pub fn may_join(&self) -> Option<Result<(), String>> {
        self.unowned_keys.map(|count| match count {
            0 => Ok(()),
            _ => Err(format!(
                "a node has {count} keys in slots that it does not own, and would lose them in a cluster with other \
                 nodes; to keep them, give it those slots (CLUSTER ADDSLOTSRANGE 0 16383 for all), let empty nodes \
                 join it, and run PINION REBALANCE; to discard them, run FLUSHALL on it"
            )),
        })
    }
}

struct Shared {
    view_store: Box<dyn ViewStore>,
    cluster_state: Mutex<Arc<ClusterState>>,
    revision: AtomicU64,
    /// The end of this node's lease, in monotonic microseconds.
    leased_until_us: AtomicU64,
    was_leased: AtomicBool,
    /// Until when an election is known to be in progress.
    electing_until_us: AtomicU64,
    /// No other node still serves slots under an epoch older than this.
    settled: AtomicU64,
    /// Epochs newer than `settled` in which slots moved to this node, and whose previous owner has confirmed that it
    /// has stopped serving those slots.
    released: Mutex<BTreeSet<u64>>,
    /// A new view has been sent to the first core.
    is_view_pending: AtomicBool,
    stats: Mutex<ClusterStats>,
    migrating: Mutex<BTreeSet<u16>>,
    departing: Mutex<BTreeSet<u16>>,
    disconnected_imports: Mutex<BTreeSet<u64>>,
    frozen: Mutex<HashMap<Box<[u8]>, FrozenValue>>,
    has_copy: AtomicBool,
    fault: Mutex<Option<RaftFault>>,
    copy: Mutex<ShardCopy>,
    proof: ReplicaProof,
}

/// A handle to the cluster state, shared by all cores. A core reads the lease once per tick, and the view only when it
/// has changed.
#[derive(Clone)]
pub struct Clustering(Arc<Shared>);

impl fmt::Debug for Clustering {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Clustering").field(&self.cluster_state()).finish()
    }
}

impl Clustering {
    /// Starts from the state that `view_store` has saved.
    pub fn new(view_store: Box<dyn ViewStore>, cluster_state: ClusterState) -> Clustering {
        let [revision, leased_until_us, settled] = [1, 0, 0].map(AtomicU64::new);
        Clustering(Arc::new(Shared {
            view_store,
            cluster_state: Mutex::new(Arc::new(cluster_state)),
            revision,
            leased_until_us,
            was_leased: AtomicBool::new(false),
            settled,
            electing_until_us: AtomicU64::new(0),
            released: Mutex::default(),
            is_view_pending: AtomicBool::new(false),
            stats: Mutex::default(),
            migrating: Mutex::default(),
            departing: Mutex::default(),
            disconnected_imports: Mutex::default(),
            frozen: Mutex::default(),
            has_copy: AtomicBool::new(true),
            fault: Mutex::default(),
            copy: Mutex::default(),
            proof: ReplicaProof::default(),
        }))
    }

    /// Why this node takes no part in Raft, if it does not.
    pub fn fault(&self) -> Option<RaftFault> {
        self.0.fault.lock().expect("the lock is not poisoned").clone()
    }

    /// Sets that.
    pub fn set_fault(&self, fault: Option<RaftFault>) {
        *self.0.fault.lock().expect("the lock is not poisoned") = fault;
    }

    /// The store that persists the view.
    pub fn view_store(&self) -> &dyn ViewStore {
        &*self.0.view_store
    }

    /// Signals that a new view has been sent to the first core.
    pub fn announce(&self) {
        self.0.is_view_pending.store(true, Ordering::Release);
    }

    /// True once after each `announce`.
    #[inline]
    pub(crate) fn take_announcement(&self) -> bool {
        self.0.is_view_pending.load(Ordering::Relaxed) && self.0.is_view_pending.swap(false, Ordering::AcqRel)
    }

    /// Locks the statistics. Hold the guard only briefly.
    pub fn stats(&self) -> MutexGuard<'_, ClusterStats> {
        lock(&self.0.stats)
    }

    /// Locks the set of slots that an operator has asked to migrate key by key, as in Redis. Pinion migrates each of
    /// them as a whole instead.
    pub fn migrating(&self) -> MutexGuard<'_, BTreeSet<u16>> {
        lock(&self.0.migrating)
    }

    /// Locks the set of this node's slots that CLUSTER SETSLOT has assigned to other nodes.
    pub fn departing(&self) -> MutexGuard<'_, BTreeSet<u16>> {
        lock(&self.0.departing)
    }

    /// The IDs of the migrations to this node whose connections have closed.
    pub(super) fn disconnected_imports(&self) -> MutexGuard<'_, BTreeSet<u64>> {
        lock(&self.0.disconnected_imports)
    }

    /// Locks the large values, by key, that the cores have exported and the migration task has yet to take.
    pub fn frozen(&self) -> MutexGuard<'_, HashMap<Box<[u8]>, FrozenValue>> {
        lock(&self.0.frozen)
    }

    /// True if this node has its shard's data, however stale. False for a replica before its first full sync.
    #[inline]
    pub fn has_copy(&self) -> bool {
        self.0.has_copy.load(Ordering::Acquire)
    }

    /// Sets the result of `has_copy`.
    pub fn set_has_copy(&self, has_copy: bool) {
        self.0.has_copy.store(has_copy, Ordering::Release);
    }

    /// Locks the position of this node's data. Take no other lock while holding the guard.
    pub fn copy(&self) -> MutexGuard<'_, ShardCopy> {
        lock(&self.0.copy)
    }

    /// How current this node is as a replica.
    pub fn proof(&self) -> &ReplicaProof {
        &self.0.proof
    }

    /// The epoch of the view, if this node is a primary and no other has acknowledged a write to its slots since it got
    /// them.
    pub fn exclusive_epoch(&self, now_us: u64) -> Option<u64> {
        // Before the view is read, which is then at least as new as the lease.
        let is_leased = self.leased_until_us() > now_us;
        let state = self.cluster_state();
        let is_serving = is_leased && state.myself().primary.is_none() && state.held.is_empty();
        let mut epochs = Vec::from_iter(state.slots().map(|slot| state.view.owned_since(slot)));
        epochs.dedup();
        (is_serving && epochs.into_iter().all(|epoch| self.is_settled(epoch))).then(|| state.view.epoch())
    }

    /// Extends the lease to `until_us`, and records that no other node serves slots under an epoch older than
    /// `settled`.
    pub fn extend_lease(&self, until_us: u64, settled: u64) {
        self.0.settled.fetch_max(settled, Ordering::AcqRel);
        self.0.was_leased.store(true, Ordering::Release);
        self.0.leased_until_us.fetch_max(until_us, Ordering::AcqRel);
    }

    /// True if this process has had a lease, even one that was revoked.
    pub(crate) fn was_leased(&self) -> bool {
        self.0.was_leased.load(Ordering::Acquire)
    }

    /// Records that an election is in progress, and is likely to bring a new lease.
    pub fn expect_lease(&self, until_us: u64) {
        self.0.electing_until_us.store(until_us, Ordering::Release);
    }

    /// How long after the end of a lease requests wait for the next, in microseconds.
    pub(crate) fn lease_wait_us(&self, wait_ms: u32, now_us: u64) -> u64 {
        /// Slow disks lengthen elections.
        const ELECTION_FACTOR: u64 = 5;
        let is_electing = now_us < self.0.electing_until_us.load(Ordering::Acquire);
        u64::from(wait_ms) * 1000 * if is_electing { ELECTION_FACTOR } else { 1 }
    }

    /// Revokes the lease.
    pub fn revoke(&self) {
        self.0.leased_until_us.store(0, Ordering::Release);
    }

    /// The end of the lease, in monotonic microseconds.
    #[inline]
    pub fn leased_until_us(&self) -> u64 {
        self.0.leased_until_us.load(Ordering::Acquire)
    }

    /// Records that the previous owner has stopped serving the slots that move here in `epoch`.
    pub fn release(&self, epoch: u64) {
        let mut released = lock(&self.0.released);
        released.insert(epoch);
        if released.len() > RELEASED_MAX {
            released.pop_first();
        }
    }

    /// True if no other node serves the slots that moved here in `epoch`.
    pub(crate) fn is_settled(&self, epoch: u64) -> bool {
        self.0.settled.load(Ordering::Acquire) >= epoch || lock(&self.0.released).contains(&epoch)
    }

    /// The current state.
    pub fn cluster_state(&self) -> Arc<ClusterState> {
        Arc::clone(&lock(&self.0.cluster_state))
    }

    /// Incremented with every change of the state.
    pub fn revision(&self) -> u64 {
        self.0.revision.load(Ordering::Acquire)
    }

    pub(crate) fn replace(&self, cluster_state: ClusterState) {
        *lock(&self.0.cluster_state) = Arc::new(cluster_state);
        self.0.revision.fetch_add(1, Ordering::Release);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}
