//! Shard: a fixed range of slots with its items.
//!
//! Absent on purpose: who hears of changes. `Shards` tells them, of whatever goes through it.

use std::cell::Cell;
use std::ops::Range;

use item::{Class, Key, Keyspace};
use l1::{Item, Memory, NoRoom, Put, Store, StoreOptions};

use super::collections::Scratch;
use crate::changes::Change;
use crate::route::Routing;

/// A range of slots and their items.
pub(crate) struct Shard {
    pub(super) store: Store,
    slots: Range<u16>,
    /// Changes by clients, as Redis counts them for its next save.
    changes: u64,
    /// Look-ups and changes so far. A cell, as a look-up changes nothing else; the shard belongs to one thread anyway.
    accesses: Cell<u64>,
    /// Of the hashes of elements.
    pub(super) seed: u64,
    pub(super) scratch: Scratch,
}

impl Shard {
    /// An empty shard of `slots`.
    pub fn new(slots: Range<u16>, routing: Routing) -> Shard {
        let store = Store::new(StoreOptions::new(slots.clone(), routing.map.position_of()));
        let (accesses, scratch) = (Cell::new(0), Scratch::default());
        Shard { store, slots, changes: 0, accesses, seed: routing.seed, scratch }
    }

    /// Applies `change`. True if an item changed: a removal or a new deadline may find none, a write in place may not
    /// be possible. A refusal leaves the old value.
    #[inline]
    pub fn commit(&mut self, memory: &mut Memory, change: &Change<'_>) -> Result<bool, NoRoom> {
        debug_assert!(self.slots.contains(&change.key().place.slot), "a change reaches the shard that owns its slot");
        self.count_access();
        let changed = match change {
            Change::Put { key, put } => {
                self.put(memory, key, put)?;
                true
            }
            Change::Edit { key, edit } => self.edit(memory, key, edit)?,
            Change::Write { key, at, bytes } => self.store.write_in_place(memory, key, *at, bytes)?,
            Change::Expire { key, at_ms } => self.store.set_expiry(memory, key, *at_ms)?,
            Change::Mark { key, block } => self.store.set_block(memory, key, *block)?,
            // Neither is a change that Redis would count.
            Change::Number { key, cas } => return self.store.set_cas(memory, key, *cas),
            Change::MarkEdited { key } => return Ok(self.store.mark_edited(key)),
            Change::Remove { key } => self.store.remove(memory, key),
            // It was put elsewhere, and counts there.
            Change::Release { key } => return Ok(self.store.release(memory, key)),
        };
        self.changes += u64::from(changed);
        Ok(changed)
    }

    /// Stores a value. One that comes back from an SSD is no change.
    #[inline]
    pub fn put(&mut self, memory: &mut Memory, key: &Key<'_>, put: &Put<'_>) -> Result<(), NoRoom> {
        match put.fields.class {
            Class::String => self.store.put(memory, key, put),
            Class::Packed | Class::Object => self.put_collection(memory, key, put),
        }
    }

    /// The item of `key`; this counts as a use.
    #[inline]
    pub fn get(&mut self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        self.count_access();
        self.store.get(key, now_ms)
    }

    /// The item of `key`, without counting a use.
    #[inline]
    pub fn peek(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        self.count_access();
        self.store.peek(key, now_ms)
    }

    /// Look-ups and changes so far, on whatever cores it was: a command makes one or two for each of its keys.
    pub fn accesses(&self) -> u64 {
        self.accesses.get()
    }

    /// One addition to the fields of a shard in use, which are in the nearest cache.
    #[inline]
    fn count_access(&self) {
        self.accesses.set(self.accesses.get().wrapping_add(1));
    }

    /// Changes by clients so far: one for each item, whatever was done to it. What expires or is evicted is none.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts a change that concerns no single item.
    pub fn count_change(&mut self) {
        self.changes += 1;
    }

    /// Empties a keyspace.
    pub fn clear(&mut self, memory: &mut Memory, keyspace: Keyspace) {
        self.changes += self.store.len(keyspace);
        self.store.clear(memory, keyspace);
    }

    /// The items, to read.
    #[inline]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The items, for reads that count as a use and for upkeep. Changes go through `commit`.
    #[inline]
    pub fn store_mut(&mut self) -> &mut Store {
        &mut self.store
    }

    /// The slots it owns.
    pub fn slots(&self) -> Range<u16> {
        self.slots.clone()
    }
}

impl AsMut<Store> for Shard {
    #[inline]
    fn as_mut(&mut self) -> &mut Store {
        &mut self.store
    }
}
