//! The metric families, and the page at `/metrics`.
//!
//! Plain counters and gauges come from the cache's stats table; derived and labelled ones are declared in the files
//! beside this one. Names include their unit, and counters end in `_total`. A test generates docs/reference/metrics.md.
//!
//! Invariant: labels are bounded. None has a key, a value or a user name.
//!
//! Absent on purpose: rates and percentiles that Prometheus can compute from counters and histograms.

mod backups;
mod cluster;
mod encode;
mod indexes;
mod origins;
mod server;

use cache::{Clustering, DurationBuckets, Report, ResponseTimes, SCALAR_METRICS, ScalarMetric};

pub use self::encode::render;
use crate::admin::status::Sample;

/// A metric family.
#[derive(Clone, Copy)]
struct Family {
    /// The metric's name.
    name: &'static str,
    /// The label names, separated by commas.
    labels: &'static str,
    /// The HELP text.
    help: &'static str,
    values: Values,
}

/// The source of a family's samples.
#[derive(Clone, Copy)]
enum Values {
    /// An entry of the cache's stats table.
    Scalar(&'static ScalarMetric),
    Numbers(fn(&Report) -> Labeled<f64>),
    Histogram(fn(&Report) -> Labeled<Times>),
    /// From the last status sample, which is up to a second old.
    OfSample(fn(&Sample) -> Labeled<f64>),
    /// Present only on a cluster node.
    OfCluster(fn(&Clustering) -> Labeled<f64>),
    /// The listed fields of INFO origin, for each configured origin.
    OfOrigins(&'static [&'static str]),
}

type Labeled<T> = Vec<(Vec<String>, T)>;

/// A histogram of durations and their sum.
struct Times {
    /// The upper bound of each bucket in nanoseconds, and its count.
    buckets: Vec<(u64, u64)>,
    /// Includes the durations beyond the last bound.
    count: u64,
    spent_ns: u64,
}

impl Times {
    /// The first bucket ends at 128 ns, and the last one at about 0.54 s.
    fn by_power(counts: DurationBuckets, spent_ns: u64) -> Times {
        const FIRST: usize = 7;
        let count_at = |power| if power == FIRST { counts[..=FIRST].iter().sum() } else { counts[power] };
        let buckets = (FIRST..counts.len() - 1).map(|power| (1 << power, count_at(power))).collect();
        Times { buckets, count: counts.iter().sum(), spent_ns }
    }

    fn of_responses(ResponseTimes { counts, sum_us }: ResponseTimes) -> Times {
        let buckets = ResponseTimes::bounds_ns().zip(counts).collect();
        Times { buckets, count: counts.iter().sum(), spent_ns: sum_us.saturating_mul(1000) }
    }
}

impl Family {
    /// The family's type in the Prometheus text format.
    fn kind(&self) -> &'static str {
        match self.values {
            Values::Histogram(_) => "histogram",
            Values::Scalar(_)
            | Values::Numbers(_)
            | Values::OfSample(_)
            | Values::OfCluster(_)
            | Values::OfOrigins(_) => {
                if self.name.ends_with("_total") {
                    "counter"
                } else {
                    "gauge"
                }
            }
        }
    }
}

const fn metric(name: &'static str, help: &'static str, value: fn(&Report) -> Labeled<f64>) -> Family {
    Family { name, labels: "", help, values: Values::Numbers(value) }
}

const fn histogram(name: &'static str, help: &'static str, value: fn(&Report) -> Labeled<Times>) -> Family {
    Family { name, labels: "", help, values: Values::Histogram(value) }
}

const fn of_sample(name: &'static str, help: &'static str, value: fn(&Sample) -> Labeled<f64>) -> Family {
    Family { name, labels: "", help, values: Values::OfSample(value) }
}

const fn of_cluster(name: &'static str, help: &'static str, value: fn(&Clustering) -> Labeled<f64>) -> Family {
    Family { name, labels: "", help, values: Values::OfCluster(value) }
}

const fn of_origins(name: &'static str, help: &'static str, stats: &'static [&'static str]) -> Family {
    Family {
        name,
        labels: if stats.len() > 1 { "origin,kind" } else { "origin" },
        help,
        values: Values::OfOrigins(stats),
    }
}

const fn labelled(labels: &'static str, family: Family) -> Family {
    Family { labels, ..family }
}

/// All families, sorted by name.
fn families() -> Vec<Family> {
    let scalar = |metric: &'static ScalarMetric| Family {
        name: metric.name,
        labels: "",
        help: metric.help.trim_start(),
        values: Values::Scalar(metric),
    };
    let derived =
        [server::FAMILIES, cluster::FAMILIES, origins::FAMILIES, indexes::FAMILIES, backups::FAMILIES].concat();
    let mut all: Vec<Family> = SCALAR_METRICS.iter().map(scalar).chain(derived).collect();
    all.sort_unstable_by_key(|family| family.name);
    all
}

fn only<T>(value: T) -> Labeled<T> {
    vec![(Vec::new(), value)]
}

fn one<const N: usize>(values: [(&str, f64); N]) -> Labeled<f64> {
    values.into_iter().map(|(label, value)| (vec![label.to_owned()], value)).collect()
}

/// One sample without labels, or none.
fn maybe(value: Option<impl Into<f64>>) -> Labeled<f64> {
    value.map(|value| only(value.into())).unwrap_or_default()
}

fn seconds(ns: u64) -> f64 {
    ns as f64 / 1e9
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_prefixed_and_unique() {
        for family in families() {
            assert!(family.name.starts_with("pinion_"), "{}", family.name);

            assert!(family.help.ends_with('.'), "{}", family.name);
        }
        assert_eq!(families().iter().map(|family| family.name).collect::<HashSet<_>>().len(), families().len());
    }

    #[test]
    fn metrics_reference_is_current() {
        const HEADER: &str = "| Name | Type | Labels | Description |\n|---|---|---|---|\n";
        let row = |family: &Family| {
            format!("| `{}` | {} | {} | {} |\n", family.name, family.kind(), family.labels, family.help)
        };
        testkit::check_generated("docs/reference/metrics.md", |page| {
            let (before, table) = page.split_once(HEADER).expect("the page has the table's header");
            let rest: String = table.split_inclusive('\n').skip_while(|line| line.starts_with('|')).collect();
            [before, HEADER, &families().iter().map(row).collect::<String>(), &rest].concat()
        });
    }
}
