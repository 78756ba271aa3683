//! CLIENT PAUSE, and the wake-ups of parked jobs.
//!
//! Invariants
//! - A held command keeps its position among its connection's requests.
//! - During a pause there is no active expiry or background eviction, so the dataset does not change.
//! - CLIENT UNPAUSE is never held.
//! - CLIENT PAUSE, FAILOVER and a shutdown each end only their own pause.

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

    /// Starts the pause of CLIENT PAUSE, or makes it longer or stricter.
    pub(crate) fn pause(&mut self, until_us: u64, all: bool) {
        let old = self.client_pause.unwrap_or(Pause { until_us, all });
        self.client_pause = Some(Pause { until_us: until_us.max(old.until_us), all: all || old.all });
        self.refresh_pause();
        self.wake_at(until_us);
    }

    /// Ends the pause of CLIENT PAUSE, if any.
    pub(crate) fn unpause(&mut self) {
        if self.client_pause.take().is_some() {
            self.wakes += 1;
            self.refresh_pause();
        }
    }

    /// Holds writes on this core for a shutdown, or resumes them. A replica keeps applying its primary's stream.
    pub fn set_paused_for_shutdown(&mut self, is_paused: bool) {
        self.replication.is_paused_for_shutdown = is_paused && !self.is_replica();
        self.refresh_pause();
    }

    /// Combines the pauses of all owners, and wakes the parked jobs if the last one has ended.
    pub(super) fn refresh_pause(&mut self) {
        let holds_writes = self.replication.is_paused_for_failover || self.replication.is_paused_for_shutdown;
        let pause = self.client_pause.or(holds_writes.then_some(Pause { until_us: u64::MAX, all: false }));
        self.wakes += u64::from(self.pause.is_some() && pause.is_none());
        self.pause = pause;
        self.modes.set(cache_mode::PAUSED, pause.is_some());
        self.dataset.shards.set_writes_paused(pause.is_some(), self.replication.is_stream_full);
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
    if cache.client_pause.is_some_and(|pause| pause.until_us <= now_us) {
        cache.unpause();
    }
    if cache.wake_at_us.is_some_and(|us| us <= now_us) {
        // Jobs that must keep waiting call `wake_at` again.
        cache.wake_at_us = cache.client_pause.map(|pause| pause.until_us);
        cache.wakes += 1;
    }
}

/// Holds a request until it can be admitted.
pub(super) fn hold(cache: &mut Cache, cx: Context<'_>) -> Outcome {
    cache.timing.note_gap();
    cache.clients.get_mut(cx.client).set_waiting(Some(BlockedOn::Pause));
    Outcome::Job(Box::new(Job::postponed(*cx.prepared, cx.request)))
}
