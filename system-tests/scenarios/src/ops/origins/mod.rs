//! `origin-ops`: the operations test for origins. A seed chooses settings and a sequence of changes, migrations,
//! restarts and switchovers, while a client reads all keys without pause.
//!
//! ```text
//!   actions --> PostgreSQL, its standby, PgBouncer --> server <-- reader
//!      '--> the value of every key after each commit --> history <--'
//! ```
//!
//! Invariants
//! - PostgreSQL itself says what each key should hold, so the test has no model of SQL.
//! - A seed fixes the settings and the actions. The reads between them depend on timing.
//! - No check asserts a duration, other than `max-lag-ms` and that both sides recover.

mod actions;
mod history;
mod run;
mod schema;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64};

use clap::Args;
use harness::seeds::Runner;
use harness::stats::grouped;
use harness::{print, program};

use self::run::Plan;
use super::action;

/// Flags of `pinion-bench origin-ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on a free loopback port
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    runner: Runner,
    /// Perform only these actions, in this order, instead of those that the seed chooses
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = action::names(&actions::table()))]
    actions: Vec<String>,
    /// Directory of PostgreSQL's programs [default: that of initdb on PATH, or Debian's newest]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
}

/// What the readers of all seeds have seen.
#[derive(Default)]
struct Totals {
    read_count: AtomicU64,
    /// The longest time for which a value that was read had been out of date.
    stalest_ns: AtomicU64,
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    program::require("--server", &options.server)?;
    let pooler =
        program::on_path("pgbouncer").or_else(|| Some(PathBuf::from("/usr/sbin/pgbouncer")).filter(|it| it.is_file()));
    if pooler.is_none() {
        print::stderr("pgbouncer is not installed: seeds run without a pooler");
    }
    let totals = Totals::default();
    let summary = options
        .runner
        .run(stop, |trial| run::play(options, &Plan::of(trial.seed, pooler.as_deref()), trial, &totals))?;
    let (reads, stalest_ms) = (grouped(totals.read_count.into_inner()), totals.stalest_ns.into_inner() / 1_000_000);
    summary.finish(Some(format!("{reads} reads, out of date by {stalest_ms} ms at most")))
}
