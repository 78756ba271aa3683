//! The ordered sequence of a large list, or of a large sorted set by score and then name.
//!
//! ```text
//!   group: up to GROUP_BLOCKS blocks, their element count and first score
//!     block: a run of elements, their count and first score
//! ```
//!
//! A rank is found by summing group counts, then block counts, then searching one block. A search by score reads no
//! other run, unless the score ties with that run's first.
//!
//! Invariants
//! - No block or group is empty.
//! - One insert moves the elements of at most two blocks, and one group's block list.
//! - A clone shares the lists of blocks and their runs, which are copied on write.

use std::cmp::Ordering;
use std::ops::{ControlFlow, Range};

use ecow::EcoVec;

use super::buffer::{Buffer, capacity_for, insert_in_list, list_bytes, move_list, move_vec, shrink_list, vec_bytes};
use super::run::{Entry, Run, cut, replace};
use super::score::{Bound, compare};
use super::slab::LongNames;

pub(super) const SCORED_BLOCK_ELEMENTS: usize = 32;
/// Lists mostly change at their ends, where large blocks cost nothing extra.
pub(super) const LIST_BLOCK_ELEMENTS: usize = 128;
/// The most bytes in a block of several elements. With its header, it fills a size class of the allocator.
const BLOCK_BYTES: usize = 8192 - 16;
/// With its header, a full group's list fills a size class too.
const GROUP_BLOCKS: usize = 127;
/// A block this small merges with a neighbour if together they fill at most half a block.
const FEW_ELEMENTS: usize = SCORED_BLOCK_ELEMENTS / 4;

/// With this many groups, their block lists are rarely in the CPU's caches. The first four steps of a binary search are
/// then prefetched together, instead of missing one after another.
const UNCACHED_GROUPS_MIN: usize = 32;
const PREFETCHED_PROBES: usize = 16;

/// A two-level sequence of elements with access by rank.
#[derive(Clone)]
pub(super) struct Order {
    /// True for a sorted set, false for a list.
    has_scores: bool,
    groups: Vec<Group>,
    len: usize,
    /// The sum over all groups.
    held_bytes: usize,
}

#[derive(Clone, Default)]
struct Group {
    blocks: EcoVec<Block>,
    count: usize,
    first_score: f64,
    /// Bytes allocated for the runs of its blocks.
    run_bytes: usize,
}

#[derive(Clone)]
struct Block {
    run: Buffer,
    count: usize,
    first_score: f64,
}

/// The indexes of a group, and of a block in it.
type BlockIndex = (usize, usize);

impl Order {
    /// Creates an empty sequence.
    pub fn new(has_scores: bool) -> Order {
        Order { has_scores, groups: Vec::new(), len: 0, held_bytes: 0 }
    }

    /// Inserts a member that is not present.
    pub fn insert(&mut self, names: &LongNames, entry: &Entry<'_>) {
        let bound = Bound::before(entry.score(), names.of(entry));
        let index = self.locate(names, &bound);
        let at = self.block(index).map_or(0, |block| block.seek(names, &bound).1);
        self.insert_in(index, at, entry);
    }

    /// Inserts a list element at an index; any index past the last element means the end.
    pub fn insert_at(&mut self, place: usize, value: &[u8]) {
        let (index, at) = match self.place_of(place) {
            Some((index, before)) => (index, offset_of(&self.groups[index.0].blocks[index.1].run, false, before)),
            None => (self.last_index(), self.block(self.last_index()).map_or(0, |block| block.run.len())),
        };
        self.insert_in(index, at, &Entry::new(value, &[], None));
    }

    /// Removes a member that is present.
    pub fn remove(&mut self, names: &LongNames, entry: &Entry<'_>) {
        let index = self.locate(names, &Bound::after(entry.score(), names.of(entry)));
        let Some(block) = self.block(index) else { return };
        block.run.prefetch();
        let Some((range, _)) = Run::new(&block.run, true).like(entry) else { return };
        self.shrink_block(index, 1, |run| cut(run, range));
    }

