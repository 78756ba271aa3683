//! The cluster view: all nodes and the slots that each owns.
//!
//! Invariants
//! - A slot has at most one owner, which is a primary.
//! - A replica's primary is in the same view, and a replica has no slots.

use std::collections::HashSet;
use std::ops::RangeInclusive;

use crate::{Classes, Failovers, Node, NodeId};

/// Slots of the key space.
pub const SLOT_COUNT: u16 = 16384;

/// The maximum number of nodes in a view, which is Redis Cluster's practical limit.
pub(crate) const NODES_MAX: usize = 1000;

/// Marks an unassigned slot in `owners`.
const UNASSIGNED: u16 = u16::MAX;
const _: () = assert!(NODES_MAX < UNASSIGNED as usize);

/// Values that apply to the whole cluster. The Raft leader records them; 0 means that none has yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Parameters {
    /// A random number that tells this cluster from others.
    pub cluster_id: u64,
    /// The longest lease that any node may hold, in milliseconds.
    pub lease_ms: u64,
}

/// An immutable snapshot of the cluster's nodes and slot ownership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    epoch: u64,
    nodes: Vec<Node>,
    /// By slot: the owner's index in `nodes`.
    owners: Vec<u16>,
    /// By slot: the epoch in which it got its owner.
    since: Vec<u64>,
    assigned_slots: usize,
    /// The cluster's failover history up to this view.
    pub failovers: Failovers,
    /// The cluster's parameters.
    pub parameters: Parameters,
    /// The cluster's consistency classes.
    pub classes: Classes,
}

impl View {
    /// The cluster's node timeout, which is the length of a lease; zero if none has been recorded.
    pub fn lease(&self) -> core::time::Duration {
        core::time::Duration::from_millis(self.parameters.lease_ms)
    }

    /// A view of these nodes.
    ///
    /// # Errors
    /// A one-line message that names the invariant that the nodes violate.
    pub fn new(epoch: u64, nodes: Vec<Node>) -> Result<View, String> {
        if nodes.len() > NODES_MAX {
            return Err(format!("there are {} nodes, and a cluster has at most {NODES_MAX}", nodes.len()));
        }
        let mut owners = vec![UNASSIGNED; usize::from(SLOT_COUNT)];
        for (index, node) in nodes.iter().enumerate() {
            let id = node.id;
            if nodes[..index].iter().any(|other| other.id == id) {
                return Err(format!("node {id} is listed twice"));
            }
            if let Some(primary) = node.primary {
                let is_primary = |other: &Node| other.id == primary && other.primary.is_none();
                if !nodes.iter().any(is_primary) {
                    return Err(format!("node {id} replicates {primary}, which is not a known primary"));
                }
                if !node.slots.is_empty() {
                    return Err(format!("node {id} is a replica and has slots"));
                }
            }
            for slot in node.slots.iter().cloned().flatten() {
                let Some(owner) = owners.get_mut(usize::from(slot)) else {
                    return Err(format!("node {id} has slot {slot}, and the last one is {}", SLOT_COUNT - 1));
                };
                if *owner != UNASSIGNED {
                    return Err(format!("slot {slot} belongs to both {} and {id}", nodes[usize::from(*owner)].id));
                }
                *owner = index as u16;
            }
        }
        let assigned_slots = owners.iter().filter(|&&owner| owner != UNASSIGNED).count();
        let since = vec![0; usize::from(SLOT_COUNT)];
        let (failovers, parameters, classes) = Default::default();
        Ok(View { epoch, nodes, owners, since, assigned_slots, failovers, parameters, classes })
    }

    /// Builds the successor of this view, carrying over the epoch in which each slot got its owner.
    ///
    /// # Errors
    /// The same as for [`View::new`].
    pub(crate) fn followed_by(&self, epoch: u64, mut nodes: Vec<Node>) -> Result<View, String> {
        separate_shard_ids(&mut nodes, epoch);
        let mut next = View::new(epoch, nodes)?;
        next.failovers.clone_from(&self.failovers);
        next.parameters = self.parameters;
        next.classes.clone_from(&self.classes);
        for slot in 0..SLOT_COUNT {
            let id = |view: &View| view.owner(slot).map(|node| node.id);
            next.since[usize::from(slot)] = if id(self) == id(&next) { self.owned_since(slot) } else { epoch };
        }
        Ok(next)
    }

    /// Sets the epochs in which ranges of slots got their owners.
    #[must_use]
    pub fn with_since(mut self, runs: impl IntoIterator<Item = (RangeInclusive<u16>, u64)>) -> View {
        for (slots, epoch) in runs {
            if let Some(since) = self.since.get_mut(usize::from(*slots.start())..=usize::from(*slots.end())) {
                since.fill(epoch);
            }
        }
        self
    }

    /// The epoch in which a slot got its owner.
    pub fn owned_since(&self, slot: u16) -> u64 {
        self.since[usize::from(slot)]
    }

    /// True if some slot got its owner through Raft. A file that Redis or an operator wrote does not say when.
    pub fn is_from_raft(&self) -> bool {
        self.since_runs().iter().any(|(_, epoch)| *epoch > 0)
    }

    /// The migration session that brought a slot to its owner; `None` if it was assigned without data.
    pub fn session_of(&self, slot: u16) -> Option<u64> {
        let arrivals = &self.owner(slot)?.arrivals;
        arrivals.iter().find(|arrival| arrival.epoch == self.owned_since(slot)).map(|arrival| arrival.session)
    }

