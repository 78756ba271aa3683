//! Sets up a core's thread.
//!
//! ```text
//! CoreStart --pin, create the ring, startup barrier--> Worker --the runtime's loop--> tick, tick, ...
//! ```
//!
//! Absent on purpose: the ring and how a core sleeps, which depend on the runtime.

use std::fmt;
use std::fs;
use std::path::Path;
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;

use cache::{Cache, CacheOptions, CoreId, Prefault, Territory};
use core_affinity::CoreId as CpuId;
use l2::Tier;
use reactor::{BURST_US, Clock, Core, Disk, DiskLimits, HostClock, LateTicks, Mesh, MeshPort, QueueLimit};
use settings::{HostLimits, LiveSettings, NumaPolicy, Settings, cgroups};
use uring::RingHandle;

use crate::admin::cores::Reporter;
use crate::admin::logs::{Logs, in_format};
use crate::notify;
use crate::runtime::admin_thread::{HostReader, HostStats};
use crate::runtime::background::CoreChannels;
use crate::runtime::core_host::{CoreHost, log_approximation};
use crate::runtime::shared_state::SharedState;
use crate::runtime::start::{self, Banner, Listening};

/// The timeout of an SSD read in flight, unless `l2-queue-us` is longer.
const READ_US_MAX: u64 = 500_000;
/// How long a multi-key command waits for all its keys to be read from the SSD.
const TIMEOUT_US: u64 = BURST_US;

/// The inputs of a core's thread.
pub struct CoreStart {
    /// The core's number.
    pub number: usize,
    /// Its end of the mesh.
    pub port: MeshPort,
    /// The state that all cores share.
    pub common: SharedState,
    /// The CPU to pin it to, or `None` if the kernel chooses.
    pub cpu: Option<usize>,
    /// The current settings.
    pub live: LiveSettings,
    /// The logger, whose level follows the settings.
    pub logs: Option<Logs>,
    /// The host's limits.
    pub facts: HostLimits,
    /// Its listening sockets.
    pub listening: Listening,
    /// Process and per-core stats, shared with the admin thread.
    pub stats: Arc<HostStats>,
    /// Reports this core's state to the admin thread.
    pub reporter: Reporter,
    /// The SSD tiers of its shards, in shard order. Empty without an SSD.
    pub tiers: Vec<Tier>,
    /// Its channels to the background threads.
    pub channels: CoreChannels,
    /// Hands the prefaulting of this core's memory to the admin thread, which outlives the core's thread.
    pub hand_over: mpsc::Sender<Prefault>,
}

/// A core that is ready to serve.
pub struct Worker {
    /// The core's state. It is boxed, because every frame that passes it on would keep a copy on the stack.
    pub core: Box<Core>,
    /// Its clock.
    pub clock: HostClock,
    /// Its listening sockets.
    pub listening: Listening,
    /// Its link to the rest of the process.
    pub host: CoreHost,
    /// The readings that explain its late ticks.
    pub late_ticks: LateTicks,
    number: usize,
    api: &'static str,
    cpus: Arc<[Option<usize>]>,
    facts: HostLimits,
}

impl CoreStart {
    /// Pins this thread to its CPU, and publishes its thread ID for the admin thread.
    ///
    /// # Errors
    /// The process may no longer use that CPU.
    pub fn pin_thread(&self) -> Result<(), String> {
        if let Some(cpu) = self.cpu
            && !core_affinity::set_for_current(CpuId { id: cpu })
        {
            return Err(format!("cannot pin a thread to core {cpu}; choose others with --cores"));
        }
        self.stats.cores[self.number].thread.store(thread_id(), Ordering::Relaxed);
        Ok(())
    }
}

impl Worker {
    /// Maps the core's memory, waits for the other cores and builds its state. `kernel` is the kernel's release and
    /// `api` the I/O interface, for INFO and the startup banner. Returns `None` if another core has failed to start.
    ///
    /// # Errors
    /// The memory cannot be mapped or bound.
    pub fn new(
        start_args: CoreStart,
        ring: RingHandle,
        kernel: &str,
        api: &'static str,
    ) -> Result<Option<Worker>, String> {
        let CoreStart {
            number,
            port,
            common,
            live,
            logs,
            facts,
            listening,
            stats,
            reporter,
            tiers,
            channels,
            hand_over,
            ..
        } = start_args;
        let mut clock = common.clock.clone();
        common.territories.into_iter().for_each(|all| reactor::heap::settle_in(all.of(number)));
        let mut cache = new_cache(number, &common, &live, facts.memory_bytes)?;
        if let Some(all) = common.territories {
            bind_memory(&mut cache, all.of(number), live.settings().numa)?;
            stats.cores[number].memory.begin(all, all.of(number).node());
        }
        cache.shards.memory().prefault().into_iter().for_each(|prefault| _ = hand_over.send(prefault));
        cache.shards.raise_cas(0, clock.now().unix_ms);
        if common.storage.is_some() {
            cache.set_tiers(tiers, TIMEOUT_US);
        }
        common.origins.iter().for_each(|origins| cache.set_origins(Arc::clone(origins)));
        if let Some(clustering) = &common.clustering {
            cache.join_cluster(clustering.clone());
        }
        if number == 0 && !common.environment.is_simulated() {
            super::startup_pages::release();
        }
        let Some(handles) = common.barrier.wait(number, ring) else { return Ok(None) };
        // Every core has its buffers now. Do not wait for the admin thread: a small cache fills up in 100 ms.
        HostReader::open(common.environment).refresh_memory(&stats);
        stats.excess().into_iter().for_each(|excess_bytes| cache.shards.memory_mut().feedback(excess_bytes));
        let links = Mesh::new(port, handles, common.loads.clone(), common.loan_table.clone());
        let mut core = Box::new(Core::new(cache, start::connection_limits(&live.settings()), links));
        (core.sleep, core.replication.environment) = (common.environment.sleeper(), common.environment);
        core.periodic.heartbeat = Arc::clone(&reporter.heartbeat);
        channels.connect(&mut core, common.primary(&live.settings()).is_some());
        if let Some(storage) = &common.storage {
            core.disk = Disk::new(storage.handles(), disk_limits(&live.settings()));
        }
        core.cache.server_info_mut().config_file =
            live.file().map(|file| file.display().to_string()).unwrap_or_default();
        let started_us = clock.now().mono_us;
        describe(&mut core, &live.settings(), &facts, kernel, &common.run_id, started_us);
        core.cache.server_info_mut().multiplexing_api = api;
        let cpus = Arc::clone(&common.cpus);
        let late_ticks = LateTicks::open(&cgroups("cpu", &|path: &Path| fs::read_to_string(path).ok()));
        let host = CoreHost::new(number, live, logs, stats, reporter, common);
        Ok(Some(Worker { core, clock, listening, host, late_ticks, number, api, cpus, facts }))
    }

