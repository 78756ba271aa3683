//! `redis.call`: the commands that scripts run.
//!
//! They run as they would for the script's client, but in a separate session (`ClientIndex::PROXY`), so SELECT affects
//! only the script. Blocking commands do not block. For a command that needs results from other cores, such as INFO,
//! the script yields, because a core that has lent its shards answers nothing.

use bytes::Bytes;
use interface::error::REPLY_EXCEEDS;
use interface::modes::cache_mode;
use interface::spec::{Command, flag};
use interface::{CommandError, KEY_TOO_LONG, Verdict};
use protocol::{Arg, LARGE_BULK_MIN, Reply, Request, Spliced, Version};
use scripts::{Flag, Step};

use crate::acl::User;
use crate::dispatch::admission::Denial;
use crate::dispatch::fetch::Fetch;
use crate::dispatch::script::slow::{self, Stop, YieldPolicy};
use crate::dispatch::{
    Cache, Context, Job, Lookup, LookupError, Outcome, Prepared, access, admission, execute, fetch, full_accounts,
    monitor, notifications, owners, room, tracking,
};
use crate::scripting::Running;
use crate::session::ClientIndex;
use crate::stats::Incident;

/// A `redis.call` with at most this many arguments keeps them in an array on the stack.
const FEW_ARGS: usize = 8;

/// Runs a script until it ends or `policy` makes it yield.
pub(crate) fn advance(cache: &mut Cache, running: &mut Running, policy: YieldPolicy) -> Stop {
    loop {
        let step = std::mem::replace(&mut running.step, Step::Ready);
        if let Some(stop) = must_stop(cache, running, &step, policy) {
            running.step = step;
            return stop;
        }
        running.step = match step {
            Step::Call(_) if running.is_killed && cache.suspension.script_job.is_none() => running.vm.go_on(),
            Step::Call(version) => {
                let stop = match cache.suspension.script_job.take() {
                    Some(job) => continue_call(cache, running, version, job),
                    None => fetch_and_run_call(cache, running, version),
                };
                if let Some(stop) = stop {
                    running.step = step;
                    return stop;
                }
                running.vm.go_on()
            }
            Step::Check => {
                running.vm.answer(|words, answer| {
                    let args: Vec<Arg<'_>> = words.iter().map(Arg::new).collect();
                    let args = cache.settings.rename_command.restored(&args);
                    answer.extend_from_slice(check_permission(
                        cache,
                        running.user.as_deref(),
                        running.database,
                        Request::new(&args),
                    ));
                });
                running.vm.go_on()
            }
            Step::Log(_, text) => {
                cache.effects.incidents.note(Incident::ScriptLog, || text);
                running.vm.go_on()
            }
            Step::Pause => running.vm.go_on(),
            Step::Done(_) | Step::Ready | Step::Loaded(_) | Step::Compiled(_) => {
                unreachable!("a finished script is not resumed")
            }
        };
    }
}

