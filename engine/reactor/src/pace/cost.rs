//! The recent cost of forwarded requests, which limits how many travel in one envelope.
//!
//! An envelope runs to its end, and flow control counts envelopes. Limiting each to one tick's budget therefore bounds
//! both the other core's ticks and the work that is queued there.

/// The latest envelope has a weight of 1 / `DECAY`, so a single stall of the other core changes little.
const DECAY: u64 = 8;

/// The mean execution time of recent requests.
#[derive(Debug, Default)]
pub struct MeanCost {
    spent_ns: u64,
    /// In thousandths, so that small counts decay too.
    requests_milli: u64,
}

impl MeanCost {
    /// Records that `requests` requests took `spent_ns`. Returns how many fit into `budget_ns`, which is at least one.
    #[inline]
    pub fn record(&mut self, requests: usize, spent_ns: u64, budget_ns: u64) -> usize {
        self.spent_ns = self.spent_ns - self.spent_ns / DECAY + spent_ns;
        self.requests_milli = self.requests_milli - self.requests_milli / DECAY + requests as u64 * 1000;
        (budget_ns * self.requests_milli / (self.spent_ns * 1000).max(1)).max(1) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUDGET_NS: u64 = 1_000_000;

    fn fitting_after(cost: &mut MeanCost, envelopes: usize, requests: usize, spent_ns: u64) -> usize {
        (0..envelopes).map(|_| cost.record(requests, spent_ns, BUDGET_NS)).last().unwrap()
    }

    #[test]
    fn slow_requests_shrink_envelopes_and_a_stall_does_not() {
        let cost = &mut MeanCost::default();
        assert!(fitting_after(cost, 50, 200, 40_000) > 4_000);
        assert!(fitting_after(cost, 1, 200, 4_000_000) > 200);
        assert_eq!(fitting_after(cost, 100, 1, 3_000_000), 1);
        assert!(fitting_after(cost, 100, 1, 200) > 512);
    }
}
