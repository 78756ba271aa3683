//! Compares the cluster's layout with the wanted one, and finds the next change that brings it closer.
//!
//! In order: a new node takes the place of a dead one at its address, empty nodes get their roles, a spare replica
//! moves to a primary that lacks one, and dead nodes that have been replaced are forgotten.
//!
//! Invariants
//! - With `n` nodes and `r` wanted replicas, repairs end with `n / (r + 1)` primaries that have at least `r` replicas
//!   each, in whatever order the nodes appeared. There are more primaries only if more already have slots.
//! - No repair drops the last copy of any data that the cluster can reach, or leaves a primary without replicas.
//! - Only nodes that have seeds are given roles. Drained primaries and their replicas are left alone.
//! - A node that is leaving gets no role, and does not count as a replica.
//!
//! Absent on purpose: slot migration, which an operator or `scaling` starts.

use core::time::Duration;
use std::cmp::Reverse;

use crate::Deadline;
use crate::roles::shared_domain_score;
use crate::{Change, Healths, Node, NodeId, Status, View};

/// The wait before a replica leaves its shard, or a node takes over the slots of a dead one. It lets a node finish a
/// restart, and an operator a series of commands.
const MOVE_DELAY: Duration = Duration::from_secs(5);
/// The wait before a dead node is forgotten, unless another has its address.
const FORGET_DELAY: Deadline = Deadline::new(15_000, 400);
/// A replica is in sync if it has heard from its primary this recently.
const SYNCED_LAG_MAX: Deadline = Deadline::new(1000, 25);
/// Nodes are not forgotten below this count, at which the cluster would be left with a single voter.
const NODES_MIN: usize = 3;

/// A step towards the wanted layout.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Repair {
    /// The change.
    pub change: Change,
    /// How long the view must have been unchanged, or a node that is forgotten must have been down, before the change
    /// is proposed.
    pub delay: Duration,
    /// What it does, for the log.
    pub summary: String,
}

impl Repair {
    /// True if it changes the role of a live node.
    pub fn changes_roles(&self) -> bool {
        matches!(self.change, Change::Arrange { .. })
    }
}

/// The next repair; `None` if the layout is as wanted, has no slots yet, or slots are migrating.
pub fn next_repair(view: &View, healths: &Healths) -> Option<Repair> {
    let is_migrating = healths.values().any(|health| health.usage.slots_to_move > 0);
    (!is_migrating).then(|| due_repair(view, healths))?
}

/// True if a repair will change the role of a live node, now or after the running migrations.
pub fn is_role_change_due(view: &View, healths: &Healths) -> bool {
    due_repair(view, healths).is_some_and(|repair| repair.changes_roles())
}

fn due_repair(view: &View, healths: &Healths) -> Option<Repair> {
    if view.assigned_slots() == 0 {
        return None;
    }
    let mut layout =
        Layout { nodes: view.nodes().to_vec(), healths, wanted: wanted_replicas(view, healths), lease: view.lease() };
    let delay = layout.replace_dead_node().or_else(|| layout.assign_roles()).or_else(|| layout.move_spare_replica());
    let Some(delay) = delay else { return layout.forget_dead_node() };
    let changed = layout.nodes.iter().filter(|node| view.node(node.id) != Some(node) && !node.is_down);
    let summary = changed.map(|node| match node.primary {
        Some(primary) => format!("{} replicates {primary}", node.id),
        None => format!("{} takes the slots of the dead node at its address, without their keys", node.id),
    });
    let summary = summary.collect::<Vec<_>>().join(", ");
    Some(Repair { change: Change::Arrange { nodes: layout.nodes, epoch: view.epoch() }, delay, summary })
}

/// The wanted number of replicas per primary: the highest `cluster-replicas` of any node.
pub(crate) fn wanted_replicas(view: &View, healths: &Healths) -> usize {
    let statuses = view.nodes().iter().filter_map(|node| Status::of(node, healths));
    statuses.filter_map(|status| status.wanted_replicas).max().map_or(0, usize::from)
}

