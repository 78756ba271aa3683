//! What a run prints: progress, a report for each seed that fails, and the seeds by violated check.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::sync::Mutex;

use super::{Record, Trial, repeat_command};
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
}

impl Summary {
    /// For a run of `seed_count` seeds.
    pub(super) fn new(seed_count: u64) -> Summary {
        let progress = Progress::new("seeds");
        Summary { seed_count, progress, totals: Mutex::default() }
    }

    /// Counts a finished seed. A failed one is reported at once, and its directory is kept.
    pub(super) fn add(&self, trial: Trial<'_>) -> io::Result<()> {
        let Trial { seed, directory, record, .. } = trial;
        let Record { settings, steps, violations, write_count } = record.into_inner();
        let mut totals = self.totals.lock().expect("no job panics while it holds the lock");
        totals.seeds += 1;
        totals.steps += steps.len() as u64;
        totals.writes += write_count;
        if !violations.is_empty() {
            totals.failed += 1;
            let mut lines = vec![format!("seed {seed} FAILED: {settings}")];
            lines.extend(steps);
            for violation in &violations {
                totals.seeds_by_check.entry(violation.kind()).or_default().insert(seed);
                lines.push(format!("  seed {seed} violates {violation}"));
            }
            lines.push(format!("  logs and files: {}", directory.keep().display()));
            lines.push(format!("  to repeat: {}\n", repeat_command(seed)));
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

    /// Prints the totals, with the scenario's own in `more`; an error if a seed has failed or the run was interrupted.
    pub fn finish(self, more: Option<String>) -> io::Result<()> {
        self.progress.finish();
        let Totals { seeds, failed, steps, writes, seeds_by_check } =
            self.totals.into_inner().expect("no job panics while it holds the lock");
        print::line(format_args!(
            "{seeds} seeds, {} steps, {} writes, {failed} failed",
            grouped(steps),
            grouped(writes)
        ))?;
        more.map_or(Ok(()), print::line)?;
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
