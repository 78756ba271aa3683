//! The sizes of large values by key hash, which every core can read.
//!
//! A client's core uses them to recognize a command that may take long before it forwards that command.
//!
//! Absent on purpose: exactness. Keys share entries, and an entry outlasts its value until a command corrects it. A
//! wrong entry costs time, but changes no result.

use std::sync::Arc;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use item::KeyPlace;

const ENTRIES: usize = 1 << 16;
/// Smaller values are not noted.
const BYTES_MIN: usize = 32 * 1024;

/// For each entry, the base 2 logarithm of a size. Clones refer to the same table.
#[derive(Clone)]
pub struct LargeValues(Arc<[AtomicU8]>);

impl LargeValues {
    /// Notes that the value of a key has this size, unless it is small.
    #[inline]
    pub(crate) fn note(&self, place: KeyPlace, bytes: usize) {
        if bytes >= BYTES_MIN && self.bytes_of(place).ilog2() != bytes.ilog2() {
            self.set(place, bytes);
        }
    }

    /// Sets the size of a key's value, also if it has shrunk.
    pub fn set(&self, place: KeyPlace, bytes: usize) {
        self.entry(place).store(bytes.max(1).ilog2() as u8, Relaxed);
    }

    /// The size of a key's value, rounded down to a power of two.
    #[inline]
    pub fn bytes_of(&self, place: KeyPlace) -> usize {
        1 << self.entry(place).load(Relaxed)
    }

    #[inline]
    fn entry(&self, place: KeyPlace) -> &AtomicU8 {
        &self.0[place.hash_high() as usize % ENTRIES]
    }
}

impl Default for LargeValues {
    fn default() -> LargeValues {
        LargeValues((0..ENTRIES).map(|_| AtomicU8::new(0)).collect())
    }
}

impl std::fmt::Debug for LargeValues {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LargeValues")
    }
}
