//! Holds replies until the AOF has synced the writes that they may reveal, for `appendfsync always`, or until a
//! cluster node has its lease again.
//!
//! The core keeps running meanwhile. If it blocked, the stream could not pass its batches, and each fsync would serve
//! only one core.
//!
//! Invariants
//! - A reply is sent only after every chunk that any core had sent when the reply was complete is on disk.
//! - A reply that was outstanding when the lease expired is sent only if no other node has had the slots since.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use cache::ClusterState;
use uring::{Outgoing, Ring, Token};

use crate::connection::{CloseReason, Connection};
use crate::reactor::core::Core;
use crate::reactor::periodic::SWEEP_EVERY_US;

/// The longest sleep of a core without a doorbell while its replies wait for an fsync.
const FSYNC_POLL_US: u64 = 50;

/// Replies that count as being sent, and wait for an fsync.
#[derive(Default)]
pub struct UnsyncedReplies {
    /// The number of events that must be synced before this tick's replies are sent; `None` if they need not wait.
    pub(in crate::reactor) awaited: Option<u64>,
    /// Each with the number that it awaits, oldest first.
    held: VecDeque<(u64, Token, Outgoing)>,
    lapse: Option<Box<Lapse>>,
}

/// The time after a lease has expired.
struct Lapse {
    /// The tick in which it began, and the state then.
    tick: u64,
    state: Arc<ClusterState>,
    /// The connections that had outstanding replies then, by slot, and those replies once they are complete.
    connections: BTreeMap<u32, Token>,
    held: VecDeque<(u64, Token, Outgoing)>,
}

impl UnsyncedReplies {
    /// True if no reply waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Holds a connection's finished replies until `count` events are synced.
    #[cold]
    pub(super) fn hold(&mut self, connection: &mut Connection, out: Outgoing, count: u64) {
        connection.transport.hold_send(&out);
        let token = connection.token();
        let lapse = self.lapse.as_mut().filter(|lapse| lapse.connections.get(&token.slot) == Some(&token));
        lapse.map_or(&mut self.held, |lapse| &mut lapse.held).push_back((count, token, out));
    }
}

/// Sends the replies whose writes are on disk, and decides whether this tick's replies must wait.
#[cold]
pub fn release<R: Ring>(core: &mut Core, ring: &mut R) {
    if core.unsynced.lapse.is_some() {
        end_lapse_if_due(core);
    }
    let unsynced = core.replication.sink.as_ref().and_then(|sink| sink.unsynced());
    core.unsynced.awaited = unsynced.as_ref().map(|events| events.end).or(core.unsynced.lapse.as_ref().map(|_| 0));
    let synced_count = unsynced.map_or(u64::MAX, |events| events.start);
    core.ticks.responses.release(synced_count, core.now.mono_us);
    while let Some((_, token, out)) = core.unsynced.held.pop_front_if(|(count, ..)| *count <= synced_count) {
        let Some(connection) = core.connections.get(token) else { continue };
        connection.sending_since_us = core.now.mono_us;
        if !connection.transport.release_send(ring, out) {
            core.mark_dirty(token.slot);
        }
    }
}

/// Asks to be woken when the held replies can be sent, and returns how long the core may sleep.
#[cold]
pub fn sleep_us_max(core: &Core) -> u64 {
    let awaited = core.replication.sink.as_ref().zip(core.unsynced.held.front());
    match core.doorbell {
        None => FSYNC_POLL_US,
        Some(_) if awaited.is_some_and(|(sink, (count, ..))| sink.wake_after_sync(*count)) => SWEEP_EVERY_US,
        Some(_) => 0,
    }
}

/// Holds all outstanding replies, after this node has lost its lease. Another node may be serving the same keys.
#[cold]
pub fn hold_for_lease(core: &mut Core) {
    let Some(state) = core.cache.cluster.clustering().map(|it| it.cluster_state()) else { return };
    let new = || Box::new(Lapse { tick: 0, state, connections: BTreeMap::new(), held: VecDeque::new() });
    let lapse = core.unsynced.lapse.get_or_insert_with(new);
    (lapse.tick, core.unsynced.awaited) = (core.tick, Some(0));
    lapse.connections.extend(core.unsynced.held.iter().map(|(_, token, _)| (token.slot, *token)));
    lapse.held.append(&mut core.unsynced.held);
    for index in core.connections.slots() {
        let Some(connection) = core.connections.at(index) else { continue };
        // A change of the users reads no keys, and often outlasts the lease: it waits for the next leader.
        let is_changing_users = connection.client.is_some_and(|client| core.cache.session(client).is_changing_users());
        let is_exempt = is_changing_users && connection.replies.is_one_job();
        if !is_exempt && (connection.replies.is_ready() || connection.replies.is_waiting()) {
            lapse.connections.insert(index, connection.token());
        }
    }
}

/// Releases the replies if the lease is back. Closes their connections if it stays away, or the slots have changed.
fn end_lapse_if_due(core: &mut Core) {
    let cluster = &core.cache.cluster;
    let is_over = |lapse: &mut Box<Lapse>| lapse.tick < core.tick && !cluster.awaits_lease();
    let Some(mut lapse) = core.unsynced.lapse.take_if(is_over) else { return };
    let tenure = |state: &ClusterState| (state.myself().epoch, state.myself().slots.clone());
    if cluster.is_leased() && cluster.clustering().is_some_and(|it| tenure(&it.cluster_state()) == tenure(&lapse.state))
    {
        return core.unsynced.held.append(&mut lapse.held);
    }
    for (_, token, _) in lapse.held {
        core.connections.get(token).into_iter().for_each(|connection| connection.transport.drop_held_send());
    }
    for token in lapse.connections.into_values() {
        let Some(connection) = core.connections.get(token) else { continue };
        connection.close_asap = true;
        connection.set_close_reason(CloseReason::LeaseLost);
        core.mark_dirty(token.slot);
    }
}
