//! The interface to all the settings of the process.
//!
//! The server's table of settings includes that of `CacheSettings`. The server parses all settings, and hands the cache
//! a typed copy of its part through `Config`. Only CONFIG GET and CONFIG SET deal in text.

pub use interface::config::*;

use crate::acl::{Acl, Users};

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
