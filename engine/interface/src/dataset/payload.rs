//! Decodes DUMP payloads, and stores decoded values.

use item::{Class, Fields, Key};
use keyspace::rdb::{self, DecodeOptions, Decoder};
use keyspace::{Built, Change, PackingLimits, Stepper, Type};
use l1::{ObjectCell, Policy, Put, Value};

use crate::dataset::Dataset;
use crate::error::CommandError;

/// Decodes the values of DUMP payloads. It borrows nothing, so it can be used in steps.
#[derive(Clone, Copy)]
pub struct PayloadDecoder {
    now_ms: u64,
    seed: u64,
    limits: [(Type, PackingLimits); 5],
}

impl PayloadDecoder {
    /// A decoder with the settings of `dataset`, which drops the fields that have expired by `now_ms`.
    pub fn new(dataset: &Dataset, now_ms: u64) -> PayloadDecoder {
        let kinds = [Type::Hash, Type::Set, Type::SortedSet, Type::List, Type::Stream];
        let limits = kinds.map(|kind| (kind, dataset.packing_limits(kind)));
        PayloadDecoder { now_ms, seed: dataset.shards.seed(), limits }
    }

    /// Decodes a payload without its footer.
    ///
    /// # Errors
    /// The value is corrupt or a collection that was dumped empty, or it takes more than `bytes_max`.
    pub fn decode(&self, value: &[u8], bytes_max: usize, stepper: &Stepper<'_>) -> Result<Built, CommandError> {
        const BAD_DATA: CommandError = CommandError::text("ERR Bad data format");
        if let Some(name) = rdb::unreadable_module(value) {
            return Err(CommandError::new(format!("ERR Bad data format: Pinion cannot read the module type {name}")));
        }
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
pub fn decoded_bytes_max(dataset: &Dataset, key: &Key<'_>) -> usize {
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
pub fn store_decoded(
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

/// Passes a decoded value to `store` in the form that shards take. `None` if the value is empty.
pub fn with_value<T>(built: Built, store: impl FnOnce(Value<'_>, Class) -> T) -> Option<T> {
    Some(match built {
        Built::Empty => return None,
        Built::String(bytes) => with_bytes(bytes, |value| store(value, Class::String)),
        Built::Packed(bytes) => with_bytes(bytes, |value| store(value, Class::Packed)),
        Built::Object(object) => store(Value::Object(&ObjectCell::new(object)), Class::Object),
    })
}

/// Passes bytes to `store`. Many keep their allocation, since a copy would briefly double their memory.
#[inline]
pub(super) fn with_bytes<T>(bytes: Vec<u8>, store: impl FnOnce(Value<'_>) -> T) -> T {
    const KEPT_BYTES_MIN: usize = 1 << 20;
    const EXACT_BYTES_MIN: usize = 32 << 10;
    let is_kept = bytes.len() >= if bytes.len() == bytes.capacity() { EXACT_BYTES_MIN } else { KEPT_BYTES_MIN };
    if is_kept { store(Value::Large(bytes.into())) } else { store(Value::Inline(&bytes)) }
}
