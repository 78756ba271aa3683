//! Admission: whether a write may use more memory.
//!
//! ```text
//!   0                               threshold - headroom    threshold    threshold + reserve       limit
//!   |-- any write ----------------------------|-------------------|------------------|---------------|
//!                              a queue cannot grow past here      |    an admitted operation evicts nothing
//!                                         other writes evict or fail here                 up to here
//! ```
//!
//! A write is admitted if it fits once everything evictable is gone, on any core, except for its own keys. The check
//! frees nothing: eviction follows the write, so a write that fails has evicted nothing.
//!
//! An operation of several writes (a script, a transaction, MSET) is checked once, before the first. After that its
//! writes are not refused, even above the limit, until it has grown by half the limit.

use super::{Memory, NoRoom};
use crate::log::{ChainId, Lifetime};

/// The reserve is the limit divided by this. The space between the threshold and the limit is at least twice as large.
const RESERVE_DIVISOR: u64 = 64;
/// The headroom is the limit divided by this, within `HEADROOM_BYTES`. The minimum lets every store allocate its first
/// index and record segments, but is capped at the limit divided by `HEADROOM_DIVISOR_MIN`.
const HEADROOM_DIVISOR: u64 = 32;
const HEADROOM_BYTES: [u64; 2] = [2 << 20, 8 << 20];
const HEADROOM_DIVISOR_MIN: u64 = 8;
/// An admitted operation may grow by the limit divided by this, and by at least `GROWTH_BYTES_MIN`. The bound stops a
/// script that writes in an endless loop before the kernel kills the process.
const GROWTH_DIVISOR: u64 = 2;
const GROWTH_BYTES_MIN: u64 = 16 << 20;
/// Replaced values may take as much as this many of the largest size before replacing another counts as growth.
const REPLACED_VALUES_MAX: u64 = 3;

/// The memory that a write asks for.
#[derive(Clone, Copy, Debug, Default)]
pub struct Growth {
    /// An upper bound on the bytes that it adds.
    pub bytes: u64,
    /// It lengthens a queue, and must leave headroom. The queue's consumers need that to register, take locks and
    /// record jobs as active; without it they could never empty a queue that has filled the memory.
    pub is_backlog: bool,
}

impl Growth {
    /// The growth of anything but a queue.
    #[inline]
    pub fn of(bytes: u64) -> Growth {
        Growth { bytes, is_backlog: false }
    }
}

/// An admitted operation in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    /// The operations nested in it, such as MSET in a script.
    nested: u32,
    /// The charged bytes when it began.
    began_bytes: u64,
    /// It has pinned a key, which unpinned those of the write before.
    pub(super) has_pinned: bool,
}

impl Memory {
    /// Whether `growth` fits without eviction, and without help from other cores.
    #[inline]
    pub fn fits(&self, growth: Growth) -> bool {
        self.account.charged() + self.with_headroom(growth) <= self.threshold().min(self.quota.bytes)
    }

    /// Whether `growth` fits if all cores evict what they can, except for `kept_bytes` of evictable items.
    pub fn fits_after_eviction(&self, growth: Growth, kept_bytes: u64) -> bool {
        let (bytes, evictable) = (self.with_headroom(growth) + kept_bytes, self.evictable_bytes());
        self.account.charged() + bytes <= self.admitted_bytes_max() + evictable
            || self.is_shared() && {
                let kept =
                    self.quota.others().map(|(_, other)| other.needed_bytes.saturating_sub(other.evictable_bytes));
                self.needed_bytes() + kept.sum::<u64>() + bytes <= self.usable_bytes() + evictable
            }
    }

    /// The bytes that can be written on all cores together before anything is evicted or refused.
    pub fn free_bytes(&self) -> u64 {
        let needed_bytes = self.needed_bytes() + self.quota.others().map(|(_, other)| other.needed_bytes).sum::<u64>();
        let shared_bytes = if self.is_shared() { self.usable_bytes().saturating_sub(needed_bytes) } else { 0 };
        self.admitted_bytes_max().saturating_sub(self.account.charged()).max(shared_bytes)
    }

    /// The bytes that are free or evictable on all cores together.
    pub fn obtainable_bytes(&self) -> u64 {
        let elsewhere: u64 = self.quota.others().map(|(_, other)| other.evictable_bytes).sum();
        self.free_bytes() + self.evictable_bytes() + elsewhere
    }

    /// Whether the process exceeds the limit itself, not just the threshold, by more than eviction can free.
    pub fn is_exhausted(&self) -> bool {
        let elsewhere: u64 = self.quota.others().map(|(_, other)| other.evictable_bytes).sum();
        self.process_bytes() > self.limit_bytes + self.evictable_bytes() + elsewhere
    }

