//! Moves items to the SSD on request, as a primary asks of its replicas, and stores items that come from another SSD.
//!
//! Invariants
//! - No request here reads the SSD or waits for it. An item that the SSD cannot take yet stays in memory, as a pending
//!   demotion (see `changes::demotions`), within limits on size and time.
//! - Observers see a demotion as an eviction.

use item::{Ban, Class, Draft, Fields, Key, Keyspace, Record};
use l1::{Cause, Item, Put, RemovedItem, Stored, Value};
use l2::Rejection;

use super::{ItemCopy, Shards};
use crate::changes::{self, Change, Event, EventSource, database_of, ssd_commands};
use crate::values::Built;

/// How long an item that a replica's client has read from the SSD stays in memory, in milliseconds. A command with
/// several keys needs them there at the same time.
const PROMOTED_MS: u64 = 250;
/// Items are dropped once the SSD has taken none for this long, in milliseconds.
const REFUSED_MS_MAX: u64 = 10_000;
/// Pending demotions completed per shard and call: tens of microseconds.
const DEMOTED_AT_ONCE: usize = 16;

/// The result of an attempt to move an item to the SSD.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moved {
    Kept,
    Dropped,
    /// The item is still in memory.
    NotYet,
}

impl Shards {
    /// Moves the item of a key from memory to the SSD. Without a tier it is deleted. Returns false if it was not in
    /// memory.
    pub fn demote(&mut self, key: &Key<'_>) -> bool {
        let holder = self.holder_mut(key.place.slot);
        let shard = holder.index_of(key.place.slot);
        let Some(footprint) = holder.shards[shard].store.footprint(key, 0) else { return false };
        let Some(tier) = holder.observers.tiers.get_mut(shard) else {
            holder.skipped_ssd_items += 1;
            return self.commit(Change::Remove { key: *key }) == Ok(true);
        };
        if holder.observers.demotions[shard].contains(key) {
            return true;
        }
        tier.invalidate_if_flushed(key);
        let moved = holder.move_to_ssd(shard, key, true);
        if moved == Moved::NotYet {
            if holder.snapshot().is_some() {
                holder.keep_for_snapshot(shard, key, true);
            }
            let bytes = footprint.record_bytes as usize + footprint.heap_bytes as usize;
            holder.observers.demotions[shard].add_waiting(key, bytes);
        }
        let database = database_of(&holder.databases, key.keyspace);
        holder.observers.journal_departure(database, key.bytes, moved != Moved::Dropped);
        true
    }

    /// Replaces a key with an item on the SSD, without a tier only deletes it. Returns true if the SSD is behind.
    /// `value` was decoded from `payload`.
    pub fn store_on_ssd(&mut self, key: &Key<'_>, value: Built, fields: Fields<'_>, payload: &[u8]) -> bool {
        let is_in_memory = self.shard(key.place.slot).store().peek(key, 0).is_some();
        let copy = copy_of(key, value, fields);
        if is_in_memory || copy.is_none() {
            // A removal needs no room, so it cannot fail.
            let _ = self.commit(Change::Remove { key: *key });
        }
        let holder = self.holder_mut(key.place.slot);
        let Some(item) = copy.as_ref().map(ItemCopy::item) else { return false };
        holder.place_on_ssd(key, &item);
        if holder.observers.is_journaled() && !holder.observers.tiers.is_empty() {
            holder.observers.journal_ssd_item(database_of(&holder.databases, key.keyspace), &item, payload);
        }
        holder.observers.has_waiting_demotions()
    }

    /// Call before and after the commands of a primary's promotion, so that they leave the SSD's copy valid.
    pub fn mark_promotion(&mut self, key: &Key<'_>, is_end: bool) {
        let holder = self.holder_mut(key.place.slot);
        let shard = holder.index_of(key.place.slot);
        let Some(tier) = holder.observers.tiers.get_mut(shard) else { return };
        match is_end {
            false => tier.suspend(key),
            true => tier.resume(key),
        }
        if holder.observers.is_journaled() {
            let database = database_of(&holder.databases, key.keyspace);
            holder.observers.journal_ssd_command(Some(database), &ssd_commands::promote_command(key.bytes, is_end));
        }
    }