    /// On the first core, prints the startup banner and notifies the service manager. `ring` describes the kernel
    /// interface. Clients are accepted from the first tick.
    pub fn announce(&self, ring: &dyn fmt::Display) {
        if self.number > 0 {
            return;
        }
        // Cloned, because holding the lock while printing would block CONFIG SET.
        let settings = self.host.settings();
        let block = Banner {
            api: self.api,
            ring,
            cores: &self.cpus,
            cores_allowed: self.facts.cpus as usize,
            http: self.host.common.http_address,
            settings: &settings,
            requires_auth: self.core.cache.requires_auth(),
            host_bytes: self.facts.memory_bytes,
            shards: self.host.common.shard_count,
            listeners: &self.listening.listeners,
        };
        self.host.logs.iter().for_each(|logs| logs.show(in_format(settings.log_format, block.to_string())));
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!("Pinion {version} is listening on {} (pid {})", block.addresses(), process::id());
        if self.core.snapshot_input.is_none() {
            notify::send_state(notify::READY);
        }
        log_approximation(&settings);
    }
}

/// Creates the empty cache of core `number`.
fn new_cache(
    number: usize,
    common: &SharedState,
    live: &LiveSettings,
    host_memory_bytes: u64,
) -> Result<Cache, String> {
    let core_count = common.cpus.len();
    let options = CacheOptions {
        routing: common.routing,
        shard_count: common.shard_count,
        core: CoreId(number as u16),
        core_count,
        host_memory_bytes,
        memory_budget: common.memory_budget.clone(),
        config: Box::new(live.clone()),
        stopwatch: common.environment.stopwatch(),
        script_cache: common.script_cache.clone(),
        saves: common.saves.clone(),
        replica_role: common.replica_role.clone(),
        primary_role: common.primary_role.clone(),
    };
    let mut cache = Cache::new(options)
        .map_err(|error| format!("cannot map memory: {error}; raise its limit (ulimit -v), or name fewer --cores"))?;
    cache.use_dictionaries(common.dictionaries.clone());
    (cache.status, cache.advice) = (common.status.clone(), common.advice.clone());
    cache.keys_turn = common.keys_turn.clone();
    common.samples.iter().for_each(|sender| cache.shards.sampler.connect(sender.clone()));
    cache.predictor = common.successors.clone().map(cache::successors::Predictor::new);
    Ok(cache)
}

/// Binds a core's arena to its NUMA node.
fn bind_memory(cache: &mut Cache, territory: Territory, policy: NumaPolicy) -> Result<(), String> {
    let numa_node = territory.node().unwrap_or(0);
    match cache.shards.memory_mut().set_territory(territory) {
        Err(error) if policy == NumaPolicy::Bind => Err(format!(
            "--numa: cannot bind memory to node {numa_node}: {error}; allow mbind in this container, \
             or use --numa prefer"
        )),
        // Without a binding, the kernel usually picks the local node anyway.
        Ok(()) | Err(_) => Ok(()),
    }
}

fn disk_limits(settings: &Settings) -> DiskLimits {
    let queue_us = settings.l2_queue_us.map(u64::from);
    DiskLimits {
        queue: queue_us.map_or(QueueLimit::Burst, QueueLimit::Us),
        read_us_max: READ_US_MAX.max(queue_us.unwrap_or(0)),
        reads_max: settings.l2_read_depth.into(),
    }
}

/// Sets the INFO fields that never change.
fn describe(core: &mut Core, settings: &Settings, host: &HostLimits, kernel: &str, run_id: &str, started_us: u64) {
    let facts = core.cache.server_info_mut();
    facts.process_id = process::id();
    facts.tcp_port = settings.client_port();
    facts.direct_ports = [settings.direct_ports, settings.tls_direct_ports];
    facts.run_id = run_id.to_owned();
    facts.os = format!("Linux {kernel}");
    facts.executable = std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default();
    facts.host_memory_bytes = host.memory_bytes;
    facts.cpus_available = host.cpus.into();
    facts.started_us = started_us;
}

fn thread_id() -> u32 {
    u32::try_from(rustix::thread::gettid().as_raw_nonzero().get()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_queue_time_also_extends_the_reads_in_flight() {
        for (l2_queue_us, read_us_max) in [(None, 500_000), (Some(2000), 500_000), (Some(5_000_000), 5_000_000)] {
            assert_eq!(disk_limits(&Settings { l2_queue_us, ..Settings::default() }).read_us_max, read_us_max);
        }
    }
}
