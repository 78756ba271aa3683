//! The scripts that have added to a full account, on any core. Their next runs wait for that account.
//!
//! Scripts share entries, so the table fills up if every request has a new text. That bounds what such requests
//! can add. A script that was seen to add nothing during the hold keeps running.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::wait::WaitReason;

const ENTRY_COUNT: usize = 1024;
/// A script is remembered for this long after it has added, in seconds, and then for as long as the hold lasts.
const REMEMBERED_S: u32 = 10;
/// A text takes one more entry for each so many of its bytes.
const BYTES_PER_ENTRY: usize = 4096;

/// A handle to the table. A script is named by the first argument of its request: its text, digest or function name.
// Atomics: an entry is the monotonic second until which it counts. A stale one lets one more run pass.
// The second table has the hashes of the scripts that have added nothing.
#[derive(Clone, Debug)]
pub(crate) struct Producers(Arc<[AtomicU32; ENTRY_COUNT]>, Arc<[AtomicU64; ENTRY_COUNT]>);

impl Default for Producers {
    fn default() -> Producers {
        Producers(Arc::new([const { AtomicU32::new(0) }; _]), Arc::new([const { AtomicU64::new(0) }; _]))
    }
}

impl Producers {
    /// True if a script has to wait for the hold that began at `since_us`.
    pub fn contains(&self, name: &[u8], reason: WaitReason, since_us: u64) -> bool {
        let hash = hash(name, reason);
        self.0[index(hash)].load(Ordering::Relaxed) > seconds(since_us)
            && self.1[index(hash)].load(Ordering::Relaxed) != hash
    }

    /// Records that a run of a script has added nothing to the full account of `reason`, unless it is waiting for it.
    pub fn record_harmless(&self, name: &[u8], reason: WaitReason, since_us: u64) {
        let hash = hash(name, reason);
        if self.0[index(hash)].load(Ordering::Relaxed) <= seconds(since_us) {
            self.1[index(hash)].store(hash, Ordering::Relaxed);
        }
    }

    /// Records that a script has added to the account of `reason`.
    pub fn record(&self, name: &[u8], reason: WaitReason, now_us: u64) {
        let hash = hash(name, reason);
        let _ = self.1[index(hash)].compare_exchange(hash, 0, Ordering::Relaxed, Ordering::Relaxed);
        for at in (index(hash)..).take(ENTRY_COUNT.min(1 + name.len() / BYTES_PER_ENTRY)) {
            self.0[at % ENTRY_COUNT].store(seconds(now_us) + REMEMBERED_S, Ordering::Relaxed);
        }
    }
}

fn hash(name: &[u8], reason: WaitReason) -> u64 {
    xxh3_64_with_seed(name, reason as u64)
}

fn index(hash: u64) -> usize {
    hash as usize % ENTRY_COUNT
}

fn seconds(us: u64) -> u32 {
    (us / 1_000_000) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_waits_only_for_what_it_has_recently_added_to() {
        let producers = Producers::default();
        producers.record(b"notify", WaitReason::Messages, 5_000_000);
        assert!(producers.contains(b"notify", WaitReason::Messages, 14_000_000));
        assert!(!producers.contains(b"notify", WaitReason::Messages, 15_000_000));
        assert!(!producers.contains(b"notify", WaitReason::Snapshot, 0));
        assert!(!producers.contains(b"limit", WaitReason::Messages, 0));
    }

    #[test]
    fn scripts_with_ever_new_texts_come_to_wait() {
        let producers = Producers::default();
        producers.record_harmless(b"limit", WaitReason::Snapshot, 0);
        let texts = (0..50_000).map(|number: u32| number.to_string().into_bytes());
        let runs = texts.filter(|text| !producers.contains(text, WaitReason::Snapshot, 0));
        assert_eq!(runs.map(|text| producers.record(&text, WaitReason::Snapshot, 0)).count(), ENTRY_COUNT);
        assert!(!producers.contains(b"limit", WaitReason::Snapshot, 0));
    }
}
