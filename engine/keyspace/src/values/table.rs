//! A table: a large collection on the heap, split into many small runs.
//!
//! | type       | `Leaves`, by hash | `Order`, by rank |
//! |------------|-------------------|------------------|
//! | hash, set  | yes               |                  |
//! | sorted set | yes               | yes              |
//! | list       |                   | yes              |
//!
//! Long names and values are stored once, in slabs, and the runs refer to them by number.
//!
//! Invariants
//! - One insert touches one leaf, and splits at most one: it moves no more than a few dozen elements.
//! - A cursor is a position in hash order. Each leaf covers one contiguous range of that order whatever the leaf count,
//!   so a scan visits every element that exists throughout.
//! - The memory use is updated with every change, and counts each allocation at the size that the allocator gives it.
//! - A clone shares pages, leaves and blocks; a change copies the list of one page and the one leaf that it touches.
//!
//! Absent on purpose: the table's key, and the clock.

mod bulk;
mod leaves;

use std::any::Any;
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use l1::{Object, Value, allocated_size};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(super) use self::bulk::Batch;
use self::leaves::{LEAF_ELEMENTS_MAX, Leaves, PREFETCH_DISTANCE};
use super::buffer::{Buffer, Splice, capacity_for};
use super::order::Order;
use super::packed::{COUNT_MAX, Packed, Packing};
use super::run::{Content, Entry, Reference, Run, cut, replace, string_bytes};
use super::slab::{LongNames, LongValues};
use super::stream::StreamId;
use super::stream::id_map::IdMap;
use super::{Element, Elements, MutableCollection, Score, Type};
use crate::stepper::Stepper;

/// Names and values of at least this length get their own allocation, so that a change to a leaf does not move them.
pub(super) const LONG_BYTES_MIN: usize = 1024;
/// From this length on, a member of a sorted set takes less memory in its own allocation than in two runs.
pub(super) const LONG_MEMBER_BYTES_MIN: usize = 44;
/// The memory per entry in `expiries`, if its nodes are half full.
pub(super) const EXPIRY_BYTES: usize = 36;

/// Attempts to sample a random element. About one in three succeeds.
const RANDOM_PICKS: usize = 200;
/// Maximum elements removed per purge: tens of microseconds.
const PURGED_AT_ONCE: usize = 256;

/// A large hash, set, sorted set or list.
#[derive(Clone)]
pub struct Table {
    pub(super) kind: Type,
    /// Some element has or had a TTL.
    pub(super) is_timed: bool,
    seed: u64,
    len: usize,
    leaves: Leaves,
    names: LongNames,
    values: LongValues,
    /// The expiry time and name hash of each element with a TTL, as the two halves of an ID.
    expiries: IdMap<()>,
    order: Option<Box<Order>>,
}

/// Prints only the size, since elements may be secret.
impl std::fmt::Debug for Table {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Table").field("kind", &self.kind).field("len", &self.len).finish()
    }
}

impl Table {
    /// Creates an empty table. `seed` stops clients from choosing names that collide in one leaf.
    pub(super) fn new(kind: Type, seed: u64) -> Table {
        Table::with_capacity(kind, seed, 0, &Stepper::at_once())
    }

    /// An empty table with the leaves for `count` elements.
    pub(super) fn with_capacity(kind: Type, seed: u64, count: usize, stepper: &Stepper<'_>) -> Table {
        let has_values = kind.has_values();
        Table {
            kind,
            is_timed: false,
            seed,
            len: 0,
            leaves: if kind == Type::List { Leaves::none() } else { Leaves::for_elements(count, has_values, stepper) },
            names: LongNames::default(),
            values: LongValues::default(),
            expiries: IdMap::default(),
            order: matches!(kind, Type::SortedSet | Type::List).then(|| Box::new(Order::new(has_values))),
        }
    }

    /// Downcasts an object to a table.
    pub fn of_object(object: &dyn Object) -> Option<&Table> {
        let object: &dyn Any = object;
        object.downcast_ref()
    }

