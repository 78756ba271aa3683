//! Sums the results of each phase over all passes, and formats them.

use std::collections::BTreeMap;

use harness::clock::Nanos;
use harness::stats::{duration, grouped, rounded};
use harness::table::Table;

use super::block::Answer;
use super::server::{PeakMemory, Usage};
use super::small_gets::Latencies;
use super::{MB, MIB};
use crate::overload::totals::ErrorCounts;

/// A row of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// SET in the first pass.
    Write,
    /// SET in later passes.
    Rewrite,
    /// EXISTS, on one connection.
    Probe,
    /// GET.
    Read,
}

impl Phase {
    /// Its name in the report.
    pub fn name(self) -> &'static str {
        match self {
            Phase::Write => "write",
            Phase::Rewrite => "rewrite",
            Phase::Probe => "probe",
            Phase::Read => "read",
        }
    }
}

/// The results of a run.
#[derive(Default)]
pub struct Report(BTreeMap<Phase, Totals>);

/// The results of one phase.
#[derive(Default)]
pub struct Totals {
    /// Including pauses.
    pub elapsed_ns: Nanos,
    /// The answers for blocks.
    pub blocks: BlockCounts,
    /// The small GETs beside them.
    pub small: Latencies,
    /// What the server's counters gained.
    pub usage: Usage,
}

/// Counts of prompts and their blocks.
#[derive(Default)]
pub struct BlockCounts {
    prompts: u64,
    whole_prompts: u64,
    requested: u64,
    present: u64,
    /// Blocks before the first missing block of their prompt.
    usable: u64,
    wrong: u64,
    errors: ErrorCounts,
}

impl BlockCounts {
    /// Counts the answers for one prompt, given in the order of its blocks.
    pub fn add_prompt(&mut self, answers: &[Answer]) {
        let usable = answers.iter().take_while(|answer| **answer == Answer::Present).count();
        self.prompts += 1;
        self.whole_prompts += u64::from(usable == answers.len());
        self.requested += answers.len() as u64;
        self.usable += usable as u64;
        for answer in answers {
            match answer {
                Answer::Present => self.present += 1,
                Answer::Missing => {}
                Answer::Wrong => self.wrong += 1,
                Answer::Refused(text) => self.errors.add(text.as_bytes(), 1),
            }
        }
    }
}

impl Report {
    /// The totals to which a run of `phase` adds.
    pub fn totals(&mut self, phase: Phase) -> &mut Totals {
        self.0.entry(phase).or_default()
    }

    /// Blocks that were read with the wrong content.
    pub fn wrong_count(&self) -> u64 {
        self.0.values().map(|totals| totals.blocks.wrong).sum()
    }

    /// The table of phases, and the summary. At least one pass must have run.
    pub fn describe(&self, block_bytes: usize, peak: &PeakMemory) -> String {
        let Totals { blocks, usage, .. } = &self.0[&Phase::Read];
        let mut lines = vec![
            ("whole prompts", share(blocks.whole_prompts, blocks.prompts)),
            ("blocks found", share(blocks.present, blocks.requested)),
            ("blocks usable", share(blocks.usable, blocks.requested)),
            ("peak memory", memory(peak)),
        ];
        // A small GET that reaches the SSD also counts as a hit.
        lines.extend(usage.ssd_hits.map(|hits| ("read from SSD", share(hits.min(blocks.present), blocks.present))));
        for name in usage.ssd_drops.keys() {
            lines.push((name, grouped(self.0.values().filter_map(|it| it.usage.ssd_drops.get(name)).sum())));
        }
        for (phase, totals) in &self.0 {
            let errors = totals.blocks.errors.0.iter();
            lines.extend(
                errors.map(|(code, count)| ("errors", format!("{} x {code} in {}", grouped(*count), phase.name()))),
            );
        }
        let miss_count = self.0.values().map(|totals| totals.small.miss_count).sum();
        lines.extend((miss_count > 0).then(|| ("small GET misses", grouped(miss_count))));
        let lines = Vec::from_iter(lines.iter().map(|(name, value)| format!("  {name:<24}{value}")));
        format!("{}\n\n{}", self.table(block_bytes).to_string().trim_end(), lines.join("\n"))
    }

    fn table(&self, block_bytes: usize) -> Table {
        let mut table =
            Table::new(["phase", "seconds", "blocks", "MB/s", "MB per CPU second", "small GET: p50", "p99", "p99.9"]);
        for (phase, Totals { elapsed_ns, blocks, small, usage }) in &self.0 {
            let (seconds, mb) = (*elapsed_ns as f64 / 1e9, blocks.present as f64 * block_bytes as f64 / MB);
            let per = |seconds: f64| if seconds > 0.0 { grouped((mb / seconds).round() as u64) } else { "-".into() };
            let latencies = [0.5, 0.99, 0.999].map(|at| duration(small.histogram.value_at_quantile(at) as f64 / 1e3));
            let counts = [phase.name().to_owned(), rounded(seconds, 3), grouped(blocks.present)];
            table.row(counts.into_iter().chain([per(seconds), per(usage.cpu_seconds)]).chain(latencies));
        }
        table
    }
}

/// Rounds down, so that only a complete count shows as 100%.
fn share(part: u64, whole: u64) -> String {
    let permille = part * 1000 / whole.max(1);
    format!("{}.{}% ({} of {})", permille / 10, permille % 10, grouped(part), grouped(whole))
}

fn memory(peak: &PeakMemory) -> String {
    let (mib, limit_mib, source) = (peak.bytes as f64 / MIB, peak.limit_bytes as f64 / MIB, peak.source);
    match (peak.bytes, peak.limit_bytes) {
        (0, _) => "not reported".to_owned(),
        (_, 0) => format!("{mib:.1} MiB ({source}), no maxmemory"),
        _ => format!("{mib:.1} MiB ({source}), {:.2} x maxmemory of {limit_mib:.1} MiB", mib / limit_mib),
    }
}

#[cfg(test)]
mod tests {
    use super::Answer::{Missing, Present, Refused, Wrong};
    use super::*;

    #[test]
    fn a_prompt_is_usable_up_to_its_first_missing_block() {
        for gap in [Missing, Wrong, Refused("OOM".into())] {
            let mut counts = BlockCounts::default();
            counts.add_prompt(&[Present, Present, Present]);
            counts.add_prompt(&[Present, gap, Present]);
            assert_eq!((counts.whole_prompts, counts.present, counts.usable), (1, 5, 4));
        }
    }
}
