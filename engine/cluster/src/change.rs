//! Changes to the cluster view. Each is validated when it is applied.
//!
//! Absent on purpose: the ordering of changes, which Raft decides.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::{Arrival, Failover, Loss, Node, NodeId, Parameters, UserTable, View};

/// How many completed incoming migrations the view keeps per node. A node that falls further behind than this cannot
/// match the slots it gained to their migrations, and loses the migrated items.
const ARRIVALS_MAX: usize = 256;

/// A transition from one view to the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds the nodes of another view with their slots, skipping known nodes.
    Join {
        /// The nodes.
        nodes: Vec<Node>,
        /// The epoch of the other view. The resulting view's epoch is higher than both views' epochs.
        epoch: u64,
    },
    /// Assigns unassigned slots to a primary.
    AddSlots {
        /// The primary.
        node: NodeId,
        /// Slots, in any order.
        slots: Vec<u16>,
    },
    /// Unassigns slots of a primary.
    RemoveSlots {
        /// The primary.
        node: NodeId,
        /// Slots, in any order.
        slots: Vec<u16>,
    },
    /// Makes a node without slots a replica.
    Replicate {
        /// The node.
        node: NodeId,
        /// Its new primary.
        primary: NodeId,
    },
    /// Updates a node's address, host name or zone.
    Describe {
        /// The node's own description; fields that the cluster decides are ignored.
        node: Node,
    },
    /// Promotes a replica. The old primary and its other replicas become its replicas.
    Failover {
        /// The old primary.
        primary: NodeId,
        /// The replica to promote.
        replica: NodeId,
        /// The old primary is unreachable.
        is_down: bool,
        /// The cause, and the writes that the replica may lack.
        loss: Loss,
    },
    /// Marks a node as down or up.
    Health {
        /// The node.
        node: NodeId,
        /// True if the node is unreachable.
        is_down: bool,
    },
    /// Removes a node without slots.
    Forget {
        /// The node.
        node: NodeId,
    },
    /// Transfers slots to another primary, which has already received their items.
    MoveSlots {
        /// The source.
        from: NodeId,
        /// The target.
        to: NodeId,
        /// Slots, in any order.
        slots: Vec<u16>,
        /// The ID of the migration session that delivered the items.
        session: u64,
    },
    /// Applies a plan that assigns slots and primaries to all nodes.
    Arrange {
        /// The nodes.
        nodes: Vec<Node>,
        /// The epoch of the view for which the plan was made.
        epoch: u64,
    },
    /// Sets the parameters and shard IDs.
    Record {
        /// The parameters.
        parameters: Parameters,
        /// The primaries that have a [`Node::shard`], with its value.
        shards: Vec<(NodeId, NodeId)>,
    },
    /// Sets or removes a consistency class.
    Class {
        /// The prefix of its keys.
        prefix: Vec<u8>,
        /// Its bound; `None` removes it.
        bound_ms: Option<u64>,
    },
    /// Starts a new Raft log from the last view of a cluster that has lost its majority.
    Restore {
        /// The view.
        view: Box<View>,
    },
    /// Replaces the users, which are kept beside the view, unless they have this version or a later one already.
    Users {
        /// The new table.
        table: Arc<UserTable>,
    },
}

impl Change {
    /// A change without effect. Its commit shows that there is a majority, and returns the current epoch.
    pub fn nothing() -> Change {
        Change::Join { nodes: Vec::new(), epoch: 0 }
    }
}

