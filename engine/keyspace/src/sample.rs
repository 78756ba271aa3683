//! Samples keys by their hash, and passes all that happens to them to the advisor.
//!
//! Invariants
//! - A key that is not sampled costs one multiplication and one comparison.
//! - A core never waits for the advisor. Batches that do not fit into the queue are dropped and counted.

use std::sync::atomic::{AtomicU16, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};

use compression::{Samples, VALUE_BYTES};
use item::Key;
use l1::Tuning;

/// The threshold at which every key is sampled.
pub const SAMPLE_ALL: u64 = 1 << 32;
/// A sample has at most this much of its key.
const NAME_BYTES_MAX: usize = 64;
const BATCH_SAMPLES: usize = 256;
const QUEUED_BATCHES: usize = 32;
/// A hit is added to an equal one among this many of the last samples, so a hot key does not flood the queue.
const MERGED_SAMPLES: usize = 4;
const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;

/// What has happened to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SampleKind {
    /// A read found it in memory.
    Hit,
    /// A read found it on the SSD.
    SsdHit,
    /// A read waited for an origin, which had it.
    Fetched,
    /// A read did not find it.
    Miss,
    /// Its value or its TTL was changed.
    Write,
    /// It was deleted or invalidated. Expiry and eviction are not reported.
    Delete,
    /// All keys of the keyspace were deleted.
    Flush,
}

/// One event.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// Identifies the key within its keyspace. It is sampled if the upper half is below the threshold.
    pub hash: u64,
    /// The number of its keyspace.
    pub keyspace: u16,
    /// What has happened.
    pub kind: SampleKind,
    /// How often, for hits.
    pub count: u32,
    /// When, in Unix milliseconds.
    pub at_ms: u64,
    /// The item afterwards; all zero if there is none.
    pub item: SampledItem,
    name_len: u8,
}

/// What the advisor knows of an item.
#[derive(Clone, Copy, Debug, Default)]
pub struct SampledItem {
    /// Its memory, with its share of the index.
    pub bytes: u32,
    /// In Unix milliseconds; 0 without a TTL.
    pub expires_at_ms: u64,
}

/// Consecutive samples of one core.
#[derive(Debug, Default)]
pub struct SampleBatch {
    /// All reads in its period, sampled or not.
    pub read_count: u64,
    samples: Vec<Sample>,
    names: Vec<u8>,
}

impl SampleBatch {
    /// The samples, each with the beginning of its key.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&Sample, &[u8])> {
        let mut names = &self.names[..];
        self.samples.iter().map(move |it| (it, names.split_off(..usize::from(it.name_len)).unwrap_or_default()))
    }
}

#[derive(Debug, Default)]
struct Shared {
    threshold: AtomicU64,
    dropped: AtomicU64,
    /// The two fields of a `Tuning`; 0 for the default.
    tuning: AtomicU16,
    survey: Mutex<Option<Survey>>,
}

/// Random items, for an estimate of what compression would gain.
#[derive(Debug, Default)]
struct Survey {
    values: Samples,
    item_count: u32,
    item_bytes: u64,
}

impl Survey {
    fn is_complete(&self) -> bool {
        self.item_count >= 2000 || self.values.held_bytes() >= 256 * 1024
    }
}

/// The cores' end of the queue.
#[derive(Clone, Debug)]
pub struct SampleSender(SyncSender<SampleBatch>, Arc<Shared>);

/// The advisor's end of the queue.
#[derive(Debug)]
pub struct SampleReceiver(Receiver<SampleBatch>, Arc<Shared>);

/// Creates the queue, with sampling off.
pub fn sample_queue() -> (SampleSender, SampleReceiver) {
    let ((sender, receiver), shared) = (mpsc::sync_channel(QUEUED_BATCHES), Arc::<Shared>::default());
    (SampleSender(sender, Arc::clone(&shared)), SampleReceiver(receiver, shared))
}

impl SampleReceiver {
    /// Sets the share of keys to sample, out of [`SAMPLE_ALL`]. Each core follows with its next batch.
    pub fn set_threshold(&self, threshold: u64) {
        self.1.threshold.store(threshold, Ordering::Relaxed);
    }

    /// Sets the eviction parameters that the cores should use.
    pub fn set_tuning(&self, Tuning { small_percent, promotion_threshold }: Tuning) {
        self.1.tuning.store(u16::from_le_bytes([small_percent, promotion_threshold]), Ordering::Relaxed);
    }

