//! Builds a value from its RDB bytes, which may arrive in chunks.
//!
//! ```text
//!   | type | count | element | element | ...          a chunk may end after any element
//! ```
//!
//! Invariants
//! - Besides the value being built, the decoder holds one element or listpack.
//! - No input makes it panic or allocate more than a bounded multiple of the input length.
//! - With a size limit, it stops soon after the value exceeds the limit, however well the input compresses.

use std::borrow::Cow;

use super::listpack::{self, Items};
use super::module::TypeId;
use super::paged_decoder::PagedDecoder;
use super::reader::Reader;
use super::stream_decoder::StreamDecoder;
use super::{kind, module, ziplist, zipmap};
use crate::stepper::{BYTES_PER_WORK, LOOKUP_WORK, Stepper};
use crate::values::{Builder, Built, EXPIRES_AT_MS_MAX, ObjectRef, PackingLimits, Score, Type};

/// Container types of a list's nodes.
const NODE_IS_PLAIN: u64 = 1;
const NODE_IS_PACKED: u64 = 2;

/// Limits preallocation: a collection's declared element count is trusted only up to this many elements per byte of the
/// first chunk.
const EXPECTED_PER_BYTE_MAX: u64 = 256;

/// The size of a value is checked after this many elements of a listpack.
const ELEMENTS_PER_SIZE_CHECK: usize = 1024;
/// The most memory that each byte of a ziplist, zipmap or intset takes while it is decoded.
const LEGACY_EXPANSION_MAX: usize = 24;

/// Options for decoding a value.
#[derive(Clone, Copy)]
pub struct DecodeOptions<'a> {
    /// Fields that have expired by this time (Unix milliseconds) are dropped.
    pub now_ms: u64,
    /// The hash seed for tables.
    pub seed: u64,
    /// The size up to which collections of each type stay packed.
    pub limits: &'a dyn Fn(Type) -> PackingLimits,
}

/// An incremental decoder for one value.
pub struct Decoder {
    state: State,
    bytes_max: usize,
}

#[allow(clippy::large_enum_variant, reason = "a box would cost every small collection an allocation")]
enum State {
    String(Option<Vec<u8>>),
    Collection(Collection),
    Stream(Box<StreamDecoder>),
    Module(Option<Built>),
    Paged(Box<PagedDecoder>),
    Damaged,
    TooLarge,
}

/// A hash, set, sorted set or list.
struct Collection {
    kind: u8,
    builder: Builder,
    now_ms: u64,
    /// The base time that field TTLs are relative to, in Unix milliseconds.
    first_ms: u64,
    /// Remaining elements or nodes; `None` until the header is read.
    left: Option<u64>,
}

impl Decoder {
    /// Starts decoding with the first chunk, whose first byte is the value type.
    pub fn begin(chunk: &[u8], target: DecodeOptions<'_>) -> Decoder {
        Decoder::begin_within(chunk, target, usize::MAX, &Stepper::at_once())
    }

    /// Like `begin`, but gives up once the value and its decompressed input take more than `bytes_max`.
    pub fn begin_within(chunk: &[u8], target: DecodeOptions<'_>, bytes_max: usize, stepper: &Stepper<'_>) -> Decoder {
        let Some((&kind, content)) = chunk.split_first() else { return Decoder { state: State::Damaged, bytes_max } };
        let state = match type_of(kind) {
            None if kind == kind::MODULE => State::Module(None),
            None | Some(Type::Module(_)) => State::Damaged,
            Some(Type::String) => State::String(None),
            Some(Type::Stream) => State::Stream(Box::new(StreamDecoder::new(kind))),
            Some(of @ (Type::Hash | Type::Set | Type::SortedSet | Type::List)) => {
                let builder = Builder::new(of, (target.limits)(of), target.seed);
                State::Collection(Collection { kind, builder, now_ms: target.now_ms, first_ms: 0, left: None })
            }
        };
        let mut decoder = Decoder { state, bytes_max };
        decoder.feed_in_steps(content, stepper);
        decoder
    }

    /// Decodes the next chunk. Corruption is reported by `finish`.
    pub fn feed(&mut self, chunk: &[u8]) {
        self.feed_in_steps(chunk, &Stepper::at_once());
    }

