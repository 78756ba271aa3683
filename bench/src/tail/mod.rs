//! `pinion-bench tail`: the p99.9 of an open loop below saturation, alone and beside other work.
//!
//! Server and load have real-time priority, each on one CPU. The other work runs at normal priority on the load's CPU.
//! Both CPUs are kept from idling, and the host's gaps are recorded on both, so each figure is given raw and corrected.

mod chart;
mod neighbors;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use clap::ValueEnum as _;
use harness::host::{self, Machine};
use harness::progress::Progress;
use harness::stats::{grouped, micros};
use harness::table::Table;
use harness::{clock, cpu, files, print};

use self::neighbors::{Neighbor, Subject};
use crate::load;
use crate::load::drive::{Load, Pacing, Until, drive};
use crate::load::protocol::Protocol;
use crate::load::report::LoadReport;
use crate::load::schedule::Arrivals;
use crate::load::workload::Workload;
use crate::rounds::{Rounds, Series};
use crate::servers::lock::MachineLock;
use crate::servers::peer::{self, Peer};

const PRIORITY: u8 = 10;
const CONNECTIONS: usize = 50;
const STARVED_AFTER_NS: u64 = 300_000_000;

/// Flags of `pinion-bench tail`.
#[derive(clap::Args)]
pub struct Options {
    /// The servers; those that are not installed are left out
    #[arg(long, value_delimiter = ',', default_value = "pinion,valkey,pogocache")]
    servers: Vec<String>,
    /// A server's program, as in `compare --server`
    #[arg(long, value_name = "NAME=PROGRAM")]
    server: Vec<String>,
    /// The work beside the load [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    beside: Vec<Neighbor>,
    /// Requests per second [default: half of what the slowest server reaches; a sixth with other work]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Rounds; the servers take turns within each
    #[arg(long, short, default_value_t = 7, value_parser = clap::value_parser!(u32).range(1..=1000))]
    rounds: u32,
    /// Seconds per server and round
    #[arg(long, short, default_value_t = 3.0)]
    seconds: f64,
    /// The keys that are saved, synced or migrated, and the fields of the hash
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1..=1 << 30))]
    size: u64,
    /// Draw the results in this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// One server beside one kind of work.
struct Row {
    neighbor: Neighbor,
    server: String,
    /// Each round's results, and how often the other work was done.
    rounds: Series<(LoadReport, u64)>,
}

impl Row {
    /// The medians of the raw, the baseline and the corrected p99.9, in microseconds.
    fn p999_us(&self) -> [f64; 3] {
        let host = |report: &LoadReport| report.host.clone().unwrap_or_default();
        [
            self.rounds.median(|(report, _)| report.latency.p999_us),
            self.rounds.median(|(report, _)| host(report).baseline.p999_us),
            self.rounds.median(|(report, _)| host(report).corrected.p999_us),
        ]
    }
}

struct Run<'a> {
    options: &'a Options,
    peers: Vec<Peer>,
    /// The CPU of the server, and that of the load.
    cpus: [usize; 2],
    workload: Workload,
    stop: &'a AtomicBool,
}

/// Measures, and prints the table of what was completed.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    clock::seconds(options.seconds)?;
    let (mut peers, absent) = peer::find_all(&options.servers, &options.server)?;
    peers.retain(|peer| peer.kind.protocol() == Protocol::Resp);
    absent.iter().for_each(|line| print::stderr(format_args!("left out: {line}")));
    let ([.., load_cpu, server_cpu], false) = (&host::allowed_cpus()?[..], peers.is_empty()) else {
        return Err(io::Error::other("this needs two CPUs, and a server that speaks RESP"));
    };
    thread::scope(|scope| scope.spawn(|| load::host_gaps::raise_priority(0, 99)).join().expect("it does not panic"))?;
    host::allow_files(neighbors::CONNECTIONS as u64 + 1000)?;
    let workload = Workload { key_prefix: neighbors::LOAD_PREFIX.to_owned(), ..Workload::default() };
    let run = Run { options, peers, cpus: [*server_cpu, *load_cpu], workload, stop };
    let _turn = MachineLock::take(stop)?;
    print::line(Machine::read(*server_cpu))?;
    run.peers.iter().try_for_each(|peer| print::line(peer.describe()))?;
    host::pin_to(*load_cpu)?;
    // At half of saturation, the load leaves no time on its CPU for other work.
    let divisor = if options.beside == [Neighbor::Nothing] { 2.0 } else { 6.0 };
    let part_of = |rate: f64| (rate / divisor / 1000.0).ceil() * 1000.0;
    let rate = options.rate.map_or_else(|| run.saturation().map(part_of), |rate| Ok(rate.into()))?;
    let title = format!("p99.9 at {} requests per second, on one core with real-time priority", grouped(rate as u64));
    print::line(format_args!("{title}; medians of {} rounds of {} s", options.rounds, options.seconds))?;
    let (mut rows, neighbors) =
        (Vec::new(), if options.beside.is_empty() { Neighbor::value_variants() } else { &options.beside });
    let outcome = neighbors.iter().try_for_each(|neighbor| run.measure(*neighbor, rate).map(|more| rows.extend(more)));
    print::line(format_args!("\n{}", table(&rows).markdown().trim_end()))?;
    if let Some(path) = &options.svg {
        files::write(path, |out| out.write_all(chart::svg(&title, &rows).as_bytes()))?;
    }
    outcome
}

