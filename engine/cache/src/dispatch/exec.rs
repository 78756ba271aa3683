//! Runs the commands of a transaction, from the first to the reply of EXEC.
//!
//! A transaction is suspended like a slow script (see `script::slow`) if one of its scripts yields, or if a command's
//! key is only on the SSD. Its shards then stay marked as busy, and its changes one open group, until its last command.
//!
//! Invariants
//! - A transaction that has started runs to its end, even if its client disconnects. That session lasts until then.
//! - All its commands see the time of EXEC.
//!
//! Absent on purpose: suspending the transactions of a primary or of the AOF. Their scripts are known to end.

use interface::spec::{Command, flag};
use interface::time::Now;
use interface::{CommandError, Verdict};
use protocol::{Mark, Reply, Request};

use crate::dispatch::fetch::{self, Fetch};
use crate::dispatch::script::slow::{self, Stop, YieldPolicy};
use crate::dispatch::{Cache, Effect, Job, Outcome, PendingExec, room, script};
use crate::scripting::Running;
use crate::session::{ClientIndex, OwnedRequest, Transaction};

/// The reply to an EXEC that is refused for lack of memory.
pub(crate) const OUT_OF_MEMORY: CommandError = CommandError::text(
    "EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.",
);

/// A transaction that has started.
pub(crate) struct Exec {
    client: ClientIndex,
    /// The commands that have not started.
    queued: std::vec::IntoIter<OwnedRequest>,
    /// The reply so far, apart from what the current time slice has written.
    reply: PendingExec,
    /// The bytes that the rest of the reply may take.
    room_bytes: usize,
    verdict: Verdict,
    /// When its next command began to wait for the SSD, in monotonic microseconds.
    fetching_since_us: Option<u64>,
    /// The time of EXEC.
    pub(super) time: Now,
}

/// Why a transaction cannot continue now, and its script that has yielded, if any.
pub(super) type Interruption = (Stop, Option<Running>);

/// Runs an admitted transaction. `is_batch`: it is only a batch of separate commands from this server's primary.
pub(crate) fn run(
    cache: &mut Cache,
    client: ClientIndex,
    (transaction, verdict): (Transaction, Verdict),
    is_batch: bool,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    // A resumed transaction has its shards again, but requests may be in flight.
    let may_yield =
        client != ClientIndex::PROXY && !cache.replication.is_primary(client) && transaction.flags & flag::QUIESCE == 0;
    let (start, may_subscribe) = (reply.mark(), transaction.flags & flag::PUBSUB != 0);
    reply.array(transaction.queued.len());
    cache.progress = room::Progress::default();
    let mut exec = Exec {
        client,
        queued: transaction.queued.into_iter(),
        reply: PendingExec::default(),
        room_bytes: 0,
        verdict,
        fetching_since_us: None,
        time: cache.now,
    };
    cache.timing.note_gap();
    let has_fetched = std::mem::replace(&mut cache.fetches.is_done, true);
    // Propagate the commands to the AOF and replicas as one transaction.
    cache.shards.hold_group(!is_batch);
    let policy = if may_yield { YieldPolicy::WhenSlow } else { YieldPolicy::Never };
    let interruption = exec.run_commands(cache, policy, start, reply);
    cache.shards.hold_group(false);
    cache.fetches.is_done = has_fetched;
    let Some((stop, running)) = interruption else { return exec.conclude(start, reply) };
    exec.keep(start, reply);
    // The operation outlasts the command. `finish` ends it.
    cache.shards.begin_operation();
    cache.suspension.exec = Some(Box::new(exec));
    slow::suspend(cache, (client, cache.clients.get(client).id()), running, stop);
    let job = Job::script();
    Ok(Outcome::Job(Box::new(if may_subscribe { job.subscribing() } else { job })))
}

/// Ends a transaction that was suspended and has run its last command, and passes the outcome to its client's job.
pub(super) fn finish(cache: &mut Cache, exec: Exec, is_disconnected: bool) {
    cache.shards.end_operation();
    let client = exec.client;
    if is_disconnected {
        return cache.disconnect(client);
    }
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, cache.clients.get(client).version());
    let start = reply.mark();
    match exec.conclude(start, &mut reply) {
        Ok(outcome) => cache.suspension.ended_execs.push((client, outcome)),
        Err(error) => {
            cache.statistics.failed(Command::EXEC);
            cache.reply_error(&error, &mut reply);
            cache.scripts.ended.push((client, reply.take_since(start)));
        }
    }
    cache.effects.push(Effect::Wake(client));
}

/// Called when a client disconnects. True if its suspended transaction still needs the session.
pub(super) fn keeps_session(cache: &mut Cache, client: ClientIndex) -> bool {
    cache.suspension.ended_execs.retain(|(of, _)| *of != client);
    let is_needed = cache.suspension.exec.as_ref().is_some_and(|exec| exec.client == client);
    if is_needed {
        cache.clients.detach(client);
    }
    is_needed
}

