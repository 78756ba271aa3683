//! The I/O of client connections: handling completions, and starting the next send, receive or close.
//!
//! Completions only update a connection's state and mark it dirty. At the end of the tick, `settle` starts the
//! operations that this state calls for, or closes the socket once nothing is in flight.

use bytes::BytesMut;
use cache::{Cache, ClientIndex, Incident, Wait, WaitReason};
use uring::{Chunk, Errno, Outgoing, Ring, Token};

use crate::connection::transport::{NoData, Receiving, Sent};
use crate::connection::unanswered::Group;
use crate::connection::{CloseReason, Connection, Grant, Handover, Lane, State};
use crate::pace::tick::TickStats;
use crate::reactor::clients::tls::{self, Decrypted};
use crate::reactor::clients::unsynced::UnsyncedReplies;
use crate::reactor::clients::{grants, input};
use crate::reactor::cluster::forward;
use crate::reactor::core::Core;
use crate::reactor::execute::batch::BatchStorage;
use crate::reactor::replication::ReplicationEvent;
use crate::reactor::{doorbell, inbox};

/// A blocked client may queue so many times more requests than another, while there is memory for them.
const BLOCKED_BACKLOG_FACTOR: usize = 64;
/// A large value with at least this many bytes missing is received straight into its own buffer.
///
/// Below that, copying is cheaper than switching the receive: a cancel and a new operation take about 2 us, and copying
/// 16 KiB takes less than 1 us.
const DIRECT_RECEIVE_MIN: usize = 32 * 1024;
/// The size of a `Receiving::Head` receive.
const HEAD_BYTES: usize = 4096;
/// The same for a throttled client, unless memory for buffers is scarce.
const THROTTLED_BYTES: usize = 16 * 1024;
/// A connection that is charged more than this for its output is recounted as soon as that is sent.
const RECOUNTED_BYTES: usize = 64 * 1024;
/// How long a half-closed connection waits for the client to close its side.
const LINGER_US: u64 = 500_000;
/// The most connections that may linger (wait for the client to close its side) at once. They do not count towards
/// `maxclients`, but each holds a file descriptor.
const LINGERING_MAX: usize = 16;

/// Handles a completion of a multishot receive. Received data is added to `arrivals`, or to `decrypted`.
#[inline]
pub fn on_received<R: Ring>(
    core: &mut Core,
    ring: &mut R,
    token: Token,
    result: Result<Option<Chunk>, Errno>,
    more: bool,
    (arrivals, decrypted): (&mut Vec<(u32, Chunk)>, &mut Decrypted),
) {
    let Some(connection) = core.connections.get(token) else {
        return forward::on_received(core, ring, token, result, more);
    };
    match connection.transport.on_received(result, more) {
        Ok(chunk) => {
            core.counters.received_bytes += u64::from(chunk.len);
            if connection.transport.is_encrypted() {
                tls::decrypt(core, token.slot, ring.chunk(&chunk), decrypted);
                ring.recycle(chunk);
            } else {
                arrivals.push((token.slot, chunk));
            }
            if !more {
                core.mark_dirty(token.slot);
            }
        }
        Err(reason) => on_no_data(core, ring, token.slot, reason),
    }
}

