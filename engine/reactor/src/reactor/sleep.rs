//! Whether a core may sleep after a tick, and for how long.

use crate::reactor::clients::unsynced;
use crate::reactor::core::Core;
use crate::reactor::periodic;

/// The longest sleep of the first core in a cluster, if it has no doorbell and so has to poll for new views.
const VIEW_POLL_US: u64 = 5_000;
/// The longest sleep while another thread reads or writes a snapshot, connects to a node, or holds the script lock.
const THREAD_POLL_US: u64 = 200;
/// The longest sleep while a snapshot waits for its writer, which has megabytes left and may need this core's CPU.
const THROTTLED_POLL_US: u64 = 1_000;
/// The longest sleep while an account is filling up, or something waits for one.
const PRESSURE_POLL_US: u64 = 1_000;

/// True if the next tick has work without any event.
#[inline(always)]
pub fn has_work(core: &Core) -> bool {
    !core.run_list.is_empty()
        || core.has_long_work()
        // A job may have woken others that ran earlier in this tick.
        || core.cache.waits.has_due()
        || core.mesh.holds_messages()
        || core.mesh.is_backlogged()
        || core.loans.is_due()
        || core.cache.is_script_due() && !core.loans.is_borrowing()
        || core.has_script_backlog
        // Clients that disconnected in this tick leave these.
        || core.cache.has_effects()
        || core.cache.pubsub.must_sweep()
        || !core.unsettled.is_empty()
}

/// The time from the start of the tick to the next deadline, in microseconds.
#[inline(always)]
pub fn us_max(core: &Core) -> u64 {
    let (mut sleep_us, now) = (poll_us(core), core.now);
    let mut limit = |us: Option<u64>| sleep_us = us.map_or(sleep_us, |us| us.min(sleep_us));
    limit(core.cache.next_deadline_ms().map(|at_ms| at_ms.saturating_sub(now.unix_ms).saturating_mul(1000)));
    limit(core.cache.wake_at_us().map(|at_us| at_us.saturating_sub(now.mono_us)));
    limit(core.corks.next_due_us().map(|at_us| at_us.saturating_sub(now.mono_us)));
    limit(core.mesh.next_delivery_us().map(|at_us| at_us.saturating_sub(now.mono_us)));
    limit(core.loans.sleep_us_max());
    if !core.unsynced.is_empty() {
        limit(Some(unsynced::sleep_us_max(core)));
    }
    if core.waiters.needs_polling(&core.cache) {
        limit(core.waiters.sleep_us_max(&core.cache));
    }
    sleep_us
}

/// How soon the core has to look for something that does not wake it.
#[inline(always)]
fn poll_us(core: &Core) -> u64 {
    if core.peers.is_connecting() || core.cache.scripts.awaits_lock() {
        THREAD_POLL_US
    } else if core.has_snapshot_work() {
        if core.saver.is_throttled && core.snapshot_input.is_none() { THROTTLED_POLL_US } else { THREAD_POLL_US }
    } else if core.pressure.needs_polling || !core.grants.is_idle() {
        PRESSURE_POLL_US
    } else if core.receives_views() && core.doorbell.is_none() {
        VIEW_POLL_US
    } else {
        // The sweep also bounds the cost of a lost wake-up.
        periodic::next_sweep_us(core).saturating_sub(core.now.mono_us)
    }
}
