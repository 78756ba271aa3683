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

#![allow(clippy::disallowed_methods, reason = "the test compares the times of real events, on two threads")]

mod actions;
mod history;
mod run;
mod schema;

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{io, thread};

use clap::Args;

use self::run::Plan;
use super::seeds::Seeds;
use super::summary::{Failure, Summary};
use super::{require_program, seed_directory};
use crate::print;
use harness::program::on_path;

/// Flags of `pinion-bench origin-ops`.
#[derive(Args)]
pub struct Options {
    /// Server binary to start on a free loopback port
    #[arg(long, value_name = "PATH")]
    server: PathBuf,
    #[command(flatten)]
    seeds: Seeds,
    /// Perform only these actions, in this order, instead of those that the seed chooses
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = actions::names())]
    actions: Vec<String>,
    /// Directory of PostgreSQL's programs [default: that of initdb on PATH, or Debian's newest]
    #[arg(long, value_name = "DIR")]
    postgres: Option<PathBuf>,
    /// Directory for the server's files and log, which are kept if a seed fails [default: the temporary directory]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl Options {
    /// The command that runs one seed again.
    fn command_for(&self, seed: u64) -> String {
        let mut words = vec![format!("pinion-bench origin-ops --seed {seed} --server {}", self.server.display())];
        words.extend((!self.actions.is_empty()).then(|| format!("--actions {}", self.actions.join(","))));
        words.extend(self.postgres.iter().map(|path| format!("--postgres {}", path.display())));
        words.join(" ")
    }
}

/// Runs the seeds; an error if any of them violates a check.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    require_program("--server", &options.server)?;
    let pooler = on_path("pgbouncer").or_else(|| Some(PathBuf::from("/usr/sbin/pgbouncer")).filter(|it| it.is_file()));
    if pooler.is_none() {
        print::stderr("pgbouncer is not installed: seeds run without a pooler");
    }
    let count = options.seeds.count();
    let (next, summary) = (AtomicU64::new(0), Summary::new(count));
    let work = || loop {
        let index = next.fetch_add(1, Ordering::Relaxed);
        if index >= count || stop.load(Ordering::Relaxed) {
            return Ok::<(), io::Error>(());
        }
        let seed = options.seeds.at(index);
        let (plan, directory) = (Plan::of(seed, pooler.as_deref()), seed_directory(options.dir.as_deref(), seed)?);
        let mut record = run::Record::default();
        let outcome = run::play(options, &plan, directory.path(), stop, &mut record);
        let failure = outcome.err().filter(|_| !stop.load(Ordering::Relaxed)).map(|violation| Failure {
            settings: plan.to_string(),
            violations: vec![violation],
            kept: directory.keep(),
            command: options.command_for(seed),
        });
        summary.add_reads(record.read_count, record.stalest);
        summary.add(seed, &record.steps, record.commit_count, failure)?;
    };
    thread::scope(|scope| {
        let jobs: Vec<_> = (0..options.seeds.jobs.min(count)).map(|_| scope.spawn(work)).collect();
        jobs.into_iter().try_for_each(|job| job.join().expect("a job does not panic"))
    })?;
    summary.finish()
}
