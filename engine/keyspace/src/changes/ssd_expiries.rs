//! Expiry times of items that are only on the SSD, kept for "expired" notifications.
//!
//! Invariants
//! - A key has one entry, with the expiry time it had when evicted, until it expires or changes.
//! - There are at most `KEYS_MAX` entries. A key beyond that limit gets an "expired" notification only if it returns to
//!   memory before it expires.
//! - Keys that reached the SSD before a restart, or while nobody was subscribed, are added by a recount of the tier.

use std::collections::BTreeMap;

use bytes::Bytes;
use hashbrown::HashMap;
use item::{Key, Keyspace};

/// Maximum keys per shard, at a few hundred bytes each.
const KEYS_MAX: usize = 100_000;

/// An expiry time, a sequence number that makes it unique, and the key's slot.
type Due = (u64, u64, u16);
type Name = (Keyspace, Bytes);

/// The SSD-only keys of one shard, ordered by expiry time.
#[derive(Debug, Default)]
pub(crate) struct SsdExpiries {
    by_expiry: BTreeMap<Due, Name>,
    by_name: HashMap<Name, Due>,
    last: u64,
    /// The value of `last` when each slot was dropped. Its entries up to that number are void.
    dropped_slots: HashMap<u16, u64>,
    /// Every key with a TTL has been added, or will be by the running recount.
    pub is_complete: bool,
    /// The number of times that `KEYS_MAX` has kept a key out.
    pub skipped_count: u64,
    /// Approximate memory use in bytes.
    pub held_bytes: usize,
}

impl SsdExpiries {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_expiry.is_empty()
    }

    /// Records an item that is only on the SSD, if it has a TTL.
    pub fn add(&mut self, key: &Key<'_>, expires_at_ms: Option<u64>) {
        let Some(expires_at_ms) = expires_at_ms else { return };
        self.remove(key);
        if self.by_name.len() < KEYS_MAX {
            self.last += 1;
            let due = (expires_at_ms, self.last, key.place.slot);
            let name = (key.keyspace, Bytes::copy_from_slice(key.bytes));
            self.held_bytes += held_bytes(&name);
            self.by_name.insert(name.clone(), due);
            self.by_expiry.insert(due, name);
        } else {
            self.skipped_count += 1;
        }
    }

    /// Drops the entry of a key that changed.
    pub fn remove(&mut self, key: &Key<'_>) {
        if !self.is_empty()
            && let Some(due) = self.by_name.remove(&(key.keyspace, Bytes::copy_from_slice(key.bytes)))
            && let Some(name) = self.by_expiry.remove(&due)
        {
            self.held_bytes -= held_bytes(&name);
        }
    }

    /// Drops the entries of a flushed keyspace.
    pub fn clear(&mut self, keyspace: Keyspace) {
        self.by_expiry.retain(|_, name| name.0 != keyspace);
        self.by_name.retain(|name, _| name.0 != keyspace);
        self.held_bytes = self.by_name.keys().map(held_bytes).sum();
    }

    /// Voids the entries of a slot, whose new owner sends their notifications.
    pub fn drop_slot(&mut self, slot: u16) {
        if !self.is_empty() {
            self.dropped_slots.insert(slot, self.last);
        }
    }

    /// Takes one expired entry, and returns its key unless it is void.
    pub fn take_due(&mut self, now_ms: u64) -> Option<Name> {
        let entry = self.by_expiry.first_entry().filter(|entry| entry.key().0 <= now_ms)?;
        let ((_, sequence, slot), name) = entry.remove_entry();
        self.by_name.remove(&name);
        self.held_bytes -= held_bytes(&name);
        self.dropped_slots.get(&slot).is_none_or(|last| sequence > *last).then_some(name)
    }

    /// The earliest expiry time.
    pub fn next_ms(&self) -> Option<u64> {
        self.by_expiry.first_key_value().map(|(due, _)| due.0)
    }
}

fn held_bytes(name: &Name) -> usize {
    2 * size_of::<(Name, Due)>() + name.1.len() + 32
}
