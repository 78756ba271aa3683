//! The fault proxy: forwards TCP connections, and holds, delays, stalls or resets some of them.
//!
//! ```text
//!   client ---> a route's address ---requests---> target
//!                                 <---replies----
//! ```
//!
//! Invariants
//! - At most one fault is in effect. It covers open connections and later ones, from the moment that it is injected.
//! - Only a reset loses data. After any other fault, bytes in flight arrive late, as they would between hosts.
//!
//! Absent on purpose: namespaces and firewalls. They need root, and outlive a process that is killed.

mod link;
mod sockets;

use std::collections::HashMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use mio::net::TcpListener;
use mio::{Events, Interest, Poll, Registry, Token, Waker};

use self::link::{Link, Transfer};
use self::sockets::{SocketFinder, sockets_of};
use crate::clock::{Clock, Nanos};

/// The token of both sockets of a link is its number. That of a route is its index, counted from here.
const FIRST_ROUTE: usize = usize::MAX / 2;
const WAKER: Token = Token(usize::MAX);
/// The resolution of epoll's timeout. The rest of a delay is slept.
const POLL_STEP_NS: Nanos = 1_000_000;

/// What happens to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Nothing passes in either direction.
    Cut,
    /// Nothing passes from the client to the target.
    HoldRequests,
    /// Nothing passes from the target to the client.
    HoldReplies,
    /// All bytes are delayed by this much in each direction.
    Delay(Nanos),
    /// The client gets this many bytes in total, and then no more.
    StallAfter(usize),
    /// It is closed, and bytes in flight are lost.
    Reset,
}

/// The connections that a fault covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Links {
    /// Every connection.
    All,
    /// Those to the node with this number.
    To(usize),
    /// Those that the process with this ID has opened. Only [`Proxy::between_nodes`] can tell.
    From(u32),
    /// Those to a node, and those from its process.
    Of(usize, u32),
    /// Those whose first request contains this text.
    Greeting(&'static str),
}

/// The address at which a node is reached through [`Proxy::between_nodes`], on its own ports.
pub fn address_of(number: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, 1 + number as u8)
}

/// A proxy with its thread. Dropping it closes all connections.
pub struct Proxy {
    state: Arc<Mutex<State>>,
    waker: Waker,
    thread: Option<JoinHandle<()>>,
}

impl Proxy {
    /// Starts a proxy without routes.
    pub fn start() -> io::Result<Proxy> {
        let poll = Poll::new()?;
        let waker = Waker::new(poll.registry(), WAKER)?;
        let state = Arc::new(Mutex::new(State {
            registry: poll.registry().try_clone()?,
            routes: Vec::new(),
            links: HashMap::new(),
            link_count: 0,
            fault: None,
            finder: None,
            transfer: Transfer::new(Clock::start()),
            is_over: false,
        }));
        let shared = Arc::clone(&state);
        let thread = thread::Builder::new().name("proxy".into()).spawn(move || serve(poll, &shared))?;
        Ok(Proxy { state, waker, thread: Some(thread) })
    }

