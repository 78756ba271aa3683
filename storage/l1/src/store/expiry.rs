//! Active expiry, driven by the timer wheel.
//!
//! A timer refers to items by keyspace, slot and hash. When it fires, the matching items that have expired are removed,
//! and it is set again, once, for the earliest expiry time of the rest. Extending a TTL thus costs nothing until the
//! old timer fires, and two keys with the same hash cannot multiply timers.

use item::{KeyPlace, Keyspace};

use super::{Budget, Cause, RemovedItem, Store, stored};
use crate::index::Position;
use crate::log::Location;
use crate::memory::{Memory, Pin};
use crate::wheel::{ListId, Timer, Wheel};

/// A purge of stale timers starts when there are this many more (8 KiB) than twice the number of items with a TTL.
const PURGE_SLACK: usize = 1024;

/// A purge step checks `PURGE_STEP` timers, plus `PURGES_PER_TIMER` for each timer set since the last step, so that the
/// purge finishes even while new timers arrive.
const PURGE_STEP: usize = 64;
const PURGES_PER_TIMER: usize = 4;

/// The extra maintenance budget for each newly set timer, which cascades down at most four levels and then fires.
const VISITS_PER_TIMER: usize = 8;

/// Timers whose items are prefetched together.
const TIMERS_PER_BATCH: usize = 16;

/// The item that expires first among those that a timer matches.
struct Matched {
    expiry_ms: u64,
    position: Position,
    location: Location,
}

/// The result of `Store::evict_nearest`.
pub(crate) enum Nearest {
    /// The wheel has no timers.
    None,
    /// An item was evicted, or a stale timer dropped.
    Handled,
    /// The item is pinned. The caller must pass its timer to `restore_timer`.
    Pinned(Timer),
}

/// How often an expired item is checked again while expired items are kept (as on a replica), in milliseconds.
const KEPT_RECHECK_MS: u64 = 1000;

