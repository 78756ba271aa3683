//! The index from key IDs to frames. It has a fixed size, so entries never move.
//!
//! ```text
//!  bucket: 8 slots, one cache line. An item is in its own bucket or in the next one of the pair.
//! ```
//!
//! Invariants
//! - At most one slot of a bucket pair has a given tag (the low 16 bits of the key's ID), so inserting a key always
//!   replaces its older copy.
//! - Every change is a single write of one 64-bit word, so a killed process leaves the index consistent.
//! - When a bucket pair is full, an insert drops an item without a hit if it can. That only causes a cache miss.

use std::ops::Range;
use std::sync::atomic::AtomicU64;

use crate::raw::Words;
use crate::slot::{Slot, tag_of};

pub(crate) const BUCKET_WORDS: usize = 8;

/// The position and size of the index within the tier's shared state, an array of 64-bit words.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Index {
    first: usize,
    buckets: usize,
}

impl Index {
    /// The index whose `buckets`, an even number, begin at word `first`.
    pub fn new(first: usize, buckets: usize) -> Index {
        assert!(buckets >= 2 && buckets.is_multiple_of(2), "buckets come in pairs");
        Index { first, buckets }
    }

    /// The positions of the 16 words that may hold the slot for `id`, those of its own bucket first.
    #[inline]
    fn words_of(&self, id: u64) -> impl Iterator<Item = usize> + Clone + use<> {
        // The upper half chooses the bucket, the lower bits are the tag.
        let home = (((id >> 32) * self.buckets as u64) >> 32) as usize;
        let first = self.first;
        (0..2 * BUCKET_WORDS).map(move |at| first + ((home * BUCKET_WORDS) ^ at))
    }

    /// The first word of each bucket that may hold `id`.
    #[inline]
    pub fn lines<'w>(&self, words: &'w Words, id: u64) -> impl Iterator<Item = &'w AtomicU64> + use<'w> {
        self.words_of(id).step_by(BUCKET_WORDS).filter_map(|at| words.at(at))
    }

    #[inline]
    pub fn position(&self, words: &Words, id: u64) -> Option<(usize, Slot)> {
        let tag = tag_of(id);
        let mut slots = self.words_of(id).filter_map(|at| Some((at, Slot::of(words.get(at))?)));
        slots.find(|(_, slot)| slot.tag() == tag)
    }

    /// The slot that may hold `id`. It may belong to another key with the same tag.
    #[inline]
    pub fn find(&self, words: &Words, id: u64) -> Option<Slot> {
        self.position(words, id).map(|(_, slot)| slot)
    }

    /// Removes the slot with the tag of `id`. Returns it with the position of its word.
    #[inline]
    pub fn clear(&self, words: &Words, id: u64) -> Option<(usize, Slot)> {
        let position = self.position(words, id);
        if let Some((at, _)) = position {
            words.set(at, 0);
        }
        position
    }

    /// Replaces `old` with `new`, if `old` is still present.
    pub fn replace_if(&self, words: &Words, id: u64, old: Slot, new: Slot) -> bool {
        match self.position(words, id) {
            Some((at, slot)) if slot.is_same(old) => {
                words.set(at, new.0);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Inserts the slot for `id`. Returns the position of its word, and the slot that was there.
    pub fn insert(&self, words: &Words, id: u64, slot: Slot) -> (usize, Option<Slot>) {
        let own = self.position(words, id).map(|(at, _)| at);
        let free = || self.words_of(id).find(|at| words.get(*at) == 0);
        let coldest = || self.words_of(id).min_by_key(|at| Slot(words.get(*at)).heat());
        let at = own.or_else(free).or_else(coldest).expect("a pair has slots");
        let before = Slot::of(words.get(at));
        words.set(at, slot.0);
        (at, before)
    }

    /// The words of all slots.
    pub fn all(&self) -> Range<usize> {
        self.first..self.first + self.buckets * BUCKET_WORDS
    }

    /// The number of used slots.
    #[cfg(test)]
    pub fn len(&self, words: &Words) -> usize {
        self.all().filter(|at| words.get(*at) != 0).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn slot(id: u64, number: u64) -> Slot {
        Slot::new(id, 16 * number, 16, 1)
    }

    #[test]
    fn repeated_inserts_of_a_key_use_one_slot() {
        let (words, index) = (Words::in_memory(64), Index::new(0, 8));
        for number in 1..100 {
            assert_eq!(index.find(&words, 7), index.insert(&words, 7, slot(7, number)).1);
        }
        assert_eq!((index.len(&words), index.find(&words, 7)), (1, Some(slot(7, 99))));
        assert!(index.clear(&words, 7).is_some() && index.clear(&words, 7).is_none());
    }

    #[test]
    fn a_changed_slot_is_not_replaced() {
        let (words, index) = (Words::in_memory(64), Index::new(0, 8));
        index.insert(&words, 7, slot(7, 1).hit());
        assert!(!index.replace_if(&words, 7, slot(7, 2), slot(7, 3)));
        assert!(index.replace_if(&words, 7, slot(7, 1), slot(7, 3)), "the hit count is ignored");
        assert_eq!(index.find(&words, 7), Some(slot(7, 3)));
    }

    #[test]
    fn a_full_pair_drops_the_least_hit_item() {
        let (words, index) = (Words::in_memory(16), Index::new(0, 2));
        for id in 1..=16 {
            let slot = slot(id, id);
            assert!(index.insert(&words, id, if id == 5 { slot } else { slot.hit() }).1.is_none());
        }
        assert!(index.insert(&words, 17, slot(17, 17)).1.is_some());
        assert!(index.find(&words, 5).is_none() && index.find(&words, 17).is_some() && index.len(&words) == 16);
    }
}
