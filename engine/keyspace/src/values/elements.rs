//! Read access to a collection, whether packed or a table.

use std::ops::ControlFlow;

use bytes::Bytes;
use item::Class;
use l1::{Item, Stored};

use super::packed::{COUNT_MAX, Packed};
use super::run::{Content, Entry};
use super::table::Table;
use super::{MutableCollection, PackingLimits, Type};

/// One element.
#[derive(Clone, Copy, Debug)]
pub struct Element<'a> {
    /// The field, member or list element.
    pub name: &'a [u8],
    /// The value or score; empty for sets and lists.
    pub value: &'a [u8],
    /// A shareable reference to the value, if it is long.
    pub large: Option<&'a Bytes>,
    /// The expiry time in Unix milliseconds.
    pub expires_at_ms: Option<u64>,
}

impl Element<'_> {
    #[inline]
    fn is_alive(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms)
    }
}

/// A read-only view of a hash, set, sorted set or list.
#[derive(Clone, Copy, Debug)]
pub enum Elements<'a> {
    /// A small collection.
    Packed(Packed<'a>),
    /// A large collection.
    Table(&'a Table),
}

impl<'a> Elements<'a> {
    /// Views an item, or returns `None` if it is not a collection of type `kind`.
    #[inline]
    pub fn of(item: &Item<'a>, kind: Type) -> Option<Elements<'a>> {
        if item.record.kind().class() == Class::String {
            return None;
        }
        Elements::of_value(&item.value, kind)
    }

    /// Views a value that is known not to be a string.
    #[inline]
    pub(crate) fn of_value(value: &Stored<'a>, kind: Type) -> Option<Elements<'a>> {
        let (elements, found) = match *value {
            Stored::Inline(bytes) => Elements::packed(bytes)?,
            Stored::Large(bytes) => Elements::packed(bytes)?,
            Stored::Object(object) => {
                let table = Table::of_object(object)?;
                (Elements::Table(table), table.kind)
            }
        };
        (found == kind).then_some(elements)
    }

    /// Views an item that is a collection of any type but stream.
    pub fn of_any(item: &Item<'a>) -> Option<Elements<'a>> {
        Elements::of(item, Type::of(item).filter(|kind| kind.has_elements())?)
    }

    /// Views a packed collection from a store or an event. Returns `None` if the bytes are corrupt.
    pub fn of_bytes(bytes: &'a [u8]) -> Option<Elements<'a>> {
        Elements::packed(bytes).filter(|(_, kind)| kind.has_elements()).map(|(elements, _)| elements)
    }

    fn packed(bytes: &'a [u8]) -> Option<(Elements<'a>, Type)> {
        Packed::parse(bytes).map(|packed| (Elements::Packed(packed), packed.kind))
    }

    /// The element with this name.
    #[inline]
    pub fn get(self, name: &[u8], now_ms: u64) -> Option<Element<'a>> {
        let element = match self {
            Elements::Packed(packed) => element(packed.entries().named(name)?.1),
            Elements::Table(table) => table.get(name)?,
        };
        element.is_alive(now_ms).then_some(element)
    }

    /// The number of unexpired elements.
    #[inline]
    pub fn len(self, now_ms: u64) -> usize {
        match self {
            Elements::Packed(packed) if packed.is_timed => {
                packed.entries().filter(|(_, entry)| entry.is_alive(now_ms)).count()
            }
            Elements::Packed(packed) => packed.count,
            Elements::Table(table) => MutableCollection::len(table) - table.expired_len(now_ms),
        }
    }

    /// False if no element has a TTL. True if some element has one, or had one.
    pub fn is_timed(self) -> bool {
        match self {
            Elements::Packed(packed) => packed.is_timed,
            Elements::Table(table) => table.is_timed,
        }
    }

    /// Visits all unexpired elements.
    #[inline]
    pub fn each(self, now_ms: u64, mut each: impl FnMut(Element<'a>)) {
        let _ = self.try_each(now_ms, |element| {
            each(element);
            ControlFlow::Continue(())
        });
    }

    /// Like `each`, but stops as soon as `each` breaks.
    pub fn try_each(self, now_ms: u64, mut each: impl FnMut(Element<'a>) -> ControlFlow<()>) -> ControlFlow<()> {
        let mut if_alive =
            |element: Element<'a>| if element.is_alive(now_ms) { each(element) } else { ControlFlow::Continue(()) };
        match self {
            Elements::Packed(packed) => packed.entries().try_for_each(|(_, entry)| if_alive(element(entry))),
            Elements::Table(table) => table.try_each(if_alive),
        }
    }

    /// Visits about `count` elements from `cursor` and returns the next cursor; 0 is both the start and the end. A
    /// packed collection is visited in one call.
    pub fn scan(self, cursor: u64, count: usize, now_ms: u64, mut each: impl FnMut(Element<'a>)) -> u64 {
        match self {
            Elements::Packed(_) => {
                self.each(now_ms, each);
                0
            }
            Elements::Table(table) => table.scan(cursor, count, |element| {
                if element.is_alive(now_ms) {
                    each(element);
                }
            }),
        }
    }

    /// A uniformly random unexpired element, if any. `random(n)` must return a number in `0..n`.
    pub fn random(self, now_ms: u64, mut random: impl FnMut(u64) -> u64) -> Option<Element<'a>> {
        match self {
            Elements::Packed(packed) => {
                let len = self.len(now_ms);
                let at = if len == 0 { 0 } else { random(len as u64) as usize };
                packed.entries().map(|(_, entry)| element(entry)).filter(|element| element.is_alive(now_ms)).nth(at)
            }
            Elements::Table(table) => (0..EXPIRED_MET_MAX)
                .find_map(|_| table.random(&mut random).filter(|element| element.is_alive(now_ms)))
                .or_else(|| {
                    let mut first = None;
                    let _ = self.try_each(now_ms, |element| {
                        first = Some(element);
                        ControlFlow::Break(())
                    });
                    first
                }),
        }
    }

    /// Whether the collection should be stored packed or as a table.
    pub fn class(self, limits: PackingLimits) -> Class {
        let fits = match self {
            Elements::Packed(packed) if packed.count == COUNT_MAX => false,
            Elements::Packed(packed) if packed.kind == Type::List => {
                packed.count <= limits.count && packed.content_bytes() <= limits.bytes
            }
            Elements::Packed(packed) => {
                let is_short =
                    |element: Element<'_>| packed.kind.listed_bytes(element.name, element.value.len()) <= limits.bytes;
                let count_max = if packed.is_mixed { limits.count } else { limits.count.max(limits.numbers) };
                packed.count <= count_max && packed.entries().all(|(_, entry)| is_short(element(entry)))
            }
            Elements::Table(_) => false,
        };
        if fits { Class::Packed } else { Class::Object }
    }

    /// The collection's type.
    #[inline]
    pub fn kind(self) -> Type {
        match self {
            Elements::Packed(packed) => packed.kind,
            Elements::Table(table) => table.kind,
        }
    }

    /// The name that OBJECT ENCODING reports. Within `list_limits`, Redis stores a list as one listpack.
    pub fn encoding(self, list_limits: PackingLimits) -> &'static str {
        /// A listpack's fixed overhead. Each element also takes one byte more than here.
        const LISTPACK_BYTES: usize = 7;
        match self {
            _ if self.kind() == Type::List => {
                let has_at_most = |bytes_max: usize| match self {
                    Elements::Packed(packed) => packed.content_bytes() <= bytes_max,
                    Elements::Table(table) => table.order().is_some_and(|order| order.has_at_most(bytes_max)),
                };
                let count = self.len(0);
                let fits = count <= list_limits.count
                    && list_limits.bytes.checked_sub(LISTPACK_BYTES + count).is_some_and(has_at_most);
                if fits { "listpack" } else { "quicklist" }
            }
            Elements::Packed(packed) if packed.kind == Type::Set && !packed.is_mixed => "intset",
            Elements::Packed(_) => "listpack",
            Elements::Table(table) if table.kind == Type::SortedSet => "skiplist",
            Elements::Table(_) => "hashtable",
        }
    }
}

/// How often a random pick may hit an expired element before `random` falls back to the first unexpired one.
const EXPIRED_MET_MAX: usize = 100;

#[inline]
fn element(entry: Entry<'_>) -> Element<'_> {
    let value = match entry.content {
        Content::Bytes(bytes) => bytes,
        // Packed collections have no external values, so these bytes are corrupt.
        Content::External(_) => &[],
    };
    Element { name: entry.name, value, large: None, expires_at_ms: entry.expires_at_ms }
}
