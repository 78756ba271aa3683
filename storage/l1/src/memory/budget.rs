//! The memory budget of the process: each core's share of the limit, and its last report of what it uses.
//!
//! A share is a fraction of the limit rather than a number of bytes, so each core can apply a new limit on its own.
//!
//! Invariants
//! - The shares never add up to more than the whole: a transfer subtracts before it adds.
//! - Only its own core writes a report. Any core may take from any share.
//!
//! All accesses are relaxed, because no other memory depends on these numbers. A report may be stale, or mix two
//! updates; the cost is a transfer that a later one corrects.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};

use super::LargeValues;

/// The share that each core starts with is 2 to this power.
const EVEN_SHARE_BITS: u32 = 40;

/// The budget that all cores of a process share. Clones refer to the same budget.
#[derive(Clone, Debug)]
pub struct MemoryBudget {
    rows: Arc<[Row]>,
    pub(super) large_values: LargeValues,
}

/// What a core tells the others about its memory.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Report {
    /// The smallest quota in which its data fits without eviction.
    pub needed_bytes: u64,
    /// What it needs on top of that when its buffers return to their recent peak.
    pub burst_bytes: u64,
    /// What it can evict or is about to free.
    pub evictable_bytes: u64,
    /// The part of `evictable_bytes` that belongs to the keys of its last write.
    pub pinned_bytes: u64,
    /// Its resident memory, as far as it accounts for it.
    pub accounted_bytes: u64,
    /// Its memory outside the stores, such as connection buffers.
    pub other_bytes: u64,
    /// When its oldest evictable item was written, in Unix seconds; 0 if it has none.
    pub oldest_s: u32,
    /// It holds flushed items, which it frees before it evicts.
    pub is_clearing: bool,
}

impl Report {
    pub(super) fn needed_in_a_burst(&self) -> u64 {
        self.needed_bytes + self.burst_bytes
    }

    /// What it needs after freeing `bytes`.
    pub(super) fn needed_without(&self, bytes: u64) -> u64 {
        self.needed_bytes.saturating_sub(bytes)
    }
}

/// One core's entry, on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Row {
    share: AtomicU64,
    needed_bytes: AtomicU64,
    burst_bytes: AtomicU64,
    evictable_bytes: AtomicU64,
    pinned_bytes: AtomicU64,
    accounted_bytes: AtomicU64,
    other_bytes: AtomicU64,
    oldest_s: AtomicU32,
    is_clearing: AtomicBool,
}

impl MemoryBudget {
    /// A budget that is split evenly between `core_count` cores.
    pub fn new(core_count: usize) -> MemoryBudget {
        let row = |_| Row { share: AtomicU64::new(1 << EVEN_SHARE_BITS), ..Row::default() };
        MemoryBudget { rows: (0..core_count).map(row).collect(), large_values: LargeValues::default() }
    }

    /// The number of cores.
    #[inline]
    pub fn core_count(&self) -> usize {
        self.rows.len()
    }

    #[inline]
    pub(super) fn share(&self, core: usize) -> u64 {
        self.rows[core].share.load(Relaxed)
    }

    /// The part of `total_bytes` that `share` stands for.
    pub(super) fn bytes_of(&self, share: u64, total_bytes: u64) -> u64 {
        let even_parts = (u128::from(total_bytes) * u128::from(share)) >> EVEN_SHARE_BITS;
        (even_parts / self.rows.len() as u128) as u64
    }

    /// Moves `bytes` of `total_bytes` from one core's share to another's, or the whole share if it is smaller.
    pub(super) fn transfer(&self, from: usize, to: usize, bytes: u64, total_bytes: u64) {
        let whole = (self.rows.len() as u128) << EVEN_SHARE_BITS;
        let wanted = (u128::from(bytes) * whole).div_ceil(u128::from(total_bytes.max(1))).min(whole) as u64;
        let before = self.rows[from].share.update(Relaxed, Relaxed, |share| share.saturating_sub(wanted));
        self.rows[to].share.fetch_add(wanted.min(before), Relaxed);
    }

    pub(super) fn report(&self, core: usize) -> Report {
        let row = &self.rows[core];
        Report {
            needed_bytes: row.needed_bytes.load(Relaxed),
            burst_bytes: row.burst_bytes.load(Relaxed),
            evictable_bytes: row.evictable_bytes.load(Relaxed),
            pinned_bytes: row.pinned_bytes.load(Relaxed),
            accounted_bytes: row.accounted_bytes.load(Relaxed),
            other_bytes: row.other_bytes.load(Relaxed),
            oldest_s: row.oldest_s.load(Relaxed),
            is_clearing: row.is_clearing.load(Relaxed),
        }
    }

    pub(super) fn set_report(&self, core: usize, report: &Report) {
        let row = &self.rows[core];
        row.needed_bytes.store(report.needed_bytes, Relaxed);
        row.burst_bytes.store(report.burst_bytes, Relaxed);
        row.evictable_bytes.store(report.evictable_bytes, Relaxed);
        row.pinned_bytes.store(report.pinned_bytes, Relaxed);
        row.accounted_bytes.store(report.accounted_bytes, Relaxed);
        row.other_bytes.store(report.other_bytes, Relaxed);
        row.oldest_s.store(report.oldest_s, Relaxed);
        row.is_clearing.store(report.is_clearing, Relaxed);
    }
}

impl Default for MemoryBudget {
    /// The budget of a single core.
    fn default() -> MemoryBudget {
        MemoryBudget::new(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_transfers_keep_the_total() {
        const TOTAL: u64 = 1 << 30;
        let budget = MemoryBudget::new(4);
        std::thread::scope(|scope| {
            for core in 0..4 {
                let budget = &budget;
                scope.spawn(move || {
                    for round in 0..10_000 {
                        budget.transfer((core + 1 + round % 3) % 4, core, (round as u64) << 16, TOTAL);
                    }
                });
            }
        });
        assert_eq!(budget.bytes_of((0..4).map(|core| budget.share(core)).sum(), TOTAL), TOTAL);
    }
}
