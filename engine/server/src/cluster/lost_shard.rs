//! Sets a node's data aside if the node has lost its place in its shard while it was away: it was forgotten, or the
//! slots were given away without their keys. The cores delete those keys as soon as they get such a view.

use cache::{ClusterState, ReplicaRole, SaveState};
use client::Error;
use cluster::{Node, Position, View};
use durability::persistence::aside;
use environment::FOREVER;

use crate::cluster::dial::{self, Dialer};

/// If the node is no longer in the shard that has its slots in `next`, one of their owners. Migrated slots have taken
/// their keys along, and do not count.
pub fn next_owner<'v>(before: &ClusterState, next: &'v View) -> Option<&'v Node> {
    let primary = |view: &View| view.node(before.own).map(|own| own.primary.unwrap_or(own.id));
    let (old, new) = (before.view.node(primary(&before.view)?)?, primary(next)?);
    let mut slots = old.slots.iter().cloned().flatten();
    if slots.clone().any(|slot| next.owner(slot).is_some_and(|owner| owner.id == new)) {
        return None;
    }
    let has_migrated = |slot| next.owned_since(slot) > before.view.epoch() && next.session_of(slot).is_some();
    next.owner(slots.find(|slot| !has_migrated(*slot))?)
}

/// Sets the data aside, unless `owner` has all its writes. The caller has asked replication to halt.
///
/// # Errors
/// The data cannot be set aside.
pub fn keep_data(
    (owner, epoch): (&Node, u64),
    dialer: &Dialer,
    (saves, link): (&SaveState, &ReplicaRole),
    has_ended: impl Fn() -> bool,
) -> Result<(), String> {
    let (Some(clustering), settings) = (&dialer.clustering, dialer.settings()) else { return Ok(()) };
    let is_still = || !saves.is_loading() && (link.stats().primary.is_none() || link.stats().has_halted);
    dialer.live.environment().wait_until(FOREVER, || is_still() || !clustering.has_copy() || has_ended());
    let (state, position) = (clustering.cluster_state(), clustering.copy().position);
    let answer = dial::connect(owner.host(), owner.port, dialer)
        .and_then(|mut owner| owner.call(["REPLCONF", "node-id", &state.own.to_string()]));
    let history = Position::parse_all(answer.as_ref().ok().and_then(|it| it.as_bytes()).unwrap_or_default());
    // The replica thread uses this epoch too, so the data is not set aside twice.
    let epoch = history.last().filter(|it| it.shard == position.shard).map_or(epoch, |it| it.epoch());
    let is_redundant = match answer {
        Ok(_) if position.term > 0 => position.is_in(&history),
        // An older version has written the data, or serves the slots.
        Err(Error::Server(text)) if text.starts_with("ERR") => state.myself().primary.is_some(),
        Ok(_) | Err(_) => position.term == 0 && state.myself().primary.is_some(),
    };
    if is_redundant || !clustering.has_copy() {
        return Ok(());
    }
    aside::keep(epoch, &settings, clustering, |to| match aside::is_in_files(&settings, saves, clustering) {
        true => aside::copy_files(&settings, to),
        false => aside::save(&dialer.live, saves, to, has_ended),
    })
}
