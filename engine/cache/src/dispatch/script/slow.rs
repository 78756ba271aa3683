//! Slow scripts: those that yield the core, to wait for the SSD or other cores, or after `busy-reply-threshold`.
//! A script that holds the script lock also yields at a key of another core, and then continues with all shards.
//! A suspended transaction (see `exec`) counts as one slow script, whichever of its commands it is at.
//!
//! ```text
//! started --SSD, INFO, ...--> Busy::Held:    shards are returned with a mark, other commands wait --+--> reply,
//!    +-------threshold------> Busy::Refused: likewise, but other commands get -BUSY ----------------+    marks cleared
//! for each further redis.call the script borrows the shards again
//! ```
//!
//! Invariants
//! - Until the script ends, no other command reads or changes its shards, because they carry the busy mark. A script is
//!   therefore atomic however long it takes.
//! - Its commands see the time of the first, and shards with the mark expire nothing, so no key expires under it.
//! - A script continues after its client disconnects, so its writes are never left half done. Only a shutdown abandons
//!   it, and then none of its writes is propagated or saved.

use interface::CommandError;
use interface::modes::cache_mode;
use keyspace::{Busy, CoreId, CoreSet};
use protocol::{Reply, Version};

use crate::dispatch::exec::{Exec, Interruption};
use crate::dispatch::script::calls;
use crate::dispatch::{
    Cache, Caller, CoreTask, Effect, FETCH_POLL_US, Job, JobState, Outcome, TaskResult, blocking, exec, script,
};
use crate::scripting::{Running, SlowScript};
use crate::session::ClientIndex;
use crate::stats::Incident;
use crate::wait::{Holder, Wait, WaitReason};

/// How long a slow script runs before it yields, in nanoseconds.
const SLICE_NS: u64 = 2_000_000;

const ABANDONED: CommandError =
    CommandError::text("ERR Script killed: the server is shutting down, and discards the unfinished writes");

/// What the server must do next for a slow script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptState {
    /// There is no slow script.
    Over,
    /// Call `Cache::resume_script` again once `Cache::is_script_due` returns true.
    More,
    /// Borrow the shards of these cores, then call `Cache::resume_script` again.
    Borrows(CoreSet),
}

/// When a script must yield.
#[derive(Clone, Copy, Debug)]
pub(crate) enum YieldPolicy {
    /// Never. It runs inside a transaction that cannot be suspended.
    Never,
    /// At `busy-reply-threshold`.
    WhenSlow,
    /// When the stopwatch reaches `until_ns`. If this core does not hold the script's shards (`has_data` is false),
    /// also at its next command.
    At { until_ns: u64, has_data: bool },
}

/// Why a script has stopped running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// It has ended.
    Finished,
    /// Its time slice is over.
    Yield,
    /// Its next command needs shards that are not here.
    NeedsShards,
    /// Its next command needs shards that it has not had so far.
    NeedsAllCores,
    /// Its next command waits for the SSD.
    Disk,
    /// Its command, in `Suspension::script_job`, waits for results from other cores.
    QueriesCores,
}

/// The state that a slow script or a suspended transaction has in addition to its `SlowScript`.
#[derive(Default)]
pub(in crate::dispatch) struct Suspension {
    /// The command of the slow script, while it waits for results from other cores.
    pub script_job: Option<Box<Job>>,
    /// While a transaction runs its commands: when its scripts must yield.
    pub exec_policy: Option<YieldPolicy>,
    /// The script that has just yielded inside a transaction, until the transaction takes it.
    pub yielded: Option<Box<Interruption>>,
    /// The rest of the suspended transaction.
    pub exec: Option<Box<Exec>>,
    /// The outcomes of suspended transactions that have ended, until their clients take them.
    pub ended_execs: Vec<(ClientIndex, Outcome)>,
    /// A shutdown has abandoned the script that has this core's shards.
    is_abandoned: bool,
}

impl Cache {
    /// True if the slow script can be resumed.
    #[inline]
    pub fn is_script_due(&self) -> bool {
        self.scripts.slow.as_ref().is_some_and(|slow| slow.due_us <= self.now.mono_us)
    }

