//! The values stored outside the log: long byte strings and objects. Each is referenced by a record, called its stub.
//!
//! Invariants
//! - A number identifies one value from `insert` to `remove`. A stub in the log holds the number.
//! - Pages of 64 values are allocated separately, so no insert moves existing values.

use std::any::Any;
use std::fmt;

use bytes::Bytes;

use crate::allocation::{allocated_size, reallocate_bytes};

/// A structured value.
pub trait Object: Any + Send + fmt::Debug {
    /// The memory use in bytes. Called after every change, so it must be tracked, not recounted.
    fn held_bytes(&self) -> usize;

    /// Frees about `steps` allocations. Returns true while there are more.
    fn free_some(&mut self, steps: usize) -> bool;

    /// Moves the object itself to a new allocation.
    fn rebox(self: Box<Self>) -> Box<dyn Object>;

    /// Moves the small allocations of one part, of bounded size, and keeps `held_bytes` as it is. Parts are numbered
    /// from 0. Returns the bytes that it has moved, or `None` after the last part.
    fn reallocate(&mut self, _part: usize) -> Option<usize> {
        None
    }
}

/// A value that is too long for a record, or is an object.
pub(crate) enum HeapValue {
    Bytes(Bytes),
    Object(Box<dyn Object>),
}

/// The placeholder in an unused slab entry. A dedicated variant would make `HeapValue` larger.
const VACANT: HeapValue = HeapValue::Bytes(Bytes::new());
const _: () = assert!(size_of::<HeapValue>() == size_of::<Bytes>(), "objects cost other values nothing");

impl HeapValue {
    /// The bytes charged for this value.
    pub(crate) fn charge(&self) -> usize {
        match self {
            HeapValue::Bytes(bytes) => Heap::charge_of(bytes.len()),
            HeapValue::Object(object) => object.held_bytes() + size_of::<HeapValue>(),
        }
    }

    /// See `Object::reallocate`.
    pub(crate) fn reallocate(&mut self, part: usize) -> Option<usize> {
        if part == 0 {
            *self = match std::mem::replace(self, VACANT) {
                HeapValue::Object(object) => HeapValue::Object(object.rebox()),
                string @ HeapValue::Bytes(_) => string,
            };
        }
        match self {
            HeapValue::Bytes(bytes) => (part == 0 && !bytes.is_empty()).then(|| reallocate_bytes(bytes)),
            HeapValue::Object(object) => object.reallocate(part),
        }
    }

    pub(crate) fn as_bytes(&self) -> Option<&Bytes> {
        match self {
            HeapValue::Bytes(bytes) => Some(bytes),
            HeapValue::Object(_) => None,
        }
    }

    pub(crate) fn as_object(&self) -> Option<&dyn Object> {
        match self {
            HeapValue::Bytes(_) => None,
            HeapValue::Object(object) => Some(&**object),
        }
    }

    pub(crate) fn as_object_mut(&mut self) -> Option<&mut dyn Object> {
        match self {
            HeapValue::Bytes(_) => None,
            HeapValue::Object(object) => Some(&mut **object),
        }
    }
}

/// Values per page.
pub(crate) const PAGE_VALUES: usize = 64;
type Page = Box<[HeapValue; PAGE_VALUES]>;

/// A slab of heap values.
#[derive(Default)]
pub(crate) struct Heap {
    pages: Vec<Page>,
    vacant: Vec<u32>,
}

impl Heap {
    /// The bytes charged for a byte string of this length.
    pub(crate) fn charge_of(value_bytes: usize) -> usize {
        allocated_size(value_bytes) + size_of::<HeapValue>()
    }

    pub(crate) fn insert(&mut self, value: HeapValue) -> u32 {
        if self.vacant.is_empty() {
            let first = (self.pages.len() * PAGE_VALUES) as u32;
            self.pages.push(Box::new([VACANT; PAGE_VALUES]));
            self.vacant.extend((first..first + PAGE_VALUES as u32).rev());
        }
        let number = self.vacant.pop().expect("a page was added");
        *self.get_mut(number) = value;
        number
    }

    /// Prefetches a value's slab entry.
    #[inline]
    pub(crate) fn prefetch(&self, number: u32) {
        if let Some(page) = self.pages.get(number as usize / PAGE_VALUES) {
            crate::raw::prefetch(&page[..], number as usize % PAGE_VALUES);
        }
    }

