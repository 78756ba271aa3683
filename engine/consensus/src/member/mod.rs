//! This node's membership in the cluster: its Raft instance, services and background tasks.
//!
//! Invariants
//! - A node that has been in a cluster never starts a new one with its slots, except on an operator's command.
//! - Only one Raft instance writes to the file at a time, so a new log never gets the state of the old one.
//! - After a restart a node does not vote for one election lease. Leaders of older versions rely on that.

#![allow(clippy::disallowed_methods, reason = "leases and timeouts use the host's clock")]

mod address;
mod disk;
mod elections;
mod health;
mod joining;
mod leading;
mod listening;
mod proposing;
mod recovery;
mod reporting;
mod rotation;
mod users;

use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use cluster::{
    Change, Deadline, Grant, Health, Healths, Node, NodeId, Parameters, Report, SharedUser, Supervisor, Timing,
    UserTable, View,
};
use environment::Environment;
use futures_util::future::BoxFuture;
use openraft::Raft;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tonic::Status;

use crate::acks::Acks;
use crate::channels::{Channels, Secret};
use crate::error::Error;
use crate::links::Links;
use crate::raft::{self, Applied, Types};
use crate::route::Route;
use crate::store::{Machine, Store};
use crate::tls::Tls;
use crate::warnings::RateLimitedLog;
use crate::{codec, wire};

/// How long a proposal is retried while there is no leader.
const CHANGE_TIMEOUT: Deadline = Deadline::new(10_000, 300);
/// Delay between retries.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The interface through which consensus queries and controls this node's cache.
pub trait Host: Send + Sync + 'static {
    /// The time on a clock that never goes back, keeps running while the host is suspended, and does not restart with
    /// the process.
    fn now(&self) -> Duration;

    /// This node's address, host name and zone, which can change at any time.
    fn describe(&self) -> Node;

    /// True if `protected-mode` is on.
    fn is_protected_mode(&self) -> bool;

    /// True if the cache refuses writes because it cannot write its files.
    fn has_disk_error(&self) -> bool;

    /// The cache's current epoch and replication state.
    fn report(&self) -> Report;

    /// Lets the cache serve its slots until `until`, on the clock of [`Host::now`]. Every other node that is serving
    /// has applied a view whose epoch is at least `settled`.
    fn allow(&self, until: Duration, settled: u64);

    /// Reports that this node has no lease, but reaches enough voters to elect a leader. That holds until `until`.
    fn expect_lease(&self, until: Duration);

    /// Ends the lease at once.
    fn revoke(&self);

    /// Halts, resumes or redirects replication, as the leader's answer says.
    fn follow(&self, grant: &Grant);

    /// The timing of elections, and of leases while this node leads. It can change at any time.
    fn timing(&self) -> Timing;

    /// Applies a new view.
    fn apply_view(&self, view: Arc<View>);

    /// Applies a version of the cluster's users.
    fn apply_users(&self, table: Arc<UserTable>);

    /// True once every core has applied the last version that it was given.
    fn has_applied_users(&self) -> bool;

    /// The user and password with which this node joins a cluster. Either may be empty.
    fn login(&self) -> (String, String);

    /// True if a node without the cluster's secret may join with this user and password. Either may be empty.
    fn admits(&self, user: &[u8], password: &[u8]) -> bool;

    /// Reports a failed login on the cluster port. `user` is `None` if the peer's certificate was refused.
    fn note_failed_login(&self, from: std::net::IpAddr, user: Option<&[u8]>);

    /// Whether this node, while it is alone, can join or admit another and keep its keys. `None` until it has loaded
    /// them.
    fn may_join(&self) -> Option<Result<(), String>>;

    /// A random secret for a cluster.
    fn new_secret(&self) -> String;

    /// Reports why this node takes no part in the cluster, or with `None` that it does again.
    fn note_fault(&self, error: Option<&Error>);

    /// Reports the state of Raft.
    fn note_raft(&self, status: RaftStatus);

    /// Reports how long a proposal of this node took to be committed or rejected.
    fn note_commit(&self, took: Duration);

    /// This node's health; `None` until first measured.
    fn health(&self) -> Option<Health>;

    /// Reports the health of all nodes.
    fn note_healths(&self, healths: Healths);
}

