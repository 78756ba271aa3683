//! The time that one tick may spend on requests, so that no backlog of work delays new requests for long.
//!
//! The phases of a tick share the budget. Each gets an equal part of what the earlier ones have left.
//!
//! Invariant: a phase with work always gets a quarter of the budget, so none starves.
//!
//! Absent on purpose: reading a clock. Time is measured with the readings that time commands anyway.

/// The least part of the budget that a phase gets.
const SHARE_MIN_DIVISOR: u64 = 4;

/// The time that the current tick and its current phase have spent.
#[derive(Debug, Default)]
pub struct TickBudget {
    /// The time of the earlier phases.
    spent_ns: u64,
    /// How many later phases have work.
    later_count: u64,
    /// When the phase's first work began and its latest ended, or 0 before it has any.
    began_ns: u64,
    ended_ns: u64,
    until_ns: u64,
    is_spent: bool,
}

impl TickBudget {
    /// Starts a tick, and its first phase.
    #[inline]
    pub fn begin_tick(&mut self) {
        *self = TickBudget::default();
    }

    /// Starts a phase that leaves a part to `later_count` others. Its time counts from its first work.
    #[inline]
    pub fn begin_phase(&mut self, later_count: usize) {
        *self = TickBudget { spent_ns: self.spent_ns(), later_count: later_count as u64, ..TickBudget::default() };
    }

    /// Starts a phase of long work. It takes no longer than the earlier phases have, so the ticks of a core with little
    /// else to do stay short.
    pub fn begin_long_phase(&mut self, budget_ns: u64) {
        let spent_ns = self.spent_ns();
        *self = TickBudget { spent_ns: spent_ns.max(budget_ns.saturating_sub(spent_ns)), ..TickBudget::default() };
    }

    /// Records work between two clock readings, in a tick of `budget_ns`.
    #[inline]
    pub fn record(&mut self, began_ns: u64, ended_ns: u64, budget_ns: u64) {
        if self.until_ns == 0 {
            let left_ns = budget_ns.saturating_sub(self.spent_ns);
            let share_ns = if self.later_count == 0 { left_ns } else { left_ns / (1 + self.later_count) };
            (self.began_ns, self.until_ns) = (began_ns, began_ns + share_ns.max(budget_ns / SHARE_MIN_DIVISOR));
        }
        (self.ended_ns, self.is_spent) = (ended_ns, ended_ns > self.until_ns);
    }

    /// True if the phase's further work should wait for the next tick.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }

    /// The time of the tick so far.
    #[inline]
    pub fn spent_ns(&self) -> u64 {
        self.spent_ns + self.ended_ns.saturating_sub(self.began_ns)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Does work in pieces of 10 ns until the phase is spent, and returns their time.
    fn exhaust(budget: &mut TickBudget) -> u64 {
        let mut now_ns = 5000;
        while !budget.is_spent() {
            budget.record(now_ns, now_ns + 10, 1000);
            now_ns += 10;
        }
        now_ns - 5000
    }

    #[test]
    fn phases_share_what_is_left_and_none_starves() {
        let mut budget = TickBudget::default();
        budget.record(100, 200, 1000);
        let lengths = [2, 1, 0, 0].map(|later_count| {
            budget.begin_phase(later_count);
            exhaust(&mut budget)
        });
        assert_eq!(lengths, [310, 300, 300, 260]);
        budget.begin_tick();
        assert_eq!(exhaust(&mut budget), 1010);
    }

    #[test]
    fn long_work_takes_as_long_as_the_other_work_within_the_budget() {
        for (other_ns, long_ns) in [(0, 260), (400, 410), (700, 310), (2000, 260)] {
            let mut budget = TickBudget::default();
            budget.record(100, 100 + other_ns, 1000);
            budget.begin_long_phase(1000);
            assert_eq!(exhaust(&mut budget), long_ns);
        }
    }
}
