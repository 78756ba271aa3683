//! A core's quota: its part of the process's memory limit, which follows the data.
//!
//! ```text
//!   this core needs more than its quota  --> it takes the spare quota of other cores
//!   only other cores hold flushed items  --> it takes their quota before it evicts
//!   that is not enough, and it has       --> it takes quota that other cores fill with evictable items
//!     little to evict itself
//!   it evicts, and another core's items  --> it takes one unit from that core
//!     are more than twice as old
//!   it has far less spare than another   --> it takes part of the difference, ahead of need
//! ```
//!
//! Taking is one atomic subtraction, and waits for nobody. The other core notices on its next tick, and then evicts or
//! returns pages as after a lower `maxmemory`. If it has to, it is woken (`take_donors`).
//!
//! Invariants
//! - A core's report lags its growth by at most one unit and one write.
//! - Quota that a core's buffers have recently used is not spare. Otherwise, each burst would evict that core's items
//!   and then pass their quota on, and the cores with clients would keep shrinking.
//! - Growing buffers may take that quota, so data is evicted for the peak of all buffers, not for each core's peak.
//! - With one core, nothing here does any work.

use super::Memory;
use super::budget::{MemoryBudget, Report};

/// Quota moves in units of an even share divided by this, within `UNIT_BYTES`.
const UNIT_DIVISOR: u64 = 128;
const UNIT_BYTES: [u64; 2] = [64 << 10, 4 << 20];
/// A core evicts its own items for a shortfall of up to their size divided by this. Beyond that, other cores help.
const OWN_EVICTION_DIVISOR: u64 = 4;
/// A core takes spare quota ahead of need if another core has this many times as much.
const SPARE_FACTOR: u64 = 4;
/// How often a core compares its spare quota with the others', in milliseconds.
const COMPARE_EVERY_MS: u64 = 8;
/// How long a core remembers the peak of its buffers, in seconds.
const PEAK_KEPT_S: u32 = 60;

/// Why a core looks for more quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Demand {
    /// A write has used it.
    Write,
    /// Periodic work. This never causes the eviction of another core's pinned keys.
    Maintenance,
}

/// A core's view of its share.
pub(super) struct Quota {
    budget: MemoryBudget,
    core: usize,
    /// The share when it was last read.
    share: u64,
    /// That share in bytes.
    pub(super) bytes: u64,
    /// The charged bytes above which the next report is due; `u64::MAX` with one core.
    pub(super) report_above_bytes: u64,
    /// The charged bytes below which the next report is due.
    report_below_bytes: u64,
    oldest_s: u32,
    /// Flushed items are still being freed.
    is_clearing: bool,
    /// The other cores had too little spare quota, so writes do not ask again before the next maintenance.
    has_asked: bool,
    /// The eviction count at the last maintenance.
    evicted_items: u64,
    compared_ms: u64,
    /// The recent peak of the memory outside the stores, and when it was reached.
    peak_other_bytes: u64,
    peak_s: u32,
    /// The least memory outside the stores since its growth last took quota.
    least_other_bytes: u64,
    /// The cores that hold more memory than this core has left them.
    donors: Vec<usize>,
}

impl Quota {
    pub(super) fn new(budget: MemoryBudget, core: usize, total_bytes: u64) -> Quota {
        let share = budget.share(core);
        Quota {
            bytes: budget.bytes_of(share, total_bytes),
            report_above_bytes: if budget.core_count() == 1 { u64::MAX } else { 0 },
            report_below_bytes: 0,
            budget,
            core,
            share,
            oldest_s: 0,
            is_clearing: false,
            has_asked: false,
            evicted_items: 0,
            compared_ms: 0,
            peak_other_bytes: 0,
            peak_s: 0,
            least_other_bytes: 0,
            donors: Vec::new(),
        }
    }

    #[inline]
    pub(super) fn core_count(&self) -> usize {
        self.budget.core_count()
    }

