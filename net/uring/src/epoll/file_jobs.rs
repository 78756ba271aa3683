//! File reads and writes for the epoll runtime, performed by blocking worker threads.
//!
//! ```text
//! ring --Job--> queue --> FileWorker: pread, pwrite --> done --eventfd--> ring
//! ```
//!
//! Invariants
//! - A job owns its memory until it completes, even if the ring is dropped first.
//! - Dropping the ring waits for workers that are doing I/O, up to `SHUTDOWN_WAIT_MAX`, so that none writes to a
//!   descriptor number that has been reused.
//!
//! Absent on purpose: the threads themselves. The caller starts as many as the disk's queue depth.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::poller::{Poller, event_descriptor, wake};
use crate::ring::{Completion, Event, FileHandle, RingHandle, Token};
use crate::socket;

/// How long dropping a ring waits for disk I/O in progress.
const SHUTDOWN_WAIT_MAX: Duration = Duration::from_secs(2);

/// One read or write.
pub(super) enum Job {
    Read { token: Token, file: FileHandle, at: u64, bytes: usize, into: BytesMut },
    Write { token: Token, file: FileHandle, at: u64, bytes: Bytes },
}

impl Job {
    fn run(self) -> Completion {
        match self {
            Job::Read { token, file, at, bytes, mut into } => {
                let got = socket::read_at(file, at, bytes, &mut into);
                Completion { token, event: Event::Read { into, got } }
            }
            Job::Write { token, file, at, bytes } => {
                Completion { token, event: Event::Written { result: socket::write_at(file, at, &bytes) } }
            }
        }
    }
}

#[derive(Default)]
struct State {
    waiting: VecDeque<Job>,
    done: Vec<Completion>,
    working: usize,
    is_shutting_down: bool,
}

struct Shared {
    state: Mutex<State>,
    /// Signals that a job is queued or that the ring is shutting down.
    to_workers: Condvar,
    /// Signals that a worker has finished its I/O.
    to_ring: Condvar,
    /// Wakes the ring.
    event_fd: OwnedFd,
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The ring's handle on the job queue.
pub(super) struct FileJobs(Arc<Shared>);

impl FileJobs {
    pub(super) fn new(poller: &Poller) -> io::Result<FileJobs> {
        let event_fd = event_descriptor()?;
        poller.watch_files(&event_fd)?;
        let (to_workers, to_ring) = (Condvar::new(), Condvar::new());
        Ok(FileJobs(Arc::new(Shared { state: Mutex::default(), to_workers, to_ring, event_fd })))
    }

    pub(super) fn worker(&self) -> FileWorker {
        FileWorker(Arc::clone(&self.0))
    }

    pub(super) fn begin(&self, job: Job) {
        self.0.lock().waiting.push_back(job);
        self.0.to_workers.notify_one();
    }

    /// Moves the completions of finished jobs to `into`.
    pub(super) fn take_done(&self, into: &mut VecDeque<Completion>) {
        into.extend(self.0.lock().done.drain(..));
    }
}

impl Drop for FileJobs {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.is_shutting_down = true;
        state.waiting.clear();
        self.0.to_workers.notify_all();
        drop(self.0.to_ring.wait_timeout_while(state, SHUTDOWN_WAIT_MAX, |state| state.working > 0));
    }
}

/// Performs a ring's file reads and writes, one at a time.
pub struct FileWorker(Arc<Shared>);

impl FileWorker {
    /// Runs on the calling thread until the ring is dropped.
    pub fn run(self) {
        let is_idle = |state: &mut State| state.waiting.is_empty() && !state.is_shutting_down;
        let wait = || self.0.to_workers.wait_while(self.0.lock(), is_idle).unwrap_or_else(PoisonError::into_inner);
        while self.run_next(wait()) {}
    }

    /// Performs the oldest job if there is one, for a caller that does its own waiting.
    pub fn run_one(&self) {
        self.run_next(self.0.lock());
    }

    /// True if a job waits for a worker.
    pub fn has_job(&self) -> bool {
        !self.0.lock().waiting.is_empty()
    }

    /// True once the ring is dropped.
    pub fn has_ended(&self) -> bool {
        self.0.lock().is_shutting_down
    }

    /// Returns false if there is no job.
    fn run_next(&self, mut state: MutexGuard<'_, State>) -> bool {
        let Some(job) = state.waiting.pop_front() else { return false };
        state.working += 1;
        drop(state);
        let completion = job.run();
        let mut state = self.0.lock();
        state.working -= 1;
        state.done.push(completion);
        drop(state);
        self.0.to_ring.notify_all();
        wake(RingHandle(self.0.event_fd.as_raw_fd()));
        true
    }
}
