//! The completions that tasks have queued for the reactor's next tick, and the receive buffers.
//!
//! Invariants
//! - At most `BUFFERS_MAX` buffers exist. A receive that gets none ends, and the reactor restarts it a tick later.
//! - Queuing an event wakes the driver (the task that ticks the reactor), once per sleep.
//! - No task wakes itself. A task with more work queues an event and asks for another turn, which starts after glommio
//!   has polled its rings. Otherwise a flood on one connection would starve the others.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::os::fd::OwnedFd;
use std::task::Waker;

use uring::{Completion, Event, Peer, Token};

/// The size of a receive buffer: a quarter of the bytes that a connection is served per tick.
pub(super) const BUFFER_BYTES: usize = 16 * 1024;
/// The number of receive buffers. They total 4 MiB, like those of the io_uring runtime.
pub(super) const BUFFERS_MAX: usize = 256;
/// The most that one receive reads into a large value.
const DIRECT_BYTES_MAX: usize = 256 * 1024;

/// A completion that the reactor has not reaped yet.
pub(super) enum Queued {
    /// Data has arrived.
    Arrived {
        /// The connection.
        token: Token,
        /// The buffer that holds the data.
        buffer: Box<[u8]>,
        /// The length of the data.
        len: u32,
    },
    /// A connection was accepted.
    Accepted {
        /// The listener.
        token: Token,
        /// The new socket.
        socket: OwnedFd,
        /// The client's address.
        peer: Peer,
    },
    /// Any other completion, already in the reactor's format.
    Complete(Completion),
}

/// The state that the I/O tasks share with the driver, the task that ticks the reactor.
#[derive(Default)]
pub(super) struct Events {
    queue: RefCell<VecDeque<Queued>>,
    driver: Cell<Option<Waker>>,
    /// Tasks that want another turn.
    turns: RefCell<Vec<Waker>>,
    spare: RefCell<Vec<Box<[u8]>>>,
    buffer_count: Cell<usize>,
    /// A staging buffer for large values, because glommio receives only into initialized memory.
    staging: RefCell<Vec<u8>>,
}

impl Events {
    /// Queues an event and wakes the driver.
    pub(super) fn push(&self, queued: Queued) {
        self.queue.borrow_mut().push_back(queued);
        if let Some(driver) = self.driver.take() {
            driver.wake();
        }
    }

    /// Queues a completion and wakes the driver.
    pub(super) fn complete(&self, token: Token, event: Event) {
        self.push(Queued::Complete(Completion { token, event }));
    }

    /// Takes the oldest event.
    pub(super) fn pop(&self) -> Option<Queued> {
        self.queue.borrow_mut().pop_front()
    }

    /// True if no event is queued.
    pub(super) fn is_empty(&self) -> bool {
        self.queue.borrow().is_empty()
    }

    /// Wakes `driver` on the next event.
    pub(super) fn wake_for_next(&self, driver: &Waker) {
        self.driver.set(Some(driver.clone()));
    }

    /// Wakes `task` when the next turn starts. The task must have queued an event, or there may be no next turn.
    pub(super) fn ask_for_turn(&self, task: &Waker) {
        self.turns.borrow_mut().push(task.clone());
    }

    /// True if a task wants another turn.
    pub(super) fn is_turn_wanted(&self) -> bool {
        !self.turns.borrow().is_empty()
    }

    /// Wakes the tasks that asked for another turn.
    pub(super) fn begin_turn(&self) {
        self.turns.borrow_mut().drain(..).for_each(Waker::wake);
    }

    /// Takes a receive buffer, or returns `None` if all are in use.
    pub(super) fn take_buffer(&self) -> Option<Box<[u8]>> {
        let spare = self.spare.borrow_mut().pop();
        if spare.is_some() || self.buffer_count.get() == BUFFERS_MAX {
            return spare;
        }
        self.buffer_count.set(self.buffer_count.get() + 1);
        Some(vec![0; BUFFER_BYTES].into_boxed_slice())
    }

    /// Returns a buffer. The most recently used one is reused first, as it is still in the CPU cache.
    pub(super) fn give_back(&self, buffer: Box<[u8]>) {
        self.spare.borrow_mut().push(buffer);
    }

    /// Lends the staging buffer for up to `len` bytes of a large value.
    pub(super) fn with_staging<T>(&self, len: usize, receive: impl FnOnce(&mut [u8]) -> T) -> T {
        let mut staging = self.staging.borrow_mut();
        if staging.is_empty() {
            staging.resize(DIRECT_BYTES_MAX, 0);
        }
        receive(&mut staging[..len.min(DIRECT_BYTES_MAX)])
    }
}