/// Handles the completion of a single receive into a buffer of our own (`Receiving::Direct` or `Receiving::Head`).
#[inline(never)]
pub fn on_filled<R: Ring>(
    core: &mut Core,
    ring: &mut R,
    token: Token,
    into: BytesMut,
    result: Result<usize, Errno>,
    (storage, decrypted): (&mut BatchStorage, &mut Decrypted),
) {
    if token == doorbell::TOKEN {
        return inbox::on_doorbell(core, ring, result);
    }
    let Some(connection) = core.connections.get(token) else { return };
    let was_direct = connection.transport.receiving() == Receiving::Direct;
    let result = connection.transport.on_filled(result);
    let count = result.unwrap_or(0);
    core.counters.received_bytes += count as u64;
    if was_direct {
        let last = connection.assembler.put_filling(into);
        connection.active_us = core.now.mono_us;
        connection.received_bytes += (count - last.as_slice().len()) as u64;
        if last.is_some() {
            let mut batch = storage.lend();
            input::serve_received(core, &mut batch, token.slot, last.as_slice());
            batch.run(core);
            storage.reclaim(batch);
        }
    } else if count > 0 {
        // A client that has not filled the buffer has no more input waiting. But lost packets also cause short reads,
        // and the burst that follows them must not arrive all at once while memory is scarce.
        connection.is_throttled &=
            into.len() == into.capacity() || core.overload.is_overloaded() && core.buffers.is_crowded();
        if connection.transport.is_encrypted() {
            tls::decrypt(core, token.slot, &into, decrypted);
        } else {
            let mut batch = storage.lend();
            input::serve_received(core, &mut batch, token.slot, &into);
            batch.run(core);
            storage.reclaim(batch);
        }
    }
    if let Err(reason) = result {
        on_no_data(core, ring, token.slot, reason);
    }
    core.recharge(token.slot);
    core.mark_dirty(token.slot);
}

/// Handles a receive without data. If the connection is still usable, `settle` restarts the receive.
#[cold]
fn on_no_data<R: Ring>(core: &mut Core, ring: &mut R, index: u32, reason: NoData) {
    let Some(connection) = core.connections.at(index) else { return };
    match reason {
        NoData::Eof => {
            connection.peer_ended = true;
            connection.set_close_reason(CloseReason::PeerClosed);
        }
        NoData::NoBuffers => core.counters.buffer_shortages += 1,
        NoData::Interrupted => {}
        NoData::Failed => {
            connection.peer_ended = true;
            connection.transport.shut_down(ring);
            on_broken(core, ring, index);
        }
    }
    core.mark_dirty(index);
}

/// Handles a failed send or receive. What a client has sent still runs, including what its socket holds. Another node
/// or a primary has given its requests up, and may send them again.
#[cold]
fn on_broken<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let is_peer = core.client(index).is_none_or(|client| core.cache.session(client).is_peer());
    let Some(connection) = core.connections.at(index).filter(|it| !it.is_broken) else { return };
    let is_client = !is_peer && connection.lane != Lane::Internal && connection.handover.is_none();
    if !is_client || !matches!(connection.state, State::Open | State::Draining) {
        return connection.abort(ring, CloseReason::IoError);
    }
    connection.is_broken = true;
    connection.set_close_reason(CloseReason::IoError);
    if !connection.peer_ended {
        // If the client is still there, it must not wait for replies.
        connection.transport.finish_writing(ring);
    }
}

/// Handles a send completion. Returns false if it has changed nothing that a tick would act on.
#[inline(always)]
pub fn on_sent<R: Ring>(
    core: &mut Core,
    ring: &mut R,
    token: Token,
    out: Outgoing,
    result: Result<usize, Errno>,
) -> bool {
    let Some(connection) = core.connections.get(token) else {
        forward::on_sent(core, ring, token, out, result);
        return true;
    };
    if let Ok(count) = result {
        core.counters.sent_bytes += count as u64;
        connection.sent_bytes += count as u64;
        (connection.progress_us, connection.sending_since_us) = (core.now.mono_us, core.now.mono_us);
    }
    match connection.transport.on_sent(ring, out, result) {
        Sent::Partial => {}
        Sent::Failed => on_broken(core, ring, token.slot),
        Sent::Done(out) => {
            connection.replies.recycle(out);
            let (is_crowded, had_messages) = (core.buffers.is_crowded(), connection.has_messages);
            let is_large = connection.unread_bytes + connection.referenced_bytes > RECOUNTED_BYTES;
            let is_recounted = is_crowded | had_messages | is_large;
            if is_recounted {
                if is_crowded || had_messages && core.cache.waits.held().contains(WaitReason::Messages) {
                    // Thousands of other clients may keep such buffers too.
                    connection.replies.shrink();
                }
                if !connection.replies.is_ready() {
                    (connection.has_messages, connection.pushed_bytes) = (false, 0);
                }
                core.buffers.recharge(connection);
            }
            if !connection.replies.is_ready() {
                // The client has caught up, so the normal limits apply again.
                (connection.output_extensions, connection.backlog_extensions) = (0, 0);
                if connection.state == State::Open && !(connection.paused | connection.peer_ended) {
                    // The connection just waits for its next request, so `settle` would have nothing to do.
                    return is_recounted;
                }
            }
        }
    }
    core.mark_dirty(token.slot);
    true
}

