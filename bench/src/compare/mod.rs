//! `pinion-bench compare`: runs the same load against each installed server in interleaved rounds, so that background
//! noise affects all of them equally.
//!
//! The server runs on one core and the load on another. The main result is server CPU time per request, since
//! closed-loop rates and latencies depend on the load generator as much as on the server.

pub mod cells;
mod generator;
pub mod lock;
pub mod memory;
pub mod peer;
pub mod process;
pub mod report;
mod spread;
mod syscalls;
mod workloads;

use std::io;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use cells::{Cell, Loop};
use generator::{Demands, External, GeneratorKind};
use lock::MachineLock;
use memory::MemoryOptions;
use peer::{Kind, Peer};
use process::ServerProcess;
use report::CompareReport;
use syscalls::SyscallCounter;

use crate::about::About;
use crate::files;
use crate::host::{self, Machine};
use crate::load::drive::{Load, Pacing, Until, drive};
use crate::load::protocol::Protocol;
use crate::load::schedule::Arrivals;
use crate::load::workload::Workload;
use crate::load::{self, RequestOptions};
use crate::print;
use crate::progress::Progress;
use crate::stats::grouped;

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
    /// Core for the servers
    #[arg(long, default_value_t = 0)]
    server_core: usize,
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
    load::seconds(options.seconds)?;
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
    let mut report = CompareReport::new(Machine::read(options.server_core), setting.clone(), keys_per_get);
    report.absent = absent;
    report.about = Some(About::new(setting));
    if options.server_core == options.load_core {
        report.notes.push("server and load share a core: rates and latencies are not meaningful".into());
    }
    print::opening(report.headline().trim_end(), options.json.is_some())?;
    let mut failure = None;
    if options.memory.is_wanted() {
        report.memory = memory::measure(&options.memory, &peers, options, stop)?;
    } else {
        for (name, requests) in &options.workloads() {
            if let Err(error) = compare_speed(options, external.as_ref(), (name, requests), &peers, &mut report, stop) {
                report.notes.push(format!("ended early: {error}"));
                failure = Some(error);
                break;
            }
        }
    }
    if stop.load(Ordering::Relaxed) {
        report.notes.push("interrupted: only completed rounds are shown".into());
    }
    let told = print::line(format_args!("\n{}", report.describe()));
    if let Some(path) = &options.json {
        files::write_json(path, &report)?;
    }
    if let Some(error) = failure {
        return Err(error);
    }
    let broken: u64 = report.cells.iter().filter_map(|cell| cell.broken).sum();
    match report.faults() {
        0 if broken > 0 => Err(io::Error::other(format!("{} connections broke", grouped(broken)))),
        0 => told,
        faults => Err(io::Error::other(format!("{} requests were answered wrongly or not at all", grouped(faults)))),
    }
}

fn compare_speed(
    options: &Options,
    external: Option<&External>,
    (name, requests): (&str, &RequestOptions),
    peers: &[Peer],
    report: &mut CompareReport,
    stop: &AtomicBool,
) -> io::Result<()> {
    let workload = Workload { key_digits: external.map_or(0, External::key_digits), ..requests.workload() };
    let mut running = Vec::new();
    for peer in peers {
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        if !workload.commands.is_empty() && !matches!(peer.kind.protocol(), Protocol::Resp | Protocol::Resp3) {
            report.absent.push(format!("{}: --command requires RESP", peer.name));
            continue;
        }
        if let Some(external) = external.filter(|external| !external.speaks(peer.kind.protocol())) {
            report.absent.push(format!("{}: {} requires RESP", peer.name, external.name()));
            continue;
        }
        match start_filled(options, peer, &workload, stop) {
            Ok(server) => {
                let line = peer.describe();
                if !report.servers.contains(&line) {
                    report.servers.push(line);
                }
                running.push(server);
            }
            Err(_) if stop.load(Ordering::Relaxed) => return Ok(()),
            Err(e) => report.absent.push(format!("{}: {e}", peer.name)),
        }
    }
    let closed: Vec<Loop> = options.pipeline.iter().map(|&pipeline| Loop::closed(pipeline)).collect();
    let (closed_cells, failure) = options.run_rounds(external, &running, &closed, &workload, stop)?;
    let (mut open, arrivals) = (Vec::new(), options.arrivals.unwrap_or(Arrivals::Poisson));
    for &pipeline in options.pipeline.iter().filter(|_| failure.is_none()) {
        let loops = options.rate.iter().filter_map(|&rate| open_loop(rate, pipeline, arrivals, &closed_cells));
        open.extend(loops.map(|setup| Loop { is_rate_limited: external.is_some(), ..setup }));
    }
    let (open_cells, open_failure) = options.run_rounds(external, &running, &open, &workload, stop)?;
    for mut cell in closed_cells.into_iter().chain(open_cells).filter(Cell::has_rounds) {
        cell.workload = name.to_owned();
        report.cells.push(cell.into_report());
    }
    failure.or(open_failure).map_or(Ok(()), Err)
}

fn start_filled(options: &Options, peer: &Peer, workload: &Workload, stop: &AtomicBool) -> io::Result<ServerProcess> {
    let server = options.start(peer)?;
    load::fill_with(server.target(), peer.kind.protocol(), workload, stop)?;
    check_stop(stop)?;
    Ok(server)
}