/// True if no primary with slots is waiting for the first of its live replicas to sync.
pub fn are_shards_synced(view: &View, healths: &Healths) -> bool {
    let is_synced =
        |node: &Node| Status::of(node, healths).is_none_or(|status| status.has_copy && status.lag.is_some());
    view.nodes().iter().filter(|node| !node.slots.is_empty() && !node.is_down).all(|primary| {
        let mut replicas = view.replicas_of(primary.id).filter(|replica| !replica.is_down).peekable();
        replicas.peek().is_none() || replicas.any(is_synced)
    })
}

/// A layout that is being edited. Each step returns its delay if it has changed anything.
struct Layout<'h> {
    nodes: Vec<Node>,
    healths: &'h Healths,
    /// Replicas per primary.
    wanted: usize,
    lease: Duration,
}

impl Layout<'_> {
    fn replace_dead_node(&mut self) -> Option<Duration> {
        let (dead, new) = self.nodes.iter().find_map(|dead| {
            let new = self.replacement_of(dead).filter(|new| self.is_unused(new))?;
            let is_due = match dead.primary {
                Some(primary) => !self.node(primary).is_down,
                None => !dead.slots.is_empty() && self.replicas(dead.id).all(|replica| self.has_no_copy(replica)),
            };
            is_due.then(|| (dead.clone(), new.id))
        })?;
        if let Some(primary) = dead.primary {
            self.attach(new, primary);
            self.node_mut(dead.id).primary = None;
            return Some(Duration::ZERO);
        }
        let new_node = self.node_mut(new);
        (new_node.slots, new_node.weight) = (dead.slots, dead.weight);
        self.node_mut(dead.id).slots.clear();
        self.nodes.iter_mut().filter(|node| node.primary == Some(dead.id)).for_each(|node| node.primary = Some(new));
        Some(MOVE_DELAY)
    }

    /// Gives the nodes outside of the shards with slots their roles. The shards with slots are completed first. Of the
    /// remaining nodes, as many as possible form complete shards, and the rest become spare replicas.
    fn assign_roles(&mut self) -> Option<Duration> {
        let before = self.nodes.clone();
        while let Some((node, primary)) = self.best_move(|it| self.is_free(it), |it| self.lacks_replicas(it, true)) {
            self.attach(node, primary);
        }
        let mut empty: Vec<&Node> =
            self.nodes.iter().filter(|node| self.is_empty_primary(node) && !self.is_reserved(node)).collect();
        empty.sort_by_key(|node| (Reverse(self.live_replicas(node.id)), node.id));
        let counted = self.nodes.iter().filter(|it| self.primary_of(it).weight > 0 && !self.is_leaving(it)).count();
        let owners = self.nodes.iter().filter(|node| !node.slots.is_empty() && node.weight > 0).count();
        let kept_count =
            if self.wanted == 0 { usize::MAX } else { (counted / (self.wanted + 1)).saturating_sub(owners) };
        let kept: Vec<NodeId> = empty.iter().take(kept_count).map(|node| node.id).collect();
        loop {
            let is_extra = |node: &Node| self.is_free(node) && !kept.contains(&self.primary_of(node).id);
            let is_incomplete = |node: &Node| kept.contains(&node.id) && self.lacks_replicas(node, false);
            let next = self.best_move(is_extra, is_incomplete);
            let next = next.or_else(|| self.best_move(|node| self.is_spare(node, self.wanted), is_incomplete));
            match next.or_else(|| self.best_move(is_extra, |node| !node.slots.is_empty())) {
                Some((node, primary)) => self.attach(node, primary),
                None => return (self.nodes != before).then_some(Duration::ZERO),
            }
        }
    }

    fn move_spare_replica(&mut self) -> Option<Duration> {
        // Without `cluster-replicas`, a primary is due a replica only if it has had one, as in Redis.
        let is_orphan = |node: &Node| {
            let is_due = self.wanted > 0 || self.replicas(node.id).next().is_some();
            !node.slots.is_empty() && is_due && self.live_replicas(node.id) == 0
        };
        let to_lacking = self.best_move(|it| self.is_spare(it, self.wanted), |it| self.lacks_replicas(it, true));
        let (node, primary) = to_lacking.or_else(|| self.best_move(|node| self.is_spare(node, 1), is_orphan))?;
        self.attach(node, primary);
        Some(MOVE_DELAY)
    }

    fn forget_dead_node(&self) -> Option<Repair> {
        let is_idle = |node: &&Node| node.is_down && node.slots.is_empty() && self.replicas(node.id).next().is_none();
        let delay_of = |node: &Node| {
            let has_copy = |replica: &&Node| self.is_in_sync(replica);
            let primary = node.primary.map(|primary| self.node(primary));
            let is_complete = |it: &Node| !it.is_down && self.replicas(it.id).filter(has_copy).count() >= self.wanted;
            let is_surplus =
                self.wanted > 0 && node.weight > 0 && primary.is_none_or(|it| it.slots.is_empty() || is_complete(it));
            let is_replaced = self.replacement_of(node).is_some();
            is_replaced.then_some(Duration::ZERO).or(is_surplus.then_some(FORGET_DELAY.of(self.lease)))
        };
        let candidates = self.nodes.iter().filter(is_idle).filter_map(|node| Some((delay_of(node)?, node.id)));
        let (delay, node) = candidates.min().filter(|_| self.nodes.len() > NODES_MIN)?;
        Some(Repair { change: Change::Forget { node }, delay, summary: format!("the dead node {node} is forgotten") })
    }

    /// Among the live primaries that match `is_target`, picks one with the fewest replicas, and the node that suits it
    /// best among those that match `is_candidate`.
    fn best_move(
        &self,
        is_candidate: impl Fn(&Node) -> bool,
        is_target: impl Fn(&Node) -> bool,
    ) -> Option<(NodeId, NodeId)> {
        let targets = self.nodes.iter().filter(|node| node.primary.is_none() && !node.is_down && node.weight > 0);
        let targets: Vec<(usize, &Node)> =
            targets.filter(|node| is_target(node)).map(|node| (self.live_replicas(node.id), node)).collect();
        let candidates =
            self.nodes.iter().filter(|node| !targets.is_empty() && !self.is_leaving(node) && is_candidate(node));
        let moves = candidates.flat_map(|node| {
            let others = targets.iter().filter(move |(_, to)| to.id != node.id && Some(to.id) != node.primary);
            others
                .map(move |(count, to)| (*count, node.primary.is_some(), shared_domain_score(node, to), node.id, to.id))
        });
        moves.min().map(|(.., node, primary)| (node, primary))
    }

    fn attach(&mut self, node: NodeId, primary: NodeId) {
        self.node_mut(node).primary = Some(primary);
    }

    /// True if a node is up and leaves the choice of its role to the cluster.
    fn is_managed(&self, node: &Node) -> bool {
        node.weight > 0 && Status::of(node, self.healths).is_some_and(|status| status.wanted_replicas.is_some())
    }

    fn is_leaving(&self, node: &Node) -> bool {
        Status::is_leaving(node, self.healths)
    }

    /// True if a node is up and not leaving.
    fn stays(&self, node: &Node) -> bool {
        !node.is_down && !self.is_leaving(node)
    }

    fn is_empty_primary(&self, node: &Node) -> bool {
        node.primary.is_none() && node.slots.is_empty() && self.is_managed(node) && self.stays(node)
    }

    fn is_unused(&self, node: &Node) -> bool {
        self.is_empty_primary(node) && self.replicas(node.id).next().is_none()
    }

    /// True if a node can become a replica without weakening a shard that has slots.
    fn is_free(&self, node: &Node) -> bool {
        let primary = self.primary_of(node);
        let is_idle_replica = node.primary.is_some() && primary.slots.is_empty() && primary.weight > 0;
        self.is_unused(node) && !self.is_reserved(node) || is_idle_replica && self.is_managed(node)
    }

    /// True if a replica may leave its primary, because at least `kept` others with the data stay behind.
    fn is_spare(&self, node: &Node, kept: usize) -> bool {
        let barrier = Status::of(node, self.healths).and_then(|status| status.migration_barrier);
        let (Some(barrier), Some(primary)) = (barrier, node.primary.map(|primary| self.node(primary))) else {
            return false;
        };
        let has_copy = |other: &&Node| other.id != node.id && self.stays(other) && self.is_in_sync(other);
        self.stays(primary) && self.replicas(primary.id).filter(has_copy).count() >= kept.max(barrier as usize).max(1)
    }

    fn lacks_replicas(&self, primary: &Node, has_slots: bool) -> bool {
        primary.slots.is_empty() != has_slots && self.live_replicas(primary.id) < self.wanted
    }

    /// False also while a shard waits for its best copy, so that no replica is forgotten or moved meanwhile.
    fn is_in_sync(&self, replica: &Node) -> bool {
        Status::of(replica, self.healths)
            .is_some_and(|it| it.has_copy && it.lag.is_some_and(|lag| lag < SYNCED_LAG_MAX.of(self.lease)))
    }

    /// True if a node has the address of a dead primary, whose slots it may yet have to take.
    fn is_reserved(&self, node: &Node) -> bool {
        self.nodes.iter().any(|dead| !dead.slots.is_empty() && node.replaces(dead))
    }

    /// True if a replica is known not to have its primary's data.
    fn has_no_copy(&self, node: &Node) -> bool {
        Status::of(node, self.healths).map_or_else(|| self.replacement_of(node).is_some(), |status| !status.has_copy)
    }

    fn replacement_of(&self, dead: &Node) -> Option<&Node> {
        self.nodes.iter().find(|node| node.replaces(dead))
    }

    fn replicas(&self, primary: NodeId) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(move |node| node.primary == Some(primary))
    }

    fn live_replicas(&self, primary: NodeId) -> usize {
        self.replicas(primary).filter(|node| self.stays(node)).count()
    }

    /// A replica's primary, or the node itself.
    fn primary_of<'n>(&'n self, node: &'n Node) -> &'n Node {
        node.primary.map_or(node, |primary| self.node(primary))
    }

    fn node(&self, id: NodeId) -> &Node {
        self.nodes.iter().find(|node| node.id == id).expect("the ID is from the view")
    }

    fn node_mut(&mut self, id: NodeId) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id == id).expect("the ID is from the view")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Health;

    fn id(number: u16) -> NodeId {
        NodeId::parse(&format!("{number:040x}")).expect("a valid ID")
    }

    /// A node whose port is its number.
    fn node(number: u16) -> Node {
        Node { ip: "192.0.2.1".to_owned(), ..Node::new(id(number), number) }
    }

    fn owner(number: u16) -> Node {
        Node { slots: vec![number..=number], ..node(number) }
    }

    fn replica(number: u16, primary: u16) -> Node {
        Node { primary: Some(id(primary)), ..node(number) }
    }

    fn down(node: Node) -> Node {
        Node { is_down: true, ..node }
    }

    /// Applies repairs until none is left. Every replica of a live primary has synced between two of them.
    fn repaired(nodes: Vec<Node>, wanted_replicas: Option<u16>) -> View {
        let mut view = View::new(1, nodes).expect("a valid view");
        for _ in 0..20 {
            let healths = view.nodes().iter().map(|node| {
                let has_copy = node.primary.is_some();
                let lag = has_copy.then_some(Duration::ZERO);
                let status = Status { wanted_replicas, has_copy, lag, migration_barrier: Some(1), ..Status::default() };
                (node.id, Health { status: Some(status), ..Health::default() })
            });
            let Some(repair) = next_repair(&view, &healths.collect()) else { return view };
            view = view.apply(&repair.change).expect("a repair is valid");
        }
        panic!("the repairs do not end");
    }

    /// The number of live replicas of each live primary, in ascending order.
    fn replica_counts(view: &View) -> Vec<usize> {
        let primaries = view.nodes().iter().filter(|node| node.primary.is_none() && !node.is_down);
        let mut counts: Vec<usize> =
            primaries.map(|node| view.replicas_of(node.id).filter(|replica| !replica.is_down).count()).collect();
        counts.sort_unstable();
        counts
    }

    #[test]
    fn a_dead_shard_without_slots_is_forgotten() {
        let nodes = vec![owner(1), replica(2, 1), down(node(3)), down(replica(4, 3)), node(5), node(6)];
        let view = repaired(nodes, Some(1));
        assert_eq!((view.nodes().len(), replica_counts(&view)), (4, vec![1, 1]));
    }

    #[test]
    fn the_layout_does_not_depend_on_how_nodes_arrive() {
        for (wanted, at_once) in (0..3).flat_map(|wanted| (1..5).map(move |at_once| (wanted, at_once))) {
            let mut nodes = vec![owner(100)];
            while nodes.len() < 12 {
                let first = nodes.len() as u16;
                // Later nodes have both higher and lower IDs.
                nodes.extend((first..first + at_once).map(|number| node(number * 37 % 97)));
                let view = repaired(nodes, Some(wanted));
                let (counts, wanted) = (replica_counts(&view), usize::from(wanted));
                let is_complete = counts[0] >= wanted.min(view.nodes().len() - 1);
                assert!(counts.len() == (view.nodes().len() / (wanted + 1)).max(1) && is_complete, "{counts:?}");
                nodes = view.nodes().to_vec();
            }
        }
    }

    #[test]
    fn a_spare_replica_moves_to_a_primary_that_has_lost_its_own() {
        let shard = [owner(1), replica(2, 1), replica(3, 1), owner(4)];
        for (lost, wanted, expected) in [(true, None, [1, 1]), (false, None, [0, 2]), (false, Some(1), [1, 1])] {
            let nodes = shard.iter().cloned().chain(lost.then(|| down(replica(5, 4))));
            assert_eq!(replica_counts(&repaired(nodes.collect(), wanted)), expected);
        }
        let nodes = vec![down(owner(1)), replica(2, 1), replica(3, 1), owner(4)];
        assert_eq!(repaired(nodes.clone(), Some(1)).nodes(), nodes, "a primary that is down has no spare replica");
    }

    #[test]
    fn a_role_is_due_although_its_repair_waits_for_a_migration() {
        let view = View::new(1, vec![owner(1), node(2)]).expect("a valid view");
        let status = Some(Status { wanted_replicas: Some(1), ..Status::default() });
        let usage = crate::Usage { slots_to_move: 1, ..Default::default() };
        let healths = [1, 2].map(|it| (id(it), Health { status: status.clone(), usage, ..Health::default() })).into();
        assert!(next_repair(&view, &healths).is_none() && is_role_change_due(&view, &healths));
    }

    #[test]
    fn a_replaced_replica_is_forgotten() {
        let view = repaired(vec![owner(1), down(replica(2, 1)), owner(3), replica(4, 3), node(5)], Some(1));
        assert_eq!(view.nodes(), [owner(1), owner(3), replica(4, 3), replica(5, 1)]);
        let nodes = vec![owner(1), down(replica(2, 1)), owner(3), replica(4, 3)];
        assert_eq!(repaired(nodes.clone(), Some(1)).nodes(), nodes, "nothing has replaced it");
    }

    #[test]
    fn a_node_at_a_dead_primary_s_address_takes_its_slots_unless_a_replica_has_the_data() {
        let new = Node { id: id(9), ..node(1) };
        let view = repaired(vec![down(owner(1)), owner(2), owner(3), new.clone()], Some(0));
        assert_eq!((view.owner(1).map(|node| node.id), view.nodes().len()), (Some(id(9)), 3));
        for other in [replica(4, 1), down(replica(4, 1))] {
            let view = repaired(vec![down(owner(1)), owner(2), owner(3), other, new.clone()], Some(1));
            assert_eq!(view.node(id(9)), Some(&new), "it may yet have to take them");
            assert_eq!(view.owner(1).map(|node| node.id), Some(id(1)));
        }
    }

    #[test]
    fn drained_shards_and_nodes_without_seeds_keep_their_roles() {
        let nodes = vec![owner(1), Node { weight: 0, ..node(2) }, replica(3, 2)];
        assert_eq!(repaired(nodes.clone(), Some(1)).nodes(), nodes);
        let nodes = vec![owner(1), down(replica(2, 1)), node(3), node(4)];
        assert_eq!(repaired(nodes.clone(), None).nodes(), nodes);
    }
}
