//! The replica's side of replication: the thread that connects to the primary and passes its data to the cores.
//!
//! ```text
//!   handshake --> full sync: snapshot --> temporary file --verified--> keys --> each core     (full_sync.rs)
//!             --> stream: commands --socket pair--> first core --replies--> REPLCONF ACK      (apply.rs)
//! ```
//!
//! Invariants
//! - The offset counts a command only after it has run. A partial resync resumes after the last such command, and
//!   never inside a transaction.
//! - A command that fails stops replication, because the replica would otherwise diverge from its primary.

mod apply;
mod commands;
mod full_sync;
mod handshake;
mod in_place;
mod indexes;
mod progress;
mod shard;
mod socket;
mod split;
mod spool;

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use cache::{Clustering, LinkTarget, Primary, PrimaryRole, ReplicaRole, Routing, SaveState};
use client::{Backoff, Connection};
use environment::FOREVER;
use reactor::WakingSender;
use reactor::{Clock, CoreMessage, HostClock};
use settings::LiveSettings;

pub use self::handshake::{Position, PsyncReply, parse_psync_reply};
pub use self::progress::{Outbox, Progress};
use self::shard::ShardLink;
use self::socket::{PrimaryConnection, PrimarySocket};
pub use self::split::Splitter;

use crate::replication::proof::TimedCluster;

/// The delay between reconnects.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay between reconnects in a cluster, where a new primary is ready a moment after its replicas learn of it.
const CLUSTER_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long a cluster primary, which sends ten PINGs a second, may be silent. After a longer partition a new connection
/// is faster than the old one's next retransmission.
const CLUSTER_SILENCE_MIN: Duration = Duration::from_secs(3);
/// The delay after a [`LinkError::Persistent`].
const PERSISTENT_ERROR_DELAY: Duration = Duration::from_secs(60);

/// How long a demoted primary waits for the final position of its own stream.
const FINAL_POSITION_TIMEOUT: Duration = Duration::from_secs(1);
/// Longest reply during the handshake, in bytes.
const HANDSHAKE_REPLY_BYTES_MAX: usize = 16 * 1024;

/// Why the link to the primary ended.
enum LinkError {
    /// A reconnect may succeed.
    Transient(String),
    /// The error will recur until an operator intervenes.
    Persistent(String),
    /// The primary has data that Pinion cannot store. `what` describes it without naming a key; `message` may.
    Unsupported { what: String, message: String },
}

impl From<client::Error> for LinkError {
    fn from(error: client::Error) -> LinkError {
        LinkError::Transient(match error {
            client::Error::Timeout => "timed out waiting for the primary".to_owned(),
            other => other.to_string(),
        })
    }
}

impl From<io::Error> for LinkError {
    fn from(error: io::Error) -> LinkError {
        client::Error::from(error).into()
    }
}

/// The state of the replica thread.
pub struct ReplicaLink {
    replica_role: ReplicaRole,
    primary_role: PrimaryRole,
    saves: SaveState,
    clustering: Option<Clustering>,
    shard: Option<ShardLink>,
    live: LiveSettings,
    routing: Routing,
    inboxes: Vec<WakingSender>,
    position: Position,
    /// The current primary is a Pinion server.
    is_primary_pinion: bool,
    /// This server has an SSD tier and the current primary has none. That primary does not propagate writes to keys
    /// that it lacks, so the SSD's items could become stale.
    must_drop_ssd_items: bool,
    /// The revision of the target whose stream already has, or will have, the items on its SSD.
    ssd_sync_revision: Option<u64>,
    /// During FAILOVER: the revision (change counter) of the REPLICAOF target that points this server at its own
    /// replica. Cleared once that replica is promoted.
    failover_revision: Option<u64>,
    /// The failover target may have received PSYNC FAILOVER.
    may_be_promoted: bool,
    /// A full sync has removed the old data. While the server is also marked as loading, the data is incomplete.
    has_started_load: bool,
    backoff: Backoff,
    /// The previous attempt's error, so that a repeated error is logged once.
    last_error: String,
    /// Connections that have reached the streaming phase so far.
    link_count: u64,
    /// In a cluster, that of the cores.
    clock: HostClock,
    has_ended: Box<dyn Fn() -> bool + Send>,
}

