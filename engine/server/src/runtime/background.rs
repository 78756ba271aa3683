//! Starts and joins the background threads that move data to and from the cores.
//!
//! ```text
//!   pinion-control  Raft, seeds, repairs, health, migrations, reloads and restores
//!   pinion-io       their blocking jobs, and the load at startup
//!   pinion-saves    cores --> snapshots, for files and for replicas
//!   pinion-feed     cores --> replicas, and pinion-aof, which writes the AOF
//!   pinion-follow   the primary --> cores
//!   pinion-backup   snapshots --> the bucket
//!   pinion-tls      TLS handshakes --> cores
//! ```

use std::os::fd::IntoRawFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver};

use ::consensus::Order;
use durability::persistence::aof::{self, Manifest, Replay};
use durability::persistence::data_files::DataFiles;
use durability::persistence::{LoadPlan, Reloader, load, replica_position, saves};
use durability::replication::{primary, replica};
use environment::{Environment, Thread};
use reactor::{
    Connect, Core, CoreMessage, Doorbell, ReplicationSink, SnapshotInput, SnapshotSink, UpgradeSink, WakingSender,
};
use settings::{LiveSettings, Requirement, Runtime, Settings};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::backup::{self, BackupThreads, Handover};
use crate::cluster::dial::Dialer;
use crate::cluster::nodes_file::NodeFiles;
use crate::cluster::peers::{MigrationTask, PeerDialer};
use crate::cluster::{consensus, migration, seed_watch, seeds};
use crate::control::Control;
use crate::handshakes::{HandshakeCounts, Handshaker, HandshakerParts, TlsListener};
use crate::notify;
use crate::runtime::listen::{self, TcpOptions};
use crate::runtime::shared_state::SharedState;
use crate::runtime::start::print_error;

/// One core's channels to the background threads.
pub struct CoreChannels {
    /// Receives the core's part of snapshots.
    snapshot_sink: Box<dyn SnapshotSink>,
    /// Receives the core's journal.
    replication_sink: Box<dyn ReplicationSink>,
    /// Messages from the background threads to the core.
    inbox: Receiver<CoreMessage>,
    /// The socket on which they wake it. `None` if the runtime cannot use sockets that another thread has opened.
    doorbell: Option<UnixStream>,
    /// Takes connections from other nodes that begin TLS on a plain port.
    upgrades: Option<Box<dyn UpgradeSink>>,
    /// Opens the core's links to other nodes. `None` if the runtime cannot use sockets that another thread has opened.
    connect: Option<Box<dyn Connect>>,
    /// The snapshot to load before the core serves clients.
    snapshot_input: Option<SnapshotInput>,
    aof_start: AofStart,
}

/// A core's inbox and doorbell.
pub type Inbox = (Receiver<CoreMessage>, Option<UnixStream>);

/// Creates the inboxes of `count` cores.
///
/// # Errors
/// The process is out of file descriptors.
pub fn open_inboxes(count: usize, settings: &Settings) -> Result<(Vec<WakingSender>, Vec<Inbox>), String> {
    let failed = |error| format!("cannot create a socket pair: {error}; raise the limit of open files (ulimit -n)");
    let open = |(sender, receiver)| match can_adopt_sockets(settings) {
        true => WakingSender::new(sender).map(|(sender, socket)| (sender, (receiver, Some(socket)))).map_err(failed),
        false => Ok((sender.into(), (receiver, None))),
    };
    std::iter::repeat_with(mpsc::channel).take(count).map(open).collect()
}

/// How the AOF is loaded at startup.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AofStart {
    Off,
    /// Nothing is evicted until its commands have been replayed, since they may edit any key of the base.
    Replay,
    /// It has no commands, so the keys of its base that exceed the memory go to the SSD tier as they are loaded.
    BaseOnly,
}