/// Starts the send and the receive that are due on a connection, or closes it.
#[inline(always)]
pub fn settle<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let has_room = !core.buffers.is_crowded() && !core.is_output_full() && core.cache.transaction_bytes() == 0;
    let bytes_max = core.limits.unsent_pause_bytes.min(core.limits.reply_bytes_max());
    let Some(connection) = core.connections.at(index) else { return };
    match connection.replies.plain_bytes() {
        Some(bytes) if has_room && bytes <= bytes_max && needs_only_send(connection) => {
            core.buffers.recharge_if_grown(connection, bytes);
            if connection.is_awaiting {
                core.buffers.set_awaiting(connection, false);
            }
            (connection.dirty, connection.corked_until_us) = (false, None);
            connection.unanswered.take_all(timer(&mut core.ticks, &core.cache, connection.lane, connection.client));
            start_send(ring, connection, &mut core.unsynced, core.now.mono_us);
        }
        Some(_) | None => settle_fully(core, ring, index),
    }
}

/// Takes a connection's answered requests. Those of a primary or another node are timed where their clients sent them.
#[inline(always)]
fn timer(ticks: &mut TickStats, cache: &Cache, lane: Lane, client: Option<ClientIndex>) -> impl FnMut(Group) {
    let is_peer = cache.is_clustered() && client.is_some_and(|client| cache.session(client).is_peer());
    let is_timed = lane != Lane::Internal && !is_peer;
    move |group| {
        if is_timed {
            ticks.responses.answer(group);
        }
    }
}

/// True for the usual client: all its input is served, its last send has ended, and its receive stays as it is.
#[inline(always)]
fn needs_only_send(connection: &Connection) -> bool {
    connection.state == State::Open
        && !(connection.paused | connection.close_asap | connection.is_parked | connection.is_subscriber)
        && !connection.transport.is_sending()
        && connection.grant == Grant::Unneeded
        && connection.backlog.is_empty()
        && connection.assembler.is_idle()
        && connection.transport.receiving() == Receiving::Stream
        && !(connection.peer_ended | connection.is_broken
            || connection.handover.is_some()
            || wants_single_receives(connection))
}

#[inline]
fn wants_single_receives(connection: &Connection) -> bool {
    connection.heads_left > 0 || connection.is_throttled || connection.lane == Lane::Admin
}

