//! Edits: the changes that commands make to the elements of a collection. Observers receive the same values.

use std::cell::{Cell, RefCell};

use l1::{ObjectCell, Value};

use super::run::string_bytes;
use super::table::{EXPIRY_BYTES, element_bytes};
use super::{ModuleEdit, MutableCollection, StreamEdit, Table, Type};

/// A change of a collection's elements.
#[derive(Debug)]
pub struct Edit<'a> {
    /// The type that the collection has or is created with.
    pub kind: Type,
    /// The operation.
    pub op: EditOp<'a>,
    /// The current time in Unix milliseconds.
    pub now_ms: u64,
    /// The size up to which the collection stays packed.
    pub limits: PackingLimits,
    /// The result, set when the edit is applied.
    pub outcome: Cell<Outcome>,
    /// Whether a purge should record the names of the removed elements.
    pub names_purged: bool,
    /// The recorded names.
    pub purged: RefCell<Vec<Vec<u8>>>,
    /// The table or stream as it is after the operation, if that was computed beforehand. The edit exchanges it for
    /// the old one.
    pub prepared: Option<&'a ObjectCell>,
}

/// An operation on a collection's elements.
#[derive(Debug)]
pub enum EditOp<'a> {
    /// Inserts elements, replacing those with the same names.
    Put {
        /// Names and values.
        elements: &'a [(&'a [u8], Value<'a>)],
        /// Their expiry.
        lifetime: Lifetime,
    },
    /// Removes elements.
    Remove(&'a [&'a [u8]]),
    /// Sets or clears the expiry time of elements.
    Expire {
        /// The elements' names.
        names: &'a [&'a [u8]],
        /// Unix milliseconds; `None` removes the TTL.
        at_ms: Option<u64>,
    },
    /// Removes expired elements.
    Purge,
    /// Replaces a range of a list's elements, or removes a range of a sorted set's members.
    Splice {
        /// The start index; any index past the last element means the end.
        at: usize,
        /// The number of elements to remove.
        removed: usize,
        /// The elements to insert; none for a sorted set.
        added: &'a [&'a [u8]],
    },
    /// Lists only: removes the elements at these ascending indexes.
    Cut(&'a [usize]),
    /// Streams only: applies these operations in order.
    Stream(&'a [StreamEdit<'a>]),
    /// Module types only.
    Module(&'a ModuleEdit<'a>),
}

impl EditOp<'_> {
    /// True if the operation may create the collection.
    pub(crate) fn adds(&self) -> bool {
        match self {
            EditOp::Put { .. } => true,
            EditOp::Splice { added, .. } => !added.is_empty(),
            EditOp::Stream(ops) => ops.iter().any(StreamEdit::adds),
            EditOp::Module(edit) => edit.grown_bytes > 0,
            EditOp::Remove(_) | EditOp::Expire { .. } | EditOp::Purge | EditOp::Cut(_) => false,
        }
    }
}

/// The expiry of an inserted element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lifetime {
    /// No TTL.
    Forever,
    /// The expiry time of the element that it replaces.
    Kept,
    /// This time, in Unix milliseconds.
    Until(u64),
}

/// The largest collection that stays packed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PackingLimits {
    /// The maximum number of elements.
    pub count: usize,
    /// The maximum size of a name or value; for a list, of all elements together.
    pub bytes: usize,
    /// The maximum number of elements in a set of integers.
    pub numbers: usize,
}

/// The result of an edit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The key holds another type, so nothing changed.
    pub is_wrong_type: bool,
    /// New elements.
    pub added: usize,
    /// New elements plus those whose value or score changed.
    pub changed: usize,
    /// Removed elements.
    pub removed: usize,
    /// The element count after the edit.
    pub len: usize,
    /// The last element was removed, and the key with it.
    pub is_gone: bool,
}

impl PackingLimits {
    /// No limits: a packed collection stays packed.
    pub const NONE: PackingLimits = PackingLimits { count: usize::MAX, bytes: usize::MAX, numbers: usize::MAX };
}

