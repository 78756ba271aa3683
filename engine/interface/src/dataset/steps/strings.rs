//! Reads of many strings, a slice of the keys per loan.
//!
//! All cores log the keys that change meanwhile, and each slice first reads those again. So does the last run of the
//! handler, and the values are then those of that instant.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use item::{Key, Keyspace};
use keyspace::{KeyLog, Stepper};
use protocol::Reply;

use super::{Cost, SplitIndex, reply_in_steps};
use crate::dataset::Dataset;
use crate::dataset::strings::{Found, Text};
use crate::error::CommandError;

/// Up to this many keys are read at once, which takes up to about 250 us.
pub const AT_ONCE_KEYS_MAX: usize = 1024;
/// A slice reads so many keys, or copies so many bytes.
pub const SLICE_KEYS: usize = 512;
/// A slice ends once it has copied this many bytes.
pub const SLICE_BYTES: usize = 128 * 1024;
/// Chunks double in size up to this, so they are few, and the allocator frees each in steps.
const CHUNK_BYTES_MAX: usize = 1 << 30;
/// The keys whose cache misses overlap.
pub const PREFETCHED_KEYS: usize = 32;

/// The strings that a command has read.
#[derive(Default)]
pub struct Strings {
    /// Each value, with its expiry time in Unix milliseconds.
    values: Vec<(Value, u64)>,
    chunks: Vec<Vec<u8>>,
    large: Vec<Bytes>,
    /// The size of all values, including those that were read again.
    bytes: usize,
    /// The part of that in `chunks`.
    pub copied_bytes: usize,
}

#[derive(Clone)]
enum Value {
    Missing,
    /// The number of a chunk, and a part of it.
    Copied(u32, Range<u32>),
    Large(u32),
}

impl Strings {
    /// Room for `count` values.
    pub fn with_capacity(count: usize) -> Strings {
        Strings { values: Vec::with_capacity(count), ..Strings::default() }
    }

    /// The values in order, whether or not they have expired.
    pub fn iter(&self) -> impl Iterator<Item = Option<&[u8]>> {
        self.values.iter().map(|(value, _)| match value {
            Value::Missing => None,
            Value::Copied(chunk, part) => Some(&self.chunks[*chunk as usize][part.start as usize..part.end as usize]),
            Value::Large(number) => Some(&self.large[*number as usize][..]),
        })
    }

    /// Replies with the values as they are at `now_ms`.
    pub fn reply(self, now_ms: u64, reply: &mut Reply<'_>) -> Result<(), CommandError> {
        let count = self.values.len();
        reply_in_steps(reply, &[], Cost { own_bytes: self.bytes, ..Cost::of(count) }, move |_, out| {
            out.array(count);
            (0..count).try_for_each(|at| {
                self.write(at, now_ms, out);
                out.check(CommandError::REPLY_TOO_LARGE)
            })
        })
    }

    /// Appends a value that does not expire. `large` is its own allocation, if it has one.
    pub fn push(&mut self, bytes: Option<&[u8]>, large: Option<&Bytes>) {
        let value = bytes.map_or(Value::Missing, |bytes| self.store(bytes, large));
        self.values.push((value, u64::MAX));
    }

    /// The memory in use, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.copied_bytes + size_of_val(&self.values[..]) + size_of_val(&self.large[..])
    }

    fn write(&self, at: usize, now_ms: u64, reply: &mut Reply<'_>) {
        match &self.values[at] {
            (Value::Copied(chunk, part), until_ms) if now_ms < *until_ms => {
                reply.bulk(&self.chunks[*chunk as usize][part.start as usize..part.end as usize]);
            }
            (Value::Large(number), until_ms) if now_ms < *until_ms => reply.large(&self.large[*number as usize]),
            (Value::Missing | Value::Copied(..) | Value::Large(_), _) => reply.null(),
        }
    }

    fn keep(&mut self, text: Option<Text<'_>>) -> (Value, u64) {
        let Some(Text { bytes, large, record }) = text else { return (Value::Missing, 0) };
        (self.store(bytes, large), record.expires_at_ms().unwrap_or(u64::MAX))
    }

    fn store(&mut self, bytes: &[u8], large: Option<&Bytes>) -> Value {
        self.bytes += bytes.len();
        if let Some(large) = large {
            self.large.push(large.clone());
            return Value::Large(self.large.len() as u32 - 1);
        }
        self.copied_bytes += bytes.len();
        if self.chunks.last().is_none_or(|chunk| chunk.len() + bytes.len() > chunk.capacity()) {
            self.chunks.push(Vec::with_capacity(self.copied_bytes.clamp(SLICE_BYTES, CHUNK_BYTES_MAX)));
        }
        let number = self.chunks.len() - 1;
        let chunk = &mut self.chunks[number];
        chunk.extend_from_slice(bytes);
        Value::Copied(number as u32, (chunk.len() - bytes.len()) as u32..chunk.len() as u32)
    }
}

