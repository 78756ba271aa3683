//! A simulated client that connects, sends requests, reads replies and disconnects, according to its `Behavior`.
//!
//! Absent on purpose: checking replies (see `conversation` and `checker`).

use std::net::{Ipv4Addr, SocketAddr};

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use uring::{Peer, Socket};

use crate::behavior::{Behavior, Work};
use crate::change_log::Plant;
use crate::command::Command;
use crate::conversation::Conversation;
use crate::fault_rates::FaultRates;
use crate::memcache::Ask;
use crate::near::{self, Near};
use crate::network::Network;
use crate::trace;
use crate::workload::Workload;

/// Maximum unsent request bytes; at this limit the client stops generating requests.
const OUTBOX_BYTES_MAX: usize = 512 * 1024;

/// The source port of client 0. Client `n` uses this port plus `n`.
pub const PORT_BASE: u16 = 40_000;

/// One client, over all its connections.
pub struct Client {
    /// The requests and replies of the current connection.
    pub conversation: Option<Conversation>,
    number: usize,
    behavior: Behavior,
    workload: Workload,
    password: Option<Bytes>,
    auth: Option<&'static str>,
    /// Request bytes that the socket has not accepted yet.
    outbox: Vec<u8>,
    /// Requests that go out before any other.
    script: Vec<Command>,
    /// It sends no more requests on this connection.
    has_finished: bool,
    /// It half-closes once the outbox is empty.
    ends_after: bool,
    is_calm: bool,
    /// It no longer issues commands that block indefinitely.
    never_blocks: bool,
    /// Messages that it has published on this connection.
    published: u64,
    plant: Option<Plant>,
}

impl Client {
    /// A client that has not connected.
    pub fn new(number: usize, behavior: Behavior, workload: Workload, password: Option<&'static str>) -> Client {
        Client {
            conversation: None,
            number,
            behavior,
            workload,
            password: password.map(|password| Bytes::from_static(password.as_bytes())),
            auth: password,
            outbox: Vec::new(),
            script: Vec::new(),
            has_finished: false,
            ends_after: false,
            is_calm: false,
            never_blocks: false,
            published: 0,
            plant: None,
        }
    }

    /// Injects a bug into this client's handling of push messages, to test that the checks detect it.
    pub fn planted(mut self, plant: Option<Plant>) -> Client {
        self.plant = plant;
        self
    }

    /// The ID of the client's current connection, and the number of messages that it has published on it.
    pub fn published(&self) -> Option<(usize, u64)> {
        let conversation = self.conversation.as_ref().filter(|conversation| !conversation.is_dead)?;
        Some((conversation.link.0, conversation.near.as_ref()?.published))
    }

    /// Makes the client send these commands, one at a time, before any others.
    pub fn with_script(mut self, script: Vec<Command>) -> Client {
        self.script = script;
        self
    }

    /// Makes it finish its pending requests and not reconnect.
    pub fn calm(&mut self) {
        self.is_calm = true;
        self.behavior.calm();
    }

    /// Makes it disconnect instead of blocking forever.
    pub fn stop_blocking(&mut self) {
        self.never_blocks = true;
    }

    /// True if its oldest request may block forever.
    pub fn waits_for_ever(&self) -> bool {
        self.conversation.as_ref().is_some_and(Conversation::waits_for_ever)
    }

    /// True if it expects no reply and has nothing left to send.
    pub fn is_done(&mut self, network: &Network) -> bool {
        let Some(conversation) = &mut self.conversation else { return self.script.is_empty() };
        let link = network.link(conversation.link);
        if conversation.is_dead || link.client_reset {
            return true;
        }
        if conversation.final_reply.is_some() || link.client_ended || conversation.waits_for_ever() {
            return false;
        }
        conversation.outstanding(link) == 0 && self.outbox.is_empty() && self.script.is_empty()
    }

    /// Takes one random action, or none.
    pub fn step(&mut self, rng: &mut StdRng, network: &mut Network, fault_rates: &FaultRates) {
        self.leave_what_is_over(network);
        if self.conversation.is_none() {
            if !self.is_calm && rng.random_bool(0.2) || !self.script.is_empty() {
                self.connect(rng, network, fault_rates);
            }
            return;
        }
        self.ask(rng, network);
        self.write(rng, network, fault_rates);
        self.read(rng, network);
        self.misbehave(rng, network, fault_rates);
    }

    /// Disconnects, cleanly or abruptly.
    pub fn leave(&mut self, rng: &mut StdRng, network: &mut Network) {
        let Some(conversation) = &self.conversation else { return };
        let link = network.link(conversation.link);
        if link.client_ended || link.client_reset || link.server_closed {
            return;
        }
        match rng.random_range(0..3) {
            0 => network.reset(conversation.link, true),
            _ => network.end(conversation.link),
        }
    }

