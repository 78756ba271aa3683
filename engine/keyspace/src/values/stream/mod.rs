//! Streams: entries in ID order, and their consumer groups.
//!
//! ```text
//!   Stream -- blocks by first ID: several entries each, which share their field names
//!          -- groups by name: last delivered ID, pending entries, consumers
//! ```
//!
//! Invariants
//! - IDs only increase: no entry is added before one that exists or has existed.
//! - A pending entry belongs to one consumer and is listed by both the group and the consumer.
//! - The memory use is updated with every change.
//! - A clone shares entries and pending lists, which are copied on write.
//!
//! Absent on purpose: the clock and ID generation. Callers supply times and IDs.

mod block;
mod blocks;
mod groups;
pub(super) mod id_map;
mod op;
mod producers;
mod serialize;

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;

use l1::{Item, Object, Stored, allocated_size};

use self::block::Block;
pub(crate) use self::block::BlockBuilder;
pub use self::block::Entry;
use self::blocks::Blocks;
pub use self::groups::{Consumer, Group, Pending, RELEASED};
pub use self::op::{Delivery, ENTRY_EDIT_WORK, StreamEdit};
pub use self::producers::{Producers, Retention};
use super::PackingLimits;
use crate::{LOOKUP_WORK, Stepper};

/// The ID of a stream entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    /// By convention, Unix milliseconds.
    pub ms: u64,
    /// The sequence number within that millisecond.
    pub seq: u64,
}

impl StreamId {
    /// The lowest ID. No entry has it.
    pub const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    /// The highest ID.
    pub const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    /// The next ID, or `None` for `MAX`.
    pub fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_add(1).map(|ms| StreamId { ms, seq: 0 }),
        }
    }

    /// The previous ID, or `None` for `MIN`.
    pub fn previous(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => self.ms.checked_sub(1).map(|ms| StreamId { ms, seq: u64::MAX }),
        }
    }
}

/// The size of the reference counts in an `Arc`'s allocation.
const ARC_BYTES: usize = 2 * size_of::<usize>();

/// The encoded size of a string's length, below 16 KiB.
const LENGTH_BYTES: usize = 2;
/// The encoded size of an entry's length, ID and field count, if the ID is within days of its block's first.
const ENTRY_HEAD_BYTES: usize = 8;

/// A Redis stream.
#[derive(Clone, Default)]
pub struct Stream {
    blocks: Blocks,
    len: usize,
    /// The highest ID ever added, or the one set by XSETID.
    pub last_id: StreamId,
    /// The highest ID removed by XDEL.
    pub deleted_id: StreamId,
    /// The number of entries ever added.
    pub added: u64,
    groups: BTreeMap<Box<[u8]>, Group>,
    producers: Option<Arc<Producers>>,
    /// Bytes allocated for the blocks.
    block_bytes: usize,
    /// Bytes allocated by the groups, with their names.
    group_bytes: usize,
    /// Shared with its clones until one of them changes.
    version: Arc<()>,
}

/// Prints only sizes, since entries may be secret.
impl std::fmt::Debug for Stream {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Stream").field("len", &self.len).field("groups", &self.groups.len()).finish()
    }
}