    /// The other cores with their reports.
    pub(super) fn others(&self) -> impl Iterator<Item = (usize, Report)> {
        (0..self.core_count()).filter(|core| *core != self.core).map(|core| (core, self.budget.report(core)))
    }
}

impl Memory {
    /// Whether the limit is shared with other cores.
    #[inline]
    pub(crate) fn is_shared(&self) -> bool {
        self.quota.core_count() > 1
    }

    /// Whether another core has taken quota that this core has not given up yet.
    #[inline]
    pub fn is_quota_stale(&self) -> bool {
        self.quota.budget.share(self.quota.core) != self.quota.share
    }

    /// True if `take_donors` would yield any.
    #[inline]
    pub(super) fn has_donors(&self) -> bool {
        !self.quota.donors.is_empty()
    }

    /// The cores that must free memory because this core took their quota. The caller wakes them.
    pub fn take_donors(&mut self) -> impl Iterator<Item = usize> {
        self.quota.donors.drain(..)
    }

    /// The memory that all cores account for. The other cores' parts may be a millisecond old.
    pub fn process_bytes(&self) -> u64 {
        self.accounted_bytes() + self.quota.others().map(|(_, report)| report.accounted_bytes).sum::<u64>()
    }

    /// The memory that the other cores hold outside their stores, such as connection buffers and transactions.
    pub fn other_bytes_elsewhere(&self) -> u64 {
        self.quota.others().map(|(_, report)| report.other_bytes).sum()
    }

    /// Recomputes the quota after a change of the share, the limit or the excess of resident memory.
    pub(super) fn refresh_quota(&mut self) {
        let (share_before, usable_bytes) = (self.quota.share, self.usable_bytes());
        self.quota.share = self.quota.budget.share(self.quota.core);
        self.quota.bytes = self.quota.budget.bytes_of(self.quota.share, usable_bytes);
        self.raise_ceiling();
        if self.quota.share < share_before {
            if self.quota.bytes < self.pins.bytes {
                // A write on another core needs the memory of the pinned keys.
                self.pins.clear();
            }
            // Give up unused quota at once, so that two cores do not both fill it.
            self.lower_ceiling();
        }
    }

    /// Reports if memory use has changed by a unit since the last report.
    #[inline]
    pub(super) fn report_if_due(&mut self) {
        if !(self.quota.report_below_bytes..=self.quota.report_above_bytes).contains(&self.account.charged()) {
            self.report();
        }
    }

    /// Tells the other cores what this core needs and can free.
    pub fn report(&mut self) {
        if !self.is_shared() {
            return;
        }
        // It is unknown how many of the items were flushed. Assume all, or other cores would refuse writes meanwhile.
        let items = if self.quota.is_clearing { self.account.chain_bytes.iter().sum() } else { self.evictable_bytes() };
        let other_bytes = self.account.other_bytes;
        if other_bytes >= self.quota.peak_other_bytes || self.now_s.abs_diff(self.quota.peak_s) > PEAK_KEPT_S {
            (self.quota.peak_other_bytes, self.quota.peak_s) = (other_bytes, self.now_s);
        }
        let report = Report {
            needed_bytes: self.needed_bytes(),
            // For a larger burst, it takes quota from the others.
            burst_bytes: (self.quota.peak_other_bytes - other_bytes).min(items / OWN_EVICTION_DIVISOR),
            evictable_bytes: items + self.orphans.bytes() - self.tolerated_orphan_bytes(),
            pinned_bytes: self.pins.bytes.min(items),
            accounted_bytes: self.accounted_bytes(),
            other_bytes,
            oldest_s: self.quota.oldest_s,
            is_clearing: self.quota.is_clearing,
        };
        self.quota.budget.set_report(self.quota.core, &report);
        let (charged, unit) = (self.account.charged(), self.unit_bytes());
        (self.quota.report_below_bytes, self.quota.report_above_bytes) = (charged.saturating_sub(unit), charged + unit);
    }

