//! TCP between the hosts, and socket pairs within a process. All bytes stay in memory.
//!
//! ```text
//!   a process --send--> End::sent --after the latency--> the other End::received --receive--> another process
//! ```
//!
//! Invariant: a connection loses and reorders nothing. A partition holds its packets, as retransmission would.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use environment::FOREVER;
use rustix::io::Errno;

use super::events::{CLOSED, IN, Kind, OUT, ObjectId, PEER_CLOSED};
use super::host::{HostId, now};
use super::random::random;
use super::threads::ProcessId;

const LATENCY_US: Range<u64> = 50..300;
const PACKET_BYTES: usize = 64 << 10;
/// With this many bytes in flight, a sender's socket is full. A receiver's is with as many unread bytes.
const WINDOW_BYTES: usize = 256 << 10;
const BACKLOG_MAX: usize = 1024;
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

/// A process's socket. Ends `2n` and `2n + 1` form a connection.
struct End {
    object: ObjectId,
    process: ProcessId,
    /// Its own and its peer's. The ends of a socket pair have none, and deliver at once.
    addresses: Option<(SocketAddr, SocketAddr)>,
    /// The packets in flight, and when each arrives. An empty packet ends the stream.
    sent: VecDeque<(Duration, Vec<u8>)>,
    sent_bytes: usize,
    sent_at: Duration,
    received: VecDeque<u8>,
    has_input_ended: bool,
    has_output_ended: bool,
}

struct Listener {
    object: ObjectId,
    process: ProcessId,
    /// The ends that have not been accepted yet. `None` once it is closed.
    backlog: Option<VecDeque<usize>>,
}

#[derive(Default)]
struct Network {
    ends: Vec<End>,
    /// The ends with packets in flight, by the time of the first.
    arrivals: BTreeSet<(Duration, usize)>,
    listeners: BTreeMap<SocketAddr, Listener>,
    faults: BTreeMap<(HostId, HostId), LinkFault>,
}

thread_local!(static NETWORK: RefCell<Network> = RefCell::default());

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
    NETWORK.with_borrow_mut(|network| {
        for id in 0..network.ends.len() {
            if network.ends[id].process == process && network.ends[id].addresses.is_some() {
                network.end_both(id);
            }
        }
    });
}

pub(super) fn listen(address: SocketAddr) -> Result<ObjectId, Errno> {
    NETWORK.with_borrow_mut(|network| {
        if network.listeners.get(&address).is_some_and(|listener| listener.process.is_alive()) {
            return Err(Errno::ADDRINUSE);
        }
        let (object, process) = (ObjectId::new(Kind::Listener(address), 0), ProcessId::current());
        network.listeners.insert(address, Listener { object, process, backlog: Some(VecDeque::new()) });
        Ok(object)
    })
}

/// `None` if no answer will come.
pub(super) fn connect(address: SocketAddr) -> Option<Result<ObjectId, Errno>> {
    NETWORK.with_borrow_mut(|network| {
        let (own, refused, id) = (ProcessId::current(), Some(Err(Errno::CONNREFUSED)), network.ends.len());
        let Some(&Listener { object, process: peer, .. }) = network.listeners.get(&address) else { return refused };
        (network.reaches(own, peer) && network.reaches(peer, own)).then_some(())?;
        let Some(backlog) = network.backlog(address).filter(|_| peer.is_alive()) else { return refused };
        (backlog.len() < BACKLOG_MAX).then(|| backlog.push_back(id + 1))?;
        let source = SocketAddr::new(address.ip(), 40_000 + (id % 20_000) as u16);
        let [socket, _] = [(own, (source, address)), (peer, (address, source))].map(|it| network.add(it.0, Some(it.1)));
        object.update(IN, IN);
        Some(Ok(socket))
    })
}

