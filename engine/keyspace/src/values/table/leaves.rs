//! The leaves of a table: runs of elements, selected by the hash of the element names.
//!
//! ```text
//!   name --xxh3--> hash --skew--> position --leading bits--> leaf: about LEAF_ELEMENTS elements
//!   n leaves have the numbers n..2n, and the next split turns leaf n into leaves 2n and 2n + 1
//! ```
//!
//! This is spiral hashing. Low positions are up to twice as likely as high ones, so leaves of all sizes
//! exist in the same proportions at any time. With uniform positions, all leaves would pass through the allocator's
//! size classes together, and the gaps that they leave behind would add about a fifth to the resident memory.

use std::collections::VecDeque;
use std::ops::Range;

use ecow::EcoVec;
use l1::allocated_size;

use crate::stepper::Stepper;
use crate::values::buffer::{Buffer, insert_in_list, list_bytes, move_list, move_vec};
use crate::values::run::{Entry, Run};

/// Average elements per leaf.
const LEAF_ELEMENTS: usize = 16;
/// Average elements in the leaf that splits next, the largest: `LEAF_ELEMENTS` / ln 2.
const LARGEST_LEAF_ELEMENTS: usize = 23;
/// Fewer than one leaf in a million has more elements.
pub(super) const LEAF_ELEMENTS_MAX: usize = 48;
/// How many leaves ahead a pass over all of them prefetches.
pub(super) const PREFETCH_DISTANCE: usize = 2;
/// Leaves per page. Paging keeps each list short enough to grow without a noticeable pause. With its header, a full
/// page fills a size class of the allocator.
const PAGE_LEAVES: usize = 63;

/// The leaves of a hash, set or sorted set.
#[derive(Clone)]
pub(super) struct Leaves {
    /// From the page of the first leaf on. Slots before that leaf are empty.
    pages: VecDeque<Page>,
    count: usize,
    has_values: bool,
    /// The sum over all pages.
    held_bytes: usize,
}

#[derive(Clone)]
struct Page {
    leaves: EcoVec<Buffer>,
    held_bytes: usize,
}

impl Leaves {
    /// No leaves, for a table that is read only by rank.
    pub fn none() -> Leaves {
        Leaves { pages: VecDeque::new(), count: 0, has_values: false, held_bytes: 0 }
    }

    /// Creates enough empty leaves for `len` elements.
    pub fn for_elements(len: usize, has_values: bool, stepper: &Stepper<'_>) -> Leaves {
        let count = len.div_ceil(LEAF_ELEMENTS).max(1);
        let firsts = (count / PAGE_LEAVES * PAGE_LEAVES..2 * count).step_by(PAGE_LEAVES);
        let firsts = firsts.inspect(|_| stepper.visit(PAGE_LEAVES * size_of::<Buffer>()));
        let pages: VecDeque<Page> = firsts.map(|first| Page::new(PAGE_LEAVES.min(2 * count - first))).collect();
        Leaves { held_bytes: pages.iter().map(|page| page.held_bytes).sum(), pages, count, has_values }
    }

    /// True if both have the same pages.
    pub fn shares_all_with(&self, other: &Leaves) -> bool {
        let address = |page: &Page| page.leaves.as_ptr();
        self.count == other.count && self.pages.iter().map(address).eq(other.pages.iter().map(address))
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count
    }

    /// The numbers of all leaves.
    #[inline]
    pub fn numbers(&self) -> Range<usize> {
        self.count..2 * self.count
    }

    /// The same numbers, in an order that spreads evenly over all positions. Elements that are inserted in ascending
    /// order would crowd into a few leaves of a growing table.
    #[inline]
    pub fn spread_numbers(&self) -> impl Iterator<Item = usize> {
        let (count, bound) = (self.count, self.count.next_power_of_two());
        let reversed = move |at: usize| at.reverse_bits().checked_shr(usize::BITS - bound.ilog2()).unwrap_or(0);
        (0..bound).map(reversed).filter(move |at| *at < count).map(move |at| count + at)
    }