/// The state of Raft, as one node sees it.
#[derive(Clone, Copy, Debug, Default)]
pub struct RaftStatus {
    /// The leader.
    pub leader: Option<NodeId>,
    /// The number of voters.
    pub voter_count: usize,
    /// No change of the voters is due or in progress.
    pub are_voters_settled: bool,
    /// Whether this node votes.
    pub vote: cluster::Vote,
    /// The last index of this node's log.
    pub log_index: u64,
}

/// The configuration of a member.
pub struct Plan {
    /// The environment of its node.
    pub environment: Environment,
    /// Its Raft log.
    pub store: Store,
    /// The path of the log, for messages.
    pub path: PathBuf,
    /// This node.
    pub own: NodeId,
    /// The last view that its cache has applied, which includes it.
    pub view: Arc<View>,
    /// Identifies this process instance. It stays the same across a restart, but differs between processes that can run
    /// at the same time.
    pub place: u64,
    /// The listeners for other nodes.
    pub listeners: Vec<TcpListener>,
    /// The TLS configuration; `None` for plain TCP.
    pub tls: Option<Tls>,
}

/// A request to the member.
#[derive(Debug)]
pub enum Order {
    /// Proposes a change of the view.
    Change(Change),
    /// Proposes a change and sends back the outcome: `Ok` if it was committed or rejected, `Err` if unknown.
    ChangeWithReply(Change, std::sync::mpsc::Sender<Result<Applied, Error>>),
    /// Replaces the users.
    Users {
        /// The version that the new users are based on.
        base_version: u64,
        /// All users.
        users: Vec<SharedUser>,
        /// Gets true once no node serves with the old users, false if another change came first, or an error reply.
        reply: oneshot::Sender<Result<bool, String>>,
    },
    /// Replaces the cluster's secret. The sender gets an error reply, or `Ok` once the old secret is invalid.
    RotateSecret(oneshot::Sender<Result<(), String>>),
    /// Forgets a node, and replaces the secret that it knows.
    LockOut(NodeId),
    /// Forgets a dead node, if this node leads and the other has not reported again by then.
    ForgetDead(NodeId),
    /// Joins the cluster of another node.
    Join {
        /// An address of that node.
        host: String,
        /// Its cluster port.
        port: u16,
        /// The address of this node, as the other one sees it.
        own: String,
        /// That cluster has slots, so this node may leave one that has none.
        may_leave: bool,
    },
    /// Leaves the cluster and forms a new one alone.
    Reset,
    /// Forms a new cluster from the nodes that are left of one that has lost its majority.
    Recover,
    /// Transfers leadership before a shutdown. The sender is dropped when that is done.
    Resign(std::sync::mpsc::Sender<()>),
    /// Reports a node's new host and cluster port, found through a seed.
    Found(NodeId, String, u16),
}

/// This node's current Raft instance and the ID of its log.
#[derive(Clone)]
struct Current {
    id: u64,
    generation: u64,
    /// When this instance started.
    began: Instant,
    raft: Raft<Types, Machine>,
    acks: Acks,
    views: watch::Receiver<Arc<View>>,
    tables: watch::Receiver<Arc<UserTable>>,
}

impl Current {
    /// Stops the instance, and waits until it has submitted its last write to the file.
    async fn stop(mut self) {
        // An error means that it has stopped already.
        let _ = self.raft.shutdown().await;
        // openraft does not wait for its state machine or snapshot builder. This channel closes when both are dropped.
        while self.views.changed().await.is_ok() {}
    }
}

