//! Objects: structured values on the heap, referenced by a stub.
//!
//! Invariants
//! - An object is charged the size that it reports, which is read again after every change.
//! - A large object is freed incrementally, never at once (see `crate::memory`).
//!
//! Absent on purpose: the object types, which the caller defines.

use std::cell::Cell;
use std::fmt;

use bytes::Bytes;
use item::{Class, Draft, Fields, Key};

use super::largest::LARGE_BYTES_MIN;
use super::{STUB_BYTES, Store, is_past};
use crate::heap::{HeapValue, Object};
use crate::log::Location;
use crate::memory::{Growth, Memory, NoRoom};

/// Passes an object to a store, which takes it out only once the write cannot fail.
#[derive(Default)]
pub struct ObjectCell(Cell<Option<Box<dyn Object>>>);

impl ObjectCell {
    /// Wraps an object.
    pub fn new(object: Box<dyn Object>) -> ObjectCell {
        ObjectCell(Cell::new(Some(object)))
    }

    /// Calls `look` with the object, or returns `None` if a store has taken it.
    pub fn with<T>(&self, look: impl FnOnce(&dyn Object) -> T) -> Option<T> {
        let object = self.0.take()?;
        let result = look(&*object);
        self.0.set(Some(object));
        Some(result)
    }

    /// Calls `change` with the object, unless a store has taken it.
    pub fn with_mut(&self, change: impl FnOnce(&mut dyn Object)) {
        let mut object = self.0.take();
        if let Some(object) = &mut object {
            change(&mut **object);
        }
        self.0.set(object);
    }

    /// Takes the object out, or returns `None` if a store has taken it.
    pub fn take(&self) -> Option<Box<dyn Object>> {
        self.0.take()
    }
}

impl fmt::Debug for ObjectCell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Parcel")
    }
}

impl Store {
    /// Inserts or replaces an item with an object. On failure the object stays in its cell.
    pub fn put_object(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        parcel: &ObjectCell,
        fields: &Fields<'_>,
    ) -> Result<(), NoRoom> {
        let fields = Fields { class: Class::Object, ..*fields };
        let stub = Draft { key: *key, is_stub: true, value: &[0; STUB_BYTES], fields };
        self.largest.note(key, parcel.with(|object| object.held_bytes()).unwrap_or(0));
        let mut held = parcel.take().map(HeapValue::Object);
        let result = self.put_on_heap(memory, &stub, &mut held);
        if let Some(HeapValue::Object(object)) = held {
            parcel.0.set(Some(object));
        }
        result
    }

    /// Takes the key's object out of the store. The item has no valid value until the caller calls `return_object` or
    /// removes it.
    pub fn take_object(&mut self, memory: &mut Memory, key: &Key<'_>) -> Option<Box<dyn Object>> {
        let (_, entry) = self.find(key)?;
        let record = self.log.record(entry.location())?;
        if record.kind().class() != Class::Object {
            return None;
        }
        match self.exchange(memory, entry.location(), HeapValue::Bytes(Bytes::new())) {
            HeapValue::Object(object) => Some(object),
            HeapValue::Bytes(_) => None,
        }
    }

    /// Gives an object back to the item that it was taken from.
    pub fn return_object(&mut self, memory: &mut Memory, key: &Key<'_>, object: Box<dyn Object>) {
        if let Some((_, entry)) = self.find(key) {
            self.largest.note(key, object.held_bytes());
            self.exchange(memory, entry.location(), HeapValue::Object(object));
        }
    }

    fn exchange(&mut self, memory: &mut Memory, location: Location, value: HeapValue) -> HeapValue {
        let record = self.log.record(location).expect("index entries point to records");
        let (number, chain) = (Self::heap_number(record), self.log.chain_of(location));
        self.add_heap(memory, chain, value.charge());
        let old = self.heap.replace(number, value);
        self.remove_heap(memory, chain, old.charge());
        old
    }

    /// The key's object, if it has one. Counts no access.
    pub fn object(&self, key: &Key<'_>, now_ms: u64) -> Option<&dyn Object> {
        let (_, entry) = self.find(key)?;
        let record = self.log.record(entry.location())?;
        if is_past(record.expires_at_ms(), now_ms) || record.kind().class() != Class::Object {
            return None;
        }
        self.heap.get(Self::heap_number(record)).as_object()
    }

    /// Modifies the key's object, if `growth` is admitted, and updates its charge. Counts an access.
    /// Returns `None` if the key has no object.
    pub fn edit_object<T>(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        growth: Growth,
        edit: impl FnOnce(&mut dyn Object) -> T,
    ) -> Result<Option<T>, NoRoom> {
        let Some((position, entry)) = self.find(key) else { return Ok(None) };
        let record = self.log.record(entry.location()).expect("index entries point to records");
        if record.kind().class() != Class::Object {
            return Ok(None);
        }
        let chain = self.log.chain_of(entry.location());
        let held = self.heap.get_mut(Self::heap_number(record));
        let before = held.charge();
        memory.admit_change(growth, chain, before + record.span().bytes())?;
        let result = held.as_object_mut().map(edit);
        let after = held.charge();
        self.remove_heap(memory, chain, before);
        self.add_heap(memory, chain, after);
        if after / LARGE_BYTES_MIN > before / LARGE_BYTES_MIN {
            self.largest.note(key, after);
            memory.large_values.note(key.place, after);
        }
        position.replace(&mut self.lines, entry.used(self.periods.current));
        Ok(result)
    }
}
