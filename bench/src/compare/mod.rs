//! `pinion-bench compare`: runs the same load against each installed server in interleaved rounds, so that background
//! noise affects all of them equally.
//!
//! Every server gets the same cores, and a thread for each. The main result is server CPU time per request, since
//! closed-loop rates and latencies depend on the load generator as much as on the server.

pub mod cells;
mod generator;
pub mod memory;
pub mod report;
mod syscalls;
mod workloads;

use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cells::Cell;
use generator::{Demands, External, GeneratorKind};
use harness::about::About;
use harness::clock::{self, Clock};
use harness::host::{self, Machine};
use harness::progress::Progress;
use harness::stats::grouped;
use harness::{cpu, files, print};
use memory::MemoryOptions;
use report::{CellReport, CompareReport, Round};
use syscalls::SyscallCounter;

use crate::load::drive::{Load, Pacing, Until, drive};
use crate::load::protocol::Protocol;
use crate::load::schedule::Arrivals;
use crate::load::workload::Workload;
use crate::load::{self, RequestOptions};
use crate::rounds::{Rounds, check_stop};
use crate::servers::lock::MachineLock;
use crate::servers::peer::{self, Kind, Peer};
use crate::servers::{ServerProcess, rss_bytes};

/// Warm-up before each measurement. System calls are counted during the first warm-up, because counting slows the
/// server.
const WARM_UP: Duration = Duration::from_millis(300);

/// Flags of `pinion-bench compare`.
#[derive(clap::Args)]
#[command(mut_arg("ratio", |ratio| ratio.default_value_if("generator", "redis-benchmark", "1:1")))]
pub struct Options {
    /// Servers to compare
    #[arg(long, value_delimiter = ',', default_value = "pinion,floor,pogocache,redis,valkey,memcached")]
    servers: Vec<String>,
    /// Override or add a server, as in `valkey-je=env LD_PRELOAD=libjemalloc.so.2 valkey-server`; the name starts with
    /// the kind of server. A command that contains the word port in braces runs verbatim with the port substituted, and
    /// may have any name if it speaks RESP
    #[arg(long = "server", value_name = "NAME=COMMAND")]
    programs: Vec<String>,
    /// Also run Pinion on glommio, as `pinion-glommio`, if it was built with that feature
    #[arg(long)]
    glommio: bool,
    /// The program that sends the requests
    #[arg(long, value_enum, default_value_t = GeneratorKind::Pinion)]
    generator: GeneratorKind,
    /// The binary of an external generator [default: from PATH]
    #[arg(long, value_name = "PATH")]
    generator_program: Option<PathBuf>,
    /// Cores for the servers; each server gets a thread for each
    #[arg(long, alias = "server-core", value_delimiter = ',', default_value = "0")]
    server_cores: Vec<usize>,
    /// Core for the load
    #[arg(long, default_value_t = 1)]
    load_core: usize,
    /// Client connections
    #[arg(long, short, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    connections: u32,
    /// Requests in flight per connection; one comparison per value
    #[arg(long, short = 'P', value_delimiter = ',', default_value = "1,16")]
    pipeline: Vec<u32>,
    #[command(flatten)]
    requests: RequestOptions,
    /// Compare several workloads: NAME:FLAGS, as in 'large:-d 4k --ratio 1:1'
    #[arg(long, value_name = "NAME:FLAGS", value_parser = workloads::parse)]
    workload: Vec<(String, RequestOptions)>,
    /// Add a workload for each common command on collections
    #[arg(long)]
    types: bool,
    /// Add application workloads: a leaderboard, shopping carts, sessions
    #[arg(long)]
    scenarios: bool,
    /// Rounds; the servers take turns within each
    #[arg(long, short, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Seconds per server and round
    #[arg(long, short, default_value_t = 3.0)]
    seconds: f64,
    /// Also run at these rates, or at shares such as 10%,70% of the slowest server's closed-loop rate
    #[arg(long, value_delimiter = ',')]
    rate: Vec<Rate>,
    /// Open loop: how the requests are spread over time [default: poisson]
    #[arg(long, value_enum)]
    arrivals: Option<Arrivals>,
    /// Memory that each server may use, MiB
    #[arg(long, default_value_t = 8192)]
    limit_mib: u64,
    #[command(flatten)]
    memory: MemoryOptions,
    /// Write the report here as JSON, for `report`
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Rate {
    PerSecond(f64),
    /// A share of the slowest server's closed-loop rate.
    Share(f64),
}

impl FromStr for Rate {
    type Err = String;

