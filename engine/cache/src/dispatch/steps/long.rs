//! A command between the runs of its handler, which `interface::steps` describes: its holds, lookups and steps.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Weak};

use interface::modes::read_mode;
use interface::spec::sort_pattern::SortPattern;
use interface::spec::{Command, flag, keys};
use interface::steps::{AT_ONCE_WORK_MAX, Attempt, Compute, Computed, LongWork, Reading, Repeatable, downcast};
use interface::{Call, CommandError};
use keyspace::{KeyLog, Source, Stepper};
use protocol::Request;

use super::holds::{self, HeldPattern, Hold, Holder, Holds};
use super::lookups::Lookups;
use crate::dispatch::{Cache, FILE_POLL_US, Gather, Job, Outcome};
use crate::session::{ClientIndex, OwnedRequest};
use crate::wait::{self, Wait, WaitReason};

const PENDING_POLL_US: u64 = 500;

/// A core's state for the commands that are jobs.
#[derive(Default)]
pub(in crate::dispatch) struct LongCommands {
    pub(super) holds: Holds,
    /// The command that is building a value. Others wait, so that a core has only one such value at a time.
    builder: Weak<Holder>,
    /// The time that the running command has spent in its earlier steps.
    pub earlier_ns: u64,
    /// The command whose handler is running again. Its `Attempt` is in the dataset meanwhile.
    current: RefCell<Option<Box<LongCommand>>>,
    /// The patterns of the keys that the first run of a handler is going to look up.
    patterns: Cell<Vec<HeldPattern>>,
}

impl Cache {
    /// Like `Steps::compute`, for a closure that also reads keys of these patterns. `None` if the handler has to do the
    /// work at once. The shards of all cores must be here.
    pub(crate) fn compute_with_lookups<'p, T: Computed>(
        &self,
        call: &Call<'_>,
        (source, patterns): (Source<'_>, impl Iterator<Item = SortPattern<'p>>),
        work: usize,
        compute: impl FnOnce(Request<'_>, Source<'_>, &Lookups, &Stepper<'_>) -> T + Repeatable,
    ) -> Result<Option<T>, CommandError> {
        if work <= AT_ONCE_WORK_MAX || self.is_trying_read || !self.steps(call).are_allowed() {
            return Ok(None);
        }
        let Some(long) = &mut *self.long_commands.current.borrow_mut() else {
            self.long_commands.patterns.set(patterns.map(|it| [it.before.into(), it.after.into()]).collect());
            return Err(CommandError::InSteps);
        };
        long.attempt = self.long.suspend().expect("the handler is running again");
        long.restart_if_stale(self.now.unix_ms);
        let result = long.attempt.take_result(&[source]);
        long.lookups = None;
        let is_done = result.is_some() || long.attempt.has_given_up();
        if !is_done {
            let (lookups, request) = (Rc::new(Lookups::new(call.keyspace)), OwnedRequest::new(call.request));
            long.lookups = Some(ActiveLookups(Rc::clone(&lookups), self.long.clone()));
            let compute: Box<Compute> = Box::new(move |sources, stepper| {
                Box::new(request.with(|request| compute(request, sources[0], &lookups, stepper)))
            });
            self.long.start(&mut long.attempt, &[source], compute);
        }
        self.long.resume(std::mem::take(&mut long.attempt));
        if is_done { Ok(result.map(downcast)) } else { Err(CommandError::InSteps) }
    }
}

/// The lookups of a command's current computation. Their index is freed in the background.
struct ActiveLookups(Rc<Lookups>, LongWork);

impl Drop for ActiveLookups {
    fn drop(&mut self) {
        let free = self.0.abandon();
        self.1.run_in_background(free);
    }
}

/// The state of a command between the runs of its handler.
pub(crate) struct LongCommand {
    token: Arc<Holder>,
    /// It builds a large value in memory.
    is_builder: bool,
    /// Adds its hold, or the log of its read, on every core.
    pub holding: Gather,
    attempt: Attempt,
    lookups: Option<ActiveLookups>,
    /// The keys that have changed, if it has lookups.
    log: Arc<KeyLog>,
    /// The time of its runs and steps so far.
    pub spent_ns: u64,
}

