//! The events that concern every subsystem of a core: its creation, a new tick, the end of a loan, and a disconnect.

use std::io;
use std::sync::Arc;

use interface::Dataset;
use interface::config::CacheSettings;
use interface::modes::cache_mode;
use interface::time::Now;
use keyspace::{Busy, CoreId, Routing, Shards};
use l1::{MemoryBudget, MemoryOptions};

use crate::accounts::Accounts;
use crate::acl::CoreAcl;
use crate::cluster::LocalNode;
use crate::config::Config;
use crate::copies::HotCopies;
use crate::dispatch::script::slow;
use crate::dispatch::script::slow::Suspension;
use crate::dispatch::tracking_sync::SyncRounds;
use crate::dispatch::{
    BlockedClients, Cache, Effects, access, admission, blocking, exec, handlers, hotkeys, monitor, notifications,
    pause, role, slots, steps, transaction, views,
};
use crate::origins::Flights;
use crate::persistence::SaveState;
use crate::pubsub::{Monitors, PubSub, TrackingState};
use crate::replication::{PrimaryRole, ReplicaRole, Replication};
use crate::scripting::{ScriptCache, Scripts};
use crate::session::{ClientIndex, ClientOrigin, Clients};
use crate::stats::{HotKeys, LatencyMonitor, PublishedStatus, Rates, ServerInfo, Stopwatch, Timing};
use crate::wait::{WaitReason, Waits};

/// The arguments of [`Cache::new`].
pub struct CacheOptions {
    /// Maps keys to slots and hashes.
    pub routing: Routing,
    /// Total number of shards on all cores; see `shard_count`.
    pub shard_count: usize,
    /// The id of this core.
    pub core: CoreId,
    /// Number of cores.
    pub core_count: usize,
    /// Host memory in bytes, which is the limit if `maxmemory` is not set.
    pub host_memory_bytes: u64,
    /// The memory budget, shared by all cores.
    pub memory_budget: MemoryBudget,
    /// The settings of the process.
    pub config: Box<dyn Config>,
    /// The clock that times commands.
    pub stopwatch: Stopwatch,
    /// The script cache, shared by all cores.
    pub script_cache: ScriptCache,
    /// Snapshot state, shared by all cores.
    pub saves: SaveState,
    /// State of the link to a primary, shared by all cores.
    pub replica_role: ReplicaRole,
    /// State of this server's replicas, shared by all cores.
    pub primary_role: PrimaryRole,
}

impl CacheOptions {
    fn shards(&self, settings: &CacheSettings) -> io::Result<Shards> {
        assert!(self.memory_budget.core_count() == self.core_count, "each core has a share of the budget");
        let memory = MemoryOptions {
            limit_bytes: settings.memory_limit(self.host_memory_bytes),
            budget: self.memory_budget.clone(),
            core: self.core.index(),
            policy: settings.maxmemory_policy,
            ..MemoryOptions::default()
        };
        Shards::new(self.shard_count, [self.core.index(), self.core_count], self.routing, memory)
    }
}

impl Cache {
    /// Creates an empty cache. Fails if the operating system refuses the memory.
    pub fn new(options: CacheOptions) -> io::Result<Cache> {
        let settings = options.config.cache_settings();
        let acl = CoreAcl::new(options.config.acl(), options.core);
        let shards = options.shards(&settings)?;
        let mut cache = Cache {
            handlers: handlers::all(),
            fetches: Default::default(),
            statistics: Default::default(),
            memcache: Default::default(),
            long_commands: Default::default(),
            progress: Default::default(),
            core: options.core,
            clients: Clients::new(options.core, options.core_count, Arc::clone(&acl.node)),
            acl,
            timing: Timing::new(options.stopwatch, &settings),
            command_logs: Default::default(),
            status: PublishedStatus::default(),
            advice: Default::default(),
            latency: LatencyMonitor::default(),
            rates: Rates::default(),
            hot: HotKeys::new(&settings),
            copies: HotCopies::default(),
            server_info_at_reset: ServerInfo::default(),
            used_bytes_max: 0,
            server_info: ServerInfo::default(),
            config: options.config,
            pause: None,
            client_pause: None,
            waits: Waits::default(),
            blocked: BlockedClients::default(),
            monitors: Monitors::default(),
            pubsub: PubSub::default(),
            tracking: TrackingState::default(),
            sync_rounds: SyncRounds::default(),
            predictor: None,
            flights: Flights::default(),
            scripts: Scripts::new(options.script_cache, options.routing.seed.wrapping_add(options.core.index() as u64)),
            suspension: Suspension::default(),
            saves: options.saves,
            replica_role: options.replica_role,
            primary_role: options.primary_role,
            replication: Replication::default(),
            cluster: LocalNode::default(),
            effects: Effects::default(),
            transaction_bytes: 0,
            accounts: Accounts::default(),
            keys_turn: Default::default(),

            lacks_reply_memory: false,
            is_removal_checked: false,
            is_sharing_loan: false,
            forwards_all: false,
            admitted_part_bytes: 0,
            host_memory_bytes: options.host_memory_bytes,
            inspected_bytes_min: 0,
            dataset: Dataset::new(shards, settings),
        };
        cache.derive_first_state(options.core_count);
        Ok(cache)
    }

