//! Orphans: heap values that left their store but still use memory, because replies reference them or they are freed
//! incrementally.
//!
//! A reply holds its own reference to a large value. If the value is overwritten or removed meanwhile, it must stay
//! charged until the last reference is dropped.

use bytes::Bytes;

use crate::heap::{Heap, HeapValue, Object};
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Values checked per step.
const SWEEP_STEPS: usize = 256;
/// Each sweep frees about this many of an object's allocations. Each may return a page to the kernel.
const FREE_STEPS: usize = 32;

/// Objects up to this size are freed at once. A sweep works on only one queued object, so it could not keep up with the
/// hundreds of small ones that eviction may drop per tick.
const FREED_AT_ONCE_BYTES_MAX: usize = 64 * 1024;

/// Tells a `Memory` that another owner takes over the value that it is removing, and accounts for it from then on.
// Atomics: only the thread that has the `Memory` uses it. The callback of an eviction cannot borrow that.
#[derive(Clone, Debug, Default)]
pub struct Handover(Arc<AtomicUsize>);

impl Handover {
    /// Call just before the store drops the value.
    pub fn take(&self, value: &Bytes) {
        self.0.store(value.as_ptr().addr(), Relaxed);
    }

    fn has_taken(&self, value: &Bytes) -> bool {
        self.0.swap(0, Relaxed) == value.as_ptr().addr()
    }
}

/// Values that outlive their items, and their total charge.
#[derive(Default)]
pub(super) struct Orphans {
    values: Vec<Bytes>,
    /// Objects being freed incrementally, starting with the last one, each with its part of `bytes`.
    objects: Vec<(Box<dyn Object>, u64)>,
    bytes: u64,
    /// The part of `bytes` that belongs to `values`, and the largest charge among them since there were none.
    value_bytes: u64,
    largest_bytes: u64,
    /// The part of `bytes` that eviction has added. What is freed is taken from the rest first.
    pub(super) evicted_bytes: u64,
    /// The index at which the next sweep resumes.
    next: usize,
    pub(super) handover: Handover,
}

impl Orphans {
    /// Bytes charged.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The bytes of the values that are still referenced, and an upper bound on those of the largest.
    pub(super) fn referenced_bytes(&self) -> [u64; 2] {
        [self.value_bytes, self.largest_bytes.min(self.value_bytes)]
    }

    /// Whether objects are waiting to be freed.
    pub(super) fn has_objects(&self) -> bool {
        !self.objects.is_empty()
    }

    /// Takes a value, and keeps it if it is shared or must be freed incrementally. Returns its charge, or 0 if it was
    /// freed.
    pub(super) fn add(&mut self, value: HeapValue) -> u64 {
        let charge = match value {
            // An empty buffer, as in a vacant place of the heap, is static, and so would never become unique.
            HeapValue::Bytes(bytes) if bytes.is_empty() || bytes.is_unique() || self.handover.has_taken(&bytes) => {
                return 0;
            }
            HeapValue::Bytes(bytes) => {
                let charge = Heap::charge_of(bytes.len()) as u64;
                self.largest_bytes = if self.values.is_empty() { charge } else { self.largest_bytes.max(charge) };
                self.value_bytes += charge;
                self.values.push(bytes);
                charge
            }
            HeapValue::Object(object) if object.held_bytes() <= FREED_AT_ONCE_BYTES_MAX => return 0,
            HeapValue::Object(object) => {
                let charge = object.held_bytes() as u64;
                self.objects.push((object, charge));
                charge
            }
        };
        self.bytes += charge;
        charge
    }

    /// Frees part of an object and returns the bytes freed.
    fn free_some(&mut self) -> u64 {
        let Some((mut object, before)) = self.objects.pop() else { return 0 };
        if !object.free_some(FREE_STEPS) {
            return before;
        }
        // An object can grow a little while it is freed, when it has to copy a node that it shares with a clone.
        let after = before.min(object.held_bytes() as u64);
        self.objects.push((object, after));
        before - after
    }

    /// Frees some orphans that are no longer shared and returns the bytes freed.
    pub(super) fn sweep(&mut self) -> u64 {
        let before = self.bytes;
        self.bytes -= self.free_some();
        for _ in 0..SWEEP_STEPS.min(self.values.len()) {
            if self.next >= self.values.len() {
                self.next = 0;
            }
            match self.values.get(self.next) {
                Some(value) if value.is_unique() => {
                    let charge = Heap::charge_of(value.len()) as u64;
                    (self.bytes, self.value_bytes) = (self.bytes - charge, self.value_bytes - charge);
                    self.values.swap_remove(self.next);
                }
                Some(_) => self.next += 1,
                None => break,
            }
        }
        self.evicted_bytes = self.evicted_bytes.min(self.bytes);
        before - self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Has each of these sizes in turn, from the last to the first.
    #[derive(Debug)]
    struct Sizes(Vec<usize>);

    impl Object for Sizes {
        fn held_bytes(&self) -> usize {
            self.0.last().copied().unwrap_or(0)
        }

        fn free_some(&mut self, _: usize) -> bool {
            self.0.pop().is_some()
        }

        fn rebox(self: Box<Self>) -> Box<dyn Object> {
            self
        }
    }

    #[test]
    fn an_object_that_grows_while_it_is_freed_releases_only_its_charge() {
        let mut orphans = Orphans::default();
        assert_eq!(orphans.add(HeapValue::Object(Box::new(Sizes(vec![500, 91_000, 90_000, 100_000])))), 100_000);
        assert_eq!([(); 5].map(|()| orphans.sweep()), [10_000, 0, 89_500, 500, 0]);
        assert!(orphans.bytes() == 0 && !orphans.has_objects());
    }

    #[test]
    fn a_value_is_charged_until_its_last_reference_drops() {
        let mut orphans = Orphans::default();
        let value = || Bytes::from(vec![1; 100_000]);
        assert_eq!(orphans.add(HeapValue::Bytes(value())), 0, "an unshared value is freed at once");
        assert_eq!(orphans.add(HeapValue::Bytes(Bytes::new())), 0, "an empty one holds nothing");
        let kept: Vec<Bytes> = (0..1000).map(|_| value()).collect();
        let charged: u64 = kept.iter().map(|value| orphans.add(HeapValue::Bytes(value.clone()))).sum();
        assert!(charged >= 100_000_000 && orphans.bytes() == charged);
        assert_eq!(orphans.sweep(), 0);
        drop(kept);
        let freed: u64 = (0..10).map(|_| orphans.sweep()).sum();
        assert_eq!((freed, orphans.bytes()), (charged, 0));
    }
}
