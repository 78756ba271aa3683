//! The replica role: state shared between the cores and the thread that runs the link to the primary.
//!
//! ```text
//! REPLICAOF host port --all shards borrowed--> only the primary's connection writes; no active expiry
//! REPLICAOF NO ONE    --all shards borrowed--> no further command of the primary runs; clients may write
//! ```
//!
//! Invariants
//! - The primary's commands see no key as expired, because the primary propagates expiry itself. Other clients do not
//!   see expired keys.
//! - A replica never evicts, regardless of `maxmemory`: the stream contains commands such as INCR, which need the old
//!   value.
//!
//! The server owns the socket, and passes the primary's commands in like those of a client.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::Waker;

use crate::persistence::StreamPosition;

/// The address of a primary.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Primary {
    /// The host, as configured.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// The status of the link to the primary.
#[derive(Clone, Debug, Default)]
pub struct ReplicaLinkStats {
    /// The primary; `None` if this server is not a replica.
    pub primary: Option<Primary>,
    /// The IP address that the host resolved to.
    pub ip: String,
    /// The link is up and streaming commands.
    pub is_connected: bool,
    /// The handshake has succeeded, and the link is not up yet. A primary answers PSYNC only when its snapshot starts.
    pub is_awaiting_sync: bool,
    /// A full sync is in progress.
    pub is_syncing: bool,
    /// The primary is still sending the items on its SSD.
    pub is_receiving_ssd_items: bool,
    /// The replication offset.
    pub offset: u64,
    /// The primary's replication ID.
    pub replication_id: String,
    /// When data last arrived, in Unix milliseconds.
    pub heard_ms: u64,
    /// When the link went down, in Unix milliseconds.
    pub down_since_ms: u64,
    /// The link was halted on request, and no command of the stream is in flight.
    pub has_halted: bool,
    /// This replica has every write that the primary acknowledged before this time on the primary's clock; 0 if
    /// unknown.
    pub whole_until_ms: u64,
    /// The snapshot of a full sync has arrived and passed its checks, so it may replace the data.
    pub has_snapshot: bool,
    /// In a cluster, the position of the data that the latest full sync set out to replace.
    pub replaced: cluster::Position,
    /// The stream position that the dataset matches exactly, and the database selected there. `None` while commands are
    /// in flight, or if it is unknown.
    pub applied: Option<(StreamPosition, u64)>,
    /// Identifies the current connection: offsets of different connections may belong to different streams. 0 until
    /// this replica has synced for the first time.
    pub link_number: u64,
    /// The offset up to which the stream is synced to this server's append-only file; 0: none.
    pub fsynced_offset: u64,
    /// The command at which replication stopped, and its error; `None` once the link is up again.
    pub apply_error: Option<String>,
    /// What the primary has that Pinion lacks, if that ended the last attempt. It names no key.
    pub unsupported: Option<String>,
    /// Bytes received from primaries, snapshots included.
    pub input_bytes: u64,
}

/// The primary that the replica link should connect to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkTarget {
    /// Incremented with every change of the target.
    pub revision: u64,
    /// Number of promotions. Writes accepted after a promotion are unknown to any primary.
    pub promotions: u64,
    /// The primary; `None` if this server is not a replica.
    pub primary: Option<Primary>,
    /// A failover is in progress: the target is still this server's replica, and is to be promoted in its place.
    pub takes_over: bool,
}

/// Interrupts blocking I/O on the link.
type Interrupt = Box<dyn Fn() + Send>;

#[derive(Default)]
struct Shared {
    tail: super::SharedTail,
    stats: Mutex<ReplicaLinkStats>,
    target: Mutex<(LinkTarget, Option<Interrupt>)>,
    watcher: OnceLock<Waker>,
    /// The runtime supports the replica role.
    is_enabled: AtomicBool,
    /// The link must stay down for now.
    must_halt: AtomicBool,

