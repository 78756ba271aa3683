//! Stats of the event loop, for INFO tick and /metrics.
//!
//! Absent on purpose: clocks. The reactor passes in each tick's length.

use cache::{CauseTimes, Durations, LATE_US, LateCommand, TickCounters};
use uring::RingUsage;

use crate::pace::responses::Responses;

/// Cumulative stats of a core's ticks.
#[derive(Debug, Default)]
pub struct TickStats {
    /// The limit of the last sleep.
    pub(crate) sleep_us_max: u64,
    facts: TickCounters,
    lengths: Durations,
    /// For each length in microseconds, the short ticks that `lengths` does not have yet.
    recent_lengths: [u32; 32],
    buffers_used_max: u64,
    receives: u64,
    /// When the last tick began and ended, in monotonic microseconds. A spin counts as a tick of no length.
    began_us: u64,
    ended_us: u64,
    /// The core has not slept since.
    is_awake: bool,
    /// The response times of the core's clients.
    pub responses: Responses,
    /// Since when input may have arrived, if the core has had to leave it in its ring.
    unread_since_us: Option<u64>,
    /// The ticket of the oldest batch that other cores have yet to answer, and since when it is the oldest.
    awaited: Option<(u64, u64)>,
    /// When `facts.late_command` ran.
    late_command_us: u64,
    /// The sum of what late ticks took beyond `LATE_US`.
    overrun_us: u64,
    /// What has happened since the thread's counters were last read.
    pub activity: Activity,
}

/// A core's recent ticks, for `serve::late_ticks`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// An estimate of their CPU time, except that of a late one.
    pub busy_us: u64,
    /// The length of the last one if it was late, and the part of that in which the core waited for shards.
    pub late_us: u64,
    /// See `late_us`.
    pub lent_us: u64,
    /// That tick was late because a sleep has lasted too long.
    pub has_overslept: bool,
    /// The core has waited for shards since its last tick.
    pub is_lent: bool,
    /// A wait for the replies of other cores that was late.
    pub awaited_us: u64,
    /// The time that DEBUG SLEEP has asked for.
    pub paused_us: u64,
}

/// An estimate of the CPU time of a sleep, and of the sends before it.
const SLEEP_CPU_US: u64 = 8;
/// A core that is back from a sleep this soon has probably found requests waiting.
const NO_SLEEP_US_MAX: u64 = 20;
/// If a sleep takes this much longer than it may, the process was stopped or the machine paused. Limits below 100 ms
/// count as that.
const OVERSLEEP_US: u64 = 50_000;
const LATE_COMMAND_KEPT_US: u64 = 60_000_000;

impl TickStats {
    /// Counts a batch of `requests` requests, at least one.
    #[inline]
    pub fn record_batch(&mut self, requests: usize) {
        let size = (requests.ilog2() as usize).min(cache::BATCH_SIZES - 1);
        self.facts.batches[size] += 1;
        self.facts.batched_requests += requests as u64;
    }

    /// Call when a tick begins. `has_read`: it has taken its ring's events.
    #[inline(always)]
    pub fn begin_tick(&mut self, now_us: u64, has_read: bool) {
        let earliest_us = self.unread_since_us.unwrap_or_else(|| self.earliest_arrival_us(now_us));
        self.responses.begin_tick(earliest_us, now_us);
        self.unread_since_us = (!has_read).then_some(earliest_us);
    }

    /// Notes that the core waits for shards, and so does not look for input. `now_us` is called only after a sleep.
    #[inline]
    pub fn note_lent(&mut self, now_us: impl FnOnce() -> u64) {
        self.activity.is_lent = true;
        if self.unread_since_us.is_none() {
            self.unread_since_us = Some(if self.is_awake { self.began_us } else { self.earliest_arrival_us(now_us()) });
        }
    }

    /// Input ends a sleep at once. Otherwise it may have waited since the last tick began.
    #[inline(always)]
    fn earliest_arrival_us(&self, now_us: u64) -> u64 {
        if self.follows_at_once(now_us) || self.pause_us(now_us) > 0 { self.began_us.min(now_us) } else { now_us }
    }

    /// Counts a tick that began and ended at these times, and handled `buffers_used` receive buffers.
    #[inline(always)]
    pub fn record_tick(&mut self, [began_us, ended_us]: [u64; 2], buffers_used: usize) {
        self.facts.ticks += 1;
        match self.recent_lengths.get_mut((ended_us - began_us) as usize) {
            Some(count) => *count += 1,
            None => self.record_lengths(ended_us - began_us, 1),
        }
        self.buffers_used_max = self.buffers_used_max.max(buffers_used as u64);
        self.receives += buffers_used as u64;
        self.responses.end_tick(ended_us);
        self.record_time_away([began_us, ended_us]);
    }

