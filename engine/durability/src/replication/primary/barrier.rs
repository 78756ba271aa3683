//! Makes the cores wait for the propagation thread.
//!
//! With `appendfsync always` their replies wait for the fsync. With any setting a core blocks while too many bytes are
//! queued, which provides backpressure.
//!
//! Invariants
//! - A write that follows the reply to CONFIG SET is treated by the new `appendonly` and `appendfsync`.
//! - A core asks to be woken before it reads the synced count, so it misses no fsync.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering, fence};

use environment::FOREVER;
use reactor::WakingSender;
use settings::{AppendSync, LiveSettings};

/// The queue limit is `maxmemory` divided by this, clamped to `QUEUED_BYTES`. Chunks are not charged while the
/// propagation thread is blocked, and eviction could not keep up with a larger burst.
const QUEUED_SHARE: u64 = 64;
const QUEUED_BYTES: std::ops::RangeInclusive<u64> = 1 << 20..=64 << 20;

/// The state shared by the cores and the propagation thread.
pub struct WriteBarrier {
    live: LiveSettings,
    /// An AOF is open, and has its base file. Without one it cannot be loaded, so an fsync would protect nothing.
    has_aof: AtomicBool,
    /// A revision of the settings, shifted left by one. The lowest bit is set if they ask for an fsync of every write.
    policy: AtomicU64,
    queued_bytes: AtomicUsize,
    queued_bytes_max: AtomicUsize,
    /// The number of events that have been sent or are about to be, and how many of the first ones are on disk.
    sent_count: AtomicU64,
    synced_count: AtomicU64,
    /// For each core, whether it has asked to be woken after the next fsync, and its inbox.
    sleepers: Vec<(AtomicBool, WakingSender)>,
    is_closed: AtomicBool,
}

impl WriteBarrier {
    /// Creates a barrier that has the largest queue limit and does not make cores wait for fsync.
    pub fn new(live: LiveSettings, inboxes: &[WakingSender]) -> WriteBarrier {
        WriteBarrier {
            live,
            has_aof: AtomicBool::new(false),
            policy: AtomicU64::new(u64::MAX),
            queued_bytes: AtomicUsize::new(0),
            queued_bytes_max: AtomicUsize::new(*QUEUED_BYTES.end() as usize),
            sent_count: AtomicU64::new(0),
            synced_count: AtomicU64::new(0),
            sleepers: inboxes.iter().map(|inbox| (AtomicBool::new(false), inbox.clone())).collect(),
            is_closed: AtomicBool::new(false),
        }
    }

    /// Derives the queue limit from `maxmemory`; `u64::MAX` stands for no memory limit.
    pub fn set_memory_limit(&self, limit_bytes: u64) {
        let bytes_max = (limit_bytes / QUEUED_SHARE).clamp(*QUEUED_BYTES.start(), *QUEUED_BYTES.end());
        if self.queued_bytes_max.swap(bytes_max as usize, Ordering::AcqRel) < bytes_max as usize {
            self.live.environment().notify();
        }
    }

    /// The queue limit.
    pub fn queued_bytes_max(&self) -> usize {
        self.queued_bytes_max.load(Ordering::Acquire)
    }

    /// The size of the chunks in the queue.
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Ordering::Relaxed)
    }

    /// Sets whether there is an AOF that a restart could load.
    pub fn set_has_aof(&self, has_aof: bool) {
        if self.has_aof.swap(has_aof, Ordering::AcqRel) != has_aof {
            self.wake_sleepers();
        }
    }

    /// True if replies wait for the fsync of earlier writes.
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
        is_always
    }

    /// Accounts for an event that is about to be queued. True if the queue is full, so that a core must call `wait`.
    pub fn enqueue(&self, bytes: usize) -> bool {
        self.sent_count.fetch_add(1, Ordering::AcqRel);
        self.queued_bytes.fetch_add(bytes, Ordering::AcqRel) + bytes > self.queued_bytes_max()
    }

    /// A number of events that includes all those sent so far.
    pub fn sent_count(&self) -> u64 {
        self.sent_count.load(Ordering::Acquire)
    }

    /// The numbers of the events that replies have to wait for, if there are any.
    pub fn unsynced(&self) -> Option<Range<u64>> {
        let events = self.waits_for_fsync().then(|| self.synced_count.load(Ordering::Acquire)..self.sent_count());
        events.filter(|events| !events.is_empty())
    }

    /// Accounts for a chunk that has left the queue.
    pub fn dequeue(&self, bytes: usize) {
        let before = self.queued_bytes.fetch_sub(bytes, Ordering::AcqRel);
        let low_watermark = self.queued_bytes_max() / 2;
        if before > low_watermark && before - bytes <= low_watermark {
            self.live.environment().notify();
        }
    }

    /// Blocks until the queue is half empty.
    pub fn wait(&self) {
        let has_room = || self.queued_bytes.load(Ordering::Acquire) <= self.queued_bytes_max() / 2;
        self.live.environment().wait_until(FOREVER, || has_room() || self.is_closed.load(Ordering::Acquire));
    }

    /// Records that the first `count` events are on disk.
    pub fn mark_synced(&self, count: u64) {
        self.synced_count.fetch_max(count, Ordering::Release);
        self.wake_sleepers();
    }

    /// Makes the next fsync wake `core`. Returns false if the first `count` events need none.
    pub fn wake_after_sync(&self, core: usize, count: u64) -> bool {
        self.sleepers[core].0.store(true, Ordering::Relaxed);
        // Pairs with the fence in `wake_sleepers`.
        fence(Ordering::SeqCst);
        self.unsynced().is_some_and(|events| events.start < count)
    }

    /// Wakes the cores whose replies wait, because they may not have to any longer.
    pub fn wake_sleepers(&self) {
        fence(Ordering::SeqCst);
        for (is_waiting, inbox) in &self.sleepers {
            if is_waiting.load(Ordering::Relaxed) && is_waiting.swap(false, Ordering::Relaxed) {
                inbox.wake();
            }
        }
    }

    /// Releases all cores for good, when the propagation thread exits.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.live.environment().notify();
    }
}
