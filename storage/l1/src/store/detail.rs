//! The memory use of a single item, for MEMORY USAGE.

use item::{Key, Keyspace};

use super::Store;
use crate::memory::Memory;

/// The memory use of an item, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Footprint {
    /// Its record: header, key, value or stub, padding.
    pub record_bytes: u64,
    /// Its value outside of the record, rounded as the allocator does.
    pub heap_bytes: u64,
    /// Its share of the index table that it is in.
    pub index_bytes: u64,
}

impl Footprint {
    /// The sum of all parts.
    pub fn total_bytes(&self) -> u64 {
        self.record_bytes + self.heap_bytes + self.index_bytes
    }
}

impl Store {
    /// The memory use of an unexpired item. Counts no access.
    pub fn footprint(&self, key: &Key<'_>, now_ms: u64) -> Option<Footprint> {
        self.peek(key, now_ms)?;
        let (_, entry) = self.find(key)?;
        let table = self.slot(key.keyspace, key.place)?.table(key.place.hash_high());
        Some(Footprint {
            record_bytes: self.log.record(entry.location())?.span().bytes() as u64,
            heap_bytes: self.heap_charge(entry.location()) as u64,
            index_bytes: table.line_bytes().div_ceil(table.len()) as u64,
        })
    }

    /// The bytes that evicting an item would free; 0 if there is none, or the policy does not evict it.
    pub fn evictable_bytes(&self, memory: &Memory, key: &Key<'_>) -> u64 {
        let Some((_, entry)) = self.find(key) else { return 0 };
        let location = entry.location();
        let record = self.log.record(location).filter(|_| memory.may_evict(self.log.chain_of(location).lifetime));
        record.map_or(0, |record| (record.span().bytes() + self.heap_charge(location)) as u64)
    }

    /// Bytes of the index of a keyspace: its slots and directories, and its tables' buckets.
    pub fn index_bytes(&self, keyspace: Keyspace) -> u64 {
        let Some(index) = self.keyspaces.get(usize::from(keyspace.0)) else { return 0 };
        let tables: usize = index.slots.iter().map(crate::index::SlotIndex::line_bytes).sum();
        (index.bytes + tables) as u64
    }
}
