//! The connections that a cluster node accepts beyond `maxclients`, because they may come from other nodes.
//!
//! Invariants
//! - Such a connection is refused at its first request, unless that logs in as a node, and also if it stays silent.
//! - At most `RESERVE` of them wait, plus each core's share of that. A new one displaces the oldest of its core, so
//!   silent clients cannot keep a node out.
//!
//! Absent on purpose: a limit on those that have logged in. The size of the cluster bounds them.

use cache::{ClientIndex, Incident};

use crate::connection::State;
use crate::reactor::core::Core;

/// Connections beyond `maxclients` from which on a new one displaces one that has not logged in.
pub const RESERVE: usize = 128;
/// How long a connection may take to log in. It is checked about once per second.
const TIMEOUT_US: u64 = 500_000;

/// Puts a new client into the reserve.
pub fn add(core: &mut Core, client: ClientIndex) {
    let mut tokens = std::mem::take(&mut core.reserve);
    tokens.retain(|token| core.connections.get(*token).is_some() && waiting_client(core, token.slot).is_some());
    let has_share = tokens.len() >= RESERVE.div_ceil(core.mesh.core_count());
    if has_share && core.mesh.loads.total() > core.limits.clients_max + RESERVE {
        refuse(core, tokens.remove(0).slot);
    }
    core.cache.put_in_reserve(client);
    tokens.extend(core.connections.at(core.cache.session(client).connection).map(|connection| connection.token()));
    core.reserve = tokens;
}

/// Refuses a connection that has been in the reserve for too long.
pub fn enforce_timeout(core: &mut Core, index: u32) {
    let now_us = core.now.mono_us;
    if core.connections.at(index).is_some_and(|it| now_us.saturating_sub(it.opened_us) > TIMEOUT_US) {
        refuse(core, index);
    }
}

/// Sends the error of a full server and closes the connection, if it is in the reserve.
pub fn refuse(core: &mut Core, index: u32) {
    let (Some(client), Some(connection)) = (waiting_client(core, index), core.connections.at(index)) else { return };
    connection.replies.tail().bytes.extend_from_slice(b"-ERR max number of clients reached\r\n");
    core.cache.note_incident(Incident::TooManyClients, client);
    core.counters.connections_refused += 1;
    core.drain(index);
}

/// The session of a connection that is in the reserve, and is not leaving for its TLS handshake.
fn waiting_client(core: &mut Core, index: u32) -> Option<ClientIndex> {
    let connection = core.connections.at(index).filter(|it| it.state == State::Open && it.handover.is_none())?;
    connection.client.filter(|client| core.cache.is_in_reserve(*client))
}