impl ReplicaLink {
    /// Creates the thread's state. `inboxes` are the inboxes of the cores.
    pub fn new(
        (replica_role, primary_role, saves): (ReplicaRole, PrimaryRole, SaveState),
        cluster: Option<TimedCluster>,
        live: LiveSettings,
        routing: Routing,
        inboxes: Vec<WakingSender>,
        has_ended: Box<dyn Fn() -> bool + Send>,
    ) -> ReplicaLink {
        let shard = cluster.clone().map(ShardLink::new);
        let (clustering, clock) = cluster.map(|it| (it.clustering, it.clock)).unzip();
        replica_role.enable();
        primary_role.set_upstream(replica_role.clone());
        let delay = if clustering.is_some() { CLUSTER_RETRY_DELAY } else { RETRY_DELAY };
        ReplicaLink {
            replica_role,
            primary_role,
            saves,
            shard,
            clustering,
            clock: clock.unwrap_or_else(|| HostClock::new(live.environment())),
            live,
            routing,
            inboxes,
            position: Position::default(),
            failover_revision: None,
            is_primary_pinion: false,
            must_drop_ssd_items: false,
            ssd_sync_revision: None,
            may_be_promoted: false,
            has_started_load: false,
            // The first reconnect is immediate, because the primary's backlog is short.
            backoff: Backoff::new(delay, delay).starting_at_zero(),
            last_error: String::new(),
            link_count: 0,
            has_ended,
        }
    }

    /// Replicates from whichever primary is configured, until the server stops.
    pub fn run(mut self) {
        let mut target = self.replica_role.target();
        self.restore_position(&target);
        while !(self.has_ended)() {
            if target.primary.is_some() {
                // No command is in flight here, so the data matches the position.
                self.replica_role.update_stats(target.revision, |stats| stats.applied = self.position.known());
            } else if self.clustering.is_none() {
                // A primary has, by definition, every item that counts. In a cluster, the leader decides first.
                self.replica_role.set_lacks_ssd_items(false);
            }
            let (must_halt, is_loading) = (self.replica_role.must_halt(), self.is_loading_files());
            let delay = match target.primary.clone() {
                Some(_) if must_halt => {
                    let offset = self.position.offset;
                    self.replica_role
                        .update_stats(target.revision, |stats| (stats.has_halted, stats.offset) = (true, offset));
                    self.live.environment().notify();
                    FOREVER
                }
                _ if is_loading => FOREVER,
                Some(primary) => self.attempt(&primary, target.revision),
                None if self.has_partial_data() && self.discard_partial_data(target.revision).is_err() => RETRY_DELAY,
                None => FOREVER,
            };
            self.wait_until(target.revision, delay, || {
                (self.replica_role.must_halt(), self.is_loading_files()) != (must_halt, is_loading)
            });
            let next = self.replica_role.target();
            if next.promotions != target.promotions {
                self.replica_role.tail().retire(self.position.offset);
            }
            self.position.retire_if_promoted(&target, &next, &self.primary_role);
            if next.primary.is_some() && self.position.id.is_empty() {
                self.position = self.own_final_position();
            }
            if next.revision != target.revision {
                (self.failover_revision, self.may_be_promoted) = (next.takes_over.then_some(next.revision), false);
                self.reset_retries();
            }
            target = next;
        }
    }

    /// True during a load other than a full sync.
    fn is_loading_files(&self) -> bool {
        self.saves.is_loading() && !self.has_started_load
    }

    /// Waits for a condition, for a target newer than `revision`, or for the server to stop.
    fn wait_until(&self, revision: u64, timeout: Duration, holds: impl Fn() -> bool) {
        let is_over = || holds() || !self.replica_role.is_current(revision) || (self.has_ended)();
        self.live.environment().wait_until(timeout, is_over);
    }

    /// Waits for the files that are loaded at startup, and resumes from their position if this server has been a
    /// replica since it started.
    fn restore_position(&mut self, target: &LinkTarget) {
        // In a cluster the slots may have changed since the files were written.
        if target.primary.is_none() || target.promotions > 0 || self.clustering.is_some() {
            return;
        }
        self.wait_until(target.revision, FOREVER, || !self.saves.is_loading());
        if let Some(position) = self.replica_role.take_restored() {
            self.position = position.into();
            tracing::info!("the loaded data is at replication offset {}", self.position.offset);
        }
    }

