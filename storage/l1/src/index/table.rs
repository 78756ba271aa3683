//! A small hash table of cache-line buckets; the unit in which the index grows.
//!
//! An item's home bucket is its hash scaled to the bucket count. Homes therefore ascend with the hash, any bucket count
//! works, and a rebuild reads and writes sequentially. If the home is full, the item goes to the next bucket with a
//! free lane.
//!
//! ```text
//!   runs[0] -> [ bucket 0 ][ bucket 1 ][ bucket 2 ][ bucket 3 ]
//!   runs[1] -> [ bucket 4 ][ bucket 5 ][ bucket 6 ][ bucket 7 ]     runs of one length, from Lines
//! ```
//! The table itself is one cache line: length, depth, and where its runs are.
//!
//! Invariants
//! - A rebuild or a split moves at most [`LANES_MAX`] entries.
//! - Up to depth [`ENTRY_DEPTH_MAX`], an item's home bucket follows from the hash bits in its index entry, so growing
//!   the table reads no records.
//! - A table must free its runs before it is dropped, unless its store has freed all lines.
//!
//! Performance: `benches/lookup.rs` compares it with a `hashbrown::HashTable<u64>` per slot.

use std::num::NonZeroU8;

use super::bucket::{Bucket, LANES, tag_of};
use super::entry::{Entry, HASH_BITS};
use super::lines::{BLOCK_LINES, LineNumber, Lines};
use crate::memory::Memory;

const RUNS: usize = 15;

/// The allowed bucket counts. Each divides into equally long runs of cache lines. Consecutive counts are about an
/// eighth apart, and further for small tables.
const SIZES: [u8; 23] = [0, 1, 2, 4, 8, 12, 16, 20, 24, 28, 32, 36, 40, 44, 48, 56, 64, 72, 80, 88, 96, 104, 120];

/// The bucket count at which a full table splits.
const BUCKETS_MAX: usize = SIZES[SIZES.len() - 1] as usize;

/// The most entries in any table: a full one that cannot split.
pub(crate) const LANES_MAX: usize = BUCKETS_MAX * LANES;
const _: () = assert!(LANES_MAX <= 1024);

/// Up to this depth, the hash bits stored in an entry suffice to select its bucket: the directory uses 9 of the 22,
/// which leaves 13 for at most 120 buckets. Deeper tables read the full hash from the record.
const ENTRY_DEPTH_MAX: u8 = 9;
const _: () = assert!(HASH_BITS - ENTRY_DEPTH_MAX as u32 >= 13);

/// The maximum depth, which leaves two of an entry's hash bits to distinguish items. Fits 500 million items per slot.
const DEPTH_MAX: u8 = 20;
const _: () = assert!(DEPTH_MAX as u32 + 2 <= HASH_BITS);

/// Up to this depth, a full table splits without first checking that its items would end up in both halves, as they do
/// with any reasonable hash. The check at greater depths keeps the directory small if all items share one hash.
const DEPTH_BLIND_MAX: u8 = 12;

/// The load limit of a table: seven eighths of its lanes, which keeps the average search to 1.3 buckets.
const fn items_max(buckets: usize) -> usize {
    match buckets {
        0 => 0,
        1 => LANES,
        more => more * LANES * 7 / 8,
    }
}

/// The base-2 logarithm of the cache lines per run in a table with this many buckets.
#[inline]
const fn run_order(buckets: usize) -> usize {
    match buckets {
        0 | 1 => 0,
        2 => 1,
        3..=60 => 2,
        _ => 3,
    }
}

/// `run_order` for each bucket count. A lookup has no branch to mispredict.
static RUN_ORDERS: [u8; 256] = {
    let (mut orders, mut buckets) = ([0; 256], 0);
    while buckets < orders.len() {
        orders[buckets] = run_order(buckets) as u8;
        buckets += 1;
    }
    orders
};

/// The number of free `Lines` blocks that is always enough to allocate this many buckets.
const fn blocks_for(buckets: usize) -> usize {
    buckets.div_ceil(BLOCK_LINES) + 1
}

/// The number of free `Lines` blocks that guarantees that a split succeeds, even if all entries go to one half.
pub(crate) const SPLIT_BLOCKS: usize = 2 * blocks_for(BUCKETS_MAX);

/// The position of an entry. Valid until the table changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Position {
    line: LineNumber,
    lane: u32,
}