#[inline(never)]
fn settle_fully<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    if let Some(connection) = core.connections.at(index).filter(|it| it.is_broken) {
        connection.replies.discard_ready();
        core.buffers.recharge(connection);
    }
    enforce_output_limits(core, ring, index);
    let (now_us, is_output_full, backlog_bytes) = (core.now.mono_us, core.is_output_full(), core.limits.backlog_bytes);
    let Some(connection) = core.connections.at(index) else { return };
    connection.dirty = false;
    if connection.is_awaiting && connection.replies.pending_count() == 0 {
        core.buffers.set_awaiting(connection, false);
    }
    if connection.close_asap || connection.is_parked && is_given_up(connection, core.stopping.then_some(&*core.cache)) {
        connection.begin_close(ring);
    }
    if matches!(connection.state, State::Open | State::Draining) {
        if !core.corks.holds_back(connection, now_us) {
            start_send(ring, connection, &mut core.unsynced, now_us);
        }
        core.long_replies.schedule(connection, is_output_full);
        if connection.state == State::Open && connection.peer_ended && is_served(connection) {
            connection.state = State::Draining;
        }
        if connection.state == State::Draining && is_flushed(connection) {
            linger(core, ring, index);
        }
    }
    time_answered(core, index);
    let Some(connection) = core.connections.at(index) else { return };
    if connection.state == State::Closing {
        return finish_close(core, ring, index);
    }
    if connection.handover.is_some() && may_detach(connection) {
        return hand_over(core, ring, index);
    }
    let may_need_grant =
        connection.grant != Grant::Unneeded || !connection.assembler.is_idle() || core.cache.transaction_bytes() > 0;
    let lacks_grant = may_need_grant && grants::must_wait(core, index);
    if core.buffers.is_crowded() {
        economize(core, index);
    }
    let Some(connection) = core.connections.at(index) else { return };
    // A client closes behind its requests. Until they are received, it would stay blocked, and could take an element.
    let is_blocked = connection.is_parked && !core.buffers.is_crowded() && connection.is_blocked_as_asked();
    let limit = if is_blocked { backlog_bytes.saturating_mul(BLOCKED_BACKLOG_FACTOR) } else { backlog_bytes };
    let is_full = lacks_grant
        || connection.backlog.len() >= connection.backlog_bytes_max(limit, is_output_full)
        || connection.is_throttled && connection.on_run_list;
    let head_bytes = match connection.is_throttled && connection.heads_left == 0 {
        true if core.buffers.is_crowded() => HEAD_BYTES.min(core.buffers.room.receive_bytes),
        true if core.run_list.is_empty() => backlog_bytes.min(core.buffers.room.receive_bytes),
        true => THROTTLED_BYTES.min(core.buffers.room.receive_bytes),
        false => HEAD_BYTES,
    };
    start_receive(ring, connection, is_full, head_bytes);
}

/// Times the requests whose replies this tick sends, and a command that has begun to wait as its client asked.
#[inline(always)]
fn time_answered(core: &mut Core, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    let answer = timer(&mut core.ticks, &core.cache, connection.lane, connection.client);
    if connection.is_parked && connection.is_blocked_as_asked() {
        connection.unanswered.take_all(answer);
    } else if connection.corked_until_us.is_none() || connection.state == State::Closing {
        connection.unanswered.take_answered(&connection.replies, answer);
    }
}

/// True if a waiting job is abandoned, with the requests after it. `stopping` is the cache during a shutdown.
#[cold]
fn is_given_up(connection: &mut Connection, stopping: Option<&Cache>) -> bool {
    let Some(Wait { reason, .. }) = connection.job_wait() else { return false };
    // A shutdown starts no further snapshot and changes no slot's owner.
    let is_in_vain = |cache: &Cache| {
        reason.ends_with_client()
            || reason == WaitReason::Slot
            || reason == WaitReason::File && cache.saves.current().is_none()
    };
    let has_earlier_replies = connection.replies.is_ready() || connection.transport.unsent_bytes() > 0;
    reason.ends_with_client() && (connection.peer_ended || connection.is_broken)
        || stopping.is_some_and(is_in_vain) && !has_earlier_replies
}

/// While memory for buffers is scarce: frees the spare buffers of a waiting client, and throttles a new one, or any
/// client if an account is full.
#[cold]
fn economize(core: &mut Core, index: u32) {
    let (is_full, has_priority) =
        (core.is_output_full() || core.pressure.has_waiting_requests, core.has_priority(index));
    let Some(connection) = core.connections.at(index) else { return };
    connection.is_throttled |= !has_priority && (is_full || connection.received_bytes == 0);
    if connection.paused || connection.replies.is_blocked() {
        connection.replies.shrink();
        core.buffers.recharge(connection);
    }
}

