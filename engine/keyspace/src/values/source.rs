//! The values that a command reads: borrowed from the store, or shared with it so that they outlast the tick.
//!
//! Sharing a large value copies none of its content. It takes about one step per thousand elements, and the store
//! copies a part before changing it.
//!
//! Invariant: a shared value never changes. It keeps its allocations, so equal addresses prove equal content.

use bytes::Bytes;
use item::{Class, MODULE_HEADER_BYTES};
use l1::{Item, Object, Stored};

use super::packed::Packed;
use super::{Elements, ObjectRef, Pages, Stream, Table, Type};

/// A value that a command reads.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// A key that does not exist.
    Missing,
    /// A short string or argument.
    Bytes(&'a [u8]),
    /// A string or argument in its own allocation.
    Large(&'a Bytes),
    /// A hash, set, sorted set or list.
    Elements(Elements<'a>),
    /// A sorted set or list that is read only by rank, which is cheaper to share.
    Ranks(Elements<'a>),
    /// A stream.
    Stream(&'a Stream),
    /// A flat module value in its own allocation. A shorter one is `Bytes`.
    Flat(&'a Bytes),
    /// A paged module value.
    Pages(&'a Pages),
}

/// A `Source` as it was when it was shared.
#[derive(Debug)]
pub struct Shared(Content);

#[derive(Debug)]
enum Content {
    Missing,
    Bytes(Bytes),
    /// The header of a packed collection, and its elements.
    Packed(Packed<'static>, Vec<u8>),
    Table(Box<Table>),
    Stream(Box<Stream>),
    Flat(Bytes),
    Pages(Box<Pages>),
}

impl<'a> Source<'a> {
    /// The value of an item, if it is large enough to be stored outside its record and is not serialized.
    pub fn of_large(item: &Item<'a>) -> Option<Source<'a>> {
        match item.value {
            Stored::Large(bytes) if item.record.kind().class() == Class::String => Some(Source::Large(bytes)),
            Stored::Large(bytes)
                if item.record.kind().class() == Class::Packed && matches!(Type::of(item), Some(Type::Module(_))) =>
            {
                Some(Source::Flat(bytes))
            }
            Stored::Object(object) => Some(match ObjectRef::of(object) {
                ObjectRef::Table(table) => Source::Elements(Elements::Table(table)),
                ObjectRef::Stream(stream) => Source::Stream(stream),
                ObjectRef::Pages(pages) => Source::Pages(pages),
            }),
            Stored::Inline(_) | Stored::Large(_) => None,
        }
    }

    /// A value that is known to have a module type, and is neither compressed nor serialized.
    #[inline]
    pub fn of_module(value: Stored<'a>) -> Source<'a> {
        match value {
            Stored::Inline(bytes) => Source::Bytes(bytes),
            Stored::Large(bytes) => Source::Flat(bytes),
            Stored::Object(object) => Source::Pages(Pages::of_object(object).expect("the value has a module type")),
        }
    }

    /// The content of a source that is known to be a flat module value.
    #[inline]
    pub fn flat(self) -> &'a [u8] {
        &self.bytes()[MODULE_HEADER_BYTES..]
    }

    /// A source that is known to be a paged module value.
    #[inline]
    pub fn pages(self) -> &'a Pages {
        let Source::Pages(pages) = self else { unreachable!("the source is paged") };
        pages
    }

    /// The bytes of a string or flat value; empty for anything else.
    #[inline]
    pub fn bytes(self) -> &'a [u8] {
        match self {
            Source::Bytes(bytes) => bytes,
            Source::Large(bytes) | Source::Flat(bytes) => bytes,
            Source::Missing | Source::Elements(_) | Source::Ranks(_) | Source::Stream(_) | Source::Pages(_) => &[],
        }
    }

    /// The elements of a collection, or `None` for anything else.
    #[inline]
    pub fn as_elements(self) -> Option<Elements<'a>> {
        match self {
            Source::Elements(elements) | Source::Ranks(elements) => Some(elements),
            Source::Missing | Source::Bytes(_) | Source::Large(_) | Source::Stream(_) => None,
            Source::Flat(_) | Source::Pages(_) => None,
        }
    }

    /// The elements of a source that is known to be a collection.
    #[inline]
    pub fn elements(self) -> Elements<'a> {
        self.as_elements().expect("the source is a collection")
    }

    /// A source that is known to be a stream.
    #[inline]
    pub fn stream(self) -> &'a Stream {
        let Source::Stream(stream) = self else { unreachable!("the source is a stream") };
        stream
    }

    /// The number of its elements or entries, and their memory in bytes. A string has no elements.
    pub fn size(self) -> (usize, usize) {
        match self {
            Source::Missing | Source::Bytes(_) | Source::Large(_) | Source::Flat(_) => (0, self.bytes().len()),
            Source::Pages(pages) => (0, pages.held_bytes()),
            Source::Elements(elements) | Source::Ranks(elements) => match elements {
                Elements::Packed(packed) => (packed.count, packed.content_bytes()),
                Elements::Table(table) => (super::MutableCollection::len(table), table.held_bytes()),
            },
            Source::Stream(stream) => (stream.len(), stream.held_bytes()),
        }
    }

    /// Shares the value. The `len` of a shared hash includes its expired fields, though they are not visited.
    pub fn share(self) -> Shared {
        Shared(match self {
            Source::Missing => Content::Missing,
            Source::Bytes(bytes) => Content::Bytes(Bytes::copy_from_slice(bytes)),
            Source::Large(bytes) => Content::Bytes(bytes.clone()),
            Source::Elements(Elements::Packed(packed)) | Source::Ranks(Elements::Packed(packed)) => {
                Content::Packed(Packed { run: &[], ..packed }, packed.run.to_vec())
            }
            Source::Elements(Elements::Table(table)) => Content::Table(Box::new(table.share())),
            Source::Ranks(Elements::Table(table)) => Content::Table(Box::new(table.freeze())),
            Source::Stream(stream) => Content::Stream(Box::new(stream.clone())),
            Source::Flat(bytes) => Content::Flat(bytes.clone()),
            Source::Pages(pages) => Content::Pages(Box::new(pages.clone())),
        })
    }

    /// The form in which a large value is stored.
    pub(crate) fn stored(self) -> Option<(Class, Stored<'a>)> {
        match self {
            Source::Large(bytes) => Some((Class::String, Stored::Large(bytes))),
            Source::Elements(Elements::Table(table)) => Some((Class::Object, Stored::Object(table))),
            Source::Stream(stream) => Some((Class::Object, Stored::Object(stream))),
            Source::Flat(bytes) => Some((Class::Packed, Stored::Large(bytes))),
            Source::Pages(pages) => Some((Class::Object, Stored::Object(pages))),
            Source::Missing | Source::Bytes(_) | Source::Elements(_) | Source::Ranks(_) => None,
        }
    }
}

impl Shared {
    /// The value.
    pub fn source(&self) -> Source<'_> {
        match &self.0 {
            Content::Missing => Source::Missing,
            Content::Bytes(bytes) => Source::Large(bytes),
            Content::Packed(packed, run) => Source::Elements(Elements::Packed(Packed { run, ..*packed })),
            Content::Table(table) => Source::Elements(Elements::Table(table)),
            Content::Stream(stream) => Source::Stream(stream),
            Content::Flat(bytes) => Source::Flat(bytes),
            Content::Pages(pages) => Source::Pages(pages),
        }
    }

    /// True if `source` certainly has the content that was shared.
    pub fn is_same(&self, source: Source<'_>) -> bool {
        match (&self.0, source, source.as_elements()) {
            (Content::Missing, Source::Missing, _) => true,
            (Content::Bytes(own), Source::Bytes(bytes), _) => own == bytes,
            (Content::Bytes(own), Source::Large(bytes), _) | (Content::Flat(own), Source::Flat(bytes), _) => {
                std::ptr::eq(&own[..], &bytes[..])
            }
            (Content::Pages(own), Source::Pages(other), _) => own.is_same(other),
            (Content::Packed(own, run), _, Some(Elements::Packed(other))) => own.kind == other.kind && run == other.run,
            (Content::Table(own), _, Some(Elements::Table(other))) => own.shares_all_with(other),
            (Content::Stream(own), Source::Stream(other), _) => own.is_same(other),
            _ => false,
        }
    }

    /// Gives up the value. Returns it if it has to be freed in steps, since this may be its last owner.
    pub fn release(self) -> Option<Box<dyn Object>> {
        match self.0 {
            Content::Missing | Content::Bytes(_) | Content::Packed(..) | Content::Flat(_) => None,
            Content::Pages(pages) => Some(pages),
            Content::Table(table) => Some(table),
            Content::Stream(stream) => Some(stream),
        }
    }
}