impl AofStart {
    fn choose(manifest: Option<&Manifest>, common: &SharedState, settings: &Settings) -> AofStart {
        let Some(manifest) = manifest else { return AofStart::Off };
        let files = manifest.files();
        let is_snapshot = files.base.as_ref().is_some_and(|base| base.extension().is_some_and(|it| it == "rdb"));
        // A former replica may continue its primary's stream, which also edits the keys of the base.
        let may_follow = common.primary(settings).is_some() || replica_position::has_aof_position(&files);
        let may_evict = !settings.l2_path.is_empty() && is_snapshot && manifest.lengths().1 == 0 && !may_follow;
        if may_evict { AofStart::BaseOnly } else { AofStart::Replay }
    }
}

impl CoreChannels {
    /// Installs the channels in a core. `follows` is true if the server starts as a replica.
    pub fn connect(self, core: &mut Core, follows: bool) {
        core.cache.set_loading(self.snapshot_input.is_some());
        core.mesh.batches.floor = self.replication_sink.floor();
        (core.saver.sink, core.replication.sink) = (Some(self.snapshot_sink), Some(self.replication_sink));
        (core.peers.connect, core.upgrades) = (self.connect, self.upgrades);
        core.doorbell = self.doorbell.map(|socket| Doorbell(uring::Socket(socket.into_raw_fd())));
        (core.inbox, core.snapshot_input) = (Some(self.inbox), self.snapshot_input);
        if self.aof_start == AofStart::BaseOnly {
            core.cache.start_with_aof_base();
        } else if follows || self.aof_start == AofStart::Replay {
            // Keys expire only when the AOF or the primary says so.
            core.cache.start_as_replica();
        }
    }
}

/// The handles of the background threads.
pub struct BackgroundThreads {
    writer: Thread<()>,
    propagator: Thread<()>,
    replica_link: Option<Thread<()>>,
    loader: Option<Thread<Result<(), String>>>,
    control_loop: Thread<Result<(), String>>,
    pub(crate) control: Control,
    handshaker: Option<Thread<()>>,
    backups: Option<BackupThreads>,
}

