//! Describes the reads and changes of sampled keys to the sampler.

use item::{Key, KeyPlace, Keyspace, Kind};
use l1::{Item, Stored};

use super::Shards;
use crate::changes::Change;
use crate::sample::{SampleKind, SampledItem};

/// An item's share of the index, the ghost table and the timer wheel.
pub const INDEX_BYTES_PER_ITEM: u64 = 12;
/// Finding a random item takes a few microseconds.
const SURVEYED_AT_ONCE: usize = 16;

impl Shards {
    /// Counts a client's read for the advisor.
    #[inline]
    pub fn sample_read(&mut self, key: &Key<'_>) {
        if self.sampler.count_read(key) {
            self.note_read(key);
        }
    }

    #[cold]
    fn note_read(&mut self, key: &Key<'_>) {
        let item = self.sampled_item(key);
        let kind = match item {
            None => SampleKind::Miss,
            Some(_) if self.has_overlay() || self.has_substitute(key) => SampleKind::Fetched,
            Some(_) if self.has_cold_read() => SampleKind::SsdHit,
            Some(_) => SampleKind::Hit,
        };
        self.sampler.note(key, kind, item.unwrap_or_default(), self.observers.clock_ms);
    }

    /// Reports a change that has been applied.
    #[cold]
    pub(super) fn sample_change(&mut self, change: &Change<'_>) {
        // The read that waited for an origin stands for the fill.
        let is_fill = matches!(change, Change::Put { put, .. } if item::Marks::of(put.fields.block).fill.is_some());
        if change.is_visible() && !is_fill && !self.has_overlay() {
            let item = self.sampled_item(change.key());
            let kind = if item.is_some() { SampleKind::Write } else { SampleKind::Delete };
            self.sampler.note(change.key(), kind, item.unwrap_or_default(), self.observers.clock_ms);
        }
    }

    /// Gives the advisor a few random items, while it wants to estimate the gain of compression.
    pub fn survey_values(&mut self, excluded: &[String]) {
        for _ in 0..SURVEYED_AT_ONCE {
            let count = if self.sampler.wants_values() { self.key_count() } else { 0 };
            if count == 0 {
                return;
            }
            let mut left = self.random.below(count);
            let keyspace =
                self.databases.into_iter().find(|it| left.checked_sub(self.len(*it)).map(|rest| left = rest).is_none());
            let Some((key, item)) = keyspace.and_then(|keyspace| self.nth(keyspace, left)) else { return };
            let is_plain = matches!(item.record.kind(), Kind::Inline | Kind::Stub) && !item.record.is_edited();
            let is_candidate = is_plain && !excluded.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
            self.sampler.survey(describe(item).bytes, if is_candidate { item.value.bytes() } else { &[] });
        }
    }

    /// Reports that a key was invalidated by a tag or a prefix.
    pub(super) fn sample_ban(&mut self, key: &Key<'_>) {
        if self.sampler.wants(key) {
            self.sampler.note(key, SampleKind::Delete, SampledItem::default(), self.observers.clock_ms);
        }
    }

    pub(super) fn sample_flush(&mut self, keyspace: Keyspace) {
        let key = Key { keyspace, place: KeyPlace { slot: 0, hash: 0 }, bytes: &[] };
        self.sampler.note(&key, SampleKind::Flush, SampledItem::default(), self.observers.clock_ms);
    }

    /// Unlike `peek`, it does not count towards the shard's load.
    fn sampled_item(&self, key: &Key<'_>) -> Option<SampledItem> {
        if self.has_cold_read() || self.has_substitute(key) {
            return self.peek_slow(key, super::Shard::peek_stored).map(describe);
        }
        let item = self.shard(key.place.slot).store().peek(key, self.now_ms);
        item.filter(|item| !self.is_banned(item.record)).map(describe)
    }
}

fn describe(item: Item<'_>) -> SampledItem {
    let heap_bytes = match item.value {
        Stored::Inline(_) => 0,
        Stored::Large(bytes) => l1::allocated_size(bytes.len()),
        Stored::Object(object) => object.held_bytes(),
    };
    let bytes = (item.record.bytes().len().next_multiple_of(8) + heap_bytes) as u64 + INDEX_BYTES_PER_ITEM;
    SampledItem { bytes: bytes.try_into().unwrap_or(u32::MAX), expires_at_ms: item.record.expires_at_ms().unwrap_or(0) }
}
