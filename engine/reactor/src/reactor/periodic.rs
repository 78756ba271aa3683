//! When a core does its periodic work. That follows its activity, so a core with few requests pays little for it.
//!
//! ```text
//!               an active core      a quiet core
//! maintenance   every millisecond   when its shards or accounts want it, and with each sweep
//! sweep         every 100 ms        every 1.2 s, or once it has been active enough since the last
//! ```
//!
//! Invariant: whatever a quiet core must see soon rings its doorbell, sends it a message, or is refreshed before the
//! core serves a request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::reactor::core::Core;

/// The interval between the sweeps of an active core.
pub const SWEEP_EVERY_US: u64 = 100_000;
/// The same for a quiet core. The admin thread rings for a report every second, so this timer seldom fires.
pub const QUIET_SWEEP_EVERY_US: u64 = 1_200_000;
/// This many requests make the next maintenance due, and this many the next sweep. A kilobyte of traffic counts as one.
pub const MAINTENANCE_REQUESTS: u64 = 128;
pub const SWEEP_REQUESTS: u64 = 512;
/// A core with more connections stays active, since one sweep would take too long for all of them.
const QUIET_CONNECTIONS_MAX: usize = 1024;
/// The same if they hold more memory, for which other cores may come to wait.
const QUIET_BUFFER_BYTES_MAX: usize = 64 * 1024;

/// When a core last did its periodic work. Times are monotonic microseconds unless named otherwise.
#[derive(Debug, Default)]
pub struct Periodic {
    /// When it last decided whether to run maintenance, in Unix milliseconds.
    pub(super) considered_ms: u64,
    pub(crate) swept_us: u64,
    refreshed_us: u64,
    /// The value of `activity` at which the next maintenance and the next sweep are due.
    maintenance_activity: u64,
    sweep_activity: u64,
    /// The requests that stand-ins have run for this core.
    stand_in_requests: u64,
    /// The last sweep has found a reason for the next in 100 ms.
    is_active: bool,
    /// The last sweep has found work in progress, or requests have made it due.
    is_busy: bool,
    /// Something other than requests has happened since the last sweep.
    has_events: bool,
    /// Receives the time of a tick at least once per sweep, before the tick serves anything.
    // Arc: the admin thread reads it.
    pub heartbeat: Arc<AtomicU64>,
}

impl Periodic {
    /// Counts the requests that stand-ins have run for this core.
    #[inline]
    pub(super) fn count_requests(&mut self, count: u64) {
        self.stand_in_requests += count;
    }

    /// Makes maintenance and a sweep due at their next times, after anything but plain requests.
    #[inline]
    pub(crate) fn note_event(&mut self) {
        (self.maintenance_activity, self.has_events) = (0, true);
    }

    /// True if the last sweep has found the core busy, so that the process's stats may change quickly.
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }
}

/// A number that grows with everything that may cause periodic work.
#[inline(always)]
fn activity(core: &Core) -> u64 {
    core.ticks.requests()
        + core.periodic.stand_in_requests
        + (core.counters.received_bytes + core.counters.sent_bytes) / 1024
}

/// Picks up what other threads have changed, unless that was done in the last 100 ms. Call before serving requests.
#[inline(always)]
pub(super) fn refresh(core: &mut Core) {
    if core.now.mono_us >= core.periodic.refreshed_us {
        refresh_now(core);
    }
}

#[cold]
fn refresh_now(core: &mut Core) {
    core.periodic.refreshed_us = core.now.mono_us + SWEEP_EVERY_US;
    core.periodic.heartbeat.store(core.now.mono_us.max(1), Ordering::Relaxed);
    core.cache.refresh_role();
}

/// True if maintenance should run in this millisecond.
#[inline(never)]
pub(super) fn wants_maintenance(core: &Core) -> bool {
    activity(core) >= core.periodic.maintenance_activity
        || core.pressure.needs_polling
        || !core.grants.is_idle()
        || core.mesh.loads.have_totals_changed(&core.mesh.share)
        || core.cache.wants_maintenance()
        || core.now.mono_us >= next_sweep_us(core)
}

/// Records that maintenance runs now.
#[inline]
pub(super) fn begin_maintenance(core: &mut Core) {
    core.periodic.maintenance_activity = activity(core) + MAINTENANCE_REQUESTS;
}

/// When the next sweep is due.
#[inline(always)]
pub(super) fn next_sweep_us(core: &Core) -> u64 {
    let Periodic { swept_us, sweep_activity, is_active, has_events, .. } = core.periodic;
    let is_quiet = !(is_active | has_events) && activity(core) < sweep_activity && !core.cache.has_incidents();
    swept_us + if is_quiet { QUIET_SWEEP_EVERY_US } else { SWEEP_EVERY_US }
}

/// Records a sweep that has just ended.
pub(super) fn end_sweep(core: &mut Core) {
    let (activity, has_work) = (activity(core), needs_sweeps(core));
    let periodic = &mut core.periodic;
    (periodic.is_active, periodic.has_events) = (has_work || core.cache.is_clustered(), false);
    let has_traffic = activity >= std::mem::replace(&mut periodic.sweep_activity, activity + SWEEP_REQUESTS);
    periodic.is_busy = has_work || has_traffic;
}

/// True while something is going on that only sweeps advance, or that does not wake the core.
fn needs_sweeps(core: &Core) -> bool {
    let buffer_bytes = core.buffers.charged_bytes + core.buffers.referenced_bytes + core.buffers.promised_bytes;
    core.doorbell.is_none()
        || core.cache.needs_sweeps()
        // Sweeps write the buffers of SSD tiers, which bounds what a crash loses.
        || core.cache.has_tiers()
        || core.connections.len() > QUIET_CONNECTIONS_MAX
        || buffer_bytes > QUIET_BUFFER_BYTES_MAX
        || core.overload.is_overloaded()
        || core.pressure.needs_polling
        || core.has_snapshot_work()
        || core.loans.is_borrowing()
        || !(core.lingering.is_empty() && core.reserve.is_empty())
        || core.stopping
        || core.progress.has_suspects()
}