    /// Like `load`, for an item that was on an SSD. Without a tier it is skipped.
    pub fn load_on_ssd(&mut self, database: usize, key: &[u8], value: Built, fields: Fields<'_>) {
        let key = self.key_of(self.databases[database], key);
        let holder = self.holder_mut(key.place.slot);
        holder.note_load();
        if let Some(copy) = copy_of(&key, value, fields) {
            holder.place_on_ssd(&key, &copy.item());
        }
    }

    /// Invalidates the SSD's items with a tag or prefix on all held cores, and leaves those in memory.
    pub fn ban_on_ssd(&mut self, keyspace: Keyspace, ban: Ban<'_>) {
        self.for_each_held(|shards| {
            shards.drop_demotions(|key, item| match ban {
                _ if key.keyspace != keyspace => false,
                Ban::Tag(tag) => item.record.marks().tags.contains(&tag),
                Ban::Prefix(prefix) => key.bytes.starts_with(prefix),
            });
            shards.observers.tiers.iter_mut().for_each(|tier| tier.ban(keyspace.0, ban));
        });
        if !self.observers.tiers.is_empty() {
            self.gather_journals();
            let database = database_of(&self.databases, keyspace);
            self.observers.journal_ssd_command(Some(database), &ssd_commands::ban_command(ban));
        }
    }

    /// Drops these slots from the SSD. All cores' data must be held.
    pub fn drop_slots_on_ssd(&mut self, slots: &[u16]) {
        if slots.is_empty() || self.observers.tiers.is_empty() {
            return;
        }
        let mut positions: Vec<u16> = slots.iter().map(|slot| self.slot_map().position(*slot)).collect();
        positions.sort_unstable();
        self.for_each_held(|shards| shards.drop_demotions(|key, _| positions.binary_search(&key.place.slot).is_ok()));
        for position in positions {
            let holder = self.holder_mut(position);
            let shard = holder.index_of(position);
            if let Some((tier, expiries)) = holder.observers.tier_and_expiries(shard) {
                tier.drop_slot(position);
                expiries.drop_slot(position);
            }
        }
        self.gather_journals();
        self.observers.journal_ssd_command(None, &ssd_commands::drop_command(slots.iter().copied()));
    }

    /// Returns how many items all held cores have skipped for lack of an SSD tier. If any, propagates that they are
    /// gone: this server will not propagate their deletion, and a later one with a tier may read the same AOF.
    pub fn propagate_skipped_ssd_items(&mut self) -> u64 {
        let mut count = 0;
        self.for_each_held(|shards| count += std::mem::take(&mut shards.skipped_ssd_items));
        if count > 0 {
            self.observers.journal_ssd_command(None, &ssd_commands::drop_command(0..crate::route::SLOT_COUNT));
        }
        count
    }

    /// Completes a bounded number of pending demotions. Returns true if more can be completed at once. During
    /// a load, any amount may wait: it pauses for the SSD, but only after a batch that may demote many items.
    pub fn complete_demotions(&mut self) -> bool {
        let (now_ms, mut more) = (self.observers.clock_ms, false);
        for shard in 0..self.observers.tiers.len() {
            more |= !self.observers.demotions[shard].is_empty()
                && (0..DEMOTED_AT_ONCE).all(|_| self.complete_demotion(shard, now_ms));
        }
        more
    }

    /// Completes the first pending demotion of a shard. Returns false if none is due, or the SSD is behind.
    fn complete_demotion(&mut self, shard: usize, now_ms: u64) -> bool {
        let demotions = &mut self.observers.demotions[shard];
        let Some((keyspace, bytes)) = demotions.first_due(now_ms) else { return false };
        let may_wait = (self.is_loading || demotions.waiting_bytes <= self.ssd_options.waiting_bytes_max)
            && demotions.refused_since_ms.is_none_or(|since_ms| now_ms.abs_diff(since_ms) < REFUSED_MS_MAX);
        let moved = self.move_to_ssd(shard, &self.key_of(keyspace, &bytes), may_wait);
        let refused_since_ms = &mut self.observers.demotions[shard].refused_since_ms;
        match moved {
            Moved::Kept => *refused_since_ms = None,
            Moved::NotYet => _ = refused_since_ms.get_or_insert(now_ms),
            Moved::Dropped => self.transfer_drops += u64::from(!may_wait),
        }
        moved != Moved::NotYet
    }

