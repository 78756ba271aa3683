//! Sets up a core's thread, and does its maintenance between ticks.
//!
//! ```text
//! CoreStart --pin, create the ring, startup barrier--> Worker --the runtime's loop--> tick, Maintenance, tick, ...
//! ```
//!
//! Absent on purpose: the ring and how a core sleeps, which depend on the runtime.

use std::fmt;
use std::process;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::Duration;

use cache::{Cache, CacheOptions, CoreId, Policy, Prefault};
use core_affinity::CoreId as CpuId;
use l2::Tier;
use mesh::Port;
use rustix::time::{ClockId, clock_gettime};
use uring::{RingHandle, Wait};

use crate::admin::cores::Reporter;
use crate::admin::http::KEYS_MAX;
use crate::admin::logs::{Logs, in_format};
use crate::handshakes::HandshakeCounts;
use crate::heap;
use crate::notify;
use crate::pace::clock::{Clock, HostClock};
use crate::pace::coalesce::{Coalescer, Sample};
use crate::pace::late::Counters;
use crate::pace::read_queue::BURST_US;
use crate::reactor::core::Core;
use crate::reactor::cores::mesh::{Mesh, MeshMessage};
use crate::reactor::fetch::disk::{Disk, DiskLimits};
use crate::runtime::admin_thread::{BackupSampler, HostReader, HostStats};
use crate::runtime::background::CoreChannels;
use crate::runtime::late_ticks::LateTicks;
use crate::runtime::shared_state::SharedState;
use crate::runtime::shutdown::Participant;
use crate::runtime::start::{self, Banner, Listening};
use crate::settings::{HostLimits, LiveSettings, NumaPolicy, Settings};
use crate::ssd::Storage;

/// The timeout of an SSD read in flight.
const READ_US_MAX: u64 = 500_000;
/// How long a multi-key command waits for all its keys to be read from the SSD.
const TIMEOUT_US: u64 = BURST_US;

/// How often a core publishes its accounted memory, for comparison with the RSS.
const ACCOUNT_EVERY_US: u64 = 1000;
/// How often a core reads the host's stats.
const HOUSEKEEPING_US: u64 = 100_000;

/// The inputs of a core's thread.
pub struct CoreStart {
    /// The core's number.
    pub number: usize,
    /// Its end of the mesh.
    pub port: Port<MeshMessage>,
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
    /// The core's state.
    pub core: Core,
    /// Its clock.
    pub clock: HostClock,
    /// Its listening sockets.
    pub listening: Listening,
    /// Its work between ticks.
    pub maintenance: Maintenance,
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
        let mut cache = new_cache(number, &common, &live, facts.memory_bytes)?;
        let cpu = common.cpus[number];
        let numa_node = cpu.and_then(|cpu| common.nodes.of(cpu));
        bind_memory(&mut cache, numa_node, live.settings().numa)?;
        stats.cores[number].memory.begin(cache.shards.memory().mappings(), numa_node);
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
        let mut core = Core::new(cache, start::connection_limits(&live.settings()), links);
        (core.sleep, core.replication.environment) = (common.environment.sleeper(), common.environment);
        channels.connect(&mut core, common.primary(&live.settings()).is_some());
        if let Some(storage) = &common.storage {
            let (queue, reads_max) = (live.settings().l2_queue_us, live.settings().l2_read_depth.into());
            core.disk = Disk::new(storage.handles(), DiskLimits { queue, read_us_max: READ_US_MAX, reads_max });
        }
        core.cache.server_info_mut().config_file =
            live.file().map(|file| file.display().to_string()).unwrap_or_default();
        let started_us = clock.now().mono_us;
        describe(&mut core, &live.settings(), &facts, kernel, &common.run_id, started_us);
        core.cache.server_info_mut().multiplexing_api = api;
        let cpus = Arc::clone(&common.cpus);
        let maintenance = Maintenance::new(number, live, logs, stats, reporter, common);
        Ok(Some(Worker { core, clock, listening, maintenance, number, api, cpus, facts }))
    }

    /// On the first core, prints the startup banner and notifies the service manager. `ring` describes the kernel
    /// interface. Clients are accepted from the first tick.
    pub fn announce(&self, ring: &dyn fmt::Display) {
        if self.number > 0 {
            return;
        }
        // Cloned, because holding the lock while printing would block CONFIG SET.
        let settings = self.maintenance.settings();
        let block = Banner {
            api: self.api,
            ring,
            cores: &self.cpus,
            cores_allowed: self.facts.cpus as usize,
            http: self.maintenance.common.http_address,
            settings: &settings,
            requires_auth: self.core.cache.requires_auth(),
            host_bytes: self.facts.memory_bytes,
            shards: self.maintenance.common.shard_count,
            listeners: &self.listening.listeners,
        };
        self.maintenance.logs.iter().for_each(|logs| logs.show(in_format(settings.log_format, block.to_string())));
        let version = env!("CARGO_PKG_VERSION");
        tracing::info!("Pinion {version} is listening on {} (pid {})", block.addresses(), process::id());
        if self.core.snapshot_input.is_none() {
            notify::send_state(notify::READY);
        }
        log_approximation(&settings);
    }
}

