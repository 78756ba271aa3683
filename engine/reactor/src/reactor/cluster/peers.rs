//! The pool of connections (links) from one core to the other nodes. There is one link per node, protocol and hop:
//! requests from clients and requests relayed for another node use separate links.
//!
//! ```text
//!   Closed --a request needs it--> Connecting --PeerConnected--> Open --error, timeout--> shut down
//!     ^------- failed: no retry for RETRY_DELAY_US ---'                                       |
//!     '----------------------------- nothing in flight: close(2) ----------------------------'
//! ```
//!
//! Invariants
//! - A node replies in order, so each reply belongs to the oldest pending request on its link.
//! - When a link fails, every pending request gets an error. Whether it was executed is unknown.
//! - A request whose slot has just moved is relayed once, over a separate link, so that it cannot wait for itself.
//! - An empty buffer is freed within 100 ms. It could otherwise keep its account full, and publishers waiting.

use std::collections::VecDeque;
use std::io;

use cache::{Cache, RemoteReply};
use cluster::{Deadline, NodeId};
use protocol::Version;
use uring::{Chunk, Errno, Outgoing, Ring, Token};

use crate::connection::replies::ReplyTarget;
use crate::connection::transport::{NoData, Sent, Transport};
use crate::reactor::clients::listeners;
use crate::reactor::cluster::codec::{Framer, Malformed, ReplyFormat};
use crate::reactor::cluster::connect::{Connect, ConnectRequest, PeerProtocol, PeerSocket, Proposal};

/// The `Token::slot` of the first link. Links are numbered right after listeners, because the ring keeps both in one
/// dense table.
const SLOT_BASE: u32 = listeners::SLOT_END;
/// The most links per core: enough for three protocols and two hops to each node of a large cluster.
const LINKS_MAX: usize = 6144;
/// Unsent bytes per link above which further requests fail. The largest request is not counted, so that it cannot
/// fail those of other clients.
const UNSENT_BYTES_MAX: usize = 64 << 20;
/// A larger send buffer is freed instead of reused.
const KEPT_BYTES_MAX: usize = 256 * 1024;
/// How long a node may take to reply. The least is the default of Redis's `cluster-node-timeout`.
const REPLY_TIMEOUT: Deadline = Deadline::new(15_000, 150);
/// How long a node that the cluster considers down may take to reply.
const DOWN_REPLY_TIMEOUT: Deadline = Deadline::new(200, 20);
/// After a failed connect, requests for that node fail immediately for this long.
const RETRY_DELAY_US: u64 = 500_000;

/// Why a link has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkError {
    Unreachable,
    Closed,
    Malformed,
    TimedOut,
    NodeRemoved,
}

impl LinkError {
    /// The reason, worded to complete the sentence "The node ...".
    pub fn describe(self) -> &'static str {
        match self {
            LinkError::Unreachable => "cannot be reached",
            LinkError::Closed => "has closed the connection",
            LinkError::Malformed => "has sent an invalid reply",
            LinkError::TimedOut => "does not answer",
            LinkError::NodeRemoved => "has left the cluster",
        }
    }
}

/// Where the reply to a forwarded request goes.
#[derive(Debug)]
pub enum Recipient {
    /// The reply is discarded.
    None,
    /// A reserved position in a client's reply order.
    Client(ReplyTarget),
    /// The job (long-running command) of the connection with this token, whose client uses this RESP version.
    Job(Token, Version, RemoteReply),
}

/// A forwarded request that has not been answered.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub recipient: Recipient,
    pub format: ReplyFormat,
    pub version: Version,
    /// The epoch of the cluster view that was used to route the request.
    pub epoch: u64,
}

/// Requests with equal keys share a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkKey {
    pub node: NodeId,
    pub protocol: PeerProtocol,
    pub may_relay: bool,
}

enum State {
    Closed { retry_at_us: u64 },
    Connecting,
    Open(Transport),
}

/// A connection to another node, and the requests that wait for replies on it.
pub(super) struct PeerLink {
    key: LinkKey,
    /// Identifies the link in ring completions. The generation changes with each connect.
    token: Token,
    /// The address that was dialed, for the log.
    address: String,
    state: State,
    unsent: Vec<u8>,
    /// The size of the largest request in `unsent`, unless that is empty.
    largest_unsent_bytes: usize,
    pending: VecDeque<PendingRequest>,
    /// Received bytes, starting at the reply to the oldest pending request.
    pub received: Vec<u8>,
    framer: Framer,
    /// When bytes last arrived, a long send advanced, or a request was added to an idle link.
    active_us: u64,
}

impl PeerLink {
    fn is_shut_down(&self) -> bool {
        matches!(&self.state, State::Open(transport) if transport.is_shut_down())
    }