    /// Whether flushed items were waiting to be freed at the last `set_clearing`.
    pub(crate) fn is_clearing(&self) -> bool {
        self.quota.is_clearing
    }

    /// Records whether flushed items are waiting to be freed.
    pub(crate) fn set_clearing(&mut self, is_clearing: bool) {
        if std::mem::replace(&mut self.quota.is_clearing, is_clearing) != is_clearing {
            self.quota.has_asked = false;
            self.report();
        }
    }

    /// Takes quota from other cores if this core's data has outgrown its own, and reports.
    pub(crate) fn cover_shortfall(&mut self, demand: Demand) {
        if !self.is_shared() {
            return;
        }
        if self.is_quota_stale() {
            self.refresh_quota();
        }
        self.cover_buffer_growth();
        let evictable = self.evictable_bytes().saturating_sub(self.pins.bytes);
        let is_large = |memory: &Memory| memory.shortfall_bytes() > evictable / OWN_EVICTION_DIVISOR;
        if self.shortfall_bytes() > 0 && (!self.quota.has_asked || is_large(self)) {
            if is_large(self) {
                self.take_while_short(0, |report| report.needed_bytes);
            } else {
                // A core that can evict leaves the others their last units. It may just have given them one.
                self.take_while_short(2 * self.unit_bytes(), Report::needed_in_a_burst);
            }
            let unpinned = |report: &Report| report.evictable_bytes.saturating_sub(report.pinned_bytes);
            // Take no more from each core than it frees without asking others in turn.
            let kept = |report: &Report| report.needed_without(unpinned(report) / (OWN_EVICTION_DIVISOR + 1));
            if !self.quota.is_clearing {
                self.take_while_short(0, |report| if report.is_clearing { kept(report) } else { u64::MAX });
            }
            if is_large(self) {
                self.take_while_short(0, kept);
            }
            if is_large(self) {
                self.take_while_short(evictable, |report| report.needed_without(unpinned(report)));
            }
            if demand == Demand::Write && self.shortfall_bytes() > evictable {
                self.take_while_short(0, |report| report.needed_without(report.evictable_bytes));
            }
            self.quota.has_asked = self.shortfall_bytes() > 0;
        }
        self.report_if_due();
    }

    /// Takes unused quota for buffers that have grown by more than a unit, including what others keep for a burst.
    fn cover_buffer_growth(&mut self) {
        let (bytes, least_bytes) = (self.account.other_bytes, self.quota.least_other_bytes);
        if bytes <= least_bytes {
            self.quota.least_other_bytes = bytes;
        } else if bytes - least_bytes > self.unit_bytes() && self.shortfall_bytes() > 0 {
            self.quota.least_other_bytes = bytes;
            self.take_while_short(0, |report| report.needed_bytes);
        }
    }

    /// The periodic part: levels spare quota and eviction pressure between the cores. `oldest_s` is when this core's
    /// oldest evictable item was written.
    pub(crate) fn level_quota(&mut self, oldest_s: Option<u32>) {
        (self.quota.oldest_s, self.quota.has_asked) = (oldest_s.unwrap_or(0), false);
        self.cover_shortfall(Demand::Maintenance);
        let evicted_items = self.account.statistics.evicted_items;
        if std::mem::replace(&mut self.quota.evicted_items, evicted_items) != evicted_items {
            self.take_from_oldest(oldest_s.unwrap_or(self.now_s));
        } else if self.now_ms.abs_diff(self.quota.compared_ms) >= COMPARE_EVERY_MS {
            self.quota.compared_ms = self.now_ms;
            self.take_spare_ahead();
        }
        self.report();
    }

    /// Gives `bytes` of quota to the core that a store has moved to.
    pub(super) fn give_quota(&mut self, to: &mut Memory, bytes: u64) {
        self.quota.budget.transfer(self.quota.core, to.quota.core, bytes, self.usable_bytes());
        for memory in [self, to] {
            memory.refresh_quota();
            memory.report();
        }
    }