impl fmt::Display for Change {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Change::Join { nodes, .. } => write!(formatter, "{} nodes join", nodes.len()),
            Change::AddSlots { node, slots } => write!(formatter, "{node} gets {} slots", slots.len()),
            Change::RemoveSlots { node, slots } => write!(formatter, "{node} gives up {} slots", slots.len()),
            Change::Replicate { node, primary } => write!(formatter, "{node} replicates {primary}"),
            Change::Describe { node } => write!(formatter, "{} is at {}:{}", node.id, node.host(), node.port),
            Change::Failover { primary, replica, loss, .. } => {
                write!(formatter, "{replica} replaces {primary}: {loss}")
            }
            Change::Health { node, is_down: true } => write!(formatter, "{node} is down"),
            Change::Health { node, is_down: false } => write!(formatter, "{node} is back"),
            Change::Forget { node } => write!(formatter, "{node} leaves"),
            Change::MoveSlots { to, slots, .. } => write!(formatter, "{} slots move to {to}", slots.len()),
            Change::Arrange { nodes, .. } => write!(formatter, "{} nodes follow a plan", nodes.len()),
            Change::Record { parameters, .. } => write!(formatter, "leases last up to {} ms", parameters.lease_ms),
            Change::Class { prefix, .. } => write!(formatter, "the class of \"{}\" changes", prefix.escape_ascii()),
            Change::Users { table } => write!(formatter, "the users change to version {}", table.version),
            Change::Restore { view } => write!(formatter, "{} nodes are restored", view.nodes().len()),
        }
    }
}

impl View {
    /// The view after a change.
    ///
    /// # Errors
    /// One line that says why the change is not, or no longer, possible.
    pub fn apply(&self, change: &Change) -> Result<View, String> {
        let (mut nodes, mut epoch) = (self.nodes().to_vec(), self.epoch());
        match change {
            Change::Join { nodes: others, epoch: theirs } => {
                epoch = epoch.max(*theirs);
                join(&mut nodes, others);
            }
            Change::AddSlots { node, slots } => {
                if let Some(slot) = slots.iter().find(|slot| self.owner(**slot).is_some()) {
                    return Err(format!("Slot {slot} is already busy"));
                }
                let node = find(&mut nodes, *node)?;
                node.slots = runs(node.slots.iter().cloned().flatten().chain(slots.iter().copied()));
            }
            Change::RemoveSlots { node, slots } => {
                if let Some(slot) = slots.iter().find(|slot| self.owner(**slot).is_none()) {
                    return Err(format!("Slot {slot} is already unassigned"));
                }
                let node = find(&mut nodes, *node)?;
                let left = node.slots.iter().cloned().flatten().filter(|slot| !slots.contains(slot));
                node.slots = runs(left);
            }
            Change::Replicate { node, primary } => self.replicate(&mut nodes, *node, *primary)?,
            Change::Describe { node } => {
                let known = find(&mut nodes, node.id)?;
                *known = known.described_as(node);
            }
            Change::Failover { primary, replica, is_down, loss } => {
                self.fail_over(&mut nodes, *primary, *replica)?;
                find(&mut nodes, *primary)?.is_down = *is_down;
                let mut next = self.followed_by(epoch + 1, nodes)?;
                next.failovers.add(Failover { epoch: epoch + 1, primary: *primary, successor: *replica, loss: *loss });
                return Ok(next);
            }
            Change::Health { node, is_down } => {
                let node = find(&mut nodes, *node)?;
                if node.is_down == *is_down {
                    return Err(format!("nothing changed for {}", node.id));
                }
                node.is_down = *is_down;
            }
            Change::Forget { node } => forget(&mut nodes, *node)?,
            Change::MoveSlots { from, to, slots, session } => {
                let arrival = Arrival { epoch: epoch + 1, session: *session };
                self.move_slots(&mut nodes, (*from, *to), slots, arrival)?;
            }
            Change::Arrange { nodes: plan, epoch: planned } if *planned == epoch => arrange(&mut nodes, plan)?,
            Change::Arrange { epoch: planned, .. } => {
                return Err(format!("the plan is for epoch {planned}, and the cluster is at {epoch}"));
            }
            Change::Record { parameters, shards } => return self.record(*parameters, shards),
            Change::Class { prefix, bound_ms } => return self.with_class(prefix, *bound_ms),
            Change::Users { .. } => return Err("users are not a part of the view".to_owned()),
            Change::Restore { view } if nodes.is_empty() => return Ok(View::clone(view)),
            Change::Restore { .. } => return Err("the cluster has been restored already".to_owned()),
        }
        self.followed_by(epoch + 1, nodes)
    }

