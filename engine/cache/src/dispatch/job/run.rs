//! Runs a job for one slice: resumes what it waits for, and executes its request again when that can continue.

use keyspace::CoreSet;
use protocol::{Reply, Request};

use super::waits::{poll_acks, poll_reload, poll_save};
use super::{FILE_POLL_US, Job, JobState, Kind, Reroute};
use crate::dispatch::fetch::Fetch;
use crate::dispatch::origin::prefetch;
use crate::dispatch::{
    Cache, Context, Effect, FanOut, Lookup, Outcome, RemoteReply, access, admission, apply, blocking, execute, fetch,
    proxy, steps, tracking_sync, views,
};
use crate::session::{ClientIndex, UnblockReason};

impl Job {
    /// Runs the job for a bounded time.
    pub(crate) fn run(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        if std::mem::take(&mut self.needs_quiesce_first) {
            return JobState::Borrows { cores: cache.shards.all_cores(), is_quiet: true };
        }
        let (start, is_silent) = (reply.mark(), self.is_silent);
        let state = self.advance(cache, client, reply);
        if cache.replication.is_primary(client) {
            apply::stop_if_job_failed(cache, reply.bytes_since(start));
        }
        if is_silent {
            reply.rewind(start);
        }
        state
    }

    fn advance(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        self.widen_after_shard_moves(cache);
        self.waits_briefly = cache.is_held_by_script() || self.is_postponed() && cache.is_held_briefly();
        match &mut self.kind {
            Kind::Keys(scan) => scan.run(cache, reply).unwrap_or_else(|rest| {
                self.kind = Kind::SsdKeys(*rest);
                JobState::More
            }),
            Kind::SsdKeys(scan) => scan.run(cache, reply),
            Kind::Gather(gather) if cache.now.mono_us < gather.due_us => {
                cache.wake_at(gather.due_us);
                self.waits_briefly = true;
                JobState::Parked
            }
            Kind::Loan { .. } if self.prefetch.is_waiting() => await_flight(cache),
            Kind::Loan { cores, prepared, .. } if !cache.shards.held_cores().contains_all(*cores) => {
                JobState::Borrows { cores: *cores, is_quiet: prepared.needs_quiet(cache.clients.get(client)) }
            }
            Kind::Loan { .. } if admission::waits_for_script(cache, client) => {
                // The script's end wakes only the jobs of the cores whose shards it has.
                cache.wake_at(cache.now.mono_us + FILE_POLL_US);
                self.waits_briefly = true;
                JobState::Parked
            }
            Kind::Long(..) => self.advance_long(cache, client),
            Kind::Attempt(..) => self.continue_attempt(cache, client, reply),
            Kind::Loan { .. } => self.run_borrowing(cache, client, reply),
            Kind::Deferred(.., flight) if !flight.has_completed() || cache.has_busy_data() => await_flight(cache),
            Kind::Deferred(prepared, request, flight) => {
                request.with(|request| cache.answer_deferred(&cache.caller(client), prepared, request, flight, reply));
                JobState::Done
            }
            Kind::ClusterWide(everywhere) => everywhere.poll(cache, client, reply),
            Kind::UserChange(command, change) => access::poll_change(cache, client, *command, change, reply),
            Kind::Draining(began_us) => views::poll_drained(cache, *began_us, reply),
            Kind::Resetting(began_us) => views::poll_reset(cache, *began_us, reply),
            Kind::Sync(job) => tracking_sync::poll(cache, cache.clients.get(client).id(), job, reply),
            Kind::ClassChange(change) => change.poll(cache, reply),
            Kind::Gather(gather) if !gather.is_complete() => JobState::QueriesCores,
            Kind::Gather(gather) => {
                let outcome = gather.finish(cache, reply);
                self.continue_with(outcome)
            }
            // Admission knows only of scripts on this core's shards, so the request is retried after the loan.
            Kind::Postponed(..) if cache.shards.is_borrowing() && cache.has_busy_data() => JobState::More,
            Kind::Postponed(..) => self.try_again(cache, client, reply),
            Kind::Wait { wanted, acknowledged, until_us } => {
                if !acknowledged.is_awaited() && cache.shards.observers.is_journaled() {
                    // Acknowledgements are requested here, not when WAIT is dispatched, because until the job runs the
                    // client's earlier writes may still be on their way to other cores.
                    *acknowledged = cache.replication.request_acks(&cache.dataset.shards);
                }
                poll_acks(cache, client, (*wanted, acknowledged), *until_us, reply)
            }
            Kind::Saving(number) => poll_save(cache, *number, reply),
            Kind::FlushSave(wait) => wait.poll(cache, reply),
            Kind::Reloading(reload) => poll_reload(cache, reload, reply),
            Kind::Remote(remote) => remote.get().map_or(JobState::Asleep, |bytes| {
                reply.raw(bytes);
                JobState::Done
            }),
            Kind::Script => self.take_slow_reply(cache, client, reply),
            Kind::Awaiting { wait, fetching_since_us } => {
                // A command that is denied now counts as rejected, not as called.
                self.asked.take_if(|_| cache.clients.get(client).was_unblocked() == Some(UnblockReason::Denied));
                blocking::resume(cache, client, wait, fetching_since_us, reply)
            }
            Kind::PendingExec(pending_exec) => pending_exec.poll(cache, client, reply),
        }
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
            Outcome::OtherCore { .. }
            | Outcome::OnDisk { .. }
            | Outcome::Deferred { .. }
            | Outcome::FanOut(_)
            | Outcome::OtherNode { .. } => unreachable!("a result from other cores is not routed"),
        }
    }

    /// Continues with the reply of a slow script or a suspended transaction, if it has ended.
    fn take_slow_reply(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        if let Some((_, outcome)) = cache.suspension.ended_execs.extract_if(.., |(of, _)| *of == client).next() {
            return self.continue_with(outcome);
        }
        let Some(piece) = cache.scripts.take_reply(client) else { return JobState::Asleep };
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
            (self.kind, self.long) = (Kind::Postponed(*prepared, std::mem::take(request)), None);
            return JobState::More;
        }
        if self.ssd_hits.is_some() && fetch::waits_for_stream(cache, fetching_since_us) {
            return JobState::Parked;
        }
        match fetch::poll(cache, cx, fetching_since_us) {
            Fetch::Ready => {}
            Fetch::Pending => {
                self.ssd_hits.get_or_insert_with(|| fetch::hit_count(cache, *cores));
                return JobState::Parked;
            }
            // The SSD works, so keys are evicted as fast as they arrive. Once started, a script or transaction has the
            // shards to itself, and needs the keys of only one command at a time.
            Fetch::TimedOut
                if !prepared.needs_quiet(cache.clients.get(client))
                    && self.ssd_hits.is_some_and(|before| fetch::hit_count(cache, *cores) > before) => {}
            Fetch::TimedOut => {
                fetch::refuse(cache, client, prepared, reply);
                return JobState::Done;
            }
        }
        if prefetch::must_wait(cache, cx, &mut self.prefetch) {
            // Time spent waiting for an origin does not count towards the SSD timeout.
            *fetching_since_us = None;
            return JobState::Parked;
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
            Outcome::Deferred { flight, .. } => {
                self.kind = Kind::Deferred(*prepared, std::mem::take(request), cache.flights.get(flight));
                JobState::More
            }
            Outcome::OtherCore { .. } | Outcome::OnDisk { .. } | Outcome::FanOut(_) | Outcome::OtherNode { .. } => {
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

    /// Runs a held request if it is no longer held.
    fn try_again(&mut self, cache: &mut Cache, client: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        let Kind::Postponed(prepared, request) = &mut self.kind else {
            unreachable!("the caller has matched the kind")
        };
        let start = reply.mark();
        match request.with(|request| execute::retry(cache, Context::new(client, prepared, request), reply)) {
            None => JobState::Parked,
            Some(Outcome::Done) => JobState::Done,
            Some(Outcome::Close) => JobState::Close,
            Some(Outcome::Job(job)) => {
                *self = Job { is_silent: self.is_silent | job.is_silent, ..*job };
                if self.is_postponed() { JobState::Parked } else { JobState::More }
            }
            Some(Outcome::Deferred { flight, is_silent }) => {
                self.kind = Kind::Deferred(*prepared, std::mem::take(request), cache.flights.get(flight));
                self.is_silent = is_silent;
                JobState::More
            }
            Some(Outcome::FanOut(fan_out)) => {
                let is_silent = self.is_silent | fan_out.is_silent;
                self.reroute = Some(Reroute::FanOut(FanOut { is_silent, ..fan_out }));
                JobState::Done
            }
            Some(Outcome::OtherCore { core, is_silent }) => {
                self.reroute = Some(Reroute::OtherCore { core, is_silent: self.is_silent | is_silent });
                JobState::Done
            }
            // The job already has its position in the reply order, so it forwards the request itself.
            Some(Outcome::OtherNode { node, is_silent }) => {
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
                self.kind = Kind::Remote(remote);
                JobState::Asleep
            }
            // The job already has its position in the reply order, so it waits for the SSD itself.
            Some(Outcome::OnDisk { is_silent, .. }) => {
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
    if cache.has_busy_data() {
        cache.wake_at(cache.now.mono_us + FILE_POLL_US);
    }
    JobState::Parked
}
