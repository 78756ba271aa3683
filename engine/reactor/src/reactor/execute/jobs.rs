//! Runs jobs: commands that block or take long. Each gets a bounded step per tick, so other clients are still served.
//!
//! Only the first job in a connection's queue, its front job, runs. When it finishes, its reply and those queued after
//! it can be sent. A job that needs answers or shards from other cores runs again once they have arrived.

use cache::{CoreId, JobState, OwnedRequest, Prepared, Reroute, TaskResult};
use protocol::Reply;
use uring::Token;

use crate::connection::State;
use crate::connection::replies::Encoded;
use crate::reactor::clients::grants;
use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::execute::{batch, effects, fan_out};

/// Up to this many cores, a pipeline that alternates between cores borrows all of them. With more, stalling the others
/// would cost more than it saves.
const PIPELINE_LOAN_CORES_MAX: usize = 4;

/// Runs one step of each runnable job, until their part of the budget is spent. No job runs once a shutdown's final
/// snapshot has started: either the server exits without them, or they continue after the shutdown is cancelled.
#[inline(never)]
pub fn run(core: &mut Core) {
    if core.mesh.is_frozen && !core.stopping {
        return;
    }
    if core.cache.waits.has_due() {
        core.wake_waiting();
    }
    if core.jobs.is_empty() {
        return;
    }
    core.periodic.note_event();
    core.budget.begin_phase(usize::from(core.long_replies.has_work()));
    let began_ns = core.cache.stopwatch_ns();
    let mut jobs = std::mem::take(&mut core.jobs);
    jobs.retain(|&index| {
        if core.budget.is_spent() && may_wait(core, index) {
            return true;
        }
        if !core.mesh.is_frozen {
            run_front(core, index);
            core.charge_budget(began_ns);
        } else if let Some(connection) = core.connections.at(index) {
            connection.close_asap = true;
            core.mark_dirty(index);
        }
        false
    });
    // In the next tick, the jobs that were left out come before those that were pushed during the loop.
    jobs.append(&mut core.jobs);
    core.jobs = jobs;
}

/// True if a job can be left for the next tick. A blocked client that has been woken runs at once.
fn may_wait(core: &mut Core, index: u32) -> bool {
    core.connections.at(index).is_some_and(|connection| !connection.is_parked) && !core.has_priority(index)
}

/// Runs a connection's front job during the loan that it has requested.
pub fn run_on_loan(core: &mut Core, index: u32) {
    core.connections.at(index).into_iter().for_each(|connection| connection.awaits_loan = false);
    run_front(core, index);
}

/// Runs one step of a connection's front job.
pub fn run_front(core: &mut Core, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    if connection.is_closing() || connection.awaits_loan {
        return;
    }
    if connection.in_flight.round == core.mesh.round() {
        // A reply can arrive before this core has reached its request's ticket, if a loan interrupts the drain.
        return core.jobs.push(index);
    }
    if connection.paused && connection.replies.job().is_some_and(|job| job.is_postponed() || job.is_streamed()) {
        // The end of the pause schedules it again.
        connection.is_parked = false;
        return;
    }
    if core.mesh.is_quiescing && connection.replies.job().is_some_and(|job| job.is_postponed()) {
        // Retry later: the postponed request may be forwarded to other cores, but nothing may be in flight while shards
        // move.
        return core.jobs.push(index);
    }
    if let Some(prepared) = connection.replies.job().and_then(|job| job.held_request()) {
        if borrows_for_pipeline(core, index, &prepared) {
            return;
        }
        core.refresh_stats_for(index, &prepared);
    }
    run_step(core, index);
}

