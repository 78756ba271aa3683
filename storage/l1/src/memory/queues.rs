//! The state of the eviction queues that all stores of a core share: their sizes, and the ghost table.

use item::Key;

use super::Memory;
use crate::eviction::ghost::{Ghost, ghost_hash};
use crate::eviction::misses::Misses;
use crate::eviction::{Balance, NewItem, Order, Scope};
use crate::log::{ChainId, Lifetime, Queue};

/// The ghost table is sized for items of this size, or for the actual item count if that is higher.
const GHOST_ITEM_BYTES: u64 = 128;
/// A lowered limit keeps the ghost table only if that takes at most the limit divided by this.
const GHOST_DIVISOR: u64 = 64;
/// Misses shrink the main queue to no less than the capacity divided by this.
const MAIN_DIVISOR_MIN: u64 = 4;

impl Memory {
    /// Prefetches what a miss, an insert or the eviction of a key reads in the ghost table.
    #[inline]
    pub fn prefetch_ghost(&self, keyspace: item::Keyspace, place: item::KeyPlace) {
        if let Some(ghost) = &self.ghost {
            ghost.prefetch(ghost_hash(keyspace.0, place.slot, place.hash_high()));
        }
    }

    pub(crate) fn promotion_threshold(&self) -> u8 {
        self.tuning.promotion_threshold
    }

    pub(crate) fn order(&self) -> Order {
        self.policy.order()
    }

    /// The bytes in each eviction queue that `scope` allows to be evicted, and the capacity of both queues together.
    pub(crate) fn balance(&self, scope: Scope) -> Balance {
        let chain = |queue, lifetime| self.account.chain_bytes[ChainId { queue, lifetime }.index()];
        let of = |queue| match scope {
            Scope::Nothing => 0,
            Scope::Volatile => chain(queue, Lifetime::Volatile),
            Scope::All => chain(queue, Lifetime::Volatile) + chain(queue, Lifetime::Persistent),
        };
        let rest = self.account.charged() - self.account.chain_bytes.iter().sum::<u64>();
        Balance {
            small_bytes: of(Queue::Small),
            main_bytes: of(Queue::Main),
            share_bytes: self.threshold().saturating_sub(rest),
            small_percent: self.tuning.small_percent,
        }
    }

    /// The queue in which a new item of `bytes` starts.
    #[inline]
    pub(crate) fn placement(&mut self, ghost_hash: u64, bytes: u64) -> Queue {
        let is_remembered = self.ghost.as_mut().is_some_and(|ghost| ghost.take(ghost_hash, bytes));
        if is_remembered {
            self.misses.note_fill();
        }
        let new_item = NewItem { is_remembered, is_filling: self.is_filling, bytes, balance: self.balance(Scope::All) };
        self.policy.order().placement(&new_item)
    }

    /// Records that a lookup did not find `key`.
    #[inline]
    pub fn note_miss(&mut self, key: &Key<'_>) {
        let Some(ghost) = &mut self.ghost else { return };
        let hash = ghost_hash(key.keyspace.0, key.place.slot, key.place.hash_high());
        if ghost.contains(hash) {
            self.misses.note_miss(hash);
        }
    }

    /// The queue whose oldest item eviction considers next.
    pub(crate) fn victim_queue(&self) -> Queue {
        let balance = self.balance(self.policy.scope());
        match self.misses.is_main_due() && balance.main_bytes > balance.share_bytes / MAIN_DIVISOR_MIN {
            true => Queue::Main,
            false => self.order().victim_queue(&balance),
        }
    }

    /// Counts an eviction, and adds `ghost_hash` to the ghost table if it is given.
    pub(crate) fn note_eviction(&mut self, ghost_hash: Option<u64>, bytes: u64, item_count: u64) {
        self.is_filling = false;
        self.account.statistics.evicted_items += 1;
        if self.ghost.is_some() {
            self.misses.note_eviction(bytes, self.ceiling_bytes);
        }
        // On the way down to a much lower limit, the table would grow to suit the old one.
        let Some(hash) = ghost_hash.filter(|_| self.ceiling_bytes / 4 * 3 <= self.quota.bytes) else { return };
        // As in the S3-FIFO paper, the ghost table remembers items worth nine tenths of the cache's capacity.
        let size = self.balance(Scope::All).share_bytes / 10 * 9;
        // Do not size the table by the current item count alone: later items may be far smaller and more numerous.
        let entries = item_count.max(size / GHOST_ITEM_BYTES) as usize;
        let ghost = self.ghost.get_or_insert_with(|| Ghost::new(entries, size));
        ghost.set_size(size);
        ghost.insert(hash, bytes);
        self.account.ghost_bytes = ghost.bytes() as u64;
    }

    /// Drops the ghost table once the memory is empty.
    pub(crate) fn note_cleared(&mut self) {
        if self.account.chain_bytes.iter().all(|bytes| *bytes == 0) {
            self.is_filling = true;
            self.drop_ghost();
        }
    }

    /// Drops the ghost table if it is too large for a new limit of the process, because it never shrinks.
    pub(super) fn fit_ghost(&mut self, limit_bytes: u64) {
        if self.account.ghost_bytes > limit_bytes / self.quota.core_count() as u64 / GHOST_DIVISOR {
            self.drop_ghost();
        }
    }

    pub(super) fn drop_ghost(&mut self) {
        if self.ghost.take().is_some() {
            self.misses = Misses::new();
        }
        self.account.ghost_bytes = 0;
    }
}
