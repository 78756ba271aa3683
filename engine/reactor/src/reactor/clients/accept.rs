//! Admission of new connections.
//!
//! A rejected client gets one error line with the reason and the fix, and is then disconnected.

use std::net::SocketAddr;
use std::os::fd::IntoRawFd;

use cache::{ClientIndex, ClientOrigin, Incident};
use protocol::Protocol;
use uring::{Peer, Ring, Socket};

use crate::connection::{Lane, State};
use crate::reactor::clients::listeners::{Listener, Listeners, Scope};
use crate::reactor::clients::reserve::{self, RESERVE};
use crate::reactor::clients::tls::TlsClient;
use crate::reactor::core::Core;
use crate::reactor::cores::message::Notice;

/// Connections beyond `maxclients` that are kept open to send them an error. Further ones are closed without one.
const REJECTED_MAX: usize = 64;

const PROTECTED: &[u8] =
    b"Pinion is running in protected mode because protected mode is enabled and no password is set. \
    In this mode connections are only accepted from the loopback interface. To connect from other hosts, set a \
    password with requirepass, or, if only trusted hosts can reach this port, start the server with \
    --protected-mode no.\r\n";

/// Why a connection is rejected.
#[derive(Clone, Copy)]
enum Rejection {
    TooMany,
    Protected,
}

impl Rejection {
    fn incident(self) -> Incident {
        match self {
            Rejection::TooMany => Incident::TooManyClients,
            Rejection::Protected => Incident::Protected,
        }
    }

    /// The error line: the protocol's error code, then the reason.
    fn line(self, protocol: Protocol) -> [&'static [u8]; 2] {
        match (self, protocol) {
            (Rejection::TooMany, Protocol::Resp) => [b"-ERR ", b"max number of clients reached\r\n"],
            // memcached's own text.
            (Rejection::TooMany, Protocol::Memcache) => [b"ERROR ", b"Too many open connections\r\n"],
            (Rejection::Protected, Protocol::Resp) => [b"-DENIED ", PROTECTED],
            (Rejection::Protected, Protocol::Memcache) => [b"SERVER_ERROR ", PROTECTED],
        }
    }
}

/// Assigns a new connection to the core that owns its listener, or to the core with the fewest connections.
pub fn assign<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket, listener: usize, listeners: &Listeners) {
    let owner = match listeners.get(listener).scope {
        Scope::Shared => core.mesh.loads.least_loaded(),
        Scope::Own | Scope::Admin => core.id(),
    };
    let others = core.mesh.loads.add(owner);
    if owner == core.id() {
        admit(core, ring, socket, listeners.get(listener), others);
    } else {
        core.mesh.control(owner, Notice::Connection { socket, listener, others }.into());
    }
}

/// Admits or rejects a connection that was assigned to this core while `others` were open.
pub fn admit<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket, listener: &Listener, others: usize) {
    let Some(peer) = peer_or_close(core, ring, socket) else { return };
    let lane = if listener.scope == Scope::Admin { Lane::Admin } else { Lane::Client };
    match rejection(core, &peer, lane, others) {
        Some(Rejection::TooMany) if may_be_node(core, listener, &peer) => {
            let client = open_session(core, ring, socket, listener, &peer, false);
            reserve::add(core, client);
        }
        Some(rejection) => _ = reject(core, ring, socket, listener.protocol, &peer, rejection),
        None => {
            let client = open_session(core, ring, socket, listener, &peer, false);
            set_lane(core, client, lane);
        }
    }
}

/// Admits or rejects a connection whose TLS handshake is complete. The handshake thread has counted it for this core.
pub fn admit_tls<R: Ring>(core: &mut Core, ring: &mut R, arrived: TlsClient, others: usize) {
    let TlsClient { socket, session, listener, is_tls_port, user_names, input } = arrived;
    let socket = Socket(socket.into_raw_fd());
    let Some(peer) = peer_or_close(core, ring, socket) else { return };
    let index = match rejection(core, &peer, Lane::Client, others) {
        Some(Rejection::TooMany) if may_be_node(core, &listener, &peer) => {
            let client = open_session(core, ring, socket, &listener, &peer, is_tls_port);
            reserve::add(core, client);
            Some(core.cache.session(client).connection)
        }
        Some(rejection) => reject(core, ring, socket, listener.protocol, &peer, rejection),
        None => {
            let client = open_session(core, ring, socket, &listener, &peer, is_tls_port);
            user_names.inspect(|names| core.cache.log_in_as(client, names));
            Some(core.cache.session(client).connection)
        }
    };
    let Some((index, connection)) = index.and_then(|index| Some((index, core.connections.at(index)?))) else { return };
    connection.peer_ended = session.has_peer_closed();
    connection.transport.encrypt_with(session);
    if connection.state == State::Open {
        connection.received_bytes += input.len() as u64;
        connection.backlog.push(&input, [core.now.mono_us; 2]);
        core.schedule_backlog(index);
    }
}

/// Admits the connection that carries the primary's commands. `maxclients` and protected mode do not apply to it.
pub fn admit_primary<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket) {
    core.mesh.loads.add(core.id());
    let Some(peer) = peer_or_close(core, ring, socket) else { return };
    let listener = Listener { socket, address: "master".to_owned(), protocol: Protocol::Resp, scope: Scope::Own };
    let client = open_session(core, ring, socket, &listener, &peer, false);
    core.cache.attach_primary(client);
    set_lane(core, client, Lane::Internal);
}