    fn feed_in_steps(&mut self, chunk: &[u8], stepper: &Stepper<'_>) {
        let mut reader = Reader::new(chunk);
        while !reader.is_empty() {
            let unread_bytes = reader.len();
            if self.bytes_max < usize::MAX {
                let Some(left_bytes) = self.bytes_max.checked_sub(self.held_bytes()) else {
                    return self.state = State::TooLarge;
                };
                reader.inflated_bytes_max = left_bytes;
            }
            let step = match &mut self.state {
                State::String(string @ None) => reader.string().map(|bytes| *string = Some(owned(bytes, stepper))),
                State::Collection(collection) => collection.step(&mut reader, self.bytes_max, stepper),
                State::Stream(stream) => stream.step(&mut reader),
                State::Module(None) => begin_module(&mut reader, stepper).map(|state| self.state = state),
                State::Paged(paged) => paged.step(&mut reader, stepper),
                State::String(Some(_)) | State::Module(Some(_)) | State::Damaged => None,
                State::TooLarge => return,
            };
            if step.is_none() {
                return self.state = if reader.is_too_large { State::TooLarge } else { State::Damaged };
            }
            // A stream's node has an entry in every few bytes.
            let bytes_per_work = if matches!(self.state, State::Stream(_)) { 4 } else { BYTES_PER_WORK };
            stepper.spend(LOOKUP_WORK + (unread_bytes - reader.len()) / bytes_per_work);
        }
    }

    /// True if decoding has stopped at the limit of `begin_within`.
    pub fn is_too_large(&self) -> bool {
        matches!(self.state, State::TooLarge)
    }

    /// Bytes used by the value so far.
    pub fn held_bytes(&self) -> usize {
        match &self.state {
            State::String(_) | State::Module(_) | State::Damaged | State::TooLarge => 0,
            State::Collection(collection) => collection.builder.held_bytes(),
            State::Stream(stream) => stream.held_bytes(),
            State::Paged(paged) => paged.held_bytes(),
        }
    }

    /// Returns the value, or `None` if it is corrupt, incomplete or of an unknown type.
    pub fn finish(self) -> Option<Built> {
        match self.state {
            State::String(string) => string.map(Built::String),
            State::Collection(Collection { builder, left: Some(0), .. }) => builder.finish(),
            State::Stream(stream) => stream.finish(),
            State::Module(value) => value,
            State::Paged(paged) => paged.finish(),
            State::Collection(_) | State::Damaged | State::TooLarge => None,
        }
    }
}

/// Reads the type of a module value, and the whole value unless that can come in chunks.
fn begin_module(reader: &mut Reader<'_>, stepper: &Stepper<'_>) -> Option<State> {
    let id = TypeId(reader.length()?);
    match PagedDecoder::new(id) {
        Some(paged) => Some(State::Paged(Box::new(paged))),
        None => module::read(id, reader, stepper).map(|built| State::Module(Some(built))),
    }
}

/// True if `bytes` encode a collection with no elements, as opposed to one whose fields have all expired.
pub fn is_empty_collection(bytes: &[u8]) -> bool {
    let target = DecodeOptions { now_ms: 0, seed: 0, limits: &|_| PackingLimits::NONE };
    matches!(Decoder::begin(bytes, target).finish(), Some(Built::Empty))
}

/// A value of any size as bytes: a string or a packed collection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loaded {
    /// A string.
    String(Vec<u8>),
    /// A collection or a module value.
    Packed(Vec<u8>),
}

/// Decodes a whole value for inspection. Returns `None` if it is corrupt, or empty at `now_ms`.
pub fn read(bytes: &[u8], now_ms: u64) -> Option<Loaded> {
    match Decoder::begin(bytes, DecodeOptions { now_ms, seed: 0, limits: &|_| PackingLimits::NONE }).finish()? {
        Built::Empty => None,
        Built::String(bytes) => Some(Loaded::String(bytes)),
        Built::Packed(bytes) => Some(Loaded::Packed(bytes)),
        Built::Object(object) => {
            let mut bytes = Vec::new();
            ObjectRef::of(&*object).serialize(&mut bytes, usize::MAX).then_some(Loaded::Packed(bytes))
        }
    }
}

fn type_of(kind: u8) -> Option<Type> {
    Some(match kind {
        kind::STRING => Type::String,
        kind::LIST | kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::LIST_QUICKLIST_2 => Type::List,
        kind::SET | kind::SET_INTSET | kind::SET_LISTPACK => Type::Set,
        kind::ZSET | kind::ZSET_2 | kind::ZSET_ZIPLIST | kind::ZSET_LISTPACK => Type::SortedSet,
        kind::HASH | kind::HASH_2 | kind::HASH_ZIPMAP | kind::HASH_ZIPLIST | kind::HASH_LISTPACK => Type::Hash,
        kind::HASH_METADATA | kind::HASH_METADATA_EARLY | kind::HASH_LISTPACK_EX | kind::HASH_LISTPACK_EX_EARLY => {
            Type::Hash
        }
        kind::STREAM_LISTPACKS
        | kind::STREAM_LISTPACKS_2
        | kind::STREAM_LISTPACKS_3
        | kind::STREAM_LISTPACKS_4
        | kind::STREAM_LISTPACKS_5 => Type::Stream,
        _ => return None,
    })
}

