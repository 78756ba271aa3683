//! `Cache`, the state of one core.
//!
//! ```text
//! prepare ---> prefetch_items -----------------------> execute ---> reply
//! look up, route   slot entry, index bucket, record            Outcome
//! ```
//!
//! The requests of a batch pass each stage together, so that their CPU cache misses overlap. `prepare` and the
//! prefetches have no side effects. State that an earlier request of the batch may change (the selected database,
//! authentication) is read by `execute`.
//!
//! The cache has no sockets, threads or clocks: the server passes the time to `begin_tick`.

use std::io;
use std::sync::Arc;

use item::Key;
use keyspace::{Busy, Change, CoreId, EventNames, Lendable, Routing, Shards};
use l1::{Item, MemoryBudget, MemoryOptions};
use protocol::Reply;

use super::HeldCommands;
use crate::accounts::Accounts;
use crate::acl::CoreAcl;
use crate::cluster::LocalNode;
use crate::config::{CacheSettings, Config};
use crate::copies::HotCopies;
use crate::dispatch::attachment::ScriptCaller;
use crate::dispatch::exec;
use crate::dispatch::room::Verdict;
use crate::dispatch::script::slow;
use crate::dispatch::script::slow::Suspension;
use crate::dispatch::steps::{self, LongWork};
use crate::dispatch::tracking_sync::SyncRounds;
use crate::dispatch::{
    BlockedClients, Effect, Effects, Pause, access, admission, blocking, hotkeys, monitor, notifications, pause, role,
    slots, transaction,
};
use crate::error::CommandError;
use crate::modes::{Modes, cache_mode, read_mode};
use crate::origins::Flights;
use crate::persistence::SaveState;
use crate::pubsub::{Monitors, PubSub, TrackingState};
use crate::replication::{PrimaryRole, ReplicaRole, Replication};
use crate::scripting::{ScriptCache, Scripts};
use crate::session::{ClientIndex, ClientOrigin, Clients, Session};
use crate::ssd::DiskFetches;
use crate::stats::{
    CommandLog, HotKeys, Incident, Incidents, LatencyMonitor, LogKind, MemcacheState, PublishedStatus, Rates,
    ServerInfo, Statistics, Stopwatch, Timing,
};
use crate::time::Now;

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

