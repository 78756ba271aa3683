//! The load generator's event loop: one thread, one ring, many connections.
//!
//! Closed loop: a client sends its next pipeline once the previous one is fully answered, as in redis-benchmark.
//! Open loop: requests are sent on schedule, round-robin over the clients, regardless of outstanding replies.
//!
//! ```text
//! enter: submit sends, wait ---> reap ---> check replies, queue new requests ---> enter
//! ```
//!
//! Invariants
//! - One system call per iteration, regardless of the number of connections.
//! - In cluster mode a client has one connection per node, and the key selects the connection.
//!
//! Absent on purpose: creating sockets and reading clocks. Tests supply fakes.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::SlotMap;
use harness::clock::{Nanos, Time, nanos};
use uring::{Completion, Errno, Event, Op, Ring, Token, Wait};

use super::connection::Connection;
use super::counters::Counters;
use super::protocol::Protocol;
use super::reply::Reply;
use super::schedule::Schedule;
use super::socket::{Handshake, OpenSocket};
use super::workload::{Generator, RequestKind};

/// The clock, stop flag and progress are checked at least this often.
const SLEEP_MAX: Duration = Duration::from_millis(50);
/// Open loop: the loop spins for this long before a request is due.
const AWAKE_NS: Nanos = 100_000;
/// How long to wait for outstanding replies after the last request.
const DRAIN_NS_MAX: Nanos = 10_000_000_000;
/// Open loop: the limit on requests in flight. Further requests are delayed, which counts towards their latency.
const PENDING_MAX: u64 = 1 << 20;
/// Open loop: bursts sent between two polls of the sockets.
const BURSTS_PER_TURN: usize = 64;
/// The error for a connection whose server violates the protocol.
pub const PROTOCOL_ERROR: &str = "reply outside the protocol";
/// The error for a connection that the server closed.
pub const CLOSED: &str = "connection closed by the server";
const COMPLETIONS_PER_TURN: usize = 4096;

/// The configuration of one load thread.
pub struct ThreadConfig {
    /// The wire protocol.
    pub protocol: Protocol,
    /// Closed loop: requests in flight per client. Open loop: requests per burst.
    pub pipeline: u32,
    /// The number of requests to send; `u64::MAX` for a timed run.
    pub budget: u64,
    /// When to stop sending.
    pub deadline: Nanos,
    /// The schedule of an open loop.
    pub pace: Option<Schedule>,
    /// Whether values are compared with what was written.
    pub verifies: bool,
    /// The handshake of each connection.
    pub handshake: Handshake,
    /// Reconnect after this many requests.
    pub reconnect_after: Option<u64>,
    /// The slot map, in cluster mode.
    pub slots: Option<SlotMap>,
    /// The thread has real-time priority, so it wakes on time and must not spin.
    pub is_realtime: bool,
    /// How many requests to keep in `Counters::times`.
    pub times_max: usize,
}

/// Opens a new connection to the node with this index.
pub type Reconnect<'a> = &'a dyn Fn(usize) -> io::Result<OpenSocket>;

/// One thread's share of the load.
pub struct Client<'a, R, T> {
    // Dropped first, so that operations in flight end before their sockets close.
    ring: R,
    time: &'a T,
    config: ThreadConfig,
    open_socket: Reconnect<'a>,
    /// One per client and node; `None` after a connection has failed.
    connections: Vec<Option<Connection>>,
    nodes: usize,
    /// Requests in flight per client.
    in_flight: Vec<u32>,
    next_client: usize,
    /// Open loop: until this time, sending was held back by `PENDING_MAX`.
    held_until: Nanos,
    generator: Generator,
    tally: Counters,
    pending: u64,
    /// Sockets of failed connections, kept open until the ring has ended their operations.
    broken: Vec<OpenSocket>,
    /// The last input of a TLS connection.
    plaintext: Vec<u8>,
    /// Connections with output to send.
    touched: Vec<u32>,
    /// Per connection slot, to ignore late completions of an earlier connection.
    generations: Vec<u32>,
}

