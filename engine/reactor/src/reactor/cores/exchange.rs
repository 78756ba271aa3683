//! Handles messages from other cores: executes their requests and delivers the replies to ours.
//!
//! Invariants
//! - Messages from one core are handled in the order in which they were sent.
//! - Requests run in the order of their tickets, and a loan takes its place among them.
//! - While this core waits for a loan to start or end, it handles only loan messages.

use cache::CoreId;
use mesh::Received;
use uring::Ring;

use crate::reactor::clients::accept;
use crate::reactor::clients::listeners::Listeners;
use crate::reactor::core::Core;
use crate::reactor::cores::message::{LoanMessage, MeshMessage, Notice};
use crate::reactor::cores::order::{pass, use_time_of};
use crate::reactor::cores::{borrow, deliver, rebalance, rounds, serve, stand_in};
use crate::reactor::execute::batch::BatchStorage;
use crate::reactor::execute::{effects, jobs, scripts};

/// The most loans that run within one tick, on the shards of sleeping cores.
const LOANS_PER_TICK_MAX: usize = 32;

/// Runs every request up to the horizon, and handles the messages that precede them. Stops early at a loan's ticket,
/// and then returns the horizon.
#[inline(never)]
fn drain<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, horizon: Option<u64>) -> Option<u64> {
    let (horizon, spare_bytes) = (core.mesh.begin_drain(horizon, core.now.unix_ms), core.buffers.room.spare_bytes);
    while !core.mesh.is_halted
        && let Some((from, message)) = core.mesh.next_message()
    {
        handle(core, ring, listeners, from, message);
    }
    core.buffers.room.spare_bytes = spare_bytes;
    if !core.mesh.executed.is_empty() {
        core.flush_journal();
        let mut executed = std::mem::take(&mut core.mesh.executed);
        executed.drain(..).for_each(|(from, envelope)| core.mesh.answer(from, MeshMessage::Envelope(envelope)));
        core.mesh.executed = executed;
    }
    if !core.mesh.orders.waiting.is_empty() {
        deliver::deliver_due(core);
    }
    if core.mesh.is_halted {
        return Some(horizon);
    }
    core.mesh.end_drain(horizon);
    pass(core, horizon);
    None
}

/// Handles the messages that have arrived. Unless the core halts for a loan, requests that it has received from clients
/// before this call may then run at once.
pub fn receive<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners) {
    // The next loan is granted after an interrupted drain's horizon, so a core serves its clients between two loans.
    let horizon = core.mesh.interrupted_horizon.take();
    if horizon.is_none()
        && let Some(horizon) = core.mesh.drain_if_empty(core.now.unix_ms)
    {
        return pass(core, horizon);
    }
    core.mesh.interrupted_horizon = drain(core, ring, listeners, horizon);
}

/// Runs this core's loan at its ticket, once all shards have arrived.
#[inline(never)]
pub fn run_loan(core: &mut Core, storage: &mut BatchStorage) {
    use_time_of(core, core.mesh.ticket());
    borrow::advance(core, storage);
    core.flush_journal();
}

/// Sends what a loan has left, and puts the shards of sleeping lenders back.
#[inline(never)]
pub fn return_shards<R: Ring>(core: &mut Core, ring: &mut R) {
    core.mesh.flush();
    stand_in::run(core, ring);
}

/// True if the next `receive` continues a drain, and so does not cover new input.
#[inline]
pub fn is_interrupted(core: &Core) -> bool {
    core.mesh.interrupted_horizon.is_some()
}

/// Sends this tick's batch, and runs as much of it as needs no other thread: the requests for this core and for
/// sleeping ones, all that precede them, and loans from sleeping cores.
#[inline(never)]
pub fn send<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, storage: &mut BatchStorage) {
    let mut until_ns = None;
    for loan_count in 0.. {
        core.mesh.flush();
        let has_answers = stand_in::run(core, ring);
        if core.mesh.is_halted || !(has_answers || core.mesh.has_own_messages()) {
            return;
        }
        drain(core, ring, listeners, None);
        if !core.loans.has_gathered() {
            return core.mesh.flush();
        }
        core.mesh.is_halted = false;
        let until_ns = *until_ns.get_or_insert_with(|| core.cache.stopwatch_ns() + core.limits.budget_ns);
        run_loan(core, storage);
        // A pipeline's next loan follows at once, so that one send has all its replies.
        if core.loans.is_due() && loan_count < LOANS_PER_TICK_MAX && core.cache.last_reading_ns() < until_ns {
            borrow::advance(core, storage);
            core.flush_journal();
        }
    }
}

