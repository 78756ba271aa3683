//! `pinion-sim`: runs one simulation per seed, and stops at the first that violates an invariant.

#![forbid(unsafe_code)]

use std::io::{IsTerminal as _, Write as _};
use std::ops::Range;
use std::process::ExitCode;

use cache::CacheSettings;
use clap::{Parser, ValueEnum};
use pinion_sim::simulation::{self, Summary, Violation};
use pinion_sim::world::World;
use pinion_sim::{nodes, order, search, trace};

/// Runs the server's reactors in a simulated world, seed by seed.
#[derive(Parser)]
#[command(name = "pinion-sim", version)]
struct Args {
    /// Seeds to run: how many, or FROM..TO.
    #[arg(long, default_value = "1000", value_parser = parse_seeds)]
    seeds: Range<u64>,
    /// One seed to run.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// The scenario: one core, several cores, 16 or 64 cores, healthy or failing SSDs, several servers, the order
    /// over all keys, or search.
    #[arg(long, value_enum, default_value_t = Choice::All)]
    world: Choice,
    /// Fault-injection steps per seed with one core.
    #[arg(long, default_value_t = simulation::STEPS_DEFAULT)]
    steps: u64,
    /// Fault-injection steps per seed with several cores.
    #[arg(long, default_value_t = CORES_STEPS_DEFAULT)]
    cores_steps: u64,
    /// Fault-injection steps per seed with several servers.
    #[arg(long, default_value_t = nodes::STEPS_DEFAULT)]
    nodes_steps: u64,
    /// Continues after a violation.
    #[arg(long)]
    keep_going: bool,
    /// Prints every event.
    #[arg(short, long)]
    verbose: bool,
}

/// The default steps with several cores. It is higher than for one core, since each step runs only one of them.
const CORES_STEPS_DEFAULT: u64 = 3_000;

/// See `Args::world`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Choice {
    OneCore,
    Cores,
    ManyCores,
    Ssd,
    BadSsd,
    Nodes,
    Order,
    Search,
    All,
}

impl Choice {
    fn worlds(self) -> &'static [World] {
        match self {
            Choice::OneCore => &[World::OneCore],
            Choice::Cores => &[World::Cores],
            Choice::ManyCores => &[World::ManyCores],
            Choice::Ssd => &[World::Ssd],
            Choice::BadSsd => &[World::BadSsd],
            Choice::Nodes | Choice::Order | Choice::Search => &[],
            Choice::All => &[World::OneCore, World::Cores, World::ManyCores, World::Ssd, World::BadSsd],
        }
    }
}

/// The counters of the scenarios that are not a `World`.
type OtherCoverage = (nodes::Summary, order::Coverage, search::Coverage);

fn main() -> ExitCode {
    let args = Args::parse();
    trace::install_panic_hook();
    let seeds = args.seed.map_or(args.seeds.clone(), |seed| seed..seed + 1);
    let (mut total, mut failed, mut seed_count) = (Summary::default(), Vec::new(), 0u32);
    let mut others = OtherCoverage::default();
    #[expect(clippy::disallowed_methods, reason = "the rate is for people")]
    let began = std::time::Instant::now();
    for seed in seeds.clone() {
        progress(seed, &seeds, &total);
        seed_count += 1;
        if let Err((world, what)) = run(&args, seed, &mut total, &mut others) {
            eprintln!("\n{}\nVIOLATION in seed {seed}, {world}: {}", trace::tail(), what.0);
            failed.push(seed);
        }
        if !failed.is_empty() && !args.keep_going {
            break;
        }
    }
    println!(
        "{}{seed_count} seeds, {} ticks, {} connections, {} commands, {} MiB of replies; digest {:016x}",
        if std::io::stdout().is_terminal() { "\r" } else { "" },
        total.ticks,
        total.connections,
        total.commands,
        total.reply_bytes >> 20,
        total.digest
    );
    println!("{:.1} seeds per second", f64::from(seed_count) / began.elapsed().as_secs_f64());
    for (name, count) in tables(&args, &total, &others) {
        println!("  {count:>10} {}", name.replace('_', " "));
    }
    if failed.is_empty() {
        println!("no violation");
        return ExitCode::SUCCESS;
    }
    println!("violations in seeds {failed:?}");
    ExitCode::FAILURE
}

/// The coverage counters, by name.
fn tables(args: &Args, total: &Summary, (between, order, search): &OtherCoverage) -> Vec<(&'static str, u64)> {
    let in_one = || total.seen.table().into_iter().chain(total.disk_coverage.table());
    match args.world {
        Choice::Nodes => between.table(),
        Choice::Order => order.table(),
        Choice::Search => search.table(),
        Choice::All => in_one().chain(between.table()).chain(order.table()).chain(search.table()).collect(),
        _ => in_one().collect(),
    }
}

/// Runs every selected scenario with this seed.
fn run(
    args: &Args,
    seed: u64,
    total: &mut Summary,
    (between, order, search): &mut OtherCoverage,
) -> Result<(), (String, Violation)> {
    for &world in args.world.worlds() {
        let steps = if world == World::OneCore { args.steps } else { args.cores_steps };
        *total += simulation::run(world, seed, steps, args.verbose).map_err(|what| (format!("{world:?}"), what))?;
    }
    if matches!(args.world, Choice::Nodes | Choice::All) {
        *between += nodes::run(seed, args.nodes_steps, args.verbose).map_err(|what| ("Nodes".to_owned(), what))?;
    }
    if matches!(args.world, Choice::Order | Choice::All) {
        trace::begin(seed, args.verbose);
        *order += order::run(seed, &CacheSettings::default()).map_err(|what| ("Order".to_owned(), Violation(what)))?;
    }
    if matches!(args.world, Choice::Search | Choice::All) {
        trace::begin(seed, args.verbose);
        *search += search::run(seed).map_err(|what| ("Search".to_owned(), Violation(what)))?;
    }
    Ok(())
}

fn progress(seed: u64, seeds: &Range<u64>, total: &Summary) {
    let mut out = std::io::stdout();
    let is_terminal = out.is_terminal();
    let tenth = ((seeds.end - seeds.start) / 10).max(1);
    if !is_terminal && !(seed - seeds.start).is_multiple_of(tenth) {
        return;
    }
    let (start, end) = if is_terminal { ("\r", " ") } else { ("", "\n") };
    // A closed pipe is no reason to stop.
    let _ = write!(out, "{start}seed {seed} of {}..{}, {} commands{end}", seeds.start, seeds.end, total.commands);
    let _ = out.flush();
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let number = |text: &str| text.trim().parse::<u64>().map_err(|error| format!("{text:?}: {error}"));
    match text.split_once("..") {
        None => Ok(0..number(text)?),
        Some((from, to)) => Ok(number(from)?..number(to)?),
    }
}
