//! The command line of `pinion-tune`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tuning::{apply, compare, disk, draw, jitter, plan, probe};

/// Inspects this host and plans how Pinion should run on it.
#[derive(Parser)]
#[command(name = "pinion-tune", version)]
#[command(after_help = "Examples:
  pinion-tune probe                         # what this host has, and what slows it
  pinion-tune plan -o plan.toml
  pinion-tune draw plan.toml
  sudo pinion-tune compare plan.toml --yes  # measures the gain
  sudo pinion-tune apply plan.toml --yes
  pinion --plan plan.toml")]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Describes this host: CPUs, NUMA nodes, caches, network cards, disks and limits. Changes nothing.
    #[command(after_help = "Examples:
  pinion-tune probe
  pinion-tune probe --json > host.json  # to plan or draw on another machine")]
    Probe(probe::Args),
    /// Proposes a plan for `pinion --plan`, with a reason for each line.
    #[command(after_help = "Examples:
  pinion-tune plan --explain
  pinion-tune plan --cores 16 --nic ens1f0 -o plan.toml
  pinion-tune plan --l2-path /mnt/ssd/pinion --disk ssd.json -o plan.toml
  pinion-tune plan --diff plan.toml")]
    Plan(Box<plan::Args>),
    /// Draws this host with a plan on top, in the terminal or as an SVG image.
    #[command(after_help = "Examples:
  pinion-tune draw plan.toml
  pinion-tune draw plan.toml --svg > host.svg")]
    Draw(draw::Args),
    /// Prints the commands that prepare this host for a plan; runs them with --yes.
    #[command(after_help = "Examples:
  pinion-tune apply plan.toml             # prints the commands
  sudo pinion-tune apply plan.toml --yes  # runs them")]
    Apply(apply::Args),
    /// Benchmarks Pinion on this host before and after a plan, and reports both.
    #[command(after_help = "Examples:
  sudo pinion-tune compare plan.toml --yes
  pinion-tune compare plan.toml --rounds 5 -- --keys 20000000 --connections 500")]
    Compare(compare::Args),
    /// Measures an SSD through a temporary file.
    #[command(after_help = "Examples:
  pinion-tune disk /mnt/ssd/pinion
  pinion-tune disk /mnt/ssd/pinion --json > ssd.json  # for plan --disk")]
    Disk(disk::Args),
    /// Measures on each CPU how late a thread wakes.
    #[command(after_help = "Examples:
  sudo pinion-tune jitter --seconds 60
  sudo pinion-tune jitter --json > jitter.json  # for plan --jitter")]
    Jitter(jitter::Args),
}

fn main() -> ExitCode {
    let outcome = match Args::parse().command {
        Command::Probe(args) => probe::run(&args),
        Command::Plan(args) => plan::run(&args),
        Command::Draw(args) => draw::run(&args),
        Command::Apply(args) => apply::run(&args),
        Command::Compare(args) => compare::run(&args),
        Command::Disk(args) => disk::run(&args),
        Command::Jitter(args) => jitter::run(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(line) => {
            eprintln!("pinion-tune: {line}");
            ExitCode::FAILURE
        }
    }
}
