//! View changes: what happens to this node's keys when it gains or loses slots.
//!
//! Invariants
//! - Keys that another node may have changed are removed, also from the SSD, before this node serves their slot.
//! - A replica removes no keys on its own; its primary propagates removals. A primary that has failed over therefore
//!   keeps its data as a replica.
//! - A node that is alone and has keys outside its own slots neither joins nor admits another node, since those keys
//!   would be removed as soon as their slots got an owner. `ClusterStats::unowned_keys` tells the Raft member.
//! - Keys of lost slots are never served, and are removed a few per tick. Tracking clients drop their caches at once.

use std::sync::Arc;

use cluster::{Position, SLOT_COUNT, TermChange, View};
use interface::CommandError;
use interface::modes::cache_mode;
use keyspace::{Busy, Shards};
use protocol::Reply;

use crate::cluster::{ClusterMember, ClusterState, Clustering, IncomingSlots};
use crate::dispatch::{Cache, Effect, Event, JobState, blocking, pubsub, slots};
use crate::session::ClientIndex;
use crate::stats::Incident;
use crate::wait::{Wait, WaitReason};

impl Cache {
    /// Applies a new view. Requires all shards, and no request in flight.
    ///
    /// # Errors
    /// Why the view cannot be applied yet.
    pub fn apply_view(&mut self, view: Arc<View>) -> Result<(), String> {
        let Some(clustering) = self.cluster.clustering().cloned() else { return Ok(()) };
        let before = clustering.cluster_state();
        if view.epoch() < before.view.epoch() {
            // After a restart, consensus may replay views that are older than the saved one.
            return Ok(());
        }
        if self.shards.busy() != Busy::No {
            return Err("a script holds the shards".to_owned());
        }
        let mut next = ClusterState { view, expected: Vec::new(), ..ClusterState::clone(&before) };
        // A new role ends a fetch from another replica.
        clustering.copy().donor.take_if(|_| before.myself().primary != next.myself().primary);
        let donor = clustering.copy().donor.and_then(|(id, _)| next.address_of(id));
        let (primary, current_primary) = (donor.or_else(|| next.primary()), self.replica_role.stats().primary);
        // A slot that this node owns in both views still counts as gained if its `owned_since` differs: it may have had
        // another owner in a view that this node missed. That is impossible if this was the only node.
        let has_missed =
            |slot| before.view.nodes().len() > 1 && before.view.owned_since(slot) != next.view.owned_since(slot);
        let gained: Vec<u16> = next.slots().filter(|slot| !before.owns(*slot) || has_missed(*slot)).collect();
        let needs_keys = primary.is_some() || !gained.is_empty() || may_have_unowned_keys(&next);
        if self.saves.is_loading() && current_primary.is_none() && needs_keys {
            return Err("the snapshot is still being loaded".to_owned());
        }
        if primary != current_primary {
            self.set_primary(primary.clone()).map_err(|error| error.as_str().to_owned())?;
            if primary.is_none() && !clustering.has_copy() {
                // The SSD's items are from before a restart or from another shard, and no sync has replaced them.
                self.shards.drop_slots_on_ssd(&(0..SLOT_COUNT).collect::<Vec<_>>());
            }
        } else if primary.is_none() {
            remove_stale(self, &before, &next, &gained);
            let is_open = |expected: &&IncomingSlots| expected.slots.iter().all(|slot| next.is_foreign(*slot));
            next.expected = before.expected.iter().filter(is_open).cloned().collect();
        }
        note_shard(&clustering, &before, &next);
        note_role(&clustering, &before, &next);
        clustering.departing().retain(|slot| next.owns(*slot));
        if !gained.is_empty() {
            self.shards.end_leases();
        }
        if before.slots().any(|slot| !next.owns(slot) || has_missed(slot)) {
            // Another node may acknowledge writes before the keys are removed here, and missing keys are never removed.
            self.shards.invalidate_tracked_keys();
        }
        note_departure(self, &clustering, &before, &mut next);
        // CAS values must exceed those that a slot's previous owner has issued.
        let now_ms = self.now.unix_ms;
        self.shards.raise_cas(next.view.epoch(), now_ms);
        clustering.replace(next);
        count_unowned_keys(self);
        if !gained.is_empty() {
            self.flights.note_gained_slots();
        }
        clustering.view_store().save(clustering.cluster_state(), !gained.is_empty());
        refresh_view(self);
        Ok(())
    }

