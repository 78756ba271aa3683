//! A shard's WATCHed keys, each with a count of its changes.
//!
//! Invariants
//! - A key has an entry exactly while some client watches it.
//! - Every change to a watched key is counted. Expiry, eviction and flushes are not: EXEC detects those by checking
//!   whether the key still exists.

use hashbrown::HashTable;
use item::{Key, Keyspace};

use crate::sparse::shrink_if_sparse;

#[derive(Debug)]
struct Watched {
    hash: u64,
    keyspace: Keyspace,
    bytes: Box<[u8]>,
    watchers: u32,
    changes: u64,
}

impl Watched {
    fn is(&self, key: &Key<'_>) -> bool {
        self.keyspace == key.keyspace && *self.bytes == *key.bytes
    }
}

/// The watched keys of a shard.
#[derive(Debug, Default)]
pub(crate) struct Watches {
    keys: HashTable<Watched>,
}

impl Watches {
    /// The number of distinct watched keys.
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Adds a watcher to `key` and returns its change count.
    pub fn watch(&mut self, key: &Key<'_>) -> u64 {
        let hash = key.place.hash;
        let entry = self.keys.entry(hash, |watched| watched.is(key), |watched| watched.hash);
        let mut entry = entry.or_insert_with(|| Watched {
            hash,
            keyspace: key.keyspace,
            bytes: key.bytes.into(),
            watchers: 0,
            changes: 0,
        });
        let watched = entry.get_mut();
        watched.watchers += 1;
        watched.changes
    }

    /// Removes a watcher from `key` and returns its change count.
    pub fn unwatch(&mut self, key: &Key<'_>) -> u64 {
        let found = self.keys.find_entry(key.place.hash, |watched| watched.is(key));
        let mut entry = found.unwrap_or_else(|_| unreachable!("only watched keys are unwatched"));
        let watched = entry.get_mut();
        watched.watchers -= 1;
        let (watchers, changes) = (watched.watchers, watched.changes);
        if watchers == 0 {
            entry.remove();
            shrink_if_sparse(&mut self.keys, |watched| watched.hash);
        }
        changes
    }

    /// The watched keys in these keyspaces.
    pub fn keys_in(&self, keyspaces: [Keyspace; 2]) -> impl Iterator<Item = (Keyspace, Box<[u8]>)> {
        let watched = self.keys.iter().filter(move |watched| keyspaces.contains(&watched.keyspace));
        watched.map(|watched| (watched.keyspace, watched.bytes.clone()))
    }

    /// Counts a change of every watched key.
    pub fn all_changed(&mut self) {
        self.keys.iter_mut().for_each(|watched| watched.changes += 1);
    }

    /// Counts a change of `key`, if it is watched.
    pub fn changed(&mut self, key: &Key<'_>) {
        if let Some(watched) = self.keys.find_mut(key.place.hash, |watched| watched.is(key)) {
            watched.changes += 1;
        }
    }
}
