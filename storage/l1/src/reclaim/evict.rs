//! Eviction: applies the policy to the oldest record of a queue.
//!
//! ```text
//!   no cursor, or its segment is freed: seal the queue's oldest segment over all stores, and start there
//!   record dead or cleared           -> next
//!   expired                          -> remove
//!   pinned                           -> copy to the head of the main queue, and try the small queue next
//!   verdict Keep                     -> copy to the head of the main queue
//!   verdict Evict                    -> remove, and add to the ghost table if the policy says so
//! ```
//! After its last record, the segment has no live bytes and is freed automatically.

use crate::eviction::ghost::ghost_hash;
use crate::eviction::{Decision, Order, Scope};
use crate::log::{ChainId, Lifetime, Queue, Stream};
use crate::memory::{Memory, Pin, Walk};
use crate::store::{Cause, Find, Located, Nearest, RemovedItem, Store};

/// Dead records skipped per step: a few cache lines.
const SKIPS_MAX: usize = 16;
/// Eviction passes an item at most this often before it evicts it. If it passes the pinned keys more often without
/// evicting anything, nothing else is left.
const LAPS_MAX: usize = 5;

/// Applies the policy to one record, or skips some dead ones. Returns false if the policy has nothing to evict.
pub(super) fn step<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) -> bool {
    let (scope, order) = (memory.policy().scope(), memory.order());
    if order == Order::NearestExpiry {
        return nearest_expiry(memory, stores, on_removed);
    }
    // As in the S3-FIFO paper, stay with one queue until it evicts something. Otherwise eviction could switch to the
    // main queue right after promoting a record into it.
    let preferred = memory.cursors.evicting.unwrap_or_else(|| memory.victim_queue());
    let other = if preferred == Queue::Small { Queue::Main } else { Queue::Small };
    let Some((queue, mut walk)) = [preferred, other]
        .into_iter()
        .find_map(|queue| current_walk(memory, stores, scope, queue).map(|walk| (queue, walk)))
    else {
        return false;
    };
    for _ in 0..SKIPS_MAX {
        let store = stores[walk.store].as_mut();
        if !walk.is_current(store) {
            break;
        }
        match store.walk(memory, walk.segment, walk.unit) {
            Find::Skip(next) => walk.unit = next,
            Find::End => unreachable!("a sealed segment is freed with its last live record"),
            Find::Live(located, next)
                if memory.is_pinned(Pin::new(located.keyspace, located.slot, located.hash_high)) =>
            {
                let chain = ChainId { queue: Queue::Main, ..located.chain };
                memory.cursors.spared += 1;
                if memory.cursors.spared > LAPS_MAX * memory.pin_count()
                    || !store.relocate(memory, &located, chain, Stream::Head, located.frequency)
                {
                    return false;
                }
                // A pinned value may fill the main queue, which would then be chosen forever.
                memory.cursors.evicting = Some(Queue::Small);
                walk.unit = next;
                break;
            }
            Find::Live(located, next) => {
                let index = walk.store;
                store.prefetch_victim(memory, walk.segment, next);
                let has_left = apply_policy(memory, store, &located, &mut |removed| on_removed(index, removed));
                // Misses only have the main queue examined. If its item is in use, the small queue evicts after all.
                let is_examined = queue == Queue::Main && memory.misses.is_main_due();
                if is_examined {
                    memory.misses.note_examined();
                }
                memory.cursors.evicting = if has_left || is_examined { None } else { Some(queue) };
                memory.cursors.spared *= usize::from(!has_left);
                walk.unit = next;
                break;
            }
        }
    }
    memory.cursors.evict[queue as usize] = Some(walk);
    true
}

