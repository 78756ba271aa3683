//! One core's memory limit and memory use.
//!
//! All stores of a core take their segments from here, and charge their other allocations here.
//!
//! ```text
//!   limit            as configured, for the whole process
//!   usable           limit - average excess of resident memory over the accounted bytes
//!   effective limit  this core's quota of the usable bytes (see `quota`). The enforced ceiling follows it: up at once;
//!                    down, or when other charges grow, in steps of bounded work
//!   threshold        90 to 97 % of the effective limit (see `slack`): below it no live record is evicted
//!   charged          live records + heap values + index + wheel + ghost + others
//!   allowed          (effective limit - charged + live records) / segment size: segments that may be in use
//! ```
//!
//! Invariants
//! - `charged` is the sum of its parts, and each part is what a recount of the stores finds.
//! - Inserts leave [`RESERVE_SEGMENTS`] segments free as copy destinations, so reclaim can always finish emptying a
//!   segment.
//!
//! Absent on purpose: a clock and a reading of resident memory. Both are arguments.

mod account;
mod admission;
mod agenda;
mod budget;
mod cursors;
mod defrag;
mod excess;
mod large_values;
mod orphans;
mod pins;
mod pool;
mod queues;
mod quota;
mod slack;
mod soft_limit;
mod transfer;

pub(crate) use account::Account;
pub use account::{Statistics, Usage};
pub use admission::Growth;
pub use budget::MemoryBudget;
pub(crate) use cursors::{Victim, Walk};
pub(crate) use defrag::Position;
pub use large_values::LargeValues;
pub(crate) use pins::Pin;
pub(crate) use quota::Demand;
pub(crate) use transfer::Charges;

use std::io;

use item::INLINE_VALUE_BYTES_MAX;
use slack::Slack;
use soft_limit::SoftLimit;

use crate::eviction::ghost::Ghost;
use crate::eviction::misses::Misses;
use crate::eviction::s3fifo::Tuning;
use crate::eviction::{Policy, Scope};
use crate::heap::{Heap, HeapValue};
use crate::index::SEGMENT_BYTES_MAX;
use crate::log::ChainId;
use crate::raw::{Arena, Prefault, SegmentMemory, Territory};
use admission::Operation;
use cursors::Cursors;
use defrag::{Defrag, Reading};
use excess::Excess;
pub use orphans::Handover;
use orphans::Orphans;
use pins::Pins;
use pool::Pool;
use quota::Quota;

/// The minimum limit per core. The open segments and indexes of eight stores take a quarter of it.
pub const LIMIT_BYTES_MIN: u64 = 8 * 1024 * 1024;

/// Segments that inserts must leave free, so that reclaim has somewhere to copy records: two per kind of chain.
const RESERVE_SEGMENTS: u64 = 2 * ChainId::COUNT as u64;

/// Compaction starts when the free segments beyond the reserve drop below the headroom: this many, or the allowed
/// segments divided by `HEADROOM_DIVISOR` if that is more.
const HEADROOM_SEGMENTS_MIN: u64 = 2;
const HEADROOM_DIVISOR: u64 = 64;
/// The usual number of stores on a core.
const BURST_SEGMENTS_MAX: u64 = 8;

/// Segments that even a nearly empty log needs: four open ones in each of eight stores, the reserve and the headroom.
const SLACK_SEGMENTS_MIN: u64 = 48;
/// The open segments among them.
const OPEN_SEGMENTS_MAX: u64 = 32;
/// The threshold is at least the limit divided by this below the limit, which leaves room for the reserve of admitted
/// operations and for errors in the accounting.
const SLACK_DIVISOR_MAX: u64 = 32;

