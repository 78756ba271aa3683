//! Memory accounting: bytes by purpose, and event counters.

use crate::log::ChainId;

/// Bytes in use, by kind.
#[derive(Clone, Default, Debug)]
pub(crate) struct Account {
    /// The bytes of live records and of the heap values that they refer to, per chain.
    pub(crate) chain_bytes: [u64; ChainId::COUNT],
    /// Heap values, also contained in `chain_bytes`.
    pub(crate) heap_bytes: u64,
    pub(crate) index_bytes: u64,
    pub(crate) wheel_bytes: u64,
    pub(crate) ghost_bytes: u64,
    pub(crate) other_bytes: u64,
    pub(crate) statistics: Statistics,
}

impl Account {
    /// Everything that counts against the limit.
    #[inline]
    pub(crate) fn charged(&self) -> u64 {
        self.chain_bytes.iter().sum::<u64>() + self.index_bytes + self.wheel_bytes + self.ghost_bytes + self.other_bytes
    }

    /// The total length of the live records, without their heap values.
    #[inline]
    pub(crate) fn live_bytes(&self) -> u64 {
        self.chain_bytes.iter().sum::<u64>() - self.heap_bytes
    }
}

/// Event counters since startup.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Statistics {
    /// Live items that were evicted.
    pub evicted_items: u64,
    /// Expired items removed by the timer wheel, or found expired during eviction.
    pub expired_items: u64,
    /// Records copied within their chain to free their segment.
    pub compacted_items: u64,
    /// Records that eviction spared and copied to the head of the main queue.
    pub kept_items: u64,
    /// Writes that had to reclaim on the spot because no segment was free.
    pub stalls: u64,
    /// Most index entries that one insert moved.
    pub entries_moved_max: u64,
}

/// A snapshot of [`Memory`](crate::Memory), in bytes and segments.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Usage {
    /// The total length of the live records, without their heap values.
    pub live_bytes: u64,
    /// The rest of the segments in use: dead records, unwritten and unusable ends.
    pub dead_bytes: u64,
    /// Values outside the segments, rounded as the allocator does.
    pub heap_bytes: u64,
    /// Index tables, and secondary indexes.
    pub index_bytes: u64,
    /// Timer wheels.
    pub wheel_bytes: u64,
    /// Ghost table.
    pub ghost_bytes: u64,
    /// Bytes charged from outside the stores, such as connection buffers.
    pub other_bytes: u64,
    /// Records and heap values in the small queue.
    pub small_bytes: u64,
    /// Records and heap values in the main queue.
    pub main_bytes: u64,
    /// Everything that counts against the limit.
    pub charged_bytes: u64,
    /// The limit that was set, divided by the number of cores.
    pub limit_bytes: u64,
    /// This core's quota of the limit, less the amount by which resident memory exceeds the accounted bytes.
    pub effective_limit_bytes: u64,
    /// The charged bytes at which eviction starts.
    pub threshold_bytes: u64,
    /// Size of a segment.
    pub segment_bytes: u64,
    /// Segments with records.
    pub segments_used: u64,
    /// Free segments whose pages are still resident.
    pub segments_retained: u64,
    /// The maximum number of record segments that the limit currently allows.
    pub segments_allowed: u64,
    /// Heap values are being moved.
    pub is_defragmenting: bool,
    /// Event counters since startup.
    pub statistics: Statistics,
}
