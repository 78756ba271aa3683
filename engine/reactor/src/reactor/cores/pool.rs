//! A pool of empty envelopes, kept for their allocations.
//!
//! It is a stack, so the envelopes at the bottom have been unused longest. `shrink` frees those.

use crate::reactor::cores::envelope::Envelope;

/// The most envelopes that the pool keeps.
const ENVELOPES_MAX: usize = 64;
/// The most that it keeps while memory is scarce, since keys are evicted for these bytes too.
const SCARCE_BYTES_MAX: usize = 256 * 1024;

/// Empty envelopes.
#[derive(Debug, Default)]
pub struct Pool {
    #[expect(clippy::vec_box, reason = "envelopes travel boxed, and unboxing would move them on every use")]
    empty: Vec<Box<Envelope>>,
    /// How many envelopes at the bottom of the stack have not been taken since the last `shrink`.
    unused: usize,
    /// Bytes allocated by the pooled envelopes. Kept as a running total, because it is read on every tick.
    held_bytes: usize,
    /// `SCARCE_BYTES_MAX` applies.
    is_scarce: bool,
}

impl Pool {
    /// Returns an empty envelope.
    #[inline]
    pub fn take(&mut self) -> Box<Envelope> {
        let Some(envelope) = self.empty.pop() else { return Box::default() };
        self.unused = self.unused.min(self.empty.len());
        self.held_bytes -= envelope.held_bytes();
        envelope
    }

    /// Clears an envelope and keeps it for reuse.
    #[inline]
    pub fn put(&mut self, mut envelope: Box<Envelope>) {
        envelope.clear();
        if self.empty.len() < ENVELOPES_MAX && !self.is_over_limit() {
            self.held_bytes += envelope.held_bytes();
            self.empty.push(envelope);
        }
    }

    /// Frees the envelopes that were not used since the last call. A burst of traffic leaves many behind, with large
    /// buffers.
    pub fn shrink(&mut self) {
        self.held_bytes -= self.empty.drain(..self.unused).map(|envelope| envelope.held_bytes()).sum::<usize>();
        self.unused = self.empty.len();
    }

    /// Records whether memory is scarce, and frees what exceeds the limit if it is.
    pub fn set_scarce(&mut self, is_scarce: bool) {
        self.is_scarce = is_scarce;
        while self.is_over_limit() {
            drop(self.take());
        }
    }

    fn is_over_limit(&self) -> bool {
        self.is_scarce && self.held_bytes > SCARCE_BYTES_MAX
    }

    /// Bytes allocated by the pooled envelopes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pool must not keep megabytes forever after the last client has left.
    #[test]
    fn unused_envelopes_are_freed() {
        let mut pool = Pool::default();
        (0..10).for_each(|_| pool.put(Box::default()));
        pool.shrink();
        assert_eq!(pool.empty.len(), 10, "they were just used");
        let taken = [pool.take(), pool.take(), pool.take()];
        taken.into_iter().for_each(|envelope| pool.put(envelope));
        pool.shrink();
        assert_eq!(pool.empty.len(), 3);
        pool.shrink();
        assert!(pool.empty.is_empty() && pool.held_bytes == 0);
    }

    #[test]
    fn few_buffers_are_kept_while_memory_is_scarce() {
        let mut pool = Pool::default();
        for (is_scarce, counts) in [(false, [0, 10]), (true, [2, 3]), (false, [3, 13])] {
            pool.set_scarce(is_scarce);
            let before = pool.empty.len();
            for _ in 0..10 {
                let mut envelope = Box::<Envelope>::default();
                envelope.bytes.reserve_exact(SCARCE_BYTES_MAX / 2);
                pool.put(envelope);
            }
            assert_eq!([before, pool.empty.len()], counts);
        }
    }
}
