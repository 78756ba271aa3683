//! Holds replies until the AOF has synced the writes that they may reveal, for `appendfsync always`.
//!
//! The core keeps running meanwhile. If it blocked, the stream could not pass its batches, and each fsync would serve
//! only one core.
//!
//! Invariant: a reply is sent only after every chunk that any core had sent when the reply was complete is on disk.

use std::collections::VecDeque;

use uring::{Outgoing, Ring, Token};

use crate::connection::{CloseReason, Connection};
use crate::reactor::core::Core;

/// Replies that count as being sent, and wait for an fsync.
#[derive(Default)]
pub struct UnsyncedReplies {
    /// The number of events that must be synced before this tick's replies are sent; `None` if they need not wait.
    pub(in crate::reactor) awaited: Option<u64>,
    /// Each with the number that it awaits, oldest first.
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
        self.held.push_back((count, connection.token(), out));
    }
}

/// Sends the replies whose writes are on disk, and decides whether this tick's replies must wait.
#[cold]
pub fn release<R: Ring>(core: &mut Core, ring: &mut R) {
    let unsynced = core.replication.sink.as_ref().and_then(|sink| sink.unsynced());
    core.unsynced.awaited = unsynced.as_ref().map(|events| events.end);
    let synced_count = unsynced.map_or(u64::MAX, |events| events.start);
    while let Some((_, token, out)) = core.unsynced.held.pop_front_if(|(count, ..)| *count <= synced_count) {
        let Some(connection) = core.connections.get(token) else { continue };
        connection.sending_since_us = core.now.mono_us;
        if !connection.transport.release_send(ring, out) {
            core.mark_dirty(token.slot);
        }
    }
}

/// Closes the connections with held replies, after this node has lost its cluster lease.
pub(super) fn close_all(core: &mut Core) {
    for (_, token, _) in std::mem::take(&mut core.unsynced.held) {
        let Some(connection) = core.connections.get(token) else { continue };
        connection.transport.drop_held_send();
        connection.close_asap = true;
        connection.set_close_reason(CloseReason::LeaseLost);
        core.mark_dirty(token.slot);
    }
}
