//! Long computations: those of writes, and reads of strings, which a write would have to copy if they were shared.
//!
//! ```text
//! 1st run of the handler   finds the work long, and fails with IN_STEPS; the command becomes a job
//! the job                  has every core hold back the writes to its keys
//! 2nd run                  shares the sources and starts the closure; the job runs its steps
//! 3rd run                  gets the result if the sources are the same, and finishes at once; or else starts again
//! ```
//!
//! Invariants
//! - The command takes effect in its last run alone, so a handler changes nothing before it calls `compute`.
//! - After `RESTARTS_MAX` changes of its sources, the command runs at once.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use keyspace::{Built, Shared, Source, Stepper};
use l1::Object;
use protocol::{Reply, Request};

use super::Garbage;
use super::holds::{self, Hold};
use super::routine::{Routine, Routines};
use super::strings::{AT_ONCE_KEYS_MAX, Reading, Strings};
use crate::dispatch::{Cache, Call, FILE_POLL_US, Gather, Job, Outcome};
use crate::error::CommandError;
use crate::modes::read_mode;
use crate::session::{ClientIndex, OwnedRequest};
use crate::spec::{Command, flag, keys};

/// A computation with up to this much work runs at once. It takes about as long as the job would add.
pub(crate) const AT_ONCE_WORK_MAX: usize = 6144;
const RESTARTS_MAX: u32 = 3;

/// Ends a run of a handler whose result is not ready. No client sees it.
pub(crate) const IN_STEPS: CommandError = CommandError::text("STEPS");

/// The result of a computation.
pub(crate) trait Computed: Any {
    /// The part that takes long to free.
    fn take_object(&mut self) -> Option<Box<dyn Object>> {
        None
    }
}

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
}

/// A handler's permission to compute in steps, if it has any.
pub(crate) struct Steps(Option<Rc<Attempts>>);

impl Cache {
    /// Lets the handler of `call` compute in steps, if it can run again later.
    #[inline]
    pub(crate) fn steps(&self, call: &Call<'_>) -> Steps {
        let may_wait = call.client != ClientIndex::PROXY
            && !self.shards.is_group_held()
            && !self.replication.is_primary(call.client)
            && !self.blocked.is_serving;
        Steps(may_wait.then(|| Rc::clone(&self.long.attempts)))
    }

