//! Runs a job for one slice: resumes what it waits for, and executes its request again when that can continue.

use interface::CommandError;
use keyspace::CoreSet;
use protocol::{Reply, Request};

use super::key_scan::KeyScan;
use super::ssd_scan::SsdKeyScan;
use super::{FILE_POLL_US, Job, JobState, Kind, Reroute};
use crate::dispatch::fetch::Fetch;
use crate::dispatch::origin::prefetch;
use crate::dispatch::{
    Cache, Context, Effect, FanOut, Lookup, Outcome, Queue, RemoteReply, admission, apply, blocking, execute, fetch,
    full_accounts, proxy, steps,
};
use crate::session::{ClientIndex, UnblockReason};
use crate::wait::{Wait, WaitReason};

/// The error for a command that cannot start over, because another server has already seen it.
const REVOKED: CommandError =
    CommandError::text("ERR this server stopped serving the keys during the command; the target may have copies");

impl Job {
    /// Runs the job for a bounded time.
    pub(crate) fn run(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        if std::mem::take(&mut self.needs_quiesce_first) {
            return JobState::Borrows { cores: cache.shards.all_cores(), is_quiet: true };
        }
        let (start, is_silent) = (reply.mark(), self.is_silent);
        let state = self.advance(cache, client, reply);
        self.wait = if let JobState::Waits(wait) = state { Some(wait) } else { None };
        if let Some(Wait { reason, retry_us: Some(us), .. }) = self.wait {
            cache.waits.wake_at(reason, us);
        }
        cache.clients.get_mut(client).show_wait(self.wait, cache.dataset.now.mono_us);
        if cache.replication.is_primary(client) {
            apply::stop_if_job_failed(cache, reply.bytes_since(start));
        }
        if is_silent {
            reply.rewind(start);
        }
        state
    }

    /// True if what the job was waiting for has happened, so that it should have been woken.
    pub fn is_due(&self, cache: &Cache, client: ClientIndex) -> bool {
        let Some(wait) = self.wait else { return true };
        if let Some(retry_us) = wait.retry_us {
            return retry_us <= cache.now.mono_us;
        }
        match &self.kind {
            Kind::Postponed(prepared, request) | Kind::Long(prepared, request) => {
                let remaining = request.with(|it| admission::remaining_wait(cache, Context::new(client, prepared, it)));
                match wait.reason {
                    // Only an attempt shows whether these apply to the request.
                    WaitReason::Key | WaitReason::Replies => !cache.waits.held().contains(wait.reason),
                    _ => remaining.is_none(),
                }
            }
            Kind::Loan { .. } => !self.prefetch.is_waiting(),
            Kind::Deferred(.., flight) => flight.has_completed(),
            Kind::Event(event) => event.has_arrived(cache),
            Kind::Script => cache.has_slow_reply(client),
            Kind::Awaiting { wait: blocked, .. } if wait.reason == WaitReason::Data => {
                blocked.is_due(cache.now.mono_us)
            }
            Kind::Awaiting { .. } => !cache.waits.held().contains(wait.reason),
            Kind::Keys(_) | Kind::SsdKeys(_) | Kind::Attempt(..) | Kind::Gather(_) | Kind::PendingExec(_) => true,
        }
    }

