//! Automatic scaling: which slots a primary gives away when nodes join or leave, and what a leaving node does next.
//!
//! Each primary plans only its own migrations, so no coordinator is needed. It divides its surplus in proportion to
//! what the others lack. Primaries that plan at different times therefore do not all fill the same node.
//!
//! Invariants
//! - Slots go only to primaries that are up and stay, and a new shard gets none before it has its replicas.
//! - A node leaves only when no slots depend on it, unless the whole cluster is stopping.
//! - A node that has crashed still counts, so a crash never merges shards.
//!
//! Absent on purpose: timers, and the choice of roles, which is in `repair`.

use crate::plan::slot_count;
use crate::repair::wanted_replicas;
use crate::{
    Healths, MigrationState, Move, Node, NodeId, SLOT_COUNT, Status, View, balance_by_memory, is_role_change_due,
};

/// Slots move only once a primary is this many percent off its share, as with `redis-cli --cluster rebalance`.
const IMBALANCE_PERCENT: usize = 2;
/// The fewest nodes that keep a majority of three voters.
pub(crate) const STAYING_MIN: usize = 2;

/// What a leaving node does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Too few nodes stay to take over. It stops with its slots and its role.
    StopInPlace,
    /// It fails over to a replica that stays.
    FailOver,
    /// It migrates its slots.
    Drain(Vec<Move>),
    /// Another node has to act first.
    Wait,
    /// No slots depend on it any more.
    Leave,
}

/// The next step of the leaving node `own`. If `is_late`, it no longer waits for failovers.
pub fn next_departure(view: &View, healths: &Healths, own: NodeId, is_late: bool) -> Departure {
    let Some(myself) = view.node(own) else { return Departure::Leave };
    let stays = |node: &Node| node.id != own && Status::of(node, healths).is_some_and(|status| !status.is_leaving);
    if view.nodes().iter().filter(|node| stays(node)).count() < STAYING_MIN {
        return Departure::StopInPlace;
    }
    if myself.slots.is_empty() {
        let primary = myself.primary.and_then(|id| view.node(id));
        let may_be_needed = primary.is_some_and(|primary| !primary.slots.is_empty() && !stays(primary));
        let mut migrations = view.nodes().iter().filter_map(|it| Status::of(it, healths)).flat_map(|it| &it.migrations);
        let may_get_slots =
            primary.is_none() && migrations.any(|it| it.to == own && it.state == MigrationState::Running);
        return if may_be_needed || may_get_slots { Departure::Wait } else { Departure::Leave };
    }
    let may_succeed = |node: &Node| stays(node) && Status::of(node, healths).is_some_and(|it| !it.is_failover_disabled);
    let has_successor = |node: &Node| !node.slots.is_empty() && view.replicas_of(node.id).any(may_succeed);
    let will_fail_over = |node: &Node| Status::is_leaving(node, healths) && has_successor(node);
    let moves = surplus_moves(view, healths, own, Some(own));
    if has_successor(myself) && (!is_late || moves.is_empty()) {
        Departure::FailOver
    } else if moves.is_empty() || !is_late && view.nodes().iter().any(will_fail_over) {
        // The shards that are about to fail over take their part of the slots afterwards.
        Departure::Wait
    } else {
        Departure::Drain(moves)
    }
}

/// The primary whose shard should be merged into the others, because there are too few nodes to give every shard its
/// replicas.
pub fn extra_shard(view: &View, healths: &Healths) -> Option<NodeId> {
    let shards_max = (view.nodes().len() / (wanted_replicas(view, healths) + 1)).max(1);
    let owners = view.nodes().iter().filter(|node| !node.slots.is_empty());
    let rank = |node: &&Node| (view.replicas_of(node.id).count(), slot_count(&node.slots), node.id);
    (owners.clone().count() > shards_max).then(|| owners.min_by_key(rank).map(|node| node.id))?
}

/// The migrations with which the primary `own` rebalances the cluster. There are none while a node is leaving, a slot
/// is not served, or a repair is due. An [`extra_shard`] is emptied if `may_merge`; until then nothing moves.
pub fn rebalancing_moves(view: &View, healths: &Healths, own: NodeId, may_merge: bool) -> Vec<Move> {
    let is_calm = |node: &Node| match Status::of(node, healths) {
        Some(status) => !status.is_leaving,
        None => node.is_down && node.slots.is_empty(),
    };
    let is_stable = view.assigned_slots() == usize::from(SLOT_COUNT) && view.nodes().iter().all(is_calm);
    match extra_shard(view, healths) {
        _ if !is_stable || is_role_change_due(view, healths) => Vec::new(),
        Some(extra) if extra != own || !may_merge => Vec::new(),
        extra => surplus_moves(view, healths, own, extra),
    }
}

