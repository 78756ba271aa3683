//! A server of real reactors on rings without faults, for models that choose when each core runs.

mod replication;
mod ring;

use cache::{
    Cache, CacheOptions, CacheSettings, CoreId, MemoryBudget, PrimaryRole, ReplicaRole, Routing, SaveState,
    ScriptCache, shard_count,
};
use protocol::Protocol;
use reactor::{BUDGET_NS, Core, Listener, Loads, LoanTable, Mesh, MeshPort, Reactor, Scope};
use uring::RingHandle;

pub use self::replication::{Feed, Follower};
pub use self::ring::{CONNECTIONS_PER_CORE, MEMCACHED_LISTENER, PRIMARY_WIRE, PromptRing, RESP_LISTENER};
use crate::terms::SimSettings;
use crate::time::{SimClock, VirtualTime};

const MEMORY_BYTES_PER_CORE: u64 = 64 << 20;

/// One core of such a server.
pub type PromptCore = Reactor<PromptRing, SimClock>;

/// The routing of a standalone server.
pub fn routing() -> Routing {
    Routing::with_seed(1)
}

/// Creates a core for each port. `settings` gets ample memory and no save points.
pub fn cores(ports: Vec<MeshPort>, settings: &CacheSettings, time: &VirtualTime) -> Vec<PromptCore> {
    let host = Host { memory_bytes_per_core: MEMORY_BYTES_PER_CORE, stopwatch: || 0, budget_ns: BUDGET_NS };
    cores_on(host, ports, settings, time)
}

/// What the cores run on.
#[derive(Clone, Copy)]
pub struct Host {
    /// Each core's share of `maxmemory`.
    pub memory_bytes_per_core: u64,
    /// The clock that times commands, in nanoseconds.
    pub stopwatch: fn() -> u64,
    /// The budget of a tick by that clock.
    pub budget_ns: u64,
}

/// Like `cores`, on another host.
pub fn cores_on(host: Host, ports: Vec<MeshPort>, settings: &CacheSettings, time: &VirtualTime) -> Vec<PromptCore> {
    families::register();
    let core_count = ports.len();
    let maxmemory = host.memory_bytes_per_core * core_count as u64;
    let (loads, loan_table, memory_budget) =
        (Loads::new(core_count), LoanTable::default(), MemoryBudget::new(core_count));
    let (script_cache, saves) = (ScriptCache::default(), SaveState::default());
    let (replica_role, primary_role) = (ReplicaRole::default(), PrimaryRole::default());
    let terms = SimSettings {
        clients_max: 10_000,
        memory_bytes: maxmemory,
        budget_ns: host.budget_ns,
        large_bytes_max: maxmemory as usize / 4,
        ..SimSettings::generous()
    };
    let cores = ports.into_iter().enumerate().map(|(number, port)| {
        let options = CacheOptions {
            routing: routing(),
            shard_count: shard_count(core_count),
            core: CoreId(number as u16),
            core_count,
            host_memory_bytes: maxmemory,
            config: Box::new(CacheSettings { maxmemory, save: <_>::default(), ..settings.clone() }),
            stopwatch: host.stopwatch,
            memory_budget: memory_budget.clone(),
            script_cache: script_cache.clone(),
            saves: saves.clone(),
            replica_role: replica_role.clone(),
            primary_role: primary_role.clone(),
        };
        let cache = Cache::new(options).expect("the host has memory");
        let mesh = Mesh::new(port, (0..).map(RingHandle).take(core_count).collect(), loads.clone(), loan_table.clone());
        let listeners =
            [(RESP_LISTENER, Protocol::Resp), (MEMCACHED_LISTENER, Protocol::Memcache)].map(|(socket, protocol)| {
                Listener { socket, address: "127.0.0.1:6379".to_owned(), protocol, scope: Scope::Own }
            });
        let mut core = Core::new(cache, terms.connection_limits(), mesh);
        core.progress.is_fatal = true;
        Reactor::new(PromptRing::default(), SimClock(time.clone()), core, listeners.into())
    });
    cores.collect()
}
