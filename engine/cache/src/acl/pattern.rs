//! Key and channel patterns, split into a literal prefix and a glob, so that most keys need one comparison.

use interface::text::glob::{self, Case};

/// The bytes of the prefix that are compared as one word.
const HEAD_BYTES: usize = 8;

/// A compiled glob pattern.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Pattern {
    /// The start of the literal prefix, and the bits of it that count.
    head: u64,
    mask: u64,
    literal_bytes: usize,
    /// The literal prefix is followed only by `*`.
    is_prefix: bool,
    text: Box<str>,
}

impl Pattern {
    pub fn new(text: &str) -> Pattern {
        let bytes = text.as_bytes();
        let literal_bytes = bytes.iter().position(|byte| b"*?[\\".contains(byte)).unwrap_or(bytes.len());
        let (mut head, mut mask, count) = ([0; HEAD_BYTES], [0; HEAD_BYTES], literal_bytes.min(HEAD_BYTES));
        head[..count].copy_from_slice(&bytes[..count]);
        mask[..count].fill(u8::MAX);
        let (head, mask) = (u64::from_le_bytes(head), u64::from_le_bytes(mask));
        Pattern { head, mask, literal_bytes, is_prefix: glob::matches_all(&bytes[literal_bytes..]), text: text.into() }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    #[inline]
    pub fn matches(&self, name: &[u8]) -> bool {
        match name.first_chunk() {
            Some(head) if u64::from_le_bytes(*head) & self.mask != self.head => false,
            Some(_) if self.is_prefix && self.literal_bytes <= HEAD_BYTES => true,
            Some(_) | None => self.matches_fully(name),
        }
    }

    /// True if every name that starts with `prefix` matches.
    pub fn covers(&self, prefix: &[u8]) -> bool {
        self.is_prefix && self.matches(prefix)
    }

    fn matches_fully(&self, name: &[u8]) -> bool {
        let (literal, rest) = self.text.as_bytes().split_at(self.literal_bytes);
        name.strip_prefix(literal).is_some_and(|name| self.is_prefix || glob::matches(rest, name, Case::Sensitive))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_pattern_matches_as_its_glob_does(text in r"a{0,10}[ab*?\[\]\\]{0,4}", name in "a{0,10}[ab]{0,4}") {
            let expected = glob::matches(text.as_bytes(), name.as_bytes(), Case::Sensitive);
            prop_assert_eq!(Pattern::new(&text).matches(name.as_bytes()), expected);
        }
    }

    #[test]
    fn only_a_prefix_pattern_covers_a_prefix() {
        let covers = |text, prefix: &str| Pattern::new(text).covers(prefix.as_bytes());
        assert!(covers("app:*", "app:") && covers("app:*", "app:users:") && covers("*", ""));
        assert!(!covers("app:*", "app") && !covers("app:", "app:") && !covers("app:*x", "app:x"));
    }
}
