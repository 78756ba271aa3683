//! Keyspace notifications and client tracking for a core's keys.

use item::{Key, Keyspace};

use super::Shards;
use crate::changes::QueuedInvalidation;
use crate::route::DATABASE_COUNT;

impl Shards {
    /// A new flush number, higher than any that this core or a borrowed one has seen.
    pub(super) fn next_flush(&self) -> u64 {
        let of_lenders = self.borrowed.iter().map(|lender| lender.shards.observers.outbox.last_flush);
        of_lenders.fold(self.observers.outbox.last_flush, u64::max) + 1
    }

    /// Tells all tracking clients to drop their caches. All cores' data must be held.
    pub fn invalidate_tracked_keys(&mut self) {
        let flush = self.next_flush();
        self.for_each_held(|shards| shards.observers.invalidate_all(flush));
    }

    /// Queues a notification that no change raises by itself.
    pub fn notify(&mut self, key: &Key<'_>, name: &'static str) {
        self.holder_mut(key.place.slot).observers.outbox.add_named(key, name);
    }

    /// Sets the event name of the current command's further changes.
    pub fn set_event_name(&mut self, stored: &'static str) {
        self.source.names.stored = stored;
    }

    /// The event name of the current command's changes.
    pub fn event_name(&self) -> &'static str {
        self.source.names.stored
    }

    /// Queues notifications for a bounded number of items that expired on the SSD.
    #[cold]
    pub(super) fn notify_expired_on_ssd(&mut self, now_ms: u64) {
        for shard in 0..self.shards.len() {
            for _ in 0..NOTIFIED_AT_ONCE {
                let Some((keyspace, bytes)) = self.observers.take_expired_on_ssd(shard, now_ms) else { break };
                let key = Key { keyspace, place: self.routing.place(&bytes), bytes: &bytes };
                // Skip an item that is back in memory: its expiry there raises the notification.
                if self.observers.outbox.interest.removals && self.shards[shard].store().peek(&key, 0).is_none() {
                    self.observers.outbox.add_named(&key, "expired");
                }
            }
        }
    }

    /// The database that currently maps to `keyspace`.
    pub fn database_of(&self, keyspace: Keyspace) -> usize {
        (0..DATABASE_COUNT).find(|&database| self.keyspace(database) == keyspace).unwrap_or_default()
    }

    /// Starts tracking `key`, whose shard must be held, for a client that is about to read it.
    pub fn track_key(&mut self, key: &Key<'_>, client: u64) {
        let holder = self.holder_mut(key.place.slot);
        if holder.has_cold_read() {
            // The value came from a temporary copy and is not stored, so its expiry would never invalidate it.
            // Invalidate it for the client at once.
            let invalidations = QueuedInvalidation::Untracked { key: key.bytes.into(), readers: vec![client] };
            return holder.observers.outbox.invalidations.push(invalidations);
        }
        let shard = holder.index_of(key.place.slot);
        holder.observers.track_key(shard, key, client);
    }

    /// Has `Observers::expire_tracked` invalidate `key` at this Unix time, if clients track it now.
    #[inline]
    pub fn track_until(&mut self, key: &Key<'_>, deadline_ms: u64) {
        let holder = self.holder_mut(key.place.slot);
        if holder.observers.needs_deadlines() {
            let shard = holder.index_of(key.place.slot);
            holder.observers.track_until(shard, key, deadline_ms);
        }
    }

    /// Sets whether maintenance evicts tracked keys above the limit, on all held cores.
    pub fn set_tracking_eviction(&mut self, is_on: bool) {
        self.for_each_held(|shards| shards.observers.outbox.is_untrimmed = !is_on);
    }
}

/// Maximum notifications of SSD expiry per shard and tick.
const NOTIFIED_AT_ONCE: usize = 200;
