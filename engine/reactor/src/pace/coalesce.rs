//! Coalesces wake-ups while a core shares its CPU with other threads.
//!
//! A wake-up costs a few microseconds of CPU time, however little work it finds. On a dedicated CPU that time is free,
//! so the core wakes for each completion and clients get their replies at once. On a shared CPU clients would wait for
//! the scheduler anyway, so one wake-up for many requests leaves more time for every thread and lowers latency.
//!
//! ```text
//! runnable but waiting for 5 % of the time --> coalesce --> below that for two seconds --> wake per completion
//! ```
//!
//! Absent on purpose: clocks and /proc. The measurements are arguments.

use std::time::Duration;

use uring::Wait;

/// The longest that a wake-up is delayed to collect more completions.
const WITHIN: Duration = Duration::from_micros(200);
/// The number of requests that one coalesced wake-up aims to collect.
const REQUESTS_WORTH: u64 = 64;
/// The most completions to wait for. Waiting for more than there are clients would always time out.
const COMPLETIONS_MAX: u64 = 32;
/// Below this rate of receives (four per `WITHIN`), a core does not coalesce: another completion is unlikely to arrive
/// in time.
const RECEIVES_PER_SECOND_MIN: u64 = 20_000;
/// A core that spends this share of its time on the run queue, in thousandths, is sharing its CPU. On a dedicated CPU
/// the share is 15 to 25, from the wake-ups themselves; on a shared one it is 120 to 460.
const SHARED_PERMILLE: u64 = 50;
/// The latest sample has a weight of 1 / `MEAN_DIVISOR`, so a single stall of a few milliseconds is not taken for
/// sharing.
const MEAN_DIVISOR: u64 = 8;
/// After contention was last seen, the CPU still counts as shared for this many decisions, because coalescing itself
/// lowers the run queue time.
const SHARED_DECISIONS: u32 = 20;

/// A core's cumulative counters at one point in time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// The time, in monotonic microseconds.
    pub now_us: u64,
    /// Time spent runnable but not running, in microseconds.
    pub waited_us: u64,
    /// Receive completions with data from clients.
    pub receives: u64,
    /// Requests served.
    pub requests: u64,
    /// Loan requests and shard transfers. A core with any does not coalesce, because several cores wait for each loan
    /// message.
    pub loans: u64,
    /// SSD reads. A core with any does not coalesce, because a request that needs one would be delayed twice: on
    /// arrival and when the read completes.
    pub disk_reads: u64,
}

/// Decides whether a core coalesces its wake-ups.
#[derive(Debug, Default)]
pub struct Coalescer {
    before: Sample,
    /// The mean share of time on the run queue, in millionths.
    waited_ppm: u64,
    /// For how many more decisions the CPU counts as shared.
    shared: u32,
    least: Option<u32>,
}

impl Coalescer {
    /// Decides for the next interval, from the change since the previous sample. Call with each sweep.
    pub fn decide(&mut self, sample: Sample) {
        let before = std::mem::replace(&mut self.before, sample);
        let time_us = (sample.now_us - before.now_us).max(1);
        let waited_ppm = sample.waited_us.saturating_sub(before.waited_us) * 1_000_000 / time_us;
        self.waited_ppm = (self.waited_ppm * (MEAN_DIVISOR - 1) + waited_ppm) / MEAN_DIVISOR;
        let is_shared = self.waited_ppm >= SHARED_PERMILLE * 1000;
        self.shared = if is_shared { SHARED_DECISIONS } else { self.shared.saturating_sub(1) };

        let receives = sample.receives - before.receives;
        let requests_per_receive = ((sample.requests - before.requests) / receives.max(1)).max(1);
        let is_busy = receives * 1_000_000 / time_us >= RECEIVES_PER_SECOND_MIN;
        let is_independent = sample.loans == before.loans && sample.disk_reads == before.disk_reads;
        let coalesces = self.shared > 0 && is_busy && is_independent;
        self.least = coalesces.then(|| (REQUESTS_WORTH / requests_per_receive).clamp(1, COMPLETIONS_MAX) as u32);
    }

    /// The `Wait` for a sleep of at most `limit`.
    #[inline]
    pub fn wait(&self, limit: Duration) -> Wait {
        match self.least {
            Some(least) => Wait::Coalesce { least, within: WITHIN, limit },
            None => Wait::AtMost(limit),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_millis(100);

    /// Runs intervals of 100 ms, each repeated `count` times with these values: thousandths waited, receives, requests,
    /// loans, SSD reads. Returns the number of completions that the core then waits for.
    fn least_after(tenths: &[(usize, [u64; 5])]) -> Option<u32> {
        let (mut coalescer, mut sample) = (Coalescer::default(), Sample::default());
        for (count, [waited_permille, receives, requests, loans, disk_reads]) in tenths {
            for _ in 0..*count {
                sample.now_us += 100_000;
                sample.waited_us += waited_permille * 100;
                sample.receives += receives;
                sample.requests += requests;
                sample.loans += loans;
                sample.disk_reads += disk_reads;
                coalescer.decide(sample);
            }
        }
        match coalescer.wait(LIMIT) {
            Wait::Coalesce { least, within: WITHIN, limit: LIMIT } => Some(least),
            Wait::AtMost(LIMIT) => None,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn only_a_busy_core_on_a_shared_cpu_coalesces() {
        for (tenth, least) in [
            ([200, 5_000, 5_000, 0, 0], Some(32)),
            ([200, 5_000, 5_000 * 16, 0, 0], Some(4)),
            ([200, 5_000, 5_000 * 1000, 0, 0], Some(1)),
            ([20, 5_000, 5_000, 0, 0], None),
            ([200, 1_000, 1_000, 0, 0], None),
            ([200, 5_000, 5_000, 1, 0], None),
            ([200, 5_000, 5_000, 0, 1], None),
            ([200, 0, 0, 0, 0], None),
        ] {
            assert_eq!(least_after(&[(10, tenth)]), least, "{tenth:?}");
        }
    }

    #[test]
    fn coalescing_outlasts_the_contention_briefly() {
        let (shared, own) = ([60, 5_000, 5_000, 0, 0], [20, 5_000, 5_000, 0, 0]);
        assert_eq!(least_after(&[(20, shared), (SHARED_DECISIONS as usize, own)]), Some(32));
        assert_eq!(least_after(&[(20, shared), (SHARED_DECISIONS as usize + 10, own)]), None);
    }

    /// Coalescing after one brief stall would raise the latency at 60,000 requests/s from 35 us to 280 us.
    #[test]
    fn a_single_stall_does_not_start_coalescing() {
        let own = (10, [20, 5_000, 5_000, 0, 0]);
        assert_eq!(least_after(&[own, (1, [200, 5_000, 5_000, 0, 0]), (1, own.1)]), None);
    }
}