    /// Enables cluster mode on this core.
    pub fn join_cluster(&mut self, clustering: Clustering) {
        self.cluster.membership = Some(Box::new(ClusterMember::new(clustering)));
        self.modes.set(cache_mode::CLUSTERED, true);
        refresh_view(self);
    }
}

/// If this node has left its cluster, removes its keys, which must not reappear in the next one, and ends the reset.
fn note_departure(cache: &mut Cache, clustering: &Clustering, before: &ClusterState, next: &mut ClusterState) {
    if next.view.nodes().len() > 1 || next.view.assigned_slots() > 0 {
        return;
    }
    if before.view.nodes().len() > 1 {
        cache.shards.remove_slots(&(0..SLOT_COUNT).collect::<Vec<_>>());
    }
    if ![0, before.view.parameters.cluster_id].contains(&next.view.parameters.cluster_id) {
        clustering.stats().is_resetting = false;
        next.held.clear();
    }
}

/// A node that joins another shard has no copy of it, unless it is a replica that returns with the data that it left
/// with. It may be the only node that has some confirmed writes.
fn note_shard(clustering: &Clustering, before: &ClusterState, next: &ClusterState) {
    let mut copy = clustering.copy();
    let was_replica = before.myself().primary.is_some();
    copy.is_reassigned &= was_replica;
    // A node that has lost its configuration file starts in epoch 0, and keeps the data of its shard.
    if before.view.epoch() > 0 && joins_other_shard(before, next) {
        let has_data = copy.is_reassigned || was_replica && clustering.has_copy();
        let primary = next.myself().primary.and_then(|id| next.view.node(id));
        let is_back = primary.is_some_and(|it| Position::shard_of(it.shard_id()) == copy.position.shard);
        let has_copy = has_data && is_back && copy.position.term > 0;
        copy.is_reassigned = has_data && !has_copy;
        clustering.set_has_copy(has_copy);
    }
}

/// Begins or ends this node's term, as the cluster's rules decide.
fn note_role(clustering: &Clustering, before: &ClusterState, next: &ClusterState) {
    let mut copy = clustering.copy();
    let (was_leased, has_data) = (clustering.was_leased(), clustering.has_copy() && copy.is_loaded);
    match cluster::term_change([before.myself(), next.myself()], &next.view, was_leased, has_data) {
        TermChange::Keep => {}
        TermChange::End => copy.is_writer = false,
        TermChange::Begin(shard) => copy.begin_term(shard, next.view.epoch()),
        TermChange::AskForLease => clustering.revoke(),
    }
}

/// Updates `ClusterStats::unowned_keys`. Requires all shards.
fn count_unowned_keys(cache: &mut Cache) {
    let Some(clustering) = cache.cluster.clustering().cloned() else { return };
    let state = clustering.cluster_state();
    let count = |shards: &mut Shards| shards.key_count() - count_keys(shards, state.slots());
    let cores = may_have_unowned_keys(&state).then(|| cache.shards.all_cores());
    let count = cores.map_or(0, |cores| cache.shards.map_cores(cores, count).into_iter().sum());
    clustering.stats().unowned_keys = Some(count);
}

/// The keys of these slots that are in one core's memory.
fn count_keys(shards: &Shards, slots: impl Iterator<Item = u16>) -> u64 {
    let positions = slots.map(|slot| shards.slot_map().position(slot));
    let here = positions.filter(|position| shards.owner(*position) == shards.core());
    here.map(|position| shards.slot_len(shards.keyspace(0), position) as u64).sum()
}

/// Call after a client's flush. Reports if it has deleted keys of slots that this node does not own yet.
pub(crate) fn note_flush(cache: &mut Cache) {
    if cache.cluster.clustering().is_some_and(|it| !it.cluster_state().expected.is_empty()) {
        let text = "a flush has also deleted the keys that a slot migration had already copied to this node";
        cache.effects.incidents.note(Incident::ImportFlushed, || text.to_owned());
    }
    count_unowned_keys(cache);
}

/// Applies the shared cluster state to this core if it has changed.
pub(super) fn refresh_view(cache: &mut Cache) {
    let Some(membership) = &mut cache.cluster.membership else { return };
    if membership.refresh_view() {
        slots::refresh_open_slots(cache);
        blocking::unblock_moved(cache);
        pubsub::end_moved_subscriptions(cache);
    }
}

