//! Applies the repairs that bring the cluster to its wanted layout, and notes when it has first reached it.
//!
//! Every node computes the next repair, and one proposes it: the Raft leader or, while that runs an older version, the
//! node with the lowest ID. A repair names the epoch it was made for, so a second proposal has no effect.
//!
//! Invariant: nothing is decided before every node that is not marked down has sent a health report under the current
//! view. A node that has just died is therefore marked down before its replacement gets a role.

use std::collections::HashMap;
use std::time::Duration;

use cache::Clustering;
use cluster::{
    Change, Deadline, Healths, Node, NodeId, Repair, Status, View, are_shards_synced, is_role_change_due, next_repair,
};
use consensus::{Member, Order};
use environment::Environment;
use tokio::sync::mpsc::UnboundedSender;

/// The pause between two checks, and after a proposal.
const CHECK_EVERY: Duration = Duration::from_millis(200);
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// A primary that is down, and still has its slots after this long, is reported.
const UNSERVED_AFTER: Deadline = Deadline::new(5000, 100);

/// The state of the repairs. Times are on the clock of `Environment::now`.
pub struct Repairer {
    clustering: Clustering,
    orders: UnboundedSender<Order>,
    /// The current epoch, and when this node first saw it.
    epoch: (u64, Duration),
    /// The nodes that are down, and since when this node has known that.
    down_since: HashMap<NodeId, Duration>,
    /// The primaries whose slots were last found unserved.
    unserved: Vec<NodeId>,
    next_check_at: Duration,
}

impl Repairer {
    pub fn new(clustering: Clustering, orders: UnboundedSender<Order>) -> Repairer {
        let (down_since, unserved, next_check_at) = Default::default();
        Repairer { clustering, orders, epoch: (u64::MAX, Duration::ZERO), down_since, unserved, next_check_at }
    }

    /// Checks the layout at intervals, and after each new view.
    pub async fn run(mut self, environment: Environment, member: Member) {
        loop {
            self.check(environment.now());
            tokio::select! {
                () = member.next_round(CHECK_EVERY) => {}
                () = environment.until(|| self.clustering.cluster_state().view.epoch() != self.epoch.0) => {}
            }
        }
    }

    /// Proposes the next repair if one is due.
    fn check(&mut self, now: Duration) {
        let state = self.clustering.cluster_state();
        if self.epoch.0 != state.view.epoch() {
            (self.epoch, self.next_check_at) = ((state.view.epoch(), now), now);
            let down = state.view.nodes().iter().filter(|node| node.is_down);
            self.down_since = down.map(|node| (node.id, *self.down_since.get(&node.id).unwrap_or(&now))).collect();
        }
        if now < self.next_check_at {
            return;
        }
        let (stats, view) = (self.clustering.stats().clone(), &state.view);
        self.report_unserved(view, &stats.healths, now);
        let is_moving = stats.healths.values().any(|health| health.usage.slots_to_move > 0);
        // During a migration the view changes faster than nodes report. Reports expire within seconds anyway.
        let since = if is_moving { Duration::ZERO } else { self.epoch.1 };
        let is_heard = |node: &Node| stats.healths.get(&node.id).is_some_and(|health| health.sent_at >= since);
        if stats.leader.is_none()
            || !view.nodes().iter().all(|node| node.is_down || node.id == state.own || is_heard(node))
        {
            return;
        }
        let repair = next_repair(view, &stats.healths);
        let has_slots = view.assigned_slots() > 0
            || Status::of(state.myself(), &stats.healths).is_some_and(|it| it.wanted_replicas.is_none());
        let is_safe = stats.are_voters_settled && are_shards_synced(view, &stats.healths);
        let was_leased = self.clustering.leased_until_us() > 0;
        if has_slots && was_leased && is_safe && !is_role_change_due(view, &stats.healths) {
            self.clustering.stats().has_settled = true;
        }
        let able = view.nodes().iter().filter(|node| Status::of(node, &stats.healths).is_some());
        let proposer = able.map(|node| (Some(node.id) != stats.leader, node.id)).min();
        let is_due = |repair: &Repair| match &repair.change {
            Change::Forget { node } => self.down_since.get(node).is_some_and(|since| now >= *since + repair.delay),
            _ => now >= self.epoch.1 + repair.delay,
        };
        if let Some(repair) = repair.filter(is_due).filter(|_| proposer.is_some_and(|(_, id)| id == state.own)) {
            tracing::info!("repairing the cluster's layout: {}", repair.summary);
            let _ = self.orders.send(match repair.change {
                Change::Forget { node } if stats.leader == Some(state.own) => Order::ForgetDead(node),
                change => Order::Change(change),
            });
            self.next_check_at = now + RETRY_DELAY;
        }
    }

    /// Logs each primary that has failed without a replica taking over.
    fn report_unserved(&mut self, view: &View, healths: &Healths, now: Duration) {
        let is_lost = |node: &&Node| {
            self.down_since.get(&node.id).is_some_and(|since| now >= *since + UNSERVED_AFTER.of(view.lease()))
        };
        let lost: Vec<&Node> = view.nodes().iter().filter(|node| !node.slots.is_empty()).filter(is_lost).collect();
        for node in lost.iter().filter(|node| !self.unserved.contains(&node.id)) {
            let (count, id) = (cluster::slot_count(&node.slots), node.id);
            let is_empty = |replica: &&Node| Status::of(replica, healths).is_some_and(|it| !it.has_copy);
            let advice = match view.replicas_of(id).filter(|replica| !replica.is_down).min_by_key(is_empty) {
                Some(replica) => {
                    let action = if is_empty(&replica) { "give up its keys with" } else { "run" };
                    format!("{action} CLUSTER FAILOVER FORCE at {}:{}", replica.host(), replica.port)
                }
                None => format!("give up its keys with PINION DRAIN {id}"),
            };
            tracing::error!(
                "{count} slots are not served: their primary {}:{} is down, and no replica has taken over; start it, \
                 or {advice}",
                node.host(),
                node.port
            );
        }
        self.unserved = lost.iter().map(|node| node.id).collect();
    }
}
