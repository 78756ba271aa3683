//! What an operation is going to do, as it is shown for confirmation.

use std::collections::BTreeMap;

use cluster::{NodeId, SLOT_COUNT, runs};
use serde::{Serialize, Serializer};
use status::text::count;

use super::layout::{Layout, label};
use crate::style::{Style, clip, table};

/// The width at which a list of slot ranges is cut.
const RANGES_COLUMNS_MAX: usize = 40;

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Plan {
    /// In their order.
    pub steps: Vec<String>,
    pub moves: Vec<Transfer>,
    pub warnings: Vec<String>,
    /// It gives up all keys of a shard.
    pub abandons_data: bool,
}

/// Slots that get another owner.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Transfer {
    /// `None` for unassigned slots.
    #[serde(serialize_with = "optional_id")]
    pub from: Option<NodeId>,
    #[serde(serialize_with = "id")]
    pub to: NodeId,
    pub slots: u64,
    /// The first and the last slot of each range.
    pub ranges: Vec<(u16, u16)>,
}

impl Plan {
    pub fn slot_count(&self) -> u64 {
        self.moves.iter().map(|transfer| transfer.slots).sum()
    }

    pub fn lines(&self, layout: &Layout) -> Vec<String> {
        let name = |id: Option<NodeId>| id.and_then(|id| layout.view.node(id)).map_or("unassigned".to_owned(), label);
        let row = |transfer: &Transfer| {
            let ranges: Vec<_> = transfer.ranges.iter().map(|(first, last)| format!("{first}-{last}")).collect();
            let ranges = clip(&ranges.join(" "), RANGES_COLUMNS_MAX);
            [name(transfer.from), name(Some(transfer.to)), count(transfer.slots), ranges]
        };
        let moves = table(["FROM", "TO", ">SLOTS", "RANGES"], &self.moves.iter().map(row).collect::<Vec<_>>());
        let mut lines = vec![Style::Bold.paint("Plan")];
        for (number, step) in (1..).zip(&self.steps) {
            lines.push(format!("  {number}. {step}"));
            // Slots always move in the first step.
            lines.extend(moves.iter().filter(|_| number == 1).map(|line| format!("     {line}")));
        }
        let title = Style::Bold.paint(Style::Red.paint("WARNING:"));
        lines.extend(self.warnings.iter().map(|warning| format!("{title} {warning}")));
        lines
    }
}

/// The slots whose owner differs between two layouts, grouped by their source and target.
pub fn transfers(now: &Layout, planned: &Layout) -> Vec<Transfer> {
    let mut groups: BTreeMap<_, Vec<u16>> = BTreeMap::new();
    for slot in 0..SLOT_COUNT {
        let [from, to] = [now, planned].map(|layout| layout.view.owner(slot).map(|owner| owner.id));
        if let Some(to) = to.filter(|to| from != Some(*to)) {
            groups.entry((from, to)).or_default().push(slot);
        }
    }
    let transfer = |((from, to), slots): (_, Vec<u16>)| {
        let ranges = runs(slots.iter().copied()).into_iter().map(|run| run.into_inner()).collect();
        Transfer { from, to, slots: slots.len() as u64, ranges }
    };
    groups.into_iter().map(transfer).collect()
}

impl Transfer {
    /// How many of the slots are not with the target yet, or with the node that has taken over its shard.
    pub fn remaining(&self, layout: &Layout) -> u64 {
        let owner = layout.view.node(self.to).and_then(|node| node.primary).unwrap_or(self.to);
        let slots = self.ranges.iter().flat_map(|(first, last)| *first..=*last);
        slots.filter(|slot| layout.view.owner(*slot).is_none_or(|node| node.id != owner)).count() as u64
    }
}

fn id<S: Serializer>(id: &NodeId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(id)
}

fn optional_id<S: Serializer>(id: &Option<NodeId>, serializer: S) -> Result<S::Ok, S::Error> {
    id.map(|id| id.to_string()).serialize(serializer)
}

#[cfg(test)]
mod tests {
    use super::super::layout::tests::layout;
    use super::*;

    #[test]
    fn transfers_are_the_difference_between_two_layouts() {
        let now = layout(&["a a:1 master - 0-99", "b b:1 master - 100-199", "c c:1 slave b"]);
        let planned = layout(&["a a:1 master - 10-89", "b b:1 master - 0-9 90-209", "c c:1 slave b"]);
        let moves = transfers(&now, &planned);
        let parts: Vec<_> = moves.iter().map(|it| (it.from.is_some(), it.slots, &it.ranges[..])).collect();
        assert_eq!(parts, [(false, 10, &[(200, 209)][..]), (true, 20, &[(0, 9), (90, 99)])]);
        assert_eq!([&now, &planned].map(|layout| moves[1].remaining(layout)), [20, 0]);
        let failed_over = layout(&["a a:1 master - 10-99", "b b:1 slave c", "c c:1 master - 0-9 100-199"]);
        assert_eq!(moves[1].remaining(&failed_over), 10);
        assert!(transfers(&now, &now).is_empty());
    }
}
