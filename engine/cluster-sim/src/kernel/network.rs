//! TCP between the hosts.
//!
//! ```text
//!   a process <--unix socket--> End --packets in flight--> End <--unix socket--> another process
//! ```
//!
//! Unix sockets deliver within the call that writes, so they add no randomness. The name of an end's socket has the
//! connection's addresses.
//!
//! Invariant: a connection loses and reorders nothing. A partition holds its packets, as retransmission would.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr};
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use environment::FOREVER;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};

use super::events;
use super::host::{HostId, now};
use super::random::random;
use super::threads::ProcessId;

const LATENCY_US: Range<u64> = 50..300;
const PACKET_BYTES: usize = 64 << 10;
/// With this many bytes in flight, a sender's socket fills up.
const WINDOW_BYTES: usize = 256 << 10;
/// When a packet is offered again to a full socket, and to a host that cannot be reached.
const FULL_RETRY: Duration = Duration::from_millis(2);
const RETRANSMIT_MS: Range<u64> = 20..200;

/// What is wrong with the packets from one host to another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkFault {
    /// None arrives.
    Cut,
    /// Each takes up to this long.
    Delay(Duration),
}

/// The simulator's end of a process's socket. Ends `2n` and `2n + 1` form a connection.
struct End {
    socket: Socket,
    process: ProcessId,
    /// What the process has sent, and when it arrives. An empty packet ends the stream.
    sent: VecDeque<(Duration, Vec<u8>)>,
    sent_bytes: usize,
    has_ended: bool,
}

struct Network {
    ends: BTreeMap<u64, End>,
    end_count: u64,
    /// The ends with packets in flight, by the time of the first.
    arrivals: BTreeSet<(Duration, u64)>,
    listeners: BTreeMap<SocketAddr, (ProcessId, SockAddr)>,
    faults: BTreeMap<(HostId, HostId), LinkFault>,
    buffer: Vec<u8>,
}

thread_local! {
    static NETWORK: RefCell<Network> = {
        let (ends, end_count, arrivals, listeners, faults) = Default::default();
        RefCell::new(Network { ends, end_count, arrivals, listeners, faults, buffer: vec![0; PACKET_BYTES] })
    };
}

/// Impairs one direction of a link.
pub fn set_link(from: HostId, to: HostId, fault: LinkFault) {
    NETWORK.with_borrow_mut(|network| network.faults.insert((from, to), fault));
}

/// Repairs all links from and to a host.
pub fn heal_links(host: HostId) {
    NETWORK.with_borrow_mut(|network| network.faults.retain(|(from, to), _| *from != host && *to != host));
}

/// Closes all connections of a process. What it has sent still arrives.
pub fn reset_connections(process: ProcessId) {
    NETWORK.with_borrow(|network| {
        network
            .ends
            .values()
            .filter(|end| end.process == process)
            .for_each(|end| _ = end.socket.shutdown(Shutdown::Both));
    });
}

pub(super) fn listen(address: SocketAddr) -> io::Result<OwnedFd> {
    NETWORK.with_borrow_mut(|network| {
        if network.listeners.get(&address).is_some_and(|(process, _)| process.is_alive()) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
        // The kernel chooses an abstract name.
        socket.bind(&SockAddr::unix("")?).and_then(|()| socket.listen(1024))?;
        network.listeners.insert(address, (ProcessId::current(), socket.local_addr()?));
        Ok(socket.into())
    })
}

pub(super) fn connect(address: SocketAddr) -> Option<io::Result<OwnedFd>> {
    NETWORK.with_borrow_mut(|network| {
        let (own, refused) = (ProcessId::current(), Some(Err(rustix::io::Errno::CONNREFUSED.into())));
        let Some((peer, name)) = network.listeners.get(&address).cloned() else { return refused };
        if !network.reaches(own, peer) || !network.reaches(peer, own) {
            return None;
        }
        if !peer.is_alive() {
            return refused;
        }
        let accepting = Socket::new(Domain::UNIX, Type::STREAM.nonblocking(), None).expect("a descriptor is free");
        match accepting.connect(&name) {
            // The backlog is full.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return None,
            Err(_) => return refused,
            Ok(()) => {}
        }
        let (socket, connecting) = Socket::pair(Domain::UNIX, Type::STREAM, None).expect("descriptors are free");
        let source = SocketAddr::new(address.ip(), 40_000 + (network.end_count % 20_000) as u16);
        let added = network
            .add(connecting, own, [source, address])
            .and_then(|()| network.add(accepting, peer, [address, source]));
        added.expect("the names are unique");
        Some(Ok(socket.into()))
    })
}

