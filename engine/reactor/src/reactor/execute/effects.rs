//! Applies the effects that commands have on other connections, other cores and the process, after their batch.
//!
//! Invariant: MONITOR output is bounded. Above the client's pause limit, lines are dropped and counted.
//!
//! This module does no I/O. A connection is only marked for closing here, and `lifecycle::settle` closes it.

use cache::{ClientIndex, Effect, Pushed};
use protocol::{Arg, Protocol, Request};

use crate::connection::assembler::Assembler;
use crate::connection::{CloseReason, Handover, State};
use crate::reactor::cluster::codec::ForwardedRequest;
use crate::reactor::cluster::connect::Proposal;
use crate::reactor::cluster::forward;
use crate::reactor::cluster::peers::Recipient;
use crate::reactor::core::{Core, ShutdownRequest};
use crate::reactor::cores::message::{MeshMessage, Notice};
use crate::reactor::replication::PARTED;

/// Applies all effects queued since the last call.
#[inline]
pub fn apply(core: &mut Core) {
    if core.cache.has_effects() {
        apply_all(core);
    }
}

#[cold]
fn apply_all(core: &mut Core) {
    // Flush the journal first: some effects reach other cores at once, and would reveal writes that have not been
    // propagated yet.
    core.flush_journal();
    for effect in core.cache.take_effects() {
        match effect {
            Effect::Close(client) => close(core, client),
            Effect::DetachPrimary(client) => {
                core.cache.finish_detach();
                close_primary_link(core, client);
            }
            Effect::Wake(client) => core.jobs.push(core.cache.session(client).connection),
            Effect::StepIndexes => core.has_index_work = true,
            Effect::Send(client, bytes) => send_to_monitor(core, client, &bytes),
            Effect::Push { to, message, is_invalidation } => {
                to.iter().for_each(|client| push(core, *client, &message, is_invalidation));
            }
            Effect::Invalidate { core: to, stale } => core.mesh.control(to, Notice::Invalidations(stale).into()),
            Effect::Publish { core: to, message } => core.mesh.control(to, MeshMessage::Published(message)),
            Effect::Relay(to, lines) => core.mesh.control(to, Notice::MonitorLines(lines).into()),
            Effect::RunTask { cores, task: question } => core.mesh.broadcast(cores, question, &mut core.cache),
            Effect::AttachReplica { client, pending_replica } => {
                hand_over(core, client, Handover::Replica(pending_replica));
            }
            Effect::Forward { client, node: to, words, is_memcache, is_silent, reply } => {
                let session = core.cache.session(client);
                let (index, version) = (session.connection, session.version());
                let Some(token) = core.connections.at(index).map(|connection| connection.token()) else { continue };
                let borrowed: Vec<Arg<'_>> = words.iter().map(|arg| Arg::new(arg)).collect();
                let request = ForwardedRequest::new(Request::new(&borrowed), is_memcache, is_silent);
                forward::send(core, to, Recipient::Job(token, version, reply), &request);
            }
            Effect::Meet { host, port } => core.peers.propose(Proposal::Meet(host, port)),
            Effect::ChangeCluster(change) => core.peers.propose(Proposal::Change(change)),
            Effect::ClaimSlots(slots) => core.peers.propose(Proposal::ClaimSlots(slots)),
            Effect::ChangeUsers(change) => core.peers.propose(Proposal::Users(change)),
            Effect::MoveSlots(change, moves) => core.peers.propose(Proposal::MoveSlots(change, moves)),
            Effect::HandOver(successor) => core.peers.propose(Proposal::HandOver(successor)),
            Effect::TakeOver => core.peers.propose(Proposal::TakeOver),
            Effect::RecoverCluster => core.peers.propose(Proposal::Recover),
            Effect::CancelMigrations => core.peers.propose(Proposal::CancelMigrations),
            Effect::ResetNode => core.peers.propose(Proposal::Reset),
            Effect::Broadcast(args) => forward::broadcast(core, &args),
            Effect::SwitchToMemcache(client) => {
                let index = core.cache.session(client).connection;
                if let Some(connection) = core.connections.at(index) {
                    connection.assembler = Assembler::new(Protocol::Memcache);
                }
            }
            Effect::Sleep(time) => {
                (core.sleep)(time);
                core.ticks.activity.paused_us += time.as_micros() as u64;
            }
            Effect::Save if core.stopping => {}
            Effect::Save => core.saver.request_if_due(&core.cache, &mut core.loans),
            Effect::Stop { client, saves, is_forced, is_immediate } => {
                let session = core.cache.session(client);
                let (address, index) = (session.origin().address.clone(), session.connection);
                core.shutdown_request = Some(ShutdownRequest { address, saves, is_forced, is_immediate });
                core.shutdown_clients.extend(core.connections.at(index).map(|connection| connection.token()));
            }
        }
    }
    // With many subscribers, a few messages can fill their account.
    if !core.cache.shards.is_borrowing() {
        core.review_if_changed();
    }
}

