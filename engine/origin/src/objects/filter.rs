//! A Bloom filter of the names in a bucket that only this template writes.
//!
//! Invariant: a filter that is used in a term (see `Sink::term`) has every name for which a write was acknowledged.
//! - Its listing began in that term, so no other server has written one of this server's keys since.
//! - A write that ended before the listing began is in the listing, and any later one is added as it ends.
//! - A write with an unknown outcome may arrive after its page was listed, so it is added to later filters too.
//!
//! Names are never removed, and a filter that is too full only says "maybe" more often.

use std::collections::VecDeque;
use std::sync::Arc;

/// The size of a new filter, at which it says "maybe" for 0.1 % of absent names.
const BITS_PER_NAME: u64 = 15;
/// A filter is rebuilt once it has fewer, which is at 0.4 %; or more than two bytes.
const BITS_PER_NAME_MIN: u64 = 12;
const BITS_PER_NAME_MAX: u64 = 16;
const HASH_COUNT: u64 = 7;
const WORDS_MIN: usize = 128;
/// How many writes with an unknown outcome are remembered.
const DOUBTS_MAX: usize = 1 << 14;

#[derive(Default)]
pub(super) struct Filter {
    /// A complete filter, and the term in which its listing began.
    current: Option<(Bloom, u64)>,
    /// The filter whose listing is running.
    next: Option<Bloom>,
    doubts: VecDeque<u128>,
    /// The term in which a listing may begin, because `writers` has found no other writer.
    pub checked_term: Option<u64>,
    /// The last key that was answered as absent, with its name.
    pub sample: Option<(Arc<[u8]>, String)>,
}

impl Filter {
    /// True if the object certainly does not exist.
    pub fn lacks(&self, name: &str, term: Option<u64>) -> bool {
        self.usable(term).is_some_and(|bloom| !bloom.may_have(hash(name)))
    }

    /// Call when a write begins, and again when it has ended in any way, before it is answered.
    pub fn note_write(&mut self, name: &str, is_in_doubt: bool) {
        let hash = hash(name);
        for bloom in self.current.iter_mut().map(|(bloom, _)| bloom).chain(&mut self.next) {
            bloom.name_count += u64::from(!bloom.may_have(hash));
            bloom.add(hash);
        }
        if is_in_doubt {
            self.doubts.truncate(DOUBTS_MAX - 1);
            self.doubts.push_front(hash);
        }
    }

    /// The number of names and bytes, if the filter may be used.
    pub fn size(&self, term: Option<u64>) -> Option<(u64, u64)> {
        self.usable(term).map(|bloom| (bloom.name_count, bloom.bit_count() / 8))
    }

    /// True if there is no filter for this term, or one of another size would be better.
    pub fn needs_listing(&self, term: u64, bytes_max: usize) -> bool {
        self.usable(Some(term)).is_none_or(|bloom| {
            let fitting = bloom.name_count * BITS_PER_NAME_MIN..=bloom.name_count * BITS_PER_NAME_MAX;
            !fitting.contains(&bloom.bit_count()) && word_count(bloom.name_count, bytes_max) != bloom.words.len()
        })
    }

    /// Starts a filter for as many names as the last one has. Call before the first page is requested.
    pub fn begin_listing(&mut self, bytes_max: usize) {
        let name_count = self.current.as_ref().map_or(0, |(bloom, _)| bloom.name_count);
        let mut bloom = Bloom { words: vec![0; word_count(name_count, bytes_max)], name_count: 0 };
        self.doubts.iter().for_each(|hash| bloom.add(*hash));
        self.next = Some(bloom);
    }

    pub fn add_listed(&mut self, names: &[String]) {
        if let Some(bloom) = &mut self.next {
            bloom.name_count += names.len() as u64;
            names.iter().for_each(|name| bloom.add(hash(name)));
        }
    }

    /// Ends a listing that is complete and has begun in `term`. With `None`, discards it.
    pub fn end_listing(&mut self, term: Option<u64>) {
        self.current = self.next.take().zip(term).or(self.current.take());
    }

    /// Forgets everything that was listed.
    pub fn reset(&mut self) {
        (self.current, self.next, self.checked_term, self.sample) = (None, None, None, None);
    }