fn run_step(core: &mut Core, index: u32) {
    let reply_bytes_max = core.reply_bytes_max();
    let Some(connection) = core.connections.at(index) else { return };
    let (Some(client), token) = (connection.client, connection.token()) else { return };
    if connection.is_blocked_as_asked() {
        // The client has not expected replies to its later requests yet.
        connection.backlog.arrived_us = [core.now.mono_us; 2];
    }
    let Some(job) = connection.replies.job() else { return };
    let mut encoded = Encoded::default();
    let reply = Reply::new(&mut encoded.bytes, &mut encoded.splices, core.cache.session(client).version());
    let state = core.cache.run_job(client, job, &mut reply.for_connection(reply_bytes_max));
    connection.awaits_loan = matches!(state, JobState::Borrows { .. });
    connection.is_parked = matches!(state, JobState::Waits(_));
    connection.job_tick = core.tick;
    if let Some(rest) = job.take_reroute() {
        reroute(core, index, encoded, &rest);
        return effects::apply(core);
    }
    if job.is_streamed() {
        connection.replies.job_wrote(&mut encoded);
    }
    match state {
        // A pipeline that needs a second loan right after the first is likely to need all cores sooner or later.
        JobState::Borrows { is_quiet: false, .. }
            if core.cache.shards.is_borrowing()
                && !connection.backlog.is_empty()
                && core.mesh.core_count() <= PIPELINE_LOAN_CORES_MAX =>
        {
            core.loans.request_all(Purpose::Job(token), &core.cache, false);
        }
        JobState::Borrows { cores, is_quiet } => core.loans.request(Purpose::Job(token), cores, is_quiet),
        JobState::QueriesCores => ask_cores(core, token),
        JobState::More => {
            core.pause_if_unread(index);
            core.jobs.push(index);
        }
        JobState::Waits(wait) => core.waiting.add(connection, wait.reason),
        JobState::Done | JobState::Close => {
            connection.replies.job_done(encoded);
            if state == JobState::Close {
                connection.state = State::Draining;
                connection.replies.drop_queued_jobs();
            }
            grants::release_after_request(core, index);
            // Many of its postponed requests may run in this tick.
            core.pause_if_unread(index);
            core.schedule_next(index);
        }
    }
    end_step(core, index, state);
}

/// Accounts for what a job's step has added to its connection, and applies its effects.
fn end_step(core: &mut Core, index: u32, state: JobState) {
    if !matches!(state, JobState::Borrows { .. } | JobState::QueriesCores) {
        core.recharge(index);
        core.review_if_changed();
        // Mark the connection dirty even if the job is blocked: its client may have disconnected in the meantime.
        core.mark_dirty(index);
    }
    effects::apply(core);
}

/// Requests a loan for a request that had to wait for other cores, if more follow it. They are likely to alternate
/// between cores too, and one loan for all of them is cheaper than a round trip for each.
fn borrows_for_pipeline(core: &mut Core, index: u32, prepared: &Prepared) -> bool {
    let Some(connection) = core.connections.at(index) else { return false };
    let borrows = std::mem::take(&mut connection.in_flight.has_conflict)
        && !connection.backlog.is_empty()
        && core.mesh.core_count() <= PIPELINE_LOAN_CORES_MAX
        && !core.cache.shards.holds_all_cores()
        && connection.client.is_some_and(|client| core.cache.may_share_loan(client, prepared));
    if borrows {
        connection.awaits_loan = true;
        core.loans.request_all(Purpose::Job(connection.token()), &core.cache, false);
    }
    borrows
}

/// Routes a postponed request in place of the job that held it. `head` is the start of its reply.
#[cold]
fn reroute(core: &mut Core, index: u32, head: Encoded, (prepared, request, to): &(Prepared, OwnedRequest, Reroute)) {
    let Some(connection) = core.connections.at(index) else { return };
    let queued = connection.replies.take_queued();
    connection.replies.job_done(head);
    request.with(|request| match *to {
        Reroute::OtherCore { core: to, is_silent } => {
            batch::forward_to_core(core, index, prepared, request, to, is_silent)
        }
        Reroute::FanOut(plan) => fan_out::execute(core, index, prepared, request, &plan),
    });
    if let Some(connection) = core.connections.at(index) {
        connection.replies.requeue(queued);
        connection.unanswered.await_all(&connection.replies);
    }
    core.schedule_next(index);
    core.mark_dirty(index);
    core.recharge(index);
}

/// Sends the front job's task to the cores that it is addressed to.
fn ask_cores(core: &mut Core, token: Token) {
    if core.mesh.is_quiescing {
        // Retry later: if some cores answered before the shards moved and others after, the moved shards could be
        // missed.
        return core.jobs.push(token.slot);
    }
    // The task may write, at the same position as this core's last writes. Those must reach the stream first.
    core.flush_journal();
    let Some(connection) = core.connections.get(token) else { return };
    let Some((cores, task)) = connection.replies.job().and_then(|job| job.take_task()) else { return };
    for to in cores.iter() {
        if to == core.id() {
            core.refresh_stats(task.shows());
            let answer = task.run(&mut core.cache);
            on_answer(core, token, to, answer);
        } else {
            core.mesh.ask(to, token, task.clone());
        }
    }
}

/// Passes a core's answer to the job that asked, and schedules the job if it now has all answers.
pub fn on_answer(core: &mut Core, token: Token, from: CoreId, answer: TaskResult) {
    // A connection that is closing has dropped its jobs.
    let Some(job) = core.connections.get(token).and_then(|connection| connection.replies.job()) else { return };
    if job.put_result(from, answer) {
        core.jobs.push(token.slot);
    }
}