/// Closes our side of a connection, and waits a bounded time for the client to close its side.
fn linger<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let has_room = core.stopping || core.lingering.len() < LINGERING_MAX;
    let Some(connection) = core.connections.at(index) else { return };
    if !connection.is_broken && connection.transport.send_close_notify(ring) {
        // The completion of that send leads here again.
        return;
    }
    if connection.peer_ended || connection.is_broken || !has_room || !connection.transport.finish_writing(ring) {
        return connection.begin_close(ring);
    }
    connection.state = State::Lingering;
    connection.linger_until_us = core.now.mono_us + LINGER_US;
    core.lingering.push(connection.token());
    core.mesh.loads.add_lingering();
}

/// Closes the lingering connections that have timed out or that the client has closed.
#[inline(never)]
pub fn end_lingering<R: Ring>(core: &mut Core, ring: &mut R) {
    let now_us = core.now.mono_us;
    let mut lingering = std::mem::take(&mut core.lingering);
    let before = lingering.len();
    lingering.retain(|&token| {
        let Some(connection) = core.connections.get(token) else { return false };
        if connection.state == State::Lingering && !connection.peer_ended && now_us < connection.linger_until_us {
            return true;
        }
        connection.begin_close(ring);
        core.mark_dirty(token.slot);
        false
    });
    core.mesh.loads.remove_lingering(before - lingering.len());
    core.lingering = lingering;
}

/// True if all received requests have been executed.
pub(super) fn is_served(connection: &Connection) -> bool {
    connection.backlog.is_empty() && !connection.replies.is_waiting()
}

/// True if all replies have been sent.
fn is_flushed(connection: &Connection) -> bool {
    !connection.transport.is_sending() && !connection.replies.is_ready() && !connection.replies.is_waiting()
}

#[cold]
fn may_detach(connection: &Connection) -> bool {
    connection.state == State::Open && is_flushed(connection) && !connection.transport.in_flight()
}

#[inline(always)]
fn start_send<R: Ring>(ring: &mut R, connection: &mut Connection, unsynced: &mut UnsyncedReplies, now_us: u64) {
    if !connection.transport.is_sending() && connection.replies.is_ready() {
        let out = connection.replies.take();
        connection.sending_since_us = now_us;
        match unsynced.awaited {
            _ if out.is_empty() => {}
            None => connection.transport.send(ring, out),
            Some(count) => unsynced.hold(connection, out, count),
        }
    }
}

/// Starts, keeps or cancels the receive, according to the connection's state.
#[inline]
fn start_receive<R: Ring>(ring: &mut R, connection: &mut Connection, is_full: bool, head_bytes: usize) {
    let wanted = wanted_receive(connection, is_full && !connection.is_probing);
    let transport = &mut connection.transport;
    match (transport.receiving(), wanted) {
        (Receiving::Off, Receiving::Stream) => transport.receive(ring),
        (Receiving::Off, Receiving::Direct) => {
            transport.receive_into(ring, wanted, connection.assembler.take_filling());
        }
        (Receiving::Off, Receiving::Head) => {
            transport.receive_into(ring, wanted, BytesMut::with_capacity(head_bytes));
            connection.heads_left = connection.heads_left.saturating_sub(1);
        }
        (Receiving::Stream, Receiving::Off | Receiving::Direct | Receiving::Head) => {
            transport.cancel(ring, Receiving::Stream);
        }
        // Cancel this receive: it might never complete, and a new replica's socket can move to the replication thread
        // only when nothing is in flight.
        (Receiving::Head, Receiving::Off) => transport.cancel(ring, Receiving::Head),
        // A single receive is bounded by its buffer, so it is left to complete.
        (Receiving::Direct | Receiving::Head | Receiving::Cancelling, _)
        | (Receiving::Stream, Receiving::Stream | Receiving::Cancelling)
        | (Receiving::Off, Receiving::Off | Receiving::Cancelling) => {}
    }
}

