//! `Dataset`: a core's keys, and what commands need to read and change them.
//!
//! A handler that takes a `Dataset` instead of the `Cache` cannot reach sessions, users, pub/sub, scripts, replication
//! or the cluster. Those learn of its changes from the shards' observers.

pub(crate) mod collections;
mod modules;
pub mod payload;
pub mod steps;
pub(crate) mod strings;

use item::Key;
use keyspace::{Change, Lendable, Shards};
use l1::Item;
use protocol::Arg;

use crate::config::CacheSettings;
use crate::dataset::steps::LongWork;
use crate::error::CommandError;
use crate::modes::{Modes, cache_mode, read_mode};
use crate::time::Now;

/// The part of a core that data commands see.
pub struct Dataset {
    /// This core's shards, and any that it has borrowed.
    pub shards: Lendable,
    /// The time of the tick.
    pub now: Now,
    /// This core's copy of the settings.
    pub settings: CacheSettings,
    /// The hits and misses of read commands.
    pub reads: ReadCounts,
    /// Keys may be on an SSD or in an origin, so a key may be in memory only for the moment.
    pub has_outside_keys: bool,
    /// Commands that run in steps.
    pub long: LongWork,
    /// A reusable buffer for building values; unused between commands.
    pub scratch: Vec<u8>,
    /// Bits of `cache_mode`; usually none.
    pub modes: Modes,
    /// Bits of `read_mode`; usually none.
    pub read_modes: Modes,
    /// Whether the running script or transaction may use memory.
    pub verdict: Verdict,
    /// The running command is a read that waits if its reply turns out large. It clears this if so.
    pub is_trying_read: bool,
    /// The real time in Unix milliseconds, saved here while the primary's commands run with the clock set to 0.
    pub clock_ms_of_primary: u64,
}

/// How many keys that read commands have asked for existed, and how many did not.
#[derive(Clone, Copy, Debug, Default)]
#[allow(missing_docs, reason = "the names are those of INFO")]
pub struct ReadCounts {
    pub hits: u64,
    pub misses: u64,
}

/// Whether the running script or transaction may use memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// No transaction is running, and no command of a script.
    #[default]
    None,
    /// A transaction has changed nothing so far, and has not asked for memory.
    Undecided,
    /// It has passed the check or begun to write, and is not checked again.
    Granted,
    /// A script in a transaction was refused before anything had changed.
    Refused,
}

impl Dataset {
    /// Wraps the shards of a core.
    pub fn new(shards: Shards, settings: CacheSettings) -> Dataset {
        Dataset {
            shards: Lendable::new(shards),
            now: Now::default(),
            settings,
            reads: ReadCounts::default(),
            has_outside_keys: false,
            long: LongWork::default(),
            scratch: Vec::new(),
            modes: Modes::default(),
            read_modes: Modes::default(),
            verdict: Verdict::None,
            is_trying_read: false,
            clock_ms_of_primary: 0,
        }
    }

    /// True while a command of the primary or the AOF runs.
    #[inline]
    pub fn is_replaying(&self) -> bool {
        self.now.unix_ms == 0
    }