    /// Runs of slots that got their owners in the same epoch.
    pub fn since_runs(&self) -> Vec<(RangeInclusive<u16>, u64)> {
        let mut first = 0;
        let runs = self.since.chunk_by(|one, next| one == next).map(|run| {
            let slots = first..=first + (run.len() - 1) as u16;
            first += run.len() as u16;
            (slots, run[0])
        });
        runs.collect()
    }

    /// The epoch of the last change applied.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// The same nodes, as of another epoch.
    #[must_use]
    pub fn at_epoch(self, epoch: u64) -> View {
        View { epoch, ..self }
    }

    /// All nodes.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// A node by its id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The primary that owns a slot.
    pub fn owner(&self, slot: u16) -> Option<&Node> {
        self.owners.get(usize::from(slot)).and_then(|&owner| self.nodes.get(usize::from(owner)))
    }

    /// How many slots have an owner.
    #[inline]
    pub fn assigned_slots(&self) -> usize {
        self.assigned_slots
    }

    /// The replicas of a primary.
    pub fn replicas_of(&self, primary: NodeId) -> impl Iterator<Item = &Node> + Clone {
        self.nodes.iter().filter(move |node| node.primary == Some(primary))
    }

    /// The ID that a primary shares with its replicas. It stays the same across failovers.
    pub fn shard_id(&self, node: &Node) -> NodeId {
        node.primary.and_then(|primary| self.node(primary)).unwrap_or(node).shard_id()
    }

    /// A checksum of the parameters and shard IDs. Older versions of Pinion drop those from their logs, so after an
    /// upgrade two nodes can disagree about them in the same epoch.
    pub fn parameters_checksum(&self) -> u64 {
        let shards = self.nodes.iter().filter_map(|node| node.shard).flat_map(NodeId::parts);
        checksum([self.parameters.cluster_id, self.parameters.lease_ms].into_iter().chain(shards))
    }

    /// A checksum of the roles and slots. Nodes agree about them in the same epoch, unless a log has lost entries.
    pub fn layout_checksum(&self) -> u64 {
        let of_node = |node: &Node| {
            let ids = [node.id].into_iter().chain(node.primary).flat_map(NodeId::parts);
            checksum(ids.chain(node.slots.iter().flat_map(|range| [*range.start(), *range.end()]).map(u64::from)))
        };
        self.nodes.iter().map(of_node).fold(0, u64::wrapping_add)
    }
}

fn checksum(words: impl Iterator<Item = u64>) -> u64 {
    words.fold(0, |sum, word| (sum.rotate_left(23) ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

/// Gives a new shard ID to a primary whose own was passed on in a failover, and clears those of replicas.
fn separate_shard_ids(nodes: &mut [Node], epoch: u64) {
    nodes.iter_mut().filter(|node| node.primary.is_some()).for_each(|node| node.shard = None);
    let taken: HashSet<NodeId> = nodes.iter().filter_map(|node| node.shard).collect();
    for node in nodes.iter_mut().filter(|node| node.primary.is_none() && node.shard.is_none()) {
        node.shard = taken.contains(&node.shard_id()).then(|| node.id.derive_shard_id(epoch));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(number: u8, slots: &[std::ops::RangeInclusive<u16>]) -> Node {
        let id = NodeId::parse(&format!("{number:040x}")).expect("a valid value");
        Node { slots: slots.to_vec(), ..Node::new(id, 7000 + u16::from(number)) }
    }

    #[test]
    fn every_slot_has_one_owner_at_most() {
        let view = View::new(7, vec![node(1, &[0..=99, 200..=200]), node(2, &[100..=199])]).expect("a valid view");
        let owner = |slot| view.owner(slot).map(|node| node.port);
        assert_eq!([0, 99, 100, 199, 200].map(owner), [7001, 7001, 7002, 7002, 7001].map(Some));
        assert_eq!((owner(201), view.assigned_slots(), view.epoch()), (None, 201, 7));
        let check = |nodes, expected: &str| {
            let why = View::new(1, nodes).expect_err(expected);
            assert!(why.contains(expected), "{why}");
        };
        check(vec![node(1, &[0..=5]), node(2, &[5..=6])], "slot 5 belongs to both");
        check(vec![node(1, &[16000..=16384])], "has slot 16384, and the last one is 16383");
        check(vec![node(1, &[]), node(1, &[])], "is listed twice");
    }

    #[test]
    fn replicas_follow_primaries() {
        let replica = |number, primary: u8| Node { primary: Some(node(primary, &[]).id), ..node(number, &[]) };
        let view = View::new(1, vec![node(1, &[0..=9]), replica(2, 1), replica(3, 1)]).expect("a valid view");
        let primary = view.nodes()[0].id;
        assert_eq!(view.replicas_of(primary).map(|node| node.port).collect::<Vec<_>>(), [7002, 7003]);
        let check = |nodes, expected: &str| {
            let why = View::new(1, nodes).expect_err(expected);
            assert!(why.contains(expected), "{why}");
        };
        check(vec![node(1, &[]), replica(2, 1), replica(3, 2)], "which is not a known primary");
        check(vec![replica(2, 1)], "which is not a known primary");
        check(vec![node(1, &[]), Node { slots: vec![0..=1], ..replica(2, 1) }], "is a replica and has slots");
    }
}
