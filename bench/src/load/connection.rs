//! The buffers of one load connection, and the matching of replies to requests.
//!
//! Invariants
//! - At most one send is in flight; later requests are buffered until it completes.
//! - Replies match requests in order.
//!
//! Absent on purpose: I/O. The event loop in `client` moves the bytes.

use std::collections::{VecDeque, vec_deque};
use std::io::IoSlice;

use harness::clock::Nanos;
use uring::Outgoing;

use super::protocol::Protocol;
use super::reply::{ItemSpan, Reply, Stop};
use super::socket::OpenSocket;
use super::workload::RequestKind;

/// A request in flight.
#[derive(Clone, Copy)]
pub struct Pending {
    /// The kind of request.
    pub request_kind: RequestKind,
    /// The time from which the request's latency is measured.
    pub since: Nanos,
}

/// The server sent an invalid reply, or one without a request.
#[derive(Debug)]
pub struct ProtocolError;

/// The state of one connection.
pub struct Connection {
    /// The socket.
    pub line: OpenSocket,
    /// A receive is in flight.
    pub is_receiving: bool,
    /// It is closing. It is replaced once the receive has ended.
    pub is_closing: bool,
    /// Requests since it was opened.
    pub asked: u64,
    is_sending: bool,
    out: Vec<u8>,
    spare: Vec<u8>,
    tail: Vec<u8>,
    pending: VecDeque<Pending>,
    /// The keys of the multi-key reads in `pending`, in order.
    keys: VecDeque<u64>,
    /// Scratch space for the items of one reply.
    spans: Vec<ItemSpan>,
}

/// The keys of a multi-key read, in request order; empty for other requests.
pub type RequestedKeys<'a> = vec_deque::Iter<'a, u64>;

impl Connection {
    /// Creates an idle connection.
    pub fn new(line: OpenSocket) -> Connection {
        Connection {
            line,
            is_receiving: false,
            is_closing: false,
            asked: 0,
            is_sending: false,
            out: Vec::new(),
            spare: Vec::new(),
            tail: Vec::new(),
            pending: VecDeque::new(),
            keys: VecDeque::new(),
            spans: Vec::new(),
        }
    }

    /// Requests without a reply.
    #[cfg(test)]
    fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// True if nothing is in flight or buffered.
    pub fn is_idle(&self) -> bool {
        self.pending.is_empty() && !self.is_sending && self.out.is_empty()
    }

    /// The requests in flight, excluding the handshake.
    pub fn unanswered(&self) -> impl Iterator<Item = RequestKind> {
        self.pending
            .iter()
            .map(|pending| pending.request_kind)
            .filter(|request_kind| *request_kind != RequestKind::Handshake)
    }

    /// Queues a request. `write` appends its bytes, and the keys of a multi-key read.
    pub fn queue_request(&mut self, since: Nanos, write: impl FnOnce(&mut Vec<u8>, &mut VecDeque<u64>) -> RequestKind) {
        let request_kind = write(&mut self.out, &mut self.keys);
        self.pending.push_back(Pending { request_kind, since });
        self.asked += 1;
    }

    /// Takes the buffered output, unless a send is in flight.
    pub fn take_out(&mut self) -> Option<Outgoing> {
        if self.is_sending || self.out.is_empty() {
            return None;
        }
        self.is_sending = true;
        let mut bytes = std::mem::take(&mut self.spare);
        match &mut self.line.session {
            Some(session) => {
                session.seal(&[IoSlice::new(&self.out)], &mut bytes);
                self.out.clear();
            }
            None => std::mem::swap(&mut self.out, &mut bytes),
        }
        Some(Outgoing { bytes, splices: Vec::new(), sent: 0 })
    }

    /// Handles a completed send, and returns the buffer if part of it is unsent.
    pub fn sent(&mut self, mut out: Outgoing) -> Option<Outgoing> {
        if out.sent < out.len() {
            return Some(out);
        }
        self.is_sending = false;
        out.clear();
        self.spare = out.bytes;
        None
    }