    /// Downcasts an object to a mutable table.
    pub fn of_object_mut(object: &mut dyn Object) -> Option<&mut Table> {
        let object: &mut dyn Any = object;
        object.downcast_mut()
    }

    /// Builds a table from a packed collection.
    pub fn of(packed: Packed<'_>, seed: u64) -> Table {
        // An element takes at least one byte, which bounds a corrupt count.
        let count = packed.count.min(packed.content_bytes());
        let mut table = Table::with_capacity(packed.kind, seed, count, &Stepper::at_once());
        let mut batch = Batch::distinct();
        Elements::Packed(packed).each(0, |element| {
            table.load(&mut batch, element.name, element.value, element.expires_at_ms);
        });
        table.flush(&mut batch);
        table
    }

    /// A partial clone for a snapshot, which supports only iteration: by rank for a sorted set or list, otherwise
    /// through `try_each`.
    pub(super) fn freeze(&self) -> Table {
        let leaves = if self.order.is_some() { Leaves::none() } else { self.leaves.clone() };
        let (names, values, order) = (self.names.clone(), self.values.clone(), self.order.clone());
        Table { leaves, names, values, expiries: IdMap::default(), order, ..*self }
    }

    /// A clone without the index of expiry times, which a reader does not need.
    pub(super) fn share(&self) -> Table {
        let frozen = self.freeze();
        if self.order.is_some() { Table { leaves: self.leaves.clone(), ..frozen } } else { frozen }
    }

    /// True if neither table has changed since one was cloned from the other.
    pub(super) fn shares_all_with(&self, other: &Table) -> bool {
        // A long string is replaced only together with the run that refers to it.
        (self.kind, self.len) == (other.kind, other.len)
            && match self.order().zip(other.order()) {
                Some((own, other)) => own.shares_all_with(other),
                None => self.leaves.shares_all_with(&other.leaves),
            }
    }