    pub(crate) fn get(&self, number: u32) -> &HeapValue {
        &self.pages[number as usize / PAGE_VALUES][number as usize % PAGE_VALUES]
    }

    pub(crate) fn get_mut(&mut self, number: u32) -> &mut HeapValue {
        &mut self.pages[number as usize / PAGE_VALUES][number as usize % PAGE_VALUES]
    }

    /// The value with this number, which may be vacant; `None` beyond the last.
    pub(crate) fn find_mut(&mut self, number: u32) -> Option<&mut HeapValue> {
        Some(&mut self.pages.get_mut(number as usize / PAGE_VALUES)?[number as usize % PAGE_VALUES])
    }

    /// Replaces the value with this number and returns the old one.
    pub(crate) fn replace(&mut self, number: u32, value: HeapValue) -> HeapValue {
        std::mem::replace(self.get_mut(number), value)
    }

    /// Writes `bytes` at offset `at`, zero-filling any gap and growing the value within its capacity. Returns false,
    /// changing nothing, if the capacity is too small or the value is shared.
    pub(crate) fn write(&mut self, number: u32, at: usize, bytes: &[u8]) -> bool {
        let HeapValue::Bytes(place) = self.get_mut(number) else { return false };
        match std::mem::take(place).try_into_mut() {
            Ok(mut value) => {
                let end = at + bytes.len();
                let fits = end <= value.capacity();
                if fits {
                    value.resize(end.max(value.len()), 0);
                    value[at..end].copy_from_slice(bytes);
                }
                *place = value.freeze();
                fits
            }
            Err(shared) => {
                *place = shared;
                false
            }
        }
    }

    pub(crate) fn remove(&mut self, number: u32) -> HeapValue {
        self.vacant.push(number);
        self.replace(number, VACANT)
    }

    /// Values held.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.pages.len() * PAGE_VALUES - self.vacant.len()
    }

    /// Frees up to `count_max` pages and passes their values to `each`. Returns true while there are more.
    pub(crate) fn drop_pages(&mut self, count_max: usize, mut each: impl FnMut(HeapValue)) -> bool {
        for page in self.pages.drain(self.pages.len().saturating_sub(count_max)..) {
            page.into_iter().for_each(&mut each);
        }
        !self.pages.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_identify_their_values_until_removed() {
        let mut heap = Heap::default();
        let held = |id: u8| HeapValue::Bytes(Bytes::from(vec![id; 3]));
        let first = |held: &HeapValue| held.as_bytes().unwrap()[0];
        let numbers: Vec<u32> = (0..200).map(|id| heap.insert(held(id))).collect();
        for (id, number) in numbers.iter().enumerate() {
            assert_eq!(first(heap.get(*number)), id as u8);
        }
        assert_eq!(first(&heap.remove(numbers[7])), 7);
        assert_eq!(heap.insert(held(1)), numbers[7]);
        assert_eq!(first(&heap.replace(numbers[8], held(2))), 8);
        assert_eq!(heap.len(), 200);
    }

    #[test]
    fn a_value_is_written_in_place_unless_it_is_shared() {
        let mut heap = Heap::default();
        let mut growth_capacity = Vec::with_capacity(16);
        growth_capacity.extend_from_slice(b"0123456789");
        let number = heap.insert(HeapValue::Bytes(Bytes::from(growth_capacity)));
        let address = heap.get(number).as_bytes().unwrap().as_ptr();
        assert!(heap.write(number, 8, b"xyz"));
        assert_eq!(heap.get(number).as_bytes().unwrap(), "01234567xyz");
        assert!(heap.write(number, 13, b"abc"), "up to the end of the allocation");
        assert_eq!(heap.get(number).as_bytes().unwrap(), "01234567xyz\0\0abc");
        assert_eq!(heap.get(number).as_bytes().unwrap().as_ptr(), address);
        assert!(!heap.write(number, 16, b"d"), "beyond it");
        let reader = heap.get(number).as_bytes().unwrap().clone();
        assert!(!heap.write(number, 0, b"d"), "a reply still sends it");
        assert_eq!(reader, "01234567xyz\0\0abc");
        drop(reader);
        assert!(heap.write(number, 0, b"d"));
        assert_eq!(heap.get(number).as_bytes().unwrap(), "d1234567xyz\0\0abc");
    }
}