impl Collection {
    /// Reads the header, or one element or node.
    #[inline]
    fn step(&mut self, reader: &mut Reader<'_>, bytes_max: usize, stepper: &Stepper<'_>) -> Option<()> {
        let Some(left) = self.left else { return self.head(reader, stepper) };
        self.left = Some(left.checked_sub(1)?);
        match self.kind {
            kind::LIST | kind::SET => self.builder.add(&reader.string()?, &[], None),
            kind::LIST_QUICKLIST_2 => match reader.length()? {
                NODE_IS_PLAIN => self.builder.add(&reader.string()?, &[], None),
                NODE_IS_PACKED => self.listpack(reader, bytes_max, stepper),
                _ => None,
            },
            kind::ZSET => self.member(&reader.string()?, text_score(reader)?),
            kind::ZSET_2 => self.member(&reader.string()?, f64::from_le_bytes(reader.take()?)),
            kind::HASH => self.builder.add(&reader.string()?, &reader.string()?, None),
            kind::HASH_2 => {
                let (name, value) = (reader.string()?, reader.string()?);
                self.field(&name, &value, u64::try_from(i64::from_le_bytes(reader.take()?)).ok())
            }
            kind::HASH_METADATA | kind::HASH_METADATA_EARLY => {
                let expires_at_ms = match reader.length()? {
                    0 => None,
                    after => Some(self.first_ms.checked_add(after - 1)?),
                };
                self.field(&reader.string()?, &reader.string()?, expires_at_ms)
            }
            kind::SET_INTSET => self.strings(&intset(&legacy_string(reader)?)?),
            kind::HASH_ZIPMAP => self.strings(&zipmap::read(&legacy_string(reader)?)?),
            kind::LIST_ZIPLIST | kind::LIST_QUICKLIST | kind::ZSET_ZIPLIST | kind::HASH_ZIPLIST => {
                self.strings(&ziplist::read(&legacy_string(reader)?)?)
            }
            _ => self.listpack(reader, bytes_max, stepper),
        }
    }

    fn head(&mut self, reader: &mut Reader<'_>, stepper: &Stepper<'_>) -> Option<()> {
        // The `_EARLY` encodings (Redis 7.4 release candidates) store absolute expiry times. Decoding them as relative
        // to a base time of 1 gives the same result.
        self.first_ms = match self.kind {
            kind::HASH_METADATA | kind::HASH_LISTPACK_EX => u64::from_le_bytes(reader.take()?),
            _ => 1,
        };
        let count = if kind::is_one_string(self.kind) { 1 } else { reader.length()? };
        self.builder.expect(count.min(reader.len() as u64 * EXPECTED_PER_BYTE_MAX) as usize, stepper);
        self.left = Some(count);
        Some(())
    }

    /// How many consecutive listpack or ziplist entries form one element.
    fn strings_per_element(&self) -> usize {
        match (self.kind, type_of(self.kind)) {
            (kind::HASH_LISTPACK_EX | kind::HASH_LISTPACK_EX_EARLY, _) => 3,
            (_, Some(Type::Hash | Type::SortedSet)) => 2,
            _ => 1,
        }
    }

    fn listpack(&mut self, reader: &mut Reader<'_>, bytes_max: usize, stepper: &Stepper<'_>) -> Option<()> {
        let (bytes, mut count) = (reader.string()?, 0_usize);
        let (mut items, step) = (Items::new(&bytes)?, self.strings_per_element());
        let [mut a, mut b, mut c] = [listpack::Digits::new(); 3];
        while !items.is_at_end() {
            count += 1;
            if count.is_multiple_of(ELEMENTS_PER_SIZE_CHECK) {
                reader.check_size(self.builder.held_bytes() + bytes.len() <= bytes_max)?;
            }
            let name = items.text(&mut a)?;
            stepper.look_up(name);
            match step {
                1 => self.builder.add(name, &[], None)?,
                2 => self.pair(name, items.text(&mut b)?, b"0")?,
                _ => self.pair(name, items.text(&mut b)?, items.text(&mut c)?)?,
            }
        }
        Some(())
    }

