//! The evictions and losses that moving slots causes: an estimate for the plan, and a count afterwards.
//!
//! The estimate assumes that the slots of a primary have equal sizes. A node that does not answer is left out.

use std::collections::{BTreeMap, BTreeSet};

use cluster::NodeId;
use status::text::{bytes, plural};

use super::layout::{address, slots};
use super::plan::Transfer;
use super::session::Session;
use crate::link::{INFO_WITH_SSD, has_ssd_tier, info_field, info_number};

/// The replies to INFO of the nodes that give or take slots.
pub struct Usage(BTreeMap<NodeId, String>);

impl Usage {
    pub fn read(session: &Session<'_>, moves: &[Transfer]) -> Usage {
        let ids: BTreeSet<NodeId> = moves.iter().flat_map(|it| [it.from, Some(it.to)]).flatten().collect();
        let live = ids.into_iter().filter(|id| session.layout.node(*id).is_ok_and(|node| !node.is_down));
        Usage(live.filter_map(|id| Some((id, session.connect(id).ok()?.text(INFO_WITH_SSD).ok()?))).collect())
    }

    /// A warning for each node that gets more than fits. It has no figure that writes change, because a plan that has
    /// changed must be confirmed again.
    pub fn warnings(&self, session: &Session<'_>, moves: &[Transfer]) -> Vec<String> {
        let size = |transfer: &Transfer| self.share(session, transfer, "used_memory_dataset");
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
        let without_tier = |id: &NodeId| {
            let name = address(session.layout.view.node(*id)?);
            (self.left_on_ssd(session, moves, *id) > 0).then(|| {
                format!("{name} has no SSD tier, so the keys of its new slots that are on an SSD will be LOST.")
            })
        };
        self.0.iter().filter_map(warning).chain(self.0.keys().filter_map(without_tier)).collect()
    }

    /// For each node without an SSD tier, about how many keys it will not get. Call it before the slots move.
    pub fn expected_losses(&self, session: &Session<'_>, moves: &[Transfer]) -> Vec<String> {
        let note = |id: &NodeId| {
            let (name, count) = (address(session.layout.view.node(*id)?), self.left_on_ssd(session, moves, *id));
            (count > 0).then(|| format!("{name} has no SSD tier, and lacks about {}.", plural(count, "key")))
        };
        self.0.keys().filter_map(note).collect()
    }

    fn left_on_ssd(&self, session: &Session<'_>, moves: &[Transfer], to: NodeId) -> u64 {
        let lacks_tier = self.0.get(&to).is_some_and(|info| !has_ssd_tier(info));
        let incoming = moves.iter().filter(|transfer| transfer.to == to && lacks_tier);
        incoming.filter_map(|transfer| self.share(session, transfer, "l2_keys")).sum()
    }

    /// A transfer's part of a field of its source.
    fn share(&self, session: &Session<'_>, transfer: &Transfer, field: &str) -> Option<u64> {
        let from = session.layout.view.node(transfer.from?).filter(|from| slots(from) > 0)?;
        Some((info_number(self.0.get(&from.id)?, field) * transfer.slots).div_ceil(slots(from)))
    }

    /// Notes on the nodes that have taken slots: their evictions since this was read, and the losses of their SSDs.
    pub fn changes_since(&self, session: &Session<'_>, moves: &[Transfer]) -> [Vec<String>; 2] {
        let now = Usage::read(session, moves);
        [("evicted_keys", "evicted", "memory"), ("l2_transfer_dropped", "dropped", "its SSD tier")].map(
            |(field, verb, place)| {
                let note = |(id, now): (&NodeId, &String)| {
                    let [before, after] = [self.0.get(id)?, now].map(|info| info_number(info, field));
                    let name = address(session.layout.view.node(*id)?);
                    (after > before && moves.iter().any(|transfer| transfer.to == *id))
                        .then(|| format!("{name} has {verb} {} from {place} meanwhile.", plural(after - before, "key")))
                };
                now.0.iter().filter_map(note).collect()
            },
        )
    }
}
