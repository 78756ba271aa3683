//! One connection through the proxy, with the bytes that are in transit.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use super::sockets::Inode;
use super::{Fault, Links, address_of};
use crate::clock::{Clock, Nanos};

const PIECE_BYTES: usize = 64 * 1024;
/// The proxy stops reading from a socket once it buffers this much of its data.
const HELD_BYTES_MAX: usize = 64 * PIECE_BYTES;
const GREETING_BYTES_MAX: usize = 256;
/// The indexes of the two sockets, and of the bytes that were read from them.
const CLIENT: usize = 0;
const TARGET: usize = 1;

/// What all links use for copying.
pub struct Transfer {
    pub clock: Clock,
    pub recorded: Option<Vec<u8>>,
    buffer: Vec<u8>,
}

impl Transfer {
    pub fn new(clock: Clock) -> Transfer {
        Transfer { clock, recorded: None, buffer: vec![0; PIECE_BYTES] }
    }
}

/// A client's connection, and the proxy's own to the target.
pub struct Link {
    /// The socket in the client's process.
    pub client_socket: Option<Inode>,
    /// The client's PID, once known. It is kept, since bytes may be buffered after the socket closes.
    pub opener: Option<u32>,
    /// The next bytes close it.
    pub is_expired: bool,
    /// When the next delayed bytes are due.
    pub due_at: Option<Nanos>,
    /// The address that the client has connected to.
    address: SocketAddr,
    streams: [TcpStream; 2],
    flows: [Flow; 2],
    greeting: String,
}

/// The bytes of one direction.
#[derive(Default)]
struct Flow {
    /// Chunks with the time at which they were read. An empty chunk marks the end of the stream.
    pieces: VecDeque<(Nanos, Vec<u8>)>,
    held_bytes: usize,
    delivered_bytes: usize,
    has_ended: bool,
}

impl Link {
    /// Begins to connect to the target.
    pub fn open(client: TcpStream, address: SocketAddr, target: SocketAddr) -> io::Result<Link> {
        let streams = [client, TcpStream::connect(target)?];
        streams.iter().try_for_each(|stream| stream.set_nodelay(true))?;
        let (client_socket, opener, is_expired, due_at, flows, greeting) = Default::default();
        Ok(Link { client_socket, opener, is_expired, due_at, address, streams, flows, greeting })
    }

    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let interest = Interest::READABLE | Interest::WRITABLE;
        self.streams.iter_mut().try_for_each(|stream| registry.register(stream, token, interest))
    }

    /// Forwards what the fault lets through in both directions; false once the connection has ended.
    pub fn forward(&mut self, fault: Option<(Links, Fault)>, transfer: &mut Transfer) -> bool {
        self.due_at = None;
        for from in [CLIENT, TARGET] {
            loop {
                // The greeting arrives within this loop, so the fault may begin to apply here.
                let (delay, bytes_max) = match (fault.filter(|(links, _)| self.is_among(*links)), from) {
                    (Some((_, Fault::Reset)), _) => return false,
                    (Some((_, Fault::Cut)), _)
                    | (Some((_, Fault::HoldRequests)), CLIENT)
                    | (Some((_, Fault::HoldReplies)), TARGET) => break,
                    (Some((_, Fault::Delay(delay))), _) => (delay, usize::MAX),
                    (Some((_, Fault::StallAfter(bytes))), TARGET) => (0, bytes),
                    (Some((_, Fault::HoldRequests | Fault::HoldReplies | Fault::StallAfter(_))) | None, _) => {
                        (0, usize::MAX)
                    }
                };
                let delivered = self.deliver(from, delay, bytes_max, transfer.clock.now());
                if delivered.is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                    return false;
                }
                if !self.read(from, transfer) {
                    break;
                }
            }
        }
        !self.flows.iter().all(|flow| flow.has_ended && flow.pieces.is_empty())
    }

    fn is_among(&self, links: Links) -> bool {
        match links {
            Links::All => true,
            Links::To(node) => self.address.ip() == address_of(node),
            Links::From(pid) => self.opener == Some(pid),
            Links::Of(node, pid) => self.is_among(Links::To(node)) || self.is_among(Links::From(pid)),
            Links::Greeting(text) => self.greeting.contains(text),
        }
    }

    /// Writes the bytes that are due to the other end, up to a total of `bytes_max`.
    fn deliver(&mut self, from: usize, delay: Nanos, bytes_max: usize, now: Nanos) -> io::Result<()> {
        let (flow, to) = (&mut self.flows[from], &mut self.streams[1 - from]);
        while let Some((read_at, piece)) = flow.pieces.front_mut() {
            let (due_at, room) = (*read_at + delay, bytes_max.saturating_sub(flow.delivered_bytes));
            if due_at > now {
                self.due_at = Some(self.due_at.map_or(due_at, |other| other.min(due_at)));
                break;
            } else if self.is_expired {
                return Err(io::ErrorKind::ConnectionReset.into());
            } else if piece.is_empty() {
                to.shutdown(Shutdown::Write)?;
            } else if room == 0 {
                break;
            } else {
                let bytes = to.write(&piece[..piece.len().min(room)])?;
                piece.drain(..bytes);
                flow.held_bytes -= bytes;
                flow.delivered_bytes += bytes;
            }
            if piece.is_empty() {
                flow.pieces.pop_front();
            }
        }
        Ok(())
    }

    /// Reads one chunk; false if there is no data or no room. A reset or a refused connection ends the stream.
    fn read(&mut self, from: usize, transfer: &mut Transfer) -> bool {
        let flow = &mut self.flows[from];
        if flow.has_ended || flow.held_bytes >= HELD_BYTES_MAX {
            return false;
        }
        let piece = match self.streams[from].read(&mut transfer.buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            read => &transfer.buffer[..read.unwrap_or(0)],
        };
        if from == CLIENT && self.greeting.is_empty() {
            self.greeting = String::from_utf8_lossy(&piece[..piece.len().min(GREETING_BYTES_MAX)]).into_owned();
        }
        transfer.recorded.iter_mut().for_each(|recorded| recorded.extend(piece));
        flow.pieces.push_back((transfer.clock.now(), piece.to_vec()));
        flow.held_bytes += piece.len();
        flow.has_ended = piece.is_empty();
        true
    }
}