    /// Sets what follows from the settings that the cache starts with.
    fn derive_first_state(&mut self, core_count: usize) {
        self.refresh_inspection();
        self.copies.set_enabled(self.settings.uses_copies(), core_count);
        notifications::update_interest(self);
        admission::refresh_write_error(self);
    }

    /// Starts a tick. `now` is the current time until the next one.
    #[inline(always)]
    pub fn begin_tick(&mut self, now: Now) {
        self.now = now;
        self.shards.begin_tick(now.unix_ms);
        if self.is_clustered() {
            slots::refresh_lease(self);
        }
        if self.acl.is_stale() {
            access::refresh(self);
        }
        if self.waits.next_retry_us().is_some_and(|us| us <= now.mono_us) {
            pause::expire(self);
        }
        if self.blocked.next_deadline_us().is_some_and(|us| us <= now.mono_us) {
            blocking::expire(self);
        }
        if self.waits.held().contains(WaitReason::Key) {
            steps::refresh_holds(self);
        }
        if self.monitors.is_muted() {
            self.monitors.unmute(&mut self.dataset.modes, self.dataset.now, &self.statistics, &self.timing);
        }
    }

    /// Takes back the shards that this core has lent, and applies the state changes that the borrower made.
    pub fn take_back(&mut self, shards: Box<Shards>) {
        self.shards.take_back(shards);
        if self.modes.any(cache_mode::BUSY) || self.shards.busy() != Busy::No {
            slow::refresh_busy(self);
        }
        role::refresh(self);
        views::refresh_view(self);
        if self.saves.is_loading() {
            self.set_loading(true);
        }
        hotkeys::count_borrowed_uses(self);
    }

    /// Creates a session for a new connection.
    pub fn connect(&mut self, origin: ClientOrigin, now: Now) -> ClientIndex {
        self.clients.connect(origin, Arc::clone(self.acl.default_user()), !self.acl.requires_auth, now)
    }

    /// Stops pub/sub messages and invalidations to a client that is about to be disconnected.
    pub fn stop_pushes(&mut self, client: ClientIndex) {
        self.pubsub.unsubscribe_all(&mut self.clients, client);
        self.disable_tracking(client);
        self.clients.forget_id(client);
    }

    /// Ends a session. Its index may be reused.
    pub fn disconnect(&mut self, client: ClientIndex) {
        blocking::abandon(self, client);
        self.scripts.abandon(client);
        if exec::keeps_session(self, client) {
            return self.effects.forget(client);
        }
        transaction::unwatch(self, client);
        transaction::take(self, client);
        monitor::stop(self, client);
        self.pubsub.unsubscribe_all(&mut self.clients, client);
        self.disable_tracking(client);
        self.replication.disconnect(client);
        self.effects.forget(client);
        if let Some(clustering) = self.cluster.clustering().filter(|_| self.clients.get(client).is_peer) {
            clustering.end_imports_of(self.clients.get(client).id());
        }

        self.clients.disconnect(client);
    }
}

/// The default number of shards for a process with `cores` cores.
pub fn shard_count(cores: usize) -> usize {
    const PER_CORE: usize = 4;
    const MIN: usize = 8;
    (cores * PER_CORE).max(MIN)
}
