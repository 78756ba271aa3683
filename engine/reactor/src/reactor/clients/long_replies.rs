//! The connections whose long replies are to be continued, in turn.
//!
//! A connection is queued when it has nothing else to send, and leaves the queue with each chunk. So a reply is written
//! as fast as its client reads it.
//!
//! Invariant: a reply shares its values with the store for about a second at most while it waits for its client. After
//! that it is written regardless, into memory that the account of replies bounds.

use std::collections::VecDeque;

use uring::Token;

use crate::connection::Connection;

/// A long reply waits for its client until the first check after this time.
pub const PATIENCE_US: u64 = 250_000;

/// The connections that wait for a step.
#[derive(Debug, Default)]
pub struct LongReplies {
    queue: VecDeque<Token>,
}

impl LongReplies {
    /// True if `next` has a connection.
    #[inline]
    pub fn has_work(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Queues a connection if its long reply is due.
    #[inline]
    pub fn schedule(&mut self, connection: &mut Connection, is_output_full: bool) {
        let token = connection.token();
        if let Some(pieces) = connection.replies.pieces()
            && !pieces.is_scheduled
            && pieces.due(is_output_full).is_some()
        {
            pieces.is_scheduled = true;
            self.queue.push_back(token);
        }
    }

    /// The connection whose turn it is.
    pub fn next(&mut self) -> Option<Token> {
        self.queue.pop_front()
    }
}
