//! Bans invalidate all items with a tag or prefix at once. A background sweep then frees them.
//!
//! Invariants
//! - No lookup, scan, snapshot or SSD read returns a banned item, and no change builds on one.
//! - Observers see a banned item expire when it is removed. Tracking clients are told only once, at the ban.

use item::{Ban, Key, Keyspace, Record};
use l1::Item;

use super::{Shard, Shards};
use crate::changes::{Event, EventSource, ssd_commands, version_of};
use crate::route::DATABASE_COUNT;

/// Items that the sweep checks per millisecond: tens of microseconds, a few times that if all are removed.
const SWEPT_AT_ONCE: usize = 256;

impl Shards {
    /// Invalidates all items of a keyspace with a tag or prefix, on this core and all borrowed ones. The caller
    /// propagates the command.
    pub fn ban(&mut self, keyspace: Keyspace, ban: Ban<'_>) {
        let flush = if self.held_cores() == self.all_cores() { self.next_flush() } else { 0 };
        self.for_each_held(|shards| {
            shards.has_bans = true;
            shards.granted.end_all();
            let observers = &mut shards.observers;
            observers.use_fences();
            observers.fences.iter_mut().for_each(|fences| fences.bans.add(keyspace, ban));
            observers.tiers.iter_mut().for_each(|tier| tier.ban(keyspace.0, ban));
            if let Some(unsent) = &mut observers.unsent {
                unsent.has_bans = true;
                unsent.add_ssd_ban(ssd_commands::ban_command(ban));
            }
            // The affected keys are not known until the sweep ends, so tell tracking clients to drop all cached keys.
            observers.invalidate_all(flush);
        });
    }

    /// True if a record found by a scan is banned.
    #[inline]
    pub(super) fn is_banned(&self, record: Record<'_>) -> bool {
        self.has_bans && self.is_dead(&self.key_of(record.keyspace(), record.key()), record)
    }

    /// True unless the key's stored item is banned.
    pub(super) fn is_unbanned(&self, key: &Key<'_>) -> bool {
        !self.has_bans || self.peek_stored(key).is_some()
    }

    fn is_dead(&self, key: &Key<'_>, record: Record<'_>) -> bool {
        self.fences(key).bans.is_dead(key, record)
    }

    /// The slow path of `peek`, used while a temporary copy (a cold read or a substitute) replaces a stored item, or
    /// while banned items may be in memory.
    #[cold]
    pub(super) fn peek_slow<'s>(
        &'s self,
        key: &Key<'_>,
        peek: fn(&'s Shard, &Key<'_>, u64) -> Option<Item<'s>>,
    ) -> Option<Item<'s>> {
        if self.has_cold_read() {
            return self.cold_read(key);
        }
        if let Some(copy) = self.substitutes.get(&l2::id_of(key.keyspace.0, key.place.hash)) {
            return copy.as_ref().map(super::cold_read::Substitute::item);
        }
        peek(self.shard(key.place.slot), key, self.now_ms).filter(|item| !self.is_dead(key, item.record))
    }

    /// The slow path of `get`.
    #[cold]
    pub(super) fn get_slow(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.has_cold_read() || self.has_substitute(key) {
            return self.peek_slow(key, Shard::peek);
        }
        let (now_ms, holder) = (self.now_ms, self.holder_mut(key.place.slot));
        let shard = holder.index_of(key.place.slot);
        let bans = &holder.observers.fences[shard].bans;
        holder.shards[shard].get(&mut holder.memory, key, now_ms).filter(|item| !bans.is_dead(key, item.record))
    }

    /// Removes the item of a local key if it is banned.
    pub(super) fn remove_if_banned(&mut self, shard: usize, key: &Key<'_>) {
        let item = self.shards[shard].store.peek(key, 0);
        let Some(item) = item.filter(|item| self.is_dead(key, item.record)) else { return };
        if let Some(version) = version_of(item.record) {
            self.observers.fences[shard].add_tombstone(key, version, self.observers.clock_ms);
        }
        if self.snapshot().is_some() {
            self.keep_for_snapshot(shard, key, true);
        }
        self.remove_indexed(shard, key);
        self.shards[shard].count_change();
        self.sample_ban(key);
        let source = EventSource { is_invisible: true, ..EventSource::default() };
        self.observers.note(shard, &Event::Expired(*key), &source, self.now_ms);
        self.journal_removal(key);
    }

    /// Runs one step of the sweep. Returns true if the next step should follow at once.
    pub(super) fn sweep_bans(&mut self) -> bool {
        let sweeping = self.observers.fences.iter().enumerate().filter(|(_, fences)| fences.bans.is_sweeping());
        let Some((shard, fences)) = sweeping.min_by_key(|(_, fences)| fences.bans.sweep.count) else {
            self.has_bans = self.borrowed.iter().any(|lender| lender.shards.has_bans);
            return false;
        };
        let (mut at, store, mut found) = (fences.bans.sweep, &self.shards[shard].store, Vec::new());
        let keyspace = Keyspace(at.keyspace);
        at.cursor = store.scan(keyspace, at.cursor, SWEPT_AT_ONCE, |key, item| {
            found.extend(fences.bans.concerns(item.record).then(|| key.to_vec()));
        });
        if at.cursor == 0 {
            let end = DATABASE_COUNT as u16;
            at.keyspace = (at.keyspace + 1..end).find(|next| store.len(Keyspace(*next)) > 0).unwrap_or(end);
        }
        found.iter().for_each(|key| self.remove_if_banned(shard, &self.key_of(keyspace, key)));
        let bans = &mut self.observers.fences[shard].bans;
        bans.sweep = at;
        if usize::from(at.keyspace) == DATABASE_COUNT {
            bans.end_sweep();
        }
        bans.is_backlogged()
    }

    /// Removes all banned items in a local slot.
    pub(super) fn sweep_slot(&mut self, keyspace: Keyspace, slot: u16) {
        let (shard, mut found) = (self.index_of(slot), Vec::new());
        self.shards[shard].store.scan_slot(keyspace, slot, usize::MAX, |key, item| {
            found.extend(self.observers.fences[shard].bans.concerns(item.record).then(|| key.to_vec()));
        });
        found.iter().for_each(|key| self.remove_if_banned(shard, &self.key_of(keyspace, key)));
    }
}
