//! When the next backup is due. All times are in Unix milliseconds.

/// How long a server is a primary before its first backup, so that a replacement which starts empty does not at once
/// put an empty backup on top of its predecessor's.
const FIRST_DELAY_MS: u64 = 15 * 60 * 1000;
/// The delay after a failure. It doubles with each further one, up to the interval.
const RETRY_MS: u64 = 30_000;

/// The schedule of a server since it became a primary.
pub struct Schedule {
    since_ms: u64,
    /// The newest backup, which may be from an earlier process or another node.
    pub last_ms: Option<u64>,
    failure_count: u32,
    failed_ms: u64,
}

impl Schedule {
    pub fn new(now_ms: u64) -> Schedule {
        Schedule { since_ms: now_ms, last_ms: None, failure_count: 0, failed_ms: 0 }
    }

    /// When a backup is or was due; `None` if the interval is 0.
    pub fn due_ms(&self, interval_ms: u64) -> Option<u64> {
        let first_ms = self.since_ms + interval_ms.min(FIRST_DELAY_MS);
        (interval_ms > 0).then(|| self.last_ms.map_or(0, |last_ms| last_ms + interval_ms).max(first_ms))
    }

    pub fn should_start(&self, interval_ms: u64, now_ms: u64) -> bool {
        let pause_ms = self.failure_count.checked_sub(1).map_or(0, |count| RETRY_MS << count.min(16));
        // A backup that has failed is retried even if it was not scheduled.
        let is_due = self.due_ms(interval_ms).is_some_and(|due_ms| due_ms <= now_ms || self.failure_count > 0);
        is_due && now_ms >= self.failed_ms + pause_ms.min(interval_ms)
    }

    /// Keeps a clock that was set back from delaying backups by as much.
    pub fn note_time(&mut self, now_ms: u64) {
        for at_ms in [&mut self.since_ms, &mut self.failed_ms].into_iter().chain(&mut self.last_ms) {
            *at_ms = now_ms.min(*at_ms);
        }
    }

    pub fn note_success(&mut self, taken_ms: u64) {
        (self.last_ms, self.failure_count) = (Some(taken_ms), 0);
    }

    /// A restore, which may have left the server empty, delays the next backup as a start does.
    pub fn note_restore(&mut self, at_ms: u64) {
        if at_ms > self.since_ms {
            (self.since_ms, self.failure_count) = (at_ms, 0);
        }
    }

    pub fn note_failure(&mut self, now_ms: u64) {
        (self.failed_ms, self.failure_count) = (now_ms, self.failure_count + 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    #[test]
    fn a_restart_neither_postpones_a_backup_nor_starts_one_at_once() {
        let mut schedule = Schedule::new(100 * HOUR);
        assert_eq!(schedule.due_ms(24 * HOUR), Some(100 * HOUR + FIRST_DELAY_MS));
        schedule.last_ms = Some(80 * HOUR);
        assert_eq!(schedule.due_ms(24 * HOUR), Some(104 * HOUR));
        assert_eq!(schedule.due_ms(HOUR), Some(100 * HOUR + FIRST_DELAY_MS));
        assert!(!schedule.should_start(0, 999 * HOUR));
    }

    #[test]
    fn a_restore_delays_a_backup_that_is_due_or_has_failed() {
        let mut schedule = Schedule::new(0);
        schedule.note_failure(HOUR);
        schedule.note_restore(2 * HOUR);
        assert_eq!([0, FIRST_DELAY_MS].map(|it| schedule.should_start(HOUR, 2 * HOUR + it)), [false, true]);
    }

    #[test]
    fn a_clock_that_is_set_back_delays_a_backup_by_at_most_the_interval() {
        let mut schedule = Schedule::new(100 * HOUR);
        schedule.note_success(101 * HOUR);
        schedule.note_time(50 * HOUR);
        assert_eq!(schedule.due_ms(HOUR), Some(51 * HOUR));
        schedule.note_failure(51 * HOUR);
        schedule.note_time(HOUR);
        assert!(schedule.should_start(HOUR, HOUR + RETRY_MS));
    }

    #[test]
    fn retries_slow_down_to_the_interval() {
        let mut schedule = Schedule::new(0);
        for pause_ms in [30_000, 60_000, 100_000, 100_000] {
            schedule.note_failure(HOUR);
            assert_eq!([pause_ms - 1, pause_ms].map(|it| schedule.should_start(100_000, HOUR + it)), [false, true]);
        }
    }
}
