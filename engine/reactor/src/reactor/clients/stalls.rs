//! Closes the clients that make no progress while they hold memory of a full account.
//!
//! Invariant: nothing waits for a client for longer than half a minute, however slowly that client reads or writes.

use cache::{Account, Incident};
use uring::Ring;

use crate::connection::{CloseReason, Connection, Grant, Lane, State};
use crate::reactor::clients::{grants, overdraft};
use crate::reactor::core::Core;

/// How long a client may stall while only its own requests wait, in microseconds.
const PATIENCE_US: u64 = 5_000_000;
/// The same while other clients wait for it.
const SHORT_PATIENCE_US: u64 = 1_000_000;
/// Once writes have waited for this long without a break, the slowest reader is closed even if it makes progress.
const WRITES_HELD_US_MAX: u64 = 2_000_000;
/// The same if only publishers, large requests or large reads wait.
const HELD_US_MAX: u64 = 30_000_000;
/// Unread replies from this size on are a cause if the account overflows.
const LARGE_BYTES: usize = 256 * 1024;

/// Call with each sweep.
pub(in crate::reactor) fn close_stalled<R: Ring>(core: &mut Core, ring: &mut R) {
    if core.is_output_full() {
        overdraft::offer(core);
        close_unread(core, ring);
    }
    if core.cache.accounts.is_full(Account::Messages) {
        close_readers(core, ring, |it| if it.has_messages { it.message_bytes + it.referenced_bytes } else { 0 });
    }
    if core.pressure.are_removed_values_full {
        close_readers(core, ring, |it| it.referenced_bytes);
    }
    if core.pressure.has_waiting_requests {
        close_senders(core, ring);
    }
}

/// True if the client has read nothing for `patience_us`. A send completes only once a large part of the socket's
/// buffer is free, so a slow reader is recognized by what is left in that buffer.
fn has_stalled<R: Ring>(connection: &mut Connection, now_us: u64, patience_us: u64) -> bool {
    if !connection.is_stalled(now_us, SHORT_PATIENCE_US / 4) {
        return false;
    }
    let (socket, since_us) = (connection.transport.socket(), connection.sending_since_us);
    let Some((_, earlier_bytes)) = connection.socket_sample.filter(|(sampled_us, _)| *sampled_us >= since_us) else {
        connection.socket_sample = Some((now_us, R::queued_bytes(socket)));
        return false;
    };
    if !connection.is_stalled(now_us, patience_us) {
        return false;
    }
    let has_read = R::queued_bytes(socket) < earlier_bytes;
    if has_read {
        (connection.sending_since_us, connection.progress_us) = (now_us, now_us);
    }
    !has_read
}

/// Closes the largest client that does not read its replies, and all large ones if the account overflows.
#[cold]
fn close_unread<R: Ring>(core: &mut Core, ring: &mut R) {
    let (now_us, mut largest) = (core.now.mono_us, None);
    let overflow_us = core.pressure.overflow_since_us.map(|since_us| now_us - since_us);
    core.pressure.largest_unread_bytes = 0;
    for index in core.connections.slots() {
        let is_holder = |it: &&mut Connection| it.unread_bytes > 0 && it.state != State::Closing;
        let Some(connection) = core.connections.at(index).filter(is_holder) else { continue };
        let bytes = connection.unread_bytes;
        core.pressure.largest_unread_bytes = core.pressure.largest_unread_bytes.max(bytes);
        let is_urgent = overflow_us.is_some() && bytes >= LARGE_BYTES && !connection.may_overdraw;
        let is_writing = connection.may_overdraw && now_us - connection.active_us < PATIENCE_US;
        let patience_us = if is_urgent { SHORT_PATIENCE_US } else { PATIENCE_US };
        let is_stalled = !is_writing && has_stalled::<R>(connection, now_us, patience_us);
        if is_stalled && is_urgent {
            close(core, ring, index, CloseReason::TotalOutputLimit);
        } else if is_stalled || is_urgent && overflow_us >= Some(HELD_US_MAX) {
            largest = largest.max(Some((bytes, index)));
        }
    }
    if let Some((_, index)) = largest {
        close(core, ring, index, CloseReason::TotalOutputLimit);
    }
}

/// Closes the stalled clients for which `bytes_of` is not 0. Without any, closes the largest if others wait too long.
#[cold]
fn close_readers<R: Ring>(core: &mut Core, ring: &mut R, bytes_of: impl Fn(&Connection) -> usize) {
    let (now_us, mut has_closed, mut largest) = (core.now.mono_us, false, None);
    for index in core.connections.slots() {
        let is_holder = |it: &&mut Connection| bytes_of(it) > 0 && it.state != State::Closing;
        let Some(connection) = core.connections.at(index).filter(is_holder) else { continue };
        if has_stalled::<R>(connection, now_us, SHORT_PATIENCE_US) {
            has_closed |= close(core, ring, index, CloseReason::TotalOutputLimit);
        } else if connection.transport.is_sending() {
            largest = largest.max(Some((bytes_of(connection), index)));
        }
    }
    let held_us_max = if core.cache.holds_writes() { WRITES_HELD_US_MAX } else { HELD_US_MAX };
    // During a snapshot, writes may be waiting for that instead.
    let is_overdue =
        !has_closed && core.pressure.held_us(now_us) >= held_us_max && core.cache.saves.current().is_none();
    if let Some((_, index)) = largest.filter(|_| is_overdue) {
        close(core, ring, index, CloseReason::TotalOutputLimit);
    }
}

/// Closes the clients that have stopped in the middle of a request or a large transaction, or take too long for it.
#[cold]
fn close_senders<R: Ring>(core: &mut Core, ring: &mut R) {
    let now_us = core.now.mono_us;
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index) else { continue };
        let silent_us = now_us - connection.active_us.max(connection.granted_us);
        // One that has queued for long has had its time to send, so a queue of dead clients drains quickly.
        let has_queued = connection.granted_us.saturating_sub(connection.asked_us) >= PATIENCE_US;
        let is_late = silent_us >= if has_queued { SHORT_PATIENCE_US } else { PATIENCE_US }
            || now_us - connection.granted_us >= HELD_US_MAX;
        let waits_for_server =
            connection.on_run_list || connection.replies.is_waiting() && !connection.is_blocked_indefinitely();
        let is_holder = match connection.grant {
            Grant::Unneeded | Grant::Waiting => false,
            Grant::UpTo(bytes) => bytes > grants::SMALL_BYTES || !connection.assembler.is_idle(),
            Grant::Unbounded => true,
        };
        if is_holder && is_late && !waits_for_server {
            close(core, ring, index, CloseReason::StalledRequest);
        }
    }
}

/// Returns false if the connection is exempt or already closing.
fn close<R: Ring>(core: &mut Core, ring: &mut R, index: u32, reason: CloseReason) -> bool {
    let is_closable = |it: &&mut Connection| it.state != State::Closing && it.lane != Lane::Internal;
    let Some(connection) = core.connections.at(index).filter(is_closable) else { return false };
    connection.abort(ring, reason);
    core.counters.evicted_clients += 1;
    if let Some(client) = connection.client {
        let is_sender = reason == CloseReason::StalledRequest;
        core.cache
            .note_incident(if is_sender { Incident::StalledRequest } else { Incident::OutputBuffersFull }, client);
    }
    core.mark_dirty(index);
    true
}
