//! The thread that accepts TLS connections and performs their handshakes. One handshake costs as much as a hundred
//! requests, so no core does that.
//!
//! ```text
//!   TLS port ------------------> silent --first bytes--> queued --> running --complete--> a core, which is woken
//!   a node's TLS on a plain port --a core hands it over-----^
//! ```
//!
//! Invariants
//! - At most `RUNNING_MAX` handshakes run. The newest queued connection goes first, because under overload the oldest
//!   clients are about to give up.
//! - A peer that stalls delays no other for long: it gives up its place after `STALLED_US`, and is closed after
//!   `TIMEOUT_US`. It may only be busy, so it is closed earlier only if such peers exceed `SLOW_BYTES_MAX`.
//! - Connections here and on the cores together stay within `maxclients` plus `BEYOND_MAXCLIENTS`, and in a cluster
//!   the reserve for other nodes.

mod handshake;
mod pending;

use std::io;
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use cache::{Credential, FailedLogin, Incident, Incidents};
use environment::monotonic_ns;
use reactor::{CoreMessage, Listener, Loads, RESERVE, Upgrade, UpgradeSink, WakingSender};
use rustix::buffer::spare_capacity;
use rustix::event::epoll::{self, EventData, EventFlags};
use rustix::event::{EventfdFlags, Timespec, eventfd};
use rustix::fd::OwnedFd;
use settings::LiveSettings;
use tls::Service;

use self::handshake::{Handshake, Step};
use self::pending::Pending;
use crate::admin::event_log::IncidentQueue;

/// Handshakes in progress. Each holds up to 64 KiB of input.
const RUNNING_MAX: usize = 128;
/// How long a peer may take to begin its handshake, and then to complete it.
const TIMEOUT_US: u64 = 10_000_000;
/// How long it keeps its place while other connections wait for one.
const STALLED_US: u64 = 1_000_000;
/// The memory of all handshakes that have given up their places. It fits as many ordinary ones as there can be.
const SLOW_BYTES_MAX: usize = 12 << 20;
/// Connections beyond `maxclients` that get a handshake, so that they can read the error.
const BEYOND_MAXCLIENTS: usize = 16;
/// Connections accepted per listener, handshakes begun, and events handled between two polls.
const ACCEPTS_MAX: usize = 256;
const BEGINS_MAX: usize = 8;
const EVENTS_MAX: usize = 256;
const SLEEP_MAX: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
/// The sleep while connections cannot be accepted.
const ACCEPT_RETRY: Timespec = Timespec { tv_sec: 0, tv_nsec: 10_000_000 };
/// The thread's priority. At this value it gets a quarter of a CPU that it shares with a busy core.
const NICE: i32 = 5;
/// The epoll key of the listeners and of the wake-up. Other keys are the numbers of connections.
const NO_CONNECTION: u64 = 0;

/// A TLS port on one address.
pub struct TlsListener {
    /// The listening socket.
    pub socket: TcpListener,
    /// What its clients speak.
    pub listener: Listener,
    /// The core that serves a direct port.
    pub core: Option<cache::CoreId>,
}

/// Totals since startup.
#[derive(Debug, Default)]
pub struct HandshakeCounts {
    /// Completed handshakes, including resumed ones.
    pub completed: AtomicU64,
    /// Handshakes that resumed a session.
    pub resumed: AtomicU64,
    /// Handshakes that failed or timed out.
    pub failed: AtomicU64,
}

/// The parts of the server that the thread uses.
pub struct HandshakerParts {
    /// The settings, with the TLS configuration.
    pub live: LiveSettings,
    /// The connection counts of the cores.
    pub loads: Loads,
    /// The inbox of each core.
    pub cores: Vec<WakingSender>,
    /// Takes failed handshakes to the log.
    pub incidents: IncidentQueue,
    /// The counters for INFO.
    pub counts: Arc<HandshakeCounts>,
    /// The CPUs that the cores run on.
    pub busy_cpus: Vec<usize>,
    /// Returns true once all cores have stopped serving.
    pub has_ended: Box<dyn Fn() -> bool + Send>,
}

/// The state of the thread.
pub struct Handshaker {
    parts: HandshakerParts,
    listeners: Vec<TlsListener>,
    poller: OwnedFd,
    upgrades: Receiver<Upgrade>,
    pending: Pending<Handshake>,
    incidents: Incidents,
}