    /// Handles a receive completion.
    pub fn on_received(
        &mut self,
        ring: &mut impl Ring,
        result: Result<Option<Chunk>, Errno>,
        more: bool,
        now_us: u64,
    ) -> Result<(), LinkError> {
        let State::Open(transport) = &mut self.state else { unreachable!("`Peers::open_link` returned it") };
        match transport.on_received(result, more) {
            Ok(chunk) => {
                let opened = transport.session().map(|session| session.open(ring.chunk(&chunk), &mut self.received));
                if opened.is_none() {
                    self.received.extend_from_slice(ring.chunk(&chunk));
                }
                self.active_us = now_us;
                ring.recycle(chunk);
                opened.transpose().map_err(|_| LinkError::Malformed)?;
            }
            Err(NoData::NoBuffers | NoData::Interrupted) => {}
            Err(NoData::Eof | NoData::Failed) => return Err(LinkError::Closed),
        }
        if transport.is_shut_down() {
            return Err(LinkError::Closed);
        }
        if !more {
            transport.receive(ring);
        }
        Ok(())
    }

    /// Handles a send completion.
    pub fn on_sent(
        &mut self,
        ring: &mut impl Ring,
        out: Outgoing,
        result: Result<usize, Errno>,
        now_us: u64,
    ) -> Result<(), LinkError> {
        let State::Open(transport) = &mut self.state else { unreachable!("`Peers::open_link` returned it") };
        match transport.on_sent(ring, out, result) {
            Sent::Partial => self.active_us = now_us,
            Sent::Done(mut out) if !transport.is_shut_down() => {
                out.clear();
                if self.unsent.is_empty() && out.bytes.capacity() <= KEPT_BYTES_MAX {
                    self.unsent = out.bytes;
                }
            }
            Sent::Done(_) | Sent::Failed => return Err(LinkError::Closed),
        }
        Ok(())
    }

    /// If `input` starts with a complete reply, returns its length and the request that it answers.
    pub fn next_reply(&mut self, input: &[u8]) -> Result<Option<(usize, PendingRequest)>, LinkError> {
        if input.is_empty() {
            return Ok(None);
        }
        let format = self.pending.front().ok_or(LinkError::Malformed)?.format;
        let length = self.framer.advance(format, input).map_err(|Malformed| LinkError::Malformed)?;
        Ok(length.and_then(|length| Some((length, self.pending.pop_front()?))))
    }

    /// Shuts the link down, closes it if nothing is in flight, and returns its pending requests. Otherwise each
    /// remaining completion calls this again, and the last call closes the socket.
    pub fn fail(&mut self, ring: &mut impl Ring, error: LinkError) -> VecDeque<PendingRequest> {
        if let State::Open(transport) = &mut self.state {
            if !transport.is_shut_down() {
                match self.pending.is_empty() {
                    true => tracing::debug!("node {} {}", self.address, error.describe()),
                    false => tracing::warn!("node {} {}", self.address, error.describe()),
                }
                transport.shut_down(ring);
            }
            if !transport.in_flight()
                && let State::Open(transport) = std::mem::replace(&mut self.state, State::Closed { retry_at_us: 0 })
            {
                transport.close(ring);
            }
        }
        (self.unsent, self.received, self.framer) = Default::default();
        std::mem::take(&mut self.pending)
    }
}

/// A core's links to the other nodes.
#[derive(Default)]
pub struct Peers {
    links: Vec<PeerLink>,
    /// Opens the links. `None` if the runtime cannot adopt sockets from other threads.
    pub connect: Option<Box<dyn Connect>>,
    connecting: usize,
    /// Some link may be ready to send.
    pub(super) needs_flush: bool,
}

impl Peers {
    /// True while a link is being opened.
    #[inline]
    pub fn is_connecting(&self) -> bool {
        self.connecting > 0
    }

    /// Bytes allocated for the links' buffers.
    pub fn held_bytes(&self) -> usize {
        let sending =
            |link: &PeerLink| if let State::Open(transport) = &link.state { transport.held_bytes() } else { 0 };
        let pending = |link: &PeerLink| link.pending.len() * size_of::<PendingRequest>();
        self.links.iter().map(|link| link.unsent.capacity() + link.received.len() + sending(link) + pending(link)).sum()
    }

    /// Frees the empty buffers.
    pub(super) fn shrink(&mut self) {
        let buffers = self.links.iter_mut().flat_map(|link| [&mut link.unsent, &mut link.received]);
        buffers.filter(|buffer| buffer.is_empty()).for_each(Vec::shrink_to_fit);
    }

    /// Proposes a change to the cluster.
    pub fn propose(&mut self, proposal: Proposal) {
        match &mut self.connect {
            Some(connect) => connect.propose(proposal),
            None => tracing::warn!("cluster change ignored: this runtime cannot connect to other nodes"),
        }
    }

    /// The link with this token, unless it has reconnected since.
    pub(super) fn link(&mut self, token: Token) -> Option<&mut PeerLink> {
        self.links.get_mut(token.slot.checked_sub(SLOT_BASE)? as usize).filter(|link| link.token == token)
    }

    /// The link that a completion is for, or `None` if the completion is stale.
    pub(super) fn open_link(&mut self, token: Token) -> Option<&mut PeerLink> {
        self.link(token).filter(|link| matches!(link.state, State::Open(_)))
    }

