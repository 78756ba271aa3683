//! Reclaim: makes room across all stores of a core.
//!
//! ```text
//!   after a write   charged > threshold, and no other core can spare quota?
//!   make_room --+--> yes: free flushed items, then evict the oldest records until it is below       (evict)
//!               |
//!               +--> few free segments? copy the live records out of the cheapest segments          (compact)
//! ```
//!
//! **Live bytes drive eviction; free segments drive compaction.** No live record is evicted while the charged bytes
//! (live records, heap values, index, wheels, ghost table, buffers) are within the threshold (see `slack`). Until
//! then, segments are freed by copying.
//!
//! Invariants
//! - Each call does bounded work, in proportion to the bytes that its caller has added. If that leaves no segment for
//!   the next write, the rest is done at once and counted as a stall.
//! - The eviction cursor empties a queue's oldest segment record by record, so the order is FIFO per record, whatever
//!   the segment size.
//!
//! Absent on purpose: deciding what to keep, which the policy does.

mod compact;
mod defrag;
mod evict;

pub use self::defrag::defragment;
use crate::memory::{Demand, Memory, Walk};
use crate::store::{RemovedItem, Store};

/// The base number of eviction steps per call.
const EVICT_STEPS: usize = 128;
/// Beyond twice the bytes written, a call evicts about this many. Heap values take long to free.
const EVICT_BYTES: u64 = 32 * 1024;
/// One more step per this many bytes written, which is about the smallest record.
const EVICT_BYTES_PER_STEP: usize = 32;
/// Eviction steps between two failed searches for a segment to compact.
const EVICTIONS_PER_SEARCH: usize = 32;
/// Flushed index entries swept per step.
const SWEEP_ENTRIES: usize = 64;
/// The most records reclaimed and steps taken per maintenance call while the enforced limit comes down to a lower
/// target.
const MAINTENANCE_ITEMS: u64 = 128;
const MAINTENANCE_STEPS: usize = 64;
/// A maintenance call does as much compaction as a write of this many bytes would.
const MAINTENANCE_BYTES: usize = 1024;
/// A write pays for at least this many bytes.
const WRITE_BYTES_MIN: usize = 256;
/// The most free segments whose pages one maintenance call returns to the OS.
const MAINTENANCE_TRIMS: usize = 2;

/// Calls `reclaim`, in which eviction pauses after about `bytes`, unless a write needs a segment.
pub fn evicting_at_most<T>(memory: &mut Memory, bytes: u64, reclaim: impl FnOnce(&mut Memory) -> T) -> T {
    memory.cursors.floor_bytes = memory.charged_bytes().saturating_sub(bytes);
    let result = reclaim(memory);
    memory.cursors.floor_bytes = 0;
    result
}

fn is_paused(memory: &Memory) -> bool {
    memory.cursors.floor_bytes > 0 && memory.charged_bytes() <= memory.cursors.floor_bytes
}

/// Evicts and compacts after a write of `bytes`, in proportion to it. `stores` are all stores of the core, in the same
/// order until `transfer` moves one. `on_removed` gets each removed item with the index of its store.
#[inline]
pub fn make_room<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    bytes: usize,
    mut on_removed: impl FnMut(usize, RemovedItem<'_>),
) {
    if !memory.has_room() {
        make_room_now(memory, stores, bytes, &mut on_removed);
    }
}

/// Does a bounded amount of background work: exchanges quota with other cores, and follows a lower limit. Call it once
/// per millisecond. The arguments are those of `make_room`.
pub fn maintain_room<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    mut on_removed: impl FnMut(usize, RemovedItem<'_>),
) {
    if memory.is_shared() {
        refresh_clearing(memory, stores);
        memory.level_quota(evict::oldest_written_s(memory, stores));
    }
    if memory.has_room() && !memory.is_lowering() {
        return;
    }
    let (before, floor_bytes) = (memory.reclaimed_items(), memory.charged_bytes().saturating_sub(EVICT_BYTES));
    reclaim(memory, stores, 0, &mut on_removed);
    let mut steps = MAINTENANCE_STEPS;
    let has_time = |memory: &Memory| {
        memory.reclaimed_items() - before < MAINTENANCE_ITEMS && memory.charged_bytes() >= floor_bytes
    };
    while steps > 0 && has_time(memory) && !is_paused(memory) {
        steps -= 1;
        // The limit comes down no faster than memory is freed, or a whole segment would have to be freed at once.
        let is_behind = memory.is_lowering() && memory.lacks_segments(1);
        if is_behind && work_ahead(memory, stores, MAINTENANCE_BYTES, &mut on_removed) {
            continue;
        }
        if !memory.lower_ceiling() {
            break;
        }
        reclaim(memory, stores, 0, &mut on_removed);
    }
    memory.trim(MAINTENANCE_TRIMS);
    memory.report();
}

