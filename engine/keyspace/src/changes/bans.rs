//! A shard's bans: invalidated tags and prefixes whose items may still be in memory.
//!
//! ```text
//!   bans:  1 .. forgotten | .. swept: items removed, fills still check | .. count: reads check, the sweep removes
//! ```
//!
//! Invariants
//! - An item is dead if an unswept ban matches it and it has not been written since that ban.
//! - A fill (fetching a value to cache) that started before a forgotten ban counts as banned, since that ban can no
//!   longer be checked.

use std::collections::VecDeque;

use hashbrown::HashMap;
use item::{Ban, Key, Keyspace, Record, Tag};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// How many swept bans are remembered, to check fills that started before them. Also the number of unswept bans above
/// which the sweep runs without pauses.
const KEPT_MAX: u64 = 8192;

/// Hashes a tag name to the ID that items carry. IDs are persisted, so this function must never change.
pub fn tag_of(name: &[u8]) -> Tag {
    xxh3_64(name).to_le_bytes()
}

/// The position of the sweep that removes banned items.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sweep {
    /// The number of bans when the sweep started.
    pub count: u64,
    pub keyspace: u16,
    pub cursor: u64,
}

/// The bans of one shard, numbered from 1.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bans {
    /// Total number of bans so far.
    pub count: u64,
    swept: u64,
    /// IDs of the bans not yet forgotten, oldest first.
    ids: VecDeque<u64>,
    /// Maps a ban ID (the hash of a tag or prefix) to the number of the latest ban with that ID.
    numbers: HashMap<u64, u64>,
    /// Lengths of the banned prefixes, each with the number of the latest ban of that length.
    lengths: Vec<(usize, u64)>,
    /// Keys written after a matching ban, with the ban count at the time of the write.
    renewed: HashMap<u64, u64>,
    pub sweep: Sweep,
}

impl Bans {
    pub fn add(&mut self, keyspace: Keyspace, ban: Ban<'_>) {
        if !self.is_sweeping() {
            self.sweep.count = self.count + 1;
        }
        self.count += 1;
        self.ids.push_back(id_of(keyspace, ban));
        self.numbers.insert(id_of(keyspace, ban), self.count);
        if let Ban::Prefix(prefix) = ban {
            self.lengths.retain(|(length, _)| *length != prefix.len());
            self.lengths.push((prefix.len(), self.count));
        }
    }

    /// True if some ban has not been swept yet, so banned items may still be in memory.
    #[inline]
    pub fn is_sweeping(&self) -> bool {
        self.swept < self.count
    }

    /// True if bans arrive faster than they are swept.
    pub fn is_backlogged(&self) -> bool {
        self.count - self.swept > KEPT_MAX
    }

    /// True if an unswept ban matches the record. The record may still be newer than the ban.
    pub fn concerns(&self, record: Record<'_>) -> bool {
        self.is_sweeping() && self.last(record.keyspace(), record.key(), record.marks().tags) > self.swept
    }

    pub fn is_dead(&self, key: &Key<'_>, record: Record<'_>) -> bool {
        let last = if self.is_sweeping() { self.last(key.keyspace, key.bytes, record.marks().tags) } else { 0 };
        last > self.swept && self.renewed.get(&super::id_of(key)).is_none_or(|count| *count < last)
    }

    /// True if one of the first `count` bans has not been swept yet.
    #[inline]
    pub fn has_unswept_up_to(&self, count: u64) -> bool {
        self.swept < count
    }

    /// What `is_dead` said when there were `count` bans, about an item that has not been written since.
    pub fn was_dead(&self, key: &Key<'_>, record: Record<'_>, count: u64) -> bool {
        let tags = record.marks().tags;
        if self.last(key.keyspace, key.bytes, tags) <= count {
            return self.is_dead(key, record);
        }
        let after = self.renewed.get(&super::id_of(key)).map_or(self.swept, |renewed| self.swept.max(*renewed));
        let mut earlier = (after..count).map(|number| self.ids[(number - self.forgotten()) as usize]);
        earlier.any(|id| self.ids_of(key.keyspace, key.bytes, tags).any(|own| own == id))
    }

    /// Records that an item was just written, so earlier bans no longer apply to it.
    pub fn renew(&mut self, key: &Key<'_>, record: Record<'_>) {
        if self.concerns(record) {
            self.renewed.insert(super::id_of(key), self.count);
        }
    }

    /// True if a key with these tags may have been banned after ban number `count`.
    pub fn is_banned_since(&self, count: u64, key: &Key<'_>, tags: &[Tag]) -> bool {
        count < self.count && (count < self.forgotten() || self.last(key.keyspace, key.bytes, tags) > count)
    }

    /// Completes the current sweep, and starts another if bans arrived meanwhile.
    pub fn end_sweep(&mut self) {
        self.swept = std::mem::replace(&mut self.sweep, Sweep { count: self.count, ..Sweep::default() }).count;
        match self.is_sweeping() {
            true => self.renewed.retain(|_, count| *count > self.swept),
            false => self.renewed = HashMap::new(),
        }
        while self.forgotten() + KEPT_MAX < self.swept
            && let Some(id) = self.ids.pop_front()
        {
            if self.numbers.get(&id) == Some(&self.forgotten()) {
                self.numbers.remove(&id);
            }
        }
        let forgotten = self.forgotten();
        self.lengths.retain(|(_, number)| *number > forgotten);
    }

    pub fn held_bytes(&self) -> usize {
        self.ids.capacity() * size_of::<u64>() + self.numbers.allocation_size() + self.renewed.allocation_size()
    }

    fn forgotten(&self) -> u64 {
        self.count - self.ids.len() as u64
    }

    /// The number of the latest ban that matches a key with these tags, or 0.
    fn last(&self, keyspace: Keyspace, key: &[u8], tags: &[Tag]) -> u64 {
        self.ids_of(keyspace, key, tags).filter_map(|id| self.numbers.get(&id).copied()).max().unwrap_or(0)
    }

    /// The IDs of the bans that would match a key with these tags.
    fn ids_of(&self, keyspace: Keyspace, key: &[u8], tags: &[Tag]) -> impl Iterator<Item = u64> {
        let prefixes = self.lengths.iter().filter_map(|(length, _)| key.get(..*length)).map(Ban::Prefix);
        tags.iter().copied().map(Ban::Tag).chain(prefixes).map(move |ban| id_of(keyspace, ban))
    }
}

fn id_of(keyspace: Keyspace, ban: Ban<'_>) -> u64 {
    match ban {
        Ban::Tag(tag) => u64::from_le_bytes(tag) ^ u64::from(keyspace.0),
        // Tags are hashed with seed 0, so prefixes avoid it.
        Ban::Prefix(prefix) => xxh3_64_with_seed(prefix, u64::from(keyspace.0) + 1),
    }
}