    /// Starts a proxy for nodes that listen on these ports of 127.0.0.1, and reach each other at [`address_of`].
    /// Clients connect directly, and are never affected.
    pub fn between_nodes<'a>(ports_by_node: impl IntoIterator<Item = &'a [u16]>) -> io::Result<Proxy> {
        let proxy = Proxy::start()?;
        lock(&proxy.state).finder = Some(SocketFinder::open());
        for (number, ports) in ports_by_node.into_iter().enumerate() {
            for &port in ports {
                proxy.add_route((address_of(number), port).into(), (Ipv4Addr::LOCALHOST, port).into())?;
            }
        }
        Ok(proxy)
    }

    /// Forwards a free loopback port to `target`, where nothing needs to listen yet. Returns that port's address.
    pub fn forward(&self, target: SocketAddr) -> io::Result<SocketAddr> {
        self.add_route((Ipv4Addr::LOCALHOST, 0).into(), target)
    }

    /// Sends later connections to `address` to another target.
    pub fn retarget(&self, address: SocketAddr, target: SocketAddr) {
        let routes = &mut lock(&self.state).routes;
        routes.iter_mut().filter(|route| route.address == address).for_each(|route| route.target = target);
    }

    /// Replaces the current fault.
    pub fn inject(&self, links: Links, fault: Fault) {
        self.set(Some((links, fault)));
    }

    /// Ends the current fault.
    pub fn repair(&self) {
        self.set(None);
    }

    /// The current fault.
    pub fn fault(&self) -> Option<Fault> {
        lock(&self.state).fault.map(|(_, fault)| fault)
    }

    /// Closes each open connection when it is next used, like a firewall that has expired its state.
    pub fn expire_connections(&self) {
        lock(&self.state).links.values_mut().for_each(|link| link.is_expired = true);
    }

    /// Keeps a copy of all bytes from now on, without a limit.
    pub fn record(&self) {
        lock(&self.state).transfer.recorded.get_or_insert_default();
    }

    /// The bytes of all connections and both directions since [`Proxy::record`].
    pub fn recorded(&self) -> Vec<u8> {
        lock(&self.state).transfer.recorded.clone().unwrap_or_default()
    }

    fn add_route(&self, address: SocketAddr, target: SocketAddr) -> io::Result<SocketAddr> {
        let (mut listener, mut state) = (TcpListener::bind(address)?, lock(&self.state));
        state.registry.register(&mut listener, Token(FIRST_ROUTE + state.routes.len()), Interest::READABLE)?;
        let address = listener.local_addr()?;
        state.routes.push(Route { listener, address, target });
        Ok(address)
    }

    fn set(&self, fault: Option<(Links, Fault)>) {
        let mut state = lock(&self.state);
        state.fault = fault;
        state.identify_openers();
        state.forward_where(|_| true);
        // The thread may need another timeout.
        let _ = self.waker.wake();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        lock(&self.state).is_over = true;
        let _ = self.waker.wake();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

struct Route {
    listener: TcpListener,
    address: SocketAddr,
    target: SocketAddr,
}

struct State {
    registry: Registry,
    routes: Vec<Route>,
    /// By number.
    links: HashMap<usize, Link>,
    link_count: usize,
    fault: Option<(Links, Fault)>,
    finder: Option<SocketFinder>,
    transfer: Transfer,
    is_over: bool,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The proxy's thread.
fn serve(mut poll: Poll, state: &Mutex<State>) {
    let mut events = Events::with_capacity(256);
    loop {
        let mut state = lock(state);
        if state.is_over {
            return;
        }
        for event in &events {
            match event.token() {
                WAKER => {}
                Token(token @ FIRST_ROUTE..) => state.accept(token - FIRST_ROUTE),
                Token(number) => state.forward(number),
            }
        }
        let wait_ns = state.forward_delayed();
        drop(state);
        if let Some(rest_ns) = wait_ns.filter(|wait_ns| *wait_ns < POLL_STEP_NS) {
            thread::sleep(Duration::from_nanos(rest_ns));
        }
        // The only possible error is an interruption.
        let _ = poll.poll(&mut events, wait_ns.map(|wait_ns| Duration::from_nanos(wait_ns - wait_ns % POLL_STEP_NS)));
    }
}

impl State {
    /// Accepts the pending connections of a route. Their first events come once they are registered.
    fn accept(&mut self, index: usize) {
        let route = &self.routes[index];
        while let Ok((client, from)) = route.listener.accept() {
            // If the target is down, the client sees its connection closed.
            let Ok(mut link) = Link::open(client, route.address, route.target) else { continue };
            link.client_socket = self.finder.as_mut().and_then(|finder| finder.find(from, route.address));
            if link.register(&self.registry, Token(self.link_count)).is_ok() {
                self.links.insert(self.link_count, link);
                self.link_count += 1;
            }
        }
        self.identify_openers();
    }

    /// Marks the connections of the process that the fault names.
    fn identify_openers(&mut self) {
        let Some((Links::From(pid) | Links::Of(_, pid), _)) = self.fault else { return };
        let sockets = sockets_of(pid);
        let opened = self.links.values_mut().filter(|link| link.client_socket.is_some_and(|it| sockets.contains(&it)));
        opened.for_each(|link| link.opener = Some(pid));
    }

    fn forward(&mut self, number: usize) {
        if self.links.get_mut(&number).is_some_and(|link| !link.forward(self.fault, &mut self.transfer)) {
            self.links.remove(&number);
        }
    }

    fn forward_where(&mut self, is_wanted: impl Fn(&Link) -> bool) {
        self.links.retain(|_, link| !is_wanted(link) || link.forward(self.fault, &mut self.transfer));
    }

    /// Forwards the bytes whose delay is over. Returns the time until the next are due.
    fn forward_delayed(&mut self) -> Option<Nanos> {
        let Some((_, Fault::Delay(_))) = self.fault else { return None };
        let now = self.transfer.clock.now();
        self.forward_where(|link| link.due_at.is_some_and(|due_at| due_at <= now));
        let due_at = self.links.values().filter_map(|link| link.due_at).min()?;
        Some(due_at.saturating_sub(self.transfer.clock.now()))
    }
}

#[cfg(test)]
mod tests;
