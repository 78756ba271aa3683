//! `origin`: starts PostgreSQL and servers that read through to it, and shows how much load reaches the database.
//!
//! ```text
//!   herd, reads --> client_pool --> servers --> postgres <-- session <-- invalidation
//!   every part --> outcome --> tables, page, JSON
//! ```
//!
//! Invariants
//! - Queries and rows are counted by PostgreSQL, not by the server under test.
//! - Every value is checked; a wrong or stale one ends the run with an error.
//! - Each measurement has new servers, so it starts cold.

mod changes;
mod client_pool;
mod herd;
mod invalidation;
pub mod outcome;
mod paths;
mod postgres;
mod reads;
mod servers;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::AtomicBool;
use std::thread;

use clap::{Args, ValueEnum, value_parser};
use harness::about::About;
use harness::stats::grouped;
use harness::timer::Timer;
use harness::{files, print};

use self::outcome::OriginReport;
use self::postgres::Postgres;
use crate::report;

/// Connections and files besides those of `--clients`; enough for every other part.
const SPARE_FILES: u64 = 1200;
const NODES_MAX: i64 = 32;

/// Flags of `pinion-bench origin`.
#[derive(Args)]
pub struct Options {
    /// Server binary [default: pinion next to this program, or on PATH]
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
    /// What to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',')]
    parts: Vec<Part>,
    /// Connections of the herd
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u64).range(1..=25_000))]
    clients: u64,
    /// Rows of the table
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u64).range(1000..=100_000_000))]
    rows: u64,
    /// GETs of `zipf`
    #[arg(long, default_value_t = 5_000_000, value_parser = value_parser!(u64).range(1..))]
    reads: u64,
    /// Length of each of the three runs of `hot`, with 5 expiries a second; `expiry` takes about half as long as
    /// one, `writes` and `changing` as long, and `idle` twice as long
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Numbers of primaries for `invalidation`; 1 is a server without a cluster
    #[arg(long, default_value = "1,3,6,12", value_delimiter = ',')]
    #[arg(value_parser = value_parser!(u16).range(1..=NODES_MAX))]
    nodes: Vec<u16>,
    /// Number of primaries for `paths`
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(2..=NODES_MAX))]
    path_nodes: u16,
    /// Commits of `invalidation` for each number of primaries and key distribution
    #[arg(long, default_value_t = 500, value_parser = value_parser!(u64).range(1..=1_000_000))]
    samples: u64,
    /// Data cores of each server
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    cores: u16,
    /// Write a page with tables and charts
    #[arg(long, value_name = "FILE.html")]
    report: Option<PathBuf>,
    /// Write the results as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

/// The measurements, in the order in which they run. Only the last one changes values.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// All clients miss one key, with cache-aside and with read-through
    Herd,
    /// 1,000 keys expire together under 100,000 GETs in flight
    Expiry,
    /// Zipf 0.99 over all rows, from cold
    Zipf,
    /// One key at 50,000 reads/s while it expires
    Hot,
    /// Breakdown of the latency of a hit and of a miss
    Paths,
    /// Pipelined SETs that write through
    Writes,
    /// One key that is read 1,000 times and changed 10 times a second
    Changing,
    /// The database's CPU time for 20 templates among 1,000 published tables
    Idle,
    /// Delay from a commit until tracking clients on all nodes are notified
    Invalidation,
}

/// State shared by all measurements.
struct Context<'a> {
    options: &'a Options,
    server: PathBuf,
    core_count: usize,
    postgres: Postgres,
    timer: Timer<'a>,
}

/// Runs the parts. Those that finished are reported even if a later one fails.
///
/// # Errors
/// PostgreSQL or the server is missing or fails, or a value is wrong or stale.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let server = options.server.clone().or_else(harness::program::pinion).filter(|server| server.is_file());
    let server = server.ok_or_else(|| io::Error::other("pinion was not found: build it, or give --server PATH"))?;
    let core_count = thread::available_parallelism().map_or(1, usize::from);
    if usize::from(options.cores) > core_count {
        return Err(io::Error::other(format!("this machine has too few cores: give --cores {core_count}")));
    }
    harness::host::allow_files(options.clients + SPARE_FILES)
        .map_err(|error| io::Error::other(format!("{error}, or give fewer --clients")))?;
    let timer = Timer::new(stop);
    let context = Context { options, server, core_count, postgres: Postgres::start(options.rows, &timer)?, timer };
    let about = About::new(format!(
        "PostgreSQL {} with {} rows, fsync off. Data cores per server: {}.\n\
         Clients, servers and database share one machine. Queries and rows are from pg_stat_statements.",
        context.postgres.session()?.run("SELECT split_part(version(), ' ', 2)")?.concat(),
        grouped(options.rows),
        options.cores
    ));
    let mut report = OriginReport { about, ..OriginReport::default() };
    let outcome = context.measure(&mut report);
    report.failure = outcome.as_ref().err().map(ToString::to_string);
    let page = report::of_origin(&report);
    if page.sections.iter().all(|section| section.grid.is_none()) {
        return outcome;
    }
    let printed = print::line(page.text());
    let json = options.json.iter().try_for_each(|path| files::write_json(path, &report));
    let html = options.report.iter().try_for_each(|path| files::write(path, |out| write!(out, "{}", page.html())));
    outcome.and(json).and(html).and(printed)
}

impl Context<'_> {
    fn measure(&self, report: &mut OriginReport) -> io::Result<()> {
        let parts = &self.options.parts;
        for part in Part::value_variants().iter().filter(|part| parts.is_empty() || parts.contains(part)) {
            match part {
                Part::Herd => report.herd = Some(herd::measure(self)?),
                Part::Expiry => report.expiry = Some(reads::expiry(self)?),
                Part::Zipf => report.zipf = Some(reads::zipf(self)?),
                Part::Hot => report.hot = reads::hot(self)?,
                Part::Paths => report.paths = Some(paths::measure(self)?),
                Part::Writes => report.writes = Some(changes::writes(self)?),
                Part::Changing => report.changing = Some(changes::changing(self)?),
                Part::Idle => report.idle = Some(changes::idle(self)?),
                Part::Invalidation => invalidation::measure(self, &mut report.invalidation)?,
            }
        }
        Ok(())
    }
}