impl BackgroundThreads {
    /// Starts the threads, and returns each core's channels.
    ///
    /// # Errors
    /// A file cannot be read, or a thread cannot be started.
    pub fn start(
        common: &SharedState,
        live: &LiveSettings,
        files: &DataFiles,
        (plan, node_files): (LoadPlan, Option<NodeFiles>),
        receivers: Vec<Inbox>,
    ) -> Result<(BackgroundThreads, Vec<CoreChannels>), String> {
        let (core_count, environment, event_loop) = (common.cpus.len(), common.environment, environment::event_loop()?);
        let control = Control { environment, handle: event_loop.handle().clone() };
        let senders = common.inboxes.to_vec();
        let manifest = open_manifest(environment, &live.settings(), files)?;
        let aof_start = AofStart::choose(manifest.as_ref(), common, &live.settings().clone());
        let (backups, loader) = start_backups(common, &control, live, files, &senders)?;
        let open_own = || open_files(live, common, files, plan, (manifest.as_ref(), aof_start), &senders[0]);
        let loader = loader.map_or_else(open_own, |loader| Ok(Some(loader)))?;
        let settings = live.settings().clone();
        common.clustering.iter().for_each(|clustering| clustering.set_has_copy(loader.is_some()));
        let open = |(clustering, files)| open_consensus(common, &control, clustering, files, live, &senders[0]);
        let orders = common.clustering.clone().zip(node_files).map(open).transpose()?;
        let log = manifest.map(|manifest| open_log(environment, manifest, &settings)).transpose()?;
        let (saves, has_ended, cluster) = (common.saves.clone(), has_ended(common), common.timed_cluster());
        let (inboxes, report_fatal) = (senders.clone(), print_error);
        let links = primary::PropagatorInputs { inboxes, saves, log, cluster, report_fatal, has_ended };
        let primary::PropagatorParts { propagator, core_senders, control_sender, snapshot_channels } =
            primary::create_propagator(common.primary_role.clone(), live.clone(), links)?;
        let transfer = Box::new(primary::SnapshotSender::new(snapshot_channels, live.clone(), core_count));
        let (writer, outlets) = saves::outlets(core_count, common.saves.clone(), live.clone(), files.clone(), transfer);
        let (loader, snapshot_inputs) = loader.unzip();
        let mut snapshot_inputs = snapshot_inputs.into_iter().flatten();
        let dialer = Dialer { live: live.clone(), clustering: common.clustering.clone() };
        let (task, tasks) = unbounded_channel();
        if let Some(orders) = orders.clone() {
            start_cluster_tasks(common, &control, &dialer, orders, (control_sender, &senders[0]), tasks);
        }
        let ends = outlets.into_iter().zip(core_senders).zip(receivers);
        let (is_possible, joining) = (can_adopt_sockets(&live.settings()), Arc::default());
        let channels = ends.zip(&senders).map(|(((snapshot_sink, replication_sink), (receiver, doorbell)), sender)| {
            let (orders, tasks, dialer) = (orders.clone(), task.clone(), dialer.clone());
            let (control, inbox, joining) = (control.clone(), sender.clone(), Arc::clone(&joining));
            let dialer = PeerDialer { control, inbox, dialer, orders, tasks, joining };
            let connect = is_possible.then(|| Box::new(dialer) as Box<dyn Connect>);
            CoreChannels {
                snapshot_sink,
                replication_sink,
                inbox: receiver,
                doorbell,
                upgrades: None,
                connect,
                snapshot_input: snapshot_inputs.next(),
                aof_start,
            }
        });
        let channels = channels.collect();
        control.spawn(super::trainer::run(environment, common.dictionaries.clone(), common.storage.clone()));
        let roles = (common.replica_role.clone(), common.primary_role.clone());
        let reloader = Reloader::new((&common.saves, &common.stop), roles, common.routing, live, senders.clone());
        let background = BackgroundThreads {
            writer: environment.spawn("pinion-saves", move || writer.run())?,
            // First, so that the propagator's first turn sizes its backlog.
            replica_link: start_replica_link(common, live, senders)?,
            propagator: environment.spawn("pinion-feed", move || propagator.run())?,
            loader: loader.map(|load| environment.spawn_job(load)).transpose()?,
            control_loop: start_control_loop(common, event_loop, reloader)?,
            control,
            handshaker: None,
            backups,
        };
        Ok((background, channels))
    }

    /// Starts the handshake thread and connects it to the cores, if clients or other nodes use TLS.
    ///
    /// # Errors
    /// The process is out of file descriptors or threads.
    pub(crate) fn start_handshakes(
        &mut self,
        listeners: Vec<TlsListener>,
        channels: &mut [CoreChannels],
        (common, live): (&SharedState, &LiveSettings),
        counts: &Arc<HandshakeCounts>,
    ) -> Result<(), String> {
        let takes_upgrades = live.settings().node_tls() != Requirement::No && can_adopt_sockets(&live.settings());
        if listeners.is_empty() && !takes_upgrades {
            return Ok(());
        }
        let failed = |error| format!("cannot start the TLS thread: {error}; raise the limit of open files (ulimit -n)");
        let parts = HandshakerParts {
            live: live.clone(),
            loads: common.loads.clone(),
            cores: common.inboxes.to_vec(),
            incidents: common.incidents.clone(),
            counts: Arc::clone(counts),
            busy_cpus: common.cpus.iter().flatten().copied().collect(),
            has_ended: has_ended(common),
        };
        let (handshaker, upgrades) = Handshaker::new(listeners, parts).map_err(failed)?;
        for channels in channels.iter_mut().filter(|_| takes_upgrades) {
            channels.upgrades = Some(Box::new(upgrades.clone()));
        }
        self.handshaker = Some(common.environment.spawn("pinion-tls", move || handshaker.run())?);
        Ok(())
    }