/// A core's work between ticks: reacting to shutdown requests, changed settings and the host's stats.
pub struct Maintenance {
    number: usize,
    live: LiveSettings,
    logs: Option<Logs>,
    stats: Arc<HostStats>,
    reporter: Reporter,
    common: SharedState,
    is_stopping: bool,
    /// This core's part in a shutdown that may still be cancelled.
    participant: Option<Participant>,
    is_drained: bool,
    policy: Policy,
    revision: u64,
    housekept_us: u64,
    accounted_us: u64,
    preemptions: u64,
    coalescer: Coalescer,
    late_ticks: LateTicks,
    /// Only the first core has one.
    backup_sampler: Option<BackupSampler>,
}

impl Maintenance {
    fn new(
        number: usize,
        live: LiveSettings,
        logs: Option<Logs>,
        stats: Arc<HostStats>,
        reporter: Reporter,
        common: SharedState,
    ) -> Maintenance {
        let (policy, revision) = (live.settings().maxmemory_policy, live.revision());
        let backup_sampler = (number == 0).then(|| BackupSampler::open(common.environment));
        Maintenance {
            number,
            live,
            logs,
            stats,
            reporter,
            common,
            is_stopping: false,
            participant: None,
            is_drained: false,
            policy,
            revision,
            housekept_us: 0,
            accounted_us: 0,
            preemptions: 0,
            coalescer: Coalescer::default(),
            late_ticks: LateTicks::open(),
            backup_sampler,
        }
    }

    /// The files of the SSD tiers, if there are any.
    pub fn storage(&self) -> Option<Arc<Storage>> {
        self.common.storage.clone()
    }

    /// Shows that this core is not stuck.
    #[inline]
    pub fn beat(&self) {
        self.common.pulses.cores[self.number].beat();
    }

    /// A copy of the current settings.
    pub fn settings(&self) -> Settings {
        self.live.settings().clone()
    }

    /// Advances a requested shutdown. Returns true once the core should drain.
    #[inline]
    pub fn is_stopping(&mut self, core: &mut Core) -> bool {
        let is_asked = self.common.stop.load(Ordering::Relaxed) || core.shutdown_request.is_some();
        if (is_asked || self.participant.is_some()) && !self.is_stopping {
            self.begin_stop(core);
        }
        self.is_stopping
    }

    #[cold]
    fn begin_stop(&mut self, core: &mut Core) {
        core.idle_until_us = 0;
        let (shutdown, stop) = (&self.common.shutdown, &self.common.stop);
        if shutdown.may_end(core, &mut self.participant, &self.live, stop) {
            self.is_stopping = true;
            if self.number == 0 {
                notify::send_state(notify::STOPPING);
            }
        }
    }

