//! Writes the changes on held cores to the journal, for replicas and the AOF.
//!
//! Invariants
//! - The journal starts on all cores atomically, while one core holds all data.
//! - A journal is drained before its data is lent and before it is returned. The order in which cores hand over chunks
//!   is therefore the order of the changes to each key. The order across keys is that of the records' positions.
//! - A core's position never decreases, and all cores of a loan take the highest of theirs. The two orders therefore
//!   agree.
//! - A change that cannot be expressed as commands breaks the journal, which forces a full sync.

use item::{Class, Key};

use super::{Busy, Shards};
use crate::changes::{Change, Chunk, EventSource, Journal, SerialPosition, database_of, ssd_commands};
use crate::route::SlotMap;

/// A flush of only one core is propagated as one UNLINK per key, up to this many keys; beyond that a full sync is
/// cheaper.
const FLUSHED_SINGLY_MAX: u64 = 1_000_000;

impl Shards {
    /// Starts the journal on all held cores that have none yet.
    pub fn begin_journal(&mut self) {
        self.for_each_held(|shards| {
            if shards.observers.journal.is_none() {
                let Shards { random, .. } = shards;
                let mut journal = Journal::new(|| random.below(u64::MAX));
                // Only cluster nodes interleave slots, and their replicas are all Pinion nodes.
                journal.sends_flags = shards.slot_map() != SlotMap::RANGES;
                shards.observers.set_journal(Some(journal));
            }
        });
    }

    /// Keeps Pinion-only commands out of transactions on all held cores, for Redis and Valkey replicas.
    pub fn journal_for_stock_replicas(&mut self) {
        self.for_each_held(|shards| {
            shards.observers.journal.iter_mut().for_each(|journal| journal.has_stock_reader = true)
        });
    }

    /// Stops the journal on all held cores, when it has no consumer or a full sync replaces the data.
    pub fn end_journal(&mut self) {
        self.for_each_held(|shards| shards.observers.set_journal(None));
    }

    /// Takes the commands written since the last call, if any, and continues in the buffer from `spare`.
    pub fn take_journal(&mut self, spare: impl FnOnce() -> Vec<u8>) -> Option<Chunk> {
        self.gather_journals();
        // While a script is unfinished, hold back its effects: they must form one transaction, and no client sees them
        // meanwhile.
        let is_open = self.busy() != Busy::No;
        let position = (!self.is_single_core()).then_some((self.position, self.is_part));
        let journal = self.observers.journal.as_mut().filter(|journal| !journal.is_empty())?;
        journal.take(spare(), is_open, position)
    }

    /// Gives the next changes `position`, unless this core is further. `is_part` if other cores may have parts of their
    /// command.
    #[inline]
    pub fn begin_record(&mut self, position: SerialPosition, is_part: bool) {
        if position > self.position {
            let is_open = self.busy() != Busy::No;
            self.observers.journal.iter_mut().for_each(|it| it.end_record(self.position, self.is_part, is_open));
            (self.position, self.is_part) = (position, is_part);
        }
    }

    /// Propagates a command that has no key and no particular database, as Redis would.
    pub fn propagate_command(&mut self, args: &[&[u8]]) {
        self.journal_for_all(None, args);
    }

    /// Has the next command that needs no database follow its client's, so that the stream needs no SELECT for it.
    pub fn propagate_in(&mut self, database: usize) {
        self.gather_journals();
        let group = self.source.group.number;
        self.observers.journal.iter_mut().for_each(|journal| journal.begin(database, group));
    }

