//! Runs a load on one or more threads, and merges their results.
//!
//! Connections are opened before the first request, so an unreachable server is reported at once.

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use client::SlotMap;
use harness::clock::{Clock, Nanos, nanos};
use harness::{cpu, host};
use uring::{EpollRing, KernelRing, Setup};

use super::client::{Client, ThreadConfig};
use super::counters::Counters;
use super::host_gaps::{self, HostReport};
use super::protocol::Protocol;
use super::schedule::{Arrivals, Schedule};
use super::socket::{Handshake, OpenSocket};
use super::target::Target;
use super::versions::Versions;
use super::workload::{Generator, Order, Workload};

/// The ring's sizes: large enough to receive pipelined replies on many connections at once.
const RING: Setup = Setup { sq_entries: 4096, cq_entries: 32768, buffer_count: 1024, buffer_bytes: 16 * 1024 };

/// The parameters of a load.
#[derive(Clone)]
pub struct Load<'a> {
    /// The server.
    pub target: &'a Target,
    /// The wire protocol.
    pub protocol: Protocol,
    /// Credentials, as `[USER:]PASSWORD`.
    pub credentials: Option<&'a str>,
    /// The database to select.
    pub database: u32,
    /// Number of clients, at least 1.
    pub connections: usize,
    /// The pipeline depth, at least 1.
    pub pipeline: u32,
    /// The requests.
    pub workload: &'a Workload,
    /// The order of the keys.
    pub order: Order,
    /// When requests are sent.
    pub pacing: Pacing,
    /// When the run ends.
    pub until: Until,
    /// Whether values are compared with what was written.
    pub verifies: bool,
    /// The server's PID, to measure its CPU time.
    pub pid: Option<u32>,
    /// Threads, which share the clients evenly.
    pub threads: usize,
    /// Cores to pin the threads to, round-robin. If empty, they inherit the caller's affinity.
    pub cores: &'a [usize],
    /// Route each key to the cluster node that serves it.
    pub is_cluster: bool,
    /// Reconnect after this many requests.
    pub reconnect_after: Option<u64>,
    /// The real-time priority of the threads, or 0.
    pub priority: u8,
    /// The CPUs on which the host's gaps are recorded.
    pub watched_cpus: &'a [usize],
}

/// When requests are sent.
#[derive(Clone, Copy, Debug)]
pub enum Pacing {
    /// When the previous ones have been answered.
    Closed,
    /// On a schedule.
    Open {
        /// Requests per second.
        rate: f64,
        /// The distribution of the gaps between requests.
        arrivals: Arrivals,
    },
}

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub enum Until {
    /// After this many requests.
    Requests(u64),
    /// After this much time.
    Elapsed(Duration),
}

/// The result of a run.
pub struct Outcome {
    /// Counts and latencies.
    pub tally: Counters,
    /// From the first request to the last reply.
    pub elapsed_ns: Nanos,
    /// CPU time that the server's process used meanwhile.
    pub server_cpu_ns: Option<u64>,
    /// The server's ticks by mode, and its context switches.
    pub server_usage: cpu::Usage,
    /// CPU time that the load used.
    pub client_cpu_ns: u64,
    /// Threads that the load ran on.
    pub threads: usize,
    /// Open loop: the target rate, in requests per second.
    pub asked_rate: Option<f64>,
    /// Keys per read.
    pub keys_per_get: u32,
}

/// Called periodically with the completed fraction of the run.
pub type OnProgress<'a> = &'a (dyn Fn(f64) + Sync);

impl<'a> Load<'a> {
    /// A closed loop of one thread, one connection and one request at a time, for a second.
    pub fn new(target: &'a Target, protocol: Protocol, workload: &'a Workload) -> Load<'a> {
        Load {
            target,
            protocol,
            credentials: None,
            database: 0,
            connections: 1,
            pipeline: 1,
            workload,
            order: Order::Drawn,
            pacing: Pacing::Closed,
            until: Until::Elapsed(Duration::from_secs(1)),
            verifies: false,
            pid: None,
            threads: 1,
            cores: &[],
            is_cluster: false,
            reconnect_after: None,
            priority: 0,
            watched_cpus: &[],
        }
    }

    fn handshake(&self) -> Handshake {
        Handshake::new(self.protocol, self.credentials, self.database)
    }
}

/// One thread's share of the load.
struct Part<'a> {
    load: &'a Load<'a>,
    number: usize,
    count: usize,
    lines: Vec<OpenSocket>,
    slots: Option<SlotMap>,
    versions: Option<Arc<Versions>>,
}

