//! `cluster`: starts a local cluster, injects faults while clients write, and reports downtime and lost writes.
//!
//! ```text
//!   nodes (servers) <-- setup: forms the cluster      writer, stale_client --replies--> history: consistent?
//!     ^    proxy: connections between nodes                                               |
//!     '---- run: one fault at a time <---- console: key presses                           '--> outcome
//! ```
//!
//! Invariants
//! - A write that WAIT has confirmed survives the death of its primary.
//! - No client reads an older value after a newer one, unless a failover lost the newer one.
//! - A replaced primary serves no requests.
//! - A planned change loses nothing, and a failover loses only what the server reports.

mod bulk;
mod console;
mod failovers;
mod failures;
mod fault;
mod handover;
mod history;
pub mod outcome;
mod resize;
mod run;
mod stale_client;
mod traffic;
pub mod write_stats;
mod writer;

use std::collections::HashMap;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;
use std::time::Duration;

use clap::Args;
use harness::about::About;
use harness::clock::{Clock, nanos};
use harness::cluster::{Launch, Nodes, setup};
use harness::files;
use harness::print;
use harness::seeds::with_repeat_command;
use harness::stats::grouped;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::console::Console;
use self::fault::{Kind, Series};
use self::history::History;
use self::outcome::{ClusterReport, Fault};
use self::run::Run;
use self::traffic::Traffic;
use self::writer::Writer;

const PRIMARIES_MAX: isize = 100;
/// Each node's proxy has an address in one /24.
const PROXIED_NODES_MAX: usize = 254;
/// With fewer zones, one of them holds a majority of the voters.
const ZONES_MIN: u16 = 3;
/// Memory of a node without preloaded keys.
const MEMORY_MB: u64 = 256;
/// A smaller cluster loses its quorum when one node dies.
const NODES_MIN: usize = 3;
/// The minimum cluster size when two nodes die at once.
const NODES_MIN_LEADER: usize = 5;
/// The pause between faults, so that the chart shows the normal rate.
const FAULT_INTERVAL: Duration = Duration::from_secs(1);

/// Flags of `pinion-bench cluster`.
#[derive(Args)]
pub struct Options {
    /// Primaries to start on this machine
    #[arg(long, value_name = "MASTERS", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    local: u16,
    /// Replicas of each primary
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(0..=5))]
    replicas: u16,
    /// Data cores of each node
    #[arg(long, value_name = "NUMBER", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    node_cores: u16,
    /// Spread the nodes over this many zones, with replicas outside their primary's zone
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(2..=100))]
    zones: Option<u16>,
    /// Write this many 100-byte keys first, and verify them after the last fault
    #[arg(long, value_name = "KEYS", default_value_t = 0, requires = "kills")]
    preload: u32,
    /// Inject this many faults and exit; without it, press k to inject one
    #[arg(long, value_name = "NUMBER")]
    kills: Option<u32>,
    /// Faults to inject in turn: kill, pause, cut, leader, zone, delay, one-way, handover, upgrade, grow, shrink;
    /// grow:9 is nine in a row
    #[arg(long, value_delimiter = ',', default_value = "kill")]
    faults: Vec<Series>,
    /// Latency that the delay fault adds in each direction
    #[arg(long, value_name = "MS", default_value_t = 100)]
    delay_ms: u32,
    /// How long pause, cut, delay and one-way last
    #[arg(long, value_name = "MS", default_value_t = 3000)]
    hold_ms: u32,
    /// Total writes per second; 0 is unlimited
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(0..=1_000_000))]
    rate: u32,
    /// Clients per initial primary, each with one write in flight
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u16).range(2..=64))]
    clients: u16,
    /// Server binary [default: pinion next to this program, or on PATH]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// Server binary to upgrade to; the next upgrade switches back [default: --server]
    #[arg(long, value_name = "PATH")]
    next_server: Option<PathBuf>,
    /// Keep the logs of the nodes in this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the results as an HTML page
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Write the results as JSON, for `report`
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Extra flags for the servers
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Runs until all faults are done or the user quits. Fails if the cluster violated a guarantee.
/// `page` renders the results for `--report`.
pub fn run(options: &Options, stop: &AtomicBool, page: fn(&ClusterReport) -> String) -> io::Result<()> {
    let shard_count = usize::from(options.local);
    let node_count_max = options.check()?;
    let launch = options.launch()?;
    let rng = StdRng::seed_from_u64(options.seed);
    let clock = Clock::start();
    let console = Console::open(options.kills.is_none())?;
    let nodes = Nodes::start(shard_count * options.group_size(), node_count_max, launch)?;
    let addresses = nodes.all.iter().map(|node| node.address).collect();
    let traffic = Traffic::new(clock, addresses, shard_count);
    let mut run = Run {
        nodes,
        traffic: &traffic,
        history: History::new(),
        maps: Vec::new(),
        addresses: HashMap::new(),
        preloaded_checked: 0,
        console: &console,
        stop,
        rng,
        faults: Vec::new(),
        wants_kill: false,
        line: (0, 0),
    };
    let outcome = options.drive(&mut run);
    console.clear();
    if let Err(error) = outcome.as_ref()
        && error.kind() != io::ErrorKind::Interrupted
    {
        // If the run failed, still report the faults so far, but return the run's error rather than the report's.
        if !run.faults.is_empty() {
            let _ = options.report(&run, page);
        }
        // If no node has ever answered, the flags are at fault, not the seed.
        let has_begun = !run.addresses.is_empty();
        return outcome.map_err(|error| if has_begun { with_repeat_command(error, options.seed) } else { error });
    }
    options.report(&run, page)
}

