//! Counts and times commands.
//!
//! Fast commands are not timed one by one. A run of consecutive fast commands in a batch, called a span, is timed as a
//! whole, and its time is divided equally among them. Other commands are timed individually.

use interface::Call;
use interface::spec::{Command, flag};
use protocol::Reply;

use crate::dispatch::{Cache, Job, JobState, Outcome, apply, commandlog};
use crate::session::ClientIndex;
use crate::stats::{
    Cause, CauseTimes, Event, LATE_US, LateCommand, LogKind, LoggedRequest, PRECISE_EVERY_US, PRECISE_FOR_US,
    is_precise,
};

impl Cache {
    /// Starts a batch of requests.
    #[inline]
    pub fn begin_batch(&mut self) {
        if self.timing.precise_until_us > 0 && self.now.mono_us >= self.timing.precise_until_us {
            self.timing.precise_until_us = 0;
            self.timing.is_precise = is_precise(&self.settings);
        }
        self.timing.since_ns = self.timing.read();
        self.timing.has_gap = false;
    }

    /// Ends a batch, and adds its commands and their time to the statistics.
    #[inline(always)]
    pub fn end_batch(&mut self) {
        if self.timing.seen_count > 0 || self.timing.others > 0 {
            let now_ns = self.timing.read();
            end_span(self, now_ns);
        }
    }

    /// The stopwatch's latest reading, which is cheaper than a new one. `begin_batch` takes one, and so does the end of
    /// commands that have run.
    #[inline]
    pub fn last_reading_ns(&self) -> u64 {
        self.timing.since_ns
    }

    /// Runs a job for a bounded time. Its reply is written only when it returns `Done` or `Close`.
    pub fn run_job(&mut self, client: ClientIndex, job: &mut Job, reply: &mut Reply<'_>) -> JobState {
        self.begin_batch();
        let state = run_slice(self, client, job, reply);
        self.end_batch();
        state
    }

    /// Records a late tick for LATENCY DOCTOR. Returns the command that has taken most of its work, if there is one.
    #[cold]
    pub fn note_late_tick(&mut self, times: CauseTimes) -> Option<LateCommand> {
        let work_us = times[Cause::OwnWork as usize] + times[Cause::PageFaults as usize];
        // A command also takes long if the core is preempted.
        let is_own = work_us >= LATE_US / 2;
        let began_ns = self.timing.read().saturating_sub(1000 * times.iter().sum::<u64>());
        let is_cause =
            |(command, _, ended_ns): &(LateCommand, _, u64)| *ended_ns >= began_ns && command.us * 2 >= work_us;
        let run = self.timing.long_run.take().filter(|run| is_own && is_cause(run));
        let run = run.map(|(command, client, _)| (LateCommand { us: command.us.min(work_us), ..command }, client));
        let address_of = |command: LateCommand, client| {
            let session =
                self.clients.iter().find(|(index, session)| *index == client && session.id() == command.client_id);
            session.map_or("", |(_, session)| session.origin().address.as_str())
        };
        self.latency.late.add(times, run.map(|(command, client)| (command, address_of(command, client))));
        run.map(|(command, _)| command)
    }

    /// Reports an event to the latency monitor if it reaches the threshold.
    pub fn note_latency(&mut self, event: Event, spent_ns: u64) {
        let (threshold_ms, ms) = (self.settings.latency_monitor_threshold, spent_ns / 1_000_000);
        if threshold_ms > 0 && ms >= threshold_ms {
            self.latency.add(event, self.clock_ms() / 1000, ms);
        }
    }
}

/// Counts, times and runs a command. A part is not counted, because `owners::fan_out` has counted its command.
#[inline(always)]
pub(super) fn run(cache: &mut Cache, call: &Call<'_>, is_timed: bool, reply: &mut Reply<'_>) -> Outcome {
    let start = reply.mark();
    let outcome = if call.is_part {
        cache.timing.note_gap();
        cache.perform(call, reply)
    } else if is_timed || cache.timing.is_precise {
        run_timed(cache, call, reply)
    } else {
        cache.timing.note(call.command);
        cache.perform(call, reply)
    };
    commandlog::check_reply(cache, call, reply, start);
    outcome
}

