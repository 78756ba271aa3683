//! The values that the store keeps as objects, and what each kind of them must provide.
//!
//! The store sees only `dyn Object`. Code that accepts any value matches on `ObjectRef` or `Type` without a catch-all
//! arm, so the compiler lists what a new type needs.

use l1::{Object, ObjectCell};

use super::{MutableCollection, Packed, Pages, Stream, Table, Type};

/// An object with its concrete type.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ObjectRef<'a> {
    /// A hash, set, sorted set or list.
    Table(&'a Table),
    Stream(&'a Stream),
    Pages(&'a Pages),
}

impl<'a> ObjectRef<'a> {
    #[inline]
    pub fn of(object: &'a dyn Object) -> ObjectRef<'a> {
        let table = Table::of_object(object).map(ObjectRef::Table);
        let stream = || Stream::of_object(object).map(ObjectRef::Stream);
        table
            .or_else(stream)
            .or_else(|| Pages::of_object(object).map(ObjectRef::Pages))
            .expect("every object has a variant")
    }

    pub fn kind(self) -> Type {
        match self {
            ObjectRef::Table(table) => table.kind,
            ObjectRef::Stream(_) => Type::Stream,
            ObjectRef::Pages(pages) => Type::Module(pages.code),
        }
    }

    /// The earliest expiry time of its elements.
    pub fn next_expiry_ms(self) -> Option<u64> {
        match self {
            ObjectRef::Table(table) => table.next_expiry_ms(),
            ObjectRef::Stream(_) | ObjectRef::Pages(_) => None,
        }
    }

    /// A clone to store under another key.
    pub fn copy(self) -> ObjectCell {
        ObjectCell::new(match self {
            ObjectRef::Table(table) => Box::new(table.clone()),
            ObjectRef::Stream(stream) => Box::new(stream.clone()),
            ObjectRef::Pages(pages) => Box::new(pages.clone()),
        })
    }

    /// A read-only clone for a snapshot. The two share their blocks, and the original copies a block before changing
    /// it. Cloning thus takes about one step per thousand elements.
    pub fn freeze(self) -> Box<dyn Object> {
        match self {
            ObjectRef::Table(table) => Box::new(table.freeze()),
            ObjectRef::Stream(stream) => Box::new(stream.clone()),
            ObjectRef::Pages(pages) => Box::new(pages.clone()),
        }
    }

    /// Returns false if it needs more than `bytes_max`.
    pub fn serialize(self, into: &mut Vec<u8>, bytes_max: usize) -> bool {
        match self {
            ObjectRef::Table(table) => table.serialize(into, bytes_max),
            ObjectRef::Stream(stream) => stream.serialize(into, bytes_max),
            ObjectRef::Pages(pages) => pages.serialize(into, bytes_max),
        }
    }
}

/// Deserializes an object. Returns `None` if the bytes are corrupt.
pub(crate) fn deserialize(bytes: &[u8], seed: u64) -> Option<ObjectCell> {
    let packed = Packed::parse(bytes)?;
    Some(ObjectCell::new(match packed.kind {
        Type::Hash | Type::Set | Type::SortedSet | Type::List => Box::new(Table::of(packed, seed)),
        Type::Stream => Box::new(Stream::read(bytes)?),
        Type::Module(code) => Box::new(Pages::deserialize(code, bytes)?),
        Type::String => return None,
    }))
}