    /// Marks this core as drained (all its connections are closed), and returns true once all cores are. Until then,
    /// other cores may need its shards.
    pub fn may_end(&mut self) -> bool {
        if !std::mem::replace(&mut self.is_drained, true) {
            self.common.add_drained(1);
        }
        self.have_all_drained()
    }

    /// True once all cores have drained or one has failed. Shards that are still lent then will not return.
    pub fn have_all_drained(&self) -> bool {
        self.common.drained.load(Ordering::Acquire) >= self.common.cpus.len()
    }

    /// Applies changed settings. Returns true if there were any.
    #[inline]
    pub fn apply_settings(&mut self, core: &mut Core) -> bool {
        let has_changed = self.live.revision() != self.revision;
        if has_changed {
            self.apply_changed_settings(core);
        }
        has_changed
    }

    #[cold]
    fn apply_changed_settings(&mut self, core: &mut Core) {
        (self.revision, core.idle_until_us) = (self.live.revision(), 0);
        let settings = self.live.settings();
        core.limits = start::connection_limits(&settings);
        core.cache.apply_settings();
        if self.number > 0 {
            return;
        }
        self.logs.iter_mut().for_each(|logs| logs.apply_settings(&settings));
        if settings.maxmemory_policy != self.policy {
            self.policy = settings.maxmemory_policy;
            log_approximation(&settings);
        }
    }

    /// The `Wait` for a sleep of at most `limit`.
    #[inline]
    pub fn wait(&self, limit: Duration) -> Wait {
        if heap::unreturned_bytes() > 0 { Wait::No } else { self.coalescer.wait(limit) }
    }

    /// Exchanges stats with the admin thread, every 100 ms. Returns true if the core was preempted in the last
    /// interval.
    #[inline(always)]
    pub fn housekeep(&mut self, core: &mut Core) -> bool {
        if self.is_stopping {
            // Hand over the incidents now, without waiting for the interval: this may be the last call.
            self.common.incidents.add(core.cache.incidents());
        }
        self.late_ticks.after_tick(core);
        if heap::unreturned_bytes() > 0 {
            heap::return_some();
        }
        if core.now.mono_us - self.accounted_us >= ACCOUNT_EVERY_US {
            self.accounted_us = core.now.mono_us;
            let bytes = core.resident_bytes() + heap::unreturned_bytes() as u64;
            self.stats.cores[self.number].accounted_bytes.store(bytes, Ordering::Relaxed);
        }
        core.now.mono_us - self.housekept_us >= HOUSEKEEPING_US && self.exchange_stats(core)
    }

    #[cold]
    #[inline(never)]
    fn exchange_stats(&mut self, core: &mut Core) -> bool {
        (self.housekept_us, core.idle_until_us) = (core.now.mono_us, 0);
        self.late_ticks.explain(core, true);
        heap::trim_spares(self.live.settings().maxmemory as usize / core.cache.shards.core_count());
        let (receives, requests) = core.ticks.traffic();
        let Counters { queued_us: waited_us, usage, .. } = self.late_ticks.counters;
        let (loans, disk_reads) = (core.loans.activity, core.disk.stats.reads);
        // A core with real-time priority is there to answer at once, whatever shares its CPU.
        let waited_us = if self.live.settings().realtime_priority > 0 { 0 } else { waited_us };
        self.coalescer.decide(Sample { now_us: core.now.mono_us, waited_us, receives, requests, loans, disk_reads });
        let was_preempted = std::mem::replace(&mut self.preemptions, usage.involuntary_switches) < self.preemptions;
        if let Some(sampler) = &mut self.backup_sampler {
            sampler.check(&self.stats);
        }
        publish(core, self.number, self.common.cpus[self.number], &self.stats);
        heap::set_thread_cache(!core.cache.shards.memory().is_defragmenting());
        publish_tls(core, &self.live, &self.stats.handshakes);
        self.common.incidents.add(core.cache.incidents());
        self.reporter.beat();
        self.beat();
        self.reporter.stats.answer(|| {
            let cpu = clock_gettime(ClockId::ThreadCPUTime);
            core.cache.server_info_mut().thread_cpu_us = (cpu.tv_sec * 1_000_000 + cpu.tv_nsec / 1000) as u64;
            core.cache.report()
        });
        self.reporter.keys.answer(|| core.cache.key_report(KEYS_MAX));
        was_preempted
    }
}

