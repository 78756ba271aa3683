//! Measures the free space of the data directory in a job, because a network file system can hang.

use std::path::{Path, PathBuf};

use environment::{Environment, Thread};
use status::Disk;

/// The running measurement, and the last result.
#[derive(Default)]
pub(super) struct DiskWatch {
    job: Option<Thread<Option<Disk>>>,
    last: Option<Disk>,
}

impl DiskWatch {
    /// Starts a measurement unless one is running, and returns the last one that has finished.
    pub fn measure(&mut self, environment: Environment, dir: PathBuf) -> Option<Disk> {
        if let Some(job) = self.job.take_if(|job| job.is_finished()) {
            self.last = job.join();
        }
        self.job = self.job.take().or_else(|| environment.spawn_job(move || measure(&dir)).ok());
        self.last.clone()
    }
}

fn measure(dir: &Path) -> Option<Disk> {
    // Some FUSE file systems report no blocks at all.
    let it = rustix::fs::statvfs(dir).ok().filter(|it| it.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(it.f_frsize);
    Some(Disk { used_bytes: bytes(it.f_blocks.saturating_sub(it.f_bfree)), available_bytes: bytes(it.f_bavail) })
}