    /// Lists an item that a replica's client has just promoted, so that it leaves memory again.
    pub(super) fn demote_later(&mut self, shard: usize, key: &Key<'_>) {
        self.observers.demotions[shard].add_until(key, self.observers.clock_ms + PROMOTED_MS);
    }

    /// Sets whether writes are paused on this core. Reads then add nothing to the replication stream, within a limit,
    /// so that a failover finds a replica that has all of it. A full stream pauses writes too, and has no such limit.
    pub fn set_writes_paused(&mut self, is_paused: bool, is_stream_full: bool) {
        (self.are_writes_paused, self.is_stream_full) = (is_paused || is_stream_full, is_stream_full);
    }

    /// While writes are paused: stores an item from the SSD as a pending demotion, and evicts nothing for it. Returns
    /// false if it has to be promoted instead.
    pub(super) fn store_unpromoted(&mut self, shard: usize, key: &Key<'_>, put: &Put<'_>) -> bool {
        let (bytes, demotions) = (super::written_bytes(key, put), &self.observers.demotions[shard]);
        // It leaves memory at the next maintenance, whereas a full stream would keep it for the whole stall.
        let fits = self.is_stream_full || demotions.waiting_bytes + bytes <= self.ssd_options.waiting_bytes_max;
        if self.is_replica || !fits {
            return false;
        }
        let was_forced = self.memory.set_forced(true);
        let is_stored = self.put_indexed(shard, key, put).is_ok();
        self.memory.set_forced(was_forced);
        if is_stored {
            self.observers.demotions[shard].add_waiting(key, bytes);
        }
        if self.has_bans || !put.fields.block.bytes().is_empty() {
            self.note_arrival(shard, key);
        }
        is_stored
    }

    /// On a primary: cancels the pending demotion of a key that a command is about to use, as if it were promoted.
    pub(super) fn cancel_demotion(&mut self, shard: usize, key: &Key<'_>) {
        if !self.is_replica
            && !self.observers.demotions[shard].is_empty()
            && self.observers.demotions[shard].remove(key)
        {
            self.journal_promotion(shard, key);
        }
    }

    /// Call before a change that is not propagated as a whole value. Replicas must start from what is in memory here.
    pub(super) fn before_partial_change(&mut self, shard: usize, key: &Key<'_>, is_in_memory: bool) {
        if is_in_memory {
            self.cancel_demotion(shard, key);
        } else if self.observers.is_journaled() {
            self.observers.journal_loss(database_of(&self.databases, key.keyspace), key);
        }
    }

    /// Writes an item whose key is not in memory to the SSD of a local shard.
    fn place_on_ssd(&mut self, key: &Key<'_>, item: &Item<'_>) {
        let (shard, now_ms) = (self.index_of(key.place.slot), self.observers.clock_ms);
        let is_indexed = self.observers.indexes.covers(item);
        let Some((tier, expiries)) = self.observers.tier_and_expiries(shard) else {
            return self.skipped_ssd_items += 1;
        };
        expiries.remove(key);
        tier.invalidate(key);
        let draft = Draft { key: *key, is_stub: false, value: item.value.bytes(), fields: item.record.fields() };
        let compressed = self.shards[shard].store.compress_for_ssd(&draft);
        let record = compressed.as_deref().and_then(|bytes| Record::parse(bytes).ok());
        let stored = record.map_or(*item, |record| Item { record, value: Stored::Inline(record.value()), ..*item });
        // An item that an index covers stays in memory, like one that has to wait (see `move_to_ssd`).
        let result = match is_indexed {
            true => Err(Rejection::Busy),
            false => changes::offer(tier, key.place.hash, &evicted(key, &stored), now_ms, true),
        };
        if result.is_ok() && expiries.is_complete {
            expiries.add(key, item.record.expires_at_ms());
        }
        self.transfer_drops += u64::from(result.is_err_and(|it| !it.is_temporary() && it != Rejection::ShortLived));
        if result.is_err_and(Rejection::is_temporary) {
            self.hide_from_snapshot(shard, key);
            let (value, fields) = (item.value.bytes(), item.record.fields());
            let stored =
                if let Stored::Large(bytes) = item.value { Value::Large(bytes.clone()) } else { Value::Inline(value) };
            if self.store_silently(shard, key, &Put { value: stored, fields }) {
                self.observers.demotions[shard].add_waiting(key, item.record.bytes().len() + value.len());
            }
        }
    }

