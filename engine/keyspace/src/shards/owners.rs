//! The assignment of shards to cores, and moving a shard between cores.
//!
//! ```text
//!   a shard moves while one core holds all data and no request is in flight:
//!     old owner --shard and its observers--> new owner
//!     every core updates its table of owners
//!     the shard's part of the memory budget moves with it
//!     the new owner continues its CAS numbers above those of the old one
//! ```
//!
//! Invariants
//! - The slot at position `p` belongs to shard `p * shard_count / 16384`. The ranges are fixed, so SCAN cursor order is
//!   also shard order. All slots in this file are positions (see `crate::route`).
//! - A core keeps its shards in order of their numbers. It may have none.
//! - All cores update their owner tables together, so two cores never each believe that the other owns a key.
//! - Clients see no difference after a move: value, TTL, flags, CAS number, watches and cursors are kept.
//!
//! Absent on purpose: waiting for requests routed by the old tables. The caller must have done that.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use super::{Busy, Shard, Shards};
use crate::cores::{CoreId, CoreSet};
use crate::route::{DATABASE_COUNT, Routing, SLOT_COUNT};

/// The owner of a shard.
#[derive(Clone, Copy, Debug)]
pub(super) struct Owner {
    pub core: CoreId,
    /// The index among that core's shards.
    pub position: u16,
}

/// Why a shard was not moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveError {
    /// No shard has this number.
    NoShard,
    /// No core has this number.
    NoCore,
    /// An SSD operation, a script or a snapshot is still using the data.
    Busy,
}

impl fmt::Display for MoveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            MoveError::NoShard => "no such shard",
            MoveError::NoCore => "no such core",
            MoveError::Busy => "the shard is in use by SSD I/O, a script or a snapshot; try again",
        })
    }
}

/// Stats of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardStats {
    /// The shard number, counted from 0.
    pub number: usize,
    /// The core that owns it.
    pub core: CoreId,
    /// Its slots.
    pub slots: Range<u16>,
    /// Keys in all databases.
    pub keys: u64,
    /// Bytes counted against `maxmemory`: live records, large values, index and timers.
    pub bytes: u64,
    /// Lookups and changes since startup: one or two per command and key.
    pub accesses: u64,
}

/// The core that owns shard `number` of `count` at startup.
pub fn initial_owner(number: usize, count: usize, core_count: usize) -> CoreId {
    CoreId((number * core_count / count) as u16)
}

/// The owners of all shards at startup.
pub(super) fn initial_owners(count: usize, core_count: usize) -> Box<[Owner]> {
    let home = |shard: usize| {
        let core = initial_owner(shard, count, core_count);
        let first = (core.index() * count).div_ceil(core_count);
        Owner { core, position: (shard - first) as u16 }
    };
    (0..count).map(home).collect()
}

/// Creates the empty shards that a core owns at startup.
pub(super) fn initial_shards(count: usize, core: usize, core_count: usize, routing: Routing) -> Vec<Shard> {
    let own = (0..count).filter(|&shard| initial_owner(shard, count, core_count).index() == core);
    own.map(|shard| Shard::new(first_slot(shard, count)..first_slot(shard + 1, count), routing)).collect()
}

/// The first slot of shard `number` of `count`. For `number == count` this is `SLOT_COUNT`.
pub(super) fn first_slot(number: usize, count: usize) -> u16 {
    (number * usize::from(SLOT_COUNT)).div_ceil(count) as u16
}

impl Shards {
    /// The core that owns this data.
    #[inline]
    pub fn core(&self) -> CoreId {
        self.core
    }

    /// The number of cores.
    pub fn core_count(&self) -> usize {
        self.core_count
    }

    /// The set of all cores.
    pub fn all_cores(&self) -> CoreSet {
        CoreSet::first(self.core_count)
    }

    /// True if there is no other core.
    #[inline]
    pub fn is_single_core(&self) -> bool {
        self.core_count == 1
    }

    /// The core that owns a slot.
    #[inline]
    pub fn owner(&self, slot: u16) -> CoreId {
        self.owners[self.number_of(slot)].core
    }

