//! The nodes of a cluster by name, for clients that resolve names themselves and work while slots are unassigned.

use crate::{Address, SLOT_COUNT, Value};

/// Which primary serves which slots.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    /// The first and last slot of each range with its primary, in ascending order.
    pub ranges: Vec<(u16, u16, Address)>,
    /// Primaries and replicas. A node may appear several times.
    pub nodes: Vec<Address>,
}

impl Layout {
    /// A standalone server has all slots.
    pub fn single(address: &Address) -> Layout {
        Layout { ranges: vec![(0, SLOT_COUNT - 1, address.clone())], nodes: Vec::new() }
    }

    /// Reads the reply that the node at `queried` gave to CLUSTER SLOTS; `None` if it is malformed.
    pub fn from_cluster_slots(reply: &Value, queried: &Address) -> Option<Layout> {
        let number = |value: &Value| u16::try_from(value.as_integer()?).ok();
        let node = |entry: &Value| {
            let [host, port, ..] = entry.items() else { return None };
            let host = host.as_str().filter(|host| !host.is_empty()).unwrap_or(&queried.host);
            Some(Address { host: host.to_owned(), port: number(port)? })
        };
        let mut layout = Layout::default();
        for entry in reply.items() {
            let [first, last, primary, ..] = entry.items() else { return None };
            layout.ranges.push((number(first)?, number(last).filter(|last| *last < SLOT_COUNT)?, node(primary)?));
            layout.nodes.extend(entry.items()[2..].iter().filter_map(node));
        }
        layout.ranges.sort_unstable_by_key(|range| range.0);
        Some(layout)
    }

    /// The primary of a slot.
    pub fn primary(&self, slot: u16) -> Option<&Address> {
        let range = self.ranges.get(self.ranges.partition_point(|range| range.1 < slot));
        range.filter(|range| range.0 <= slot).map(|range| &range.2)
    }

    /// True if a node serves any slot.
    pub fn has_primary(&self, address: &Address) -> bool {
        self.ranges.iter().any(|range| range.2 == *address)
    }

    /// Takes the slots of a newer layout. Each node is listed once, and known ones and `seeds` keep their order.
    pub fn adopt(&mut self, found: Layout, seeds: &[Address]) {
        self.nodes.retain(|node| found.nodes.contains(node) || seeds.contains(node));
        for node in found.nodes {
            self.nodes.extend((!self.nodes.contains(&node)).then_some(node));
        }
        self.ranges = found.ranges;
    }
}