impl Position {
    #[inline]
    pub(crate) fn entry(self, lines: &Lines) -> Entry {
        Entry::from_bits(lines.line(self.line).entry(self.lane as usize))
    }

    #[inline]
    pub(crate) fn replace(self, lines: &mut Lines, entry: Entry) {
        lines.line_mut(self.line).replace(self.lane as usize, entry.bits());
    }
}

/// A set of entries, found by hash.
pub(crate) struct Table {
    runs: [LineNumber; RUNS],
    len: u16,
    buckets: u8,
    /// The depth plus one, which leaves a niche for the discriminant of `SlotIndex`.
    depth: NonZeroU8,
}

const _: () = assert!(size_of::<Table>() == 64 && RUNS * BLOCK_LINES == BUCKETS_MAX);

impl Table {
    pub(crate) const fn new(depth: u8) -> Table {
        Table { runs: [0; RUNS], len: 0, buckets: 0, depth: NonZeroU8::MIN.saturating_add(depth) }
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    /// Bytes of its buckets.
    pub(crate) fn line_bytes(&self) -> usize {
        usize::from(self.buckets) * size_of::<Bucket>()
    }

    /// The number of top hash bits that all items of this table share, and by which the directory selects it.
    #[inline]
    pub(crate) fn depth(&self) -> u8 {
        self.depth.get() - 1
    }

    #[inline]
    pub(crate) fn prefetch(&self, lines: &Lines, hash_high: u32) {
        lines.prefetch(self.line_of(self.home(hash_high)));
    }

    /// The first bucket that a search for this hash reads, unless the table has none.
    #[inline(always)]
    pub(crate) fn home_bucket<'l>(&self, lines: &'l Lines, hash_high: u32) -> Option<&'l Bucket> {
        self.has_runs().then(|| lines.line(self.line_of(self.home(hash_high))))
    }

    /// The first entry with this hash's tag, if that is in its home bucket. It is usually the one that `find` ends at.
    #[inline(always)]
    pub(crate) fn first_candidate(&self, lines: &Lines, hash_high: u32) -> Option<(Position, Entry)> {
        let line = self.has_runs().then(|| self.line_of(self.home(hash_high)))?;
        let bucket = lines.line(line);
        let lane = bucket.matching(tag_of(hash_high)).next()?;
        item::work::count(item::work::KEY);
        Some((Position { line, lane: lane as u32 }, Entry::from_bits(bucket.entry(lane))))
    }

    /// Finds the first entry that has this hash's tag and for which `matches` returns true.
    #[inline]
    pub(crate) fn find(
        &self,
        lines: &Lines,
        hash_high: u32,
        mut matches: impl FnMut(Entry) -> bool,
    ) -> Option<Position> {
        self.find_map(lines, hash_high, |position, entry| matches(entry).then_some(position))
    }

    /// The first result of `read` for the entries that have this hash's tag.
    #[inline(always)]
    pub(crate) fn find_map<T>(
        &self,
        lines: &Lines,
        hash_high: u32,
        mut read: impl FnMut(Position, Entry) -> Option<T>,
    ) -> Option<T> {
        item::work::count(item::work::KEY);
        let tag = tag_of(hash_high);
        let mut at = self.home(hash_high);
        // Probe each bucket at most once: if all overflow counters (`passed`) are saturated, nothing else ends the
        // search.
        for _ in 0..self.buckets {
            let line = self.line_of(at);
            let bucket = lines.line(line);
            for lane in bucket.matching(tag) {
                if let Some(found) = read(Position { line, lane: lane as u32 }, Entry::from_bits(bucket.entry(lane))) {
                    return Some(found);
                }
            }
            if !bucket.was_passed() {
                return None;
            }
            at = self.after(at);
        }
        None
    }

    /// Whether the table should grow or split before the next insert.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= items_max(self.buckets as usize)
    }

    /// Whether a full table should split rather than grow.
    pub(crate) fn should_split(&self, lines: &Lines) -> bool {
        self.buckets as usize == BUCKETS_MAX
            && self.depth() < DEPTH_MAX
            && (self.depth() < DEPTH_BLIND_MAX || self.differs_in_next_bits(lines))
    }

    /// Whether any lane is free. A table that can neither grow nor split may fill up beyond its load limit.
    pub(crate) fn has_lane(&self) -> bool {
        self.len() < self.buckets as usize * LANES
    }

    /// The free blocks that `grow` needs, or `None` if the table has the maximum size.
    pub(crate) fn blocks_to_grow(&self) -> Option<usize> {
        let larger = buckets_for(self.len() + 1);
        (larger > self.buckets as usize).then_some(blocks_for(larger))
    }

    /// Inserts a new entry. The table must have a free lane.
    #[inline]
    pub(crate) fn insert(&mut self, lines: &mut Lines, hash_high: u32, entry: Entry) {
        debug_assert!(self.has_lane());
        self.place(lines, self.home(hash_high), tag_of(hash_high), entry);
        self.len += 1;
    }

    /// Removes the entry at `position`, found with this hash.
    pub(crate) fn remove(&mut self, lines: &mut Lines, hash_high: u32, position: Position) {
        let mut at = self.home(hash_high);
        while self.line_of(at) != position.line {
            lines.line_mut(self.line_of(at)).remove_passed();
            at = self.after(at);
        }
        lines.line_mut(position.line).empty(position.lane as usize);
        self.len -= 1;
    }

    /// Makes room for at least one more entry. `full_hash` reads the 32 hash bits from an entry's record; only tables
    /// deeper than `ENTRY_DEPTH_MAX` call it.
    pub(crate) fn grow(&mut self, lines: &mut Lines, memory: &mut Memory, full_hash: impl Fn(Entry) -> u32) {
        self.rebuild(lines, memory, buckets_for(self.len() + 1), full_hash);
    }

    /// Whether less than half of the buckets are needed.
    #[inline]
    pub(crate) fn is_sparse(&self) -> bool {
        self.len() * 2 < items_max(self.buckets as usize) && (self.buckets > 1 || self.len == 0)
    }

    /// Frees surplus buckets, if there is room to build the smaller table.
    pub(crate) fn shrink(&mut self, lines: &mut Lines, memory: &mut Memory, full_hash: impl Fn(Entry) -> u32) {
        // Leave an eighth of spare room, so that the next few inserts do not grow the table again.
        let buckets = buckets_for(self.len() + self.len() / 8);
        if buckets < self.buckets as usize && (buckets == 0 || lines.free_blocks() >= blocks_for(buckets)) {
            self.rebuild(lines, memory, buckets, full_hash);
        }
    }

    /// Splits by the next hash bit: keeps the items where it is 0, returns those where it is 1.
    pub(crate) fn split(&mut self, lines: &mut Lines, memory: &mut Memory, full_hash: impl Fn(Entry) -> u32) -> Table {
        debug_assert!(self.depth() < DEPTH_MAX);
        let depth = self.depth() + 1;
        let hash_of = |entry: Entry| if depth > ENTRY_DEPTH_MAX { full_hash(entry) } else { entry.hash_high() };
        let bit = 1u32 << (32 - u32::from(depth));
        let upper_len = self.entries(lines).filter(|(_, entry)| hash_of(*entry) & bit != 0).count();
        let sized = |len: usize, lines: &mut Lines| {
            let mut half = Table::new(depth);
            half.take_runs(lines, buckets_for(len + len / 8));
            half
        };
        let mut halves = [sized(self.len() - upper_len, lines), sized(upper_len, lines)];
        for at in 0..self.buckets as usize {
            let bucket = *lines.line(self.line_of(at));
            for lane in bucket.occupied() {
                let entry = Entry::from_bits(bucket.entry(lane));
                let hash = hash_of(entry);
                let half = &mut halves[usize::from(hash & bit != 0)];
                half.place(lines, half.home(hash), bucket.tag(lane), entry);
                half.len += 1;
            }
        }
        self.release(lines, memory);
        let [lower, upper] = halves;
        *self = lower;
        upper
    }

    /// Whether the table holds any lines.
    #[inline]
    pub(crate) fn has_runs(&self) -> bool {
        self.buckets > 0
    }

    /// Frees all runs and leaves the table empty.
    pub(crate) fn release(&mut self, lines: &mut Lines, memory: &mut Memory) {
        let order = run_order(self.buckets as usize);
        for run in &self.runs[..self.buckets as usize >> order] {
            lines.free(memory, *run, order);
        }
        *self = Table::new(self.depth());
    }

    /// Every entry with its tag, roughly in the order of the hash.
    pub(crate) fn entries<'a>(&'a self, lines: &'a Lines) -> impl Iterator<Item = (u8, Entry)> + 'a {
        (0..self.buckets as usize).flat_map(|at| {
            let bucket = lines.line(self.line_of(at));
            bucket.occupied().map(|lane| (bucket.tag(lane), Entry::from_bits(bucket.entry(lane))))
        })
    }

    /// Like `entries`, as plain loops that are inlined into a scan of many small tables.
    #[inline(always)]
    pub(crate) fn for_each_entry(&self, lines: &Lines, each: &mut impl FnMut(Entry)) {
        for at in 0..usize::from(self.buckets) {
            let bucket = lines.line(self.line_of(at));
            for lane in bucket.occupied() {
                each(Entry::from_bits(bucket.entry(lane)));
            }
        }
    }

    /// Replaces each entry by one for the same record.
    pub(crate) fn change_entries(&self, lines: &mut Lines, change: impl Fn(Entry) -> Entry) {
        for at in 0..usize::from(self.buckets) {
            let bucket = lines.line_mut(self.line_of(at));
            for lane in bucket.occupied() {
                bucket.replace(lane, change(Entry::from_bits(bucket.entry(lane))).bits());
            }
        }
    }

    /// Whether the next two hash bits differ between any two items.
    fn differs_in_next_bits(&self, lines: &Lines) -> bool {
        let bits = |entry: Entry| entry.hash_high() << self.depth() >> 30;
        let mut entries = self.entries(lines).map(|(_, entry)| bits(entry));
        entries.next().is_some_and(|first| entries.any(|other| other != first))
    }

    fn rebuild(&mut self, lines: &mut Lines, memory: &mut Memory, buckets: usize, full_hash: impl Fn(Entry) -> u32) {
        let mut old = std::mem::replace(self, Table::new(self.depth()));
        self.take_runs(lines, buckets);
        self.len = old.len;
        let deep = self.depth() > ENTRY_DEPTH_MAX;
        if deep {
            // In a loop of their own, the CPU cache misses of the records overlap.
            old.for_each_entry(lines, &mut |entry| _ = std::hint::black_box(full_hash(entry)));
        }
        for at in 0..old.buckets as usize {
            let bucket = *lines.line(old.line_of(at));
            for lane in bucket.occupied() {
                let entry = Entry::from_bits(bucket.entry(lane));
                let hash = if deep { full_hash(entry) } else { entry.hash_high() };
                self.place(lines, self.home(hash), bucket.tag(lane), entry);
            }
        }
        old.release(lines, memory);
    }

    fn take_runs(&mut self, lines: &mut Lines, buckets: usize) {
        let order = run_order(buckets);
        for run in &mut self.runs[..buckets >> order] {
            *run = lines.allocate(order);
        }
        self.buckets = buckets as u8;
    }

    #[inline]
    fn place(&self, lines: &mut Lines, home: usize, tag: u8, entry: Entry) {
        let mut at = home;
        loop {
            let bucket: &mut Bucket = lines.line_mut(self.line_of(at));
            if let Some(lane) = bucket.free().next() {
                bucket.fill(lane, tag, entry.bits());
                return;
            }
            bucket.add_passed();
            // Terminates: some bucket has a free lane.
            at = self.after(at);
        }
    }

    #[inline]
    fn line_of(&self, bucket: usize) -> LineNumber {
        let order = RUN_ORDERS[usize::from(self.buckets)];
        self.runs[bucket >> order] + (bucket & ((1 << order) - 1)) as LineNumber
    }

    #[inline]
    fn home(&self, hash_high: u32) -> usize {
        let usable =
            if self.depth() > ENTRY_DEPTH_MAX { hash_high } else { hash_high & (u32::MAX << (32 - HASH_BITS)) };
        ((u64::from(usable << self.depth()) * u64::from(self.buckets)) >> 32) as usize
    }

    #[inline]
    fn after(&self, at: usize) -> usize {
        if at + 1 == self.buckets as usize { 0 } else { at + 1 }
    }
}

