//! Two cluster nodes with real reactors, which forward the requests of cluster-unaware clients to each other.
//!
//! ```text
//!   client --> node 0 <==bridges==> node 1 <-- client        faults: refused connects, resets, the ring's own
//! ```
//!
//! Request `n` increments a key of its own by `n`, so every reply identifies its request. MGETs read such keys back.
//!
//! Invariants, checked
//! - Every request gets exactly one reply, in request order, wherever it is executed.
//! - A request fails only if it needs the other node, and only after a link has failed.
//! - Once the faults stop, forwarding recovers.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};

use cache::{Cache, CacheOptions, CacheSettings, ClusterState, Clustering, CoreId, Routing, SlotMap, ViewStore};
use cluster::{Node, NodeId, SLOT_COUNT, View};
use protocol::Protocol;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use reactor::{ConnectRequest, Core, CoreMessage, Listener, Mesh, Reactor, Scope};
use uring::Wait;

use crate::dialer::{self, Bridge, FakeDialer, LISTENER, LISTENER_COUNT, WINDOW_BYTES};
use crate::disks::Ssds;
use crate::fault_rates::{FaultRates, pick};
use crate::network::{LinkId, Network};
use crate::reply::{self, Reply};
use crate::ring::SimRing;
use crate::simulation::Violation;
use crate::terms::SimSettings;
use crate::time::{self, SimClock, VirtualTime};
use crate::trace;

/// Steps with faults.
const STEPS: u64 = 1_500;
/// The longest step. Without faults, every step is this long.
const STEP_US_MAX: u64 = 4_000;
/// Steps in which all outstanding requests must be answered. This outlasts the reply timeout of a link.
const DRAIN_STEPS_MAX: u64 = 20_000;
/// Unanswered requests per client.
const PIPELINE_MAX: usize = 12;
/// Rounds of requests within which forwarding must recover after the faults stop. The first rounds may still fail,
/// because a link can be broken without its node knowing.
const RECOVERY_ROUNDS_MAX: usize = 3;
/// The start of the error for a request whose link has failed.
const LINK_ERROR: &[u8] = b"CLUSTERDOWN The node that serves the keys";

/// What happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Summary {
    /// Values that the other node returned.
    pub forwarded: u64,
    /// Requests that failed because the other node was unreachable.
    pub unreachable: u64,
    /// Requests that failed because their link broke.
    pub interrupted: u64,
    /// Connects that were refused, and links that were reset.
    pub faults: u64,
}

/// The simulated nodes keep no files.
struct NoViewStore;

impl ViewStore for NoViewStore {
    fn save(&self, _: Arc<ClusterState>, _: bool) -> bool {
        true
    }

    fn finish(&self) -> bool {
        true
    }
}

/// A request that has not been answered.
#[derive(Debug)]
enum Expected {
    Increment(u64),
    Values(Vec<u64>),
    Append(u64),
}

/// A node, its only client, and the connections that it has dialed.
pub(crate) struct SimNode {
    pub reactor: Reactor<SimRing, SimClock>,
    pub clustering: Clustering,
    pub inbox: Sender<CoreMessage>,
    dials: Receiver<ConnectRequest>,
    bridges: Vec<Bridge>,
    client: LinkId,
    unsent: Vec<u8>,
    received: Vec<u8>,
    expected: VecDeque<Expected>,
}

impl SimNode {
    fn new(view: &View, number: usize, rng: &mut StdRng, time: &VirtualTime) -> SimNode {
        families::register();
        let (settings, shard_count) = (SimSettings::generous(), cache::shard_count(1));
        let options = CacheOptions {
            routing: Routing { seed: rng.random(), map: SlotMap::default() },
            shard_count,
            core: CoreId(0),
            core_count: 1,
            memory_budget: cache::MemoryBudget::default(),
            host_memory_bytes: 1 << 30,
            config: Box::new(CacheSettings { cluster_proxy: true, ..settings.cache_settings() }),
            stopwatch: time::stopwatch,
            script_cache: Default::default(),
            saves: Default::default(),
            replica_role: Default::default(),
            primary_role: Default::default(),
        };
        let clustering = Clustering::new(Box::new(NoViewStore), ClusterState::new(view.clone(), node_id(number)));
        clustering.extend_lease(u64::MAX, view.epoch());
        let mut cache = Cache::new(options).expect("the host has memory");
        cache.join_cluster(clustering.clone());
        let mut core = Core::new(cache, settings.connection_limits(), Mesh::single_core());
        core.progress.is_fatal = true;
        let ((inbox, messages), (dialer, dials)) = (mpsc::channel(), mpsc::channel());
        core.inbox = Some(messages);
        core.peers.connect = Some(Box::new(FakeDialer(dialer)));
        let disk = Ssds::sound(shard_count).flights();
        let mut ring = SimRing::new(0, rng.random(), FaultRates::of(rng.random()), time.clone(), disk);
        ring.network = Network::new(LISTENER_COUNT);
        let client = dialer::connect(&mut ring.network, LISTENER);
        let address = "127.0.0.1:6379".to_owned();
        let listener = Listener { socket: LISTENER, address, protocol: Protocol::Resp, scope: Scope::Shared };
        let reactor = Reactor::new(ring, SimClock(time.clone()), core, vec![listener]);
        let (bridges, unsent, received, expected) = Default::default();
        SimNode { reactor, clustering, inbox, dials, bridges, client, unsent, received, expected }
    }

