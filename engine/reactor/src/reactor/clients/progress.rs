//! The progress sweep: finds a connection that could continue and has nothing in flight, restarts it, and counts that.
//!
//! ```text
//! it looks stuck --> a round of messages to all cores --> unchanged at the next sweep --> restarted
//! ```
//!
//! A wake-up that was on its way arrives before the round ends, so every restart is a bug. Tests fail on the first.

use cache::{Incident, Queue};

use crate::connection::transport::Receiving;
use crate::connection::{Connection, Grant, State};
use crate::reactor::clients::lifecycle;
use crate::reactor::clients::suspects::Suspect;
use crate::reactor::core::Core;
use crate::reactor::cores::loans::Purpose;
use crate::reactor::execute::scripts;

/// Notes a connection if it looks stuck. Call about once per second for each.
pub fn inspect(core: &mut Core, index: u32) {
    if due_work(core, index).is_some()
        && let Some(connection) = core.connections.at(index)
        && !core.progress.suspects.iter().any(|suspect| suspect.token == connection.token())
    {
        let (token, activity, round) = (connection.token(), activity(connection), core.cache.begin_round());
        core.progress.suspects.push(Suspect { token, activity, round, tick: core.tick });
        core.periodic.note_event();
    }
}

/// Restarts the connections that are still stuck. Call with each sweep.
pub fn restart_stuck(core: &mut Core) {
    for suspect in std::mem::take(&mut core.progress.suspects) {
        let index = suspect.token.slot;
        if core.connections.get(suspect.token).is_none_or(|connection| activity(connection) != suspect.activity) {
            continue;
        }
        let Some(work) = due_work(core, index) else { continue };
        if suspect.tick == core.tick || !core.cache.has_ended_round(suspect.round) {
            core.progress.suspects.push(suspect);
            continue;
        }
        count(core, work);
        core.schedule_next(index);
        core.mark_dirty(index);
    }
    restart_script_queue(core);
}

/// Requests from other cores wait here for a script, so their own cores cannot tell that they are stuck.
fn restart_script_queue(core: &mut Core) {
    let scripts = &core.cache.scripts;
    let is_free = !(core.cache.has_busy_data() || scripts.has_slow_script() || scripts.awaits_lock());
    let is_stuck = is_free && (core.waiters.has_queue(Queue::Script) || core.forwarded_script.is_some());
    match core.progress.script_round.take().filter(|_| is_stuck) {
        Some(round) if core.cache.has_ended_round(round) => {
            count(core, "requests behind a script");
            scripts::release_waiters(core);
        }
        round => core.progress.script_round = round.or_else(|| is_stuck.then(|| core.cache.begin_round())),
    }
}

#[cold]
fn count(core: &mut Core, work: &str) {
    assert!(!core.progress.is_fatal, "a wake-up was lost: a connection is stuck with {work}");
    core.counters.progress_restarts += 1;
    core.cache.incidents().note(Incident::LostWakeUp, || work.to_owned());
}

/// Changes whenever anything happens to a connection.
fn activity(connection: &Connection) -> [u64; 4] {
    [connection.received_bytes, connection.sent_bytes, connection.served_in_tick, connection.job_tick]
}

/// What a connection could do now, although nothing is going to make it.
fn due_work(core: &mut Core, index: u32) -> Option<&'static str> {
    if core.mesh.is_stopped() || core.stopping {
        return None;
    }
    let is_job_due = is_job_due(core, index);
    let is_output_full = core.is_output_full();
    let is_at_rest =
        |it: &&mut Connection| !(it.dirty || it.is_unsettled || it.on_run_list || it.transport.is_sending());
    let Some(connection) = core.connections.at(index).filter(is_at_rest) else { return is_job_due.then_some("a job") };
    let is_open = connection.state == State::Open && connection.handover.is_none();
    let awaits_memory = connection.listed.iter().any(|reason| core.cache.waits.held().contains(reason));
    let is_corked = connection.corked_until_us.is_some() && core.corks.next_due_us().is_some();
    let is_written_later = connection.replies.pieces().is_some_and(|pieces| {
        pieces.due(is_output_full).is_some() && (pieces.is_scheduled && core.long_replies.has_work() || awaits_memory)
    });
    let (is_served, has_output) = (lifecycle::is_served(connection), connection.replies.is_ready());
    let awaits_grant = connection.grant == Grant::Waiting && core.grants.has_queue()
        || connection.grant != Grant::Unneeded && core.cache.wake_at_us().is_some();
    let is_receiving = connection.transport.receiving() != Receiving::Off;
    let work = [
        (is_job_due, "a job"),
        (has_output && !is_corked && !is_written_later, "an unsent reply"),
        (is_open && !connection.backlog.is_empty() && !connection.replies.is_waiting() && !has_output, "a request"),
        (is_open && is_served && !has_output && connection.peer_ended, "the end of its stream"),
        (is_open && is_served && !has_output && !is_receiving && !awaits_grant, "no receive"),
        (connection.state == State::Draining && !connection.replies.is_waiting() && !has_output, "its close"),
    ];
    work.into_iter().find_map(|(is_due, work)| is_due.then_some(work))
}

/// True if a connection's first job could run, and is not scheduled.
fn is_job_due(core: &mut Core, index: u32) -> bool {
    let Some(connection) = core.connections.at(index).filter(|it| !it.is_closing() && !it.paused) else { return false };
    let (token, is_parked, awaits_loan) = (connection.token(), connection.is_parked, connection.awaits_loan);
    let (Some(client), Some(job)) = (connection.client, connection.replies.job()) else { return false };
    let is_due = match is_parked {
        true => job.is_due(&core.cache, client) && !core.cache.waits.has_due(),
        false if awaits_loan => !core.loans.is_requested_for(Purpose::Job(token)),
        false => !(job.awaits_cores() && core.mesh.awaits_answers()),
    };
    is_due && !core.jobs.contains(&index)
}