    fn usable(&self, term: Option<u64>) -> Option<&Bloom> {
        self.current.as_ref().filter(|(_, listed)| Some(*listed) == term).map(|(bloom, _)| bloom)
    }
}

struct Bloom {
    words: Vec<u64>,
    /// About how many different names it has.
    name_count: u64,
}

impl Bloom {
    fn bit_count(&self) -> u64 {
        self.words.len() as u64 * 64
    }

    /// Double hashing: Kirsch and Mitzenmacher, "Less Hashing, Same Performance", ESA 2006.
    fn bits(&self, hash: u128) -> impl Iterator<Item = (usize, u64)> + use<> {
        let (first, step, bit_count) = (hash as u64, (hash >> 64) as u64, self.bit_count());
        let bits = (0..HASH_COUNT).map(move |index| first.wrapping_add(step.wrapping_mul(index)) % bit_count);
        bits.map(|bit| ((bit / 64) as usize, 1 << (bit % 64)))
    }

    fn may_have(&self, hash: u128) -> bool {
        self.bits(hash).all(|(word, mask)| self.words[word] & mask != 0)
    }

    fn add(&mut self, hash: u128) {
        self.bits(hash).for_each(|(word, mask)| self.words[word] |= mask);
    }
}

fn word_count(name_count: u64, bytes_max: usize) -> usize {
    ((name_count * BITS_PER_NAME / 64) as usize).min(bytes_max / 8).max(WORDS_MIN)
}

/// Ignores the characters that the XML of a listing may not preserve.
fn hash(name: &str) -> u128 {
    let kept = name.replace(|letter: char| letter.is_whitespace() || ('\u{fffd}'..='\u{ffff}').contains(&letter), "");
    xxhash_rust::xxh3::xxh3_128(kept.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(range: std::ops::Range<u32>) -> Vec<String> {
        range.map(|number| format!("user/{number}")).collect()
    }

    /// Lists until the filter fits, and returns how often.
    fn settle(filter: &mut Filter, names: &[String], bytes_max: usize) -> usize {
        let mut list = || {
            filter.needs_listing(1, bytes_max).then(|| {
                filter.begin_listing(bytes_max);
                filter.add_listed(names);
                filter.end_listing(Some(1));
            })
        };
        std::iter::from_fn(&mut list).take(10).count()
    }

    #[test]
    fn a_growing_filter_saves_99_percent_with_two_bytes_per_name() {
        let (mut filter, all, absent) = (Filter::default(), names(0..40_000), names(1_000_000..1_020_000));
        assert_eq!(settle(&mut filter, &all[..10_000], usize::MAX), 2);
        for (index, name) in all.iter().enumerate().skip(10_000) {
            filter.note_write(name, false);
            if filter.needs_listing(1, usize::MAX) {
                assert!(absent.iter().filter(|name| !filter.lacks(name, Some(1))).count() < absent.len() / 100);
                assert_eq!(settle(&mut filter, &all[..=index], usize::MAX), 1);
            }
            assert!(filter.size(Some(1)).unwrap().1 <= 2 * index as u64);
        }
        assert!(all.iter().all(|name| !filter.lacks(name, Some(1))));
    }

    #[test]
    fn a_filter_at_its_size_limit_is_not_listed_again() {
        let mut filter = Filter::default();
        assert_eq!(settle(&mut filter, &names(0..10_000), 4096), 2);
        assert_eq!(filter.size(Some(1)), Some((10_000, 4096)));
    }

    #[test]
    fn no_write_is_lost_around_a_listing() {
        let mut filter = Filter::default();
        filter.note_write("late", true);
        filter.begin_listing(0);
        filter.add_listed(&["trimmed".into()]);
        filter.note_write("during", false);
        assert!(!filter.lacks("absent", Some(1)));
        filter.end_listing(Some(1));
        filter.begin_listing(0);
        filter.note_write("during a failed one", false);
        filter.end_listing(None);
        let found = ["late", "trimmed ", "during", "during a failed one", "absent"].map(|it| filter.lacks(it, Some(1)));
        assert_eq!(found, [false, false, false, false, true]);
        assert!(!filter.lacks("absent", Some(2)) && !filter.lacks("absent", None));
    }
}
