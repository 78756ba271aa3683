//! Plans the assignment of slots to primaries.
//!
//! ```text
//! weights --largest remainder--> shares --surplus--> free slots --> primaries with a deficit
//! ```
//!
//! Invariants
//! - A primary's share differs from its exact weighted share by less than one slot.
//! - No plan with these shares moves fewer slots, and planning again moves none.
//! - A primary that is down gains no slots.
//! - The same nodes get the same plan, in whatever order they are named.
//!
//! Absent on purpose: the migration of slots and their keys.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use crate::{Healths, Node, NodeId, SLOT_COUNT};

const SLOTS: usize = SLOT_COUNT as usize;

/// Slots that one primary must migrate to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The source.
    pub from: NodeId,
    /// The target.
    pub to: NodeId,
    /// The slots.
    pub slots: Vec<u16>,
}

/// Gives each primary its weighted share of the slots, including unassigned ones. A primary that is down keeps what it
/// has, unless its weight is 0.
pub fn balance(nodes: &mut [Node]) {
    let mut primaries: Vec<&mut Node> = nodes.iter_mut().filter(|node| node.primary.is_none()).collect();
    primaries.sort_unstable_by_key(|node| node.id);
    let mut owners: Vec<Option<usize>> = vec![None; SLOTS];
    for (index, primary) in primaries.iter().enumerate() {
        primary.slots.iter().cloned().flatten().for_each(|slot| owners[usize::from(slot)] = Some(index));
    }
    let kept = |node: &Node| if node.is_down && node.weight > 0 { slot_count(&node.slots) } else { 0 };
    let weigh = |node: &&mut Node| (if node.is_down { 0 } else { node.weight }, slot_count(&node.slots));
    let shared_slots = SLOTS - primaries.iter().map(|node| kept(node)).sum::<usize>();
    let mut lacking = shares(&primaries.iter().map(weigh).collect::<Vec<_>>(), shared_slots);
    for (index, primary) in primaries.iter().enumerate() {
        let (have, share) = (slot_count(&primary.slots), lacking[index] + kept(primary));
        release_slots(&mut owners, index, have.saturating_sub(share));
        lacking[index] = share.saturating_sub(have);
    }
    assign_free_slots(&mut owners, &mut lacking);
    for (index, primary) in primaries.iter_mut().enumerate() {
        primary.slots =
            runs(&owners, Some(index)).into_iter().map(|run| *run.start() as u16..=*run.end() as u16).collect();
    }
}

/// Like `balance`, but weights the primaries by their `maxmemory`. Falls back to the configured weights if any is above
/// 1, or if a primary has not reported its memory. A primary with weight 0 gets no slots either way.
pub fn balance_by_memory(nodes: &mut [Node], healths: &Healths) {
    let weigh = |node: &Node| match node.weight {
        _ if node.primary.is_some() || node.is_down => Some(node.clone()),
        0 => Some(node.clone()),
        1 => healths.get(&node.id).map(|health| Node { weight: health.usage.limit_bytes.max(1), ..node.clone() }),
        _ => None,
    };
    let mut weighed = nodes.iter().map(weigh).collect::<Option<Vec<Node>>>().unwrap_or_else(|| nodes.to_vec());
    balance(&mut weighed);
    nodes.iter_mut().zip(weighed).for_each(|(node, weighed)| node.slots = weighed.slots);
}

/// The number of slots in these ranges.
pub fn slot_count(slots: &[RangeInclusive<u16>]) -> usize {
    slots.iter().map(ExactSizeIterator::len).sum()
}

/// Divides `slots` among the primaries, given the weight and current slot count of each.
fn shares(primaries: &[(u64, usize)], slots: usize) -> Vec<usize> {
    let total: u128 = primaries.iter().map(|(weight, _)| u128::from(*weight)).sum();
    if total == 0 {
        return vec![0; primaries.len()];
    }
    let exact = |weight: u64| u128::from(weight) * slots as u128;
    let mut shares: Vec<usize> = primaries.iter().map(|(weight, _)| (exact(*weight) / total) as usize).collect();
    let left = slots - shares.iter().sum::<usize>();
    // Leftover slots go to the largest remainders. On a tie, prefer a primary that already has more than its
    // rounded-down share, which saves a move.
    let mut order: Vec<usize> = (0..primaries.len()).collect();
    order.sort_by_key(|&index| {
        let (weight, have) = primaries[index];
        (Reverse(exact(weight) % total), Reverse(have > shares[index]))
    });
    order.into_iter().take(left).for_each(|index| shares[index] += 1);
    shares
}

