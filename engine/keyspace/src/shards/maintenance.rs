//! Active expiry over all shards of a core, and when maintenance is next due.

use l1::Budget;

use super::{Busy, Shards};

/// Items that maintenance checks per shard and call: tens of microseconds.
const MAINTENANCE_ENTRIES: usize = 128;

impl Shards {
    /// Removes a bounded number of expired items from all shards. Returns true if more are due.
    pub fn expire(&mut self) -> bool {
        let now_ms = self.expiry_stopped_at_ms.unwrap_or(self.now_ms);
        self.memory.maintain(now_ms);
        let mut more = self.memory.do_stores_need_maintenance(now_ms) && self.maintain_stores(now_ms);
        if self.observers.next_ssd_expiry_ms().is_some_and(|next_ms| next_ms <= now_ms) {
            self.notify_expired_on_ssd(now_ms);
        }
        more |= self.observers.is_fenced && self.maintain_fences();
        more |= self.is_replica && self.expire_local_keys(now_ms);
        more
    }

    #[inline(never)]
    fn maintain_stores(&mut self, now_ms: u64) -> bool {
        let mut more = false;
        let Shards { shards, memory, observers, granted, removal_counts, routing, databases, .. } = self;
        for (index, shard) in shards.iter_mut().enumerate() {
            more |= shard.store_mut().maintain(memory, now_ms, Budget { entries: MAINTENANCE_ENTRIES }, |removed| {
                granted.end(|| routing.place(removed.key).hash);
                removal_counts.count(removed.cause);
                if observers.is_active() {
                    observers.on_removed(index, &removed, (*routing, databases), now_ms);
                }
            });
        }
        self.charge_indexes();
        more |= self.purge(now_ms);
        let next_ms = self.shards.iter().filter_map(|shard| shard.store().next_maintenance_ms()).min();
        self.memory.note_stores_maintained(now_ms, next_ms, more);
        more
    }

    /// True if maintenance should not wait for many more requests, or for a second.
    #[inline]
    pub fn wants_maintenance(&self, now_ms: u64) -> bool {
        self.has_leftovers()
            || self.memory.is_adjusting()
            || self.memory.is_quota_stale()
            || self.has_ready_keys()
            || self.snapshot().is_some()
            || self.next_maintenance_ms().is_some_and(|due_ms| due_ms <= now_ms)
    }

    /// True if requests may have left memory to free, or other cores to wake.
    #[inline]
    pub fn has_leftovers(&self) -> bool {
        self.has_compression || self.memory.has_leftovers()
    }

    /// True while something is going on that no deadline announces, so that the core should look every 100 ms.
    pub fn needs_sweeps(&self) -> bool {
        self.flush_at_ms.is_some()
            || self.memory.is_adjusting()
            || self.memory.wants_feedback()
            || self.memory.removed_bytes()[0] > 0
            || self.has_compression && self.is_compressing()
            || self.sampler.wants_values() && self.key_count() > 0
    }

    /// When maintenance is next due, in Unix milliseconds.
    #[inline]
    pub fn next_maintenance_ms(&self) -> Option<u64> {
        let has_others = self.is_replica | self.observers.is_fenced | !self.observers.tiers.is_empty();
        if has_others || self.is_expiry_stopped() || self.memory.is_quota_stale() {
            return self.next_of_all_deadlines_ms();
        }
        self.memory.stores_due_ms()
    }

    #[inline(never)]
    fn next_of_all_deadlines_ms(&self) -> Option<u64> {
        let may_evict = self.ssd_behind_since_ms.is_none() && !self.is_eviction_held && self.busy == Busy::No;
        if self.memory.is_quota_stale() && may_evict {
            return Some(0);
        }
        let next_ms = self.memory.stores_due_ms().into_iter().chain(self.observers.next_ssd_expiry_ms()).min();
        let next_ms =
            if self.is_replica { next_ms.into_iter().chain(self.next_local_expiry_ms()).min() } else { next_ms };
        let next_ms =
            next_ms.filter(|&next_ms| self.expiry_stopped_at_ms.is_none_or(|stopped_ms| next_ms <= stopped_ms));
        let next_ms = next_ms.into_iter().chain(self.next_ssd_work_ms()).min();
        if self.observers.is_fenced { next_ms.into_iter().chain(self.next_fence_ms()).min() } else { next_ms }
    }
}