/// The state of one core: its shards, clients and subsystems.
pub struct Cache {
    /// This core's shards, and any that it has borrowed.
    pub shards: Lendable,
    pub(crate) clients: Clients,
    pub(crate) acl: CoreAcl,
    pub(crate) statistics: Statistics,
    pub(crate) timing: Timing,
    /// Indexed by `LogKind`. They have entries only on `LOG_CORE`.
    pub(crate) command_logs: [CommandLog; LogKind::ALL.len()],
    /// What PINION STATUS replies.
    pub status: PublishedStatus,
    /// The last advice, as text and as JSON.
    pub advice: [PublishedStatus; 2],
    pub(crate) latency: LatencyMonitor,
    pub(crate) rates: Rates,
    pub(crate) hot: HotKeys,
    pub(super) copies: HotCopies,
    pub(crate) now: Now,
    pub(crate) settings: CacheSettings,
    pub(crate) server_info: ServerInfo,
    /// A copy of `server_info` from the last CONFIG RESETSTAT. Counters are reported relative to it.
    pub(crate) server_info_at_reset: ServerInfo,
    /// Peak memory use over all samples, in bytes.
    pub(crate) used_bytes_max: u64,
    pub(crate) config: Box<dyn Config>,
    pub(crate) memcache: MemcacheState,
    /// Bits of `cache_mode`; usually none.
    pub(crate) modes: Modes,
    pub(crate) pause: Option<Pause>,
    pub(crate) wakes: u64,
    pub(crate) wake_at_us: Option<u64>,
    pub(crate) blocked: BlockedClients,
    pub(crate) monitors: Monitors,
    /// Subscriptions.
    pub pubsub: PubSub,
    pub(crate) tracking: TrackingState,
    pub(super) sync_rounds: SyncRounds,
    /// Requests that wait for the SSD.
    pub fetches: DiskFetches,
    /// Predictive prefetch, if it is on.
    pub predictor: Option<keyspace::successors::Predictor>,
    /// Requests that wait for origins.
    pub flights: Flights,
    /// Lua states and the slow script.
    pub scripts: Scripts,
    /// What a slow script or a suspended transaction keeps outside `scripts`.
    pub(super) suspension: Suspension,
    /// Commands that run in steps.
    pub(crate) long: LongWork,
    /// Snapshot state, shared by all cores.
    pub saves: SaveState,
    /// The link to a primary, shared by all cores.
    pub replica_role: ReplicaRole,
    /// This server's replicas, shared by all cores.
    pub primary_role: PrimaryRole,
    /// This core's replication state.
    pub replication: Replication,
    /// This core's view of the cluster.
    pub cluster: LocalNode,
    pub(crate) effects: Effects,
    /// Memory held by all transactions and watches, in bytes.
    pub(crate) transaction_bytes: usize,
    /// The memory that is not data.
    pub accounts: Accounts,
    pub(super) held_commands: HeldCommands,
    /// Replies are limited by `unread_bytes_max` instead of their client's limit.
    pub lacks_reply_memory: bool,
    /// Reads with large replies wait.
    pub(super) holds_large_reads: bool,
    /// The running command is a read that waits if its reply turns out large. It clears this if so.
    pub(super) is_trying_read: bool,
    /// Whether the running script or transaction may use memory.
    pub(crate) verdict: Verdict,
    /// The id of the real client while `ClientIndex::PROXY` runs a command on its behalf, for example for a script or
    /// another core.
    pub(crate) proxied_id: u64,
    /// The client of the script that is about to start, if it is on another core.
    pub(super) script_caller: Option<ScriptCaller>,
    /// Requests are being served during a loan that was not taken for them.
    pub(super) is_sharing_loan: bool,
    /// The request is forwarded even if this core has its keys, because it has to follow an earlier one.
    pub forwards_all: bool,
    /// The memory of the MSET parts that this core has admitted, and that may not have run. The server lowers it.
    pub admitted_part_bytes: u64,
    /// Bits of `read_mode`; usually none.
    pub(super) read_modes: Modes,
    pub(super) host_memory_bytes: u64,
    /// A reusable buffer for building values; unused between commands.
    pub(crate) scratch: Vec<u8>,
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
        let mut cache = Cache {
            shards: Lendable::new(options.shards(&settings)?),
            clients: Clients::new(options.core, options.core_count, Arc::clone(&acl.node)),
            acl,
            statistics: Statistics::default(),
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
            now: Now::default(),
            settings,
            server_info: ServerInfo::default(),
            config: options.config,
            memcache: MemcacheState::default(),
            modes: Modes::default(),
            pause: None,
            wakes: 0,
            wake_at_us: None,
            blocked: BlockedClients::default(),
            monitors: Monitors::default(),
            pubsub: PubSub::default(),
            tracking: TrackingState::default(),
            sync_rounds: SyncRounds::default(),
            fetches: DiskFetches::default(),
            predictor: None,
            flights: Flights::default(),
            scripts: Scripts::new(options.script_cache, options.routing.seed.wrapping_add(options.core.index() as u64)),
            suspension: Suspension::default(),
            long: LongWork::default(),
            saves: options.saves,
            replica_role: options.replica_role,
            primary_role: options.primary_role,
            replication: Replication::default(),
            cluster: LocalNode::default(),
            effects: Effects::default(),
            transaction_bytes: 0,
            accounts: Accounts::default(),
            held_commands: HeldCommands::None,
            lacks_reply_memory: false,
            holds_large_reads: false,
            is_trying_read: false,
            verdict: Verdict::None,
            proxied_id: 0,
            script_caller: None,
            is_sharing_loan: false,
            forwards_all: false,
            admitted_part_bytes: 0,
            read_modes: Modes::default(),
            scratch: Vec::new(),
            host_memory_bytes: options.host_memory_bytes,
        };
        cache.derive_first_state(options.core_count);
        Ok(cache)
    }

    /// Sets what follows from the settings that the cache starts with.
    fn derive_first_state(&mut self, core_count: usize) {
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
        if self.wake_at_us.is_some() {
            pause::expire(self);
        }
        if self.blocked.next_deadline_us().is_some_and(|us| us <= now.mono_us) {
            blocking::expire(self);
        }
        if self.modes.any(cache_mode::HOLDS_KEYS) {
            steps::refresh_holds(self);
        }
        if self.monitors.is_muted() {
            self.monitors.unmute(&mut self.modes, self.now, &self.statistics, &self.timing);
        }
    }

    /// Takes back the shards that this core has lent, and applies the state changes that the borrower made.
    pub fn take_back(&mut self, shards: Box<Shards>) {
        self.shards.take_back(shards);
        if self.modes.any(cache_mode::BUSY) || self.shards.busy() != Busy::No {
            slow::refresh_busy(self);
        }
        role::refresh(self);
        slots::refresh_view(self);
        if self.saves.is_loading() {
            self.set_loading(true);
        }
        hotkeys::count_borrowed_uses(self);
    }

    /// Starts a group of changes and attributes it to `client`, for notifications and client tracking.
    #[cold]
    pub(crate) fn begin_group(&mut self, client: ClientIndex, names: EventNames) {
        let id = if client == ClientIndex::PROXY { self.proxied_id } else { self.clients.get(client).id() };
        self.shards.begin_group(id, names);
    }

    /// Takes the pending effects, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        self.effects.take()
    }

    /// True if there are pending effects.
    #[inline]
    pub fn has_effects(&self) -> bool {
        !self.effects.is_empty()
    }

    /// Creates a session for a new connection.
    pub fn connect(&mut self, origin: ClientOrigin, now: Now) -> ClientIndex {
        self.clients.connect(origin, Arc::clone(self.acl.default_user()), !self.acl.requires_auth, now)
    }

    /// Stops pub/sub messages and invalidations to a client that is about to be disconnected.
    pub(crate) fn stop_pushes(&mut self, client: ClientIndex) {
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

    /// Number of connected clients.
    pub fn client_count(&self) -> usize {
        self.clients.len()
    }

    /// The connections of the clients whose indexes are in this range.
    pub fn connections_of(&self, indexes: [usize; 2]) -> Vec<u32> {
        self.clients.in_range(indexes).map(|session| session.connection).collect()
    }

    /// The session of a connected client.
    #[inline]
    pub fn session(&self, client: ClientIndex) -> &Session {
        self.clients.get(client)
    }

    /// The session of a connected client, for the server to update.
    #[inline]
    pub fn session_mut(&mut self, client: ClientIndex) -> &mut Session {
        self.clients.get_mut(client)
    }

    /// The longest string that a command may create, in bytes: `proto-max-bulk-len`. A replica also accepts anything
    /// that fits in memory from its primary, whose commands are recognised by `now.unix_ms` being 0.
    pub fn string_bytes_max(&self) -> usize {
        let is_replicated = self.is_replica() && self.now.unix_ms == 0;
        if is_replicated {
            self.value_bytes_max().max(self.settings.proto_max_bulk_len as usize)
        } else {
            self.settings.proto_max_bulk_len as usize
        }
    }

    /// The process information that INFO prints, for the server to update.
    pub fn server_info_mut(&mut self) -> &mut ServerInfo {
        &mut self.server_info
    }

    /// When the server started, in Unix seconds.
    pub(crate) fn started_unix_seconds(&self) -> u64 {
        let uptime_ms = self.now.mono_us.saturating_sub(self.server_info.started_us) / 1000;
        self.now.unix_ms.saturating_sub(uptime_ms) / 1000
    }

    /// Applies a change to an item.
    #[inline]
    pub(crate) fn commit(&mut self, change: Change<'_>) -> Result<bool, CommandError> {
        let value_bytes = if let Change::Put { put, .. } = &change { put.value.len() } else { 0 };
        self.shards.commit(change).map_err(|_| self.refusal_of(value_bytes))
    }

    /// The error for a value that was refused for lack of memory.
    #[cold]
    fn refusal_of(&self, value_bytes: usize) -> CommandError {
        let bytes_max = self.value_bytes_max();
        if value_bytes > bytes_max { CommandError::too_long(bytes_max) } else { CommandError::NO_ROOM }
    }

    /// True if shards are to be moved between cores by load; see `Balance`.
    pub fn is_rebalancing(&self) -> bool {
        self.settings.rebalance
    }

    /// Looks a key up for a read command. Counts an access, and a hit or miss.
    #[inline(always)]
    pub(crate) fn read(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if !self.read_modes.is_empty() || self.shards.is_expiry_stopped() {
            return read_slow(self, key);
        }
        self.shards.sample_read(key);
        let item = self.shards.get(key);
        match item {
            Some(_) => self.statistics.counters.keyspace_hits += 1,
            None => self.statistics.counters.keyspace_misses += 1,
        }
        item
    }

    /// Counts an access to a key that a write command has looked at. A change counts by itself.
    /// Returns whether the key exists.
    pub(crate) fn touch(&mut self, key: &Key<'_>) -> bool {
        match self.read_modes.any(read_mode::NO_TOUCH) {
            true => self.shards.peek(key).is_some(),
            false => self.shards.get(key).is_some(),
        }
    }

    /// Looks a key up and counts a hit or miss, but no access.
    pub(crate) fn peek(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.shards.is_expiry_stopped() {
            self.shards.expire_key(key);
        }
        if !self.read_modes.is_empty() {
            notifications::notify_miss(self, key);
        }
        self.shards.sample_read(key);
        let item = self.shards.peek(key);
        match item {
            Some(_) => self.statistics.counters.keyspace_hits += 1,
            None => self.statistics.counters.keyspace_misses += 1,
        }
        item
    }

    /// Writes and counts an error reply.
    #[cold]
    pub(crate) fn reply_error(&mut self, error: &CommandError, reply: &mut Reply<'_>) {
        let lacks_memory = self.lacks_reply_memory && error.is_about_reply_size();
        let error = if lacks_memory { &CommandError::NO_ROOM_FOR_REPLY } else { error };
        self.timing.note_gap();
        self.statistics.error(&error.0);
        if self.now.unix_ms == 0 && self.is_replica() {
            self.replication.apply_state.note_error(&error.0);
        }
        reply.error(&error.0);
    }

    /// The incidents of this core, for the server to record and log.
    pub fn incidents(&mut self) -> &mut Incidents {
        &mut self.effects.incidents
    }

    /// Records an incident, with the client's address as the example.
    #[cold]
    pub fn note_incident(&mut self, incident: Incident, client: ClientIndex) {
        let clients = &self.clients;
        self.effects.incidents.note(incident, || clients.get(client).origin().address.clone());
    }
}

/// The slow path of `read`: CLIENT NO-TOUCH, key-miss notifications, or active expiry turned off.
#[cold]
fn read_slow<'c>(cache: &'c mut Cache, key: &Key<'_>) -> Option<Item<'c>> {
    if cache.read_modes.any(read_mode::NO_TOUCH) {
        return cache.peek(key);
    }
    if cache.shards.is_expiry_stopped() {
        cache.shards.expire_key(key);
    }
    notifications::notify_miss(cache, key);
    cache.shards.sample_read(key);
    let item = cache.shards.get(key);
    match item {
        Some(_) => cache.statistics.counters.keyspace_hits += 1,
        None => cache.statistics.counters.keyspace_misses += 1,
    }
    item
}

/// The default number of shards for a process with `cores` cores.
pub fn shard_count(cores: usize) -> usize {
    const PER_CORE: usize = 4;
    const MIN: usize = 8;
    (cores * PER_CORE).max(MIN)
}