/// The smallest segment size derived from a limit.
const SEGMENT_BYTES_MIN: usize = 64 * 1024;
/// Limits of at least this size use huge pages. For smaller limits one huge page is too large a share.
pub const HUGE_LIMIT_BYTES_MIN: u64 = 1 << 30;
/// The largest segment size derived from a limit; four such segments share a huge page. Open segments are half empty on
/// average, so larger ones waste memory: with 2 MiB, eight stores waste 16 bytes per item at two million items.
const SEGMENT_BYTES_DERIVED_MAX: usize = 512 * 1024;
/// The target segment count per core, which keeps open and reserved segments below 2 % of the limit.
const SEGMENT_COUNT_GOAL: u64 = 2048;
/// An inline value takes at most this fraction of a segment, which keeps a segment's unusable tail near 3 %.
const INLINE_DIVISOR: usize = 32;
/// Heap values are worth moving if they take more than the quota divided by this.
const HEAP_DIVISOR: u64 = 32;
/// By default, the largest value is the limit divided by this.
const VALUE_DIVISOR: u64 = 8;
/// An upper bound on an item's index bytes: the emptiest tables are a third full.
const INDEX_BYTES_PER_ITEM: u64 = 24;
/// The maximum padding of a record.
const RECORD_PAD_BYTES: usize = 7;

/// Removed values that are still referenced (orphans) may push memory use over the quota by the quota divided by this.
const ORPHAN_DIVISOR: u64 = 64;
/// The same for those that were evicted.
const EVICTED_ORPHAN_DIVISOR: u64 = 8;

/// The most free segments whose pages are returned to the OS per RSS reading. That takes about a millisecond.
const FEEDBACK_TRIMS: usize = 16;
/// When the enforced limit (`ceiling_bytes`) must come down, one step lowers it by the segment size divided by this.
const LOWER_DIVISOR: u64 = 4;

/// A write found no room; reply with `-OOM`. The old value is intact.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NoRoom;

/// Options for a [`Memory`].
#[derive(Clone, Debug)]
pub struct MemoryOptions {
    /// The memory limit of all cores together. At least [`LIMIT_BYTES_MIN`] per core outside tests.
    pub limit_bytes: u64,
    /// The budget that divides the limit between the cores.
    pub budget: MemoryBudget,
    /// This core's index in the budget.
    pub core: usize,
    /// The eviction policy.
    pub policy: Policy,
    /// Segment size, a power of two; `None` derives it from the limit.
    pub segment_bytes: Option<usize>,
    /// The largest value is the limit divided by this.
    pub value_divisor: u64,
}

impl Default for MemoryOptions {
    fn default() -> MemoryOptions {
        MemoryOptions {
            limit_bytes: 1 << 30,
            budget: MemoryBudget::default(),
            core: 0,
            policy: Policy::default(),
            segment_bytes: None,
            value_divisor: VALUE_DIVISOR,
        }
    }
}

/// The reason for taking a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// A client's write.
    Insert,
    /// Reclaim, which frees another segment in return.
    Copy,
}

/// The memory of one core.
pub struct Memory {
    pool: Pool,
    pub(crate) account: Account,
    /// The limit of the whole process.
    limit_bytes: u64,
    quota: Quota,
    /// The sizes of the large values of all cores.
    pub large_values: LargeValues,
    soft_limit: Option<SoftLimit>,
    pub(crate) slack: Slack,
    value_bytes_max: u64,
    /// The limit currently enforced on the stores: the effective limit minus the bytes charged from outside them. When
    /// that target drops, this follows in steps, to bound the eviction work per call.
    ceiling_bytes: u64,
    /// Once the OS has refused a mapping, the most bytes that fit in the memory already mapped; `u64::MAX` until then.
    granted_bytes: u64,
    orphans: Orphans,
    /// The size of a value that is being loaded and is not in a store yet.
    partial_bytes: u64,
    /// The part of `Account::index_bytes` that belongs to secondary indexes.
    secondary_bytes: u64,
    excess: Excess,
    pub(crate) defrag: Defrag,
    policy: Policy,
    tuning: Tuning,
    value_divisor: u64,
    /// Every write is admitted.
    is_forced: bool,
    operation: Option<Operation>,
    pins: Pins,
    /// A write has failed because no segment was free.
    pub(crate) lacks_segment: bool,
    /// Expired items stay until they are removed explicitly, as on a replica.
    pub(crate) keeps_expired: bool,
    serial: u64,
    /// The time of the last maintenance, in Unix milliseconds.
    now_ms: u64,
    /// `now_ms` in seconds.
    now_s: u32,
    ghost: Option<Ghost>,
    pub(crate) misses: Misses,
    /// Whether nothing was evicted since the memory was last empty.
    is_filling: bool,
    pub(crate) cursors: Cursors,
    pub(crate) agenda: agenda::Agenda,
}