/// A read in progress. Its keys are the arguments of its request.
pub struct Reading {
    /// The keys that have changed since the last slice.
    pub log: Arc<KeyLog>,
    keyspace: Keyspace,
    count: usize,
    /// The most that the values may take.
    room_bytes: usize,
    strings: Strings,
    /// For each hash, the number of the last key that has been read.
    numbers: SplitIndex<(u64, usize)>,
    /// For each key, the number of the one before it with the same hash, or else its own.
    earlier: Vec<usize>,
    /// The values are of no use, and the command has to run at once.
    pub has_failed: bool,
}

impl Reading {
    /// A read of `count` keys, whose values may take `room_bytes`.
    pub fn new(keyspace: Keyspace, count: usize, room_bytes: usize) -> Reading {
        let strings = Strings::with_capacity(count);
        let (numbers, earlier) = (SplitIndex::new(count, &Stepper::at_once()), Vec::with_capacity(count));
        Reading { log: Arc::default(), keyspace, count, room_bytes, strings, numbers, earlier, has_failed: false }
    }

    /// True if no slice is left.
    pub fn has_ended(&self) -> bool {
        self.has_failed || self.strings.values.len() == self.count
    }

    /// The memory of the copied values, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.strings.held_bytes()
    }

    /// Reads the next keys. The shards of all cores must be here.
    pub fn read_slice<'r>(&mut self, dataset: &mut Dataset, name_of: impl Fn(usize) -> &'r [u8]) {
        self.catch_up(dataset, &name_of);
        let (first, bytes_max) = (self.strings.values.len(), self.strings.copied_bytes + SLICE_BYTES);
        let mut places = Vec::with_capacity(PREFETCHED_KEYS);
        while !self.has_ended()
            && self.strings.values.len() < first + SLICE_KEYS
            && self.strings.copied_bytes < bytes_max
        {
            let numbers = self.strings.values.len()..self.count.min(self.strings.values.len() + PREFETCHED_KEYS);
            places.clear();
            places.extend(numbers.clone().map(|number| dataset.shards.place(name_of(number))));
            dataset.shards.prefetch_all(self.keyspace, &places);
            for (number, &place) in numbers.zip(&places) {
                let key = Key { keyspace: self.keyspace, place, bytes: name_of(number) };
                let value = self.strings.keep(dataset.read(&key).string().unwrap_or_default());
                self.strings.values.push(value);
                let entry = self.numbers.part(place.hash).entry(place.hash, |it| it.0 == place.hash, |it| it.0);
                self.earlier.push(std::mem::replace(&mut entry.or_insert((place.hash, number)).get_mut().1, number));
            }
            self.has_failed = self.strings.bytes > self.room_bytes;
        }
    }

    /// The values as they are now, unless the read has failed. The shards of all its keys must be here.
    pub fn finish<'r>(mut self, dataset: &Dataset, name_of: impl Fn(usize) -> &'r [u8]) -> Option<Strings> {
        self.catch_up(dataset, &name_of);
        (!self.has_failed).then_some(self.strings)
    }

    /// Reads the keys again that have changed.
    fn catch_up<'r>(&mut self, dataset: &Dataset, name_of: impl Fn(usize) -> &'r [u8]) {
        let Some(mut hashes) = self.log.take().filter(|_| !self.has_failed) else { return self.has_failed = true };
        hashes.sort_unstable();
        hashes.dedup();
        for hash in hashes {
            let last = self.numbers.part(hash).find(hash, |it| it.0 == hash).map(|it| it.1);
            for number in std::iter::successors(last, |&number| Some(self.earlier[number]).filter(|it| *it < number)) {
                let item = dataset.shards.peek(&dataset.shards.key_of(self.keyspace, name_of(number)));
                self.strings.values[number] = self.strings.keep(item.string().unwrap_or_default());
            }
        }
    }
}