impl Store {
    /// Does bounded maintenance: removes expired items, cascades timers and frees flushed data. Returns true if more is
    /// due. Call `Memory::maintain` first, once for all stores.
    pub fn maintain(
        &mut self,
        memory: &mut Memory,
        now_ms: u64,
        budget: Budget,
        mut on_removed: impl FnMut(RemovedItem<'_>),
    ) -> bool {
        // Keep pace with the timers that writes have set, whatever the budget.
        let armed = std::mem::take(&mut self.armed);
        let mut left = budget.entries.max(1) + VISITS_PER_TIMER * armed;
        let is_reviewing = self.review(memory, now_ms, left);
        let mut timers = [Timer::new(0, 0, 0); TIMERS_PER_BATCH];
        while left > 0 {
            let batch = &mut timers[..left.min(TIMERS_PER_BATCH)];
            let count = self.change_wheel(memory, |wheel, _| {
                let due = std::iter::from_fn(|| wheel.pop_due(now_ms).or_else(|| wheel.cascade()));
                batch.iter_mut().zip(due).map(|(place, timer)| *place = timer).count()
            });
            if count == 0 {
                break;
            }
            left -= count;
            self.prefetch_matched(&batch[..count]);
            batch[..count].iter().for_each(|timer| self.fire(memory, *timer, now_ms, &mut on_removed));
        }
        let is_purging = self.purge_step(memory, PURGE_STEP + PURGES_PER_TIMER * armed);
        let is_sweeping = !self.has_found_enough() && self.sweep(memory, left.clamp(1, budget.entries.max(1)));
        self.lines.release_idle(memory);
        is_reviewing || is_purging || is_sweeping || self.wheel.is_behind(now_ms) || self.wheel.has_cascade()
    }

    /// When `maintain` is next due, in Unix milliseconds; `None` if not before the next change.
    pub fn next_maintenance_ms(&self) -> Option<u64> {
        if !self.retired.is_empty() || self.wheel.is_purging() {
            return Some(0);
        }
        [self.wheel.next_ms(), self.next_field_timer_ms(), self.next_review_ms()].into_iter().flatten().min()
    }

    /// Takes the earliest timer and evicts its item, unless the timer is stale or the item is pinned.
    pub(crate) fn evict_nearest(
        &mut self,
        memory: &mut Memory,
        on_removed: &mut dyn FnMut(RemovedItem<'_>),
    ) -> Nearest {
        let Some((timer, list_id)) = self.change_wheel(memory, |wheel, _| wheel.pop_nearest()) else {
            return Nearest::None;
        };
        let Some(matched) = self.nearest_matched(timer) else { return Nearest::Handled };
        if memory.is_pinned(Pin::new(timer.keyspace(), timer.slot(), timer.hash_high())) {
            return Nearest::Pinned(timer);
        }
        if self.wheel.list_of(matched.expiry_ms) == list_id || list_id == ListId::Beyond {
            memory.evicting(|memory| self.remove_matched(memory, timer, &matched, Cause::Evicted, on_removed));
            memory.note_eviction(None, 0, 0);
        }
        self.restore_timer(memory, timer);
        Nearest::Handled
    }

    /// Sets a timer that was taken from the wheel again, if it still matches an item.
    pub(crate) fn restore_timer(&mut self, memory: &mut Memory, timer: Timer) {
        if let Some(next) = self.nearest_matched(timer) {
            self.set_timer(memory, timer, next.expiry_ms);
        }
    }

    /// Modifies the wheel and charges its allocations. `change` also gets the time of the last maintenance.
    #[inline]
    pub(super) fn change_wheel<R>(&mut self, memory: &mut Memory, change: impl FnOnce(&mut Wheel, u64) -> R) -> R {
        let before = self.wheel.bytes() as u64;
        let result = change(&mut self.wheel, memory.now_ms());
        memory.account.wheel_bytes = memory.account.wheel_bytes + self.wheel.bytes() as u64 - before;
        result
    }

    /// Removes the expired items that a timer matches, and sets it again for the rest.
    fn fire(&mut self, memory: &mut Memory, timer: Timer, now_ms: u64, on_removed: &mut dyn FnMut(RemovedItem<'_>)) {
        while let Some(matched) = self.nearest_matched(timer) {
            if matched.expiry_ms > now_ms || memory.keeps_expired {
                let again_ms = if memory.keeps_expired { now_ms + KEPT_RECHECK_MS } else { 0 };
                self.set_timer(memory, timer, matched.expiry_ms.max(again_ms));
                return;
            }
            self.lag.record(now_ms - matched.expiry_ms);
            self.remove_matched(memory, timer, &matched, Cause::Expired, on_removed);
        }
    }

    fn remove_matched(
        &mut self,
        memory: &mut Memory,
        timer: Timer,
        matched: &Matched,
        cause: Cause,
        on_removed: &mut dyn FnMut(RemovedItem<'_>),
    ) {
        let record = self.log.record(matched.location).expect("index entries point to records");
        on_removed(RemovedItem {
            key: record.key(),
            keyspace: Keyspace(timer.keyspace()),
            slot: timer.slot(),
            cause,
            record,
            value: stored(&self.heap, record),
            was_used: true,
        });
        if cause == Cause::Expired {
            memory.account.statistics.expired_items += 1;
        }
        let (keyspace, slot, hash_high) = (timer.keyspace(), timer.slot(), timer.hash_high());
        self.remove_entry(memory, keyspace, slot, hash_high, matched.position, matched.location);
    }

    /// Prefetches the items of these timers stage by stage, so that their cache misses overlap.
    fn prefetch_matched(&self, timers: &[Timer]) {
        let place = |timer: &Timer| KeyPlace { slot: timer.slot(), hash: u64::from(timer.hash_high()) << 32 };
        let probe = |timer| self.prefetch_slot(Keyspace(Timer::keyspace(timer)), place(&timer));
        let mut probes: [_; TIMERS_PER_BATCH] = std::array::from_fn(|at| timers.get(at).copied().and_then(probe));
        probes.iter_mut().flatten().for_each(super::Probe::prefetch_bucket);
        probes.iter().flatten().for_each(|probe| _ = probe.prefetch_record());
    }

    fn nearest_matched(&self, timer: Timer) -> Option<Matched> {
        let local = usize::from(timer.slot().wrapping_sub(self.slots.start));
        let table = self.keyspaces.get(usize::from(timer.keyspace()))?.slots.get(local)?.table(timer.hash_high());
        let mut nearest: Option<(u64, Location)> = None;
        table.find(&self.lines, timer.hash_high(), |entry| {
            let record = self.log.record(entry.location()).filter(|record| record.hash_high() == timer.hash_high());
            if let Some(expiry) = record.and_then(|record| record.expires_at_ms())
                && nearest.is_none_or(|(best, _)| expiry < best)
            {
                nearest = Some((expiry, entry.location()));
            }
            false
        });
        let (expiry_ms, location) = nearest?;
        let position = table.find(&self.lines, timer.hash_high(), |entry| entry.location() == location)?;
        Some(Matched { expiry_ms, position, location })
    }

    /// One step of the purge that drops stale timers once they are the majority. Returns true while a purge is running.
    fn purge_step(&mut self, memory: &mut Memory, count_max: usize) -> bool {
        let wanted = self.volatile_total() as usize;
        if !self.wheel.is_purging() {
            // Duplicate timers in different lists survive a purge, so let the wheel grow to `purge_at` before the next
            // one.
            if self.wheel.len() <= (wanted * 2 + PURGE_SLACK).max(self.purge_at) {
                return false;
            }
            self.wheel.begin_purge();
        }
        for batch in self.change_wheel(memory, |wheel, _| wheel.purge(count_max)).chunks(TIMERS_PER_BATCH) {
            self.prefetch_matched(batch);
            for &timer in batch {
                if let Some(matched) = self.nearest_matched(timer) {
                    self.set_timer(memory, timer, matched.expiry_ms);
                }
            }
        }
        if !self.wheel.is_purging() {
            self.purge_at = self.wheel.len() + self.wheel.len() / 2;
        }
        self.wheel.is_purging()
    }
}
