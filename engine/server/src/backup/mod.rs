//! Backups to a bucket or a shared file system, restores, and the warm start.
//!
//! ```text
//!   pinion-backup    snapshot file --parts, then the manifest--> bucket; retention; listings; the list of hot keys
//!   a restore's job  bucket --verified parts--> parser --> cores
//!
//!   NAME/data/ID/000000 ...    the snapshot, cut into parts
//!   NAME/manifests/ID.json     written last, and never overwritten
//!   NAME/restores/ID_TIME_NODE keeps a backup from being deleted while it is restored
//!   NAME/probe                 tests the permissions
//!   NAME/hot-keys/SHARD        the origin keys that are read most
//!   NAME/starts/0000000001     one per start of a server with `backup-on-shutdown`
//! ```
//!
//! Invariants
//! - Cores, saves and full syncs never wait for the bucket: a snapshot is uploaded from a finished file.
//! - A backup exists once its manifest does. Parts without a manifest are never read.
//! - A backup is loaded without an operator's command only with proof that it is current; see `handover`.
//!
//! Absent on purpose: multipart uploads. Those that a killed process leaves are billed, but not listed.

mod catalog;
mod download;
mod handover;
mod hot_keys;
mod manifest;
mod probe;
mod restore;
mod schedule;
mod store;
mod upload;
mod warm;
mod worker;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cache::{BackupJob, Clustering, Origins, PrimaryRole, ReplicaRole, Routing, SaveState};
use cluster::{NodeId, View};
use durability::persistence::data_files::DataFiles;
use environment::{Environment, FOREVER, Thread};
use reactor::WakingSender;
use reactor::{Clock, HostClock};
use settings::{LiveSettings, Settings};

pub use self::handover::Handover;
use self::store::{Store, block_on};
use crate::control::Control;

/// What the backup threads share with the rest of the server.
#[derive(Clone)]
pub struct Context {
    /// The settings.
    pub live: LiveSettings,
    /// Snapshots, loading, and the jobs.
    pub saves: SaveState,
    /// Passes finished snapshots on.
    pub files: DataFiles,
    /// This server's state as a replica.
    pub replica_role: ReplicaRole,
    /// This server's state as a primary.
    pub primary_role: PrimaryRole,
    /// The cluster state, if this server is a cluster node.
    pub clustering: Option<Clustering>,
    /// The read-through origins.
    pub origins: Option<Arc<Origins>>,
    /// Maps keys to slots.
    pub routing: Routing,
    /// Each core's inbox.
    pub inboxes: Vec<WakingSender>,
    /// The clock of the cores.
    pub clock: HostClock,
    /// Set once the cores have stopped.
    pub has_ended: Arc<AtomicBool>,
}

/// The running backup threads.
pub struct BackupThreads {
    context: Context,
    /// This process has had a replica or a primary.
    has_replicated: Arc<AtomicBool>,
    /// Only a thread that uploads a final backup is joined. Any other may hang on a dead file system.
    joined: Option<Thread<Result<(), String>>>,
}

impl BackupThreads {
    /// Starts the threads. `start_number` is that of `Handover`, if a final backup is wanted.
    ///
    /// # Errors
    /// There are no credentials, the directory does not exist, or a thread cannot be started.
    pub fn start(context: Context, control: &Control, start_number: Option<u64>) -> Result<BackupThreads, String> {
        let store = Store::open(&context.live).map_err(|why| format!("backup-url: {why}"))?;
        if context.live.settings().save_key_file.is_none() {
            tracing::warn!("backups in {} are not encrypted; set save-key-file", store.url());
        }
        context.saves.backups().stats.is_on = true;
        let (restorer, own, has_replicated) = (context.clone(), context.clone(), Arc::new(AtomicBool::new(false)));
        control.spawn(restore::serve_verifications(restorer.clone()));
        control.spawn(restore::serve(restorer));
        let seen = Arc::clone(&has_replicated);
        let worker = context
            .live
            .environment()
            .spawn("pinion-backup", move || worker::run(&own, &store, start_number, &seen))?;
        Ok(BackupThreads { context, has_replicated, joined: start_number.map(|_| worker) })
    }

    /// Tells the threads that the cores have stopped. Call it before the replication threads are stopped.
    pub fn end(&self) {
        self.has_replicated.fetch_or(handover::is_replicating(&self.context), Ordering::Relaxed);
        self.context.has_ended.store(true, Ordering::Release);
        self.context.live.environment().notify();
    }

