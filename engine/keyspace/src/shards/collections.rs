//! Applies edits to a shard's collections, and converts between packed values and tables.
//!
//! Invariants
//! - A failed edit leaves the collection unchanged.
//! - No collection is empty: removing its last element removes the key.
//! - A collection with field TTLs has a timer at or before its earliest expiry time.

use item::{Block, Class, Fields, Key};
use l1::{Due, Growth, Item, Memory, NoRoom, Object, ObjectCell, Put, Stored, Value};

use super::Shards;
use super::shard::Shard;
use crate::changes::{Change, Event, EventSource};
use crate::values::{
    self, Edit, EditOp, ModuleChange, ModuleEdit, MutableCollection, ObjectRef, Outcome, Packed, Packing,
    PackingLimits, Pages, Stream, StreamEdit, Table, Type, next_expiry_ms,
};

/// Field timers handled per shard and call: tens of microseconds.
const FIELD_TIMERS_AT_ONCE: usize = 32;

/// Reusable buffers for building values.
#[derive(Debug, Default)]
pub(super) struct Scratch {
    value: Vec<u8>,
    block: Vec<u8>,
}

impl Shard {
    /// Applies an edit to a collection. Returns true if anything changed.
    pub(super) fn edit(&mut self, memory: &mut Memory, key: &Key<'_>, edit: &Edit<'_>) -> Result<bool, NoRoom> {
        edit.outcome.set(Outcome::default());
        if self.needs_memory(key, edit) {
            return self.apply_edit(memory, key, edit);
        }
        let was_forced = memory.set_forced(true);
        let result = self.apply_edit(memory, key, edit);
        memory.set_forced(was_forced);
        result
    }

    /// False for an edit that must succeed however full memory is: one that removes or expires elements, or delivers a
    /// stream's entries to an existing group.
    #[inline]
    fn needs_memory(&self, key: &Key<'_>, edit: &Edit<'_>) -> bool {
        let EditOp::Stream(ops) = edit.op else { return edit.op.adds() };
        let stream = || self.store.object(key, edit.now_ms).and_then(Stream::of_object);
        ops.iter().any(|op| match op {
            StreamEdit::SetGroup { group, .. } => stream().is_none_or(|stream| stream.group(group).is_none()),
            _ => op.adds(),
        })
    }

    #[inline]
    fn apply_edit(&mut self, memory: &mut Memory, key: &Key<'_>, edit: &Edit<'_>) -> Result<bool, NoRoom> {
        match edit.op {
            EditOp::Stream(ops) => return self.edit_stream(memory, key, edit, ops),
            EditOp::Module(op) => return self.edit_module(memory, key, edit, op),
            _ => {}
        }
        let Shard { store, scratch, .. } = self;
        let mut fields = Fields { class: Class::Packed, ..Fields::STRING };
        match store.get(key, edit.now_ms) {
            None if !edit.op.adds() => return Ok(false),
            None => _ = Packing::begin(&mut scratch.value, edit.kind),
            Some(item) if Type::of(&item) != Some(edit.kind) => {
                edit.outcome.set(Outcome { is_wrong_type: true, ..Outcome::default() });
                return Ok(false);
            }
            Some(item) if matches!(item.value, Stored::Object(_)) => return self.edit_table(memory, key, edit),
            Some(item) => {
                scratch.value.clear();
                scratch.value.extend_from_slice(item.value.bytes());
                scratch.block.clear();
                scratch.block.extend_from_slice(item.record.block().bytes());
                fields = Fields {
                    class: Class::Packed,
                    cas: None,
                    block: Block::new(&scratch.block),
                    ..item.record.fields()
                };
            }
        }
        let mut packing = Packing::resume(&mut scratch.value, edit.kind);
        let before_ms = packing.next_expiry_ms();
        let mut table = None;
        let has_changed = if edit.needs_table() {
            edit.apply(table.insert(packing.to_table(self.seed)))
        } else {
            let has_changed = edit.apply(&mut packing);
            if edit.op.adds() && !packing.fits(edit.limits) {
                table = Some(packing.to_table(self.seed));
            }
            has_changed
        };
        if !has_changed {
            return Ok(false);
        }
        if edit.outcome.get().is_gone {
            return Ok(store.remove(memory, key));
        }
        let after_ms = match table {
            None => {
                let after_ms = packing.next_expiry_ms();
                store.put(memory, key, &Put { value: Value::Inline(&scratch.value), fields })?;
                after_ms
            }
            Some(table) => {
                let after_ms = table.next_expiry_ms();
                store.put_object(memory, key, &ObjectCell::new(Box::new(table)), &fields)?;
                after_ms
            }
        };
        self.set_field_timer(memory, key, edit, [before_ms, after_ms]);
        Ok(true)
    }

