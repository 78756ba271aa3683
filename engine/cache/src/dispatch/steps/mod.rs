//! Commands that run in steps, so that a large value keeps no other client waiting.
//!
//! A handler names the values that it reads, its *sources*, estimates its work, and passes a closure. The closure is
//! ordinary code that reports its work to a `Stepper`. With little work it runs at once, on the store's values. With
//! much, it runs on a coroutine and on copy-on-write clones, and pauses after each step.
//!
//! ```text
//! reply_in_steps         the command takes effect now; the reply is written when the connection can send it
//! Steps::compute         writes to the command's keys wait; then the handler runs again, and installs the result
//! compute_with_lookups   the same, for a closure that also reads keys which it names as it goes
//! read_strings           the keys are read in slices, and those that change meanwhile are read again
//! ```
//!
//! Invariant: the command stays atomic. A reply describes its sources at one instant, and a computed result is used
//! only if its sources are still the values in the store.
//!
//! Absent on purpose: steps for the commands of scripts, of transactions that write, and of a primary.

mod compute;
mod holds;
mod index;
mod lookups;
mod reply;
mod routine;
mod strings;

use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError, Weak};

use keyspace::Source;
use l1::Object;

pub(crate) use self::compute::{AT_ONCE_WORK_MAX, Computed, LongCommand, LongState, Steps};
pub(super) use self::compute::{keys_of, may_be_long, note_sizes, run_again, start_job};
pub(super) use self::holds::{key_wait, refresh_holds};
pub(crate) use self::index::SplitIndex;
pub(crate) use self::lookups::{Lookups, Wanted};
pub use self::reply::LongReply;
pub(super) use self::reply::describe_deferred;
pub(crate) use self::reply::{Cost, Output, count_at_once, reply_in_steps};
pub(crate) use self::strings::Strings;

/// An object up to this size is freed at once.
const FREED_AT_ONCE_BYTES_MAX: usize = 64 * 1024;
/// One call of `LongWork::clean_up` frees this many parts of an object, or this many objects that are smaller.
const FREED_PARTS: usize = 32;
const FREED_OBJECTS: usize = 16;

/// A core's state for commands that run in steps.
#[derive(Default)]
pub(crate) struct LongWork {
    attempts: Rc<compute::Attempts>,
    holds: holds::Holds,
    /// The command that is building a value. Others wait, so that a core has only one such value at a time.
    builder: Weak<holds::Holder>,
    /// The time that the running command has spent in its earlier steps.
    pub(super) earlier_ns: u64,
}

impl LongWork {
    /// Does a step of the work that ended commands have left. Returns true if there is more.
    #[inline]
    pub(super) fn clean_up(&self) -> bool {
        self.attempts.garbage.free_some() | self.attempts.routines.finish_some()
    }

    /// Keeps the parts of a value until later steps free them, so that removing many of its elements is quick.
    pub(crate) fn free_later(&self, value: Source<'_>) {
        self.free_object_later(value.share().release());
    }

    /// Frees an object in later steps.
    pub(crate) fn free_object_later(&self, object: Option<Box<dyn Object>>) {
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