    /// Exchanges bytes with the client, and runs a tick.
    fn tick(&mut self) -> Result<(), String> {
        let network = &mut self.reactor.ring().network;
        let count = network.write(self.client, &self.unsent, WINDOW_BYTES);
        self.unsent.drain(..count);
        self.received.extend_from_slice(dialer::unread(network, self.client));
        network.read(self.client, usize::MAX);
        self.reactor.tick(Wait::No).map_err(|error| error.to_string())?;
        self.reactor.ring().breach.take().map_or(Ok(()), Err)
    }
}

/// Both nodes, and what their clients know.
pub(crate) struct TwoNodes {
    pub nodes: [SimNode; 2],
    pub time: VirtualTime,
    pub rng: StdRng,
    /// A list that the clients append to, whose slot and its neighbors migrate.
    pub list: Option<&'static str>,
    /// The elements that were appended, each with the length that the list then had.
    pub appended: Vec<(u64, usize)>,
    /// The probability that a connect is refused.
    refusal_rate: f64,
    /// The probability that a link is reset, per step.
    reset_rate: f64,
    last_number: u64,
    /// The increments that have succeeded.
    stored: Vec<u64>,
    summary: Summary,
}

/// Runs one seed.
///
/// # Errors
/// The first violated invariant. This thread's trace has the events that led to it.
pub fn run(seed: u64) -> Result<Summary, Violation> {
    trace::begin(seed, false);
    TwoNodes::new(seed).run().map_err(Violation)
}

impl TwoNodes {
    pub fn new(seed: u64) -> TwoNodes {
        let (mut rng, time) = (StdRng::seed_from_u64(seed), VirtualTime::default());
        time.pass(1_000_000);
        let node = |number, slots| {
            let mut node = Node::new(node_id(number), 7000 + number as u16);
            (node.ip, node.slots) = ("127.0.0.1".to_owned(), vec![slots]);
            node
        };
        let nodes = vec![node(0, 0..=SLOT_COUNT / 2 - 1), node(1, SLOT_COUNT / 2..=SLOT_COUNT - 1)];
        let view = View::new(1, nodes).expect("each slot has one owner");
        let nodes = [0, 1].map(|number| SimNode::new(&view, number, &mut rng, &time));
        let (refusal_rate, reset_rate) = (pick(&mut rng, &[0.0, 0.5]), pick(&mut rng, &[0.0, 0.005, 0.03]));
        let (list, appended, stored, summary) = Default::default();
        TwoNodes { nodes, time, rng, list, appended, refusal_rate, reset_rate, last_number: 0, stored, summary }
    }

    fn run(mut self) -> Result<Summary, String> {
        for _ in 0..STEPS {
            self.send_some_requests(0.5);
            let step_us = self.rng.random_range(0..STEP_US_MAX);
            self.step(step_us)?;
        }
        self.finish()
    }

    /// Lets each client send a request with this probability.
    pub fn send_some_requests(&mut self, probability: f64) {
        for number in 0..2 {
            if self.nodes[number].expected.len() < PIPELINE_MAX && self.rng.random_bool(probability) {
                self.send_request(number);
            }
        }
    }

    /// Stops the faults, and checks that all requests are answered and new ones succeed.
    pub fn finish(&mut self) -> Result<Summary, String> {
        (self.refusal_rate, self.reset_rate) = (0.0, 0.0);
        self.nodes.iter_mut().for_each(|node| node.reactor.ring().calm());
        self.drain()?;
        for _ in 0..RECOVERY_ROUNDS_MAX {
            // Long enough for a node to dial again after a refused connect.
            self.time.pass(1_000_000);
            let failures = self.summary.unreachable + self.summary.interrupted;
            (0..2 * PIPELINE_MAX).for_each(|index| self.send_request(index % 2));
            self.drain()?;
            if self.summary.unreachable + self.summary.interrupted == failures {
                return Ok(self.summary);
            }
        }
        Err("requests still fail after the faults have stopped".to_owned())
    }

    fn drain(&mut self) -> Result<(), String> {
        for _ in 0..DRAIN_STEPS_MAX {
            if self.nodes.iter().all(|node| node.expected.is_empty()) {
                return Ok(());
            }
            self.step(STEP_US_MAX)?;
        }
        Err(format!("never answered: {:?}", self.nodes.each_ref().map(|node| &node.expected)))
    }

