//! `pinion-bench staleness`: one writer and several kinds of local caches on a cluster, through a series of faults.
//!
//! A read's staleness is the time from the acknowledgement of the first write that replaced its value until the read
//! began. The command fails if that exceeds the bound for one of Pinion's caches. A slow host cannot cause that.

mod baseline;
mod chart;
mod cluster;
mod costs;
mod edge;
mod ledger;
mod readers;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{io, thread};

use harness::launch::Launch;
use harness::seeds::with_repeat_command;
use harness::stats::{duration, grouped};
use harness::table::Table;
use harness::timer::Timer;
use harness::{files, print};

use self::cluster::{Cluster, FAULTS};
use self::ledger::{DISTRIBUTIONS, Kind, Ledger, Tally};

/// Flags of `pinion-bench staleness`.
#[derive(clap::Args)]
pub struct Options {
    /// Faults to inject, one after the other
    #[arg(long, default_value_t = 18, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// The bound of Pinion's clients, the replica and the edge, in milliseconds
    #[arg(long, default_value_t = 100, value_name = "MS", value_parser = clap::value_parser!(u64).range(10..=10_000))]
    max_staleness: u64,
    /// Readers of each kind, which each read about once per millisecond
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..=100))]
    readers: u32,
    /// Chooses the first fault, and the keys of the writer and the readers
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Also run readers with the package pinion_client of this Python interpreter
    #[arg(long, value_name = "PATH")]
    python: Option<PathBuf>,
    /// Write a chart here
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Instead, measure a local hit of the Rust client, and the server's CPU for 1,000 clients. Needs two CPUs
    #[arg(long, conflicts_with_all = ["runs", "readers", "seed", "python", "svg"])]
    costs: bool,
    /// Instead, measure an edge whose home is 80 ms of round trip away. Needs two CPUs
    #[arg(long, conflicts_with_all = ["runs", "readers", "seed", "python", "svg", "costs", "max_staleness"])]
    edge: bool,
    #[command(flatten)]
    launch: Launch,
}

/// Runs the faults, and prints the staleness of each kind of cache.
///
/// # Errors
/// The cluster does not start or recover, or one of Pinion's caches has exceeded the bound.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let (timer, bound) = (Timer::new(stop), Duration::from_millis(options.max_staleness));
    if options.costs {
        return costs::run(&options.launch, bound, &timer);
    }
    if options.edge {
        return edge::run(&options.launch, &timer);
    }
    let outcome = measure(options, bound, &timer).and_then(|tallies| report(options, &tallies));
    outcome.map_err(|error| with_repeat_command(error, options.seed))
}

fn measure(options: &Options, bound: Duration, timer: &Timer<'_>) -> io::Result<Vec<Tally>> {
    let (cluster, ledger) = (Cluster::start(&options.launch, bound, timer)?, Ledger::default());
    let seed_of = |thread: u64| thread ^ options.seed.rotate_left(32);
    let kinds = Kind::ALL.into_iter().filter(|kind| *kind != Kind::Python || options.python.is_some());
    thread::scope(|scope| {
        let (cluster, ledger) = (&cluster, &ledger);
        let mut threads = vec![scope.spawn(|| readers::write(seed_of(u64::MAX), cluster, ledger))];
        for (kind, seed) in kinds.flat_map(|kind| (0..options.readers).map(move |_| kind)).zip((0..).map(seed_of)) {
            threads.push(scope.spawn(move || {
                let outcome = readers::read(kind, seed, (bound, options.python.as_deref()), cluster, ledger);
                outcome.inspect_err(|_| ledger.is_over.store(true, Ordering::Relaxed))
            }));
        }
        let outcome = inject(options, bound, cluster, ledger, timer);
        ledger.is_over.store(true, Ordering::Relaxed);
        threads.into_iter().try_for_each(|thread| thread.join().expect("it does not panic")).and(outcome)
    })?;
    Ok(ledger.into_tallies())
}

fn inject(options: &Options, bound: Duration, cluster: &Cluster, ledger: &Ledger, timer: &Timer<'_>) -> io::Result<()> {
    let (runs, first) = (options.runs as usize, options.seed as usize % FAULTS.len());
    let progress = timer.begin("injecting faults");
    for run in (0..runs).take_while(|_| !ledger.is_over.load(Ordering::Relaxed)) {
        ledger.distribution.store(run / FAULTS.len() % DISTRIBUTIONS.len(), Ordering::Relaxed);
        let (name, fault) = FAULTS[(first + run) % FAULTS.len()];
        let outcome = cluster.settle(ledger, timer).and_then(|primary| fault(cluster, primary, bound, ledger, timer));
        outcome.map_err(|error| io::Error::other(format!("run {run}, {name}: {error}")))?;
        progress.set((run + 1) as f64 / runs as f64);
    }
    cluster.settle(ledger, timer).map(drop)
}

fn report(options: &Options, tallies: &[Tally]) -> io::Result<()> {
    let bound_us = options.max_staleness * 1000;
    let mut table =
        Table::new(["keys", "cache", "reads", "failed", "stale %", "p99", "p99.9", "max", "over the bound"]);
    for tally in tallies {
        let times = [0.99, 0.999].map(|quantile| tally.quantile_us(quantile));
        let [p99, p999, max] = [times[0], times[1], tally.max_us].map(|us| duration(us as f64));
        let (keys, cache) = (DISTRIBUTIONS[tally.distribution].0.to_owned(), tally.kind.name().to_owned());
        let (reads, failed) = (grouped(tally.read_count()), grouped(tally.failed_count));
        let stale = format!("{:.2}", tally.share_above(0) * 100.0);
        let over = if tally.max_us > bound_us {
            format!("{:.2} %", tally.share_above(bound_us) * 100.0)
        } else {
            "none".into()
        };
        table.row([keys, cache, reads, failed, stale, p99, p999, max, over]);
    }
    let title = format!("{} faults, with a bound of {} ms", options.runs, options.max_staleness);
    if let Some(path) = &options.svg {
        files::write(path, |out| out.write_all(chart::svg(&title, tallies, bound_us).as_bytes()))?;
    }
    print::line(format_args!("{title}\n{table}"))?;
    match tallies.iter().find(|it| it.kind.is_bounded() && (it.max_us > bound_us || it.read_count() == 0)) {
        Some(tally) => Err(io::Error::other(format!("{} has exceeded the bound, or read nothing", tally.kind.name()))),
        None => Ok(()),
    }
}
