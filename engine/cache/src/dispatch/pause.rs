//! CLIENT PAUSE, and the wake-ups of parked jobs.
//!
//! Invariants
//! - A held command keeps its position among its connection's requests.
//! - During a pause there is no active expiry or background eviction, so the dataset does not change.
//! - CLIENT UNPAUSE is never held.

use crate::dispatch::{Cache, Context, Job, Outcome};
use crate::modes::cache_mode;
use crate::session::BlockedOn;

/// An active pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    /// When it ends, in monotonic microseconds.
    pub until_us: u64,
    /// Reads are held too.
    pub all: bool,
}

impl Cache {
    /// True while commands may be held: by a pause, by a slow script, or by a slot that is changing owners.
    #[inline]
    pub(crate) fn holds_commands(&self) -> bool {
        self.modes.any(cache_mode::PAUSED | cache_mode::BUSY | cache_mode::HOLDS_SLOTS)
    }

    /// Starts a pause, or makes the active one longer or stricter.
    pub(crate) fn pause(&mut self, until_us: u64, all: bool) {
        let old = self.pause.unwrap_or(Pause { until_us, all });
        self.pause = Some(Pause { until_us: until_us.max(old.until_us), all: all || old.all });
        self.modes.set(cache_mode::PAUSED, true);
        self.shards.set_writes_paused(true);
        self.wake_at(until_us);
    }

    /// Ends the pause, if any, and wakes the parked jobs.
    pub(crate) fn unpause(&mut self) {
        self.modes.set(cache_mode::PAUSED, false);
        self.shards.set_writes_paused(false);
        if self.pause.take().is_some() {
            self.wakes += 1;
        }
    }

    /// Wakes the parked jobs at `us`, in monotonic microseconds, or earlier.
    pub(crate) fn wake_at(&mut self, us: u64) {
        self.wake_at_us = Some(self.wake_at_us.map_or(us, |old| old.min(us)));
    }

    /// A counter that changes whenever parked jobs should run again; see `JobState::Parked`.
    #[inline]
    pub fn wakes(&self) -> u64 {
        self.wakes
    }

    /// The next time at which a job or a blocked client must be woken, in monotonic microseconds.
    #[inline]
    pub fn wake_at_us(&self) -> Option<u64> {
        let waits_us = self.blocked.next_deadline_us();
        waits_us.map_or(self.wake_at_us, |us| Some(self.wake_at_us.map_or(us, |other| other.min(us))))
    }
}

/// Ends an expired pause, and wakes the parked jobs if their time has come.
pub(super) fn expire(cache: &mut Cache) {
    let now_us = cache.now.mono_us;
    if cache.pause.is_some_and(|pause| pause.until_us <= now_us) {
        cache.unpause();
    }
    if cache.wake_at_us.is_some_and(|us| us <= now_us) {
        // Jobs that must keep waiting call `wake_at` again.
        cache.wake_at_us = cache.pause.map(|pause| pause.until_us);
        cache.wakes += 1;
    }
}

/// Holds a request until it can be admitted.
pub(super) fn hold(cache: &mut Cache, cx: Context<'_>) -> Outcome {
    cache.timing.note_gap();
    cache.clients.get_mut(cx.client).set_waiting(Some(BlockedOn::Pause));
    Outcome::Job(Box::new(Job::postponed(*cx.prepared, cx.request)))
}
