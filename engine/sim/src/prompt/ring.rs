//! A fake ring on which data arrives when the model says so, and every send completes immediately.
//!
//! Absent on purpose: the kernel's work inside a tick. Sent bytes are copied by `complete_sends`, between ticks, so
//! that they are not counted for the core.

use std::collections::VecDeque;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};

use bytes::BytesMut;
use uring::{Chunk, Completion, Errno, Event, Op, Outgoing, Peer, Ring, RingHandle, Socket, Token, Wait};

/// The most clients of a core.
pub const CONNECTIONS_PER_CORE: usize = 50;
/// The wire on which a replica's core receives the replication stream.
pub const PRIMARY_WIRE: usize = CONNECTIONS_PER_CORE;
/// The listener for RESP.
pub const RESP_LISTENER: Socket = Socket(0);
/// The listener for memcached's protocol.
pub const MEMCACHED_LISTENER: Socket = Socket(1);
/// The size of a receive buffer.
const RECEIVE_BYTES_MAX: usize = 32 * 1024;
/// Above every real descriptor, such as that of a primary's connection.
const FIRST_CLIENT_SOCKET: i32 = 1 << 30;

/// The model's end of a connection.
#[derive(Default)]
pub struct Wire {
    /// The token of the core's pending receive.
    token: Option<Token>,
    /// Its buffer, if it is a direct receive.
    into: Option<BytesMut>,
    /// The bytes for the next `arrive`. They also serve as the receive buffer.
    pub input: Vec<u8>,
    /// The bytes that the core has sent.
    pub output: Vec<u8>,
}

/// The ring of one core.
pub struct PromptRing {
    /// The connections of the clients, then that of a primary.
    pub wires: Vec<Wire>,
    ready: VecDeque<Completion>,
    /// The pending accept of the RESP listener, and of the memcached listener.
    accepting: [Option<Token>; 2],
    /// The reads and writes of SSD files that the model has yet to take.
    pub disk_ops: Vec<(Token, Op)>,
    /// The numbers of the cores that this one has woken, one bit each.
    pub woken: u128,
    sends: Vec<(Token, Socket, Outgoing)>,
}

impl Default for PromptRing {
    fn default() -> PromptRing {
        let wires = (0..=PRIMARY_WIRE).map(|_| Wire::default()).collect();
        PromptRing {
            wires,
            ready: VecDeque::new(),
            accepting: [None; 2],
            disk_ops: Vec::new(),
            woken: 0,
            sends: Vec::new(),
        }
    }
}

impl PromptRing {
    /// Connects a client.
    pub fn connect(&mut self, wire: usize) {
        self.connect_to(RESP_LISTENER, wire);
    }

    /// Connects a client to one of the two listeners.
    pub fn connect_to(&mut self, listener: Socket, wire: usize) {
        let event = Event::Accepted { result: Ok(Socket(FIRST_CLIENT_SOCKET + wire as i32)), more: true };
        self.complete(self.accepting[listener.0 as usize].expect("the first tick accepts"), event);
    }

    /// Closes the client's side of a wire.
    pub fn hang_up(&mut self, index: usize) {
        let wire = &mut self.wires[index];
        let Some(token) = wire.token.take() else { return };
        let end = Event::Received { result: Ok(None), more: false };
        let event = wire.into.take().map_or(end, |into| Event::Filled { into, got: Ok(0) });
        self.complete(token, event);
    }

    /// The bytes that the last tick has copied into its sends.
    pub fn unsent_copied_bytes(&self) -> usize {
        self.sends.iter().map(|(.., out)| out.bytes.len()).sum()
    }

    /// Queues a completion.
    pub fn complete(&mut self, token: Token, event: Event) {
        self.ready.push_back(Completion { token, event });
    }

    /// True if a wire has a receive in flight.
    pub fn is_receiving(&self, index: usize) -> bool {
        self.wires[index].token.is_some()
    }

