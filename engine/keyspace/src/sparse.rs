//! Returns the memory of hash tables that clients have filled and emptied again.

use hashbrown::HashTable;

/// A table up to this capacity keeps its memory.
const KEPT_CAPACITY: usize = 256;

/// Shrinks a table that is less than an eighth full. Call after a removal.
#[inline]
pub fn shrink_if_sparse<T>(table: &mut HashTable<T>, hash: impl Fn(&T) -> u64) {
    if table.capacity() > KEPT_CAPACITY && table.len() < table.capacity() / 8 {
        table.shrink_to(2 * table.len(), hash);
    }
}
