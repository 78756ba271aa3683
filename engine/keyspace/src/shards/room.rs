//! Admission of writes and eviction after them, on this core and on borrowed ones.
//!
//! ```text
//!   one write       commit: pin the key, check and store, evict
//!   several writes  begin_operation, admit (once, for all), commit, commit, ..., end_operation: evict
//! ```
//!
//! Invariant: an operation that was admitted stores all its writes, and one that was refused has changed nothing.

use item::Key;
use l1::{Cause, Growth, NoRoom, RemovedItem, Stored};

use super::{Busy, Shard, Shards};
use crate::changes::Observers;
use crate::cores::{CoreId, CoreSet};
use crate::route::{DATABASE_COUNT, Routing};
use crate::values::Type;

/// How long background eviction waits for an SSD tier that is behind with its writes, in milliseconds.
const SSD_WAIT_MS_MAX: u64 = 10_000;
/// The same while the memory is above its limit. A load adds nothing meanwhile, so it has the longer time.
const SSD_WAIT_ABOVE_LIMIT_MS_MAX: u64 = 100;
/// With an SSD tier, one round evicts this much more than its write has added. A tier that is not behind can take it.
const SSD_ROUND_BYTES: u64 = l2::PIECE_BYTES as u64 / 2;

impl Shards {
    /// Does a bounded amount of background reclaim. Returns true if more is due.
    pub fn make_room_ahead(&mut self) -> bool {
        if self.waits_for_ssd() || self.is_eviction_held {
            return false;
        }
        let has_moves = self.memory.is_defragmenting() && l1::defragment(&mut self.memory, &mut self.shards);
        let round_end_bytes = self.memory.charged_bytes().saturating_sub(SSD_ROUND_BYTES);
        self.reclaim(0, |memory, shards, on_removed| l1::maintain_room(memory, shards, on_removed));
        let has_paused = !self.observers.tiers.is_empty() && self.memory.charged_bytes() < round_end_bytes;
        has_moves || has_paused || self.memory.is_lowering() || self.memory.has_memory_to_return()
    }

    /// The cores that must free memory because this core has taken part of their quota.
    pub fn take_donors(&mut self) -> CoreSet {
        self.memory.take_donors().fold(CoreSet::default(), |cores, core| cores.with(CoreId(core as u16)))
    }

    /// Begins an operation of several writes on all held cores. Until `end_operation`, no write is refused for lack of
    /// memory, and none evicts unless the operation outgrows the reserve. Calls may nest.
    pub fn begin_operation(&mut self) {
        self.for_each_held(|shards| shards.memory.begin_operation());
    }

    /// Extends the current operation to `cores`, which must be held. False if a script is using any of them.
    pub fn join_operation(&mut self, cores: CoreSet) -> bool {
        let are_free = self.map_cores(cores, |shards| shards.busy).iter().all(|busy| *busy == Busy::No);
        if are_free {
            self.map_cores(cores, |shards| shards.memory.begin_operation());
        }
        are_free
    }

    /// Ends an operation, and evicts for the memory that it has used.
    pub fn end_operation(&mut self) {
        self.for_each_held(|shards| match shards.memory.end_operation() {
            0 => {}
            grown_bytes => shards.make_room(grown_bytes as usize),
        });
    }

    /// Whether `bytes` more fit on every held core, so that `admit` would succeed for any keys.
    pub fn has_ample_room(&self, bytes: u64) -> bool {
        let growth = Growth { bytes, is_backlog: true };
        self.memory.fits(growth) && self.borrowed.iter().all(|lender| lender.shards.memory.fits(growth))
    }

