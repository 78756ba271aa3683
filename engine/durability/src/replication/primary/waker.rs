//! Wakes the propagation thread. While that thread is running or about to poll the queue, a wake makes no system call.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering, fence};
use std::task::Wake;

use rustix::event::{EventfdFlags, eventfd};

/// The thread is running.
const AWAKE: u8 = 0;
/// The thread waits briefly to batch writes; only urgent events wake it.
const BATCHING: u8 = 1;
/// Any event wakes the thread.
const IDLE: u8 = 2;

/// An eventfd, and the state of the thread that polls it.
pub struct Waker {
    state: AtomicU8,
    /// A `File` calls the C library, whose functions the cluster simulator replaces.
    descriptor: File,
}

impl Waker {
    /// Creates the eventfd.
    pub fn new() -> io::Result<Waker> {
        let descriptor = eventfd(0, EventfdFlags::NONBLOCK | EventfdFlags::CLOEXEC)?.into();
        Ok(Waker { state: AtomicU8::new(AWAKE), descriptor })
    }

    /// Signals that an event was queued.
    pub fn wake(&self, is_urgent: bool) {
        // Pairs with the fence in `prepare_wait`: either the receiver sees the event, or this sees its new state.
        fence(Ordering::SeqCst);
        let state = self.state.load(Ordering::Relaxed);
        let must_wake = state == IDLE || is_urgent && state == BATCHING;
        if must_wake && self.state.swap(AWAKE, Ordering::AcqRel) != AWAKE {
            let _ = (&self.descriptor).write(&1u64.to_ne_bytes());
        }
    }

    /// Announces that the receiver is about to wait. It must check the queue once more after this call.
    pub fn prepare_wait(&self, is_idle: bool) {
        self.state.store(if is_idle { IDLE } else { BATCHING }, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    /// Marks the receiver as running, and clears the eventfd.
    pub fn finish_wait(&self) {
        self.state.store(AWAKE, Ordering::Release);
        let _ = (&self.descriptor).read(&mut [0u8; 8]);
    }
}

impl Wake for Waker {
    fn wake(self: Arc<Self>) {
        Waker::wake(&self, false);
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}
