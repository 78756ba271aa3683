//! A fault-injecting TCP proxy between the nodes, which can cut off or delay one of them.
//!
//! ```text
//!   node 127.0.0.1:P  <--- proxy 127.0.1.N:P <--- other nodes, which know it by this address
//!        ^--- clients, which connect directly and are never cut off
//! ```
//!
//! A cut loses no data: bytes in flight arrive late, once it ends, as they would between hosts.
//!
//! Absent on purpose: namespaces and firewalls. They need root, and outlive a process that is killed.

use std::collections::{HashMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr};
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use client::Stream;
use mio::net::TcpListener;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};

use super::sockets::{Inode, SocketFinder, sockets_of};
use crate::clock::{Clock, Nanos};
use crate::query::TIMEOUT;

const PIECE_BYTES: usize = 64 * 1024;
/// The proxy stops reading from a socket once it buffers this much of its data.
const HELD_BYTES_MAX: usize = 64 * PIECE_BYTES;
const POLL_EVERY: Duration = Duration::from_millis(5);
/// The poll interval while bytes are delayed.
const POLL_EVERY_DELAYING: Duration = Duration::from_millis(1);
/// The length of the per-connection and per-node arrays: a connection has two ends, and a node has two ports (one for
/// clients, one for other nodes).
const ENDS: usize = 2;

/// The proxy address at which other nodes reach a node.
pub fn address_of(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, 1 + number as u8)
}

/// A fault on the connections between one node and the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// All connections are cut.
    Cut,
    /// Its outgoing connections are cut.
    CutOutgoing,
    /// Its incoming connections are cut.
    CutIncoming,
    /// All bytes are delayed by this much in each direction.
    Delay(Nanos),
    /// Each incoming connection delivers this many bytes from the node in total, then stalls.
    StallAfter(usize),
    /// Incoming connections are closed, and bytes in flight are lost.
    Reset,
}

/// A node's number, its PID, and the fault on its connections.
type Setting = Option<(usize, u32, LinkFault)>;

/// Selects the proxy's current fault from another thread.
#[derive(Debug, Default)]
pub struct Switch(Mutex<Setting>);

impl Switch {
    /// Sets the fault; `None` restores all connections.
    pub fn set(&self, setting: Setting) {
        *self.lock() = setting;
    }

    fn lock(&self) -> MutexGuard<'_, Setting> {
        self.0.lock().expect("the lock is not poisoned")
    }
}

/// A connection from one node to another.
struct ProxiedConnection {
    /// The number of the destination node.
    to: usize,
    /// The socket of the connecting node.
    from: Option<Inode>,
    streams: [Stream; ENDS],
    /// The connecting node's PID, once known. It is cached, since bytes may be buffered after the socket closes.
    opener: Option<u32>,
    /// Buffered bytes, indexed by the end that they were read from.
    held: [Buffered; ENDS],
    is_cut: bool,
    delay: Nanos,
    /// Bytes delivered from the destination node, and their limit.
    replied_bytes: usize,
    replied_bytes_max: usize,
}

/// Bytes in transit in one direction.
#[derive(Default)]
struct Buffered {
    /// Chunks with the time at which they were read. An empty chunk marks the end of the stream.
    pieces: VecDeque<(Nanos, Vec<u8>)>,
    bytes: usize,
    has_ended: bool,
}

/// The proxy for all nodes.
pub struct Proxy {
    poll: Poll,
    finder: SocketFinder,
    /// Two per node: the proxy's listener, and the node's address behind it.
    listeners: Vec<(TcpListener, SocketAddr)>,
    wires: HashMap<usize, ProxiedConnection>,
    next: usize,
    buffer: Vec<u8>,
}

impl Proxy {
    /// Listens on behalf of nodes with these client and cluster ports.
    pub fn open(ports: &[[u16; ENDS]]) -> io::Result<Proxy> {
        let poll = Poll::new()?;
        let mut listeners = Vec::new();
        for (number, port) in ports.iter().enumerate().flat_map(|(number, ports)| ports.map(|port| (number, port))) {
            let mut listener = TcpListener::bind((address_of(number), port).into())?;
            poll.registry().register(&mut listener, Token(listeners.len()), Interest::READABLE)?;
            listeners.push((listener, (Ipv4Addr::LOCALHOST, port).into()));
        }
        Ok(Proxy {
            poll,
            finder: SocketFinder::open(),
            listeners,
            wires: HashMap::new(),
            next: 0,
            buffer: vec![0; PIECE_BYTES],
        })
    }