    /// The change that sets `parameters`, and gives all nodes the shard IDs of this view.
    pub fn recording(&self, parameters: Parameters) -> Change {
        let shards = self.nodes().iter().filter_map(|node| Some((node.id, node.shard?)));
        Change::Record { parameters, shards: shards.collect() }
    }

    fn with_class(&self, prefix: &[u8], bound_ms: Option<u64>) -> Result<View, String> {
        let mut next = self.followed_by(self.epoch() + 1, self.nodes().to_vec())?;
        next.classes = self.classes.with(prefix, bound_ms)?;
        Ok(next)
    }

    fn record(&self, parameters: Parameters, shards: &[(NodeId, NodeId)]) -> Result<View, String> {
        let shard = |node: &Node| shards.iter().find(|(id, _)| *id == node.id).map(|(_, shard)| *shard);
        let nodes = self.nodes().iter().map(|node| Node { shard: shard(node), ..node.clone() });
        let mut next = self.followed_by(self.epoch() + 1, nodes.collect())?;
        next.parameters = parameters;
        Ok(next)
    }

    /// Reapplies the edits that `plan` makes to the view `older` on top of this view. Returns `None` if an edited field
    /// has since changed to another value, or if an edited node has left.
    pub fn rebase(&self, older: &View, plan: &[Node]) -> Option<Change> {
        fn merge<T: Clone + PartialEq>(now: &mut T, before: &T, planned: &T) -> Option<()> {
            if planned != before && planned != now {
                (now == before).then(|| now.clone_from(planned))?;
            }
            Some(())
        }
        let mut nodes = self.nodes().to_vec();
        for planned in plan.iter().filter(|planned| older.node(planned.id) != Some(planned)) {
            let (now, before) = (find(&mut nodes, planned.id).ok()?, older.node(planned.id)?);
            merge(&mut now.primary, &before.primary, &planned.primary)?;
            merge(&mut now.slots, &before.slots, &planned.slots)?;
            merge(&mut now.weight, &before.weight, &planned.weight)?;
            merge(&mut now.zone, &before.zone, &planned.zone)?;
        }
        Some(Change::Arrange { nodes, epoch: self.epoch() })
    }

    fn replicate(&self, nodes: &mut [Node], node: NodeId, primary: NodeId) -> Result<(), String> {
        let known = self.node(primary).ok_or_else(|| format!("Unknown node {primary}"))?;
        if node == primary {
            return Err("Can't replicate myself".to_owned());
        }
        if known.primary.is_some() {
            return Err("I can only replicate a master, not a replica.".to_owned());
        }
        let node = find(nodes, node)?;
        if !node.slots.is_empty() {
            return Err("To set a master the node must be empty and without assigned slots.".to_owned());
        }
        node.primary = Some(primary);
        Ok(())
    }

    fn fail_over(&self, nodes: &mut [Node], primary: NodeId, replica: NodeId) -> Result<(), String> {
        if self.node(replica).and_then(|node| node.primary) != Some(primary) {
            return Err(format!("{replica} is not a replica of {primary}"));
        }
        let old = find(nodes, primary)?;
        let (slots, shard) = (std::mem::take(&mut old.slots), old.shard_id());
        for node in nodes {
            if node.id == replica {
                (node.primary, node.slots, node.epoch) = (None, slots.clone(), self.epoch() + 1);
                node.shard = Some(shard);
            } else if node.id == primary || node.primary == Some(primary) {
                node.primary = Some(replica);
            }
        }
        Ok(())
    }