/// The ranges of consecutive slots with this owner.
fn runs(owners: &[Option<usize>], owner: Option<usize>) -> Vec<RangeInclusive<usize>> {
    let mut runs: Vec<RangeInclusive<usize>> = Vec::new();
    for slot in (0..owners.len()).filter(|slot| owners[*slot] == owner) {
        match runs.last_mut() {
            Some(run) if *run.end() + 1 == slot => *run = *run.start()..=slot,
            _ => runs.push(slot..=slot),
        }
    }
    runs
}

/// Frees `surplus` slots of primary `index`, shortest ranges first. The last range may lose only its end.
fn release_slots(owners: &mut [Option<usize>], index: usize, mut surplus: usize) {
    let mut own = runs(owners, Some(index));
    own.sort_by_key(|run| run.end() - run.start());
    for run in own {
        let length = (run.end() - run.start() + 1).min(surplus);
        owners[run.end() + 1 - length..=*run.end()].fill(None);
        surplus -= length;
    }
}

/// Assigns free slots to primaries that are below their share. Prefers the owner of an adjacent range, and otherwise
/// the primary that lacks the most slots.
fn assign_free_slots(owners: &mut [Option<usize>], lacking: &mut [usize]) {
    while let Some(run) =
        runs(owners, None).into_iter().max_by_key(|run| (run.end() - run.start(), Reverse(*run.start())))
    {
        let (first, last) = (*run.start(), *run.end());
        let lacks = |index: &usize| lacking[*index] > 0;
        let before = first.checked_sub(1).and_then(|slot| owners[slot]).filter(lacks);
        let after = owners.get(last + 1).copied().flatten().filter(lacks);
        let most = (0..lacking.len()).filter(lacks).max_by_key(|index| (lacking[*index], Reverse(*index)));
        let Some(taker) = before.or(after).or(most) else { return };
        let length = lacking[taker].min(last - first + 1);
        lacking[taker] -= length;
        if before.is_none() && after == Some(taker) {
            owners[last + 1 - length..=last].fill(Some(taker));
        } else {
            owners[first..first + length].fill(Some(taker));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_primary_that_is_down_gains_no_slots() {
        let node = |number: u8, weight, is_down, slots: &[RangeInclusive<u16>]| {
            let id = NodeId::parse(&format!("{number:040x}")).expect("a valid ID");
            Node { weight, is_down, slots: slots.to_vec(), ..Node::new(id, 1) }
        };
        let mut nodes = [node(1, 0, true, &[0..=9999]), node(2, 1, true, &[10000..=10009]), node(3, 1, false, &[])];
        balance(&mut nodes);
        assert_eq!(nodes.map(|node| slot_count(&node.slots)), [0, 10, SLOTS - 10]);
    }
    use crate::{Health, Usage, View};

    fn node(number: usize, weight: u64) -> Node {
        let id = NodeId::parse(&format!("{:040x}", number * 7919 % 10007)).expect("a valid value");
        Node { weight, ..Node::new(id, 7000 + number as u16) }
    }

    fn counts(nodes: &[Node]) -> Vec<usize> {
        nodes.iter().map(|node| slot_count(&node.slots)).collect()
    }

    /// Counts the slots that had an owner in `before` and no longer have that owner in `after`.
    fn moved(before: &[Node], after: &[Node]) -> usize {
        let [before, after] = [before, after].map(|nodes| View::new(0, nodes.to_vec()).expect("a valid view"));
        let owner = |view: &View, slot| view.owner(slot).map(|node| node.id);
        (0..SLOT_COUNT).filter(|slot| owner(&before, *slot).is_some_and(|id| owner(&after, *slot) != Some(id))).count()
    }

    #[test]
    fn a_cluster_grows_and_shrinks_with_the_fewest_moves() {
        let mut nodes: Vec<Node> = (0..3).map(|number| node(number, 1)).collect();
        balance(&mut nodes);
        assert_eq!(nodes.iter().map(|node| node.slots.len()).sum::<usize>(), 3);
        for count in (4..=12).chain((3..12).rev()) {
            let mut next = nodes.clone();
            let least = if count > next.len() {
                next.push(node(count - 1, 1));
                SLOTS / count
            } else {
                // A leaving node has weight 0, and so ends up without slots.
                next[count].weight = 0;
                counts(&next)[count]
            };
            let before = next.clone();
            balance(&mut next);
            assert_eq!(moved(&before, &next), least, "{count} nodes");
            let counts = counts(&next[..count]);
            assert!(counts.iter().all(|have| have.abs_diff(SLOTS / count) <= 1), "{counts:?}");
            let ranges: usize = next.iter().map(|node| node.slots.len()).sum();
            assert!(ranges <= 8 * count, "{ranges} ranges for {count} nodes");
            next.truncate(count);
            nodes = next;
        }
    }

    #[test]
    fn memory_counts_where_no_weight_is_set() {
        for (weights, memories, expected) in [
            ([1, 1, 1], &[10, 10, 20][..], [4096, 4096, 8192]),
            ([1, 1, 0], &[10, 30], [4096, 12288, 0]),
            ([2, 1, 1], &[10, 10, 20], [8192, 4096, 4096]),
            ([1, 1, 0], &[10], [8192, 8192, 0]),
        ] {
            let mut nodes = [0, 1, 2].map(|number| node(number, weights[number]));
            let health =
                |&limit_bytes| Health { usage: Usage { limit_bytes, ..Usage::default() }, ..Health::default() };
            let healths = nodes.iter().map(|node| node.id).zip(memories.iter().map(health)).collect();
            balance_by_memory(&mut nodes, &healths);
            assert_eq!((&counts(&nodes)[..], nodes.map(|node| node.weight)), (&expected[..], weights));
        }
    }

    proptest! {
        #[test]
        fn shares_follow_weights_and_nothing_moves_without_need(
            weights in proptest::collection::vec(0u64..9, 1..9),
            cuts in proptest::collection::vec((0u16..SLOT_COUNT, 0usize..12), 0..20),
        ) {
            let numbered = weights.iter().enumerate();
            let mut nodes: Vec<Node> = numbered.map(|(number, weight)| node(number, *weight)).collect();
            let mut owners = vec![None; SLOTS];
            for (from, owner) in cuts {
                owners[usize::from(from)..].fill((owner < nodes.len()).then_some(owner));
            }
            for (index, node) in nodes.iter_mut().enumerate() {
                let own = runs(&owners, Some(index));
                node.slots = own.iter().map(|run| *run.start() as u16..=*run.end() as u16).collect();
            }
            let before = nodes.clone();
            balance(&mut nodes);
            let (had, have, total) = (counts(&before), counts(&nodes), weights.iter().sum::<u64>() as f64);
            if total == 0.0 {
                prop_assert!(have.iter().all(|have| *have == 0));
                return Ok(());
            }
            prop_assert_eq!(have.iter().sum::<usize>(), SLOTS);
            for (weight, have) in weights.iter().zip(&have) {
                prop_assert!((*have as f64 - *weight as f64 / total * SLOTS as f64).abs() < 1.0);
            }
            let least: usize = had.iter().zip(&have).map(|(had, have)| had.saturating_sub(*have)).sum();
            prop_assert_eq!(moved(&before, &nodes), least);
            let mut again = nodes.clone();
            balance(&mut again);
            prop_assert_eq!(&again, &nodes);
            let mut turned: Vec<Node> = before.into_iter().rev().collect();
            balance(&mut turned);
            turned.reverse();
            prop_assert_eq!(turned, nodes);
        }
    }
}