    /// Propagates the flush of a database on this core only.
    pub(super) fn journal_own_flush(&mut self, database: usize) {
        let keyspace = self.databases[database];
        let count: u64 = self.shards.iter().map(|shard| shard.store().len(keyspace)).sum();
        if count > FLUSHED_SINGLY_MAX {
            return self.observers.break_journal();
        }
        let Shards { shards, observers, routing, .. } = self;
        if observers.journal.is_none() {
            return;
        }
        if !observers.tiers.is_empty() {
            let slots = shards.iter().flat_map(|shard| shard.slots()).map(|position| routing.map.slot_at(position));
            observers.journal_ssd_command(None, &ssd_commands::drop_command(slots));
        }
        for shard in shards.iter() {
            let mut cursor = 0;
            loop {
                let remove = |key: &[u8], _: &l1::Item<'_>| observers.journal_removal(database, key);
                cursor = shard.store().scan(keyspace, cursor, usize::MAX, remove);
                if cursor == 0 {
                    break;
                }
            }
        }
    }

    /// Moves the commands from the journals of borrowed cores into this core's. The open group of an unfinished script
    /// moves only while that script runs, since any other borrower would propagate it.
    pub(super) fn gather_journals(&mut self) {
        let Shards { borrowed, observers, is_grouped, .. } = self;
        if let Some(journal) = &mut observers.journal {
            let lenders = borrowed.iter_mut().filter(|lender| *is_grouped || lender.shards.busy == Busy::No);
            let others = lenders.filter_map(|lender| lender.shards.observers.journal.as_mut());
            others.for_each(|other| journal.absorb(other));
        }
    }

    /// Propagates a command after all earlier changes on any held core. With `None`, any database will do.
    pub(super) fn journal_for_all(&mut self, database: Option<usize>, args: &[&[u8]]) {
        self.gather_journals();
        let group = self.source.group.number;
        if let Some(journal) = &mut self.observers.journal {
            journal.begin(database.unwrap_or(journal.selected()), group);
            journal.push(args);
        }
    }

    /// Propagates the move of an item to another key or database.
    pub(super) fn journal_transfer(&mut self, from: &Key<'_>, to: &Key<'_>) {
        if self.observers.is_journaled() {
            let [source, target] = [from, to].map(|key| database_of(&self.databases, key.keyspace));
            if source == target {
                self.journal_for_all(Some(source), &[b"RENAME", from.bytes, to.bytes]);
            } else {
                self.journal_for_all(Some(source), &[b"MOVE", from.bytes, target.to_string().as_bytes()]);
            }
        }
    }

    /// Propagates the copy of an item to another key.
    pub(super) fn journal_copy(&mut self, from: &Key<'_>, to: &Key<'_>) {
        let holder = self.holder_mut(from.place.slot);
        holder.cancel_demotion(holder.index_of(from.place.slot), from);
        let [source, target] = [from, to].map(|key| database_of(&self.databases, key.keyspace));
        let number = target.to_string();
        let args = [b"COPY", from.bytes, to.bytes, b"REPLACE", b"DB", number.as_bytes()];
        self.journal_for_all(Some(source), &args[..if source == target { 4 } else { 6 }]);
    }

    /// Propagates a change to a key of a local shard.
    #[cold]
    pub(super) fn journal_change(&mut self, shard: usize, change: &Change<'_>, source: &EventSource) {
        let key = change.key();
        let database = database_of(&self.databases, key.keyspace);
        let item = match change {
            // The change itself carries a string's whole value.
            Change::Put { put, .. } if put.fields.class == Class::String => None,
            Change::Put { .. } => self.shards[shard].store.read(key, 0),
            _ => self.shards[shard].store.peek(key, 0),
        };
        self.observers.journal_change(database, change, source, item.as_ref());
    }

    /// Propagates the removal of a local key.
    #[cold]
    pub(super) fn journal_removal(&mut self, key: &Key<'_>) {
        self.observers.journal_removal(database_of(&self.databases, key.keyspace), key.bytes);
    }

    /// Propagates a local item that was promoted from the SSD.
    #[cold]
    pub(super) fn journal_promotion(&mut self, shard: usize, key: &Key<'_>) {
        if let Some(item) = self.shards[shard].store.read(key, 0) {
            self.observers.journal_promotion(database_of(&self.databases, key.keyspace), key.bytes, &item);
        }
    }
}