/// What a long command needs next.
pub(crate) enum LongState {
    /// The end of another command, or the replies of another server.
    Waits(Wait),
    /// The answers of the cores to `LongCommand::holding`.
    Holding,
    /// Another step.
    Computing,
    /// A loan of all shards, for `LongCommand::read_slice`.
    Reading,
    /// Another run of its handler.
    Ready,
}

impl std::fmt::Debug for LongCommand {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LongCommand").finish_non_exhaustive()
    }
}

impl LongCommand {
    /// Runs one step.
    pub fn advance(&mut self, cache: &mut Cache) -> LongState {
        let key_wait = Wait::new(WaitReason::Key).retry_at(cache.now.mono_us + FILE_POLL_US);
        if !self.holding.is_sent() && self.is_builder {
            if let Some(builder) =
                cache.long_commands.builder.upgrade().filter(|builder| !Arc::ptr_eq(builder, &self.token))
            {
                return LongState::Waits(key_wait.held_by(Some(wait::Holder::Client(builder.client_id))));
            }
            cache.long_commands.builder = Arc::downgrade(&self.token);
            // Abandoned computations keep their memory until they end, so they must not pile up.
            if cache.long.finish_abandoned() {
                return LongState::Computing;
            }
        }
        if !self.holding.is_complete() {
            return LongState::Holding;
        }
        if let Some(performed) = &self.attempt.performed {
            let wait = Wait::new(WaitReason::Node).retry_at(cache.now.mono_us + PENDING_POLL_US);
            return if performed.is_pending() { LongState::Waits(wait) } else { LongState::Ready };
        }
        if self.token.must_wait() {
            return LongState::Waits(key_wait);
        }
        self.restart_if_stale(cache.now.unix_ms);
        if self.attempt.reading.as_ref().is_some_and(|reading| !reading.has_ended()) || self.waits_for_lookups() {
            return LongState::Reading;
        }
        if self.attempt.step() {
            return LongState::Computing;
        }
        LongState::Ready
    }

    /// True if another server has seen it, so that it must not start over.
    pub fn has_effects(&self) -> bool {
        self.attempt.performed.is_some()
    }

    /// Reads more of the keys of `request`.
    pub fn read_slice(&mut self, cache: &mut Cache, client: ClientIndex, request: &OwnedRequest) {
        if self.lookups.take_if(|lookups| lookups.0.held_bytes() as u64 > cache.lookup_bytes_max()).is_some() {
            // At once, it copies no values.
            self.attempt.give_up();
        }
        self.lookups.iter().for_each(|lookups| lookups.0.read_slice(cache));
        cache.dataset.read_modes.set(read_mode::NO_TOUCH, cache.clients.get(client).is_no_touch());
        if let Some(reading) = &mut self.attempt.reading {
            reading.has_failed |= cache.has_busy_data() || cache.lacks_reply_memory;
            reading.read_slice(cache, |number| request.arg(1 + number));
        }
        cache.read_modes.set(read_mode::NO_TOUCH, false);
    }

    /// The memory of the values that it has read, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.attempt.reading.as_ref().map_or(0, Reading::held_bytes)
            + self.lookups.as_ref().map_or(0, |it| it.0.held_bytes())
    }

    /// True if its next step is one of its closure.
    pub fn is_computing(&self) -> bool {
        self.attempt.is_computing() && !self.waits_for_lookups()
    }

    fn waits_for_lookups(&self) -> bool {
        self.lookups.as_ref().is_some_and(|lookups| lookups.0.is_waiting())
    }

    /// Drops a computation if a key that it has looked up has changed.
    fn restart_if_stale(&mut self, now_ms: u64) {
        if self.lookups.take_if(|lookups| !lookups.0.is_current(&self.log, now_ms)).is_some() {
            self.attempt.restart();
        }
    }
}

