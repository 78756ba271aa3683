//! The interface to the blocking work that a core needs done in a cluster: dialing nodes and proposing changes.
//!
//! The server implements it with threads, and the simulator with a fake network.

use cache::UserChange;
use std::time::Duration;

use cluster::{Change, Move, NodeId};
use uring::{Socket, Token};

/// An open link to a node, and its TLS session if it has one.
pub type PeerSocket = (Socket, Option<Box<tls::Session>>);

/// Opens links to other nodes and submits proposals, without blocking the core.
pub trait Connect: Send {
    /// Starts to open a link and log in. The result must be sent to the core as `CoreMessage::PeerConnected`.
    fn connect(&mut self, request: ConnectRequest);

    /// Submits a proposal. A failure is only logged.
    fn propose(&mut self, proposal: Proposal);
}

/// The protocol of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerProtocol {
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
    /// The memcached text protocol.
    Memcache,
}

/// A link to open.
#[derive(Clone, Debug)]
pub struct ConnectRequest {
    /// Identifies the link in `CoreMessage::PeerConnected`.
    pub token: Token,
    /// The expected node ID, if known. Another node may have taken over the address.
    pub node: Option<NodeId>,
    /// The node's host.
    pub host: String,
    /// The node's client port.
    pub port: u16,
    /// The protocol to switch to after logging in.
    pub protocol: PeerProtocol,
    /// If true, the node may pass a request on to a third node when the request's slot has moved.
    pub may_relay: bool,
}

/// A change to the cluster that all nodes have to agree on.
#[derive(Clone, Debug)]
pub enum Proposal {
    /// Form one cluster with the node at this host and port.
    Meet(String, u16),
    /// Apply a change to the current view.
    Change(Change),
    /// Change the users, and finish the change with its outcome.
    Users(UserChange),
    /// Migrate slots and their items between primaries. If a change is given, it is agreed on first.
    MoveSlots(Option<Change>, Vec<Move>),
    /// Take over those of these slots that no node can serve, without their keys.
    ClaimSlots(Vec<u16>),
    /// Promote this replica once it has caught up with its primary.
    TakeOver,
    /// Fail over from this primary to the replica at this host and port (with `None`, to any replica), once that
    /// replica has caught up.
    HandOver(Option<(String, u16)>),
    /// Hand over this node's roles before it shuts down. Unless the timeout is zero, it leaves the cluster first.
    Leave(Duration),
    /// Remove this node from its cluster.
    Reset,
    /// Form a new majority from the reachable nodes.
    Recover,
    /// Cancel this node's slot migrations.
    CancelMigrations,
}
