//! A whole server in an environment: its listeners, files, background threads and cores.
//!
//! Absent on purpose: what a process has only once, such as signals and the log. A simulator runs many nodes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::sync::{Arc, Mutex};
use std::task::{Wake, Waker};

use durability::persistence::LoadPlan;
use durability::persistence::data_files::DataFiles;
use durability::ssd::{self, Storage};
use environment::{Environment, Thread};
use l2::Tier;
use reactor::WakingSender;
use read_through::OriginThread;
use settings::{HostLimits, LiveSettings, Loaded, Runtime, Settings};

use crate::admin::logs::Logs;
use crate::admin::{cores, http};
use crate::cluster::{health, nodes_file};
use crate::control::Control;
use crate::runtime::admin_thread::{AdminThread, HostStats};
use crate::runtime::background::{self, BackgroundThreads};
use crate::runtime::shared_state::SharedState;
use crate::runtime::worker::CoreStart;
use crate::runtime::{epoll, numa, placement, realtime, start, uring};

/// A running server.
pub struct Node {
    /// The state that its threads share.
    pub common: SharedState,
    pub(super) live: LiveSettings,
    pub(super) stats: Arc<HostStats>,
    pub(super) cores: Vec<CoreThread>,
    pub(super) origin_thread: Arc<Mutex<OriginThread>>,
    background: BackgroundThreads,
    /// Why not all cores have started.
    started: Result<(), String>,
    /// The threads for `realtime-priority` and `numa bind`, which end with these.
    _guards: [Option<Sender<()>>; 2],
    /// Wakes the cores after each notification, such as that of changed settings.
    _watcher: Option<Arc<Waker>>,
}

/// Wakes all cores.
struct Doorbells(Arc<[WakingSender]>);

impl Wake for Doorbells {
    fn wake(self: Arc<Self>) {
        self.0.iter().for_each(WakingSender::wake);
    }
}

impl Node {
    /// Starts all threads but the admin thread, which the caller may run. Setting `stop` shuts the node down.
    ///
    /// # Errors
    /// A one-line message with the problem and its fix.
    pub fn start(
        environment: Environment,
        mut loaded: Loaded,
        facts: HostLimits,
        stop: Arc<AtomicBool>,
        logs: Option<&Logs>,
    ) -> Result<(Node, AdminThread), String> {
        let cpus = placement::choose(&loaded.settings, &placement::allowed_cpus())?;
        configure_huge_pages(&loaded.settings, cpus.len())?;
        let tls = loaded.settings.load_tls().map_err(|error| error.to_string())?;
        let listenings =
            start::listen(environment, &loaded.settings, cpus.len(), loaded.given.contains(&"memcached-port"))?;
        let tls_listeners = start::listen_with_tls(environment, &loaded.settings, cpus.len())?;
        let pages_listener = http::listen(&loaded.settings)?;
        // Arc: shared by all threads. A core reads it with each sweep, never per request.
        let stats = Arc::new(HostStats::new(cpus.len()));
        let (territories, numa_thread) = numa::place(environment, &cpus, loaded.settings.numa)?;
        let _guards = [realtime::start(loaded.settings.realtime_priority, &stats)?, numa_thread];
        let (hand_over, prefault) = mpsc::channel();
        let (senders, inboxes) = background::open_inboxes(cpus.len(), &loaded.settings)?;
        let files = DataFiles::open(environment, &loaded.settings)?;
        let (clustering, node_files) = nodes_file::open(environment, &loaded.settings)?.unzip();
        let mut origin_thread = OriginThread::new(&loaded.settings, cpus.len());
        origin_thread.configure(std::mem::take(&mut loaded.origins))?;
        let origins = Some(Arc::clone(&origin_thread.origins));
        let (run, uring_error) = runtime(&loaded.settings, cpus.len())?;
        let (seed, storage, mut tiers) = open_storage(&loaded.settings, cpus.len())?;
        let plan = LoadPlan::new(&loaded.settings, storage.as_ref().map(Storage::pairing), &tiers);
        let common = SharedState::new(environment, &cpus, stop, seed, storage.map(Arc::new), &loaded.settings);
        let common = SharedState { script_cache: stats.scripts.clone(), uring_error, clustering, origins, ..common };
        origin_thread.follow_cluster(common.clustering.clone(), common.clock.clone());
        let http_address = pages_listener.as_ref().and_then(|listener| listener.local_addr().ok());
        let (sender, samples) = cache::sample::sample_queue();
        let common =
            SharedState { territories, http_address, samples: Some(sender), inboxes: senders.into(), ..common };
        let (clock, doorbells) = (common.clock.clone(), Waker::from(Arc::new(Doorbells(Arc::clone(&common.inboxes)))));
        // The cores of a cluster node sweep every 100 ms anyway.
        let _watcher = common.clustering.is_none().then(|| environment.watch(doorbells.clone()));
        let (cores, reporters) = cores::Cores::new(cpus.len(), move || clock.mono_us(), doorbells);
        let live = LiveSettings::new(loaded, facts).in_environment(environment);
        live.tls().replace(tls);
        let admin = AdminThread::new(cores, &common, &live, pages_listener, (prefault, samples))?;
        let (mut background, mut channels) =
            BackgroundThreads::start(&common, &live, &files, (plan, node_files), inboxes)?;
        background.start_handshakes(tls_listeners, &mut channels, (&common, &live), &stats.handshakes)?;
        live.guard_with(move |before, after| files.prepare_change(before, after));
        start_health(&common, &live, &stats, facts.memory_bytes, &background.control);
        let ends = mesh::mesh(cpus.len()).into_iter().zip(reporters).zip(listenings).zip(channels);
        let start_args = ends.enumerate().map(|(number, (((port, reporter), listening), channels))| CoreStart {
            number,
            port,
            common: common.clone(),
            cpu: cpus[number],
            live: live.clone(),
            logs: logs.cloned(),
            facts,
            listening,
            stats: Arc::clone(&stats),
            reporter,
            tiers: std::mem::take(&mut tiers[number]),
            channels,
            hand_over: hand_over.clone(),
        });
        let (cores, started) = start_cores(start_args, run, &common);
        let origin_thread = Arc::new(Mutex::new(origin_thread));
        Ok((Node { common, live, stats, cores, origin_thread, background, started, _guards, _watcher }, admin))
    }