/// The smallest bucket count that holds `items`, or else the maximum.
fn buckets_for(items: usize) -> usize {
    let fitting = SIZES.iter().map(|size| usize::from(*size)).find(|size| items_max(*size) >= items);
    fitting.unwrap_or(BUCKETS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryOptions;
    use crate::log::{Location, SegmentNumber};

    struct Fixture {
        lines: Lines,
        memory: Memory,
    }

    impl Fixture {
        fn new() -> Fixture {
            let options = MemoryOptions { segment_bytes: Some(65536), ..MemoryOptions::default() };
            let mut fixture = Fixture { lines: Lines::default(), memory: Memory::new(options).unwrap() };
            fixture.lines.ensure(&mut fixture.memory, 2 * SPLIT_BLOCKS).unwrap();
            fixture
        }
    }

    fn entry(hash: u32, unit: u32) -> Entry {
        Entry::new(hash, Location { segment: SegmentNumber(0), unit }, 0)
    }

    fn unit_of(entry: Entry) -> usize {
        entry.location().unit as usize
    }

    /// Inserts every hash, growing as a slot would without splitting, and returns the table.
    fn filled(fixture: &mut Fixture, hashes: &[u32], depth: u8) -> Table {
        let mut table = Table::new(depth);
        for (unit, hash) in hashes.iter().enumerate() {
            if table.is_full() && table.blocks_to_grow().is_some() {
                table.grow(&mut fixture.lines, &mut fixture.memory, |entry| hashes[unit_of(entry)]);
            }
            table.insert(&mut fixture.lines, *hash, entry(*hash, unit as u32));
        }
        table
    }

    fn find(fixture: &Fixture, table: &Table, hash: u32, unit: usize) -> Option<Position> {
        table.find(&fixture.lines, hash, |entry| unit_of(entry) == unit)
    }

    fn hashes(count: usize, seed: u64) -> Vec<u32> {
        let mut state = seed;
        let next = || {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            (state >> 32) as u32
        };
        std::iter::repeat_with(next).take(count).collect()
    }

    #[test]
    fn every_item_is_found_while_a_table_grows_and_shrinks() {
        for depth in [0, 5, 9, 12, 20] {
            let mut fixture = Fixture::new();
            let all = hashes(700, u64::from(depth) + 1);
            let mut table = filled(&mut fixture, &all, depth);
            for (unit, hash) in all.iter().enumerate() {
                assert!(find(&fixture, &table, *hash, unit).is_some());
            }
            for (unit, hash) in all.iter().enumerate() {
                let position = find(&fixture, &table, *hash, unit).unwrap();
                table.remove(&mut fixture.lines, *hash, position);
                assert!(find(&fixture, &table, *hash, unit).is_none());
                if table.is_sparse() {
                    table.shrink(&mut fixture.lines, &mut fixture.memory, |entry| all[unit_of(entry)]);
                }
                if let Some(next) = all.get(unit + 1) {
                    assert!(find(&fixture, &table, *next, unit + 1).is_some());
                }
            }
            fixture.lines.release_idle(&mut fixture.memory);
            assert_eq!((table.buckets, fixture.lines.bytes()), (0, 0));
        }
    }

    #[test]
    fn equal_hashes_fill_the_last_lane() {
        let mut fixture = Fixture::new();
        let all = vec![0xABCD_1234; LANES_MAX];
        let table = filled(&mut fixture, &all, DEPTH_MAX);
        for (unit, hash) in all.iter().enumerate() {
            assert!(find(&fixture, &table, *hash, unit).is_some());
        }
        assert!(find(&fixture, &table, 0xABCD_1235, 0).is_none());
        assert!(!table.has_lane() && !table.should_split(&fixture.lines));
    }

    #[test]
    fn split_sends_each_item_to_its_half() {
        for depth in [0, 8, 9, 10, 19] {
            let mut fixture = Fixture::new();
            let all: Vec<u32> = hashes(items_max(BUCKETS_MAX), 9);
            let mut lower = filled(&mut fixture, &all, depth);
            let upper = lower.split(&mut fixture.lines, &mut fixture.memory, |entry| all[unit_of(entry)]);
            assert_eq!(lower.len() + upper.len(), all.len());
            for (unit, hash) in all.iter().enumerate() {
                let half = if hash & (1 << (31 - u32::from(depth))) == 0 { &lower } else { &upper };
                assert!(find(&fixture, half, *hash, unit).is_some());
            }
        }
    }

    #[test]
    fn fill_stays_above_two_thirds_while_growing() {
        let mut fixture = Fixture::new();
        let all = hashes(items_max(BUCKETS_MAX), 3);
        let mut table = Table::new(0);
        for (unit, hash) in all.iter().enumerate() {
            if table.is_full() {
                table.grow(&mut fixture.lines, &mut fixture.memory, |entry| all[unit_of(entry)]);
            }
            table.insert(&mut fixture.lines, *hash, entry(*hash, unit as u32));
            assert!(table.len() <= 100 || table.len() * 3 >= table.buckets as usize * LANES * 2);
        }
    }
}