/// True if this node is alone and lacks some slots, whose keys it can still have loaded from files.
fn may_have_unowned_keys(state: &ClusterState) -> bool {
    state.view.nodes().len() == 1 && state.view.assigned_slots() < usize::from(SLOT_COUNT)
}

/// Makes requests for `slots` wait, and releases those for any other slot. Requires all shards, and no request in
/// flight.
pub fn hold_slots(cache: &mut Cache, slots: Vec<u16>) -> Result<(), CommandError> {
    let membership = cache.cluster.membership.as_ref().ok_or(CommandError::NO_CLUSTER)?;
    if slots.iter().any(|slot| membership.cluster_state.owns(*slot) && membership.is_closed(*slot)) {
        // This node cannot hand over a slot that its previous owner may still serve.
        return Err(CommandError::text("TRYAGAIN the last master of a slot may still serve it"));
    }
    change_state(cache, |cluster_state| cluster_state.held = slots);
    Ok(())
}

/// Prepares to import `slots` from a client; an empty list cancels the import. Requires all shards.
///
/// # Errors
/// The import is not on disk, so a restart would delete its keys.
pub fn expect_slots(cache: &mut Cache, client: ClientIndex, session: u64, slots: Vec<u16>) -> Result<(), CommandError> {
    cache.shards.remove_slots(&slots);
    let (client, mut cancelled) = (cache.clients.get(client).id(), Vec::new());
    let has_begun = !slots.is_empty();
    change_state(cache, |cluster_state| {
        cancelled.extend(cluster_state.expected.iter().flat_map(|it| it.slots.iter().copied()));
        let is_disjoint = |other: &IncomingSlots| other.slots.iter().all(|slot| slots.binary_search(slot).is_err());
        cluster_state.expected.retain(|other| other.session != session && is_disjoint(other));
        cluster_state.expected.extend(has_begun.then_some(IncomingSlots { session, client, slots }));
        cancelled.retain(|slot| cluster_state.is_foreign(*slot) && cluster_state.expected(*slot).is_none());
    });
    let is_saved = cache.cluster.clustering().is_none_or(|it| it.view_store().save(it.cluster_state(), has_begun));
    // The keys in memory are swept in the background.
    cache.shards.drop_slots_on_ssd(&cancelled);
    let text = "MISCONF the target cannot write its cluster-config-file; its log says why";
    if is_saved { Ok(()) } else { Err(CommandError::text(text)) }
}

/// Replies OK once this node has no slots, or with an error if its migrations have ended without that. They were
/// requested at `began_us`.
#[derive(Debug)]
pub struct DrainWait {
    /// When it began, in monotonic microseconds.
    pub began_us: u64,
}

impl Event for DrainWait {
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        const FAILED: CommandError = CommandError::text("ERR the slots did not move; see CLUSTER GETSLOTMIGRATIONS");
        /// How long the migration task may take to notice a request.
        const NOTICED_AFTER_US: u64 = 1_000_000;
        let membership = cache.cluster.membership.as_ref().filter(|it| !it.cluster_state.myself().slots.is_empty());
        let Some(clustering) = membership.map(|membership| &membership.clustering) else {
            reply.ok();
            return JobState::Done;
        };
        if cache.now.mono_us >= self.began_us + NOTICED_AFTER_US && clustering.stats().slots_to_move == 0 {
            clustering.departing().clear();
            cache.reply_error(&FAILED, reply);
            return JobState::Done;
        }
        JobState::Waits(Wait::new(WaitReason::Node).retry_at(cache.now.mono_us + NOTICED_AFTER_US))
    }
}

/// Starts CLUSTER RESET. Requests for this node's slots wait from now on, since the reset would delete what they write.
/// Requires all shards, and no request in flight.
pub fn begin_reset(cache: &mut Cache) {
    let Some(clustering) = cache.cluster.clustering() else { return };
    clustering.stats().is_resetting = true;
    change_state(cache, |state| state.held = state.slots().collect());
    cache.effects.push(Effect::ResetNode);
}

/// Replies OK once the reset that was requested at `began_us` is complete.
#[derive(Debug)]
pub struct ResetWait {
    /// When it began, in monotonic microseconds.
    pub began_us: u64,
}

