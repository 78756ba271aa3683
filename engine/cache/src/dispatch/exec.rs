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

use protocol::{Mark, Reply, Request};

use crate::dispatch::fetch::{self, Fetch};
use crate::dispatch::room::Verdict;
use crate::dispatch::script::slow::{self, Stop, YieldPolicy};
use crate::dispatch::{Cache, Effect, Job, Outcome, PendingExec, room, script};
use crate::error::CommandError;
use crate::scripting::Running;
use crate::session::{ClientIndex, OwnedRequest, Transaction};
use crate::spec::{Command, flag};
use crate::time::Now;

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
            cache.statistics.failed(Command::Exec);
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
        cache.clients.get_mut(self.client).set_last_command(Command::Exec);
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

#[cfg(test)]
mod tests {
    use crate::rig::Rig;
    use crate::{CoreId, ScriptState};

    const TRANSFER: &str =
        "EVAL 'redis.call([[decrby]], [[from]], 10) for i = 1, 1e6 do end return redis.call([[incrby]], [[to]], 10)' 0";
    const ENDLESS: &str = "EVAL 'while true do end' 0";
    const TIMED_OUT: &str = "TRYAGAIN A key could not be read from the SSD in time";

    /// A rig in which every loop of a script exceeds `busy-reply-threshold`.
    fn impatient() -> Rig {
        let mut rig = Rig::new();
        rig.check(&[("CONFIG SET busy-reply-threshold 1", "+OK"), ("MSET from 100 to 0", "+OK")]);
        rig.use_stopwatch(1_000_000);
        rig
    }

    fn queue(rig: &mut Rig, commands: &[&str]) {
        rig.check(&[("MULTI", "+OK")]);
        commands.iter().for_each(|command| rig.check(&[(command, "+QUEUED")]));
    }

    /// The commands that the single core has propagated since the last call.
    fn propagated(rig: &mut Rig) -> Vec<String> {
        let bytes = rig.cache().shards.take_journal(Vec::new).map(|chunk| chunk.bytes).unwrap_or_default();
        let text = String::from_utf8(bytes).expect("the commands are text");
        text.split('*').skip(1).map(|request| request.lines().nth(2).expect("a name").to_owned()).collect()
    }

    #[test]
    fn a_transaction_with_slow_scripts_runs_to_its_end() {
        let mut rig = impatient();
        queue(&mut rig, &["INCR n", TRANSFER, "BLPOP none 0", TRANSFER, "SELECT 1", "INCR n", "SLOWLOG RESET"]);
        rig.check(&[("EXEC", "[:1 :10 nil :20 +OK :1 +OK]"), ("SELECT 0", "+OK")]);
        rig.check(&[("MGET from to", "['80' '20']")]);
    }

    #[test]
    fn a_script_in_a_transaction_can_query_other_cores() {
        let mut rig = Rig::new();
        queue(&mut rig, &["SET k 1", "EVAL 'return redis.call([[info]], [[keyspace]]):match([[keys=%d]])' 0", "DEL k"]);
        rig.check(&[("EXEC", "[+OK 'keys=1' :1]")]);
    }

    #[test]
    fn a_suspended_transaction_is_propagated_whole_even_after_its_client_disconnects() {
        let mut rig = impatient().alone();
        rig.cache().shards.begin_journal();
        queue(&mut rig, &["SET a 1 PX 5", TRANSFER, "SUBSCRIBE channel", "RENAME a b"]);
        drop(rig.begin("EXEC"));
        rig.reconnect();
        assert_eq!(rig.cache().client_count(), 1);
        rig.advance_ms(3);
        while rig.cache().scripts.has_slow_script() {
            assert!(rig.run("GET from").starts_with("-BUSY"));
            assert_eq!(propagated(&mut rig), [""; 0]);
            rig.cache().resume_script();
        }
        let commands = propagated(&mut rig);
        assert_eq!((commands.len(), &commands[0][..], &commands[5][..]), (6, "MULTI", "EXEC"), "{commands:?}");
        rig.check(&[("MGET from to b", "['90' '10' '1']"), ("PUBLISH channel text", ":0")]);
        assert!(!rig.cache().shards.memory().is_in_operation());
    }

    #[test]
    fn no_key_expires_while_a_transaction_is_suspended() {
        let mut rig = impatient().alone();
        queue(&mut rig, &["SET brief 1 PX 5", TRANSFER, "PTTL brief"]);
        let mut exec = rig.begin("EXEC");
        rig.advance_ms(10);
        assert_eq!(rig.resume(&mut exec).as_deref(), Some("[+OK :10 :5]"));
    }

    #[test]
    fn script_kill_ends_only_a_script_that_has_not_written_and_not_its_transaction() {
        for (script, answer, result) in
            [(ENDLESS, "+OK", "-ERR Script killed by user"), (TRANSFER, "-UNKILLABLE", ":10")]
        {
            let mut rig = impatient().alone();
            queue(&mut rig, &["INCR n", script, "INCR n"]);
            let mut exec = rig.begin("EXEC");
            let client = rig.switch_client();
            assert!(rig.run("SCRIPT KILL").starts_with(answer));
            rig.switch_to(client);
            let reply = rig.resume(&mut exec).expect("the transaction has ended");
            assert!(reply.starts_with(&format!("[:1 {result}")) && reply.ends_with(" :2]"), "{reply}");
        }
    }