impl Exec {
    /// Continues a suspended transaction for one time slice. `ended` is its script that has ended meanwhile.
    pub(super) fn resume(
        &mut self,
        cache: &mut Cache,
        ended: Option<Running>,
        policy: YieldPolicy,
    ) -> Option<Interruption> {
        let (mut bytes, mut splices) = (Vec::new(), Vec::new());
        let version = cache.clients.get(self.client).version();
        let mut reply = Reply::new(&mut bytes, &mut splices, version).with_limit(self.room_bytes);
        let start = reply.mark();
        if let Some(running) = ended {
            self.with_verdict(cache, |cache| script::finish(cache, running, &mut reply));
        }
        cache.begin_batch();
        let interruption = self.run_commands(cache, policy, start, &mut reply);
        cache.end_batch();
        self.keep(start, &mut reply);
        interruption
    }

    /// Runs `script`, a step of one of its scripts, which may change the verdict.
    pub(super) fn with_verdict<T>(&mut self, cache: &mut Cache, script: impl FnOnce(&mut Cache) -> T) -> T {
        cache.verdict = self.verdict;
        let result = script(cache);
        self.verdict = std::mem::take(&mut cache.verdict);
        result
    }

    /// Runs commands until none is left, or one has to wait.
    fn run_commands(
        &mut self,
        cache: &mut Cache,
        policy: YieldPolicy,
        start: Mark,
        reply: &mut Reply<'_>,
    ) -> Option<Interruption> {
        (cache.verdict, cache.suspension.exec_policy) = (self.verdict, Some(policy));
        let mut interruption = None;
        while interruption.is_none()
            && cache.verdict != Verdict::Refused
            && let Some(next) = self.queued.as_slice().first()
        {
            let since_us = &mut self.fetching_since_us;
            match next.with(|request| fetch_keys(cache, self.client, request, policy, since_us)) {
                Fetch::Ready => {
                    let outcome = next.with(|request| cache.execute_queued(self.client, request, reply));
                    self.note(outcome, start, reply);
                    interruption = cache.suspension.yielded.take().map(|yielded| *yielded);
                }
                Fetch::TimedOut => {
                    room::note_limit(cache, fetch::TIMED_OUT.as_str());
                    cache.reply_error(&fetch::TIMED_OUT, reply);
                }
                Fetch::Pending => {
                    interruption = Some((Stop::Disk, None));
                    break;
                }
            }
            // Each command is dropped after it runs, so its memory is available to the items that the next one writes.
            self.queued.next();
        }
        (self.verdict, cache.suspension.exec_policy) = (std::mem::take(&mut cache.verdict), None);
        cache.clients.get_mut(self.client).set_last_command(Command::EXEC);
        interruption
    }

    fn note(&mut self, outcome: Outcome, start: Mark, reply: &mut Reply<'_>) {
        match outcome {
            Outcome::Close => self.reply.closes = true,
            Outcome::Job(job) => self.reply.wait_for(job, start, reply),
            Outcome::Done
            | Outcome::OtherCore { .. }
            | Outcome::OtherNode { .. }
            | Outcome::Queued { .. }
            | Outcome::FanOut(_) => {}
        }
    }

    /// Buffers the output since `start`.
    fn keep(&mut self, start: Mark, reply: &mut Reply<'_>) {
        self.room_bytes = reply.room_bytes();
        self.reply.keep(start, reply);
    }

    /// The outcome of EXEC, once all commands have run.
    fn conclude(mut self, start: Mark, reply: &mut Reply<'_>) -> Result<Outcome, CommandError> {
        if self.verdict == Verdict::Refused {
            return Err(OUT_OF_MEMORY);
        }
        if !self.reply.is_empty() {
            self.reply.keep(start, reply);
            return Ok(Outcome::Job(Box::new(Job::pending_exec(self.reply))));
        }
        Ok(if self.reply.closes { Outcome::Close } else { Outcome::Done })
    }
}

/// Fetches the keys of a queued command. They were fetched before EXEC, but earlier commands may have evicted them, or
/// changed which database the command uses.
fn fetch_keys(
    cache: &mut Cache,
    client: ClientIndex,
    request: Request<'_>,
    policy: YieldPolicy,
    since_us: &mut Option<u64>,
) -> Fetch {
    if !cache.fetches.is_on {
        return Fetch::Ready;
    }
    if cache.replication.is_primary(client) {
        fetch::discard_unfetched(cache, client, request);
        return Fetch::Ready;
    }
    match (fetch::poll_nested(cache, cache.clients.get(client).database(), request, true, since_us), policy) {
        (Fetch::Pending, YieldPolicy::Never) => Fetch::TimedOut,
        (fetch, _) => fetch,
    }
}
