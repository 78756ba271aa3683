//! The client tracking table: for each key, the clients that have cached it.
//!
//! Invariant: a client is registered before it receives the value and stays until it is sent an invalidation. Spurious
//! invalidations are allowed; missing ones are not.
//!
//! A key can have a *deadline*, at which it is invalidated although it has not changed. An origin's item needs one,
//! because it stays stored after it is no longer fresh.
//! Reads are not recorded for clients that track prefixes, so one reader, `BROADCAST`, stands for all of them.

use std::collections::BTreeSet;

use hashbrown::HashTable;
use item::{Key, Keyspace};

use super::{Observers, QueuedInvalidation};

/// No client has this ID.
const BROADCAST: u64 = u64::MAX;
/// Maximum clients tracked per key.
const CLIENTS_MAX: usize = 1024;
/// Maximum keys that one call of `expire_tracked` invalidates.
const EXPIRED_AT_ONCE: usize = 256;
const NO_DEADLINE: u64 = u64::MAX;
/// The nodes of a B-tree are about half full.
const DEADLINE_BYTES: usize = 2 * size_of::<(u64, u64)>();

impl Observers {
    /// The earliest deadline of a tracked key, in Unix milliseconds.
    pub fn next_tracking_deadline_ms(&self) -> Option<u64> {
        if self.tracked_keys == 0 {
            return None;
        }
        self.readers.iter().filter_map(|table| Some(table.deadlines.first()?.0)).min()
    }

    /// Invalidates a bounded number of tracked keys whose deadline has passed. True if there are more.
    pub fn expire_tracked(&mut self, now_ms: u64) -> bool {
        if self.next_tracking_deadline_ms().is_none_or(|at_ms| now_ms < at_ms) {
            return false;
        }
        let due = self.readers.iter_mut().flat_map(|table| std::iter::from_fn(move || table.take_due(now_ms)));
        let due = due.take(EXPIRED_AT_ONCE).map(untracked);
        self.outbox.invalidations.extend(due);
        self.recount();
        self.next_tracking_deadline_ms().is_some_and(|at_ms| at_ms <= now_ms)
    }

    #[inline]
    pub(crate) fn needs_deadlines(&self) -> bool {
        self.tracked_keys > 0 || self.outbox.interest.broadcast
    }

    pub(crate) fn track_until(&mut self, shard: usize, key: &Key<'_>, deadline_ms: u64) {
        if self.outbox.interest.broadcast {
            self.track_key(shard, key, BROADCAST);
        }
        self.readers[shard].lower_deadline(key, deadline_ms);
    }

    /// Invalidates a key for the clients that track its prefix. For a value that was served without being stored.
    pub fn broadcast(&mut self, key: &[u8]) {
        if self.outbox.interest.broadcast {
            self.outbox.invalidations.push(untracked((key.into(), vec![BROADCAST])));
        }
    }
}

/// The invalidation of a key that has left the table without a change.
pub(super) fn untracked((key, mut readers): (Box<[u8]>, Vec<u64>)) -> QueuedInvalidation {
    match readers.extract_if(.., |id| *id == BROADCAST).count() {
        0 => QueuedInvalidation::Untracked { key, readers },
        _ => QueuedInvalidation::Key { key, readers, by: 0 },
    }
}

#[derive(Debug)]
struct TrackedKey {
    hash: u64,
    keyspace: Keyspace,
    bytes: Box<[u8]>,
    /// Client IDs, without duplicates.
    clients: Vec<u64>,
    /// In Unix milliseconds.
    deadline_ms: u64,
}

impl TrackedKey {
    fn is(&self, key: &Key<'_>) -> bool {
        self.keyspace == key.keyspace && *self.bytes == *key.bytes
    }

    fn held_bytes(&self) -> usize {
        // The hash table is about half full.
        let clients_bytes = l1::allocated_size(self.clients.capacity() * size_of::<u64>());
        2 * size_of::<TrackedKey>() + l1::allocated_size(self.bytes.len()) + clients_bytes
    }
}

