//! The results of a cluster run: the cost of each fault, as text and JSON. A *gap* is a period in which a shard
//! acknowledges no write.

use std::fmt;

use harness::about::About;
use harness::clock::Nanos;
use harness::stats::{duration, grouped, joined};
use harness::table::Table;
use serde::{Deserialize, Serialize};

use super::failovers::Failover;
use super::write_stats::WriteTimeline;

const US_PER_S: f64 = 1e6;
const US_PER_MS: f64 = 1e3;
const NS_PER_S: f64 = 1e9;

/// A fault and what it cost.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Fault {
    /// The fault's number, from 1.
    pub number: u32,
    /// Seconds since the start of the run.
    pub at_s: f64,
    /// What was done: killed, paused, cut off and so on.
    pub kind: String,
    /// Ports of the affected primaries.
    pub masters: Vec<u16>,
    /// Ports of their successors, in the same order.
    #[serde(rename = "heirs")]
    pub successors: Vec<u16>,
    /// Ports of the affected replicas.
    pub replicas: Vec<u16>,
    /// Whether the Raft leader was affected; `None` if the server does not report its leader.
    pub is_leader_hit: Option<bool>,
    /// The longest time without an acknowledged write in an affected shard.
    pub gap_s: f64,
    /// The longest gap in the other shards, or in any shard while a planned change adds or removes nodes.
    pub other_gap_s: Option<f64>,
    /// The gap of each planned handover; an upgrade has several.
    pub handovers_s: Vec<f64>,
    /// The slot migration that it caused.
    pub rebalance: Option<Rebalance>,
    /// Acknowledged writes that were lost.
    pub lost: u64,
    /// Lost writes that WAIT had confirmed.
    pub lost_copied: u64,
    /// Writes lost in a planned change.
    pub lost_planned: u64,
    /// Lost writes that the server's report does not cover.
    pub lost_unreported: u64,
    /// From the acknowledgement of the first lost write to the reported time of its failover.
    pub lost_window_ms: Option<u64>,
    /// The failovers that the server reported; `None` if it lacks the command.
    pub failovers: Option<Vec<Failover>>,
    /// Stale reads, and replies of a primary that had been replaced.
    pub stale: u64,
    /// Time from the fault until the cluster was healthy again.
    pub whole_after_s: Option<f64>,
}

/// The cost of one rebalance.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Rebalance {
    /// Primaries with slots afterwards.
    pub master_count: usize,
    /// From sending the plan until every node's map equals it.
    pub took_s: f64,
    /// The number of slot migrations.
    pub slots_moved: usize,
    /// The fewest slot migrations that would give all primaries equal shares.
    pub slots_moved_min: usize,
    /// The keys that the primaries have gained, by DBSIZE.
    #[serde(default)]
    pub keys_moved: u64,
    /// The largest share minus the smallest, in slots.
    pub imbalance: usize,
    /// Latencies of the writes that were redirected.
    pub pauses_s: Vec<f64>,
}

impl Fault {
    /// The number of violations.
    pub fn violations(&self) -> u64 {
        self.lost_copied + self.lost_planned + self.lost_unreported + self.stale
    }

    /// Ports of all affected nodes.
    pub fn hit(&self) -> Vec<u16> {
        [&self.masters[..], &self.replicas].concat()
    }

