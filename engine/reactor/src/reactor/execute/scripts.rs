//! Runs a slow script in slices, one per tick, and borrows other cores' shards when it needs them.

use cache::{Queue, ScriptState};
use protocol::Reply;
use uring::Token;

use crate::connection::replies::Encoded;
use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::execute::effects;
use crate::reactor::fetch::resume;

/// The token of a script's tasks. No connection has it.
pub const TOKEN: Token = Token { slot: u32::MAX, generation: 1 };

/// Resumes this core's slow script, unless it is waiting for a loan. Also call it while the server is stopping.
pub fn advance(core: &mut Core) {
    if core.stopping {
        core.cache.stop_script_for_shutdown();
        effects::apply(core);
        release_waiters(core);
        if core.cache.has_abandoned_script() {
            resume::propagate_waiting_parts(core);
        }
    }
    // If some cores answered before shards moved and others after, the moved shards could be missed.
    if !core.mesh.is_quiescing {
        ask_cores(core);
    }
    if core.cache.is_script_due() && !core.loans.is_requested_for(Purpose::Script) {
        run(core);
    }
}

/// Sends the task of the script's command, if it has one, to its cores.
fn ask_cores(core: &mut Core) {
    let Some((cores, task)) = core.cache.take_script_task() else { return };
    for to in cores.iter() {
        if to == core.id() {
            core.refresh_stats(task.shows());
            let answer = task.run(&mut core.cache);
            core.cache.put_script_result(to, answer);
        } else {
            core.mesh.ask(to, TOKEN, task.clone());
        }
    }
}

/// Runs one slice of the script.
pub fn run(core: &mut Core) {
    if let ScriptState::Borrows(cores) = core.cache.resume_script() {
        core.loans.request(Purpose::Script, cores, false);
    }
    effects::apply(core);
    release_waiters(core);
}

/// Once no script blocks this core, runs the requests from other cores that were queued behind the script, before any
/// later ones.
pub fn release_waiters(core: &mut Core) {
    core.has_script_backlog = false;
    if !core.cache.scripts.has_slow_script()
        && let Some((waiter, mut job)) = core.forwarded_script.take()
    {
        let mut encoded = Encoded::default();
        let mut reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, waiter.target.caller.version());
        core.cache.finish_forwarded_script(&mut job, &mut reply);
        core.mesh.reply_late(waiter.from, &waiter.target, encoded);
    }
    // The waiters may start scripts, which must not use shards that were borrowed for another.
    let may_run = !core.cache.is_held_by_script() && !core.cache.shards.is_borrowing();
    if may_run && core.waiters.has_queue(Queue::Script) {
        core.cache.scripts.retry_lock();
        resume::after_script(core);
    }
}
