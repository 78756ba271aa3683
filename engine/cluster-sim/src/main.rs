//! `pinion-cluster-sim`: runs seeds of random faults, or measures the simulator's speed.
#![deny(unsafe_code)]

use std::num::NonZero;
use std::ops::Range;
use std::process::{Command, ExitCode};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use clap::Parser;
use cluster_sim::chaos::{self, Cluster, Fault, Kind, Settings};
use cluster_sim::{kernel, simulate};
use rustix::time::{ClockId, clock_gettime};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Runs clusters of whole Pinion nodes on simulated time, with random faults. Exits with 1 after a violation.
#[derive(Parser)]
struct Options {
    /// One seed, or a range such as 0..50, which excludes its end.
    #[arg(long, alias = "seed", default_value = "0..10", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// The most episodes of faults per seed. None starts after two simulated minutes.
    #[arg(long, default_value_t = 5)]
    episodes: usize,
    /// The seeds to run at the same time. The default is the number of CPUs, or 1 with --log.
    #[arg(long)]
    jobs: Option<NonZero<usize>>,
    /// Print the faults, and the logs of all nodes.
    #[arg(long)]
    log: bool,
    /// Measure the simulated seconds per CPU second instead, for five nodes.
    #[arg(long, exclusive = true)]
    speed: bool,
}

fn parse_seeds(text: &str) -> Result<Range<u64>, &'static str> {
    let seeds = || match text.split_once("..") {
        Some((first, end)) => Some(first.parse().ok()?..end.parse().ok()?),
        None => text.parse().ok().and_then(|seed: u64| Some(seed..seed.checked_add(1)?)),
    };
    seeds().filter(|seeds| !seeds.is_empty()).ok_or("give a number, or a range such as 0..50")
}

fn main() -> ExitCode {
    let options = Options::parse();
    let Options { seeds: Range { start, end }, episodes, log, .. } = options;
    let has_failed = match end - start {
        _ if options.speed => return simulate(start, false, measure_speed),
        1 => simulate(start, log, move || run_seed(start, episodes)),
        _ => run_children(&options),
    };
    ExitCode::from(u8::from(has_failed))
}

/// Runs each seed in a process of its own. Returns true after a violation.
fn run_children(Options { seeds, episodes, jobs, log, .. }: &Options) -> bool {
    let (left, program) = (Mutex::new(seeds.clone()), std::env::current_exe().expect("the program has a path"));
    let fails = |seed: &u64| {
        let args = [format!("--seed={seed}"), format!("--episodes={episodes}")];
        !Command::new(&program).args(args).args(log.then_some("--log")).status().is_ok_and(|status| status.success())
    };
    let work = || Vec::from_iter(std::iter::from_fn(|| left.lock().ok()?.next()).filter(fails));
    let job_count = jobs.or(thread::available_parallelism().ok().filter(|_| !log)).map_or(1, NonZero::get);
    let mut failed: Vec<u64> = thread::scope(|scope| {
        let workers = Vec::from_iter((0..job_count).map(|_| scope.spawn(work)));
        workers.into_iter().flat_map(|worker| worker.join().expect("it does not panic")).collect()
    });
    failed.sort_unstable();
    match failed.len() {
        0 => println!("all {} seeds passed", seeds.end - seeds.start),
        count => println!("{count} seeds failed: {failed:?}"),
    }
    !failed.is_empty()
}

/// Returns true after a violation.
fn run_seed(seed: u64, episodes: usize) -> bool {
    let findings = chaos::run(episodes);
    findings.iter().for_each(|finding| println!("VIOLATION in seed {seed}: {finding:?}"));
    println!("seed {seed}: {} simulated seconds, digest {:016x}", kernel::now().as_secs(), kernel::digest());
    !findings.is_empty()
}

fn measure_speed() -> ExitCode {
    let (cluster, lasts) = (Cluster::form(Settings::default()), Duration::from_secs(60));
    let measure = |name: &str, work: &dyn Fn()| {
        let cpu = || Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default();
        let before = (kernel::now(), cpu());
        work();
        println!(
            "{name}: {:.0} simulated seconds per CPU second",
            (kernel::now() - before.0).div_duration_f64(cpu() - before.1)
        );
    };
    measure("idle", &|| kernel::sleep(lasts));
    let harmless = Fault { node: 0, kind: Kind::Command("PING"), after: Duration::ZERO, lasts };
    measure("with clients", &|| assert!(chaos::episode(&cluster, &[harmless]).is_empty()));
    ExitCode::SUCCESS
}