    fn from_str(text: &str) -> Result<Rate, String> {
        let (digits, is_share) = match text.strip_suffix('%') {
            Some(digits) => (digits, true),
            None => (text, false),
        };
        match digits.parse::<f64>() {
            Ok(number) if is_share && number > 0.0 && number < 100.0 => Ok(Rate::Share(number / 100.0)),
            Ok(number) if !is_share && number > 0.0 && number.is_finite() => Ok(Rate::PerSecond(number)),
            _ => Err("expected requests per second above 0, or a share between 0% and 100%".into()),
        }
    }
}

/// Runs the comparison. Fails if any server returned a wrong reply.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    clock::seconds(options.seconds)?;
    let external = options.external_generator()?;
    let _turn = MachineLock::take(stop)?;
    host::pin_to(options.load_core)?;
    let mut servers = options.servers.clone();
    let name = Kind::PinionGlommio.name();
    if options.glommio && !servers.iter().any(|server| server == name) {
        servers.push(name.to_owned());
    }
    let (peers, absent) = peer::find_all(&servers, &options.programs)?;
    if peers.is_empty() {
        return Err(io::Error::other("none of the servers is installed"));
    }
    // With several workloads, keys per read can differ between them, so the report as a whole gets the default of 1.
    let has_kinds = options.types || options.scenarios || !options.workload.is_empty();
    let keys_per_get = if has_kinds { 1 } else { options.requests.keys_per_get };
    let setting = options.setting(external.as_ref());
    let (machine, about) = (Machine::read(options.server_cores[0]), Some(About::new(setting.clone())));
    let mut report = CompareReport { machine, setting, keys_per_get, absent, about, ..CompareReport::default() };
    if options.server_cores == [options.load_core] {
        report.notes.push("server and load share a core: rates and latencies are not meaningful".into());
    } else if options.server_cores.contains(&options.load_core) {
        report.notes.push("the load shares a core with each server, which lowers rates and raises latencies".into());
    }
    print::opening(report.headline().trim_end(), options.json.is_some())?;
    let mut outcome = Ok(());
    if options.memory.is_wanted() {
        report.memory = memory::measure(&options.memory, &peers, options, stop)?;
    } else {
        outcome = options.workloads().iter().try_for_each(|(name, requests)| {
            let key_digits = external.as_ref().map_or(0, External::key_digits);
            let workload = Workload { key_digits, ..requests.workload() };
            Comparison { options, external: external.as_ref(), name, workload, stop }.run(&peers, &mut report)
        });
    }
    if stop.load(Ordering::Relaxed) {
        outcome = Ok(());
        report.notes.push("interrupted: only completed rounds are shown".into());
    }
    report.notes.extend(outcome.as_ref().err().map(|error| format!("ended early: {error}")));
    let told = print::line(format_args!("\n{}", report.describe()));
    if let Some(path) = &options.json {
        files::write_json(path, &report)?;
    }
    let faults = report.cells.iter().map(CellReport::fault_count).sum();
    outcome.and(load::verdict(faults, report.cells.iter().filter_map(|cell| cell.broken).sum())).and(told)
}

/// The comparison of speed under one workload.
struct Comparison<'a> {
    options: &'a Options,
    external: Option<&'a External>,
    name: &'a str,
    workload: Workload,
    stop: &'a AtomicBool,
}