    /// Waits until all threads have stopped.
    ///
    /// # Errors
    /// Why the node had to stop, or what it could not save.
    pub fn join(self) -> Result<(), String> {
        let mut ended = self.started;
        for core in self.cores {
            ended = ended.and(core.join());
        }
        ended = ended.and(self.background.join(&self.common));
        self.origin_thread.lock().expect("the lock is not poisoned").stop();
        ended.inspect(|()| tracing::info!("stopped"))
    }
}

/// Starts the health sampler of a cluster node.
fn start_health(
    common: &SharedState,
    live: &LiveSettings,
    stats: &Arc<HostStats>,
    memory_bytes: u64,
    control: &Control,
) {
    let Some(clustering) = common.clustering.clone() else { return };
    let (stats, replica_role, clock) = (Arc::clone(stats), common.replica_role.clone(), common.clock.clone());
    let host = Arc::clone(&stats);
    let overhead_bytes = Box::new(move || host.excess().unwrap_or(0).max(0).cast_unsigned());
    let cores = Box::new(move || {
        stats
            .cores
            .iter()
            .map(|core| health::CoreUsage {
                thread: core.thread.load(Ordering::Relaxed),
                used_bytes: core
                    .accounted_bytes
                    .load(Ordering::Relaxed)
                    .saturating_sub(core.free_bytes.load(Ordering::Relaxed)),
                evicted: core.evicted.load(Ordering::Relaxed),
            })
            .collect()
    });
    health::start(
        health::Sources { clustering, replica_role, live: live.clone(), clock, overhead_bytes, memory_bytes, cores },
        control,
    );
}

/// Starts a thread per core. If one cannot be started, the others are stopped.
fn start_cores(
    start_args: impl Iterator<Item = CoreStart>,
    run: RunCore,
    common: &SharedState,
) -> (Vec<CoreThread>, Result<(), String>) {
    let mut threads = Vec::new();
    for start_args in start_args {
        match start_core(start_args, run) {
            Ok(thread) => threads.push(thread),
            Err(line) => {
                common.barrier.abort();
                common.stop.store(true, Ordering::Relaxed);
                return (threads, Err(line));
            }
        }
    }
    (threads, Ok(()))
}

