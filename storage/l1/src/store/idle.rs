//! Idle times, from five bits per item: the number of the *period* in which it was last accessed.
//!
//! A period lasts half a second, or longer in a large store. When the numbers run out, old periods are merged into
//! the next newer ones by a pass over the index, so that the length of a period grows in proportion to its age.
//!
//! Invariant: no item was accessed after the end of its period, so an idle time is never overstated.

use item::Key;

use super::Store;
use crate::index::PERIOD_COUNT;

const MERGED_AT_ONCE: usize = 4;
/// The entries of one step of the pass, which takes some tens of microseconds.
const STEP_ENTRIES: usize = 1024;
const PERIOD_MS_MIN: u64 = 500;
/// A period lasts one millisecond per this many items, so that a pass ends before the numbers run out again.
const ITEMS_PER_MS: u64 = 4;

pub(super) struct Periods {
    pub current: u8,
    began_ms: u64,
    /// When each period ended, in Unix milliseconds.
    ended_ms: [u64; PERIOD_COUNT],
    /// The periods that stay in use, oldest first.
    kept: Vec<u8>,
    free: Vec<u8>,
    merge: Option<Merge>,
}

/// A pass that renumbers the entries.
struct Merge {
    targets: [u8; PERIOD_COUNT],
    keyspace: usize,
    /// A slot of the store, followed by 32 bits of hash.
    position: u64,
}

impl Periods {
    pub fn new() -> Periods {
        let (kept, free) = (Vec::with_capacity(PERIOD_COUNT), (1..PERIOD_COUNT as u8).collect());
        Periods { current: 0, began_ms: 0, ended_ms: [0; _], kept, free, merge: None }
    }

    /// Gives up the periods whose loss understates idle times by the smallest factor.
    fn plan_merge(&mut self, now_ms: u64) -> Merge {
        let mut targets = std::array::from_fn(|period| period as u8);
        for _ in 0..MERGED_AT_ONCE {
            let age_ms = |at: usize| now_ms.saturating_sub(self.ended_ms[usize::from(self.kept[at])]) + PERIOD_MS_MIN;
            let at = (1..self.kept.len() - 1).min_by_key(|at| age_ms(at - 1) * 1000 / age_ms(at + 1)).unwrap_or(0);
            let merged = self.kept.remove(at);
            targets = targets.map(|target| if target == merged { self.kept[at] } else { target });
        }
        Merge { targets, keyspace: 0, position: 0 }
    }
}

impl Store {
    /// A lower bound on the seconds since an item's last access.
    pub fn idle_s(&self, key: &Key<'_>, now_ms: u64) -> Option<u64> {
        let period = self.peek(key, now_ms).and(self.find(key))?.1.period();
        let ended_ms = if period == self.periods.current { now_ms } else { self.periods.ended_ms[usize::from(period)] };
        Some(now_ms.saturating_sub(ended_ms) / 1000)
    }

    /// Moves an item to the period of an access at `accessed_ms`, or to the oldest one.
    pub fn backdate(&mut self, key: &Key<'_>, accessed_ms: u64) {
        let period = self.periods.kept.iter().find(|it| self.periods.ended_ms[usize::from(**it)] >= accessed_ms);
        if let Some(((position, entry), period)) = self.find(key).zip(period) {
            position.replace(&mut self.lines, entry.in_period(*period));
        }
    }

    /// Begins a new period if one is due.
    pub fn advance_period(&mut self, now_ms: u64) {
        let (length_ms, periods) = ((self.total_len() / ITEMS_PER_MS).max(PERIOD_MS_MIN), &mut self.periods);
        if let Some(next) = periods.free.pop_if(|_| now_ms.abs_diff(periods.began_ms) >= length_ms) {
            (periods.ended_ms[usize::from(periods.current)], periods.began_ms) = (now_ms, now_ms);
            periods.kept.push(std::mem::replace(&mut periods.current, next));
        }
        if periods.free.len() < MERGED_AT_ONCE && periods.merge.is_none() {
            periods.merge = Some(periods.plan_merge(now_ms));
        }
    }

    /// Continues to merge periods. Call it about once per second.
    pub fn merge_periods(&mut self) {
        let (Some(merge), mut left) = (&mut self.periods.merge, 4 * STEP_ENTRIES) else { return };
        while let Some(index) = self.keyspaces.get(merge.keyspace) {
            let Some(slot) = index.slots.get((merge.position >> 32) as usize).filter(|_| index.len > 0) else {
                (merge.keyspace, merge.position) = (merge.keyspace + 1, 0);
                continue;
            };
            let table = slot.table(merge.position as u32);
            table.change_entries(&mut self.lines, |it| it.in_period(merge.targets[usize::from(it.period())]));
            merge.position = (merge.position | u64::from(u32::MAX) >> table.depth()) + 1;
            // An empty table costs a quarter of an entry.
            let Some(rest) = left.checked_sub(1 + 4 * table.len()) else { return };
            left = rest;
        }
        self.periods.free.extend((0..).zip(merge.targets).filter(|(from, to)| from != to).map(|(from, _)| from));
        self.periods.merge = None;
    }
}
