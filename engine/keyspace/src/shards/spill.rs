//! Copies the items in memory to the SSD before a shutdown, the accessed ones first.

use item::Key;
use l2::{Rejection, Tier};

use super::Shards;
use crate::changes;
use crate::route::DATABASE_COUNT;

/// Items visited per call.
const SPILLED_AT_ONCE: usize = 500;

/// The position of the copy.
#[derive(Clone, Copy, Debug, Default)]
pub struct SpillCursor {
    /// Round 0 copies items that were accessed, round 1 the rest.
    round: usize,
    shard: usize,
    keyspace: u16,
    cursor: u64,
    /// The items before the cursor, and those from it on that the tiers have taken.
    visited_counts: [u64; 2],
    /// The visited items that the tiers do not take, apart from those that are about to expire.
    pub refused_count: u64,
}

impl Shards {
    /// Offers the next items to the tiers, and keeps them in memory. Returns false when done. A replica offers none,
    /// since its primary decides what is in memory.
    pub fn spill(&mut self, at: &mut SpillCursor) -> bool {
        let Shards { shards, observers, routing, now_ms, is_replica, .. } = self;
        let (tiers, fences) = (&mut observers.tiers, &observers.fences);
        tiers.iter_mut().for_each(Tier::stop_recounts);
        if at.round > 1 || tiers.is_empty() || *is_replica {
            return false;
        }
        // Eviction could move an item into the round that has passed, or offer it to a tier that is busy with the copy.
        self.is_eviction_held = true;
        let (mut is_behind, mut visited_count, mut refused_count) = (false, 0, 0);
        let next = shards[at.shard].store().visit(item::Keyspace(at.keyspace), at.cursor, SPILLED_AT_ONCE, |removed| {
            if is_behind || removed.was_used != (at.round == 0) {
                return;
            }
            let key = Key { keyspace: removed.keyspace, place: routing.place(removed.key), bytes: removed.key };
            if !fences[at.shard].bans.is_dead(&key, removed.record) {
                match changes::offer(&mut tiers[at.shard], key.place.hash, removed, *now_ms, true) {
                    Ok(()) | Err(Rejection::Held | Rejection::ShortLived) => {}
                    Err(rejection) if rejection.is_temporary() => return is_behind = true,
                    Err(_) => refused_count += 1,
                }
            }
            visited_count += 1;
        });
        if is_behind {
            // Retry the same items; the tier skips those that it already has.
            at.visited_counts[1] = visited_count;
            return true;
        }
        (at.visited_counts, at.cursor) = ([at.visited_counts[0] + visited_count, 0], next);
        at.refused_count += refused_count;
        if next == 0 {
            at.keyspace += 1;
        }
        if usize::from(at.keyspace) == DATABASE_COUNT {
            (at.shard, at.keyspace) = (at.shard + 1, 0);
        }
        if at.shard == shards.len() {
            (at.shard, at.round) = (0, at.round + 1);
        }
        true
    }

    /// True once `spill` has been called on a core with SSD tiers.
    pub fn is_spilling(&self) -> bool {
        self.observers.tiers.first().is_some_and(Tier::is_stopping)
    }

    /// True until the tiers have written all the items that they have taken.
    pub fn has_unwritten_items(&self) -> bool {
        self.observers.tiers.iter().any(Tier::has_unwritten_items)
    }

    /// The items in memory that `spill` has not reached.
    pub fn unspilled_count(&self, at: &SpillCursor) -> u64 {
        let is_done = at.round > 1 || self.observers.tiers.is_empty() || self.is_replica;
        if is_done { 0 } else { self.key_count().saturating_sub(at.visited_counts.iter().sum()) }
    }
}