/// Call after a write has failed. Frees some of the memory that is already on its way out, or else a segment if the
/// write found none. Returns true if the write should be tried again.
#[cold]
pub fn make_room_to_retry<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    mut on_removed: impl FnMut(usize, RemovedItem<'_>),
) -> bool {
    if sweep(memory, stores) || memory.free_removed_object() {
        return true;
    }
    if !std::mem::take(&mut memory.lacks_segment) || !memory.lacks_segments(1) {
        return false;
    }
    memory.cover_shortfall(Demand::Write);
    memory.cursors.spared = 0;
    catch_up(memory, stores, 1, &mut on_removed);
    !memory.lacks_segments(1)
}

#[cold]
fn make_room_now<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    bytes: usize,
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) {
    refresh_clearing(memory, stores);
    memory.cover_shortfall(Demand::Write);
    reclaim(memory, stores, bytes, on_removed);
    memory.trim(1 + bytes / memory.segment_bytes());
}

/// One round of eviction and compaction.
fn reclaim<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    bytes: usize,
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) {
    let mut steps = EVICT_STEPS + bytes / EVICT_BYTES_PER_STEP;
    let mut can_evict = true;
    memory.cursors.spared = 0;
    let floor_bytes = memory.charged_bytes().saturating_sub(EVICT_BYTES + 2 * bytes as u64);
    while can_evict && steps > 0 && memory.must_evict() && memory.charged_bytes() > floor_bytes && !is_paused(memory) {
        steps -= 1;
        can_evict = sweep(memory, stores) || memory.free_excess_orphans() || evict::step(memory, stores, on_removed);
    }
    if memory.is_short_of_segments() {
        work_ahead(memory, stores, if bytes == 0 { MAINTENANCE_BYTES } else { bytes.max(WRITE_BYTES_MIN) }, on_removed);
    }
    if memory.lacks_segments(0) {
        catch_up(memory, stores, u64::from(bytes > 0), on_removed);
    }
}

/// Works on freeing a segment, in proportion to a write of `bytes`. Returns false if it has nothing to work on.
fn work_ahead<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    bytes: usize,
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) -> bool {
    if compact::pay(memory, stores, bytes) {
        return true;
    }
    // Without a victim, `catch_up` would evict a whole segment as soon as a write needs one.
    let is_due = |memory: &Memory| memory.lacks_headroom() && !memory.is_in_operation() && !is_paused(memory);
    let step = |_: &usize| is_due(memory) && (sweep(memory, stores) || evict::step(memory, stores, on_removed));
    (0..bytes / EVICT_BYTES_PER_STEP).take_while(step).count() > 0
}

/// Reclaims until inserts can take `count` more segments, or nothing more can be freed.
#[cold]
pub(crate) fn catch_up<S: AsMut<Store>>(
    memory: &mut Memory,
    stores: &mut [S],
    count: u64,
    on_removed: &mut dyn FnMut(usize, RemovedItem<'_>),
) {
    memory.account.statistics.stalls += count;
    // A search for a victim costs as much as many evictions, and one eviction rarely makes a victim.
    let mut evictions_left = 0;
    while memory.lacks_segments(count) {
        // An operation of several writes gets its segments regardless, and must not see its keys disappear.
        let may_evict = !memory.is_in_operation() || memory.must_evict();
        // During a snapshot, a sweep copies items from all segments. Compaction copies those of only one.
        let is_rescuing = stores.iter_mut().any(|store| store.as_mut().is_rescuing());
        if is_rescuing && compact::segment(memory, stores) || sweep(memory, stores) || memory.free_excess_orphans() {
            continue;
        }
        if evictions_left > 0 && may_evict && evict::step(memory, stores, on_removed) {
            evictions_left -= 1;
        } else if compact::segment(memory, stores) {
            evictions_left = 0;
        } else if may_evict && evict::step(memory, stores, on_removed) {
            evictions_left = EVICTIONS_PER_SEARCH;
        } else if !compact::open_segments(memory, stores) {
            return;
        }
    }
}

/// Tells the other cores when the last flushed item has been freed.
fn refresh_clearing<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) {
    if memory.is_clearing() {
        memory.set_clearing(stores.iter_mut().any(|store| store.as_mut().is_clearing()));
    }
}

/// Frees some flushed items; returns false if there are none.
pub fn sweep<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) -> bool {
    let clearing = stores.iter_mut().map(AsMut::as_mut).find(|store| store.is_clearing());
    clearing.is_some_and(|store| {
        store.sweep(memory, SWEEP_ENTRIES);
        true
    })
}

impl Walk {
    fn is_current(&self, store: &Store) -> bool {
        store.log.is_current(self.segment, self.serial)
    }
}