impl Memory {
    /// Maps the first extent; more is mapped on demand. Fails if the OS refuses.
    pub fn new(options: MemoryOptions) -> io::Result<Memory> {
        let even_bytes = options.limit_bytes / options.budget.core_count() as u64;
        let segment_bytes = options.segment_bytes.unwrap_or_else(|| segment_bytes_for(even_bytes));
        assert!(segment_bytes.is_power_of_two() && (1024..=SEGMENT_BYTES_MAX).contains(&segment_bytes));
        let mut arena = Arena::new(segment_bytes)?;
        if even_bytes >= HUGE_LIMIT_BYTES_MIN {
            arena.ask_for_huge_pages();
        }
        let large_values = options.budget.large_values.clone();
        let quota = Quota::new(options.budget, options.core, options.limit_bytes);
        Ok(Memory {
            pool: Pool::new(arena),
            account: Account::default(),
            limit_bytes: options.limit_bytes,
            value_bytes_max: options.limit_bytes / options.value_divisor,
            ceiling_bytes: quota.bytes,
            quota,
            large_values,
            soft_limit: None,
            slack: Slack::new(options.policy.scope() == Scope::All),
            granted_bytes: u64::MAX,
            orphans: Orphans::default(),
            partial_bytes: 0,
            secondary_bytes: 0,
            excess: Excess::default(),
            defrag: Defrag::default(),
            policy: options.policy,
            tuning: Tuning::DEFAULT,
            value_divisor: options.value_divisor,
            is_forced: false,
            operation: None,
            pins: Pins::new(),
            lacks_segment: false,
            keeps_expired: false,
            serial: 0,
            now_ms: 0,
            now_s: 0,
            ghost: None,
            misses: Misses::new(),
            is_filling: true,
            cursors: Cursors::default(),
            agenda: agenda::Agenda::EMPTY,
        })
    }

    /// A handle with which another thread prefaults pages for this core, or `None` if huge pages are not in use.
    pub fn prefault(&self) -> Option<Prefault> {
        // Prefaulting runs ahead of actual use, so stop it at 15/16 of the limit to keep resident memory within the
        // limit.
        self.pool.prefault(self.even_limit() / 16 * 15)
    }

    /// Makes the arena part of the core's territory.
    ///
    /// # Errors
    /// The error of `mbind`, which most containers forbid.
    pub fn set_territory(&mut self, territory: Territory) -> io::Result<()> {
        self.pool.set_territory(territory)
    }

    /// The core's territory, if the cores are on several NUMA nodes.
    #[inline]
    pub fn numa_territory(&self) -> Option<Territory> {
        self.pool.territory().filter(|territory| territory.spans_nodes())
    }

    /// Sets the limit of the whole process. Any excess is evicted gradually by later calls of `maintain_room`.
    pub fn set_limit(&mut self, bytes: u64) {
        if bytes < self.limit_bytes {
            self.pins.clear();
            self.fit_ghost(bytes);
        }
        self.limit_bytes = bytes;
        self.value_bytes_max = bytes / self.value_divisor;
        self.refresh_quota();
    }

    /// Everything that counts against the limit, in bytes.
    #[inline]
    pub fn charged_bytes(&self) -> u64 {
        self.account.charged()
    }

    /// The limit of the whole process.
    pub fn limit(&self) -> u64 {
        self.limit_bytes
    }

    /// The limit divided by the number of cores.
    pub fn even_limit(&self) -> u64 {
        self.limit_bytes / self.quota.core_count() as u64
    }

    /// What the program's own memory leaves of the limit or the soft limit, divided by the number of cores.
    pub fn even_usable_bytes(&self) -> u64 {
        self.usable_part(self.target_bytes()) / self.quota.core_count() as u64
    }