    /// Counts a wake-up that has needed no tick.
    #[inline(always)]
    pub fn record_wake(&mut self, now_us: u64) {
        self.record_time_away([now_us; 2]);
    }

    #[inline(never)]
    fn record_lengths(&mut self, length_us: u64, count: u64) {
        self.facts.length_sum_ns += 1000 * length_us * count;
        self.facts.length_max_ns = self.facts.length_max_ns.max(1000 * length_us);
        self.lengths.record(1000 * length_us, count);
    }

    /// True if the core has not really slept between its last tick and this time.
    #[inline]
    fn follows_at_once(&self, began_us: u64) -> bool {
        self.is_awake | (began_us <= self.ended_us + NO_SLEEP_US_MAX)
    }

    /// How long the core has been kept from its ring so far, for a tick that begins at `began_us`: by long commands, by
    /// loans, or by the scheduler. The first `LATE_US` of each absence do not count.
    #[inline]
    pub fn absent_us(&self, began_us: u64) -> u64 {
        self.overrun_us + self.pause_us(began_us).saturating_sub(LATE_US)
    }

    /// The time since the last tick, without a sleep of normal length.
    #[inline(always)]
    fn pause_us(&self, began_us: u64) -> u64 {
        let pause_us = began_us.saturating_sub(self.ended_us);
        let normal_us = if self.follows_at_once(began_us) { 0 } else { self.sleep_us_max.max(100_000) + OVERSLEEP_US };
        pause_us.saturating_sub(normal_us)
    }

    #[inline(always)]
    fn record_time_away(&mut self, [began_us, ended_us]: [u64; 2]) {
        let (away_us, follows_at_once) =
            (ended_us - began_us + self.pause_us(began_us), self.follows_at_once(began_us));
        if away_us < LATE_US {
            self.activity.busy_us += away_us;
        } else {
            self.note_late(ended_us - began_us, away_us, follows_at_once);
            if ended_us - began_us >= LATE_US {
                self.responses.note_absence([began_us, ended_us]);
            }
        }
        (self.began_us, self.ended_us, self.is_awake, self.activity.is_lent) = (began_us, ended_us, true, false);
    }

    /// Notes that the core has not looked for requests for `away_us`, which ended with a tick of `length_us`.
    #[cold]
    fn note_late(&mut self, length_us: u64, away_us: u64, follows_at_once: bool) {
        self.overrun_us += away_us - LATE_US;
        let before_us = if self.facts.ticks == 1 { 0 } else { away_us - length_us };
        if length_us + before_us >= LATE_US {
            self.activity.late_us = length_us + before_us;
            self.activity.has_overslept = !follows_at_once && before_us > 0;
            self.activity.lent_us = if self.activity.is_lent { before_us } else { 0 };
            self.awaited = None;
        }
    }

    /// The requests executed so far.
    #[inline]
    pub fn requests(&self) -> u64 {
        self.facts.batched_requests
    }

    /// Call after each tick of one of several cores, with the ticket of its oldest unanswered batch.
    #[inline]
    pub fn record_awaited(&mut self, ticket: Option<u64>) {
        if self.awaited.map(|(ticket, _)| ticket) != ticket {
            let before = std::mem::replace(&mut self.awaited, ticket.map(|ticket| (ticket, self.ended_us)));
            let waited_us = before.map_or(0, |(_, since_us)| self.began_us.saturating_sub(since_us));
            self.activity.awaited_us += if waited_us >= LATE_US { waited_us } else { 0 };
        }
    }

    /// Counts a late tick.
    #[cold]
    pub fn record_late(&mut self, times: CauseTimes, command: Option<LateCommand>) {
        self.facts.late_ticks += 1;
        self.facts.late_us.iter_mut().zip(times).for_each(|(total, us)| *total += us);
        if let Some(command) = command.filter(|it| it.us >= self.facts.late_command.us) {
            (self.facts.late_command, self.late_command_us) = (command, self.ended_us);
        }
    }

    /// The sleeps so far.
    pub fn sleeps(&self) -> u64 {
        self.facts.sleeps
    }

    /// The total numbers of receives and of requests.
    pub fn traffic(&self) -> (u64, u64) {
        (self.receives, self.facts.batched_requests)
    }

