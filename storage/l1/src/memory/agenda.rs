//! When the stores of a core need maintenance. They announce it here, so that a tick does not have to ask each.
//!
//! Invariant: no timer is due, and no flushed data waits to be freed, before `Agenda::due_ms`.

use super::Memory;

/// The stores are maintained at least this often, so that their wheels follow the clock.
const PAUSE_MS_MAX: u64 = 1000;
/// The limit drifts with each reading of the resident memory. To follow it by less than this is not urgent.
const DRIFT_BYTES_MAX: u64 = 64 * 1024;
/// The limit has caught up with the resident memory within this much, or within the unused memory divided by this.
const SETTLED_BYTES: u64 = 256 * 1024;
const SPARE_DIVISOR: u64 = 8;

/// What the stores have announced since their last maintenance. Times are Unix milliseconds.
pub(crate) struct Agenda {
    due_ms: u64,
    /// A store may have stale timers or an unused index. That is no reason to wake up.
    has_changes: bool,
    maintained_ms: u64,
}

impl Agenda {
    pub(super) const EMPTY: Agenda = Agenda { due_ms: u64::MAX, has_changes: false, maintained_ms: 0 };

    /// Asks for maintenance at `due_ms` at the latest.
    #[inline]
    pub(crate) fn add(&mut self, due_ms: u64) {
        (self.due_ms, self.has_changes) = (self.due_ms.min(due_ms), true);
    }

    /// Asks for maintenance at the next opportunity.
    #[inline]
    pub(crate) fn note_change(&mut self) {
        self.has_changes = true;
    }
}

impl Memory {
    /// When the stores must be maintained next, in Unix milliseconds.
    #[inline]
    pub fn stores_due_ms(&self) -> Option<u64> {
        Some(self.agenda.due_ms).filter(|due_ms| *due_ms < u64::MAX)
    }

    /// True if removed values wait to be freed, or other cores have to free memory.
    #[inline]
    pub fn has_leftovers(&self) -> bool {
        self.orphans.bytes() > 0 || self.has_donors()
    }

    /// True while the limit needs `feedback` every 100 ms to follow the resident memory.
    pub fn wants_feedback(&self) -> bool {
        // Far from the limit, its exact value does not matter.
        let spare_bytes = self.usable_bytes().saturating_sub(self.process_bytes());
        !self.excess.is_settled((spare_bytes / SPARE_DIVISOR).max(SETTLED_BYTES))
    }

    /// True while memory is being freed or moved to meet the limit.
    #[inline]
    pub fn is_adjusting(&self) -> bool {
        let wanted_bytes = self.wanted_ceiling();
        self.is_defragmenting()
            || self.ceiling_bytes > wanted_bytes.saturating_add(DRIFT_BYTES_MAX)
                && self.account.charged() > wanted_bytes / 2
            || self.has_memory_to_return()
    }

    /// False if `Store::maintain` would find nothing to do in any store.
    #[inline]
    pub fn do_stores_need_maintenance(&self, now_ms: u64) -> bool {
        let Agenda { due_ms, has_changes, maintained_ms } = self.agenda;
        has_changes || due_ms <= now_ms || now_ms.wrapping_sub(maintained_ms) >= PAUSE_MS_MAX
    }

    /// Call after maintaining all stores, with the earliest of their `Store::next_maintenance_ms`.
    pub fn note_stores_maintained(&mut self, now_ms: u64, next_ms: Option<u64>, has_more: bool) {
        self.agenda = Agenda { due_ms: next_ms.unwrap_or(u64::MAX), has_changes: has_more, maintained_ms: now_ms };
    }
}
