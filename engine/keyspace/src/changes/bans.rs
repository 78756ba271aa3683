//! Bans: tags and prefixes whose items have ended, and are still in a shard's memory.
//!
//! ```text
//!   numbers:  1 .. forgotten | .. swept: their items are gone; fills still ask | .. count: reads ask, a walk removes
//! ```
//!
//! Invariants
//! - An item is dead if a ban that is not swept concerns it, and it was not written since.
//! - A fill that began before a forgotten ban counts as banned.

use std::collections::VecDeque;

use hashbrown::HashMap;
use item::{Ban, Key, Keyspace, Record, Tag};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// Swept bans that are remembered for fills under way; with as many that are not swept the walk hurries.
const KEPT_MAX: u64 = 8192;

/// What items carry for the tag of this name. It is stored, so it never changes.
pub fn tag_of(name: &[u8]) -> Tag {
    xxh3_64(name).to_le_bytes()
}

/// Where the walk is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sweep {
    /// The bans that there were when it began.
    pub count: u64,
    pub keyspace: u16,
    pub cursor: u64,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bans {
    /// Bans so far.
    pub count: u64,
    swept: u64,
    /// The ids of those that are not forgotten, in order.
    ids: VecDeque<u64>,
    /// By id: the number of the last one.
    numbers: HashMap<u64, u64>,
    /// Lengths of prefixes, each with the number of the last one.
    lengths: Vec<(usize, u64)>,
    /// Keys that a ban concerns and that were written since, with the count at that time.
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

    /// True if dead items may be in memory.
    #[inline]
    pub fn is_sweeping(&self) -> bool {
        self.swept < self.count
    }

    /// True if bans come faster than they are swept.
    pub fn is_behind(&self) -> bool {
        self.count - self.swept > KEPT_MAX
    }

    /// True if a ban that is not swept concerns an item, which may be newer.
    pub fn concerns(&self, record: Record<'_>) -> bool {
        self.is_sweeping() && self.last(record.keyspace(), record.key(), record.marks().tags) > self.swept
    }

    pub fn is_dead(&self, key: &Key<'_>, record: Record<'_>) -> bool {
        let last = if self.is_sweeping() { self.last(key.keyspace, key.bytes, record.marks().tags) } else { 0 };
        last > self.swept && self.renewed.get(&super::id_of(key)).is_none_or(|count| *count < last)
    }

    /// An item has just been written.
    pub fn renew(&mut self, key: &Key<'_>, record: Record<'_>) {
        if self.concerns(record) {
            self.renewed.insert(super::id_of(key), self.count);
        }
    }

    /// True if a key with these tags may have been banned since there were `count` bans.
    pub fn is_banned_since(&self, count: u64, key: &Key<'_>, tags: &[Tag]) -> bool {
        count < self.count && (count < self.forgotten() || self.last(key.keyspace, key.bytes, tags) > count)
    }

    /// The walk has come to its end.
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

    /// The number of the last ban that concerns a key with these tags; 0 if none does.
    fn last(&self, keyspace: Keyspace, key: &[u8], tags: &[Tag]) -> u64 {
        let prefixes = self.lengths.iter().filter_map(|(length, _)| key.get(..*length)).map(Ban::Prefix);
        let bans = tags.iter().copied().map(Ban::Tag).chain(prefixes);
        bans.filter_map(|ban| self.numbers.get(&id_of(keyspace, ban)).copied()).max().unwrap_or(0)
    }
}

fn id_of(keyspace: Keyspace, ban: Ban<'_>) -> u64 {
    match ban {
        Ban::Tag(tag) => u64::from_le_bytes(tag) ^ u64::from(keyspace.0),
        // A tag's hash has seed 0.
        Ban::Prefix(prefix) => xxh3_64_with_seed(prefix, u64::from(keyspace.0) + 1),
    }
}
