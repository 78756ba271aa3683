//! Tracks which files in `dir` this process owns, and which snapshot it may replace.
//!
//! ```text
//!   dump.rdb.lock                           locked from the first use of the snapshot: `save`, SAVE, BGSAVE
//!   appendonlydir/appendonly.aof.lock       locked from the moment `appendonly` is on
//!   nodes.conf.lock                         locked by a cluster node
//!   appendonlydir/appendonly.aof.snapshot   identifies the snapshot whose data the append-only file includes
//! ```
//!
//! Invariants
//! - A lock is held until the process ends. A server without persistence takes none, so several can share a directory.
//! - A save replaces only a snapshot that this process has loaded or written, or that the append-only file supersedes.
//!   Any other is preserved under another name first.
//!
//! Absent on purpose: removal of lock files. If one were removed and recreated, two processes could each hold a lock on
//! a different file of the same name.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use environment::Environment;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use settings::Settings;

use crate::persistence::keep::{self, FILE_MODE};
use crate::persistence::{aof, key_file};

/// A killed server holds its locks until the kernel has torn it down, so startup retries for about two seconds.
const START_ATTEMPTS: u32 = 100;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(20);

/// Identifies one version of a file by its inode, length and modification time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileIdentity(pub String);

impl FileIdentity {
    /// The identity of the regular file at `path`, if there is one.
    pub fn of(path: &Path) -> Option<FileIdentity> {
        let file = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
        let (inode, bytes, seconds, nanoseconds) = (file.ino(), file.len(), file.mtime(), file.mtime_nsec());
        Some(FileIdentity(format!("v1 inode {inode} bytes {bytes} modified {seconds}.{nanoseconds:09}")))
    }
}

/// The process's file locks, and its knowledge of the snapshot on disk.
// Arc and Mutex: shared by CONFIG SET, the loader and the snapshot writer, none of them on the request path.
#[derive(Clone, Debug)]
pub struct DataFiles(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    environment: Environment,
    snapshot: PathBuf,
    /// The file that identifies the snapshot which the append-only file supersedes.
    superseded: PathBuf,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    snapshot_lock: Option<File>,
    aof_lock: Option<File>,
    node_lock: Option<File>,
    /// The append-only file in the directory was loaded or started by this process.
    owns_aof: bool,
    /// The snapshot that a save may replace.
    replaceable: Option<FileIdentity>,
    /// The number and the outcome of the last snapshot for a backup, until the backup takes it.
    for_backup: Option<(u64, Result<FinishedSnapshot, String>)>,
}

/// A complete and verified snapshot file. It stays readable when a later save replaces it.
#[derive(Debug)]
pub struct FinishedSnapshot {
    /// The open file.
    pub file: File,
    /// The number of its keys.
    pub keys: u64,
}

/// Checks a directory given by `setting`.
///
/// # Errors
/// It is missing, inaccessible or not a directory.
pub fn check_directory(setting: &str, dir: &Path) -> Result<(), String> {
    let shown = dir.display();
    match fs::metadata(dir) {
        Ok(found) if found.is_dir() => Ok(()),
        Ok(_) => Err(format!("{setting}: {shown} is not a directory; specify a directory")),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(format!("{setting}: the directory {shown} does not exist; create it"))
        }
        Err(error) => Err(format!("{setting}: cannot access {shown}: {error}; choose a directory of this user")),
    }
}

impl DataFiles {
    /// Locks the files that the settings use.
    ///
    /// # Errors
    /// `dir` is missing, or another server holds a lock.
    pub fn open(environment: Environment, settings: &Settings) -> Result<DataFiles, String> {
        check_directory("--dir", &settings.dir)?;
        let snapshot = settings.dir.join(&settings.dbfilename);
        let superseded = aof::directory(settings).join(format!("{}.snapshot", settings.appendfilename));
        let mut state = State { owns_aof: settings.appendonly, ..State::default() };
        if !settings.save.is_empty() {
            state.snapshot_lock = lock(&snapshot, "dbfilename", START_ATTEMPTS)?;
        }
        if settings.appendonly {
            state.aof_lock = lock_aof(settings, START_ATTEMPTS)?;
            state.replaceable = fs::read_to_string(&superseded).ok().map(FileIdentity);
        }
        if settings.cluster_enabled {
            let path = settings.dir.join(&settings.cluster_config_file);
            state.node_lock = lock(&path, "cluster-config-file", START_ATTEMPTS)?;
        }
        Ok(DataFiles(Arc::new(Shared { environment, snapshot, superseded, state: Mutex::new(state) })))
    }

    /// The path of the snapshot.
    pub fn snapshot(&self) -> &Path {
        &self.0.snapshot
    }

    /// Locks and checks the files that a CONFIG SET brings into use.
    ///
    /// # Errors
    /// The setting that cannot change, and why.
    pub fn prepare_change(&self, before: &Settings, after: &Settings) -> Result<(), (&'static str, String)> {
        if before.save.is_empty() && !after.save.is_empty() {
            self.lock_snapshot().map_err(|why| ("save", why))?;
        }
        if after.appendonly && (!before.appendonly || before.save_key_file != after.save_key_file) {
            key_file::reload_save_keys(after, &mut Vec::new()).map_err(|why| ("save-key-file", why))?;
        }
        if after.appendonly && !before.appendonly {
            self.take_aof(after).map_err(|why| ("appendonly", why))?;
        }
        Ok(())
    }

