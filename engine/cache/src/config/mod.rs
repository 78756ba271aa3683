//! Configuration: the settings that commands read, and the interface to all the settings of the process.
//!
//! `table.rs` declares each setting that the cache reads. The server's table includes that one, parses all settings,
//! and hands the cache a typed copy of its part through `Config`. Only CONFIG GET and CONFIG SET deal in text.

mod kind;
mod memory;
mod renames;
mod table;
mod values;

use keyspace::PackingLimits;

use crate::acl::{Acl, Users};

pub use kind::{
    Choice, Form, INT_MAX, Integer, InvalidValue, Kind, LONG_MAX, Named, PASSWORD_BYTES_MAX, SECRET_PLACEHOLDER,
    Secret, SecretText, Unsigned, YesNo, parse_unsigned,
};
pub use memory::{GIB, KIB, MEMORY_BYTES_MAX, MIB, Memory, MemoryLimit, format_bytes, memory_share, parse_bytes};
pub(crate) use renames::HIDDEN_MARK;
pub use renames::{RenameList, Renames};
pub use table::{CacheSettings, setting_name};
pub use values::{
    AnnouncedIp, DebugAccess, EndpointType, EventClassList, HOST_NAME_BYTES_MAX, HostName, Percentiles, Prefixes,
    PubsubDefault, SavePoint, SavePoints,
};

/// All settings of the process. Errors are complete error replies, without the leading `-`.
pub trait Config: Send {
    /// The current values of the settings that the cache reads, with host-dependent defaults such as `maxmemory` 0
    /// resolved.
    fn cache_settings(&self) -> CacheSettings;

    /// The names of all settings, in lower case.
    fn names(&self) -> &[&'static str];

    /// Formats a setting for CONFIG GET; `None` if the name is unknown or the value is not to be shown.
    fn get(&self, name: &str) -> Option<String>;

    /// Applies all `pairs` or none. The caller has checked that the names are known and distinct.
    fn set(&mut self, pairs: &[(&str, &str)]) -> Result<(), String>;

    /// Records the result of REPLICAOF in `replicaof`: "HOST PORT", or empty.
    fn note_primary(&mut self, _address: &str) {}

    /// Writes the current settings to the config file, for CONFIG REWRITE.
    fn rewrite(&mut self) -> Result<(), String> {
        Err("ERR The server is running without a config file".to_owned())
    }

    /// Connects to other servers with the TLS settings of the process, for MIGRATE.
    fn pipeline_sender(&self) -> Option<crate::outgoing::PipelineSender> {
        None
    }

    /// The users of the process. Each core calls it once.
    fn acl(&self) -> Acl {
        Acl::new(Users::default(), self.cache_settings().password())
    }

    /// Reads the users in `aclfile`, for ACL LOAD.
    fn read_acl_file(&self) -> Result<Users, String> {
        Err(NO_ACL_FILE.to_owned())
    }

    /// Writes the current users to `aclfile`, for ACL SAVE.
    fn write_acl_file(&self) -> Result<(), String> {
        Err(NO_ACL_FILE.to_owned())
    }
}

/// Redis's error reply to ACL LOAD and ACL SAVE without `aclfile`.
pub const NO_ACL_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want to specify \
                               users via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a \
                               Redis configuration file set) in order to store users in the Redis configuration.";

/// The configuration of a cache that runs without a server, as in tests and benchmarks. Any setting can be changed.
impl Config for CacheSettings {
    fn cache_settings(&self) -> CacheSettings {
        self.clone()
    }

    fn names(&self) -> &[&'static str] {
        CacheSettings::NAMES
    }

    fn get(&self, name: &str) -> Option<String> {
        self.format(name)
    }

    fn set(&mut self, pairs: &[(&str, &str)]) -> Result<(), String> {
        let mut changed = self.clone();
        for (name, text) in pairs {
            changed.parse(name, text).map_err(|error| set_failed(name, &error.reason))?;
        }
        *self = changed;
        Ok(())
    }
}

/// Redis's error reply for a CONFIG SET that fails because of the setting `name`.
pub fn set_failed(name: &str, reason: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

impl CacheSettings {
    /// True if cores keep hot key copies. A copy cannot know of a write that has its ticket and has not run yet.
    pub(crate) fn uses_copies(&self) -> bool {
        self.hotkeys_copies && !self.strict_order
    }

    /// `requirepass`, if it is set.
    #[inline]
    pub(crate) fn password(&self) -> Option<&str> {
        self.requirepass.expose()
    }

    /// The memory limit in bytes: `maxmemory`, or all of the host's memory if that is 0.
    pub(crate) fn memory_limit(&self, host_memory_bytes: u64) -> u64 {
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

    #[inline]
    pub(crate) fn hash_packing(&self) -> PackingLimits {
        packing(self.hash_max_listpack_entries, self.hash_max_listpack_value, 0)
    }

    #[inline]
    pub(crate) fn set_packing(&self) -> PackingLimits {
        packing(self.set_max_listpack_entries, self.set_max_listpack_value, self.set_max_intset_entries)
    }

    #[inline]
    pub(crate) fn sorted_set_packing(&self) -> PackingLimits {
        packing(self.zset_max_listpack_entries, self.zset_max_listpack_value, 0)
    }

    #[inline]
    pub(crate) fn stream_packing(&self) -> PackingLimits {
        packing(self.stream_node_max_entries, self.stream_node_max_bytes, 0)
    }

    /// Decodes `list-max-listpack-size`: an element count, or -1 to -5 for 4 KiB to 64 KiB.
    #[inline]
    pub(crate) fn list_packing(&self) -> PackingLimits {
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
