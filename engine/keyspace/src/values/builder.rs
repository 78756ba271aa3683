//! Builds a hash, set, sorted set or list from elements that arrive one by one.
//!
//! It stays packed while it fits the limits and becomes a table when it outgrows them, so a large collection never
//! exists twice.

use item::Class;
use l1::Object;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::packed::{COUNT_MAX, Packing};
use super::run::Entry;
use super::table::Batch;
use super::{Elements, MutableCollection, PackingLimits, Score, Table, Type, pack};
use crate::stepper::{LOOKUP_WORK, Stepper};

/// A table for more elements is presized in steps, before its first element.
const PRESIZED_AT_ONCE_MAX: usize = 64 * 1024;

/// A finished value, in the form in which it is stored.
#[derive(Debug)]
pub enum Built {
    /// A collection without elements, for which no key is created.
    Empty,
    /// A string.
    String(Vec<u8>),
    /// A small collection, or a flat module value.
    Packed(Vec<u8>),
    /// A table, a stream or a paged module value.
    Object(Box<dyn Object>),
}

impl Built {
    /// Frees the value in steps.
    pub fn free(self, stepper: &Stepper<'_>) {
        const FREED_AT_ONCE: usize = 64;
        let Built::Object(mut object) = self else { return };
        while object.free_some(FREED_AT_ONCE) {
            stepper.spend(FREED_AT_ONCE * LOOKUP_WORK);
        }
    }

    /// Views a hash, set, sorted set or list that is not empty.
    pub fn elements(&self) -> Option<Elements<'_>> {
        match self {
            Built::Empty | Built::String(_) => None,
            Built::Packed(bytes) => Elements::of_bytes(bytes),
            Built::Object(object) => Table::of_object(&**object).map(Elements::Table),
        }
    }
}

/// A collection under construction.
pub struct Builder {
    kind: Type,
    limits: PackingLimits,
    pub(super) seed: u64,
    /// The packed collection, until the switch to `table`.
    bytes: Vec<u8>,
    /// Elements in `bytes`.
    count: usize,
    /// Hashes of the names in a packed collection, to detect duplicates.
    hashes: Vec<u64>,
    table: Option<Table>,
    batch: Batch,
    /// The expected element count, or 0 if unknown.
    expected: usize,
}

/// Prints only the type, since elements may be secret.
impl std::fmt::Debug for Builder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Builder").field("kind", &self.kind).finish()
    }
}

impl Builder {
    /// Creates an empty collection. `seed` is the hash seed for tables.
    pub fn new(kind: Type, limits: PackingLimits, seed: u64) -> Builder {
        let mut bytes = Vec::new();
        Packing::begin(&mut bytes, kind);
        Builder {
            kind,
            limits,
            seed,
            bytes,
            count: 0,
            hashes: Vec::new(),
            table: None,
            batch: Batch::default(),
            expected: 0,
        }
    }

    /// Sets the expected total number of elements, so that a table can be presized at about one byte per element.
    pub fn expect(&mut self, count: usize, stepper: &Stepper<'_>) {
        self.expected = count;
        if count > self.packed_count_max().max(PRESIZED_AT_ONCE_MAX) && self.table.is_none() && self.count == 0 {
            self.table = Some(Table::with_capacity(self.kind, self.seed, count, stepper));
        }
    }

    /// Adds an element that is known to be new. A list accepts any.
    #[inline]
    pub fn push(&mut self, name: &[u8], value: &[u8]) {
        self.batch.is_distinct = true;
        self.add(name, value, None);
    }

    /// Returns the collection whose elements were added with `push`.
    pub fn build(self) -> Built {
        self.finish().expect("only `add` reports duplicates")
    }

    /// Adds an element. Returns `None` if this or an earlier name is a duplicate.
    #[inline(always)]
    pub(crate) fn add(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Option<()> {
        match &mut self.table {
            Some(table) => table.load(&mut self.batch, name, value, expires_at_ms),
            None => self.add_while_packed(name, value, expires_at_ms),
        }
    }

    /// Bytes used so far.
    pub fn held_bytes(&self) -> usize {
        self.bytes.capacity() + self.batch.held_bytes() + self.table.as_ref().map_or(0, Table::held_bytes)
    }

    /// Returns the collection, or `None` if a name was a duplicate.
    pub(crate) fn finish(mut self) -> Option<Built> {
        if let Some(mut table) = self.table {
            table.flush(&mut self.batch)?;
            return Some(if table.len() == 0 { Built::Empty } else { Built::Object(Box::new(table)) });
        }
        if self.count == 0 {
            return Some(Built::Empty);
        }
        let elements = Elements::of_bytes(&self.bytes)?;
        if elements.class(self.limits) == Class::Object {
            self.become_table()?;
            return self.finish();
        }
        self.hashes.sort_unstable();
        if self.hashes.windows(2).any(|pair| pair[0] == pair[1]) {
            return None;
        }
        if self.kind == Type::SortedSet {
            let mut members = Vec::with_capacity(self.count);
            elements.each(0, |member| members.push((member.name, Score::packed(member.score()))));
            let members = members.iter().map(|(name, score)| (*name, score.as_bytes(), None));
            return Some(Built::Packed(pack(self.kind, members)));
        }
        Some(Built::Packed(self.bytes))
    }

    /// A collection with more elements than this cannot be packed.
    pub(super) fn packed_count_max(&self) -> usize {
        self.limits.count.max(self.limits.numbers).min(COUNT_MAX - 1)
    }

    /// False if the collection certainly cannot stay packed with this element.
    fn fits(&self, name: &[u8], value: &[u8]) -> bool {
        let before_bytes = if self.kind == Type::List { self.bytes.len() / 2 } else { 0 };
        self.count < self.packed_count_max()
            && before_bytes + self.kind.listed_bytes(name, value.len()) <= self.limits.bytes
    }

    #[inline(never)]
    fn add_while_packed(&mut self, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) -> Option<()> {
        if !self.fits(name, value) {
            self.become_table()?;
            return self.add(name, value, expires_at_ms);
        }
        Packing::resume(&mut self.bytes, self.kind).append(&Entry::new(name, value, expires_at_ms));
        self.count += 1;
        if self.kind != Type::List && !self.batch.is_distinct {
            self.hashes.push(xxh3_64_with_seed(name, self.seed));
        }
        Some(())
    }

    fn become_table(&mut self) -> Option<()> {
        let (packed, mut is_sound) = (std::mem::take(&mut self.bytes), true);
        self.table =
            Some(Table::with_capacity(self.kind, self.seed, self.expected.max(self.count), &Stepper::at_once()));
        (self.count, self.hashes) = (0, Vec::new());
        Elements::of_bytes(&packed)?.each(0, |element| {
            is_sound &= self.add(element.name, element.value, element.expires_at_ms).is_some();
        });
        is_sound.then_some(())
    }
}