/// Handles loan messages and holds the rest, while this core waits for its own shards or for those of lenders.
#[inline(never)]
pub fn receive_loan_messages(core: &mut Core) {
    for from in core.mesh.senders().iter() {
        while let Some(received) = core.mesh.receive(from) {
            match received {
                Received::Control(MeshMessage::Loan(message)) | Received::Answer(MeshMessage::Loan(message)) => {
                    borrow::on_message(core, from, message);
                }
                received => core.mesh.hold(from, received),
            }
        }
    }
}

#[inline(always)]
fn handle<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: Received<MeshMessage>) {
    match message {
        Received::Request(MeshMessage::Envelope(mut envelope)) => {
            let execute = if envelope.is_round { rounds::execute } else { serve::execute };
            execute(core, &mut envelope, from, core.mesh.ticket());
            effects::apply(core);
            if from == core.id() {
                deliver::on_returned(core, from, envelope);
            } else if core.cache.shards.observers.is_journaled() {
                // All cores share the journal's queue, so it is flushed once for all envelopes of a tick.
                core.mesh.executed.push((from, envelope));
            } else {
                core.mesh.answer(from, MeshMessage::Envelope(envelope));
            }
        }
        Received::Answer(MeshMessage::Envelope(envelope)) => deliver::on_returned(core, from, envelope),
        Received::Request(MeshMessage::Loan(message @ LoanMessage::Ask(_))) => {
            pass(core, core.mesh.ticket());
            borrow::on_message(core, from, message);
        }
        Received::Answer(MeshMessage::Loan(message)) => borrow::on_message(core, from, message),
        Received::Request(_) | Received::Answer(_) => unreachable!("only envelopes and shards are requested"),
        Received::Control(message) => handle_control(core, ring, listeners, from, message),
    }
}

#[inline(never)]
fn handle_control<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, message: MeshMessage) {
    core.periodic.note_event();
    match message {
        MeshMessage::Envelope(_) => unreachable!("an envelope is not a control message"),
        MeshMessage::LateReplies(replies) => deliver::on_late_replies(core, *replies),
        MeshMessage::Published(message) => {
            core.cache.receive_message(message);
            effects::apply(core);
        }
        MeshMessage::Loan(message) => borrow::on_message(core, from, message),
        MeshMessage::Notice(notice) => handle_notice(core, ring, listeners, from, *notice),
    }
}

fn handle_notice<R: Ring>(core: &mut Core, ring: &mut R, listeners: &Listeners, from: CoreId, notice: Notice) {
    match notice {
        Notice::Task { token, task, after } => {
            pass(core, after);
            core.refresh_stats(task.shows());
            let answer = task.run(&mut core.cache);
            core.flush_journal();
            core.mesh.control(from, Notice::TaskResult { token, answer }.into());
            effects::apply(core);
        }
        Notice::TaskResult { token, answer } => {
            core.mesh.unanswered -= 1;
            if token == scripts::TOKEN {
                core.cache.put_script_result(from, answer);
            } else if token != rebalance::TOKEN {
                jobs::on_answer(core, token, from, answer);
            } else if core.rebalancer.on_answer(from, answer, core.cache.shards.core_count()) && !core.stopping {
                // Do not start a loan while shutting down: this core may already count as drained, so the lenders could
                // exit.
                core.rebalancer.decide(&core.cache, &mut core.loans);
            }
        }
        Notice::MonitorLines(lines) => {
            core.cache.receive_monitor_lines(&lines);
            effects::apply(core);
        }
        Notice::Invalidations(stale) => {
            core.cache.receive_invalidations(from, stale);
            effects::apply(core);
        }
        Notice::Connection { socket, listener, others } => {
            accept::admit(core, ring, socket, listeners.get(listener), others);
        }
    }
}