    fn send_request(&mut self, number: usize) {
        let (args, expected) = if !self.stored.is_empty() && self.rng.random_bool(0.3) {
            let keys: Vec<u64> = (0..3).map(|_| pick(&mut self.rng, &self.stored)).collect();
            ([vec!["MGET".to_owned()], keys.iter().map(|n| key(*n)).collect()].concat(), Expected::Values(keys))
        } else {
            self.last_number += 1;
            let n = self.last_number;
            match self.list.filter(|_| self.rng.random_bool(0.4)) {
                Some(list) => (vec!["RPUSH".to_owned(), list.to_owned(), n.to_string()], Expected::Append(n)),
                None => (vec!["INCRBY".to_owned(), key(n), n.to_string()], Expected::Increment(n)),
            }
        };
        ::client::encode(&args, &mut self.nodes[number].unsent);
        self.nodes[number].expected.push_back(expected);
    }

    pub fn step(&mut self, step_us: u64) -> Result<(), String> {
        self.time.pass(step_us);
        for number in 0..2 {
            self.nodes[number].tick()?;
            self.advance_bridges(number);
            self.check_replies(number)?;
        }
        Ok(())
    }

    /// Opens or refuses the connections that node `number` dials, and pumps or resets those that it has.
    fn advance_bridges(&mut self, number: usize) {
        let [node, other] = self.nodes.get_disjoint_mut([number, 1 - number]).expect("the nodes differ");
        let (dialing, serving) = (&mut node.reactor.ring().network, &mut other.reactor.ring().network);
        let post = |token, result| node.inbox.send(CoreMessage::PeerConnected(token, result)).expect("the core runs");
        for request in node.dials.try_iter() {
            if self.rng.random_bool(self.refusal_rate) {
                self.summary.faults += 1;
                post(request.token, Err(io::ErrorKind::ConnectionRefused.into()));
            } else {
                node.bridges.push(Bridge::open(&request, serving));
            }
        }
        for mut bridge in std::mem::take(&mut node.bridges) {
            let breaks = bridge.is_open() && self.rng.random_bool(self.reset_rate);
            if breaks || bridge.is_abandoned(dialing) {
                self.summary.faults += u64::from(breaks);
                bridge.reset(dialing, serving, self.rng.random_bool(0.5));
                continue;
            }
            if let Some(socket) = bridge.pump(dialing, serving, self.time.us()) {
                post(bridge.token, Ok((socket, None)));
            }
            node.bridges.push(bridge);
        }
    }

    fn check_replies(&mut self, number: usize) -> Result<(), String> {
        while let Some((reply, length)) = reply::parse(&self.nodes[number].received).map_err(|error| error.0)? {
            self.nodes[number].received.drain(..length);
            let expected = self.nodes[number].expected.pop_front();
            let is_right = match (&expected, &reply) {
                (Some(Expected::Increment(n)), Reply::Integer(_)) => {
                    self.stored.push(*n);
                    self.is_right(number, *n, &reply)
                }
                (Some(Expected::Increment(n)), _) => self.is_right(number, *n, &reply),
                (Some(Expected::Values(keys)), Reply::Array(values)) if keys.len() == values.len() => {
                    keys.iter().zip(values).all(|(n, value)| self.is_right(number, *n, value))
                }
                // If all keys are in one slot, the request is forwarded whole and fails whole.
                (Some(Expected::Values(keys)), Reply::Error(_)) => self.is_right(number, keys[0], &reply),
                (Some(Expected::Append(n)), Reply::Integer(length)) => {
                    self.appended.push((*n, *length as usize));
                    true
                }
                (Some(Expected::Append(n)), Reply::Error(_)) => self.is_right(number, *n, &reply),
                (Some(Expected::Values(_) | Expected::Append(_)) | None, _) => false,
            };
            if !is_right {
                return Err(format!("node {number} answers {expected:?} with {reply:?}"));
            }
        }
        Ok(())
    }

    /// True if node `number` may give this reply for the key of request `n`.
    fn is_right(&mut self, number: usize, n: u64, reply: &Reply) -> bool {
        let is_remote = usize::from(cache::slot(key(n).as_bytes()) >= SLOT_COUNT / 2) != number;
        let (summary, is_migrating) = (&mut self.summary, self.list.is_some());
        let (is_right, count) = match reply {
            Reply::Integer(value) => (u64::try_from(*value) == Ok(n), &mut summary.forwarded),
            Reply::Bulk(value) => (*value == n.to_string(), &mut summary.forwarded),
            Reply::Error(text) => {
                let is_right = text.starts_with(LINK_ERROR) && (is_remote || is_migrating) && summary.faults > 0
                    || text.starts_with(b"TRYAGAIN") && is_migrating;
                let is_unreachable = text.ends_with(b"cannot be reached");
                (is_right, if is_unreachable { &mut summary.unreachable } else { &mut summary.interrupted })
            }
            _ => return false,
        };
        *count += u64::from(is_remote);
        is_right
    }
}

pub(crate) fn node_id(number: usize) -> NodeId {
    NodeId::parse(&format!("{:040x}", number + 1)).expect("40 hex digits")
}

fn key(n: u64) -> String {
    format!("key:{n}")
}
