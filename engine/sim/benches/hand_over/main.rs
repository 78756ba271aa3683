//! A model of a server with 1 to 64 cores, which counts a request's user-space cost per core.
//!
//! ```sh
//! cargo bench -p pinion-sim --bench hand_over                     # time, hand-offs and loans
//! cargo bench -p pinion-sim --bench hand_over -- --instructions   # needs valgrind
//! ```
//!
//! The real reactors run on one thread, with rings that complete immediately.
//!
//! Absent on purpose: the kernel, cache line transfers between processors, and the time that cores wait for each other.

#![allow(missing_docs, clippy::disallowed_methods, reason = "a bench reads the clock")]

mod callgrind;
mod case;
mod node;
mod table;
mod workload;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::builder::RangedU64ValueParser;
use clap::{Parser, ValueEnum};
use reactor::heap::Heap;

use crate::case::Case;
use crate::table::Table;
use crate::workload::Workload;

/// The server's allocator.
#[global_allocator]
static HEAP: Heap = Heap;

/// Unless `--requests` is given, a case measures at least this many requests per core, and this many in total.
const REQUESTS_PER_CORE_MIN: usize = 4_000;
const REQUESTS_MIN: usize = 128_000;
/// A longer pipeline would not fit into one receive buffer.
const DEPTH_MAX: usize = 128;

/// Models a request's user-space cost on many cores
#[derive(Parser)]
struct Options {
    /// The workloads [default: all]
    workloads: Vec<Workload>,
    /// Count instructions with callgrind, instead of measuring time
    #[arg(long)]
    instructions: bool,
    /// Core counts
    #[arg(long, value_delimiter = ',', default_value = "1,2,16,64", value_parser = up_to(callgrind::CORES_MAX))]
    cores: Vec<usize>,
    /// Pipeline depths
    #[arg(short = 'P', long, value_delimiter = ',', default_value = "1,16", value_parser = up_to(DEPTH_MAX))]
    pipeline: Vec<usize>,
    /// Measured requests per core
    #[arg(short = 'n', long, value_parser = up_to(1 << 30))]
    requests: Option<usize>,
    /// Keep callgrind's profiles in this directory
    #[arg(long, requires = "instructions")]
    profiles: Option<PathBuf>,
    /// This process runs under callgrind
    #[arg(long, hide = true)]
    child: bool,
    /// Passed by `cargo bench`
    #[arg(long, hide = true)]
    bench: bool,
}

fn main() -> ExitCode {
    let Err(line) = run(&Options::parse()) else { return ExitCode::SUCCESS };
    eprintln!("error: {line}");
    ExitCode::FAILURE
}

/// Prints each case's line as soon as it is measured.
fn run(options: &Options) -> Result<(), String> {
    let cases = cases(options);
    if options.child {
        callgrind::run_as_child(cases[0]);
        return Ok(());
    }
    let mut table = Table::new(cases.len());
    if !options.instructions {
        cases.into_iter().for_each(|case| table.print_time(case, case.run(|| {})));
        return Ok(());
    }
    let scratch = tempfile::tempdir().map_err(|error| format!("cannot create a temporary directory: {error}"))?;
    let directory = options.profiles.as_deref().unwrap_or(scratch.path());
    std::fs::create_dir_all(directory).map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
    for case in cases {
        let name = format!("{}-{}-{}.callgrind", case.workload.name(), case.core_count, case.depth);
        let (costs, instructions) = callgrind::measure(case, &directory.join(name))?;
        table.print_instructions(case, costs, instructions);
    }
    Ok(())
}

fn cases(options: &Options) -> Vec<Case> {
    let workloads = if options.workloads.is_empty() { Workload::value_variants() } else { &options.workloads };
    let mut cases = Vec::new();
    for &workload in workloads {
        for &depth in &options.pipeline {
            for &core_count in &options.cores {
                let usual = REQUESTS_PER_CORE_MIN.max(REQUESTS_MIN / core_count);
                cases.push(Case { workload, core_count, depth, requests_per_core: options.requests.unwrap_or(usual) });
            }
        }
    }
    cases
}

fn up_to(max: usize) -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=max as u64)
}