/// Makes a job of a command whose handler has failed with `CommandError::InSteps`.
#[cold]
pub(in crate::dispatch) fn start_job(cache: &mut Cache, call: &Call<'_>) -> Outcome {
    let resumed = cache.long_commands.current.take().zip(cache.long.suspend()).map(|(mut long, attempt)| {
        long.attempt = attempt;
        long
    });
    let long = resumed.unwrap_or_else(|| {
        let token = Arc::new(Holder::new(cache.clients.get(call.client).id()));
        let (reading, cores) = (cache.long.take_wanted(), cache.shards.all_cores());
        let patterns = cache.long_commands.patterns.take();
        let is_builder =
            call.command.spec().flags & flag::WRITE != 0 && call.command != Command::MIGRATE || !patterns.is_empty();
        let log = reading.as_ref().map_or_else(Arc::default, |reading| Arc::clone(&reading.log));
        let added_log = (reading.is_some() || !patterns.is_empty()).then(|| Arc::clone(&log));
        let hold = reading
            .is_none()
            .then(|| Hold::new(&token, cache.now.mono_us, keys_of(call.command, call.request), patterns));
        let holding = Gather::new(None, cores, move |cache| {
            added_log.iter().for_each(|log| cache.shards.observers.add_key_log(log));
            hold.iter().for_each(|hold| hold.add_to(cache));
        });
        let mut attempt = Attempt::default();
        attempt.reading = reading;
        Box::new(LongCommand { token, is_builder, holding, attempt, lookups: None, log, spent_ns: 0 })
    });
    let mut prepared = cache.prepare(call.client, call.request);
    if !std::mem::replace(&mut prepared.is_timed, true) && !long.holding.is_sent() {
        cache.timing.undo_note(call.command);
    }
    Outcome::Job(Box::new(Job::long(prepared, call.request, long)))
}

/// Lets `run` run the handler of a long command again. The statistics count it once, with the time of all its steps.
pub(in crate::dispatch) fn run_again(
    cache: &mut Cache,
    client: ClientIndex,
    mut long: Box<LongCommand>,
    run: impl FnOnce(&mut Cache) -> Outcome,
) -> Outcome {
    let reads = cache.reads;
    cache.clients.get_mut(client).undo_begin();
    cache.long_commands.earlier_ns = long.spent_ns;
    cache.long.resume(std::mem::take(&mut long.attempt));
    cache.long_commands.current.replace(Some(long));
    let (notifies_misses, changes) = (cache.read_modes.any(read_mode::NOTIFY_MISSES), cache.shards.changes());
    cache.read_modes.set(read_mode::NOTIFY_MISSES, false);
    let outcome = run(cache);
    cache.read_modes.set(read_mode::NOTIFY_MISSES, notifies_misses);
    let is_repeated = matches!(&outcome, Outcome::Job(job) if job.is_long());
    debug_assert!(!is_repeated || cache.shards.changes() == changes, "a run that is repeated changes nothing");
    cache.long_commands.earlier_ns = 0;
    cache.reads = reads;
    if cache.long_commands.current.take().zip(cache.long.suspend()).is_some() {
        cache.run_on_all_cores(holds::release_ended);
    }
    outcome
}

/// True if a request may need steps. It cannot take them on another core, where later requests would overtake it.
#[inline(never)]
pub(in crate::dispatch) fn may_be_long(cache: &Cache, command: Command, request: Request<'_>) -> bool {
    let bytes_of = |key| cache.shards.memory().large_values.bytes_of(cache.shards.place(key));
    let is_long =
        |is_long: fn(Request<'_>, usize) -> bool| is_long(request, keys_of(command, request).map(bytes_of).sum());
    command.spec().may_be_long.is_some_and(is_long)
}

/// Corrects the sizes by which `may_be_long` has judged a request. Its shards must be here.
pub(in crate::dispatch) fn note_sizes(cache: &Cache, client: ClientIndex, command: Command, request: Request<'_>) {
    let keyspace = cache.shards.keyspace(cache.clients.get(client).database());
    for key in keys_of(command, request).map(|name| cache.shards.key_of(keyspace, name)) {
        if cache.shards.holds_slot(key.place.slot) {
            let bytes = cache.shards.footprint(&key).map_or(0, |footprint| footprint.heap_bytes);
            cache.shards.memory().large_values.set(key.place, bytes as usize);
        }
    }
}

pub(in crate::dispatch) fn keys_of<'a>(command: Command, request: Request<'a>) -> impl Iterator<Item = &'a [u8]> {
    let positions = keys::indexes(command.spec().keys, request.args()).into_iter().flatten();
    positions.map(move |at| request.arg(at)).filter(|name| name.len() <= item::KEY_BYTES_MAX)
}