    /// Resumes the slow script for one time slice. Shards may be borrowed only as `ScriptState::Borrows` has asked.
    pub fn resume_script(&mut self) -> ScriptState {
        let Some(mut slow) = self.scripts.slow.take() else { return ScriptState::Over };
        if slow.needs_all_cores && !widen(self, &mut slow) {
            let state = if self.shards.holds_all_cores() {
                // Another slow script has some of the shards.
                schedule(self, &mut slow, Stop::Disk);
                ScriptState::More
            } else {
                ScriptState::Borrows(self.shards.all_cores())
            };
            self.scripts.slow = Some(slow);
            return state;
        }
        let has_data = self.shards.held_cores().contains_all(slow.cores);
        let until_ns = self.timing.read() + SLICE_NS;
        let has_fetched = std::mem::replace(&mut self.fetches.is_done, true);
        self.shards.resume_group(slow.group);
        let stop = advance_at_own_time(self, &mut slow, YieldPolicy::At { until_ns, has_data });
        self.shards.suspend_group();
        self.fetches.is_done = has_fetched;
        match &slow.running {
            Some(running) => script::record_producer(self, running.request.arg(1), running),
            None => self.scripts.fed = <_>::default(),
        }
        let has_passed_threshold = slow.busy == Busy::Held && is_past_threshold(self, slow.began_ns);
        if !has_data && (matches!(stop, Stop::Finished | Stop::NeedsShards) || has_passed_threshold) {
            let cores = slow.cores;
            self.scripts.slow = Some(slow);
            return ScriptState::Borrows(cores);
        }
        if stop != Stop::Finished {
            if has_passed_threshold {
                mark_busy(self, &mut slow);
            }
            schedule(self, &mut slow, stop);
            self.scripts.slow = Some(slow);
            return ScriptState::More;
        }
        self.shards.set_busy(Busy::No);
        finish(self, *slow);
        refresh_busy(self);
        ScriptState::Over
    }

    /// Ends a script or transaction that has exceeded the threshold, because the server is shutting down.
    ///
    /// One that may have written is abandoned, and its shards stay busy until the process exits. Its group therefore
    /// never leaves the journal, and no command or snapshot sees its writes.
    pub fn stop_script_for_shutdown(&mut self) {
        let Some(mut slow) = self.scripts.slow.take_if(|slow| slow.busy == Busy::Refused) else { return };
        if let Some(running) = slow.running.as_mut().filter(|running| !running.has_written && !running.is_queued) {
            running.kill("ERR Script killed: the server is shutting down");
            self.scripts.slow = Some(slow);
            return;
        }
        (self.suspension.script_job, self.suspension.is_abandoned) = (None, true);
        self.effects.run_on(slow.cores.without(self.shards.core()), |cache| cache.suspension.is_abandoned = true);
        self.scripts.release_lock();
        let is_exec = self.suspension.exec.take().is_some();
        if !slow.is_disconnected {
            send_reply(self, slow.client, |cache, reply| cache.reply_error(&ABANDONED, reply));
        } else if is_exec {
            self.disconnect(slow.client);
        }
    }

    /// True if this core's shards stay busy until the process exits.
    pub fn has_abandoned_script(&self) -> bool {
        self.suspension.is_abandoned
    }

    /// The task of the slow script's command and the cores to send it to, if it was not taken yet. Call outside a loan,
    /// and pass the results to `put_script_result`.
    pub fn take_script_task(&mut self) -> Option<(CoreSet, CoreTask)> {
        self.suspension.script_job.as_mut()?.take_task()
    }

    /// Stores a core's result for the slow script, which is due once it has all.
    pub fn put_script_result(&mut self, core: CoreId, result: TaskResult) {
        // A shutdown may have abandoned the script.
        let (Some(job), Some(slow)) = (&mut self.suspension.script_job, &mut self.scripts.slow) else { return };
        if job.put_result(core, result) {
            slow.due_us = 0;
        }
    }

    /// Writes the reply of a script from another core that was slow and has ended. `job` is its `Outcome::Job`.
    pub fn finish_forwarded_script(&mut self, job: &mut Job, reply: &mut Reply<'_>) {
        let state = self.run_job(ClientIndex::PROXY, job, reply);
        assert_eq!(state, JobState::Done, "the script has ended");
    }

    /// True if a request from another core must wait for the slow script. Its own client's requests never get -BUSY.
    pub(crate) fn must_wait_for_script(&self, caller: &Caller) -> bool {
        self.is_held_by_script() || self.scripts.slow.as_ref().is_some_and(|slow| slow.client_id == caller.id)
    }

    /// True if the reply of a client's slow script or suspended transaction is ready.
    pub(crate) fn has_slow_reply(&self, client: ClientIndex) -> bool {
        self.scripts.ended.iter().any(|(of, _)| *of == client)
            || self.suspension.ended_execs.iter().any(|(of, _)| *of == client)
    }

