//! The journal of a core: what it and its guests have been through, for those who have copies.
//!
//! Invariants
//! - It begins on all cores at one moment, while one of them has their data.
//! - Before data are lent, and before they go back, what their journal has is taken: so the order in which cores hand
//!   over chunks is the order of what has happened to each key.
//! - What cannot be told breaks it: whoever has a copy needs another one.

use item::{Class, Key};

use super::{Busy, Shards};
use crate::changes::{Change, Chunk, Journal, Origin, database_of};
use crate::route::SlotMap;

/// Keys that are named one by one when they go; for more a copy costs less.
const FLUSHED_SINGLY_MAX: u64 = 1_000_000;

impl Shards {
    /// Begins a journal here and where guests come from, or goes on with the one that there is.
    pub fn begin_journal(&mut self) {
        self.on_held(|shards| {
            if shards.listeners.journal.is_none() {
                let Shards { random, .. } = shards;
                let mut journal = Journal::new(|| random.below(u64::MAX));
                // Only nodes of a cluster have another map.
                journal.tells_flags = shards.slot_map() != SlotMap::RANGES;
                shards.listeners.set_journal(Some(journal));
            }
        });
    }

    /// Has the journal, here and where guests come from, keep Pinion's own commands out of transactions.
    pub fn journal_for_stock_replicas(&mut self) {
        self.on_held(|shards| shards.listeners.journal.iter_mut().for_each(|journal| journal.has_stock_reader = true));
    }

    /// Ends the journal here and where guests come from: nobody has a copy, or all is to be read from one.
    pub fn end_journal(&mut self) {
        self.on_held(|shards| shards.listeners.set_journal(None));
    }

    /// True if there is a journal.
    #[inline]
    pub fn is_journaled(&self) -> bool {
        self.listeners.journal.is_some()
    }

    /// Takes what has happened since the last time, and goes on in `spare`. `None` if nothing has.
    pub fn take_journal(&mut self, spare: impl FnOnce() -> Vec<u8>) -> Option<Chunk> {
        self.gather_journals();
        // What a script that has not finished has done belongs together; meanwhile nobody sees it.
        let is_open = self.busy() != Busy::No;
        let journal = self.listeners.journal.as_mut().filter(|journal| !journal.is_empty())?;
        journal.take(spare(), is_open)
    }

    /// Writes a command into the journal that concerns no key and no single database, as Redis would repeat it.
    pub fn journal_command(&mut self, words: &[&[u8]]) {
        self.journal_for_all(None, words);
    }

    /// Writes into the journal that all keys of this core in a database are gone, and those of other cores are not.
    pub(super) fn journal_own_flush(&mut self, database: usize) {
        let keyspace = self.databases[database];
        let count: u64 = self.shards.iter().map(|shard| shard.store().len(keyspace)).sum();
        if count > FLUSHED_SINGLY_MAX {
            return self.break_journal();
        }
        let Shards { shards, listeners, .. } = self;
        if listeners.journal.is_none() {
            return;
        }
        for shard in shards.iter() {
            let mut cursor = 0;
            loop {
                let remove = |key: &[u8], _: &l1::Item<'_>| listeners.journal_removal(database, key);
                cursor = shard.store().scan(keyspace, cursor, usize::MAX, remove);
                if cursor == 0 {
                    break;
                }
            }
        }
    }

    /// Something has happened that the journal cannot tell.
    pub(super) fn break_journal(&mut self) {
        if let Some(journal) = &mut self.listeners.journal {
            journal.is_broken = true;
        }
    }

    /// Takes what a command here has done to data of guests.
    pub(super) fn gather_journals(&mut self) {
        let Shards { guests, listeners, .. } = self;
        if let Some(journal) = &mut listeners.journal {
            let others = guests.iter_mut().filter_map(|guest| guest.shards.listeners.journal.as_mut());
            others.for_each(|other| journal.absorb(other));
        }
    }

    /// Writes a command into the journal, behind all that was done before on any core. `None`: any database will do.
    pub(super) fn journal_for_all(&mut self, database: Option<usize>, words: &[&[u8]]) {
        self.gather_journals();
        let group = self.origin.group.number;
        if let Some(journal) = &mut self.listeners.journal {
            journal.begin(database.unwrap_or(journal.selected()), group);
            journal.push(words);
        }
    }

    /// Writes into the journal that the item of one key is under another one now, or in another database.
    pub(super) fn journal_transfer(&mut self, from: &Key<'_>, to: &Key<'_>) {
        if self.is_journaled() {
            let [source, target] = [from, to].map(|key| database_of(&self.databases, key.keyspace));
            if source == target {
                self.journal_for_all(Some(source), &[b"RENAME", from.bytes, to.bytes]);
            } else {
                self.journal_for_all(Some(source), &[b"MOVE", from.bytes, target.to_string().as_bytes()]);
            }
        }
    }

    /// Writes into the journal that the item of one key was copied to another.
    pub(super) fn journal_copy(&mut self, from: &Key<'_>, to: &Key<'_>) {
        let [source, target] = [from, to].map(|key| database_of(&self.databases, key.keyspace));
        let number = target.to_string();
        let words = [b"COPY", from.bytes, to.bytes, b"REPLACE", b"DB", number.as_bytes()];
        self.journal_for_all(Some(source), &words[..if source == target { 4 } else { 6 }]);
    }

    /// Writes into the journal of this core what was done to a key of a shard.
    #[cold]
    pub(super) fn journal_change(&mut self, shard: usize, change: &Change<'_>, origin: &Origin) {
        let key = change.key();
        let database = database_of(&self.databases, key.keyspace);
        // A string has been said already.
        let is_whole = matches!(change, Change::Put { put, .. } if put.fields.class == Class::String);
        let item = if is_whole { None } else { self.shards[shard].store.peek(key, 0) };
        self.listeners.journal_change(database, change, origin, item.as_ref());
    }

    /// Writes into the journal of this core that a key is gone.
    #[cold]
    pub(super) fn journal_removal(&mut self, key: &Key<'_>) {
        self.listeners.journal_removal(database_of(&self.databases, key.keyspace), key.bytes);
    }

    /// Writes into the journal of this core what a key has that has come back into memory.
    #[cold]
    pub(super) fn journal_arrival(&mut self, shard: usize, key: &Key<'_>) {
        if let Some(item) = self.shards[shard].store.peek(key, 0) {
            self.listeners.journal_arrival(database_of(&self.databases, key.keyspace), key.bytes, &item);
        }
    }
}