    /// Offers the item of a local key to the SSD, and removes it from memory unless it has to wait.
    fn move_to_ssd(&mut self, shard: usize, key: &Key<'_>, may_wait: bool) -> Moved {
        let Shards { shards, observers, .. } = self;
        let item = shards[shard].store.peek(key, 0);
        if item.is_some_and(|item| observers.indexes.covers(&item)) {
            // It stays in memory for its index.
            observers.demotions[shard].remove(key);
            return Moved::Kept;
        }
        let result = match &item {
            // A banned item must not reach the SSD, where it would look newer than the ban.
            Some(item) if !observers.fences[shard].bans.is_dead(key, item.record) => {
                let (tier, now_ms) = (&mut observers.tiers[shard], observers.clock_ms);
                Some(changes::offer(tier, key.place.hash, &evicted(key, item), now_ms, may_wait))
            }
            Some(_) | None => None,
        };
        let moved = match result {
            Some(Ok(()) | Err(Rejection::Held)) => Moved::Kept,
            Some(Err(rejection)) if may_wait && rejection.is_temporary() => return Moved::NotYet,
            Some(Err(_)) | None => Moved::Dropped,
        };
        self.remove_demoted(shard, key, moved == Moved::Kept);
        moved
    }

    /// Removes an item from memory, and tells all observers but the SSD tier and the journal.
    fn remove_demoted(&mut self, shard: usize, key: &Key<'_>, is_kept: bool) {
        let Shards { shards, observers, granted, handover, .. } = self;
        observers.demotions[shard].remove(key);
        let Some(item) = shards[shard].store.peek(key, 0) else { return };
        let removed = evicted(key, &item);
        granted.end(|| key.place.hash);
        observers.note_departure(shard, (key, &removed), &Event::Evicted(*key, &removed), is_kept);
        super::room::hand_over(handover, &observers.tiers[shard], item.value);
        self.remove_indexed(shard, key);
    }

    /// Drops the pending demotions of this core that match, as if they were on the SSD and dropped there.
    fn drop_demotions(&mut self, is_gone: impl Fn(&Key<'_>, &Item<'_>) -> bool) {
        for shard in 0..self.shards.len() {
            for (keyspace, bytes) in self.observers.demotions[shard].keys() {
                let key = self.key_of(keyspace, &bytes);
                if self.shards[shard].store.peek(&key, 0).is_some_and(|item| is_gone(&key, &item)) {
                    self.remove_demoted(shard, &key, false);
                }
            }
        }
    }

    /// Tells the observers that a write may have changed a local key that is not in memory.
    pub(super) fn note_loss(&mut self, shard: usize, key: &Key<'_>) {
        // The command has not started, so the server is the source.
        self.observers.note(shard, &Event::Lost(*key), &EventSource::default(), self.now_ms);
        self.before_partial_change(shard, key, false);
    }
}

fn evicted<'a>(key: &Key<'a>, item: &Item<'a>) -> RemovedItem<'a> {
    let (record, value, keyspace, slot) = (item.record, item.value, key.keyspace, key.place.slot);
    // The item has passed the admission of another tier, so it counts as accessed.
    RemovedItem { key: key.bytes, keyspace, slot, cause: Cause::Evicted, record, value, was_used: true }
}

/// A decoded value in the form that the SSD stores; `None` if it is empty.
fn copy_of(key: &Key<'_>, value: Built, fields: Fields<'_>) -> Option<ItemCopy> {
    let copy = |class, value: Stored<'_>| Some(ItemCopy::new(key, value, Fields { class, ..fields }));
    match value {
        Built::Empty => None,
        // A large string keeps its buffer.
        Built::String(bytes) => copy(Class::String, Stored::Large(&bytes.into_boxed_slice().into())),
        Built::Packed(bytes) => copy(Class::Packed, Stored::Inline(&bytes)),
        Built::Object(object) => copy(Class::Object, Stored::Object(&*object)),
    }
}
