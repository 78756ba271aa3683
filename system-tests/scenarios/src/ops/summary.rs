//! What a run prints: progress, a report for each seed that fails, and the seeds by violated check.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use super::check::Violation;
use crate::print;
use crate::progress::Progress;
use crate::stats::grouped;

/// Without a terminal, a progress line is printed after this many seeds.
const PROGRESS_SEEDS: u64 = 25;
const SEEDS_SHOWN: usize = 12;

/// The results so far, shared by all jobs.
pub struct Summary {
    seed_count: u64,
    progress: Progress,
    totals: Mutex<Totals>,
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    failed: u64,
    steps: u64,
    writes: u64,
    seeds_by_check: BTreeMap<String, BTreeSet<u64>>,
    longest_recovery: Option<Duration>,
    /// How many reads of origin keys were checked, and for how long the stalest value had been out of date.
    reads: Option<(u64, Duration)>,
}

/// What is reported about a seed that failed.
pub struct Failure {
    pub settings: String,
    pub violations: Vec<Violation>,
    /// The directory that holds its files.
    pub kept: PathBuf,
    /// The command that repeats it.
    pub command: String,
}

impl Summary {
    /// For a run of `seed_count` seeds.
    pub fn new(seed_count: u64) -> Summary {
        let progress = Progress::new("seeds");
        Summary { seed_count, progress, totals: Mutex::default() }
    }

    /// Records how long a cluster took to reach its wanted layout.
    pub fn add_recovery(&self, took: Duration) {
        let mut totals = self.totals.lock().expect("no job panics while it holds the lock");
        totals.longest_recovery = totals.longest_recovery.max(Some(took));
    }

    /// Counts reads of origin keys.
    pub fn add_reads(&self, count: u64, stalest: Duration) {
        let mut totals = self.totals.lock().expect("no job panics while it holds the lock");
        let (total, before) = totals.reads.unwrap_or_default();
        totals.reads = Some((total + count, before.max(stalest)));
    }

    /// Counts a finished seed with its steps. A failed one is reported at once.
    pub fn add(&self, seed: u64, steps: &[String], writes: u64, failure: Option<Failure>) -> io::Result<()> {
        let mut totals = self.totals.lock().expect("no job panics while it holds the lock");
        totals.seeds += 1;
        totals.steps += steps.len() as u64;
        totals.writes += writes;
        if let Some(Failure { settings, violations, kept, command }) = failure {
            totals.failed += 1;
            let mut lines = vec![format!("seed {seed} FAILED: {settings}")];
            lines.extend(steps.iter().cloned());
            for violation in &violations {
                totals.seeds_by_check.entry(violation.kind()).or_default().insert(seed);
                lines.push(format!("  seed {seed} violates {violation}"));
            }
            lines.push(format!("  logs and files: {}", kept.display()));
            lines.push(format!("  to repeat: {command}\n"));
            self.progress.suspend(|| print::line(lines.join("\n")))?;
        }
        let state = format!("{} of {} seeds, {} failed", totals.seeds, self.seed_count, totals.failed);
        if !io::stderr().is_terminal() && totals.seeds.is_multiple_of(PROGRESS_SEEDS) {
            print::stderr(&state);
        }
        self.progress.label(state);
        self.progress.set(totals.seeds as f64 / self.seed_count as f64);
        Ok(())
    }

    /// Prints the totals; an error if a seed has failed or the run was interrupted.
    pub fn finish(self) -> io::Result<()> {
        self.progress.finish();
        let Totals { seeds, failed, steps, writes, seeds_by_check, longest_recovery, reads } =
            self.totals.into_inner().expect("no job panics while it holds the lock");
        print::line(format_args!(
            "{seeds} seeds, {} steps, {} writes, {failed} failed",
            grouped(steps),
            grouped(writes)
        ))?;
        if let Some(took) = longest_recovery {
            print::line(format_args!("longest time from an action to the wanted layout: {:.1} s", took.as_secs_f64()))?;
        }
        if let Some((count, stalest)) = reads {
            print::line(format_args!("{} reads, out of date by {} ms at most", grouped(count), stalest.as_millis()))?;
        }
        let width = seeds_by_check.keys().map(String::len).max().unwrap_or_default();
        for (check, seeds) in &seeds_by_check {
            let shown: Vec<String> = seeds.iter().take(SEEDS_SHOWN).map(u64::to_string).collect();
            let more = if seeds.len() > SEEDS_SHOWN { " ..." } else { "" };
            print::line(format_args!("  {check:<width$} {:>4} seeds: {}{more}", seeds.len(), shown.join(" ")))?;
        }
        if failed > 0 {
            let names: Vec<&str> = seeds_by_check.keys().map(String::as_str).collect();
            return Err(io::Error::other(format!("{failed} of {seeds} seeds failed: {}", names.join(", "))));
        }
        if seeds < self.seed_count {
            return Err(io::Error::other(format!("interrupted after {seeds} of {} seeds", self.seed_count)));
        }
        Ok(())
    }
}
