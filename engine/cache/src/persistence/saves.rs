//! The state of snapshots and loading, shared by all cores.
//!
//! ```text
//! SAVE, BGSAVE, save points --all shards borrowed--> start
//! each core serializes some items per tick --> the server writes them to the file --> ended
//! ```
//!
//! Invariants
//! - At most one snapshot is in progress.
//! - A snapshot is on disk before it is reported as saved.
//!
//! The server owns the files, and reports the outcome here.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::Sender;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Waker;

use interface::config::SavePoint;
use keyspace::{CORES_MAX, Shards};

use crate::persistence::{AofMailbox, BackupScope, BackupSnapshot, Backups, Reload, ShutdownGate};

/// A position in a replication stream: the replication ID and the offset.
pub type StreamPosition = (String, u64);

/// Delay before a failed automatic snapshot is retried, in seconds, as in Redis.
const RETRY_S: u64 = 5;

/// The status of snapshots.
#[derive(Clone, Debug, Default)]
pub struct SaveStats {
    /// The number of the last snapshot that was started; 0 if there was none.
    pub number: u64,
    /// When the last save was started, in Unix milliseconds.
    pub began_ms: u64,
    /// Number of keys in the last save.
    pub keys: u64,
    /// The total number of changes to the dataset when the last save was started.
    pub changes_begun: u64,
    /// The time of the last successful save, in Unix seconds.
    pub saved_s: Option<u64>,
    /// The total number of changes to the dataset that the last successful save includes.
    pub changes_saved: u64,
    /// Duration of the last finished save, in seconds.
    pub took_s: Option<u64>,
    /// Number of successful saves.
    pub saves: u64,
    /// The error of the last save, if it failed.
    pub failure: Option<String>,
    /// The number of the last snapshot for the snapshot file that has ended.
    pub ended_for_file: u64,
    /// The number of the last snapshot that BGSAVE CANCEL was sent for.
    pub cancelled: u64,
    /// A save will start as soon as no snapshot is in progress.
    pub is_scheduled: bool,
    /// The scheduled save follows a flush, so it replaces a save that is in progress.
    pub follows_flush: bool,
    /// When a save is due because of a delayed flush, in Unix milliseconds.
    pub flush_due_ms: Option<u64>,
    /// The last snapshot's position in the primary's stream, and the selected database; `None` if not known exactly.
    pub position: Option<(StreamPosition, u64)>,
    /// The progress of loading.
    pub load: LoadStats,
    /// A backup waits for a snapshot to start.
    pub wanted_backup: Option<BackupScope>,
    /// The snapshot that was started for the last such request.
    pub backup: Option<BackupSnapshot>,
    /// In a cluster, the position of the last snapshot in its shard's history.
    pub shard_position: Option<String>,
    /// The last request to set the data aside.
    pub aside: Option<AsideSnapshot>,
}

/// A snapshot of data that is about to be replaced. It goes to a file of its own.
#[derive(Clone, Debug)]
pub struct AsideSnapshot {
    /// The file.
    pub path: PathBuf,
    /// Its number, once it has started.
    pub number: Option<u64>,
    /// Its outcome, once it has ended.
    pub outcome: Option<Result<(), String>>,
}

impl SaveStats {
    /// True if a snapshot to set aside has yet to start.
    pub(crate) fn wants_aside(&self) -> bool {
        self.aside.as_ref().is_some_and(|aside| aside.number.is_none())
    }

    fn yields(&self, number: u64) -> bool {
        self.backup_of(number).is_some_and(|it| it.is_temporary && it.scope == BackupScope::All { may_yield: true })
    }

    /// The backup that snapshot `number` was started for, if any.
    pub fn backup_of(&self, number: u64) -> Option<&BackupSnapshot> {
        self.backup.as_ref().filter(|backup| backup.number == number)
    }
}

/// The progress of loading a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoadStats {
    /// When loading began, in Unix seconds; 0 if it never did.
    pub began_s: u64,
    /// The size of the file.
    pub bytes: u64,
    /// Bytes read so far.
    pub loaded_bytes: u64,
    /// Number of keys loaded.
    pub keys: u64,
    /// Number of keys skipped because they had expired.
    pub expired_keys: u64,
    /// Number of keys after the AOF was replayed.
    pub keys_after_replay: u64,
    /// Bytes by which the loaded data exceeds `maxmemory`, under a policy that evicts.
    pub excess_bytes: u64,
    /// How often the AOF moved a key to the SSD, on a server without a tier.
    pub skipped_ssd_keys: u64,
}

