//! A core's part in TLS: it adopts connections whose handshakes are complete, and decrypts their input.
//!
//! With `tls-cluster`, other nodes begin TLS on whichever client port a node announces. On a plain port, a core
//! recognizes that by the first byte, and passes the connection to the handshake thread.

use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::OwnedFd;

use cache::Incident;
use protocol::Protocol;
use tls::Session;
use uring::{Peer, Ring};

use crate::connection::{CloseReason, Handover, State};
use crate::reactor::clients::listeners::Listener;
use crate::reactor::clients::unauthenticated;
use crate::reactor::core::Core;

/// The capacity that the buffer of decrypted input keeps while it is empty, in bytes.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// A connection whose handshake is complete.
pub struct TlsClient {
    /// Its socket.
    pub socket: OwnedFd,
    /// Its session.
    pub session: Box<Session>,
    /// The port that it connected to.
    pub listener: Listener,
    /// False if it began TLS on a plain port.
    pub is_tls_port: bool,
    /// The names in its certificate, if it has one and logs in with it.
    pub user_names: Option<Vec<String>>,
    /// Requests that have been decrypted already.
    pub input: Vec<u8>,
}

/// A connection to a plain port that has begun a TLS handshake.
pub struct Upgrade {
    /// Its socket.
    pub socket: OwnedFd,
    /// The address of the other node.
    pub peer: SocketAddr,
    /// The address that it connected to.
    pub local_address: String,
    /// The start of the handshake.
    pub input: Vec<u8>,
}

/// A core's channel to the handshake thread.
pub trait UpgradeSink: Send {
    /// Hands a connection over.
    fn send(&mut self, upgrade: Upgrade);
}

/// The input of TLS connections in one tick. Requests are parsed in place, as from the ring's buffers.
#[derive(Default)]
pub struct Decrypted {
    bytes: Vec<u8>,
    /// Each connection's slot and its part of `bytes`, in order of arrival.
    pieces: Vec<(u32, Range<usize>)>,
}

impl Decrypted {
    /// True if nothing has arrived.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The slots and their input.
    #[inline]
    pub fn pieces(&self) -> impl Iterator<Item = (u32, &[u8])> {
        self.pieces.iter().map(|(index, range)| (*index, &self.bytes[range.clone()]))
    }

    /// Forgets the input.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.pieces.clear();
    }

    /// Frees what a burst has allocated.
    pub fn shrink(&mut self) {
        self.bytes.shrink_to(KEPT_BYTES_MAX);
    }
}

/// Decrypts received bytes.
#[inline(never)]
pub fn decrypt(core: &mut Core, index: u32, input: &[u8], decrypted: &mut Decrypted) {
    let Some(connection) = core.connections.at(index) else { return };
    let Some(session) = connection.transport.session() else { return };
    let from = decrypted.bytes.len();
    let opened = match connection.state {
        State::Open => session.open(input, &mut decrypted.bytes),
        State::Draining | State::Lingering | State::Closing => Ok(()),
    };
    let (has_peer_closed, is_incomplete) = (session.has_peer_closed(), session.incomplete_bytes() > 0);
    if let Err(failure) = opened {
        (connection.state, connection.close_asap) = (State::Draining, true);
        connection.set_close_reason(CloseReason::Protocol);
        let address = connection.client.map(|client| core.cache.session(client).origin().address.clone());
        core.cache.incidents().note(Incident::TlsFailed, || format!("{}: {failure}", address.unwrap_or_default()));
        return core.mark_dirty(index);
    }
    if from < decrypted.bytes.len() {
        decrypted.pieces.push((index, from..decrypted.bytes.len()));
    }
    if has_peer_closed {
        connection.peer_ended = true;
        connection.set_close_reason(CloseReason::PeerClosed);
        core.mark_dirty(index);
    } else if is_incomplete {
        connection.active_us = core.now.mono_us;
        unauthenticated::enforce_memory_limit(core, index);
    }
}

/// True if `input`, which starts like a TLS handshake, is the first input of a connection on which another node may
/// begin TLS. The connection is then no longer served, and its input stays in the backlog.
#[cold]
pub fn begin_upgrade(core: &mut Core, index: u32, input: &[u8]) -> bool {
    let Some(connection) = core.connections.at(index).filter(|_| core.upgrades.is_some()) else { return false };
    let is_plain_tcp = !connection.is_unix && !connection.transport.is_encrypted();
    let is_first = connection.received_bytes == input.len() as u64;
    if is_first && is_plain_tcp && connection.assembler.protocol() == Protocol::Resp {
        connection.handover = Some(Box::new(Handover::Tls));
    }
    let is_upgrading = matches!(connection.handover.as_deref(), Some(Handover::Tls));
    core.mark_dirty(index);
    is_upgrading
}

/// Passes a connection with nothing in flight to the handshake thread, together with its unserved input.
#[cold]
pub fn finish_upgrade<R: Ring>(core: &mut Core, ring: &mut R, index: u32, local_address: String) {
    let Some(connection) = core.connections.at(index) else { return };
    let (peer, mut input) = (ring.peer(connection.transport.socket()), Vec::new());
    connection.backlog.serve(|piece| {
        input.extend_from_slice(piece);
        piece.len()
    });
    let parts = core.remove(index).detach(ring).and_then(client::Stream::into_parts);
    if let (Some((socket, _)), Some(Peer::Inet(peer)), Some(upgrades)) = (parts, peer, &mut core.upgrades) {
        upgrades.send(Upgrade { socket, peer, local_address, input });
    }
}
