//! The timing of Raft's elections, and its adaptation to slow disks.
//!
//! A candidate and its voters each sync their vote, so an election cannot succeed unless its timeout exceeds two syncs.
//! When elections keep failing, this node restarts its Raft instance with longer timeouts. It shortens them again
//! once its disk is faster. No safety rule depends on these timeouts.
//!
//! A leader whose heartbeats arrive, but too slowly for leases, would never be replaced. It stops sending them, and
//! later restarts as a follower. openraft's own check for this stays off: after a pause of the process, it decides
//! before the replies that arrived meanwhile are read.

use std::cmp::Ordering;
use std::time::{Duration, Instant};

use cluster::Deadline;
use openraft::async_runtime::WatchReceiver;
use openraft::{Config, Raft, SnapshotPolicy};
use tokio::time::sleep;
use tonic::Status;

use super::{Current, Member, lock};
use crate::error::Error;
use crate::raft::Types;
use crate::store::Machine;

/// Log entries between two Raft snapshots.
const SNAPSHOT_EVERY: u64 = 1000;
/// The longest that timeouts are stretched.
const STRETCHED_TIMEOUT_MAX: Deadline = Deadline::new(5000, 100);
/// How often a node with stretched timeouts measures its disk again.
const MEASURE_EVERY: Deadline = Deadline::new(1000, 100);

impl Current {
    /// How long ago a majority has last accepted this leader; `None` if none has, or if this node does not lead.
    fn majority_ack_age(&self) -> Option<Duration> {
        let metrics = self.raft.metrics().borrow_watched().clone();
        let (members, now) = (metrics.membership_config.membership(), Instant::now());
        let acked_at = self.acks.of_majority(members, self.id, metrics.current_term, now);
        acked_at.filter(|_| metrics.state.is_leader()).map(|at| now - at)
    }
}

impl Member {
    /// How long a voter refuses to vote for another node after it has heard from the leader. Voters start an election
    /// within twice this time, so a new leader exists before the leases granted by the old one expire.
    pub(super) fn election_lease(&self) -> Duration {
        self.timing().lease * 4 / 10
    }

    /// The shortest time that an election may take before the next one starts.
    fn election_timeout(&self) -> Duration {
        self.timing().lease * 15 / 100
    }

    pub(super) fn config(&self) -> Result<Config, Error> {
        let (lease, stretch) = (self.timing().lease, *lock(&self.0.stretch));
        let stretched_ms = |time: Duration| (time * stretch).as_millis() as u64;
        let config = Config {
            cluster_name: "pinion".to_owned(),
            heartbeat_interval: (lease / 10).as_millis() as u64,
            election_timeout_min: stretched_ms(self.election_timeout()),
            election_timeout_max: stretched_ms(self.election_lease()),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
            backoff: Some("25ms 50ms ...200ms".to_owned()),
            enable_pre_vote: Some(true),
            // A process started from a copy of the leader's files must not also lead.
            enable_leader_restore: Some(false),
            // A follower's log can be restored from a backup, and openraft would panic on the leader. Reports detect it
            // if the cluster has lost entries that way.
            allow_log_reversion: Some(true),
            ..Config::default()
        };
        config.validate().map_err(Error::library)
    }

    /// Refuses to vote shortly after a start. A leader may still rely on this node's promise, made before the restart,
    /// not to vote for another.
    pub(crate) fn check_may_vote(&self) -> Result<(), Status> {
        let is_early = self.require_current()?.began.elapsed() < self.election_lease();
        if is_early { Err(Status::unavailable("this node has just been started")) } else { Ok(()) }
    }

    /// Keeps a new instance from starting an election, and so voting for itself, while it must not vote.
    pub(super) fn delay_elections(&self, raft: &Raft<Types, Machine>) {
        raft.runtime_config().elect(false);
        let (raft, election_lease) = (raft.clone(), self.election_lease());
        tokio::spawn(async move {
            sleep(election_lease).await;
            raft.runtime_config().elect(true);
        });
    }

