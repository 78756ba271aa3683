//! The server as its Raft member sees it: the state that the member reports, and the effects of the leader's answers.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use cache::config::Config;
use cache::{Clustering, DiskFault, PrimaryRole, RaftFault, ReplicaLinkStats, ReplicaRole, SaveState};
use cluster::{
    Cause, Deadline, Grant, Health, Healths, Node, Position, Promotion, Report, Status, Timing, UserTable, View,
};
use consensus::{Host, RaftStatus};
use reactor::{Clock, CoreMessage, HostClock, Pulses, WakingSender};
use settings::LiveSettings;

use crate::cluster::dial::Dialer;
use crate::cluster::lost_shard;
use crate::cluster::watchdog::Watchdog;

/// A replica that has heard nothing from its primary for this long misses writes. A primary sends ten PINGs a second.
const LINK_SILENCE_MAX: Deadline = Deadline::new(500, 35);
/// How long a shard stays unavailable, so that its next primary can receive a donor's SSD items.
const SSD_FETCH_MAX: Deadline = Deadline::new(5000, 500);

/// The parts of the server that the member needs.
#[derive(Clone)]
pub struct HostParts {
    /// The shared cluster state.
    pub clustering: Clustering,
    /// The link to this node's primary.
    pub replica_role: ReplicaRole,
    /// This node's replicas.
    pub primary_role: PrimaryRole,
    /// The current settings.
    pub live: LiveSettings,
    /// The inbox of the first core.
    pub first_core: WakingSender,
    /// The clock of the cores.
    pub clock: HostClock,
    /// The state of loads.
    pub saves: SaveState,
    /// The signs of life of the other threads.
    pub pulses: Arc<Pulses>,
    /// The number of cores that have stopped.
    pub drained: Arc<AtomicUsize>,
    /// Set during a shutdown.
    pub stopping: Arc<AtomicBool>,
}

/// The server's implementation of [`Host`].
pub struct ServerHost {
    parts: HostParts,
    /// This node's description at startup.
    described: Node,

    state: Mutex<State>,
    views: Arc<Mutex<Views>>,
}

/// The views on their way to the cores.
#[derive(Default)]
struct Views {
    newest: Option<Arc<View>>,
    /// A job is setting the data aside, and the cores must keep their keys until it has.
    is_held: bool,
}

