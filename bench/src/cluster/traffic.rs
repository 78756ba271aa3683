//! Traffic: what all clients share: the clock, the nodes, and the books that they keep of what they were told.
//!
//! Absent on purpose: the history. Clients only queue events for it, so that judging never adds to a gap.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use super::history::{Event, KeyId, Reply, Said};
use super::pulse::Pulse;
use crate::clock::{Clock, Nanos};

/// Latencies that are kept between two faults.
const REDIRECTS_MAX: usize = 1_000_000;

/// See the module.
pub struct Traffic {
    /// Starts with the run.
    pub clock: Clock,
    /// All nodes, those that join later included.
    pub nodes: Vec<SocketAddr>,
    /// How many shards there are.
    pub shard_count: usize,
    books: Mutex<Books>,
    is_over: AtomicBool,
}

/// What the clients were told, and how they are to write.
pub struct Books {
    /// Not yet taken into the history.
    pub events: Vec<Event>,
    /// Of each shard.
    pub pulse: Pulse,
    /// Latencies of the writes that were redirected, from the first try to the acknowledgement.
    pub redirects: Vec<Nanos>,
    /// So many of the first nodes are in the cluster.
    pub member_count: usize,
    /// A planned change is under way: clients retry at once, and send no WAIT, which would hide losses and add pauses.
    pub is_planned: bool,
    /// Shards whose clients write every millisecond at least, so that a pause is measured that closely.
    pub watched: Vec<usize>,
    /// The history has room for more deleted keys.
    pub may_delete: bool,
    next_key: KeyId,
}

impl Traffic {
    /// Between clients and a cluster with so many shards.
    pub fn new(clock: Clock, nodes: Vec<SocketAddr>, shard_count: usize) -> Traffic {
        let books = Books {
            events: Vec::new(),
            pulse: Pulse::new(shard_count),
            redirects: Vec::new(),
            member_count: nodes.len(),
            is_planned: false,
            watched: Vec::new(),
            may_delete: true,
            next_key: 0,
        };
        Traffic { clock, nodes, shard_count, books: Mutex::new(books), is_over: AtomicBool::new(false) }
    }

    /// A key that nobody has used, in the slot of `sibling`: a key that was opened here, or just a `{tag}`.
    pub fn open_key(&self, sibling: &str) -> (KeyId, String) {
        let mut books = self.books();
        let id = books.next_key;
        books.next_key += 1;
        let name = format!("{}:{id}", sibling.split_once(':').map_or(sibling, |(tag, _)| tag));
        books.events.push(Event::Opened(id, name.clone()));
        (id, name)
    }

    /// Notes the latency of a write that was redirected.
    pub fn note_redirect(&self, latency: Nanos) {
        let redirects = &mut self.books().redirects;
        if redirects.len() < REDIRECTS_MAX {
            redirects.push(latency);
        }
    }

    /// The books, for a moment.
    pub fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().expect("nobody panics while writing them")
    }

    /// Notes a reply that has just arrived. The time is read with the books open, so they are in its order.
    pub fn note(&self, shard: usize, key: KeyId, node: SocketAddr, sent: Nanos, said: Said) {
        let mut books = self.books();
        let received = self.clock.now();
        books.events.push(Event::Replied(Reply { key, node, sent, received, said }));
        if matches!(said, Said::Written(..) | Said::Deleted(..)) {
            books.pulse.beat(shard, received);
        }
    }

    /// Tells the clients to go.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// True once the clients are to go.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}