    fn move_slots(
        &self,
        nodes: &mut [Node],
        (from, to): (NodeId, NodeId),
        slots: &[u16],
        arrival: Arrival,
    ) -> Result<(), String> {
        if let Some(slot) = slots.iter().find(|slot| self.owner(**slot).map(|owner| owner.id) != Some(from)) {
            return Err(format!("slot {slot} does not belong to {from} any more"));
        }
        let target = find(nodes, to)?;
        if target.primary.is_some() {
            return Err(format!("{to} is a replica"));
        }
        target.slots = runs(target.slots.iter().cloned().flatten().chain(slots.iter().copied()));
        target.epoch = arrival.epoch;
        target.arrivals.push(arrival);
        let surplus = target.arrivals.len().saturating_sub(ARRIVALS_MAX);
        target.arrivals.drain(..surplus);
        let gone: BTreeSet<u16> = slots.iter().copied().collect();
        let source = find(nodes, from)?;
        source.slots = runs(source.slots.iter().cloned().flatten().filter(|slot| !gone.contains(slot)));
        Ok(())
    }
}

fn join(nodes: &mut Vec<Node>, others: &[Node]) {
    for other in others {
        match nodes.iter_mut().find(|node| node.id == other.id) {
            // A node learns its own address only from other nodes.
            Some(known) if known.ip.is_empty() => known.ip.clone_from(&other.ip),
            Some(_) => {}
            None => nodes.push(other.clone()),
        }
    }
}

fn forget(nodes: &mut Vec<Node>, id: NodeId) -> Result<(), String> {
    if !find(nodes, id)?.slots.is_empty() {
        return Err(format!("{id} has slots; PINION DRAIN moves them to other nodes"));
    }
    nodes.retain(|other| other.id != id);
    // The removed node's replicas become primaries without slots.
    let orphans = nodes.iter_mut().filter(|other| other.primary == Some(id));
    orphans.for_each(|orphan| orphan.primary = None);
    Ok(())
}

fn arrange(nodes: &mut [Node], plan: &[Node]) -> Result<(), String> {
    for Node { id, primary, slots, weight, zone, .. } in plan {
        let known = find(nodes, *id)?;
        (known.primary, known.slots) = (*primary, slots.clone());
        (known.weight, known.zone) = (*weight, zone.clone());
    }
    match nodes.iter().find(|node| plan.iter().all(|planned| planned.id != node.id)) {
        Some(missing) => Err(format!("the plan leaves out {}; CLUSTER FORGET removes a node", missing.id)),
        None => Ok(()),
    }
}

fn find(nodes: &mut [Node], id: NodeId) -> Result<&mut Node, String> {
    nodes.iter_mut().find(|node| node.id == id).ok_or_else(|| format!("Unknown node {id}"))
}

