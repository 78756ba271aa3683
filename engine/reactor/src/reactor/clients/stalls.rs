//! Closes the clients that hold memory of a full account: first those that have stalled, and then the largest.
//!
//! Invariant: nothing waits for a client for longer than half a minute, however slowly that client reads or writes.

use cache::{Account, Cache, Incident, WaitReason};
use uring::Ring;

use crate::connection::reading::Reading;
use crate::connection::{CloseReason, Connection, Grant, Lane};
use crate::reactor::clients::{grants, holders, overdraft};
use crate::reactor::core::Core;

/// How long a client may stall while only its own requests wait, in microseconds.
const PATIENCE_US: u64 = 5_000_000;
/// The same while other clients wait for it.
const SHORT_PATIENCE_US: u64 = 1_000_000;
/// Once publishers, large requests or large reads have waited for this long, the largest holder is closed.
const HELD_US_MAX: u64 = 30_000_000;
/// The same for the writes that remove values.
const REMOVALS_HELD_US_MAX: u64 = 2_000_000;
/// Clients that read steadily may keep removed values of `maxmemory` divided by this.
const STEADY_DIVISOR: u64 = 3;
/// Other clients get little patience once removed values take `maxmemory` divided by this.
const URGENT_DIVISOR: u64 = 16;
/// Unread replies from this size on are a cause if the account overflows.
const LARGE_BYTES: usize = 256 * 1024;

/// How long requests wait for an account until its largest holder is closed; `None` if no client holds it.
pub fn held_us_max(account: Account) -> Option<u64> {
    match account {
        Account::Replies | Account::Messages => Some(HELD_US_MAX),
        Account::RemovedValues => Some(REMOVALS_HELD_US_MAX),
        _ => None,
    }
}

/// The removed values that may be kept for clients who read steadily, in bytes.
pub fn steady_bytes_max(cache: &Cache) -> u64 {
    // Replies from the SSD gather in up to half of the memory, and the keys that they displace are not lost.
    cache.memory_limit() / STEADY_DIVISOR * if cache.has_tiers() { 2 } else { 1 }
}

/// Call with each sweep.
pub(in crate::reactor) fn close_stalled<R: Ring>(core: &mut Core) {
    if core.is_output_full() {
        overdraft::offer(core);
        close_unread::<R>(core);
    }
    if core.cache.waits.held().contains(WaitReason::Messages) {
        close_readers::<R>(core, Account::Messages, [false; 2]);
    }
    if core.pressure.holders.of(Account::RemovedValues).count > 0 {
        let (cache, bytes) = (&core.cache, core.cache.accounts.total(Account::RemovedValues));
        let excess = [cache.memory_limit() / URGENT_DIVISOR, steady_bytes_max(cache)].map(|max| bytes >= max);
        close_readers::<R>(core, Account::RemovedValues, excess);
    }
    if core.pressure.has_waiting_requests {
        close_senders(core);
    }
}

/// Records how far a client has read, if its socket's buffer is full.
pub fn sample<R: Ring>(connection: &mut Connection, now_us: u64) {
    let transport = &connection.transport;
    if !transport.is_sending() || transport.is_held() {
        // Between the chunks of a long reply, the client is still behind.
        connection.reading.take_if(|_| transport.is_held() || !connection.replies.is_ready());
        return;
    }
    let position = (connection.sent_bytes, R::queued_bytes(transport.socket()));
    if connection.reading.get_or_insert_with(|| Reading::new(position, now_us)).record(position, now_us) {
        connection.progress_us = now_us;
    }
}

/// True if the client has read nothing for `patience_us`, or for longer if it had been reading.
fn has_stalled<R: Ring>(connection: &mut Connection, now_us: u64, patience_us: u64) -> bool {
    sample::<R>(connection, now_us);
    connection.transport.is_sending() && connection.reading.is_some_and(|it| it.has_stalled(now_us, patience_us))
}

/// True if requests have waited for an account for as long as they may.
fn is_overdue(core: &Core, account: Account) -> bool {
    let wait = WaitReason::of(account).and_then(|reason| core.cache.waits.hold(reason));
    wait.and_then(|wait| wait.until_us).is_some_and(|until_us| until_us <= core.now.mono_us)
}