    /// Joins the threads after the cores have stopped. Returns an error if loading failed or the AOF is incomplete.
    pub fn join(self, common: &SharedState) -> Result<(), String> {
        // Mark all cores as drained, which stops the threads. The glommio runtime does not do that itself.
        common.add_drained(common.cpus.len());
        common.saves.send_reloads(None);
        self.backups.iter().for_each(BackupThreads::end);
        let loaded = self.loader.map_or(Ok(()), Thread::join).and(self.control_loop.join());
        self.writer.join();
        self.propagator.join();
        // Clear the replica thread's target first, since it may be blocked on its primary.
        common.replica_role.set_target(None);
        let _ = self.replica_link.map(Thread::join);
        let _ = self.handshaker.map(Thread::join);
        common.clustering.iter().for_each(|clustering| _ = clustering.view_store().finish());
        loaded?;
        self.backups.map_or(Ok(()), BackupThreads::join)?;
        let Some(why) = common.saves.aof_mailbox().loss.take() else { return Ok(()) };
        let line = format!("the append-only file lacks acknowledged writes: {why}");
        if common.shutdown.is_forced() {
            tracing::error!("{line}");
            return Ok(());
        }
        Err(line)
    }
}

/// The load at startup, and each core's end of it.
type StartLoad = (Box<dyn FnOnce() -> Result<(), String> + Send>, Vec<SnapshotInput>);

/// Starts the backup threads, if `backup-url` is set. Also returns the load of a backup that is known to be current.
fn start_backups(
    common: &SharedState,
    control: &Control,
    live: &LiveSettings,
    files: &DataFiles,
    inboxes: &[WakingSender],
) -> Result<(Option<BackupThreads>, Option<StartLoad>), String> {
    if live.settings().backup_url.is_none() {
        return Ok((None, None));
    }
    let SharedState { saves, replica_role, primary_role, clustering, origins, routing, clock, stop, .. } =
        common.clone();
    let (live, files, inboxes, has_ended) = (live.clone(), files.clone(), inboxes.to_vec(), Arc::default());
    let is_replica = live.settings().replicaof.is_some();
    let hands_over = live.settings().backup_on_shutdown && !is_replica;
    if live.settings().backup_on_shutdown && is_replica {
        tracing::warn!("backup-on-shutdown has no effect, because this server starts as a replica");
    }
    let context = backup::Context {
        live,
        saves,
        files,
        replica_role,
        primary_role,
        clustering,
        origins,
        routing,
        inboxes,
        clock,
        has_ended,
    };
    let handover = hands_over.then(|| Handover::open(&context)).transpose()?;
    let threads = BackupThreads::start(context.clone(), control, handover.as_ref().map(|handover| handover.number))?;
    let load = handover.filter(Handover::has_backup).map(|handover| -> StartLoad {
        warn_of_unloaded_snapshot(&context.files, "a backup is known to be current");
        context.saves.set_loading(true);
        let (distributor, inputs) = layout(common).distributor();
        (Box::new(move || handover.load(&context, distributor, &stop)), inputs)
    });
    Ok((Some(threads), load))
}

fn layout(common: &SharedState) -> load::Layout {
    load::Layout {
        environment: common.environment,
        routing: common.routing,
        shard_count: common.shard_count,
        core_count: common.cpus.len(),
    }
}

/// Returns a function that is true once all cores have drained.
pub fn has_ended(common: &SharedState) -> Box<dyn Fn() -> bool + Send> {
    let (drained, core_count) = (Arc::clone(&common.drained), common.cpus.len());
    Box::new(move || drained.load(Ordering::Acquire) >= core_count)
}

