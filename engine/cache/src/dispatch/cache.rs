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

use std::ops::{Deref, DerefMut};

use interface::{CommandError, Dataset};
use keyspace::{CoreId, EventNames};
use protocol::Reply;

use crate::accounts::Accounts;
use crate::acl::CoreAcl;
use crate::cluster::LocalNode;
use crate::config::Config;
use crate::copies::HotCopies;
use crate::dispatch::handlers::Handlers;
use crate::dispatch::room::Progress;
use crate::dispatch::script::slow::Suspension;
use crate::dispatch::steps::LongCommands;
use crate::dispatch::tracking_sync::SyncRounds;
use crate::dispatch::{BlockedClients, Effect, Effects, KeysTurn, Pause};
use crate::origins::Flights;
use crate::persistence::SaveState;
use crate::pubsub::{Monitors, PubSub, TrackingState};
use crate::replication::{PrimaryRole, ReplicaRole, Replication};
use crate::scripting::Scripts;
use crate::session::{ClientIndex, Clients, Session};
use crate::ssd::DiskFetches;
use crate::stats::{
    CommandLog, HotKeys, Incident, Incidents, LatencyMonitor, LogKind, MemcacheState, PublishedStatus, Rates,
    ServerInfo, Statistics, Timing,
};
use crate::wait::Waits;

/// The state of one core: its shards, clients and subsystems.
// With `dataset` first, passing it to a handler takes no instruction.
#[repr(C)]
pub struct Cache {
    /// The keys. `Cache` dereferences to it; name the field to borrow it together with another one.
    pub dataset: Dataset,
    /// What runs each command, by its index.
    pub(super) handlers: &'static Handlers,
    /// Requests that wait for the SSD.
    pub fetches: DiskFetches,
    /// Calls, times and errors by command.
    pub statistics: Statistics,
    pub(crate) memcache: MemcacheState,
    pub(super) long_commands: LongCommands,
    pub(super) progress: Progress,
    /// The core whose clients these are. While it stands in for another, the shards are that core's.
    pub(crate) core: CoreId,
    /// The sessions.
    pub clients: Clients,
    /// This core's copy of the users.
    pub acl: CoreAcl,
    /// Times the commands of a batch.
    pub timing: Timing,
    /// Indexed by `LogKind`. They have entries only on `LOG_CORE`.
    pub command_logs: [CommandLog; LogKind::ALL.len()],
    /// What PINION STATUS replies.
    pub status: PublishedStatus,
    /// The last advice, as text and as JSON.
    pub advice: [PublishedStatus; 2],
    /// The events of LATENCY.
    pub latency: LatencyMonitor,
    pub(crate) rates: Rates,
    /// Hot key detection, and HOTKEYS START.
    pub hot: HotKeys,
    pub(super) copies: HotCopies,
    /// What the server has published about the process.
    pub server_info: ServerInfo,
    /// A copy of `server_info` from the last CONFIG RESETSTAT. Counters are reported relative to it.
    pub server_info_at_reset: ServerInfo,
    /// Peak memory use over all samples, in bytes.
    pub(crate) used_bytes_max: u64,
    /// All settings of the process.
    pub config: Box<dyn Config>,
    /// The pause in effect; see `refresh_pause`.
    pub(crate) pause: Option<Pause>,
    pub(crate) client_pause: Option<Pause>,
    /// The holds, and the wake-ups of waiting requests.
    pub waits: Waits,
    /// Clients in blocking commands.
    pub blocked: BlockedClients,
    pub(crate) monitors: Monitors,
    /// Subscriptions.
    pub pubsub: PubSub,
    /// Client tracking.
    pub tracking: TrackingState,
    pub(super) sync_rounds: SyncRounds,
    /// Predictive prefetch, if it is on.
    pub predictor: Option<keyspace::successors::Predictor>,
    /// Requests that wait for origins.
    pub flights: Flights,
    /// Lua states and the slow script.
    pub scripts: Scripts,
    /// What a slow script or a suspended transaction keeps outside `scripts`.
    pub(super) suspension: Suspension,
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
    /// What commands have asked the server to do.
    pub effects: Effects,
    /// Memory held by all transactions and watches, in bytes.
    pub transaction_bytes: usize,
    /// The memory that is not data.
    pub accounts: Accounts,
    /// Which KEYS command may exceed the account of replies. A server gives all its cores the same.
    pub keys_turn: KeysTurn,

    /// Replies are limited by `unread_bytes_max` instead of their client's limit.
    pub lacks_reply_memory: bool,
    /// The request that is being admitted was found to remove no value that a reply refers to.
    pub(super) is_removal_checked: bool,
    /// Requests are being served during a loan that was not taken for them.
    pub(super) is_sharing_loan: bool,
    /// The request is forwarded even if this core has its keys, because it has to follow an earlier one.
    pub forwards_all: bool,
    /// The memory of the MSET parts that this core has admitted, and that may not have run. The server lowers it.
    pub admitted_part_bytes: u64,
    pub(super) host_memory_bytes: u64,
    pub(super) inspected_bytes_min: usize,
}

impl Deref for Cache {
    type Target = Dataset;

    #[inline(always)]
    fn deref(&self) -> &Dataset {
        &self.dataset
    }
}

impl DerefMut for Cache {
    #[inline(always)]
    fn deref_mut(&mut self) -> &mut Dataset {
        &mut self.dataset
    }
}

impl Cache {
    /// Starts a group of changes and attributes it to `client`, for notifications and client tracking.
    #[cold]
    pub(crate) fn begin_group(&mut self, client: ClientIndex, names: EventNames) {
        let id = self.clients.acting_id(client);
        self.shards.begin_group(id, names);
    }

    /// True if keys may be on an SSD.
    #[inline]
    pub fn has_tiers(&self) -> bool {
        self.fetches.is_on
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

    /// The process information that INFO prints, for the server to update.
    pub fn server_info_mut(&mut self) -> &mut ServerInfo {
        &mut self.server_info
    }

    /// When the server started, in Unix seconds.
    pub fn started_unix_seconds(&self) -> u64 {
        let uptime_ms = self.now.mono_us.saturating_sub(self.server_info.started_us) / 1000;
        self.now.unix_ms.saturating_sub(uptime_ms) / 1000
    }

    /// True if shards are to be moved between cores by load; see `Balance`.
    pub fn is_rebalancing(&self) -> bool {
        self.settings.rebalance
    }

    /// Writes and counts an error reply.
    #[cold]
    pub fn reply_error(&mut self, error: &CommandError, reply: &mut Reply<'_>) {
        let lacks_memory = self.lacks_reply_memory && error.is_about_reply_size();
        let error = if lacks_memory { &CommandError::NO_ROOM_FOR_REPLY } else { error };
        self.timing.note_gap();
        self.statistics.error(error.as_str());
        if self.is_replaying() && self.is_replica() {
            self.replication.apply_state.note_error(error.as_str());
        }
        reply.error(error.as_str());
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