    /// True if this server is a replica.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.modes.any(cache_mode::REPLICA)
    }

    /// The wall-clock time in Unix milliseconds. Unlike `now.unix_ms`, which is set to 0 while the primary's commands
    /// run, it is always valid.
    #[inline]
    pub fn clock_ms(&self) -> u64 {
        if self.is_replaying() { self.clock_ms_of_primary } else { self.now.unix_ms }
    }

    /// True in cluster mode.
    #[inline]
    pub fn is_clustered(&self) -> bool {
        self.modes.any(cache_mode::CLUSTERED)
    }

    /// The largest value that can ever be stored, in bytes. Larger values fail with OOM.
    pub fn value_bytes_max(&self) -> usize {
        usize::try_from(self.shards.memory().value_bytes_max()).unwrap_or(usize::MAX)
    }

    /// The longest string that a command may create, in bytes: `proto-max-bulk-len`. A replica also accepts anything
    /// that fits in memory from its primary.
    pub fn string_bytes_max(&self) -> usize {
        if self.is_replica() && self.is_replaying() {
            self.value_bytes_max().max(self.settings.proto_max_bulk_len as usize)
        } else {
            self.settings.proto_max_bulk_len as usize
        }
    }

    /// Applies a change to an item.
    #[inline]
    pub fn commit(&mut self, change: Change<'_>) -> Result<bool, CommandError> {
        let value_bytes = if let Change::Put { put, .. } = &change { put.value.len() } else { 0 };
        self.shards.commit(change).map_err(|_| self.refusal_of(value_bytes))
    }

    /// The error for a value that was refused for lack of memory.
    #[cold]
    fn refusal_of(&self, value_bytes: usize) -> CommandError {
        let bytes_max = self.value_bytes_max();
        if value_bytes > bytes_max { CommandError::too_long(bytes_max) } else { CommandError::NO_ROOM }
    }

    /// Looks a key up for a read command. Counts an access, and a hit or miss.
    #[inline(always)]
    pub fn read(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if !self.read_modes.is_empty() || self.shards.is_expiry_stopped() {
            return read_slow(self, key);
        }
        self.shards.sample_read(key);
        let item = self.shards.get(key);
        match item {
            Some(_) => self.reads.hits += 1,
            None => self.reads.misses += 1,
        }
        item
    }

    /// Counts an access to a key that a write command has looked at. A change counts by itself.
    /// Returns whether the key exists.
    pub fn touch(&mut self, key: &Key<'_>) -> bool {
        match self.read_modes.any(read_mode::NO_TOUCH) {
            true => self.shards.peek_stored(key).is_some(),
            false => self.shards.get(key).is_some(),
        }
    }

    /// Reads a key as an access, even under CLIENT NO-TOUCH. Returns whether it exists.
    pub fn always_touch(&mut self, key: &Key<'_>) -> bool {
        let is_no_touch = self.read_modes.any(read_mode::NO_TOUCH);
        self.read_modes.set(read_mode::NO_TOUCH, false);
        let exists = self.read(key).is_some();
        self.read_modes.set(read_mode::NO_TOUCH, is_no_touch);
        exists
    }

    /// Looks a key up and counts a hit or miss, but no access.
    pub fn peek(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.shards.is_expiry_stopped() {
            self.shards.expire_key(key);
        }
        if !self.read_modes.is_empty() {
            notify_miss(self, key);
        }
        self.shards.sample_read(key);
        self.shards.refresh_compression();
        let item = self.shards.peek(key);
        match item {
            Some(_) => self.reads.hits += 1,
            None => self.reads.misses += 1,
        }
        item
    }

    /// Sets the event name for the further changes of the running command.
    #[inline]
    pub fn set_event_name(&mut self, name: &'static str) {
        if self.shards.observers.is_recorded() {
            self.shards.set_event_name(name);
        }
    }

    /// Records an event in addition to, or instead of, those of the command's changes.
    #[inline]
    pub fn notify(&mut self, key: &Key<'_>, name: &'static str) {
        if self.shards.observers.is_recorded() && self.shards.observers.interest().commands {
            self.shards.notify(key, name);
        }
    }

    /// Removes a key after a command has removed its last element.
    pub fn remove_emptied(&mut self, key: &Key<'_>) -> Result<(), CommandError> {
        if self.shards.observers.is_recorded() && self.shards.peek_stored(key).is_some() {
            self.notify(key, self.shards.event_name());
        }
        self.commit(Change::Remove { key: *key }).map(drop)
    }

    /// Runs writes that must all succeed or all fail. They are not checked against the memory limit, so `writes` calls
    /// an `admit_` function first, unless it only moves data.
    pub fn as_one_operation<T>(&mut self, writes: impl FnOnce(&mut Dataset) -> T) -> T {
        self.shards.begin_operation();
        let result = writes(self);
        self.shards.end_operation();
        result
    }

    /// Checks that strings can be stored under all these keys.
    pub fn admit_strings<'a>(&mut self, pairs: impl Iterator<Item = (&'a [u8], Arg<'a>)>) -> Result<(), CommandError> {
        let (mut bytes, value_bytes_max) = (0, self.value_bytes_max());
        for (key, value) in pairs {
            if value.bytes().len() > value_bytes_max {
                return Err(CommandError::too_long(value_bytes_max));
            }
            bytes += self.shards.cost_of(key.len(), value.bytes().len());
        }
        if self.verdict == Verdict::Granted || self.shards.has_ample_room(bytes) {
            return Ok(());
        }
        Ok(self.shards.admit(bytes, &[])?)
    }
}

/// The slow path of `read`: CLIENT NO-TOUCH, key-miss notifications, or active expiry turned off.
#[cold]
fn read_slow<'c>(dataset: &'c mut Dataset, key: &Key<'_>) -> Option<Item<'c>> {
    if dataset.read_modes.any(read_mode::NO_TOUCH) {
        return dataset.peek(key);
    }
    if dataset.shards.is_expiry_stopped() {
        dataset.shards.expire_key(key);
    }
    notify_miss(dataset, key);
    dataset.shards.sample_read(key);
    let item = dataset.shards.get(key);
    match item {
        Some(_) => dataset.reads.hits += 1,
        None => dataset.reads.misses += 1,
    }
    item
}

/// Records a `keymiss` event if the key does not exist.
fn notify_miss(dataset: &mut Dataset, key: &Key<'_>) {
    if dataset.read_modes.any(read_mode::NOTIFY_MISSES) && dataset.shards.peek_stored(key).is_none() {
        dataset.shards.notify(key, "keymiss");
    }
}
