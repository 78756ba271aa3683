//! `pinion-bench`: load generator and benchmarks.
//!
//! - `load` sends requests and verifies the replies; `sweep` repeats that at increasing rates.
//! - `compare` runs one load against several servers, including the minimal `floor` server.
//! - `scale` measures Pinion on more and more cores, and `overload` beyond its capacity.
//! - `tail` measures tail latency beside snapshots, migrations and other work.
//! - `replay` measures hit ratios on recorded traces, and `tiers` each tier's share, latency and cost.
//! - `report` renders results as a page.
//! - `costs` compares the CPU time of each command with a stock server's.
//! - `large-values` and `origin` measure huge collections and read-through.
//! - `kv-cache` writes and reads large blocks as LLM servers do.
//! - `servers` starts the servers for them, and `rounds` lets those take turns.
//!
//! The scenarios of `pinion-system-tests` are hidden subcommands.

#![deny(unsafe_code)]

mod compare;
mod costs;
mod floor;
mod input;
mod kv_cache;
mod large_values;
mod load;
mod number_format;
mod origin;
mod overload;
mod replay;
mod report;
mod rounds;
mod scale;
mod servers;
mod sheet;
mod sweep;
mod tail;
mod tiers;

use std::ffi::OsString;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use clap::{Parser, Subcommand};
use system_tests::{cluster, diff, kill, ops, soak, staleness};

pub use harness::print::exit;

const EXAMPLES: &str = "\
Examples:
  pinion-bench load --populate --verify          Load 127.0.0.1:6379, and check every value
  pinion-bench sweep --populate --json run.json  Measure latency up to saturation
  pinion-bench report run.json                   Write report.html";
/// The end of the long help. These subcommands test Pinion itself, so the list of subcommands omits them.
const SYSTEM_TESTS: &str =
    "System tests, each with its own --help: cluster, cluster-ops, diff, kill, ops, origin-ops, soak, staleness";

/// Load generator and benchmarks for Pinion, Redis, Valkey and memcached
#[derive(Parser)]
#[command(version, after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{SYSTEM_TESTS}"))]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Send requests to a server and verify the replies
    Load(Box<load::Options>),
    /// Measure latency at growing rates, up to saturation, or with growing numbers of clients
    Sweep(Box<sweep::Options>),
    /// Compare servers: CPU per request, rate, latency, memory per item
    Compare(Box<compare::Options>),
    /// Render the results of other subcommands as tables and charts
    Report(report::Options),
    /// Measure throughput and CPU per request on 1, 2, 4 and more cores
    Scale(Box<scale::Options>),
    /// Measure p99.9 at half of saturation beside a snapshot, a migration and other work, without the host's gaps
    Tail(Box<tail::Options>),
    /// Offer twice the peak throughput, and measure what is served, other clients' latency, memory and recovery
    Overload(Box<overload::Options>),
    /// Measure the CPU time of commands on small and large values, compared with Valkey or Redis
    Costs(costs::Options),
    /// Measure stalls, memory, CPU and file size for huge collections, compared with Redis
    LargeValues(large_values::Options),
    /// Write and read prompts of large blocks as LLM servers do: whole prompts, MB/s, memory, latency of small GETs
    KvCache(Box<kv_cache::Options>),
    /// Start PostgreSQL and servers that read through to it, and count the queries that reach it
    Origin(Box<origin::Options>),
    /// Replay recorded requests: hit ratios by eviction policy and size
    Replay(Box<replay::Options>),
    /// Replay recorded requests through memory, an SSD tier and a bucket: share of reads, latency and cost of each
    Tiers(Box<tiers::Options>),
    /// Run a minimal io_uring server, the baseline for comparisons
    Floor(floor::Options),
    /// Start a local cluster, inject faults, and measure downtime and lost writes
    #[command(hide = true)]
    Cluster(Box<cluster::Options>),
    /// Restart, cut off, replace and scale the nodes of a cluster, and check that it repairs itself and loses nothing
    #[command(hide = true)]
    ClusterOps(Box<ops::cluster::Options>),
    /// Send seeded random commands to Pinion and to Valkey, and compare the replies
    #[command(hide = true)]
    Diff(diff::Options),
    /// Repeatedly kill a server with an SSD tier, and check that no stale value returns
    #[command(hide = true)]
    Kill(kill::Options),
    /// Restart, save, replicate and fail over under seeded settings, and check that no promised data is lost
    #[command(hide = true)]
    Ops(Box<ops::Options>),
    /// Change, migrate, restart and switch over PostgreSQL under a server, and check that no read is stale or wrong
    #[command(hide = true)]
    OriginOps(Box<ops::origins::Options>),
    /// Send every command over short-lived connections and verify every reply
    #[command(hide = true)]
    Soak(Box<soak::Options>),
    /// Inject faults into a local cluster, and measure how old the values of several kinds of local caches get
    #[command(hide = true)]
    Staleness(Box<staleness::Options>),
}

