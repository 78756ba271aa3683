//! Stores values in RDB format, for snapshot loading, full syncs, RESTORE and slot migration.
//!
//! ```text
//! chunk, chunk, ... --> Decoder, charged as it grows --last chunk--> item in its shard
//! ```
//!
//! The server reads the files and sockets, and splits their content into keys and chunks.

use interface::payload::with_value;
use item::{Fields, KEY_BYTES_MAX, Marks};
use keyspace::Built;
use keyspace::rdb::{self, DecodeOptions, Decoder, FileEntry};

use crate::dispatch::Cache;

/// A key read from an RDB file.
#[derive(Clone, Copy)]
pub struct LoadedItem<'a> {
    /// The key.
    pub key: &'a [u8],
    /// When it expires, in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
    /// Pinion's own metadata for the key.
    pub notes: &'a rdb::KeyAux,
    /// The encoded value, or its last chunk.
    pub value: &'a [u8],
}

/// The result of loading a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadOutcome {
    /// The key was stored.
    Stored,
    /// It had expired, or was an empty collection.
    Expired,
    /// The value is a string of this many bytes, which is too long for the memory limit.
    ValueTooLong(usize),
    /// Memory is full, and nothing can be evicted.
    NoRoom,
    /// The key exceeds the maximum key length.
    KeyTooLong,
    /// The value is corrupt or has an unsupported type.
    Unreadable,
}

/// A value that is being loaded in chunks.
#[derive(Default)]
pub struct PartialValue {
    decoder: Option<Decoder>,
    /// The value exceeds the host's memory, so its remaining chunks are dropped.
    is_too_large: bool,
}

impl Cache {
    /// Decodes a chunk of a value, other than the last.
    pub fn load_chunk(&mut self, partial: &mut PartialValue, chunk: &[u8]) {
        if partial.is_too_large {
            return;
        }
        let decoder = feed(self, partial.decoder.take(), chunk, load_time_ms(self));
        self.shards.charge_partial_value(decoder.held_bytes());
        partial.is_too_large = is_host_full(self);
        partial.decoder = (!partial.is_too_large).then_some(decoder);
    }

    /// The longest string that is loaded. It is far above the limit for clients, because `maxmemory` may have been
    /// higher when the string was written.
    pub fn loaded_bytes_max(&self) -> usize {
        usize::try_from(self.shards.memory().limit() / 4 * 3).unwrap_or(usize::MAX)
    }

    /// Stores a loaded key, replacing any existing value. The key's shard must be here.
    pub fn load(&mut self, partial: &mut PartialValue, database: usize, item: LoadedItem<'_>) -> LoadOutcome {
        if item.notes.dictionary.is_none() {
            return self.store_loaded(partial, database, item);
        }
        self.shards.choose_dictionary(item.key, item.notes.dictionary);
        let outcome = self.store_loaded(partial, database, item);
        self.shards.choose_dictionary(item.key, None);
        outcome
    }

    fn store_loaded(&mut self, partial: &mut PartialValue, database: usize, item: LoadedItem<'_>) -> LoadOutcome {
        let LoadedItem { key, expires_at_ms, notes, value } = item;
        let (now_ms, PartialValue { decoder, is_too_large }) = (load_time_ms(self), std::mem::take(partial));
        if decoder.is_some() || is_too_large {
            self.shards.charge_partial_value(0);
        }
        if key.len() > KEY_BYTES_MAX {
            return LoadOutcome::KeyTooLong;
        }
        if expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            return LoadOutcome::Expired;
        }
        if is_too_large {
            return LoadOutcome::NoRoom;
        }
        let built = match feed(self, decoder, value, now_ms).finish() {
            None => return LoadOutcome::Unreadable,
            Some(Built::String(bytes)) if bytes.len() > self.loaded_bytes_max() => {
                return LoadOutcome::ValueTooLong(bytes.len());
            }
            Some(built) => built,
        };
        let is_host_full = is_host_full(self);
        // Without a tier, a primary keeps the SSD's items as long as they displace no others.
        let is_for_ssd = notes.is_on_ssd
            && (self.has_tiers() || self.is_replica() || !self.shards.memory().has_room() || is_host_full);
        let block = Marks::of_copy(&notes.marks).write(&mut self.dataset.scratch);
        if is_for_ssd {
            let fields = Fields { flags: notes.flags, block, ..Fields::until(expires_at_ms) };
            self.dataset.shards.load_on_ssd(database, key, built, fields);
            return LoadOutcome::Stored;
        }
        let stored = with_value(built, |value, class| {
            let fields = Fields { class, flags: notes.flags, block, ..Fields::until(expires_at_ms) };
            !is_host_full && self.dataset.shards.load(database, key, value, fields)
        });
        stored
            .map_or(LoadOutcome::Expired, |is_stored| if is_stored { LoadOutcome::Stored } else { LoadOutcome::NoRoom })
    }

    /// Loads a whole RDB file. Requires all shards. Returns the database that is selected for the commands after it.
    ///
    /// # Errors
    /// Describes what could not be read or stored, and its position in the file.
    pub fn load_file(&mut self, file: impl std::io::Read) -> Result<u64, String> {
        let mut parts = rdb::FileParser::new(file).map_err(|fault| fault.to_string())?;
        let mut database = 0;
        while let Some(part) = parts.next().map_err(|fault| format!("{fault} {}", parts.location()))? {
            match part {
                FileEntry::Database(number) => database = number as usize,
                FileEntry::Item { key, expires_at_ms, notes, value } => {
                    let item = LoadedItem { key: &key, expires_at_ms, notes: &notes, value: &value };
                    let loaded = self.load(&mut PartialValue::default(), database, item);
                    if !matches!(loaded, LoadOutcome::Stored | LoadOutcome::Expired) {
                        return Err(format!("{loaded:?} {}", parts.location()));
                    }
                }
                FileEntry::Dictionaries(update) => self.shards.follow_dictionaries(&update),
                FileEntry::Index { database, definition } => {
                    self.load_index(database, &keyspace::load_index(&definition)?);
                }
                FileEntry::Library(_) | FileEntry::Module { .. } => {}
            }
        }
        Ok(parts.stream_database())
    }
}

fn feed(cache: &Cache, decoder: Option<Decoder>, chunk: &[u8], now_ms: u64) -> Decoder {
    let Some(mut decoder) = decoder else {
        let target = DecodeOptions { now_ms, seed: cache.shards.seed(), limits: &|kind| cache.packing_limits(kind) };
        return Decoder::begin(chunk, target);
    };
    decoder.feed(chunk);
    decoder
}

/// The time, in Unix milliseconds, against which loaded keys are checked for expiry. It is 0 on a replica, which keeps
/// expired keys until its primary deletes them.
fn load_time_ms(cache: &Cache) -> u64 {
    if cache.is_replica() { 0 } else { cache.now.unix_ms }
}

/// True if the process has no room for more loaded data. As in Redis, a load may exceed `maxmemory`, but not the host's
/// memory.
fn is_host_full(cache: &Cache) -> bool {
    let memory = cache.shards.memory();
    let bytes_max = memory.limit().max(cache.host_memory_bytes);
    // Unless some core exceeds an even share, the sum cannot exceed the whole.
    memory.charged_bytes() > bytes_max / cache.shards.core_count() as u64 && memory.process_bytes() > bytes_max
}
