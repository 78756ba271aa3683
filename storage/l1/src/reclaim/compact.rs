//! Compaction: frees segments by copying the live records out of the emptiest ones.
//!
//! The segment being emptied is the victim. Its live records go to the survivor segment of the same chain, which
//! inherits the victim's age, so compaction barely disturbs FIFO order.
//!
//! Invariants
//! - A write of n bytes triggers a scan of n / (the victim's dead fraction) bytes of the victim, plus a margin, so over
//!   time compaction frees more segments than writes take.
//! - At least 1 / [`DEAD_DIVISOR`] of a victim is dead. If all segments are fuller, the memory is full.

use crate::log::{ChainId, State, Stream};
use crate::memory::{Memory, Victim, Walk};
use crate::store::{Find, Store};

/// Segments compared in one search for a victim.
const SEARCH_MAX: usize = 1024;
/// After a search has found no victim, this many writes do not search. They rarely change the result.
const SEARCHES_SKIPPED: usize = 16;
/// A segment with less than this fraction of dead bytes is not compacted.
const DEAD_DIVISOR: usize = 32;
/// The most bytes that compaction scans per byte written. This rate applies to a victim with the fewest dead bytes
/// allowed.
const PRICE_MAX: usize = DEAD_DIVISOR;

/// Does an amount of compaction proportional to a write of `bytes`. Returns false if there is no victim.
pub(super) fn pay<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S], bytes: usize) -> bool {
    // Cap the backlog of bytes to scan at two segments, so that no single call does too much.
    let credit_max = 2 * memory.segment_bytes();
    if memory.cursors.skipped_searches > 0 {
        memory.cursors.skipped_searches -= 1;
        return false;
    }
    let Some(mut victim) = current_victim(memory, stores) else {
        memory.cursors.skipped_searches = SEARCHES_SKIPPED;
        memory.slack.lacks_victim = true;
        return false;
    };
    memory.cursors.compact_credit = (memory.cursors.compact_credit + bytes * victim.price).min(credit_max);
    while memory.cursors.compact_credit > 0 {
        let Some(looked_at) = advance(memory, stores, &mut victim.walk) else {
            memory.cursors.victim = None;
            return !victim.walk.is_current(stores[victim.walk.store].as_mut());
        };
        memory.cursors.compact_credit = memory.cursors.compact_credit.saturating_sub(looked_at);
    }
    memory.cursors.victim = Some(victim);
    true
}

/// Compacts a whole segment, or the rest of the current victim. Returns false if that frees nothing.
pub(super) fn segment<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) -> bool {
    let Some(mut victim) = current_victim(memory, stores) else { return false };
    while advance(memory, stores, &mut victim.walk).is_some() {}
    memory.cursors.victim = None;
    !victim.walk.is_current(stores[victim.walk.store].as_mut())
}

/// Merges the two open segments of a chain if they fit in one: the last resort when memory is so small that open
/// segments use it up. Returns false if no chain has such a pair.
pub(super) fn open_segments<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) -> bool {
    for (index, store) in stores.iter_mut().enumerate() {
        let log = &mut store.as_mut().log;
        let Some(open) = ChainId::ALL.into_iter().find_map(|chain| log.mergeable(chain, memory.segment_bytes())) else {
            continue;
        };
        let serial = log.segment(open).serial;
        if log.seal(memory, open) {
            let mut walk = Walk { store: index, segment: open, serial, unit: 0 };
            while advance(memory, stores, &mut walk).is_some() {}
        }
        return true;
    }
    false
}

/// Scans the victim's next record and copies it if it is live. Returns the bytes scanned, or `None` if the victim was
/// freed or there is no segment to copy to.
fn advance<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S], walk: &mut Walk) -> Option<usize> {
    let store = stores[walk.store].as_mut();
    if !walk.is_current(store) {
        return None;
    }
    let segment = store.log.segment(walk.segment);
    let (age, written_s) = (segment.age, segment.written_s);
    let next = match store.walk(memory, walk.segment, walk.unit) {
        Find::End => unreachable!("a sealed segment is freed with its last live record"),
        Find::Skip(next) => next,
        Find::Live(located, next) => {
            let stream = Stream::Survivors { age, written_s };
            if !store.relocate(memory, &located, located.chain, stream, located.frequency) {
                return None;
            }
            memory.account.statistics.compacted_items += 1;
            memory.slack.copied_bytes += (next - walk.unit) as usize * 8;
            next
        }
    };
    let looked_at = (next - walk.unit) as usize * 8;
    walk.unit = next;
    Some(looked_at)
}

/// The segment being compacted, or else the emptiest that a search finds. `None` if all are nearly full.
fn current_victim<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) -> Option<Victim> {
    let is_current = |victim: &Victim, stores: &mut [S]| {
        stores.get_mut(victim.walk.store).is_some_and(|store| victim.walk.is_current(store.as_mut()))
    };
    if let Some(victim) = memory.cursors.victim.filter(|victim| is_current(victim, stores)) {
        return Some(victim);
    }
    let least_dead = (memory.segment_bytes() / DEAD_DIVISOR) as u32;
    let (mut index, mut number) = memory.cursors.search;
    let total: usize = stores.iter_mut().map(|store| store.as_mut().log.number_bound()).sum();
    let mut best: Option<(usize, Walk)> = None;
    for _ in 0..SEARCH_MAX.min(total + stores.len()) {
        index = if index < stores.len() { index } else { 0 };
        let log = &stores[index].as_mut().log;
        if number >= log.number_bound() {
            (index, number) = (index + 1, 0);
            continue;
        }
        if let Some((segment_number, segment)) = log.segment_if_used(number)
            && segment.state == State::Sealed
            && !memory.cursors.is_evicting(index, segment_number)
        {
            let dead = segment.dead_bytes();
            if dead as u32 >= least_dead && best.as_ref().is_none_or(|(most, _)| dead > *most) {
                let walk = Walk { store: index, segment: segment_number, serial: segment.serial, unit: 0 };
                best = Some((dead, walk));
            }
        }
        number += 1;
    }
    memory.cursors.search = (index, number);
    let (dead, walk) = best?;
    // Scan 25 % faster than needed to free one byte per byte written.
    Some(Victim { walk, price: (memory.segment_bytes() * 5 / 4).div_ceil(dead).min(PRICE_MAX) })
}