    /// Describes whether the leader was affected.
    pub fn leader(&self) -> &'static str {
        self.is_leader_hit.map_or("unknown", |is_hit| if is_hit { "hit" } else { "not hit" })
    }

    /// Describes the widest loss window that the server reported.
    pub fn reported(&self) -> String {
        let Some(failovers) = &self.failovers else { return "not checked".to_owned() };
        let windows = failovers.iter().filter_map(|failover| Some((failover.lost_from_ms?, failover.time_ms)));
        match windows.map(|(from_ms, to_ms)| (from_ms == 0, to_ms.saturating_sub(from_ms))).max() {
            None if failovers.is_empty() => "no failover".to_owned(),
            None => "no loss".to_owned(),
            Some((true, _)) => "unbounded".to_owned(),
            Some((false, window_ms)) => duration(window_ms as f64 * US_PER_MS),
        }
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>3}  ", self.number)?;
        match (self.handovers_s.len(), ports_of(&self.hit()), &self.kind) {
            (count @ 2.., _, kind) => write!(f, "{} nodes {kind}, {count} handovers", self.hit().len()),
            (_, hit, kind) if self.successors.is_empty() => write!(f, "{hit} {kind}"),
            (_, hit, kind) => write!(f, "{hit} {kind}, {} took over", ports_of(&self.successors)),
        }?;
        write!(f, ", leader {}: gap {}", self.leader(), time(self.gap_s))?;
        if let Some(gap_s) = self.other_gap_s {
            write!(f, ", elsewhere {}", time(gap_s))?;
        }
        write!(f, ", {}", losses(std::slice::from_ref(self)))?;
        if self.failovers.is_some() {
            write!(f, "; reported: {}", self.reported())?;
        }
        if let Some(window_ms) = self.lost_window_ms {
            write!(f, ", true: {}", duration(window_ms as f64 * US_PER_MS))?;
        }
        self.rebalance.as_ref().map_or(Ok(()), |rebalance| write!(f, "\n     {rebalance}"))
    }
}

impl fmt::Display for Rebalance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Rebalance { master_count, took_s, slots_moved, slots_moved_min, keys_moved, imbalance, pauses_s } = self;
        write!(f, "{master_count} primaries after {}: {slots_moved} slots moved", time(*took_s))?;
        write!(f, " (at least {slots_moved_min}), imbalance {imbalance}; {} keys moved", grouped(*keys_moved))?;
        write!(f, "; {} writes redirected", pauses_s.len())?;
        if pauses_s.is_empty() {
            return Ok(());
        }
        let [p50, p99, max] = spread(pauses_s).map(time);
        write!(f, ": p50 {p50}, p99 {p99}, max {max}")
    }
}

/// Converts nanoseconds to seconds.
pub fn seconds(time: Nanos) -> f64 {
    time as f64 / NS_PER_S
}

/// The p50, p99 and maximum; 0 without samples.
pub fn spread(samples: &[f64]) -> [f64; 3] {
    [0.5, 0.99, 1.0].map(|share| percentile(samples.to_vec(), share))
}

/// Formats ports as a list for a sentence.
pub fn ports_of(nodes: &[u16]) -> String {
    let ports: Vec<String> = nodes.iter().map(u16::to_string).collect();
    joined(&ports.iter().map(String::as_str).collect::<Vec<&str>>())
}

/// Summarises the lost writes and any violations.
fn losses(faults: &[Fault]) -> String {
    let sum = |figure: fn(&Fault) -> u64| faults.iter().map(figure).sum::<u64>();
    let (lost, copied) = (sum(|fault| fault.lost), sum(|fault| fault.lost_copied));
    let writes = if lost == 1 { "write" } else { "writes" };
    let mut text = format!("{} {writes} lost, {} confirmed by WAIT", grouped(lost), grouped(copied));
    for (count, what) in [
        (sum(|fault| fault.lost_planned), "IN A PLANNED CHANGE"),
        (sum(|fault| fault.lost_unreported), "NOT REPORTED"),
        (sum(|fault| fault.stale), "STALE REPLIES"),
    ] {
        if count > 0 {
            text += &format!(", {} {what}", grouped(count));
        }
    }
    text
}

fn time(seconds: f64) -> String {
    duration(seconds * US_PER_S)
}

fn percentile(mut samples: Vec<f64>, share: f64) -> f64 {
    samples.sort_by(f64::total_cmp);
    let rank = (share * samples.len() as f64).ceil() as usize;
    samples.get(rank.saturating_sub(1)).copied().unwrap_or(0.0)
}

/// The results of a whole run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterReport {
    /// Run metadata.
    pub about: About,
    /// The duration of the run.
    pub seconds: f64,
    /// Acknowledged writes.
    pub writes: u64,
    /// Requests that failed or timed out.
    pub errors: u64,
    /// The faults, in order.
    pub faults: Vec<Fault>,
    /// Descriptions of the first violations.
    pub violations: Vec<String>,
    /// Violations that were found between two faults, or after the last.
    #[serde(default)]
    pub violations_between: u64,
    /// Preloaded keys that were read back at the end.
    #[serde(default)]
    pub preloaded: u64,
    /// Preloaded keys that were missing or wrong.
    #[serde(default)]
    pub preloaded_wrong: u64,
    /// The rate of writes.
    pub pulse: WriteTimeline,
}

