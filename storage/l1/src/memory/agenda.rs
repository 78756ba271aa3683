//! When the stores of a core need maintenance. They announce it here, so that a tick does not have to ask each.
//!
//! Invariant: no timer is due, and no flushed data waits to be freed, before `Agenda::due_ms`.

use super::Memory;

/// The stores are maintained at least this often, so that their wheels follow the clock.
const PAUSE_MS_MAX: u64 = 1000;
/// The limit drifts with each reading of the resident memory. To follow it by less than this is not urgent.
const DRIFT_BYTES_MAX: u64 = 64 * 1024;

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

    /// True if maintenance should not wait for many more requests, or for a second.
    #[inline]
    pub fn wants_maintenance(&self, now_ms: u64) -> bool {
        self.agenda.due_ms <= now_ms
            || self.orphans.bytes() > 0
            || self.is_adjusting()
            || self.is_quota_stale()
            || self.has_donors()
    }

    /// True while the limit needs `feedback` every 100 ms to follow the resident memory.
    pub fn wants_feedback(&self) -> bool {
        !self.excess.is_settled()
    }

    /// True while memory is being freed or moved to meet the limit.
    #[inline]
    pub fn is_adjusting(&self) -> bool {
        self.is_defragmenting()
            || self.ceiling_bytes > self.wanted_ceiling().saturating_add(DRIFT_BYTES_MAX)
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
