//! Collections: hashes, sets, sorted sets, lists and streams. `module` has the types of other crates.
//!
//! ```text
//!   none --first element--> packed: one run of bytes --beyond `PackingLimits`--> table on the heap
//! ```
//!
//! A packed collection is stored in its record and is evicted like a string. A table is serialized in the packed format
//! wherever it must be bytes: on the SSD and in copies.
//!
//! Invariants
//! - `Elements` reads both forms alike, and an `Edit` changes both alike.
//! - Reads never return an expired element, whether or not it has been removed.
//!
//! Absent on purpose: keys, shards and observers.

mod buffer;
mod builder;
mod derive;
mod edit;
mod elements;
pub(crate) mod module;
mod object;
mod order;
mod packed;
mod pages;
mod ranks;
mod run;
mod score;
mod slab;
mod source;
mod stream;
mod table;
#[cfg(test)]
mod tests;

use item::Class;
use l1::{Item, Stored, Value};

pub use self::builder::{Builder, Built};
pub use self::derive::sort_members;
pub use self::edit::{Edit, EditOp, Lifetime, Outcome, PackingLimits};
pub use self::elements::{Element, Elements};
pub use self::module::{
    FLAT_BYTES_MAX, FieldReader, FieldWriter, Identity, ModuleChange, ModuleEdit, ModuleType, ModuleValue, SendCommand,
    module_types, register_types,
};
pub(crate) use self::object::{ObjectRef, deserialize};
pub(crate) use self::packed::{Packed, Packing};
pub use self::pages::Pages;
pub use self::run::EXPIRES_AT_MS_MAX;
pub use self::score::Score;
pub(crate) use self::score::score_text;
pub use self::source::{Shared, Source};
pub(crate) use self::stream::BlockBuilder;
pub use self::stream::{
    Consumer, Delivery, ENTRY_EDIT_WORK, Entry, Group, Pending, Producers, RELEASED, Retention, Stream, StreamEdit,
    StreamId,
};
pub(crate) use self::table::Table;

/// The Redis type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// A byte string.
    String,
    /// Fields with values and optional TTLs.
    Hash,
    /// Members without values.
    Set,
    /// Members ordered by score.
    SortedSet,
    /// Elements by index. Each is stored where other types store a name.
    List,
    /// Entries by ID, and their consumer groups. Always on the heap.
    Stream,
    /// The registered `ModuleType` with this code.
    Module(u8),
}

impl Type {
    /// The name that TYPE reports.
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::List => "list",
            Type::Stream => "stream",
            Type::Module(code) => module::type_of(code).identity().name,
        }
    }

    /// The type of an item, or `None` if its bytes are corrupt.
    pub fn of(item: &Item<'_>) -> Option<Type> {
        Type::of_value(item.record.kind().class(), &item.value)
    }

    /// The type of a value that is no longer in a store.
    pub(crate) fn of_value(class: Class, value: &Stored<'_>) -> Option<Type> {
        match (class, value) {
            (Class::String, _) => Some(Type::String),
            (Class::Packed | Class::Object, Stored::Inline(_) | Stored::Large(_)) => {
                Packed::parse(value.bytes()).map(|packed| packed.kind)
            }
            (Class::Packed | Class::Object, Stored::Object(object)) => Some(ObjectRef::of(*object).kind()),
        }
    }

    /// True for the types that job queues are made of.
    pub(crate) fn is_queue(self) -> bool {
        match self {
            Type::List | Type::Stream | Type::SortedSet => true,
            Type::String | Type::Hash | Type::Set | Type::Module(_) => false,
        }
    }

    /// True for the types that `Elements` reads, packed or as a table.
    #[inline]
    pub(crate) fn has_elements(self) -> bool {
        match self {
            Type::Hash | Type::Set | Type::SortedSet | Type::List => true,
            Type::String | Type::Stream | Type::Module(_) => false,
        }
    }

    fn code(self) -> u8 {
        match self {
            Type::String => 0,
            Type::Hash => 1,
            Type::Set => 2,
            Type::SortedSet => 3,
            Type::List => 4,
            Type::Stream => 5,
            Type::Module(_) => item::MODULE_MARK,
        }
    }

    /// `next` is the byte after the code.
    fn of_code(code: u8, next: u8) -> Option<Type> {
        match code {
            1 => Some(Type::Hash),
            2 => Some(Type::Set),
            3 => Some(Type::SortedSet),
            4 => Some(Type::List),
            5 => Some(Type::Stream),
            item::MODULE_MARK => module::find_type(next).map(|_| Type::Module(next)),
            _ => None,
        }
    }

    /// The size that decides whether an element may be packed: the longer of its name and, for a hash, its value.
    fn listed_bytes(self, name: &[u8], value_bytes: usize) -> usize {
        if self == Type::Hash { name.len().max(value_bytes) } else { name.len() }
    }

    /// The length from which a table stores a name outside its runs.
    #[inline]
    fn long_name_bytes_min(self) -> usize {
        match self {
            Type::SortedSet => table::LONG_MEMBER_BYTES_MIN,
            Type::Hash | Type::Set => table::LONG_BYTES_MIN,
            Type::String | Type::List | Type::Stream | Type::Module(_) => usize::MAX,
        }
    }

    /// Whether each name is followed by a value.
    #[inline]
    fn has_values(self) -> bool {
        match self {
            Type::Hash | Type::SortedSet => true,
            Type::String | Type::Set | Type::List | Type::Stream | Type::Module(_) => false,
        }
    }
}