    fn connect(&mut self, rng: &mut StdRng, network: &mut Network, fault_rates: &FaultRates) {
        let is_memcached = self.behavior.work == Work::Memcached;
        let is_unix = !is_memcached && rng.random_bool(0.2);
        let is_stranger = !is_unix && rng.random_bool(self.behavior.is_remote);
        let port = PORT_BASE + u16::try_from(self.number).expect("few clients");
        let ip = if is_stranger { Ipv4Addr::new(192, 0, 2, 1) } else { Ipv4Addr::LOCALHOST };
        let peer = if is_unix { Peer::Unix } else { Peer::Inet(SocketAddr::from((ip, port))) };
        let window = rng.random_range(fault_rates.client_window.0..=fault_rates.client_window.1);
        let link = network.connect(Socket(if is_memcached { 2 } else { i32::from(is_unix) }), peer, window);
        trace::line(|| format!("client {} connects as link {}: {:?}", self.number, link.0, self.behavior));
        let must_be_refused = is_stranger && self.password.is_none();
        let conversation = Conversation::new(link, must_be_refused, self.workload.may_be_refused());
        let conversation = conversation.in_parts(self.workload.has_parts());
        let conversation = conversation.with_reply_limit(self.workload.may_be_truncated());
        self.conversation = Some(if is_memcached { conversation.in_memcached() } else { conversation });
        self.outbox.clear();
        (self.has_finished, self.ends_after) = (false, false);
        self.workload.reconnect();
        if let (Some(password), true) = (self.auth, is_memcached) {
            self.send(rng, Command::Memcache(Ask::Auth(password)));
        } else if let Some(password) = self.password.clone() {
            let name = Bytes::from_static(b"AUTH");
            if rng.random_bool(0.3) {
                self.send(rng, Command::Wrong(vec![Bytes::from_static(b"GET"), Bytes::from_static(b"k0")], "NOAUTH "));
            }
            self.send(rng, Command::Any(vec![name, password]));
        }
        self.published = 0;
        if self.workload.has_tracking && !is_memcached && !must_be_refused && self.behavior.work != Work::Idle {
            self.begin_tracking(rng);
        }
    }

    /// Enables client tracking and subscribes to the shared channel.
    fn begin_tracking(&mut self, rng: &mut StdRng) {
        let any = |words: &[&str]| Command::Any(words.iter().map(|w| Bytes::copy_from_slice(w.as_bytes())).collect());
        self.send(rng, Command::Hello(3));
        match rng.random_range(0..4) {
            0 => self.send(rng, any(&["CLIENT", "TRACKING", "ON", "BCAST"])),
            _ => self.send(rng, any(&["CLIENT", "TRACKING", "ON"])),
        }
        if !self.workload.may_be_refused() {
            self.send(rng, any(&["SUBSCRIBE", near::CHANNEL]));
        }
        if let Some(conversation) = &mut self.conversation {
            conversation.near = Some(Near::new(self.plant));
        }
    }

    fn ask(&mut self, rng: &mut StdRng, network: &Network) {
        let Some(conversation) = &mut self.conversation else { return };
        if self.has_finished || conversation.is_dead || conversation.final_reply.is_some() {
            return;
        }
        let link = network.link(conversation.link);
        if link.client_reset || link.client_ended {
            return;
        }
        let outstanding = conversation.outstanding(link);
        if let Some(command) = self.script.first().cloned() {
            if outstanding == 0 {
                self.script.remove(0);
                self.send(rng, command);
            }
            return;
        }
        if self.behavior.work == Work::Idle
            || outstanding >= self.behavior.pipeline_max
            || !rng.random_bool(self.behavior.eager)
        {
            return;
        }
        let cas_read = conversation.cas_read.clone();
        let mut cursor = (outstanding == 0).then_some(conversation.cursor);
        for _ in 0..rng.random_range(1..=self.behavior.pipeline_max - outstanding) {
            if self.outbox.len() >= OUTBOX_BYTES_MAX || self.has_finished {
                return;
            }
            let command = if self.behavior.work == Work::Memcached {
                self.workload.next_memcached(rng, &self.behavior, cas_read.as_ref())
            } else {
                self.workload.next(rng, &self.behavior, cursor, network.links().len())
            };
            let may_publish = self.workload.has_tracking && !self.workload.may_be_refused();
            let command = match (command, self.conversation.as_ref().map(|conversation| conversation.link.0)) {
                (Command::Ping(None), Some(link)) if may_publish => {
                    self.published += 1;
                    Near::message(link, self.published)
                }
                (command, _) if near::is_sync(&command) => Near::sync(self.plant),
                // In RESP2 a subscriber may not send other commands.
                (Command::Hello(2), _) if may_publish => Command::Hello(3),
                (command, _) => command,
            };
            // One SCAN at a time, since each step needs the previous cursor.
            if matches!(command, Command::Scan(..)) {
                cursor = None;
            }
            self.send(rng, command);
        }
    }

