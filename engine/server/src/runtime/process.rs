//! The process's main function: loads the settings, opens logs and listeners, and starts a thread per core.
//!
//! The main thread then becomes the control thread. The signal handler stops the cores through a flag that each checks
//! once per tick. Their sleep is bounded, so they react within 100 ms.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread;

use l2::Tier;

use crate::admin::event_log::EventLog;
use crate::admin::log_writer::write_stream;
use crate::admin::logs::{self, Logs};
use crate::admin::signals::Signals;
use crate::admin::{cores, http};
use crate::cluster::{health, nodes_file};
use crate::persistence::data_files::{self, DataFiles};
use crate::persistence::load_plan::LoadPlan;
use crate::runtime::background::{BackgroundThreads, has_ended};
use crate::runtime::control::{Control, HostStats};
use crate::runtime::numa::NumaNodes;
use crate::runtime::realtime;
use crate::runtime::shared_state::SharedState;
use crate::runtime::start::print_error;
use crate::runtime::worker::CoreStart;
use crate::runtime::{check, epoll, origins, placement, start, uring};
use crate::settings::{
    self, Environment, Files, HostLimits, Imported, LiveSettings, Loaded, LogFormat, Runtime, Settings, Startup,
    read_file,
};
use crate::ssd::{self, Storage};
use crate::threads::start_thread;

/// Why the server did not start, or had to stop.
#[derive(Debug)]
pub enum Failure {
    /// A message that still has to be printed to standard error.
    Unreported(String),
    /// The reason has already been logged.
    Logged,
}

impl From<String> for Failure {
    fn from(line: String) -> Failure {
        Failure::Unreported(line)
    }
}

/// Runs the server until it is shut down.
///
/// # Errors
/// The server could not start, or had to stop.
pub fn main() -> Result<(), Failure> {
    let signals = Signals::install()?;
    let args: Vec<_> = std::env::args_os().collect();
    // This needs nothing from the host, not even /proc.
    if let Some(text) = settings::help_or_version(&args).map_err(|error| error.to_string())? {
        show(&text);
        return Ok(());
    }
    let (facts, environment) = (host_facts()?, Environment { variables: std::env::vars_os().collect(), matching });
    let loaded = match settings::load(args, &environment, &read_file, &facts).map_err(|error| error.to_string())? {
        Startup::Run(loaded) => *loaded,
        Startup::Check { loaded, is_offline } => return Ok(check(&loaded, is_offline)?),
        Startup::HealthCheck(settings) => return Ok(check::health(&settings)?),
        Startup::Draft { table, dsn } => {
            show(&origin::draft(&table, dsn.as_deref()).map_err(|why| format!("--draft-origin: {why}"))?);
            return Ok(());
        }
        Startup::Print(text) => {
            show(&text);
            return Ok(());
        }
        Startup::Import(path) => return Ok(import(&path, &facts)?),
    };
    grow_descriptor_table(loaded.settings.maxclients.min(facts.clients_max));
    let logs = Logs::begin(&loaded.settings)?;
    let is_json = loaded.settings.log_format == LogFormat::Json;
    let ended = serve(loaded, signals, &logs, facts).map_err(|line| {
        if is_json || logs.is_in_file() {
            tracing::error!("{line}");
        }
        // A JSON log on the console must contain only JSON. In all other cases the reason is also printed plainly.
        match is_json && !logs.is_in_file() && tracing::enabled!(tracing::Level::ERROR) {
            true => Failure::Logged,
            false => Failure::Unreported(line),
        }
    });
    logs.finish();
    ended
}

/// Starts the health sampler of a cluster node.
fn start_health(
    common: &SharedState,
    live: &LiveSettings,
    stats: &Arc<HostStats>,
    memory_bytes: u64,
) -> Result<(), String> {
    let Some(clustering) = common.clustering.clone() else { return Ok(()) };
    let (stats, replica_role, clock) = (Arc::clone(stats), common.replica_role.clone(), common.clock.clone());
    let host = Arc::clone(&stats);
    let overhead_bytes = Box::new(move || host.excess().unwrap_or(0).max(0).cast_unsigned());
    let cores = Box::new(move || {
        stats
            .cores
            .iter()
            .map(|core| health::CoreUsage {
                thread: core.thread.load(Ordering::Relaxed),
                used_bytes: core.accounted_bytes.load(Ordering::Relaxed),
                evicted: core.evicted.load(Ordering::Relaxed),
            })
            .collect()
    });
    health::start(
        health::Sources { clustering, replica_role, live: live.clone(), clock, overhead_bytes, memory_bytes, cores },
        has_ended(common),
    )
}

