//! Probes the file system of `dir`. The probe is a job of its own, because a failing disk can block forever.

use std::fs::{self, File};
use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use cluster::Signal;
use environment::{DataFile, Environment};

/// The data that each probe writes: one block, as the Raft log writes for each change.
const BLOCK: [u8; 4096] = [0; 4096];

/// The results of the probes.
// Atomics: written by the probe, and read once a second by the sampler.
#[derive(Debug, Default)]
pub struct Probe {
    /// When the first probe since the last success started; 0 if the last probe succeeded and none is running.
    pending_ns: AtomicU64,
    took_ns: AtomicU64,
    used_permille: AtomicU64,
}

impl Probe {
    /// Writes and syncs one block of `file`, creating it at `path` first if necessary.
    pub fn run(&self, environment: Environment, path: &Path, file: &mut Option<DataFile>) -> io::Result<()> {
        let began_ns = environment.now_ns();
        let _ = self.pending_ns.compare_exchange(0, began_ns, Ordering::Relaxed, Ordering::Relaxed);
        let file = match file {
            Some(file) => file,
            // Unlinked at once, so that it disappears with the process.
            None => {
                file.insert(File::create(path).and_then(|file| fs::remove_file(path).map(|()| environment.file(file)))?)
            }
        };
        let space = rustix::fs::fstatvfs(&file.inner)?;
        let used = space.f_blocks.saturating_sub(space.f_bfree);
        self.used_permille.store(used * 1000 / (used + space.f_bavail).max(1), Ordering::Relaxed);
        file.inner.rewind().and_then(|()| file.write_all(&BLOCK))?;
        file.sync_data()?;
        self.took_ns.store(environment.now_ns() - began_ns, Ordering::Relaxed);
        self.pending_ns.store(0, Ordering::Relaxed);
        Ok(())
    }

    /// Returns disk usage and sync latency. While probes hang or fail, the latency is the time since the first of them
    /// started.
    pub fn signals(&self, environment: Environment) -> [(Signal, f64); 2] {
        let waited_ns = match self.pending_ns.load(Ordering::Relaxed) {
            0 => 0,
            began_ns => environment.now_ns().saturating_sub(began_ns),
        };
        let seconds = waited_ns.max(self.took_ns.load(Ordering::Relaxed)) as f64 / 1e9;
        [(Signal::DiskSpace, self.used_permille.load(Ordering::Relaxed) as f64 / 1000.0), (Signal::DiskSync, seconds)]
    }
}