    /// Adapts the timeouts. Returns only after a disk error.
    pub(super) async fn run_election_tuner(&self) -> Result<(), Error> {
        // The last member ID and term in which there was a leader, or the timeouts changed.
        let (mut calm, mut measured_at, mut late_since) = ((0, 0), Instant::now(), None);
        loop {
            self.next_round(self.timing().report_every()).await;
            let Some(current) = self.current() else { continue };
            if current.majority_ack_age().is_some_and(|age| age > self.election_lease()) {
                // This process may have been paused, and the replies may be unread.
                sleep(self.timing().report_every() / 5).await;
            }
            let ack_age = current.majority_ack_age();
            let (metrics, stretch) = (current.raft.metrics().borrow_watched().clone(), *lock(&self.0.stretch));
            if metrics.current_leader.is_some() || calm.0 != current.id {
                calm = (current.id, metrics.current_term);
            }
            // Thanks to pre-votes, the term rises only while a majority is reachable.
            let elections = metrics.current_term.saturating_sub(calm.1);
            let is_following = metrics.current_leader.is_some_and(|leader| leader != current.id);
            current.raft.runtime_config().heartbeat(ack_age.is_none_or(|age| age <= self.election_lease() * stretch));
            let next = if elections >= 3 || elections >= 2 && self.stretch_for_disk() > stretch {
                self.stretch_for_disk().max(stretch * 2).min(self.stretch_max())
            } else if stretch > 1 && is_following && measured_at.elapsed() >= self.within(MEASURE_EVERY) {
                self.store().sync().await.map_err(|error| self.disk_failure(&error))?;
                measured_at = Instant::now();
                Some(self.stretch_for_disk()).filter(|needed| needed * 2 <= stretch).unwrap_or(stretch)
            } else {
                stretch
            };
            let is_late = metrics.state.is_leader() && ack_age.is_none_or(|age| age > self.election_lease());
            late_since = is_late.then(|| late_since.unwrap_or_else(Instant::now));
            let must_step_down = late_since.take_if(|since| since.elapsed() > self.timing().lease * stretch).is_some();
            if must_step_down {
                tracing::warn!("this node steps down as the Raft leader: no majority answers in time for leases");
            }
            if self.adopt_timing() || next != stretch || must_step_down {
                self.restart_raft(current.id, next).await?;
                (calm.1, measured_at) = (metrics.current_term, Instant::now());
            }
        }
    }

    pub(super) fn note_granted(&self, timeout: Duration) {
        let mut granted = lock(&self.0.granted);
        if granted.0 != timeout {
            *granted = (timeout, Instant::now());
        }
    }

    /// Takes over a changed setting once the leader uses it too. All nodes then hold leases of the longer length, which
    /// outlast the restart of Raft. Returns true if that restart is due.
    fn adopt_timing(&self) -> bool {
        let (wanted, (granted, since), mut timing) =
            (self.0.host.timing(), *lock(&self.0.granted), lock(&self.0.timing));
        let is_due = wanted.lease == granted && since.elapsed() >= granted.min(timing.lease);
        is_due && std::mem::replace(&mut *timing, wanted) != wanted
    }

    /// The stretch with which an election has time for three syncs of this node's disk.
    fn stretch_for_disk(&self) -> u32 {
        let stretch = (self.store().sync_time() * 3).div_duration_f64(self.election_timeout());
        (stretch.ceil() as u32).clamp(1, self.stretch_max())
    }

    fn stretch_max(&self) -> u32 {
        (self.within(STRETCHED_TIMEOUT_MAX).div_duration_f64(self.election_timeout()) as u32).max(1)
    }

    async fn restart_raft(&self, member: u64, stretch: u32) -> Result<(), Error> {
        let _lifecycle = self.0.lifecycle.lock().await;
        let Some(current) = self.current().filter(|current| current.id == member) else { return Ok(()) };
        let (sync_ms, timeout_ms) =
            (self.store().sync_time().as_millis(), (self.election_timeout() * stretch).as_millis());
        match stretch.cmp(&std::mem::replace(&mut lock(&self.0.stretch), stretch)) {
            Ordering::Greater => tracing::warn!(
                "elections time out, so they now get {timeout_ms} ms; a disk sync takes {sync_ms} ms here"
            ),
            Ordering::Equal | Ordering::Less => tracing::info!("the election timeout is now {timeout_ms} ms"),
        }
        // It stays the current instance until its successor runs, so that this node does not look like a new one.
        current.stop().await;
        self.store().sync().await.map_err(|error| self.disk_failure(&error))?;
        let log = self
            .store()
            .log()
            .map_err(|error| self.unreadable(error))?
            .ok_or(Error::Malformed("the Raft log is missing"))?;
        self.start_raft(&log).await.map(drop)
    }
}