impl Stream {
    /// The item's stream, or `None` if it has another type.
    pub fn of<'i>(item: &Item<'i>) -> Option<&'i Stream> {
        if let Stored::Object(object) = item.value { Stream::of_object(object) } else { None }
    }

    /// Downcasts an object to a stream.
    pub fn of_object(object: &dyn Object) -> Option<&Stream> {
        let object: &dyn Any = object;
        object.downcast_ref()
    }

    pub(crate) fn of_object_mut(object: &mut dyn Object) -> Option<&mut Stream> {
        let object: &mut dyn Any = object;
        object.downcast_mut()
    }

    /// The number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if there are no entries. Unlike other collections, an empty stream keeps its key.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// True if one is a clone of the other, and neither has changed since.
    pub(super) fn is_same(&self, other: &Stream) -> bool {
        Arc::ptr_eq(&self.version, &other.version)
    }

    /// The number of blocks.
    pub fn block_count(&self) -> usize {
        self.blocks.len()
    }

    /// The last id and the entry count of each block, in order.
    pub fn block_ends(&self) -> impl Iterator<Item = (StreamId, usize)> {
        self.blocks.iter().map(|(_, block)| (block.last_id, block.count()))
    }

    /// The id of the first entry.
    pub fn first_id(&self) -> Option<StreamId> {
        self.blocks.first().and_then(|(base, block)| block.entries(base).next()).map(|entry| entry.id)
    }

    /// The id of the last entry.
    pub fn top_id(&self) -> Option<StreamId> {
        self.blocks.last().map(|(_, block)| block.last_id)
    }

    /// Prefetches the block that the next entry is appended to.
    pub fn prefetch_end(&self) {
        if let Some((_, block)) = self.blocks.last() {
            block.prefetch();
        }
    }

    /// True if there is an entry with this id.
    pub fn has(&self, id: StreamId) -> bool {
        self.get(id).is_some()
    }

    /// The entry with this id.
    pub fn get(&self, id: StreamId) -> Option<Entry<'_>> {
        let (base, block) = self.blocks.of(id).filter(|(_, block)| block.last_id >= id)?;
        block.entries(base).find(|entry| entry.id >= id).filter(|entry| entry.id == id)
    }

    /// Visits the entries in `from..=to` while `each` returns true.
    pub fn each<'s>(&'s self, from: StreamId, to: StreamId, mut each: impl FnMut(Entry<'s>) -> bool) {
        if from > to {
            return;
        }
        let start = self.blocks.of(from).map_or(from, |(base, _)| base);
        for (base, block) in self.blocks.ascending(start).take_while(|(base, _)| *base <= to) {
            if block.last_id < from {
                continue;
            }
            for entry in block.entries(base).skip_while(|entry| entry.id < from) {
                if entry.id > to || !each(entry) {
                    return;
                }
            }
        }
    }

    /// Visits the entries in `from..=to` in reverse while `each` returns true.
    pub fn each_back<'s>(&'s self, from: StreamId, to: StreamId, mut each: impl FnMut(Entry<'s>) -> bool) {
        if from > to {
            return;
        }
        for (base, block) in self.blocks.descending(to) {
            for entry in block.entries_back(base).skip_while(|entry| entry.id > to) {
                if entry.id < from || !each(entry) {
                    return;
                }
            }
        }
    }

    /// Its idempotent producers, if it has ever had any.
    pub fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref()
    }

    pub(crate) fn producers_mut(&mut self) -> &mut Producers {
        Arc::make_mut(self.producers.get_or_insert_default())
    }

    /// The consumer groups, sorted by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], &Group)> {
        self.groups.iter().map(|(name, group)| (&**name, group))
    }

    /// The consumer group with this name.
    pub fn group(&self, name: &[u8]) -> Option<&Group> {
        self.groups.get(name)
    }

    /// The ID below which to trim so that `len_max` entries remain, or `None` if nothing is to be trimmed. With
    /// `blocks_only` no block is split. A nonzero `limit` caps the number of trimmed entries. An entry with the highest
    /// possible ID is below no ID, so it remains.
    pub fn trim_point_for_len(
        &self,
        len_max: usize,
        blocks_only: bool,
        limit: usize,
        stepper: &Stepper<'_>,
    ) -> Option<StreamId> {
        self.cut(
            (blocks_only, limit),
            stepper,
            |gone, block, _| self.len - gone - block.count() >= len_max,
            |gone, _| self.len - gone <= len_max,
        )
    }

    /// Like `trim_point_for_len`, but trims the entries below `id`.
    pub fn trim_point_for_id(
        &self,
        id: StreamId,
        blocks_only: bool,
        limit: usize,
        stepper: &Stepper<'_>,
    ) -> Option<StreamId> {
        self.cut((blocks_only, limit), stepper, |_, block, _| block.last_id < id, |_, entry| entry.id >= id)
    }

    /// Skips whole blocks while `may_go` holds, then single entries until `stays` holds.
    fn cut(
        &self,
        (blocks_only, limit): (bool, usize),
        stepper: &Stepper<'_>,
        may_go: impl Fn(usize, &Block, StreamId) -> bool,
        stays: impl Fn(usize, &Entry<'_>) -> bool,
    ) -> Option<StreamId> {
        let mut gone = 0;
        let mut below = None;
        for (base, block) in self.blocks.iter() {
            stepper.spend(LOOKUP_WORK);
            if limit > 0 && gone + block.count() > limit {
                break;
            }
            if may_go(gone, block, base) {
                gone += block.count();
                below = block.last_id.next().or(Some(StreamId::MAX));
                continue;
            }
            if blocks_only {
                break;
            }
            for entry in block.entries(base) {
                if stays(gone, &entry) {
                    break;
                }
                gone += 1;
                below = entry.id.next();
            }
            break;
        }
        below
    }

    /// True if XDEL left a gap at or after `id`, which makes counting entries from there unreliable.
    fn has_gap_from(&self, id: StreamId) -> bool {
        !self.is_empty() && self.deleted_id != StreamId::MIN && id <= self.deleted_id
    }

    /// The number of entries ever added up to `id`, if that can be determined.
    pub fn entries_added_up_to(&self, id: StreamId) -> Option<u64> {
        let Some(first_id) = self.first_id() else { return (id <= self.last_id).then_some(self.added) };
        if id >= self.last_id {
            return (id == self.last_id).then_some(self.added);
        }
        let has_gap = self.deleted_id >= first_id || id != StreamId::MIN && id < self.deleted_id;
        let before = self.added.saturating_sub(self.len as u64);
        (!has_gap && id <= first_id).then_some(before + u64::from(id == first_id))
    }

    /// A group's entries-read counter after it advances from `last_id` to the next entry, `id`.
    pub fn entries_read_after(&self, read: Option<u64>, last_id: StreamId, id: StreamId) -> Option<u64> {
        match read {
            // The counter has missed no entry that was deleted or trimmed.
            Some(read) if !self.has_gap_from(last_id) && self.first_id() <= Some(last_id) => {
                Some(read.saturating_add(1).min(i64::MAX.cast_unsigned()))
            }
            _ => self.entries_added_up_to(id),
        }
    }

    /// The number of entries that a group has yet to read, if that can be determined. As in Valkey, it is negative if
    /// ENTRIESREAD has set the group's counter above the number of entries added.
    pub fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.read {
            _ if self.added == 0 => return Some(0),
            Some(read) if !self.has_gap_from(group.last_id) => Some(read),
            _ => self.entries_added_up_to(group.last_id),
        };
        // The counter does not know of entries that were trimmed before the group read them.
        read.map(|read| self.added.wrapping_sub(read).cast_signed().min(self.len as i64))
    }

    /// Appends an entry.
    pub(super) fn add(&mut self, id: StreamId, fields: &[&[u8]], limits: PackingLimits) {
        debug_assert!(id > self.last_id, "IDs increase");
        // With the typical size of the lengths and the ID. A block just above a limit of 4 KiB would take 5 KiB.
        let bytes = ENTRY_HEAD_BYTES + fields.iter().map(|field| LENGTH_BYTES + field.len()).sum::<usize>();
        match self.blocks.last_mut() {
            Some((base, block)) if block.has_room(bytes, limits) => {
                self.block_bytes -= block.held_bytes();
                block.add(*base, id, fields);
                self.block_bytes += block.held_bytes();
            }
            full => {
                if let Some((_, full)) = full {
                    self.block_bytes -= full.held_bytes();
                    full.shrink();
                    self.block_bytes += full.held_bytes();
                }
                let mut block = Block::new(fields);
                block.add(id, id, fields);
                self.block_bytes += block.held_bytes();
                self.blocks.push(id, block);
            }
        }
        self.len += 1;
        self.added += 1;
        self.last_id = id;
    }

    /// Appends a block of entries. Returns `None` if its IDs are out of order.
    pub(crate) fn add_block(&mut self, BlockBuilder { base, mut block, .. }: BlockBuilder) -> Option<()> {
        if block.count() > 0 {
            self.top_id().is_none_or(|top_id| base > top_id).then_some(())?;
            block.shrink();
            (self.len, self.added, self.last_id) =
                (self.len + block.count(), self.added + block.count() as u64, block.last_id);
            self.block_bytes += block.held_bytes();
            self.blocks.push(base, block);
        }
        Some(())
    }

    /// Removes an entry. Returns false if it does not exist.
    pub(super) fn delete(&mut self, id: StreamId) -> bool {
        let Some((base, block)) = self.blocks.of_mut(id) else { return false };
        self.block_bytes -= block.held_bytes();
        let was_there = block.delete(base, id);
        self.block_bytes += block.held_bytes();
        if block.count() == 0 {
            self.block_bytes -= block.held_bytes();
            self.blocks.remove(base);
        }
        if was_there {
            self.len -= 1;
            self.deleted_id = self.deleted_id.max(id);
        }
        was_there
    }

    /// Removes all entries below an id.
    pub(super) fn trim(&mut self, below: StreamId) -> usize {
        let before = self.len;
        while self.blocks.first().is_some_and(|(_, block)| block.last_id < below) {
            if let Some((count, bytes)) = self.blocks.pop_first() {
                self.block_bytes -= bytes;
                self.len -= count;
            }
        }
        let first = self.blocks.first().map(|(base, _)| base).filter(|base| *base < below);
        if let Some((base, block)) = first.and_then(|base| self.blocks.of_mut(base)) {
            self.block_bytes -= block.held_bytes();
            self.len -= block.trim(base, below);
            self.block_bytes += block.held_bytes();
        }
        before - self.len
    }

    /// Adds a group, or replaces the one with this name.
    fn add_group(&mut self, name: &[u8], group: Group) {
        self.remove_group(name);
        self.group_bytes += group.held_bytes() + allocated_size(name.len());
        self.groups.insert(name.into(), group);
    }

    /// Removes a group. Returns false if it does not exist.
    fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.groups.remove(name) else { return false };
        self.group_bytes -= group.held_bytes() + allocated_size(name.len());
        true
    }

    /// Modifies a group and updates the memory use.
    pub(crate) fn with_group<T>(&mut self, name: &[u8], change: impl FnOnce(&mut Group) -> T) -> Option<T> {
        let group = self.groups.get_mut(name)?;
        self.group_bytes -= group.held_bytes();
        let result = change(group);
        self.group_bytes += group.held_bytes();
        Some(result)
    }
}

