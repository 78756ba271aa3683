//! Counts the work of an operation, so that a long one can pause between steps.
//!
//! The operation is ordinary code that reports its work as it goes. Its caller decides what a pause is: a command
//! suspends a coroutine. A unit of work is the visit of one small element, which takes 10 to 50 ns.
//!
//! Absent on purpose: clocks. Steps are counted, so they are the same in the simulator.

use std::cell::Cell;
use std::cmp::Ordering;

/// The work between two pauses.
const STEP_WORK: isize = 1024;
/// The work of a lookup or insert by hash, which usually misses the CPU cache.
pub const LOOKUP_WORK: usize = 8;
/// Copying this many bytes to fresh pages is one unit of work.
pub const BYTES_PER_WORK: usize = 64;
/// The bytes that one step copies or hashes.
pub const STEP_BYTES: usize = STEP_WORK as usize * BYTES_PER_WORK;

/// The work that is left in the current step, and how to pause after it.
pub struct Stepper<'a> {
    left: Cell<isize>,
    pause: Option<&'a dyn Fn()>,
}

impl<'a> Stepper<'a> {
    /// Calls `pause` after each step.
    pub fn new(pause: &'a dyn Fn()) -> Stepper<'a> {
        Stepper { left: Cell::new(STEP_WORK), pause: Some(pause) }
    }

    /// For an operation that runs at once.
    #[inline]
    pub fn at_once() -> Stepper<'a> {
        Stepper { left: Cell::new(isize::MAX), pause: None }
    }

    /// True if it never pauses.
    #[inline]
    pub fn is_at_once(&self) -> bool {
        self.pause.is_none()
    }

    /// Counts work, and pauses if the step has had enough.
    #[inline]
    pub fn spend(&self, work: usize) {
        let left = self.left.get().wrapping_sub_unsigned(work);
        self.left.set(left);
        if left < 0 {
            self.pause();
        }
    }

    /// Counts the visit of an element that has this many bytes.
    #[inline]
    pub fn visit(&self, bytes: usize) {
        item::work::count_bytes(bytes);
        self.spend(1 + bytes / BYTES_PER_WORK);
    }

    /// Counts the lookup or insert of a name.
    #[inline]
    pub fn look_up(&self, name: &[u8]) {
        self.spend(LOOKUP_WORK + name.len() / BYTES_PER_WORK);
    }

    /// Ends the step.
    #[cold]
    pub fn pause(&self) {
        self.left.set(if self.pause.is_some() { STEP_WORK } else { isize::MAX });
        self.pause.inspect(|pause| pause());
    }

    /// An unstable sort. `compare` has to count its own work.
    pub fn sort<T>(&self, items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
        if !items.is_sorted_by(|a, b| compare(a, b).is_gt()) {
            return items.sort_unstable_by(compare);
        }
        // The standard sort would reverse these without a pause.
        for at in 0..items.len() / 2 {
            self.spend(1);
            items.swap(at, items.len() - 1 - at);
        }
    }

    /// Splits bytes into parts of one step each.
    pub fn parts<'b>(&self, bytes: &'b [u8]) -> impl Iterator<Item = &'b [u8]> {
        bytes.chunks(STEP_BYTES).inspect(|part| self.visit(part.len()))
    }

    /// Appends `bytes` to a vector, and then zeros until it has `length` bytes. It should have the capacity for them.
    pub fn extend(&self, vec: &mut Vec<u8>, bytes: &[u8], length: usize) {
        self.parts(bytes).for_each(|part| vec.extend_from_slice(part));
        while vec.len() < length {
            let count = STEP_BYTES.min(length - vec.len());
            self.visit(count);
            vec.resize(vec.len() + count, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sort_pauses_while_it_reverses() {
        let pauses = Cell::new(0);
        let (pause, mut items) = (|| pauses.set(pauses.get() + 1), Vec::from_iter((0..7 * STEP_WORK + 1).rev()));
        Stepper::new(&pause).sort(&mut items, Ord::cmp);
        assert!(items.is_sorted() && pauses.get() == 3);
    }

    #[test]
    fn a_long_copy_pauses_once_per_step() {
        let pauses = Cell::new(0);
        let (pause, mut copy) = (|| pauses.set(pauses.get() + 1), Vec::new());
        Stepper::new(&pause).extend(&mut copy, &vec![7; 3 * STEP_BYTES], 5 * STEP_BYTES + 1);
        assert_eq!(pauses.get(), 5);
        assert_eq!(copy, [vec![7; 3 * STEP_BYTES], vec![0; 2 * STEP_BYTES + 1]].concat());
    }
}