    /// The server is shutting down, and applies no more of the stream.
    is_stopping: AtomicBool,
    /// The number of cores on which items wait in memory for the SSD.
    slow_ssds: AtomicU64,
    /// The SSD tier lacks the primary's items, so a partial resync is not enough.
    lacks_ssd_items: AtomicBool,
    input_bytes: AtomicU64,
    /// The replication position and selected database that were stored with the files loaded at startup.
    restored: Mutex<Option<(StreamPosition, u64)>>,
}

/// A handle to the replica role's state, shared by all cores and the link's thread. Ordinary requests never read it.
#[derive(Clone, Default)]
pub struct ReplicaRole(Arc<Shared>);

impl fmt::Debug for ReplicaRole {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Following").field(&self.stats()).finish()
    }
}

impl ReplicaRole {
    /// Records that a core's SSD tier has fallen behind, or has caught up again.
    pub(crate) fn count_slow_ssd(&self, is_behind: bool) {
        if is_behind {
            self.0.slow_ssds.fetch_add(1, Ordering::Relaxed);
        } else if self.0.slow_ssds.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.notify();
        }
    }

    /// What this replica has kept of its primary's stream.
    pub fn tail(&self) -> &super::SharedTail {
        &self.0.tail
    }

    /// True while items wait in memory for the SSD. Whoever sends more of them in bulk should pause.
    pub fn is_ssd_behind(&self) -> bool {
        self.0.slow_ssds.load(Ordering::Relaxed) > 0
    }

    /// Sets whether the primary has to send its SSD items even after a partial resync.
    pub fn set_lacks_ssd_items(&self, lacks_them: bool) {
        self.0.lacks_ssd_items.store(lacks_them, Ordering::Release);
    }

    /// The value of `set_lacks_ssd_items`.
    pub fn lacks_ssd_items(&self) -> bool {
        self.0.lacks_ssd_items.load(Ordering::Acquire)
    }

    fn lock(&self) -> MutexGuard<'_, ReplicaLinkStats> {
        self.0.stats.lock().expect("the lock is not poisoned")
    }

    /// The current status.
    pub fn stats(&self) -> ReplicaLinkStats {
        ReplicaLinkStats { input_bytes: self.0.input_bytes.load(Ordering::Relaxed), ..self.lock().clone() }
    }

    /// Counts bytes received from the primary.
    pub fn count_input(&self, bytes: u64) {
        self.0.input_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Resets the counters, for CONFIG RESETSTAT.
    pub fn reset_stats(&self) {
        self.0.input_bytes.store(0, Ordering::Relaxed);
    }

    /// Records how far the stream of connection `link_number` is synced to the append-only file.
    pub fn note_fsynced(&self, link_number: u64, offset: u64) {
        let mut stats = self.lock();
        if stats.link_number == link_number {
            stats.fsynced_offset = offset;
        }
    }

    /// Records the replication position that was stored with the files loaded at startup. Call it only if they were
    /// loaded without any loss.
    pub fn set_restored(&self, position: Option<(StreamPosition, u64)>) {
        *self.0.restored.lock().expect("the lock is not poisoned") = position;
    }

    /// Takes the position of `set_restored`.
    pub fn take_restored(&self) -> Option<(StreamPosition, u64)> {
        self.0.restored.lock().expect("the lock is not poisoned").take()
    }

    /// Closes the link before a shutdown, so that the final files match one offset. True once no command of the
    /// primary is in flight.
    pub fn pause_for_shutdown(&self) -> bool {
        self.set_pause(&self.0.is_stopping, true);
        !self.lock().is_connected
    }

    /// True from `pause_for_shutdown` on, unless the shutdown was abandoned.
    pub fn is_stopping(&self) -> bool {
        self.0.is_stopping.load(Ordering::Acquire)
    }

    /// Runs `change` unless a shutdown has begun; a later shutdown sees its effect. Returns whether it ran.
    pub fn unless_stopping(&self, change: impl FnOnce()) -> bool {
        // Holding this lock prevents a race with `pause_for_shutdown`, which takes it after setting the flag.
        let _stats = self.lock();
        (!self.is_stopping()).then(change).is_some()
    }

    /// Reconnects after a shutdown was abandoned.
    pub fn resume_after_shutdown(&self) {
        self.set_pause(&self.0.is_stopping, false);
    }

    fn lock_target(&self) -> MutexGuard<'_, (LinkTarget, Option<Interrupt>)> {
        self.0.target.lock().expect("the lock is not poisoned")
    }

    /// Updates the status, unless the target has changed since `revision`.
    pub fn update_stats(&self, revision: u64, note: impl FnOnce(&mut ReplicaLinkStats)) {
        let target = self.lock_target();
        if target.0.revision == revision {
            note(&mut self.lock());
        }
    }

    /// Declares that the runtime supports the replica role.
    pub fn enable(&self) {
        self.0.is_enabled.store(true, Ordering::Release);
    }

    /// Sets or clears the primary.
    pub fn set_target(&self, primary: Option<Primary>) {
        self.set_target_as(primary, false);
    }

    /// Like `set_target`; see `LinkTarget::takes_over`.
    pub(crate) fn set_target_as(&self, primary: Option<Primary>, takes_over: bool) {
        let mut guard = self.lock_target();
        let (target, interrupt) = &mut *guard;
        target.revision += 1;
        target.promotions += u64::from(primary.is_none());
        target.primary.clone_from(&primary);
        target.takes_over = takes_over;
        self.0.must_halt.store(false, Ordering::Release);
        // Keep the offset when switching primaries: the data stays until the new primary replaces it, and a failover
        // compares the replicas' offsets to choose the next primary.
        let ReplicaLinkStats { offset, link_number, .. } =
            if primary.is_some() { self.stats() } else { ReplicaLinkStats::default() };
        *self.lock() = ReplicaLinkStats { primary, offset, link_number, ..ReplicaLinkStats::default() };
        if let Some(interrupt) = interrupt.take() {
            interrupt();
        }
        self.notify();
    }

    /// Calls `interrupt` when the target changes from `revision`, or immediately if it already has.
    pub fn interrupt_with(&self, revision: u64, interrupt: Interrupt) {
        let mut target = self.lock_target();
        if target.0.revision == revision && !self.must_halt() {
            target.1 = Some(interrupt);
        } else {
            interrupt();
        }
    }

    /// Takes the link down and keeps it down, or allows it to reconnect.
    pub fn halt(&self, must_halt: bool) {
        self.set_pause(&self.0.must_halt, must_halt);
    }

    fn set_pause(&self, reason: &AtomicBool, must_halt: bool) {
        if reason.swap(must_halt, Ordering::AcqRel) == must_halt {
            return;
        }
        if must_halt {
            self.interrupt();
        }
        self.notify();
    }

    /// Closes the link to the primary.
    fn interrupt(&self) {
        let interrupt = self.lock_target().1.take();
        interrupt.into_iter().for_each(|interrupt| interrupt());
    }

    /// True if the link must stay down for now.
    pub fn must_halt(&self) -> bool {
        self.0.must_halt.load(Ordering::Acquire) || self.0.is_stopping.load(Ordering::Acquire)
    }

    /// The revision of the current target.
    pub fn revision(&self) -> u64 {
        self.lock_target().0.revision
    }

    /// True if the target has not changed since `revision`.
    pub fn is_current(&self, revision: u64) -> bool {
        self.lock_target().0.revision == revision
    }

    /// The primary that this server should replicate.
    pub fn target(&self) -> LinkTarget {
        self.lock_target().0.clone()
    }

    /// Has `watcher` woken when the target changes, replication halts or resumes, or an SSD catches up.
    pub fn watch(&self, watcher: Waker) {
        self.0.watcher.get_or_init(|| watcher);
    }

    fn notify(&self) {
        self.0.watcher.get().into_iter().for_each(Waker::wake_by_ref);
    }

    /// True if the runtime supports the replica role.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_enabled.load(Ordering::Acquire)
    }
}