/// Runs a command line, whose first argument is the program name. Prints the usage and exits if it is invalid.
pub fn run<A: Into<OsString>>(arguments: impl IntoIterator<Item = A>) -> std::io::Result<()> {
    match &parse(&arguments.into_iter().map(Into::into).collect::<Vec<OsString>>()).command {
        Command::Floor(options) => floor::run(options),
        Command::Compare(options) => compare::run(options, &*stop_on_signal()?),
        Command::Scale(options) => scale::run(options, &*stop_on_signal()?),
        Command::Tail(options) => tail::run(options, &*stop_on_signal()?),
        Command::Overload(options) => overload::run(options, &*stop_on_signal()?),
        Command::Soak(options) => soak::run(options, &*stop_on_signal()?),
        Command::Kill(options) => kill::run(options, &*stop_on_signal()?),
        Command::Ops(options) => ops::run(options, &*stop_on_signal()?),
        Command::ClusterOps(options) => ops::cluster::run(options, &*stop_on_signal()?),
        Command::OriginOps(options) => ops::origins::run(options, &*stop_on_signal()?),
        Command::Diff(options) => diff::run(options, &*stop_on_signal()?),
        Command::LargeValues(options) => large_values::run(options, &*stop_on_signal()?),
        Command::KvCache(options) => kv_cache::run(options, &*stop_on_signal()?),
        Command::Costs(options) => costs::run(options, &*stop_on_signal()?),
        Command::Cluster(options) => cluster::run(options, &*stop_on_signal()?, |it| report::of_cluster(it).html()),
        Command::Origin(options) => origin::run(options, &*stop_on_signal()?),
        Command::Staleness(options) => staleness::run(options, &*stop_on_signal()?),
        Command::Replay(options) => replay::run(options, &*stop_on_signal()?),
        Command::Tiers(options) => tiers::run(options, &*stop_on_signal()?),
        Command::Sweep(options) => sweep::run(options, &*stop_on_signal()?),
        Command::Report(options) => report::run(options),
        Command::Load(options) => load::run(options, &*stop_on_signal()?),
    }
}

/// Exits if the command line is invalid. For a load with flags of memtier_benchmark, it names their replacements.
fn parse(arguments: &[OsString]) -> Cli {
    const USAGE_STATUS: i32 = 2;
    Cli::try_parse_from(arguments).unwrap_or_else(|error| {
        let words: Vec<String> = arguments.iter().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
        let is_load = words.first().is_some_and(|name| name == "load" || name == "sweep");
        let hints = if is_load { load::memtier_flags::hints(&words) } else { Vec::new() };
        if hints.is_empty() || words.iter().any(|word| word == "--help") && !error.use_stderr() {
            error.exit();
        }
        hints.iter().for_each(|hint| harness::print::stderr(format_args!("pinion-bench: {hint}")));
        // `-h HOST` parses as a request for help, but must not look like a successful run.
        std::process::exit(USAGE_STATUS)
    })
}

/// Returns a flag that SIGINT and SIGTERM set, so that a run can end early and stop the servers that it started.
fn stop_on_signal() -> std::io::Result<Arc<AtomicBool>> {
    let stop = Arc::new(AtomicBool::new(false));
    for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
        signal_hook::flag::register(signal, Arc::clone(&stop))?;
    }
    Ok(stop)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn flags_do_not_conflict() {
        crate::Cli::command().debug_assert();
    }
}