    fn advance(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        self.widen_after_shard_moves(cache);
        if let Some(wait) = self.await_keys_turn(cache) {
            return JobState::Waits(wait);
        }
        match &mut self.kind {
            Kind::Keys(scan) => scan.run(cache, reply).unwrap_or_else(|rest| {
                self.kind = Kind::SsdKeys(*rest);
                JobState::More
            }),
            Kind::SsdKeys(scan) => scan.run(cache, reply),
            Kind::Gather(gather) if cache.now.mono_us < gather.due_us => {
                JobState::Waits(Wait::new(WaitReason::Ssd).retry_at(gather.due_us))
            }
            Kind::Loan { .. } if self.prefetch.is_waiting() => await_flight(cache),
            Kind::Loan { cores, prepared, .. } if !cache.shards.held_cores().contains_all(*cores) => {
                JobState::Borrows { cores: *cores, is_quiet: prepared.needs_quiet(cache.clients.get(client)) }
            }
            // The script's end wakes only the jobs of the cores whose shards it has.
            Kind::Loan { .. } if let Some(wait) = admission::script_wait(cache, client) => {
                JobState::Waits(wait.retry_at(cache.now.mono_us + FILE_POLL_US))
            }
            Kind::Long(..) => self.advance_long(cache, client),
            Kind::Attempt(..) => self.continue_attempt(cache, client, reply),
            Kind::Loan { .. } => self.run_borrowing(cache, client, reply),
            Kind::Deferred(.., flight) if !flight.has_completed() || cache.has_busy_data() => await_flight(cache),
            Kind::Deferred(prepared, request, flight) => {
                request.with(|request| cache.answer_deferred(&cache.caller(client), prepared, request, flight, reply));
                JobState::Done
            }
            Kind::Event(event) => event.poll(cache, client, reply),
            Kind::Gather(gather) if !gather.is_complete() => JobState::QueriesCores,
            Kind::Gather(gather) => {
                let outcome = gather.finish(cache, reply);
                self.continue_with(outcome)
            }
            // Admission knows only of scripts on this core's shards, so the request is retried after the loan.
            Kind::Postponed(..) if cache.shards.is_borrowing() && cache.has_busy_data() => JobState::More,
            Kind::Postponed(..) => {
                self.check_removal(cache, client).unwrap_or_else(|| self.try_again(cache, client, reply))
            }
            Kind::Script => self.take_slow_reply(cache, client, reply),
            Kind::Awaiting { wait, fetching_since_us } => {
                // A command that is denied now counts as rejected, not as called.
                self.asked.take_if(|_| cache.clients.get(client).was_unblocked() == Some(UnblockReason::Denied));
                blocking::resume(cache, client, wait, fetching_since_us, reply)
            }
            Kind::PendingExec(pending_exec) => pending_exec.poll(cache, client, reply),
        }
    }

    /// Makes a KEYS command that must wait for memory drop what it has found.
    fn await_keys_turn(&mut self, cache: &Cache) -> Option<Wait> {
        let (found_bytes, request) = match &mut self.kind {
            Kind::Keys(KeyScan { remote_slice: None, found, request, .. }) => (found.bytes, request),
            Kind::SsdKeys(SsdKeyScan { remote_slice: None, found_bytes, request, .. }) => (*found_bytes, request),
            _ => return None,
        };
        let wait = request.as_mut()?.wait(cache, found_bytes)?;
        if let Some(request) = request.take_if(|_| found_bytes > 0) {
            self.kind = Kind::Keys(KeyScan::of(request));
        }
        Some(wait)
    }

    /// Ends the job, or continues it as the job in the outcome of a step that routes no request.
    fn continue_with(&mut self, outcome: Outcome) -> JobState {
        match outcome {
            Outcome::Done => JobState::Done,
            Outcome::Close => JobState::Close,
            Outcome::Job(job) => {
                self.kind = job.kind;
                JobState::More
            }
            Outcome::OtherCore { .. } | Outcome::Queued { .. } | Outcome::FanOut(_) | Outcome::OtherNode { .. } => {
                unreachable!("a result from other cores is not routed")
            }
        }
    }

    /// Continues with the reply of a slow script or a suspended transaction, if it has ended.
    fn take_slow_reply(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        if let Some((_, outcome)) = cache.suspension.ended_execs.extract_if(.., |(of, _)| *of == client).next() {
            return self.continue_with(outcome);
        }
        let Some(piece) = cache.scripts.take_reply(client) else {
            return JobState::Waits(Wait::new(WaitReason::Script));
        };
        reply.put(piece);
        JobState::Done
    }

