//! Runs a script from its first step to its reply.

pub(crate) mod calls;
pub(crate) mod slow;

use interface::modes::cache_mode;
use interface::spec::Command;
use interface::steps::LARGE_REPLY_BYTES;
use interface::{Call, CommandError, Verdict};
use protocol::Reply;
use scripts::{Ending, Flag, Step};

use self::slow::{Stop, YieldPolicy};
use crate::dispatch::{Cache, Context, Job, Outcome, admission, execute, owners, proxy, room};
use crate::scripting::{Program, Reach, Running, key_count};
use crate::session::{ClientIndex, OwnedRequest};
use crate::wait::WaitReason;

impl Cache {
    /// The effective `script-memory-limit`.
    pub(crate) fn script_limit_bytes(&self) -> usize {
        let bytes = self.settings.script_limit(self.host_memory_bytes);
        usize::try_from(bytes).unwrap_or(usize::MAX)
    }

    /// Deletes all function libraries.
    pub(crate) fn remove_functions(&mut self) -> Result<(), String> {
        self.scripts.script_cache.add_libraries(Vec::new(), false, true)?;
        self.free_removed_functions();
        Ok(())
    }

    /// Makes every core free the code and state of the libraries that were removed or replaced.
    pub(crate) fn free_removed_functions(&mut self) {
        self.run_on_all_cores(|cache| cache.scripts.forget_functions());
    }
}

/// Runs a script with the keys and arguments of `call`.
pub(crate) fn run(
    cache: &mut Cache,
    call: &Call<'_>,
    program: Program,
    is_read_only: bool,
    reply: &mut Reply<'_>,
) -> Result<Outcome, CommandError> {
    let (request, user) = proxy::script_caller(cache, call)?;
    let key_count = key_count(request)?;
    cache.shards.begin_operation();
    let started = check_start(cache, call, key_count, &program, is_read_only);
    let is_short_of_memory = started.inspect_err(|_| cache.shards.end_operation())?;
    let mut vm = cache.scripts.take_vm(program.scope());
    vm.set_memory_limit(cache.script_limit_bytes());
    let words = request.args()[3..].iter().map(|arg| arg.bytes());
    let version = cache.clients.get(call.client).version();
    let step = vm.run(scripts::Program { script: program.number, key_count, version }, words);
    let session = cache.clients.get(call.client);
    let (client_id, user, tracks_reads) = match cache.scripts.caller.take() {
        Some(caller) => (cache.clients.proxied_id, caller.user, caller.tracks_reads),
        None => (session.id(), user, session.tracks_reads()),
    };
    let policy = cache.suspension.exec_policy.unwrap_or(YieldPolicy::WhenSlow);
    let mut running = Running {
        vm,
        command: call.command,
        client_id,
        user,
        tracks_reads,
        database: session.database(),
        is_read_only: is_read_only || program.has(Flag::NoWrites),
        program,
        is_short_of_memory,
        is_non_blocking: matches!(policy, YieldPolicy::Never),
        is_queued: cache.suspension.exec_policy.is_some(),
        is_killed: false,
        has_written: false,
        began_ns: cache.timing.read(),
        time: None,
        step,
        fetching_since_us: None,
        request: OwnedRequest::default(),
    };
    if !running.is_queued {
        cache.progress = room::Progress::default();
    }
    let was_held = cache.shards.is_group_held();
    let has_fetched = std::mem::replace(&mut cache.fetches.is_done, true);
    cache.shards.hold_group(true);
    let stop = calls::advance(cache, &mut running, policy);
    cache.shards.hold_group(was_held);
    cache.fetches.is_done = has_fetched;
    record_producer(cache, request.arg(1), &running);
    if !cache.shards.is_single_core() {
        record_length(cache, request.arg(1), running.began_ns, stop == Stop::Finished);
    }
    if stop != Stop::Finished {
        running.request = OwnedRequest::new(call.request);
        if running.is_queued {
            // The transaction suspends itself, and writes the script's reply later.
            cache.suspension.yielded = Some(Box::new((stop, Some(running))));
            return Ok(Outcome::Done);
        }
        slow::suspend(cache, (call.client, client_id), Some(running), stop);
        return Ok(Outcome::Job(Box::new(Job::script())));
    }
    finish(cache, running, reply);
    cache.clients.get_mut(call.client).set_last_command(call.command);
    Ok(Outcome::Done)
}