impl Comparison<'_> {
    /// Measures the closed loops and then the open ones. Completed rounds are added to `report` even after a failure.
    fn run(&self, peers: &[Peer], report: &mut CompareReport) -> io::Result<()> {
        let mut servers = Vec::new();
        for peer in peers {
            let started = self.start_filled(peer);
            check_stop(self.stop)?;
            match started {
                Ok(server) => {
                    report.servers.extend(Some(peer.describe()).filter(|line| !report.servers.contains(line)));
                    servers.push(server);
                }
                Err(error) => report.absent.push(error.to_string()),
            }
        }
        let (pipelines, first) = (&self.options.pipeline, report.cells.len());
        self.run_rounds(&servers, pipelines.iter().map(|&pipeline| (pipeline, None)), &mut report.cells)?;
        let mut open = Vec::new();
        for &pipeline in pipelines {
            let rates = self.options.rate.iter().filter_map(|rate| rate.per_second(pipeline, &report.cells[first..]));
            open.extend(rates.map(|rate| (pipeline, Some(rate))));
        }
        self.run_rounds(&servers, open.into_iter(), &mut report.cells)
    }

    fn start_filled(&self, peer: &Peer) -> io::Result<ServerProcess> {
        let protocol = peer.kind.protocol();
        let failed = |why: String| io::Error::other(format!("{}: {why}", peer.name));
        if !self.workload.commands.is_empty() && protocol != Protocol::Resp {
            return Err(failed("--command requires RESP".into()));
        }
        if let Some(external) = self.external.filter(|external| !external.speaks(protocol)) {
            return Err(failed(format!("{} requires RESP", external.name())));
        }
        let server = ServerProcess::start(peer, &self.options.server_cores, self.options.limit_mib)?;
        load::fill_with(&server.target, protocol, &self.workload, self.stop)
            .map_err(|error| failed(error.to_string()))?;
        Ok(server)
    }

    /// Measures each server under each of `loops`: a pipeline depth, and the rate if the loop is open.
    fn run_rounds(
        &self,
        servers: &[ServerProcess],
        loops: impl Iterator<Item = (u32, Option<f64>)>,
        results: &mut Vec<CellReport>,
    ) -> io::Result<()> {
        let mut cells = Vec::new();
        for ((pipeline, open_rate), server) in loops.flat_map(|it| servers.iter().map(move |server| (it, server))) {
            let rss_bytes = rss_bytes(server.process.pid()).ok();
            let setup = CellReport {
                workload: self.name.to_owned(),
                pipeline,
                open_rate,
                is_rate_limited: open_rate.is_some() && self.external.is_some(),
                rss_bytes_per_item: rss_bytes.map(|bytes| bytes as f64 / self.workload.key_count as f64),
                ..CellReport::default()
            };
            cells.push(Cell::new(server, setup));
        }
        let progress = Progress::new("compare");
        let rounds = Rounds { count: self.options.rounds, on_progress: &|part| progress.set(part), stop: self.stop };
        let (series, outcome) = rounds.run_groups(&mut cells, servers.len(), |cell, round| {
            let name = &cell.server.name;
            progress.label(format!("{name} P={} round {}", cell.report.pipeline, round + 1));
            self.measure(cell, round).map_err(|error| io::Error::new(error.kind(), format!("{name}: {error}")))
        });
        results.extend(cells.into_iter().zip(series).filter(|(_, series)| !series.0.is_empty()).map(Cell::finish));
        outcome
    }

    fn measure(&self, cell: &mut Cell<'_>, round: u64) -> io::Result<Round> {
        let Comparison { options, external, stop, .. } = *self;
        let (duration, workload) = (clock::seconds(options.seconds)?, self.workload.of_round(round));
        let arrivals = options.arrivals.unwrap_or(Arrivals::Poisson);
        let pacing = cell.report.open_rate.map_or(Pacing::Closed, |rate| Pacing::Open { rate, arrivals });
        let base = Load { connections: options.connections as usize, pacing, ..cell.load(&workload) };
        let load = |duration| Load { until: Until::Elapsed(duration), ..base.clone() };
        // The warm-up always uses our own generator, so its system calls say nothing about another's.
        let counts_calls = round == 0 && external.is_none();
        let calls = counts_calls.then(|| SyscallCounter::count(cell.server.process.pid(), WARM_UP)).flatten();
        // The warm-up must last longer than the counting of system calls, which starts slightly later.
        let warm_up = drive(&load(if calls.is_some() { 3 * WARM_UP } else { WARM_UP }), &|_| {}, stop)?;
        let rate = warm_up.tally.answered() as f64 / (warm_up.elapsed_ns as f64 / 1e9);
        if let Some(calls_per_second) = calls.and_then(SyscallCounter::per_second) {
            cell.report.syscalls_per_request = Some(calls_per_second / rate);
        }
        let busy_ns = || options.server_cores.iter().map(|core| cpu::core_busy_ns(*core)).sum::<Option<u64>>();
        let (busy_before, clock) =
            (busy_ns().filter(|_| !options.server_cores.contains(&options.load_core)), Clock::start());
        let outcome = match external {
            None => drive(&load(duration), &|_| {}, stop)?,
            Some(external) => external.drive(&load(duration), duration, rate, stop)?,
        };
        let foreign_share = busy_before.zip(busy_ns()).map(|(before, after)| {
            after.saturating_sub(before + outcome.server_cpu_ns.unwrap_or(0)) as f64
                / (clock.now().max(1) * options.server_cores.len() as u64) as f64
        });
        check_stop(stop)?;
        Ok(Round { foreign_share, ..cell.count(&outcome) })
    }
}