    /// All slot ranges in order, each with its owner. Adjacent ranges of one core are merged.
    pub fn slot_ranges(&self) -> Vec<(RangeInclusive<u16>, CoreId)> {
        let mut slot_ranges: Vec<(RangeInclusive<u16>, CoreId)> = Vec::new();
        for (number, home) in self.owners.iter().enumerate() {
            let last = first_slot(number + 1, self.owners.len()) - 1;
            match slot_ranges.last_mut() {
                Some((slots, core)) if *core == home.core => *slots = *slots.start()..=last,
                _ => slot_ranges.push((first_slot(number, self.owners.len())..=last, home.core)),
            }
        }
        slot_ranges
    }

    /// The number of shards on all cores.
    pub fn total_count(&self) -> usize {
        self.owners.len()
    }

    /// The number of shards on this core.
    pub fn count(&self) -> usize {
        self.shards.len()
    }

    /// The core that owns a shard, or `None` if there is no such shard.
    pub fn owner_of_shard(&self, number: usize) -> Option<CoreId> {
        self.owners.get(number).map(|home| home.core)
    }

    /// The number of shard moves so far. If it has changed since an owner was looked up, that owner may be stale.
    pub fn moves(&self) -> u64 {
        self.moves
    }

    /// True if a core whose shards are borrowed has requests queued on the key with this SSD id.
    pub fn is_awaited_by_lender(&self, id: u64) -> bool {
        self.borrowed.iter().any(|lender| lender.shards.awaited_reads.contains(&id))
    }

    /// Sets whether disk operations for these shards are in flight. Call it before shards may move.
    pub fn set_disk_busy(&mut self, is_busy: bool) {
        self.is_disk_busy = is_busy;
    }

    /// Stats of this core's shards, by number. Visits every segment, at about ten nanoseconds each.
    pub fn stats(&self) -> Vec<ShardStats> {
        let keys = |shard: &Shard| (0..DATABASE_COUNT).map(|at| shard.store().len(self.databases[at])).sum();
        let stats = self.own().map(|(number, shard)| ShardStats {
            number,
            core: self.core,
            slots: shard.slots(),
            keys: keys(shard),
            bytes: shard.store().charged_bytes(),
            accesses: shard.accesses(),
        });
        stats.collect()
    }

    /// Each local shard's number and its lookups and changes since startup, which measure its load.
    pub fn accesses(&self) -> impl Iterator<Item = (usize, u64)> {
        self.own().map(|(number, shard)| (number, shard.accesses()))
    }

    /// Moves a shard to a core, which may already own it. All cores' data must be held, and no request routed earlier
    /// may be in flight.
    ///
    /// # Errors
    /// There is no such shard or core, or the data is busy. Nothing has changed.
    pub fn move_shard(&mut self, number: usize, to: CoreId) -> Result<(), MoveError> {
        let from = self.owner_of_shard(number).ok_or(MoveError::NoShard)?;
        if to.index() >= self.core_count {
            return Err(MoveError::NoCore);
        }
        if from == to {
            return Ok(());
        }
        assert!(self.held_cores().contains_all(self.all_cores()), "every core's table changes");
        let mut borrowed = std::mem::take(&mut self.borrowed);
        let others = borrowed.iter_mut().map(|lender| &mut *lender.shards);
        let mut all: Vec<&mut Shards> = std::iter::once(&mut *self).chain(others).collect();
        all.sort_unstable_by_key(|shards| shards.core);
        // A move would restart a migration, which is long if it reads the whole SSD.
        let is_migrating = |shards: &Shards| shards.observers.unsent.as_ref().is_some_and(|it| it.carries_ssd_items);
        let is_busy = all.iter().any(|shards| {
            shards.is_disk_busy || shards.busy != Busy::No || shards.snapshot().is_some() || is_migrating(shards)
        });
        if !is_busy {
            let [old, new] =
                all.get_disjoint_mut([from.index(), to.index()]).expect("all cores are held, and the two differ");
            old.hand_over(number, new);
            for shards in all {
                shards.set_owner(number, to);
            }
        }
        self.borrowed = borrowed;
        if is_busy { Err(MoveError::Busy) } else { Ok(()) }
    }