/// Closes the largest client that does not read its replies, and all large ones if the account overflows.
#[cold]
fn close_unread<R: Ring>(core: &mut Core) {
    let (now_us, mut largest) = (core.now.mono_us, None);
    let (overflows, is_overdue) =
        (core.cache.waits.held().contains(WaitReason::Replies), is_overdue(core, Account::Replies));
    core.pressure.largest_unread_bytes = 0;
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index).filter(|it| it.unread_bytes > 0 && !it.is_closing()) else {
            continue;
        };
        let bytes = connection.unread_bytes;
        core.pressure.largest_unread_bytes = core.pressure.largest_unread_bytes.max(bytes);
        let is_urgent = overflows && bytes >= LARGE_BYTES && !connection.may_overdraw;
        let is_writing = connection.may_overdraw && now_us - connection.active_us < PATIENCE_US;
        let patience_us = if is_urgent { SHORT_PATIENCE_US } else { PATIENCE_US };
        let is_stalled = has_stalled::<R>(connection, now_us, patience_us) && !is_writing;
        if is_stalled && is_urgent {
            close(core, index, CloseReason::TotalOutputLimit);
        } else if is_stalled || is_urgent && is_overdue {
            largest = largest.max(Some((is_stalled, bytes, index)));
        }
    }
    if let Some((is_stalled, _, index)) = largest {
        close(core, index, if is_stalled { CloseReason::TotalOutputLimit } else { CloseReason::LargestHolder });
    }
}

/// Closes the stalled holders of an account, and the largest of all cores if requests have waited too long. Even if
/// none waits, the first happens sooner with `is_urgent`, and the second with `is_excessive`.
#[cold]
fn close_readers<R: Ring>(core: &mut Core, account: Account, [is_urgent, is_excessive]: [bool; 2]) {
    let (now_us, total) = (core.now.mono_us, core.pressure.holders.of(account));
    let patience_us = if total.has_waiters || is_urgent { SHORT_PATIENCE_US } else { PATIENCE_US };
    let closed_id = ((total.has_waiters || is_excessive) && is_overdue(core, account)).then_some(total.largest.1);
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index).filter(|it| holders::bytes_of(it, account) > 0) else {
            continue;
        };
        if has_stalled::<R>(connection, now_us, patience_us) {
            close(core, index, CloseReason::TotalOutputLimit);
        } else if connection.reading.is_some() && connection.client.map(|it| core.cache.session(it).id()) == closed_id {
            close(core, index, CloseReason::LargestHolder);
        }
    }
}

/// Closes the clients that have stopped in the middle of a request or a large transaction, or take too long for it.
#[cold]
fn close_senders(core: &mut Core) {
    let now_us = core.now.mono_us;
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index) else { continue };
        let silent_us = now_us - connection.active_us.max(connection.granted_us);
        // One that has queued for long has had its time to send, so a queue of dead clients drains quickly.
        let has_queued = connection.granted_us.saturating_sub(connection.asked_us) >= PATIENCE_US;
        let is_late = silent_us >= if has_queued { SHORT_PATIENCE_US } else { PATIENCE_US }
            || now_us - connection.granted_us >= HELD_US_MAX;
        let waits_for_server = connection.on_run_list
            || connection.waiting_request_bytes() > 0
            || connection.replies.is_waiting() && !connection.is_blocked_indefinitely();
        let is_holder = match connection.grant {
            Grant::Unneeded | Grant::Waiting => false,
            Grant::UpTo(bytes) => bytes > grants::SMALL_BYTES || !connection.assembler.is_idle(),
            Grant::Unbounded => true,
        };
        if is_holder && is_late && !waits_for_server {
            close(core, index, CloseReason::StalledRequest);
        }
    }
}

/// Closes a client that holds memory of a full account, unless it is exempt.
pub(super) fn close(core: &mut Core, index: u32, reason: CloseReason) {
    let Some(connection) = core.connections.at(index).filter(|it| !it.is_closing() && it.lane != Lane::Internal) else {
        return;
    };
    connection.close_asap = true;
    connection.set_close_reason(reason);
    core.counters.evicted_clients += 1;
    if let Some(client) = connection.client {
        let incident = match reason {
            CloseReason::StalledRequest => Incident::StalledRequest,
            CloseReason::LargestHolder => Incident::LargestHolder,
            _ => Incident::OutputBuffersFull,
        };
        core.cache.note_incident(incident, client);
    }
    core.drain(index);
}
