//! Tells a core which peers have sent it something, so that a large mesh does not poll every queue.
//!
//! A sender sets its bit in one of the receiver's shared words after each push. The receiver moves those bits to a
//! private set, and clears a bit there once it has found that queue empty.
//!
//! A small mesh has no shared words. It polls its few queues instead, which moves one cache line less per message.
//!
//! Invariant: a queue that is not empty has its bit set, shared or private, or its sender is about to set it. The
//! sender does so before the fence of the sleep handshake.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A mesh with more cores than this uses the shared words.
const POLLED_CORES_MAX: usize = 4;
/// Senders per shared word. With more, they would contend for its cache line.
const SENDERS_PER_WORD: usize = 16;

#[derive(Default)]
#[repr(align(128))]
struct Word(AtomicU64);

/// One core's view of the arrivals of all cores.
#[derive(Clone)]
pub(crate) struct Arrivals {
    /// The words of each receiver, one after the other. Empty in a small mesh.
    shared: Arc<[Word]>,
    /// The peers that may have messages for this core, in as many words as each receiver has.
    private: Box<[u64]>,
    core_count: usize,
}

impl Arrivals {
    pub fn new(core_count: usize) -> Arrivals {
        let words = core_count.div_ceil(SENDERS_PER_WORD);
        let shared_count = if core_count > POLLED_CORES_MAX { words * core_count } else { 0 };
        Arrivals {
            shared: (0..shared_count).map(|_| Word::default()).collect(),
            private: vec![0; words].into(),
            core_count,
        }
    }

    /// Announces a message that core `from` has just pushed for core `to`.
    #[inline]
    pub fn announce(&self, from: usize, to: usize) {
        if let Some(word) = self.shared.get(to * self.private.len() + from / SENDERS_PER_WORD) {
            word.0.fetch_or(1 << (from % SENDERS_PER_WORD), Ordering::Release);
        }
    }

    /// Adds the peers that have sent something to core `own` to its private set.
    #[inline]
    pub fn collect(&mut self, own: usize) {
        if self.shared.is_empty() {
            self.private[0] = self.all_but(own);
            return;
        }
        let words = &self.shared[own * self.private.len()..];
        for (private, word) in self.private.iter_mut().zip(words) {
            if word.0.load(Ordering::Relaxed) != 0 {
                *private |= word.0.swap(0, Ordering::Acquire);
            }
        }
    }

    /// The first peer in the private set whose number is at least `from`.
    #[inline]
    pub fn next(&self, from: usize) -> Option<usize> {
        let mut mask = u64::MAX << (from % SENDERS_PER_WORD);
        (from / SENDERS_PER_WORD..self.private.len()).find_map(|index| {
            let bits = self.private[index] & std::mem::replace(&mut mask, u64::MAX);
            (bits != 0).then(|| index * SENDERS_PER_WORD + bits.trailing_zeros() as usize)
        })
    }

    /// Removes a peer whose queue is empty from the private set.
    #[inline]
    pub fn remove(&mut self, peer: usize) {
        self.private[peer / SENDERS_PER_WORD] &= !(1 << (peer % SENDERS_PER_WORD));
    }

    /// True if `has_message` is true for a peer that may have sent something to core `own`.
    #[inline]
    pub fn any(&self, own: usize, has_message: impl Fn(usize) -> bool) -> bool {
        let any_in = |index: usize, mut bits: u64| {
            while bits != 0 && !has_message(index * SENDERS_PER_WORD + bits.trailing_zeros() as usize) {
                bits &= bits - 1;
            }
            bits != 0
        };
        if self.shared.is_empty() {
            return any_in(0, self.all_but(own));
        }
        let mut words = self.private.iter().zip(&self.shared[own * self.private.len()..]).enumerate();
        words.any(|(index, (private, word))| any_in(index, private | word.0.load(Ordering::Acquire)))
    }

    /// The peers of a core in a small mesh.
    #[inline]
    fn all_but(&self, own: usize) -> u64 {
        ((1 << self.core_count.min(POLLED_CORES_MAX)) - 1) & !(1 << (own % SENDERS_PER_WORD))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The private set of core `own`, after it has collected.
    fn collected(arrivals: &mut Arrivals, own: usize) -> Vec<usize> {
        arrivals.collect(own);
        std::iter::successors(arrivals.next(0), |peer| arrivals.next(peer + 1)).collect()
    }

    #[test]
    fn a_small_mesh_polls_every_peer() {
        let mut arrivals = Arrivals::new(POLLED_CORES_MAX);
        assert_eq!(collected(&mut arrivals, 1), [0, 2, 3]);
        arrivals.remove(2);
        assert!(arrivals.any(1, |peer| peer == 2) && !arrivals.any(1, |peer| peer == 1));
        assert_eq!(collected(&mut arrivals, 1), [0, 2, 3]);
    }

    #[test]
    fn a_large_mesh_reports_only_the_senders_to_this_core() {
        let table: [(usize, usize, &[usize]); 4] =
            [(5, 0, &[4]), (16, 3, &[0, 15]), (17, 16, &[1, 15]), (64, 20, &[0, 15, 16, 31, 48, 63])];
        for (core_count, own, senders) in table {
            let mut arrivals = Arrivals::new(core_count);
            let mut other = arrivals.clone();
            senders.iter().for_each(|from| other.announce(*from, own));
            assert_eq!(collected(&mut other, 2), [], "{core_count} cores");
            assert_eq!(collected(&mut arrivals, own), senders, "{core_count} cores");
        }
    }

    #[test]
    fn a_sender_is_reported_until_it_is_removed() {
        let mut arrivals = Arrivals::new(64);
        [5, 40].into_iter().for_each(|from| arrivals.announce(from, 0));
        assert_eq!(collected(&mut arrivals, 0), [5, 40]);
        arrivals.remove(5);
        assert_eq!(collected(&mut arrivals, 0), [40]);
    }

    /// A message that is pushed just after its queue was found empty must not be lost.
    #[test]
    fn an_announcement_survives_a_later_removal() {
        let mut arrivals = Arrivals::new(64);
        arrivals.announce(40, 0);
        arrivals.collect(0);
        arrivals.announce(40, 0);
        arrivals.remove(40);
        assert_eq!(collected(&mut arrivals, 0), [40]);
    }

    #[test]
    fn any_checks_both_shared_and_private_senders() {
        let mut arrivals = Arrivals::new(64);
        assert!(!arrivals.any(0, |_| true));
        arrivals.announce(33, 0);
        arrivals.collect(0);
        arrivals.announce(47, 0);
        let found = (0..64).filter(|wanted| arrivals.any(0, |peer| peer == *wanted));
        assert_eq!(Vec::from_iter(found), [33, 47]);
    }
}