    /// Feeds received bytes, and calls `each` for every complete reply, with its request and keys.
    pub fn receive(
        &mut self,
        protocol: Protocol,
        bytes: &[u8],
        mut each: impl FnMut(Pending, RequestedKeys<'_>, Reply<'_>),
    ) -> Result<(), ProtocolError> {
        let Connection { tail, pending, keys, spans, .. } = self;
        let mut take = |input: &[u8]| {
            let mut at = 0;
            loop {
                let request_kind = pending.front().map(|pending| pending.request_kind);
                let key_count = request_kind.map_or(0, RequestKind::keys_kept);
                let rest = &input[at..];
                let scan = match request_kind {
                    Some(RequestKind::GetMany { .. }) => protocol.scan_items(rest, spans),
                    Some(RequestKind::Command | RequestKind::Handshake | RequestKind::Delete { .. }) => {
                        protocol.scan_any(rest)
                    }
                    Some(RequestKind::Get { .. } | RequestKind::Set { .. }) | None => protocol.scan(rest),
                };
                match scan {
                    Ok((answer, consumed)) => {
                        each(pending.pop_front().ok_or(ProtocolError)?, keys.range(..key_count), answer);
                        keys.drain(..key_count);
                        at += consumed;
                    }
                    Err(Stop::Incomplete) => return Ok(at),
                    Err(Stop::Broken) => return Err(ProtocolError),
                }
            }
        };
        if tail.is_empty() {
            let consumed = take(bytes)?;
            tail.extend_from_slice(&bytes[consumed..]);
        } else {
            tail.extend_from_slice(bytes);
            let consumed = take(tail)?;
            tail.drain(..consumed);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake connection with `count` GETs in flight.
    fn waiting(count: u64) -> Connection {
        let mut connection = Connection::new(OpenSocket::fake(0));
        for key in 0..count {
            connection.queue_request(key, |_, _| RequestKind::Get { key, floor: 0 });
        }
        connection
    }

    #[test]
    fn replies_match_requests_in_order_at_any_fragmentation() {
        let stream = b"$1\r\na\r\n$-1\r\n-ERR no\r\n$3\r\nabc\r\n";
        for fragment in 1..=stream.len() {
            let mut connection = waiting(4);
            let mut seen = Vec::new();
            for bytes in stream.chunks(fragment) {
                let each = |pending: Pending, _: RequestedKeys<'_>, answer: Reply<'_>| {
                    seen.push((pending.since, format!("{answer:?}")))
                };
                connection.receive(Protocol::Resp, bytes, each).unwrap();
            }
            assert_eq!((connection.pending_count(), connection.tail.len()), (0, 0));
            assert_eq!(seen.iter().map(|(since, _)| *since).collect::<Vec<_>>(), [0, 1, 2, 3]);
            assert_eq!(seen[1].1, "Miss");
        }
    }

    #[test]
    fn multi_key_replies_match_their_keys_at_any_fragmentation() {
        let stream = b"$1\r\na\r\n*2\r\n$1\r\nb\r\n$-1\r\n$-1\r\n-ERR no\r\n*1\r\n$1\r\nc\r\n";
        for fragment in 1..=stream.len() {
            let mut connection = waiting(1);
            for (keys, is_many) in [(&[7, 8][..], true), (&[1], false), (&[9, 10, 11], true), (&[12], true)] {
                connection.queue_request(0, |_, kept| {
                    if !is_many {
                        return RequestKind::Get { key: keys[0], floor: 0 };
                    }
                    kept.extend(keys);
                    RequestKind::GetMany { count: keys.len() as u32 }
                });
            }
            let mut seen: Vec<(Vec<u64>, usize)> = Vec::new();
            for bytes in stream.chunks(fragment) {
                let each = |_, keys: RequestedKeys<'_>, answer: Reply<'_>| {
                    let items = if let Reply::Items(items) = answer { items.len() } else { 0 };
                    seen.push((keys.copied().collect(), items));
                };
                connection.receive(Protocol::Resp, bytes, each).unwrap();
            }
            assert_eq!(seen, [(vec![], 0), (vec![7, 8], 2), (vec![], 0), (vec![9, 10, 11], 0), (vec![12], 1)]);
            assert_eq!((connection.pending_count(), connection.keys.len()), (0, 0));
        }
    }

    #[test]
    fn an_unrequested_reply_is_a_protocol_error() {
        assert!(waiting(0).receive(Protocol::Resp, b"+OK\r\n", |_, _, _| {}).is_err());
        assert!(waiting(1).receive(Protocol::Resp, b"nonsense", |_, _, _| {}).is_err());
    }

    #[test]
    fn requests_queued_during_a_send_follow_it() {
        let mut connection = waiting(0);
        let queue_request = |connection: &mut Connection, text: &[u8]| {
            connection.queue_request(0, |out, _| {
                out.extend_from_slice(text);
                RequestKind::Command
            });
        };
        queue_request(&mut connection, b"abc");
        let mut out = connection.take_out().unwrap();
        queue_request(&mut connection, b"de");
        assert!(connection.take_out().is_none());
        out.sent = 2;
        let mut rest = connection.sent(out).unwrap();
        rest.sent = 3;
        assert!(connection.sent(rest).is_none());
        assert_eq!(connection.take_out().unwrap().bytes, b"de");
    }
}
