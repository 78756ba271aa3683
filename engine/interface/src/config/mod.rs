//! The settings that commands read, which `table.rs` declares, and the kinds of values that settings have.

mod kind;
mod memory;
mod renames;
mod table;
mod values;

use keyspace::PackingLimits;

pub use kind::{
    Choice, Form, INT_MAX, Integer, InvalidValue, Kind, LONG_MAX, Named, PASSWORD_BYTES_MAX, SECRET_PLACEHOLDER,
    Secret, SecretText, Unsigned, YesNo, parse_unsigned,
};
pub use memory::{GIB, KIB, MEMORY_BYTES_MAX, MIB, Memory, MemoryLimit, format_bytes, memory_share, parse_bytes};
pub use renames::HIDDEN_MARK;
pub use renames::{RenameList, Renames};
pub use table::{CacheSettings, setting_name};
pub use values::{
    AnnouncedIp, DebugAccess, EndpointType, EventClassList, HOST_NAME_BYTES_MAX, HostName, Percentiles, Prefixes,
    PubsubDefault, SavePoint, SavePoints,
};

impl CacheSettings {
    /// True if cores keep hot key copies. A copy cannot know of a write that has its ticket and has not run yet.
    pub fn uses_copies(&self) -> bool {
        self.hotkeys_copies && !self.strict_order
    }

    /// `requirepass`, if it is set.
    #[inline]
    pub fn password(&self) -> Option<&str> {
        self.requirepass.expose()
    }

    /// The memory limit in bytes: `maxmemory`, or all of the host's memory if that is 0.
    pub fn memory_limit(&self, host_memory_bytes: u64) -> u64 {
        if self.maxmemory == 0 { host_memory_bytes } else { self.maxmemory }
    }

    /// The effective `script-memory-limit`, in bytes.
    pub fn script_limit(&self, host_memory_bytes: u64) -> u64 {
        /// The default is this fraction of `maxmemory`, but enough for scripts that read tens of megabytes.
        const DIVISOR: u64 = 8;
        const WANTED_BYTES_MIN: u64 = 128 << 20;
        /// It is lowered to this fraction of the host's remaining memory, in which `script_bytes_max` then fits.
        const REST_DIVISOR: u64 = 4;
        const BYTES_MIN: u64 = 4 << 20;
        let limit = self.memory_limit(host_memory_bytes);
        let wanted = (limit / DIVISOR).max(WANTED_BYTES_MIN);
        match (self.script_memory_limit, host_memory_bytes.saturating_sub(limit)) {
            (0, 0) => wanted,
            (0, rest) => wanted.min(rest / REST_DIVISOR).max(BYTES_MIN),
            (bytes, _) => bytes,
        }
    }

    /// The most memory that scripts take: a script that has written, and loaded and cached code.
    pub fn script_bytes_max(&self, host_memory_bytes: u64) -> u64 {
        let limit = self.script_limit(host_memory_bytes);
        2 * limit + limit / 2 + limit / 8
    }

    /// The largest hash that stays packed.
    #[inline]
    pub fn hash_packing(&self) -> PackingLimits {
        packing(self.hash_max_listpack_entries, self.hash_max_listpack_value, 0)
    }

    /// The largest set that stays packed.
    #[inline]
    pub fn set_packing(&self) -> PackingLimits {
        packing(self.set_max_listpack_entries, self.set_max_listpack_value, self.set_max_intset_entries)
    }

    /// The largest sorted set that stays packed.
    #[inline]
    pub fn sorted_set_packing(&self) -> PackingLimits {
        packing(self.zset_max_listpack_entries, self.zset_max_listpack_value, 0)
    }

    /// The largest block of a stream.
    #[inline]
    pub fn stream_packing(&self) -> PackingLimits {
        packing(self.stream_node_max_entries, self.stream_node_max_bytes, 0)
    }

    /// Decodes `list-max-listpack-size`: an element count, or -1 to -5 for 4 KiB to 64 KiB.
    #[inline]
    pub fn list_packing(&self) -> PackingLimits {
        match self.list_max_listpack_size {
            count @ 0.. => packing(count.max(1).unsigned_abs(), 8 * KIB, 0),
            power => packing(u64::MAX, (2 * KIB) << power.unsigned_abs().min(5), 0),
        }
    }
}

#[inline]
fn packing(count: u64, bytes: u64, numbers: u64) -> PackingLimits {
    PackingLimits { count: count as usize, bytes: bytes as usize, numbers: numbers as usize }
}
