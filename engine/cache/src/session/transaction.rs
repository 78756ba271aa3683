//! A client's queued commands and watched keys.
//!
//! ```text
//!   (none) --MULTI--> open --EXEC--> run, or refused if aborted or if a watched key changed --> (none)
//!                      |  +-- a command that cannot be queued --> aborted: only EXEC (refused) and DISCARD lead out
//!                      +--DISCARD, RESET--> (none)
//! ```
//!
//! Invariants
//! - The memory of transactions counts towards `maxmemory`, and is bounded over all clients together.
//! - Watched keys stay registered with their shards until EXEC, DISCARD, UNWATCH, RESET or a disconnect.

use std::sync::{Arc, OnceLock};

use item::{Key, KeyPlace, Keyspace};
use keyspace::Shards;

use crate::session::{OwnedRequest, StatsNeeded};

/// A client's transaction between MULTI and EXEC.
#[derive(Debug, Default)]
pub struct Transaction {
    /// The queued commands.
    pub queued: Vec<OwnedRequest>,
    /// A command could not be queued, so EXEC will fail.
    pub aborted: bool,
    /// The union of the flags of all queued commands.
    pub flags: u64,
    /// The flags that at least one queued command lacks.
    pub missing_flags: u64,
    /// The database of the last valid SELECT among the queued commands.
    pub database: Option<usize>,
    /// The server statistics that the queued commands need.
    pub shows: StatsNeeded,
    held_bytes: usize,
}

impl Transaction {
    /// Queues a request.
    pub fn push(&mut self, request: OwnedRequest) {
        self.held_bytes += request.held_bytes();
        self.queued.push(request);
    }

    /// Bytes held, for accounting.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

/// A watched key, and its state when WATCH ran.
#[derive(Clone, Debug)]
pub(crate) struct Watch {
    pub database: usize,
    pub keyspace: Keyspace,
    pub place: KeyPlace,
    pub bytes: Box<[u8]>,
    registration: Registration,
}

/// The state of a key when a watch was registered with its shard.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WatchedState {
    pub existed: bool,
    pub changes: u64,
}

#[derive(Clone, Debug)]
enum Registration {
    Done(WatchedState),
    /// The core that owns the key registers the watch, and ends it. If it ends the watch first, it sets `None`.
    Remote(Arc<OnceLock<Option<WatchedState>>>),
}

impl Watch {
    /// A watch that is registered with this state. With `None`, it or a clone of it is to be passed to `register`.
    pub fn new(database: usize, key: &Key<'_>, state: Option<WatchedState>) -> Watch {
        let registration = state.map_or_else(|| Registration::Remote(Arc::default()), Registration::Done);
        Watch { database, keyspace: key.keyspace, place: key.place, bytes: key.bytes.into(), registration }
    }

    /// Calls `begin` to register the watch, unless it is registered or has ended.
    pub fn register(&self, begin: impl FnOnce(&Key<'_>) -> WatchedState) {
        if let Registration::Remote(state) = &self.registration {
            state.get_or_init(|| Some(begin(&self.key())));
        }
    }

    /// Bytes held, for accounting.
    pub fn held_bytes(&self) -> usize {
        Watch::bytes_for(self.bytes.len())
    }

    /// The memory of a watch on a key of this length, in its session and in its shard. Both have a copy of the key in a
    /// table that may be half empty, and the session's table is large enough for its growth to count too.
    pub fn bytes_for(key_bytes: usize) -> usize {
        const SHARD_BYTES: usize = 144;
        3 * size_of::<Watch>() + SHARD_BYTES + 2 * key_bytes.next_multiple_of(16)
    }

    /// The slot of the key.
    pub fn slot(&self) -> u16 {
        self.place.slot
    }

    /// Its keyspace and a copy of the key.
    pub fn named(&self) -> (Keyspace, Vec<u8>) {
        (self.keyspace, self.bytes.to_vec())
    }

    pub fn key(&self) -> Key<'_> {
        Key { keyspace: self.keyspace, place: self.place, bytes: &self.bytes }
    }

    /// True if this is the watch for `key` in `database`.
    pub fn is(&self, database: usize, key: &Key<'_>) -> bool {
        self.database == database && self.keyspace == key.keyspace && *self.bytes == *key.bytes
    }

    /// Unregisters the watch; true if the key is unchanged.
    pub fn end(&self, shards: &mut Shards) -> bool {
        let state = match &self.registration {
            Registration::Done(state) => Some(*state),
            Registration::Remote(state) => *state.get_or_init(|| None),
        };
        let Some(state) = state else { return false };
        let changes = shards.unwatch(&self.key());
        let now_keyspace = shards.keyspace(self.database);
        let key = Key { keyspace: now_keyspace, ..self.key() };
        // WATCH did not see the temporary copy of an origin's value either.
        let exists = !shards.has_substitute(&key) && shards.peek_stored(&key).is_some();
        if now_keyspace != self.keyspace {
            // After SWAPDB, a key that is missing in both databases counts as unchanged.
            return changes == state.changes && !state.existed && !exists;
        }
        changes == state.changes && exists == state.existed
    }
}
