//! The output of a run: progress, one reproduction for each kind of difference, and the totals.

use std::collections::BTreeMap;
use std::io;

use harness::print;
use harness::progress::Progress;

use super::play::{Difference, Findings};
use super::reply::Reply;
use super::shrink::Example;
use super::step::Command;

/// The totals so far.
pub struct Summary {
    progress: Progress,
    seed_count: u64,
    seeds_done: u64,
    compared: u64,
    errors: u64,
    skipped: u64,
    /// Counts by feature and reason.
    accepted: BTreeMap<(&'static str, &'static str), u64>,
    /// Counts by kind.
    differences: BTreeMap<String, u64>,
}

impl Summary {
    pub fn new(seed_count: u64) -> Summary {
        let (progress, accepted, differences) = (Progress::new("diff"), BTreeMap::new(), BTreeMap::new());
        Summary { progress, seed_count, seeds_done: 0, compared: 0, errors: 0, skipped: 0, accepted, differences }
    }

    /// Counts a difference. Returns true if it is the first of its kind.
    pub fn count_is_first(&mut self, difference: &Difference) -> bool {
        let count = self.differences.entry(difference.kind()).or_default();
        *count += 1;
        *count == 1
    }

    /// Prints a reproduction. `rerun` is the command line for its seed.
    pub fn show(&self, Example { steps, difference }: &Example, settings: &[Command], rerun: &str) -> io::Result<()> {
        let mut requests = settings.to_vec();
        steps.iter().for_each(|step| step.write_requests(&mut requests));
        let mut lines = vec![difference.kind(), format!("  # {rerun}")];
        lines.extend(requests.iter().map(|request| format!("  {request}")));
        let (path, [ours, theirs]) = innermost([&difference.ours, &difference.theirs]);
        lines.extend([format!("  Pinion{path}: {ours}"), format!("  peer{path}:   {theirs}\n")]);
        self.progress.suspend(|| print::line(lines.join("\n")))
    }

    /// Adds a finished seed.
    pub fn add(&mut self, findings: &Findings) {
        self.seeds_done += 1;
        self.compared += findings.compared;
        self.errors += findings.errors;
        self.skipped += findings.skipped;
        for accepted in &findings.accepted {
            *self.accepted.entry((accepted.feature, accepted.reason)).or_default() += 1;
        }
        self.progress.label(format!("{} commands, {} kinds", self.compared, self.differences.len()));
        self.progress.set(self.seeds_done as f64 / self.seed_count as f64);
    }

    /// Prints the totals; an error if there are differences that are not accepted.
    pub fn finish(self) -> io::Result<()> {
        let Summary { seeds_done, compared, errors, skipped, .. } = self;
        self.progress.finish();
        let mut lines = vec![format!(
            "{seeds_done} seeds: {compared} commands compared, {errors} of them errors; {skipped} not compared because \
             a key had diverged"
        )];
        for ((feature, reason), count) in &self.accepted {
            lines.push(format!("{count:>8}  accepted: {feature}. {reason}"));
        }
        lines.extend(self.differences.iter().map(|(kind, count)| format!("{count:>8}  DIFFERS: {kind}")));
        print::line(lines.join("\n"))?;
        match self.differences.len() {
            0 => Ok(()),
            count => Err(io::Error::other(format!("replies differ; kinds of difference: {count}"))),
        }
    }
}

/// Descends into long replies, to the first elements that differ. Returns their indexes too.
fn innermost(mut replies: [&Reply; 2]) -> (String, [&Reply; 2]) {
    const LEAVES_SHOWN: usize = 24;
    let mut path = String::new();
    while let [ours, theirs] = replies
        && theirs.leaves().len() > LEAVES_SHOWN
        && ours.items.len() == theirs.items.len()
        && let Some(index) = ours.items.iter().zip(&theirs.items).position(|(ours, theirs)| ours != theirs)
    {
        path += &format!("[{index}]");
        replies = [&ours.items[index], &theirs.items[index]];
    }
    (path, replies)
}