/// Makes the next runs of a script wait for the full accounts to which it has just added.
#[inline]
pub(super) fn record_producer(cache: &mut Cache, name: &[u8], running: &Running) {
    if matches!(running.step, Step::Done(Ending::Reply)) && running.vm.reply_bytes() > LARGE_REPLY_BYTES {
        cache.scripts.fed.set(WaitReason::Replies, true);
    }
    if cache.waits.held().is_empty() && cache.scripts.fed.is_empty() {
        return;
    }
    let (fed, producers) = (std::mem::take(&mut cache.scripts.fed), &cache.scripts.script_cache.producers);
    for reason in WaitReason::ALL {
        if fed.contains(reason) {
            producers.record(name, reason, cache.now.mono_us);
        } else if let Some(since_us) = cache.waits.held_since_us(reason) {
            producers.record_harmless(name, reason, since_us);
        }
    }
}

/// Records whether a run was short.
fn record_length(cache: &Cache, name: &[u8], began_ns: u64, has_finished: bool) {
    let spent_ns = if has_finished { cache.timing.read().saturating_sub(began_ns) } else { u64::MAX };
    cache.scripts.script_cache.short_scripts.record(name, spent_ns);
}

/// Checks whether a script may start. Returns true if its commands that need memory are to be rejected.
fn check_start(
    cache: &mut Cache,
    call: &Call<'_>,
    key_count: usize,
    program: &Program,
    is_read_only: bool,
) -> Result<bool, CommandError> {
    let is_full = !is_read_only && !program.has(Flag::NoWrites) && !room::admit_script(cache, call, key_count);
    if program.flags.is_none() {
        return Ok(is_full);
    }
    if program.has(Flag::NoWrites) {
        return Ok(false);
    }
    if is_read_only {
        return Err(CommandError::text("ERR Can not execute a script with write flag using *_ro command."));
    }
    if !cache.is_replica() && !cache.is_replaying() && cache.modes.any(cache_mode::WRITES_REFUSED) {
        admission::refresh_write_error(cache).map_or(Ok(()), Err)?;
    }
    if is_full && !program.has(Flag::AllowOom) {
        room::note_refusal(cache);
        return Err(CommandError::text(
            "OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'",
        ));
    }
    Ok(false)
}

/// Returns the Lua state to its engine, and writes the script's reply.
pub(crate) fn finish(cache: &mut Cache, running: Running, reply: &mut Reply<'_>) {
    if running.has_written && running.is_queued {
        cache.verdict = Verdict::Granted;
    }
    cache.shards.end_operation();
    let Running { mut vm, program, step, command, .. } = running;
    match step {
        Step::Done(Ending::Reply) => vm.take_reply(|bytes| reply.raw(bytes)),
        Step::Done(Ending::Failed(failure)) => {
            cache.statistics.failed(command);
            if failure.text == scripts::OUT_OF_MEMORY {
                room::note_limit(cache, scripts::OUT_OF_MEMORY);
            }
            let text = match failure.place {
                Some(place) => format!("{} script: {}, on {place}.", failure.text, program.name()),
                None => failure.text,
            };
            if failure.is_counted { reply.error(&text) } else { cache.reply_error(&CommandError::new(text), reply) }
        }
        _ => unreachable!("only a finished script gets here"),
    }
    cache.scripts.put_vm(program.scope(), vm);
}

/// Runs a request for a script whose declared keys are held. `None` if it needs the script lock, and that is taken.
pub(super) fn run_locked(
    cache: &mut Cache,
    cx: Context<'_>,
    command: Command,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let Context { client, prepared, request } = cx;
    if cache.shards.holds_all_cores() || owners::reach(cache, command, request) == Reach::Declared {
        return Some(execute::run_here(cache, client, command, prepared, request, reply));
    }
    if !cache.scripts.script_cache.lock.acquire() {
        return None;
    }
    cache.scripts.holds_lock = true;
    let outcome = execute::run_here(cache, client, command, prepared, request, reply);
    if cache.scripts.has_slow_script() {
        cache.scripts.script_cache.lock.suspend();
    } else {
        cache.scripts.release_lock();
    }
    Some(outcome)
}

/// Like `run_locked`, for a client of this core. Without the lock, the script borrows all shards.
pub(super) fn run_or_borrow(cache: &mut Cache, cx: Context<'_>, command: Command, reply: &mut Reply<'_>) -> Outcome {
    debug_assert!(cx.client != ClientIndex::PROXY, "only the client's core can run a job");
    run_locked(cache, cx, command, reply)
        .unwrap_or_else(|| owners::borrow(cache, cache.shards.all_cores(), cx.prepared, cx.request))
}