struct Inner {
    plan: Plan,
    /// The listeners of the plan, until the member runs.
    listeners: Mutex<Vec<TcpListener>>,
    has_stopped: AtomicBool,
    host: Box<dyn Host>,
    channels: Channels,
    began: Instant,
    /// `None` while this node joins or rejoins a cluster.
    current: Mutex<Option<Current>>,
    /// Held while the Raft instance is being replaced.
    lifecycle: tokio::sync::Mutex<()>,
    /// The newest view that includes this node, from Raft or from the plan.
    known_view: Mutex<Arc<View>>,
    /// On the leader: the Raft term, and the supervisor that decides on leases and failovers in that term.
    supervisor: Mutex<Option<(u64, Supervisor)>>,
    /// On the leader: a node disagrees about the parameters or shard IDs.
    must_record: AtomicBool,
    /// On the leader: the node of the last `Order::ForgetDead`.
    dead_node: Mutex<Option<NodeId>>,
    suspension: Mutex<leading::Suspension>,
    /// The route to the leader. Reports choose it, and the other requests follow them.
    route: Mutex<Route>,
    /// The end of this node's lease, on the host's clock.
    leased_until: Mutex<Duration>,
    /// The factor by which election timeouts are lengthened for slow disks.
    stretch: Mutex<u32>,
    /// The timing of the Raft instance.
    timing: Mutex<Timing>,
    /// The length of the leases that the leader grants, and since when.
    granted: Mutex<(Duration, Instant)>,
    standing: Mutex<recovery::Standing>,
    healths: Mutex<Healths>,
    users: Mutex<users::UserState>,
    /// A disk error that has interrupted an order, perhaps after Raft had been stopped for it.
    interruption: Mutex<Option<Error>>,
    /// The leader has answered a report.
    reported: Notify,
    warnings: RateLimitedLog,
    instances: Mutex<address::Instances>,
    /// The term in which this node stopped granting leases in order to transfer leadership.
    resigned_term: AtomicU64,
}

/// A handle on this node's cluster membership.
// Arc, mutexes: shared by the tasks of one thread. Only `lifecycle` is held across an await.
#[derive(Clone)]
pub struct Member(Arc<Inner>);

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

fn random() -> u64 {
    use std::hash::{BuildHasher, RandomState};
    // Each `RandomState` has different keys, seeded by the OS, so the hash is a random number.
    RandomState::new().hash_one(0).max(1)
}

/// The voters of an instance whose metrics may not have been published yet.
async fn voters_at_start(raft: &Raft<Types, Machine>) -> Result<Vec<u64>, Error> {
    raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect()).await.map_err(Error::library)
}

impl Member {
    /// Creates the member without starting it, and passes the stored users to the cache.
    ///
    /// # Errors
    /// A one-line message if the log cannot be read.
    pub fn open(mut plan: Plan, host: Box<dyn Host>) -> Result<Member, Error> {
        let member = Member(Arc::new(Inner {
            channels: Channels::new(plan.environment, Secret::new(plan.tls.clone())),
            known_view: Mutex::new(Arc::clone(&plan.view)),
            suspension: Mutex::new(leading::Suspension::new(host.now())),
            listeners: Mutex::new(std::mem::take(&mut plan.listeners)),
            has_stopped: AtomicBool::new(false),
            timing: Mutex::new(host.timing()),
            granted: Mutex::new((Duration::ZERO, Instant::now())),
            plan,
            host,
            began: Instant::now(),
            current: Mutex::default(),
            lifecycle: tokio::sync::Mutex::default(),
            supervisor: Mutex::default(),
            must_record: AtomicBool::new(false),
            dead_node: Mutex::default(),
            route: Mutex::default(),
            leased_until: Mutex::default(),
            stretch: Mutex::new(1),
            standing: Mutex::default(),
            healths: Mutex::default(),
            users: Mutex::default(),
            interruption: Mutex::default(),
            reported: Notify::new(),
            warnings: RateLimitedLog::default(),
            instances: Mutex::default(),
            resigned_term: AtomicU64::new(0),
        }));
        member.open_users(member.store().users().map_err(|error| member.unreadable(error))?);
        member.read_credentials();
        Ok(member)
    }

