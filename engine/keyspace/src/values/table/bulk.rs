//! Changes to many elements of a table: loading, filtering, and removal by rank.
//!
//! A single change to a large table takes several CPU cache misses, and may reallocate its leaf. A batch overlaps the
//! misses by prefetching, and a presized table never splits leaves and rarely reallocates them.

use std::ops::{ControlFlow, Range};

use l1::Value;

use super::leaves::{Leaves, PREFETCH_DISTANCE};
use super::{LONG_BYTES_MIN, Table, hash_of};
use crate::stepper::{LOOKUP_WORK, Stepper};
use crate::values::buffer::Buffer;
use crate::values::order::SCORED_BLOCK_ELEMENTS;
use crate::values::run::{self, Entry, Reference, Run, cut};
use crate::values::{EditOp, Elements, MutableCollection, Score, Type};

/// The maximum number of elements in a batch, except for lists.
const BATCH_ELEMENTS: usize = SCORED_BLOCK_ELEMENTS;

/// Each removal may copy a leaf or block.
const REMOVED_PER_STEP: usize = 128;

/// The most bytes that a new leaf reserves.
const LEAF_BYTES_MAX: usize = 1024;

/// Encoded elements that are waiting to be added to a table.
#[derive(Default)]
pub(in crate::values) struct Batch {
    run: Vec<u8>,
    count: usize,
    /// The caller guarantees that no name occurs twice.
    pub is_distinct: bool,
}

impl Batch {
    /// An empty batch for names that are known to be distinct.
    pub fn distinct() -> Batch {
        Batch { is_distinct: true, ..Batch::default() }
    }

    pub fn held_bytes(&self) -> usize {
        self.run.capacity()
    }
}

impl Table {
    /// Adds an element to `batch`, after flushing that if it is full.
    #[inline(always)]
    pub(in crate::values) fn load(
        &mut self,
        batch: &mut Batch,
        name: &[u8],
        value: &[u8],
        expires_at_ms: Option<u64>,
    ) -> Option<()> {
        let has_values = self.kind.has_values();
        let is_long = self.is_long(name);
        let name_bytes = if is_long { size_of::<Reference>() } else { name.len() };
        let is_full = match &self.order {
            Some(order) => {
                let bytes = run::string_bytes(name_bytes) + if has_values { run::string_bytes(value.len()) } else { 0 };
                order.is_full(batch.count, batch.run.len(), bytes)
            }
            None => batch.count == BATCH_ELEMENTS,
        };
        if is_full {
            self.flush(batch)?;
        }
        batch.count += 1;
        if is_long || value.len() >= LONG_BYTES_MIN {
            self.load_long(&mut batch.run, name, value, expires_at_ms);
        } else {
            run::push(&mut batch.run, name, has_values.then_some(value), expires_at_ms);
        }
        Some(())
    }

    /// Moves the elements of `batch` into the table. Returns `None` on a duplicate name, after which the table is
    /// unusable.
    pub(in crate::values) fn flush(&mut self, batch: &mut Batch) -> Option<()> {
        if batch.count == 0 {
            return Some(());
        }
        self.len += batch.count;
        if self.kind != Type::List {
            self.add_to_leaves(&batch.run, batch.count, batch.is_distinct)?;
            self.grow();
        }
        if let Some(order) = &mut self.order {
            order.add_batch(&self.names, &batch.run, batch.count);
        }
        batch.run.clear();
        batch.count = 0;
        Some(())
    }

    /// Sets only: removes the members for which `keep` is false. Leaves that lose none stay shared with clones.
    pub(in crate::values) fn retain(&mut self, mut keep: impl FnMut(&[u8]) -> bool, stepper: &Stepper<'_>) {
        let mut kept = Vec::new();
        for number in self.leaves.numbers() {
            if self.leaves.numbers().contains(&(number + PREFETCH_DISTANCE)) {
                self.leaves.leaf(number + PREFETCH_DISTANCE).prefetch();
            }
            let leaf = self.leaves.leaf(number);
            kept.clear();
            for (range, entry) in self.leaves.run(number) {
                if keep(self.names.of(&entry)) {
                    kept.extend_from_slice(&leaf[range]);
                } else {
                    self.names.release(&entry);
                    self.len -= 1;
                }
            }
            if kept.len() < leaf.len() {
                self.leaves.change(number, |leaf| *leaf = Buffer::of(&kept));
            }
        }
        while self.leaves.shrink_once(self.len) {
            stepper.spend(LOOKUP_WORK);
        }
    }