/// Encodes elements with distinct names as a packed collection. If there are too many for the header's 24-bit count,
/// the result must be converted to a table.
pub fn pack<'a>(kind: Type, elements: impl Iterator<Item = (&'a [u8], &'a [u8], Option<u64>)>) -> Vec<u8> {
    if kind != Type::SortedSet {
        return pack_in_order(kind, elements);
    }
    let mut elements: Vec<_> = elements.collect();
    elements.sort_by(|a, b| score::compare((Score::read(a.1), a.0), (Score::read(b.1), b.0)));
    pack_in_order(kind, elements.into_iter())
}

fn pack_in_order<'a>(kind: Type, elements: impl Iterator<Item = (&'a [u8], &'a [u8], Option<u64>)>) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut packing = Packing::begin(&mut bytes, kind);
    for (name, value, expires_at_ms) in elements {
        packing.append(&run::Entry::new(name, value, expires_at_ms));
    }
    bytes
}

/// True if a serialized collection is corrupt or all its elements have expired.
pub(crate) fn is_fully_expired(bytes: &[u8], now_ms: u64) -> bool {
    let is_opaque = Packed::parse(bytes).is_some_and(|packed| !packed.kind.has_elements());
    !is_opaque && Elements::of_bytes(bytes).is_none_or(|elements| elements.len(now_ms) == 0)
}

/// True if elements may have a TTL in the packed collection that begins with these bytes.
pub(crate) fn has_expiring_elements(first_bytes: &[u8]) -> bool {
    Packed::parse(first_bytes).is_none_or(|packed| packed.is_timed)
}

/// The earliest expiry time of an item's elements.
pub(crate) fn next_expiry_ms(item: &Item<'_>) -> Option<u64> {
    match item.value {
        _ if item.record.kind().class() == Class::String => None,
        Stored::Object(object) => ObjectRef::of(object).next_expiry_ms(),
        Stored::Inline(_) | Stored::Large(_) => Packed::parse(item.value.bytes())?.next_expiry_ms(),
    }
}

/// A mutable collection, packed or a table.
pub(crate) trait MutableCollection {
    /// The element count, including expired elements not yet removed.
    fn len(&self) -> usize;

    /// Inserts or replaces an element. `expiry` maps the old element's expiry time (`None` if there was no element) to
    /// the new one. Returns false if a set already had the member, or a sorted set had it with this score.
    fn put(&mut self, name: &[u8], value: &Value<'_>, expiry: impl FnOnce(Option<Option<u64>>) -> Option<u64>) -> bool;

    /// Sets the expiry time of an element, if it exists.
    fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>);

    /// Removes an element and returns its optional expiry time, or `None` if there is no such element.
    fn remove(&mut self, name: &[u8]) -> Option<Option<u64>>;

    /// Replaces `removed` elements of a list at index `at`, or removes that many from a sorted set. Any index past the
    /// last element means the end.
    fn splice(&mut self, at: usize, removed: usize, added: &[&[u8]]);

    /// Lists only: removes the elements at these ascending indexes.
    fn cut(&mut self, places: &[usize]);

    /// Removes a bounded number of expired elements and returns how many.
    fn purge(&mut self, now_ms: u64, gone: impl FnMut(&[u8])) -> usize;

    /// The earliest expiry time of any element.
    fn next_expiry_ms(&self) -> Option<u64>;
}
