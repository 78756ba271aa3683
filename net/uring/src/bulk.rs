//! Paces large sends and receives. The kernel copies their bytes inside `io_uring_enter`, so a few of them in one call
//! would delay every small request of the core.
//!
//! Invariants
//! - They are submitted in the order of `push`, at least one per `enter`.
//! - `enter` does not sleep while one waits here.

use std::collections::VecDeque;

use crate::op::Prepared;
use crate::ring::{Op, Token};

/// Operations up to this size are submitted at once.
const SMALL_BYTES_MAX: usize = 64 * 1024;
/// One `enter` submits this fraction of those that wait, so that many transfers advance also between long ticks.
const RELEASED_DIVISOR: usize = 32;

/// The large operations that have not been submitted.
#[derive(Default)]
pub(crate) struct Bulk(VecDeque<(Token, Prepared)>);

impl Bulk {
    /// True if `op` has to wait for its turn.
    #[inline(always)]
    pub(crate) fn takes(op: &Op) -> bool {
        match op {
            Op::Send { out, .. } => out.len() - out.sent > SMALL_BYTES_MAX,
            Op::RecvInto { into, .. } => into.capacity() - into.len() > SMALL_BYTES_MAX,
            _ => false,
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cold]
    pub(crate) fn push(&mut self, token: Token, prepared: Prepared) {
        self.0.push_back((token, prepared));
    }

    /// How many the next `enter` submits.
    pub(crate) fn due_count(&self) -> usize {
        self.0.len().div_ceil(RELEASED_DIVISOR)
    }

    /// Takes the oldest.
    pub(crate) fn pop(&mut self) -> Option<Prepared> {
        self.0.pop_front().map(|(_, prepared)| prepared)
    }

    /// Takes the oldest of `token`. The kernel can cancel only what it has been given.
    pub(crate) fn take_of(&mut self, token: Token) -> Option<Prepared> {
        let at = self.0.iter().position(|(owner, _)| *owner == token)?;
        self.0.remove(at).map(|(_, prepared)| prepared)
    }
}