impl<'a, R: Ring, T: Time> Client<'a, R, T> {
    /// Creates the loop on open connections. `lines` has one per client and node.
    pub fn new(
        ring: R,
        time: &'a T,
        config: ThreadConfig,
        generator: Generator,
        lines: Vec<OpenSocket>,
        open_socket: Reconnect<'a>,
    ) -> Client<'a, R, T> {
        let nodes = config.slots.as_ref().map_or(1, |slots| slots.nodes().len());
        let count = lines.len();
        let tally = Counters { times: Vec::with_capacity(config.times_max), ..Counters::new() };
        let mut client = Client {
            ring,
            time,
            config,
            open_socket,
            plaintext: Vec::new(),
            connections: lines.into_iter().map(|line| Some(Connection::new(line))).collect(),
            nodes,
            in_flight: vec![0; count / nodes],
            next_client: 0,
            held_until: 0,
            generator,
            tally,
            pending: 0,
            broken: Vec::new(),
            touched: Vec::new(),
            generations: vec![0; count],
        };
        (0..count).for_each(|slot| client.begin(slot));
        client
    }

    /// Runs until done or until `stop` is set. `on_progress_tick` is called periodically with the time and the number
    /// of replies.
    ///
    /// # Errors
    /// The ring failed, or all connections did.
    pub fn run(mut self, on_progress_tick: &dyn Fn(Nanos, u64), stop: &AtomicBool) -> io::Result<Counters> {
        if self.config.pace.is_none() {
            let now = self.time.now();
            (0..self.connections.len() / self.nodes)
                .for_each(|client| self.queue_request(client, self.config.pipeline, now));
        }
        let mut completions = Vec::new();
        let (mut next_look, mut drain_until) = (0, Nanos::MAX);
        loop {
            let now = self.time.now();
            if now >= next_look {
                next_look = now + nanos(SLEEP_MAX);
                on_progress_tick(now, self.tally.answered());
                if now >= self.config.deadline || stop.load(Ordering::Relaxed) {
                    self.config.budget = 0;
                }
            }
            let is_over = self.config.budget == 0;
            if is_over && drain_until == Nanos::MAX {
                drain_until = now + DRAIN_NS_MAX;
            }
            if is_over && (self.pending == 0 || now >= drain_until) {
                self.tally.lost += self.pending;
                return Ok(self.tally);
            }
            self.send_due();
            self.flush();
            self.ring.enter(if is_over { Wait::AtMost(SLEEP_MAX) } else { self.wait() })?;
            self.ring.reap(&mut completions, COMPLETIONS_PER_TURN);
            let now = self.time.now();
            for completion in completions.drain(..) {
                self.complete(completion, now)?;
            }
        }
    }

    /// How long to block for replies. The loop wakes before the next request is due, since lateness would be charged to
    /// the server. Spinning constantly would be worse on a shared CPU, where a thread that never sleeps is preempted
    /// for whole time slices.
    fn wait(&self) -> Wait {
        let Some(pace) = &self.config.pace else { return Wait::AtMost(SLEEP_MAX) };
        let until_due = pace.next_due().saturating_sub(self.time.now());
        match until_due.checked_sub(if self.config.is_realtime { 0 } else { AWAKE_NS }) {
            None | Some(0) => Wait::No,
            Some(sleep) => Wait::AtMost(Duration::from_nanos(sleep).min(SLEEP_MAX)),
        }
    }

    /// Sends the handshake and starts receiving.
    fn begin(&mut self, slot: usize) {
        let Some(connection) = &mut self.connections[slot] else { return };
        let handshake = &self.config.handshake;
        for reply in 0..handshake.replies() {
            connection.queue_request(0, |out, _| {
                if reply == 0 {
                    out.extend_from_slice(handshake.bytes());
                }
                RequestKind::Handshake
            });
        }
        connection.asked = 0;
        self.listen(slot);
        self.touched.push(slot as u32);
    }

    fn listen(&mut self, slot: usize) {
        let token = self.token(slot);
        if let Some(connection) = &mut self.connections[slot] {
            connection.is_receiving = true;
            self.ring.push(token, Op::Recv { socket: connection.line.socket });
        }
    }

    fn token(&self, slot: usize) -> Token {
        Token { slot: slot as u32, generation: self.generations[slot] }
    }

    /// Queues up to `count` requests for one client.
    fn queue_request(&mut self, client: usize, count: u32, since: Nanos) {
        let count = u64::from(count).min(self.config.budget);
        for _ in 0..count {
            let draft = self.generator.draw();
            let node = match &self.config.slots {
                None => 0,
                Some(slots) => slots.node_of(self.generator.name_of(&draft)),
            };
            let slot = client * self.nodes + node;
            let Some(connection) = &mut self.connections[slot] else {
                self.generator.settle(draft.request_kind(), false);
                self.tally.lost += 1;
                continue;
            };
            connection.queue_request(since, |out, keys| self.generator.write(&draft, out, keys));
            self.pending += 1;
            self.in_flight[client] += 1;
            if self.touched.last() != Some(&(slot as u32)) {
                self.touched.push(slot as u32);
            }
        }
        if self.config.budget != u64::MAX {
            self.config.budget -= count;
        }
    }

    /// Open loop: queues the requests that are due.
    fn send_due(&mut self) {
        let Some(mut pace) = self.config.pace.take() else { return };
        for _ in 0..BURSTS_PER_TURN {
            if self.config.budget == 0 {
                break;
            }
            let now = self.time.now();
            if self.pending >= PENDING_MAX {
                self.held_until = now;
                break;
            }
            let Some(client) = self.next_ready() else { break };
            let Some(due) = pace.take_due(now) else { break };
            // Measure send lag from `held_until` at the earliest: a delay caused by too many unanswered requests is the
            // server's fault.
            self.tally.lag_ns.saturating_record(now - due.max(self.held_until));
            self.next_client = client + 1;
            self.queue_request(client, self.config.pipeline, due);
        }
        self.config.pace = Some(pace);
    }

    /// The next client, round-robin, with a usable connection; `None` while all are reconnecting.
    fn next_ready(&self) -> Option<usize> {
        let count = self.connections.len() / self.nodes;
        let stands = |client: &usize| {
            let connection = self.connections[client * self.nodes].as_ref();
            self.nodes > 1 || connection.is_some_and(|connection| !connection.is_closing)
        };
        (0..count).map(|step| (self.next_client + step) % count).find(stands)
    }

    fn flush(&mut self) {
        let mut touched = std::mem::take(&mut self.touched);
        for slot in touched.drain(..) {
            let token = self.token(slot as usize);
            let Some(connection) = &mut self.connections[slot as usize] else { continue };
            if let Some(out) = connection.take_out() {
                self.ring.push(token, Op::Send { socket: connection.line.socket, out });
            }
        }
        self.touched = touched;
    }

    fn complete(&mut self, completion: Completion, now: Nanos) -> io::Result<()> {
        let Completion { token, event } = completion;
        let slot = token.slot as usize;
        let is_current = self.generations[slot] == token.generation && self.connections[slot].is_some();
        match event {
            Event::Received { result: Ok(Some(chunk)), more } => {
                let mut replies = Ok(0);
                if is_current {
                    replies = self.receive(slot, &chunk, now);
                }
                self.ring.recycle(chunk);
                match replies {
                    Ok(replies) if is_current => self.after_replies(slot, replies, more, now),
                    Ok(_) => Ok(()),
                    Err(why) => self.lose(slot, &why),
                }
            }
            Event::Received { .. } | Event::Sent { .. } if !is_current => Ok(()),
            Event::Received { result: Ok(None), .. } if self.is_closing(slot) => self.reopen(slot, now),
            Event::Received { result: Ok(None), .. } => self.lose(slot, CLOSED),
            Event::Received { result: Err(Errno::NO_BUFFERS | Errno::AGAIN | Errno::INTERRUPTED), more } => {
                if !more {
                    self.listen(slot);
                }
                Ok(())
            }
            // A TLS server answers the shutdown with a last record, for which the kernel resets the connection.
            Event::Received { result: Err(_), .. } if self.is_closing(slot) => self.reopen(slot, now),
            Event::Received { result: Err(errno), .. } => self.lose(slot, &describe(errno)),
            Event::Sent { out, result: Ok(_) } => {
                let token = self.token(slot);
                let Some(connection) = &mut self.connections[slot] else { return Ok(()) };
                match connection.sent(out) {
                    Some(out) => self.ring.push(token, Op::Send { socket: connection.line.socket, out }),
                    None => {
                        self.touched.push(token.slot);
                        self.close_if_exhausted(slot);
                    }
                }
                Ok(())
            }
            Event::Sent { result: Err(errno), .. } => self.lose(slot, &describe(errno)),
            Event::Accepted { .. } | Event::Filled { .. } | Event::Read { .. } | Event::Written { .. } => {
                unreachable!("this operation is never submitted")
            }
        }
    }

    fn is_closing(&self, slot: usize) -> bool {
        self.connections[slot].as_ref().is_some_and(|connection| connection.is_closing)
    }

    /// Checks the replies in a received chunk, and returns the number of requests answered.
    fn receive(&mut self, slot: usize, chunk: &uring::Chunk, now: Nanos) -> Result<u32, String> {
        let Client { ring, connections, generator, tally, config, plaintext, .. } = self;
        let Some(connection) = &mut connections[slot] else { return Ok(0) };
        let mut bytes = ring.chunk(chunk);
        if let Some(session) = &mut connection.line.session {
            plaintext.clear();
            session.open(bytes, plaintext).map_err(|failure| format!("TLS error with the server: {failure}"))?;
            bytes = plaintext;
        }
        let mut replies = 0;
        tally.ended_ns = now;
        let received = connection.receive(config.protocol, bytes, |pending, keys, answer| {
            if pending.request_kind == RequestKind::Handshake {
                return tally.count(pending.request_kind, answer, 0, |_| false);
            }
            replies += 1;
            let latency = now.saturating_sub(pending.since);
            tally.timeline.count(pending.since, latency);
            tally.times.extend((tally.times.len() < config.times_max).then_some([pending.since, now]));
            match (pending.request_kind, answer) {
                (RequestKind::GetMany { .. }, Reply::Items(items)) => {
                    tally.count_many(generator.judge(keys.copied(), &items, config.verifies), latency);
                }
                (RequestKind::Get { key, floor }, Reply::Value(value)) => {
                    let is_right = !config.verifies || generator.is_right(key, floor, value);
                    tally.count(pending.request_kind, Reply::Value(value), latency, |_| is_right);
                    if !is_right {
                        tally.keep_wrong(|| generator.explain(key, floor, value));
                    }
                }
                (request_kind, answer) => {
                    if let (Reply::Refused(text), Some(slots)) = (&answer, &mut config.slots) {
                        slots.apply_moved(text);
                    }
                    generator.settle(request_kind, !matches!(answer, Reply::Refused(_)));
                    tally.count(request_kind, answer, latency, |_| false);
                }
            }
        });
        self.pending -= u64::from(replies);
        self.in_flight[slot / self.nodes] -= replies;
        received.map(|()| replies).map_err(|_| PROTOCOL_ERROR.to_owned())
    }

    /// After replies: sends more requests, re-arms the receive, or reconnects.
    fn after_replies(&mut self, slot: usize, replies: u32, more: bool, now: Nanos) -> io::Result<()> {
        if !more {
            self.listen(slot);
        }
        let client = slot / self.nodes;
        let is_due = replies > 0 && self.in_flight[client] == 0 && self.config.pace.is_none();
        if !self.close_if_exhausted(slot) && is_due {
            self.queue_request(client, self.config.pipeline, now);
        }
        Ok(())
    }

    /// True if a connection has reached its request limit. It closes once all replies have arrived.
    fn close_if_exhausted(&mut self, slot: usize) -> bool {
        let Some(requests_max) = self.config.reconnect_after else { return false };
        let Some(connection) = &mut self.connections[slot] else { return false };
        let is_spent = connection.asked >= requests_max;
        if is_spent && connection.is_idle() && !connection.is_closing {
            connection.is_closing = true;
            self.ring.shutdown(connection.line.socket);
        }
        is_spent
    }

    /// Replaces a connection that was closed on purpose.
    fn reopen(&mut self, slot: usize, now: Nanos) -> io::Result<()> {
        self.connections[slot] = None;
        self.generations[slot] = (self.generations[slot] + 1) & 0xff_ffff;
        match (self.open_socket)(slot % self.nodes) {
            Ok(line) => self.connections[slot] = Some(Connection::new(line)),
            Err(error) => return self.lose(slot, &error.to_string()),
        }
        self.tally.reconnects += 1;
        self.begin(slot);
        if self.config.pace.is_none() {
            self.queue_request(slot / self.nodes, self.config.pipeline, now);
        }
        Ok(())
    }

    /// Records a failed connection. The run ends when none is left, with an error if no request was answered.
    #[cold]
    fn lose(&mut self, slot: usize, why: &str) -> io::Result<()> {
        if let Some(connection) = self.connections[slot].take() {
            for request_kind in connection.unanswered() {
                self.generator.settle(request_kind, false);
                self.pending -= 1;
                self.in_flight[slot / self.nodes] -= 1;
                self.tally.lost += 1;
            }
            self.ring.shutdown(connection.line.socket);
            self.broken.push(connection.line);
        }
        self.tally.lose_connection(why);
        // Without one of its nodes, a cluster cannot serve that node's keys, so the run ends.
        if self.nodes == 1 && self.connections.iter().any(Option::is_some) {
            return Ok(());
        }
        if self.tally.answered() == 0 {
            let hint =
                if why == PROTOCOL_ERROR { "; does the server use another protocol? See --protocol" } else { "" };
            return Err(io::Error::other(format!("every connection is lost; the last one: {why}{hint}")));
        }
        self.config.budget = 0;
        Ok(())
    }
}

fn describe(errno: Errno) -> String {
    io::Error::from_raw_os_error(errno.0).to_string()
}