/// The migrations that bring `own` down to its share, if `emptied` and the leaving primaries have none.
fn surplus_moves(view: &View, healths: &Healths, own: NodeId, emptied: Option<NodeId>) -> Vec<Move> {
    let wanted = wanted_replicas(view, healths);
    let stays = |node: &Node| Status::of(node, healths).is_some_and(|status| !status.is_leaving);
    let is_complete = |node: &Node| view.replicas_of(node.id).filter(|replica| stays(replica)).count() >= wanted;
    let mut plan = view.nodes().to_vec();
    for node in plan.iter_mut().filter(|node| !node.is_down) {
        if Some(node.id) == emptied || !stays(node) || node.slots.is_empty() && !is_complete(node) {
            node.weight = 0;
        }
    }
    balance_by_memory(&mut plan, healths);
    let counts = view.nodes().iter().zip(&plan).map(|(now, planned)| (now, slot_count(&planned.slots)));
    if counts.clone().all(|(node, share)| slot_count(&node.slots).abs_diff(share) * 100 <= share * IMBALANCE_PERCENT) {
        return Vec::new();
    }
    let Some((myself, share)) = counts.clone().find(|(node, _)| node.id == own) else { return Vec::new() };
    let mut surplus: Vec<u16> = myself.slots.iter().cloned().flatten().skip(share).collect();
    let lacking = counts.map(|(node, share)| (node.id, share.saturating_sub(slot_count(&node.slots))));
    let lacking: Vec<(NodeId, usize)> = lacking.filter(|(_, count)| *count > 0).collect();
    let mut total: usize = lacking.iter().map(|(_, count)| count).sum();
    let moves = lacking.into_iter().map(|(to, count)| {
        let slots = surplus.drain(..surplus.len() * count / total).collect();
        total -= count;
        Move { from: own, to, slots }
    });
    moves.filter(|it| !it.slots.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::{Cause, Change, Health, Loss, appoint, balance, next_repair};

    fn node(number: u16) -> Node {
        let id = NodeId::parse(&format!("{:040x}", number * 37 % 101)).expect("a valid ID");
        Node { ip: format!("192.0.2.{number}"), ..Node::new(id, number) }
    }

    /// A cluster in which every step takes effect at once.
    struct Cluster {
        view: View,
        replicas: u16,
        leaving: BTreeSet<NodeId>,
    }

    impl Cluster {
        fn new(count: u16, replicas: u16) -> Cluster {
            let mut nodes: Vec<Node> = (0..count).map(node).collect();
            appoint(&mut nodes, replicas.into());
            balance(&mut nodes);
            Cluster { view: View::new(1, nodes).expect("a valid view"), replicas, leaving: BTreeSet::new() }
        }

        fn healths(&self) -> Healths {
            let health = |node: &Node| {
                let status = Status {
                    has_copy: node.primary.is_some() || !node.slots.is_empty(),
                    lag: node.primary.map(|_| core::time::Duration::ZERO),
                    wanted_replicas: Some(self.replicas),
                    migration_barrier: Some(1),
                    is_leaving: self.leaving.contains(&node.id),
                    ..Status::default()
                };
                (node.id, Health { status: Some(status), ..Health::default() })
            };
            self.view.nodes().iter().map(health).collect()
        }

        fn apply(&mut self, change: &Change) {
            self.view = self.view.apply(change).expect("a valid change");
        }

        /// The changes that a node would make now.
        fn changes_of(&self, own: NodeId, may_merge: bool) -> Vec<Change> {
            let (view, healths) = (&self.view, &self.healths());
            let moves = match self.leaving.contains(&own).then(|| next_departure(view, healths, own, false)) {
                None => rebalancing_moves(view, healths, own, may_merge),
                Some(Departure::Drain(moves)) => moves,
                Some(Departure::Wait | Departure::StopInPlace) => Vec::new(),
                Some(Departure::Leave) => return vec![Change::Forget { node: own }],
                Some(Departure::FailOver) => {
                    let replica = view.replicas_of(own).find(|it| !self.leaving.contains(&it.id)).expect("it stays").id;
                    let loss = Loss { cause: Cause::Planned, at_ms: 0, whole_until_ms: 0 };
                    return vec![Change::Failover { primary: own, replica, is_down: false, loss }];
                }
            };
            assert!(moves.iter().all(|it| !self.leaving.contains(&it.to)));
            moves
                .into_iter()
                .map(|Move { from, to, slots }| Change::MoveSlots { from, to, slots, session: 1 })
                .collect()
        }

        /// Lets the nodes act, in an order that depends on `seed`, until none has anything to do.
        fn settle(&mut self, seed: usize, may_merge: bool) {
            for round in 0..200 {
                let repair = next_repair(&self.view, &self.healths()).map(|repair| vec![repair.change]);
                let nodes = self.view.nodes();
                let order = (0..nodes.len()).map(|index| nodes[(index + seed * round) % nodes.len()].id);
                let own = order.map(|id| self.changes_of(id, may_merge)).find(|changes| !changes.is_empty());
                let Some(changes) = (if (seed >> (round % 8)) & 1 == 0 { repair.or(own) } else { own.or(repair) })
                else {
                    return;
                };
                changes.iter().for_each(|change| self.apply(change));
            }
            panic!("the cluster does not settle");
        }

        #[track_caller]
        fn check_layout(&self, count: usize) {
            let (view, replicas) = (&self.view, usize::from(self.replicas));
            let primaries: Vec<&Node> = view.nodes().iter().filter(|node| node.primary.is_none()).collect();
            assert_eq!((view.nodes().len(), primaries.len()), (count, (count / (replicas + 1)).max(1)));
            let share = usize::from(SLOT_COUNT) / primaries.len();
            for primary in primaries {
                assert!(slot_count(&primary.slots).abs_diff(share) <= share / 49, "{:?}", primary.slots);
                assert!(view.replicas_of(primary.id).count() >= replicas.min(count - 1));
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn a_cluster_grows_and_shrinks_to_its_layout_whichever_nodes_leave(
            replicas in 0u16..3,
            count in 4u16..13,
            staying in proptest::sample::subsequence((0u16..4).collect::<Vec<_>>(), 3),
            seed in 0usize..256,
        ) {
            let mut cluster = Cluster::new(3, replicas);
            cluster.apply(&Change::Join { nodes: (3..count).map(node).collect(), epoch: 0 });
            cluster.settle(seed, false);
            cluster.check_layout(count.into());
            let stays = |number: &u16| staying.contains(&((number + seed as u16) % count));
            cluster.leaving = (0..count).filter(|number| !stays(number)).map(|number| node(number).id).collect();
            cluster.settle(seed, false);
            prop_assert_eq!((cluster.view.nodes().len(), cluster.view.assigned_slots()), (3, 16384));
            cluster.settle(seed, true);
            cluster.check_layout(3);
        }
    }

    #[test]
    fn primaries_that_plan_at_once_do_not_overfill_a_node() {
        let mut cluster = Cluster::new(4, 0);
        cluster.apply(&Change::Join { nodes: vec![node(4)], epoch: 0 });
        cluster.leaving = [node(0).id, node(1).id].into();
        let changes = [0, 1].map(|number| cluster.changes_of(node(number).id, false)).concat();
        changes.iter().for_each(|change| cluster.apply(change));
        let counts: Vec<usize> = cluster.view.nodes().iter().map(|node| slot_count(&node.slots)).collect();
        assert!(counts[..2] == [0, 0] && counts[2..].iter().all(|count| count.abs_diff(5461) <= 2), "{counts:?}");
    }

    #[test]
    fn a_restart_with_replicas_moves_no_slots() {
        let mut cluster = Cluster::new(6, 1);
        let ranges = |view: &View| -> BTreeSet<u16> {
            view.nodes().iter().flat_map(|node| &node.slots).map(|range| *range.start()).collect()
        };
        let before = ranges(&cluster.view);
        for number in 0..6 {
            cluster.leaving = [node(number).id].into();
            cluster.settle(0, false);
            assert!(extra_shard(&cluster.view, &cluster.healths()).is_some());
            cluster.apply(&Change::Join { nodes: vec![node(number + 6)], epoch: 0 });
            cluster.settle(0, false);
            cluster.check_layout(6);
        }
        assert_eq!(ranges(&cluster.view), before);
    }

    #[test]
    fn a_crash_moves_no_slots() {
        for (count, replicas, number) in (0..6).map(|number| (6, 1, number)).chain([(3, 0, 0)]) {
            let mut cluster = Cluster::new(count, replicas);
            cluster.apply(&Change::Health { node: node(number).id, is_down: true });
            if replicas == 0 {
                cluster.apply(&Change::Join { nodes: vec![node(9)], epoch: 0 });
            }
            assert!(cluster.view.nodes().iter().all(|node| cluster.changes_of(node.id, true).is_empty()));
        }
    }

    #[test]
    fn a_cluster_that_stops_as_a_whole_keeps_its_layout() {
        let mut cluster = Cluster::new(6, 1);
        cluster.leaving = (1..6).map(|number| node(number).id).collect();
        for id in &cluster.leaving {
            assert_eq!(next_departure(&cluster.view, &cluster.healths(), *id, false), Departure::StopInPlace);
        }
    }

    #[test]
    fn a_replica_stays_while_its_primary_is_down_and_a_late_primary_drains() {
        let mut cluster = Cluster::new(6, 1);
        let replica = cluster.view.nodes().iter().find(|node| node.primary.is_some()).expect("a replica").clone();
        let primary = replica.primary.expect("its primary");
        let step = |cluster: &Cluster, id, is_late| next_departure(&cluster.view, &cluster.healths(), id, is_late);
        assert_eq!(step(&cluster, primary, false), Departure::FailOver);
        assert!(matches!(step(&cluster, primary, true), Departure::Drain(moves) if moves.len() == 2));
        assert_eq!(step(&cluster, replica.id, false), Departure::Leave);
        cluster.apply(&Change::Health { node: primary, is_down: true });
        assert_eq!(step(&cluster, replica.id, true), Departure::Wait);
    }
}
