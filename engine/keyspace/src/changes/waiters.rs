//! The clients blocked on a shard's keys, in FIFO order per key.
//!
//! Invariants
//! - A key has an entry exactly while a client is blocked on it.
//! - A key that changed since it was last checked is on the core's ready list exactly once.
//!
//! Absent on purpose: the blocking commands. The code that checks a ready key decides which client to serve.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashTable;
use item::{Key, Keyspace};

use crate::sparse::shrink_if_sparse;
use crate::values::Type;

/// A blocked client, opaque to this crate.
// Arc: a client may block on several keys, and its own core holds it too.
pub type Waiter = Arc<dyn Any + Send + Sync>;

/// The clients waiting for a key to hold a value of one type.
type WaitQueue = (Type, VecDeque<Waiter>);

struct BlockingKey {
    hash: u64,
    keyspace: Keyspace,
    bytes: Box<[u8]>,
    lines: Vec<WaitQueue>,
    is_ready: bool,
}

impl BlockingKey {
    fn is(&self, key: &Key<'_>) -> bool {
        self.keyspace == key.keyspace && *self.bytes == *key.bytes
    }
}

/// A changed key that has blocked clients.
#[derive(PartialEq, Eq)]
pub struct ReadyKey {
    /// The key's keyspace.
    pub keyspace: Keyspace,
    /// The key.
    pub bytes: Box<[u8]>,
}

/// The keys of one shard that have blocked clients.
#[derive(Default)]
pub(crate) struct Waiters {
    keys: HashTable<BlockingKey>,
}

impl Waiters {
    /// The number of keys with blocked clients.
    #[inline]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// The number of keys with a blocked client that matches `is`.
    pub fn count(&self, is: impl Fn(&Waiter) -> bool) -> usize {
        let has_one = |awaited: &&BlockingKey| awaited.lines.iter().any(|(_, line)| line.iter().any(&is));
        self.keys.iter().filter(has_one).count()
    }

    /// Appends a client to a key's queue, at most once.
    pub fn add(&mut self, key: &Key<'_>, kind: Type, waiter: &Waiter) {
        let hash = key.place.hash;
        let entry = self.keys.entry(hash, |awaited| awaited.is(key), |awaited| awaited.hash);
        let mut entry = entry.or_insert_with(|| BlockingKey {
            hash,
            keyspace: key.keyspace,
            bytes: key.bytes.into(),
            lines: Vec::new(),
            is_ready: false,
        });
        let lines = &mut entry.get_mut().lines;
        let at = lines.iter().position(|(other, _)| *other == kind).unwrap_or_else(|| {
            lines.push((kind, VecDeque::new()));
            lines.len() - 1
        });
        // A command may name a key twice.
        if !lines[at].1.back().is_some_and(|last| Arc::ptr_eq(last, waiter)) {
            lines[at].1.push_back(waiter.clone());
        }
    }

    /// Removes a client from a key's queue. Returns true if it was first, so that the next client may be served.
    pub fn remove(&mut self, key: &Key<'_>, waiter: &Waiter) -> bool {
        let Ok(mut entry) = self.keys.find_entry(key.place.hash, |awaited| awaited.is(key)) else { return false };
        let mut was_first = false;
        let lines = &mut entry.get_mut().lines;
        for (_, line) in lines.iter_mut() {
            if let Some(at) = line.iter().position(|other| Arc::ptr_eq(other, waiter)) {
                line.remove(at);
                was_first |= at == 0;
            }
        }
        lines.retain(|(_, line)| !line.is_empty());
        if lines.is_empty() {
            entry.remove();
            shrink_if_sparse(&mut self.keys, |awaited| awaited.hash);
            return false;
        }
        was_first
    }

    /// The client at index `place` of a key's queue.
    pub fn at(&self, key: &Key<'_>, kind: Type, place: usize) -> Option<Waiter> {
        let awaited = self.keys.find(key.place.hash, |awaited| awaited.is(key))?;
        awaited.lines.iter().find(|(other, _)| *other == kind)?.1.get(place).cloned()
    }

    /// Flags a key as ready. Returns true if it has blocked clients and the caller must add it to the ready list.
    pub fn mark_ready(&mut self, key: &Key<'_>) -> bool {
        let awaited = self.keys.find_mut(key.place.hash, |awaited| awaited.is(key));
        awaited.is_some_and(|awaited| !std::mem::replace(&mut awaited.is_ready, true))
    }

    /// The keys flagged as ready.
    pub fn ready(&self) -> Vec<ReadyKey> {
        let key = |awaited: &BlockingKey| ReadyKey { keyspace: awaited.keyspace, bytes: awaited.bytes.clone() };
        self.keys.iter().filter(|awaited| awaited.is_ready).map(key).collect()
    }

    /// Clears the flag of a key that was taken off the ready list.
    pub fn clear_ready(&mut self, key: &Key<'_>) {
        if let Some(awaited) = self.keys.find_mut(key.place.hash, |awaited| awaited.is(key)) {
            awaited.is_ready = false;
        }
    }

    /// Swaps the blocked clients of two keyspaces and marks their keys as ready. A flush passes the same keyspace
    /// twice.
    pub fn swap(&mut self, [a, b]: [Keyspace; 2], ready: &mut Vec<ReadyKey>) {
        for awaited in self.keys.iter_mut() {
            awaited.keyspace = match awaited.keyspace {
                keyspace if keyspace == a => b,
                keyspace if keyspace == b => a,
                _ => continue,
            };
            if !std::mem::replace(&mut awaited.is_ready, true) {
                ready.push(ReadyKey { keyspace: awaited.keyspace, bytes: awaited.bytes.clone() });
            }
        }
    }
}
