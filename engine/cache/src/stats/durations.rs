//! Latency histograms of one command.
//!
//! Two histograms are recorded together: one with two significant digits for percentiles, and one with power-of-two
//! buckets that is small enough to copy into every metrics report.
//!
//! Invariant: recorded values are clamped to the range from 1 ns to 1 s.

use hdrhistogram::Histogram;

/// The range of the histograms, as in Redis.
const NS_MIN: u64 = 1;
const NS_MAX: u64 = 1_000_000_000;
/// Significant digits of a percentile.
const DIGITS: u8 = 2;

/// Bucket `i` counts durations above 2^(i-1) ns and up to 2^i ns. The last bucket also counts all longer ones.
pub const DURATION_BUCKETS: usize = 31;

const _: () = assert!(duration_bucket(NS_MAX) == DURATION_BUCKETS - 1 && duration_bucket(NS_MIN) == 0);

/// Call counts by duration; see `DURATION_BUCKETS`.
pub type DurationBuckets = [u64; DURATION_BUCKETS];

/// The latency histograms of one command.
#[derive(Clone, Debug)]
pub struct Durations {
    by_power: DurationBuckets,
    precise: Histogram<u64>,
}

impl Default for Durations {
    fn default() -> Durations {
        Durations::new()
    }
}

impl Durations {
    /// Creates empty histograms. They take about 24 KiB, so they are created on a command's first call.
    pub fn new() -> Durations {
        let precise = Histogram::new_with_bounds(NS_MIN, NS_MAX, DIGITS).expect("these bounds are valid");
        Durations { by_power: [0; DURATION_BUCKETS], precise }
    }

    /// Records `calls` calls that took `ns_each` each.
    #[inline]
    pub fn record(&mut self, ns_each: u64, calls: u64) {
        let ns = ns_each.clamp(NS_MIN, NS_MAX);
        self.by_power[duration_bucket(ns)] += calls;
        self.precise.saturating_record_n(ns, calls);
    }

    /// Adds another core's histograms.
    pub fn add(&mut self, other: &Durations) {
        self.by_power.iter_mut().zip(other.by_power).for_each(|(count, more)| *count += more);
        self.precise.add(&other.precise).expect("the bounds are the same");
    }

    /// The number of recorded calls.
    pub fn count(&self) -> u64 {
        self.precise.len()
    }

    /// The duration at `percentile` (0 to 100), in nanoseconds.
    pub fn percentile_ns(&self, percentile: f64) -> u64 {
        self.precise.value_at_percentile(percentile)
    }

    /// Counts by power of two.
    pub fn by_power(&self) -> DurationBuckets {
        self.by_power
    }

    /// Cumulative counts for LATENCY HISTOGRAM, as (microseconds, calls), omitting buckets that add nothing. The edges
    /// match Redis's: the highest value that is equivalent to 1024 ns, 2048 ns and so on at two significant digits.
    pub fn cumulative_us(&self) -> Vec<(u64, u64)> {
        const FIRST_EDGE_NS: u64 = 1024;
        let mut found: Vec<(u64, u64)> = Vec::new();
        let (mut first_ns, mut edge_ns, mut calls) = (0, FIRST_EDGE_NS, 0);
        loop {
            let last_ns = self.precise.highest_equivalent(edge_ns);
            calls += self.precise.count_between(std::mem::replace(&mut first_ns, last_ns + 1), last_ns);
            if calls > found.last().map_or(0, |&(_, before)| before) {
                found.push((last_ns / 1000, calls));
            }
            if edge_ns > NS_MAX || calls == self.count() {
                return found;
            }
            edge_ns *= 2;
        }
    }
}

/// The index in `DurationBuckets` for a duration.
#[inline]
pub const fn duration_bucket(ns: u64) -> usize {
    let ns = if ns > NS_MAX { NS_MAX } else { ns };
    (u64::BITS - ns.saturating_sub(1).leading_zeros()) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_end_at_powers_of_two() {
        for (ns, bucket) in [(1, 0), (2, 1), (3, 2), (4, 2), (5, 3), (1024, 10), (1025, 11), (1_000_000_000, 30)] {
            assert_eq!(duration_bucket(ns), bucket, "{ns}");
        }
    }

    #[test]
    fn out_of_range_durations_are_clamped() {
        let mut durations = Durations::new();
        durations.record(0, 2);
        durations.record(u64::MAX, 3);
        assert_eq!(durations.count(), 5);
        assert_eq!((durations.by_power()[0], durations.by_power()[30]), (2, 3));
        assert_eq!(durations.percentile_ns(1.0), 1);
    }

    #[test]
    fn cumulative_counts_skip_empty_buckets() {
        let mut durations = Durations::new();
        assert_eq!(durations.cumulative_us(), []);
        for (ns, calls) in [(500, 3), (1031, 1), (1032, 1), (33_000, 2), (900_000_000, 1)] {
            durations.record(ns, calls);
        }
        assert_eq!(durations.cumulative_us(), [(1, 4), (2, 5), (33, 7), (1_082_130, 8)]);
    }
}
