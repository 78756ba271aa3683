//! `cluster-ops`: the operations test for clusters. A seed chooses a layout and a sequence of faults and operator
//! actions. After each of them the cluster must reach its wanted layout by itself, and keep every confirmed write.
//!
//! ```text
//!   actions --> nodes <-- network: packet filter in a namespace, or the proxy
//!                 ^
//!   one writer per node appends to the same keys --> acknowledgements --> two primaries? a confirmed write lost?
//! ```
//!
//! Invariants
//! - A seed fixes the layout and the kinds of its actions. Which node has which role depends on timing.
//! - No check asserts a duration, other than that the cluster recovers within `--timeout`.

#![allow(clippy::disallowed_methods, reason = "the test orders real events, on threads that outlive each action")]

mod faults;
mod layout;
mod network;
mod node;
mod restarts;
mod run;
mod scaling;
mod scenario;
mod users;
mod writers;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::{Args, value_parser};
use harness::seeds::Runner;
use harness::{print, program};

use self::network::{Network, NetworkKind};
use self::run::Run;
use super::action;

/// Flags of `pinion-bench cluster-ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on loopback addresses
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    runner: Runner,
    /// Perform only these actions, in this order, instead of those that the seed chooses
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = action::names(&scenario::table()))]
    actions: Vec<String>,
    /// Give the nodes of every seed SSD tiers, not only those of every third
    #[arg(long)]
    ssd: bool,
    /// How network faults are injected [default: namespace for root with unshare, nft and ip, otherwise proxy]
    #[arg(long, value_enum)]
    network: Option<NetworkKind>,
    /// Seconds that the cluster has to recover from an action
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = value_parser!(u64).range(2..=86_400))]
    timeout: u64,
    /// Extra flags for every node
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    program::require("--server", &options.server)?;
    let kind = options.network.unwrap_or_else(NetworkKind::best);
    kind.enter()?;
    if kind == NetworkKind::Proxy {
        print::stderr("network faults go through a proxy, which delays and holds data but drops no packets");
    }
    if program::on_path("strace").is_none() {
        print::stderr("strace is not installed: seeds run without slow disks");
    }
    let longest_ms = AtomicU64::new(0);
    let summary = options.runner.run(stop, |trial| {
        let network = Network::new(kind, trial.job as u32)?;
        let mut run = Run::new(options, &network, trial);
        let outcome = scenario::play(&mut run);
        trial.count_writes(run.writers.count());
        longest_ms.fetch_max(run.longest_recovery.as_millis() as u64, Ordering::Relaxed);
        drop(run);
        outcome.and(network.repair().map_err(Into::into))
    })?;
    let seconds = longest_ms.into_inner() as f64 / 1e3;
    summary.finish(Some(format!("longest time from an action to the wanted layout: {seconds:.1} s")))
}