pub(super) fn accept(address: SocketAddr) -> Result<ObjectId, Errno> {
    NETWORK.with_borrow_mut(|network| {
        let listener = network.listeners[&address].object;
        let backlog = network.backlog(address).expect("a closed listener has no descriptor");
        let id = backlog.pop_front().ok_or(Errno::AGAIN)?;
        listener.update(if backlog.is_empty() { 0 } else { IN }, 0);
        Ok(network.ends[id].object)
    })
}

pub(super) fn pair() -> [ObjectId; 2] {
    NETWORK.with_borrow_mut(|network| [(); 2].map(|()| network.add(ProcessId::current(), None)))
}

pub(super) fn addresses(id: usize) -> Option<(SocketAddr, SocketAddr)> {
    NETWORK.with_borrow(|network| network.ends[id].addresses)
}

/// Takes as much of `parts` as the window has room for.
pub(super) fn send<'p>(id: usize, parts: impl Iterator<Item = &'p [u8]>) -> Result<usize, Errno> {
    NETWORK.with_borrow_mut(|network| {
        let room = network.room(id);
        if network.ends[id].has_output_ended {
            return Err(Errno::PIPE);
        } else if room == 0 {
            return Err(Errno::AGAIN);
        }
        let mut count = 0;
        for part in parts {
            let part = &part[..part.len().min(room - count)];
            part.chunks(PACKET_BYTES).for_each(|packet| network.transmit(id, packet));
            count += part.len();
        }
        network.publish(id, 0);
        Ok(count)
    })
}

pub(super) fn receive(id: usize, out: &mut [u8], is_peeking: bool) -> Result<usize, Errno> {
    NETWORK.with_borrow_mut(|network| {
        let end = &mut network.ends[id];
        if end.received.is_empty() && !end.has_input_ended {
            return Err(Errno::AGAIN);
        }
        let (count, (front, back)) = (out.len().min(end.received.len()), end.received.as_slices());
        let (first, second) = out[..count].split_at_mut(count.min(front.len()));
        first.copy_from_slice(&front[..first.len()]);
        second.copy_from_slice(&back[..second.len()]);
        end.received.drain(..if is_peeking { 0 } else { count });
        [id, id ^ 1].into_iter().for_each(|id| network.publish(id, 0));
        Ok(count)
    })
}

pub(super) fn shut_down(id: usize, how: i32) {
    NETWORK.with_borrow_mut(|network| match how {
        libc::SHUT_RD => network.end_input(id),
        libc::SHUT_WR => network.end_output(id),
        _ => network.end_both(id),
    });
}

/// Closes an object that has no descriptor left.
pub(super) fn close(kind: Kind) {
    NETWORK.with_borrow_mut(|network| {
        let ids = match kind {
            Kind::Stream(id) => [id].into(),
            Kind::Listener(address) => network.listeners.get_mut(&address).and_then(|it| it.backlog.take())?,
            Kind::Counter(_) | Kind::Epoll => return None,
        };
        for id in ids {
            network.ends[id].received = VecDeque::new();
            network.end_both(id);
        }
        Some(())
    });
}

/// Delivers the packets that are due, and returns when the next one is.
pub(super) fn deliver() -> Duration {
    NETWORK.with_borrow_mut(|network| {
        while let Some(&(at, id)) = network.arrivals.first() {
            if at > now() {
                return at;
            }
            network.arrivals.pop_first();
            let next = network.deliver(id);
            network.arrivals.extend(next.map(|at| (at, id)));
        }
        FOREVER
    })
}

impl Network {
    fn reaches(&self, from: ProcessId, to: ProcessId) -> bool {
        let is_on = [from, to].iter().all(|process| !process.host().with(|host| host.is_off));
        is_on && self.faults.get(&(from.host(), to.host())) != Some(&LinkFault::Cut)
    }

    fn backlog(&mut self, address: SocketAddr) -> Option<&mut VecDeque<usize>> {
        self.listeners.get_mut(&address)?.backlog.as_mut()
    }

