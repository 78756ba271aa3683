//! Chooses the nodes that vote in Raft.
//!
//! Invariants
//! - The number of voters is odd, since one more voter would tolerate no additional failure.
//! - A voter is replaced only if another node spreads the voters better over zones and hosts, or if it is down
//!   and another node can take its place.
//! - A cluster of three or more nodes never has a single voter, whose failure would stop it.

use crate::scaling::STAYING_MIN;
use crate::{Healths, Node, NodeId, Status, View};

/// The maximum number of voters. It is small because every change waits for a majority of them.
const VOTERS_MAX: usize = 5;
/// Minimum voters, if the cluster has that many nodes.
const VOTERS_MIN: usize = 3;

/// Whether a node votes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Vote {
    /// It is a voter, or that is not known yet.
    #[default]
    Held,
    /// It is leaving, but remains a voter because no other node can replace it.
    Needed,
    /// It is not a voter.
    None,
}

/// The view in which the leaving nodes are down, so that [`choose_voters`] replaces them while they still vote. `None`
/// if no node is leaving, or too few stay to form a majority.
pub fn leaving_as_down(view: &View, healths: &Healths) -> Option<View> {
    if !view.nodes().iter().any(|node| Status::is_leaving(node, healths)) {
        return None;
    }
    let marked = |node: &Node| Node { is_down: node.is_down || Status::is_leaving(node, healths), ..node.clone() };
    let nodes: Vec<Node> = view.nodes().iter().map(marked).collect();
    let staying = nodes.iter().filter(|node| !node.is_down).count();
    View::new(view.epoch(), nodes).ok().filter(|_| staying >= STAYING_MIN)
}

/// The desired voters, given the current ones.
pub fn choose_voters(view: &View, voters: &[NodeId]) -> Vec<NodeId> {
    let alive = view.nodes().iter().filter(|node| !node.is_down).count();
    let least = if view.nodes().len() < VOTERS_MIN { 1 } else { VOTERS_MIN };
    let count = ((alive.clamp(1, VOTERS_MAX) - 1) / 2 * 2 + 1).max(least);
    let mut chosen: Vec<&Node> =
        view.nodes().iter().filter(|node| !node.is_down && voters.contains(&node.id)).take(count).collect();
    while let Some(next) = most_independent(view, &chosen).filter(|_| chosen.len() < count) {
        chosen.push(next);
    }
    for at in 0..chosen.len() {
        let voter = chosen.remove(at);
        let better = most_independent(view, &chosen)
            .filter(|other| shared_domains(other, &chosen) < shared_domains(voter, &chosen));
        chosen.insert(at, better.unwrap_or(voter));
    }
    let down = view.nodes().iter().filter(|node| node.is_down && voters.contains(&node.id));
    chosen.extend(down.take(count - chosen.len()));
    let mut ids: Vec<NodeId> = chosen.into_iter().map(|node| node.id).collect();
    ids.sort_unstable();
    ids
}

/// How many of `voters` share `node`'s zone, and how many share its host.
fn shared_domains(node: &Node, voters: &[&Node]) -> (usize, usize) {
    let in_zone = voters.iter().filter(|other| !node.zone.is_empty() && node.zone == other.zone).count();
    (in_zone, voters.iter().filter(|other| node.host() == other.host()).count())
}

/// The live non-voter that shares the fewest failure domains with the voters.
fn most_independent<'v>(view: &'v View, voters: &[&Node]) -> Option<&'v Node> {
    let free = view.nodes().iter().filter(|node| !node.is_down && voters.iter().all(|other| other.id != node.id));
    free.min_by_key(|node| (shared_domains(node, voters), node.id))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::parse(&format!("{number:040x}")).expect("a valid value")
    }

    #[test]
    fn voters_are_odd_in_number_and_spread_over_zones() {
        let node = |number: u8| Node {
            zone: ["a", "b", "c"][usize::from(number) % 3].to_owned(),
            ip: format!("192.0.2.{number}"),
            ..Node::new(id(number), 1)
        };
        let view = |count: u8| View::new(0, (0..count).map(node).collect()).expect("a valid view");
        for (count, expected) in [(1, 1), (2, 1), (3, 3), (4, 3), (5, 5), (12, 5)] {
            assert_eq!(choose_voters(&view(count), &[]).len(), expected, "{count} nodes");
        }
        let chosen = choose_voters(&view(12), &[]);
        let in_zone = |zone: &str| {
            let view = view(12);
            chosen.iter().filter(|id| view.node(**id).is_some_and(|node| node.zone == zone)).count()
        };
        assert!(["a", "b", "c"].iter().all(|zone| in_zone(zone) <= 2));
        assert_eq!(choose_voters(&view(12), &chosen), chosen);
        // The nodes of one zone joined first, but must not keep the majority.
        let spread = choose_voters(&view(12), &[0, 3, 6, 9, 1].map(id));
        assert_eq!([0, 3, 6, 9].iter().filter(|number| spread.contains(&id(**number))).count(), 2);
        // A voter that is down is replaced, and the others stay.
        let mut nodes = view(12).nodes().to_vec();
        let gone = chosen[0];
        nodes.iter_mut().filter(|node| node.id == gone).for_each(|node| node.is_down = true);
        let next = choose_voters(&View::new(1, nodes).expect("a valid view"), &chosen);
        assert_eq!(next.iter().filter(|id| chosen.contains(id)).count(), 4);
        assert!(!next.contains(&gone) && next.len() == 5);
    }

    #[test]
    fn one_of_three_never_decides_alone() {
        let view = |down: &[u8]| {
            let node = |number| Node { is_down: down.contains(&number), ..Node::new(id(number), 1) };
            View::new(0, (0..3).map(node).collect()).expect("a valid view")
        };
        let all = choose_voters(&view(&[]), &[]);
        for down in [&[][..], &[0], &[0, 2], &[0, 1, 2]] {
            assert_eq!(choose_voters(&view(down), &all), all, "{down:?} are down");
        }
    }
}