    fn edit_table(&mut self, memory: &mut Memory, key: &Key<'_>, edit: &Edit<'_>) -> Result<bool, NoRoom> {
        let change = |object: &mut dyn Object| {
            let table = Table::of_object_mut(object)?;
            let before_ms = table.next_expiry_ms();
            Some((edit.apply_to_table(table), before_ms, table.next_expiry_ms()))
        };
        let changed = self.store.edit_object(memory, key, growth_of(edit), change)?;
        let Some((true, before_ms, after_ms)) = changed.flatten() else { return Ok(false) };
        if edit.outcome.get().is_gone {
            return Ok(self.store.remove(memory, key));
        }
        self.set_field_timer(memory, key, edit, [before_ms, after_ms]);
        Ok(true)
    }

    /// Applies an edit to a stream, which is always a heap object.
    fn edit_stream(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        edit: &Edit<'_>,
        ops: &[StreamEdit<'_>],
    ) -> Result<bool, NoRoom> {
        let apply =
            |stream: &mut Stream| ops.iter().fold(false, |has_changed, op| stream.apply(op, edit.limits) | has_changed);
        match self.store.get(key, edit.now_ms) {
            None if !edit.op.adds() => return Ok(false),
            None => {
                let mut stream = Stream::default();
                apply(&mut stream);
                let fields = Fields { class: Class::Object, ..Fields::STRING };
                self.store.put_object(memory, key, &ObjectCell::new(Box::new(stream)), &fields)?;
                return Ok(true);
            }
            Some(item) if Type::of(&item) != Some(Type::Stream) => {
                edit.outcome.set(Outcome { is_wrong_type: true, ..Outcome::default() });
                return Ok(false);
            }
            Some(_) => {}
        }
        let change = |object: &mut dyn Object| {
            let stream = Stream::of_object_mut(object)?;
            let Some(cell) = edit.prepared else { return Some(apply(stream)) };
            cell.with_mut(|other| std::mem::swap(stream, Stream::of_object_mut(other).expect("a stream was prepared")));
            Some(true)
        };
        Ok(self.store.edit_object(memory, key, growth_of(edit), change)?.flatten() == Some(true))
    }

    #[inline(never)]
    fn edit_module(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        edit: &Edit<'_>,
        op: &ModuleEdit<'_>,
    ) -> Result<bool, NoRoom> {
        let Shard { store, scratch, .. } = self;
        let mut fields = Fields { class: Class::Packed, ..Fields::STRING };
        match store.peek(key, edit.now_ms) {
            None if !edit.op.adds() || matches!(op.change, ModuleChange::InPlace(_)) => return Ok(false),
            None => {}
            Some(item) if Type::of(&item) != Some(edit.kind) => {
                edit.outcome.set(Outcome { is_wrong_type: true, ..Outcome::default() });
                return Ok(false);
            }
            Some(Item { record, .. }) => {
                scratch.block.clear();
                scratch.block.extend_from_slice(record.block().bytes());
                fields =
                    Fields { class: Class::Packed, cas: None, block: Block::new(&scratch.block), ..record.fields() };
            }
        }
        match &op.change {
            ModuleChange::Replace(value) => {
                store.put(memory, key, &Put { value: value.clone(), fields }).map(|()| true)
            }
            ModuleChange::InPlace(change) => {
                let change = |object: &mut dyn Object| Pages::of_object_mut(object).is_some_and(change);
                Ok(store.edit_object(memory, key, Growth::of(op.grown_bytes as u64), change)? == Some(true))
            }
        }
    }

    /// Stores a whole collection. A serialized table becomes a table again.
    pub(super) fn put_collection(&mut self, memory: &mut Memory, key: &Key<'_>, put: &Put<'_>) -> Result<(), NoRoom> {
        let next_ms = match &put.value {
            Value::Object(parcel) => {
                let next_ms = parcel.with(|object| ObjectRef::of(object).next_expiry_ms());
                self.store.put(memory, key, put)?;
                next_ms.flatten()
            }
            bytes => {
                let packed = Packed::parse(bytes.bytes());
                let next_ms = packed.and_then(Packed::next_expiry_ms);
                let object = (put.fields.class == Class::Object).then(|| values::deserialize(bytes.bytes(), self.seed));
                match object.flatten() {
                    Some(parcel) => self.store.put_object(memory, key, &parcel, &put.fields)?,
                    None => self.store.put(memory, key, put)?,
                }
                next_ms
            }
        };
        if let Some(next_ms) = next_ms {
            self.store.set_field_timer(memory, key.keyspace, key.place, next_ms);
        }
        Ok(())
    }

    /// Collects the keys of collections with expired elements. Returns true if more are due.
    pub(super) fn poll_field_timers(&mut self, memory: &mut Memory, now_ms: u64, due: &mut Vec<Due>) -> bool {
        self.store.poll_field_timers(memory, now_ms, FIELD_TIMERS_AT_ONCE, next_expiry_ms, due)
    }

    /// Schedules the removal of the next hash field to expire, unless an early enough timer exists. A purge was
    /// triggered by the old timer, so it always needs a new one.
    fn set_field_timer(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        edit: &Edit<'_>,
        [before_ms, after_ms]: [Option<u64>; 2],
    ) {
        let is_used_up = matches!(edit.op, EditOp::Purge);
        if let Some(after_ms) = after_ms
            && (is_used_up || before_ms.is_none_or(|before_ms| after_ms < before_ms))
        {
            self.store.set_field_timer(memory, key.keyspace, key.place, after_ms);
        }
    }
}

/// The memory that an edit of a collection on the heap asks for.
#[inline]
fn growth_of(edit: &Edit<'_>) -> Growth {
    let is_backlog = match edit.op {
        EditOp::Splice { removed, added, .. } => added.len() > removed,
        EditOp::Stream(ops) => ops.iter().any(|op| matches!(op, StreamEdit::Add { .. })),
        _ => edit.kind.is_queue() && edit.op.adds(),
    };
    Growth { bytes: edit.grown_bytes() as u64, is_backlog }
}

impl Shards {
    /// Moves the object of `from` to `to`. On failure both keys are unchanged.
    pub(super) fn rename_object(&mut self, from: &Key<'_>, to: &Key<'_>, fields: Fields<'_>) -> Result<bool, NoRoom> {
        let holder = self.holder_mut(from.place.slot);
        let shard = holder.index_of(from.place.slot);
        if holder.snapshot().is_some() {
            // Snapshot the item before its object is taken out.
            holder.keep_for_snapshot(shard, from, false);
        }
        // The same for running queries. The removal of the key updates the indexes.
        holder.before_index_change(shard, from);
        let Some(object) = holder.shards[shard].store.take_object(&mut holder.memory, from) else { return Ok(false) };
        let parcel = ObjectCell::new(object);
        let put = Put { value: Value::Object(&parcel), fields };
        let result = self.transfer(from, &Change::Put { key: *to, put });
        if let Some(object) = parcel.take() {
            let holder = self.holder_mut(from.place.slot);
            holder.shards[shard].store.return_object(&mut holder.memory, from, object);
        }
        result
    }

