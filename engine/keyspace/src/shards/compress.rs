//! Compression on one core: its settings, its background work, updates of the dictionaries, and the values that
//! come back from the SSD.

use compression::{Decompressor, Dictionaries, Options};
use l1::CompressionStats;

use super::Shards;
use crate::changes::ssd_commands;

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
    *buffer = decompressor.decompress(item.record.compressed_value())?;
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

    /// Applies an update of the dictionaries from a snapshot, the AOF or the primary.
    pub fn follow_dictionaries(&mut self, update: &[u8]) {
        let named = self.dictionaries().follow(update);
        self.named_dictionaries
            .extend(named.filter(|new| self.named_dictionaries.iter().all(|it| it.id() != new.id())));
        self.refresh_compression();
    }

    /// Has the shard of `key` compress with a dictionary of the current load, until a call with `None`.
    pub fn choose_dictionary(&mut self, key: &[u8], id: Option<u32>) {
        let dictionary = self.named_dictionaries.iter().find(|it| Some(it.id()) == id).cloned();
        let slot = self.routing.place(key).slot;
        let holder = self.holder_mut(slot);
        let shard = holder.index_of(slot);
        holder.shards[shard].store.choose_dictionary(dictionary);
    }

    /// True if compression is on, or has been.
    #[inline]
    pub fn has_compression(&self) -> bool {
        self.has_compression
    }

    /// Ends what a load has begun, and propagates one update of the dictionaries if `may_write` is set. Returns true
    /// if more may be due. Do not call it during a load.
    pub fn share_dictionaries(&mut self, may_write: bool) -> bool {
        self.named_dictionaries.clear();
        if !self.is_replica && self.dictionaries().is_following() {
            self.dictionaries().lead();
        }
        let may_write = may_write && self.observers.is_journaled();
        let Some(update) = may_write.then(|| self.dictionaries().next_update()).flatten() else { return false };
        self.observers.journal_ssd_command(None, &ssd_commands::dictionaries_command(&update));
        true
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
            self.for_each_held(|it| it.named_dictionaries.clear());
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
            && (self.dictionaries().is_training_due() || self.is_compressing())
    }

    /// True while plain values on this core wait to be compressed.
    pub fn is_compressing(&self) -> bool {
        self.shards.iter().any(|it| it.store.is_compressing())
    }

    /// The compressed values in this core's memory.
    pub fn compression_stats(&self) -> CompressionStats {
        let mut total = CompressionStats::default();
        self.shards.iter().for_each(|shard| total.add(&shard.store.compression_stats()));
        total
    }
}
