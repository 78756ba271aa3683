//! Stores values in RDB format, for snapshot loading, full syncs, RESTORE and slot migration.
//!
//! ```text
//! chunk, chunk, ... --> Decoder, charged as it grows --last chunk--> item in its shard
//! ```
//!
//! The server reads the files and sockets, and splits their content into keys and chunks.

use item::{Class, Fields, KEY_BYTES_MAX, Key, Marks};
use keyspace::rdb::{self, DecodeOptions, Decoder, FileEntry};
use keyspace::{Built, Change, PackingLimits, Stepper, Type};
use l1::{ObjectCell, Policy, Put, Value};

use crate::dispatch::{Cache, Dataset, collections};
use crate::error::CommandError;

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
            self.dataset.shards.load_on_ssd(database, key, &built, fields);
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
                FileEntry::Library(_) | FileEntry::Module { .. } => {}
            }
        }
        Ok(parts.stream_database())
    }
}

/// Decodes the values of DUMP payloads. It borrows nothing, so it can be used in steps.
#[derive(Clone, Copy)]
pub(crate) struct PayloadDecoder {
    now_ms: u64,
    seed: u64,
    limits: [(Type, PackingLimits); 5],
}

impl PayloadDecoder {
    /// A decoder with the settings of `dataset`, which drops the fields that have expired by `now_ms`.
    pub fn new(dataset: &Dataset, now_ms: u64) -> PayloadDecoder {
        let kinds = [Type::Hash, Type::Set, Type::SortedSet, Type::List, Type::Stream];
        let limits = kinds.map(|kind| (kind, collections::packing_limits(dataset, kind)));
        PayloadDecoder { now_ms, seed: dataset.shards.seed(), limits }
    }

    /// Decodes a payload without its footer.
    ///
    /// # Errors
    /// The value is corrupt or a collection that was dumped empty, or it takes more than `bytes_max`.
    pub fn decode(&self, value: &[u8], bytes_max: usize, stepper: &Stepper<'_>) -> Result<Built, CommandError> {
        const BAD_DATA: CommandError = CommandError::text("ERR Bad data format");
        let limits = &|kind| self.limits.iter().find(|(of, _)| *of == kind).map_or(PackingLimits::NONE, |it| it.1);
        let target = DecodeOptions { now_ms: self.now_ms, seed: self.seed, limits };
        let decoder = Decoder::begin_within(value, target, bytes_max, stepper);
        if decoder.is_too_large() {
            return Err(CommandError::NO_ROOM);
        }
        let built = decoder.finish().ok_or(BAD_DATA)?;
        if matches!(built, Built::Empty) && rdb::is_empty_collection(value) { Err(BAD_DATA) } else { Ok(built) }
    }
}

/// The most memory that a client's new value for `key` may take. It is built before anything is evicted for it, so it
/// gets the free memory, and as much again as the largest string if that can be evicted.
pub(crate) fn decoded_bytes_max(dataset: &Dataset, key: &Key<'_>) -> usize {
    /// Small values are always decoded, and admitted or refused when they are stored.
    const BYTES_MIN: u64 = 1 << 20;
    let memory = dataset.shards.memory();
    let replaced_bytes = dataset.shards.footprint(key).map_or(0, |footprint| footprint.heap_bytes);
    let (free_bytes, value_bytes) = (memory.free_bytes(), memory.value_bytes_max());
    let may_exceed = memory.is_in_operation() || memory.policy() != Policy::NoEviction;
    let bytes = free_bytes + replaced_bytes + if may_exceed { value_bytes } else { 0 };
    usize::try_from(bytes.max(BYTES_MIN)).unwrap_or(usize::MAX)
}

/// Stores a decoded value for a command, or removes the key if the value is empty or has expired.
pub(crate) fn store_decoded(
    dataset: &mut Dataset,
    key: Key<'_>,
    built: Built,
    fields: Fields<'_>,
) -> Result<(), CommandError> {
    let has_expired = fields.expires_at_ms.is_some_and(|at_ms| at_ms <= dataset.now.unix_ms);
    let built = if has_expired { Built::Empty } else { built };
    let stored = with_value(built, |value, class| {
        dataset.commit(Change::Put { key, put: Put { value, fields: Fields { class, ..fields } } })
    });
    stored.unwrap_or_else(|| dataset.commit(Change::Remove { key })).map(drop)
}

fn feed(cache: &Cache, decoder: Option<Decoder>, chunk: &[u8], now_ms: u64) -> Decoder {
    let Some(mut decoder) = decoder else {
        let target = DecodeOptions {
            now_ms,
            seed: cache.shards.seed(),
            limits: &|kind| collections::packing_limits(cache, kind),
        };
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

/// Passes a decoded value to `store` in the form that shards take. `None` if the value is empty.
fn with_value<T>(built: Built, store: impl FnOnce(Value<'_>, Class) -> T) -> Option<T> {
    /// Strings of at least this size keep their allocation, since a copy would briefly double their memory.
    const KEPT_BYTES_MIN: usize = 1 << 20;
    Some(match built {
        Built::Empty => return None,
        Built::String(bytes) if bytes.len() >= KEPT_BYTES_MIN => store(Value::Large(bytes.into()), Class::String),
        Built::String(bytes) => store(Value::Inline(&bytes), Class::String),
        Built::Packed(bytes) => store(Value::Inline(&bytes), Class::Packed),
        Built::Object(object) => store(Value::Object(&ObjectCell::new(object)), Class::Object),
    })
}
