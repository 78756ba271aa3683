//! CLIENT PAUSE, and the holding of requests for any reason.
//!
//! Invariants
//! - A held command keeps its position among its connection's requests.
//! - During a pause there is no active expiry or background eviction, so the dataset does not change.
//! - CLIENT UNPAUSE is never held.
//! - CLIENT PAUSE, FAILOVER and a shutdown each end only their own pause.

use interface::modes::cache_mode;

use crate::dispatch::{Cache, Context, Job, Outcome};
use crate::session::BlockedOn;
use crate::wait::{Holder, Wait, WaitReason, WaitReasons};

/// An active pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Pause {
    /// When it ends, in monotonic microseconds.
    pub until_us: u64,
    /// Reads are held too.
    pub all: bool,
    /// The client that has asked for it.
    pub holder: Option<Holder>,
}

impl Cache {
    /// True while any command may be held: by a pause, by a slow script, or by a slot that is changing owners.
    #[inline]
    pub(crate) fn holds_commands(&self) -> bool {
        self.waits
            .held()
            .contains_any(const { WaitReasons::of(&[WaitReason::Pause, WaitReason::Script, WaitReason::Slot]) })
    }

    /// Begins or updates the hold for `reason`. With `None`, ends it and wakes the requests that wait for it.
    pub(crate) fn set_hold(&mut self, reason: WaitReason, wait: Option<Wait>) {
        self.waits.set_hold(reason, wait, self.dataset.now.mono_us);
        self.dataset.modes.set(cache_mode::HOLDS, !self.waits.held().is_empty());
    }

    /// Starts the pause of CLIENT PAUSE for the client with this ID, or makes it longer or stricter.
    pub fn pause(&mut self, until_us: u64, all: bool, client_id: u64) {
        let new = Pause { until_us, all, holder: Some(Holder::Client(client_id)) };
        let old = self.client_pause.unwrap_or(new);
        self.client_pause = Some(Pause { until_us: until_us.max(old.until_us), all: all || old.all, ..new });
        self.refresh_pause();
        self.waits.wake_at(WaitReason::Pause, until_us);
    }

    /// Ends the pause of CLIENT PAUSE, if any.
    pub fn unpause(&mut self) {
        if self.client_pause.take().is_some() {
            // A pause that remains holds no reads.
            self.waits.wake(WaitReason::Pause);
            self.refresh_pause();
        }
    }

    /// Holds writes on this core for a shutdown, or resumes them. A replica keeps applying its primary's stream.
    pub fn set_paused_for_shutdown(&mut self, is_paused: bool) {
        self.replication.is_paused_for_shutdown = is_paused && !self.is_replica();
        self.refresh_pause();
    }

    /// Combines the pauses of all owners.
    pub(super) fn refresh_pause(&mut self) {
        let holds_writes = self.replication.is_paused_for_failover || self.replication.is_paused_for_shutdown;
        self.pause =
            self.client_pause.or(holds_writes.then_some(Pause { until_us: u64::MAX, all: false, holder: None }));
        let wait = |pause: Pause| {
            Wait::new(WaitReason::Pause).held_by(pause.holder).until((!holds_writes).then_some(pause.until_us))
        };
        self.set_hold(WaitReason::Pause, self.pause.map(wait));
        self.dataset.shards.set_writes_paused(self.pause.is_some(), self.replication.is_stream_full);
    }

    /// The next time at which a job or a blocked client must be woken, in monotonic microseconds.
    #[inline]
    pub fn wake_at_us(&self) -> Option<u64> {
        let retry_us = self.waits.next_retry_us();
        self.blocked.next_deadline_us().map_or(retry_us, |us| Some(retry_us.map_or(us, |other| other.min(us))))
    }
}

/// Wakes the requests whose time has come, and ends an expired pause.
pub(super) fn expire(cache: &mut Cache) {
    cache.waits.expire(cache.dataset.now.mono_us);
    match cache.client_pause {
        Some(pause) if pause.until_us <= cache.now.mono_us => cache.unpause(),
        Some(pause) => cache.waits.wake_at(WaitReason::Pause, pause.until_us),
        None => {}
    }
}

/// Holds a request until it can be admitted.
pub(super) fn hold(cache: &mut Cache, cx: Context<'_>, wait: Wait) -> Outcome {
    cache.timing.note_gap();
    cache.clients.get_mut(cx.client).set_waiting(Some(BlockedOn::Pause));
    Outcome::Job(Box::new(Job::postponed(*cx.prepared, cx.request).waiting(wait)))
}