    /// Runs a command on borrowed shards, once its keys are in memory.
    fn run_borrowing(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let Kind::Loan { cores, prepared, request, fetching_since_us, .. } = &mut self.kind else {
            unreachable!("the caller has matched the kind")
        };
        let lent = request.lend();
        let cx = Context::new(client, prepared, lent.get());
        if admission::is_revoked(cache, cx) {
            if self.long.as_ref().is_some_and(|long| long.has_effects()) {
                cache.reply_error(&REVOKED, reply);
                return JobState::Done;
            }
            (self.kind, self.long) = (Kind::Postponed(*prepared, std::mem::take(request)), None);
            return JobState::More;
        }
        if self.ssd_hits.is_some()
            && let Some(wait) = fetch::stream_wait(cache, fetching_since_us)
        {
            return JobState::Waits(wait);
        }
        match fetch::poll(cache, cx, fetching_since_us) {
            Fetch::Ready => {}
            Fetch::Pending => {
                self.ssd_hits.get_or_insert_with(|| fetch::hit_count(cache, *cores));
                return JobState::Waits(fetch::wait(cache, *fetching_since_us));
            }
            // The SSD works, so keys are evicted as fast as they arrive. Once started, a script or transaction has the
            // shards to itself, and needs the keys of only one command at a time.
            Fetch::TimedOut
                if fetch::is_atomic(prepared)
                    && !prepared.needs_quiet(cache.clients.get(client))
                    && self.ssd_hits.is_some_and(|before| fetch::hit_count(cache, *cores) > before) => {}
            Fetch::TimedOut => {
                fetch::refuse(cache, cx, reply);
                return JobState::Done;
            }
        }
        if prefetch::must_wait(cache, cx, &mut self.prefetch) {
            // Time spent waiting for an origin does not count towards the SSD timeout.
            *fetching_since_us = None;
            return await_flight(cache);
        }
        let mut run = |cache: &mut Cache| execute::run_borrowed(cache, cx, reply);
        let outcome = match self.long.take() {
            Some(long) => steps::run_again(cache, client, long, run),
            None => run(cache),
        };
        if !cache.scripts.has_slow_script() {
            cache.shards.end_substitutes();
        }
        match outcome {
            Outcome::Done => JobState::Done,
            Outcome::Close => JobState::Close,
            Outcome::Job(job) => {
                // An EXEC that waits for results from other cores, or a command that runs in steps.
                *self = Job { is_silent: self.is_silent, ..*job };
                JobState::More
            }
            Outcome::Queued { queue: Queue::Origin(flight), .. } => {
                self.kind = Kind::Deferred(*prepared, std::mem::take(request), cache.flights.get(flight));
                JobState::More
            }
            Outcome::OtherCore { .. } | Outcome::Queued { .. } | Outcome::FanOut(_) | Outcome::OtherNode { .. } => {
                unreachable!("all its shards are borrowed")
            }
        }
    }

    /// Asks the owner of a blocking command's keys to run it, and continues with the result.
    fn continue_attempt(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let Kind::Attempt(prepared, request, gather) = &mut self.kind else {
            unreachable!("the caller has matched the kind")
        };
        let is_revoked = |request: Request<'_>| admission::is_revoked(cache, Context::new(client, prepared, request));
        if !gather.is_sent() && request.with(is_revoked) {
            self.kind = Kind::Postponed(*prepared, std::mem::take(request));
            return JobState::More;
        }
        if !gather.is_complete() {
            return JobState::QueriesCores;
        }
        let Lookup::Command(command) = prepared.lookup else { unreachable!("only RESP commands block") };
        let finish = |request: Request<'_>| blocking::remote::finish(cache, client, (command, request), gather, reply);
        if let Some(mut outcome) = request.with(finish) {
            if let Outcome::Job(job) = &mut outcome {
                (self.asked, self.spent_ns) = (job.asked.take(), job.spent_ns);
            }
            return self.continue_with(outcome);
        }
        let (cores, moves, request) = (cache.shards.all_cores(), cache.shards.moves(), std::mem::take(request));
        self.kind = Kind::Loan { cores, moves, prepared: *prepared, request, fetching_since_us: None };
        JobState::More
    }