    /// Checks whether the operation that has just begun may add `bytes`, and if so pins its keys. `keys` says for each
    /// whether the operation may add elements to it. Evicts nothing.
    pub fn admit(&mut self, bytes: u64, keys: &[(Key<'_>, bool)]) -> Result<(), NoRoom> {
        let (mut growth, mut kept) = (Growth::of(bytes), hashbrown::HashMap::new());
        for (key, may_grow) in keys.iter().filter(|(key, _)| self.holds_slot(key.place.slot)) {
            let store = self.shard(key.place.slot).store();
            // Small items are too small to matter.
            if let Some(item) = store.peek(key, 0).filter(|item| !matches!(item.value, Stored::Inline(_))) {
                growth.is_backlog |= *may_grow && Type::of(&item).is_some_and(Type::is_queue);
                kept.insert(key.place.hash, store.evictable_bytes(&self.holder(key.place.slot).memory, key));
            }
        }
        // A script need not declare its keys. If the last one has filled the memory with a key, assume that this one
        // writes it too.
        let mut overdrawn_bytes = 0;
        self.for_each_held(|shards| overdrawn_bytes += shards.memory.overdrawn_pinned_bytes());
        let kept_bytes = kept.values().sum::<u64>().max(overdrawn_bytes);
        while !self.fits_on_all_cores(growth, kept_bytes) {
            let mut has_freed = false;
            self.for_each_held(|shards| has_freed |= shards.make_room_to_retry());
            if !has_freed {
                return Err(NoRoom);
            }
        }
        for (key, _) in keys {
            if self.holds_slot(key.place.slot) {
                self.pin(key);
            }
        }
        Ok(())
    }

    /// Keeps the current operation from evicting a key that it has yet to write.
    pub fn pin(&mut self, key: &Key<'_>) {
        self.holder_mut(key.place.slot).memory.pin(key);
    }

    fn fits_on_all_cores(&mut self, growth: Growth, kept_bytes: u64) -> bool {
        let mut fits = true;
        self.for_each_held(|shards| shards.memory.report());
        self.for_each_held(|shards| fits &= shards.memory.fits_after_eviction(growth, kept_bytes));
        fits
    }

    /// An upper bound on the memory that an item takes.
    pub fn cost_of(&self, key_bytes: usize, value_bytes: usize) -> u64 {
        self.memory.cost_of(key_bytes, value_bytes)
    }

    /// Calls `make_room` on the core that holds `slot`.
    #[inline]
    pub fn make_room_at(&mut self, slot: u16, written_bytes: usize) {
        self.holder_mut(slot).make_room(written_bytes);
    }

    /// Frees memory if a write has used too much, in proportion to its size.
    #[inline]
    pub(super) fn make_room(&mut self, written_bytes: usize) {
        if !self.memory.has_room() {
            self.make_room_now(written_bytes);
        }
    }

    #[cold]
    fn make_room_now(&mut self, bytes: usize) {
        self.reclaim(bytes, |memory, shards, on_removed| l1::make_room(memory, shards, bytes, on_removed));
    }

    /// Frees what a failed write may have been waiting for. Returns true if it should be tried again.
    #[cold]
    pub(super) fn make_room_to_retry(&mut self) -> bool {
        self.reclaim(0, |memory, shards, on_removed| l1::make_room_to_retry(memory, shards, on_removed))
    }

    /// Runs `reclaim` with a callback that counts the removed items and passes them to the observers.
    #[inline]
    fn reclaim<T>(
        &mut self,
        written_bytes: usize,
        reclaim: impl FnOnce(&mut l1::Memory, &mut [Shard], &mut dyn FnMut(usize, RemovedItem<'_>)) -> T,
    ) -> T {
        let Shards { removal_counts, observers, granted, memory, shards, routing, databases, now_ms, handover, .. } =
            self;
        let bytes_max = if observers.tiers.is_empty() { u64::MAX } else { SSD_ROUND_BYTES + 2 * written_bytes as u64 };
        let result = l1::evicting_at_most(memory, bytes_max, |memory| {
            reclaim(memory, shards, &mut |shard, removed| {
                granted.end(|| routing.place(removed.key).hash);
                note_removed(removal_counts, observers, shard, &removed, (*routing, databases), *now_ms);
                if let Some(tier) = observers.tiers.get(shard) {
                    hand_over(handover, tier, removed.value);
                }
            })
        });
        self.charge_indexes();
        result
    }

    /// True while an SSD tier would reject evicted items. Unlike a write, background eviction can wait for it.
    fn waits_for_ssd(&mut self) -> bool {
        let now_ms = self.observers.clock_ms;
        self.ssd_behind_since_ms =
            self.observers.is_tier_backlogged().then(|| self.ssd_behind_since_ms.unwrap_or(now_ms));
        let is_urgent = !self.is_loading && self.memory.charged_bytes() > self.memory.limit();
        let wait_ms = if is_urgent { SSD_WAIT_ABOVE_LIMIT_MS_MAX } else { SSD_WAIT_MS_MAX };
        self.ssd_behind_since_ms.is_some_and(|since_ms| now_ms.abs_diff(since_ms) < wait_ms)
    }
}

/// Call before an item leaves memory. A value that the tier has just queued is no longer the store's to account for.
pub(super) fn hand_over(handover: &l1::Handover, tier: &l2::Tier, value: Stored<'_>) {
    if let Stored::Large(value) = value
        && tier.has_taken(value)
    {
        handover.take(value);
    }
}

fn note_removed(
    counts: &mut RemovalCounts,
    observers: &mut Observers,
    shard: usize,
    removed: &RemovedItem<'_>,
    layout: (Routing, &[item::Keyspace; DATABASE_COUNT]),
    now_ms: u64,
) {
    counts.count(removed.cause);
    let is_queue = removed.cause == Cause::Evicted
        && Type::of_value(removed.record.kind().class(), &removed.value).is_some_and(Type::is_queue);
    let admitted =
        |observers: &Observers| observers.tiers.get(shard).filter(|_| is_queue).map(|it| it.stats().admitted);
    let admitted_before = admitted(observers);
    if observers.is_active() && !observers.ignores(removed.key) {
        observers.on_removed(shard, removed, layout, now_ms);
    }
    counts.has_lost_queue |= is_queue && admitted(observers) == admitted_before;
}

/// Counts of expirations and evictions.
#[derive(Clone, Copy, Debug, Default)]
pub struct RemovalCounts {
    /// Expired items.
    pub expired: u64,
    /// Evicted items.
    pub evicted: u64,
    /// Expired elements of collections.
    pub elements: u64,
    /// A list, stream or sorted set was evicted, and not kept on the SSD.
    pub has_lost_queue: bool,
}

impl RemovalCounts {
    /// Counts one removed item.
    #[inline]
    pub(super) fn count(&mut self, cause: Cause) {
        match cause {
            Cause::Expired => self.expired += 1,
            Cause::Evicted => self.evicted += 1,
        }
    }
}
