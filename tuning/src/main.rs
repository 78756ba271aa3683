//! The command line of `pinion-tune`.

#![forbid(unsafe_code)]

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use tuning::{apply, compare, disk, draw, jitter, plan, probe};

/// Inspects this host and plans how Pinion should run on it.
#[derive(Parser)]
#[command(name = "pinion-tune", version)]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Describes this host: CPUs, NUMA nodes, caches, network cards, disks and limits. Changes nothing.
    Probe(probe::Args),
    /// Proposes a plan for `pinion --plan`, with a reason for each line.
    Plan(Box<plan::Args>),
    /// Draws this host with a plan on top, in the terminal or as an SVG image.
    Draw(draw::Args),
    /// Prints the commands that prepare this host for a plan; runs them with --yes.
    Apply(apply::Args),
    /// Benchmarks Pinion on this host before and after a plan, and reports both.
    Compare(compare::Args),
    /// Measures an SSD through a temporary file.
    Disk(disk::Args),
    /// Measures on each CPU how late a thread wakes.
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
