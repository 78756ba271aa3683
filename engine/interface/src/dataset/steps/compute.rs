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

use keyspace::{Built, Shared, Source, Stepper};
use l1::Object;
use protocol::Reply;

use super::Garbage;
use super::routine::{Routine, Routines};
use super::strings::{AT_ONCE_KEYS_MAX, Reading, Strings};
use crate::call::{Call, ClientIndex};
use crate::dataset::Dataset;
use crate::error::CommandError;

/// A computation with up to this much work runs at once. It takes about as long as the job would add.
pub const AT_ONCE_WORK_MAX: usize = 6144;
const RESTARTS_MAX: u32 = 3;

/// A computation that may run several times. It can reach nothing of its core, since it borrows nothing and has only
/// what could be sent to another thread. So it cannot change a key, notify a client or contact another server.
pub trait Repeatable: Send + Sync + 'static {}

impl<T: Send + Sync + 'static> Repeatable for T {}

/// The result of a computation.
pub trait Computed: Any {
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
pub struct Attempts {
    pub routines: Rc<Routines>,
    pub garbage: Arc<Garbage>,
    /// The command whose handler is running again.
    pub current: RefCell<Option<Attempt>>,
    /// The read that the first run of a handler has asked for.
    pub wanted: Cell<Option<Reading>>,
}

/// A handler's permission to compute in steps, if it has any.
pub struct Steps(Option<Rc<Attempts>>);

impl Steps {
    /// For a handler that has already changed something.
    pub const NONE: Steps = Steps(None);

    /// True if the handler may return `CommandError::InSteps`.
    #[inline]
    pub fn are_allowed(&self) -> bool {
        self.0.is_some()
    }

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
    pub fn steps(&self, call: &Call<'_>) -> Steps {
        let may_wait = call.client != ClientIndex::PROXY && !self.shards.is_group_held() && !self.is_replaying();
        Steps(may_wait.then(|| Rc::clone(&self.long.attempts)))
    }

    /// The strings at the keys that are the arguments of `call`, or `None` if the handler has to read them at once.
    ///
    /// # Errors
    /// `CommandError::InSteps`, which the handler must return.
    #[inline]
    pub fn read_strings(&self, call: &Call<'_>, reply: &Reply<'_>) -> Result<Option<Strings>, CommandError> {
        if call.len() <= 1 + AT_ONCE_KEYS_MAX {
            return Ok(None);
        }
        // A key from the SSD or an origin is in memory only for the moment.
        let attempts = self.steps(call).0.filter(|_| !self.has_outside_keys && !self.is_trying_read);
        let Some(attempts) = attempts else { return Ok(None) };
        let Some(long) = &mut *attempts.current.borrow_mut() else {
            attempts.wanted.set(Some(Reading::new(call.keyspace, call.len() - 1, reply.room_bytes())));
            return Err(CommandError::InSteps);
        };
        Ok(long.reading.take().and_then(|reading| reading.finish(self, |number| call.arg(1 + number))))
    }
}

/// The result of a computation, with the type that its closure returns.
pub fn downcast<T: Computed>(result: Box<dyn Computed>) -> T {
    *(result as Box<dyn Any>).downcast().expect("a request computes the same type in each run")
}

/// A computation whose type is erased.
pub type Compute = dyn FnOnce(&[Source<'_>], &Stepper<'_>) -> Box<dyn Computed>;

impl Attempts {
    #[cold]
    fn compute(&self, sources: &[Source<'_>], compute: Box<Compute>) -> Result<Box<dyn Computed>, CommandError> {
        let mut current = self.current.borrow_mut();
        let command = current.as_mut().ok_or(CommandError::InSteps)?;
        if let Some(result) = command.take_result(sources) {
            return Ok(result);
        }
        if command.has_given_up() {
            return Ok(compute(sources, &Stepper::at_once()));
        }
        self.start(command, sources, compute);
        Err(CommandError::InSteps)
    }

    pub fn start(&self, command: &mut Attempt, sources: &[Source<'_>], compute: Box<Compute>) {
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

/// What the earlier runs of a handler have started.
#[derive(Default)]
pub struct Attempt {
    computation: Option<(Routine, Rc<Computation>)>,
    /// The state of its effect on another server.
    pub performed: Option<Box<dyn Computed>>,
    /// Its read of many strings.
    pub reading: Option<Reading>,
    restarts: u32,
}

impl Attempt {
    /// True if its closure has more steps.
    pub fn is_computing(&self) -> bool {
        self.computation.as_ref().is_some_and(|(_, state)| state.result.borrow().is_none())
    }

    /// Runs one step of its closure. Returns true if there are more.
    pub fn step(&mut self) -> bool {
        self.is_computing() && self.computation.as_mut().is_some_and(|(routine, _)| !routine.step())
    }

    /// Drops its computation, so that the handler starts another.
    pub fn restart(&mut self) {
        (self.computation, self.restarts) = (None, self.restarts + 1);
    }

    /// Drops its computation, so that the handler does the work at once.
    pub fn give_up(&mut self) {
        (self.computation, self.restarts) = (None, RESTARTS_MAX);
    }

    /// True if the handler has to do the work at once.
    pub fn has_given_up(&self) -> bool {
        self.restarts >= RESTARTS_MAX
    }

    /// Ends the computation. Returns its result if that was made from these sources.
    pub fn take_result(&mut self, sources: &[Source<'_>]) -> Option<Box<dyn Computed>> {
        let (_, earlier) = self.computation.take()?;
        let is_same = |(shared, source): (&Shared, &Source<'_>)| shared.is_same(*source);
        let is_valid = earlier.sources.len() == sources.len() && earlier.sources.iter().zip(sources).all(is_same);
        let result = is_valid.then(|| earlier.result.take()).flatten();
        self.restarts += u32::from(result.is_none());
        result
    }
}
