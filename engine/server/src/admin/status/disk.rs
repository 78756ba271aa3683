//! Measures the free space of the data directory on a thread of its own, because a network file system can hang.

use std::path::PathBuf;
use std::sync::mpsc::{self, Receiver, SyncSender};

use status::Disk;

use crate::threads::start_thread;

/// A handle to the thread, which starts with the first measurement and ends with the handle.
#[derive(Default)]
pub(super) struct DiskWatch {
    thread: Option<(SyncSender<PathBuf>, Receiver<Option<Disk>>)>,
    last: Option<Disk>,
}

impl DiskWatch {
    /// Requests a measurement, and returns the last one that has finished.
    pub fn measure(&mut self, dir: PathBuf) -> Option<Disk> {
        let (requests, results) = self.thread.get_or_insert_with(start);
        if let Some(result) = results.try_iter().last() {
            self.last = result;
        }
        // The queue is full while a call hangs.
        let _ = requests.try_send(dir);
        self.last.clone()
    }
}

fn start() -> (SyncSender<PathBuf>, Receiver<Option<Disk>>) {
    let ((requests, dirs), (sender, results)) = (mpsc::sync_channel::<PathBuf>(1), mpsc::channel());
    let measure = |dir: PathBuf| {
        // Some FUSE file systems report no blocks at all.
        let it = rustix::fs::statvfs(&dir).ok().filter(|it| it.f_blocks > 0)?;
        let bytes = |blocks: u64| blocks.saturating_mul(it.f_frsize);
        Some(Disk { used_bytes: bytes(it.f_blocks.saturating_sub(it.f_bfree)), available_bytes: bytes(it.f_bavail) })
    };
    if let Err(error) = start_thread("pinion-space", move || dirs.iter().try_for_each(|dir| sender.send(measure(dir))))
    {
        tracing::warn!("the free disk space is not watched: {error}");
    }
    (requests, results)
}