#[inline]
fn wanted_receive(connection: &Connection, is_full: bool) -> Receiving {
    if connection.peer_ended || connection.handover.is_some() {
        return Receiving::Off;
    }
    match connection.state {
        State::Open if is_full => return Receiving::Off,
        State::Open => {}
        // Input is read and discarded.
        State::Draining | State::Lingering => return Receiving::Stream,
        State::Closing => return Receiving::Off,
    }
    let is_single = wants_single_receives(connection);
    match connection.assembler.filling() {
        None if !is_single => Receiving::Stream,
        // A direct receive would put ciphertext into a value.
        Some(_) | None if connection.transport.is_encrypted() => match connection.is_throttled {
            true => Receiving::Head,
            false => Receiving::Stream,
        },
        Some(missing) if (missing >= DIRECT_RECEIVE_MIN || is_single) && connection.backlog.is_empty() => {
            Receiving::Direct
        }
        Some(_) | None if is_single => Receiving::Head,
        Some(_) | None => Receiving::Stream,
    }
}

/// Closes a client above the hard output limit, pauses one that is not reading, and resumes one that has caught up.
fn enforce_output_limits<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let is_output_full = core.is_output_full();
    let Some(connection) = core.connections.at(index) else { return };
    if connection.state == State::Closing {
        return;
    }
    let (limits, unsent) = (&core.limits, connection.unsent_bytes());
    core.buffers.recharge_if_grown(connection, unsent);
    let hard = if connection.is_subscriber { limits.subscribers.hard_bytes } else { limits.unsent_hard_bytes };
    if hard.is_some_and(|hard| unsent > hard)
        && !connection
            .client
            .is_some_and(|client| core.cache.replication.is_primary(client) || core.cache.session(client).is_peer())
    {
        return close_for_output_limit(core, ring, index);
    }
    let pause = connection.pause_bytes(limits.unsent_pause_bytes, is_output_full);
    if connection.paused && unsent <= pause / 4 {
        connection.paused = false;
        core.schedule_next(index);
    } else if !connection.paused && unsent > pause {
        connection.paused = true;
        connection.progress_us = core.now.mono_us;
        core.counters.output_pauses += 1;
        core.pressure.largest_unread_bytes = core.pressure.largest_unread_bytes.max(connection.unread_bytes);
    }
}

/// Closes a client that has exceeded its output limit, and reports it for the log.
#[cold]
pub fn close_for_output_limit<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    core.counters.output_limit_closes += 1;
    connection.abort(ring, CloseReason::OutputLimit);
    if let Some(client) = connection.client {
        core.cache.note_incident(Incident::OutputLimit, client);
    }
}

/// Ends the session of a `Closing` connection, and closes its socket if nothing is in flight.
fn finish_close<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    // End the session now, without waiting for operations in flight: the client may already have seen the close.
    if let Some(client) = connection.client.take() {
        let address = &core.cache.session(client).origin().address;
        tracing::debug!("closed {address}: {}", CloseReason::describe(connection.close_reason));
        core.cache.disconnect(client);
    }
    if !connection.transport.in_flight() {
        core.remove(index).close(ring);
    }
}

/// Ends a connection's session, and moves its socket to the thread that takes it over.
#[cold]
fn hand_over<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let Some(connection) = core.connections.at(index) else { return };
    let (Some(handover), Some(client)) = (connection.handover.take(), connection.client.take()) else { return };
    let local_address = core.cache.session(client).origin().local_address.clone();
    core.cache.disconnect(client);
    match *handover {
        Handover::Replica(replica) => {
            if let Some(stream) = core.remove(index).detach(ring) {
                core.replication.send(ReplicationEvent::NewReplica(stream, replica));
            }
        }
        Handover::Tls => tls::finish_upgrade(core, ring, index, local_address),
    }
}