    fn unit_bytes(&self) -> u64 {
        (self.limit_bytes / self.quota.core_count() as u64 / UNIT_DIVISOR).clamp(UNIT_BYTES[0], UNIT_BYTES[1])
    }

    fn shortfall_bytes(&self) -> u64 {
        self.needed_bytes().saturating_sub(self.quota.bytes)
    }

    /// The core that can give the most quota if it keeps `kept(report)` bytes, and that amount.
    fn richest(&self, kept: impl Fn(&Report) -> u64) -> Option<(usize, u64)> {
        let offers =
            self.quota.others().map(|(core, report)| (core, self.quota_of(core).saturating_sub(kept(&report))));
        offers.max_by_key(|(_, bytes)| *bytes)
    }

    /// Takes quota from the cores that can give more than `floor_bytes` if they keep `kept(report)` bytes, until this
    /// core has enough.
    fn take_while_short(&mut self, floor_bytes: u64, kept: impl Fn(&Report) -> u64) {
        for _ in 1..self.quota.core_count() {
            let shortfall = self.shortfall_bytes();
            let donor = self.richest(&kept).filter(|(_, bytes)| shortfall > 0 && *bytes > floor_bytes);
            let Some((core, bytes)) = donor else { return };
            let (offered, unit) = (bytes - floor_bytes, self.unit_bytes());
            self.take(core, offered.min(shortfall + unit.min(offered.saturating_sub(shortfall) / 2)));
        }
    }

    /// Takes a unit from the core with the oldest items, if they are over twice as old as this core's.
    fn take_from_oldest(&mut self, own_oldest_s: u32) {
        let unit = self.unit_bytes();
        // A core with fewer items would take the unit back.
        let bytes_min = (OWN_EVICTION_DIVISOR + 2) * unit;
        let has_items =
            |report: &Report| report.oldest_s > 0 && report.evictable_bytes >= report.pinned_bytes + bytes_min;
        let others = self.quota.others().filter(|(core, report)| {
            // Skip a core that has yet to free what was taken from it before.
            has_items(report) && report.needed_bytes <= self.quota_of(*core) + unit
        });
        let Some((core, report)) = others.min_by_key(|(_, report)| report.oldest_s) else { return };
        let age_s = |written_s: u32| u64::from(self.now_s.saturating_sub(written_s));
        // The extra second covers the rounding of both times.
        if age_s(report.oldest_s) > 2 * age_s(own_oldest_s) + 1 {
            self.take(core, unit);
        }
    }

    /// Takes spare quota before it is needed. Spare quota holds dead records, which makes compaction cheaper.
    fn take_spare_ahead(&mut self) {
        let (spare, unit) = (self.quota.bytes.saturating_sub(self.needed_bytes()), self.unit_bytes());
        let wanted = self.account.live_bytes();
        if spare < wanted
            && let Some((core, bytes)) = self.richest(Report::needed_in_a_burst)
            && bytes > SPARE_FACTOR * (spare + unit)
        {
            self.take(core, ((bytes - spare) / 2).min(wanted.max(unit)));
        }
    }

    /// The quota without what other cores have taken since the last refresh, which is a second ago on a quiet core.
    pub(super) fn current_quota_bytes(&self) -> u64 {
        if self.is_quota_stale() { self.quota_of(self.quota.core) } else { self.quota.bytes }
    }

    fn quota_of(&self, core: usize) -> u64 {
        self.quota.budget.bytes_of(self.quota.budget.share(core), self.usable_bytes())
    }

    fn take(&mut self, core: usize, bytes: u64) {
        self.quota.budget.transfer(core, self.quota.core, bytes, self.usable_bytes());
        let report = self.quota.budget.report(core);
        if self.quota_of(core) < report.accounted_bytes.max(report.needed_bytes) && !self.quota.donors.contains(&core) {
            self.quota.donors.push(core);
        }
        self.refresh_quota();
    }
}