    /// Begins an operation of several writes, none of which is checked. Calls may nest.
    pub fn begin_operation(&mut self) {
        match &mut self.operation {
            Some(operation) => operation.nested += 1,
            None => {
                self.operation = Some(Operation { nested: 0, began_bytes: self.account.charged(), has_pinned: false });
            }
        }
    }

    /// Ends an operation, and returns the bytes that `make_room` has to make up for.
    pub fn end_operation(&mut self) -> u64 {
        let Some(operation) = self.operation.take() else { return 0 };
        self.operation = operation.nested.checked_sub(1).map(|nested| Operation { nested, ..operation });
        if self.operation.is_some() { 0 } else { self.account.charged().saturating_sub(operation.began_bytes) }
    }

    /// The bytes that the current operation has added.
    pub(crate) fn operation_bytes(&self) -> u64 {
        self.operation.map_or(0, |it| self.account.charged().saturating_sub(it.began_bytes))
    }

    /// Whether an operation of several writes is in progress.
    #[inline]
    pub fn is_in_operation(&self) -> bool {
        self.operation.is_some()
    }

    /// While set, every write is admitted: for loading, and for changes that drain data. Returns the previous setting.
    pub fn set_forced(&mut self, is_forced: bool) -> bool {
        std::mem::replace(&mut self.is_forced, is_forced)
    }

    /// Whether a value of this length is refused. One that is loaded or moved may be from before the limit was lowered.
    pub(crate) fn is_too_long(&self, value_bytes: usize) -> bool {
        value_bytes as u64 > self.value_bytes_max && !self.is_forced
    }

    /// Checks a write to an item that now has `item_bytes` in `chain`.
    #[inline]
    pub(crate) fn admit_change(&mut self, growth: Growth, chain: ChainId, item_bytes: usize) -> Result<(), NoRoom> {
        let kept_bytes = if self.may_evict(chain.lifetime) { item_bytes as u64 } else { 0 };
        self.note_pinned_bytes(chain.lifetime, item_bytes + growth.bytes as usize);
        if self.fits(growth) { Ok(()) } else { self.admit_when_full(growth, kept_bytes) }
    }

    /// The bytes that replacing a heap value of `charge` can be expected to free: none while too many replaced values
    /// are still held by unsent replies. The server makes writes wait before that, except within one batch.
    #[inline]
    pub(crate) fn freed_by_replacing(&self, charge: usize) -> usize {
        if self.orphans.bytes() > REPLACED_VALUES_MAX * self.value_bytes_max { 0 } else { charge }
    }

    /// Checks the write of a new item.
    #[inline]
    pub(crate) fn admit_new(&self, bytes: u64) -> Result<(), NoRoom> {
        if self.fits(Growth::of(bytes)) { Ok(()) } else { self.admit_when_full(Growth::of(bytes), 0) }
    }

    #[inline(never)]
    fn admit_when_full(&self, growth: Growth, kept_bytes: u64) -> Result<(), NoRoom> {
        let is_admitted = growth.bytes == 0
            || self.is_forced
            || self.operation.is_some_and(|operation| {
                let growth_bytes_max = (self.limit_bytes / GROWTH_DIVISOR).max(GROWTH_BYTES_MIN);
                self.account.charged() + growth.bytes <= operation.began_bytes + growth_bytes_max
            })
            || self.fits_after_eviction(growth, kept_bytes);
        if is_admitted { Ok(()) } else { Err(NoRoom) }
    }

    /// The bytes by which memory use may exceed the threshold before anything is evicted.
    #[inline]
    pub(super) fn reserve_bytes(&self) -> u64 {
        if self.operation.is_some() { self.limit_bytes / RESERVE_DIVISOR } else { 0 }
    }

    /// The bytes of the items that the policy may evict.
    pub(super) fn evictable_bytes(&self) -> u64 {
        let candidates = self.balance(self.policy.scope());
        candidates.small_bytes + candidates.main_bytes
    }

    /// Whether the policy evicts items with this lifetime.
    #[inline]
    pub(crate) fn may_evict(&self, lifetime: Lifetime) -> bool {
        self.policy.scope().contains(lifetime)
    }

    /// The threshold. A limit that was just lowered is not enforced yet, but nothing beyond it is admitted.
    fn admitted_bytes_max(&self) -> u64 {
        self.threshold().min(self.quota.bytes + self.tolerated_orphan_bytes())
    }

    #[inline]
    fn with_headroom(&self, growth: Growth) -> u64 {
        if !growth.is_backlog {
            return growth.bytes;
        }
        let headroom = (self.limit_bytes / HEADROOM_DIVISOR).clamp(HEADROOM_BYTES[0], HEADROOM_BYTES[1]);
        growth.bytes + headroom.min(self.limit_bytes / HEADROOM_DIVISOR_MIN)
    }
}
