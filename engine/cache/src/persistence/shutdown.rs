//! The state of SHUTDOWN ABORT. Writes pause while replicas catch up, and an abort cancels that wait.
//!
//! Invariant: an abort that was answered with OK takes effect. Aborting and committing modify the same atomic.
//!
//! The server drives the steps of the shutdown.

use std::sync::atomic::{AtomicU8, Ordering};

const IDLE: u8 = 0;
const WAITING: u8 = 1;
const ABORTED: u8 = 2;

/// Whether a shutdown is in a step that can be aborted.
// Atomic: any core may run SHUTDOWN ABORT while the first core drives the shutdown.
#[derive(Debug, Default)]
pub struct ShutdownGate(AtomicU8);

impl ShutdownGate {
    /// Allows the shutdown to be aborted.
    pub fn open(&self) {
        self.0.store(WAITING, Ordering::Release);
    }

    /// Commits to the shutdown. False if it was already aborted.
    pub fn close(&self) -> bool {
        self.0.swap(IDLE, Ordering::AcqRel) != ABORTED
    }

    /// True if a client has aborted the shutdown.
    pub fn is_aborted(&self) -> bool {
        self.0.load(Ordering::Acquire) == ABORTED
    }

    /// Aborts the shutdown. False if none is waiting.
    pub fn abort(&self) -> bool {
        self.0.compare_exchange(WAITING, ABORTED, Ordering::AcqRel, Ordering::Acquire).is_ok()
    }
}