    /// Sets the eviction policy. Items stay in their queues.
    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
        self.slack.set_adaptive(policy.scope() == Scope::All || self.soft_limit.is_some());
        if !policy.order().has_ghost() {
            self.drop_ghost();
        }
        self.report();
    }

    /// Sets the parameters of S3-FIFO.
    pub fn set_tuning(&mut self, tuning: Tuning) {
        self.tuning = tuning;
    }

    /// Sets whether expired items stay until they are removed explicitly.
    pub fn keep_expired(&mut self, are_kept: bool) {
        self.keeps_expired = are_kept;
    }

    /// The policy that was set.
    pub fn policy(&self) -> Policy {
        self.policy
    }

    /// Sets the total bytes held outside the stores that count against the limit, such as connection buffers.
    #[inline]
    pub fn charge(&mut self, other_bytes: u64) {
        self.account.other_bytes = other_bytes + self.orphans.bytes() + self.partial_bytes;
        self.raise_ceiling();
        self.report_if_due();
    }

    /// Sets the total size of a value that is being loaded and is not in a store yet.
    pub fn charge_partial_value(&mut self, bytes: u64) {
        self.account.other_bytes = self.account.other_bytes - self.partial_bytes + bytes;
        self.partial_bytes = bytes;
        self.raise_ceiling();
    }

    /// Sets the total size of the secondary indexes of the stores' keys. It counts like their own tables.
    #[inline]
    pub fn charge_secondary_indexes(&mut self, bytes: u64) {
        self.account.index_bytes = self.account.index_bytes + bytes - self.secondary_bytes;
        self.secondary_bytes = bytes;
    }

    /// Subtracts from the bytes set by `charge`, until its next call.
    pub fn release(&mut self, other_bytes: u64) {
        // The caller cannot release the bytes of orphaned values or of a value that is being loaded.
        let left = self.account.other_bytes.saturating_sub(other_bytes);
        self.account.other_bytes = left.max(self.orphans.bytes() + self.partial_bytes);
        self.raise_ceiling();
    }

    /// Takes a heap value that a store removed. It stays charged while replies still reference it.
    pub(crate) fn orphan(&mut self, value: HeapValue) {
        self.account.other_bytes += self.orphans.add(value);
    }

    /// Charges a value that no store has, for as long as replies refer to it.
    pub fn charge_while_shared(&mut self, value: bytes::Bytes) {
        self.orphan(HeapValue::Bytes(value));
    }

    /// The handle through which removed values are taken over.
    pub fn handover(&self) -> Handover {
        self.orphans.handover.clone()
    }

    /// Runs `evict`, and records the orphans that it adds.
    #[inline]
    pub(crate) fn evicting<T>(&mut self, evict: impl FnOnce(&mut Memory) -> T) -> T {
        let before = self.orphans.bytes();
        let result = evict(self);
        self.orphans.evicted_bytes += self.orphans.bytes() - before;
        result
    }

    /// The bytes of removed values that replies or a snapshot still refer to, and of the largest among them.
    pub fn removed_bytes(&self) -> [u64; 2] {
        self.orphans.referenced_bytes()
    }

    /// Sets the time, and frees some removed values and unused pages.
    pub fn maintain(&mut self, now_ms: u64) {
        self.set_now(now_ms);
        self.sweep_orphans();
        self.trim(1);
    }

    /// Frees a bounded number of orphans that are no longer referenced.
    pub(crate) fn sweep_orphans(&mut self) {
        self.account.other_bytes -= self.orphans.sweep();
        self.raise_ceiling();
    }

    /// Frees part of a removed collection, and removed values that no reply holds any more. False if there were none.
    pub(crate) fn free_removed_object(&mut self) -> bool {
        let (has_objects, before_bytes) = (self.orphans.has_objects(), self.orphans.bytes());
        self.sweep_orphans();
        has_objects || self.orphans.bytes() < before_bytes
    }

    /// Frees part of a removed collection if live items would otherwise be evicted for it. Returns true if it did.
    #[inline]
    pub(crate) fn free_excess_orphans(&mut self) -> bool {
        self.orphans.has_objects() && self.orphans.bytes() > self.tolerated_orphan_bytes() && self.free_removed_object()
    }

    /// Reports the process's resident memory minus the bytes that all cores account for, which may be negative. The
    /// limit is reduced by a moving average of these readings. Call it every 100 ms.
    pub fn feedback(&mut self, excess_bytes: i64) {
        let [accounted, estimate, limit] = [self.process_bytes(), self.excess.bytes(), self.target_bytes()]
            .map(|it| it.try_into().unwrap_or(i64::MAX));
        let reading = Reading { excess: excess_bytes, resident: excess_bytes.saturating_add(accounted) };
        let has_heap = self.account.heap_bytes > self.target_quota_bytes() / HEAP_DIVISOR;
        self.defrag.refuses_writes = self.policy == Policy::NoEviction && self.soft_limit.is_none();
        let is_urgent = reading.resident > limit || self.defrag.refuses_writes;
        self.excess.add_reading(self.defrag.filter(reading, estimate, limit, has_heap), is_urgent);
        if self.granted_bytes < u64::MAX {
            self.pool.retry_mapping();
            self.limit_to_mapped();
        }
        self.refresh_quota();
        self.refresh_soft_quota();
        self.trim(FEEDBACK_TRIMS);
    }

    /// Whether `defragment` has work. Only `feedback` makes it true.
    #[inline]
    pub fn is_defragmenting(&self) -> bool {
        self.defrag.position.is_some()
    }

    /// Whether the enforced limit has yet to come down to its target, so that `maintain_room` has more to do.
    pub fn is_lowering(&self) -> bool {
        self.ceiling_bytes > self.wanted_ceiling()
    }

    /// Whether maintenance has removed collections to free, or pages to return to the OS.
    pub fn has_memory_to_return(&self) -> bool {
        self.orphans.has_objects()
            || self.pool.retained() > 0
                && self.pool.used() + self.pool.retained() > self.target_segments(self.allowed_segments())
    }

    /// All bytes that this core accounts for, including free resident segments. Comparable to resident memory.
    pub fn accounted_bytes(&self) -> u64 {
        let segments = self.pool.used() + self.pool.retained();
        self.account.charged() - self.account.live_bytes() + segments * self.segment_bytes() as u64
    }

    /// Bytes of all segments that the arena has given out, used or free.
    #[cfg(test)]
    pub(crate) fn carved_bytes(&self) -> usize {
        self.pool.arena.carved_bytes()
    }

    /// Simulates an OS that refuses to map more than `bytes`.
    #[cfg(test)]
    pub(crate) fn set_mapped_max(&mut self, bytes: usize) {
        self.pool.arena.bytes_max = bytes;
    }

    /// A snapshot of the accounts.
    pub fn usage(&self) -> Usage {
        Usage {
            live_bytes: self.account.live_bytes(),
            dead_bytes: (self.pool.used() * self.segment_bytes() as u64).saturating_sub(self.account.live_bytes()),
            heap_bytes: self.account.heap_bytes,
            index_bytes: self.account.index_bytes,
            wheel_bytes: self.account.wheel_bytes,
            ghost_bytes: self.account.ghost_bytes,
            other_bytes: self.account.other_bytes,
            small_bytes: self.balance(Scope::All).small_bytes,
            main_bytes: self.balance(Scope::All).main_bytes,
            charged_bytes: self.account.charged(),
            limit_bytes: self.even_limit(),
            effective_limit_bytes: self.ceiling_for(self.current_quota_bytes()) + self.account.other_bytes,
            threshold_bytes: self.threshold(),
            segment_bytes: self.segment_bytes() as u64,
            segments_used: self.pool.used(),
            segments_retained: self.pool.retained(),
            segments_allowed: self.allowed_segments(),
            is_defragmenting: self.is_defragmenting(),
            statistics: self.account.statistics,
        }
    }

    /// Size of a segment.
    #[inline]
    pub fn segment_bytes(&self) -> usize {
        self.pool.segment_bytes()
    }

    /// The longest value stored inside a record; longer ones are stored as `Bytes`.
    #[inline]
    pub fn inline_value_bytes_max(&self) -> usize {
        INLINE_VALUE_BYTES_MAX.min(self.segment_bytes() / INLINE_DIVISOR)
    }

    /// The longest value that is stored.
    #[inline]
    pub fn value_bytes_max(&self) -> u64 {
        self.value_bytes_max
    }

    /// The limit currently enforced.
    #[inline]
    fn effective_limit(&self) -> u64 {
        self.ceiling_bytes + self.account.other_bytes
    }

    /// The limit minus the excess of resident memory, but at least 3/8 of the limit, so that a wrong reading cannot
    /// empty the cache. At the smallest `maxmemory`, the program itself takes over half.
    fn usable_bytes(&self) -> u64 {
        self.usable_part(self.limit_bytes)
    }

    fn usable_part(&self, limit_bytes: u64) -> u64 {
        limit_bytes - self.excess.bytes().min(limit_bytes / 8 * 5)
    }

    /// The target for `ceiling_bytes`: the quota minus the bytes charged from outside the stores.
    fn wanted_ceiling(&self) -> u64 {
        self.ceiling_for(self.quota.bytes)
    }

    #[inline]
    fn ceiling_for(&self, quota_bytes: u64) -> u64 {
        let outside_bytes = self.account.other_bytes - self.tolerated_orphan_bytes();
        quota_bytes.min(self.granted_bytes).saturating_sub(outside_bytes)
    }

    /// The bytes of orphans (removed values that are still referenced) that may exceed the quota. Most are
    /// freed within milliseconds. A snapshot holds evicted values longer, and counting them would make each eviction
    /// cause the next.
    fn tolerated_orphan_bytes(&self) -> u64 {
        let evicted_bytes = self.orphans.evicted_bytes.min(self.quota.bytes / EVICTED_ORPHAN_DIVISOR);
        self.orphans.bytes().min(self.quota.bytes / ORPHAN_DIVISOR).max(evicted_bytes)
    }

    /// If the OS has refused to map more memory, caps the enforced limit at what is already mapped.
    fn limit_to_mapped(&mut self) {
        self.granted_bytes = self.pool.attainable().map_or(u64::MAX, |segments| {
            self.account.charged() - self.account.live_bytes() + (segments << self.pool.segment_shift())
        });
        self.ceiling_bytes = self.ceiling_bytes.min(self.granted_bytes.saturating_sub(self.account.other_bytes));
    }

    fn raise_ceiling(&mut self) {
        self.ceiling_bytes = self.ceiling_bytes.max(self.wanted_ceiling());
    }

    /// Lowers the enforced limit towards its target until some reclaim is needed, overshooting by at most one small
    /// step. Returns true if reclaim is now needed, and false if the target was reached without any.
    pub(crate) fn lower_ceiling(&mut self) -> bool {
        let wanted = self.wanted_ceiling();
        let step_min = self.segment_bytes() as u64 / LOWER_DIVISOR;
        let mut step = step_min;
        while self.ceiling_bytes > wanted {
            let before = self.ceiling_bytes;
            self.ceiling_bytes = before.saturating_sub(step).max(wanted);
            if self.is_within_ceiling() {
                step *= 2;
            } else if step > step_min {
                self.ceiling_bytes = before;
                step = step_min;
            } else {
                return true;
            }
        }
        false
    }

    /// Records that reclaim has moved or removed since the start.
    pub fn reclaimed_items(&self) -> u64 {
        let Statistics { evicted_items, compacted_items, kept_items, .. } = self.account.statistics;
        evicted_items + compacted_items + kept_items
    }

    /// The charged bytes up to which no live record is evicted: at least 90 % of the effective limit.
    ///
    /// Only the log needs spare room below the limit, to keep compaction cheap. Heap values
    /// and index tables need none, so the more of the memory they take, the closer the threshold is to the limit.
    #[inline]
    pub(crate) fn threshold(&self) -> u64 {
        let limit = self.effective_limit();
        let fixed = self.account.charged() - self.account.live_bytes();
        let open = SLACK_SEGMENTS_MIN * self.segment_bytes() as u64;
        let slack = self.slack.within(limit.saturating_sub(fixed)).max(open).max(limit / SLACK_DIVISOR_MAX);
        limit - slack.min(limit / 10)
    }

    /// The smallest quota in which this core's data fits without eviction: the inverse of `threshold`, and enough for
    /// the segments that compaction cannot free, with one to spare.
    fn needed_bytes(&self) -> u64 {
        let (charged, live) = (self.account.charged() - self.tolerated_orphan_bytes(), self.account.live_bytes());
        let shift = self.pool.segment_shift();
        let slack = self.slack.beside(live).max(SLACK_SEGMENTS_MIN << shift).max(charged / (SLACK_DIVISOR_MAX - 1));
        let used = self.pool.used().min((live >> shift) + OPEN_SEGMENTS_MAX);
        let segments = used + self.watermark(used + used / 4 + RESERVE_SEGMENTS) + 1;
        (charged + slack.min(charged / 9) + 1).max(charged - live + (segments << shift))
    }

    /// The number of record segments that fit in the limit after subtracting all other memory use.
    #[inline]
    pub(crate) fn allowed_segments(&self) -> u64 {
        let fixed = self.account.charged() - self.account.live_bytes();
        self.effective_limit().saturating_sub(fixed) >> self.pool.segment_shift()
    }

    /// Whether a write leaves nothing to do: the fast path of `make_room`.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.is_within_ceiling() && self.account.charged() <= self.quota.report_above_bytes
    }

    #[inline]
    fn is_within_ceiling(&self) -> bool {
        let target = self.target_segments(self.allowed_segments());
        self.account.charged() <= self.threshold()
            && self.pool.used() + self.watermark(target).max(self.pool.retained()) <= target
    }

    /// Whether something has to be evicted now.
    #[inline]
    pub(crate) fn must_evict(&self) -> bool {
        self.account.charged() > self.threshold() + self.reserve_bytes()
    }

    /// Whether compaction has to free segments.
    pub(crate) fn is_short_of_segments(&self) -> bool {
        let target = self.target_segments(self.allowed_segments());
        self.pool.used() + self.watermark(target) > target
    }

    /// Whether inserts could not take `count` more segments.
    pub(crate) fn lacks_segments(&self, count: u64) -> bool {
        let allowed = self.allowed_segments();
        self.pool.used() + self.reserve(allowed) + count > allowed
    }

    #[inline]
    fn reserve(&self, allowed: u64) -> u64 {
        RESERVE_SEGMENTS.min(allowed / 8)
    }

    #[inline]
    fn watermark(&self, allowed: u64) -> u64 {
        self.reserve(allowed) + HEADROOM_SEGMENTS_MIN.max(allowed / HEADROOM_DIVISOR).max(self.burst(allowed) + 1)
    }

    /// How many segments inserts may need in quick succession, since the stores fill theirs at the same rate. Small
    /// segments are freed quickly enough when they are needed.
    #[inline]
    fn burst(&self, allowed: u64) -> u64 {
        if self.segment_bytes() > SEGMENT_BYTES_MIN { (allowed / 16).clamp(1, BURST_SEGMENTS_MAX) } else { 1 }
    }

    /// True if a burst of inserts would have to wait for reclaim.
    pub(crate) fn lacks_headroom(&self) -> bool {
        self.lacks_segments(self.burst(self.allowed_segments()))
    }

    pub(crate) fn take_segment(&mut self, purpose: Purpose) -> Option<SegmentMemory> {
        let allowed = self.allowed_segments();
        let bound = match purpose {
            // The write must not fail, so ignore the limit. A later `make_room` reclaims the excess.
            Purpose::Insert if self.is_forced || self.operation.is_some() => u64::MAX,
            Purpose::Insert => allowed.saturating_sub(self.reserve(allowed)),
            // Copying frees a segment for each one it fills, so it may briefly exceed the limit.
            Purpose::Copy => u64::MAX,
        };
        let segment = if self.pool.used() < bound { self.pool.take() } else { None };
        self.lacks_segment |= segment.is_none();
        if purpose == Purpose::Insert {
            self.slack.adapt(self.segment_bytes());
        }
        if self.pool.attainable().is_some() {
            self.limit_to_mapped();
        }
        segment
    }

    pub(crate) fn give_segment(&mut self, segment: SegmentMemory) {
        self.pool.give(segment);
    }

    /// Takes a segment for index tables, ignoring the limit so that an insert cannot fail halfway. A later `make_room`
    /// reclaims the excess.
    pub(crate) fn take_index_segment(&mut self) -> Option<SegmentMemory> {
        let segment = self.pool.take_other()?;
        self.account.index_bytes += self.segment_bytes() as u64;
        Some(segment)
    }

    pub(crate) fn give_index_segment(&mut self, segment: SegmentMemory) {
        self.account.index_bytes -= self.segment_bytes() as u64;
        self.pool.give_other(segment);
    }

    /// Releases the pages of up to `count_max` free segments above the allowed number to the OS.
    pub(crate) fn trim(&mut self, count_max: usize) {
        self.pool.trim(self.target_segments(self.allowed_segments()), count_max);
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// The serial of the segment that was opened last.
    pub(crate) fn last_serial(&self) -> u64 {
        self.serial
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now_ms
    }

    #[inline]
    pub(crate) fn now_s(&self) -> u32 {
        self.now_s
    }

    pub(crate) fn set_now(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        self.now_s = u32::try_from(now_ms / 1000).unwrap_or(u32::MAX);
    }

    /// An upper bound on an item's bytes: record, heap value and index entry.
    pub fn cost_of(&self, key_bytes: usize, value_bytes: usize) -> u64 {
        let record = item::PREFIX_BYTES_MAX + RECORD_PAD_BYTES + key_bytes;
        let value =
            if value_bytes <= self.inline_value_bytes_max() { value_bytes } else { Heap::charge_of(value_bytes) };
        (record + value) as u64 + INDEX_BYTES_PER_ITEM
    }

    #[inline]
    pub(crate) fn add_live(&mut self, chain: ChainId, bytes: usize) {
        self.account.chain_bytes[chain.index()] += bytes as u64;
    }

    #[inline]
    pub(crate) fn remove_live(&mut self, chain: ChainId, bytes: usize) {
        self.account.chain_bytes[chain.index()] -= bytes as u64;
    }

    pub(crate) fn add_heap(&mut self, chain: ChainId, bytes: usize) {
        self.account.heap_bytes += bytes as u64;
        self.account.chain_bytes[chain.index()] += bytes as u64;
    }

    pub(crate) fn remove_heap(&mut self, chain: ChainId, bytes: usize) {
        self.account.heap_bytes -= bytes as u64;
        self.account.chain_bytes[chain.index()] -= bytes as u64;
    }
}

