//! Closes the clients that make no progress while they hold memory of a full account.
//!
//! Invariant: nothing waits for a client for longer than a few seconds, however slowly that client reads or writes.

use cache::{Account, Incident};
use uring::Ring;

use crate::connection::{CloseReason, Connection, Grant, Lane, State};
use crate::reactor::clients::grants;
use crate::reactor::core::Core;

/// How long a client may stall while only its own requests wait, in microseconds.
const PATIENCE_US: u64 = 5_000_000;
/// The same while other clients wait for it.
const SHORT_PATIENCE_US: u64 = 1_000_000;
/// Once writes have waited for this long without a break, the slowest reader is closed even if it makes progress.
const HELD_US_MAX: u64 = 2_000_000;

/// Call every 100 ms.
pub(in crate::reactor) fn close_stalled<R: Ring>(core: &mut Core, ring: &mut R) {
    let now_us = core.now.mono_us;
    if core.is_output_full() {
        // Until output memory is freed, clients that write a whole pipeline before they read cannot finish.
        let is_stalled = |it: &Connection| it.paused && now_us - it.progress_us >= PATIENCE_US;
        close_largest(core, ring, |it| if is_stalled(it) { it.unread_bytes } else { 0 });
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

/// Closes the stalled clients for which `bytes_of` is not 0. Without any, closes the largest if writes wait too long.
#[cold]
fn close_readers<R: Ring>(core: &mut Core, ring: &mut R, bytes_of: impl Fn(&Connection) -> usize) {
    let (now_us, mut has_closed) = (core.now.mono_us, false);
    for index in core.connections.slots() {
        if core.connections.at(index).is_some_and(|it| bytes_of(it) > 0 && it.is_stalled(now_us, SHORT_PATIENCE_US)) {
            has_closed |= close(core, ring, index, CloseReason::TotalOutputLimit);
        }
    }
    // During a snapshot, writes may be waiting for that instead.
    if !has_closed && core.pressure.held_us(now_us) >= HELD_US_MAX && core.cache.saves.current().is_none() {
        close_largest(core, ring, |it| if it.transport.is_sending() { bytes_of(it) } else { 0 });
    }
}

#[cold]
fn close_largest<R: Ring>(core: &mut Core, ring: &mut R, bytes_of: impl Fn(&Connection) -> usize) {
    let sizes = core.connections.slots().filter_map(|index| {
        let connection = core.connections.at(index).filter(|it| it.state != State::Closing)?;
        Some((bytes_of(connection), index))
    });
    if let Some((1.., index)) = sizes.max() {
        close(core, ring, index, CloseReason::TotalOutputLimit);
    }
}

/// Closes the clients that have stopped in the middle of a large request or transaction.
#[cold]
fn close_senders<R: Ring>(core: &mut Core, ring: &mut R) {
    let now_us = core.now.mono_us;
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index) else { continue };
        let silent_us = now_us - connection.active_us.max(connection.granted_us);
        // One that has queued for long has had its time to send, so a queue of dead clients drains quickly.
        let has_queued = connection.granted_us.saturating_sub(connection.asked_us) >= PATIENCE_US;
        let is_silent = silent_us >= if has_queued { SHORT_PATIENCE_US } else { PATIENCE_US };
        let waits_for_server =
            connection.on_run_list || connection.replies.is_waiting() && !connection.is_blocked_indefinitely();
        let is_holder = match connection.grant {
            Grant::Unneeded | Grant::Waiting => false,
            Grant::UpTo(bytes) => bytes > grants::SMALL_BYTES,
            Grant::Unbounded => true,
        };
        if is_holder && is_silent && !waits_for_server {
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
