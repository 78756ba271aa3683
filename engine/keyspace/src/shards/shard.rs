//! A shard: a fixed range of slots and their items.
//!
//! Absent on purpose: observers. `Shards` notifies them of every change that it applies.

use std::cell::Cell;
use std::ops::Range;

use item::{Class, Key, Keyspace};
use l1::{Item, Memory, NoRoom, Put, Store, StoreOptions};

use super::collections::Scratch;
use super::local_expiries::LocalExpiries;
use crate::changes::Change;
use crate::route::Routing;

/// A range of slots and their items.
pub(crate) struct Shard {
    pub(super) store: Store,
    slots: Range<u16>,
    /// Changes by clients, counted as Redis counts them for save points.
    changes: u64,
    /// Lookups and changes so far. A `Cell`, so that lookups can take `&self`; only one thread uses a shard at a time.
    accesses: Cell<u64>,
    /// The hash seed for tables.
    pub(super) seed: u64,
    pub(super) scratch: Scratch,
    pub(super) local_expiries: LocalExpiries,
}

impl Shard {
    /// An empty shard of `slots`.
    pub fn new(slots: Range<u16>, routing: Routing) -> Shard {
        let store = Store::new(StoreOptions::new(slots.clone(), routing.map.position_of()));
        let (accesses, scratch) = (Cell::new(0), Scratch::default());
        Shard {
            store,
            slots,
            changes: 0,
            accesses,
            seed: routing.seed,
            scratch,
            local_expiries: LocalExpiries::default(),
        }
    }

    /// Applies `change`. Returns false if there was no item to change, or an in-place write was not possible. On
    /// failure the old value stays.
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
            // These two do not count towards save points, since Redis has no such changes.
            Change::SetCas { key, cas } => return self.store.set_cas(memory, key, *cas),
            Change::MarkEdited { key } => return Ok(self.store.mark_edited(key)),
            Change::Remove { key } => self.store.remove(memory, key),
            // The change is counted at the target key.
            Change::Release { key } => return Ok(self.store.release(memory, key)),
        };
        self.changes += u64::from(changed);
        Ok(changed)
    }

    /// Stores a value without counting a change, so promotion from the SSD can use it too.
    #[inline]
    pub fn put(&mut self, memory: &mut Memory, key: &Key<'_>, put: &Put<'_>) -> Result<(), NoRoom> {
        match put.fields.class {
            Class::String => self.store.put(memory, key, put),
            Class::Packed | Class::Object => self.put_collection(memory, key, put),
        }
    }

    /// Returns the item of `key`, and tells the eviction policy of the access or the miss.
    #[inline(always)]
    pub fn get(&mut self, memory: &mut Memory, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        if !memory.policy().counts_reads() {
            return self.peek(key, now_ms);
        }
        self.count_access();
        let item = self.store.get(key, now_ms);
        if item.is_none() {
            memory.note_miss(key);
        }
        item
    }

    /// Returns the item of `key` without affecting eviction. The lookup still counts in `accesses`.
    #[inline]
    pub fn peek(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        self.count_access();
        self.store.read(key, now_ms)
    }

    /// Like `peek`, but a compressed value stays compressed.
    #[inline]
    pub fn peek_stored(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        self.count_access();
        self.store.peek(key, now_ms)
    }

    /// Lookups and changes so far, on any core: one or two per command and key.
    pub fn accesses(&self) -> u64 {
        self.accesses.get()
    }

    /// Counts a lookup or change. This is cheap, because the fields of a shard in use are in the CPU's L1 cache.
    #[inline]
    fn count_access(&self) {
        self.accesses.set(self.accesses.get().wrapping_add(1));
    }

    /// Changes by clients so far, one per changed item. Expiry and eviction do not count.
    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Counts a change that affects no single item.
    pub fn count_change(&mut self) {
        self.changes += 1;
    }

    /// Empties a keyspace.
    pub fn clear(&mut self, memory: &mut Memory, keyspace: Keyspace) {
        self.changes += self.store.len(keyspace);
        self.store.clear(memory, keyspace);
    }

    /// The shard's store, read-only.
    #[inline]
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// The shard's store, for maintenance and reads that count an access. Changes must go through `commit`.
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
