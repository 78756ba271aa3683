//! Builder: makes a hash, set, sorted set or list of elements that arrive one by one.
//!
//! It stays packed while it fits the limits and becomes a table when it outgrows them, so a large collection never
//! exists twice.

use item::Class;
use l1::{Object, Value};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packed::{COUNT_MAX, Packed, Packing};
use super::run::{Content, Entry, push_name};
use super::{Elements, Holder, PackingLimits, Table, Type, order, pack};

/// A finished value, in the form in which it is stored.
#[derive(Debug)]
pub enum Built {
    /// A collection without elements: there is no such key.
    Empty,
    /// A string.
    String(Vec<u8>),
    /// A small collection.
    Packed(Vec<u8>),
    /// A table or a stream.
    Object(Box<dyn Object>),
}

/// See the module.
pub(crate) struct Builder {
    kind: Type,
    limits: PackingLimits,
    seed: u64,
    /// The packed collection; once a list is a table, the elements of its next block.
    bytes: Vec<u8>,
    /// Elements in `bytes`.
    count: usize,
    /// Of the names in a packed collection, to find duplicates.
    hashes: Vec<u64>,
    table: Option<Table>,
}

impl Builder {
    /// An empty collection. `seed` is that of the tables' hashes.
    pub fn new(kind: Type, limits: PackingLimits, seed: u64) -> Builder {
        let mut bytes = Vec::new();
        Packing::begin(&mut bytes, kind);
        Builder { kind, limits, seed, bytes, count: 0, hashes: Vec::new(), table: None }
    }

    /// Adds an element. `None` if its name is there already.
    #[inline]
    pub fn add(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Option<()> {
        if self.table.is_none() && !self.fits(name, value) {
            self.table = Some(self.to_table()?);
            (self.bytes, self.count, self.hashes) = (Vec::new(), 0, Vec::new());
        }
        match &mut self.table {
            None => self.add_packed(&Entry { name, content: Content::Bytes(value), expires_at_ms }),
            Some(table) if self.kind == Type::List => {
                if !order::has_room(self.count, self.bytes.len() + name.len()) {
                    table.push_block(&self.bytes, std::mem::take(&mut self.count));
                    self.bytes.clear();
                }
                push_name(&mut self.bytes, name);
                self.count += 1;
            }
            Some(table) => {
                let len = table.len();
                table.put(name, &Value::Inline(value), |_| expires_at_ms);
                return (table.len() > len).then_some(());
            }
        }
        Some(())
    }

    /// The memory that it takes so far, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.table.as_ref().map_or(0, Table::held_bytes)
    }

    /// The collection. `None` if a name was there twice.
    pub fn finish(mut self) -> Option<Built> {
        if let Some(mut table) = self.table {
            table.push_block(&self.bytes, self.count);
            return Some(Built::Object(Box::new(table)));
        }
        if self.count == 0 {
            return Some(Built::Empty);
        }
        let elements = Elements::of_bytes(&self.bytes)?;
        if elements.class(self.limits) == Class::Object {
            return Some(Built::Object(Box::new(self.to_table()?)));
        }
        self.hashes.sort_unstable();
        if self.hashes.windows(2).any(|pair| pair[0] == pair[1]) {
            return None;
        }
        if self.kind == Type::SortedSet {
            let mut members = Vec::with_capacity(self.count);
            elements.each(0, |member| members.push((member.name, member.value, None)));
            return Some(Built::Packed(pack(self.kind, members.into_iter())));
        }
        Some(Built::Packed(self.bytes))
    }

    /// False if the collection certainly cannot stay packed with this element.
    fn fits(&self, name: &[u8], value: &[u8]) -> bool {
        let before_bytes = if self.kind == Type::List { self.bytes.len() / 2 } else { 0 };
        self.count < self.limits.count.max(self.limits.numbers).min(COUNT_MAX - 1)
            && before_bytes + self.kind.listed_bytes(name, value.len()) <= self.limits.bytes
    }

    fn add_packed(&mut self, entry: &Entry<'_>) {
        Packing::resume(&mut self.bytes, self.kind).append(entry);
        self.count += 1;
        if self.kind != Type::List {
            self.hashes.push(xxh3_64_with_seed(entry.name, self.seed));
        }
    }

    fn to_table(&self) -> Option<Table> {
        Some(Table::of(Packed::parse(&self.bytes)?, self.seed)).filter(|table| table.len() == self.count)
    }
}
