//! The pairing file, which records whether the snapshot may be loaded on top of the data that the SSD tiers kept.
//!
//! The snapshot of a clean shutdown holds what was in memory, and no write follows it. It therefore agrees with the
//! tiers and adds the items that they lack. Any other snapshot may hold values that were overwritten or deleted since.
//!
//! ```text
//!   DIR/snapshot-pairing   the stamp of the run that wrote it, and the identity of the snapshot file
//! ```
//!
//! Invariants
//! - The file exists only while no write has been accepted since the snapshot. It is removed before clients are served.
//! - Every start writes a new random stamp into the tiers, so the file is invalid after any run that ignored it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::persistence::data_files::FileIdentity;
use crate::persistence::keep;

/// The pairing file of one run.
#[derive(Clone, Debug)]
pub struct Pairing {
    path: PathBuf,
    snapshot: PathBuf,
    /// The stamp (a random number that identifies a run) of the previous run, if its tiers are reused.
    previous_stamp: Option<u64>,
    stamp: u64,
}

impl Pairing {
    /// The pairing of the tiers in `directory` with `snapshot`.
    pub fn new(directory: &Path, snapshot: PathBuf, previous_stamp: Option<u64>, stamp: u64) -> Pairing {
        Pairing { path: directory.join("snapshot-pairing"), snapshot, previous_stamp, stamp }
    }

    /// True if the previous run left the tiers and the snapshot in agreement.
    pub fn was_recorded(&self) -> bool {
        let expected = self.previous_stamp.and_then(|stamp| self.text(stamp));
        expected.is_some() && fs::read_to_string(&self.path).ok() == expected
    }

    /// Records that the tiers and the snapshot agree now. Does nothing if there is no snapshot.
    pub fn record(&self) {
        let Some(text) = self.text(self.stamp) else { return };
        if let Err(error) = self.remove().and_then(|()| self.write(&text)) {
            let (path, snapshot) = (self.path.display(), self.snapshot.display());
            tracing::error!("cannot write {path}: {error}; the next start will not load the keys of {snapshot}");
        }
    }

    /// Removes the record, before writes are accepted.
    ///
    /// # Errors
    /// It cannot be removed, so a start after a crash would serve stale values.
    pub fn withdraw(&self) -> Result<(), String> {
        self.remove().map_err(|error| format!("--l2-path: cannot remove {}: {error}", self.path.display()))
    }

    fn write(&self, text: &str) -> io::Result<()> {
        keep::write_new(&self.path, &mut text.as_bytes())?;
        keep::sync_parent(&self.path)
    }

    fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| keep::sync_parent(&self.path)),
        }
    }

    fn text(&self, stamp: u64) -> Option<String> {
        FileIdentity::of(&self.snapshot).map(|FileIdentity(identity)| format!("{identity} stamp {stamp:016x}\n"))
    }
}