/// Starts all threads, and returns when they have stopped.
fn serve(mut loaded: Loaded, signals: Signals, logs: &Logs, facts: HostLimits) -> Result<(), String> {
    let stop = Arc::new(AtomicBool::new(false));
    signals.stop_with(&stop)?;
    prepare_process(&mut loaded)?;
    let cpus = placement::choose(&loaded.settings, &placement::allowed_cpus())?;
    configure_huge_pages(&loaded.settings, cpus.len())?;
    let tls = loaded.settings.load_tls().map_err(|error| error.to_string())?;
    let listenings = start::listen(&loaded.settings, cpus.len(), loaded.given.contains(&"memcached-port"))?;
    let tls_listeners = start::listen_with_tls(&loaded.settings, cpus.len())?;
    let pages_listener = http::listen(&loaded.settings)?;
    // Arc: shared by all threads. A core reads it once every 100 ms, never per request.
    let stats = Arc::new(HostStats::new(cpus.len()));
    let _priority_thread = realtime::start(loaded.settings.realtime_priority, &stats)?;
    let (hand_over, prefault) = mpsc::channel();
    let (cores, reporters) = cores::Cores::new(cpus.len());
    let files = DataFiles::open(&loaded.settings)?;
    let (clustering, node_files) = nodes_file::open(&loaded.settings)?.unzip();
    let mut origin_thread = origins::OriginThread::new(&loaded.settings, cpus.len());
    origin_thread.configure(std::mem::take(&mut loaded.origins))?;
    let origins = Some(Arc::clone(&origin_thread.origins));
    let (run, uring_error) = runtime(&loaded.settings, cpus.len())?;
    let (seed, storage, mut tiers) = open_storage(&loaded.settings, cpus.len())?;
    let plan = LoadPlan::new(&loaded.settings, storage.as_ref().map(Storage::pairing), &tiers);
    let common = SharedState::new(&cpus, stop, seed, storage.map(Arc::new), &loaded.settings);
    let common = SharedState { script_cache: stats.scripts.clone(), uring_error, clustering, origins, ..common };
    origin_thread.follow_cluster(&common);
    let http_address = pages_listener.as_ref().and_then(|listener| listener.local_addr().ok());
    let (sender, samples) = cache::sample::sample_queue();
    let common = SharedState { http_address, samples: Some(sender), ..common };
    let live = LiveSettings::new(loaded, facts);
    live.tls().replace(tls);
    let control = Control::new(cores, &common, &live, pages_listener, (prefault, samples))?;
    let (mut background, mut channels) = BackgroundThreads::start(&common, &live, &files, (plan, node_files))?;
    background.start_handshakes(tls_listeners, &mut channels, (&common, &live), &stats.handshakes)?;
    live.guard_with(move |before, after| files.prepare_change(before, after));
    start_health(&common, &live, &stats, facts.memory_bytes)?;
    let set_origins = Box::new(|templates| origin_thread.configure(templates));
    let event_log =
        EventLog::new(signals, logs.clone(), live.clone(), common.incidents.clone(), read_file, set_origins);
    let ends = mesh::mesh(cpus.len()).into_iter().zip(reporters).zip(listenings).zip(channels);
    let start_args = ends.enumerate().map(|(number, (((port, reporter), listening), channels))| CoreStart {
        number,
        port,
        common: common.clone(),
        cpu: cpus[number],
        live: live.clone(),
        logs: logs.clone(),
        facts,
        listening,
        stats: Arc::clone(&stats),
        reporter,
        tiers: std::mem::take(&mut tiers[number]),
        channels,
        hand_over: hand_over.clone(),
    });
    let (threads, mut ended) = start_cores(start_args, run, &common);
    drop(hand_over);
    control.run(&stats, event_log, || threads.iter().all(thread::JoinHandle::is_finished));
    for thread in threads {
        ended = ended.and(thread.join().map_err(|_| "a thread has panicked".to_owned())?);
    }
    ended = ended.and(background.join(&common));
    origin_thread.stop();
    if ended.is_ok() {
        tracing::info!("stopped");
    }
    ended
}