    /// Removes `count` elements starting at a rank.
    pub fn remove_at(&mut self, place: usize, mut count: usize) {
        // Going backwards spares each group's list the moves that removing its first blocks would take.
        while count > 0
            && let Some((index, before)) = self.place_of(place + count - 1)
        {
            let (group, cut_count) = (&self.groups[index.0], count.min(before + 1));
            let block = &group.blocks[index.1];
            if cut_count == block.count {
                let mut whole = index.1 + 1..index.1 + 1;
                while whole.start > 0 && group.blocks[whole.start - 1].count <= count {
                    whole.start -= 1;
                    count -= group.blocks[whole.start].count;
                }
                self.change_group(index.0, |group| group.remove(whole));
                continue;
            }
            let start = offset_of(&block.run, self.has_scores, before + 1 - cut_count);
            let end = start + offset_of(&block.run[start..], self.has_scores, cut_count);
            self.shrink_block(index, cut_count, |run| cut(run, start..end));
            count -= cut_count;
        }
    }

    /// Removes the list elements at these ascending indexes, in one pass over each block.
    pub fn remove_all_at(&mut self, mut places: &[usize]) {
        while let Some(&last) = places.last()
            && let Some((index, before)) = self.place_of(last)
        {
            let first = last - before;
            let (earlier, here) = places.split_at(places.partition_point(|place| *place < first));
            self.shrink_block(index, here.len(), |run| cut_elements(run, here.iter().map(|place| place - first)));
            places = earlier;
        }
    }

    /// The number of members before `bound`, which is the rank of the next one.
    #[inline]
    pub fn rank<S, N>(&self, names: &LongNames, bound: &Bound<S, N>) -> usize
    where
        S: Fn(f64) -> Option<bool>,
        N: Fn(f64, &[u8]) -> bool,
    {
        let (at_group, at_block) = self.locate(names, bound);
        let Some(group) = self.groups.get(at_group) else { return 0 };
        let groups = count_before(&self.groups, at_group, self.len, |group| group.count);
        let blocks = count_before(&group.blocks, at_block, group.count, |block| block.count);
        groups + blocks + group.blocks[at_block].seek(names, bound).0
    }

    /// Visits the blocks that hold these ranks, last first if `is_reversed`. `each` gets a run that begins with the
    /// block's first element in the range, and the number of its elements that are in the range.
    #[inline]
    pub fn try_runs<'a>(
        &'a self,
        ranks: Range<usize>,
        is_reversed: bool,
        mut each: impl FnMut(&'a [u8], usize) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        let mut left = ranks.end.min(self.len).saturating_sub(ranks.start);
        let first = if is_reversed { (ranks.start + left).saturating_sub(1) } else { ranks.start };
        let Some((mut index, before)) = self.place_of(first) else { return ControlFlow::Continue(()) };
        let mut before = Some(before);
        while left > 0
            && let Some(block) = self.block(index)
        {
            let (start, count) = if is_reversed {
                let end = before.take().map_or(block.count, |before| before + 1);
                (end.saturating_sub(left), end.min(left))
            } else {
                let start = before.take().unwrap_or(0);
                (start, (block.count - start).min(left))
            };
            left -= count;
            if left > 0 {
                index = self.next_index(index, is_reversed);
                self.block(index).inspect(|next| next.run.prefetch());
            }
            each(&block.run[offset_of(&block.run, self.has_scores, start)..], count)?;
        }
        ControlFlow::Continue(())
    }

    /// True if a block with `count` elements in `bytes` should not take another of `added_bytes` at its end. A block
    /// that is nearly full ends where it fills a size class of the allocator, so that appending wastes little memory.
    #[inline]
    pub fn is_full(&self, count: usize, bytes: usize, added_bytes: usize) -> bool {
        let count_max = self.block_elements_max();
        count >= count_max
            || count > 0 && bytes + added_bytes > BLOCK_BYTES
            || count >= count_max / 4 * 3 && bytes + added_bytes > capacity_for(bytes)
    }

