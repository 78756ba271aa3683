//! The evictions that moving slots causes: an estimate for the plan, and a count afterwards.
//!
//! The estimate assumes that the slots of a primary have equal sizes. A node that does not answer is left out.

use std::collections::{BTreeMap, BTreeSet};

use cluster::NodeId;
use status::text::{bytes, plural};

use super::layout::{address, slots};
use super::plan::Transfer;
use super::session::Session;
use crate::link::{info_field, info_number};

/// The replies to INFO of the nodes that give or take slots.
pub struct Usage(BTreeMap<NodeId, String>);

impl Usage {
    pub fn read(session: &Session<'_>, moves: &[Transfer]) -> Usage {
        let ids: BTreeSet<NodeId> = moves.iter().flat_map(|it| [it.from, Some(it.to)]).flatten().collect();
        let live = ids.into_iter().filter(|id| session.layout.node(*id).is_ok_and(|node| !node.is_down));
        Usage(live.filter_map(|id| Some((id, session.connect(id).ok()?.text(&["INFO"]).ok()?))).collect())
    }

    /// A warning for each node that gets more than fits. It has no figure that writes change, because a plan that has
    /// changed must be confirmed again.
    pub fn warnings(&self, session: &Session<'_>, moves: &[Transfer]) -> Vec<String> {
        let size = |transfer: &Transfer| {
            let from = session.layout.view.node(transfer.from?)?;
            (info_number(self.0.get(&from.id)?, "used_memory_dataset") * transfer.slots).checked_div(slots(from))
        };
        let warning = |(id, info): (&NodeId, &String)| {
            let incoming: u64 = moves.iter().filter(|transfer| transfer.to == *id).filter_map(size).sum();
            let limit = info_number(info, "pinion_effective_limit_bytes");
            let effect = match info_field(info, "maxmemory_policy")? {
                "noeviction" => "refuse writes, and the migration will stop",
                _ => "evict keys",
            };
            let (name, maxmemory) = (address(session.layout.view.node(*id)?), bytes(info_number(info, "maxmemory")));
            (incoming > limit.saturating_sub(info_number(info, "used_memory")))
                .then(|| format!("{name} gets more data than fits in its maxmemory of {maxmemory}. It will {effect}."))
        };
        self.0.iter().filter_map(warning).collect()
    }

    /// A note for each node that has taken slots, and has evicted keys since this was read.
    pub fn evictions_since(&self, session: &Session<'_>, moves: &[Transfer]) -> Vec<String> {
        let note = |(id, now): (NodeId, String)| {
            let [before, after] = [self.0.get(&id)?, &now].map(|info| info_number(info, "evicted_keys"));
            let name = address(session.layout.view.node(id)?);
            (after > before && moves.iter().any(|transfer| transfer.to == id))
                .then(|| format!("{name} has evicted {} from memory meanwhile.", plural(after - before, "key")))
        };
        Usage::read(session, moves).0.into_iter().filter_map(note).collect()
    }
}
