//! Objects: values with a structure of their own, on the heap behind a stub.
//!
//! Invariants
//! - What an object is charged is what it says that it takes, after each change of it.
//! - No large one is freed at once: what it is made of goes in steps (`crate::memory`).
//!
//! Absent on purpose: what an object is. Whoever stores one knows.

use std::any::Any;
use std::cell::Cell;
use std::fmt;

use bytes::Bytes;
use item::{Class, Draft, Fields, Key};

use super::heap::Held;
use super::{STUB_BYTES, Store, is_past};
use crate::log::Location;
use crate::memory::{Memory, NoRoom};

/// A value that is no run of bytes.
pub trait Object: Any + Send + fmt::Debug {
    /// What it takes, in bytes. Asked for after each change: it must be known, not counted.
    fn held_bytes(&self) -> usize;

    /// Frees some of what it is made of, about `steps` allocations; true while there is more.
    fn shed(&mut self, steps: usize) -> bool;
}

/// An object on its way into a store, which takes it out once nothing can fail any more.
#[derive(Default)]
pub struct Parcel(Cell<Option<Box<dyn Object>>>);

impl Parcel {
    /// One with this object.
    pub fn new(object: Box<dyn Object>) -> Parcel {
        Parcel(Cell::new(Some(object)))
    }

    /// Looks at the object; `None` if a store has it.
    pub fn with<T>(&self, look: impl FnOnce(&dyn Object) -> T) -> Option<T> {
        let object = self.0.take()?;
        let result = look(&*object);
        self.0.set(Some(object));
        Some(result)
    }

    /// Takes the object out; `None` if a store has it.
    pub fn take(&self) -> Option<Box<dyn Object>> {
        self.0.take()
    }
}

impl fmt::Debug for Parcel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Parcel")
    }
}

impl Store {
    /// Stores an object, new or in place of the old value. A refusal leaves it in its parcel.
    pub fn put_object(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        parcel: &Parcel,
        fields: &Fields<'_>,
    ) -> Result<(), NoRoom> {
        let fields = Fields { class: Class::Object, ..*fields };
        let stub = Draft { key: *key, is_elsewhere: true, value: &[0; STUB_BYTES], fields };
        let mut held = parcel.take().map(Held::Object);
        let result = self.put_elsewhere(memory, &stub, &mut held);
        if let Some(Held::Object(object)) = held {
            parcel.0.set(Some(object));
        }
        result
    }

    /// Takes an object away from its item, which is a husk until `return_object` or its removal.
    pub fn take_object(&mut self, memory: &mut Memory, key: &Key<'_>) -> Option<Box<dyn Object>> {
        let (_, entry) = self.find(key)?;
        let record = self.log.record(entry.location())?;
        if record.kind().class() != Class::Object {
            return None;
        }
        match self.exchange(memory, entry.location(), Held::Bytes(Bytes::new())) {
            Held::Object(object) => Some(object),
            Held::Bytes(_) => None,
        }
    }

    /// Gives an object back to the item that it was taken from.
    pub fn return_object(&mut self, memory: &mut Memory, key: &Key<'_>, object: Box<dyn Object>) {
        if let Some((_, entry)) = self.find(key) {
            self.exchange(memory, entry.location(), Held::Object(object));
        }
    }

    fn exchange(&mut self, memory: &mut Memory, location: Location, value: Held) -> Held {
        let record = self.log.record(location).expect("the index names records");
        let (number, chain) = (Self::heap_number(record), self.log.chain_of(location));
        self.add_heap(memory, chain, value.charge());
        let old = self.heap.replace(number, value);
        self.remove_heap(memory, chain, old.charge());
        old
    }

    /// The object of this key; `None` if it has none. Counts no use.
    pub fn object(&self, key: &Key<'_>, now_ms: u64) -> Option<&dyn Object> {
        let (_, entry) = self.find(key)?;
        let record = self.log.record(entry.location())?;
        if is_past(record.expires_at_ms(), now_ms) || record.kind().class() != Class::Object {
            return None;
        }
        self.heap.get(Self::heap_number(record)).as_object()
    }

    /// Changes the object of this key, which grows by `grown_bytes` at most, and charges what it takes then. Counts a
    /// use. `None` if there is none.
    pub fn edit_object<T>(
        &mut self,
        memory: &mut Memory,
        key: &Key<'_>,
        grown_bytes: usize,
        edit: impl FnOnce(&mut dyn Object) -> T,
    ) -> Result<Option<T>, NoRoom> {
        let Some((position, entry)) = self.find(key) else { return Ok(None) };
        let record = self.log.record(entry.location()).expect("the index names records");
        if record.kind().class() != Class::Object {
            return Ok(None);
        }
        memory.admit(grown_bytes as u64)?;
        let chain = self.log.chain_of(entry.location());
        let held = self.heap.get_mut(Self::heap_number(record));
        let before = held.charge();
        let result = held.as_object_mut().map(edit);
        let after = held.charge();
        self.remove_heap(memory, chain, before);
        self.add_heap(memory, chain, after);
        self.replace_entry(key, position, entry.used());
        Ok(result)
    }
}