    /// The leaf of a hash.
    #[inline]
    pub fn number_of(&self, hash: u64) -> usize {
        // For x in 0..1, (2x + x^2) / 3 is close to 2^x - 1.
        let square = ((u128::from(hash) * u128::from(hash)) >> u64::BITS) as u64;
        self.number_at(hash / 3 * 2 + square / 3)
    }

    /// The leaf that covers a position. Its number is a 1 followed by the position's leading bits.
    #[inline]
    pub fn number_at(&self, position: u64) -> usize {
        let if_split = ((1 << 63 | position >> 1) >> (62 - self.count.ilog2())) as usize;
        if if_split < 2 * self.count { if_split } else { if_split >> 1 }
    }

    /// The first position after a leaf, or `None` if it covers the last one.
    pub fn position_after(number: usize) -> Option<u64> {
        (!(number + 1).is_power_of_two()).then(|| (number as u64 + 1) << (u64::BITS - number.ilog2()))
    }

    /// The average number of elements in this leaf, if the table has as many as it was sized for.
    pub fn expected_len(&self, number: usize) -> usize {
        LARGEST_LEAF_ELEMENTS * self.count / number
    }

    #[inline]
    pub fn leaf(&self, number: usize) -> &Buffer {
        &self.pages[self.page_of(number)].leaves[number % PAGE_LEAVES]
    }

    /// The elements of a leaf.
    #[inline]
    pub fn run(&self, number: usize) -> Run<'_> {
        Run::new(self.leaf(number), self.has_values)
    }

    /// Prefetches the leaves of these hashes for a change, overlapping their CPU cache misses.
    #[inline]
    pub fn prefetch(&self, hashes: &[u64]) {
        for number in hashes.iter().map(|hash| self.number_of(*hash)) {
            let leaves = &self.pages[self.page_of(number)].leaves;
            // The page's reference count is stored just before its first leaf.
            l1::prefetch(leaves, 0);
            l1::prefetch(leaves, number % PAGE_LEAVES);
        }
        hashes.iter().for_each(|hash| self.leaf(self.number_of(*hash)).prefetch());
    }

    /// Modifies a leaf and updates the memory use.
    #[inline]
    pub fn change<T>(&mut self, number: usize, change: impl FnOnce(&mut Buffer) -> T) -> T {
        let at = self.page_of(number);
        let page = &mut self.pages[at];
        self.held_bytes -= page.held_bytes;
        if !page.leaves.is_unique() {
            page.change_list(|leaves| _ = leaves.make_mut());
        }
        let result = page.leaves.make_mut()[number % PAGE_LEAVES].change(&mut page.held_bytes, change);
        self.held_bytes += page.held_bytes;
        result
    }

    /// Splits leaves until there are enough for `len` elements.
    #[inline]
    pub fn grow(&mut self, len: usize, hash_of: impl Fn(&Entry<'_>) -> u64) {
        while len > self.count * LEAF_ELEMENTS {
            self.split(&hash_of);
        }
    }

    /// Merges leaves until `len` elements fill them at least half.
    #[inline]
    pub fn shrink(&mut self, len: usize) {
        while self.shrink_once(len) {}
    }

    /// One merge of `shrink`. Returns false if none is needed.
    #[inline]
    pub fn shrink_once(&mut self, len: usize) -> bool {
        let is_sparse = self.count > 1 && len < (self.count - 1) * LEAF_ELEMENTS / 2;
        if is_sparse {
            self.merge();
        }
        is_sparse
    }

    /// Total memory use in bytes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        allocated_size(self.pages.capacity() * size_of::<Page>()) + self.held_bytes
    }

    /// Moves the page with this index. See `Object::reallocate`.
    pub fn reallocate(&mut self, part: usize) -> Option<usize> {
        if part == 0 {
            let mut pages = Vec::from(std::mem::take(&mut self.pages));
            move_vec(&mut pages);
            self.pages = pages.into();
        }
        Some(move_list(&mut self.pages.get_mut(part)?.leaves, Buffer::reallocate))
    }

    /// Frees one leaf, or releases a shared page. Returns false if nothing is left.
    pub fn free_some(&mut self) -> bool {
        let Some(page) = self.pages.back_mut() else { return false };
        if page.leaves.is_unique()
            && let Some(leaf) = page.leaves.pop()
        {
            page.held_bytes -= leaf.held_bytes();
            self.held_bytes -= leaf.held_bytes();
        } else {
            self.held_bytes -= page.held_bytes;
            self.pages.pop_back();
        }
        true
    }

    #[inline]
    fn page_of(&self, number: usize) -> usize {
        number / PAGE_LEAVES - self.count / PAGE_LEAVES
    }

    /// Replaces the first leaf with two at the end.
    fn split(&mut self, hash_of: impl Fn(&Entry<'_>) -> u64) {
        let (old, halves) = (self.change(self.count, std::mem::take), [2 * self.count, 2 * self.count + 1]);
        for number in halves {
            if number.is_multiple_of(PAGE_LEAVES) {
                self.pages.push_back(Page::new(0));
            }
            self.change_last_list(|leaves| insert_in_list(leaves, number % PAGE_LEAVES, Buffer::default()));
        }
        self.count += 1;
        if self.count.is_multiple_of(PAGE_LEAVES) {
            self.held_bytes -= self.pages.pop_front().map_or(0, |page| page.held_bytes);
        }
        let mut runs = halves.map(|_| Vec::with_capacity(old.len()));
        for (range, entry) in Run::new(&old, self.has_values) {
            runs[self.number_of(hash_of(&entry)) % 2].extend_from_slice(&old[range]);
        }
        for (number, run) in halves.into_iter().zip(runs) {
            self.change(number, |leaf| *leaf = Buffer::of(&run));
        }
    }

    /// Undoes the last split.
    fn merge(&mut self) {
        let [upper, lower] = [2 * self.count - 1, 2 * self.count - 2].map(|number| {
            let leaf = self.change(number, std::mem::take);
            self.change_last_list(|leaves| _ = leaves.pop());
            if number.is_multiple_of(PAGE_LEAVES) {
                self.held_bytes -= self.pages.pop_back().map_or(0, |page| page.held_bytes);
                self.pages.shrink_to(self.pages.len().next_power_of_two() * 2);
            }
            leaf
        });
        if self.count.is_multiple_of(PAGE_LEAVES) {
            let page = Page::new(PAGE_LEAVES);
            self.held_bytes += page.held_bytes;
            self.pages.push_front(page);
        }
        self.count -= 1;
        self.change(self.count, |leaf| {
            *leaf = lower;
            if !upper.is_empty() {
                leaf.append(&upper);
            }
        });
    }

    fn change_last_list(&mut self, change: impl FnOnce(&mut EcoVec<Buffer>)) {
        let page = self.pages.back_mut().expect("there is always a leaf");
        self.held_bytes -= page.held_bytes;
        page.change_list(change);
        self.held_bytes += page.held_bytes;
    }
}

