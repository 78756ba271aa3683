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

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{io, thread};

use clap::{Args, value_parser};

use self::network::{Network, NetworkKind};
use self::run::Run;
use super::seeds::Seeds;
use super::summary::{Failure, Summary};
use super::{require_program, seed_directory};
use crate::print;
use harness::program::on_path;

/// Flags of `pinion-bench cluster-ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on loopback addresses
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    seeds: Seeds,
    /// Perform only these actions, in this order, instead of those that the seed chooses
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = scenario::action_names())]
    actions: Vec<String>,
    /// Give the nodes of every seed SSD tiers, not only those of every third
    #[arg(long)]
    ssd: bool,
    /// How network faults are injected [default: namespace for root with unshare, nft and ip, otherwise proxy]
    #[arg(long, value_enum)]
    network: Option<NetworkKind>,
    /// Directory for the nodes' files and logs, which are kept if a seed fails [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Seconds that the cluster has to recover from an action
    #[arg(long, value_name = "SECONDS", default_value_t = 30, value_parser = value_parser!(u64).range(2..=86_400))]
    timeout: u64,
    /// Extra flags for every node
    #[arg(last = true, value_name = "FLAGS")]
    flags: Vec<String>,
}

impl Options {
    /// The command that runs one seed again.
    fn command_for(&self, seed: u64) -> String {
        let mut words = vec![format!("pinion-bench cluster-ops --seed {seed} --server {}", self.server.display())];
        words.extend((!self.actions.is_empty()).then(|| format!("--actions {}", self.actions.join(","))));
        words.extend(self.ssd.then(|| "--ssd".to_owned()));
        words.extend((self.network == Some(NetworkKind::Proxy)).then(|| "--network proxy".to_owned()));
        words.extend((!self.flags.is_empty()).then(|| format!("-- {}", self.flags.join(" "))));
        words.join(" ")
    }
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    require_program("--server", &options.server)?;
    let kind = options.network.unwrap_or_else(NetworkKind::best);
    kind.enter()?;
    if kind == NetworkKind::Proxy {
        print::stderr("network faults go through a proxy, which delays and holds data but drops no packets");
    }
    if on_path("strace").is_none() {
        print::stderr("strace is not installed: seeds run without slow disks");
    }
    let count = options.seeds.count();
    let (next, summary) = (AtomicU64::new(0), Summary::new(count));
    let work = |job| {
        Network::with(kind, job, |network| {
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                if index >= count || stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
                let seed = options.seeds.at(index);
                run_seed(options, network, seed, &summary, stop)?;
            }
        })
    };
    thread::scope(|scope| {
        let jobs: Vec<_> =
            (0..options.seeds.jobs.min(count)).map(|job| scope.spawn(move || work(job as u32))).collect();
        jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
    })?;
    summary.finish()
}

fn run_seed(options: &Options, network: &Network, seed: u64, summary: &Summary, stop: &AtomicBool) -> io::Result<()> {
    let directory = seed_directory(options.dir.as_deref(), seed)?;
    let mut run = Run::new(options, network, directory.path(), seed, stop);
    let outcome = scenario::play(&mut run);
    let (settings, log, writes) = (run.plan.to_string(), std::mem::take(&mut run.log), run.writers.count());
    summary.add_recovery(run.longest_recovery);
    drop(run);
    network.repair()?;
    if stop.load(Ordering::Relaxed) {
        return Ok(());
    }
    let failure = outcome.err().map(|violation| Failure {
        settings,
        violations: vec![violation],
        kept: directory.keep(),
        command: options.command_for(seed),
    });
    summary.add(seed, &log, writes, failure)
}
