//! Postings: the documents that have a tag, a term or a number, under a key of 64 bits.
//!
//! The key of a text is its first three bytes and a hash, so the texts with a prefix are in one range of keys.
//! Different texts may share a key.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use crate::text::Pattern;

/// The memory of an entry of a B-tree whose nodes are a little more than half full.
pub const POSTING_BYTES: usize = 26;
const HASH_BITS: u32 = 40;

/// A key, split so that an entry has twelve bytes, and a document's ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Posting(u32, u32, pub u32);

/// The postings of one field. A B-tree never has to be rebuilt, shrinks with each removal, and can be read in steps.
#[derive(Default)]
pub struct Postings(pub BTreeSet<Posting>);

impl Posting {
    pub fn new(key: u64, id: u32) -> Posting {
        Posting((key >> 32) as u32, key as u32, id)
    }

    /// The next one that could exist.
    pub fn successor(self) -> Posting {
        Posting(self.0, self.1, self.2 + 1)
    }
}

impl Postings {
    /// The postings from `first` on, up to those of `last_key`.
    pub fn from(&self, first: Posting, last_key: u64) -> impl Iterator<Item = Posting> {
        self.0.range(first..).copied().take_while(move |it| *it <= Posting::new(last_key, u32::MAX))
    }
}

pub fn key_of_text(text: &[u8]) -> u64 {
    head_of(text, 0) | xxh3_64(text) >> (64 - HASH_BITS)
}

/// The first and last key of the texts that match, if they have a prefix.
pub fn keys_of_pattern(pattern: &Pattern) -> Option<[u64; 2]> {
    let Pattern::Prefix(prefix) = pattern else { return None };
    Some([head_of(prefix, 0), head_of(prefix, u8::MAX) | ((1 << HASH_BITS) - 1)])
}

/// True if two texts are in the ranges of the same prefixes.
pub fn have_same_head(a: &[u8], b: &[u8]) -> bool {
    head_of(a, 0) == head_of(b, 0)
}

/// Keys have the order of their numbers.
pub fn key_of_number(number: f64) -> u64 {
    let bits = (number + 0.0).to_bits();
    if bits >> 63 == 1 { !bits } else { bits | 1 << 63 }
}

fn head_of(text: &[u8], padding: u8) -> u64 {
    (0..3).fold(0, |head, at| head << 8 | u64::from(text.get(at).copied().unwrap_or(padding))) << HASH_BITS
}