    fn send(&mut self, rng: &mut StdRng, command: Command) {
        let Some(conversation) = &mut self.conversation else { return };
        let mut wire = command.encode();
        if self.workload.has_scripts && rng.random_bool(0.5) && self.workload.may_send_as_script(&command) {
            wire = crate::script_form::encode(&command, rng, self.workload.may_be_refused()).unwrap_or(wire);
        } else if rng.random_bool(self.behavior.inline) {
            wire = command.encode_inline().unwrap_or(wire);
        }
        self.has_finished = matches!(command, Command::Quit | Command::Broken(_) | Command::Memcache(Ask::Quit));
        conversation.ask(command, &wire);
        self.outbox.extend_from_slice(&wire);
        if self.has_finished && rng.random_bool(0.5) {
            // The server must ignore anything after the final request: no reply is expected, and no key may change.
            self.outbox.extend_from_slice(b"*3\r\n$6\r\nAPPEND\r\n$2\r\nk0\r\n$6\r\nunseen\r\n");
        }
        if !self.has_finished && rng.random_bool(self.behavior.ends_after) {
            (self.has_finished, self.ends_after) = (true, true);
        }
    }

    fn write(&mut self, rng: &mut StdRng, network: &mut Network, fault_rates: &FaultRates) {
        let Some(conversation) = &self.conversation else { return };
        let count = self.outbox.len().min(self.behavior.write_max);
        if count == 0 {
            return;
        }
        let count = if self.is_calm { count } else { rng.random_range(1..=count) };
        let taken = network.write(conversation.link, &self.outbox[..count], fault_rates.server_window);
        self.outbox.drain(..taken);
        if network.link(conversation.link).server_closed {
            self.outbox.clear();
        }
        if self.ends_after && self.outbox.is_empty() {
            self.ends_after = false;
            network.end(conversation.link);
        }
    }

    fn read(&mut self, rng: &mut StdRng, network: &mut Network) {
        let Some(conversation) = &self.conversation else { return };
        if !rng.random_bool(self.behavior.reads) {
            return;
        }
        let limit = if self.is_calm { usize::MAX } else { rng.random_range(1..=self.behavior.read_max) };
        network.read(conversation.link, limit);
    }

    fn misbehave(&mut self, rng: &mut StdRng, network: &mut Network, fault_rates: &FaultRates) {
        let Some(conversation) = &self.conversation else { return };
        let link = network.link(conversation.link);
        if link.client_reset || link.server_closed {
            return;
        }
        if rng.random_bool(self.behavior.resets) {
            network.reset(conversation.link, rng.random_bool(fault_rates.reset_keeps_bytes));
            return;
        }
        // Most clients close when the server has; some never do.
        if link.is_over_for_client() && !link.client_ended && rng.random_bool(if self.is_calm { 1.0 } else { 0.1 }) {
            network.end(conversation.link);
            return;
        }
        // A client that is blocked without a timeout might never be woken, so it sometimes disconnects.
        let leaves = match (self.is_calm, self.never_blocks) {
            (false, _) => 0.02,
            (true, never_blocks) => f64::from(u8::from(never_blocks)),
        };
        if conversation.waits_for_ever() && rng.random_bool(leaves) {
            match rng.random_bool(0.5) {
                true => network.reset(conversation.link, rng.random_bool(fault_rates.reset_keeps_bytes)),
                false if !link.client_ended => network.end(conversation.link),
                false => {}
            }
            return;
        }
        // Sometimes half-close in the middle of a request, dropping the rest of the outbox.
        if !link.client_ended && rng.random_bool(self.behavior.ends) {
            network.end(conversation.link);
        }
    }

    /// Forgets a connection that both ends have closed.
    fn leave_what_is_over(&mut self, network: &mut Network) {
        let Some(conversation) = &self.conversation else { return };
        let link = network.link(conversation.link);
        let over = link.server_closed && (link.is_over_for_client() || link.client_reset);
        if over && conversation.is_dead {
            network.link_mut(conversation.link).stream = Vec::new();
            self.conversation = None;
            self.outbox.clear();
        }
    }
}