impl Object for Stream {
    fn held_bytes(&self) -> usize {
        let maps =
            self.blocks.held_bytes() + btree_bytes(&self.groups) + self.producers().map_or(0, |it| it.held_bytes);
        allocated_size(size_of::<Stream>()) + allocated_size(ARC_BYTES) + maps + self.block_bytes + self.group_bytes
    }

    fn reallocate(&mut self, part: usize) -> Option<usize> {
        self.blocks.reallocate(part)
    }

    fn free_some(&mut self, steps: usize) -> bool {
        // A block has pages of its own, which take long to free.
        for _ in 0..if self.is_empty() { steps } else { steps.div_ceil(4) } {
            if let Some((_, bytes)) = self.blocks.pop_first() {
                self.block_bytes -= bytes;
            } else if let Some(mut group) = self.groups.first_entry() {
                self.group_bytes -= group.get().held_bytes();
                if group.get_mut().free_some() {
                    self.group_bytes += group.get().held_bytes();
                } else {
                    self.group_bytes -= allocated_size(group.remove_entry().0.len());
                }
            } else {
                return false;
            }
        }
        true
    }

    fn rebox(self: Box<Self>) -> Box<dyn Object> {
        Box::new(*self)
    }
}

/// An estimate of the bytes that the nodes of a map take. The standard library does not report them.
fn btree_bytes<K, V>(map: &BTreeMap<K, V>) -> usize {
    const NODE_ENTRIES: usize = 11;
    const HEADER_BYTES: usize = 16;
    /// Between ascending inserts, which leave 7 entries per node, and random ones.
    const MEAN_ENTRIES: usize = 7;
    let nodes = if map.len() <= NODE_ENTRIES { map.len().min(1) } else { map.len() / MEAN_ENTRIES + 2 };
    nodes * allocated_size(HEADER_BYTES + NODE_ENTRIES * size_of::<(K, V)>())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    const LIMITS: PackingLimits = PackingLimits { count: 5, bytes: 200, numbers: 0 };

    fn id(number: u64) -> StreamId {
        StreamId { ms: number / 3, seq: number % 3 + 1 }
    }

    fn entries(stream: &Stream) -> Vec<(StreamId, Vec<Vec<u8>>)> {
        let mut found = Vec::new();
        stream.each(StreamId::MIN, StreamId::MAX, |entry| {
            found.push((entry.id, entry.fields().flat_map(|(name, value)| [name.to_vec(), value.to_vec()]).collect()));
            true
        });
        found
    }

    proptest! {
        /// After any adds, deletes and trims, a stream reads like a plain map in both directions and reports its memory
        /// use correctly.
        #[test]
        fn acts_like_an_ordered_map(steps in prop::collection::vec((0..10_u8, 0..90_u64, 0..4_usize), 1..120)) {
            let (mut stream, mut model) = (Stream::default(), BTreeMap::new());
            for (number, (step, at, names)) in steps.into_iter().enumerate() {
                match step {
                    0..7 => {
                        let value = number.to_string();
                        let fields = [&b"name"[..], value.as_bytes(), b"other", &b"long value"[..names * 3]];
                        let fields = if names == 0 { &fields[..2] } else { &fields };
                        stream.add(id(number as u64), fields, LIMITS);
                        model.insert(id(number as u64), fields.iter().map(|field| field.to_vec()).collect::<Vec<_>>());
                    }
                    7..9 => prop_assert_eq!(stream.delete(id(at)), model.remove(&id(at)).is_some()),
                    _ => {
                        let left = model.split_off(&id(at));
                        prop_assert_eq!(stream.trim(id(at)), model.len());
                        model = left;
                    }
                }
                prop_assert_eq!(stream.len(), model.len());
                prop_assert_eq!(stream.has(id(at)), model.contains_key(&id(at)));
                prop_assert_eq!(stream.first_id(), model.keys().next().copied());
                prop_assert_eq!(stream.top_id(), model.keys().next_back().copied());
            }
            prop_assert_eq!(entries(&stream), model.clone().into_iter().collect::<Vec<_>>());
            for (from, to) in [(0, 30), (20, 25), (40, 200), (9, 9), (30, 3)] {
                let (from, to) = (id(from), id(to));
                let (mut there, mut back) = (Vec::new(), Vec::new());
                stream.each(from, to, |entry| { there.push(entry.id); true });
                stream.each_back(from, to, |entry| { back.push(entry.id); true });
                back.reverse();
                let expected: Vec<StreamId> = model.keys().copied().filter(|id| (from..=to).contains(id)).collect();
                prop_assert_eq!((&there, &back), (&expected, &expected));
            }
            let bytes: usize = stream.blocks.iter().map(|(_, block)| block.held_bytes()).sum();
            prop_assert_eq!(stream.block_bytes, bytes);
            let mut written = Vec::new();
            prop_assert!(stream.serialize(&mut written, usize::MAX));
            let again = Stream::read(&written).expect("it was written just now");
            prop_assert_eq!(entries(&again), entries(&stream));
            while stream.free_some(3) {}
            prop_assert_eq!(stream.held_bytes(), Stream::default().held_bytes());
        }
    }

    #[test]
    fn trimming_removes_whole_blocks_or_single_entries() {
        let mut stream = Stream::default();
        (0..23).for_each(|number| stream.add(id(number), &[b"a", b"b"], LIMITS));
        let left = |cut: Option<StreamId>| {
            let mut stream = stream.clone();
            cut.map_or(23, |below| 23 - stream.trim(below))
        };
        assert_eq!(left(stream.trim_point_for_len(7, false, 0, &Stepper::at_once())), 7);
        assert_eq!(left(stream.trim_point_for_len(7, true, 0, &Stepper::at_once())), 8);
        assert_eq!(left(stream.trim_point_for_len(7, true, 9, &Stepper::at_once())), 18);
        assert_eq!(left(stream.trim_point_for_len(23, false, 0, &Stepper::at_once())), 23);
        assert_eq!(left(stream.trim_point_for_len(0, true, 0, &Stepper::at_once())), 0);
        assert_eq!(left(stream.trim_point_for_id(id(6), false, 0, &Stepper::at_once())), 17);
        assert_eq!(left(stream.trim_point_for_id(id(6), true, 0, &Stepper::at_once())), 18);
    }

    #[test]
    fn a_full_block_stays_within_its_size_limit() {
        let limits = PackingLimits { count: 100, bytes: 4096, numbers: 0 };
        for len in 1..300 {
            let mut stream = Stream::default();
            (0..101).for_each(|number| stream.add(id(number), &[b"f", &vec![0; len]], limits));
            assert!(stream.blocks.first().unwrap().1.held_bytes() <= limits.bytes, "{len}");
        }
    }

    #[test]
    fn only_the_extreme_ids_lack_a_neighbour() {
        let last = StreamId { ms: 1, seq: u64::MAX };
        assert_eq!(last.next(), Some(StreamId { ms: 2, seq: 0 }));
        assert_eq!(StreamId { ms: 2, seq: 0 }.previous(), Some(last));
        assert_eq!((StreamId::MAX.next(), StreamId::MIN.previous()), (None, None));
    }
}
