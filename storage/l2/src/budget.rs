//! What the tiers of a server share: the memory of their large values in flight, and the limit on writes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

const MS_PER_SECOND: i64 = 1000;
/// A walk takes room that is not free once the holders have not advanced for this long, in milliseconds.
const STALLED_MS: u64 = 1000;

/// A handle to the totals of all tiers. A tier that is not given one has its own.
// Atomics: no other data depends on these counters. Cores that race exceed a limit by one value each.
#[derive(Clone, Debug, Default)]
pub struct Budget(Arc<Totals>);

#[derive(Debug, Default)]
pub(crate) struct Totals {
    pub unwritten_bytes: AtomicUsize,
    pub reading_bytes: AtomicUsize,
    /// The core whose read has last found no room, plus one, and when, in Unix milliseconds.
    pub refused_core: AtomicUsize,
    pub refused_ms: AtomicU64,
    /// The large values that walks hold. Those of snapshots are apart, so that a slow replica does not delay them.
    walked: [Walked; 2],
    /// The bytes that were written ahead of the write rate, as of `paid_ms`.
    debt_bytes: AtomicI64,
    paid_ms: AtomicU64,
}

#[derive(Debug, Default)]
struct Walked {
    bytes: AtomicUsize,
    /// When a chunk was last read, in Unix milliseconds.
    advanced_ms: AtomicU64,
}

/// Room for one large value of a walk, which is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct Reservation {
    budget: Budget,
    is_for_snapshot: bool,
    bytes: usize,
}

impl Reservation {
    pub fn note_progress(&self, now_ms: u64) {
        self.budget.0.walked[usize::from(self.is_for_snapshot)].advanced_ms.store(now_ms, Relaxed);
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.budget.0.walked[usize::from(self.is_for_snapshot)].bytes.fetch_sub(self.bytes, Relaxed);
    }
}

impl Budget {
    /// The size of the large values that walks are reading, or have yielded and that are still in use.
    pub fn walked_bytes(&self) -> usize {
        self.0.walked.iter().map(|it| it.bytes.load(Relaxed)).sum()
    }

    /// Reserves `bytes` for a walk if they fit into `bytes_max`, or are the only ones.
    pub(crate) fn reserve(
        &self,
        is_for_snapshot: bool,
        [bytes, bytes_max]: [usize; 2],
        now_ms: u64,
    ) -> Option<Reservation> {
        let walked = &self.0.walked[usize::from(is_for_snapshot)];
        let is_stalled = now_ms.abs_diff(walked.advanced_ms.load(Relaxed)) >= STALLED_MS;
        let add = |held: usize| (held == 0 || held + bytes <= bytes_max || is_stalled).then_some(held + bytes);
        walked.bytes.try_update(Relaxed, Relaxed, add).ok()?;
        walked.advanced_ms.store(now_ms, Relaxed);
        Some(Reservation { budget: self.clone(), is_for_snapshot, bytes })
    }

    /// The size of the items that have left memory and wait to be written.
    pub fn unwritten_bytes(&self) -> usize {
        self.0.unwritten_bytes.load(Relaxed)
    }

    /// The size of the values that are being read in chunks.
    pub fn reading_bytes(&self) -> usize {
        self.0.reading_bytes.load(Relaxed)
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.0
    }

    /// Counts a write unless writes would then be over a second ahead of `rate`. A larger one passes if none are ahead.
    pub(crate) fn try_write(&self, bytes: u64, rate: u64, now_ms: u64) -> bool {
        let [bytes, rate] = [bytes, rate].map(|it| i64::try_from(it).unwrap_or(i64::MAX));
        // The clocks of the cores differ a little, so time may step back.
        let passed_ms = (now_ms.wrapping_sub(self.0.paid_ms.swap(now_ms, Relaxed)) as i64).max(-MS_PER_SECOND);
        let (paid_bytes, mut fits) = (rate.saturating_mul(passed_ms) / MS_PER_SECOND, false);
        let _ = self.0.debt_bytes.try_update(Relaxed, Relaxed, |debt_bytes| {
            let debt_bytes = debt_bytes.saturating_sub(paid_bytes).max(0);
            fits = debt_bytes == 0 || debt_bytes.saturating_add(bytes) <= rate;
            Some(debt_bytes + if fits { bytes } else { 0 })
        });
        fits
    }

    /// Counts bytes that are written in any case.
    pub(crate) fn add_write(&self, bytes: u64) {
        self.0.debt_bytes.fetch_add(bytes as i64, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_walk_waits_for_room_unless_its_holder_has_stalled() {
        let budget = Budget::default();
        let first = budget.reserve(false, [10, 4], 5000).expect("one value always fits");
        assert!(budget.reserve(false, [1, 4], 5000).is_none() && budget.reserve(true, [1, 4], 5000).is_some());
        first.note_progress(5900);
        assert!(budget.reserve(false, [1, 4], 6500).is_none() && budget.reserve(false, [1, 4], 6900).is_some());
        drop(first);
        assert_eq!(budget.walked_bytes(), 0);
    }

    #[test]
    fn writes_of_any_size_keep_to_the_rate() {
        for bytes in [100, 999, 5000] {
            let budgets = Vec::from_iter(std::iter::repeat_n(Budget::default(), 4));
            let offers = (0..100_000).flat_map(|now_ms| budgets.iter().map(move |budget| (budget, now_ms)));
            let written =
                bytes * offers.filter(|(budget, now_ms)| budget.try_write(bytes, 1000, *now_ms)).count() as u64;
            assert!((99_000..=105_000).contains(&written), "{written} in writes of {bytes}");
        }
    }
}