    /// Forwards bytes until `is_over` returns true.
    pub fn run(mut self, switch: &Switch, clock: Clock, is_over: impl Fn() -> bool) {
        let (mut events, mut last) = (Events::with_capacity(256), None);
        while !is_over() {
            let is_delaying = matches!(last, Some((_, _, LinkFault::Delay(_))));
            // The only possible error is an interruption.
            let _ = self.poll.poll(&mut events, Some(if is_delaying { POLL_EVERY_DELAYING } else { POLL_EVERY }));
            let (setting, now) = (*switch.lock(), clock.now());
            let mut has_changed = setting != last;
            for event in &events {
                match event.token().0.checked_sub(self.listeners.len()) {
                    None => has_changed |= self.accept(event.token().0),
                    Some(end) => self.forward(end / ENDS, now),
                }
            }
            if has_changed {
                self.apply(setting, now);
            }
            if is_delaying {
                self.wires.retain(|_, wire| {
                    !wire.held.iter().any(|held| held.is_due(wire.delay, now)) || wire.forward(&mut self.buffer, now)
                });
            }
            last = setting;
        }
    }

    /// Accepts all pending connections of a listener; true if there were any.
    fn accept(&mut self, listener_index: usize) -> bool {
        let mut has_any = false;
        while let Ok((stream, from)) = self.listeners[listener_index].0.accept() {
            let socket = stream.local_addr().ok().and_then(|to| self.finder.find(from, to));
            // A local connect returns at once. If the node is down, the caller sees its connection closed.
            let Ok(to) = Stream::connect(self.listeners[listener_index].1, TIMEOUT) else { continue };
            let _ = to.set_nonblocking(true);
            let streams = [Stream::from(OwnedFd::from(stream)), to];
            for (end, stream) in streams.iter().enumerate() {
                let token = Token(self.listeners.len() + self.next * ENDS + end);
                let source = &mut SourceFd(&stream.as_fd().as_raw_fd());
                let _ = self.poll.registry().register(source, token, Interest::READABLE | Interest::WRITABLE);
            }
            // A new connection is treated as cut until `apply` has identified the node that opened it.
            let wire = ProxiedConnection {
                to: listener_index / ENDS,
                from: socket,
                streams,
                held: Default::default(),
                opener: None,
                delay: 0,
                is_cut: true,
                replied_bytes: 0,
                replied_bytes_max: usize::MAX,
            };
            self.wires.insert(self.next, wire);
            self.next += 1;
            has_any = true;
        }
        has_any
    }

    /// Cuts or delays the connections that the fault covers, and restores the rest.
    fn apply(&mut self, setting: Setting, now: Nanos) {
        let sockets = setting.map(|(_, pid, _)| sockets_of(pid)).unwrap_or_default();
        self.wires.retain(|_, wire| {
            let before = (wire.is_cut, wire.delay, wire.replied_bytes_max);
            (wire.is_cut, wire.delay, wire.replied_bytes_max) = (false, 0, usize::MAX);
            if let Some((node, pid, damage)) = setting {
                if wire.from.is_some_and(|socket| sockets.contains(&socket)) {
                    wire.opener = Some(pid);
                }
                let (is_outgoing, is_incoming) = (wire.opener == Some(pid), wire.to == node);
                match damage {
                    LinkFault::Cut => wire.is_cut = is_outgoing || is_incoming,
                    LinkFault::CutOutgoing => wire.is_cut = is_outgoing,
                    LinkFault::CutIncoming => wire.is_cut = is_incoming,
                    LinkFault::Delay(delay) => wire.delay = if is_outgoing || is_incoming { delay } else { 0 },
                    LinkFault::StallAfter(bytes) if is_incoming => wire.replied_bytes_max = bytes,
                    LinkFault::Reset if is_incoming => return false,
                    LinkFault::StallAfter(_) | LinkFault::Reset => {}
                }
            }
            before == (wire.is_cut, wire.delay, wire.replied_bytes_max) || wire.forward(&mut self.buffer, now)
        });
    }

    fn forward(&mut self, number: usize, now: Nanos) {
        if self.wires.get_mut(&number).is_some_and(|wire| !wire.forward(&mut self.buffer, now)) {
            self.wires.remove(&number);
        }
    }
}

