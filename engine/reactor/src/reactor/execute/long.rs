//! The last phase of a tick: steps of long replies and of indexes, and further steps of the commands that compute.

use cache::WaitReason;

use crate::reactor::core::Core;
use crate::reactor::execute::{effects, jobs};

/// Runs steps until there are none, or their part of the budget is spent.
#[inline(never)]
pub fn run(core: &mut Core) {
    core.periodic.note_event();
    core.budget.begin_long_phase(core.limits.budget_ns);
    let (began_ns, mut may_compute) = (core.cache.stopwatch_ns(), !core.mesh.is_frozen);
    while !core.budget.is_spent() {
        may_compute = may_compute && compute_step(core);
        core.has_index_work = core.has_index_work && !core.mesh.is_frozen && core.cache.step_indexes();
        if !write_step(core) && !may_compute && !core.has_index_work {
            break;
        }
        core.charge_budget(began_ns);
    }
    effects::apply(core);
}

/// Returns false if no job computes.
fn compute_step(core: &mut Core) -> bool {
    let mut is_computing =
        |index| core.connections.at(index).and_then(|it| it.replies.job()).is_some_and(|it| it.is_computing());
    let Some(at) = core.jobs.iter().position(|index| is_computing(*index)) else { return false };
    let (index, read_ns) = (core.jobs.remove(at), core.cache.last_reading_ns());
    jobs::run_front(core, index);
    // A job that has to wait for a later tick has not run.
    core.cache.last_reading_ns() != read_ns
}

/// Returns false if no reply is due.
fn write_step(core: &mut Core) -> bool {
    let Some(token) = core.long_replies.next() else { return false };
    let is_output_full = core.is_output_full();
    let Some(connection) = core.connections.get(token) else { return true };
    let Some(pieces) = connection.replies.pieces() else { return true };
    pieces.is_scheduled = false;
    if core.cache.waits.held().contains(WaitReason::Replies)
        && pieces.due(is_output_full).is_some_and(|it| it.is_about_to_grow())
    {
        core.waiting.add(connection, WaitReason::Replies);
        return true;
    }
    let has_output = pieces.write_step(&mut core.cache);
    if !connection.transport.is_sending() {
        // The client waits for the server, so it is neither idle nor stalled.
        connection.progress_us = core.now.mono_us;
    }
    core.buffers.recharge(connection);
    core.pressure.largest_unread_bytes = core.pressure.largest_unread_bytes.max(connection.unread_bytes);
    if has_output {
        core.mark_dirty(token.slot);
    } else {
        core.long_replies.schedule(connection, is_output_full);
    }
    core.review_if_changed();
    true
}