    /// Finds out whether a write that is held for the account of removed values would add to it. Only the shards of its
    /// keys can tell. `None` if the request is to be tried now.
    fn check_removal(&mut self, cache: &Cache, client: ClientIndex) -> Option<JobState> {
        let Kind::Postponed(prepared, request) = &self.kind else { unreachable!("the caller has matched the kind") };
        if self.is_removal_checked || !cache.waits.held().contains(WaitReason::RemovedValues) {
            return None;
        }
        let lent = request.lend();
        let cx = Context::new(client, prepared, lent.get());
        let (cores, wait) = (full_accounts::cores_to_check(cache, cx), full_accounts::removal_wait(cache, cx));
        if cores.len() == 1 {
            return None;
        } else if wait.is_some() && !cache.shards.held_cores().contains_all(cores) {
            return Some(JobState::Borrows { cores, is_quiet: false });
        }
        self.is_removal_checked = wait.is_none();
        Some(wait.map_or(JobState::More, JobState::Waits))
    }

    /// Runs a held request if it is no longer held.
    fn try_again(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let Kind::Postponed(prepared, request) = &mut self.kind else {
            unreachable!("the caller has matched the kind")
        };
        let start = reply.mark();
        cache.is_removal_checked = std::mem::take(&mut self.is_removal_checked);
        let outcome = request.with(|request| execute::retry(cache, Context::new(client, prepared, request), reply));
        cache.is_removal_checked = false;
        match outcome {
            Err(wait) => JobState::Waits(wait),
            Ok(Outcome::Done) => JobState::Done,
            Ok(Outcome::Close) => JobState::Close,
            Ok(Outcome::Job(job)) => {
                *self = Job { is_silent: self.is_silent | job.is_silent, ..*job };
                self.wait.map_or(JobState::More, JobState::Waits)
            }
            Ok(Outcome::Queued { queue: Queue::Origin(flight), is_silent }) => {
                self.kind = Kind::Deferred(*prepared, std::mem::take(request), cache.flights.get(flight));
                self.is_silent = is_silent;
                JobState::More
            }
            Ok(Outcome::FanOut(fan_out)) => {
                let is_silent = self.is_silent | fan_out.is_silent;
                self.reroute = Some(Reroute::FanOut(FanOut { is_silent, ..fan_out }));
                JobState::Done
            }
            Ok(Outcome::OtherCore { core, is_silent }) => {
                self.reroute = Some(Reroute::OtherCore { core, is_silent: self.is_silent | is_silent });
                JobState::Done
            }
            // The job already has its position in the reply order, so it forwards the request itself.
            Ok(Outcome::OtherNode { node, is_silent }) => {
                reply.rewind(start);
                let remote = RemoteReply::default();
                let words = request.with(proxy::args_of);
                let is_memcache = prepared.is_memcache();
                cache.effects.push(Effect::Forward {
                    client,
                    node,
                    words,
                    is_memcache,
                    is_silent,
                    reply: remote.clone(),
                });
                self.is_silent = is_silent;
                self.kind = Kind::Event(Box::new(remote));
                JobState::Waits(Wait::new(WaitReason::Node))
            }
            // The job already has its position in the reply order, so it waits for the SSD itself.
            Ok(Outcome::Queued { queue: Queue::Ssd(_) | Queue::Script, is_silent }) => {
                reply.rewind(start);
                if !prepared.is_memcache() {
                    // The command will be counted again.
                    cache.clients.get_mut(client).undo_begin();
                }
                self.is_silent = is_silent;
                let request = std::mem::take(request);
                let (cores, moves) = (CoreSet::only(cache.shards.core()), cache.shards.moves());
                self.kind = Kind::Loan { cores, moves, prepared: *prepared, request, fetching_since_us: None };
                JobState::More
            }
        }
    }

    /// Borrows from all cores if shards have moved during the wait, since the keys may have other owners now.
    fn widen_after_shard_moves(&mut self, cache: &Cache) {
        if let Kind::Loan { cores, moves, .. } = &mut self.kind
            && *moves != cache.shards.moves()
        {
            (*cores, *moves) = (cache.shards.all_cores(), cache.shards.moves());
        }
    }
}

fn await_flight(cache: &mut Cache) -> JobState {
    cache.flights.has_jobs = true;
    let retry_us = cache.has_busy_data().then_some(cache.now.mono_us + FILE_POLL_US);
    JobState::Waits(Wait { retry_us, ..Wait::new(WaitReason::Origin) })
}