/// Does what `idle=poll` does. Waking an idle virtual CPU can take longer than a request.
fn keep_awake(number: usize, has_ended: &AtomicBool) -> io::Result<()> {
    host::pin_to(number).and_then(|()| uring::scheduler::set_idle_priority())?;
    // The kernel gives a starved thread 50 ms at once, so this one ends on a CPU that is busy anyway.
    let clock = clock::Clock::start();
    let is_starved = |ns: u64| ns > STARVED_AFTER_NS && 10 * cpu::own_thread_ns() < ns;
    while !has_ended.load(Ordering::Relaxed) && !is_starved(clock.now()) {
        (0..10_000).for_each(|count| _ = std::hint::black_box(count));
    }
    Ok(())
}

fn table(rows: &[Row]) -> Table {
    let mut table =
        Table::new(["beside", "server", "p50 µs", "raw p99.9", "host's baseline", "corrected p99.9", "done"]);
    for row in rows {
        let figures = [row.rounds.median(|(report, _)| report.latency.p50_us)].into_iter().chain(row.p999_us());
        let done = grouped(row.rounds.0.iter().map(|(_, done)| done).sum());
        let names = [row.neighbor.title().to_owned(), row.server.clone()];
        table.row(names.into_iter().chain(figures.map(|us| micros((us * 1000.0) as u64))).chain([done]));
    }
    table
}

impl Run<'_> {
    fn start(&self, neighbor: Neighbor) -> io::Result<Vec<Subject>> {
        let start = |peer: &Peer| {
            let subject = Subject::start(peer, neighbor, self.cpus, self.options.size, self.stop)?;
            load::fill_with(&subject.target, Protocol::Resp, &self.workload, self.stop)?;
            Ok(subject)
        };
        self.peers.iter().filter(|peer| neighbor.suits(peer.kind)).map(start).collect()
    }

    fn load<'a>(&'a self, subject: &'a Subject, seconds: f64) -> io::Result<Load<'a>> {
        let (until, cores) = (Until::Elapsed(clock::seconds(seconds)?), &self.cpus[1..]);
        Ok(Load {
            connections: CONNECTIONS,
            until,
            cores,
            ..Load::new(&subject.target, Protocol::Resp, &self.workload)
        })
    }

    /// The slowest server's rate in a closed loop.
    fn saturation(&self) -> io::Result<f64> {
        let rate_of =
            |subject: &mut Subject, _| Ok(LoadReport::of(&drive(&self.load(subject, 1.0)?, &|_| {}, self.stop)?).rate);
        let rates = Rounds { count: 3, on_progress: &|_| {}, stop: self.stop }
            .run(&mut self.start(Neighbor::Nothing)?, rate_of)?;
        Ok(rates.iter().map(|rates| rates.median(|rate| *rate)).fold(f64::MAX, f64::min))
    }

    fn measure(&self, neighbor: Neighbor, rate: f64) -> io::Result<Vec<Row>> {
        print::stderr(format_args!("beside: {}", neighbor.title()));
        let (mut subjects, progress) = (self.start(neighbor)?, Progress::new(neighbor.title()));
        let rounds = Rounds { count: self.options.rounds, on_progress: &|part| progress.set(part), stop: self.stop };
        let series = rounds.run(&mut subjects, |subject, _| self.round(subject, rate))?;
        progress.finish();
        Ok(subjects.iter().zip(series).map(|(it, rounds)| Row { neighbor, server: it.name.clone(), rounds }).collect())
    }

    fn round(&self, subject: &Subject, rate: f64) -> io::Result<(LoadReport, u64)> {
        let pacing = Pacing::Open { rate, arrivals: Arrivals::Poisson };
        let load =
            Load { pacing, priority: PRIORITY, watched_cpus: &self.cpus, ..self.load(subject, self.options.seconds)? };
        let has_ended = AtomicBool::new(false);
        let measured = thread::scope(|scope| {
            let neighbor = scope.spawn(|| subject.work_until(&has_ended, self.stop));
            self.cpus.iter().for_each(|cpu| _ = scope.spawn(|| keep_awake(*cpu, &has_ended)));
            let outcome = drive(&load, &|_| {}, self.stop);
            has_ended.store(true, Ordering::Relaxed);
            let (done, outcome) = (neighbor.join().expect("it does not panic")?, outcome?);
            let example = outcome.tally.errors.keys().next().map_or_else(String::new, |text| format!(": {text}"));
            load::judge(&outcome).map_err(|error| io::Error::other(format!("{error}{example}")))?;
            io::Result::Ok((LoadReport::of(&outcome), done))
        });
        measured.map_err(|error| io::Error::other(format!("{}: {error}", subject.name)))
    }
}
