//! The connections that wait, by reason, and what a connection is waiting for.
//!
//! Invariant: a connection is in each list at most once, and after a close, at most half of all entries are closed.

use cache::{Holder, Wait, WaitReason};
use uring::Token;

use crate::connection::connections::Connections;
use crate::connection::{Connection, Grant};

/// For each reason, the connections to try again when it is woken. Some may have stopped waiting.
#[derive(Debug, Default)]
pub struct Waiting {
    lists: [Vec<Token>; WaitReason::COUNT],
    closed_count: usize,
}

impl Waiting {
    /// Lists a connection.
    pub fn add(&mut self, connection: &mut Connection, reason: WaitReason) {
        if !connection.listed.set(reason, true) {
            self.lists[reason as usize].push(connection.token());
        }
    }

    /// Empties a list. The caller removes the reason from `Connection::listed`.
    pub fn take(&mut self, reason: WaitReason) -> Vec<Token> {
        std::mem::take(&mut self.lists[reason as usize])
    }

    /// True if a job waits for `reason`.
    pub fn has_job(&self, reason: WaitReason, connections: &mut Connections) -> bool {
        let mut waits = self.lists[reason as usize].iter().filter_map(|token| connections.get(*token)?.job_wait());
        waits.any(|wait| wait.reason == reason)
    }

    /// The number of entries.
    pub fn entry_count(&self) -> usize {
        self.lists.iter().map(Vec::len).sum()
    }

    /// Call after a connection was removed. A list may never be woken, so it has to be pruned.
    pub fn note_closed(&mut self, closed: &Connection, connections: &mut Connections) {
        self.closed_count += closed.listed.iter().count();
        if self.closed_count > 0 && self.closed_count * 2 > self.entry_count() {
            self.lists.iter_mut().for_each(|list| list.retain(|token| connections.get(*token).is_some()));
            self.closed_count = 0;
        }
    }
}

/// What keeps a connection's next request or reply waiting. `has_lost_lease` is that of this cluster node.
pub fn wait_of(connection: &mut Connection, has_lost_lease: bool) -> Option<Wait> {
    let reason = match connection.job_wait() {
        Some(wait) => return Some(wait),
        None if connection.transport.is_held() && has_lost_lease => WaitReason::Slot,
        None if connection.transport.is_held() => WaitReason::File,
        None if connection.grant == Grant::Waiting || connection.clearing_since_us.is_some() => WaitReason::Requests,
        None if connection.listed.contains(WaitReason::Replies) && connection.replies.is_ready() => WaitReason::Replies,
        None if connection.paused && connection.transport.is_sending() => WaitReason::Reader,
        None if connection.replies.pending_count() > 0 => connection.in_flight.reason.unwrap_or(WaitReason::Core),
        None if connection.awaits_loan => WaitReason::Core,
        None => return None,
    };
    let is_forwarded = reason == WaitReason::Core && connection.replies.pending_count() > 0;
    Some(Wait::new(reason).held_by(connection.in_flight.only_core.filter(|_| is_forwarded).map(Holder::Core)))
}
