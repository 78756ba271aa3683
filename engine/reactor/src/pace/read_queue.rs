//! Load shedding for the queue of SSD reads.
//!
//! Shedding a read answers it as a miss. The client then asks its database, which takes longer than most waits for the
//! SSD, so a burst is queued however large it is. Sustained overload is different: if the queue never drains, every
//! read suffers the longest wait.
//!
//! ```text
//!            a read has waited for BURST_US
//!   normal ------------------------------------> overloaded: for each read submitted, shed one that has waited
//!      ^                                            |        for OVERLOADED_US; shed all that reach BURST_US
//!      +------------ the queue is empty ------------+
//! ```

/// How long a read may be queued during a burst.
pub const BURST_US: u64 = 2_000_000;
/// How long a read may be queued during overload.
const OVERLOADED_US: u64 = 100_000;
/// How long a read may be queued while the SSD completes none.
const HUNG_US: u64 = 2_000;

/// The configured limit on the queueing time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum QueueLimit {
    /// Queue bursts, and shed reads only under sustained overload.
    #[default]
    Burst,
    /// Shed every read that has waited longer than this many microseconds.
    Us(u64),
}

/// Decides which queued reads are abandoned and answered as misses.
#[derive(Debug, Default)]
pub struct LoadShedder {
    limit: QueueLimit,
    is_overloaded: bool,
    /// A read has been submitted since the last one was shed.
    has_submitted: bool,
}

impl LoadShedder {
    /// Creates the state for an empty queue.
    pub fn new(limit: QueueLimit) -> LoadShedder {
        LoadShedder { limit, ..LoadShedder::default() }
    }

    /// True while reads arrive faster than the SSD serves them.
    pub fn is_overloaded(&self) -> bool {
        self.is_overloaded
    }

    /// Records that a read was submitted.
    #[inline]
    pub fn on_submitted(&mut self) {
        self.has_submitted = self.is_overloaded;
    }

    /// Records that the queue is empty.
    #[inline]
    pub fn on_drained(&mut self) {
        (self.is_overloaded, self.has_submitted) = (false, false);
    }

    /// True if the oldest queued read, which has waited `waited_us`, should be shed. `is_hung` means that all reads in
    /// flight have timed out.
    pub fn should_shed(&mut self, waited_us: u64, is_hung: bool) -> bool {
        if let QueueLimit::Us(longest_us) = self.limit {
            return waited_us > longest_us;
        }
        if is_hung && waited_us > HUNG_US {
            return true;
        }
        if waited_us > BURST_US {
            self.is_overloaded = true;
            return true;
        }
        waited_us > OVERLOADED_US && std::mem::take(&mut self.has_submitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates `ms` milliseconds of an SSD that completes a read every 10 us. Returns the share of reads shed, and
    /// the longest wait in the last second.
    fn run(shedder: &mut LoadShedder, ms: u64, arrivals: impl Fn(u64) -> u64) -> (f64, u64) {
        let (mut queue, mut count, mut shed, mut longest_us) = (std::collections::VecDeque::new(), 0, 0, 0);
        for now_ms in 0..ms {
            queue.extend((0..arrivals(now_ms)).map(|_| now_ms));
            count += arrivals(now_ms);
            for _ in 0..100 {
                while queue.front().is_some_and(|since| shedder.should_shed((now_ms - since) * 1000, false)) {
                    queue.pop_front();
                    shed += 1;
                }
                let Some(since) = queue.pop_front() else {
                    shedder.on_drained();
                    break;
                };
                shedder.on_submitted();
                longest_us = if now_ms + 1000 > ms { longest_us.max((now_ms - since) * 1000) } else { 0 };
            }
        }
        (f64::from(shed) / count as f64, longest_us)
    }

    #[test]
    fn a_burst_is_not_shed() {
        let burst = |ms| if ms % 1000 == 0 { 90_000 } else { 0 };
        let (shed, _) = run(&mut LoadShedder::new(QueueLimit::Burst), 5000, burst);
        assert_eq!(shed, 0.0);
        let (shed, _) = run(&mut LoadShedder::new(QueueLimit::Us(2000)), 5000, burst);
        assert!(shed > 0.9, "{shed}");
    }

    #[test]
    fn overload_shortens_the_wait_until_the_queue_drains() {
        let mut shedder = LoadShedder::new(QueueLimit::Burst);
        let (shed, longest_us) = run(&mut shedder, 20_000, |_| 125);
        assert!((0.15..0.25).contains(&shed), "a fifth exceeds the capacity: {shed}");
        assert!(longest_us <= OVERLOADED_US + 2000, "{longest_us}");
        assert!(shedder.is_overloaded());
        let (shed, _) = run(&mut shedder, 5000, |ms| if ms < 10 { 10_000 } else { 0 });
        assert!(shed < 0.5 && !shedder.is_overloaded(), "{shed}");
    }

    #[test]
    fn reads_are_shed_quickly_when_the_ssd_hangs() {
        let mut shedder = LoadShedder::new(QueueLimit::Burst);
        assert!(!shedder.should_shed(HUNG_US, true) && shedder.should_shed(HUNG_US + 1, true));
        assert!(!shedder.is_overloaded());
    }
}