/// Runs the control loop until the cores have stopped. Its result is the error of a reload.
fn start_control_loop(
    common: &SharedState,
    event_loop: tokio::runtime::Runtime,
    reloader: Reloader,
) -> Result<Thread<Result<(), String>>, String> {
    let (environment, has_ended) = (common.environment, has_ended(common));
    environment.keep_job_thread(&event_loop)?;
    let work = async move || tokio::join!(reloader.run(&has_ended), environment.until(&has_ended)).0;
    Ok(environment.spawn("pinion-control", move || environment.run_loop(event_loop, work()))?)
}

/// Starts the task that joins the seeds, if there are any, and the migration task.
fn start_cluster_tasks(
    common: &SharedState,
    control: &Control,
    dialer: &Dialer,
    orders: UnboundedSender<Order>,
    (propagator, first_core): (Box<dyn ReplicationSink>, &WakingSender),
    tasks: UnboundedReceiver<MigrationTask>,
) {
    let (Some(clustering), live) = (common.clustering.clone(), dialer.live.clone()) else { return };
    if !live.settings().cluster_seeds.is_empty() {
        let (clustering, dialer, orders) = (clustering.clone(), dialer.clone(), orders.clone());
        control.spawn(seed_watch::run(seeds::SeedJoiner { clustering, dialer, orders }));
    }
    let (primary_role, first_core, has_ended) = (common.primary_role.clone(), first_core.clone(), has_ended(common));
    let migrator = migration::Migrator { clustering, live, orders, primary_role, propagator, first_core, has_ended };
    control.spawn(migrator.run(tasks));
}

fn open_consensus(
    common: &SharedState,
    control: &Control,
    clustering: cache::Clustering,
    files: NodeFiles,
    live: &LiveSettings,
    first_inbox: &WakingSender,
) -> Result<UnboundedSender<Order>, String> {
    let first_core = first_inbox.clone();
    let (replica_role, primary_role) = (common.replica_role.clone(), common.primary_role.clone());
    let (live, clock, saves, pulses) =
        (live.clone(), common.clock.clone(), common.saves.clone(), Arc::clone(&common.pulses));
    let drained = Arc::clone(&common.drained);
    let parts = consensus::HostParts {
        clustering,
        replica_role,
        primary_role,
        live,
        first_core,
        clock,
        saves,
        pulses,
        drained,
        stopping: Arc::clone(&common.stop),
    };
    let options = TcpOptions { backlog: consensus::LISTEN_BACKLOG, keepalive: None, flag: "--cluster-port" };
    consensus::start(parts, files, control, |address| listen::tcp(common.environment, address, options))
}

/// True if the runtime can adopt sockets that another thread has opened.
fn can_adopt_sockets(settings: &Settings) -> bool {
    settings.runtime != Runtime::Glommio
}

/// Starts the thread that replicates a primary, unless the runtime cannot use a socket from another thread.
fn start_replica_link(
    common: &SharedState,
    live: &LiveSettings,
    senders: Vec<WakingSender>,
) -> Result<Option<Thread<()>>, String> {
    if !can_adopt_sockets(&live.settings()) {
        return Ok(None);
    }
    common.replica_role.set_target(common.primary(&live.settings()));
    common.primary_role.enable();
    let has_ended = has_ended(common);
    let links = (common.replica_role.clone(), common.primary_role.clone(), common.saves.clone());
    let replica_link =
        replica::ReplicaLink::new(links, common.timed_cluster(), live.clone(), common.routing, senders, has_ended);
    Ok(Some(common.environment.spawn("pinion-follow", move || replica_link.run())?))
}

/// Opens the AOF's manifest, if `appendonly` is set.
fn open_manifest(environment: Environment, settings: &Settings, files: &DataFiles) -> Result<Option<Manifest>, String> {
    if !settings.appendonly {
        let manifest = Manifest::new(aof::directory(settings), &settings.appendfilename);
        if manifest.path().exists() {
            tracing::warn!("the append-only file in {} is not loaded: appendonly is off", manifest.dir.display());
        }
        return Ok(None);
    }
    let (manifest, has_adopted_snapshot) = aof::open(environment, settings)?;
    if has_adopted_snapshot {
        files.note_current_snapshot();
        files.note_superseded_snapshot();
    }
    Ok(Some(manifest))
}