/// The body of a core's thread.
type RunCore = fn(CoreStart) -> Result<(), String>;

/// Chooses the I/O runtime. If `auto` falls back to epoll, also returns why io_uring is unavailable.
fn runtime(settings: &Settings, core_count: usize) -> Result<(RunCore, Option<Arc<str>>), String> {
    Ok(match settings.runtime {
        Runtime::Auto => match uring::check() {
            Ok(()) => (uring::run, None),
            Err(why) => (epoll::run, Some(why.to_string().into())),
        },
        Runtime::Uring => (uring::run, None),
        Runtime::Epoll => (epoll::run, None),
        Runtime::Glommio if core_count > 1 => {
            return Err("--runtime glommio supports only one core; set --cores to a single CPU".to_owned());
        }
        Runtime::Glommio if !settings.l2_path.is_empty() => {
            return Err("--runtime glommio has no SSD tier; leave out --l2-path, or use uring".to_owned());
        }
        Runtime::Glommio if settings.replicaof.is_some() => {
            return Err("--runtime glommio cannot be a replica; leave out --replicaof, or use uring".to_owned());
        }
        Runtime::Glommio if settings.appendonly => {
            return Err(
                "--runtime glommio does not support the append-only file; leave out --appendonly, or use uring"
                    .to_owned(),
            );
        }
        Runtime::Glommio => (glommio().0, None),
    })
}

/// Checks that a runtime can start on this host.
type CheckRuntime = fn(&Settings) -> Result<(), String>;

/// The entry points of the optional glommio runtime.
pub(super) fn glommio() -> (RunCore, CheckRuntime) {
    #[cfg(feature = "glommio")]
    return (super::glommio::run, super::glommio::check);
    #[cfg(not(feature = "glommio"))]
    unreachable!("the settings accept glommio only if it is built in")
}

/// The seed of the key hash, the SSD files, and the tiers by core.
type OpenedStorage = (u64, Option<Storage>, Vec<Vec<Tier>>);

/// Opens the SSD tiers, if `l2-path` is set.
fn open_storage(settings: &Settings, core_count: usize) -> Result<OpenedStorage, String> {
    let mut by_core: Vec<Vec<Tier>> = (0..core_count).map(|_| Vec::new()).collect();
    let Some(opened) = ssd::open(settings, core_count)? else { return Ok((environment::random(), None, by_core)) };
    for warning in &opened.warnings {
        tracing::warn!("{warning}");
    }
    tracing::info!("SSD tier: {}", opened.summary);
    let shard_count = opened.tiers.len();
    for (shard, tier) in opened.tiers.into_iter().enumerate() {
        by_core[cache::initial_owner(shard, shard_count, core_count).index()].push(tier);
    }
    Ok((opened.seed, Some(opened.storage), by_core))
}

/// Starts the thread of a core.
fn start_core(start_args: CoreStart, run: RunCore) -> Result<CoreThread, String> {
    let (common, environment) = (start_args.common.clone(), start_args.common.environment);
    let name = format!("pinion-core-{}", start_args.number);
    let body = move || {
        // If one core fails, the others must not start or continue.
        run(start_args).inspect_err(|_| {
            common.barrier.abort();
            common.stop.store(true, Ordering::Relaxed);
            common.shutdown.end_now();
            // Count all cores as drained, so that none waits for this one.
            common.add_drained(common.cpus.len());
        })
    };
    Ok(environment.spawn(&name, body)?)
}

type CoreThread = Thread<Result<(), String>>;

/// Disables transparent huge pages for the whole process, if `huge-pages` is off or the cores are too small for them.
fn configure_huge_pages(settings: &Settings, core_count: usize) -> Result<(), String> {
    if settings.huge_pages {
        if settings.maxmemory / (core_count as u64) < cache::HUGE_LIMIT_BYTES_MIN {
            // Where the kernel gives them unasked, partly used huge pages would exceed a small limit by over 30 MiB.
            let _ = rustix::thread::disable_transparent_huge_pages(true);
        }
        return Ok(());
    }
    rustix::thread::disable_transparent_huge_pages(true)
        .map_err(|error| format!("--huge-pages: cannot disable huge pages on this kernel: {error}; remove the option"))
}
