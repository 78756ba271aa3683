//! The scripts whose last run was short, on any core.
//!
//! Such a script borrows the shards of a sleeping core instead of waking it. A loan stops two cores, which is too
//! costly for a script that may be long.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64;

/// A short script takes at most this long, in nanoseconds.
const SHORT_NS_MAX: u64 = 250_000;
/// Scripts share this many entries.
const ENTRY_COUNT: usize = 256;

/// A handle to the table. A script is named by the first argument of its request: its text, digest or function name.
// Atomics: an entry is written only when it changes, and a stale one only chooses the slower path.
#[derive(Clone, Debug)]
pub(crate) struct ShortScripts(Arc<[AtomicU64; ENTRY_COUNT]>);

impl Default for ShortScripts {
    fn default() -> ShortScripts {
        ShortScripts(Arc::new([const { AtomicU64::new(0) }; _]))
    }
}

impl ShortScripts {
    /// True if the last run of this script was short.
    pub fn contains(&self, name: &[u8]) -> bool {
        let (entry, hash) = self.entry(name);
        entry.load(Ordering::Relaxed) == hash
    }

    /// Records how long a run has taken.
    pub fn record(&self, name: &[u8], spent_ns: u64) {
        let ((entry, hash), is_short) = (self.entry(name), spent_ns <= SHORT_NS_MAX);
        if (entry.load(Ordering::Relaxed) == hash) != is_short {
            entry.store(if is_short { hash } else { 0 }, Ordering::Relaxed);
        }
    }

    fn entry(&self, name: &[u8]) -> (&AtomicU64, u64) {
        let hash = xxh3_64(name);
        (&self.0[hash as usize % ENTRY_COUNT], hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_run_counts() {
        let scripts = ShortScripts::default();
        assert!(!scripts.contains(b"a"), "an unknown script may be long");
        for (spent_ns, is_short) in [(SHORT_NS_MAX, true), (SHORT_NS_MAX + 1, false), (0, true)] {
            scripts.record(b"a", spent_ns);
            assert_eq!((scripts.contains(b"a"), scripts.contains(b"b")), (is_short, false));
        }
    }
}
