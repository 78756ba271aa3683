//! Long computations: those of writes, and reads of strings, which a write would have to copy if they were shared.
//!
//! ```text
//! 1st run of the handler   finds the work long, and returns InSteps; the command becomes a job
//! the job                  has every core hold back the writes to its keys
//! 2nd run                  shares the sources and starts the closure; the job runs its steps
//! 3rd run                  gets the result if the sources are the same, and finishes at once; or else starts again
//! ```
//!
//! Invariants
//! - The command takes effect in its last run alone, so a handler changes nothing before it calls `compute`.
//! - Only the first run reports missing keys. An effect outside the server is started by `Steps::perform_once`.
//! - After `RESTARTS_MAX` changes of its sources, the command runs at once.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use keyspace::{Built, KeyLog, Shared, Source, Stepper};
use l1::Object;
use protocol::{Reply, Request};

use super::Garbage;
use super::holds::{self, HeldPattern, Hold, Holder};
use super::lookups::Lookups;
use super::routine::{Routine, Routines};
use super::strings::{AT_ONCE_KEYS_MAX, Reading, Strings};
use crate::dispatch::{Cache, Call, Dataset, FILE_POLL_US, Gather, Job, Outcome};
use crate::error::CommandError;
use crate::modes::read_mode;
use crate::session::{ClientIndex, OwnedRequest};
use crate::spec::sort_pattern::SortPattern;
use crate::spec::{Command, flag, keys};
use crate::wait::{self, Wait, WaitReason};

/// A computation with up to this much work runs at once. It takes about as long as the job would add.
pub(crate) const AT_ONCE_WORK_MAX: usize = 6144;
const RESTARTS_MAX: u32 = 3;
const PENDING_POLL_US: u64 = 500;

/// A computation that may run several times. It can reach nothing of its core, since it borrows nothing and has only
/// what could be sent to another thread. So it cannot change a key, notify a client or contact another server.
pub(crate) trait Repeatable: Send + Sync + 'static {}

impl<T: Send + Sync + 'static> Repeatable for T {}
/// The result of a computation.
pub(crate) trait Computed: Any {
    /// True while another thread has yet to complete it.
    fn is_pending(&self) -> bool {
        false
    }

    /// The part that takes long to free.
    fn take_object(&mut self) -> Option<Box<dyn Object>> {
        None
    }
}

impl Computed for Strings {}
impl Computed for u64 {}
impl Computed for Option<u64> {}
impl<T: Any> Computed for Vec<T> {}

impl Computed for Built {
    fn take_object(&mut self) -> Option<Box<dyn Object>> {
        let Built::Object(object) = std::mem::replace(self, Built::Empty) else { return None };
        Some(object)
    }
}

impl<T: Any> Computed for (T, Built) {
    fn take_object(&mut self) -> Option<Box<dyn Object>> {
        self.1.take_object()
    }
}

impl<T: Computed> Computed for Result<T, CommandError> {
    fn take_object(&mut self) -> Option<Box<dyn Object>> {
        self.as_mut().ok()?.take_object()
    }
}

/// What handlers share with their core, since they cannot reach the cache while they borrow its values.
#[derive(Default)]
pub(super) struct Attempts {
    pub routines: Rc<Routines>,
    pub garbage: Arc<Garbage>,
    /// The command whose handler is running again.
    current: RefCell<Option<Box<LongCommand>>>,
    /// The read that the first run of a handler has asked for.
    wanted: Cell<Option<Reading>>,
    /// The patterns of the keys that it is going to look up.
    patterns: Cell<Vec<HeldPattern>>,
}

/// A handler's permission to compute in steps, if it has any.
pub(crate) struct Steps(Option<Rc<Attempts>>);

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
        let Some(attempts) = self.steps(call).0.filter(|_| work > AT_ONCE_WORK_MAX && !self.is_trying_read) else {
            return Ok(None);
        };
        let Some(long) = &mut *attempts.current.borrow_mut() else {
            attempts.patterns.set(patterns.map(|it| [it.before.into(), it.after.into()]).collect());
            return Err(CommandError::InSteps);
        };
        long.restart_if_stale(self.now.unix_ms);
        let result = long.take_result(&[source]);
        long.lookups = None;
        if result.is_some() || long.restarts >= RESTARTS_MAX {
            return Ok(result.map(downcast));
        }
        let (lookups, request) = (Rc::new(Lookups::new(call.keyspace)), OwnedRequest::new(call.request));
        long.lookups = Some(ActiveLookups(Rc::clone(&lookups), Rc::clone(&attempts.routines)));
        let compute: Box<Compute> = Box::new(move |sources, stepper| {
            Box::new(request.with(|request| compute(request, sources[0], &lookups, stepper)))
        });
        attempts.start(long, &[source], compute);
        Err(CommandError::InSteps)
    }
}

