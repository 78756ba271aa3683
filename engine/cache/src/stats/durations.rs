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

    /// The duration at `percentile` (0 to 100), in nanoseconds.
    pub fn percentile_ns(&self, percentile: f64) -> u64 {
        self.precise.value_at_percentile(percentile)
    }

    /// Counts by power of two.
    pub fn by_power(&self) -> DurationBuckets {
        self.by_power
    }

    /// Copies the counts, and reads only the powers of two that have any.
    pub(crate) fn counts(&self) -> DurationCounts {
        let (mut counts, mut ns) = (Vec::new(), NS_MIN);
        for power in (0..DURATION_BUCKETS).filter(|power| self.by_power[*power] > 0) {
            ns = ns.max(self.precise.lowest_equivalent((1 << power) / 2 + 1));
            while ns <= NS_MAX.min(1 << power) {
                let (last_ns, calls) = (self.precise.highest_equivalent(ns), self.precise.count_at(ns));
                counts.extend((calls > 0).then_some(([ns as u32, last_ns as u32], calls)));
                ns = last_ns + 1;
            }
        }
        DurationCounts(counts)
    }
}

/// The precise buckets that are not empty, in order: the first and last nanosecond of each, and its calls. Copying the
/// whole histograms of a few dozen commands would take a millisecond.
#[derive(Clone, Debug)]
pub struct DurationCounts(Vec<([u32; 2], u64)>);

impl DurationCounts {
    /// Adds another core's counts.
    pub fn add(&mut self, other: &DurationCounts) {
        let mut own = std::mem::take(&mut self.0).into_iter().peekable();
        for &(range, calls) in &other.0 {
            self.0.extend(std::iter::from_fn(|| own.next_if(|it| it.0 < range)));
            self.0.push((range, calls + own.next_if(|it| it.0 == range).map_or(0, |it| it.1)));
        }
        self.0.extend(own);
    }

    /// The number of recorded calls.
    pub fn count(&self) -> u64 {
        self.0.iter().map(|(_, calls)| calls).sum()
    }

    /// As `Durations::percentile_ns`.
    pub fn percentile_ns(&self, percentile: f64) -> u64 {
        let (wanted, mut calls) = ((percentile / 100.0 * self.count() as f64).ceil() as u64, 0);
        let found = self.0.iter().find(|(_, more)| {
            calls += more;
            calls >= wanted
        });
        found.map_or(0, |&([first_ns, last_ns], _)| if percentile > 0.0 { last_ns } else { first_ns }).into()
    }

    /// Cumulative counts for LATENCY HISTOGRAM, as (microseconds, calls), omitting buckets that add nothing. The edges
    /// match Redis's: the highest value that is equivalent to 1024 ns, 2048 ns and so on at two significant digits.
    pub fn cumulative_us(&self) -> Vec<(u64, u64)> {
        const FIRST_EDGE_NS: u64 = 1024;
        const BUCKETS_PER_POWER: u64 = 128;
        let (mut found, mut calls) = (Vec::<(u64, u64)>::new(), 0);
        for &([first_ns, _], more) in &self.0 {
            let edge_ns = u64::from(first_ns).next_power_of_two().max(FIRST_EDGE_NS);
            let us = (edge_ns + edge_ns / BUCKETS_PER_POWER - 1) / 1000;
            calls += more;
            found.pop_if(|last| last.0 == us);
            found.push((us, calls));
        }
        found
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
        assert_eq!(durations.counts().count(), 5);
        assert_eq!((durations.by_power()[0], durations.by_power()[30]), (2, 3));
        assert_eq!(durations.percentile_ns(1.0), 1);
    }

    #[test]
    fn the_sum_of_counts_has_the_percentiles_of_one_histogram() {
        let (mut whole, mut parts) = (Durations::new(), [(); 3].map(|()| Durations::new()));
        let all = (0..32).map(|power| 1_u64 << power).flat_map(|ns| [ns - 1, ns, ns + 1, ns + ns / 3]);
        for (number, ns) in all.enumerate() {
            whole.record(ns, 2);
            parts[number % 3].record(ns, 2);
        }
        let mut sum = parts[0].counts();
        parts[1..].iter().for_each(|part| sum.add(&part.counts()));
        assert_eq!((sum.count(), &sum.0), (256, &whole.counts().0));
        for percentile in (0..=1000).map(|tenths| f64::from(tenths) / 10.0) {
            assert_eq!(sum.percentile_ns(percentile), whole.percentile_ns(percentile), "{percentile}");
        }
    }

    #[test]
    fn cumulative_counts_skip_empty_buckets() {
        let mut durations = Durations::new();
        assert_eq!(durations.counts().cumulative_us(), []);
        for (ns, calls) in [(500, 3), (1031, 1), (1032, 1), (33_000, 2), (900_000_000, 1)] {
            durations.record(ns, calls);
        }
        assert_eq!(durations.counts().cumulative_us(), [(1, 4), (2, 5), (33, 7), (1_082_130, 8)]);
    }
}
