//! Recounts the bytes charged for one store, and moves them to another core.
//!
//! `Memory` keeps the accounts of all stores of a core together. A single store's share is needed too rarely to track.

use super::Store;
use super::clear::Retired;
use crate::memory::{Charges, Memory};

impl Store {
    /// The store's bytes that count against the limit. Visits every segment, at about ten nanoseconds each.
    pub fn charged_bytes(&self) -> u64 {
        self.charges().total_bytes()
    }

    pub(crate) fn charges(&self) -> Charges {
        let mut charges = Charges::default();
        for (_, segment) in (0..self.log.number_bound()).filter_map(|index| self.log.segment_if_used(index)) {
            charges.segments += 1;
            charges.chain_bytes[segment.chain.index()] += u64::from(segment.live_bytes);
        }
        for (chain, bytes) in charges.chain_bytes.iter_mut().zip(self.heap_bytes) {
            *chain += bytes as u64;
            charges.heap_bytes += bytes as u64;
        }
        let tables: usize = self.keyspaces.iter().map(|index| index.bytes).sum();
        charges.index_bytes = (tables + self.lines.bytes()) as u64;
        charges.index_segments = self.lines.segment_count() as u64;
        charges.wheel_bytes = (self.wheel.bytes() + self.field_timers.wheel.bytes()) as u64;
        for retired in &self.retired {
            match retired {
                Retired::Index(index) => charges.index_bytes += index.bytes as u64,
                Retired::Rest { wheel, .. } => charges.wheel_bytes += wheel.bytes() as u64,
            }
        }
        charges
    }
}

/// Moves the accounting of `store` from `from` to `to`. Both cores' lists of stores change, so their reclaim cursors
/// are reset. Visits every segment of the store, at about ten nanoseconds each. Both memories must have the same
/// segment size.
///
/// If `to` has too little room, its next `maintain_room` calls evict gradually, as after lowering the limit.
pub fn transfer(store: &mut Store, from: &mut Memory, to: &mut Memory) {
    from.hand_over(to, &store.charges(), store.next_maintenance_ms());
}
