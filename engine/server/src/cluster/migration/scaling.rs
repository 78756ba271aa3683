//! Carries out automatic scaling on this node: it rebalances the node's slots, and leaves the cluster at shutdown.
//!
//! ```text
//!   SIGTERM --> announce --> fail over, or migrate the slots --> give up the Raft vote --> resign --> be forgotten
//! ```
//!
//! Invariant: only a node without a vote has itself forgotten. So any number of nodes can leave at once, and those that
//! stay keep their majority.

use std::time::Duration;

use cluster::{
    Change, Deadline, Departure, MigrationState, NodeId, Vote, extra_shard, next_departure, rebalancing_moves,
};

use super::handover::SourceNode;
use super::queue::Queue;
use super::{Migrator, RETRY_DELAY};
use crate::cluster::peers::propose_and_wait;

/// How long the nodes and their roles must have been unchanged before slots are rebalanced.
const CALM_PERIOD: Duration = Duration::from_secs(3);
/// The pause between two plans, and after a migration that has failed or was cancelled.
const PLAN_EVERY: Duration = Duration::from_secs(1);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(30);
/// How long a leaving node waits to learn which others are leaving too.
const ANNOUNCEMENT_PERIOD: Duration = Duration::from_secs(1);
/// How long a leaving node waits for a new lease, after which it assumes that the cluster has lost its majority.
const LEASE_WAIT_MAX: Deadline = Deadline::new(10_000, 150);

/// The timers of `cluster-auto-rebalance`, on the clock of [`SourceNode::now`].
#[derive(Default)]
pub(super) struct Rebalancer {
    /// Each node's ID, its primary, and whether it is down.
    roles: Vec<(NodeId, Option<NodeId>, bool)>,
    /// Since when there have been too few nodes for the shards.
    short_since: Option<Duration>,
    next_plan_at: Duration,
}

impl Rebalancer {
    /// Queues this node's part of a rebalancing, if one is due. Call it whenever no migration is running.
    pub fn poll(&mut self, migrator: &Migrator, queue: &mut Queue) {
        let (is_on, shrink_delay) = {
            let settings = migrator.live.settings();
            (settings.cluster_auto_rebalance, settings.cluster_shrink_delay)
        };
        if !is_on {
            *self = Rebalancer::default();
            return;
        }
        let (state, now) = (migrator.clustering.cluster_state(), migrator.now());
        let roles: Vec<_> = state.view.nodes().iter().map(|node| (node.id, node.primary, node.is_down)).collect();
        if roles.len() != self.roles.len() {
            self.short_since = None;
        }
        if roles != self.roles {
            (self.roles, self.next_plan_at) = (roles, now + CALM_PERIOD);
        }
        if now < self.next_plan_at {
            return;
        }
        self.next_plan_at = now + PLAN_EVERY;
        let healths = migrator.clustering.stats().healths.clone();
        let extra = extra_shard(&state.view, &healths);
        if extra == Some(state.own) && self.short_since.is_none() {
            let seconds = shrink_delay.as_secs();
            tracing::info!("too few nodes for cluster-replicas; this shard is merged unless more join in {seconds} s");
        }
        self.short_since = extra.map(|_| self.short_since.unwrap_or(now));
        let may_merge = self.short_since.is_some_and(|since| now >= since.saturating_add(shrink_delay));
        let moves = rebalancing_moves(&state.view, &healths, state.own, may_merge);
        if !moves.is_empty() {
            let count: usize = moves.iter().map(|it| it.slots.len()).sum();
            tracing::info!("rebalancing: migrating {count} slots to {} other primaries", moves.len());
        }
        moves.into_iter().for_each(|it| queue.add(it));
    }

    /// Delays the next plan. Repairs wait for migrations, so one that keeps failing must not run all the time.
    pub fn back_off(&mut self, now: Duration) {
        self.next_plan_at = now + PAUSE_AFTER_FAILURE;
    }
}

impl Migrator {
    /// Leaves the cluster within `timeout`. Returns false if this node is still needed, and has to stop in place.
    pub(super) fn leave_cluster(&mut self, queue: &mut Queue, timeout: Duration) -> bool {
        self.clustering.stats().must_cancel_migrations = false;
        queue.publish(&mut self.clustering.stats());
        self.sleep(ANNOUNCEMENT_PERIOD);
        let (began, mut lease, mut attempt) = (self.now(), (0, self.now()), 0);
        let obstacle = loop {
            let (state, elapsed) = (self.clustering.cluster_state(), self.now() - began + ANNOUNCEMENT_PERIOD);
            if lease.0 != self.clustering.leased_until_us() {
                lease = (self.clustering.leased_until_us(), self.now());
            }
            if lease.0 == 0 || self.now() - lease.1 > self.within(LEASE_WAIT_MAX) {
                break "it has no contact with a majority";
            }
            if self.has_ended() {
                break "the shutdown does not wait any longer";
            }
            if elapsed >= timeout {
                break "cluster-leave-timeout has passed";
            }
            let (healths, vote) = {
                let mut stats = self.clustering.stats();
                stats.must_cancel_migrations = false;
                queue.publish(&mut stats);
                (stats.healths.clone(), stats.vote)
            };
            let is_draining = queue.first().is_some();
            match (!is_draining).then(|| next_departure(&state.view, &healths, state.own, elapsed > timeout / 2)) {
                None => self.drain_batch(queue),
                Some(Departure::Drain(moves)) => {
                    tracing::info!("no replica takes over, so the slots migrate to {} other primaries", moves.len());
                    moves.into_iter().for_each(|it| queue.add(it));
                }
                Some(Departure::FailOver) => {
                    attempt += 1;
                    if !self.fail_over_to_any(attempt - 1) {
                        self.sleep(RETRY_DELAY);
                    }
                }
                Some(Departure::StopInPlace) => break "too few other nodes stay",
                Some(Departure::Leave) if vote == Vote::Needed => break "no other node can take its Raft vote",
                Some(Departure::Leave) if vote == Vote::None && self.be_forgotten(state.own) => return true,
                Some(Departure::Leave | Departure::Wait) => self.sleep(RETRY_DELAY),
            }
        };
        queue.cancel();
        match cluster::slot_count(&self.clustering.cluster_state().myself().slots) {
            0 => tracing::info!("this node stops without slots, but stays a member of the cluster: {obstacle}"),
            count => tracing::warn!("this node cannot leave the cluster, and still has {count} slots: {obstacle}"),
        }
        false
    }

    fn drain_batch(&self, queue: &mut Queue) {
        let Some(migration) = queue.first() else { return };
        let ended = self.advance(migration);
        if !migration.error.is_empty() {
            self.sleep(RETRY_DELAY);
        }
        ended.into_iter().for_each(|state| queue.end_first(state));
        if ended == Some(MigrationState::Failed) && queue.first().is_none() {
            // Repairs wait while any migration runs, and the next attempt may depend on one.
            queue.publish(&mut self.clustering.stats());
            self.sleep(CALM_PERIOD);
        }
    }

    /// Removes this node from the cluster. That is refused if it has just been given slots.
    fn be_forgotten(&self, own: NodeId) -> bool {
        self.resign();
        let outcome = propose_and_wait(self.live.environment(), &self.orders, Change::Forget { node: own });
        // A proposal is repeated after an error, and then no longer finds the node.
        let is_gone = |why: &String| why.starts_with("Unknown node");
        let is_forgotten = matches!(outcome, Some(Ok(applied)) if applied.as_ref().err().is_none_or(is_gone));
        if is_forgotten {
            tracing::info!("this node has left the cluster; it joins again if it is restarted");
        }
        is_forgotten
    }
}