/// The open loop for one pipeline depth; `None` if there is no closed-loop rate to take a share of.
fn open_loop(rate: Rate, pipeline: u32, arrivals: Arrivals, closed: &[Cell]) -> Option<Loop> {
    let rate = match rate {
        Rate::PerSecond(rate) => rate,
        Rate::Share(share) => {
            let rates = closed.iter().filter(|cell| cell.setup.pipeline == pipeline).filter_map(Cell::median_rate);
            share * rates.min_by(f64::total_cmp)?
        }
    };
    Some(Loop { open: Some((rate, arrivals)), ..Loop::closed(pipeline) })
}

/// The order of `count` servers in a round. It rotates, so that no server always has the same turn.
pub fn turns(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |turn| (turn + round) % count)
}

/// Fails once `stop` is set.
pub fn check_stop(stop: &AtomicBool) -> io::Result<()> {
    if stop.load(Ordering::Relaxed) {
        return Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted; the servers were stopped"));
    }
    Ok(())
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

    /// Starts a server on its core, then pins this thread back to the load's core.
    fn start(&self, peer: &Peer) -> io::Result<ServerProcess> {
        host::pin_to(self.server_core)?;
        let started = ServerProcess::start(peer, self.server_core, self.limit_mib);
        host::pin_to(self.load_core)?;
        started
    }

    fn run_rounds(
        &self,
        external: Option<&External>,
        servers: &[ServerProcess],
        loops: &[Loop],
        workload: &Workload,
        stop: &AtomicBool,
    ) -> io::Result<(Vec<Cell>, Option<io::Error>)> {
        let of_server = |setup: Loop, server: &ServerProcess| {
            let mut cell = Cell::new(setup, server.name());
            cell.rss_bytes_per_item = server.rss_bytes().map(|bytes| bytes as f64 / workload.key_count as f64);
            cell
        };
        let mut cells: Vec<Cell> =
            loops.iter().flat_map(|setup| servers.iter().map(|server| of_server(*setup, server))).collect();
        let progress = Progress::new("compare");
        let steps = (cells.len() * self.rounds as usize) as f64;
        let mut step = 0.0;
        for round in 0..self.rounds as usize {
            for setup in 0..loops.len() {
                for at in turns(round, servers.len()) {
                    let workload = Workload { seed: workload.seed + round as u64, ..workload.clone() };
                    let cell = &mut cells[setup * servers.len() + at];
                    progress.label(format!("{} P={} round {}", cell.server, cell.setup.pipeline, round + 1));
                    if let Err(error) = self.measure(external, &servers[at], cell, &workload, stop) {
                        // A signal to the process group also kills the servers, so report the interruption instead.
                        let is_news = !stop.load(Ordering::Relaxed);
                        let name = servers[at].name();
                        let error = io::Error::new(error.kind(), format!("{name}: {error}"));
                        return Ok((cells, is_news.then_some(error)));
                    }
                    step += 1.0;
                    progress.set(step / steps);
                }
            }
        }
        Ok((cells, None))
    }

    fn measure(
        &self,
        external: Option<&External>,
        server: &ServerProcess,
        cell: &mut Cell,
        workload: &Workload,
        stop: &AtomicBool,
    ) -> io::Result<()> {
        let duration = load::seconds(self.seconds)?;
        // The warm-up always uses our own generator, so its system calls say nothing about another's.
        let counts_calls = !cell.has_rounds() && external.is_none();
        let load = |duration| Load {
            connections: self.connections as usize,
            pipeline: cell.setup.pipeline,
            pacing: match cell.setup.open {
                None => Pacing::Closed,
                Some((rate, arrivals)) => Pacing::Open { rate, arrivals },
            },
            until: Until::Elapsed(duration),
            pid: Some(server.pid()),
            ..Load::new(server.target(), server.kind().protocol(), workload)
        };
        let calls = counts_calls.then(|| SyscallCounter::count(server.pid(), WARM_UP)).flatten();
        // The warm-up must last longer than the counting of system calls, which starts slightly later.
        let warm_up = drive(&load(if calls.is_some() { 3 * WARM_UP } else { WARM_UP }), &|_| {}, stop)?;
        let rate = warm_up.tally.answered() as f64 / (warm_up.elapsed_ns as f64 / 1e9);
        if let Some(calls_per_second) = calls.and_then(SyscallCounter::per_second) {
            cell.syscalls_per_request = Some(calls_per_second / rate);
        }
        let (busy_before, clock) = (crate::cpu::core_busy_ns(self.server_core), crate::clock::Clock::start());
        let outcome = match external {
            None => drive(&load(duration), &|_| {}, stop)?,
            Some(external) => external.drive(&load(duration), duration, rate, stop)?,
        };
        let busy_after = crate::cpu::core_busy_ns(self.server_core);
        check_stop(stop)?;
        let busy_ns = busy_before.zip(busy_after).map(|(before, after)| after.saturating_sub(before));
        cell.add(&outcome, busy_ns.zip(Some(clock.now())));
        Ok(())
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
        format!("{} connections, {requests}, {} rounds of {} s{generator}", self.connections, self.rounds, self.seconds)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let cells = [("a", 1, 100.0), ("b", 1, 200.0), ("a", 16, 1000.0)].map(|(server, pipeline, rate)| {
            let mut cell = Cell::new(Loop::closed(pipeline), server);
            cell.push_rate(rate);
            cell
        });
        let rate =
            |pipeline| open_loop(Rate::Share(0.5), pipeline, Arrivals::Even, &cells).and_then(|setup| setup.open);
        assert_eq!(rate(1), Some((50.0, Arrivals::Even)));
        assert_eq!(rate(16), Some((500.0, Arrivals::Even)));
        assert_eq!(rate(2), None);
    }
}
