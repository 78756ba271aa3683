//! Copies and moves an item to another key, which may be on a borrowed core.
//!
//! Invariant: on failure both keys are unchanged.

use bytes::Bytes;
use item::{Block, Fields, Key, Marks};
use l1::{Item, NoRoom, Put, Stored, Value};

use super::{RECORD_BYTES, Shards, written_bytes};
use crate::changes::Change;
use crate::values::ObjectRef;

impl Shards {
    /// Moves the item of `from` to `to`, replacing any item there. All fields but the CAS number are kept, and a large
    /// value moves by reference. Returns false if there is no such item. On failure both keys are unchanged.
    pub fn rename(&mut self, from: &Key<'_>, to: &Key<'_>, scratch: &mut Vec<u8>) -> Result<bool, NoRoom> {
        if self.peek_stored(from).is_none() {
            return Ok(false);
        }
        // A move needs no memory, however large the value.
        let memory = &mut self.holder_mut(to.place.slot).memory;
        memory.pin(to);
        let was_forced = memory.set_forced(true);
        let result = match self.peek(from) {
            Some(item) if matches!(item.value, Stored::Object(_)) => {
                let fields = fields_of(&item, scratch);
                self.rename_object(from, to, fields)
            }
            Some(item) => {
                let put = copy_of(&item, Bytes::clone, scratch);
                self.transfer(from, &Change::Put { key: *to, put })
            }
            None => Ok(false),
        };
        self.holder_mut(to.place.slot).memory.set_forced(was_forced);
        // The value may have moved to another core, which takes over its quota.
        self.holder_mut(from.place.slot).memory.report();
        self.make_room_at(to.place.slot, RECORD_BYTES + to.bytes.len() + scratch.len());
        result
    }

    /// Stores the value of `from` under another key and removes the old item.
    pub(super) fn transfer(&mut self, from: &Key<'_>, put: &Change<'_>) -> Result<bool, NoRoom> {
        self.is_transfer = true;
        let result = self.apply(put);
        self.is_transfer = false;
        result?;
        self.journal_transfer(from, put.key());
        self.apply(&Change::Release { key: *from })
    }

    /// Copies the item of `from` to `to` with all fields but the CAS number. Returns false if there is no such item.
    /// `copied` is a copy of a large string, if the caller has made one.
    pub fn copy(
        &mut self,
        from: &Key<'_>,
        to: &Key<'_>,
        copied: Option<Bytes>,
        scratch: &mut Vec<u8>,
    ) -> Result<bool, NoRoom> {
        let Some(item) = self.peek(from) else { return Ok(false) };
        if let Stored::Object(object) = item.value {
            let (bytes, is_admitted) = (object.held_bytes() as u64, self.memory.is_in_operation());
            self.begin_operation();
            // Check first, since the copy takes its memory before it is stored.
            let admitted = if is_admitted { Ok(()) } else { self.admit(bytes, &[(*from, false)]) };
            let result = admitted.and_then(|()| self.copy_object(from, to, scratch));
            self.end_operation();
            return result;
        }
        let put = copy_of(&item, |value| copied.unwrap_or_else(|| Bytes::copy_from_slice(value)), scratch);
        self.commit(Change::Put { key: *to, put })
    }

    /// Copies a collection on the heap, and propagates that as COPY.
    fn copy_object(&mut self, from: &Key<'_>, to: &Key<'_>, scratch: &mut Vec<u8>) -> Result<bool, NoRoom> {
        let Some(item @ Item { value: Stored::Object(object), .. }) = self.peek(from) else { return Ok(false) };
        let (parcel, fields) = (ObjectRef::of(object).copy(), fields_of(&item, scratch));
        let put = Put { value: Value::Object(&parcel), fields };
        let (written_bytes, is_journaled) = (written_bytes(to, &put), self.observers.is_journaled());
        self.holder_mut(to.place.slot).memory.pin(to);
        self.is_transfer = is_journaled;
        let result = self.apply(&Change::Put { key: *to, put });
        self.is_transfer = false;
        result?;
        if is_journaled {
            self.journal_copy(from, to);
        }
        self.make_room_at(to.place.slot, written_bytes);
        Ok(true)
    }
}

/// Builds the `Put` that stores an item under another key. Inline data is copied into `scratch`; `large` clones or
/// copies a large value.
fn copy_of<'s>(item: &Item<'_>, large: impl FnOnce(&Bytes) -> Bytes, scratch: &'s mut Vec<u8>) -> Put<'s> {
    scratch.clear();
    let large = match item.value {
        Stored::Inline(bytes) => {
            scratch.extend_from_slice(bytes);
            None
        }
        Stored::Large(value) => Some(large(value)),
        Stored::Object(_) => unreachable!("the callers handle objects"),
    };
    let (length, stored) = (scratch.len(), item.record.fields());
    copy_block(item, scratch);
    let (value, block) = scratch.split_at(length);
    let fields = Fields { cas: None, block: Block::new(block), ..stored };
    Put { value: large.map_or(Value::Inline(value), Value::Large), fields }
}

/// The fields for storing an object under another key.
fn fields_of<'s>(item: &Item<'_>, scratch: &'s mut Vec<u8>) -> Fields<'s> {
    let stored = item.record.fields();
    scratch.clear();
    copy_block(item, scratch);
    Fields { cas: None, block: Block::new(scratch), ..stored }
}

/// Appends an item's encoded marks (its extension block) for use under another key. The mark of an origin fill is
/// dropped, since no origin filled the new key.
fn copy_block(item: &Item<'_>, into: &mut Vec<u8>) {
    match item.record.marks() {
        Marks { fill: None, .. } => into.extend_from_slice(item.record.block().bytes()),
        marks => into.extend_from_slice(Marks { fill: None, ..marks }.write(&mut Vec::new()).bytes()),
    }
}