pub(super) fn addresses(socket: BorrowedFd<'_>) -> Option<(SocketAddr, SocketAddr)> {
    let name = SockRef::from(&socket).peer_addr().ok()?;
    let mut words = str::from_utf8(name.as_abstract_namespace()?).ok()?.split(' ');
    Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?))
}

/// Takes what a process has sent to an end. `may_have_ended` if the socket has more to tell than its data.
pub(super) fn read(id: u64, may_have_ended: bool) {
    NETWORK.with_borrow_mut(|network| network.read(id, may_have_ended));
}

/// Delivers the packets that are due, and returns when the next one is.
pub(super) fn deliver() -> Duration {
    let next = || NETWORK.with_borrow(|network| network.arrivals.first().map_or(FOREVER, |(at, _)| *at));
    while next() <= now() {
        NETWORK.with_borrow_mut(|network| {
            let (_, id) = network.arrivals.pop_first().expect("one is due");
            let was_full = network.ends[&id].sent_bytes >= WINDOW_BYTES;
            let next = network.deliver(id);
            network.arrivals.extend(next.map(|at| (at, id)));
            if was_full {
                network.read(id, true);
            }
            if [id, id ^ 1].iter().all(|id| network.ends[id].has_ended && network.ends[id].sent.is_empty()) {
                [id, id ^ 1].iter().for_each(|id| _ = network.ends.remove(id));
            }
        });
        events::collect();
    }
    next()
}

impl Network {
    fn reaches(&self, from: ProcessId, to: ProcessId) -> bool {
        let is_on = [from, to].iter().all(|process| !process.host().with(|host| host.is_off));
        is_on && self.faults.get(&(from.host(), to.host())) != Some(&LinkFault::Cut)
    }

    fn add(&mut self, socket: Socket, process: ProcessId, [local, peer]: [SocketAddr; 2]) -> io::Result<()> {
        let (id, unique) = (self.end_count, rustix::fs::fstat(&socket)?.st_ino);
        socket.bind(&SockAddr::unix(format!("\0{local} {peer} {unique}"))?)?;
        socket.set_nonblocking(true)?;
        events::watch_end(socket.as_fd(), id);
        self.ends.insert(id, End { socket, process, sent: VecDeque::new(), sent_bytes: 0, has_ended: false });
        self.end_count += 1;
        Ok(())
    }

    fn read(&mut self, id: u64, may_have_ended: bool) {
        let to = self.ends[&(id ^ 1)].process.host();
        let end = self.ends.get_mut(&id).expect("both ends exist");
        while !end.has_ended && end.sent_bytes < WINDOW_BYTES {
            let count = match end.socket.read(&mut self.buffer) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                count => count.unwrap_or(0),
            };
            let at = now()
                + match self.faults.get(&(end.process.host(), to)) {
                    Some(LinkFault::Delay(time)) => random(*time / 2..=*time),
                    Some(LinkFault::Cut) | None => Duration::from_micros(random(LATENCY_US)),
                };
            self.arrivals.extend(end.sent.is_empty().then_some((at, id)));
            end.sent.push_back((at, self.buffer[..count].to_vec()));
            (end.sent_bytes, end.has_ended) = (end.sent_bytes + count, count == 0);
            if count < PACKET_BYTES && !may_have_ended {
                return;
            }
        }
    }

    /// Delivers the first packet of an end, and returns when to go on.
    fn deliver(&mut self, id: u64) -> Option<Duration> {
        let (from, to) = (&self.ends[&id], &self.ends[&(id ^ 1)]);
        if !self.reaches(from.process, to.process) {
            return Some(now() + Duration::from_millis(random(RETRANSMIT_MS)));
        }
        let packet = &from.sent[0].1;
        let written = if packet.is_empty() {
            to.socket.shutdown(Shutdown::Write).map(|()| 0)
        } else {
            (&to.socket).write(packet)
        };
        let count = match written {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Some(now() + FULL_RETRY),
            Err(_) => {
                // The receiver has closed its socket, so the sender's next write fails.
                let _ = from.socket.shutdown(Shutdown::Read);
                packet.len()
            }
        };
        let from = self.ends.get_mut(&id)?;
        from.sent_bytes -= from.sent[0].1.drain(..count).len();
        from.sent.pop_front_if(|(_, packet)| packet.is_empty());
        from.sent.front().map(|(at, _)| *at)
    }
}
