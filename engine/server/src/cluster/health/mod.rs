//! Samples the health of a cluster node once a second.
//!
//! ```text
//!   kernel, disk, cores, lease --signals--> pinion-cluster's scores --> the log, and the other nodes
//! ```
//!
//! It runs on the control loop: the admin thread has the lowest priority, and would stall exactly when CPU is scarce.

mod disk;
mod host;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use cache::{Clustering, Policy, ReplicaRole};
use cluster::{Monitor, Signal, Usage, advise};
use environment::Environment;
use reactor::{Clock, HostClock};
use rustix::time::{ClockId, clock_gettime};
use settings::LiveSettings;

use self::disk::Probe;
use self::host::{Counters, Interval};
use crate::control::Control;

const SAMPLE_EVERY: Duration = Duration::from_secs(1);

/// One core's part of a sample.
pub struct CoreUsage {
    /// The ID of its thread.
    pub thread: u32,
    /// The memory that it accounts for.
    pub used_bytes: u64,
    /// The keys that it has evicted so far.
    pub evicted: u64,
}

/// Where the sampler reads the server's state.
pub struct Sources {
    /// The shared cluster state, which also receives the result.
    pub clustering: Clustering,
    /// The link to this node's primary.
    pub replica_role: ReplicaRole,
    /// The current settings.
    pub live: LiveSettings,
    /// The clock that the lease refers to.
    pub clock: HostClock,
    /// Reads the resident memory that no core accounts for.
    pub overhead_bytes: Box<dyn Fn() -> u64 + Send>,
    /// The memory limit to assume if `maxmemory` is not set.
    pub memory_bytes: u64,
    /// Reads the usage of every core.
    pub cores: Box<dyn Fn() -> Vec<CoreUsage> + Send>,
}

/// Starts the sampler and the disk probe.
pub fn start(sources: Sources, control: &Control) {
    let (probe, settings) = (Arc::new(Probe::default()), sources.live.settings().clone());
    let (environment, shared_probe) = (control.environment, Arc::clone(&probe));
    let (monitor, last) = (Monitor::default(), Totals::default());
    let mut sampler = Sampler { sources, probe, monitor, last, linked_us: 0, logged_advice: None };
    sampler.sample();
    control.spawn(repeat(environment, move || sampler.sample()));
    let (path, mut file) = (settings.dir.join(&settings.cluster_config_file).with_extension("probe"), None);
    // A failure is reported through the probe's signals.
    control.spawn(repeat(environment, move || _ = shared_probe.run(environment, &path, &mut file)));
}

async fn repeat(environment: Environment, mut job: impl FnMut() + Send + 'static) {
    loop {
        tokio::time::sleep(SAMPLE_EVERY).await;
        ((), job) = environment.run_job(move || (job(), job)).await;
    }
}

/// The cumulative counters of one sample.
#[derive(Default)]
struct Totals {
    at_us: u64,
    cpu_us: u64,
    used_bytes: u64,
    evicted: u64,
    host: Counters,
}

struct Sampler {
    sources: Sources,
    probe: Arc<Probe>,

    monitor: Monitor,
    last: Totals,
    /// When the link to the primary was last up or not needed; 0 before the first sample.
    linked_us: u64,
    /// The advice that was logged with the warning that this node is degraded; `None` while it is healthy.
    logged_advice: Option<String>,
}

impl Sampler {
    fn sample(&mut self) {
        let now = self.totals();
        let (limit_bytes, policy) = {
            let settings = self.sources.live.settings();
            (settings.maxmemory, settings.maxmemory_policy)
        };
        let limit_bytes = if limit_bytes == 0 { self.sources.memory_bytes } else { limit_bytes };
        let usable_bytes = limit_bytes.saturating_sub((self.sources.overhead_bytes)());
        let interval = Interval {
            length_us: (now.at_us - self.last.at_us).max(1),
            cpu_us: now.cpu_us.saturating_sub(self.last.cpu_us),
            grown_bytes: now.used_bytes.saturating_sub(self.last.used_bytes),
            room_bytes: usable_bytes.saturating_sub(now.used_bytes),
        };
        let mut signals = now.host.since(&self.last.host, interval);
        if policy == Policy::NoEviction {
            signals.push((Signal::Maxmemory, (now.used_bytes as f64 / usable_bytes.max(1) as f64).min(1.0)));
        }
        signals.extend(self.probe.signals(self.sources.live.environment()));
        signals.extend(self.link_signals(now.at_us));
        let evictions_per_s = now.evicted.saturating_sub(self.last.evicted) * 1_000_000 / interval.length_us;
        let slots_to_move = self.sources.clustering.stats().slots_to_move;
        let (used_bytes, cpu_quota_millicores) = (now.used_bytes, now.host.cpu_quota_millicores());
        let usage = Usage { used_bytes, limit_bytes, evictions_per_s, slots_to_move, cpu_quota_millicores };
        let health = self.monitor.observe(&signals, usage);
        self.log(health.is_degraded().then_some(&health.reason));
        self.sources.clustering.stats().health = Some(health);
        self.last = now;
    }

    fn totals(&mut self) -> Totals {
        let (cores, cpu) = ((self.sources.cores)(), clock_gettime(ClockId::ProcessCPUTime));
        let threads = cores.iter().map(|core| core.thread);
        Totals {
            at_us: self.sources.clock.now().mono_us,
            cpu_us: (cpu.tv_sec * 1_000_000 + cpu.tv_nsec / 1000) as u64,
            used_bytes: cores.iter().map(|core| core.used_bytes).sum(),
            evicted: cores.iter().map(|core| core.evicted).sum(),
            host: Counters::read(threads, &|path| {
                io::read_to_string(self.sources.live.environment().kernel_file(path)?).ok()
            }),
        }
    }

    /// The signals for the connections to the leader and to the primary.
    fn link_signals(&mut self, now_us: u64) -> Vec<(Signal, f64)> {
        let link = self.sources.replica_role.stats();
        if link.primary.is_none() || link.is_connected || link.is_awaiting_sync || self.linked_us == 0 {
            self.linked_us = now_us;
        }
        let left_us = self.sources.clustering.leased_until_us().saturating_sub(now_us);
        let lease_us = self.sources.clustering.cluster_state().view.parameters.lease_ms.max(1) * 1000;
        let lease_us = lease_us.min(self.sources.live.settings().lease().as_micros() as u64);
        let mut signals = vec![(Signal::Lease, (1.0 - left_us as f64 / lease_us as f64).max(0.0))];
        // The leader withholds the lease of a primary that waits for a replica.
        signals.retain(|_| self.sources.clustering.stats().awaited.is_none());
        signals.extend(link.primary.map(|_| (Signal::PrimaryLink, (now_us - self.linked_us) as f64 / 1e6)));
        signals
    }

    /// Logs when this node becomes degraded, when advice becomes available, and when it recovers.
    fn log(&mut self, reason: Option<&String>) {
        let Some(reason) = reason else {
            if self.logged_advice.take().is_some() {
                tracing::info!("this node is healthy again");
            }
            return;
        };
        let state = self.sources.clustering.cluster_state();
        let advice = advise(&state.view, &self.sources.clustering.stats().healths).filter(|(id, _)| *id == state.own);
        let advice = advice.map(|(_, command)| format!("; {command} would reduce its load")).unwrap_or_default();
        if self.logged_advice.as_ref().is_none_or(|logged_advice| logged_advice.is_empty() && !advice.is_empty()) {
            tracing::warn!("this node is degraded: {reason}{advice}");
            self.logged_advice = Some(advice);
        }
    }
}