/// Stops the clients on drop, even if the run fails.
struct Clients<'a>(&'a Traffic);

impl Drop for Clients<'_> {
    fn drop(&mut self) {
        self.0.end();
    }
}

fn invalid<T>(text: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::InvalidInput, text))
}

impl Options {
    fn group_size(&self) -> usize {
        usize::from(1 + self.replicas)
    }

    /// One pass through the `--faults` list, with each series expanded.
    fn kinds(&self) -> impl Iterator<Item = Kind> + Clone {
        self.faults.iter().flat_map(|series| std::iter::repeat_n(series.kind, series.count.into()))
    }

    fn is_proxied(&self) -> bool {
        self.kinds().any(|kind| matches!(kind, Kind::Cut | Kind::Delay | Kind::OneWay))
    }

    /// Checks that the cluster can survive each fault in turn. Returns its largest number of nodes.
    fn check(&self) -> io::Result<usize> {
        let kills = self.kills.map_or(usize::MAX, |kills| kills as usize);
        // `PRIMARIES_MAX` passes through the fault list are enough to check: a pass either leaves the number of
        // primaries unchanged, or moves it at least one step towards a limit.
        let count = kills.min(self.kinds().count() * PRIMARIES_MAX as usize);
        let mut masters = self.local as isize;
        let mut node_count_max = masters as usize * self.group_size();
        for kind in self.kinds().cycle().take(count) {
            masters += kind.growth();
            if !(1..=PRIMARIES_MAX).contains(&masters) {
                return invalid(&format!("a cluster here has 1 to {PRIMARIES_MAX} primaries: give fewer --kills"));
            }
            let node_count = masters as usize * self.group_size();
            node_count_max = node_count_max.max(node_count);
            if self.replicas == 0 && kind.growth() == 0 {
                return invalid("only grow and shrink work without replicas: give --replicas 1");
            }
            if node_count < NODES_MIN && kind.growth() == 0 {
                return invalid("two nodes lose their quorum when one dies: give --replicas 2, or --local 3");
            }
            if kind == Kind::Leader && node_count < NODES_MIN_LEADER {
                return invalid("two dead nodes of four leave no majority: give --local 3 for --faults leader");
            }
            if kind == Kind::Zone && self.zones < Some(ZONES_MIN) {
                return invalid(
                    "a majority of voters must survive the loss of a zone: give --zones 3 for --faults zone",
                );
            }
        }
        if self.is_proxied() && node_count_max > PROXIED_NODES_MAX {
            return invalid(&format!(
                "network faults work with up to {PROXIED_NODES_MAX} nodes: give a smaller --local"
            ));
        }
        Ok(node_count_max)
    }

    /// Validates the options and builds the launch configuration.
    fn launch(&self) -> io::Result<Launch> {
        if self.kills.is_none() && !io::stdin().is_terminal() {
            return invalid("interactive mode needs a terminal: give --kills NUMBER");
        }
        let Some(server) = self.server.clone().or_else(harness::program::pinion) else {
            return invalid("pinion was not found next to this program or on PATH: build it, or give --server PATH");
        };
        let servers = [server.clone(), self.next_server.clone().unwrap_or(server)];
        for (server, flag) in servers.iter().zip(["--server", "--next-server"]) {
            if !server.is_file() {
                return invalid(&format!(
                    "{} is not executable: give the server binary with {flag} PATH",
                    server.display()
                ));
            }
        }
        let core_count = thread::available_parallelism().map_or(1, usize::from);
        if usize::from(self.node_cores) > core_count {
            return invalid(&format!("this machine has too few cores: give --node-cores {core_count}"));
        }
        if let Some(logs) = &self.logs {
            std::fs::create_dir_all(logs)
                .or_else(|error| invalid(&format!("cannot create {}: {error}", logs.display())))?;
        }
        Ok(Launch {
            servers,
            group_size: self.group_size(),
            zone_count: self.zones.map(usize::from),
            node_core_count: self.node_cores.into(),
            memory_mb: MEMORY_MB + ((u64::from(self.preload) * bulk::ITEM_BYTES_MAX) >> 20),
            logs: self.logs.clone(),
            core_count,
            is_cluster: true,
            is_proxied: self.is_proxied(),
            flags: self.flags.clone(),
        })
    }