    /// The factor by which compression would raise the number of items. It is `None` until the cores have collected
    /// enough values, which the first call asks for. The last call takes tens of milliseconds.
    pub fn estimate_compression(&self) -> Option<f64> {
        let mut survey = self.1.survey.lock().ok()?;
        survey.get_or_insert_default();
        let Survey { values, item_bytes, .. } = survey.take_if(|it| it.is_complete())?;
        drop(survey);
        let saved_bytes = values.held_bytes() as f64 * (1.0 - 1.0 / values.estimate_ratio());
        Some(item_bytes as f64 / (item_bytes as f64 - saved_bytes))
    }

    /// The batches that have arrived, but no more than the queue holds.
    pub fn take(&self) -> impl Iterator<Item = SampleBatch> {
        self.0.try_iter().take(QUEUED_BATCHES)
    }

    /// The number of samples that were dropped since the last call.
    pub fn take_dropped(&self) -> u64 {
        self.1.dropped.swap(0, Ordering::Relaxed)
    }
}

/// One core's sampler. It samples nothing until it is connected.
#[derive(Debug, Default)]
pub struct Sampler {
    threshold: u64,
    batch: SampleBatch,
    sender: Option<SampleSender>,
}

impl Sampler {
    /// Sends all later samples to `sender`.
    pub fn connect(&mut self, sender: SampleSender) {
        self.sender = Some(sender);
        self.hand_over();
    }

    /// Counts a read. True if its key is sampled.
    #[inline]
    pub fn count_read(&mut self, key: &Key<'_>) -> bool {
        self.batch.read_count += 1;
        self.wants(key)
    }

    /// True if the key is sampled. The hash is mixed again, because its bits also choose the key's bucket.
    #[inline]
    pub fn wants(&self, key: &Key<'_>) -> bool {
        key.place.hash.wrapping_mul(SPREAD) >> 32 < self.threshold
    }

    pub(crate) fn wants_values(&self) -> bool {
        self.with_survey(|_| {}).is_some()
    }

    /// Adds an item to the survey. `value` is empty if it would not be compressed.
    pub(crate) fn survey(&self, item_bytes: u32, value: &[u8]) {
        self.with_survey(|survey| {
            survey.item_count += 1;
            survey.item_bytes += u64::from(item_bytes);
            if VALUE_BYTES.contains(&value.len()) {
                survey.values.push(value);
            }
        });
    }

    fn with_survey(&self, change: impl FnOnce(&mut Survey)) -> Option<()> {
        self.sender.as_ref()?.1.survey.try_lock().ok()?.as_mut().filter(|it| !it.is_complete()).map(change)
    }

    /// Adds a sample.
    pub fn note(&mut self, key: &Key<'_>, kind: SampleKind, item: SampledItem, at_ms: u64) {
        let (hash, keyspace) = (key.place.hash.wrapping_mul(SPREAD), key.keyspace.0);
        let mut recent = self.batch.samples.iter_mut().rev().take(MERGED_SAMPLES);
        let last = recent.find(|it| it.keyspace == keyspace && (it.hash == hash || it.kind == SampleKind::Flush));
        if let Some(last) = last.filter(|last| (last.kind, kind) == (SampleKind::Hit, SampleKind::Hit)) {
            last.count = last.count.saturating_add(1);
        } else if self.threshold > 0 {
            let name = &key.bytes[..key.bytes.len().min(NAME_BYTES_MAX)];
            self.batch.names.extend_from_slice(name);
            self.batch.samples.push(Sample { hash, keyspace, kind, count: 1, at_ms, item, name_len: name.len() as u8 });
            if self.batch.samples.len() >= BATCH_SAMPLES {
                self.hand_over();
            }
        }
    }

    /// The eviction parameters that the advisor has chosen.
    pub fn tuning(&self) -> Tuning {
        match self.sender.as_ref().map_or(0, |sender| sender.1.tuning.load(Ordering::Relaxed)).to_le_bytes() {
            [0, _] => Tuning::DEFAULT,
            [small_percent, promotion_threshold] => Tuning { small_percent, promotion_threshold },
        }
    }

    /// Sends the batch, and follows the threshold. Call it every 100 ms.
    pub fn hand_over(&mut self) {
        let (batch, Some(SampleSender(sender, shared))) = (std::mem::take(&mut self.batch), &self.sender) else {
            return;
        };
        let count = batch.samples.len() as u64;
        if self.threshold > 0 && batch.read_count + count > 0 && sender.try_send(batch).is_err() {
            shared.dropped.fetch_add(count, Ordering::Relaxed);
        }
        self.threshold = shared.threshold.load(Ordering::Relaxed);
    }
}