    /// Delivers a wire's input, which must not change until the core has ticked.
    pub fn arrive(&mut self, index: usize) {
        let wire = &self.wires[index];
        let chunk = Chunk { buffer: index as u16, len: wire.input.len() as u32 };
        let event = Event::Received { result: Ok(Some(chunk)), more: true };
        self.ready.push_back(Completion { token: wire.token.expect("the core receives on this socket"), event });
    }

    /// Delivers as many of `bytes` as the wire's receive takes, and returns their number. That is 0 unless the core has
    /// taken all completions.
    pub fn arrive_some(&mut self, index: usize, bytes: &[u8]) -> usize {
        let wire = &mut self.wires[index];
        let Some(token) = wire.token.filter(|_| self.ready.is_empty() && !bytes.is_empty()) else { return 0 };
        let Some(mut into) = wire.into.take() else {
            bytes[..bytes.len().min(RECEIVE_BYTES_MAX)].clone_into(&mut wire.input);
            self.arrive(index);
            return self.wires[index].input.len();
        };
        let count = bytes.len().min(into.capacity() - into.len());
        into.extend_from_slice(&bytes[..count]);
        wire.token = None;
        self.ready.push_back(Completion { token, event: Event::Filled { into, got: Ok(count) } });
        count
    }

    /// Moves the last tick's sends to their wires, and queues their completions.
    pub fn complete_sends(&mut self) {
        for (token, socket, mut out) in self.sends.drain(..) {
            let count = out.len();
            let (output, mut from) = (&mut self.wires[wire_of(socket)].output, 0);
            for splice in &out.splices {
                output.extend_from_slice(&out.bytes[std::mem::replace(&mut from, splice.at)..splice.at]);
                output.extend_from_slice(&splice.value);
            }
            output.extend_from_slice(&out.bytes[from..]);
            out.sent = count;
            self.ready.push_back(Completion { token, event: Event::Sent { out, result: Ok(count) } });
        }
    }
}

impl Ring for PromptRing {
    fn push(&mut self, token: Token, op: Op) {
        match op {
            Op::Accept { listener } => self.accepting[listener.0 as usize] = Some(token),
            Op::Recv { socket } => self.wires[wire_of(socket)].token = Some(token),
            Op::Send { socket, out, .. } => self.sends.push((token, socket, out)),
            Op::Wake { target } => self.woken |= 1 << target.0,
            Op::Cancel => {
                let Some(wire) = self.wires.iter_mut().find(|wire| wire.token == Some(token)) else { return };
                wire.token = None;
                let event = match wire.into.take() {
                    Some(into) => Event::Filled { into, got: Err(Errno::CANCELED) },
                    None => Event::Received { result: Err(Errno::CANCELED), more: false },
                };
                self.ready.push_back(Completion { token, event });
            }
            Op::RecvInto { socket, into } => {
                let wire = &mut self.wires[wire_of(socket)];
                (wire.token, wire.into) = (Some(token), Some(into));
            }
            Op::Read { .. } | Op::Write { .. } => self.disk_ops.push((token, op)),
        }
    }

    fn enter(&mut self, _: Wait) -> io::Result<()> {
        Ok(())
    }

    fn reap(&mut self, completions: &mut Vec<Completion>, limit: usize) {
        let count = self.ready.len().min(limit);
        completions.extend(self.ready.drain(..count));
    }

    fn is_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    fn handle(&self) -> RingHandle {
        RingHandle(0)
    }

    fn chunk(&self, chunk: &Chunk) -> &[u8] {
        &self.wires[usize::from(chunk.buffer)].input
    }

    fn recycle(&mut self, _: Chunk) {}

    fn peer(&self, _: Socket) -> Option<Peer> {
        Some(Peer::Inet(SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000))))
    }

    fn shutdown(&mut self, _: Socket) {}

    fn close(&mut self, _: Socket) {}
}

fn wire_of(socket: Socket) -> usize {
    usize::try_from(socket.0 - FIRST_CLIENT_SOCKET).unwrap_or(PRIMARY_WIRE)
}
