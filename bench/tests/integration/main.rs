//! `pinion-bench` against real and mock servers.
//!
//! Tests that start Pinion need the binary that `cargo test --workspace` builds.

#![allow(clippy::unwrap_used, reason = "test helpers may unwrap")]

mod cluster;
mod cluster_ops;
mod costs;
mod diff;
mod end_to_end;
mod kill;
mod kv_cache;
mod ops;
mod origin;
mod origin_ops;
mod overload;
mod replay;
mod scale;
mod soak;
mod staleness;
mod tail;
mod tiers;

use std::process::{Command, Output};

const BENCH: &str = env!("CARGO_BIN_EXE_pinion-bench");

/// Runs a subcommand with `--server` set to Pinion, and asserts that it succeeds.
#[track_caller]
fn run_with_pinion(arguments: &[&str]) -> Output {
    let (own, flags) = arguments.split_at(arguments.iter().position(|it| *it == "--").unwrap_or(arguments.len()));
    let mut command = Command::new(BENCH);
    let output = command.args(own).arg("--server").arg(testkit::pinion_program()).args(flags).output().unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    // The cause of a failure is at the end, and logs of CI cut long output.
    let end = &stdout[stdout.floor_char_boundary(stdout.len().saturating_sub(4000))..];
    assert!(output.status.success(), "{arguments:?}:\n{stderr}{end}");
    output
}
