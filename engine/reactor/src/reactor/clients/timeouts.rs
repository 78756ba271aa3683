//! Time limits of client connections: idle clients, stalled clients and the soft output limit.
//!
//! `Reactor::sweep` checks each connection about once per second.

use cache::Session;
use uring::Ring;

use crate::connection::transport::Receiving;
use crate::connection::{CloseReason, Connection, Grant, State};
use crate::reactor::clients::{lifecycle, long_replies, progress, reserve, stalls, unauthenticated};
use crate::reactor::core::Core;

/// A client that is paused for unread replies and has read nothing for this long gets higher buffer limits, unless
/// output memory is scarce.
pub const STALL_US: u64 = 500_000;
/// If a client's last input has had no reply for this long, its receive is restarted once. See `rearm_receive`.
const REARM_AFTER_US: u64 = 100_000;

/// Applies all time limits to one connection.
pub(in crate::reactor) fn enforce<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    if core.connections.at(index).is_none_or(|connection| connection.state == State::Closing) {
        return;
    }
    core.refresh_client_stats(index);
    progress::inspect(core, index);
    reserve::enforce_timeout(core, index);
    unauthenticated::enforce_timeout(core, index);
    let (now_us, is_output_full) = (core.now.mono_us, core.is_output_full());
    let Some(connection) = core.connections.at(index) else { return };
    stalls::sample::<R>(connection, now_us);
    let client = connection.client;
    let session_is = |is: fn(&Session) -> bool| client.is_some_and(|client| is(core.cache.session(client)));
    connection.is_subscriber = session_is(Session::is_subscriber);
    // A client that is waiting for the server is not idle.
    let is_exempt = connection.is_subscriber
        || connection.replies.is_waiting() && !connection.paused
        || connection.is_parked
        || connection.on_run_list
        || connection.grant == Grant::Waiting
        || session_is(Session::is_monitor)
        || session_is(Session::is_peer)
        || client.is_some_and(|client| core.cache.replication.is_primary(client));
    let idle_us = u128::from(now_us - connection.active_us.max(connection.progress_us));
    if core.limits.idle.is_some_and(|idle| idle_us > idle.as_micros()) && !is_exempt {
        core.counters.idle_closes += 1;
        connection.abort(ring, CloseReason::Idle);
        return core.mark_dirty(index);
    }
    rearm_receive(connection, ring, now_us);
    let is_receiving = connection.transport.receiving() != Receiving::Off;
    let must_probe = connection.is_blocked_indefinitely() && !is_receiving && !is_output_full;
    if must_probe {
        connection.is_probing = true;
        core.counters.probes += 1;
    }
    // Raise the limits of a stalled client. It may be writing a whole pipeline before it reads any reply, and if the
    // server stopped reading too, both sides would wait forever.
    let is_stalled = connection.paused && now_us - connection.progress_us >= STALL_US;
    let must_extend = is_stalled && (!is_output_full || connection.may_overdraw) && !connection.backlog.is_empty();
    if must_extend {
        connection.extend_limits();
        core.counters.stalled_resumes += 1;
    }
    // With the estimate for the rest, which is up to half of the output limit, this stays below that limit.
    let ahead_bytes = core.limits.reply_bytes_max() / 4;
    if connection.replies.hurry(now_us.saturating_sub(long_replies::PATIENCE_US), ahead_bytes)
        || must_probe
        || must_extend
    {
        core.mark_dirty(index);
    }
    enforce_soft_limit(core, ring, index);
}

/// Restarts the multishot receive if it may have missed a connection reset. The kernel does not report a reset that
/// arrives right behind bytes that the receive has not read yet, but a new receive sees it.
fn rearm_receive<R: Ring>(connection: &mut Connection, ring: &mut R, now_us: u64) {
    // A send that completed after the last input proves that the client is still there. On a Unix socket it does not:
    // the receive can also miss a half-close, and sends still succeed after that.
    let is_unanswered = connection.is_unix || connection.is_broken || connection.active_us >= connection.progress_us;
    // `received_bytes` omits an incomplete TLS record.
    let may_have_input = connection.received_bytes > 0 || connection.transport.is_encrypted();
    let has_new_input = may_have_input && connection.active_us >= connection.rearmed_us;
    if is_unanswered && has_new_input && now_us - connection.active_us >= REARM_AFTER_US {
        connection.rearmed_us = now_us;
        connection.transport.cancel(ring, Receiving::Stream);
    }
}

/// Closes a client that has been above the soft output limit for too long. Another node's link is exempt: that node
/// applies the limit to each of the clients that share it.
fn enforce_soft_limit<R: Ring>(core: &mut Core, ring: &mut R, index: u32) {
    let (limits, now_us) = (&core.limits, core.now.mono_us);
    let Some(connection) = core.connections.at(index) else { return };
    let (soft_bytes, soft_time) = match connection.is_subscriber {
        true => (limits.subscribers.soft_bytes, limits.subscribers.soft_time),
        false => (limits.unsent_soft_bytes, limits.unsent_soft_time),
    };
    let is_peer = connection.client.is_some_and(|client| core.cache.session(client).is_peer());
    if is_peer || soft_bytes.is_none_or(|soft_bytes| connection.unsent_bytes() <= soft_bytes) {
        connection.over_soft_since_us = None;
        return;
    }
    let since_us = *connection.over_soft_since_us.get_or_insert(now_us);
    if u128::from(now_us - since_us) > soft_time.as_micros() {
        lifecycle::close_for_output_limit(core, ring, index);
        core.mark_dirty(index);
    }
}
