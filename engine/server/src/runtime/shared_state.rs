//! The state that all cores and background threads share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use cache::sample::SampleSender;
use cache::successors::Successors;
use cache::{
    Clustering, KeysTurn, MemoryBudget, Origins, Primary, PrimaryRole, PublishedStatus, ReplicaRole, Routing,
    SaveState, ScriptCache, Territories,
};
use durability::replication::TimedCluster;
use durability::ssd::Storage;
use environment::{Environment, random_name};
use reactor::{HostClock, Loads, LoanTable, Pulse, Pulses, WakingSender};
use settings::Settings;

use crate::admin::event_log::IncidentQueue;
use crate::runtime::barrier::StartupBarrier;
use crate::runtime::shutdown::Shutdown;

/// Handles to the shared state. Requests never touch it.
#[derive(Clone)]
pub struct SharedState {
    /// The environment of the node.
    pub environment: Environment,
    /// The cores wait here before they serve the first client.
    pub barrier: Arc<StartupBarrier>,
    /// The client load of each core.
    pub loads: Loads,
    /// The inbox of each core.
    pub inboxes: Arc<[WakingSender]>,
    /// The loans of all cores.
    pub loan_table: LoanTable,
    /// Maps keys to shards. It must be the same on all cores, because a key is hashed on its client's core, which may
    /// not own the key.
    pub routing: Routing,
    /// The total number of shards.
    pub shard_count: usize,
    /// The files of the SSD tiers, if there are any.
    pub storage: Option<Arc<Storage>>,
    /// The dictionaries for compression.
    pub dictionaries: cache::compression::Dictionaries,
    /// All cores clone this clock, so their timestamps are comparable.
    pub clock: HostClock,
    /// INFO's `run_id`: 40 random hex digits.
    pub run_id: Arc<str>,
    /// The state of a shutdown.
    pub shutdown: Arc<Shutdown>,
    /// Set by the signal handler, and by a core that receives SHUTDOWN.
    pub stop: Arc<AtomicBool>,
    /// The number of cores that have drained (closed all their connections for a shutdown). All exit once the last one
    /// has.
    pub drained: Arc<AtomicUsize>,
    /// Events to be logged with rate limiting, such as wrong passwords and refused connections.
    pub incidents: IncidentQueue,
    /// The CPU that each core is pinned to.
    pub cpus: Arc<[Option<usize>]>,
    /// The address of the HTTP server, if it is listening.
    pub http_address: Option<std::net::SocketAddr>,
    /// Where each core's memory is. `None` in the simulator.
    pub territories: Option<&'static Territories>,
    /// Divides `maxmemory` between the cores.
    pub memory_budget: MemoryBudget,
    /// Which KEYS command may exceed the account of replies.
    pub keys_turn: KeysTurn,
    /// Scripts and functions.
    pub script_cache: ScriptCache,
    /// The state of snapshots.
    pub saves: SaveState,
    /// This server's state as a replica.
    pub replica_role: ReplicaRole,
    /// This server's state as a primary.
    pub primary_role: PrimaryRole,
    /// The cluster state, if this server is a cluster node.
    pub clustering: Option<Clustering>,
    /// The signs of life of the threads.
    pub pulses: Arc<Pulses>,
    /// The read-through origins.
    pub origins: Option<Arc<Origins>>,
    /// The last status sample.
    pub status: PublishedStatus,
    /// The last advice, as text and as JSON.
    pub advice: [PublishedStatus; 2],
    /// Takes the cores' samples to the advisor, if there is one.
    pub samples: Option<SampleSender>,
    /// The table of predictive prefetch, if that is on.
    pub successors: Option<Arc<Successors>>,
    /// Why io_uring is unavailable, if `auto` has fallen back to epoll.
    pub uring_error: Option<Arc<str>>,
}

impl SharedState {
    /// Counts more cores as drained.
    pub fn add_drained(&self, core_count: usize) {
        self.drained.fetch_add(core_count, Ordering::AcqRel);
        self.environment.notify();
    }

    /// This node's cluster with the cores' clock, if it has one.
    pub fn timed_cluster(&self) -> Option<TimedCluster> {
        let (clock, pulses) = (self.clock.clone(), Arc::clone(&self.pulses));
        self.clustering.clone().map(|clustering| TimedCluster { clustering, clock, pulses })
    }

    /// Creates the shared state for cores on `cpus`.
    pub fn new(
        environment: Environment,
        cpus: &[Option<usize>],
        stop: Arc<AtomicBool>,
        seed: u64,
        storage: Option<Arc<Storage>>,
        settings: &Settings,
    ) -> SharedState {
        let shard_count = storage.as_ref().map_or_else(|| settings.shard_count(cpus.len()), |it| it.shard_count());
        let mut routing = Routing::with_seed(seed);
        routing.map = settings.slot_map(shard_count);
        let (saves, replica_role, primary_role) =
            (SaveState::default(), ReplicaRole::default(), PrimaryRole::default());
        primary_role.watch(environment.waker());
        saves.watch(environment.waker());
        replica_role.watch(environment.waker());
        SharedState {
            environment,
            barrier: Arc::new(StartupBarrier::new(environment, cpus.len())),
            loads: Loads::new(cpus.len()),
            inboxes: Arc::default(),
            loan_table: LoanTable::default(),
            memory_budget: MemoryBudget::new(cpus.len()),
            routing,
            shard_count,
            dictionaries: storage.as_ref().map(|it| it.dictionaries.clone()).unwrap_or_default(),
            storage,
            clock: HostClock::new(environment),
            run_id: random_name().into(),
            shutdown: Arc::default(),
            stop,
            drained: Arc::new(AtomicUsize::new(0)),
            incidents: IncidentQueue::default(),
            cpus: cpus.into(),
            http_address: None,
            territories: None,
            keys_turn: KeysTurn::default(),
            script_cache: ScriptCache::default(),
            saves,
            replica_role,
            primary_role,
            clustering: None,
            pulses: Arc::new(Pulses { cores: cpus.iter().map(|_| Pulse::default()).collect(), ..Pulses::default() }),
            origins: None,
            status: PublishedStatus::default(),
            advice: Default::default(),
            samples: None,
            successors: (settings.prefetch_memory > 0).then(|| Successors::new(settings.prefetch_memory)),
            uring_error: None,
        }
    }

    /// The primary to replicate at startup.
    pub fn primary(&self, settings: &Settings) -> Option<Primary> {
        match &self.clustering {
            Some(clustering) => clustering.cluster_state().primary(),
            None => settings.replicaof.clone(),
        }
    }
}