    /// Queues an encoded request on its link, connecting if necessary. Gives the request back, unqueued, if the node is
    /// unreachable or reads too slowly.
    pub(super) fn enqueue(
        &mut self,
        cache: &Cache,
        key: LinkKey,
        bytes: &[u8],
        request: PendingRequest,
        now_us: u64,
    ) -> Option<PendingRequest> {
        let Some(link) = self.usable_link(cache, key, now_us) else { return Some(request) };
        if link.pending.is_empty() {
            link.active_us = now_us;
        }
        let largest_bytes = link.largest_unsent_bytes.min(link.unsent.len());
        if link.unsent.len() - largest_bytes > UNSENT_BYTES_MAX {
            return Some(request);
        }
        link.largest_unsent_bytes = largest_bytes.max(bytes.len());
        link.unsent.extend_from_slice(bytes);
        link.pending.push_back(request);
        self.needs_flush = true;
        None
    }

    fn usable_link(&mut self, cache: &Cache, key: LinkKey, now_us: u64) -> Option<&mut PeerLink> {
        let usable = self.links.iter().enumerate().filter(|(_, link)| link.key == key && !link.is_shut_down());
        // Prefer an open or connecting link to a closed one, so that requests stay in order.
        let found = usable.min_by_key(|(_, link)| matches!(link.state, State::Closed { .. })).map(|(index, _)| index);
        let index = found.or_else(|| self.add_link(key))?;
        let link = &mut self.links[index];
        if let State::Closed { retry_at_us } = link.state {
            let node = cache.cluster.node(key.node).filter(|_| now_us >= retry_at_us)?;
            let (connect, host, port) = (self.connect.as_mut()?, node.host().to_owned(), node.port);
            link.token.generation = link.token.generation.wrapping_add(1);
            (link.state, link.address) = (State::Connecting, format!("{host}:{port}"));
            self.connecting += 1;
            let LinkKey { node, protocol, may_relay } = key;
            connect.connect(ConnectRequest { token: link.token, node: Some(node), host, port, protocol, may_relay });
        }
        Some(link)
    }

    fn add_link(&mut self, key: LinkKey) -> Option<usize> {
        let index = Some(self.links.len()).filter(|index| *index < LINKS_MAX)?;
        self.links.push(PeerLink {
            key,
            token: Token { slot: SLOT_BASE + index as u32, generation: 0 },
            address: String::new(),
            state: State::Closed { retry_at_us: 0 },
            unsent: Vec::new(),
            largest_unsent_bytes: 0,
            pending: VecDeque::new(),
            received: Vec::new(),
            framer: Framer::default(),
            active_us: 0,
        });
        Some(index)
    }

    /// Handles the result of a connect.
    pub(super) fn on_connected(
        &mut self,
        ring: &mut impl Ring,
        token: Token,
        result: io::Result<PeerSocket>,
        now_us: u64,
    ) -> Result<(), LinkError> {
        self.connecting -= 1;
        self.needs_flush = true;
        let link = self.link(token).expect("a connecting link keeps its token");
        let (socket, session) = result.map_err(|error| {
            tracing::warn!("node {} cannot be reached: {error}", link.address);
            link.state = State::Closed { retry_at_us: now_us + RETRY_DELAY_US };
            LinkError::Unreachable
        })?;
        let mut transport = Transport::new(socket, token);
        session.into_iter().for_each(|session| transport.encrypt_with(session));
        transport.receive(ring);
        (link.state, link.active_us) = (State::Open(transport), now_us);
        Ok(())
    }

    /// Starts a send on each link that has queued requests. Returns true if it started any.
    #[inline]
    pub fn flush(&mut self, ring: &mut impl Ring) -> bool {
        std::mem::take(&mut self.needs_flush) && self.flush_all(ring)
    }

    #[cold]
    fn flush_all(&mut self, ring: &mut impl Ring) -> bool {
        let mut has_started = false;
        for link in self.links.iter_mut().filter(|link| !link.unsent.is_empty()) {
            if let State::Open(transport) = &mut link.state
                && !transport.is_sending()
            {
                transport.send(ring, Outgoing { bytes: std::mem::take(&mut link.unsent), ..Outgoing::default() });
                has_started = true;
            }
        }
        has_started
    }

    /// The open links whose node has timed out or has left the cluster.
    pub(super) fn dead_links(&self, cache: &Cache, now_us: u64) -> Vec<(Token, LinkError)> {
        let open = self.links.iter().filter(|link| matches!(link.state, State::Open(_)) && !link.is_shut_down());
        let dead = open.filter_map(|link| {
            let Some(node) = cache.cluster.node(link.key.node) else {
                return Some((link.token, LinkError::NodeRemoved));
            };
            // An idle link to a node that is down is closed too: its connection may not survive the outage.
            let (is_watched, timeout) =
                if node.is_down { (true, DOWN_REPLY_TIMEOUT) } else { (!link.pending.is_empty(), REPLY_TIMEOUT) };
            let timeout_us = timeout.of(cache.cluster.clustering()?.cluster_state().view.lease()).as_micros() as u64;
            let is_late = is_watched && now_us.saturating_sub(link.active_us) > timeout_us;
            is_late.then_some((link.token, LinkError::TimedOut))
        });
        dead.collect()
    }
}
