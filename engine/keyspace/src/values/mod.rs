//! Values: collections of elements with names.
//!
//! ```text
//!   none --first element--> packed: one run of bytes --beyond `PackingLimits`--> table on the heap
//! ```
//!
//! A packed one lies in its record and leaves memory as a string does. A table is written down as a packed one where it
//! has to be bytes: on the SSD, and where it is copied.
//!
//! Invariants
//! - `Elements` reads both alike, and an `Edit` changes both alike.
//! - An element whose deadline has passed is missing for whoever reads, whether or not it was removed yet.
//!
//! Absent on purpose: keys, shards and who listens.

mod buffer;
mod builder;
mod edit;
mod elements;
mod long;
mod order;
mod packed;
mod ranks;
mod run;
mod score;
mod stream;
mod table;
#[cfg(test)]
mod tests;

use item::Class;
use l1::{Item, Object, Parcel, Stored, Value};

pub(crate) use self::builder::Builder;
pub use self::builder::Built;
pub use self::edit::{Deed, Edit, Lifetime, Outcome, PackingLimits};
pub use self::elements::{Element, Elements};
pub(crate) use self::packed::{Packed, Packing};
pub use self::run::DEADLINE_MS_MAX;
pub use self::score::Score;
pub(crate) use self::score::score_text;
pub(crate) use self::stream::BlockBuilder;
pub use self::stream::{Consumer, Delivery, Entry, Group, Pending, Stream, StreamDeed, StreamId};
pub(crate) use self::table::Table;

/// What a value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Type {
    /// Bytes.
    String,
    /// Names with values, which may have deadlines.
    Hash,
    /// Names alone.
    Set,
    /// Names with scores, in their order.
    SortedSet,
    /// Elements without names, by their places. What others have as a name is an element here.
    List,
    /// Entries by their ids, and groups that read them. Always on the heap.
    Stream,
}

impl Type {
    /// What TYPE calls it.
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::List => "list",
            Type::Stream => "stream",
        }
    }

    /// What an item is; `None` if its bytes are damaged.
    pub fn of(item: &Item<'_>) -> Option<Type> {
        Type::of_value(item.record.kind().class(), &item.value)
    }

    /// The same of a value that is in no store any more.
    pub(crate) fn of_value(class: Class, value: &Stored<'_>) -> Option<Type> {
        match (class, value) {
            (Class::String, _) => Some(Type::String),
            (Class::Packed | Class::Object, Stored::Inline(_) | Stored::Large(_)) => {
                Packed::parse(value.bytes()).map(|packed| packed.kind)
            }
            (Class::Packed | Class::Object, Stored::Object(object)) => match Table::of_object(*object) {
                Some(table) => Some(table.kind),
                None => Stream::of_object(*object).map(|_| Type::Stream),
            },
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
        }
    }

    fn of_code(code: u8) -> Option<Type> {
        match code {
            1 => Some(Type::Hash),
            2 => Some(Type::Set),
            3 => Some(Type::SortedSet),
            4 => Some(Type::List),
            5 => Some(Type::Stream),
            _ => None,
        }
    }

    /// The longer one of an element's name and value, which decides whether it is packed.
    fn listed_bytes(self, name: &[u8], value_bytes: usize) -> usize {
        if self == Type::Hash { name.len().max(value_bytes) } else { name.len() }
    }

    /// Whether there is a value behind each name.
    fn has_values(self) -> bool {
        match self {
            Type::Hash | Type::SortedSet => true,
            Type::String | Type::Set | Type::List | Type::Stream => false,
        }
    }
}

/// A packed collection of elements whose names differ. More than its head can count have to become a table.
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
        packing.append(&run::Entry { name, content: run::Content::Bytes(value), expires_at_ms });
    }
    bytes
}

/// True if nothing is left of what was written down so: its elements have expired, or the bytes are damaged.
pub(crate) fn is_spent(bytes: &[u8], now_ms: u64) -> bool {
    let is_stream = Packed::parse(bytes).is_some_and(|packed| packed.kind == Type::Stream);
    !is_stream && Elements::of_bytes(bytes).is_none_or(|elements| elements.len(now_ms) == 0)
}

/// When an item has to be looked at since an element of it expires.
pub(crate) fn next_deadline_ms(item: &Item<'_>) -> Option<u64> {
    match item.value {
        _ if item.record.kind().class() == Class::String => None,
        Stored::Object(object) => Table::of_object(object)?.next_deadline_ms(),
        Stored::Inline(_) | Stored::Large(_) => Packed::parse(item.value.bytes())?.next_deadline_ms(),
    }
}

/// A copy of an object.
pub(crate) fn copy_of(object: &dyn Object) -> Parcel {
    if let Some(stream) = Stream::of_object(object) {
        return Parcel::new(Box::new(stream.clone()));
    }
    let table = Table::of_object(object).expect("all other objects are tables");
    Parcel::new(Box::new(table.clone()))
}

/// A read-only view of an object as it is now, for a snapshot. It shares its parts with the object, which copies those
/// that it changes: this takes time by the thousand elements, not by the element.
pub(crate) fn freeze(object: &dyn Object) -> Box<dyn Object> {
    match Stream::of_object(object) {
        Some(stream) => Box::new(stream.clone()),
        None => Box::new(Table::of_object(object).expect("all other objects are tables").freeze()),
    }
}

/// Writes an object down; false if that is not possible in so many bytes.
pub(crate) fn write_down(object: &dyn Object, into: &mut Vec<u8>, bytes_max: usize) -> bool {
    match Stream::of_object(object) {
        Some(stream) => stream.write_down(into, bytes_max),
        None => Table::of_object(object).is_some_and(|table| table.write_down(into, bytes_max)),
    }
}

/// The object that was written down so, if these bytes are one's.
pub(crate) fn read_object(bytes: &[u8], seed: u64) -> Option<Parcel> {
    let packed = Packed::parse(bytes)?;
    Some(match packed.kind {
        Type::Stream => Parcel::new(Box::new(Stream::read(bytes)?)),
        _ => Parcel::new(Box::new(Table::of(packed, seed))),
    })
}

/// A collection that can be changed.
pub(crate) trait Holder {
    /// Elements, those included that have expired and were not removed yet.
    fn len(&self) -> usize;

    /// The deadline of an element, or that it has none; `None` if there is no such element.
    fn deadline_of(&self, name: &[u8]) -> Option<Option<u64>>;

    /// Adds an element, or puts it in place of the one with its name. `deadline` makes the new deadline of the old
    /// one's, which is `None` if there is no such element. False if a set had it already, a sorted one with this score.
    fn put(
        &mut self,
        name: &[u8],
        value: &Value<'_>,
        deadline: impl FnOnce(Option<Option<u64>>) -> Option<u64>,
    ) -> bool;

    /// Changes when an element goes, if there is one with this name.
    fn set_deadline(&mut self, name: &[u8], expires_at_ms: Option<u64>);

    /// Removes an element, if there is one with this name.
    fn remove(&mut self, name: &[u8]);

    /// Of a list: removes elements from a place on and puts others there. Behind the last element is the end.
    fn splice(&mut self, at: usize, removed: usize, added: &[&[u8]]);

    /// Removes elements whose time has come, a bounded number; how many it were.
    fn purge(&mut self, now_ms: u64, gone: impl FnMut(&[u8])) -> usize;

    /// The next deadline of an element.
    fn next_deadline_ms(&self) -> Option<u64>;
}