#[derive(Debug)]
struct Shared {
    /// The number of the snapshot in progress; 0 if there is none.
    current: AtomicU64,
    is_loading: AtomicBool,
    /// The final snapshot before shutdown has started, and no client is served any more.
    is_last: AtomicBool,
    /// The snapshot in progress is for replicas, not for the snapshot file.
    is_for_replicas: AtomicBool,
    /// The bytes that all snapshots have written.
    written_bytes: AtomicU64,
    stats: Mutex<SaveStats>,
    /// The change counter of each core.
    changes: [AtomicU64; CORES_MAX],
    /// The channel to the thread that reloads the AOF.
    reloads: Mutex<Option<Sender<Reload>>>,
    watcher: OnceLock<Waker>,
    aof: Mutex<AofMailbox>,
    backups: Mutex<Backups>,
    shutdown: ShutdownGate,
}

/// A handle to the snapshot state, shared by all cores. It is read with each sweep, and for each slice of a
/// snapshot.
#[derive(Clone, Debug)]
pub struct SaveState(Arc<Shared>);

impl Default for SaveState {
    fn default() -> SaveState {
        SaveState(Arc::new(Shared {
            current: AtomicU64::new(0),
            is_loading: AtomicBool::new(false),
            is_last: AtomicBool::new(false),
            is_for_replicas: AtomicBool::new(false),
            written_bytes: AtomicU64::new(0),
            stats: Mutex::default(),
            changes: std::array::from_fn(|_| AtomicU64::new(0)),
            reloads: Mutex::default(),
            watcher: OnceLock::new(),
            aof: Mutex::default(),
            backups: Mutex::default(),
            shutdown: ShutdownGate::default(),
        }))
    }
}

impl SaveState {
    /// Has `watcher` woken when a snapshot or a load ends, and when a snapshot, reload or backup job is requested.
    pub fn watch(&self, watcher: Waker) {
        self.0.watcher.get_or_init(|| watcher);
    }

    /// Wakes the threads that wait for a change of this state.
    pub fn notify(&self) {
        self.0.watcher.get().into_iter().for_each(Waker::wake_by_ref);
    }

