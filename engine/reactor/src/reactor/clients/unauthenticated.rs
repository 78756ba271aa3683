//! Limits on clients that have not authenticated, so that they cannot displace keys or other clients.
//!
//! Invariants
//! - Their buffers together stay within `ConnectionLimits::unauthenticated_bytes_max`, apart from `EXEMPT_BYTES` each.
//! - Once most connection slots are taken, none keeps its slot for much longer than `TIMEOUT_US`.

use cache::Incident;

use crate::connection::CloseReason;
use crate::reactor::core::Core;

/// A client with smaller buffers is never closed for them, so an AUTH command gets through during a flood.
const EXEMPT_BYTES: usize = 1024;
/// How long a client may take to authenticate while connection slots are scarce.
const TIMEOUT_US: u64 = 10_000_000;

/// Charges a connection's buffers, and closes it if it has not authenticated and such connections hold too much. Call
/// it after the buffers of such a connection have grown, and after each of its requests.
#[inline(never)]
pub fn enforce_memory_limit(core: &mut Core, index: u32) {
    let is_authenticated = core.is_authenticated(index);
    let limit = core.limits.unauthenticated_bytes_max / core.cache.shards.core_count();
    let Some(connection) = core.connections.at(index) else { return };
    core.buffers.discharge(connection);
    connection.is_unauthenticated = !is_authenticated;
    core.buffers.recharge(connection);
    if !is_authenticated && connection.charged_bytes > EXEMPT_BYTES && core.buffers.unauthenticated_bytes > limit {
        close(core, index);
    }
}

/// Closes a client that has not authenticated in time, if three quarters of `maxclients` are connected.
pub fn enforce_timeout(core: &mut Core, index: u32) {
    let now_us = core.now.mono_us;
    let is_late = core.connections.at(index).is_some_and(|it| now_us.saturating_sub(it.opened_us) > TIMEOUT_US);
    if is_late && !core.is_authenticated(index) && core.mesh.loads.total() >= core.limits.clients_max / 4 * 3 {
        close(core, index);
    }
}

fn close(core: &mut Core, index: u32) {
    let Some(connection) = core.connections.at(index).filter(|connection| !connection.close_asap) else { return };
    connection.close_asap = true;
    connection.set_close_reason(CloseReason::Unauthenticated);
    if let Some(client) = connection.client {
        core.cache.note_incident(Incident::Unauthenticated, client);
    }
    core.drain(index);
}
