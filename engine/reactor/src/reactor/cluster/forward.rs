//! Forwards requests to other nodes, and delivers their replies or the errors of failed links.
//!
//! ```text
//! request --> link, sent at the end of the tick --> the node that serves the key --reply--> the client's reply order
//! ```

use std::io;

use cache::{Account, Incident, WaitReason};
use cluster::NodeId;
use protocol::{Arg, Request, Version};
use uring::{Chunk, Errno, Outgoing, Ring, Token};

use crate::reactor::cluster::codec::ForwardedRequest;
use crate::reactor::cluster::connect::PeerSocket;
use crate::reactor::cluster::peers::{LinkError, LinkKey, PendingRequest, Recipient};
use crate::reactor::core::Core;

/// Sends a request to node `to`. The recipient always gets exactly one reply.
pub fn send(core: &mut Core, to: NodeId, recipient: Recipient, request: &ForwardedRequest) {
    let (client, version) = match &recipient {
        Recipient::None => (None, Version::Resp2),
        Recipient::Client(target) => (core.client(target.token.slot), target.caller.version()),
        Recipient::Job(token, version, _) => (core.client(token.slot), *version),
    };
    if let Recipient::Client(target) = &recipient
        && let Some(connection) = core.connections.get(target.token)
    {
        connection.in_flight.reason = Some(WaitReason::Node);
    }
    let may_relay = !client.is_some_and(|client| core.cache.session(client).is_peer());
    let key = LinkKey { node: to, protocol: request.format.protocol(version), may_relay };
    let pending =
        PendingRequest { recipient, format: request.format, version, epoch: core.cache.cluster.begin_forward() };
    if let Some(rejected) = core.peers.enqueue(&core.cache, key, &request.bytes, pending, core.now.mono_us) {
        reject(core, rejected, LinkError::Unreachable);
    }
}

/// Sends a command to all other nodes, and discards their replies. A node that is down gets it only while its queue
/// cannot make publishers wait.
#[cold]
pub fn broadcast(core: &mut Core, args: &[Vec<u8>]) {
    let args: Vec<Arg<'_>> = args.iter().map(|arg| Arg::new(arg)).collect();
    let request = ForwardedRequest::resp(Request::new(&args));
    let accounts = &core.cache.accounts;
    let has_room = accounts.total(Account::Links) + (request.bytes.len() as u64) < accounts.bounds[Account::Links] / 4;
    for to in core.cache.cluster.other_nodes() {
        match core.cache.cluster.node(to).filter(|node| node.is_down && !has_room) {
            Some(node) => {
                let address = format!("{}:{}", node.host(), node.port);
                core.cache.incidents().note(Incident::BroadcastDropped, || address);
            }
            None => send(core, to, Recipient::None, &request),
        }
    }
}

/// Handles the result of a connect.
pub fn on_connected<R: Ring>(core: &mut Core, ring: &mut R, token: Token, result: io::Result<PeerSocket>) {
    if let Err(error) = core.peers.on_connected(ring, token, result, core.now.mono_us) {
        fail(core, ring, token, error);
    }
}

/// Handles a send completion that belongs to no client connection.
#[cold]
pub fn on_sent<R: Ring>(core: &mut Core, ring: &mut R, token: Token, out: Outgoing, result: Result<usize, Errno>) {
    let Some(link) = core.peers.open_link(token) else { return };
    match link.on_sent(ring, out, result, core.now.mono_us) {
        Ok(()) => core.peers.needs_flush = true,
        Err(error) => fail(core, ring, token, error),
    }
}

/// Handles a receive completion that belongs to no client connection.
#[cold]
pub fn on_received<R: Ring>(
    core: &mut Core,
    ring: &mut R,
    token: Token,
    result: Result<Option<Chunk>, Errno>,
    more: bool,
) {
    let Some(link) = core.peers.open_link(token) else {
        if let Ok(Some(chunk)) = result {
            ring.recycle(chunk);
        }
        return;
    };
    let received = link.on_received(ring, result, more, core.now.mono_us);
    if let Err(error) = received.and_then(|()| deliver_replies(core, token)) {
        fail(core, ring, token, error);
    }
}

/// Frees empty buffers, and closes the links whose node has timed out or has left the cluster. Call with each sweep.
pub fn maintain_links<R: Ring>(core: &mut Core, ring: &mut R) {
    core.peers.shrink();
    for (token, error) in core.peers.dead_links(&core.cache, core.now.mono_us) {
        fail(core, ring, token, error);
    }
}

/// Delivers the complete replies that a link has received.
fn deliver_replies(core: &mut Core, token: Token) -> Result<(), LinkError> {
    let Some(link) = core.peers.link(token) else { return Ok(()) };
    let (mut received, mut at) = (std::mem::take(&mut link.received), 0);
    while let Some(link) = core.peers.link(token) {
        let Some((length, request)) = link.next_reply(&received[at..])? else {
            received.drain(..at);
            link.received = received;
            break;
        };
        let reply = request.format.translate(&received[at..at + length], request.version);
        at += length;
        deliver(core, request, reply);
    }
    Ok(())
}

/// Ends a link, and answers its pending requests with an error.
fn fail<R: Ring>(core: &mut Core, ring: &mut R, token: Token, error: LinkError) {
    let Some(link) = core.peers.link(token) else { return };
    for request in link.fail(ring, error) {
        reject(core, request, error);
    }
}

fn reject(core: &mut Core, request: PendingRequest, error: LinkError) {
    let reply = request.format.failure(error.describe());
    deliver(core, request, &reply);
}

fn deliver(core: &mut Core, request: PendingRequest, reply: &[u8]) {
    core.cache.end_forward(request.epoch);
    if reply.starts_with(b"SERVER_ERROR") {
        core.cache.incidents().note_unseen_failure();
    }
    match request.recipient {
        Recipient::None => {}
        Recipient::Client(target) => core.deliver(target.token, target.slot, reply, std::iter::empty()),
        Recipient::Job(token, _, remote) => {
            remote.set(reply);
            if core.connections.get(token).is_some() {
                core.jobs.push(token.slot);
            }
        }
    }
}
