//! Blocks a core between a write and its reply.
//!
//! With `appendfsync always` the core waits for the fsync. With any setting it waits while too many bytes are queued
//! for the propagation thread, which provides backpressure.
//!
//! Invariant: a write that follows the reply to CONFIG SET is treated by the new `appendonly` and `appendfsync`.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

use crate::settings::{AppendSync, LiveSettings};

/// The queue limit is `maxmemory` divided by this, clamped to `QUEUED_BYTES`. Chunks are not charged while the
/// propagation thread is blocked, and eviction could not keep up with a larger burst.
const QUEUED_SHARE: u64 = 64;
const QUEUED_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=64 << 20;
/// How often a waiting core rechecks its condition without being notified.
const RECHECK_EVERY: Duration = Duration::from_millis(100);

/// The state shared by the cores and the propagation thread.
pub struct WriteBarrier {
    live: LiveSettings,
    /// An AOF is open, and has its base file. Without one it cannot be loaded, so an fsync would protect nothing.
    has_aof: AtomicBool,
    /// A revision of the settings, shifted left by one. The lowest bit is set if they ask for an fsync of every write.
    policy: AtomicU64,
    queued_bytes: AtomicUsize,
    queued_bytes_max: AtomicUsize,
    /// For each core, the number of its chunks that are on disk; `None` once the barrier is closed.
    synced_chunks: Mutex<Option<Vec<u64>>>,
    changed: Condvar,
}

impl WriteBarrier {
    /// Creates a barrier that has the largest queue limit and does not make cores wait for fsync.
    pub fn new(core_count: usize, live: LiveSettings) -> WriteBarrier {
        WriteBarrier {
            live,
            has_aof: AtomicBool::new(false),
            policy: AtomicU64::new(u64::MAX),
            queued_bytes: AtomicUsize::new(0),
            queued_bytes_max: AtomicUsize::new(*QUEUED_BYTES.end() as usize),
            synced_chunks: Mutex::new(Some(vec![0; core_count])),
            changed: Condvar::new(),
        }
    }

    /// Derives the queue limit from `maxmemory`; `u64::MAX` stands for no memory limit.
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        let bytes_max = (limit_bytes / QUEUED_SHARE).clamp(*QUEUED_BYTES.start(), *QUEUED_BYTES.end());
        self.queued_bytes_max.store(bytes_max as usize, Ordering::Release);
    }

    fn queued_bytes_max(&self) -> usize {
        self.queued_bytes_max.load(Ordering::Acquire)
    }

    /// The size of the chunks in the queue.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Sets whether there is an AOF that a restart could load.
    pub fn set_has_aof(&self, has_aof: bool) {
        if self.has_aof.swap(has_aof, Ordering::AcqRel) && !has_aof {
            self.changed.notify_all();
        }
    }

    /// True if cores wait for the fsync of their writes.
    pub fn waits_for_fsync(&self) -> bool {
        if !self.has_aof.load(Ordering::Acquire) {
            return false;
        }
        let (revision, policy) = (self.live.revision(), self.policy.load(Ordering::Relaxed));
        if policy >> 1 == revision { policy & 1 == 1 } else { self.read_policy(revision) }
    }

    /// Reads the settings, which are at least as new as `revision`. True if they ask for an fsync of every write.
    #[cold]
    fn read_policy(&self, revision: u64) -> bool {
        let settings = self.live.settings();
        let is_always = settings.appendonly && settings.appendfsync == AppendSync::Always;
        self.policy.store(revision << 1 | u64::from(is_always), Ordering::Relaxed);
        self.changed.notify_all();
        is_always
    }

    /// Accounts for a chunk that a core is about to queue. True if the core must call `wait` before it replies.
    pub fn enqueue(&self, bytes: usize) -> bool {
        let queued_bytes = self.queued_bytes.fetch_add(bytes, Ordering::AcqRel) + bytes;
        self.waits_for_fsync() || queued_bytes > self.queued_bytes_max()
    }

    /// Accounts for a chunk that has left the queue.
    pub fn dequeue(&self, bytes: usize) {
        let before = self.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
        let low_watermark = self.queued_bytes_max() / 2;
        if before > low_watermark && before - bytes <= low_watermark {
            self.changed.notify_all();
        }
    }

    /// Blocks until `chunk_count` chunks of `core` are on disk or, without fsync, until the queue is half empty.
    pub fn wait(&self, core: usize, chunk_count: u64) {
        let mut synced = self.synced_chunks.lock().expect("the lock is not poisoned");
        while let Some(counts) = &*synced {
            let has_room =
                !self.waits_for_fsync() && self.queued_bytes.load(Ordering::Acquire) <= self.queued_bytes_max() / 2;
            if counts[core] >= chunk_count || has_room {
                return;
            }
            synced = self.changed.wait_timeout(synced, RECHECK_EVERY).expect("the lock is not poisoned").0;
        }
    }

    /// Records how many chunks of each core are on disk.
    pub fn mark_synced(&self, chunk_counts: &[u64]) {
        if let Some(synced) = &mut *self.synced_chunks.lock().expect("the lock is not poisoned") {
            synced.copy_from_slice(chunk_counts);
        }
        self.changed.notify_all();
    }

    /// Releases all cores for good, when the propagation thread exits.
    pub fn close(&self) {
        *self.synced_chunks.lock().expect("the lock is not poisoned") = None;
        self.changed.notify_all();
    }
}