    /// A set, sorted set or list as it is after `op`, which removes some of its elements.
    pub(in crate::values) fn without(&self, op: &EditOp<'_>, stepper: &Stepper<'_>) -> Table {
        match *op {
            // Indexing the remaining members is cheaper than looking up more than that many.
            EditOp::Splice { at, removed, .. } if removed > self.len / 2 => {
                let mut rest = Table::with_capacity(self.kind, self.seed, self.len - removed, stepper);
                let mut batch = Batch::distinct();
                for ranks in [0..at, at + removed..self.len] {
                    Elements::Table(self).ranked(ranks, false, |name, score| {
                        stepper.look_up(name);
                        rest.load(&mut batch, name, Score::new(score).as_bytes(), None);
                    });
                }
                rest.flush(&mut batch);
                rest
            }
            EditOp::Splice { at, removed, .. } => self.changed(|rest| {
                let mut done = 0;
                while done < removed {
                    // At first, most removals find their page of leaves shared, and copy it.
                    let count = if done < self.leaves.count() / 16 { REMOVED_PER_STEP / 8 } else { REMOVED_PER_STEP };
                    rest.splice(at, count.min(removed - done), &[]);
                    done += count;
                    stepper.pause();
                }
            }),
            EditOp::Cut(places) => self.changed(|rest| {
                for places in places.rchunks(REMOVED_PER_STEP) {
                    rest.cut(places);
                    stepper.pause();
                }
            }),
            EditOp::Remove(names) => self.changed(|rest| {
                for name in names.iter() {
                    stepper.look_up(name);
                    rest.remove(name);
                }
            }),
            EditOp::Put { .. } | EditOp::Expire { .. } | EditOp::Purge | EditOp::Stream(_) | EditOp::Module(_) => {
                unreachable!("the operation removes elements")
            }
        }
    }

    fn changed(&self, change: impl FnOnce(&mut Table)) -> Table {
        let mut clone = self.clone();
        change(&mut clone);
        clone
    }

    /// Sorted sets only: removes the members with these ranks.
    pub(super) fn remove_ranks(&mut self, ranks: Range<usize>) {
        let Some(mut order) = self.order.take() else { return };
        self.len -= ranks.len();
        // Indexing the remaining members is cheaper than looking up more than that many.
        let rebuilds = ranks.len() > self.len;
        if !rebuilds || !self.names.is_empty() {
            let _ = order.try_runs(ranks.clone(), false, |run, count| {
                if !rebuilds {
                    self.remove_from_leaves(run, count);
                }
                if !self.names.is_empty() {
                    Run::new(run, true).take(count).for_each(|(_, entry)| self.names.release(&entry));
                }
                ControlFlow::Continue(())
            });
        }
        order.remove_at(ranks.start, ranks.len());
        if rebuilds {
            self.leaves = Leaves::for_elements(self.len, true, &Stepper::at_once());
            let _ = order.try_runs(0..self.len, false, |run, count| {
                self.add_to_leaves(run, count, true);
                ControlFlow::Continue(())
            });
        }
        self.leaves.shrink(self.len);
        self.order = Some(order);
    }

    #[inline(never)]
    fn load_long(&mut self, run: &mut Vec<u8>, name: &[u8], value: &[u8], expires_at_ms: Option<u64>) {
        let reference = self.is_long(name).then(|| self.store_name(name, self.hash(name)));
        let value = Value::Inline(value);
        let entry = Entry::named(name, &reference, self.store_value(&value), expires_at_ms);
        run::replace(run, run.len()..run.len(), &entry, self.kind.has_values());
    }

    /// Hashes the first `count` names of a run and prefetches their leaves.
    #[inline]
    fn prepare(&self, run: &[u8], count: usize) -> [u64; BATCH_ELEMENTS] {
        let mut hashes = [0; BATCH_ELEMENTS];
        for (hash, (_, entry)) in hashes[..count].iter_mut().zip(Run::new(run, self.kind.has_values())) {
            *hash = hash_of(self.names.of(&entry), self.seed);
        }
        self.leaves.prefetch(&hashes[..count]);
        hashes
    }

    fn add_to_leaves(&mut self, run: &[u8], count: usize, is_distinct: bool) -> Option<()> {
        let hashes = self.prepare(run, count);
        for (hash, (range, entry)) in hashes.into_iter().zip(Run::new(run, self.kind.has_values())) {
            let number = self.leaves.number_of(hash);
            if !is_distinct && self.find_in(number, self.names.of(&entry), hash).is_some() {
                return None;
            }
            if self.leaves.leaf(number).is_empty() {
                // Reserve three quarters of the leaf's expected size: few leaves stay much smaller.
                let expected = self.leaves.expected_len(number);
                let room = if self.leaves.count() == 1 { run.len() } else { expected * run.len() / count / 4 * 3 };
                self.leaves.change(number, |leaf| *leaf = Buffer::with_room(room.min(LEAF_BYTES_MAX)));
            }
            self.leaves.change(number, |leaf| leaf.append(&run[range]));
            self.note_expiry(hash, None, entry.expires_at_ms);
        }
        Some(())
    }

    fn remove_from_leaves(&mut self, run: &[u8], count: usize) {
        let hashes = self.prepare(run, count);
        for (hash, (_, entry)) in hashes[..count].iter().zip(Run::new(run, true)) {
            let number = self.leaves.number_of(*hash);
            if let Some((range, _)) = self.leaves.run(number).like(&entry) {
                self.leaves.change(number, |leaf| cut(leaf, range));
            }
        }
    }
}
