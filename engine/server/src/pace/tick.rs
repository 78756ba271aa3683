//! Stats of the event loop, for INFO tick and /metrics.
//!
//! Absent on purpose: clocks. The reactor passes in each tick's length.

use cache::{Durations, TickCounters};
use uring::RingUsage;

/// Cumulative stats of a core's ticks.
#[derive(Debug, Default)]
pub struct TickStats {
    facts: TickCounters,
    lengths: Durations,
    buffers_used_max: u64,
    receives: u64,
}

impl TickStats {
    /// Counts a batch of `requests` requests, at least one.
    #[inline]
    pub fn record_batch(&mut self, requests: usize) {
        let size = (requests.ilog2() as usize).min(cache::BATCH_SIZES - 1);
        self.facts.batches[size] += 1;
        self.facts.batched_requests += requests as u64;
    }

    /// Counts a tick that took `length_us` and handled `buffers_used` receive buffers.
    #[inline]
    pub fn record_tick(&mut self, length_us: u64, buffers_used: usize) {
        let length_ns = length_us * 1000;
        self.facts.ticks += 1;
        self.facts.length_sum_ns += length_ns;
        self.facts.length_max_ns = self.facts.length_max_ns.max(length_ns);
        self.lengths.record(length_ns, 1);
        self.buffers_used_max = self.buffers_used_max.max(buffers_used as u64);
        self.receives += buffers_used as u64;
    }

    /// The total numbers of receives and of requests.
    pub fn traffic(&self) -> (u64, u64) {
        (self.receives, self.facts.batched_requests)
    }

    /// Counts a spin of `length_us`. `found_work` means that it found work, so the core did not sleep.
    #[inline]
    pub fn record_spin(&mut self, found_work: bool, length_us: u64) {
        self.facts.spun_us += length_us;
        self.facts.spins += 1;
        self.facts.spins_with_work += u64::from(found_work);
    }

    /// Counts a sleep.
    #[inline]
    pub fn record_sleep(&mut self) {
        self.facts.sleeps += 1;
    }

    /// Returns these stats together with the ring's, and resets the peak buffer usage.
    pub fn facts(&mut self, ring: RingUsage, buffer_shortages: u64) -> TickCounters {
        TickCounters {
            length_p50_ns: self.lengths.percentile_ns(50.0),
            length_p99_ns: self.lengths.percentile_ns(99.0),
            lengths: self.lengths.by_power(),
            enters: ring.enters,
            buffers: ring.buffers,
            buffer_shortages,
            buffers_used_max: std::mem::take(&mut self.buffers_used_max),
            ..self.facts
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_and_batches_are_counted_by_size() {
        let mut stats = TickStats::default();
        for requests in [1, 2, 3, 31, 32, 100] {
            stats.record_batch(requests);
        }
        for us in [1, 2, 3, 1000] {
            stats.record_tick(us, 7);
        }
        stats.record_spin(true, 3);
        stats.record_spin(false, 20);
        stats.record_sleep();
        let facts = stats.facts(RingUsage { enters: 9, buffers: 64, ..RingUsage::default() }, 1);
        assert_eq!((facts.batches, facts.batched_requests), ([1, 2, 0, 0, 1, 2], 169));
        assert_eq!((facts.ticks, facts.length_sum_ns, facts.length_max_ns), (4, 1_006_000, 1_000_000));
        assert!((2000..2100).contains(&facts.length_p50_ns), "{}", facts.length_p50_ns);
        assert_eq!((facts.spins, facts.spins_with_work, facts.sleeps, facts.enters), (2, 1, 1, 9));
        assert_eq!((facts.buffers_used_max, facts.buffer_shortages), (7, 1));
        assert_eq!(stats.facts(RingUsage::default(), 0).buffers_used_max, 0, "the peak is reset");
    }
}