    /// Locks the snapshot, unless this process already has.
    ///
    /// # Errors
    /// Another server holds the lock.
    pub(crate) fn lock_snapshot(&self) -> Result<(), String> {
        let mut state = self.state();
        if state.snapshot_lock.is_none() {
            state.snapshot_lock = lock(self.snapshot(), "dbfilename", 1)?;
        }
        Ok(())
    }

    /// Records that this process has all data of the snapshot now on disk, so a save may replace it.
    pub fn note_current_snapshot(&self) {
        self.state().replaceable = FileIdentity::of(self.snapshot());
    }

    /// Records for later starts that the append-only file includes the data of the snapshot now on disk.
    pub fn note_superseded_snapshot(&self) {
        if let Some(FileIdentity(identity)) = FileIdentity::of(self.snapshot()) {
            // Without this record, the next process merely preserves one snapshot needlessly.
            let _ = fs::write(&self.0.superseded, identity);
        }
    }

    /// True if there is a snapshot that may hold data which this process does not have.
    pub fn has_unloaded_snapshot(&self) -> bool {
        FileIdentity::of(self.snapshot()).is_some_and(|found| self.state().replaceable.as_ref() != Some(&found))
    }

    /// If the snapshot on disk may hold data that this process has not loaded, preserves it under another name before a
    /// save replaces it.
    ///
    /// # Errors
    /// It cannot be preserved, so it must not be replaced.
    pub(crate) fn keep_unloaded_snapshot(&self) -> Result<(), String> {
        if !self.has_unloaded_snapshot() {
            return Ok(());
        }
        let shown = self.snapshot().display();
        let kept = keep::link(self.snapshot(), "kept")
            .map_err(|error| format!("cannot keep {shown}, which was not loaded: {error}; move it away"))?;
        tracing::warn!("{shown} was not loaded in full by this server; it is kept as {}", kept.display());
        self.note_current_snapshot();
        Ok(())
    }

    /// Passes the outcome of snapshot `number` to the backup that has asked for it.
    pub(crate) fn offer_to_backup(&self, number: u64, outcome: Result<FinishedSnapshot, String>) {
        // Closing a large file without a name takes long, so it happens outside the lock.
        let _earlier = self.state().for_backup.replace((number, outcome));
    }

    /// Takes what was offered for snapshot `number`.
    pub fn take_for_backup(&self, number: u64) -> Option<Result<FinishedSnapshot, String>> {
        let offer = self.state().for_backup.take();
        offer.filter(|(offered, _)| *offered == number).map(|(_, outcome)| outcome)
    }

    fn take_aof(&self, settings: &Settings) -> Result<(), String> {
        let mut state = self.state();
        // An error below must not leave a new lock behind.
        let new_lock = if state.aof_lock.is_none() { lock_aof(settings, 1)? } else { None };
        aof::prepare_begin(self.0.environment, settings, state.owns_aof)?;
        state.aof_lock = state.aof_lock.take().or(new_lock);
        state.owns_aof = true;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.environment.lock(&self.0.state)
    }
}

fn lock_aof(settings: &Settings, attempts: u32) -> Result<Option<File>, String> {
    let directory = aof::directory(settings);
    if let Err(error) = fs::create_dir(&directory)
        && error.kind() != io::ErrorKind::AlreadyExists
    {
        return Err(format!("cannot create {}: {error}; choose a writable directory with --dir", directory.display()));
    }
    lock(&directory.join(&settings.appendfilename), "appenddirname", attempts)
}

/// Locks `PATH.lock`. Returns `None` if locking is impossible, as in a read-only directory, which may still be loaded.
fn lock(path: &Path, setting: &str, attempts: u32) -> Result<Option<File>, String> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let opened = File::options().write(true).create(true).truncate(false).mode(FILE_MODE).open(&name);
    // Fall back to opening the lock file read-only, since another user may have created it.
    let locked = opened.or_else(|error| File::open(&name).map_err(|_| error)).and_then(|file| {
        for attempt in 1..=attempts {
            match flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Err(Errno::WOULDBLOCK) if attempt < attempts => std::thread::sleep(ATTEMPT_PAUSE),
                result => return result.map(|()| file).map_err(io::Error::from),
            }
        }
        Err(io::ErrorKind::WouldBlock.into())
    });
    let shown = path.display();
    match locked {
        Ok(file) => Ok(Some(file)),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
            Err(format!("another server uses {shown}; stop it, or give each server its own dir or {setting}"))
        }
        Err(error) => {
            let remedy = match error.kind() {
                io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                    "set dir to a writable directory"
                }
                _ => "make sure that no other server uses it",
            };
            tracing::warn!("cannot lock {shown}: {error}; {remedy}");
            Ok(None)
        }
    }
}