    /// Adds `count` encoded elements, at most one block's worth: appended to a list, or inserted into a sorted set. If
    /// they are sorted and belong entirely before or after the existing members, they become one new block.
    pub fn add_batch(&mut self, names: &LongNames, run: &[u8], count: usize) {
        if !self.has_scores {
            return self.push_block(false, Buffer::of(run), count);
        }
        let continues = |end: Option<Entry<'_>>, direction: Ordering| {
            let all = end.into_iter().chain(members(run)).map(|entry| (entry.score(), names.of(&entry)));
            all.is_sorted_by(|a, b| compare(*a, *b) == direction)
        };
        if continues(self.block((0, 0)).and_then(|block| members(&block.run).next()), Ordering::Greater) {
            let ranges: Vec<Range<usize>> = Run::new(run, true).map(|(range, _)| range).collect();
            let mut reversed = Buffer::with_room(run.len());
            ranges.into_iter().rev().for_each(|range| reversed.append(&run[range]));
            self.push_block(true, reversed, count);
        } else if continues(self.block(self.last_index()).and_then(|block| members(&block.run).last()), Ordering::Less)
        {
            self.push_block(false, Buffer::of(run), count);
        } else {
            members(run).for_each(|entry| self.insert(names, &entry));
        }
    }

    /// True if all runs together, excluding spare capacity, have at most `bytes_max` bytes.
    pub fn has_at_most(&self, bytes_max: usize) -> bool {
        let mut blocks = self.groups.iter().flat_map(|group| &group.blocks);
        blocks.try_fold(bytes_max, |left, block| left.checked_sub(block.run.len())).is_some()
    }

    /// True if both have the same lists of blocks.
    pub fn shares_all_with(&self, other: &Order) -> bool {
        let address = |group: &Group| group.blocks.as_ptr();
        self.groups.iter().map(address).eq(other.groups.iter().map(address))
    }

    /// Total memory use in bytes.
    #[inline]
    pub fn held_bytes(&self) -> usize {
        vec_bytes(&self.groups) + self.held_bytes
    }

    /// Moves the group with this index. See `Object::reallocate`.
    pub fn reallocate(&mut self, part: usize) -> Option<usize> {
        if part == 0 {
            move_vec(&mut self.groups);
        }
        Some(move_list(&mut self.groups.get_mut(part)?.blocks, |block| block.run.reallocate()))
    }

    /// Frees one block, or releases a shared group. Returns false if nothing is left.
    pub fn free_some(&mut self) -> bool {
        let Some(group) = self.groups.last_mut() else { return false };
        if group.blocks.is_unique()
            && let Some(block) = group.blocks.pop()
        {
            group.run_bytes -= block.run.held_bytes();
            self.held_bytes -= block.run.held_bytes();
        } else {
            self.held_bytes -= group.held_bytes();
            self.groups.pop();
        }
        true
    }

    #[inline]
    fn block_elements_max(&self) -> usize {
        if self.has_scores { SCORED_BLOCK_ELEMENTS } else { LIST_BLOCK_ELEMENTS }
    }

    #[inline]
    fn block(&self, (at_group, at_block): BlockIndex) -> Option<&Block> {
        self.groups.get(at_group)?.blocks.get(at_block)
    }

    fn last_index(&self) -> BlockIndex {
        self.groups.last().map_or((0, 0), |group| (self.groups.len() - 1, group.blocks.len() - 1))
    }

    /// The block after this one, or before it if `is_reversed`, which must exist.
    #[inline]
    fn next_index(&self, (at_group, at_block): BlockIndex, is_reversed: bool) -> BlockIndex {
        match is_reversed {
            true if at_block == 0 => (at_group - 1, self.groups[at_group - 1].blocks.len() - 1),
            true => (at_group, at_block - 1),
            false if at_block + 1 == self.groups[at_group].blocks.len() => (at_group + 1, 0),
            false => (at_group, at_block + 1),
        }
    }

    /// The last block that begins before `bound`, or else the first one.
    #[inline]
    fn locate<S, N>(&self, names: &LongNames, bound: &Bound<S, N>) -> BlockIndex
    where
        S: Fn(f64) -> Option<bool>,
        N: Fn(f64, &[u8]) -> bool,
    {
        let groups = self.groups.get(1..).unwrap_or_default();
        let at_group =
            groups.partition_point(|group| bound.follows(group.first_score, || group.blocks[0].first_name(names)));
        let blocks = self.groups.get(at_group).map_or(&[][..], |group| &group.blocks[1..]);
        if groups.len() >= UNCACHED_GROUPS_MIN {
            (1..PREFETCHED_PROBES).for_each(|probe| l1::prefetch(blocks, blocks.len() * probe / PREFETCHED_PROBES));
        }
        (at_group, blocks.partition_point(|block| bound.follows(block.first_score, || block.first_name(names))))
    }

    /// The block of the element with this rank, and the element's index in it.
    #[inline]
    fn place_of(&self, rank: usize) -> Option<(BlockIndex, usize)> {
        let (at_group, before) = find_rank(&self.groups, rank, self.len, |group| group.count)?;
        let group = &self.groups[at_group];
        let (at_block, before) = find_rank(&group.blocks, before, group.count, |block| block.count)?;
        Some(((at_group, at_block), before))
    }

    /// Changes a group, updates the totals, and removes the group if it became empty.
    #[inline]
    fn change_group<T>(&mut self, at: usize, change: impl FnOnce(&mut Group) -> T) -> T {
        let group = &mut self.groups[at];
        self.len -= group.count;
        self.held_bytes -= group.held_bytes();
        let result = change(group);
        if let Some(first) = group.blocks.first() {
            group.first_score = first.first_score;
            self.len += group.count;
            self.held_bytes += group.held_bytes();
        } else {
            self.groups.remove(at);
            self.groups.shrink_to(self.groups.len().next_power_of_two() * 2);
        }
        result
    }

    fn insert_group(&mut self, at: usize, blocks: impl IntoIterator<Item = Block>) {
        self.groups.reserve_exact(usize::from(self.groups.is_empty()));
        self.groups.insert(at, Group::default());
        self.change_group(at, |group| blocks.into_iter().for_each(|block| group.insert(group.blocks.len(), block)));
    }

    /// Adds a block before all others or after them.
    fn push_block(&mut self, is_first: bool, run: Buffer, count: usize) {
        let block = Block::new(run, count, self.has_scores);
        let at = if is_first { 0 } else { self.groups.len().saturating_sub(1) };
        if self.groups.get(at).is_none_or(|group| group.blocks.len() >= GROUP_BLOCKS) {
            return self.insert_group(if is_first { 0 } else { self.groups.len() }, [block]);
        }
        self.change_group(at, |group| group.insert(if is_first { 0 } else { group.blocks.len() }, block));
    }

    /// Inserts an element at a byte offset of a block.
    fn insert_in(&mut self, index: BlockIndex, at: usize, entry: &Entry<'_>) {
        let (has_scores, count_max) = (self.has_scores, self.block_elements_max());
        let is_first = at == 0 && index == (0, 0);
        // Inserts at either end of the sequence leave full blocks behind.
        let starts_block = self.block(index).is_none_or(|block| {
            let is_last = at == block.run.len() && index == self.last_index();
            (is_first || is_last) && self.is_full(block.count, block.run.len(), entry.bytes(has_scores))
        });
        if starts_block {
            let mut run = Buffer::default();
            replace(&mut run, 0..0, entry, has_scores);
            return self.push_block(is_first, run, 1);
        }
        let upper_half = self.change_group(index.0, |group| {
            group.count += 1;
            let block = &mut group.blocks.make_mut()[index.1];
            block.count += 1;
            block.run.change(&mut group.run_bytes, |run| replace(run, at..at, entry, has_scores));
            if at == 0 {
                block.first_score = entry.score();
            }
            let is_overfull = block.count > count_max || block.run.len() > BLOCK_BYTES;
            if is_overfull { group.split(index.1, has_scores) } else { None }
        });
        if let Some(blocks) = upper_half {
            self.insert_group(index.0 + 1, blocks);
        }
    }

    /// Removes `count` elements from a block with `cut`, and merges the block with a neighbour if it became small.
    #[inline]
    fn shrink_block(&mut self, (at_group, at_block): BlockIndex, count: usize, cut: impl FnOnce(&mut Buffer)) {
        let has_scores = self.has_scores;
        self.change_group(at_group, |group| {
            if group.blocks[at_block].count == count {
                return group.remove(at_block..at_block + 1);
            }
            group.count -= count;
            let block = &mut group.blocks.make_mut()[at_block];
            block.count -= count;
            block.run.change(&mut group.run_bytes, cut);
            block.first_score = first_score(&block.run, has_scores);
            if block.count <= FEW_ELEMENTS {
                group.merge(at_block);
            }
        });
    }
}