/// Passes connections from a core to the thread.
#[derive(Clone)]
pub struct UpgradeSender {
    upgrades: Sender<Upgrade>,
    waker: Arc<OwnedFd>,
}

impl UpgradeSink for UpgradeSender {
    fn send(&mut self, upgrade: Upgrade) {
        // Both fail only once the thread has stopped.
        let _ = self.upgrades.send(upgrade);
        let _ = rustix::io::write(&self.waker, &1_u64.to_ne_bytes());
    }
}

impl Handshaker {
    /// Creates the thread's state.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn new(listeners: Vec<TlsListener>, parts: HandshakerParts) -> io::Result<(Handshaker, UpgradeSender)> {
        let poller = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let waker = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        listeners.iter().try_for_each(|listener| listener.socket.set_nonblocking(true))?;
        for source in listeners.iter().map(|listener| listener.socket.as_fd()).chain([waker.as_fd()]) {
            epoll::add(&poller, source, EventData::new_u64(NO_CONNECTION), EventFlags::IN | EventFlags::ET)?;
        }
        let (sender, upgrades) = mpsc::channel();
        let (pending, incidents) = Default::default();
        let handshaker = Handshaker { parts, listeners, poller, upgrades, pending, incidents };
        Ok((handshaker, UpgradeSender { upgrades: sender, waker }))
    }

    /// Runs until the cores have stopped.
    pub fn run(mut self) {
        yield_to_cores(&self.parts.busy_cpus);
        let (mut events, mut sleep) = (Vec::with_capacity(EVENTS_MAX), SLEEP_MAX);
        while !(self.parts.has_ended)() {
            // The only possible error is an interruption.
            let _ = epoll::wait(&self.poller, spare_capacity(&mut events), Some(&sleep));
            for number in events.drain(..).map(|event| event.data.u64()) {
                if self.pending.has_begun(number) {
                    self.advance(number);
                } else {
                    self.pending.enqueue(number);
                }
            }
            while let Ok(upgrade) = self.upgrades.try_recv() {
                if let Some(number) = self.add(Handshake::for_upgrade(upgrade)) {
                    self.pending.enqueue(number);
                }
            }
            sleep = self.accept();
            self.close_stalled();
            for _ in 0..BEGINS_MAX {
                let Some(number) = self.pending.begin_newest(RUNNING_MAX, now_us()) else { break };
                self.advance(number);
                sleep = Timespec::default();
            }
            self.parts.incidents.add(&mut self.incidents);
        }
    }

    /// Accepts connections while there is room, and returns how long the thread may sleep.
    fn accept(&mut self) -> Timespec {
        let beyond = BEYOND_MAXCLIENTS + if self.parts.live.settings().cluster_enabled { RESERVE } else { 0 };
        let (mut sleep, limit) = (SLEEP_MAX, self.parts.live.settings().maxclients as usize + beyond);
        for index in 0..self.listeners.len() {
            for left in (0..ACCEPTS_MAX).rev() {
                let is_full = self.pending.len() >= limit.saturating_sub(self.parts.loads.total()).max(1);
                let stalled_us = now_us().saturating_sub(STALLED_US);
                if is_full && !self.pending.has_stalled(stalled_us) {
                    return ACCEPT_RETRY;
                }
                let TlsListener { socket, listener, core } = &self.listeners[index];
                match socket.accept() {
                    Ok((socket, peer)) => {
                        let handshake = Handshake::new(socket.into(), peer, listener.clone(), *core, Service::Clients);
                        if is_full
                            && self.pending.take_silent(stalled_us).is_none()
                            && let Some(stalled) = self.pending.take_begun(stalled_us)
                        {
                            self.note_failure(&stalled, "it did not complete the handshake in time");
                        }
                        self.add(handshake);
                    }
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                    Err(error) => {
                        self.incidents.note(Incident::AcceptFailed, || error.to_string());
                        return ACCEPT_RETRY;
                    }
                }
                if left == 0 {
                    sleep = Timespec::default();
                }
            }
        }
        sleep
    }

    fn add(&mut self, handshake: Handshake) -> Option<u64> {
        handshake.stream.set_nonblocking(true).ok()?;
        let key = EventData::new_u64(self.pending.next_number());
        epoll::add(&self.poller, &handshake.stream, key, EventFlags::IN | EventFlags::ET).ok()?;
        Some(self.pending.add(handshake, now_us()))
    }

    fn close_stalled(&mut self) {
        // A port check or a health check connects without sending anything, so that is not logged.
        while self.pending.take_silent(now_us().saturating_sub(TIMEOUT_US)).is_some() {}
        while let Some(mut handshake) = self.pending.take_begun(now_us().saturating_sub(TIMEOUT_US)) {
            // On a busy host, it may be this thread that is late.
            match self.parts.live.tls().current().map(|config| handshake.advance(&config)) {
                Some(Step::Complete) => self.hand_over(handshake),
                _ => self.note_failure(&handshake, "it did not complete the handshake in time"),
            }
        }
        if self.pending.is_crowded(RUNNING_MAX) {
            self.pending.set_aside(now_us().saturating_sub(STALLED_US));
            self.close_excess();
        }
    }

    fn close_excess(&mut self) {
        while let Some(handshake) = self.pending.take_excess(Handshake::bytes, SLOW_BYTES_MAX) {
            self.note_failure(&handshake, "too many handshakes are incomplete");
        }
    }

    /// Continues a running handshake, and hands the connection to a core if it is complete.
    fn advance(&mut self, number: u64) {
        let (Some(handshake), Some(config)) = (self.pending.get(number), self.parts.live.tls().current()) else {
            return;
        };
        let step = handshake.advance(&config);
        if matches!(step, Step::Blocked) {
            let interest = EventFlags::IN | EventFlags::OUT | EventFlags::ET;
            let _ = epoll::modify(&self.poller, &handshake.stream, EventData::new_u64(number), interest);
        }
        let is_over = !matches!(step, Step::Waiting | Step::Blocked);
        match (step, is_over.then(|| self.pending.remove(number)).flatten()) {
            (Step::Complete, Some(handshake)) => self.hand_over(handshake),
            (Step::Failed(error), Some(handshake)) => {
                if tls::Failure::inside(&error).is_some_and(|it| it.is_of_certificate()) {
                    let (credential, address) = (Credential::Certificate, &handshake.peer.to_string());
                    self.parts.live.note_failed_login(FailedLogin { credential, port: "tls", name: b"", address });
                }
                self.note_failure(&handshake, &error.to_string());
            }
            _ if self.pending.is_slow(number) => self.close_excess(),
            _ => {}
        }
        // A core that shares this CPU then waits for one step at most.
        thread::yield_now();
    }

    fn hand_over(&mut self, handshake: Handshake) {
        let _ = epoll::delete(&self.poller, &handshake.stream);
        let HandshakerParts { live, loads, cores, counts, .. } = &self.parts;
        let core = handshake.core.unwrap_or_else(|| loads.least_loaded());
        let user_field = live.settings().tls_auth_clients_user.0;
        let Some(client) = handshake.into_client(user_field) else { return };
        counts.completed.fetch_add(1, Ordering::Relaxed);
        counts.resumed.fetch_add(client.session.is_resumed().into(), Ordering::Relaxed);
        let others = loads.add(core);
        cores[core.index()].send(CoreMessage::TlsClient(Box::new(client), others));
    }

    fn note_failure(&mut self, handshake: &Handshake, why: &str) {
        self.parts.counts.failed.fetch_add(1, Ordering::Relaxed);
        self.incidents.note(Incident::TlsFailed, || format!("{}: {why}", handshake.peer));
    }
}

fn now_us() -> u64 {
    monotonic_ns() / 1000
}

/// Moves this thread to the CPUs that no core uses, if there are any, and lowers its priority. Failures only cost
/// latency.
fn yield_to_cores(busy_cpus: &[usize]) {
    let _ = rustix::process::setpriority_process(None, NICE);
    if let Ok(mut cpus) = rustix::thread::sched_getaffinity(None) {
        busy_cpus.iter().for_each(|cpu| cpus.unset(*cpu));
        // The kernel rejects an empty set.
        let _ = rustix::thread::sched_setaffinity(None, &cpus);
    }
}
