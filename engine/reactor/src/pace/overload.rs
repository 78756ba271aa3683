//! Detects overload by queueing delay, and decides what a core gives up.
//!
//! A burst makes requests wait, but the queue empties again. So, as in CoDel, the signal is the *least* delay of an
//! interval: a core is overloaded if none of its ticks in the last 100 ms found its queues within `TARGET_US`.
//!
//! An overloaded core slows the server's accepts, and rejects the expensive commands of clients that have waited too
//! long. Cheap commands are never rejected, because an error costs as much as their reply.
//!
//! Absent on purpose: clocks and queues. The measurements are arguments.

/// The queueing delay above which a tick is late.
const TARGET_US: u64 = 5_000;
/// The accepts per interval after which an overloaded server stops accepting until the next interval.
const ACCEPTS_MAX: u32 = 100;
/// Overload is logged once it has lasted this long.
const LOG_AFTER_US: u64 = 1_000_000;
/// The least time between two passes over all connections.
const THROTTLE_EVERY_US: u64 = 1_000_000;

/// The overload state of one core.
#[derive(Debug, Default)]
pub struct Overload {
    /// Some tick of this interval was not late.
    has_caught_up: bool,
    longest_us: u64,
    accepts: u32,
    /// The time of the previous tick, if it left events for this one.
    behind_at_us: Option<u64>,
    /// When the overload was detected.
    since_us: Option<u64>,
    /// When all clients were last throttled.
    throttled_all_us: Option<u64>,
    /// The longest queueing delay of the last interval.
    pub delay_us: u64,
}

impl Overload {
    /// Records a tick: how long the next connection in line has waited, and whether it leaves completions or
    /// other cores' messages for the next tick.
    #[inline]
    pub fn record_tick(&mut self, now_us: u64, waited_us: u64, is_behind: bool) {
        self.has_caught_up |= waited_us <= TARGET_US && !is_behind;
        self.longest_us = self.longest_us.max(waited_us);
        if is_behind {
            // An event that is left over waits for at least one tick.
            let before_us = self.behind_at_us.replace(now_us).unwrap_or(now_us);
            self.longest_us = self.longest_us.max(now_us - before_us);
        } else {
            self.behind_at_us = None;
        }
    }

    /// Ends an interval. Call with each sweep.
    pub fn end_interval(&mut self, now_us: u64) {
        let is_overloaded = !std::mem::take(&mut self.has_caught_up);
        self.since_us = is_overloaded.then(|| self.since_us.unwrap_or(now_us));
        self.delay_us = std::mem::take(&mut self.longest_us);
        self.accepts = 0;
    }

    /// True if the last interval was late throughout.
    pub fn is_overloaded(&self) -> bool {
        self.since_us.is_some()
    }

    /// True if the overload has lasted long enough for the log.
    pub fn is_lasting(&self, now_us: u64) -> bool {
        self.has_lasted(now_us, LOG_AFTER_US)
    }

    /// Counts an accepted connection. Returns true for the last one that an overloaded server takes in this interval.
    pub fn count_accept(&mut self) -> bool {
        self.accepts += 1;
        self.accepts == ACCEPTS_MAX
    }

    /// True at most once per `THROTTLE_EVERY_US`.
    pub fn may_throttle_all(&mut self, now_us: u64) -> bool {
        let is_due = self.throttled_all_us.is_none_or(|last_us| now_us - last_us >= THROTTLE_EVERY_US);
        if is_due {
            self.throttled_all_us = Some(now_us);
        }
        is_due
    }

    /// True if a client that has waited `waited_us` for its turn gets errors for its expensive commands. The overload
    /// must have lasted as long, so that the clients behind a single slow command are still served.
    #[inline]
    pub fn sheds(&self, now_us: u64, waited_us: u64, timeout_us: Option<u64>) -> bool {
        timeout_us.is_some_and(|timeout_us| waited_us >= timeout_us && self.has_lasted(now_us, timeout_us))
    }

    fn has_lasted(&self, now_us: u64, duration_us: u64) -> bool {
        self.since_us.is_some_and(|since_us| now_us - since_us >= duration_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs one interval per element, each with ticks that found these delays. Returns the state and the time.
    fn after(intervals: &[&[u64]]) -> (Overload, u64) {
        let (mut overload, mut now_us) = (Overload::default(), 0);
        for delays in intervals {
            now_us += 100_000;
            delays.iter().for_each(|waited_us| overload.record_tick(now_us, *waited_us, false));
            overload.end_interval(now_us);
        }
        (overload, now_us)
    }

    #[test]
    fn only_a_queue_that_never_drains_is_overload() {
        assert!(!after(&[&[80_000, 5_000, 90_000]]).0.is_overloaded());
        let (overload, _) = after(&[&[6_000, 9_000]]);
        assert_eq!((overload.is_overloaded(), overload.delay_us), (true, 9_000));
        let (overload, _) = after(&[&[6_000], &[6_000], &[6_000, 0]]);
        assert!(!overload.is_overloaded(), "it ends with the first interval that catches up");
    }

    #[test]
    fn a_ring_that_never_drains_is_overload() {
        let mut overload = Overload::default();
        (1..=25).for_each(|tick| overload.record_tick(tick * 4_000, 0, true));
        overload.end_interval(100_000);
        assert_eq!((overload.is_overloaded(), overload.delay_us), (true, 4_000));
    }

    #[test]
    fn accepts_reach_their_limit_once_per_interval() {
        let mut overload = Overload::default();
        for now_us in [100_000, 200_000] {
            let limits: Vec<u32> = (1..1000).filter(|_| overload.count_accept()).collect();
            assert_eq!(limits, [ACCEPTS_MAX]);
            overload.end_interval(now_us);
        }
    }

    #[test]
    fn all_clients_are_throttled_at_most_once_per_second() {
        let mut overload = Overload::default();
        assert_eq!([5, 900_000, 1_000_005].map(|now_us| overload.may_throttle_all(now_us)), [true, false, true]);
    }

    #[test]
    fn shedding_needs_a_long_wait_in_a_long_overload() {
        let (brief, now_us) = after(&[&[0], &[3_000_000]]);
        assert!(!brief.sheds(now_us, 3_000_000, Some(1_000_000)) && !brief.is_lasting(now_us));
        let (lasting, now_us) = after(&[&[6_000_u64] as &[u64]; 11]);
        assert!(lasting.sheds(now_us, 1_000_000, Some(1_000_000)) && lasting.is_lasting(now_us));
        assert!(!lasting.sheds(now_us, 999_999, Some(1_000_000)));
        assert!(!lasting.sheds(now_us, u64::MAX, None));
    }
}