    /// Transfers a local shard to another core's data. `set_owner` must follow on all cores.
    fn hand_over(&mut self, number: usize, to: &mut Shards) {
        let from = usize::from(self.owners[number].position);
        let mut shard = self.shards.remove(from);
        self.granted.end_all();
        l1::transfer(shard.store_mut(), &mut self.memory, &mut to.memory);
        let position = to.own().take_while(|(other, _)| *other < number).count();
        to.shards.insert(position, shard);
        self.observers.hand_over(from, &mut to.observers, position);
        self.charge_indexes();
        to.charge_indexes();
        to.last_cas = to.last_cas.max(self.last_cas);
        to.has_bans |= self.has_bans;
    }

    /// Records that `core` now owns a shard.
    fn set_owner(&mut self, number: usize, core: CoreId) {
        self.owners[number].core = core;
        self.moves += 1;
        let mut counts = vec![0; self.core_count];
        for home in &mut self.owners {
            let count = &mut counts[home.core.index()];
            home.position = *count;
            *count += 1;
        }
        assert!(usize::from(counts[self.core.index()]) == self.shards.len(), "the table matches the local shards");
    }

    /// Sets the memory limit of all cores together.
    pub fn set_limit(&mut self, total_bytes: u64) {
        self.memory.set_limit(total_bytes);
        self.size_fences();
    }

    /// This core's shards with their numbers, ascending.
    fn own(&self) -> impl Iterator<Item = (usize, &Shard)> {
        let numbers =
            self.owners.iter().enumerate().filter(|(_, home)| home.core == self.core).map(|(number, _)| number);
        numbers.zip(&self.shards)
    }

    /// The number of the shard of `slot`.
    #[inline]
    pub(super) fn number_of(&self, slot: u16) -> usize {
        usize::from(slot) * self.owners.len() / usize::from(SLOT_COUNT)
    }

    /// The index of the shard of `slot` on its core.
    #[inline]
    pub(super) fn index_of(&self, slot: u16) -> usize {
        usize::from(self.owners[self.number_of(slot)].position)
    }

    /// The index of a local shard.
    pub(super) fn position_of(&self, number: usize) -> usize {
        debug_assert!(self.owners[number].core == self.core, "a shard moves only with nothing in flight");
        usize::from(self.owners[number].position)
    }

    /// The number of the local shard at this index.
    pub(super) fn number_at(&self, position: usize) -> usize {
        let is_it = |home: &Owner| home.core == self.core && usize::from(home.position) == position;
        self.owners.iter().position(is_it).expect("every position has a shard")
    }
}

#[cfg(test)]
mod tests {
    use l1::MemoryOptions;

    use super::*;
    use crate::route::Routing;

    #[test]
    fn every_slot_has_one_shard_and_each_core_one_range() {
        for (shard_count, core_count) in [(8, 1), (8, 2), (12, 3), (8, 3), (20, 5), (512, 128)] {
            let shards =
                Shards::new(shard_count, [0, core_count], Routing::default(), MemoryOptions::default()).unwrap();
            let slot_ranges = shards.slot_ranges();
            assert_eq!(slot_ranges.len(), core_count);
            let slots = slot_ranges.iter().flat_map(|(slots, core)| slots.clone().map(|slot| (slot, *core)));
            let expected = (0..SLOT_COUNT).map(|slot| (slot, shards.owner(slot)));
            assert!(slots.eq(expected), "{shard_count} shards of {core_count} cores");
            let own = (0..SLOT_COUNT).filter(|slot| shards.owner(*slot) == CoreId(0));
            assert!(own.clone().all(|slot| shards.shard(slot).slots().contains(&slot)));
            assert_eq!(shards.shards.iter().map(|shard| shard.slots().len()).sum::<usize>(), own.count());
        }
    }
}
