//! State shared by all clients: the clock, the node addresses, and the log of their replies.
//!
//! Absent on purpose: the consistency checker (`History`). Clients only queue events for it, so that time spent
//! checking never counts as downtime.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};

use harness::clock::{Clock, Nanos};

use super::history::{Event, KeyId, Observed, Reply};
use super::write_stats::WriteStats;

/// The maximum number of redirect latencies kept between two faults.
const REDIRECTS_MAX: usize = 1_000_000;

/// State shared between the clients and the run.
pub struct Traffic {
    /// Starts with the run.
    pub clock: Clock,
    /// All nodes, those that join later included.
    pub nodes: Vec<SocketAddr>,
    /// The number of shards.
    pub shard_count: usize,
    shared: Mutex<Shared>,
    is_over: AtomicBool,
}

/// The clients' observations, and the settings that control their writes.
pub struct Shared {
    /// Events not yet moved to the history.
    pub events: Vec<Event>,
    /// Write rates and gaps.
    pub pulse: WriteStats,
    /// Latencies of the writes that were redirected, from the first try to the acknowledgement.
    pub redirects: Vec<Nanos>,
    /// The first `member_count` nodes are in the cluster.
    pub member_count: usize,
    /// A planned change is in progress. Clients retry at once and skip WAIT, which would hide losses and add pauses.
    pub is_planned: bool,
    /// Shards whose clients write at least every millisecond, to measure pauses at that resolution.
    pub watched: Vec<usize>,
    /// Clients may delete keys, because the consistency checker has room to track more deleted ones.
    pub may_delete: bool,
    next_key: KeyId,
}

impl Traffic {
    /// Creates the state for a cluster with `shard_count` shards.
    pub fn new(clock: Clock, nodes: Vec<SocketAddr>, shard_count: usize) -> Traffic {
        let shared = Shared {
            events: Vec::new(),
            pulse: WriteStats::new(shard_count),
            redirects: Vec::new(),
            member_count: nodes.len(),
            is_planned: false,
            watched: Vec::new(),
            may_delete: true,
            next_key: 0,
        };
        Traffic { clock, nodes, shard_count, shared: Mutex::new(shared), is_over: AtomicBool::new(false) }
    }

    /// Creates an unused key in the slot of `sibling`, which is an earlier key or a bare `{tag}`.
    pub fn open_key(&self, sibling: &str) -> (KeyId, String) {
        let mut shared = self.shared();
        let id = shared.next_key;
        shared.next_key += 1;
        let name = format!("{}:{id}", sibling.split_once(':').map_or(sibling, |(tag, _)| tag));
        shared.events.push(Event::Opened(id, name.clone()));
        (id, name)
    }

    /// Records the latency of a redirected write.
    pub fn note_redirect(&self, latency: Nanos) {
        let redirects = &mut self.shared().redirects;
        if redirects.len() < REDIRECTS_MAX {
            redirects.push(latency);
        }
    }

    /// Locks the shared state.
    pub fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().expect("the lock is not poisoned")
    }

    /// Records a reply that has just arrived. The clock is read under the lock, so events are in time order.
    pub fn note(&self, shard: usize, key: KeyId, node: SocketAddr, sent: Nanos, observed: Observed) {
        let mut shared = self.shared();
        let received = self.clock.now();
        shared.events.push(Event::Replied(Reply { key, node, sent, received, observed }));
        if matches!(observed, Observed::Written(..) | Observed::Deleted(..)) {
            shared.pulse.record_write(shard, received);
        }
    }

    /// Signals the clients to stop.
    pub fn end(&self) {
        self.is_over.store(true, Ordering::Relaxed);
    }

    /// True once the clients should stop.
    pub fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }
}
