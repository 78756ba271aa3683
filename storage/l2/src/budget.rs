//! What the tiers of a server share: the memory of their large values in flight, and the limit on writes.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize};

const MS_PER_SECOND: i64 = 1000;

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
    /// The bytes that were written ahead of the write rate, as of `paid_ms`.
    debt_bytes: AtomicI64,
    paid_ms: AtomicU64,
}

impl Budget {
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
        let _ = self.0.debt_bytes.fetch_update(Relaxed, Relaxed, |debt_bytes| {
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