    /// Serializes the table as a packed collection. Returns false if it has too many elements for that format, or needs
    /// more than `bytes_max`.
    pub fn serialize(&self, into: &mut Vec<u8>, bytes_max: usize) -> bool {
        let held_bytes = self.leaves.held_bytes() + self.names.held_bytes() + self.values.held_bytes();
        if self.len > COUNT_MAX || held_bytes > bytes_max.saturating_mul(2) {
            return false;
        }
        let mut packing = Packing::begin(into, self.kind);
        let mut append = |entry: &Entry<'_>| {
            packing.append(entry);
            if packing.bytes() <= bytes_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        };
        let _ = if self.kind == Type::SortedSet {
            Elements::Table(self).try_ranked(0..self.len, false, |name, score| {
                append(&Entry::new(name, Score::new(score).as_bytes(), None))
            })
        } else {
            self.try_each(|element| append(&Entry::new(element.name, element.value, element.expires_at_ms)))
        };
        into.len() <= bytes_max
    }

    /// The element with this name, expired or not.
    #[inline]
    pub(super) fn get(&self, name: &[u8]) -> Option<Element<'_>> {
        self.find(name, self.hash(name)).1.map(|(_, entry)| self.element(entry))
    }

    /// The elements of a sorted set or a list in their order.
    #[inline]
    pub(super) fn order(&self) -> Option<&Order> {
        self.order.as_deref()
    }

    #[inline]
    pub(super) fn names(&self) -> &LongNames {
        &self.names
    }

    /// Visits all elements, until `each` breaks.
    #[inline]
    pub(super) fn try_each<'a>(&'a self, mut each: impl FnMut(Element<'a>) -> ControlFlow<()>) -> ControlFlow<()> {
        if let Some(list) = self.order().filter(|_| self.kind == Type::List) {
            return list.try_runs(0..self.len, false, |run, _| {
                Run::new(run, false).try_for_each(|(_, entry)| each(self.element(entry)))
            });
        }
        let mut ahead = self.leaves.spread_numbers().skip(PREFETCH_DISTANCE);
        self.leaves.spread_numbers().try_for_each(|number| {
            if let Some(later) = ahead.next() {
                self.leaves.leaf(later).prefetch();
            }
            self.leaves.run(number).try_for_each(|(_, entry)| each(self.element(entry)))
        })
    }

    /// The number of expired elements not yet removed.
    #[inline]
    pub(super) fn expired_len(&self, now_ms: u64) -> usize {
        if self.is_timed { self.expiries.count_up_to(StreamId { ms: now_ms, seq: u64::MAX }) } else { 0 }
    }

    /// Visits about `count` elements from `cursor` and returns the next cursor, or 0 at the end.
    pub(super) fn scan<'a>(&'a self, cursor: u64, count: usize, mut each: impl FnMut(Element<'a>)) -> u64 {
        // A leaf begins at a position that ends in many zero bits, so the reverse is a small number.
        let mut place = cursor.reverse_bits();
        let mut visited = 0;
        loop {
            let number = self.leaves.number_at(place);
            self.leaves.leaf(number).prefetch();
            for (_, entry) in self.leaves.run(number) {
                visited += 1;
                each(self.element(entry));
            }
            place = match Leaves::position_after(number) {
                Some(next) if visited < count => next,
                Some(next) => return next.reverse_bits(),
                None => return 0,
            };
        }
    }

    /// A uniformly random element, or very rarely `None`. `random(n)` must return a number in `0..n`.
    pub(super) fn random(&self, mut random: impl FnMut(u64) -> u64) -> Option<Element<'_>> {
        // Rejection sampling: a leaf yields an element in proportion to its length.
        (0..RANDOM_PICKS).find_map(|_| {
            let pick = random((self.leaves.count() * LEAF_ELEMENTS_MAX) as u64) as usize;
            let (number, at) = (self.leaves.numbers().start + pick / LEAF_ELEMENTS_MAX, pick % LEAF_ELEMENTS_MAX);
            self.leaves.leaf(number).prefetch();
            self.leaves.run(number).skipped(at).next().map(|(_, entry)| self.element(entry))
        })
    }

    #[inline]
    fn element<'a>(&'a self, entry: Entry<'a>) -> Element<'a> {
        let (value, large) = match entry.content {
            Content::Bytes(bytes) => (bytes, None),
            Content::External(number) => {
                let value = self.values.get(number);
                (&value[..], Some(value))
            }
        };
        Element { name: self.names.of(&entry), value, large, expires_at_ms: entry.expires_at_ms }
    }

    #[inline]
    fn hash(&self, name: &[u8]) -> u64 {
        hash_of(name, self.seed)
    }

    /// True if a name is stored in `names`.
    #[inline]
    fn is_long(&self, name: &[u8]) -> bool {
        self.kind.long_name_bytes_min() <= name.len()
    }

    /// The leaf of a name, and the element in it.
    #[inline]
    fn find(&self, name: &[u8], hash: u64) -> (usize, Option<(Range<usize>, Entry<'_>)>) {
        let number = self.leaves.number_of(hash);
        self.leaves.leaf(number).prefetch();
        (number, self.find_in(number, name, hash))
    }

    #[inline]
    fn find_in(&self, number: usize, name: &[u8], hash: u64) -> Option<(Range<usize>, Entry<'_>)> {
        let mut run = self.leaves.run(number);
        if !self.is_long(name) {
            return run.named(name);
        }
        run.find(|(_, entry)| entry.reference().is_some_and(|found| found.may_be(hash)) && self.names.of(entry) == name)
    }

    fn store_name(&mut self, name: &[u8], hash: u64) -> Reference {
        Reference::new(self.names.insert(Buffer::of(name)), hash)
    }

    #[inline]
    fn store_value<'v>(&mut self, value: &'v Value<'_>) -> Content<'v> {
        match value {
            _ if value.len() < LONG_BYTES_MIN => Content::Bytes(value.bytes()),
            Value::Large(bytes) => Content::External(self.values.insert(bytes.clone())),
            Value::Inline(bytes) => Content::External(self.values.insert(Bytes::copy_from_slice(bytes))),
            Value::Object(_) => unreachable!("no element is an object"),
        }
    }

    #[inline]
    fn grow(&mut self) {
        self.leaves.grow(self.len, |entry| hash_of(self.names.of(entry), self.seed));
    }

    #[inline]
    fn first_expiry(&self) -> Option<StreamId> {
        self.is_timed.then(|| self.expiries.ascending(StreamId::MIN).next())?.map(|(id, ())| id)
    }

    #[inline]
    fn note_expiry(&mut self, hash: u64, old: Option<u64>, new: Option<u64>) {
        if old == new {
            return;
        }
        if let Some(old) = old {
            self.expiries.remove(StreamId { ms: old, seq: hash });
        }
        if let Some(new) = new {
            self.expiries.insert(StreamId { ms: new, seq: hash }, ());
            self.is_timed = true;
        }
    }

    /// Removes the element at these bytes of a leaf, and returns its expiry time.
    fn remove_at(&mut self, number: usize, range: Range<usize>, hash: u64) -> Option<u64> {
        let (_, entry) = self.leaves.run(number).at(range.start).next()?;
        if let Some(order) = &mut self.order {
            order.remove(&self.names, &entry);
        }
        self.names.release(&entry);
        if let Some(long) = entry.content.number() {
            self.values.remove(long);
        }
        let expires_at_ms = entry.expires_at_ms;
        self.leaves.change(number, |leaf| cut(leaf, range));
        self.note_expiry(hash, expires_at_ms, None);
        self.len -= 1;
        self.leaves.shrink(self.len);
        expires_at_ms
    }
}

