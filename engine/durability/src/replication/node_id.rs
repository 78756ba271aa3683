//! Identifies the cluster node at the other end of a connection. An address can pass from one node to another.

use std::io::{Read, Write};

use client::{Connection, Error};
use cluster::NodeId;

/// Asks the peer for its node ID.
pub fn fetch_node_id(peer: &mut Connection<impl Read + Write>) -> Result<NodeId, Error> {
    let id = peer.call(["CLUSTER", "MYID"])?.as_str().and_then(NodeId::parse);
    id.ok_or_else(|| Error::Unexpected("invalid reply to CLUSTER MYID".to_owned()))
}

/// Fails unless the peer is the node `expected`.
pub fn check_node_id(peer: &mut Connection<impl Read + Write>, expected: NodeId) -> Result<(), Error> {
    match fetch_node_id(peer)? {
        found if found == expected => Ok(()),
        found => Err(Error::Unexpected(format!("the address of node {expected} now belongs to node {found}"))),
    }
}
