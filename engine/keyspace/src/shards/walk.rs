//! Iteration over keys: by slot, by cursor or at random.
//!
//! A cursor is a slot followed by 32 bits of hash. 0 is both the start and the end.

use item::Keyspace;
use l1::Item;

use super::Shards;
use crate::cores::CoreId;
use crate::route::SLOT_COUNT;

/// RANDOMKEY samples this many items, and scans up to `RANDOM_WALK` items if all of them have expired.
const RANDOM_PICKS: u64 = 16;
const RANDOM_WALK: usize = 1000;

/// The cursor's low 32 bits are the hash.
pub(super) const CURSOR_SLOT_SHIFT: u32 = 32;

fn slot_of_cursor(cursor: u64) -> Option<u16> {
    u16::try_from(cursor >> CURSOR_SLOT_SHIFT).ok().filter(|&slot| slot < SLOT_COUNT)
}

impl Shards {
    /// The number of keys in a slot, including expired ones not yet removed.
    pub fn slot_len(&self, keyspace: Keyspace, slot: u16) -> usize {
        self.shard(slot).store().slot_len(keyspace, slot)
    }

    /// Visits up to `count` keys of a slot, skipping expired ones.
    pub fn scan_slot(&self, keyspace: Keyspace, slot: u16, count: usize, mut each: impl FnMut(&[u8])) {
        self.shard(slot).store().scan_slot(keyspace, slot, count, |key, item| {
            if item.is_alive(self.now_ms) && !self.is_banned(item.record) {
                each(key);
            }
        });
    }

    /// The first cursor from this one on that is in one of these cluster slots; 0 at the end.
    pub fn skip_to_slots(&self, cursor: u64, slots: &std::ops::Range<u16>) -> u64 {
        let mut rest = slot_of_cursor(cursor).filter(|_| cursor != 0).unwrap_or(SLOT_COUNT)..SLOT_COUNT;
        let next = rest.find(|position| slots.contains(&self.slot_map().slot_at(*position)));
        next.map_or(0, |position| cursor.max(u64::from(position) << CURSOR_SLOT_SHIFT))
    }

    /// The core on which a scan resumes from `cursor`, or `None` for an invalid cursor.
    pub fn owner_of_cursor(&self, cursor: u64) -> Option<CoreId> {
        Some(self.owner(slot_of_cursor(cursor)?))
    }

    /// Visits about `count` keys of a keyspace from `cursor` and returns the next cursor. Skips any number of empty
    /// slots, at tens of nanoseconds each, and stops early at a shard of another core. Returns `None` if the cursor's
    /// own shard has moved away since this core was chosen: nothing was visited, but the scan is not over.
    pub fn scan(
        &self,
        keyspace: Keyspace,
        cursor: u64,
        count: usize,
        each: impl FnMut(&[u8], &Item<'_>),
    ) -> Option<u64> {
        let Some(slot) = slot_of_cursor(cursor) else { return Some(0) };
        let holder = self.holder(slot);
        (holder.owner(slot) == holder.core).then(|| holder.scan_own(keyspace, (slot, cursor), count, each))
    }

    fn scan_own(
        &self,
        keyspace: Keyspace,
        (slot, mut cursor): (u16, u64),
        count: usize,
        mut each: impl FnMut(&[u8], &Item<'_>),
    ) -> u64 {
        let mut number = self.number_of(slot);
        let mut visited = 0;
        while visited < count {
            let Some(home) = self.owners.get(number).filter(|home| home.core == self.core) else { break };
            let shard = &self.shards[usize::from(home.position)];
            if let Some(tier) = self.observers.tiers.get(usize::from(home.position)) {
                tier.moved
                    .enter_scan(cursor == u64::from(shard.slots().start) << CURSOR_SLOT_SHIFT, self.observers.clock_ms);
            }
            cursor = match shard.store().len(keyspace) {
                0 => 0,
                _ => shard.store().scan(keyspace, cursor, count - visited, |key, item| {
                    visited += 1;
                    if item.is_alive(self.now_ms) && !self.is_banned(item.record) {
                        each(key, item);
                    }
                }),
            };
            if cursor == 0 {
                number += 1;
                cursor = u64::from(shard.slots().end) << CURSOR_SLOT_SHIFT;
            }
        }
        if number < self.owners.len() { cursor } else { 0 }
    }

    /// The number of keys in a keyspace, including expired ones not yet removed.
    pub fn len(&self, keyspace: Keyspace) -> u64 {
        self.shards.iter().map(|shard| shard.store().len(keyspace)).sum()
    }

    /// The number of keys in all keyspaces, including expired ones not yet removed.
    pub fn key_count(&self) -> u64 {
        self.databases.iter().map(|keyspace| self.len(*keyspace)).sum()
    }

    /// The number of keys with a TTL in a keyspace.
    pub fn volatile_len(&self, keyspace: Keyspace) -> u64 {
        self.shards.iter().map(|shard| shard.store().volatile_len(keyspace)).sum()
    }

    /// The sum of the remaining TTLs in a keyspace, in milliseconds.
    pub fn ttl_sum_ms(&self, keyspace: Keyspace) -> u128 {
        let expiries: u128 = self.shards.iter().map(|shard| shard.store().expiry_sum_ms(keyspace)).sum();
        expiries.saturating_sub(u128::from(self.volatile_len(keyspace)) * u128::from(self.now_ms))
    }

    /// A uniformly random unexpired key. Returns `None` if there is none, or a bounded search finds only expired ones.
    pub fn random_key(&mut self, keyspace: Keyspace) -> Option<Vec<u8>> {
        let len = self.len(keyspace);
        for _ in 0..RANDOM_PICKS.min(len) {
            let n = self.random.below(len);
            let (key, item) = self.nth(keyspace, n).expect("the number is below the length");
            if item.is_alive(self.now_ms) && !self.is_banned(item.record) {
                return Some(key.to_vec());
            }
        }
        self.any_key(keyspace)
    }

    /// The first unexpired key that a bounded scan finds.
    fn any_key(&self, keyspace: Keyspace) -> Option<Vec<u8>> {
        let (mut found, mut left) = (None, RANDOM_WALK);
        for shard in self.shards.iter().filter(|shard| shard.store().len(keyspace) > 0) {
            // Cursor 0 scans only this shard's slots.
            let mut cursor = 0;
            while found.is_none() && left > 0 {
                cursor = shard.store().scan(keyspace, cursor, left, |key, item| {
                    left = left.saturating_sub(1);
                    if found.is_none() && item.is_alive(self.now_ms) && !self.is_banned(item.record) {
                        found = Some(key.to_vec());
                    }
                });
                if cursor == 0 {
                    break;
                }
            }
        }
        found
    }

    /// A random number in `0..n`. `n` must not be 0.
    pub fn random_below(&mut self, n: u64) -> u64 {
        self.random.below(n)
    }

    /// Item number `n` of a keyspace, expired or not.
    pub(super) fn nth(&self, keyspace: Keyspace, n: u64) -> Option<(&[u8], Item<'_>)> {
        let mut left = n;
        for shard in &self.shards {
            match left.checked_sub(shard.store().len(keyspace)) {
                Some(rest) => left = rest,
                None => return shard.store().nth(keyspace, left),
            }
        }
        None
    }

    /// Bytes of the index of a keyspace.
    pub fn index_bytes(&self, keyspace: Keyspace) -> u64 {
        self.shards.iter().map(|shard| shard.store().index_bytes(keyspace)).sum()
    }
}
