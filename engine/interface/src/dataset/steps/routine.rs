//! A closure on a stack of its own, which runs one step at a time.
//!
//! Invariant: a closure that has started runs to its end. The server cannot unwind a stack, so a routine that is
//! dropped continues in the background, and frees its memory in steps too.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use corosensei::stack::DefaultStack;
use corosensei::{Coroutine, CoroutineResult};
use keyspace::Stepper;

/// Only touched pages use memory. The deepest recursion, that of a sort, takes a few dozen KiB.
const STACK_BYTES: usize = 512 * 1024;
/// The most stacks that a core keeps for reuse.
const SPARE_STACKS_MAX: usize = 4;

type Body = Coroutine<(), (), (), DefaultStack>;

/// A core's spare stacks and abandoned routines.
#[derive(Default)]
pub(super) struct Routines {
    stacks: RefCell<Vec<DefaultStack>>,
    abandoned: RefCell<Vec<Body>>,
}

impl Routines {
    /// Runs a step of an abandoned routine. Returns false if there is none.
    #[inline]
    pub fn finish_some(&self) -> bool {
        let Some(body) = self.abandoned.borrow_mut().pop() else { return false };
        let rest = self.resume(body);
        self.abandoned.borrow_mut().extend(rest);
        true
    }

    /// Returns the coroutine unless it has ended.
    fn resume(&self, mut body: Body) -> Option<Body> {
        if matches!(body.resume(()), CoroutineResult::Yield(())) {
            return Some(body);
        }
        let mut stacks = self.stacks.borrow_mut();
        if stacks.len() < SPARE_STACKS_MAX {
            stacks.push(body.into_stack());
        }
        None
    }
}

impl Drop for Routines {
    /// The core has ended, and the process is about to.
    fn drop(&mut self) {
        std::mem::forget(self.abandoned.take());
    }
}

/// A closure in progress.
pub struct Routine {
    body: Option<Body>,
    is_stopped: Rc<Cell<bool>>,
    routines: Rc<Routines>,
}

impl Routine {
    /// Prepares `work`, which also gets a flag that asks it to end early. If the host has no memory for a stack, it
    /// runs at once.
    pub(super) fn new(routines: &Rc<Routines>, work: impl FnOnce(&Stepper<'_>, &Cell<bool>) + 'static) -> Routine {
        let is_stopped = Rc::new(Cell::new(false));
        let stack = routines.stacks.borrow_mut().pop().or_else(|| DefaultStack::new(STACK_BYTES).ok());
        let body = if let Some(stack) = stack {
            let (work, is_stopped) = (Box::new(work), Rc::clone(&is_stopped));
            Some(Body::with_stack(stack, move |yielder, ()| work(&Stepper::new(&|| yielder.suspend(())), &is_stopped)))
        } else {
            work(&Stepper::at_once(), &is_stopped);
            None
        };
        Routine { body, is_stopped, routines: Rc::clone(routines) }
    }

    /// Runs one step. Returns true once the closure has ended.
    pub fn step(&mut self) -> bool {
        self.body = self.body.take().and_then(|body| self.routines.resume(body));
        self.body.is_none()
    }
}

impl Drop for Routine {
    fn drop(&mut self) {
        self.is_stopped.set(true);
        self.routines.abandoned.borrow_mut().extend(self.body.take().filter(Body::started));
    }
}