    /// SCRIPT KILL promises that the script has changed nothing, also if it was about to.
    #[test]
    fn a_killed_script_does_not_run_the_write_that_it_was_waiting_for() {
        let mut rig = Rig::on_cores(3);
        rig.check(&[("CONFIG SET busy-reply-threshold 1", "+OK")]);
        let mut script = rig.begin("EVAL 'redis.call([[mset]], 1, 1, 2, 2, 3, 3, 4, 4) redis.call([[set]], 5, 5)' 0");
        rig.node().cache(CoreId(0)).scripts.kill(false);
        assert!(rig.resume(&mut script).is_some_and(|reply| reply.starts_with("-ERR Script killed by user")));
        rig.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn a_transaction_waits_for_keys_that_it_could_not_fetch_in_advance() {
        let mut rig = Rig::on_disk();
        rig.node().keep_in_memory();
        let demote = |rig: &mut Rig| {
            rig.check(&[("PINION DEMOTE k", ":1")]);
            rig.maintain();
            rig.cache().shards.observers.write_tiers();
            rig.node().settle_disk();
            rig.maintain();
            assert_eq!(rig.cache().shards.key_count(), 0);
        };
        rig.check(&[("SET k 100", "+OK")]);
        demote(&mut rig);
        queue(&mut rig, &["EVAL 'return redis.call([[incr]], [[k]])' 0", "GET k"]);
        rig.check(&[("EXEC", "[:101 '101']")]);
        demote(&mut rig);
        // EXEC does not foresee that a script changes the database of the commands after it.
        rig.check(&[("SELECT 1", "+OK")]);
        queue(&mut rig, &["EVAL 'return redis.call([[swapdb]], 0, 1)' 0", "INCR k"]);
        rig.check(&[("EXEC", "[+OK :102]")]);
    }

    #[test]
    fn a_script_or_transaction_whose_keys_cannot_be_read_is_refused_whole() {
        let mut rig = Rig::on_disk();
        rig.check(&[("SET k 100", "+OK"), ("GET other", "nil")]);
        rig.node().set_hung(true);
        queue(&mut rig, &["SET other 1", "INCR k"]);
        rig.check(&[
            ("EXEC", &format!("-EXECABORT Transaction discarded because of: {TIMED_OUT}")),
            ("EVAL 'redis.call([[set]], [[other]], 1) redis.call([[incr]], KEYS[1])' 1 k", &format!("-{TIMED_OUT}")),
        ]);
        rig.node().set_hung(false);
        rig.check(&[("MGET k other", "['100' nil]")]);
    }

    #[test]
    fn a_script_that_has_written_outlasts_a_disk_timeout() {
        let mut rig = Rig::on_disk();
        rig.check(&[("MSET from 100 to 50", "+OK"), ("GET other", "nil")]);
        rig.node().set_hung(true);
        let mut script = rig.begin("EVAL 'redis.call([[set]], [[from]], 90) return redis.call([[incr]], [[to]])' 0");
        for _ in 0..3 {
            rig.node().settle_disk();
            rig.advance_ms(crate::rig::disk::TIMEOUT_US / 1000 + 1);
            assert_eq!(rig.cache().resume_script(), ScriptState::More);
        }
        rig.node().set_hung(false);
        assert_eq!(rig.resume(&mut script).as_deref(), Some(":51"));
    }

    #[test]
    fn a_reply_is_kept_while_other_slow_scripts_and_transactions_end() {
        let mut rig = impatient();
        let ended = [(false, ":10"), (false, ":20"), (true, "[:30]"), (true, "[:40]")].map(|(is_queued, reply)| {
            if is_queued {
                queue(&mut rig, &[TRANSFER]);
            }
            let waiting = rig.begin(if is_queued { "EXEC" } else { TRANSFER });
            while rig.cache().resume_script() != ScriptState::Over {}
            (rig.switch_client(), waiting, reply)
        });
        for (client, mut waiting, reply) in ended {
            rig.switch_to(client);
            assert_eq!(rig.resume(&mut waiting).as_deref(), Some(reply));
        }
    }

    #[test]
    fn the_timeouts_of_one_script_add_up_to_twice_the_first() {
        let mut rig = Rig::on_disk();
        rig.check(&[("SET k 1", "+OK"), ("GET other", "nil")]);
        rig.node().set_hung(true);
        let _script =
            rig.begin("EVAL 'redis.call([[set]], [[other]], 1) for i = 1, 10 do redis.pcall([[get]], [[k]]) end' 0");
        let is_running = |_: &u32| {
            rig.node().settle_disk();
            rig.advance_ms(crate::rig::disk::TIMEOUT_US / 1000 + 1);
            rig.cache().resume_script() != ScriptState::Over
        };
        let timeouts = (0..200).take_while(is_running).count();
        assert!((30..40).contains(&timeouts), "{timeouts}");
    }

    #[test]
    fn a_transaction_with_a_script_and_replicaof_is_refused() {
        let mut rig = Rig::new();
        queue(&mut rig, &["SET k 1", ENDLESS, "REPLICAOF NO ONE"]);
        assert!(rig.replies("EXEC").iter().all(|reply| reply.ends_with("both a script and REPLICAOF")));
        rig.check(&[("GET k", "nil")]);
    }
}
