//! Claims: a primary takes slots that no node can serve, without their keys.
//!
//! Invariant: a claim names the epoch in which its slots were abandoned. It is rejected if their primary or one of its
//! replicas has returned since.

use std::collections::BTreeSet;

use crate::{Change, NodeId, View, runs};

impl View {
    /// True if a slot has no owner, or if its owner and all replicas of that are down.
    pub fn is_abandoned(&self, slot: u16) -> bool {
        self.owner(slot).is_none_or(|owner| owner.is_down && self.replicas_of(owner.id).all(|replica| replica.is_down))
    }

    /// The change that gives `primary` those of `slots` that are abandoned. `None` if there are none, or if it is not a
    /// live primary.
    pub fn claiming(&self, primary: NodeId, slots: &BTreeSet<u16>) -> Option<Change> {
        self.node(primary).filter(|node| node.primary.is_none() && !node.is_down)?;
        let slots: BTreeSet<u16> = slots.iter().copied().filter(|slot| self.is_abandoned(*slot)).collect();
        let mut nodes = self.nodes().to_vec();
        for node in &mut nodes {
            let kept = node.slots.iter().cloned().flatten().filter(|slot| !slots.contains(slot));
            node.slots = if node.id == primary { runs(kept.chain(slots.iter().copied())) } else { runs(kept) };
        }
        (!slots.is_empty()).then_some(Change::Arrange { nodes, epoch: self.epoch() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Node;

    #[test]
    fn slots_are_taken_only_from_a_shard_that_is_down_as_a_whole() {
        let [own, other, replica] = [1, 2, 3].map(|number| NodeId::parse(&format!("{number:040x}")).unwrap());
        for (are_down, owner) in [([false, true], other), ([true, false], other), ([true, true], own)] {
            let nodes = vec![
                Node::new(own, 1),
                Node { slots: vec![0..=1], is_down: are_down[0], ..Node::new(other, 2) },
                Node { primary: Some(other), is_down: are_down[1], ..Node::new(replica, 3) },
            ];
            let view = View::new(1, nodes).unwrap();
            let next = view.apply(&view.claiming(own, &[1, 2].into()).unwrap()).unwrap();
            assert_eq!([0, 1, 2].map(|slot| next.owner(slot).unwrap().id), [other, owner, own]);
        }
    }
}