    fn add(&mut self, process: ProcessId, addresses: Option<(SocketAddr, SocketAddr)>) -> ObjectId {
        let object = ObjectId::new(Kind::Stream(self.ends.len()), OUT);
        let (sent, sent_bytes, sent_at, received, has_input_ended, has_output_ended) = Default::default();
        let end =
            End { object, process, addresses, sent, sent_bytes, sent_at, received, has_input_ended, has_output_ended };
        self.ends.push(end);
        object
    }

    fn room(&self, id: usize) -> usize {
        let end = &self.ends[id];
        WINDOW_BYTES - if end.addresses.is_some() { end.sent_bytes } else { self.ends[id ^ 1].received.len() }
    }

    /// Updates the readiness of an end. `repeated` is `IN` if more bytes have arrived.
    fn publish(&self, id: usize, repeated: u32) {
        let End { object, received, has_input_ended, has_output_ended, .. } = &self.ends[id];
        let bits = [
            (!received.is_empty(), IN),
            (*has_input_ended, IN | PEER_CLOSED),
            (*has_output_ended || self.room(id) > 0, OUT),
            (*has_input_ended && *has_output_ended, CLOSED),
        ];
        object.update(bits.iter().filter(|(is_set, _)| *is_set).fold(0, |all, (_, bits)| all | bits), repeated);
    }

    /// Sends a packet. Bytes that are written at the same time share one.
    fn transmit(&mut self, id: usize, packet: &[u8]) {
        let (to, end) = (self.ends[id ^ 1].process, &mut self.ends[id]);
        if end.addresses.is_none() {
            return self.arrive(id ^ 1, packet);
        }
        end.sent_bytes += packet.len();
        let may_join = std::mem::replace(&mut end.sent_at, now()) == now() && !packet.is_empty();
        if let Some((_, last)) = end.sent.back_mut().filter(|it| may_join && it.1.len() + packet.len() <= PACKET_BYTES)
        {
            return last.extend_from_slice(packet);
        }
        let latency = match self.faults.get(&(end.process.host(), to.host())) {
            Some(LinkFault::Delay(time)) => random(*time / 2..=*time),
            Some(LinkFault::Cut) | None => Duration::from_micros(random(LATENCY_US)),
        };
        self.arrivals.extend(end.sent.is_empty().then_some((now() + latency, id)));
        end.sent.push_back((now() + latency, packet.to_vec()));
    }

    fn arrive(&mut self, id: usize, packet: &[u8]) {
        if packet.is_empty() {
            self.end_input(id);
        } else if self.ends[id].has_input_ended {
            // The receiver has closed its socket, so the sender's next write fails.
            self.end_output(id ^ 1);
        } else {
            self.ends[id].received.extend(packet);
            self.publish(id, IN);
        }
    }

    /// Delivers the first packet of an end, and returns when to go on.
    fn deliver(&mut self, id: usize) -> Option<Duration> {
        let (from, to) = (&self.ends[id], &self.ends[id ^ 1]);
        if !self.reaches(from.process, to.process) {
            return Some(now() + Duration::from_millis(random(RETRANSMIT_MS)));
        } else if to.received.len() + from.sent[0].1.len() > WINDOW_BYTES && !to.has_input_ended {
            return Some(now() + FULL_RETRY);
        }
        // The packet stays first meanwhile, so that a new one is not scheduled twice.
        let packet = std::mem::take(&mut self.ends[id].sent[0].1);
        self.arrive(id ^ 1, &packet);
        self.ends[id].sent.pop_front();
        self.ends[id].sent_bytes -= packet.len();
        self.publish(id, 0);
        self.ends[id].sent.front().map(|(at, _)| *at)
    }

    fn end_input(&mut self, id: usize) {
        self.ends[id].has_input_ended = true;
        self.publish(id, 0);
    }

    fn end_output(&mut self, id: usize) {
        if !std::mem::replace(&mut self.ends[id].has_output_ended, true) {
            self.transmit(id, &[]);
            self.publish(id, 0);
        }
    }

    fn end_both(&mut self, id: usize) {
        self.end_input(id);
        self.end_output(id);
        if self.ends[id].addresses.is_none() {
            self.end_output(id ^ 1);
        }
    }
}
