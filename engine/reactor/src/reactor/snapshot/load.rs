//! Stores a core's part of a snapshot, one batch per tick. The thread that reads the file splits it by core.
//!
//! Invariant: no core serves data until every core has loaded its keys.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, TryRecvError};
use std::sync::{Arc, Mutex};

use cache::{Cache, LoadOutcome, LoadedItem, LoadedKeys, PartialValue, Progress};
use environment::Environment;

/// How long loading waits for an SSD that accepts no writes.
const SSD_WAIT_US_MAX: u64 = 10_000_000;

/// An entry read from a snapshot.
pub enum Loaded {
    /// A key that this core owns.
    Item {
        /// Its database.
        database: usize,
        /// The key.
        key: Vec<u8>,
        /// Its expiry time, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// Its Pinion-specific metadata.
        notes: cache::rdb::KeyAux,
        /// Its value, in RDB encoding.
        value: Vec<u8>,
    },
    /// A leading chunk of the next item's value. The last chunk arrives with the item.
    Chunk(Vec<u8>),
    /// The source code of a function library.
    Library(Vec<u8>),
    /// An index of a database. Every core gets it before the keys.
    Index(usize, Arc<dyn cache::Index>),
    /// An update of the compression dictionaries. Every core gets it before the keys that need it.
    Dictionaries(Arc<[u8]>),
}

/// The result of a load, summed over all cores.
// Atomics and a Mutex: the cores write, and the loading thread reads at the end.
#[derive(Debug, Default)]
pub struct LoadReport {
    /// Notified when a core has finished.
    pub environment: Environment,
    /// Cores that have finished.
    pub done: AtomicUsize,
    /// Keys stored.
    pub stored: AtomicU64,
    /// Keys that had already expired.
    pub expired: AtomicU64,
    /// Keys that did not fit into memory.
    pub no_room: AtomicU64,
    /// Keys evicted during the load and not taken by an SSD tier.
    pub evicted: AtomicU64,
    /// Set before the load. A key that does not fit then counts as evicted instead of being an error, and the SSD is
    /// read back, so that `evicted` is exact.
    pub is_restore: AtomicBool,
    /// The first error.
    pub error: Mutex<Option<String>>,
}

/// A core's stream of snapshot entries.
pub struct SnapshotInput {
    /// Batches of entries from the loading thread. The channel disconnects at the end of the file.
    batches: Receiver<Vec<Loaded>>,
    /// The rest of the current batch.
    batch: std::vec::IntoIter<Loaded>,
    partial: PartialValue,
    /// Shared by all cores.
    report: Arc<LoadReport>,
    /// `Shards::dropped_items` and the number of expired keys before the first key was loaded.
    before: Option<[u64; 2]>,
    /// The keys that this core was to store, and those that it still has afterwards.
    stored_count: u64,
    found: LoadedKeys,
    /// When the SSD tier began to lag behind, in monotonic microseconds.
    lagging_since_us: Option<u64>,
    is_done: bool,
}

impl SnapshotInput {
    /// Creates a source that reads `batches` and counts in `report`.
    pub fn new(batches: Receiver<Vec<Loaded>>, report: Arc<LoadReport>) -> SnapshotInput {
        let (batch, partial) = (Vec::new().into_iter(), PartialValue::default());
        SnapshotInput {
            batches,
            batch,
            partial,
            report,
            before: None,
            stored_count: 0,
            found: LoadedKeys::default(),
            lagging_since_us: None,
            is_done: false,
        }
    }

    /// True once every entry has been stored.
    pub fn is_done(&self) -> bool {
        self.is_done
    }

