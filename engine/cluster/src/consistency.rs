//! Consistency classes: how stale a copy of the keys with a prefix may be.

use std::fmt::Write;
use std::ops::RangeInclusive;

/// Readers get the whole table with every PINION SYNC, so it is kept small.
const CLASSES_MAX: usize = 64;
const PREFIX_BYTES_MAX: usize = 128;
/// A tighter bound would be renewed so often that asking the primary is cheaper.
const BOUNDS_MS: RangeInclusive<u64> = 10..=3_600_000;

/// Key prefixes in ascending order, each with its bound in milliseconds. The longest prefix of a key applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Classes(Vec<(Vec<u8>, u64)>);

impl Classes {
    /// The bound of keys that only their primary serves.
    pub const STRICT: u64 = 0;

    /// The bound of a key, if it has a class.
    #[inline]
    pub fn bound_ms(&self, key: &[u8]) -> Option<u64> {
        self.iter().rev().find(|(prefix, _)| key.starts_with(prefix)).map(|(_, bound_ms)| bound_ms)
    }

    /// The bound that is set for exactly this prefix.
    pub fn get(&self, prefix: &[u8]) -> Option<u64> {
        self.iter().find(|(other, _)| *other == prefix).map(|(_, bound_ms)| bound_ms)
    }

    /// The lowest bound that lets a copy serve.
    pub fn tightest_ms(&self) -> Option<u64> {
        self.iter().map(|(_, bound_ms)| bound_ms).filter(|bound_ms| *bound_ms != Classes::STRICT).min()
    }

    /// All prefixes with their bounds.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&[u8], u64)> + ExactSizeIterator {
        self.0.iter().map(|(prefix, bound_ms)| (&prefix[..], *bound_ms))
    }

    /// True if no key has a class.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets or removes the class of a prefix.
    ///
    /// # Errors
    /// One line that names the exceeded limit.
    pub fn with(&self, prefix: &[u8], bound_ms: Option<u64>) -> Result<Classes, String> {
        if bound_ms.is_some_and(|ms| ms != Classes::STRICT && !BOUNDS_MS.contains(&ms)) {
            return Err(format!("a bound is {} to {} milliseconds", BOUNDS_MS.start(), BOUNDS_MS.end()));
        }
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err(format!("a prefix has at most {PREFIX_BYTES_MAX} bytes"));
        }
        let others = self.iter().filter(|(other, _)| *other != prefix);
        let next = Classes::from_iter(others.chain(bound_ms.map(|bound_ms| (prefix, bound_ms))));
        if next.0.len() > CLASSES_MAX {
            return Err(format!("a cluster has at most {CLASSES_MAX} consistency classes; remove one with NONE"));
        }
        Ok(next)
    }

    /// One word for nodes.conf: `<prefix in hex>:<bound>,...`.
    pub(crate) fn word(&self) -> String {
        let mut word = String::new();
        for (prefix, bound_ms) in self.iter() {
            prefix.iter().for_each(|byte| _ = write!(word, "{byte:02x}"));
            _ = write!(word, ":{bound_ms},");
        }
        word.trim_end_matches(',').to_owned()
    }

    pub(crate) fn parse(word: &str) -> Option<Classes> {
        let class = |text: &str| {
            let (hex, bound_ms) = text.split_once(':')?;
            let prefix = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
            Some((prefix.collect::<Option<Vec<u8>>>()?, bound_ms.parse().ok()?))
        };
        word.split(',').map(class).collect()
    }
}

impl<P: Into<Vec<u8>>> FromIterator<(P, u64)> for Classes {
    fn from_iter<I: IntoIterator<Item = (P, u64)>>(classes: I) -> Classes {
        let mut all = Vec::from_iter(classes.into_iter().map(|(prefix, bound_ms)| (prefix.into(), bound_ms)));
        all.sort_unstable();
        Classes(all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_applies_and_any_prefix_survives_the_file() {
        let classes = Classes::from_iter([(&b"a:b"[..], 0), (b"", 500), (b"a:", 100), (b"\xff ,\n", 10)]);
        assert_eq!([&b"a:bc"[..], b"a:c", b"a"].map(|key| classes.bound_ms(key)), [Some(0), Some(100), Some(500)]);
        assert_eq!(classes.with(b"", None).unwrap().bound_ms(b"a"), None);
        assert_eq!(classes.tightest_ms(), Some(10));
        assert_eq!(Classes::parse(&classes.word()), Some(classes));
        assert_eq!(Classes::parse("6:1"), None);
    }

    #[test]
    fn limits_are_enforced() {
        let full = Classes::from_iter((0..CLASSES_MAX as u8).map(|byte| ([byte], 0)));
        assert!(full.with(&[0], Some(10)).is_ok() && full.with(b"new", Some(10)).is_err());
        assert!(full.with(&[0], Some(9)).is_err() && full.with(&[0; 129], None).is_err());
    }
}
