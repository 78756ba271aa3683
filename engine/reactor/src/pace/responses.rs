//! Measures response times: from a request's arrival until the end of the tick that sends its reply.
//!
//! The kernel does not say when a request arrived, so a request counts from the earliest time at which the core could
//! have missed it. After a long absence of the core, the socket is asked when its last bytes came.
//!
//! Absent on purpose: the time that a blocking command has asked to wait, and the time that a client takes to read.

use std::collections::VecDeque;

use cache::ResponseTimes;
use uring::Socket;

use crate::connection::Connection;
use crate::connection::unanswered::Group;

/// Sockets are asked after an absence of this length. They count time in the kernel's ticks.
const LONG_ABSENCE_US: u64 = 20_000;
const KERNEL_TICK_MS: u32 = 4;
/// Reading the input of a long absence may take its length divided by this.
const CATCH_UP_DIVISOR: u64 = 8;
const SHORT_CATCH_UP_US: u64 = 50;
/// The requests of a group get at most this many different times.
const SPREAD_PARTS_MAX: u64 = 32;

/// The response times of a core's clients. Times are monotonic microseconds.
#[derive(Debug, Default)]
pub struct Responses {
    pub(super) times: ResponseTimes,
    /// Asks a socket how many milliseconds ago it last received data.
    pub(crate) idle_ms: Option<fn(Socket) -> Option<u32>>,
    /// The earliest arrival of this tick's input.
    pub(super) earliest_us: u64,
    /// The start and the end of the last absence.
    absence_us: [u64; 2],
    catches_up_until_us: u64,
    /// The requests that this tick has both received and answered.
    prompt_count: u64,
    /// The others that it has answered.
    answered: Vec<Group>,
    /// Those whose replies wait until a number of events are on disk.
    unsynced: VecDeque<(u64, Group)>,
}

impl Responses {
    /// Begins a tick at `now_us`, whose input may have waited since `earliest_us`.
    #[inline(always)]
    pub(super) fn begin_tick(&mut self, earliest_us: u64, now_us: u64) {
        self.earliest_us = earliest_us;
        if now_us >= earliest_us + LONG_ABSENCE_US {
            self.note_absence([earliest_us, now_us]);
        }
    }

    /// Notes a period in which the core has read no input. The next ticks find that input, even after a short sleep.
    #[cold]
    pub(super) fn note_absence(&mut self, [first_us, end_us]: [u64; 2]) {
        let catch_up_us = Some(end_us - first_us).filter(|us| *us >= LONG_ABSENCE_US).map(|us| us / CATCH_UP_DIVISOR);
        if catch_up_us.is_some() || end_us >= self.catches_up_until_us {
            self.absence_us = [first_us, end_us];
            self.catches_up_until_us = end_us + catch_up_us.unwrap_or(SHORT_CATCH_UP_US);
        }
    }

    /// The period in which the input arrived that a tick at `now_us` has received for `connection`.
    #[inline(always)]
    pub fn arrival_us(&self, connection: &Connection, now_us: u64) -> [u64; 2] {
        let may_have_waited = now_us < self.catches_up_until_us && connection.active_us < self.absence_us[1];
        if may_have_waited { self.after_absence(connection, now_us) } else { [self.earliest_us; 2] }
    }

    #[cold]
    fn after_absence(&self, connection: &Connection, now_us: u64) -> [u64; 2] {
        let [first_us, end_us] = self.absence_us;
        // Most clients send their next requests when they get a reply.
        let has_new_reply = connection.sending_since_us >= first_us;
        let probe = self.idle_ms.filter(|_| end_us - first_us >= LONG_ABSENCE_US);
        let Some(idle_ms) = probe.and_then(|idle_ms| idle_ms(connection.transport.socket())) else {
            return [if has_new_reply { self.earliest_us } else { first_us }; 2];
        };
        let idle_us = if idle_ms > KERNEL_TICK_MS { 1000 * u64::from(idle_ms) } else { 0 };
        let last_us = now_us.saturating_sub(idle_us).max(first_us);
        [if has_new_reply { last_us } else { first_us }, last_us]
    }

    /// Notes that this tick sends the replies of a group.
    #[inline(always)]
    pub fn answer(&mut self, group: Group) {
        if group.arrived_us == [self.earliest_us; 2] {
            self.prompt_count += u64::from(group.count);
        } else if group.count > 0 {
            self.answer_earlier(group);
        }
    }

    #[inline(never)]
    fn answer_earlier(&mut self, group: Group) {
        self.answered.push(group);
    }

    /// Notes that the replies of this tick are sent only when `count` events are on disk.
    #[cold]
    pub fn hold(&mut self, count: u64) {
        let prompt = Group { count: std::mem::take(&mut self.prompt_count) as u32, arrived_us: [self.earliest_us; 2] };
        let groups = self.answered.drain(..).chain([prompt]).filter(|group| group.count > 0);
        self.unsynced.extend(groups.map(|group| (count, group)));
    }

    /// Records the replies that are sent at `now_us` because `synced_count` events are on disk.
    pub fn release(&mut self, synced_count: u64, now_us: u64) {
        while let Some((_, group)) = self.unsynced.pop_front_if(|(count, _)| *count <= synced_count) {
            record(&mut self.times, group, now_us);
        }
    }

    /// Records the replies of a tick that has ended.
    #[inline(always)]
    pub(super) fn end_tick(&mut self, ended_us: u64) {
        if self.prompt_count > 0 {
            self.times.record(ended_us.saturating_sub(self.earliest_us), std::mem::take(&mut self.prompt_count));
        }
        while let Some(group) = self.answered.pop() {
            record(&mut self.times, group, ended_us);
        }
    }
}

#[inline(never)]
fn record(times: &mut ResponseTimes, Group { count, arrived_us: [first_us, last_us] }: Group, sent_us: u64) {
    let count = u64::from(count);
    if first_us == last_us {
        return times.record(sent_us.saturating_sub(first_us), count);
    }
    let parts = count.min(SPREAD_PARTS_MAX);
    for part in 0..parts {
        let [from, to] = [part, part + 1].map(|part| count * part / parts);
        let arrived_us = first_us + (last_us - first_us).saturating_mul(from + 1 + to) / (2 * count);
        times.record(sent_us.saturating_sub(arrived_us), to - from);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_spread_over_its_period_and_ends_with_it() {
        for (count, arrived_us, sum_us) in [(3, [0, 0], 30_000), (1, [0, 9000], 1000), (100, [0, 10_000], 495_000)] {
            let mut responses = Responses::default();
            responses.answer(Group { count, arrived_us });
            responses.end_tick(10_000);
            assert_eq!((responses.times.counts.iter().sum(), responses.times.sum_us), (u64::from(count), sum_us));
        }
    }

    #[test]
    fn a_held_reply_is_timed_until_its_fsync() {
        let mut responses = Responses::default();
        responses.answer(Group { count: 2, arrived_us: [0; 2] });
        responses.hold(7);
        responses.end_tick(10);
        responses.release(6, 20);
        responses.release(7, 3000);
        assert_eq!(responses.times.sum_us, 6000);
    }
}