/// Admits the connection of the slot migration task. It needs no password, and `maxclients` does not apply to it.
pub fn admit_migration<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket) {
    core.mesh.loads.add(core.id());
    let Some(peer) = peer_or_close(core, ring, socket) else { return };
    let listener = Listener { socket, address: "migration".to_owned(), protocol: Protocol::Resp, scope: Scope::Own };
    let client = open_session(core, ring, socket, &listener, &peer, false);
    core.cache.trust(client);
    set_lane(core, client, Lane::Internal);
}

fn set_lane(core: &mut Core, client: ClientIndex, lane: Lane) {
    let index = core.cache.session(client).connection;
    let connection = core.connections.at(index).expect("a session has a connection");
    connection.lane = lane;
    connection.is_throttled &= lane == Lane::Client;
}

/// Returns the socket's peer. Closes the socket instead if it has none, or the server is shutting down.
fn peer_or_close<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket) -> Option<Peer> {
    let peer = if core.stopping { None } else { ring.peer(socket) };
    if peer.is_none() {
        close(core, ring, socket);
    }
    peer
}

fn open_session<R: Ring>(
    core: &mut Core,
    ring: &R,
    socket: Socket,
    listener: &Listener,
    peer: &Peer,
    is_tls_port: bool,
) -> ClientIndex {
    core.counters.connections_accepted += 1;
    let local_address = local_address(ring, socket, listener);
    tracing::debug!("accepted {} on {local_address}", address(peer));
    let origin = ClientOrigin { address: address(peer), local_address, fd: socket.0, is_tls_port };
    let client = core.cache.connect(origin, core.now);
    if listener.protocol != Protocol::Resp {
        core.cache.hide_renamed_verbs(client);
    }
    let index = core.connections.insert(socket, listener.protocol, Some(client), core.now.mono_us);
    core.cache.session_mut(client).connection = index;
    let connection = core.connections.at(index).expect("just inserted");
    connection.is_unix = matches!(peer, Peer::Unix);
    // Its first receive shows whether the client is a heavy sender.
    connection.is_throttled = core.overload.is_overloaded();
    core.mark_dirty(index);
    client
}

/// Returns the slot of the connection that sends the error, unless the socket was closed at once.
fn reject<R: Ring>(
    core: &mut Core,
    ring: &mut R,
    socket: Socket,
    protocol: Protocol,
    peer: &Peer,
    why: Rejection,
) -> Option<u32> {
    core.cache.incidents().note(why.incident(), || address(peer));
    core.counters.connections_refused += 1;
    let reserved = if core.cache.is_clustered() { RESERVE } else { 0 };
    if other_connections(core) >= core.limits.clients_max + reserved + REJECTED_MAX {
        close(core, ring, socket);
        return None;
    }
    let index = core.connections.insert(socket, protocol, None, core.now.mono_us);
    let connection = core.connections.at(index).expect("just inserted");
    connection.state = State::Draining;
    connection.replies.tail().bytes.extend_from_slice(&why.line(protocol).concat());
    core.mark_dirty(index);
    Some(index)
}

fn close<R: Ring>(core: &mut Core, ring: &mut R, socket: Socket) {
    ring.close(socket);
    core.mesh.loads.remove(core.id());
}

/// The number of connections on all cores, not counting the one being admitted.
fn other_connections(core: &Core) -> usize {
    core.mesh.loads.total().saturating_sub(1)
}

fn admin_connections(core: &mut Core) -> usize {
    let slots = core.connections.slots();
    slots.filter(|index| core.connections.at(*index).is_some_and(|it| it.lane == Lane::Admin)).count()
}

/// `others` counts the connections that came earlier. Later ones, which may be on their way to a core, do not take this
/// one's place.
fn rejection(core: &mut Core, peer: &Peer, lane: Lane, others: usize) -> Option<Rejection> {
    let others = others.min(other_connections(core).saturating_sub(core.mesh.loads.lingering()));
    let is_full = others >= core.limits.clients_max;
    if is_full && (lane != Lane::Admin || admin_connections(core) >= core.limits.admin_reserved) {
        return Some(Rejection::TooMany);
    }
    is_protected_from(core, peer).then_some(Rejection::Protected)
}

/// True if a connection could be from another node of the cluster.
fn may_be_node(core: &Core, listener: &Listener, peer: &Peer) -> bool {
    let is_client_port = listener.protocol == Protocol::Resp && listener.scope != Scope::Admin;
    core.cache.is_clustered() && is_client_port && matches!(peer, Peer::Inet(_)) && !is_protected_from(core, peer)
}

fn is_protected_from(core: &Core, peer: &Peer) -> bool {
    let is_local = match peer {
        Peer::Unix => true,
        Peer::Inet(address) => address.ip().to_canonical().is_loopback(),
    };
    !is_local && core.limits.protected_mode && !core.cache.requires_auth()
}

/// The server's end of the connection. For a wildcard listener, this is the address that the client connected to.
fn local_address<R: Ring>(ring: &R, socket: Socket, listener: &Listener) -> String {
    let is_wildcard = listener.address.parse().is_ok_and(|address: SocketAddr| address.ip().is_unspecified());
    match ring.local(socket) {
        Some(local) if is_wildcard => local.to_string(),
        _ => listener.address.clone(),
    }
}

fn address(peer: &Peer) -> String {
    match peer {
        Peer::Inet(address) => address.to_string(),
        // Redis prints a Unix client's address as a path with port 0. The listener's path is in `laddr`.
        Peer::Unix => "/unixsocket:0".to_owned(),
    }
}
