//! Walks: keys as they come, by slot, by cursor or at random.
//!
//! A cursor is a slot, then 32 bits of hash; 0 is the start and the end.

use item::Keyspace;
use l1::Item;

use super::Shards;
use crate::cores::CoreId;
use crate::route::SLOT_COUNT;

/// Random items that RANDOMKEY looks at, and items that it walks over if all of them have expired.
const RANDOM_PICKS: u64 = 16;
const RANDOM_WALK: usize = 1000;

/// A cursor is slot, then 32 bits of hash.
pub(super) const CURSOR_SLOT_SHIFT: u32 = 32;

fn slot_of_cursor(cursor: u64) -> Option<u16> {
    u16::try_from(cursor >> CURSOR_SLOT_SHIFT).ok().filter(|&slot| slot < SLOT_COUNT)
}

impl Shards {
    /// Keys of a slot, those included that have expired and were not removed yet.
    pub fn slot_len(&self, keyspace: Keyspace, slot: u16) -> usize {
        self.shard(slot).store().slot_len(keyspace, slot)
    }

    /// Visits at most `count` keys of a slot, but for those that have expired.
    pub fn scan_slot(&self, keyspace: Keyspace, slot: u16, count: usize, mut each: impl FnMut(&[u8])) {
        self.shard(slot).store().scan_slot(keyspace, slot, count, |key, item| {
            if item.is_alive(self.now_ms) && !self.is_banned(item.record) {
                each(key);
            }
        });
    }

    /// The core on which a walk goes on from `cursor`; `None` for a cursor that no walk gives out.
    pub fn owner_of_cursor(&self, cursor: u64) -> Option<CoreId> {
        Some(self.owner(slot_of_cursor(cursor)?))
    }

    /// Visits about `count` keys of a keyspace from `cursor` on, and answers where to go on; 0 is the start and the
    /// end. Passes as many empty slots as it takes: at most all of them, some tens of nanoseconds each. Ends early
    /// where the next shard is another core's. `None` if that is so at the cursor already, as the shard has moved since
    /// this core was chosen: the walk has not ended, though nothing was visited.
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
            let Some(home) = self.homes.get(number).filter(|home| home.core == self.core) else { break };
            let shard = &self.shards[usize::from(home.position)];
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
        if number < self.homes.len() { cursor } else { 0 }
    }

    /// Keys in a keyspace, those included that have expired and were not removed yet.
    pub fn len(&self, keyspace: Keyspace) -> u64 {
        self.shards.iter().map(|shard| shard.store().len(keyspace)).sum()
    }

    /// Keys in all keyspaces, those included that have expired and were not removed yet.
    pub fn key_count(&self) -> u64 {
        self.databases.iter().map(|keyspace| self.len(*keyspace)).sum()
    }

    /// Keys with a deadline in a keyspace.
    pub fn volatile_len(&self, keyspace: Keyspace) -> u64 {
        self.shards.iter().map(|shard| shard.store().volatile_len(keyspace)).sum()
    }

    /// Milliseconds that the keys of a keyspace with a deadline still have, added up.
    pub fn ttl_sum_ms(&self, keyspace: Keyspace) -> u128 {
        let deadlines: u128 = self.shards.iter().map(|shard| shard.store().deadline_sum_ms(keyspace)).sum();
        deadlines.saturating_sub(u128::from(self.volatile_len(keyspace)) * u128::from(self.now_ms))
    }

    /// The key of a random item that has not expired; each is as likely as any other. `None` if there is none, or if
    /// all that a bounded search met are left for upkeep to remove.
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

    /// The first key that has not expired, if a bounded search meets it.
    fn any_key(&self, keyspace: Keyspace) -> Option<Vec<u8>> {
        let (mut found, mut left) = (None, RANDOM_WALK);
        for shard in self.shards.iter().filter(|shard| shard.store().len(keyspace) > 0) {
            // From the beginning of its own slots, and not beyond them.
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

    /// A random number below `n`, which is not 0.
    pub fn random_below(&mut self, n: u64) -> u64 {
        self.random.below(n)
    }

    /// Item number `n` of a keyspace, expired or not.
    fn nth(&self, keyspace: Keyspace, n: u64) -> Option<(&[u8], Item<'_>)> {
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