    /// The end of the stream that this server produced as a primary, if any. The new primary may be a former replica,
    /// which accepts a partial resync from there.
    fn own_final_position(&self) -> Position {
        let mut end = None;
        self.live.environment().wait_until(FINAL_POSITION_TIMEOUT, || {
            end = self.primary_role.take_final_position();
            end.is_some()
        });
        end.flatten().map_or_else(Position::default, |(id, offset)| Position { id, offset, database: 0 })
    }

    fn reset_retries(&mut self) {
        self.backoff.reset();
        self.last_error.clear();
    }

    /// Replicates until the link fails, logs the reason, and returns the delay before the next attempt.
    fn attempt(&mut self, primary: &Primary, revision: u64) -> Duration {
        let Err(error) = self.replicate(primary, revision);
        // Undo a failed failover, unless the target may have received PSYNC FAILOVER: it may then already be the
        // primary, so the failover is retried until FAILOVER ABORT.
        if self.failover_revision == Some(revision) && !self.may_be_promoted && self.replica_role.is_current(revision) {
            tracing::warn!("failover to {}:{} failed: this server remains the primary", primary.host, primary.port);
            self.failover_revision = None;
            self.inboxes[0].send(CoreMessage::SetPrimary(None));
        }
        let (now_ms, offset) = (self.clock.now().unix_ms, self.position.offset);
        self.replica_role.update_stats(revision, |stats| {
            if stats.is_connected || stats.down_since_ms == 0 {
                stats.down_since_ms = now_ms;
            }
            (stats.is_connected, stats.is_syncing, stats.has_snapshot) = (false, false, false);
            (stats.is_awaiting_sync, stats.applied) = (false, self.position.known());
            // Publish the final applied offset, which may exceed the last acknowledged one: a failover picks the
            // replica with the highest offset.
            stats.offset = offset;
            stats.unsupported = match &error {
                LinkError::Unsupported { what, .. } => Some(what.clone()),
                LinkError::Transient(_) | LinkError::Persistent(_) => None,
            };
        });
        let is_halted = self.replica_role.must_halt() && !self.replica_role.is_stopping();
        let (message, delay) = match (error, self.backoff.next_delay()) {
            (LinkError::Transient(_), delay) if is_halted => {
                ("replication is paused while the cluster decides which node serves this shard".to_owned(), delay)
            }
            (LinkError::Transient(message), delay) => (message, delay),
            (LinkError::Persistent(message) | LinkError::Unsupported { message, .. }, _) => {
                (format!("{message}; retrying in {} s", PERSISTENT_ERROR_DELAY.as_secs()), PERSISTENT_ERROR_DELAY)
            }
        };
        if message != self.last_error && !(self.has_ended)() && self.replica_role.is_current(revision) {
            tracing::warn!("replica of {}:{}: {message}", primary.host, primary.port);
        }
        self.last_error = message;
        delay
    }