    /// The strings at the keys that are the arguments of `call`, or `None` if the handler has to read them at once.
    ///
    /// # Errors
    /// `IN_STEPS`, which the handler must return.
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
            return Err(IN_STEPS);
        };
        Ok(long.reading.take().and_then(|reading| reading.finish(self, |number| call.arg(1 + number))))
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
    /// `IN_STEPS`, which the handler must return.
    #[inline]
    pub fn compute<T: Computed>(
        &self,
        sources: &[Source<'_>],
        work: usize,
        compute: impl FnOnce(&[Source<'_>], &Stepper<'_>) -> T + 'static,
    ) -> Result<T, CommandError> {
        let Some(attempts) = self.0.as_ref().filter(|_| work > AT_ONCE_WORK_MAX) else {
            return Ok(compute(sources, &Stepper::at_once()));
        };
        let result = attempts.compute(sources, Box::new(|sources, stepper| Box::new(compute(sources, stepper))))?;
        Ok(*(result as Box<dyn Any>).downcast().expect("a request computes the same type in each run"))
    }
}

type Compute = dyn FnOnce(&[Source<'_>], &Stepper<'_>) -> Box<dyn Computed>;

impl Attempts {
    #[cold]
    fn compute(&self, sources: &[Source<'_>], compute: Box<Compute>) -> Result<Box<dyn Computed>, CommandError> {
        let mut current = self.current.borrow_mut();
        let command = current.as_mut().ok_or(IN_STEPS)?;
        if let Some((_, earlier)) = command.computation.take() {
            let is_same = |(shared, source): (&Shared, &Source<'_>)| shared.is_same(*source);
            if earlier.sources.len() == sources.len()
                && earlier.sources.iter().zip(sources).all(is_same)
                && let Some(result) = earlier.result.take()
            {
                return Ok(result);
            }
            command.restarts += 1;
        }
        if command.restarts >= RESTARTS_MAX {
            return Ok(compute(sources, &Stepper::at_once()));
        }
        let sources = sources.iter().map(|source| source.share()).collect();
        let state = Rc::new(Computation { sources, result: Cell::new(None), garbage: Arc::clone(&self.garbage) });
        let own = Rc::clone(&state);
        let routine = Routine::new(&self.routines, move |stepper, _| {
            let sources: Vec<Source<'_>> = own.sources.iter().map(Shared::source).collect();
            own.result.set(Some(compute(&sources, stepper)));
        });
        command.computation = Some((routine, state));
        Err(IN_STEPS)
    }
}

struct Computation {
    sources: Vec<Shared>,
    result: Cell<Option<Box<dyn Computed>>>,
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
    /// Its holds last as long as this.
    token: Arc<()>,
    is_write: bool,
    /// Adds its hold, or the log of its read, on every core.
    pub holding: Gather,
    computation: Option<(Routine, Rc<Computation>)>,
    reading: Option<Reading>,
    restarts: u32,
    /// The time of its runs and steps so far.
    pub spent_ns: u64,
}

/// What a long command needs next.
pub(crate) enum LongState {
    /// Another command's end.
    Waiting,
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
        if !self.holding.is_sent() && self.is_write {
            if cache.long.builder.upgrade().is_some_and(|builder| !Arc::ptr_eq(&builder, &self.token)) {
                cache.wake_at(cache.now.mono_us + FILE_POLL_US);
                return LongState::Waiting;
            }
            cache.long.builder = Arc::downgrade(&self.token);
        }
        if !self.holding.is_complete() {
            return LongState::Holding;
        }
        if self.reading.as_ref().is_some_and(|reading| !reading.has_ended()) {
            return LongState::Reading;
        }
        if self.computation.as_mut().is_none_or(|(routine, _)| routine.step()) {
            LongState::Ready
        } else {
            LongState::Computing
        }
    }

    /// Reads more of the keys of `request`.
    pub fn read_slice(&mut self, cache: &mut Cache, client: ClientIndex, request: &OwnedRequest) {
        cache.read_modes.set(read_mode::NO_TOUCH, cache.clients.get(client).is_no_touch());
        self.reading.iter_mut().for_each(|reading| reading.read_slice(cache, |number| request.arg(1 + number)));
        cache.read_modes.set(read_mode::NO_TOUCH, false);
    }

    /// The memory of the values that it has read, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.reading.as_ref().map_or(0, Reading::held_bytes)
    }

    /// True if its next step is one of its closure.
    pub fn is_computing(&self) -> bool {
        self.computation.is_some()
    }
}

/// Makes a job of a command whose handler has failed with `IN_STEPS`.
#[cold]
pub(in crate::dispatch) fn start_job(cache: &mut Cache, call: &Call<'_>) -> Outcome {
    let long = cache.long.attempts.current.take().unwrap_or_else(|| {
        let (token, reading, cores) = (Arc::new(()), cache.long.attempts.wanted.take(), cache.shards.all_cores());
        let holding = if let Some(log) = reading.as_ref().map(|reading| Arc::clone(&reading.log)) {
            Gather::new(None, cores, move |cache| cache.shards.observers.add_key_log(&log))
        } else {
            let hold = Hold::new(&token, keys_of(call.command, call.request));
            Gather::new(None, cores, move |cache| hold.add_to(cache))
        };
        let is_write = call.command.spec().flags & flag::WRITE != 0;
        Box::new(LongCommand { token, is_write, holding, computation: None, reading, restarts: 0, spent_ns: 0 })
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
    let outcome = run(cache);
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

fn keys_of<'a>(command: Command, request: Request<'a>) -> impl Iterator<Item = &'a [u8]> {
    let positions = keys::indexes(command.spec().keys, request.args()).into_iter().flatten();
    positions.map(move |at| request.arg(at)).filter(|name| name.len() <= item::KEY_BYTES_MAX)
}
