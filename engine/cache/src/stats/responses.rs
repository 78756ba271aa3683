//! The histogram of response times.
//!
//! Each power of two is a bound. From 8 us to 69 s, three more bounds lie between two powers, so that a percentile is
//! off by at most 20%.

use super::merge::sum_each;

/// The first bound, the last one without finer bounds before it, and the last one, as powers of two in nanoseconds.
const POWERS: [usize; 3] = [7, 13, 36];
/// The bounds above a power of two, in 32nds of it.
const STEPS: [u64; 4] = [38, 45, 54, 64];
const COARSE_BUCKETS: usize = POWERS[1] - POWERS[0] + 1;
/// The last bucket has no bound.
const BUCKETS: usize = COARSE_BUCKETS + (POWERS[2] - POWERS[1]) * STEPS.len() + 1;

/// Requests by response time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResponseTimes {
    /// The requests up to each of `bounds_ns`, and above the bound before it. The last count has the rest.
    pub counts: [u64; BUCKETS],
    /// The sum of their times.
    pub sum_us: u64,
}

impl Default for ResponseTimes {
    fn default() -> Self {
        ResponseTimes { counts: [0; BUCKETS], sum_us: 0 }
    }
}

impl ResponseTimes {
    /// The upper bounds of the buckets, in ascending order.
    pub fn bounds_ns() -> impl Iterator<Item = u64> {
        let fine = (POWERS[1]..POWERS[2]).flat_map(|power| STEPS.map(|step| step << (power - 5)));
        (POWERS[0]..=POWERS[1]).map(|power| 1 << power).chain(fine)
    }

    /// Records `count` requests that took `us` each.
    #[inline]
    pub fn record(&mut self, us: u64, count: u64) {
        self.counts[bucket_of(1000 * us)] += count;
        self.sum_us += us * count;
    }

    pub(super) fn merge(&mut self, other: &ResponseTimes) {
        sum_each(&mut self.counts, &other.counts);
        self.sum_us += other.sum_us;
    }
}

#[inline]
fn bucket_of(ns: u64) -> usize {
    let below_ns = ns.saturating_sub(1);
    let power = (below_ns | 1 << (POWERS[0] - 1)).ilog2() as usize;
    if power < POWERS[1] {
        return power + 1 - POWERS[0];
    }
    let step = STEPS[..3].iter().filter(|step| below_ns >> (power - 5) >= **step).count();
    (COARSE_BUCKETS + (power - POWERS[1]) * STEPS.len() + step).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_bucket_ends_at_its_bound_and_spans_at_most_a_fifth() {
        let bounds = Vec::from_iter(ResponseTimes::bounds_ns());
        for (bucket, &ns) in bounds.iter().enumerate() {
            assert_eq!([bucket_of(ns), bucket_of(ns + 1)], [bucket, bucket + 1], "{ns}");
            assert!(ns <= 8192 || 5 * ns <= 6 * bounds[bucket - 1], "{ns}");
        }
        assert_eq!([bucket_of(0), bucket_of(u64::MAX), bounds.len()], [0, BUCKETS - 1, BUCKETS - 1]);
    }
}