impl Page {
    fn new(leaf_count: usize) -> Page {
        let leaves = EcoVec::from_elem(Buffer::default(), leaf_count);
        Page { held_bytes: list_bytes(&leaves), leaves }
    }

    /// Changes the list of leaves, but not their content.
    fn change_list(&mut self, change: impl FnOnce(&mut EcoVec<Buffer>)) {
        self.held_bytes -= list_bytes(&self.leaves);
        change(&mut self.leaves);
        self.held_bytes += list_bytes(&self.leaves);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: all leaves grew and split in step, which fragmented the heap.
    #[test]
    fn leaf_sizes_have_the_same_distribution_at_any_leaf_count() {
        const SAMPLES: usize = 1000;
        for count in [64, 80, 96, 127] {
            let (leaves, mut lens) =
                (Leaves::for_elements(count * LEAF_ELEMENTS, false, &Stepper::at_once()), vec![0usize; count]);
            let step = u64::MAX / (count * SAMPLES) as u64;
            (0..count * SAMPLES).for_each(|at| lens[leaves.number_of(at as u64 * step) - count] += 1);
            for (number, len) in leaves.numbers().zip(lens) {
                let expected = LARGEST_LEAF_ELEMENTS * count * SAMPLES / number / LEAF_ELEMENTS;
                assert!(len.abs_diff(expected) < expected / 10, "leaf {number} of {count}: {len}");
            }
        }
    }
}