/// The answer to `redis.acl_check_cmd`: 1, 0, or an error for an unknown command.
fn check_permission(cache: &Cache, user: Option<&User>, database: usize, request: Request<'_>) -> &'static [u8] {
    let is_allowed = match cache.prepare(ClientIndex::PROXY, request).lookup {
        Lookup::Command(command) => user.is_none_or(|user| user.check(command, request.args(), database).is_ok()),
        Lookup::Invalid(LookupError::Arity(_) | LookupError::KeyTooLong(_)) => user.is_none(),
        Lookup::Invalid(LookupError::UnknownCommand | LookupError::UnknownSubcommand) | Lookup::Memcache(_) => {
            return b"-\r\n";
        }
    };
    if is_allowed { b":1\r\n" } else { b":0\r\n" }
}

/// The reason why a script cannot take its next step now, if any.
fn must_stop(cache: &Cache, running: &Running, step: &Step, policy: YieldPolicy) -> Option<Stop> {
    match (step, policy) {
        (Step::Done(_), _) => Some(Stop::Finished),
        (Step::Call(_), YieldPolicy::At { has_data: false, .. }) => Some(Stop::NeedsShards),
        (Step::Pause, YieldPolicy::WhenSlow) => slow::is_past_threshold(cache, running.began_ns).then_some(Stop::Yield),
        (Step::Pause, YieldPolicy::At { until_ns, .. }) => (cache.timing.read() >= until_ns).then_some(Stop::Yield),
        _ => None,
    }
}

/// Like `run_call`, once the command's keys are in memory.
fn fetch_and_run_call(cache: &mut Cache, running: &mut Running, version: Version) -> Option<Stop> {
    if !cache.fetches.is_on || running.is_non_blocking {
        return run_call(cache, running, version);
    }
    let Running { vm, database, has_written, is_queued, fetching_since_us, .. } = running;
    let fetch = {
        let words = vm.words();
        let args: Vec<Arg<'_>> = words.iter().map(Arg::new).collect();
        let args = cache.settings.rename_command.restored(&args);
        fetch::poll_nested(cache, *database, Request::new(&args), *has_written || *is_queued, fetching_since_us)
    };
    match fetch {
        Fetch::Ready => run_call(cache, running, version),
        Fetch::Pending => Some(Stop::Disk),
        Fetch::TimedOut => {
            room::note_limit(cache, fetch::TIMED_OUT.as_str());
            vm.answer(|_, answer| {
                cache.reply_error(&fetch::TIMED_OUT, &mut Reply::new(answer, &mut Vec::new(), version));
            });
            None
        }
    }
}

/// Runs the command that a script calls, and writes the reply for it. Returns why the script must stop, if so.
fn run_call(cache: &mut Cache, running: &mut Running, version: Version) -> Option<Stop> {
    cache.shards.refresh_compression();
    let mut splices = std::mem::take(&mut cache.scripts.splices);
    let Running {
        vm,
        is_read_only,
        is_short_of_memory,
        has_written,
        database,
        client_id,
        user,
        tracks_reads,
        program,
        is_non_blocking,
        ..
    } = running;
    let mut state = CallState {
        is_non_blocking: *is_non_blocking,
        is_read_only: *is_read_only,
        is_short_of_memory: *is_short_of_memory && !program.has(Flag::AllowOom),
        has_written: *has_written,
        database: *database,
        client_id: *client_id,
        user: user.as_deref(),
        tracks_reads: *tracks_reads,
        version,
        room_bytes: vm.room_bytes(),
    };
    let stop = vm.answer(|words, answer| {
        let mut few = [Arg::new(b""); FEW_ARGS];
        let count = words.len();
        let has_large = words.iter().any(|word| word.len() >= LARGE_BULK_MIN);
        if count <= FEW_ARGS && !has_large {
            few.iter_mut().zip(words.iter()).for_each(|(arg, word)| *arg = Arg::new(word));
            return run_command(cache, &mut state, Request::new(&few[..count]), answer, &mut splices);
        }
        let large: Vec<Option<Bytes>> =
            words.iter().map(|word| (word.len() >= LARGE_BULK_MIN).then(|| Bytes::copy_from_slice(word))).collect();
        let args = words.iter().zip(&large).map(|(word, large)| large.as_ref().map_or(Arg::new(word), Arg::large));
        let args: Vec<Arg<'_>> = args.collect();
        run_command(cache, &mut state, Request::new(&args), answer, &mut splices)
    });
    if state.has_written {
        vm.grant_reserve();
    }
    (running.has_written, running.database) = (state.has_written, state.database);
    cache.scripts.splices = splices;
    if stop != Some(Stop::NeedsAllCores) {
        running.time.get_or_insert(cache.now);
    }
    stop
}

/// Continues a command once the other cores have answered. Returns `Stop::QueriesCores` if it waits for them again.
#[cold]
fn continue_call(cache: &mut Cache, running: &mut Running, version: Version, job: Box<Job>) -> Option<Stop> {
    let room_bytes = running.vm.room_bytes();
    running.vm.answer(|_, answer| {
        let mut splices = Vec::new();
        let mut reply = Reply::new(answer, &mut splices, version).with_limit(room_bytes);
        let outcome = execute::finish_now(cache, ClientIndex::PROXY, Outcome::Job(job), &mut reply);
        finish_answer(answer, &mut splices, room_bytes);
        let Outcome::Job(job) = outcome else { return None };
        cache.suspension.script_job = Some(job);
        Some(Stop::QueriesCores)
    })
}

fn run_command(
    cache: &mut Cache,
    state: &mut CallState<'_>,
    request: Request<'_>,
    answer: &mut Vec<u8>,
    splices: &mut Vec<Spliced>,
) -> Option<Stop> {
    let args = cache.settings.rename_command.restored(request.args());
    let request = Request::new(&args);
    cache.clients.act_for(state.client_id, state.database, state.version);
    let prepared = cache.prepare(ClientIndex::PROXY, request);
    let is_held = owners::holds_keys(cache, &prepared, request);
    if !is_held && cache.scripts.holds_lock {
        return Some(Stop::NeedsAllCores);
    }
    let had_written = state.has_written;
    let checked = check_call(cache, state, (&prepared, is_held), request);
    if state.has_written && !had_written {
        // The reserve already applies to the reply of the first write, such as a pop.
        state.room_bytes = state.room_bytes.saturating_add(cache.script_limit_bytes());
    }
    let mut reply = Reply::new(answer, splices, state.version).with_limit(state.room_bytes);
    match checked {
        Ok(command) => {
            if cache.modes.any(cache_mode::MONITORED) {
                monitor::show(cache, ClientIndex::PROXY, command, request);
            }
            if cache.fetches.is_on && state.is_non_blocking {
                fetch::discard_unfetched(cache, ClientIndex::PROXY, request);
            }
            if state.tracks_reads {
                tracking::record_reads(cache, state.client_id, ClientIndex::PROXY, command, request);
            }
            let start = reply.mark();
            cache.scripts.is_calling = true;
            // A command that gets here is admitted, if it writes.
            let verdict = std::mem::replace(&mut cache.verdict, Verdict::Granted);
            let outcome = execute::run_here(cache, ClientIndex::PROXY, command, &prepared, request, &mut reply);
            cache.scripts.is_calling = false;
            cache.verdict = verdict;
            room::note_progress(cache, command);
            match execute::finish_now(cache, ClientIndex::PROXY, outcome, &mut reply) {
                Outcome::Job(_) if state.is_non_blocking => {
                    reply.rewind(start);
                    let text = "ERR This command is not allowed from scripts inside MULTI on a multi-core server";
                    cache.reply_error(&CommandError::text(text), &mut reply);
                }
                Outcome::Job(job) => cache.suspension.script_job = Some(job),
                _ => {}
            }
        }
        Err(error) => {
            if let Lookup::Command(command) = prepared.lookup {
                cache.statistics.rejected[command.index()] += 1;
            }
            cache.reply_error(&error, &mut reply);
        }
    }
    notifications::publish_if_many(cache);
    state.database = cache.clients.get(ClientIndex::PROXY).database();
    finish_answer(answer, splices, state.room_bytes);
    cache.suspension.script_job.is_some().then_some(Stop::QueriesCores)
}

/// Checks whether a script may run a command now. `is_held`: this core holds the shards of all its keys.
fn check_call(
    cache: &mut Cache,
    state: &mut CallState<'_>,
    (prepared, is_held): (&Prepared, bool),
    request: Request<'_>,
) -> Result<Command, CommandError> {
    let command = match prepared.lookup {
        Lookup::Command(command) => command,
        Lookup::Invalid(LookupError::KeyTooLong(_)) => return Err(KEY_TOO_LONG),
        Lookup::Invalid(LookupError::Arity(_)) => {
            return Err(CommandError::text("ERR Wrong number of args calling command from script"));
        }
        Lookup::Invalid(LookupError::UnknownCommand | LookupError::UnknownSubcommand) | Lookup::Memcache(_) => {
            return Err(CommandError::text("ERR Unknown command called from script"));
        }
    };
    let flags = command.spec().flags;
    if flags & flag::NOSCRIPT != 0 && !cache.scripts.may_run_all {
        return Err(CommandError::text("ERR This Redis command is not allowed from script"));
    }
    if let Some(user) = state.user
        && let Err(violation) = user.check(command, request.args(), state.database)
    {
        return Err(access::deny_in_script(cache, (user, state.client_id), violation, request));
    }
    if flags & flag::BORROWS_ALL != 0 {
        cache.scripts.calling_user = state.user.map(|user| (std::sync::Arc::new(user.clone()), state.client_id));
    }
    if state.is_read_only && flags & (flag::WRITE | flag::MAY_REPLICATE) != 0 {
        return Err(CommandError::text("ERR Write commands are not allowed from read-only scripts."));
    }
    match admission::admit(cache, Context::new(ClientIndex::PROXY, prepared, request)) {
        // As in Redis, a lost replica or a failing disk does not stop a script that has begun to write.
        Err(Denial::WritesRefused(_)) if state.has_written => {}
        admitted => admitted.map_err(|denial| denial.into_script_error(cache, command))?,
    }
    if state.is_short_of_memory && !state.has_written && room::needs_memory(command) {
        room::note_refusal(cache);
        return Err(CommandError::NO_ROOM);
    }
    if !is_held {
        return Err(CommandError::text("ERR Script attempted to access a key that it has not declared"));
    }
    if cache.modes.any(cache_mode::HOLDS) {
        note_fed(cache, Context::new(ClientIndex::PROXY, prepared, request));
    }
    state.has_written |= flags & flag::WRITE != 0;
    Ok(command)
}

#[cold]
fn note_fed(cache: &mut Cache, cx: Context<'_>) {
    let mut fed = cache.scripts.fed;
    full_accounts::fed_by(cache, cx).for_each(|reason| _ = fed.set(reason, true));
    cache.scripts.fed = fed;
}

/// The part of a script's state that its commands read and update.
struct CallState<'u> {
    /// The script cannot wait for the SSD.
    is_non_blocking: bool,
    is_read_only: bool,
    is_short_of_memory: bool,
    has_written: bool,
    database: usize,
    client_id: u64,
    user: Option<&'u User>,
    tracks_reads: bool,
    version: Version,
    /// The memory that the script has left for the reply.
    room_bytes: usize,
}

/// Copies large values into the reply buffer, since Lua would copy them anyway. Empties a reply that has exceeded
/// `room_bytes`, which raises a memory error in the script.
fn finish_answer(answer: &mut Vec<u8>, splices: &mut Vec<Spliced>, room_bytes: usize) {
    let bytes = answer.len() + splices.iter().map(|splice| splice.value.len()).sum::<usize>();
    if bytes > room_bytes || answer.strip_prefix(b"-").is_some_and(|error| error.starts_with(REPLY_EXCEEDS.as_bytes()))
    {
        answer.clear();
        splices.clear();
    }
    if splices.is_empty() {
        return;
    }
    let mut whole = Vec::with_capacity(bytes);
    let mut from = 0;
    for splice in splices.drain(..) {
        whole.extend_from_slice(&answer[from..splice.at]);
        whole.extend_from_slice(&splice.value);
        from = splice.at;
    }
    whole.extend_from_slice(&answer[from..]);
    *answer = whole;
}
