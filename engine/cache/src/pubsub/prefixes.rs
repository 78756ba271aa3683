//! A set of key prefixes. A change or a lookup takes logarithmic time, and a copy for another core shares all memory.

use bytes::Bytes;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};

#[derive(Clone, Debug, Default)]
pub(super) struct Prefixes {
    all: RedBlackTreeSetSync<Bytes>,
    /// The number of prefixes of each length.
    lengths: RedBlackTreeMapSync<usize, usize>,
}

impl Prefixes {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = &Bytes> {
        self.all.iter()
    }

    /// Adds a prefix that the set lacks.
    pub fn insert(&mut self, prefix: Bytes) {
        self.lengths.insert_mut(prefix.len(), self.lengths.get(&prefix.len()).unwrap_or(&0) + 1);
        self.all.insert_mut(prefix);
    }

    /// Removes a prefix that the set has.
    pub fn remove(&mut self, prefix: &Bytes) {
        self.all.remove_mut(prefix);
        match self.lengths[&prefix.len()] {
            1 => _ = self.lengths.remove_mut(&prefix.len()),
            count => self.lengths.insert_mut(prefix.len(), count - 1),
        }
    }

    /// The prefixes that `key` starts with.
    pub fn of<'k>(&self, key: &'k [u8]) -> impl Iterator<Item = &'k [u8]> {
        self.lengths.keys().map_while(|length| key.get(..*length)).filter(|prefix| self.all.contains(*prefix))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_has_the_prefixes_that_remain_and_a_copy_keeps_its_own() {
        let mut prefixes = Prefixes::default();
        ["", "a", "b", "ab", "ac", "abcd"].into_iter().for_each(|prefix| prefixes.insert(prefix.into()));
        let copy = prefixes.clone();
        ["", "b", "ab"].into_iter().for_each(|prefix| prefixes.remove(&prefix.into()));
        assert_eq!(Vec::from_iter(copy.of(b"abc")), [&b""[..], b"a", b"ab"]);
        assert_eq!(Vec::from_iter(prefixes.of(b"abcd")), [&b"a"[..], b"abcd"]);
    }
}