    fn lock(&self) -> MutexGuard<'_, SaveStats> {
        self.0.stats.lock().expect("the lock is not poisoned")
    }

    pub(crate) fn lock_reloads(&self) -> MutexGuard<'_, Option<Sender<Reload>>> {
        self.0.reloads.lock().expect("the lock is not poisoned")
    }

    /// Locks the mailbox of the AOF writer thread.
    pub fn aof_mailbox(&self) -> MutexGuard<'_, AofMailbox> {
        self.0.aof.lock().expect("the lock is not poisoned")
    }

    /// Locks the state of backups.
    pub fn backups(&self) -> MutexGuard<'_, Backups> {
        self.0.backups.lock().expect("the lock is not poisoned")
    }

    /// Asks for a snapshot as soon as none is in progress. `SaveStats::backup` describes it once it has started.
    pub fn request_backup_snapshot(&self, scope: BackupScope) {
        let mut stats = self.lock();
        (stats.wanted_backup, stats.backup) = (Some(scope), None);
        self.notify();
    }

    /// Requests a snapshot into the file `path`, or withdraws the request.
    pub fn request_aside(&self, path: Option<PathBuf>) {
        let mut stats = self.lock();
        if path.is_some() || stats.wants_aside() {
            stats.aside = path.map(|path| AsideSnapshot { path, number: None, outcome: None });
            self.notify();
        }
    }

    /// Assigns a snapshot that has just started to that request.
    pub(crate) fn note_aside_snapshot(&self, aside: AsideSnapshot, number: u64) {
        self.lock().aside = Some(AsideSnapshot { number: Some(number), ..aside });
    }

    /// Sets the position of the snapshot that has just started.
    pub(crate) fn note_shard_position(&self, position: Option<String>) {
        self.lock().shard_position = position;
    }

    /// Assigns a snapshot that has just started to the backup that waits for one.
    pub(crate) fn note_backup_snapshot(&self, snapshot: BackupSnapshot) {
        let mut stats = self.lock();
        (stats.wanted_backup, stats.backup) = (None, Some(snapshot));
    }

    /// True unless a snapshot is in progress that others have to wait for.
    pub fn may_start(&self) -> bool {
        self.current().is_none_or(|number| self.lock().yields(number))
    }

    /// The state of SHUTDOWN ABORT.
    pub fn shutdown(&self) -> &ShutdownGate {
        &self.0.shutdown
    }

    /// Schedules a save as soon as possible. Returns the number of the last snapshot that was started.
    pub fn schedule(&self, follows_flush: bool) -> u64 {
        let mut stats = self.lock();
        stats.is_scheduled = true;
        stats.follows_flush |= follows_flush;
        self.notify();
        stats.number
    }

    /// Schedules a save at a time in Unix milliseconds, provided that there are save points then. `None` cancels it.
    pub(crate) fn schedule_at(&self, at_ms: Option<u64>) {
        if std::mem::replace(&mut self.lock().flush_due_ms, at_ms) != at_ms {
            self.notify();
        }
    }

    /// True while a snapshot is in progress or has been requested.
    pub fn is_pending(&self) -> bool {
        let stats = self.lock();
        self.current().is_some() || stats.is_scheduled || stats.wanted_backup.is_some() || stats.wants_aside()
    }

    /// Cancels the running or scheduled save, and says which. Snapshots for anything else go on.
    pub fn cancel(&self) -> Option<&'static str> {
        let mut stats = self.lock();
        let is_plain =
            |it: &u64| stats.backup_of(*it).is_none() && stats.aside.as_ref().and_then(|it| it.number) != Some(*it);
        if let Some(number) = self.current().filter(is_plain).filter(|_| !self.is_for_replicas() && !self.is_last()) {
            stats.cancelled = number;
            return Some("Background saving cancelled");
        }
        (!stats.follows_flush && std::mem::take(&mut stats.is_scheduled))
            .then_some("Scheduled background saving cancelled")
    }

    /// The current status.
    pub fn stats(&self) -> SaveStats {
        self.lock().clone()
    }

    /// The number of the snapshot in progress.
    #[inline]
    pub fn current(&self) -> Option<u64> {
        Some(self.0.current.load(Ordering::Acquire)).filter(|number| *number > 0)
    }

    /// Reports the outcome of a snapshot.
    pub fn ended(&self, number: u64, result: Result<(), String>, now_s: u64) {
        let mut stats = self.lock();
        if self.current() != Some(number) {
            return;
        }
        let aside = stats.aside.as_mut().filter(|aside| aside.number == Some(number));
        let is_aside = aside.map(|aside| aside.outcome = Some(result.clone())).is_some();
        if is_aside || self.is_for_replicas() || stats.backup_of(number).is_some_and(|backup| backup.is_temporary) {
            self.0.current.store(0, Ordering::Release);
            return self.notify();
        }
        stats.ended_for_file = number;
        stats.took_s = Some(now_s.saturating_sub(stats.began_ms / 1000));
        match result {
            Ok(()) => {
                stats.saved_s = Some(now_s);
                stats.saves += 1;
                (stats.changes_saved, stats.failure) = (stats.changes_begun, None);
            }
            Err(_) if stats.cancelled == number => {}
            Err(why) => stats.failure = Some(why),
        }
        // Stored last, so that a thread that sees no snapshot in progress also sees the outcome.
        self.0.current.store(0, Ordering::Release);
        self.notify();
    }

    /// Counts bytes of a snapshot that its file or its replicas have taken.
    pub fn count_written(&self, bytes: usize) {
        self.0.written_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// The sum of all `count_written`.
    pub fn written_bytes(&self) -> u64 {
        self.0.written_bytes.load(Ordering::Relaxed)
    }

    /// True if a primary refuses writes because the last save failed, under `stop-writes-on-bgsave-error` and `save`.
    pub fn refuses_writes(&self, is_stopping_writes: bool, points: &[SavePoint]) -> bool {
        is_stopping_writes && !points.is_empty() && self.has_failed()
    }

    /// True if the last save failed.
    pub fn has_failed(&self) -> bool {
        self.lock().failure.is_some()
    }

    /// True if the snapshot in progress is for replicas.
    pub fn is_for_replicas(&self) -> bool {
        self.0.is_for_replicas.load(Ordering::Acquire)
    }

    /// True once the final snapshot before shutdown has started.
    pub fn is_last(&self) -> bool {
        self.0.is_last.load(Ordering::Acquire)
    }

    /// Whether the final snapshot succeeded; `None` until it has ended.
    pub fn last_outcome(&self) -> Option<bool> {
        (self.is_last() && self.current().is_none()).then(|| self.lock().failure.is_none())
    }

    /// Cancels the shutdown after its final snapshot.
    pub fn cancel_last(&self) {
        self.0.is_last.store(false, Ordering::Release);
    }

    /// True while the dataset is being loaded.
    pub fn is_loading(&self) -> bool {
        self.0.is_loading.load(Ordering::Acquire)
    }

    /// Starts or ends the loading state.
    pub fn set_loading(&self, is_loading: bool) {
        if !is_loading {
            // Loaded data is already persisted.
            let changes = self.changes();
            self.lock().changes_saved = changes;
        }
        self.0.is_loading.store(is_loading, Ordering::Release);
        self.notify();
    }

    /// Updates the progress of loading.
    pub fn note_load(&self, note: impl FnOnce(&mut LoadStats)) {
        note(&mut self.lock().load);
    }

    fn changes(&self) -> u64 {
        self.0.changes.iter().map(|changes| changes.load(Ordering::Relaxed)).sum()
    }

    /// True if a save should start: one is scheduled, or a save point is reached.
    pub(crate) fn is_due(&self, points: &[SavePoint], started_s: u64, now_ms: u64) -> bool {
        if self.is_loading() || self.is_last() {
            return false;
        }
        let (stats, now_s) = (self.lock(), now_ms / 1000);
        let is_flushed =
            stats.follows_flush || !points.is_empty() && stats.flush_due_ms.is_some_and(|at_ms| at_ms <= now_ms);
        if let Some(number) = self.current() {
            let is_requested = stats.is_scheduled || stats.wants_aside();
            return is_flushed && !self.is_for_replicas() || is_requested && stats.yields(number);
        }
        if is_flushed || stats.is_scheduled || stats.wanted_backup.is_some() || stats.wants_aside() {
            return true;
        }
        if points.is_empty() {
            return false;
        }
        let changes = self.changes().saturating_sub(stats.changes_saved);
        // A wall clock that is set back must not delay saves by as much.
        let since_s = now_s.abs_diff(stats.saved_s.unwrap_or(started_s));
        let is_backing_off = stats.failure.is_some() && now_s.abs_diff(stats.began_ms / 1000) < RETRY_S;
        // While writes are refused, no save point would ever be reached.
        let has_failed = stats.failure.is_some();
        !is_backing_off && points.iter().any(|it| has_failed || changes >= it.changes && since_s >= it.seconds)
    }

    /// Records the start of a snapshot, and returns its number. `sums` has each core's change counter and key count.
    pub(crate) fn start(
        &self,
        is_for_replicas: bool,
        sums: &[[u64; 2]],
        position: Option<(StreamPosition, u64)>,
        now_ms: u64,
    ) -> u64 {
        let mut stats = self.lock();
        stats.number += 1;
        stats.position = position;
        if !is_for_replicas {
            stats.began_ms = now_ms;
            (stats.is_scheduled, stats.follows_flush) = (false, false);
            stats.flush_due_ms.take_if(|at_ms| *at_ms <= now_ms);
            stats.changes_begun = sums.iter().map(|[changes, _]| changes).sum();
            stats.keys = sums.iter().map(|[_, keys]| keys).sum();
        }
        let number = stats.number;
        self.0.is_for_replicas.store(is_for_replicas, Ordering::Release);
        // Stored under the lock, because the previous snapshot may be ending concurrently.
        self.0.current.store(number, Ordering::Release);
        number
    }

    /// Marks the snapshot in progress as the final one before shutdown.
    pub(crate) fn mark_last(&self) {
        self.0.is_last.store(true, Ordering::Release);
    }

    /// Publishes a core's change counter for the save points; called with each sweep.
    pub(crate) fn sample_changes(&self, shards: &Shards) {
        self.0.changes[shards.core().index()].store(shards.changes(), Ordering::Relaxed);
    }
}