/// Groups slots into ascending ranges.
pub fn runs(slots: impl Iterator<Item = u16>) -> Vec<RangeInclusive<u16>> {
    let mut slots: Vec<u16> = slots.collect();
    slots.sort_unstable();
    slots.dedup();
    slots.chunk_by(|one, next| one + 1 == *next).map(|run| run[0]..=run[run.len() - 1]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::parse(&format!("{number:040x}")).expect("a valid value")
    }

    #[test]
    fn slots_move_with_their_items_once() {
        let nodes = vec![Node { slots: vec![0..=9], ..Node::new(id(1), 1) }, Node::new(id(2), 2)];
        let first = View::new(3, nodes).expect("a valid view");
        let change = Change::MoveSlots { from: id(1), to: id(2), slots: vec![4, 3], session: 77 };
        let next = first.apply(&change).expect("it is possible");
        assert_eq!(next.nodes()[0].slots, [0..=2, 5..=9]);
        assert_eq!([2, 3, 4].map(|slot| next.session_of(slot)), [None, Some(77), Some(77)]);
        let why = next.apply(&change).expect_err("it has happened");
        assert!(why.contains("slot 4 does not belong to"), "{why}");
        // A slot that returns without its items has no migration session.
        let back = Change::Arrange { nodes: first.nodes().to_vec(), epoch: next.epoch() };
        let last = next.apply(&back).and_then(|view| {
            let again = Change::Arrange { nodes: next.nodes().to_vec(), epoch: view.epoch() };
            view.apply(&again)
        });
        assert_eq!(last.expect("it is possible").session_of(3), None);
    }

    #[test]
    fn a_plan_outlives_changes_that_it_does_not_contradict() {
        let view = |epoch, [first, second]: [(u64, RangeInclusive<u16>); 2]| {
            let node = |number, (weight, slots)| Node { weight, slots: vec![slots], ..Node::new(id(number), 1) };
            View::new(epoch, vec![node(1, first), node(2, second)]).expect("a valid view")
        };
        let (older, drain) = (view(3, [(1, 0..=4), (1, 5..=9)]), view(3, [(0, 0..=4), (1, 5..=9)]));
        let newer = view(4, [(1, 0..=3), (2, 4..=9)]);
        let next = newer.apply(&newer.rebase(&older, drain.nodes()).expect("nothing contradicts it"));
        let shares = |view: &View| view.nodes().iter().map(|it| (it.weight, it.slots.clone())).collect::<Vec<_>>();
        assert_eq!(shares(&next.expect("it is possible")), [(0, vec![0..=3]), (2, vec![4..=9])]);
        assert!(view(4, [(7, 0..=4), (1, 5..=9)]).rebase(&older, drain.nodes()).is_none());
    }

    #[test]
    fn changes_lead_from_view_to_view() {
        let first = View::new(3, vec![Node::new(id(1), 1)]).expect("a valid view");
        let check = |view: &View, change: Change, expected: &str| match view.apply(&change) {
            Ok(next) => {
                let slots = next.nodes().iter().map(|node| (node.port, node.slots.clone(), node.primary));
                assert_eq!(format!("{} {:?}", next.epoch(), slots.collect::<Vec<_>>()), expected);
                next
            }
            Err(why) => {
                assert_eq!(why, expected);
                view.clone()
            }
        };
        let view =
            check(&first, Change::AddSlots { node: id(1), slots: vec![7, 5, 6, 9] }, "4 [(1, [5..=7, 9..=9], None)]");
        check(&view, Change::AddSlots { node: id(1), slots: vec![9] }, "Slot 9 is already busy");
        let view =
            check(&view, Change::RemoveSlots { node: id(1), slots: vec![6] }, "5 [(1, [5..=5, 7..=7, 9..=9], None)]");
        check(&view, Change::RemoveSlots { node: id(1), slots: vec![6] }, "Slot 6 is already unassigned");
        let other = Node { slots: vec![10..=11], ..Node::new(id(2), 2) };
        let view = check(
            &view,
            Change::Join { nodes: vec![other, Node::new(id(3), 3)], epoch: 8 },
            "9 [(1, [5..=5, 7..=7, 9..=9], None), (2, [10..=11], None), (3, [], None)]",
        );
        let replicate = |node, primary| Change::Replicate { node: id(node), primary: id(primary) };
        check(&view, replicate(3, 3), "Can't replicate myself");
        check(&view, replicate(3, 4), &format!("Unknown node {}", id(4)));
        check(&view, replicate(2, 1), "To set a master the node must be empty and without assigned slots.");
        let view = view.apply(&replicate(3, 1)).expect("it is empty");
        assert_eq!(view.node(id(3)).and_then(|node| node.primary), Some(id(1)));
        check(&view, replicate(3, 3), "Can't replicate myself");
        check(&view, replicate(2, 3), "I can only replicate a master, not a replica.");
        let crossing = Node { slots: vec![9..=9], ..Node::new(id(5), 5) };
        let why = view.apply(&Change::Join { nodes: vec![crossing], epoch: 0 }).expect_err("a slot has one owner");
        assert!(why.contains("slot 9 belongs to both"), "{why}");
    }
}
