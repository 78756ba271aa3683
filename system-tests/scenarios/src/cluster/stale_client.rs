//! A client that deliberately queries a replaced primary. Any reply other than an error such as -MOVED is a violation.
//!
//! The node may be paused: the kernel buffers the requests, and the node handles them when it resumes.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use client::{Connection, Value};
use harness::clock::Nanos;

use super::history::{KeyId, Observed};
use super::traffic::Traffic;
use super::writer::number;

/// The reply timeout, counted from when the node resumes.
const TIMEOUT: Duration = Duration::from_millis(500);

/// A client with requests in flight to a replaced primary.
pub struct StaleClient<'a> {
    traffic: &'a Traffic,
    node: SocketAddr,
    shard: usize,
    connection: Connection,
    /// A key that only this client writes, and one that others write.
    keys: [KeyId; 2],
    sent: Nanos,
}

impl<'a> StaleClient<'a> {
    /// Sends a write and a read.
    pub fn send(traffic: &'a Traffic, shard: usize, node: SocketAddr, keys: [(KeyId, &str); 2]) -> io::Result<Self> {
        let mut connection = Connection::connect(node, TIMEOUT)?;
        let sent = traffic.clock.now();
        connection.send(["SET", keys[0].1, "1", "GET"]);
        connection.send(["GET", keys[1].1]);
        connection.flush()?;
        Ok(StaleClient { traffic, node, shard, connection, keys: keys.map(|(id, _)| id), sent })
    }

    /// Records the replies. A closed connection is not a violation.
    pub fn receive_replies(mut self) {
        let StaleClient { traffic, node, shard, keys, sent, .. } = self;
        for (at, key) in keys.into_iter().enumerate() {
            let Ok(reply) = self.connection.receive() else { return };
            if !matches!(reply, Value::Error(_)) {
                let found = number(&reply);
                let observed = if at == 0 { Observed::Written(1, found) } else { Observed::Read(found) };
                traffic.note(shard, key, node, sent, observed);
            }
        }
    }
}
