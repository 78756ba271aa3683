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
pub(crate) struct Arrivals {
    /// The words of each receiver, one after the other. Empty in a small mesh.
    shared: Arc<[Word]>,
    word_count: usize,
    own: usize,
    /// The peers that may have messages for this core.
    private: u128,
}

impl Arrivals {
    /// The view of the first core.
    pub fn new(core_count: usize) -> Arrivals {
        let word_count = if core_count > POLLED_CORES_MAX { core_count.div_ceil(SENDERS_PER_WORD) } else { 0 };
        let shared = (0..word_count * core_count).map(|_| Word::default()).collect();
        Arrivals { shared, word_count, own: 0, private: 0 }
    }

    /// The view of core `own` in the same mesh.
    pub fn of(&self, own: usize) -> Arrivals {
        Arrivals { shared: Arc::clone(&self.shared), own, ..*self }
    }

    /// True in a small mesh, for which `collect` and `any` find nothing.
    #[inline]
    pub fn is_polled(&self) -> bool {
        self.word_count == 0
    }

    /// Announces a message that this core has just pushed for core `to`.
    #[inline]
    pub fn announce(&self, to: usize) {
        if let Some(word) = self.shared.get(to * self.word_count + self.own / SENDERS_PER_WORD) {
            word.0.fetch_or(1 << (self.own % SENDERS_PER_WORD), Ordering::Release);
        }
    }

    /// Adds the peers that have sent something to the private set, and returns that.
    #[inline]
    pub fn collect(&mut self) -> u128 {
        let take =
            |word: &AtomicU64| if word.load(Ordering::Relaxed) == 0 { 0 } else { word.swap(0, Ordering::Acquire) };
        self.private |= self.gather(take);
        self.private
    }

    /// Removes a peer whose queue is empty from the private set.
    #[inline]
    pub fn remove(&mut self, peer: usize) {
        self.private &= !(1 << peer);
    }

    /// True if `has_message` is true for a peer that may have sent something.
    #[inline]
    pub fn any(&self, has_message: impl Fn(usize) -> bool) -> bool {
        let mut peers = self.private | self.gather(|word| word.load(Ordering::Acquire));
        while peers != 0 && !has_message(peers.trailing_zeros() as usize) {
            peers &= peers - 1;
        }
        peers != 0
    }

    /// One bit per peer, from this core's shared words.
    #[inline]
    fn gather(&self, read: impl Fn(&AtomicU64) -> u64) -> u128 {
        if self.word_count == 1 {
            return u128::from(read(&self.shared[self.own].0) as u16);
        }
        let words = &self.shared[self.own * self.word_count..][..self.word_count];
        words.iter().rev().fold(0, |peers, word| peers << SENDERS_PER_WORD | u128::from(read(&word.0)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bits(peers: &[usize]) -> u128 {
        peers.iter().map(|peer| 1 << peer).sum()
    }

    #[test]
    fn a_small_mesh_polls_every_peer() {
        assert!(Arrivals::new(POLLED_CORES_MAX).is_polled() && !Arrivals::new(POLLED_CORES_MAX + 1).is_polled());
    }

    #[test]
    fn a_large_mesh_reports_only_the_senders_to_this_core() {
        let table: [(usize, usize, &[usize]); 4] =
            [(5, 0, &[4]), (16, 3, &[0, 15]), (17, 16, &[1, 15]), (128, 20, &[0, 15, 16, 31, 48, 63, 64, 127])];
        for (core_count, own, senders) in table {
            let arrivals = Arrivals::new(core_count);
            senders.iter().for_each(|from| arrivals.of(*from).announce(own));
            assert_eq!(arrivals.of(2).collect(), 0, "{core_count} cores");
            assert_eq!(arrivals.of(own).collect(), bits(senders), "{core_count} cores");
        }
    }

    #[test]
    fn a_sender_is_reported_until_it_is_removed() {
        let mut arrivals = Arrivals::new(64);
        [5, 40].into_iter().for_each(|from| arrivals.of(from).announce(0));
        assert_eq!(arrivals.collect(), bits(&[5, 40]));
        arrivals.remove(5);
        assert_eq!(arrivals.collect(), bits(&[40]));
    }

    /// A message that is pushed just after its queue was found empty must not be lost.
    #[test]
    fn an_announcement_survives_a_later_removal() {
        let mut arrivals = Arrivals::new(64);
        arrivals.of(40).announce(0);
        arrivals.collect();
        arrivals.of(40).announce(0);
        arrivals.remove(40);
        assert_eq!(arrivals.collect(), bits(&[40]));
    }

    #[test]
    fn any_checks_both_shared_and_private_senders() {
        let mut arrivals = Arrivals::new(64);
        assert!(!arrivals.any(|_| true));
        arrivals.of(33).announce(0);
        arrivals.collect();
        arrivals.of(47).announce(0);
        let found = (0..64).filter(|wanted| arrivals.any(|peer| peer == *wanted));
        assert_eq!(Vec::from_iter(found), [33, 47]);
    }
}