/// Logs how the eviction policy is implemented, if that differs from Redis, and what needs another one.
fn log_approximation(settings: &Settings) {
    let policy = settings.maxmemory_policy;
    if let Some(how) = policy.approximation() {
        tracing::info!("maxmemory-policy {} is approximated: {how}", policy.name());
    }
    if policy == Settings::default().maxmemory_policy {
        tracing::info!(
            "any key can be evicted: set maxmemory-policy noeviction for job queues, and volatile-s3fifo for Symfony's \
             tag-aware cache"
        );
    }
}

/// Passes the host's stats to the cache: the RSS for the memory limit, and the rest for INFO.
fn publish(core: &mut Core, number: usize, cpu: Option<usize>, stats: &HostStats) {
    let resident_bytes = stats.resident_bytes.load(Ordering::Relaxed);
    if let Some(excess_bytes) = stats.excess() {
        core.cache.shards.memory_mut().feedback(excess_bytes);
    }
    let usage = core.cache.usage();
    stats.cores[number].free_bytes.store(usage.segments_retained * usage.segment_bytes, Ordering::Relaxed);
    stats.cores[number].evicted.store(core.cache.shards.removal_counts().evicted, Ordering::Relaxed);
    let facts = core.cache.server_info_mut();
    facts.rss_bytes = resident_bytes;
    facts.placement = stats.cores[number].memory.placement(cpu);
    facts.cpu_user_us = stats.user_us.load(Ordering::Relaxed);
    facts.cpu_system_us = stats.system_us.load(Ordering::Relaxed);
}

/// Passes the handshake counts and the lifetimes of the certificates to the cache, for INFO and metrics.
fn publish_tls(core: &mut Core, live: &LiveSettings, counts: &HandshakeCounts) {
    let (now_s, facts) = (core.now.unix_ms / 1000, core.cache.server_info_mut());
    let tls::Expiries { server_s, client_s, ca_s } = live.tls().current().map(|it| it.expiries).unwrap_or_default();
    let left = |(role, at_s): (_, Option<u64>)| Some((role, at_s?.cast_signed() - now_s.cast_signed()));
    facts.certificates.clear();
    facts.certificates.extend([("server", server_s), ("client", client_s), ("ca", ca_s)].into_iter().filter_map(left));
    [facts.tls_handshakes, facts.tls_resumed, facts.tls_failed] =
        [&counts.completed, &counts.resumed, &counts.failed].map(|count| count.load(Ordering::Relaxed));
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
    common.samples.iter().for_each(|sender| cache.shards.sampler.connect(sender.clone()));
    cache.predictor = common.successors.clone().map(cache::successors::Predictor::new);
    Ok(cache)
}

/// Binds a core's arena to its NUMA node.
fn bind_memory(cache: &mut Cache, numa_node: Option<usize>, policy: NumaPolicy) -> Result<(), String> {
    let Some(numa_node) = numa_node.filter(|_| policy != NumaPolicy::None) else { return Ok(()) };
    match cache.shards.memory_mut().bind_to_node(numa_node, policy == NumaPolicy::Bind) {
        Err(error) if policy == NumaPolicy::Bind => Err(format!(
            "--numa: cannot bind memory to node {numa_node}: {error}; allow mbind in this container, \
             or use --numa prefer"
        )),
        // Without a binding, the kernel usually picks the local node anyway.
        Ok(()) | Err(_) => Ok(()),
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