/// The tracked keys of one shard.
#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    keys: HashTable<TrackedKey>,
    /// The deadline and the hash of each key that has a deadline.
    deadlines: BTreeSet<(u64, u64)>,
    /// The number of (key, client) pairs.
    pub client_count: usize,
    /// Approximate memory use in bytes.
    pub held_bytes: usize,
}

impl TrackingTable {
    /// The number of tracked keys.
    #[inline]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Registers a client that is about to read `key`. If the key's list is full, returns the earlier clients (most
    /// have probably disconnected), and the caller must send them an invalidation.
    pub fn add(&mut self, key: &Key<'_>, client: u64) -> Option<Vec<u64>> {
        let new = || TrackedKey {
            hash: key.place.hash,
            keyspace: key.keyspace,
            bytes: key.bytes.into(),
            clients: Vec::new(),
            deadline_ms: NO_DEADLINE,
        };
        let entry = self.keys.entry(key.place.hash, |read| read.is(key), |read| read.hash);
        let mut entry = entry.or_insert_with(new);
        let read = entry.get_mut();
        let before = if read.clients.is_empty() { 0 } else { read.held_bytes() };
        let mut displaced = None;
        if !read.clients.contains(&client) {
            if read.clients.len() >= CLIENTS_MAX {
                displaced = Some(std::mem::take(&mut read.clients));
                self.client_count -= CLIENTS_MAX;
            }
            read.clients.push(client);
            self.client_count += 1;
        }
        self.held_bytes = self.held_bytes + read.held_bytes() - before;
        displaced
    }

    /// Stops tracking `key` and returns its clients, without `BROADCAST`.
    pub fn take(&mut self, key: &Key<'_>) -> Option<Vec<u64>> {
        let entry = self.keys.find_entry(key.place.hash, |read| read.is(key)).ok()?;
        let (read, _) = entry.remove();
        let mut clients = self.taken(read).1;
        clients.retain(|id| *id != BROADCAST);
        Some(clients)
    }

    /// Stops tracking up to `count` keys and returns them with their clients.
    pub fn take_some(&mut self, count: usize) -> Vec<(Box<[u8]>, Vec<u64>)> {
        let taken: Vec<TrackedKey> = self.keys.extract_if(|_| true).take(count).collect();
        if self.keys.len() < self.keys.capacity() / 8 {
            self.keys.shrink_to_fit(|read| read.hash);
        }
        taken.into_iter().map(|read| self.taken(read)).collect()
    }

    fn lower_deadline(&mut self, key: &Key<'_>, deadline_ms: u64) {
        let found = self.keys.find_mut(key.place.hash, |read| read.is(key));
        let Some(read) = found.filter(|read| deadline_ms < read.deadline_ms) else { return };
        self.held_bytes -= DEADLINE_BYTES * usize::from(self.deadlines.remove(&(read.deadline_ms, read.hash)));
        self.held_bytes += DEADLINE_BYTES * usize::from(self.deadlines.insert((deadline_ms, read.hash)));
        read.deadline_ms = deadline_ms;
    }

    fn take_due(&mut self, now_ms: u64) -> Option<(Box<[u8]>, Vec<u64>)> {
        let due = *self.deadlines.first().filter(|(at_ms, _)| *at_ms <= now_ms)?;
        let entry = self.keys.find_entry(due.1, |read| (read.deadline_ms, read.hash) == due);
        let (read, _) = entry.expect("a deadline is removed with its key").remove();
        Some(self.taken(read))
    }

    fn taken(&mut self, read: TrackedKey) -> (Box<[u8]>, Vec<u64>) {
        if read.deadline_ms != NO_DEADLINE && self.deadlines.remove(&(read.deadline_ms, read.hash)) {
            self.held_bytes -= DEADLINE_BYTES;
        }
        self.held_bytes -= read.held_bytes();
        self.client_count -= read.clients.len();
        (read.bytes, read.clients)
    }

    /// Stops tracking all keys.
    pub fn clear(&mut self) {
        *self = TrackingTable::default();
    }
}