    /// Stores the rest of a batch, which is about a millisecond of work. Returns true if more work is ready.
    pub fn advance(&mut self, cache: &mut Cache, now_us: u64) -> bool {
        let before =
            *self.before.get_or_insert_with(|| [cache.shards.dropped_items(), cache.shards.removal_counts().expired]);
        if self.batch.len() == 0 {
            match self.batches.try_recv() {
                Ok(batch) => self.batch = batch.into_iter(),
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Disconnected) => return self.finish(cache, before, now_us),
            }
        }
        while !self.waits_for_snapshot(cache) && !self.waits_for_room(cache, now_us) {
            let Some(loaded) = self.batch.next() else { return true };
            if let Err(error) = self.store(cache, loaded)
                && let Ok(mut first) = self.report.error.lock()
            {
                first.get_or_insert(error);
            }
        }
        false
    }

    /// Counts the keys that were lost, and then reports the end. Returns true if more work is ready.
    fn finish(&mut self, cache: &mut Cache, [dropped_before, expired_before]: [u64; 2], now_us: u64) -> bool {
        // Discard any incomplete value: a truncated file may end in the middle of one.
        self.partial = PartialValue::default();
        cache.shards.charge_partial_value(0);
        let evicted = if self.report.is_restore.load(Ordering::Relaxed) {
            let may_wait = now_us - *self.lagging_since_us.get_or_insert(now_us) < SSD_WAIT_US_MAX;
            let progress = cache.shards.count_loaded(&mut self.found, may_wait);
            self.lagging_since_us.take_if(|_| progress != Progress::Waiting);
            if progress != Progress::Done {
                return progress != Progress::Waiting;
            }
            self.stored_count.saturating_sub(self.found.count.saturating_sub(expired_before))
        } else {
            cache.shards.dropped_items().saturating_sub(dropped_before)
        };
        self.report.evicted.fetch_add(evicted, Ordering::Relaxed);
        self.report.done.fetch_add(1, Ordering::AcqRel);
        self.report.environment.notify();
        self.is_done = true;
        true
    }

    /// True while a snapshot still needs the data that this load replaces, and both may not fit.
    pub fn waits_for_snapshot(&self, cache: &Cache) -> bool {
        let memory = cache.shards.memory();
        !self.is_done && cache.shards.snapshot().is_some() && memory.accounted_bytes() > memory.even_usable_bytes() / 2
    }

    /// True while storing another key would evict one that the SSD tier cannot take yet, or that is about to shrink.
    fn waits_for_room(&mut self, cache: &Cache, now_us: u64) -> bool {
        let observers = &cache.shards.observers;
        let is_lagging =
            observers.is_tier_backlogged() || observers.has_waiting_demotions() || cache.shards.awaits_compression();
        self.lagging_since_us = is_lagging.then(|| self.lagging_since_us.unwrap_or(now_us));
        self.lagging_since_us.is_some_and(|since_us| now_us - since_us < SSD_WAIT_US_MAX)
    }

    fn store(&mut self, cache: &mut Cache, loaded: Loaded) -> Result<(), String> {
        let (database, key, expires_at_ms, notes, value) = match loaded {
            Loaded::Library(code) => return cache::load_functions(cache, &code).map(drop),
            Loaded::Index(database, index) => {
                if !cache.load_index(database, &index) && cache.shards.core().index() == 0 {
                    tracing::warn!("skipped the index \"{}\": a cluster has no search", index.name().escape_ascii());
                }
                return Ok(());
            }
            Loaded::Dictionaries(update) => {
                cache.shards.follow_dictionaries(&update);
                return Ok(());
            }
            Loaded::Chunk(chunk) => {
                cache.load_chunk(&mut self.partial, &chunk);
                return Ok(());
            }
            Loaded::Item { database, key, expires_at_ms, notes, value } => (database, key, expires_at_ms, notes, value),
        };
        let item = LoadedItem { key: &key, expires_at_ms, notes: &notes, value: &value };
        let name = || String::from_utf8_lossy(&key).escape_debug().to_string();
        let is_restore = self.report.is_restore.load(Ordering::Relaxed);
        let outcome = cache.load(&mut self.partial, database, item);
        self.stored_count += u64::from(outcome != LoadOutcome::Expired);
        let count = match outcome {
            LoadOutcome::Stored => &self.report.stored,
            LoadOutcome::Expired => &self.report.expired,
            LoadOutcome::NoRoom if is_restore => &self.report.stored,
            LoadOutcome::NoRoom => &self.report.no_room,
            LoadOutcome::KeyTooLong => {
                return Err(format!("a key has {} bytes, and at most 16384 are possible here", key.len()));
            }
            LoadOutcome::ValueTooLong(bytes) if is_restore => {
                tracing::warn!("key \"{}\" is skipped: its value of {bytes} bytes is too long for maxmemory", name());
                &self.report.stored
            }
            LoadOutcome::ValueTooLong(bytes) => {
                let (key, most) = (name(), cache.loaded_bytes_max());
                return Err(format!(
                    "the value of key \"{key}\" has {bytes} bytes, and at most {most} are possible; raise maxmemory"
                ));
            }
            LoadOutcome::Unreadable => return Err(format!("the value of key \"{}\" cannot be read", name())),
        };
        count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
