//! Decides whether a core that has lent its shards spins or sleeps until they return.
//!
//! A loan for one command takes microseconds, which is too short to sleep. A loan for a pipeline takes far longer than
//! any spin, so after a few of those in a row the core spins only now and then, to notice when loans are short again.

/// How many times a core polls before it starts to sleep between polls. That takes 10 to 20 microseconds.
const SPIN_POLLS: u32 = 200;
/// After this many loans in a row have outlasted the spin, the core stops spinning.
const LONG_LOANS_MAX: u32 = 4;
/// From then on, it spins for one loan in this many.
const PROBE_EVERY: u32 = 8;

/// How a core has waited for its recent loans.
#[derive(Debug, Default)]
pub struct Lender {
    /// The polls during the current loan.
    polls: u32,
    /// The loans since the last one that ended during a spin.
    long_loans: u32,
}

impl Lender {
    /// Records a poll that did not find the shards. Returns true if the core should sleep before the next.
    pub fn must_sleep(&mut self) -> bool {
        self.polls = self.polls.saturating_add(1);
        self.polls >= SPIN_POLLS || !self.spins()
    }

    /// Records a tick in which the core had its shards.
    #[inline]
    pub fn has_shards(&mut self) {
        if self.polls > 0 {
            let was_short = self.polls < SPIN_POLLS && self.spins();
            self.long_loans = if was_short { 0 } else { self.long_loans.wrapping_add(1) };
            self.polls = 0;
        }
    }

    fn spins(&self) -> bool {
        self.long_loans < LONG_LOANS_MAX || self.long_loans.is_multiple_of(PROBE_EVERY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Waits for a loan that lasts as long as `polls` polls. Returns the number of polls before the first sleep.
    fn spun(lender: &mut Lender, polls: u32) -> usize {
        let spun = (0..polls).take_while(|_| !lender.must_sleep()).count();
        lender.has_shards();
        spun
    }

    #[test]
    fn long_loans_end_the_spinning_and_a_short_one_resumes_it() {
        let mut lender = Lender::default();
        let long: Vec<usize> = (0..14).map(|_| spun(&mut lender, 1000)).collect();
        assert_eq!(long, [199, 199, 199, 199, 0, 0, 0, 0, 199, 0, 0, 0, 0, 0]);
        let short: Vec<usize> = (0..5).map(|_| spun(&mut lender, 10)).collect();
        assert_eq!(short, [0, 0, 10, 10, 10]);
    }

    #[test]
    fn an_occasional_long_loan_changes_nothing() {
        let mut lender = Lender::default();
        assert!([1000, 1000, 1000, 10].repeat(5).into_iter().all(|polls| spun(&mut lender, polls) > 0));
    }
}
