//! The client tracking table: for each key, the clients that have cached it.
//!
//! Invariant: a client is registered before it receives the value and stays until it is sent an invalidation. Spurious
//! invalidations are allowed; missing ones are not.

use hashbrown::HashTable;
use item::{Key, Keyspace};

/// Maximum clients tracked per key.
const CLIENTS_MAX: usize = 1024;

#[derive(Debug)]
struct TrackedKey {
    hash: u64,
    keyspace: Keyspace,
    bytes: Box<[u8]>,
    /// Client IDs, without duplicates.
    clients: Vec<u64>,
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

    /// Stops tracking `key` and returns its clients.
    pub fn take(&mut self, key: &Key<'_>) -> Option<Vec<u64>> {
        let entry = self.keys.find_entry(key.place.hash, |read| read.is(key)).ok()?;
        let (read, _) = entry.remove();
        Some(self.taken(read).1)
    }

    /// Stops tracking up to `count` keys and returns them with their clients.
    pub fn take_some(&mut self, count: usize) -> Vec<(Box<[u8]>, Vec<u64>)> {
        let taken: Vec<TrackedKey> = self.keys.extract_if(|_| true).take(count).collect();
        if self.keys.len() < self.keys.capacity() / 8 {
            self.keys.shrink_to_fit(|read| read.hash);
        }
        taken.into_iter().map(|read| self.taken(read)).collect()
    }

    fn taken(&mut self, read: TrackedKey) -> (Box<[u8]>, Vec<u64>) {
        self.held_bytes -= read.held_bytes();
        self.client_count -= read.clients.len();
        (read.bytes, read.clients)
    }

    /// Stops tracking all keys.
    pub fn clear(&mut self) {
        *self = TrackingTable::default();
    }
}
