//! A fake `Connect`, and the simulated connections that it opens between two nodes.
//!
//! Each node has its own `Network`, in which the other node looks like a client. A `Bridge` copies bytes between the
//! two links, so both reactors see the usual ring faults on their end.

use std::net::SocketAddr;
use std::sync::mpsc::Sender;

use reactor::{Connect, ConnectRequest, PeerProtocol, Proposal};
use uring::{Peer, Socket, Token};

use crate::network::{LinkId, Network};

/// The listener on which a node accepts clients and other nodes.
pub const LISTENER: Socket = Socket(0);
/// A listener on which no reactor accepts. An outgoing connection is made by connecting to it and accepting at once,
/// which allocates a socket number.
const OUTGOING: Socket = Socket(1);
/// The listeners that each node's network needs.
pub const LISTENER_COUNT: usize = 2;
/// The size of every socket buffer, small enough to fill up.
pub const WINDOW_BYTES: usize = 256;

const LOGIN_REPLY: &[u8] = b"+OK\r\n";

/// Passes a core's connect requests to the simulation.
pub struct FakeDialer(pub Sender<ConnectRequest>);

impl Connect for FakeDialer {
    fn connect(&mut self, request: ConnectRequest) {
        self.0.send(request).expect("the simulation outlives its nodes");
    }

    fn propose(&mut self, proposal: Proposal) {
        unreachable!("no simulated client changes the cluster: {proposal:?}");
    }
}

/// Connects a new client to a node.
pub fn connect(network: &mut Network, listener: Socket) -> LinkId {
    network.connect(listener, Peer::Inet(SocketAddr::from(([127, 0, 0, 1], 50_000))), WINDOW_BYTES)
}

/// The bytes that a node has sent on a link and its client has not read.
pub fn unread(network: &Network, id: LinkId) -> &[u8] {
    let link = network.link(id);
    &link.stream[link.read()..link.transferred]
}

/// A connection from a dialing node to a serving node.
pub struct Bridge {
    /// The token of the connect request.
    pub token: Token,
    /// The link in the serving node's network.
    serving: LinkId,
    /// The link in the dialing node's network, once the login has succeeded.
    dialing: Option<LinkId>,
}

impl Bridge {
    /// Connects to the serving node and sends the login, as the real dialer does.
    pub fn open(request: &ConnectRequest, serving: &mut Network) -> Bridge {
        assert_eq!(request.protocol, PeerProtocol::Resp2, "the simulated clients use RESP2");
        let id = connect(serving, LISTENER);
        let login = if request.may_relay { &["PINION", "PEER", "RELAY"][..] } else { &["PINION", "PEER"] };
        serving.write(id, &::client::request(login), WINDOW_BYTES);
        Bridge { token: request.token, serving: id, dialing: None }
    }

    /// Moves bytes in both directions. Returns the dialing node's socket when the login has just succeeded.
    pub fn pump(&mut self, dialing: &mut Network, serving: &mut Network, now_us: u64) -> Option<Socket> {
        let Some(id) = self.dialing else {
            let reply = unread(serving, self.serving).get(..LOGIN_REPLY.len())?;
            assert_eq!(reply, LOGIN_REPLY, "the node accepts the login");
            serving.read(self.serving, LOGIN_REPLY.len());
            connect(dialing, OUTGOING);
            let (id, socket) = dialing.accept(OUTGOING, now_us)?;
            self.dialing = Some(id);
            return Some(socket);
        };
        let count = serving.write(self.serving, unread(dialing, id), WINDOW_BYTES);
        dialing.read(id, count);
        let count = dialing.write(id, unread(serving, self.serving), WINDOW_BYTES);
        serving.read(self.serving, count);
        None
    }

    /// True once the dialing node has the socket.
    pub fn is_open(&self) -> bool {
        self.dialing.is_some()
    }

    /// True if the dialing node has shut down or closed its socket.
    pub fn is_abandoned(&self, dialing: &Network) -> bool {
        self.dialing.is_some_and(|id| dialing.link(id).server_ended || dialing.link(id).server_closed)
    }

    /// Resets the connection. With `keep_bytes`, both nodes can still read what had already arrived.
    pub fn reset(self, dialing: &mut Network, serving: &mut Network, keep_bytes: bool) {
        serving.reset(self.serving, keep_bytes);
        self.dialing.into_iter().for_each(|id| dialing.reset(id, keep_bytes));
    }
}
