//! Spreads a burst of closes, of sends to subscribers, or of first replies to new clients over several ticks.
//!
//! Each costs the kernel about 5 us, and one event can cause thousands: a PUBLISH, or the start or end of a client's
//! process. Other replies are not delayed.
//!
//! Invariants
//! - A tick settles at least as many of these connections as of others, so their queue cannot keep growing.
//! - A queued connection is judged again after each of its events. It keeps receiving, and only settling stops that.

use std::mem::replace;

use crate::connection::{Connection, State};
use crate::reactor::clients::grants;
use crate::reactor::core::Core;

/// How many such connections a tick settles if it has few others.
pub const SETTLED_PER_TICK: usize = 16;

/// Moves the connections that can wait from `dirty` to the end of the queue, and takes some from its front.
/// `has_events` means that the kernel has more events than it could deliver, which may include requests.
#[cold]
pub fn spread(core: &mut Core, has_events: bool) {
    let Core { dirty, unsettled, connections, tick, .. } = core;
    dirty.retain(|&index| {
        let Some(connection) = connections.at(index).filter(|connection| may_wait(connection, *tick)) else {
            return true;
        };
        connection.dirty = false;
        if !replace(&mut connection.is_unsettled, true) {
            unsettled.push_back(index);
        }
        false
    });
    let count = dirty.len().max(if has_events { 1 } else { SETTLED_PER_TICK }).min(unsettled.len());
    dirty.extend(unsettled.drain(..count).filter(|&index| {
        connections.at(index).is_some_and(|it| replace(&mut it.is_unsettled, false) && !replace(&mut it.dirty, true))
    }));
}

fn may_wait(connection: &Connection, tick: u64) -> bool {
    let is_ending = connection.state != State::Open || connection.peer_ended || connection.close_asap;
    let is_unasked = is_ending || connection.has_messages && !connection.is_awaiting;
    let is_new = connection.sent_bytes == 0 && connection.received_bytes <= grants::SMALL_BYTES as u64;
    is_new || is_unasked && !connection.was_served_in(tick)
}
