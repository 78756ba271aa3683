//! The thread that runs the AOF's background fsyncs, which may be slow.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex};

use environment::{DataFile, Environment, FOREVER, Thread};

/// The handle of the fsync thread. Dropping it waits for the requested fsyncs.
pub struct Syncer {
    queue: Option<SyncSender<(DataFile, u64)>>,
    /// The error of a failed fsync, until it is taken.
    failure: Arc<Mutex<Option<io::Error>>>,
    thread: Option<Thread<()>>,
}

impl Syncer {
    /// Starts the thread, which raises `synced` after each fsync.
    ///
    /// # Errors
    /// The thread does not start.
    pub fn start(environment: Environment, synced: Arc<AtomicU64>) -> io::Result<Syncer> {
        let (queue, jobs) = mpsc::sync_channel::<(DataFile, u64)>(1);
        let failure = Arc::new(Mutex::new(None));
        let thread_failure = Arc::clone(&failure);
        let run = move || {
            while let Ok((file, written)) = environment.receive(&jobs, FOREVER) {
                match file.sync_data() {
                    Ok(()) => _ = synced.fetch_max(written, Ordering::AcqRel),
                    Err(error) => *thread_failure.lock().expect("the lock is never poisoned") = Some(error),
                }
            }
        };
        let thread = environment.spawn("pinion-sync", run).map_err(io::Error::other)?;
        Ok(Syncer { queue: Some(queue), failure, thread: Some(thread) })
    }

    /// Requests an fsync that covers `written` bytes. Returns false if one is already queued.
    pub fn request(&self, file: &DataFile, written: u64) -> bool {
        let (Ok(file), Some(queue)) = (file.try_clone(), &self.queue) else { return false };
        queue.try_send((file, written)).is_ok()
    }

    /// Takes the error of a failed fsync.
    pub fn take_failure(&self) -> Option<io::Error> {
        self.failure.lock().expect("the lock is never poisoned").take()
    }
}

impl Drop for Syncer {
    fn drop(&mut self) {
        self.queue = None;
        let _ = self.thread.take().map(Thread::join);
    }
}