impl Group {
    #[inline]
    fn held_bytes(&self) -> usize {
        list_bytes(&self.blocks) + self.run_bytes
    }

    fn insert(&mut self, at: usize, block: Block) {
        self.count += block.count;
        self.run_bytes += block.run.held_bytes();
        insert_in_list(&mut self.blocks, at, block);
    }

    fn remove(&mut self, blocks: Range<usize>) {
        if blocks.len() == self.blocks.len() {
            return *self = Group::default();
        }
        self.take(blocks, drop);
    }

    /// Removes blocks and passes them to `each`.
    fn take(&mut self, blocks: Range<usize>, mut each: impl FnMut(Block)) {
        for block in self.blocks.drain(blocks) {
            self.count -= block.count;
            self.run_bytes -= block.run.held_bytes();
            each(block);
        }
        shrink_list(&mut self.blocks);
    }

    /// Splits a block in half. If that makes too many blocks, removes the upper half of them and returns it.
    fn split(&mut self, at: usize, has_scores: bool) -> Option<Vec<Block>> {
        let block = &mut self.blocks.make_mut()[at];
        let kept = block.count / 2;
        let from = offset_of(&block.run, has_scores, kept);
        let next = Block::new(Buffer::of(&block.run[from..]), block.count - kept, has_scores);
        // Most blocks never change again, so leave no spare capacity.
        block.run.change(&mut self.run_bytes, |run| *run = Buffer::of(&run[..from]));
        block.count = kept;
        self.count -= next.count;
        self.insert(at + 1, next);
        (self.blocks.len() > GROUP_BLOCKS).then(|| {
            let mut upper_half = Vec::new();
            self.take(self.blocks.len() / 2..self.blocks.len(), |block| upper_half.push(block));
            upper_half
        })
    }

