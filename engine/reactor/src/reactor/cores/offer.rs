//! The owner's side of a stand-in: it offers its `Part` when it falls asleep, and takes it back when it wakes.

use std::time::Duration;

use crate::reactor::core::Core;

/// True if nothing outside the part waits for this core's shards, or has to see what happens to them.
#[inline]
fn may_offer(core: &Core) -> bool {
    core.cache.allows_stand_in()
        && core.loans.is_idle()
        && core.mesh.is_at_rest()
        && core.waiters.have_all_run()
        && core.replication.unflushed_batches.is_empty()
        && !(core.has_snapshot_work() | core.stopping | core.pressure.needs_polling)
        // Only the owner's thread turns off the allocator's cache for that.
        && !core.cache.shards.memory().is_defragmenting()
}

/// Offers the part for the sleep that has just begun, which lasts at most `limit`. True if `take_back` must follow.
#[inline(always)]
pub fn offer(core: &mut Core, limit: Duration) -> bool {
    if !may_offer(core) {
        return false;
    }
    let (shards, sleep_ms) = (core.cache.shards.lend(), limit.as_secs() * 1000 + u64::from(limit.subsec_millis()));
    let mut part = core.mesh.part.take().expect("the core has its part");
    (part.accounted_bytes, part.wakes_at_ms) = (shards.memory().accounted_bytes(), core.now.unix_ms + sleep_ms);
    (part.considered_ms, part.maintained_count, part.request_count) = (core.periodic.considered_ms, 0, 0);
    std::mem::swap(&mut part.sink, &mut core.replication.sink);
    part.shards = Some(shards);
    core.mesh.claims().offer(part);
    true
}

/// Takes the part back. Returns false while a stand-in has it. The shards may still be lent afterwards.
#[inline(always)]
pub fn take_back(core: &mut Core) -> bool {
    let Some(mut part) = core.mesh.claims().take_back() else { return false };
    std::mem::swap(&mut part.sink, &mut core.replication.sink);
    match part.shards.take() {
        Some(shards) if part.was_lent => core.take_back_shards(shards),
        Some(shards) => core.cache.take_back_from_stand_ins(shards),
        None => core.loans.continue_lending(part.lent_to.take().expect("only a borrower keeps shards")),
    }
    if part.was_claimed {
        (part.was_claimed, part.was_lent) = (false, false);
        // The stand-ins may have left messages, or work that is due.
        core.idle_until_us = 0;
        core.periodic.count_requests(part.request_count.into());
    }
    core.mesh.part = Some(part);
    true
}

/// Call with each sweep of a real core, on its thread.
pub fn maintain_home(core: &mut Core) {
    if let Some(part) = &mut core.mesh.part {
        part.home.maintain(core.cache.shards.memory().is_defragmenting());
    }
}