    /// Counts a spin of `length_us`. `found_work` means that it found work, so the core did not sleep.
    #[inline]
    pub fn record_spin(&mut self, found_work: bool, length_us: u64) {
        self.facts.spun_us += length_us;
        // No spin is meant to be longer, so the rest counts towards the next tick.
        let length_us = length_us.min(LATE_US);
        (self.began_us, self.ended_us) = (self.ended_us + length_us, self.ended_us + length_us);
        self.activity.busy_us += length_us;
        self.facts.spins += 1;
        self.facts.spins_with_work += u64::from(found_work);
    }

    /// Counts a sleep.
    #[inline]
    pub fn record_sleep(&mut self) {
        self.facts.sleeps += 1;
        self.activity.busy_us += SLEEP_CPU_US;
        self.is_awake = false;
    }

    /// Returns these stats together with the ring's, and resets the peak buffer usage.
    pub fn facts(&mut self, ring: RingUsage, buffer_shortages: u64) -> TickCounters {
        if self.ended_us.saturating_sub(self.late_command_us) > LATE_COMMAND_KEPT_US {
            self.facts.late_command = LateCommand::default();
        }
        for (length_us, count) in (0..).zip(std::mem::take(&mut self.recent_lengths)).filter(|(_, count)| *count > 0) {
            self.record_lengths(length_us, count.into());
        }
        TickCounters {
            length_p50_ns: self.lengths.percentile_ns(50.0),
            length_p99_ns: self.lengths.percentile_ns(99.0),
            lengths: self.lengths.by_power(),
            responses: self.responses.times,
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
    use crate::connection::unanswered::Group;

    #[test]
    fn ticks_and_batches_are_counted_by_size() {
        let mut stats = TickStats::default();
        for requests in [1, 2, 3, 31, 32, 100] {
            stats.record_batch(requests);
        }
        for us in [1, 2, 3, 1000] {
            stats.record_tick([us * 10_000, us * 10_001], 7);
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

    #[test]
    fn a_sleep_is_late_only_if_it_lasts_far_too_long() {
        let mut stats = TickStats::default();
        for (began_us, late_us) in [(5_000_000, 0), (5_110_000, 0), (7_110_000, 1_850_000)] {
            stats.record_sleep();
            stats.record_tick([began_us, began_us], 0);
            assert_eq!((stats.activity.late_us, stats.activity.has_overslept), (late_us, late_us > 0));
        }
    }

    #[test]
    fn a_request_waits_for_the_tick_before_its_own_unless_the_core_has_slept() {
        let mut stats = TickStats::default();
        for (sleeps, times, response_us, late_us) in [
            (true, [10_000, 13_000], 3000, 3000),
            (false, [13_050, 13_060], 3060, 0),
            (true, [20_000, 20_010], 10, 0),
            (false, [22_000, 22_010], 2010, 2000),
        ] {
            if sleeps {
                stats.record_sleep();
            }
            let before_us = stats.responses.times.sum_us;
            stats.begin_tick(times[0], true);
            stats.responses.answer(Group { count: 2, arrived_us: [stats.responses.earliest_us; 2] });
            stats.record_tick(times, 0);
            assert_eq!(stats.responses.times.sum_us - before_us, 2 * response_us, "{times:?}");
            assert_eq!(std::mem::take(&mut stats.activity).late_us, late_us, "{times:?}");
        }
    }

    #[test]
    fn input_waits_from_the_wake_up_of_a_lender_until_a_tick_reads_it() {
        let mut stats = TickStats::default();
        stats.record_sleep();
        stats.note_lent(|| 5000);
        for (now_us, has_read, earliest_us) in [(9000, false, 5000), (9500, true, 5000), (9600, true, 9500)] {
            stats.begin_tick(now_us, has_read);
            assert_eq!(stats.responses.earliest_us, earliest_us);
            stats.record_tick([now_us; 2], 0);
        }
    }

    #[test]
    fn long_ticks_and_loans_are_absences_but_sleeps_are_not() {
        let mut stats = TickStats::default();
        for (sleeps, times, absent_us) in [
            (true, [100_000, 100_010], 0),
            (true, [200_000, 1_201_000], 0),
            (true, [1_300_000, 1_300_010], 1_000_000),
            (false, [1_801_010, 1_801_010], 1_500_000),
            (false, [1_801_500, 1_801_600], 1_500_000),
        ] {
            if sleeps {
                stats.record_sleep();
            }
            assert_eq!(stats.absent_us(times[0]), absent_us, "{times:?}");
            stats.record_tick(times, 0);
        }
    }
}
