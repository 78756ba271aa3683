//! A latency distribution: how many requests took each time.
//!
//! Unlike an HdrHistogram it has no fixed range or precision, so histograms of any configuration can be added.

use std::collections::BTreeMap;

use crate::load::report::{HDR_TICKS_PER_HALF, Latency};

/// (quantile, microseconds), from the fastest to the slowest.
pub type Points = Vec<(f64, f64)>;

/// Percentiles that tables show, and that are not on the grid of HdrHistogram's tools.
const OFF_GRID: [(f64, f64); 3] = [(99.0, 0.99), (99.9, 0.999), (99.99, 0.9999)];

/// Request counts by latency.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples {
    /// Keyed by the bits of the microseconds, which sort like the numbers because these are not negative.
    counts: BTreeMap<u64, u64>,
    total: u64,
}

impl Samples {
    /// Estimates `total` requests from percentiles that end at the maximum. A request between two points counts with
    /// the slower one.
    pub fn of_curve(points: &[(f64, f64)], total: u64) -> Samples {
        let mut samples = Samples::default();
        for (quantile, us) in points {
            samples.record(*us, ((quantile * total as f64).round() as u64).saturating_sub(samples.total));
        }
        samples
    }

    /// Counts `count` requests that took `us`.
    pub fn record(&mut self, us: f64, count: u64) {
        let count = count.min(u64::MAX - self.total);
        if count > 0 {
            *self.counts.entry(us.abs().to_bits()).or_default() += count;
            self.total += count;
        }
    }

    /// Adds all requests of `other`.
    pub fn add(&mut self, other: &Samples) {
        other.iter().for_each(|(us, count)| self.record(us, count));
    }

    /// (microseconds, requests), from the fastest to the slowest.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (f64, u64)> {
        self.counts.iter().map(|(bits, count)| (f64::from_bits(*bits), *count))
    }

    /// The number of requests.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// The latency at a percentile from 0 to 100, as HdrHistogram for Java defines it; 0 without requests.
    pub fn at(&self, percentile: f64) -> f64 {
        // `next_down` keeps a rounding error from selecting the next request.
        let rank = (percentile.next_down() * self.total as f64 / 100.0).ceil() as u64;
        self.at_rank(if percentile < 100.0 { rank } else { self.total })
    }

    /// The latency of the `rank`-th fastest request; 0 without requests.
    pub fn at_rank(&self, rank: u64) -> f64 {
        self.cumulative().find(|(_, seen)| *seen >= rank.min(self.total)).map_or(0.0, |(us, _)| us)
    }

    /// The rows that HdrHistogram's tools print, and the percentiles that tables show.
    pub fn curve(&self) -> Points {
        let (mut points, mut percentile) = (Points::new(), 0.0_f64);
        for (us, seen) in self.cumulative() {
            while percentile < 100.0 && 100.0 * seen as f64 / self.total as f64 >= percentile {
                points.push((percentile / 100.0, us));
                let halvings = (100.0 / (100.0 - percentile)).log2().floor() + 1.0;
                let next = percentile + 100.0 / (f64::from(HDR_TICKS_PER_HALF) * halvings.exp2());
                percentile = if seen == self.total || next <= percentile { 100.0 } else { next };
            }
        }
        if self.total > 0 {
            points.extend(OFF_GRID.map(|(percentile, quantile)| (quantile, self.at(percentile))));
            points.push((1.0, self.at(100.0)));
            points.sort_by(|a, b| a.0.total_cmp(&b.0));
        }
        points
    }

    /// The summary.
    pub fn latency(&self) -> Latency {
        let mean = |of: &dyn Fn(f64) -> f64| {
            self.iter().fold(0.0, |sum, (us, count)| sum + of(us) * count as f64) / self.total.max(1) as f64
        };
        let mean_us = mean(&|us| us);
        Latency {
            count: self.total,
            mean_us,
            stdev_us: mean(&|us| (us - mean_us).powi(2)).sqrt(),
            p50_us: self.at(50.0),
            p90_us: self.at(90.0),
            p99_us: self.at(99.0),
            p999_us: self.at(99.9),
            p9999_us: self.at(99.99),
            max_us: self.at(100.0),
            curve: self.curve(),
        }
    }

    /// (microseconds, requests that took at most so long).
    fn cumulative(&self) -> impl Iterator<Item = (f64, u64)> {
        self.iter().scan(0, |seen, (us, count)| {
            *seen += count;
            Some((us, *seen))
        })
    }
}

/// The latency at `quantile` or at the next higher point, which is an upper bound.
pub fn at_or_above(points: &[(f64, f64)], quantile: f64) -> Option<f64> {
    // A table with few digits rounds several rows to 1, and the last one has the maximum.
    let point = match quantile < 1.0 {
        true => points.iter().find(|(at, _)| *at >= quantile - 1e-9),
        false => points.last().filter(|(at, _)| *at >= 1.0),
    };
    point.map(|(_, us)| *us)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::counters::latency_histogram;

    #[test]
    fn the_curve_has_the_rows_of_hdrhistogram_and_exact_percentiles() {
        let (mut samples, mut histogram) = (Samples::default(), latency_histogram());
        for value in 1..=1999 {
            samples.record(value as f64, 3);
            histogram.record_n(value, 3).unwrap();
        }
        let mut curve = samples.curve();
        assert_eq!([0.99, 0.999, 1.0].map(|at| at_or_above(&curve, at).unwrap()), [1980.0, 1998.0, 1999.0]);
        curve.retain(|(quantile, _)| OFF_GRID.iter().all(|(_, added)| added != quantile));
        assert_eq!(curve.len(), histogram.iter_quantiles(HDR_TICKS_PER_HALF).count());
        for ((quantile, us), row) in curve.iter().zip(histogram.iter_quantiles(HDR_TICKS_PER_HALF)) {
            assert!((quantile - row.quantile_iterated_to()).abs() < 1e-12, "{quantile}");
            assert_eq!(*us, row.value_iterated_to() as f64, "{quantile}");
        }
    }

    #[test]
    fn huge_counts_neither_overflow_nor_prolong_the_curve() {
        let mut samples = Samples::default();
        [(1.0, u64::MAX - 1), (2.0, u64::MAX)].into_iter().for_each(|(us, count)| samples.record(us, count));
        let latency = samples.latency();
        assert_eq!((latency.count, latency.p9999_us, latency.max_us), (u64::MAX, 1.0, 2.0));
        assert!(latency.curve.len() < 300);
    }
}