impl Steps {
    /// For a handler that has already changed something.
    pub const NONE: Steps = Steps(None);

    /// True if `compute` would run this much work at once.
    #[inline]
    pub fn is_at_once(&self, work: usize) -> bool {
        work <= AT_ONCE_WORK_MAX || self.0.is_none()
    }

    /// The result of `compute`, which may depend only on `sources` and on the request.
    ///
    /// # Errors
    /// `CommandError::InSteps`, which the handler must return.
    #[inline]
    pub fn compute<T: Computed>(
        &self,
        sources: &[Source<'_>],
        work: usize,
        compute: impl FnOnce(&[Source<'_>], &Stepper<'_>) -> T + Repeatable,
    ) -> Result<T, CommandError> {
        let Some(attempts) = self.0.as_ref().filter(|_| work > AT_ONCE_WORK_MAX) else {
            return Ok(compute(sources, &Stepper::at_once()));
        };
        attempts.compute(sources, Box::new(|sources, stepper| Box::new(compute(sources, stepper)))).map(downcast)
    }

    /// Keeps the state of an effect that the handler has just started, after `compute` has returned. The handler must
    /// return this error. It runs one last time when the state is no longer pending, and then gets it from
    /// `take_performed`.
    pub fn perform_once(&self, state: impl Computed) -> CommandError {
        let mut current = self.0.as_ref().expect("the handler may run again").current.borrow_mut();
        current.as_mut().expect("the command is a job").performed = Some(Box::new(state));
        CommandError::InSteps
    }

    /// What an earlier run of the handler has passed to `perform_once`.
    pub fn take_performed<T: Computed>(&self) -> Option<T> {
        self.0.as_ref()?.current.borrow_mut().as_mut()?.performed.take().map(downcast)
    }
}

impl Dataset {
    /// Lets the handler of `call` compute in steps, if it can run again later.
    #[inline]
    pub(crate) fn steps(&self, call: &Call<'_>) -> Steps {
        let may_wait = call.client != ClientIndex::PROXY && !self.shards.is_group_held() && !self.is_replaying();
        Steps(may_wait.then(|| Rc::clone(&self.long.attempts)))
    }

    /// The strings at the keys that are the arguments of `call`, or `None` if the handler has to read them at once.
    ///
    /// # Errors
    /// `CommandError::InSteps`, which the handler must return.
    #[inline]
    pub(crate) fn read_strings(&self, call: &Call<'_>, reply: &Reply<'_>) -> Result<Option<Strings>, CommandError> {
        if call.len() <= 1 + AT_ONCE_KEYS_MAX {
            return Ok(None);
        }
        // A key from the SSD or an origin is in memory only for the moment.
        let attempts = self.steps(call).0.filter(|_| self.fetches.sources == 0 && !self.is_trying_read);
        let Some(attempts) = attempts else { return Ok(None) };
        let Some(long) = &mut *attempts.current.borrow_mut() else {
            attempts.wanted.set(Some(Reading::new(call.keyspace, call.len() - 1, reply.room_bytes())));
            return Err(CommandError::InSteps);
        };
        Ok(long.reading.take().and_then(|reading| reading.finish(self, |number| call.arg(1 + number))))
    }
}

fn downcast<T: Computed>(result: Box<dyn Computed>) -> T {
    *(result as Box<dyn Any>).downcast().expect("a request computes the same type in each run")
}

type Compute = dyn FnOnce(&[Source<'_>], &Stepper<'_>) -> Box<dyn Computed>;

impl Attempts {
    #[cold]
    fn compute(&self, sources: &[Source<'_>], compute: Box<Compute>) -> Result<Box<dyn Computed>, CommandError> {
        let mut current = self.current.borrow_mut();
        let command = current.as_mut().ok_or(CommandError::InSteps)?;
        if let Some(result) = command.take_result(sources) {
            return Ok(result);
        }
        if command.restarts >= RESTARTS_MAX {
            return Ok(compute(sources, &Stepper::at_once()));
        }
        self.start(command, sources, compute);
        Err(CommandError::InSteps)
    }

    fn start(&self, command: &mut LongCommand, sources: &[Source<'_>], compute: Box<Compute>) {
        let sources = sources.iter().map(|source| source.share()).collect();
        let state = Rc::new(Computation { sources, result: RefCell::new(None), garbage: Arc::clone(&self.garbage) });
        let own = Rc::clone(&state);
        let routine = Routine::new(&self.routines, move |stepper, _| {
            let sources: Vec<Source<'_>> = own.sources.iter().map(Shared::source).collect();
            own.result.replace(Some(compute(&sources, stepper)));
        });
        command.computation = Some((routine, state));
    }
}

/// The lookups of a command's current computation. Their index is freed in the background.
struct ActiveLookups(Rc<Lookups>, Rc<Routines>);

impl Drop for ActiveLookups {
    fn drop(&mut self) {
        let free = self.0.abandon();
        Routine::new(&self.1, |stepper, _| free(stepper)).step();
    }
}

struct Computation {
    sources: Vec<Shared>,
    result: RefCell<Option<Box<dyn Computed>>>,
    garbage: Arc<Garbage>,
}

impl Drop for Computation {
    fn drop(&mut self) {
        let unused = self.result.take().and_then(|mut result| result.take_object());
        self.garbage.add(self.sources.drain(..).filter_map(Shared::release).chain(unused));
    }
}

/// The state of a command between the runs of its handler.
pub(crate) struct LongCommand {
    token: Arc<Holder>,
    /// It builds a large value in memory.
    is_builder: bool,
    /// Adds its hold, or the log of its read, on every core.
    pub holding: Gather,
    computation: Option<(Routine, Rc<Computation>)>,
    /// The state of its effect on another server.
    performed: Option<Box<dyn Computed>>,
    reading: Option<Reading>,
    lookups: Option<ActiveLookups>,
    /// The keys that have changed, if it has lookups.
    log: Arc<KeyLog>,
    restarts: u32,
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
        f.debug_struct("LongCommand").field("restarts", &self.restarts).finish_non_exhaustive()
    }
}

impl LongCommand {
    /// Runs one step.
    pub fn advance(&mut self, cache: &mut Cache) -> LongState {
        let key_wait = Wait::new(WaitReason::Key).retry_at(cache.now.mono_us + FILE_POLL_US);
        if !self.holding.is_sent() && self.is_builder {
            if let Some(builder) = cache.long.builder.upgrade().filter(|builder| !Arc::ptr_eq(builder, &self.token)) {
                return LongState::Waits(key_wait.held_by(Some(wait::Holder::Client(builder.client_id))));
            }
            cache.long.builder = Arc::downgrade(&self.token);
            // Abandoned computations keep their memory until they end, so they must not pile up.
            if cache.long.attempts.routines.finish_some() {
                return LongState::Computing;
            }
        }
        if !self.holding.is_complete() {
            return LongState::Holding;
        }
        if let Some(performed) = &self.performed {
            let wait = Wait::new(WaitReason::Node).retry_at(cache.now.mono_us + PENDING_POLL_US);
            return if performed.is_pending() { LongState::Waits(wait) } else { LongState::Ready };
        }
        if self.token.must_wait() {
            return LongState::Waits(key_wait);
        }
        self.restart_if_stale(cache.now.unix_ms);
        if self.reading.as_ref().is_some_and(|reading| !reading.has_ended()) || self.waits_for_lookups() {
            return LongState::Reading;
        }
        if !self.has_result() && self.computation.as_mut().is_some_and(|(routine, _)| !routine.step()) {
            return LongState::Computing;
        }
        LongState::Ready
    }

    fn has_result(&self) -> bool {
        self.computation.as_ref().is_some_and(|(_, state)| state.result.borrow().is_some())
    }

    /// True if another server has seen it, so that it must not start over.
    pub fn has_effects(&self) -> bool {
        self.performed.is_some()
    }

    /// Reads more of the keys of `request`.
    pub fn read_slice(&mut self, cache: &mut Cache, client: ClientIndex, request: &OwnedRequest) {
        if self.lookups.take_if(|lookups| lookups.0.held_bytes() as u64 > cache.lookup_bytes_max()).is_some() {
            // At once, it copies no values.
            (self.computation, self.restarts) = (None, RESTARTS_MAX);
        }
        self.lookups.iter().for_each(|lookups| lookups.0.read_slice(cache));
        cache.dataset.read_modes.set(read_mode::NO_TOUCH, cache.clients.get(client).is_no_touch());
        self.reading.iter_mut().for_each(|reading| reading.read_slice(cache, |number| request.arg(1 + number)));
        cache.read_modes.set(read_mode::NO_TOUCH, false);
    }

    /// The memory of the values that it has read, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.reading.as_ref().map_or(0, Reading::held_bytes) + self.lookups.as_ref().map_or(0, |it| it.0.held_bytes())
    }

    /// True if its next step is one of its closure.
    pub fn is_computing(&self) -> bool {
        self.computation.is_some() && !self.has_result() && !self.waits_for_lookups()
    }

    fn waits_for_lookups(&self) -> bool {
        self.lookups.as_ref().is_some_and(|lookups| lookups.0.is_waiting())
    }

    /// Drops a computation if a key that it has looked up has changed.
    fn restart_if_stale(&mut self, now_ms: u64) {
        if self.lookups.take_if(|lookups| !lookups.0.is_current(&self.log, now_ms)).is_some() {
            (self.computation, self.restarts) = (None, self.restarts + 1);
        }
    }

    /// Ends the computation. Returns its result if that was made from these sources.
    fn take_result(&mut self, sources: &[Source<'_>]) -> Option<Box<dyn Computed>> {
        let (_, earlier) = self.computation.take()?;
        let is_same = |(shared, source): (&Shared, &Source<'_>)| shared.is_same(*source);
        let is_valid = earlier.sources.len() == sources.len() && earlier.sources.iter().zip(sources).all(is_same);
        let result = is_valid.then(|| earlier.result.take()).flatten();
        self.restarts += u32::from(result.is_none());
        result
    }
}

/// Makes a job of a command whose handler has failed with `CommandError::InSteps`.
#[cold]
pub(in crate::dispatch) fn start_job(cache: &mut Cache, call: &Call<'_>) -> Outcome {
    let long = cache.long.attempts.current.take().unwrap_or_else(|| {
        let token = Arc::new(Holder::new(cache.clients.get(call.client).id()));
        let (reading, cores) = (cache.long.attempts.wanted.take(), cache.shards.all_cores());
        let patterns = cache.long.attempts.patterns.take();
        let is_builder =
            call.command.spec().flags & flag::WRITE != 0 && call.command != Command::Migrate || !patterns.is_empty();
        let log = reading.as_ref().map_or_else(Arc::default, |reading| Arc::clone(&reading.log));
        let added_log = (reading.is_some() || !patterns.is_empty()).then(|| Arc::clone(&log));
        let hold = reading
            .is_none()
            .then(|| Hold::new(&token, cache.now.mono_us, keys_of(call.command, call.request), patterns));
        let holding = Gather::new(None, cores, move |cache| {
            added_log.iter().for_each(|log| cache.shards.observers.add_key_log(log));
            hold.iter().for_each(|hold| hold.add_to(cache));
        });
        let (computation, lookups) = (None, None);
        Box::new(LongCommand {
            token,
            is_builder,
            holding,
            computation,
            performed: None,
            reading,
            lookups,
            log,
            restarts: 0,
            spent_ns: 0,
        })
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
    long: Box<LongCommand>,
    run: impl FnOnce(&mut Cache) -> Outcome,
) -> Outcome {
    let counters = &cache.statistics.counters;
    let reads = (counters.keyspace_hits, counters.keyspace_misses);
    cache.clients.get_mut(client).undo_begin();
    cache.long.earlier_ns = long.spent_ns;
    cache.long.attempts.current.replace(Some(long));
    let (notifies_misses, changes) = (cache.read_modes.any(read_mode::NOTIFY_MISSES), cache.shards.changes());
    cache.read_modes.set(read_mode::NOTIFY_MISSES, false);
    let outcome = run(cache);
    cache.read_modes.set(read_mode::NOTIFY_MISSES, notifies_misses);
    let is_repeated = matches!(&outcome, Outcome::Job(job) if job.is_long());
    debug_assert!(!is_repeated || cache.shards.changes() == changes, "a run that is repeated changes nothing");
    cache.long.earlier_ns = 0;
    (cache.statistics.counters.keyspace_hits, cache.statistics.counters.keyspace_misses) = reads;
    if cache.long.attempts.current.take().is_some() {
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