impl ClusterReport {
    /// The quantile `share` of the faults' gaps; 0 without faults.
    pub fn gap_s(&self, share: f64) -> f64 {
        percentile(self.faults.iter().map(|fault| fault.gap_s).collect(), share)
    }

    /// Labelled samples, in seconds, for each kind of fault: the gaps in the affected shards, the gaps in the other
    /// shards, and the latencies of redirected writes.
    pub fn samples(&self) -> Vec<(String, Vec<f64>)> {
        let mut rows: Vec<(String, Vec<f64>)> = Vec::new();
        for fault in &self.faults {
            let gaps = if fault.handovers_s.is_empty() { &[fault.gap_s][..] } else { &fault.handovers_s };
            let pauses = fault.rebalance.as_ref().map_or(&[][..], |rebalance| &rebalance.pauses_s);
            for (what, samples) in
                [("gap", gaps), ("gap elsewhere", fault.other_gap_s.as_slice()), ("redirected writes", pauses)]
            {
                let name = format!("{}: {what}", fault.kind);
                match rows.iter_mut().find(|(known, _)| *known == name) {
                    Some((_, all)) => all.extend(samples),
                    None => rows.push((name, samples.to_vec())),
                }
            }
        }
        rows.retain(|(_, samples)| !samples.is_empty());
        rows
    }

    /// Notes on further checks, and on those that could not run.
    pub fn remarks(&self) -> Vec<String> {
        let mut remarks = Vec::new();
        if self.violations_between > 0 {
            remarks.push(format!(
                "{} violations were found between or after the faults.",
                grouped(self.violations_between)
            ));
        }
        if self.preloaded > 0 {
            let [wrong, all] = [self.preloaded_wrong, self.preloaded].map(grouped);
            remarks.push(format!("{wrong} of {all} preloaded keys are missing or wrong."));
        }
        let (count, all) = (self.sum(|fault| fault.failovers.is_none().into()), self.faults.len());
        if count > 0 {
            remarks.push(format!("No CLUSTER FAILOVERS: the loss report was not checked at {count} of {all} faults."));
        }
        remarks
    }

    /// Sums a counter over all faults.
    pub fn sum(&self, figure: fn(&Fault) -> u64) -> u64 {
        self.faults.iter().map(figure).sum()
    }
}

impl fmt::Display for ClusterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut table = Table::new(["fault", "count", "p50", "p99", "max"]);
        for (name, samples) in self.samples() {
            table.row([name, samples.len().to_string()].into_iter().chain(spread(&samples).map(time)));
        }
        let faults = if self.faults.len() == 1 { "fault" } else { "faults" };
        let (count, writes) = (self.faults.len(), grouped(self.writes));
        write!(f, "\n{table}\n{count} {faults}, {writes} writes: {}", losses(&self.faults))?;
        self.remarks().iter().try_for_each(|remark| write!(f, "\n{remark}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_gaps_that_were_measured() {
        let fault = |gap_s| Fault { gap_s, ..Fault::default() };
        let mut report = ClusterReport { faults: [3.0, 1.0, 2.0].map(fault).to_vec(), ..ClusterReport::default() };
        assert_eq!([0.5, 0.99, 1.0].map(|share| report.gap_s(share)), [2.0, 3.0, 3.0]);
        report.faults.clear();
        assert_eq!(report.gap_s(0.5), 0.0);
    }

    #[test]
    fn each_kind_has_its_own_gaps_and_every_handover_counts() {
        let fault =
            |kind: &str, gap_s, handovers_s| Fault { kind: kind.into(), gap_s, handovers_s, ..Fault::default() };
        let faults = vec![fault("a", 1.0, vec![]), fault("b", 4.0, vec![3.0, 4.0]), fault("a", 2.0, vec![])];
        let samples = ClusterReport { faults, ..ClusterReport::default() }.samples();
        assert_eq!(samples, [("a: gap".into(), vec![1.0, 2.0]), ("b: gap".into(), vec![3.0, 4.0])]);
    }
}