    fn strings(&mut self, strings: &[Vec<u8>]) -> Option<()> {
        let step = self.strings_per_element();
        strings.chunks(step).try_for_each(|element| match element {
            [name] if step == 1 => self.builder.add(name, &[], None),
            [name, value] => self.pair(name, value, b"0"),
            _ => None,
        })
    }

    /// Adds a member with its score, or a field with its value and expiry time (0 for none). Numbers are text.
    fn pair(&mut self, name: &[u8], value: &[u8], at_ms: &[u8]) -> Option<()> {
        if type_of(self.kind) == Some(Type::SortedSet) {
            return self.member(name, parse(value)?);
        }
        self.field(name, value, if at_ms == b"0" { None } else { Some(parse(at_ms)?) })
    }

    #[inline]
    fn member(&mut self, name: &[u8], score: f64) -> Option<()> {
        if score.is_nan() { None } else { self.builder.add(name, Score::new(score).as_bytes(), None) }
    }

    fn field(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Option<()> {
        match expires_at_ms {
            Some(at_ms) if at_ms > EXPIRES_AT_MS_MAX => None,
            Some(at_ms) if at_ms <= self.now_ms => Some(()),
            _ => self.builder.add(name, value, expires_at_ms),
        }
    }
}

fn owned(bytes: Cow<'_, [u8]>, stepper: &Stepper<'_>) -> Vec<u8> {
    let Cow::Borrowed(bytes) = bytes else { return bytes.into_owned() };
    let mut copy = Vec::with_capacity(bytes.len());
    stepper.extend(&mut copy, bytes, 0);
    copy
}

/// Reads a ziplist, zipmap or intset, whose elements are all copied out at once.
fn legacy_string<'a>(reader: &mut Reader<'a>) -> Option<Cow<'a, [u8]>> {
    let bytes = reader.string()?;
    reader.check_size(bytes.len() <= reader.inflated_bytes_max / LEGACY_EXPANSION_MAX)?;
    Some(bytes)
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Reads a score in the text encoding of Redis before 4.0.
fn text_score(reader: &mut Reader<'_>) -> Option<f64> {
    match reader.take()? {
        [253] => None,
        [254] => Some(f64::INFINITY),
        [255] => Some(f64::NEG_INFINITY),
        [length] => parse(reader.slice(u64::from(length))?),
    }
}

/// The numbers of an intset, as text.
fn intset(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (width, rest) = bytes.split_first_chunk()?;
    let (count, content) = rest.split_first_chunk()?;
    let [width, count] = [width, count].map(|number| u32::from_le_bytes(*number) as usize);
    if !matches!(width, 2 | 4 | 8) || content.len() != count.checked_mul(width)? {
        return None;
    }
    Some(content.chunks(width).map(|bytes| listpack::signed(bytes).to_string().into_bytes()).collect())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_empty_collection_differs_from_a_corrupt_one() {
        let empty_listpack = [kind::HASH_LISTPACK, 7, 7, 0, 0, 0, 0, 0, 0xFF];
        for (bytes, is_nothing) in [
            (&[kind::HASH, 0][..], true),
            (&[kind::LIST_QUICKLIST_2, 0], true),
            (&empty_listpack, true),
            (&[kind::SET, 1, 1, b'a'], false),
            (&[kind::SET, 1], false),
            (&[kind::STRING, 0], false),
            (&[], false),
        ] {
            assert_eq!(is_empty_collection(bytes), is_nothing, "{bytes:?}");
        }
    }

    #[test]
    fn duplicate_names_are_rejected_packed_or_not() {
        for count in [0, 1, 2, 100] {
            let limits = |_| PackingLimits { count, bytes: 64, numbers: 0 };
            let decode = |bytes| Decoder::begin(bytes, DecodeOptions { now_ms: 0, seed: 1, limits: &limits }).finish();
            assert!(decode(&[kind::SET, 3, 1, b'a', 1, b'b', 1, b'c']).is_some());
            assert!(decode(&[kind::SET, 3, 1, b'a', 1, b'a', 1, b'c']).is_none(), "{count}");
            assert!(decode(&[kind::SET, 3, 1, b'a', 1, b'b', 1, b'a']).is_none(), "{count}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_the_decoder_panic(kind in 0u8..30, bytes in vec(any::<u8>(), 0..80)) {
            _ = read(&[&[kind], &bytes[..]].concat(), 5);
            _ = read(&[&[kind, 1, bytes.len() as u8 & 0x3F], &bytes[..]].concat(), 5);
            _ = read(&[&[kind, bytes.len() as u8 & 0x3F], &bytes[..]].concat(), 5);
        }
    }
}