    /// The wait for the slow script that has this core's shards.
    pub fn script_wait(&self) -> Wait {
        let slow = self.scripts.slow.as_ref();
        let threshold_us = self.settings.busy_reply_threshold.saturating_mul(1000);
        let until_us = slow.filter(|slow| slow.busy == Busy::Held && threshold_us > 0).map(|slow| {
            let spent_us = self.timing.read().saturating_sub(slow.began_ns) / 1000;
            self.now.mono_us.saturating_add(threshold_us.saturating_sub(spent_us))
        });
        let client_id = slow.map_or_else(|| self.scripts.script_cache.lock.suspended_client_id(), |it| it.client_id);
        Wait::new(WaitReason::Script).held_by(Some(Holder::Client(client_id))).until(until_us)
    }

    /// True while commands get -BUSY because of a script.
    pub fn is_refusing(&self) -> bool {
        self.shards.busy() == Busy::Refused
    }

    /// True while commands must wait for a script.
    pub fn is_held_by_script(&self) -> bool {
        self.modes.any(cache_mode::BUSY) && self.shards.busy() == Busy::Held
    }
}

/// True if a script that started at this stopwatch time has exceeded `busy-reply-threshold`.
pub(crate) fn is_past_threshold(cache: &Cache, began_ns: u64) -> bool {
    let threshold_ms = cache.settings.busy_reply_threshold;
    let spent_ns = cache.timing.read().saturating_sub(began_ns);
    threshold_ms > 0 && spent_ns >= threshold_ms.saturating_mul(1_000_000)
}

/// Suspends a script or transaction that has yielded for the first time.
pub(crate) fn suspend(
    cache: &mut Cache,
    (client, client_id): (ClientIndex, u64),
    running: Option<Running>,
    stop: Stop,
) {
    let (cores, group) = (cache.shards.held_cores(), cache.shards.group());
    cache.shards.suspend_group();
    cache.scripts.script_cache.lock.set_suspended_client_id(client_id);
    let mut slow = SlowScript {
        began_ns: running.as_ref().map_or_else(|| cache.timing.read(), |running| running.began_ns),
        running,
        client,
        client_id,
        cores,
        needs_all_cores: false,
        is_stalled: false,
        group,
        busy: Busy::No,
        due_us: 0,
        is_disconnected: false,
    };
    mark_busy(cache, &mut slow);
    schedule(cache, &mut slow, stop);
    cache.scripts.slow = Some(Box::new(slow));
}

/// Continues a script with the wall clock set back to its first command. The monotonic clock runs on, for timeouts.
fn advance_at_own_time(cache: &mut Cache, slow: &mut SlowScript, policy: YieldPolicy) -> Stop {
    let time = cache.suspension.exec.as_ref().map(|exec| exec.time).or_else(|| slow.running.as_ref()?.time);
    let Some(time) = time else { return advance(cache, slow, policy) };
    let now_ms = std::mem::replace(&mut cache.now.unix_ms, time.unix_ms);
    cache.shards.set_time(time.unix_ms);
    cache.scripts.frozen_time = Some(time);
    let stop = advance(cache, slow, policy);
    cache.scripts.frozen_time = None;
    cache.now.unix_ms = now_ms;
    cache.shards.set_time(now_ms);
    stop
}

/// Continues the script, and then the rest of its transaction.
fn advance(cache: &mut Cache, slow: &mut SlowScript, policy: YieldPolicy) -> Stop {
    let Some(mut exec) = cache.suspension.exec.take() else {
        return calls::advance(
            cache,
            slow.running.as_mut().expect("only a transaction can be without a script"),
            policy,
        );
    };
    let mut stop = match &mut slow.running {
        Some(running) => exec.with_verdict(cache, |cache| calls::advance(cache, running, policy)),
        None => Stop::Finished,
    };
    if stop == Stop::Finished && matches!(policy, YieldPolicy::At { has_data: true, .. }) {
        (stop, slow.running) = exec.resume(cache, slow.running.take(), policy).unwrap_or((Stop::Finished, None));
    }
    cache.suspension.exec = Some(exec);
    stop
}