impl Rate {
    /// The rate for one pipeline depth; `None` if there is no closed-loop rate to take a share of.
    fn per_second(self, pipeline: u32, closed: &[CellReport]) -> Option<f64> {
        let cells = closed.iter().filter(|cell| cell.pipeline == pipeline);
        let slowest = cells.map(|cell| cell.rounds.median(|round| round.rate)).min_by(f64::total_cmp);
        match self {
            Rate::PerSecond(rate) => Some(rate),
            Rate::Share(share) => Some(share * slowest?),
        }
    }
}

impl Options {
    /// The workloads to compare, with their names.
    fn workloads(&self) -> Vec<(String, RequestOptions)> {
        let mut kinds = self.workload.clone();
        kinds.extend(workloads::of(workloads::TYPES).filter(|_| self.types));
        kinds.extend(workloads::of(workloads::SCENARIOS).filter(|_| self.scenarios));
        if kinds.is_empty() {
            kinds.push((String::new(), self.requests.clone()));
        }
        kinds
    }

    /// Finds the external generator, if one is wanted, and checks that it can honor the other flags.
    fn external_generator(&self) -> io::Result<Option<External>> {
        let Some(external) = External::find(self.generator, self.generator_program.as_deref())? else {
            return Ok(None);
        };
        if self.memory.is_wanted() {
            return Err(io::Error::other(format!("{} cannot be used to measure memory", external.name())));
        }
        let demands =
            Demands { seconds: self.seconds, has_rate: !self.rate.is_empty(), has_arrivals: self.arrivals.is_some() };
        for (_, requests) in self.workloads() {
            external.check(&requests.workload(), &demands)?;
        }
        Ok(Some(external))
    }

    fn setting(&self, external: Option<&External>) -> String {
        let one = |requests: &RequestOptions| {
            format!(
                "{}{} keys {}, SET:GET {}, values {}",
                grouped(requests.keys),
                load::per_get(requests.keys_per_get),
                requests.distribution,
                requests.ratio,
                requests.value_bytes,
            )
        };
        let several: Vec<String> =
            self.workload.iter().map(|(name, requests)| format!("{name}: {}", one(requests))).collect();
        let requests = if several.is_empty() { one(&self.requests) } else { several.join("; ") };
        let generator = external.map_or_else(String::new, |external| format!(", {}", external.name()));
        let Options { connections, rounds, seconds, server_cores, .. } = self;
        let threads = if server_cores.len() > 1 { format!("{} threads, ", server_cores.len()) } else { String::new() };
        format!("{threads}{connections} connections, {requests}, {rounds} rounds of {seconds} s{generator}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::Series;

    #[test]
    fn rates_are_numbers_or_shares() {
        assert_eq!("100000".parse(), Ok(Rate::PerSecond(100_000.0)));
        assert_eq!("70%".parse(), Ok(Rate::Share(0.7)));
        for text in ["", "0", "-1", "0%", "100%", "x%", "inf"] {
            assert!(text.parse::<Rate>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_share_is_of_the_slowest_server_at_the_same_pipeline() {
        let cells = [(1, 100.0), (1, 200.0), (16, 1000.0)].map(|(pipeline, rate)| CellReport {
            pipeline,
            rounds: Series(vec![Round { rate, ..Round::default() }]),
            ..CellReport::default()
        });
        let rates = [1, 16, 2].map(|pipeline| Rate::Share(0.5).per_second(pipeline, &cells));
        assert_eq!(rates, [Some(50.0), Some(500.0), None]);
    }
}
