//! The largest keys of a core, for PINION BIGKEYS and the dashboard.

use super::Shards;
use crate::Type;

/// One of the largest keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LargeKey {
    /// Its name.
    pub key: Vec<u8>,
    /// Its database index.
    pub database: usize,
    /// The type of its value.
    pub kind: Type,
    /// Its size, as in MEMORY USAGE.
    pub bytes: u64,
}

impl LargeKey {
    /// The `count_max` largest of several cores' keys, in descending order.
    pub fn merge(lists: impl IntoIterator<Item = Vec<LargeKey>>, count_max: usize) -> Vec<LargeKey> {
        let mut all: Vec<LargeKey> = lists.into_iter().flatten().collect();
        all.sort_by(|one, other| other.bytes.cmp(&one.bytes).then_with(|| one.key.cmp(&other.key)));
        all.truncate(count_max);
        all
    }
}

impl Shards {
    /// Up to `count_max` of the largest keys in this core's memory, in descending order. Counts no access.
    pub fn largest_keys(&self, count_max: usize) -> Vec<LargeKey> {
        let keys = self.shards.iter().flat_map(|shard| shard.store().largest());
        let keys = keys.map(|(keyspace, name)| self.key_of(keyspace, name));
        let mut sized: Vec<_> = keys.filter_map(|key| Some((self.footprint(&key)?.total_bytes(), key))).collect();
        sized.sort_by(|one, other| other.0.cmp(&one.0).then_with(|| one.1.bytes.cmp(other.1.bytes)));
        let described = sized.into_iter().filter_map(|(bytes, key)| {
            let kind = Type::of(&self.shard(key.place.slot).store().peek(&key, self.now_ms)?)?;
            Some(LargeKey { key: key.bytes.to_vec(), database: self.database_of(key.keyspace), kind, bytes })
        });
        described.take(count_max).collect()
    }

    /// Updates one shard's list of largest keys. Consecutive values of `round` take the shards in turn.
    pub fn refresh_largest_keys(&mut self, round: usize) {
        if let Some(at) = round.checked_rem(self.shards.len()) {
            self.shards[at].store.refresh_largest();
        }
    }

    /// Advances the periods that idle times are counted in. Call it with each sweep, and a growing `round`.
    pub fn advance_idle_times(&mut self, round: usize, now_ms: u64) {
        self.shards.iter_mut().for_each(|shard| shard.store.advance_period(now_ms));
        if let Some(at) = round.checked_rem(self.shards.len()) {
            self.shards[at].store.merge_periods();
        }
    }
}
