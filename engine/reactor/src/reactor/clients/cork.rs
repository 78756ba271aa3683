//! Corking: finished replies are held back briefly, so that one send also carries the later ones from other cores.
//!
//! ```text
//! pipeline:  GET local, GET remote, GET local     replies:  [ ready ] [ pending ] [ ready ]
//!                                                 held until the pending reply arrives, or for CORK_US
//! ```
//!
//! A send costs the server and the client a few microseconds each, whatever its size. Another core replies in about the
//! same time, so waiting for it is cheaper than sending twice. Only pipelining clients are affected.
//!
//! Invariant: held replies are sent after `CORK_US`, even if the other core is busy for longer.

use std::collections::VecDeque;

use uring::Token;

use crate::connection::connections::Connections;
use crate::connection::{Connection, State};

/// How long finished replies are held back.
pub const CORK_US: u64 = 250;
/// Finished replies that reach this size are sent at once, not held back.
const CORKED_BYTES_MAX: usize = 16 * 1024;

/// Corked connections with their release times. All are held equally long, so the queue is sorted by time.
#[derive(Debug, Default)]
pub struct Corks(VecDeque<(Token, u64)>);

impl Corks {
    /// True if a connection's finished replies should not be sent yet.
    #[inline]
    pub fn holds_back(&mut self, connection: &mut Connection, now_us: u64) -> bool {
        if connection.replies.pending_count() == 0
            || !connection.replies.is_ready()
            || connection.state != State::Open
            || !connection.replies.is_short(CORKED_BYTES_MAX)
        {
            connection.corked_until_us = None;
            return false;
        }
        match connection.corked_until_us {
            Some(until_us) if now_us < until_us => true,
            Some(_) => {
                connection.corked_until_us = None;
                false
            }
            None => {
                let until_us = now_us + CORK_US;
                connection.corked_until_us = Some(until_us);
                self.0.push_back((connection.token(), until_us));
                true
            }
        }
    }

    /// Returns the index of the next connection whose replies have been held long enough.
    #[inline]
    pub fn pop_due(&mut self, connections: &mut Connections, now_us: u64) -> Option<u32> {
        loop {
            let &(token, until_us) = self.0.front()?;
            let is_corked = connections.get(token).is_some_and(|it| it.corked_until_us == Some(until_us));
            if is_corked && until_us > now_us {
                return None;
            }
            self.0.pop_front();
            if is_corked {
                return Some(token.slot);
            }
        }
    }

    /// When the next held replies must be sent, in monotonic microseconds.
    #[inline]
    pub fn next_due_us(&self) -> Option<u64> {
        self.0.front().map(|(_, until_us)| *until_us)
    }
}

#[cfg(test)]
mod tests {
    use protocol::Protocol;
    use uring::Socket;

    use super::*;

    /// A connection with a finished reply of `bytes` bytes, followed by `pending` replies from other cores.
    fn connection(bytes: usize, pending: usize) -> Connection {
        let mut connection = Connection::new(Socket(9), Token { slot: 3, generation: 1 }, Protocol::Resp, None, 0);
        connection.replies.tail().bytes.resize(bytes, b'x');
        (0..pending).for_each(|_| _ = connection.replies.reserve(false));
        connection
    }

    #[test]
    fn a_reply_is_held_for_a_pending_one_until_the_timeout() {
        let (mut connection, mut corks) = (connection(5, 1), Corks::default());
        for (now_us, is_held) in [(1000, true), (1000 + CORK_US - 1, true), (1000 + CORK_US, false)] {
            assert_eq!(corks.holds_back(&mut connection, now_us), is_held, "at {now_us}");
        }
        assert_eq!(corks.0.len(), 1);
    }

    #[test]
    fn complete_large_and_final_replies_are_not_held() {
        let mut corks = Corks::default();
        assert!(!corks.holds_back(&mut connection(5, 0), 0), "no reply is pending");
        assert!(!corks.holds_back(&mut connection(CORKED_BYTES_MAX, 1), 0), "the reply fills a send");
        let mut draining = Connection { state: State::Draining, ..connection(5, 1) };
        assert!(!corks.holds_back(&mut draining, 0));
        assert!(corks.0.is_empty());
    }
}