    /// Waits for the final backup, if one is wanted.
    ///
    /// # Errors
    /// It has failed.
    pub fn join(self) -> Result<(), String> {
        self.joined.map_or(Ok(()), Thread::join)
    }
}

/// Tries the permissions at `backup-url`, for `--check-config`. Returns a warning, if there is one.
///
/// # Errors
/// One line that names the first request that has failed.
pub fn check_config(settings: &Settings) -> Result<Option<String>, String> {
    let environment = Environment::default();
    block_on(environment, probe::check(settings, environment, &Identity::new(settings, None).name))
}

/// The names under which a server appears in the bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Identity {
    /// The first part of all object names.
    name: String,
    /// The node's ID, or the host name and port.
    node: String,
    /// The cluster's ID, or empty.
    cluster: String,
    /// What stays the same when the node is replaced by its replica.
    shard: String,
}

impl Identity {
    fn new(settings: &Settings, view: Option<&(Arc<View>, NodeId)>) -> Identity {
        let (node, cluster, shard) = match view {
            Some((view, own)) => {
                let shard = view.node(*own).map_or(*own, |node| view.shard_id(node));
                (own.to_string(), format!("{:016x}", view.parameters.cluster_id), shard.to_string())
            }
            None => {
                let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
                let host = host.replace(|it: char| !it.is_ascii_alphanumeric() && it != '.', "-");
                let ports = [settings.port, settings.tls_port, settings.memcached_port, settings.direct_ports];
                let port = ports.into_iter().find(|port| *port != 0).unwrap_or(0);
                (format!("{host}-{port}"), String::new(), "server".to_owned())
            }
        };
        let default = || if cluster.is_empty() { node.clone() } else { format!("cluster-{cluster}") };
        Identity { name: settings.backup_name.clone().unwrap_or_else(default), node, cluster, shard }
    }
}

impl Context {
    fn now_ms(&self) -> u64 {
        self.clock.clone().now().unix_ms
    }

    fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Acquire)
    }

    async fn ended(&self) {
        self.live.environment().until(|| self.has_ended()).await;
    }

    /// Blocks until a condition holds, or the cores have stopped.
    fn wait_until(&self, mut holds: impl FnMut() -> bool) {
        self.live.environment().wait_until(FOREVER, || self.has_ended() || holds());
    }

    fn view(&self) -> Option<(Arc<View>, NodeId)> {
        self.clustering.as_ref().map(Clustering::cluster_state).map(|state| (Arc::clone(&state.view), state.own))
    }

    /// True for a primary that is standalone or owns slots.
    fn owns_data(&self) -> bool {
        let has_slots = |(view, own): (Arc<View>, NodeId)| {
            view.parameters.cluster_id != 0 && view.node(own).is_some_and(|node| !node.slots.is_empty())
        };
        self.replica_role.stats().primary.is_none() && self.view().is_none_or(has_slots)
    }

    /// True if clients can write to this server now.
    fn is_serving(&self) -> bool {
        let is_leased = |clustering: &Clustering| clustering.leased_until_us() > self.clock.clone().now().mono_us;
        self.owns_data() && !self.saves.is_loading() && self.clustering.as_ref().is_none_or(is_leased)
    }

    fn identity(&self, view: Option<&(Arc<View>, NodeId)>) -> Identity {
        Identity::new(&self.live.settings(), view)
    }

    fn own_identity(&self) -> Identity {
        self.identity(self.view().as_ref())
    }
}

/// Reports to the clients that wait for some work.
struct Progress<'c> {
    context: &'c Context,
    jobs: Vec<u64>,
}

impl Progress<'_> {
    fn step(&self, step: &'static str, total_bytes: u64) {
        self.update(|job| (job.step, job.done_bytes, job.total_bytes) = (step, 0, total_bytes));
    }

    fn add(&self, bytes: u64) {
        self.update(|job| job.done_bytes += bytes);
    }

    fn end(&self, outcome: Result<impl serde::Serialize, String>) {
        let outcome = outcome.map(|result| serde_json::to_string(&result).expect("the result is plain data"));
        self.update(|job| job.outcome = Some(outcome.clone()));
    }

    fn update(&self, change: impl Fn(&mut BackupJob)) {
        let mut backups = self.context.saves.backups();
        self.jobs.iter().for_each(|number| backups.job(*number).into_iter().for_each(&change));
    }
}
