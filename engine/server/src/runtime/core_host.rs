//! What the process does for a core between its ticks: shutdowns, changed settings and the exchange of stats.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use cache::Policy;
use reactor::{Core, Host, LateTicks, Maintenance, Pacing, ShutdownState, Signals};
use rustix::time::{ClockId, clock_gettime};
use settings::{LiveSettings, Settings};

use crate::admin::cores::Reporter;
use crate::admin::http::KEYS_MAX;
use crate::admin::logs::Logs;
use crate::handshakes::HandshakeCounts;
use crate::notify;
use crate::runtime::admin_thread::{BackupSampler, HostStats};
use crate::runtime::shared_state::SharedState;
use crate::runtime::shutdown::Participant;
use crate::runtime::start;

/// One core's link to the rest of the process.
pub struct CoreHost {
    /// The state that all cores share.
    pub common: SharedState,
    /// The logger, whose level follows the settings.
    pub logs: Option<Logs>,
    number: usize,
    live: LiveSettings,
    stats: Arc<HostStats>,
    reporter: Reporter,
    /// This core's part in a shutdown that may still be cancelled.
    participant: Option<Participant>,
    policy: Policy,
    /// Only the first core has one.
    backup_sampler: Option<BackupSampler>,
}

impl CoreHost {
    /// Creates the host of core `number`.
    pub fn new(
        number: usize,
        live: LiveSettings,
        logs: Option<Logs>,
        stats: Arc<HostStats>,
        reporter: Reporter,
        common: SharedState,
    ) -> CoreHost {
        let policy = live.settings().maxmemory_policy;
        let backup_sampler = (number == 0).then(|| BackupSampler::open(common.environment));
        CoreHost { common, logs, number, live, stats, reporter, participant: None, policy, backup_sampler }
    }

    /// A copy of the current settings.
    pub fn settings(&self) -> Settings {
        self.live.settings().clone()
    }

    /// Calls `serve`, which runs the core's loop, with the maintenance for that loop.
    pub fn maintain<T>(mut self, late_ticks: LateTicks, serve: impl FnOnce(Maintenance<'_>) -> T) -> T {
        let (stop, pulses) = (Arc::clone(&self.common.stop), Arc::clone(&self.common.pulses));
        let (live, stats) = (self.live.clone(), Arc::clone(&self.stats));
        let signals = Signals {
            stop: &stop,
            settings_revision: live.revision_counter(),
            accounted_bytes: &stats.cores[self.number].accounted_bytes,
            pulse: &pulses.cores[self.number],
        };
        serve(Maintenance::new(&mut self, signals, late_ticks))
    }
}

impl Host for CoreHost {
    fn pacing(&self) -> Pacing {
        let Settings { spin_us, realtime_priority, maxmemory, .. } = *self.live.settings();
        Pacing { spin_us, is_realtime: realtime_priority > 0, memory_bytes: maxmemory }
    }

    fn apply_settings(&mut self, core: &mut Core) {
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

    fn exchange_stats(&mut self, core: &mut Core) {
        if let Some(sampler) = &mut self.backup_sampler {
            sampler.check(&self.stats);
        }
        publish(core, self.number, self.common.cpus[self.number], &self.stats);
        publish_tls(core, &self.live, &self.stats.handshakes);
        self.common.pulses.cores[self.number].is_script_busy.store(core.cache.is_refusing(), Ordering::Relaxed);
        if core.periodic.is_busy() || core.cache.has_incidents() {
            self.stats.note_activity();
        }
        self.take_incidents(core);
        self.reporter.stats.answer(|| {
            let cpu = clock_gettime(ClockId::ThreadCPUTime);
            core.cache.server_info_mut().thread_cpu_us = (cpu.tv_sec * 1_000_000 + cpu.tv_nsec / 1000) as u64;
            core.cache.report()
        });
        self.reporter.keys.answer(|| core.cache.key_report(KEYS_MAX));
    }

    fn take_incidents(&mut self, core: &mut Core) {
        self.common.incidents.add(core.cache.incidents());
    }

    fn advance_shutdown(&mut self, core: &mut Core) -> ShutdownState {
        let is_news = core.shutdown_request.is_some();
        let may_end = self.common.shutdown.may_end(core, &mut self.participant, &self.live, &self.common.stop);
        if is_news || may_end && self.number == 0 {
            self.common.environment.notify();
        }
        if !may_end {
            return if self.participant.is_some() { ShutdownState::Preparing } else { ShutdownState::Serving };
        }
        if self.number == 0 {
            notify::send_state(notify::STOPPING);
        }
        ShutdownState::Draining
    }

    fn note_drained(&mut self) {
        self.common.add_drained(1);
    }

    fn have_all_drained(&self) -> bool {
        self.common.drained.load(Ordering::Acquire) >= self.common.cpus.len()
    }
}

/// Logs how the eviction policy is implemented, if that differs from Redis, and what needs another one.
pub fn log_approximation(settings: &Settings) {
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