fn hand_over(core: &mut Core, client: ClientIndex, handover: Handover) {
    let index = core.cache.session(client).connection;
    if let Some(connection) = core.connections.at(index) {
        connection.handover = Some(Box::new(handover));
    }
    core.mark_dirty(index);
}

fn close(core: &mut Core, client: ClientIndex) {
    let index = core.cache.session(client).connection;
    if let Some(connection) = core.connections.at(index) {
        connection.close_asap = true;
        connection.set_close_reason(CloseReason::Killed);
    }
    // Stop serving the connection now, so that its remaining requests do not run in this tick.
    core.drain(index);
}

/// Ends the connection that carries the primary's commands. The thread that feeds it counts the replies to know the
/// applied offset, so a final `PARTED` tells that thread that no reply is missing.
fn close_primary_link(core: &mut Core, client: ClientIndex) {
    let index = core.cache.session(client).connection;
    let Some(connection) = core.connections.at(index) else { return };
    if matches!(connection.state, State::Open | State::Draining) && !connection.replies.is_waiting() {
        connection.replies.tail().bytes.extend_from_slice(PARTED);
        connection.set_close_reason(CloseReason::Killed);
        core.drain(index);
    } else {
        close(core, client);
    }
}

fn send_to_monitor(core: &mut Core, client: ClientIndex, bytes: &[u8]) {
    let index = core.cache.session(client).connection;
    let Some(connection) = core.connections.at(index) else { return };
    if connection.state != State::Open {
        // Add no more output to a connection that is closing, or it would never finish sending.
        return;
    }
    let is_scarce = core.buffers.is_output_full() && connection.paused;
    if is_scarce || connection.unsent_bytes() + bytes.len() > core.limits.unsent_pause_bytes {
        core.counters.dropped_push_bytes += bytes.len() as u64;
        return;
    }
    match connection.replies.between_replies() {
        Some(out) => out.bytes.extend_from_slice(bytes),
        None => core.counters.dropped_push_bytes += bytes.len() as u64,
    }
    core.mark_dirty(index);
}

/// Queues a pub/sub or invalidation message. These are never dropped: a slow client is closed at its output limit.
fn push(core: &mut Core, client: ClientIndex, message: &Pushed, is_invalidation: bool) {
    let session = core.cache.session(client);
    let (index, is_subscriber) = (session.connection, session.is_subscriber());
    let Some(connection) = core.connections.at(index) else { return };
    if connection.state != State::Open {
        return;
    }
    connection.is_subscriber = is_subscriber;
    connection.pushed_bytes += message.bytes.len() + message.shared.iter().map(|(_, value)| value.len()).sum::<usize>();
    connection.has_messages = true;
    if is_invalidation {
        connection.replies.push_after_reads(message, |job| job.may_have_read());
    } else {
        connection.replies.push_after_confirmation(message, |job| job.subscribes());
    }
    // The publisher's core stops counting this copy now, long before the connection is settled.
    let unsent_bytes = connection.unsent_bytes();
    core.buffers.recharge_if_grown(connection, unsent_bytes);
    core.mark_dirty(index);
}