fn open_log(environment: Environment, manifest: Manifest, settings: &Settings) -> Result<aof::AofLog, String> {
    aof::AofLog::open(environment, manifest, true, aof::Encryption::of(settings)?).map_err(|error| {
        format!("cannot write the append-only file, or a file that its manifest names is missing: {error}")
    })
}

/// Warns that the snapshot is not loaded, if it may contain data that the server lacks.
fn warn_of_unloaded_snapshot(files: &DataFiles, why: &str) {
    if files.has_unloaded_snapshot() {
        let path = files.snapshot().display();
        tracing::warn!("{path} is not loaded: {why}. It will be kept under another name when a snapshot is saved");
    }
}

/// Warns of keys that an operator may expect to survive a restart, although no file has them.
fn warn_of_unsaved_keys(settings: &Settings, common: &SharedState) {
    let has_only_copy = common.clustering.as_ref().map(|it| it.cluster_state()).is_some_and(|state| {
        state.slots().next().is_some() && state.view.nodes().iter().all(|node| node.primary != Some(state.own))
    });
    if !settings.appendonly && settings.save.is_empty() && has_only_copy {
        tracing::warn!("this primary has no persistence and no replica: keys that were only in memory are lost");
    }
    if !(settings.appendonly || settings.save.is_empty() || settings.l2_path.is_empty() || settings.l2_snapshots) {
        tracing::warn!("snapshots omit the keys on the SSD, so a power loss would lose them; see l2-snapshots");
    }
}

/// Opens the files to load before clients are served, if there are any.
fn open_files(
    live: &LiveSettings,
    common: &SharedState,
    files: &DataFiles,
    plan: LoadPlan,
    (manifest, aof_start): (Option<&Manifest>, AofStart),
    sender: &WakingSender,
) -> Result<Option<StartLoad>, String> {
    let settings = live.settings();
    warn_of_unsaved_keys(&settings, common);
    if plan.skips_keys {
        warn_of_unloaded_snapshot(files, "the SSD tier may have newer values, so only its functions are loaded");
    } else if manifest.is_some() {
        warn_of_unloaded_snapshot(files, "the append-only file takes precedence");
    } else if settings.save.is_empty() {
        warn_of_unloaded_snapshot(files, "set save or appendonly to load it");
    }
    let layout = layout(common);
    let boxed = |(loader, inputs): (load::Loader, _)| -> StartLoad {
        let stop = Arc::clone(&common.stop);
        let notify = move |()| {
            if !stop.load(Ordering::Relaxed) {
                notify::send_state(notify::READY);
            }
        };
        (Box::new(|| loader.run().map(notify)), inputs)
    };
    let start = load::Start {
        files: files.clone(),
        replica_role: common.replica_role.clone(),
        clustering: common.clustering.clone(),
        dictionaries: common.dictionaries.clone(),
        plan,
        position: None,
    };
    let Some(manifest) = manifest else {
        return Ok(load::open(&settings, layout, &common.saves, &common.stop, start)?.map(boxed));
    };
    let (mut files, shared) = (manifest.files(), (common.replica_role.clone(), common.primary_role.clone()));
    let (base, position) = (files.base.clone(), replica_position::take_aof_position(&files));
    if aof_start == AofStart::BaseOnly {
        // They are empty now, but not at the end of the load.
        files.changes.clear();
    }
    let replay = Replay::new(common.environment, files, &settings, sender.clone(), shared);
    let (loader, snapshot_inputs) =
        load::open_base(&settings, layout.distributor(), (&common.saves, &common.stop), base, replay)?;
    Ok(Some(boxed((loader.at_start(load::Start { position, ..start }), snapshot_inputs))))
}