    fn replicate(&mut self, primary: &Primary, revision: u64) -> Result<Infallible, LinkError> {
        let mut link = self.connect(primary, revision)?;
        self.replica_role.update_stats(revision, |stats| stats.is_awaiting_sync = true);
        let reply = match self.failover_revision == Some(revision) {
            true => handshake::psync_failover(&mut link, &self.position, &mut self.may_be_promoted)?,
            false => handshake::psync(&mut link, &self.position)?,
        };
        self.failover_revision = None;
        self.primary_role.set_failing_over(false);
        let is_full_sync = matches!(reply, PsyncReply::FullResync(_));
        match reply {
            PsyncReply::Continue(id) => {
                self.position.id = id.unwrap_or_else(|| self.position.id.clone());
                let offset = self.position.offset;
                tracing::info!("replica of {}:{}: partial resync from offset {offset}", primary.host, primary.port);
            }
            PsyncReply::FullResync(position) => {
                if self.clustering.is_some() && position.id != self.position.id {
                    // A cluster failover compares the replicas' offsets, and this one belongs to another stream. Reduce
                    // it to 1 (has data) or 0 (has none).
                    self.position = Position { offset: self.position.offset.min(1), ..Position::default() };
                }
                self.set_aside_if_diverged(&link, revision)?;
                let replaced = self.clustering.as_ref().filter(|it| it.has_copy()).map(|it| it.copy().position);
                self.replica_role.update_stats(revision, |stats| {
                    (stats.is_syncing, stats.offset) = (true, self.position.offset);
                    stats.replaced = replaced.unwrap_or_default();
                });
                let database = self.full_sync(&mut link, (primary, &position.id), revision)?;
                self.position = Position { database, ..position };
            }
        }
        self.reset_retries();
        let is_receiving_ssd_items = self.expect_ssd_items(is_full_sync, revision);
        self.link_count += 1;
        if let Some(shard) = &mut self.shard {
            shard.note_synced(&self.position.id, self.position.offset, is_full_sync);
        }
        match is_full_sync {
            true => self.replica_role.tail().reset(self.position.offset),
            false => self.replica_role.tail().resume(self.position.offset),
        }
        let (position, now_ms) = (self.position.clone(), self.clock.now().unix_ms);
        self.replica_role.update_stats(revision, |stats| {
            (stats.is_connected, stats.is_syncing, stats.heard_ms) = (true, false, now_ms);
            (stats.link_number, stats.fsynced_offset, stats.is_awaiting_sync) = (self.link_count, 0, false);
            (stats.applied, stats.has_snapshot, stats.apply_error) = (position.known(), false, None);
            (stats.is_receiving_ssd_items, stats.unsupported) = (is_receiving_ssd_items, None);
            (stats.offset, stats.replication_id) = (position.offset, position.id);
            self.clustering.iter().for_each(|clustering| clustering.set_has_copy(true));
        });
        if self.clustering.is_some() {
            link.reader().get_mut().timeout_max = CLUSTER_SILENCE_MIN.max(self.live.settings().lease() * 2);
        }
        self.apply_stream(link.into_reader(), revision)
    }

    /// Call when a link is up. Returns true if the primary has yet to send items from its SSD.
    fn expect_ssd_items(&mut self, is_full_sync: bool, revision: u64) -> bool {
        let has_tier = !self.live.settings().l2_path.is_empty();
        let lacks_them = has_tier && (is_full_sync || self.must_drop_ssd_items || self.replica_role.lacks_ssd_items());
        self.replica_role.set_lacks_ssd_items(lacks_them);
        self.ssd_sync_revision = (!self.must_drop_ssd_items).then_some(revision);
        lacks_them && !self.must_drop_ssd_items
    }

    /// Connects and runs the handshake up to PSYNC.
    fn connect(&mut self, primary: &Primary, revision: u64) -> Result<PrimaryConnection, LinkError> {
        // Cloned so that the settings lock is not held while waiting for the primary.
        let settings = self.live.settings().clone();
        let stream = handshake::connect(primary, &self.live, self.clustering.as_ref())?;
        let handle = stream.shutdown_handle();
        self.replica_role.interrupt_with(revision, Box::new(move || handle.shutdown()));
        let ip = stream.peer_addr().map_or(String::new(), |address| address.ip().to_canonical().to_string());
        self.replica_role.update_stats(revision, |stats| (stats.ip, stats.has_halted) = (ip, false));
        let mut link =
            Connection::new(PrimarySocket::new(stream, self.live.clone(), self.replica_role.clone(), revision));
        link.set_reply_bytes_max(HANDSHAKE_REPLY_BYTES_MAX);
        self.is_primary_pinion = handshake::introduce(&mut link, &self.live, &settings)?;
        self.must_drop_ssd_items = !settings.l2_path.is_empty();
        if self.must_drop_ssd_items && self.is_primary_pinion {
            let asks = self.replica_role.lacks_ssd_items() && self.ssd_sync_revision != Some(revision);
            self.must_drop_ssd_items = !handshake::announce_ssd_tier(&mut link, asks)?;
        }
        self.shard.iter_mut().try_for_each(|shard| shard.introduce(&mut link))?;
        Ok(link)
    }
}