impl<'a> Edit<'a> {
    /// Creates an edit that has not been applied yet.
    pub fn new(kind: Type, op: EditOp<'a>, now_ms: u64, limits: PackingLimits) -> Edit<'a> {
        let (outcome, purged) = (Cell::default(), RefCell::default());
        Edit { kind, op, now_ms, limits, outcome, names_purged: false, purged, prepared: None }
    }
}

impl Edit<'_> {
    /// An estimate of the bytes that the edit adds, if all its elements are new.
    pub(crate) fn grown_bytes(&self) -> usize {
        /// An expiry time in a run, and its entry in a table's index of them.
        const TTL_BYTES: usize = 7 + EXPIRY_BYTES;
        match &self.op {
            EditOp::Put { elements, lifetime } => {
                let ttl_bytes = if matches!(lifetime, Lifetime::Until(_)) { TTL_BYTES } else { 0 };
                elements.iter().map(|(name, value)| element_bytes(self.kind, name.len(), value.len()) + ttl_bytes).sum()
            }
            EditOp::Expire { names, at_ms: Some(_) } => names.len() * TTL_BYTES,
            EditOp::Splice { added, .. } => added.iter().map(|value| element_bytes(self.kind, value.len(), 0)).sum(),
            EditOp::Stream(ops) => ops.iter().map(StreamEdit::grown_bytes).sum(),
            EditOp::Module(edit) => edit.evicted_bytes(),
            EditOp::Expire { at_ms: None, .. } | EditOp::Remove(_) | EditOp::Purge | EditOp::Cut(_) => 0,
        }
    }

    /// True if the inserted elements alone exceed the packing limits.
    pub(crate) fn needs_table(&self) -> bool {
        if let EditOp::Splice { added, .. } = self.op {
            return added.iter().map(|value| string_bytes(value.len())).sum::<usize>() > self.limits.bytes;
        }
        let EditOp::Put { elements, .. } = &self.op else { return false };
        elements.len() > self.limits.count.max(self.limits.numbers)
            || elements.iter().any(|(name, value)| self.kind.listed_bytes(name, value.len()) > self.limits.bytes)
    }

    /// Like `apply`, for a table.
    #[inline]
    pub(crate) fn apply_to_table(&self, table: &mut Table) -> bool {
        let Some(cell) = self.prepared else { return self.apply(table) };
        let before = table.len();
        cell.with_mut(|object| std::mem::swap(table, Table::of_object_mut(object).expect("a table was prepared")));
        let len = table.len();
        self.outcome.set(Outcome { removed: before - len, len, is_gone: len == 0, ..Outcome::default() });
        true
    }

    /// Applies the edit. Returns true if anything changed.
    pub(crate) fn apply(&self, holder: &mut impl MutableCollection) -> bool {
        let now_ms = self.now_ms;
        let mut outcome = Outcome::default();
        let is_alive = |expiry: Option<u64>| expiry.is_none_or(|at_ms| at_ms > now_ms);
        let has_changed = match &self.op {
            EditOp::Put { elements, lifetime } => {
                for (name, value) in *elements {
                    let is_changed = holder.put(name, value, |old| {
                        let old = old.filter(|expiry| is_alive(*expiry));
                        outcome.added += usize::from(old.is_none());
                        match lifetime {
                            Lifetime::Forever => None,
                            Lifetime::Kept => old.flatten(),
                            Lifetime::Until(at_ms) => Some(*at_ms),
                        }
                    });
                    outcome.changed += usize::from(is_changed);
                }
                outcome.changed > 0
            }
            EditOp::Remove(names) => {
                let before = holder.len();
                for name in *names {
                    if let Some(expiry) = holder.remove(name) {
                        outcome.removed += usize::from(is_alive(expiry));
                    }
                }
                holder.len() < before
            }
            EditOp::Expire { names, at_ms } => {
                names.iter().for_each(|name| holder.set_expiry(name, *at_ms));
                true
            }
            EditOp::Splice { at, removed, added } => {
                holder.splice(*at, *removed, added);
                *removed > 0 || !added.is_empty()
            }
            EditOp::Cut(places) => {
                holder.cut(places);
                !places.is_empty()
            }
            EditOp::Stream(_) | EditOp::Module(_) => unreachable!("only collections have these methods"),
            EditOp::Purge => {
                outcome.removed = holder.purge(now_ms, |name| {
                    if self.names_purged {
                        self.purged.borrow_mut().push(name.to_vec());
                    }
                });
                outcome.removed > 0
            }
        };
        outcome.len = holder.len();
        outcome.is_gone = outcome.len == 0;
        self.outcome.set(outcome);
        has_changed
    }
}
