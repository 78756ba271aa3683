//! What the files of other programs tell beyond a load's totals: each command's results, and percentiles over time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::samples::{Points, Samples};
use crate::load::report::Latency;

/// Whatever a file lacks is empty.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    /// The number of requests behind a curve.
    pub requests: u64,
    /// The whole histogram.
    #[serde(skip)]
    pub samples: Samples,
    /// The commands that were answered.
    pub commands: Vec<Command>,
    /// Percentiles over time.
    pub history: History,
    /// Remarks for the reader.
    pub notes: Vec<String>,
}

/// The results of one command.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Command {
    /// Unique within a run.
    pub name: String,
    /// Requests, hits, misses and KiB per second.
    pub rates: [Option<f64>; 4],
    /// The summary.
    pub latency: Latency,
    /// The whole histogram.
    #[serde(skip)]
    pub samples: Samples,
}

/// A run in intervals of about the same length.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct History {
    /// When the run began, in Unix seconds.
    pub started_s: Option<f64>,
    /// The usual length of an interval.
    pub span_s: f64,
    /// In order of time.
    pub intervals: Vec<Interval>,
}

/// A part of a run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Interval {
    /// Seconds from the start of the run to the start of the interval.
    pub at_s: f64,
    /// Requests that were answered.
    pub requests: u64,
    /// A few percentiles and the maximum; none without requests.
    pub percentiles: Points,
}

impl Details {
    /// True if there is nothing to save.
    pub fn is_empty(&self) -> bool {
        self.requests == 0 && self.commands.is_empty() && self.history.intervals.is_empty() && self.notes.is_empty()
    }
}

impl History {
    /// Sorts `intervals`, and takes the median distance between them as their length.
    pub fn new(started_s: Option<f64>, mut intervals: Vec<Interval>) -> History {
        intervals.sort_by(|a, b| a.at_s.total_cmp(&b.at_s));
        let mut spans: Vec<f64> = intervals.windows(2).map(|pair| pair[1].at_s - pair[0].at_s).collect();
        spans.retain(|span| *span > 0.0);
        History { started_s, span_s: harness::stats::median(&spans).unwrap_or(1.0), intervals }
    }

    /// Overlays histories in intervals of `span_s`, aligned by their clocks if all have one. Percentiles cannot be
    /// added, so an interval gets the highest of each.
    pub fn overlay(histories: &[&History], span_s: f64) -> History {
        let starts: Option<Vec<f64>> = histories.iter().map(|history| history.started_s).collect();
        let started_s = starts.and_then(|starts| starts.into_iter().reduce(f64::min));
        let mut sums: BTreeMap<u64, Interval> = BTreeMap::new();
        for history in histories {
            let offset_s = history.started_s.zip(started_s).map_or(0.0, |(own, first)| own - first);
            for interval in &history.intervals {
                let index = ((offset_s + interval.at_s + history.span_s / 2.0) / span_s) as u64;
                let sum = sums.entry(index).or_insert(Interval { at_s: index as f64 * span_s, ..Interval::default() });
                sum.requests = sum.requests.saturating_add(interval.requests);
                sum.percentiles.extend(&interval.percentiles);
                sum.percentiles.sort_by(|a, b| a.0.total_cmp(&b.0).then(b.1.total_cmp(&a.1)));
                sum.percentiles.dedup_by_key(|(quantile, _)| *quantile);
            }
        }
        History { started_s, span_s, intervals: sums.into_values().collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlay_adds_requests_and_keeps_the_highest_percentiles() {
        let interval =
            |at_s, requests, p50, max| Interval { at_s, requests, percentiles: vec![(0.5, p50), (1.0, max)] };
        let intervals = vec![interval(1.0, 20, 1.0, 9.0), interval(0.0, 10, 2.0, 3.0)];
        let [early, late, unknown] = [Some(50.0), Some(50.9), None].map(|at| History::new(at, intervals.clone()));
        let aligned = [interval(0.0, 10, 2.0, 3.0), interval(1.0, 30, 2.0, 9.0), interval(2.0, 20, 1.0, 9.0)];
        assert_eq!(History::overlay(&[&late, &early], 1.0).intervals, aligned);
        assert_eq!(History::overlay(&[&late, &unknown], 2.0).intervals, [interval(0.0, 60, 2.0, 9.0)]);
    }
}