impl ProxiedConnection {
    /// Forwards the bytes that are due in both directions; false once the connection has ended.
    fn forward(&mut self, buffer: &mut [u8], now: Nanos) -> bool {
        if self.is_cut {
            return true;
        }
        for from in 0..ENDS {
            loop {
                if self.deliver(from, now).is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
                    return false;
                }
                if !self.held[from].read(&mut self.streams[from], buffer, now) {
                    break;
                }
            }
        }
        !self.held.iter().all(|held| held.has_ended && held.pieces.is_empty())
    }

    /// Writes the bytes that are due from one end to the other.
    fn deliver(&mut self, from: usize, now: Nanos) -> io::Result<()> {
        let (held, to) = (&mut self.held[from], &mut self.streams[1 - from]);
        while held.is_due(self.delay, now) {
            let piece = &mut held.pieces[0].1;
            let room = if from == 0 { usize::MAX } else { self.replied_bytes_max.saturating_sub(self.replied_bytes) };
            if piece.is_empty() {
                to.shutdown(Shutdown::Write)?;
            } else if room == 0 {
                break;
            } else {
                let bytes = to.write(&piece[..piece.len().min(room)])?;
                self.replied_bytes += if from == 0 { 0 } else { bytes };
                piece.drain(..bytes);
                held.bytes -= bytes;
            }
            if piece.is_empty() {
                held.pieces.pop_front();
            }
        }
        Ok(())
    }
}

impl Buffered {
    fn is_due(&self, delay: Nanos, now: Nanos) -> bool {
        self.pieces.front().is_some_and(|(read_at, _)| read_at + delay <= now)
    }

    /// Reads one chunk; false if there is no data or no room. A reset ends the stream.
    fn read(&mut self, stream: &mut impl Read, buffer: &mut [u8], now: Nanos) -> bool {
        if self.has_ended || self.bytes >= HELD_BYTES_MAX {
            return false;
        }
        let bytes = match stream.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return false,
            read => read.unwrap_or(0),
        };
        self.pieces.push_back((now, buffer[..bytes].to_vec()));
        self.bytes += bytes;
        self.has_ended = bytes == 0;
        true
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::cluster::ports;
    use crate::cluster::traffic::Traffic;

    #[test]
    fn a_cut_or_a_delay_loses_no_bytes_in_flight() {
        let ports = ports::free(2, &mut StdRng::seed_from_u64(7)).unwrap();
        let wires = Proxy::open(&[[ports[0], ports[1]]]).unwrap();
        let (switch, traffic) = (Switch::default(), Traffic::new(Clock::start(), Vec::new(), 1));
        let sent: Vec<u8> = (0..300_000_u32).map(|at| at as u8).collect();
        thread::scope(|scope| {
            scope.spawn(|| wires.run(&switch, traffic.clock, || traffic.is_over()));
            let node = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, ports[0])).unwrap();
            let mut client = Stream::connect((address_of(0), ports[0]), TIMEOUT).unwrap();
            let (mut server, _) = node.accept().unwrap();
            let (sent, switch) = (&sent, &switch);
            scope.spawn(move || {
                for (at, piece) in sent.chunks(10_000).enumerate() {
                    let damage = [Some(LinkFault::Cut), Some(LinkFault::Delay(1_000_000)), None][at % 3];
                    switch.set(damage.map(|damage| (0, u32::MAX, damage)));
                    client.write_all(piece).unwrap();
                }
                switch.set(None);
                client.shutdown(Shutdown::Write).unwrap();
            });
            let mut received = Vec::new();
            server.read_to_end(&mut received).unwrap();
            traffic.end();
            assert!(received == *sent, "{} bytes", received.len());
        });
    }

    #[test]
    fn a_reset_loses_the_bytes_that_a_stall_has_held() {
        let ports = ports::free(2, &mut StdRng::seed_from_u64(8)).unwrap();
        let wires = Proxy::open(&[[ports[0], ports[1]]]).unwrap();
        let (switch, traffic) = (Switch::default(), Traffic::new(Clock::start(), Vec::new(), 1));
        switch.set(Some((0, u32::MAX, LinkFault::StallAfter(4))));
        let (mut head, mut rest) = ([0; 4], Vec::new());
        thread::scope(|scope| {
            scope.spawn(|| wires.run(&switch, traffic.clock, || traffic.is_over()));
            let node = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, ports[0])).unwrap();
            let mut client = Stream::connect((address_of(0), ports[0]), TIMEOUT).unwrap();
            let (mut server, _) = node.accept().unwrap();
            server.write_all(b"head and rest").unwrap();
            client.read_exact(&mut head).unwrap();
            switch.set(Some((0, u32::MAX, LinkFault::Reset)));
            client.read_to_end(&mut rest).unwrap();
            traffic.end();
        });
        assert_eq!((&head, rest.len()), (b"head", 0));
    }

    #[test]
    fn delayed_bytes_are_due_after_the_delay_or_once_it_is_lifted() {
        let mut held = Buffered::default();
        assert!(held.read(&mut &b"ping"[..], &mut [0; 8], 100));
        assert_eq!([(50, 149), (50, 150), (0, 100)].map(|(delay, now)| held.is_due(delay, now)), [false, true, true]);
    }
}
