//! `pinion-tune compare`: benchmarks Pinion on this host before and after a plan, and reports both.
//!
//! ```text
//! each round:  before: pinion --cores all, under `pinion-bench load`
//!              apply the plan's host settings; after: pinion --plan, under the same load; revert the settings
//! then:        the median round of each side --pinion-bench report--> a table and a page
//! ```
//!
//! Invariants
//! - The host's settings are reverted after every round, also after a failure or a signal.
//! - The servers get only the plan's performance settings, so they touch no data, SSD tier or other server.
//!
//! Absent on purpose: a remote load generator. The load runs on loopback, so NIC interrupts play no part.

mod programs;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use crate::apply::{self, Change, Preparation};
use crate::facts::HostLimits;
use crate::plan::{self, Plan, Reasons};
use crate::tree::Tree;
use crate::words::{counted, print};
use crate::{cpus, probe};
use programs::Programs;

/// The settings that `pinion-tune plan` proposes for a server without an SSD tier.
const MEASURED_SETTINGS: [&str; 5] = ["maxmemory", "spin-us", "busy-poll-us", "realtime-priority", "tcp-backlog"];
/// Files in the output directory.
const PLAN: &str = "plan.toml";
const REVERT: &str = "revert.sh";

/// Flags of the subcommand.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The plan, as `pinion-tune plan` writes it
    plan: PathBuf,
    /// Also apply the plan's host settings, and revert them after each round (needs root)
    #[arg(long)]
    yes: bool,
    /// A new directory for the report and the results of each round
    #[arg(long, short, value_name = "DIR", default_value = "pinion-compare")]
    output: PathBuf,
    /// Rounds, each with one run before and one after
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    rounds: u16,
    /// Duration of each run
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=3600))]
    seconds: u16,
    /// The directory of pinion and pinion-bench; by default that of pinion-tune, or else the PATH
    #[arg(long, value_name = "DIR")]
    bin: Option<PathBuf>,
    /// Read and change the host settings under this directory
    #[arg(long, value_name = "DIR", default_value = "/", value_parser = apply::parse_root)]
    root: PathBuf,
    /// Further flags for `pinion-bench load`
    #[arg(last = true, value_name = "LOAD_FLAGS")]
    load: Vec<String>,
}

/// Runs the rounds and prints the report.
///
/// # Errors
/// One line that says what is wrong and how to fix it.
pub fn run(args: &Args) -> Result<(), String> {
    let tree = Tree::directory(&args.root);
    let facts = probe::read(&tree);
    let mut plan = plan::read_for(&args.plan, &facts)?;
    let mut changes = Preparation::new(&plan, &facts, &tree).changes;
    changes.retain(|change| !matches!(change, Change::Limits { .. }));
    let load_cpus = load_cpus(&plan, &facts);
    let notes = notes(args, &plan, &changes, &load_cpus);
    if !args.yes {
        changes.clear();
    } else if !changes.is_empty() {
        apply::require_root(&args.root)?;
    }
    plan.ssds.clear();
    plan.settings.retain(|name, _| MEASURED_SETTINGS.contains(&name.as_str()));
    let programs = Programs::new(args.bin.as_deref(), &args.output, load_cpus)?;
    let shown = args.output.display();
    fs::create_dir(&args.output)
        .map_err(|error| format!("cannot create {shown}: {error}; name a new directory with --output"))?;
    let outcome = print(&notes).and_then(|()| measure(args, &programs, &plan, &changes));
    if outcome.is_err() && ![REVERT, "after-1.json"].iter().any(|name| args.output.join(name).exists()) {
        // It has nothing worth keeping, and would block the next attempt.
        let _ = fs::remove_dir_all(&args.output);
    }
    outcome
}

/// CPUs for the load generator, at most one per event loop: on cores without an event loop if there are any, or else on
/// the idle threads of the loops' cores.
fn load_cpus(plan: &Plan, facts: &HostLimits) -> BTreeSet<usize> {
    /// The generator has a thread on each, and needs at least as many connections; its default is 50.
    const CPUS_MAX: usize = 48;
    let loops: BTreeSet<usize> = plan.cores.iter().map(|core| core.cpu).collect();
    let spare = facts.cpus.iter().filter(|cpu| !loops.contains(&cpu.number) && programs::may_use(cpu.number));
    let (apart, beside): (Vec<_>, Vec<_>) = spare.partition(|cpu| cpu.siblings.is_disjoint(&loops));
    let spare = if apart.is_empty() { beside } else { apart };
    spare.iter().take(loops.len().min(CPUS_MAX)).map(|cpu| cpu.number).collect()
}

/// What the comparison does and does not cover.
fn notes(args: &Args, plan: &Plan, changes: &[Change], load_cpus: &BTreeSet<usize>) -> String {
    let load = if load_cpus.is_empty() {
        "The plan leaves no CPU free, so the load competes with the server; plan with fewer --cores to avoid that."
            .to_owned()
    } else {
        format!("The load runs on CPUs {}, which neither server uses.", cpus::shown(load_cpus))
    };
    let host = match (counted(changes.len(), "change"), args.yes) {
        _ if changes.is_empty() => "The host's settings already match the plan, so both sides have them.".to_owned(),
        (count, true) => format!("Each round makes {count} to the host's settings, and then reverts to the old ones."),
        (count, false) => format!("Not measured: {count} to the host's settings, which --yes would make."),
    };
    let others = plan.settings.keys().map(String::as_str).filter(|name| !MEASURED_SETTINGS.contains(name));
    let left_out: Vec<&str> = plan.ssds.first().map(|_| "the SSD tier").into_iter().chain(others).collect();
    let left_out =
        if left_out.is_empty() { String::new() } else { format!("Not measured: {}.\n", left_out.join(", ")) };
    format!("Before: pinion --cores all. After: pinion --plan {}.\n{load}\n{host}\n{left_out}\n", args.plan.display())
}

fn measure(args: &Args, programs: &Programs, plan: &Plan, changes: &[Change]) -> Result<(), String> {
    let head = ["The part of the plan that `pinion-tune compare` measured.".to_owned()];
    fs::write(args.output.join(PLAN), plan.write(&head, &Reasons::new()))
        .map_err(|error| format!("cannot write to {}: {error}", args.output.display()))?;
    let seconds = args.seconds.to_string();
    let load: Vec<&str> = ["--seconds", &seconds].into_iter().chain(args.load.iter().map(String::as_str)).collect();
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let run = |side: &str, flags: [&str; 2]| {
            let file = format!("{side}-{round}.json");
            let rate = programs.measure(flags, &load, &file)?;
            print(&format!("round {round} of {}, {side:6} {rate:9.0} requests/s\n", args.rounds))?;
            Ok((rate, file))
        };
        before.push(run("before", ["--cores", "all"])?);
        after.push(apply::during(&args.root, changes, &args.output.join(REVERT), || run("after", ["--plan", PLAN]))?);
    }
    [&mut before, &mut after].into_iter().for_each(|runs| runs.sort_by(|a, b| a.0.total_cmp(&b.0)));
    let (median, last) = (before.len() / 2, before.len() - 1);
    let table = programs.report(&before[median].1, &after[median].1)?;
    let overlap = last > 0 && before[0].0 <= after[last].0 && after[0].0 <= before[last].0;
    let noise =
        if overlap { "The rounds of both sides overlap, so the difference in throughput may be noise.\n" } else { "" };
    let page = args.output.join("report.html");
    print(&format!("\n{}\n\n{noise}{} has the median rounds, with charts.\n", table.trim_end(), page.display()))
}