#[cold]
fn run_timed(cache: &mut Cache, call: &Call<'_>, reply: &mut Reply<'_>) -> Outcome {
    let began_ns = begin_timed(cache);
    let is_borrowed_write = cache.shards.is_borrowing() && call.command.spec().flags & flag::WRITE != 0;
    let _visit = if is_borrowed_write { cache.shards.visit_owner(call.place.slot) } else { None };
    let mut outcome = cache.perform(call, reply);
    end_timed(cache, began_ns, call, &mut outcome);
    outcome
}

/// Like `Cache::run_job`, inside a batch.
pub(super) fn run_slice(cache: &mut Cache, client: ClientIndex, job: &mut Job, reply: &mut Reply<'_>) -> JobState {
    if cache.replication.is_primary(client) && !cache.is_replaying() {
        return apply::without_expiry(cache, |cache| run_slice(cache, client, job, reply));
    }
    if job.asked.is_none() {
        // A request that has not run yet is timed when it does.
        return job.run(cache, client, reply);
    }
    let (began_ns, start) = (begin_timed(cache), reply.mark());
    let state = job.run(cache, client, reply);
    cache.timing.since_ns = cache.timing.read();
    let slice_ns = cache.timing.since_ns.saturating_sub(began_ns);
    job.spent_ns += slice_ns;
    if let Some((command, _)) = job.asked {
        note_run(cache, command, Some(client), slice_ns);
    }
    if matches!(state, JobState::Done | JobState::Close)
        && let Some((command, asked)) = job.asked.take()
    {
        cache.statistics.ran(command, 1, job.spent_ns, 0, cache.dataset.settings.latency_tracking);
        log_finished(cache, command, asked, job.spent_ns, reply.bytes_since(start));
    }
    state
}

/// Adds a command that has taken several ticks to the logs in which it belongs.
pub(super) fn log_finished(cache: &mut Cache, command: Command, asked: LoggedRequest, spent_ns: u64, bytes: usize) {
    if commandlog::is_large_reply(cache, bytes) {
        commandlog::add(cache, LogKind::LargeReply, command, bytes as u64, asked.clone());
    }
    if spent_ns >= cache.timing.slow_ns {
        record_slow(cache, command, spent_ns, asked);
    }
}

/// Divides the span's time among its commands, and starts the next span.
#[inline(always)]
fn end_span(cache: &mut Cache, now_ns: u64) {
    let elapsed_ns = now_ns.saturating_sub(cache.timing.since_ns);
    let timing = &mut cache.timing;
    timing.since_ns = now_ns;
    timing.has_gap = false;
    let seen = &timing.seen[..timing.seen_count];
    let counts = seen.iter().map(|command| timing.counts[command.index()]);
    let others = u64::from(std::mem::take(&mut timing.others));
    let total = u64::from(counts.sum::<u32>()) + others;
    if total == 0 {
        return;
    }
    if others > 0 {
        cache.statistics.ran_memcache(others, elapsed_ns / total);
    }
    let mut left_ns = elapsed_ns % total;
    let mut all_fast = true;
    for &command in seen {
        let calls = u64::from(std::mem::take(&mut timing.counts[command.index()]));
        // The first command gets the remainder, so that the sums are exact.
        let left_ns = std::mem::take(&mut left_ns);
        cache.statistics.ran(command, calls, elapsed_ns / total, left_ns, cache.dataset.settings.latency_tracking);
        all_fast &= command.spec().flags & flag::FAST != 0;
    }
    let (only, slow_ns) = ((timing.seen_count == 1 && others == 0).then_some(timing.seen[0]), timing.slow_ns);
    timing.seen_count = 0;
    only.into_iter().for_each(|command| note_run(cache, command, None, elapsed_ns));
    if elapsed_ns >= slow_ns {
        record_slow_span(cache, elapsed_ns, all_fast);
    }
}

