//! `pinion-cluster-sim`: runs seeds of random faults, or measures the simulator's speed.
#![deny(unsafe_code)]

use std::ops::Range;
use std::process::{Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use cluster_sim::chaos::{self, Cluster, Fault, Kind, Settings};
use cluster_sim::{kernel, simulate};
use rustix::time::{ClockId, clock_gettime};

/// Runs clusters of whole Pinion nodes on simulated time, with random faults. Exits with 1 after a violation.
#[derive(Parser)]
struct Options {
    /// One seed, or a range such as 0..50, which excludes its end.
    #[arg(long, alias = "seed", default_value = "0..10", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// The episodes of faults per seed.
    #[arg(long, default_value_t = 5)]
    episodes: usize,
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
    let Options { seeds, episodes, log, speed } = Options::parse();
    let (first, program) = (seeds.start, std::env::current_exe().expect("the program has a path"));
    let fails_in_child = |seed: &u64| {
        let args = [format!("--seed={seed}"), format!("--episodes={episodes}")];
        !Command::new(&program).args(args).args(log.then_some("--log")).status().is_ok_and(|status| status.success())
    };
    let has_failed = match seeds.end - first {
        _ if speed => return simulate(first, false, measure_speed),
        1 => simulate(first, log, move || run_seed(first, episodes)),
        _ => seeds.filter(fails_in_child).count() > 0,
    };
    ExitCode::from(u8::from(has_failed))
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
