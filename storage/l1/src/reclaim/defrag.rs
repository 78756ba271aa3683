//! Moves each heap value to a new allocation. The allocator takes those from its oldest pages that have a gap, so the
//! others become free.
//!
//! Invariant: a move changes neither a value nor its charge.

use crate::memory::{Memory, Position};
use crate::store::Store;

/// A call moves this many bytes, about 0.1 ms of work, for each millisecond since the last. So a pass also advances on
/// a core whose ticks are long. Each part counts for at least `PART_BYTES_MIN`.
const STEP_BYTES: usize = 64 << 10;
const STEPS_MAX: u64 = 2;
const PART_BYTES_MIN: usize = 512;

/// Continues a pass that `Memory::feedback` has begun. Returns true while it lasts. The allocator must not cache freed
/// blocks meanwhile, or each value would move into the gap that the last one has left.
pub fn defragment<S: AsMut<Store>>(memory: &mut Memory, stores: &mut [S]) -> bool {
    let (now_ms, mut moved_bytes) = (memory.now_ms(), 0);
    let steps = now_ms.saturating_sub(std::mem::replace(&mut memory.defrag.moved_ms, now_ms)).clamp(1, STEPS_MAX);
    while let Some(Position { store, number, part }) = memory.defrag.position
        && moved_bytes < STEP_BYTES * steps as usize
    {
        memory.defrag.position = stores.get_mut(store).map(|it| match it.as_mut().heap.find_mut(number) {
            None => Position { store: store + 1, number: 0, part: 0 },
            Some(value) => {
                let bytes = value.reallocate(part);
                moved_bytes += bytes.unwrap_or(0).max(PART_BYTES_MIN);
                let (number, part) = if bytes.is_some() { (number, part + 1) } else { (number + 1, 0) };
                Position { store, number, part }
            }
        });
    }
    memory.is_defragmenting()
}