    /// Forms the cluster and prints how to connect to it.
    fn form_cluster(&self, run: &mut Run<'_>) -> io::Result<()> {
        setup::form(run, run.traffic.shard_count)?;
        run.await_healthy()?;
        let (seconds, port) = (run.traffic.clock.now() as f64 / 1e9, run.nodes.all[0].address.port());
        let (masters, replicas) = (self.local, self.local * self.replicas);
        print::opening(
            format_args!(
                "{masters} primaries and {replicas} replicas ready after {seconds:.1} s:\n\n  redis-cli -c -p {port}\n"
            ),
            self.json.is_some() || self.report.is_some(),
        )?;
        if run.console.has_keys() {
            let what =
                if self.kinds().all(|kind| kind == Kind::Kill) { "kills a primary" } else { "injects the next fault" };
            print::line(format_args!("k {what}, q quits"))?;
        }
        Ok(())
    }

    /// Forms the cluster, starts the clients and injects the faults.
    fn drive(&self, run: &mut Run<'_>) -> io::Result<()> {
        let traffic = run.traffic;
        let lane_count = traffic.shard_count * usize::from(self.clients);
        let every = Duration::from_secs(lane_count as u64).checked_div(self.rate).unwrap_or_default();
        thread::scope(|scope| {
            let _clients = Clients(traffic);
            self.form_cluster(run)?;
            bulk::preload(run, self.preload.into())?;
            for number in 0..lane_count {
                // Only one client per shard sends WAIT. If all did, a dead replica would look like an outage.
                let sends_wait = self.replicas > 0 && number < traffic.shard_count;
                let lane = Writer::new(traffic, number, sends_wait);
                scope.spawn(move || lane.run(every));
            }
            let (mut left, mut kinds) = (self.kills, self.kinds().cycle());
            let mut calm_since = traffic.clock.now();
            while left != Some(0) {
                run.idle()?;
                let is_due = left.is_some() && traffic.clock.now() > calm_since + nanos(FAULT_INTERVAL);
                if is_due || std::mem::take(&mut run.wants_kill) {
                    run.inject(kinds.next().expect("there is a fault by default"), self)?;
                    run.console.clear();
                    print::line(run.faults.last().expect("it was just done"))?;
                    run.recover()?;
                    left = left.map(|left| left - 1);
                    calm_since = traffic.clock.now();
                }
            }
            // Restarting the last nodes may also have lost writes.
            bulk::read_all(run)?;
            failovers::audit(run, self.kinds().all(Kind::is_planned), calm_since, &mut Fault::default())?;
            bulk::check_preloaded(run, self.preload.into())
        })
    }

    /// Prints and writes the results. Fails if a guarantee was violated.
    fn report(&self, run: &Run<'_>, page: fn(&ClusterReport) -> String) -> io::Result<()> {
        let shared = run.traffic.shared();
        let findings = &run.history.findings;
        let replicas = if self.replicas == 1 { "a replica" } else { &format!("{} replicas", self.replicas) };
        let rate = if self.rate == 0 { "unlimited".to_owned() } else { grouped(self.rate.into()) };
        let title = format!("{} primaries with {replicas} each, {rate} writes per second", self.local);
        let in_faults: u64 = run.faults.iter().map(Fault::violations).sum();
        let report = ClusterReport {
            about: About::new(title),
            seconds: run.traffic.clock.now() as f64 / 1e9,
            writes: shared.pulse.writes,
            errors: shared.pulse.errors,
            faults: run.faults.clone(),
            violations: findings.descriptions.clone(),
            violations_between: findings.violations() - findings.preloaded_wrong - in_faults,
            preloaded: run.preloaded_checked,
            preloaded_wrong: findings.preloaded_wrong,
            pulse: shared.pulse.report(),
        };
        let descriptions = if report.faults.is_empty() { Ok(()) } else { print::line(&report) };
        if let Some(path) = &self.json {
            files::write_json(path, &report)?;
        }
        if let Some(path) = &self.report {
            files::write(path, |out| out.write_all(page(&report).as_bytes()))?;
            print::line(format_args!("wrote {}", path.display()))?;
        }
        if findings.violations() > 0 {
            findings.descriptions.iter().for_each(print::stderr);
            let error = io::Error::other(format!("found {} consistency violations", findings.violations()));
            return Err(with_repeat_command(error, self.seed));
        }
        descriptions
    }
}