/// Sets when a script that has stopped is resumed, and keeps the core from sleeping through its next step.
fn schedule(cache: &mut Cache, slow: &mut SlowScript, stop: Stop) {
    if stop == Stop::NeedsAllCores {
        let name = slow.name();
        cache.effects.incidents.note(Incident::UndeclaredKey, || name.clone());
        cache.run_on_all_cores(move |cache| cache.scripts.note_spanning(&name));
        need_all_cores(cache, slow);
    }
    let now_us = cache.now.mono_us;
    let (due_us, wake_us) = match stop {
        Stop::Disk => (now_us + FETCH_POLL_US, now_us + FETCH_POLL_US),
        Stop::QueriesCores => (u64::MAX, now_us),
        Stop::Yield | Stop::NeedsShards | Stop::NeedsAllCores | Stop::Finished => (0, now_us),
    };
    slow.due_us = due_us;
    cache.waits.wake_at(WaitReason::Script, wake_us);
}

/// Marks the script's shards as busy: other commands wait (`Busy::Held`), or get -BUSY (`Busy::Refused`) once the
/// script has exceeded `busy-reply-threshold`.
fn mark_busy(cache: &mut Cache, slow: &mut SlowScript) {
    let is_late = is_past_threshold(cache, slow.began_ns);
    if is_late && slow.busy != Busy::Refused {
        cache.effects.incidents.note(Incident::SlowScript, || slow.name());
    }
    slow.busy = if is_late { Busy::Refused } else { Busy::Held };
    cache.shards.set_busy(slow.busy);
    if is_late {
        stall(cache, slow);
        // A script that may access any key makes the whole server busy, as in Redis.
        if cache.scripts.holds_lock && slow.cores != cache.shards.all_cores() {
            need_all_cores(cache, slow);
        }
    }
    refresh_busy(cache);
}

fn need_all_cores(cache: &Cache, slow: &mut SlowScript) {
    slow.needs_all_cores = true;
    stall(cache, slow);
}

/// Keeps quiescing loans from waiting for the requests behind this script, until it ends.
fn stall(cache: &Cache, slow: &mut SlowScript) {
    if !std::mem::replace(&mut slow.is_stalled, true) {
        cache.scripts.script_cache.lock.set_stalled(true);
    }
}

/// Adds the shards of all other cores to those of the script. False unless they are here, and free.
fn widen(cache: &mut Cache, slow: &mut SlowScript) -> bool {
    let all = cache.shards.all_cores();
    if !cache.shards.holds_all_cores() || !cache.shards.join_operation(all.except(slow.cores)) {
        return false;
    }
    (slow.cores, slow.group.cores, slow.needs_all_cores) = (all, all, false);
    cache.shards.set_busy(slow.busy);
    true
}

fn finish(cache: &mut Cache, slow: SlowScript) {
    let SlowScript { running, client, is_disconnected, is_stalled, .. } = slow;
    cache.shards.end_substitutes();
    cache.scripts.release_lock();
    if is_stalled {
        cache.scripts.script_cache.lock.set_stalled(false);
    }
    if let Some(exec) = cache.suspension.exec.take() {
        return exec::finish(cache, *exec, is_disconnected);
    }
    let running = running.expect("only a transaction can be without a script");
    if is_disconnected {
        script::finish(cache, running, &mut Reply::new(&mut Vec::new(), &mut Vec::new(), Version::Resp2));
    } else {
        send_reply(cache, client, |cache, reply| script::finish(cache, running, reply));
    }
}

/// Passes the reply that `write` produces to the job of the slow script's client.
pub(crate) fn send_reply(cache: &mut Cache, client: ClientIndex, write: impl FnOnce(&mut Cache, &mut Reply<'_>)) {
    let (mut bytes, mut splices) = (Vec::new(), Vec::new());
    let mut reply = Reply::new(&mut bytes, &mut splices, cache.clients.get(client).version());
    let start = reply.mark();
    write(cache, &mut reply);
    cache.scripts.ended.push((client, reply.take_since(start)));
    if client != ClientIndex::PROXY {
        cache.effects.push(Effect::Wake(client));
    }
}

/// Updates the `BUSY` mode from the busy mark on the shards.
#[cold]
pub(crate) fn refresh_busy(cache: &mut Cache) {
    let busy = cache.shards.busy();
    cache.modes.set(cache_mode::BUSY, busy != Busy::No);
    cache.set_hold(WaitReason::Script, (busy != Busy::No).then(|| Wait::new(WaitReason::Script)));
    if busy == Busy::No {
        blocking::serve_ready(cache);
    }
    if busy != Busy::Held {
        // Held requests run now, or get -BUSY.
        cache.waits.wake(WaitReason::Script);
    }
}
