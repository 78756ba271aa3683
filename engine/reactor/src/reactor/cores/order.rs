//! Puts a core's commands at a ticket: at its position in the order of all cores, and at its time.

use cache::SerialPosition;
use mesh::TicketCounter;

use crate::reactor::core::Core;

/// A ticket that is further ahead of this core's clock was drawn before the clock was set back.
const CLOCK_LEAD_MS_MAX: u64 = 50;

/// Puts the next commands after the batch with `ticket`.
#[inline(always)]
pub(super) fn pass(core: &mut Core, ticket: u64) {
    use_time_of(core, ticket);
    core.reach(SerialPosition::after(ticket), false);
}

/// Makes the next commands see the time of `ticket`, unless the clock has been set back since.
#[inline(always)]
pub(super) fn use_time_of(core: &mut Core, ticket: u64) {
    let (time_ms, now_ms) = (TicketCounter::time_ms_of(ticket), core.now.unix_ms);
    let time_ms = if time_ms <= now_ms + CLOCK_LEAD_MS_MAX { time_ms } else { now_ms };
    if time_ms != core.cache.clock_ms() {
        announce_time_change(core);
        core.cache.set_time(time_ms);
    }
}

/// Call before the time that commands see changes within a tick.
#[inline(always)]
pub(super) fn announce_time_change(core: &mut Core) {
    core.mesh.on_time_change.iter_mut().for_each(|notify| notify(core.cache.clock_ms()));
}
