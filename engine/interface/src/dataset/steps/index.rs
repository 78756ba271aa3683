//! A hash table in parts, so that neither creating it nor growing it takes more than a step.

use hashbrown::HashTable;
use keyspace::Stepper;

/// The expected entries per part.
const PART_ENTRIES: usize = 2048;

/// Entries by hash.
pub struct SplitIndex<T>(Vec<HashTable<T>>);

impl<T> SplitIndex<T> {
    /// An empty index for about `count` entries.
    pub fn new(count: usize, stepper: &Stepper<'_>) -> SplitIndex<T> {
        let parts = count.div_ceil(PART_ENTRIES).next_power_of_two();
        let part = |_| {
            // Its pages are touched later, in any order.
            stepper.spend(count / parts / 4);
            HashTable::with_capacity(count / parts * 9 / 8)
        };
        SplitIndex((0..parts).map(part).collect())
    }

    /// The part for a hash. It is chosen by bits that `HashTable` does not use.
    #[inline]
    pub fn part(&mut self, hash: u64) -> &mut HashTable<T> {
        let at = (hash >> 24) as usize & (self.0.len() - 1);
        &mut self.0[at]
    }

    /// Frees the index.
    pub fn free(self, stepper: &Stepper<'_>) {
        self.0.into_iter().for_each(|part| stepper.spend(part.capacity() / 16));
    }
}
