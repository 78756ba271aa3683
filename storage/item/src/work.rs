//! Counts the work of each thread in debug builds, so that tests can bound it without a clock.
//!
//! The code that every command goes through does the counting: the decoding of an element, the search for a key,
//! and the passes over a string. A unit takes about a nanosecond. A release build counts nothing.

use std::cell::Cell;

/// The work of decoding or skipping one element of a collection.
pub const ELEMENT: u64 = 4;
/// The work of finding a key.
pub const KEY: u64 = 64;

thread_local! {
    static COUNTED: Cell<u64> = const { Cell::new(0) };
}

/// Counts work on this thread.
#[inline(always)]
pub fn count(work: u64) {
    if cfg!(debug_assertions) {
        COUNTED.set(COUNTED.get() + work);
    }
}

/// Counts bytes that are copied or scanned.
#[inline(always)]
pub fn count_bytes(bytes: usize) {
    count(bytes as u64 / 16);
}

/// This thread's work so far.
pub fn counted() -> u64 {
    COUNTED.get()
}
