//! Compression on one core: its settings, its background work, and the values that come back from the SSD.

use compression::{Decompressor, Dictionaries, Options};
use l1::CompressionStats;

use super::Shards;

/// The work of one call, in bytes of values: tens of microseconds.
const SLICE_BYTES: usize = 4096;
/// The plain values of hot keys may take the memory divided by this.
const HOT_DIVISOR: usize = 32;

/// Decompresses an item from the SSD into `buffer`, if it is compressed.
pub(super) fn plain<'a>(
    decompressor: &mut Decompressor,
    item: l2::Item<'a>,
    buffer: &'a mut Vec<u8>,
) -> Option<l2::Item<'a>> {
    if !item.record.is_compressed() {
        return Some(item);
    }
    *buffer = decompressor.decompress(item.record.value())?;
    Some(l2::Item { value: Some(buffer), ..item })
}

impl Shards {
    /// Sets the dictionaries that all cores share. Call it before `set_tiers` and `configure_compression`.
    pub fn use_dictionaries(&mut self, dictionaries: Dictionaries) {
        self.decompressor.dictionaries = dictionaries;
    }

    /// The server's dictionaries.
    pub fn dictionaries(&self) -> &Dictionaries {
        &self.decompressor.dictionaries
    }

    /// Applies the settings of compression, from the next `refresh_compression` on.
    pub fn configure_compression(&mut self, options: Options) {
        self.has_compression = self.dictionaries().configure(options);
    }

    /// Follows the trainer on all held cores, and frees the values that reads have decompressed.
    #[inline]
    pub fn refresh_compression(&mut self) {
        if self.has_compression {
            self.for_each_held(|Shards { shards, decompressor, .. }| {
                shards.iter_mut().for_each(|shard| shard.store.refresh_compression(&decompressor.dictionaries));
            });
        }
    }

    /// Drops the dictionaries if a flush has left no value. The SSD is known to be empty only if `is_flushall` is set.
    pub(super) fn flush_dictionaries(&mut self, is_flushall: bool) {
        let mut is_empty = self.holds_all_cores();
        self.for_each_held(|it| {
            is_empty &= it.shards.iter().all(|shard| shard.store.is_empty());
            is_empty &= is_flushall || it.observers.tiers.is_empty();
        });
        if is_empty {
            self.dictionaries().flush();
            self.for_each_held(|it| it.observers.tiers.iter_mut().for_each(|tier| tier.release_dictionaries()));
            self.refresh_compression();
        }
    }

    /// Compresses some cold values, and stores hot ones plain. Returns true if more are due.
    #[inline]
    pub fn compress_some(&mut self) -> bool {
        self.has_compression && self.compress_slice()
    }

    #[inline(never)]
    fn compress_slice(&mut self) -> bool {
        let hot_bytes_max = self.memory.even_usable_bytes() as usize / HOT_DIVISOR / self.shards.len().max(1);
        let (mut spent, mut has_more) = (0, true);
        while std::mem::take(&mut has_more) {
            for shard in self.shards.iter_mut() {
                let work =
                    (spent < SLICE_BYTES).then(|| shard.store.compress_next(&mut self.memory, hot_bytes_max)).flatten();
                (spent, has_more) = (spent + work.unwrap_or(0), has_more || work.is_some());
            }
        }
        spent >= SLICE_BYTES
    }

    /// True if a load should pause, because the memory is filling up with values that are about to be compressed.
    pub fn awaits_compression(&self) -> bool {
        self.has_compression
            && self.memory.charged_bytes() > self.memory.even_usable_bytes() / 2
            && (self.dictionaries().is_training_due() || self.shards.iter().any(|it| it.store.is_compressing()))
    }

    /// The compressed values in this core's memory.
    pub fn compression_stats(&self) -> CompressionStats {
        let mut total = CompressionStats::default();
        self.shards.iter().for_each(|shard| total.add(&shard.store.compression_stats()));
        total
    }
}