/// Applies the policy to the oldest live record of a queue. Returns true if it was removed.
fn apply_policy(
    memory: &mut Memory,
    store: &mut Store,
    located: &Located,
    on_removed: &mut dyn FnMut(RemovedItem<'_>),
) -> bool {
    if !memory.keeps_expired && located.expires_at_ms.is_some_and(|expiry| expiry <= memory.now_ms()) {
        memory.account.statistics.expired_items += 1;
        store.remove_located(memory, located, Cause::Expired, on_removed);
        return true;
    }
    let decision = memory.order().decide(located.chain.queue, located.frequency, memory.promotion_threshold());
    let remember = match decision {
        Decision::Keep { frequency } => {
            let chain = ChainId { queue: Queue::Main, ..located.chain };
            if store.relocate(memory, located, chain, Stream::Head, frequency) {
                memory.account.statistics.kept_items += 1;
                return false;
            }
            // No segment is left to copy the record to, so evict it after all, without a ghost entry.
            false
        }
        Decision::Evict { remember } => remember,
    };
    let hash = ghost_hash(located.keyspace, located.slot, located.hash_high);
    memory.evicting(|memory| store.remove_located(memory, located, Cause::Evicted, on_removed));
    memory.note_eviction(remember.then_some(hash), located.weight, store.total_len());
    true
}

/// The cursor at the oldest end of a queue, restarted if its segment was freed. `None` if the queue has no segment that
/// `scope` allows to be evicted.
fn current_walk<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S], scope: Scope, queue: Queue) -> Option<Walk> {
    let walk = memory.cursors.evict[queue as usize].filter(|walk| {
        stores.get_mut(walk.store).is_some_and(|store| {
            let store = store.as_mut();
            walk.is_current(store) && scope.contains(store.log.segment(walk.segment).chain.lifetime)
        })
    });
    if walk.is_some() {
        return walk;
    }
    let lifetimes = [Lifetime::Volatile, Lifetime::Persistent];
    // Terminates: each iteration returns, or frees a segment without live records.
    loop {
        let mut oldest = None;
        for (index, store) in stores.iter_mut().enumerate() {
            for lifetime in lifetimes.into_iter().filter(|lifetime| scope.contains(*lifetime)) {
                let found = store.as_mut().log.oldest(ChainId { queue, lifetime });
                let candidate = found.map(|(age, segment)| (age, index, segment));
                oldest = [oldest, candidate].into_iter().flatten().min();
            }
        }
        let (_, index, segment) = oldest?;
        let log = &mut stores[index].as_mut().log;
        let serial = log.segment(segment).serial;
        if log.seal(memory, segment) {
            return Some(Walk { store: index, segment, serial, unit: 0 });
        }
    }
}

/// When the oldest evictable segment of these stores was opened, in Unix seconds.
pub(super) fn oldest_written_s<S: AsMut<Store>>(memory: &Memory, stores: &mut [S]) -> Option<u32> {
    let oldest_of = |store: &mut S| {
        let log = &store.as_mut().log;
        let chains = ChainId::ALL.into_iter().filter(|chain| memory.may_evict(chain.lifetime));
        let segments = chains.filter_map(|chain| log.oldest(chain)).map(|(_, number)| log.segment(number));
        segments.filter(|segment| segment.live_bytes > 0).map(|segment| segment.written_s).min()
    };
    stores.iter_mut().filter_map(oldest_of).min()
}

/// Evicts the item that expires first among all stores.
fn nearest_expiry<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) -> bool {
    // Items from before a change of the policy may have no timers yet.
    let is_reviewing = stores.iter_mut().any(|store| store.as_mut().review(memory, 0, SKIPS_MAX));
    let mut pinned = Vec::new();
    let has_found = loop {
        let ticks = stores.iter_mut().enumerate().filter_map(|(index, store)| {
            let tick = store.as_mut().wheel.nearest_tick()?;
            Some((tick, index))
        });
        let Some((_, index)) = ticks.min() else { break false };
        match stores[index].as_mut().evict_nearest(memory, &mut |removed| on_removed(index, removed)) {
            Nearest::Pinned(timer) => pinned.push((index, timer)),
            Nearest::Handled => break true,
            Nearest::None => break false,
        }
    };
    for (index, timer) in pinned {
        stores[index].as_mut().restore_timer(memory, timer);
    }
    has_found || is_reviewing
}