    /// Passes a stored object to the observers in serialized form. Returns false if the change stores no object.
    #[cold]
    pub(super) fn note_object(&mut self, shard: usize, change: &Change<'_>, source: &EventSource) -> bool {
        let Change::Put { key, put: Put { value: Value::Object(_), fields } } = change else { return false };
        let (mut written, item) = (Vec::new(), self.shards[shard].store.peek(key, 0));
        if let Some(Stored::Object(object)) = item.map(|item| item.value) {
            ObjectRef::of(object).serialize(&mut written, usize::MAX);
        }
        let put = Put { value: Value::Inline(&written), fields: *fields };
        self.observers.note(shard, &Event::Changed(&Change::Put { key: *key, put }), source, self.now_ms);
        true
    }

    /// Removes a bounded number of expired elements. Returns true if more are due.
    pub(super) fn purge(&mut self, now_ms: u64) -> bool {
        let Shards { shards, memory, .. } = self;
        let (mut due, mut more) = (Vec::new(), false);
        for shard in shards {
            more |= shard.poll_field_timers(memory, now_ms, &mut due);
        }
        for Due { keyspace, key } in due {
            // Attribute the removal to the server, not to the last client.
            self.source = EventSource::default();
            let key = Key { keyspace, place: self.routing.place(&key), bytes: &key };
            if self.is_replica {
                let shard = self.index_of(key.place.slot);
                self.shards[shard].store.set_field_timer(
                    &mut self.memory,
                    keyspace,
                    key.place,
                    now_ms + PURGE_AGAIN_MS,
                );
                continue;
            }
            let Some(kind) = self.peek(&key).and_then(|item| Type::of(&item)) else { continue };
            let mut edit = Edit::new(kind, EditOp::Purge, now_ms, PackingLimits::NONE);
            edit.names_purged = self.observers.is_journaled() || self.observers.unsent.is_some();
            if self.apply(&Change::Edit { key, edit: &edit }).is_err() {
                let shard = self.index_of(key.place.slot);
                self.shards[shard].store.set_field_timer(
                    &mut self.memory,
                    keyspace,
                    key.place,
                    now_ms + PURGE_AGAIN_MS,
                );
            }
            self.removal_counts.elements += edit.outcome.get().removed as u64;
        }
        more
    }
}

/// The delay before retrying a purge that ran out of memory.
const PURGE_AGAIN_MS: u64 = 1000;