    /// Runs until the command channel closes.
    ///
    /// # Errors
    /// A one-line message after a fatal error. A failed disk is not fatal: the member waits until it works again.
    pub fn run(self, orders: mpsc::UnboundedReceiver<Order>) -> BoxFuture<'static, Result<(), Error>> {
        // An `async fn` is compiled in each crate that awaits it, and all of Raft and gRPC with it.
        Box::pin(async move {
            let ended = self.participate(orders).await;
            self.0.has_stopped.store(true, Ordering::Relaxed);
            ended.as_ref().err().into_iter().for_each(|error| self.0.host.note_fault(Some(error)));
            if let Some(current) = self.take_current() {
                // Unlike `Current::stop`, this does not wait for a state machine whose disk hangs.
                let _ = current.raft.shutdown().await;
            }
            ended
        })
    }

    async fn participate(&self, orders: mpsc::UnboundedReceiver<Order>) -> Result<(), Error> {
        let mut loops = JoinSet::new();
        for listener in lock(&self.0.listeners).drain(..) {
            loops.spawn(self.listen(listener)?);
        }
        while let Err(error) = self.resume().await {
            self.await_disk(error, Duration::ZERO).await?;
        }
        loops.spawn(self.clone().run_leader());
        loops.spawn(self.clone().run_health_exchange());
        loops.spawn(self.clone().run_describer());
        loops.spawn(self.clone().run_user_keeper());
        tokio::select! {
            () = self.take_orders(orders) => Ok(()),
            why = self.run_with_disk() => Err(why),
        }
    }

    /// Continues from what the file says.
    async fn resume(&self) -> Result<(), Error> {
        let (joining, log) = (self.store().joining(), self.store().log());
        let (joining, log) = (joining.map_err(|it| self.unreadable(it))?, log.map_err(|it| self.unreadable(it))?);
        // A node that holds a lease must not be asked about a log that it has yet to open.
        self.0.has_stopped.fetch_and(joining.is_none(), Ordering::Relaxed);
        match joining {
            // This node was stopped while joining a cluster, and may have been admitted, so it has to finish the join.
            Some(joining) => self.finish_joining(&joining).await?.unwrap_or_else(|why| tracing::warn!("{why}")),
            None if log.is_none() && self.known_view().nodes().len() > 1 && self.known_view().is_from_raft() => {
                self.note_lost_log()
            }
            None => self.begin().await?,
        }
        self.0.has_stopped.store(false, Ordering::Relaxed);
        Ok(())
    }

    async fn take_orders(&self, mut orders: mpsc::UnboundedReceiver<Order>) {
        // A client that retries a command queues copies of its change while the first one commits. Each would begin an
        // epoch, and so invalidate any plan for the slots that other nodes propose.
        let mut just_committed = None;
        while let Some(order) = orders.recv().await {
            let previous = just_committed.take();
            let outcome = match order {
                Order::Change(change) => {
                    let is_copy = previous.as_ref() == Some(&change);
                    let outcome = if is_copy { Ok(()) } else { self.commit(change.clone()).await };
                    just_committed = (outcome.is_ok() && !orders.is_empty()).then_some(change);
                    outcome
                }
                Order::ChangeWithReply(change, answer) => {
                    // The requester may be gone.
                    let _ = answer.send(self.propose(change).await);
                    Ok(())
                }
                Order::Users { base_version, users, reply } => {
                    // Other orders must not wait until a lease has expired.
                    let member = self.clone();
                    tokio::spawn(async move { reply.send(member.change_users(base_version, users).await) });
                    Ok(())
                }
                Order::Join { host, port, own, may_leave } => self.join(host, port, own, may_leave).await,
                Order::RotateSecret(reply) => {
                    let member = self.clone();
                    tokio::spawn(async move { reply.send(member.rotate_secret().await) });
                    Ok(())
                }
                Order::LockOut(node) => self.lock_out(node).await,
                Order::ForgetDead(node) => {
                    *lock(&self.0.dead_node) = Some(node);
                    Ok(())
                }
                Order::Reset => self.reset().await,
                Order::Recover => self.recover().await,
                Order::Resign(_done) => self.prepare_stop().await,
                Order::Found(node, host, port) => {
                    self.note_found(raft::Member { node, host, port });
                    Ok(())
                }
            };
            if let Err(why) = outcome.map_err(|error| self.cause_of(error)) {
                tracing::warn!("the cluster change failed: {why}");
                if why.is_of_disk() {
                    *lock(&self.0.interruption) = Some(why);
                }
            }
        }
    }

    /// Sleeps until the next multiple of `period`, so that periodic tasks share their wake-ups.
    pub async fn next_round(&self, period: Duration) {
        let (period_us, elapsed_us) = (period.as_micros() as u64, self.0.began.elapsed().as_micros() as u64);
        let due = self.0.began + Duration::from_micros((elapsed_us + 1).next_multiple_of(period_us));
        tokio::time::sleep_until(due.into()).await;
    }

    fn timing(&self) -> Timing {
        *lock(&self.0.timing)
    }

    /// The length of a deadline, at the longer of this node's timeout and the cluster's.
    fn within(&self, deadline: Deadline) -> Duration {
        deadline.of(self.timing().lease.max(self.known_view().lease()))
    }

    fn current(&self) -> Option<Current> {
        lock(&self.0.current).clone()
    }

    fn require_current(&self) -> Result<Current, Status> {
        self.current().ok_or_else(|| Status::unavailable("this node is joining a cluster"))
    }

    pub(crate) fn store(&self) -> &Store {
        &self.0.plan.store
    }

    pub(crate) fn generation(&self) -> u64 {
        self.current().map_or(0, |current| current.generation)
    }

    pub(crate) fn known_view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.0.known_view))
    }

    /// True if the saved view comes from a Raft cluster with other nodes.
    fn was_in_cluster(&self) -> bool {
        let view = &self.0.plan.view;
        view.nodes().len() > 1 && view.is_from_raft()
    }

    /// This node as a primary without slots.
    fn empty_node(&self) -> Node {
        Node::new(self.0.plan.own, 0).described_as(&self.0.host.describe())
    }

    /// Returns the Raft instance that handles a request. Fails unless the request's addressee, `id`, is the member ID
    /// of this node's current log.
    pub(crate) fn raft_for(&self, id: u64) -> Result<Raft<Types, Machine>, Status> {
        let current = self.require_current()?;
        if current.id != id {
            let hint = "start this one with that node's dir, or remove it with CLUSTER FORGET";
            self.0.warnings.warn(format!("other nodes expect another node at this address; {hint}"));
            return Err(Status::unavailable("this node has another log now"));
        }
        Ok(current.raft)
    }

    /// Starts or resumes Raft from the log file. A node that is in no cluster forms one alone.
    async fn begin(&self) -> Result<(), Error> {
        let log = match self.store().log().map_err(|error| self.unreadable(error))? {
            Some(log) => log,
            None => {
                let log = self.new_log();
                self.store().begin(Some(log.clone())).await.map_err(|error| self.disk_failure(&error))?;
                log
            }
        };
        let current = self.start_raft(&log).await?;
        if log.awaits_leader || !current.views.borrow().nodes().is_empty() {
            return Ok(());
        }
        if !current.raft.is_initialized().await.map_err(Error::library)? {
            let own = self.0.host.describe();
            let own = raft::Member { node: own.id, host: own.host().to_owned(), port: own.bus_port };
            current
                .raft
                .initialize(std::collections::BTreeMap::from([(log.member, own)]))
                .await
                .map_err(Error::library)?;
        } else if voters_at_start(&current.raft).await? != [log.member] {
            // The log has the view, but it was not applied before the restart.
            return Ok(());
        }
        loop {
            match self.found(log.restore.clone()).await {
                // The only voter is late only if its process or its disk has paused.
                Err(Error::Unavailable(_)) => {}
                outcome => return outcome.map_err(|error| self.find_fault().unwrap_or(error)),
            }
        }
    }

    /// Commits the first view of a new log, as its only voter.
    async fn found(&self, restore: Option<wire::State>) -> Result<(), Error> {
        let current = self.require_current()?;
        let applied = current.raft.wait(None);
        let is_leading = |it: &openraft::RaftMetrics<Types>| {
            it.state.is_leader() && it.last_applied.is_some_and(|last| last.leader_id.term == it.current_term)
        };
        applied.metrics(is_leading, "the log is applied").await.map_err(Error::library)?;
        if !current.views.borrow().nodes().is_empty() {
            return Ok(());
        }
        if let Some(state) = restore {
            let view = Box::new(codec::read_state(state).map_err(|malformed| Error::Malformed(malformed.0))?.2);
            return self.commit(Change::Restore { view }).await;
        }
        let known = self.known_view();
        let saved = known.node(self.0.plan.own).expect("the known view includes this node");
        // The slots of a node that has left a cluster belong to other nodes, or to none.
        let is_leaving = self.was_in_cluster() || lock(&self.0.standing).has_been_reset;
        let own = if is_leaving { self.empty_node() } else { Node { primary: None, is_down: false, ..saved.clone() } };
        let parameters = Parameters { cluster_id: random(), lease_ms: self.timing().lease.as_millis() as u64 };
        self.commit(Change::Join { nodes: vec![own], epoch: known.epoch() }).await?;
        self.commit(Change::Record { parameters, shards: Vec::new() }).await
    }

    /// Starts a Raft instance on the log, and makes it the current one.
    async fn start_raft(&self, log: &wire::Log) -> Result<Current, Error> {
        let machine = Machine::open(self.store().clone()).map_err(|error| self.unreadable(error))?;
        let (views, mut tables) = (machine.views(), machine.tables());
        self.open_users(Arc::clone(&tables.borrow_and_update()));
        let acks = Acks::default();
        let links =
            Links { own: self.0.plan.own, channels: self.0.channels.clone(), views: views.clone(), acks: acks.clone() };
        let config = Arc::new(self.config()?);
        let raft = Raft::new(log.member, config, links, self.store().clone(), machine).await.map_err(Error::library)?;
        if voters_at_start(&raft).await?.len() > 1 {
            self.delay_elections(&raft);
        }
        tokio::spawn(self.clone().forward_views(views.clone()));
        tokio::spawn(self.clone().forward_users(tables.clone()));
        let current =
            Current { id: log.member, generation: log.generation, began: Instant::now(), raft, acks, views, tables };
        *lock(&self.0.current) = Some(current.clone());
        Ok(current)
    }

    fn take_current(&self) -> Option<Current> {
        *lock(&self.0.supervisor) = None;
        lock(&self.0.current).take()
    }

    async fn stop_raft(&self) {
        if let Some(current) = self.take_current() {
            current.stop().await;
        }
    }

    /// Passes each view to the cache for as long as this log is current.
    async fn forward_views(self, mut views: watch::Receiver<Arc<View>>) {
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            // A node that was just admitted is not in its own view yet, and one that restarted replays older views.
            if view.node(self.0.plan.own).is_some() && view.epoch() >= self.known_view().epoch() {
                *lock(&self.0.known_view) = Arc::clone(&view);
                self.0.host.apply_view(view);
            }
            if views.changed().await.is_err() {
                return;
            }
        }
    }
}