    /// Merges a small block with a neighbour, if that is small too.
    fn merge(&mut self, at: usize) {
        let at = at.min(self.blocks.len().saturating_sub(2));
        let Some([block, next]) = self.blocks.make_mut().get_mut(at..at + 2) else { return };
        if block.count + next.count > SCORED_BLOCK_ELEMENTS / 2 || block.run.len() + next.run.len() > BLOCK_BYTES / 4 {
            return;
        }
        block.run.change(&mut self.run_bytes, |run| run.append(&next.run));
        block.count += std::mem::take(&mut next.count);
        self.remove(at + 1..at + 2);
    }
}

impl Block {
    fn new(run: Buffer, count: usize, has_scores: bool) -> Block {
        Block { first_score: first_score(&run, has_scores), run, count }
    }

    #[inline]
    fn first_name<'a>(&'a self, names: &'a LongNames) -> &'a [u8] {
        Run::new(&self.run, false).next().map_or(&[], |(_, entry)| names.of(&entry))
    }

    /// The number and the bytes of its members before `bound`.
    #[inline]
    fn seek<S, N>(&self, names: &LongNames, bound: &Bound<S, N>) -> (usize, usize)
    where
        S: Fn(f64) -> Option<bool>,
        N: Fn(f64, &[u8]) -> bool,
    {
        self.run.prefetch();
        let mut entries = Run::new(&self.run, true).enumerate();
        let next = entries.find(|(_, (_, entry))| !bound.follows(entry.score(), || names.of(entry)));
        next.map_or((self.count, self.run.len()), |(before, (range, _))| (before, range.start))
    }
}

#[inline]
fn members(run: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    Run::new(run, true).map(|(_, entry)| entry)
}

#[inline]
fn first_score(run: &[u8], has_scores: bool) -> f64 {
    if has_scores { members(run).next().map_or(0.0, |entry| entry.score()) } else { 0.0 }
}

/// The elements in the parts before `at`, summed from the nearer end. All parts together have `total` elements.
#[inline]
fn count_before<T>(parts: &[T], at: usize, total: usize, count: impl Fn(&T) -> usize) -> usize {
    let (before, after) = parts.split_at(at);
    if before.len() <= after.len() {
        before.iter().map(count).sum()
    } else {
        total - after.iter().map(count).sum::<usize>()
    }
}

/// The part that holds `rank`, searched from the nearer end, and the rank within that part.
#[inline]
fn find_rank<T>(parts: &[T], rank: usize, total: usize, count: impl Fn(&T) -> usize) -> Option<(usize, usize)> {
    let behind = total.checked_sub(rank)?.checked_sub(1)?;
    let mut left = rank.min(behind);
    let is_here = |part: &T| left.checked_sub(count(part)).inspect(|rest| left = *rest).is_none();
    if rank <= behind {
        parts.iter().position(is_here).map(|at| (at, left))
    } else {
        parts.iter().rposition(is_here).map(|at| (at, count(&parts[at]) - 1 - left))
    }
}

/// Removes the list elements at these ascending indexes from a run.
fn cut_elements(run: &mut Buffer, places: impl Iterator<Item = usize>) {
    let bytes = run.bytes_mut();
    let (mut read, mut written, mut next_place) = (0, 0, 0);
    for place in places {
        let start = read + offset_of(&bytes[read..], false, place - next_place);
        let end = start + offset_of(&bytes[start..], false, 1);
        if written < read {
            bytes.copy_within(read..start, written);
        }
        (written, read, next_place) = (written + start - read, end, place + 1);
    }
    cut(run, written..read);
}

/// The byte offset of the element at index `before` in a run.
#[inline]
pub(super) fn offset_of(run: &[u8], has_values: bool, before: usize) -> usize {
    Run::new(run, has_values).skipped(before).offset()
}
