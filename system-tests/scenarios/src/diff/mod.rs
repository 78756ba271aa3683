//! `diff`: the differential test. Each seed generates commands with edge arguments, sends them to Pinion and to a stock
//! server (the *peer*), and compares the replies and the final datasets.
//!
//! ```text
//!   templates, words --> generate --> steps --> Pinion --> peer --> compare --> accepted? --> shrink --> summary
//! ```
//!
//! A new command is a row in `templates.rs`, and a row in `compare.rs` if its reply is unordered, random or depends on
//! the clock. An intended difference is a row in `accepted.rs` and in the compatibility page.
//!
//! Invariants
//! - A seed fixes the settings and the commands, and starts from empty servers.
//! - No result depends on timing: nothing expires during a seed, and no two deadlines are close to each other.
//!
//! Absent on purpose: concurrent clients, pub/sub, and commands that describe the server instead of its data.

mod accepted;
mod boundaries;
mod compare;
mod generate;
mod play;
mod reply;
mod servers;
mod shrink;
mod step;
mod summary;
pub(crate) mod templates;
mod words;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use clap::builder::PossibleValuesParser;
use clap::{Args, value_parser};
use harness::seeds::{Seeds, repeat_command, with_repeat_command};

use self::generate::{Generator, Grammar};
use self::play::Play;
use self::servers::Servers;
use self::summary::Summary;
use self::templates::{FAMILIES, REDIS_FAMILY};

/// Flags of `pinion-bench diff`.
#[derive(Args)]
#[command(mut_arg("seeds", |arg| arg.default_value("100")), mut_arg("seed", |arg| arg.help("Run only this seed")))]
pub struct Options {
    /// Pinion binary to start on free loopback ports
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    /// The server to compare with: valkey-server 9.1 or later, or for --family redis, redis-server 8.8 or later
    #[arg(long, value_name = "PATH")]
    peer: PathBuf,
    #[command(flatten)]
    seeds: Seeds,
    /// Random commands per seed
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u32).range(1..=20_000))]
    commands: u32,
    /// Pinion's cores [default: 2 for every fourth seed, otherwise 1]
    #[arg(long, value_parser = value_parser!(u8).range(1..=2))]
    cores: Option<u8>,
    /// Draw commands only from this family [default: each seed chooses]
    #[arg(long, value_parser = PossibleValuesParser::new(FAMILIES.iter().chain([&REDIS_FAMILY]).map(|it| it.name)))]
    family: Option<String>,
}

/// Runs the seeds; an error if a reply or a dataset differs in a way that is not accepted.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let mut servers = Servers::start(options)?;
    for cores in options.cores.map_or(1..=2, |cores| cores..=cores).filter(|_| options.family.is_none()) {
        let count = boundaries::run(&mut servers.pair(cores))?;
        println!("boundaries, cores {cores}: {count} replies agree");
    }
    let (grammar, mut summary) = (Grammar::parse(options.family.as_deref()), Summary::new(options.seeds.count()));
    for seed in (0..options.seeds.count()).map(|index| options.seeds.at(index)) {
        let outcome = run_seed(options, seed, &grammar, &mut servers, &mut summary);
        // SIGINT reaches the servers too, so the result of an interrupted seed is meaningless.
        if stop.load(Ordering::Relaxed) {
            break;
        }
        outcome.map_err(|error| with_repeat_command(error, seed))?;
    }
    summary.finish()
}

fn run_seed(
    options: &Options,
    seed: u64,
    grammar: &Grammar,
    servers: &mut Servers,
    summary: &mut Summary,
) -> io::Result<()> {
    let cores = options.cores.unwrap_or(if seed.is_multiple_of(4) { 2 } else { 1 });
    let mut generator = Generator::new(grammar, seed);
    let settings = generator.settings();
    let mut steps = generator.steps(options.family.as_deref(), options.commands as usize);
    let mut play = Play::start(servers.pair(cores), &settings)?;
    play.run(&steps)?;
    let reads = play.dataset_reads()?;
    play.run(&reads)?;
    steps.extend(reads);
    let findings = play.finish();
    for difference in &findings.differences {
        if summary.count_is_first(difference) {
            let example = shrink::shrink(servers.pair(cores), &settings, &steps, difference)?;
            summary.show(&example, &settings, &repeat_command(seed))?;
        }
    }
    summary.add(&findings);
    Ok(())
}