impl Views {
    fn send(&self, first_core: &WakingSender, clustering: &Clustering) {
        if let Some(view) = self.newest.clone().filter(|_| !self.is_held) {
            first_core.send(CoreMessage::View(view));
            clustering.announce();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the lock is not poisoned")
}

struct State {
    watchdog: Watchdog,
    /// When it began to wait for the SSD items of a donor.
    fetches_ssd_since: Option<Duration>,
    /// A fetch has ended before all SSD items arrived, and no later sync has brought them.
    has_lost_ssd_items: bool,
    /// When it last reported, and the last long gap between two reports.
    reported_at: Duration,
    pause: Option<(Duration, Duration)>,
    has_reported_as_primary: bool,
    /// When it last reported as the writer of its shard.
    wrote_at: Option<Duration>,
    /// The epoch of the last view in a shard that this node has lost.
    lost_shard_in: Option<u64>,
    /// See [`Promotion::missed`].
    missed: Duration,
    /// When the leader last answered a report.
    answered_at: Duration,
}

impl State {
    /// Returns the time since this process was paused, until its link has outlasted the pause. What it reads at first
    /// has waited in its socket, and does not show that it is in sync.
    fn note_report(&mut self, now: Duration, lease: Duration, is_connected: bool) -> Duration {
        let before = std::mem::replace(&mut self.reported_at, now);
        if !before.is_zero() && !lease.is_zero() && now - before > lease {
            self.pause = Some((self.pause.map_or(before, |(began, _)| began), now));
        }
        self.pause.take_if(|(_, ended)| is_connected && now - *ended > LINK_SILENCE_MAX.of(lease));
        self.pause.map_or(Duration::ZERO, |(began, _)| now - began)
    }
}

impl ServerHost {
    pub fn new(parts: HostParts) -> ServerHost {
        let first = parts.clustering.cluster_state();
        let (reported_at, pause, has_reported_as_primary, lost_shard_in, missed, answered_at) = Default::default();
        let watchdog = Watchdog::new(parts.live.environment(), Arc::clone(&parts.pulses));
        let state = State {
            watchdog,
            fetches_ssd_since: None,
            has_lost_ssd_items: false,
            reported_at,
            pause,
            has_reported_as_primary,
            wrote_at: None,
            lost_shard_in,
            missed,
            answered_at,
        };
        let described = first.myself().clone();
        ServerHost { parts, described, state: Mutex::new(state), views: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Updates the readiness that load balancers poll.
    fn update_readiness(&self, link: &ReplicaLinkStats) {
        let HostParts { clustering, clock, .. } = &self.parts;
        let is_leased = clustering.leased_until_us() > clock.mono_us();
        let state = clustering.cluster_state();
        let is_drained = state.myself().weight == 0 && state.myself().slots.is_empty();
        let is_in_sync = link.is_connected && !link.is_receiving_ssd_items;
        clustering.stats().is_ready = if link.primary.is_some() { is_in_sync } else { is_leased && !is_drained };
    }

    /// The time since a replica last heard from its primary; `None` if it has never synced with it.
    fn lag(&self, link: &ReplicaLinkStats) -> Option<Duration> {
        let has_synced = link.is_connected || link.offset > 0 && !link.replication_id.is_empty();
        let now_ms = self.parts.clock.clone().now().unix_ms;
        has_synced.then(|| Duration::from_millis(now_ms.saturating_sub(link.heard_ms)))
    }

    /// Holds the views back while a job sets the data aside, if `view` would make the cores delete the only copy.
    fn keep_data_of_lost_shard(&self, view: &View) {
        let HostParts { clustering, replica_role, clock, .. } = &self.parts;
        let (before, link) = (clustering.cluster_state(), replica_role.stats());
        let is_current =
            clustering.leased_until_us() > clock.mono_us() && (link.primary.is_none() || link.is_connected);
        let Some(owner) = lost_shard::next_owner(&before, view).filter(|_| !is_current && clustering.has_copy()) else {
            return;
        };
        if self.state().lost_shard_in.replace(before.view.epoch()) == Some(before.view.epoch())
            || std::mem::replace(&mut lock(&self.views).is_held, true)
        {
            return;
        }
        replica_role.halt(true);
        let (parts, views, owner, epoch) = (self.parts.clone(), Arc::clone(&self.views), owner.clone(), view.epoch());
        self.parts.live.environment().start_job(move || {
            let HostParts { clustering, replica_role, live, first_core, saves, drained, .. } = parts;
            let (dialer, has_ended) =
                (Dialer { live, clustering: Some(clustering.clone()) }, || drained.load(Ordering::Acquire) > 0);
            let kept = lost_shard::keep_data((&owner, epoch), &dialer, (&saves, &replica_role), has_ended);
            kept.unwrap_or_else(|why| tracing::error!("{why}"));
            let mut views = lock(&views);
            views.is_held = false;
            views.send(&first_core, &clustering);
        });
    }

    fn is_loading_files(&self) -> bool {
        self.parts.saves.is_loading() && !self.parts.clustering.copy().is_loaded
    }

    /// Makes this primary the writer of its shard: the leader grants it a lease only if no replica has more data.
    fn begin_term_if_new(&self) {
        let (clustering, newest) = (&self.parts.clustering, lock(&self.views).newest.clone());
        let own = newest.as_ref().and_then(|view| view.node(self.described.id)).filter(|own| own.primary.is_none());
        let Some((view, own)) = newest.as_ref().zip(own).filter(|_| !self.is_loading_files()) else { return };
        let (shard, mut copy) = (Position::shard_of(own.shard_id()), clustering.copy());
        if !copy.is_writer || copy.position.shard != shard {
            copy.begin_term(shard, view.epoch());
            // A primary has, by definition, every item that counts.
            self.parts.replica_role.set_lacks_ssd_items(false);
        }
        clustering.set_has_copy(true);
    }

    /// Starts or ends a fetch from another replica, and logs for whom the shard waits.
    fn follow_succession(&self, grant: &Grant) {
        let HostParts { clustering, first_core, .. } = &self.parts;
        let before = std::mem::replace(&mut clustering.copy().donor, grant.donor);
        if before.is_some() && grant.donor.is_none() && self.state().fetches_ssd_since.is_some() {
            self.state().has_lost_ssd_items = true;
            tracing::warn!("the fetch from a replica has ended before all its SSD items arrived; the others are lost");
        }
        if before != grant.donor {
            lock(&self.views).send(first_core, clustering);
        }
        let is_news = std::mem::replace(&mut clustering.stats().awaited, grant.awaited) != grant.awaited;
        let state = clustering.cluster_state();
        let awaited = grant.awaited.filter(|id| is_news && *id != state.own).and_then(|id| state.view.node(id));
        let Some(node) = awaited else { return };
        let (host, port, id) = (node.host(), node.port, node.id);
        if grant.donor.is_some() {
            return tracing::info!("fetching the newest writes of this shard from the replica {host}:{port}");
        }
        tracing::warn!(
            "this shard is not served until it has the data of the replica {host}:{port}, which may be newer; if that \
             node is lost, run CLUSTER FORGET {id}"
        );
    }

    fn promotion(&self, lease: Duration, missed: Duration, lacks_ssd_items: bool) -> Promotion {
        // A node that leaves its cluster first may run for a long time yet.
        let is_exiting = self.parts.stopping.load(Ordering::Relaxed) && !self.parts.clustering.stats().is_leaving;
        let settings = self.parts.live.settings();
        let factor = settings.cluster_replica_validity_factor;
        // The leader takes its own timeout to notice a failure, which may be the longer one.
        let lease = settings.lease().max(lease);
        let lag_max = (factor > 0).then(|| lease.saturating_mul(factor) + settings.repl_ping_replica_period);
        Promotion {
            is_disabled: settings.is_failover_disabled() || is_exiting,
            priority: settings.replica_priority,
            lag_max,
            missed,
            lacks_ssd_items,
            kept_from: Some(self.parts.replica_role.tail().start()),
        }
    }
}

impl Host for ServerHost {
    fn now(&self) -> Duration {
        self.parts.live.environment().now()
    }

    fn describe(&self) -> Node {
        let settings = self.parts.live.settings();
        Node {
            ip: settings.cluster_announce_ip.map_or_else(|| self.described.ip.clone(), |ip| ip.to_string()),
            port: settings.announced_port(),
            tls_port: settings.announced_tls_port(),
            bus_port: settings.announced_bus_port(),
            hostname: settings.cluster_announce_hostname.clone(),
            ..self.described.clone()
        }
    }

    fn has_disk_error(&self) -> bool {
        let HostParts { primary_role, live, saves, .. } = &self.parts;
        let settings = live.settings();
        DiskFault::find(primary_role, saves, settings.stop_writes_on_bgsave_error, &settings.save).is_some()
    }

    fn is_protected_mode(&self) -> bool {
        self.parts.live.settings().protected_mode
    }

    fn report(&self) -> Report {
        let HostParts { clustering, replica_role, primary_role, .. } = &self.parts;
        let (cluster_state, link, mut state) = (clustering.cluster_state(), replica_role.stats(), self.state());
        self.update_readiness(&link);
        let epoch = cluster_state.view.epoch();
        state.has_reported_as_primary = cluster_state.myself().primary.is_none();
        let (timeout, wait) = {
            let settings = self.parts.live.settings();
            (settings.stall_timeout(), settings.cluster_replica_wait)
        };
        let timing = Timing { lease: cluster_state.view.lease() };
        let stall = state.watchdog.check(timing.report_every(), timeout);
        clustering.stats().is_stuck = stall.is_some();
        if state.watchdog.is_feed_stuck(timeout) {
            // Writes wait until that thread runs again.
            primary_role.set_stream_usage(primary_role.held_bytes(), true);
        }
        let unsure_for = state.note_report(self.now(), timing.lease, link.is_connected);
        let (is_loading_files, copy) = (self.is_loading_files(), clustering.copy().clone());
        let is_syncing = link.is_syncing && copy.donor.is_none();
        // The donor will discard its SSD items when it syncs with this node, so the fetch is incomplete without them.
        let fetches_ssd = copy.donor.is_some() && link.is_receiving_ssd_items;
        state.fetches_ssd_since = fetches_ssd.then(|| state.fetches_ssd_since.unwrap_or(self.now()));
        state.has_lost_ssd_items &= replica_role.lacks_ssd_items();
        let is_partial = state.fetches_ssd_since.is_some_and(|at| self.now() < at + SSD_FETCH_MAX.of(timing.lease));
        let position = if clustering.has_copy() && !is_partial { copy.position } else { Position::default() };
        let common = Report {
            epoch,
            stall,
            position: if is_syncing { link.replaced } else { position },
            is_loading: is_loading_files || is_syncing,
            is_fetching: Some(copy.donor.is_some()),
            replica_wait: if copy.is_complete { Some(Duration::ZERO) } else { (!wait.is_zero()).then_some(wait) },
            ..Report::default()
        };
        if state.has_reported_as_primary {
            let (offset, stale_for) = (primary_role.stats().offset, copy.is_writer.then_some(Duration::ZERO));
            state.wrote_at = copy.is_writer.then(|| self.now());
            let lacks_ssd_items = !copy.is_writer && replica_role.lacks_ssd_items();
            let promotion = Promotion { lacks_ssd_items, ..common.promotion };
            return Report { offset, stale_for, promotion, ..common };
        }
        let ReplicaLinkStats { has_halted, whole_until_ms, .. } = link;
        // A replica that has moved to another shard still has the offset of its old one.
        let (offset, stale_for) = if clustering.has_copy() && !is_partial {
            (link.offset, self.lag(&link).map(|lag| lag.max(unsure_for)))
        } else {
            (0, None)
        };
        // A primary that has handed over has every write until then, also before it has synced with its successor.
        state.wrote_at.take_if(|_| stale_for.is_some() || link.is_syncing);
        let handover = cluster_state
            .view
            .failovers
            .recent
            .iter()
            .rfind(|it| it.primary == cluster_state.own || Some(it.successor) == cluster_state.myself().primary);
        let handover = handover.filter(|it| {
            (it.primary, Some(it.successor), it.loss.cause)
                == (cluster_state.own, cluster_state.myself().primary, Cause::Planned)
        });
        let (stale_for, whole_until_ms) = match state.wrote_at.zip(handover) {
            Some((at, failover)) => (Some(self.now() - at), failover.loss.at_ms),
            None => (stale_for, whole_until_ms),
        };
        let lacks_ssd_items = link.is_receiving_ssd_items || state.has_lost_ssd_items;
        let promotion = self.promotion(timing.lease, state.missed, lacks_ssd_items);
        Report { offset, stale_for, has_halted, whole_until_ms, promotion, ..common }
    }

    fn allow(&self, until: Duration, settled: u64) {
        let state = self.state();
        if self.parts.clustering.cluster_state().myself().primary.is_none() {
            if state.has_reported_as_primary && self.parts.replica_role.stats().primary.is_none() {
                self.begin_term_if_new();
            }
            if !self.parts.clustering.copy().is_writer {
                // The lease was meant for a replica, the cores still fetch from one, or they still load the files.
                return;
            }
        }
        self.parts.clustering.extend_lease(self.parts.clock.mono_us_at(until.as_nanos() as u64), settled);
    }

    fn expect_lease(&self, until: Duration) {
        self.parts.clustering.expect_lease(self.parts.clock.mono_us_at(until.as_nanos() as u64));
    }

    fn revoke(&self) {
        self.parts.clustering.revoke();
        let mut stats = self.parts.clustering.stats();
        (stats.is_ready, stats.has_settled) = (false, false);
    }

    fn timing(&self) -> Timing {
        Timing { lease: self.parts.live.settings().lease() }
    }

    fn follow(&self, grant: &Grant) {
        let HostParts { clustering, clock, .. } = &self.parts;
        let is_stuck = clustering.stats().is_stuck;
        if is_stuck && clustering.leased_until_us() < clock.mono_us() {
            // Requests need not wait for a lease: this node is being replaced.
            clustering.revoke();
        }
        self.follow_succession(grant);
        let must_halt = grant.must_halt || lock(&self.views).is_held;
        self.parts.replica_role.halt(must_halt);
        let (link, now, mut state) = (self.parts.replica_role.stats(), self.now(), self.state());
        let lease = self.parts.live.settings().lease();
        // A long gap between two answers says nothing about the primary.
        let elapsed = (now - std::mem::replace(&mut state.answered_at, now)).min(lease / 2);
        if link.primary.is_none()
            || link.is_connected && self.lag(&link).is_some_and(|lag| lag < LINK_SILENCE_MAX.of(lease))
        {
            state.missed = Duration::ZERO;
        } else if !must_halt {
            state.missed += elapsed;
        }
    }

    fn apply_view(&self, view: Arc<View>) {
        self.keep_data_of_lost_shard(&view);
        let mut views = lock(&self.views);
        views.newest = Some(view);
        views.send(&self.parts.first_core, &self.parts.clustering);
    }

    fn apply_users(&self, table: Arc<UserTable>) {
        self.parts.live.acl().apply_table(table);
        self.parts.first_core.wake();
        self.parts.live.environment().notify();
    }

    fn has_applied_users(&self) -> bool {
        self.parts.live.acl().is_applied()
    }

    fn login(&self) -> (String, String) {
        self.parts.live.login()
    }

    fn admits(&self, user: &[u8], password: &[u8]) -> bool {
        let masterauth = self.parts.live.settings().masterauth.clone();
        self.parts.live.acl().admits_node(user, password, masterauth.expose())
    }

    fn note_failed_login(&self, from: std::net::IpAddr, user: Option<&[u8]>) {
        let credential = if user.is_some() { cache::Credential::Password } else { cache::Credential::Certificate };
        let (name, address) = (user.unwrap_or_default(), &from.to_string());
        self.parts.live.note_failed_login(cache::FailedLogin { credential, port: "cluster-port", name, address });
    }

    fn may_join(&self) -> Option<Result<(), String>> {
        self.parts.clustering.stats().may_join()
    }

    fn new_secret(&self) -> String {
        random_secret()
    }

    fn note_raft(&self, RaftStatus { leader, voter_count, are_voters_settled, vote, log_index }: RaftStatus) {
        let mut stats = self.parts.clustering.stats();
        (stats.leader, stats.voter_count, stats.log_index) = (leader, voter_count, log_index);
        (stats.are_voters_settled, stats.vote) = (are_voters_settled, vote);
    }

    fn note_fault(&self, error: Option<&consensus::Error>) {
        match error {
            Some(error @ consensus::Error::Removed) => tracing::warn!("this node serves no keys: {error}"),
            Some(error) => tracing::error!("this node takes no part in its cluster: {error}"),
            None if self.parts.clustering.fault().is_none_or(|fault| !fault.is_of_disk) => {}
            None => tracing::info!("the Raft log can be written again, so this node returns to its cluster"),
        }
        self.parts
            .clustering
            .set_fault(error.map(|it| RaftFault { is_of_disk: it.is_of_disk(), text: it.to_string() }));
    }

    fn note_commit(&self, took: Duration) {
        self.parts.clustering.stats().commits.add(took);
    }

    fn health(&self) -> Option<Health> {
        let HostParts { clustering, replica_role, primary_role, live, .. } = &self.parts;
        let (state, link) = (clustering.cluster_state(), replica_role.stats());
        let (is_replica, has_slots) = (state.myself().primary.is_some(), !state.myself().slots.is_empty());
        let (offset, lag) =
            if is_replica { (link.offset, self.lag(&link)) } else { (primary_role.stats().offset, None) };
        let (has_disk_error, settings) = (self.has_disk_error(), live.settings());
        let status = Status {
            offset,
            supports_classes: true,
            has_copy: if is_replica { clustering.has_copy() } else { has_slots },
            lag,
            is_failover_disabled: settings.is_failover_disabled() || has_disk_error,
            wanted_replicas: (!settings.cluster_seeds.is_empty()).then_some(settings.cluster_replicas),
            migration_barrier: settings.cluster_allow_replica_migration.then_some(settings.cluster_migration_barrier),
            ..Status::default()
        };
        drop(settings);
        let stats = clustering.stats();
        let mut health = stats.health.clone()?;
        health.usage.slots_to_move = stats.slots_to_move;
        let (migrations, problem, curve) = (stats.migrations.clone(), stats.problem.clone(), stats.curve.clone());
        let (traffic, dashboard, is_leaving) = (stats.traffic.clone(), stats.dashboard.clone(), stats.is_leaving);
        health.status = Some(Status { is_leaving, migrations, problem, curve, traffic, dashboard, ..status });
        Some(health)
    }

    fn note_healths(&self, healths: Healths) {
        self.parts.clustering.stats().healths = healths;
    }
}

/// 256 bits from the kernel, in hexadecimal.
fn random_secret() -> String {
    let random = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
    random.expect("Linux always has random bytes").expose().iter().map(|byte| format!("{byte:02x}")).collect()
}