/// The memory that one more element takes in a table, on average.
#[inline]
pub(super) fn element_bytes(kind: Type, name_bytes: usize, value_bytes: usize) -> usize {
    /// A slot in a slab, and the header of its string if it has one.
    const SLOT_BYTES: usize = 33;
    /// An element's share of its run's header and list entry.
    const RUN_BYTES: usize = 2;
    let (mut in_run, mut outside) = match name_bytes < kind.long_name_bytes_min() {
        true => (string_bytes(name_bytes), 0),
        false => (string_bytes(size_of::<Reference>()), SLOT_BYTES + capacity_for(name_bytes)),
    };
    if value_bytes >= LONG_BYTES_MIN {
        in_run += string_bytes(size_of::<u32>());
        outside += SLOT_BYTES + allocated_size(value_bytes);
    } else if kind.has_values() {
        in_run += string_bytes(value_bytes);
    }
    // Rounding up to a size class adds about a tenth to a leaf. The blocks of a list end where a class does.
    let leaf_bytes = in_run + in_run / 10 + RUN_BYTES;
    outside
        + match kind {
            Type::SortedSet => leaf_bytes * 2,
            Type::Hash | Type::Set => leaf_bytes,
            Type::String | Type::List | Type::Stream | Type::Module(_) => in_run + 1,
        }
}

#[inline]
fn hash_of(name: &[u8], seed: u64) -> u64 {
    xxh3_64_with_seed(name, seed)
}

impl MutableCollection for Table {
    #[inline]
    fn len(&self) -> usize {
        self.len
    }

    fn put(&mut self, name: &[u8], value: &Value<'_>, expiry: impl FnOnce(Option<Option<u64>>) -> Option<u64>) -> bool {
        let hash = self.hash(name);
        let (number, found) = self.find(name, hash);
        let old_expiry = found.as_ref().map(|(_, old)| old.expires_at_ms);
        let expires_at_ms = expiry(old_expiry);
        let (range, reference) = if let Some((range, old)) = found {
            let (reference, old_score, old_long) = (old.reference(), old.score(), old.content.number());
            if self.kind == Type::Set || self.kind == Type::SortedSet && old_score == Score::read(value.bytes()) {
                return false;
            }
            if let Some(order) = &mut self.order {
                let score = Score::new(old_score);
                order.remove(&self.names, &Entry::named(name, &reference, Content::Bytes(score.as_bytes()), None));
            }
            if let Some(long) = old_long {
                self.values.remove(long);
            }
            (range, reference)
        } else {
            let end = self.leaves.leaf(number).len();
            self.len += 1;
            (end..end, self.is_long(name).then(|| self.store_name(name, hash)))
        };
        let entry = Entry::named(name, &reference, self.store_value(value), expires_at_ms);
        if let Some(order) = &mut self.order {
            order.insert(&self.names, &entry);
        }
        self.leaves.change(number, |leaf| replace(leaf, range, &entry, self.kind.has_values()));
        self.note_expiry(hash, old_expiry.flatten(), expires_at_ms);
        self.grow();
        true
    }

    fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) {
        let hash = self.hash(name);
        let (number, Some((range, old))) = self.find(name, hash) else { return };
        let (old_expiry, mut copy) = (old.expires_at_ms, Vec::new());
        replace(&mut copy, 0..0, &Entry { expires_at_ms, ..old }, self.kind.has_values());
        self.leaves.change(number, |leaf| leaf.open(range, copy.len()).copy_from_slice(&copy));
        self.note_expiry(hash, old_expiry, expires_at_ms);
    }

    fn remove(&mut self, name: &[u8]) -> Option<Option<u64>> {
        let hash = self.hash(name);
        let (number, found) = self.find(name, hash);
        let (range, _) = found?;
        Some(self.remove_at(number, range, hash))
    }

    fn splice(&mut self, at: usize, removed: usize, added: &[&[u8]]) {
        let at = at.min(self.len);
        let removed = removed.min(self.len - at);
        if self.kind == Type::SortedSet {
            return self.remove_ranks(at..at + removed);
        }
        let Some(order) = &mut self.order else { return };
        order.remove_at(at, removed);
        added.iter().enumerate().for_each(|(offset, value)| order.insert_at(at + offset, value));
        self.len = self.len - removed + added.len();
    }

    fn cut(&mut self, places: &[usize]) {
        let Some(order) = &mut self.order else { return };
        order.remove_all_at(places);
        self.len -= places.len();
    }

    fn purge(&mut self, now_ms: u64, mut gone: impl FnMut(&[u8])) -> usize {
        let before = self.len;
        while let Some(first @ StreamId { ms: at_ms, seq: hash }) = self.first_expiry()
            && at_ms <= now_ms
            && before - self.len < PURGED_AT_ONCE
        {
            self.expiries.remove(first);
            let number = self.leaves.number_of(hash);
            let is_it = |entry: &Entry<'_>| !entry.is_alive(now_ms) && self.hash(self.names.of(entry)) == hash;
            if let Some((range, entry)) = self.leaves.run(number).find(|(_, entry)| is_it(entry)) {
                gone(self.names.of(&entry));
                self.remove_at(number, range, hash);
            }
        }
        before - self.len
    }

    #[inline]
    fn next_expiry_ms(&self) -> Option<u64> {
        self.first_expiry().map(|first| first.ms)
    }
}

impl Object for Table {
    fn held_bytes(&self) -> usize {
        let order = self.order.as_ref().map_or(0, |order| allocated_size(size_of::<Order>()) + order.held_bytes());
        let long = self.names.held_bytes() + self.values.held_bytes();
        let expiries = self.expiries.held_bytes();
        allocated_size(size_of::<Table>()) + self.leaves.held_bytes() + order + long + expiries
    }

    fn free_some(&mut self, steps: usize) -> bool {
        (0..steps).all(|_| {
            self.leaves.free_some()
                || self.names.free_some()
                || self.values.free_some()
                || self.expiries.free_some()
                || self.order.as_mut().is_some_and(|order| order.free_some())
        })
    }

    fn rebox(self: Box<Self>) -> Box<dyn Object> {
        Box::new(*self)
    }

    fn reallocate(&mut self, part: usize) -> Option<usize> {
        if part == 0 {
            self.order = self.order.take().map(|order| Box::new(*order));
            if self.expiries.len() <= PURGED_AT_ONCE {
                self.expiries.reallocate();
            }
        }
        let order = self.order.as_mut().and_then(|order| order.reallocate(part));
        let moved = [self.leaves.reallocate(part), self.names.reallocate(part), self.values.reallocate(part), order];
        moved.into_iter().flatten().reduce(|sum, bytes| sum + bytes)
    }
}