/// Logs the warnings about the settings, and applies those that concern the whole process.
fn prepare_process(loaded: &mut Loaded) -> Result<(), String> {
    // CONFIG GET must report a path that does not depend on the working directory.
    if let Ok(dir) = std::path::absolute(&loaded.settings.dir) {
        (loaded.settings.dir, loaded.requested.dir) = (dir.clone(), dir);
    }
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    check_host(loaded)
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
fn glommio() -> (RunCore, CheckRuntime) {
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
    let Some(opened) = ssd::open(settings, core_count)? else { return Ok((crate::random::random(), None, by_core)) };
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
    let (barrier, stop) = (Arc::clone(&start_args.common.barrier), Arc::clone(&start_args.common.stop));
    let (drained, core_count) = (Arc::clone(&start_args.common.drained), start_args.common.cpus.len());
    let shutdown = Arc::clone(&start_args.common.shutdown);
    let name = format!("pinion-core-{}", start_args.number);
    let body = move || {
        // If one core fails, the others must not start or continue.
        run(start_args).inspect_err(|_| {
            barrier.abort();
            stop.store(true, Ordering::Relaxed);
            shutdown.end_now();
            // Count all cores as drained, so that none waits for this one.
            drained.fetch_add(core_count, Ordering::AcqRel);
        })
    };
    start_thread(&name, body)
}

type CoreThread = thread::JoinHandle<Result<(), String>>;

/// Implements `--check-config`: reports whether the server would start, without listening.
fn check(loaded: &Loaded, is_offline: bool) -> Result<(), String> {
    check_host(loaded)?;
    check::listeners(&loaded.settings)?;
    logs::check(&loaded.settings)?;
    data_files::check_directory("--dir", &loaded.settings.dir)?;
    loaded.settings.load_tls().map_err(|error| error.to_string())?;
    placement::choose(&loaded.settings, &placement::allowed_cpus())?;
    let mut warnings = loaded.warnings.clone();
    ssd::check(&loaded.settings, &mut warnings)?;
    match loaded.settings.runtime {
        Runtime::Auto | Runtime::Epoll => {}
        Runtime::Uring => uring::check().map_err(|error| error.to_string())?,
        Runtime::Glommio => glommio().1(&loaded.settings)?,
    }
    let access = loaded.settings.bucket_access();
    match is_offline {
        true => origin::check_offline(&loaded.origins, &access)?,
        false => origin::check(&loaded.origins, &access)?.iter().for_each(|line| show(&format_args!("{line}\n"))),
    }
    for warning in &warnings {
        print_error(warning);
    }
    match &loaded.file {
        Some(file) => show(&format_args!("{}: settings ok\n", file.display())),
        None => show(&"settings ok\n"),
    }
    Ok(())
}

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

/// Rejects a tuning plan (`--plan`) that was made for a host with other CPUs or NUMA nodes.
fn check_host(loaded: &Loaded) -> Result<(), String> {
    let Some(plan) = loaded.settings.plan.as_ref().filter(|_| !loaded.planned_nodes.is_empty()) else { return Ok(()) };
    match NumaNodes::read(&|path| fs::read_to_string(path).ok()).difference(&loaded.planned_nodes) {
        None => Ok(()),
        Some(what) => {
            Err(format!("--plan: {} is for another host: {what}; run pinion-tune plan on this host", plan.display()))
        }
    }
}

/// Translates a redis.conf to TOML. Prints the TOML to standard output, and notes on the conversion to standard error.
fn import(path: &Path, facts: &HostLimits) -> Result<(), String> {
    let files = Files { read: &read_bytes, matching: &matching };
    let Imported { toml, remarks, problem } =
        settings::import(path, &files, facts).map_err(|error| error.to_string())?;
    show(&toml);
    for remark in remarks {
        // A closed standard error is not a failure.
        let _ = write_stream(io::stderr(), format!("{remark}\n").as_bytes());
    }
    match problem {
        None => Ok(()),
        Some(problem) => Err(format!("the server would not start with these settings: {problem}")),
    }
}

/// The files that match a pattern, by the rules of glob(3).
fn matching(pattern: &str) -> Vec<PathBuf> {
    let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
    glob::glob_with(pattern, options).map(|found| found.flatten().collect()).unwrap_or_default()
}

/// Like `read_file`, for a file that may not be UTF-8.
fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(settings::FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Prints to standard output, ignoring errors such as a closed pipe.
pub fn show(text: &dyn std::fmt::Display) {
    let mut out = io::stdout();
    let _ = write!(out, "{text}").and_then(|()| out.flush());
}

fn host_facts() -> Result<HostLimits, String> {
    let read = |path: &Path| fs::read_to_string(path).ok();
    let memory_bytes = settings::memory_allowed(&read).ok_or("cannot read /proc/meminfo; mount /proc")?;
    let files = raise_descriptor_limit().map_err(|error| format!("cannot read the limit of open files: {error}"))?;
    let clients_max = u32::try_from(files).unwrap_or(u32::MAX).saturating_sub(settings::DESCRIPTORS_RESERVED);
    let cpus = (placement::allowed_cpus().len() as u32).clamp(1, settings::cpu_quota(&read).unwrap_or(u32::MAX));
    Ok(HostLimits { memory_bytes, clients_max, cpus })
}

/// Makes the kernel allocate its table of descriptors now. Once there are threads, each growth stops the accepting core
/// for milliseconds.
fn grow_descriptor_table(clients: u32) {
    /// The table takes 8 bytes per descriptor.
    const DESCRIPTORS_MAX: u32 = 128 * 1024;
    let last = (clients + settings::DESCRIPTORS_RESERVED).min(DESCRIPTORS_MAX) - 1;
    let _ = rustix::io::fcntl_dupfd_cloexec(io::stderr(), last as i32);
}

/// Raises the soft limit on open files to the hard limit, and returns the limit in effect.
fn raise_descriptor_limit() -> io::Result<u64> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let hard = limit.maximum.unwrap_or(u64::MAX);
    if limit.current != limit.maximum {
        // Some containers refuse this, and the soft limit then stays.
        if setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum }).is_err() {
            return Ok(limit.current.unwrap_or(hard));
        }
    }
    Ok(hard)
}