impl Event for ResetWait {
    fn poll(&mut self, cache: &mut Cache, _: ClientIndex, reply: &mut Reply<'_>) -> JobState {
        const LATE: CommandError = CommandError::text("ERR the reset is still pending after 30 seconds; see the log");
        const TIMEOUT_US: u64 = 30_000_000;
        const POLL_EVERY_US: u64 = 10_000;
        if cache.cluster.clustering().is_none_or(|it| !it.stats().is_resetting) {
            reply.ok();
        } else if cache.now.mono_us >= self.began_us + TIMEOUT_US {
            cache.reply_error(&LATE, reply);
        } else {
            let wait = Wait::new(WaitReason::Node).until(self.began_us + TIMEOUT_US);
            return JobState::Waits(wait.retry_at(cache.now.mono_us + POLL_EVERY_US));
        }
        JobState::Done
    }
}

fn change_state(cache: &mut Cache, change: impl FnOnce(&mut ClusterState)) {
    let Some(clustering) = cache.cluster.clustering() else { return };
    let mut cluster_state = ClusterState::clone(&clustering.cluster_state());
    change(&mut cluster_state);
    clustering.replace(cluster_state);
    refresh_view(cache);
}

/// True if this node becomes the replica of a primary whose slots were not in this node's shard.
fn joins_other_shard(before: &ClusterState, next: &ClusterState) -> bool {
    let new_primary = next.myself().primary.filter(|primary| Some(*primary) != before.myself().primary);
    let was_in_shard = |slot| before.view.owner(slot).is_some() && !before.is_of_other_shard(slot);
    new_primary
        .and_then(|id| next.view.node(id))
        .is_some_and(|it| !it.slots.iter().cloned().flatten().any(was_in_shard))
}

/// On a primary: removes old keys of slots that were gained without a migration, and keys of unassigned slots.
fn remove_stale(cache: &mut Cache, before: &ClusterState, next: &ClusterState, gained: &[u16]) {
    let has_arrived = |slot| before.expected(slot).is_some_and(|it| next.view.session_of(slot) == Some(it.session));
    let bare = gained.iter().copied().filter(|slot| !has_arrived(*slot));
    // A node that was alone keeps the keys that it has loaded from its files.
    let is_new = before.view.nodes().len() == 1 || before.view.assigned_slots() == 0;
    let (mut new, mut stale): (Vec<u16>, Vec<u16>) = bare.partition(|_| is_new);
    // An AOF of this shard has also restored the items on the SSD, so they are as current as those keys.
    let position = cache.cluster.clustering().map(|it| it.copy().position).unwrap_or_default();
    let is_own = position.term > 0 && position.shard == Position::shard_of(next.myself().shard_id());
    if is_own && cache.settings.appendonly {
        new.clear();
    }
    // The saved view lacks this node's time as a replica. As after any promotion, its position vouches for its keys.
    let promotion = next.view.failovers.recent.iter().rfind(|it| is_own && it.successor == next.own);
    stale.retain(|slot| promotion.is_none_or(|it| it.epoch != next.view.owned_since(*slot)));
    let lost = before.slots().filter(|slot| !next.owns(*slot));
    let (moved, dropped): (Vec<u16>, Vec<u16>) = lost.partition(|slot| next.is_foreign(*slot));
    report_stale(cache, &stale, &new);
    cache.shards.drop_slots_on_ssd(&[new, moved].concat());
    cache.shards.remove_slots(&[stale, dropped].concat());
}

/// Warns if the `stale` slots have keys in memory, or if they or the `new` ones may have some on the SSD, which does
/// not count by slot.
fn report_stale(cache: &mut Cache, stale: &[u16], new: &[u16]) {
    if stale.is_empty() && new.is_empty() {
        return;
    }
    let count = |shards: &mut Shards| (count_keys(shards, stale.iter().copied()), shards.ssd_len(shards.keyspace(0)));
    let cores = cache.shards.all_cores();
    let counts = cache.shards.map_cores(cores, count);
    if counts.iter().any(|(in_memory, _)| *in_memory > 0) {
        cache.effects.incidents.note_outdated_keys("keys in memory");
    } else if counts.iter().any(|(_, on_ssd)| *on_ssd > 0) {
        cache.effects.incidents.note_outdated_keys("any keys of newly assigned slots on the SSD");
    }
}
