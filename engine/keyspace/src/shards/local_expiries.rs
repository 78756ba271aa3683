//! Expires the keys to which a replica's own clients have given a TTL. Its primary does not know of those TTLs, and so
//! never deletes the keys.
//!
//! Invariant: a key is removed only if it still has the expiry time that such a client gave it.

use std::collections::BTreeSet;

use item::{Key, Keyspace};
use l1::NoRoom;

use super::Shards;
use crate::changes::Change;

/// Keys removed per shard and call.
const EXPIRED_AT_ONCE: usize = 128;
/// The memory of an entry, without its key.
const ENTRY_BYTES: usize = 64;

/// The local expiry times in one shard, each with its keyspace and key.
#[derive(Default)]
pub(super) struct LocalExpiries {
    entries: BTreeSet<(u64, u16, Box<[u8]>)>,
    held_bytes: usize,
}

impl LocalExpiries {
    /// The earliest expiry time, in Unix milliseconds.
    fn next_ms(&self) -> Option<u64> {
        self.entries.first().map(|(at_ms, ..)| *at_ms)
    }

    fn insert(&mut self, at_ms: u64, key: &Key<'_>) {
        if self.entries.insert((at_ms, key.keyspace.0, key.bytes.into())) {
            self.held_bytes += ENTRY_BYTES + key.bytes.len();
        }
    }

    fn remove(&mut self, at_ms: u64, key: &Key<'_>) {
        if self.entries.remove(&(at_ms, key.keyspace.0, key.bytes.into())) {
            self.held_bytes -= ENTRY_BYTES + key.bytes.len();
        }
    }
}

impl Shards {
    /// Applies a change that a client of this replica makes, and records the TTL that it sets.
    #[cold]
    pub(super) fn apply_on_replica(&mut self, change: &Change<'_>) -> Result<bool, NoRoom> {
        let key = change.key();
        let before_ms = self.expiry_ms(key);
        let result = self.apply_unsampled(change);
        let after_ms = self.expiry_ms(key);
        if after_ms != before_ms {
            let expiries = &mut self.shard_mut(key.place.slot).local_expiries;
            before_ms.into_iter().for_each(|at_ms| expiries.remove(at_ms, key));
            after_ms.into_iter().for_each(|at_ms| expiries.insert(at_ms, key));
        }
        result
    }

    /// Removes a bounded number of the keys that are due. Returns true if more are.
    #[cold]
    pub(super) fn expire_local_keys(&mut self, now_ms: u64) -> bool {
        for index in 0..self.shards.len() {
            for _ in 0..EXPIRED_AT_ONCE {
                let first = self.shards[index].local_expiries.entries.first();
                let Some((at_ms, keyspace, bytes)) = first.filter(|(at_ms, ..)| *at_ms <= now_ms).cloned() else {
                    break;
                };
                let key = self.key_of(Keyspace(keyspace), &bytes);
                self.shards[index].local_expiries.remove(at_ms, &key);
                if self.expiry_ms(&key) == Some(at_ms) {
                    self.expire_key(&key);
                }
            }
        }
        self.next_local_expiry_ms().is_some_and(|next_ms| next_ms <= now_ms)
    }

    /// When `expire_local_keys` is next due, in Unix milliseconds.
    pub(super) fn next_local_expiry_ms(&self) -> Option<u64> {
        self.shards.iter().filter_map(|shard| shard.local_expiries.next_ms()).min()
    }

    /// The memory of this core's local expiry times, in bytes.
    pub fn local_expiry_bytes(&self) -> usize {
        self.shards.iter().map(|shard| shard.local_expiries.held_bytes).sum()
    }

    fn expiry_ms(&self, key: &Key<'_>) -> Option<u64> {
        self.shard(key.place.slot).store().peek(key, 0)?.record.expires_at_ms()
    }
}