/// The largest segment size that gives `SEGMENT_COUNT_GOAL` segments within the limit.
fn segment_bytes_for(limit_bytes: u64) -> usize {
    let wanted = (limit_bytes / SEGMENT_COUNT_GOAL).max(1);
    (1usize << wanted.ilog2()).clamp(SEGMENT_BYTES_MIN, SEGMENT_BYTES_DERIVED_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segment_size_follows_the_limit() {
        for (limit, expected) in [
            (LIMIT_BYTES_MIN, 64 << 10),
            (256 << 20, 128 << 10),
            (1 << 30, 512 << 10),
            (4 << 30, 512 << 10),
            (1 << 40, 512 << 10),
        ] {
            assert_eq!(segment_bytes_for(limit), expected);
        }
    }

    #[test]
    fn the_ghost_table_is_made_for_more_items_than_the_first_ones() {
        let mut memory = Memory::new(MemoryOptions::default()).unwrap();
        memory.note_eviction(Some(1), 4 << 20, 200);
        assert!(memory.usage().ghost_bytes > 100_000, "{:?}", memory.usage());
    }

    #[test]
    fn without_eviction_the_limit_follows_a_lasting_excess_at_once() {
        let mut memory = Memory::new(MemoryOptions { policy: Policy::NoEviction, ..MemoryOptions::default() }).unwrap();
        [0; 20].into_iter().chain([1 << 20; 2]).for_each(|bytes| memory.feedback(bytes));
        assert_eq!(memory.excess.bytes(), 1 << 20);
    }

    #[test]
    fn excess_of_resident_memory_lowers_the_effective_limit_and_recovers() {
        let options = MemoryOptions { limit_bytes: 100 << 20, ..MemoryOptions::default() };
        let mut memory = Memory::new(options).unwrap();
        for _ in 0..100 {
            memory.feedback(10 << 20);
        }
        let lowered = memory.usage().effective_limit_bytes;
        assert!((89 << 20..91 << 20).contains(&lowered), "{lowered}");
        for _ in 0..100 {
            memory.feedback(0);
        }
        assert!(memory.usage().effective_limit_bytes > 99 << 20);
        for _ in 0..1000 {
            memory.feedback(i64::MAX);
        }
        assert_eq!(memory.usage().effective_limit_bytes, (100 << 20) / 8 * 3);
    }
}