#[cold]
fn begin_timed(cache: &mut Cache) -> u64 {
    if cache.timing.seen_count == 0 && cache.timing.others == 0 && !cache.timing.has_gap {
        // Nothing has run since the previous timed command, so reuse its end time and save a clock read.
        return cache.timing.since_ns;
    }
    let now_ns = cache.timing.read();
    end_span(cache, now_ns);
    now_ns
}

#[cold]
fn end_timed(cache: &mut Cache, began_ns: u64, call: &Call<'_>, outcome: &mut Outcome) {
    let now_ns = cache.timing.read();
    // Accounts for nested commands, such as those of EXEC.
    end_span(cache, now_ns);
    note_run(cache, call.command, Some(call.client), now_ns.saturating_sub(began_ns));
    let spent_ns = now_ns.saturating_sub(began_ns) + cache.long_commands.earlier_ns;
    if let Outcome::Job(job) = outcome {
        job.spent_ns = spent_ns;
        job.asked = Some((call.command, commandlog::describe(cache, call.command, call.request, call.client)));
        return;
    }
    if cache.blocked.defers_count(spent_ns) {
        return;
    }
    cache.statistics.ran(call.command, 1, spent_ns, 0, cache.dataset.settings.latency_tracking);
    if spent_ns >= cache.timing.slow_ns {
        let asked = commandlog::describe(cache, call.command, call.request, call.client);
        record_slow(cache, call.command, spent_ns, asked);
    }
}

/// Remembers a command that has run long enough to make its tick late.
#[inline]
fn note_run(cache: &mut Cache, command: Command, client: Option<ClientIndex>, ns: u64) {
    if ns >= LATE_US * 1000 / 2 {
        note_long_run(cache, command, client, ns / 1000);
    }
}

#[cold]
fn note_long_run(cache: &mut Cache, command: Command, client: Option<ClientIndex>, us: u64) {
    let now_ns = cache.timing.since_ns;
    if cache.timing.long_run.is_none_or(|(longest, _, ended_ns)| us >= longest.us || now_ns - ended_ns > 2000 * us) {
        let id_of = |client| cache.clients.acting_id(client);
        let run = LateCommand { name: command.name(), client_id: client.map_or(0, id_of), us };
        cache.timing.long_run = Some((run, client.unwrap_or(ClientIndex::PROXY), now_ns));
    }
}

/// Reports a command to the slow log and the latency monitor, subject to their thresholds.
#[cold]
fn record_slow(cache: &mut Cache, command: Command, spent_ns: u64, asked: LoggedRequest) {
    let flags = command.spec().flags;
    let spent_us = spent_ns / 1000;
    let slower_than_us = u64::try_from(cache.settings.slowlog_log_slower_than).unwrap_or(u64::MAX);
    if spent_us >= slower_than_us {
        commandlog::add(cache, LogKind::Slow, command, spent_us, asked);
    }
    let event = if flags & flag::FAST != 0 { Event::FastCommand } else { Event::Command };
    cache.note_latency(event, spent_ns);
}

/// Handles a span that was slow as a whole. The slow command in it is unknown, so every command is timed individually
/// for a while.
#[cold]
fn record_slow_span(cache: &mut Cache, elapsed_ns: u64, all_fast: bool) {
    let now_us = cache.now.mono_us;
    if now_us >= cache.timing.precise_again_us {
        cache.timing.is_precise = true;
        cache.timing.precise_until_us = now_us + PRECISE_FOR_US;
        cache.timing.precise_again_us = now_us + PRECISE_EVERY_US;
    }
    cache.note_latency(if all_fast { Event::FastCommand } else { Event::Command }, elapsed_ns);
}