/// Runs `load` to its end, or until `stop` is set.
///
/// # Errors
/// The server is unreachable, or all connections failed.
pub fn drive(load: &Load<'_>, on_progress: OnProgress<'_>, stop: &AtomicBool) -> io::Result<Outcome> {
    let slots = if load.is_cluster { Some(load.target.slot_map(load.credentials)?) } else { None };
    let count = load.threads.clamp(1, load.connections);
    let versions = load.verifies.then(|| Arc::new(Versions::new(load.workload.key_count)));
    let mut parts = Vec::with_capacity(count);
    for number in 0..count {
        let clients = share(load.connections as u64, number, count);
        let nodes = load.target.nodes(slots.as_ref());
        let lines =
            (0..clients).flat_map(|_| nodes.iter().map(OpenSocket::open)).collect::<io::Result<Vec<OpenSocket>>>()?;
        parts.push(Part { load, number, count, lines, slots: slots.clone(), versions: versions.clone() });
    }
    let cpu_before = load.pid.map(cpu::process_ns).transpose()?;
    let usage_before = load.pid.map(cpu::Usage::of).unwrap_or_default();
    let clock = Clock::start();
    let run = |part: Part<'_>| part.run(&clock, on_progress, stop);
    let run_all = || match parts.len() {
        1 if load.cores.is_empty() && load.priority == 0 => parts.into_iter().map(run).collect(),
        _ => thread::scope(|scope| {
            let threads: Vec<_> = parts.into_iter().map(|part| scope.spawn(|| run(part))).collect();
            threads.into_iter().map(|thread| thread.join().expect("the load does not panic")).collect()
        }),
    };
    let (outcomes, gaps): (Vec<io::Result<(Counters, u64)>>, _) =
        host_gaps::watching(load.watched_cpus, &clock, run_all)?;
    let elapsed_ns = clock.now();
    // If the server has exited, its CPU time is no longer readable.
    let cpu_after = load.pid.and_then(|pid| cpu::process_ns(pid).ok());
    let server_usage = load.pid.map(cpu::Usage::of).unwrap_or_default().since(&usage_before);
    let server_cpu_ns = cpu_before.zip(cpu_after).map(|(before, after)| after.saturating_sub(before));
    let (mut tally, mut client_cpu_ns) = (Counters::new(), 0);
    for outcome in outcomes {
        let (part, cpu_ns) = outcome?;
        tally.merge(&part);
        client_cpu_ns += cpu_ns;
    }
    tally.host = (!load.watched_cpus.is_empty()).then(|| HostReport::of(std::mem::take(&mut tally.times), gaps));
    let keys_per_get = load.workload.keys_per_get;
    // Time spent waiting for replies that never arrive does not count.
    let elapsed_ns = if tally.ended_ns > 0 { tally.ended_ns } else { elapsed_ns };
    let asked_rate = match load.pacing {
        Pacing::Closed => None,
        Pacing::Open { rate, .. } => Some(rate),
    };
    let threads = count;
    Ok(Outcome { tally, elapsed_ns, server_cpu_ns, server_usage, client_cpu_ns, threads, asked_rate, keys_per_get })
}

/// The share of `total` for part `number` of `count`.
fn share(total: u64, number: usize, count: usize) -> u64 {
    total / count as u64 + u64::from((number as u64) < total % count as u64)
}

impl Part<'_> {
    /// Returns the thread's counters and its CPU time.
    fn run(self, clock: &Clock, on_progress: OnProgress<'_>, stop: &AtomicBool) -> io::Result<(Counters, u64)> {
        let load = self.load;
        if let Some(core) = load.cores.get(self.number % load.cores.len().max(1)) {
            host::pin_to(*core)?;
        }
        if load.priority > 0 {
            host_gaps::raise_priority(0, load.priority)?;
        }
        // Setting up a ring takes milliseconds, so it comes before the schedule.
        match KernelRing::new(RING) {
            Ok(ring) => self.run_on(ring, clock, on_progress, stop),
            // Some containers forbid io_uring. The epoll fallback costs the load more CPU.
            Err(_) => self.run_on(EpollRing::new(RING)?, clock, on_progress, stop),
        }
    }

    fn run_on(
        self,
        ring: impl uring::Ring,
        clock: &Clock,
        on_progress: OnProgress<'_>,
        stop: &AtomicBool,
    ) -> io::Result<(Counters, u64)> {
        let Part { load, number, count, lines, slots, versions } = self;
        let seed = load.workload.seed.wrapping_add(number as u64 * 0x9e37_79b9);
        let workload = Workload { seed, ..load.workload.clone() };
        let generator = Generator::new(&workload, load.protocol, load.order, versions);
        let (cpu_before, began) = (cpu::own_thread_ns(), clock.now());
        let (budget, deadline) = match load.until {
            Until::Requests(total) => (share(total, number, count), Nanos::MAX),
            Until::Elapsed(duration) => (u64::MAX, began + nanos(duration)),
        };
        let pace = match load.pacing {
            Pacing::Closed => None,
            Pacing::Open { rate, arrivals } => {
                Some(Schedule::new(rate / count as f64, load.pipeline, arrivals, began, seed))
            }
        };
        let config = ThreadConfig {
            protocol: load.protocol,
            pipeline: load.pipeline,
            budget,
            deadline,
            pace,
            verifies: load.verifies,
            handshake: load.handshake(),
            reconnect_after: load.reconnect_after,
            slots: slots.clone(),
            is_realtime: load.priority > 0,
            times_max: if load.watched_cpus.is_empty() { 0 } else { host_gaps::REQUESTS_MAX },
        };
        let nodes = load.target.nodes(slots.as_ref());
        let open_socket = |node: usize| OpenSocket::begin(nodes.get(node).unwrap_or(load.target));
        let on_progress_tick = |now: Nanos, answered: u64| {
            if number == 0 {
                let (part, whole) = match load.until {
                    Until::Requests(_) => (answered as f64, budget as f64),
                    Until::Elapsed(_) => (now as f64, deadline as f64),
                };
                on_progress((part / whole.max(1.0)).min(1.0));
            }
        };
        let mut tally =
            Client::new(ring, clock, config, generator, lines, &open_socket).run(&on_progress_tick, stop)?;
        tally.ended_ns = tally.ended_ns.saturating_sub(began);
        Ok((tally, cpu::own_thread_ns().saturating_sub(cpu_before)))
    }
}
