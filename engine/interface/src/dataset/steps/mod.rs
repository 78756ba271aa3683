//! Commands that run in steps, so that a large value keeps no other client waiting.
//!
//! A handler names the values that it reads, its *sources*, estimates its work, and passes a closure. The closure is
//! ordinary code that reports its work to a `Stepper`. With little work it runs at once, on the store's values. With
//! much, it runs on a coroutine and on copy-on-write clones, and pauses after each step.
//!
//! ```text
//! reply_in_steps         the command takes effect now; the reply is written when the connection can send it
//! Steps::compute         writes to the command's keys wait; then the handler runs again, and installs the result
//! read_strings           the keys are read in slices, and those that change meanwhile are read again
//! ```
//!
//! Invariant: the command stays atomic. A reply describes its sources at one instant, and a computed result is used
//! only if its sources are still the values in the store.
//!
//! Absent on purpose: steps for the commands of scripts, of transactions that write, and of a primary.

mod compute;
mod index;
mod reply;
mod routine;
mod strings;

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};

use keyspace::{Source, Stepper};
use l1::Object;

pub use self::compute::{AT_ONCE_WORK_MAX, Attempt, Compute, Computed, Repeatable, Steps, downcast};
pub use self::index::SplitIndex;
pub use self::reply::{Cost, LARGE_REPLY_BYTES, LongReply, Output, count_at_once, reply_in_steps};
pub use self::routine::Routine;
pub use self::strings::{AT_ONCE_KEYS_MAX, PREFETCHED_KEYS, Reading, SLICE_BYTES, SLICE_KEYS, Strings};

/// An object up to this size is freed at once.
const FREED_AT_ONCE_BYTES_MAX: usize = 64 * 1024;
/// One call of `LongWork::clean_up` frees this many parts of an object, or this many objects that are smaller.
const FREED_PARTS: usize = 32;
const FREED_OBJECTS: usize = 16;

/// A core's coroutines, and the work that commands have left. A clone refers to the same state.
#[derive(Clone, Default)]
pub struct LongWork {
    attempts: Rc<compute::Attempts>,
}

impl LongWork {
    /// Makes `attempt` that of the handler which is about to run again.
    pub fn resume(&self, attempt: Attempt) {
        self.attempts.current.replace(Some(attempt));
    }

    /// Takes back what `resume` was given.
    pub fn suspend(&self) -> Option<Attempt> {
        self.attempts.current.take()
    }

    /// Takes the read that the first run of a handler has asked for.
    pub fn take_wanted(&self) -> Option<Reading> {
        self.attempts.wanted.take()
    }

    /// Shares `sources`, and gives `attempt` a computation on them.
    pub fn start(&self, attempt: &mut Attempt, sources: &[Source<'_>], compute: Box<Compute>) {
        self.attempts.start(attempt, sources, compute);
    }

    /// Prepares `work`, which the caller runs step by step.
    pub fn routine(&self, work: impl FnOnce(&Stepper<'_>) + 'static) -> Routine {
        Routine::new(&self.attempts.routines, |stepper, _| work(stepper))
    }

    /// Runs the first step of `work` now, and the others in `clean_up`.
    pub fn run_in_background(&self, work: impl FnOnce(&Stepper<'_>) + 'static) {
        self.routine(work).step();
    }

    /// Runs a step of an abandoned computation. Returns false if there is none.
    pub fn finish_abandoned(&self) -> bool {
        self.attempts.routines.finish_some()
    }

    /// Does a step of the work that ended commands have left. Returns true if there is more.
    #[inline]
    pub fn clean_up(&self) -> bool {
        self.attempts.garbage.free_some() | self.attempts.routines.finish_some()
    }

    /// Keeps the parts of a value until later steps free them, so that removing many of its elements is quick.
    pub fn free_later(&self, value: Source<'_>) {
        self.free_object_later(value.share().release());
    }

    /// Frees an object in later steps.
    pub fn free_object_later(&self, object: Option<Box<dyn Object>>) {
        self.attempts.garbage.add(object);
    }
}

/// Objects that wait to be freed in steps. Any core may add to it.
#[derive(Default)]
struct Garbage {
    objects: Mutex<Vec<Box<dyn Object>>>,
    has_objects: AtomicBool,
}

impl Garbage {
    fn add(&self, objects: impl IntoIterator<Item = Box<dyn Object>>) {
        for object in objects.into_iter().filter(|object| object.held_bytes() > FREED_AT_ONCE_BYTES_MAX) {
            let mut objects = self.objects.lock().unwrap_or_else(PoisonError::into_inner);
            objects.push(object);
            self.has_objects.store(true, Ordering::Relaxed);
        }
    }

    fn take(&self) -> Option<Box<dyn Object>> {
        let mut objects = self.objects.lock().unwrap_or_else(PoisonError::into_inner);
        self.has_objects.store(objects.len() > 1, Ordering::Relaxed);
        objects.pop()
    }

    #[inline]
    fn free_some(&self) -> bool {
        for _ in 0..FREED_OBJECTS {
            let Some(mut object) = self.has_objects.load(Ordering::Relaxed).then(|| self.take()).flatten() else {
                return false;
            };
            if object.free_some(FREED_PARTS) {
                self.add([object]);
                break;
            }
        }
        true
    }
}
