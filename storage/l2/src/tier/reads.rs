//! The read path: a key is looked up in the write buffers and the index, and its frames are read and verified.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use item::{Key, KeyPlace, Keyspace, Record};

use super::large::{self, Assembly, LargeItem};
use super::{DiskOp, Item, Pending, ReadId, Tier, id_of};
use crate::frame::{self, Frame, Part};
use crate::geometry::BLOCK_BYTES;
use crate::slot::Slot;

/// The immediate result of a lookup.
pub enum LookUp<'a> {
    /// The tier does not have the key.
    Absent,
    /// The item is in a write buffer.
    Found(Item<'a>),
    /// The result depends on this read, which other lookups may share.
    Reading(ReadId),
}

/// The result of a read.
pub enum Fetched<'a> {
    /// The item was found.
    Hit {
        /// The item.
        item: Item<'a>,
        /// Whether the item may be loaded back into memory: true unless it changed or was dropped, or the read was
        /// abandoned, meanwhile.
        promotes: bool,
    },
    /// The last chunk of an item has arrived, and the item has not changed meanwhile.
    Large(LargeItem),
    /// The head of a large item, which was all that was asked for.
    Described {
        /// The item, with only the first bytes of its value.
        item: Item<'a>,
        /// The length of the value.
        length: usize,
    },
    /// The item has more chunks. The next one is read under the same ID.
    Continued,
    /// The tier does not have the key after all.
    Miss,
    /// The read was for reclaim or a walk; no request waits for it.
    Background,
}

/// Receives the bytes of a walk's read; they are empty if it failed.
pub(super) type Page = Arc<OnceLock<Vec<u8>>>;

#[derive(Debug)]
pub(super) enum Read {
    Item(ItemRead),
    Region { at: u64, bytes: usize },
    Page { at: u64, bytes: usize, into: Page },
}

/// The read of an item that requests wait for.
#[derive(Debug)]
pub(super) struct ItemRead {
    id: u64,
    /// The frame that is being read: the item's, or its next chunk's.
    slot: Slot,
    generation: u64,
    keyspace: u16,
    key: Box<[u8]>,
    pub promotes: bool,
    /// Unless this is set, the read ends at the head of a large item.
    needs_value: bool,
    order: u64,
    large: Option<Box<Assembly>>,
}

impl Tier {
    /// The key ID of a read, or `None` for a read of reclaim or a walk.
    pub fn awaited(&self, read: ReadId) -> Option<u64> {
        self.item_read(read).map(|read| read.id)
    }

    /// True if a read's key has changed since the read started, so the tier may have a newer item.
    pub fn was_changed(&self, read: ReadId) -> bool {
        self.item_read(read).is_some_and(|read| !read.promotes)
    }

    fn item_read(&self, read: ReadId) -> Option<&ItemRead> {
        match self.reads.get(&read)? {
            Read::Item(read) => Some(read),
            Read::Region { .. } | Read::Page { .. } => None,
        }
    }

    /// Marks a read as no longer awaited. It still completes normally, but later lookups start a new read.
    pub fn abandon(&mut self, read: ReadId) {
        self.end_large_read(read);
        if let Some(Read::Item(ItemRead { id, promotes, .. })) = self.reads.get_mut(&read) {
            *promotes = false;
            if self.joinable.get(id) == Some(&read) {
                self.joinable.remove(id);
            }
        }
    }

    /// Takes back a read that was never started. An item stays on the disk; any other read is queued again.
    pub fn withdraw(&mut self, read: ReadId) {
        self.abandon(read);
        match self.reads.get(&read) {
            Some(Read::Item(ItemRead { slot, .. })) => {
                let file_offset = slot.file_offset();
                self.reads.remove(&read);
                self.unpin(file_offset);
                self.stats.misses += 1;
            }
            Some(&(Read::Region { at, bytes } | Read::Page { at, bytes, .. })) => {
                self.ops.push_back(DiskOp::Read { id: read, at, bytes });
            }
            None => {}
        }
    }

    /// One word of each index cache line that `look_up` reads, for prefetching.
    #[inline]
    pub fn index_lines(&self, keyspace: Keyspace, place: KeyPlace) -> impl Iterator<Item = &AtomicU64> {
        self.shared.index.lines(&self.shared.words, id_of(keyspace.0, place.hash))
    }

    /// True if the index has an entry for a key, and no read of it is in progress.
    pub fn needs_read(&self, key: &Key<'_>) -> bool {
        let id = id_of(key.keyspace.0, key.place.hash);
        !self.errors.is_off
            && !self.joinable.contains_key(&id)
            && self.shared.index.find(&self.shared.words, id).is_some()
    }

    /// Looks up a key that is not in memory, and queues a disk read if one is needed. The chunks of a large value are
    /// read only if it `needs_value`.
    pub fn look_up(&mut self, key: &Key<'_>, needs_value: bool, now_ms: u64) -> LookUp<'_> {
        if self.errors.is_off {
            return LookUp::Absent;
        }
        let (keyspace, id) = (key.keyspace.0, id_of(key.keyspace.0, key.place.hash));
        if self.is_unwritten(id) {
            return self.unwritten(key, now_ms).map_or(LookUp::Absent, LookUp::Found);
        }
        if let Some(read) = self.joinable.get(&id).copied() {
            // Another key may have the same hash.
            let is_same = self.item_read(read).is_some_and(|it| *it.key == *key.bytes && it.keyspace == keyspace);
            if let Some(Read::Item(it)) = self.reads.get_mut(&read) {
                it.needs_value |= needs_value && is_same;
            }
            return if is_same { LookUp::Reading(read) } else { LookUp::Absent };
        }
        let Some(slot) = self.shared.index.find(&self.shared.words, id) else { return LookUp::Absent };
        let Some((_, generation)) = self.generation_of(slot) else {
            // The index slot is corrupt, or points into a region that reclaim could not read and has since freed.
            self.unindex_if(id, slot);
            return LookUp::Absent;
        };
        let (read, key, order) = (ReadId(self.name()), key.bytes.into(), self.lookup_number);
        self.read_item(
            read,
            ItemRead { id, slot, generation, keyspace, key, promotes: true, needs_value, order, large: None },
        );
        LookUp::Reading(read)
    }

    fn read_item(&mut self, read: ReadId, of: ItemRead) {
        let (at, bytes) = self.extent_of(of.slot);
        self.pins[self.geometry.region_of(at).0 as usize] += 1;
        self.hits.note(self.geometry.region_of(of.slot.file_offset()));
        self.joinable.insert(of.id, read);
        let op = DiskOp::Read { id: read, at, bytes };
        match &of.large {
            Some(large) => self.read_chunk(read, of.order, large.length, op),
            None => self.ops.push_back(op),
        }
        self.reads.insert(read, Read::Item(of));
    }

    /// The offset and length of the sectors that contain the frame of an index slot. Its end is known to a block.
    pub(super) fn extent_of(&self, slot: Slot) -> (u64, usize) {
        let at = slot.file_offset() / self.sector_bytes * self.sector_bytes;
        // Clamp the read: a corrupt index slot may have a length that extends past its region.
        let end = self.geometry.file_offset(self.geometry.region_of(at).0 + 1, 0);
        (at, (slot.read_bytes() - at as usize % BLOCK_BYTES).min((end - at) as usize))
    }

    /// True if the item with a key ID is in the queue or in a write buffer. While reclaim moves the head of a large
    /// value, that is read from its old copy.
    fn is_unwritten(&self, id: u64) -> bool {
        self.queue.contains(id) || self.pending.get(&id).is_some_and(|it| it.part != Part::Head || it.carried.is_none())
    }

    /// The item of a key whose write has not completed, if it is still valid.
    pub fn unwritten(&self, key: &Key<'_>, now_ms: u64) -> Option<Item<'_>> {
        let id = id_of(key.keyspace.0, key.place.hash);
        let (item, epoch) = match self.queue.get(id) {
            Some((item, epoch)) => (item.item(), epoch),
            None => {
                let frame = self.buffered(self.pending.get(&id)?)?;
                (Item { record: Record::parse(frame.record).ok()?, value: frame.value }, frame.epoch)
            }
        };
        let is_it = item.record.key() == key.bytes && item.record.keyspace() == key.keyspace;
        (is_it && self.is_alive(epoch, item.record, now_ms)).then_some(item)
    }

    fn buffered(&self, pending: &Pending) -> Option<Frame<'_>> {
        let open = self.streams.iter().filter_map(|stream| stream.piece.as_ref());
        let mut pieces = open.chain(self.writing.get(&pending.write).map(|piece| &**piece));
        let piece = pieces.find(|piece| piece.id == pending.write)?;
        let bytes = piece.from(pending.file_offset)?;
        frame::verify(bytes, self.address(piece.generation, pending.file_offset), self.tag_bytes)?;
        frame::parse(bytes, self.tag_bytes).filter(|frame| frame.part == Part::Whole)
    }

    /// Completes a read. `bytes` is `None` if it failed or was short. Encrypted bytes are decrypted in place.
    pub fn read_done<'a>(&mut self, read: ReadId, bytes: Option<&'a mut [u8]>, now_ms: u64) -> Fetched<'a> {
        if bytes.is_none() {
            self.note_error(false, now_ms);
        }
        match self.reads.remove(&read) {
            Some(Read::Item(ended)) => return self.item_read_done(read, ended, bytes, now_ms),
            Some(Read::Region { .. }) => self.scan(bytes, now_ms),
            Some(Read::Page { at, into, .. }) => {
                self.unpin(at);
                let _ = into.set(bytes.map(|bytes| bytes.to_vec()).unwrap_or_default());
            }
            None => {}
        }
        Fetched::Background
    }

    fn item_read_done<'a>(
        &mut self,
        read: ReadId,
        mut ended: ItemRead,
        bytes: Option<&'a mut [u8]>,
        now_ms: u64,
    ) -> Fetched<'a> {
        // An item that reclaim has dropped meanwhile must not come back, since a scan may have found it missing.
        ended.promotes &= self.holds(ended.id);
        let ItemRead { id, slot, generation, keyspace, promotes, .. } = ended;
        if self.joinable.get(&id) == Some(&read) {
            self.joinable.remove(&id);
        }
        self.unpin(slot.file_offset());
        let has_read = bytes.is_some();
        let frame = bytes.and_then(|bytes| self.frame_of(slot, generation, bytes));
        let found = frame.and_then(|frame| Some((frame, Record::parse(frame.record).ok()?)));
        self.stats.damaged += u64::from(has_read && found.is_none());
        if let Some(mut large) = ended.large.take() {
            let is_added = frame.is_some_and(|frame| large.add(&frame));
            let fetched = self.continue_large(read, ended, is_added.then_some(large), now_ms);
            if !matches!(fetched, Fetched::Continued) {
                self.end_large_read(read);
            }
            return fetched;
        }
        let Some((frame, record)) = found else {
            self.stats.misses += 1;
            self.unindex_if(id, slot);
            return Fetched::Miss;
        };
        if record.key() != &*ended.key || record.keyspace().0 != keyspace || frame.part == Part::Chunk {
            // The index slot is valid, but belongs to another key with a similar hash, so leave it in place.
            self.stats.mistaken += 1;
            self.stats.misses += 1;
            return Fetched::Miss;
        }
        if !self.is_alive(frame.epoch, record, now_ms) {
            self.stats.misses += 1;
            self.retain(id);
            self.unindex_if(id, slot);
            return Fetched::Miss;
        }
        self.shared.index.replace_if(&self.shared.words, id, slot, slot.hit());
        if frame.part == Part::Head
            && !ended.needs_value
            && promotes
            && self.has_all_chunks(&frame)
            && let Some((_, length)) = large::description(frame.value)
        {
            self.stats.hits += 1;
            return Fetched::Described { item: Item { record, value: large::first_bytes(frame.value) }, length };
        }
        if frame.part == Part::Head {
            let large = Assembly::begin(&frame).filter(|_| self.has_all_chunks(&frame));
            return self.continue_large(read, ended, large.map(Box::new), now_ms);
        }
        self.stats.hits += 1;
        Fetched::Hit { item: Item { record, value: frame.value }, promotes }
    }

    /// Reads the next chunk of an item, or ends its read. `large` is `None` if a chunk was unreadable.
    fn continue_large(
        &mut self,
        read: ReadId,
        ended: ItemRead,
        large: Option<Box<Assembly>>,
        now_ms: u64,
    ) -> Fetched<'static> {
        match large.filter(|_| ended.promotes) {
            Some(large) if large.is_complete() => {
                if let Some(item) = self.assembled(*large, now_ms) {
                    self.stats.hits += 1;
                    return Fetched::Large(item);
                }
            }
            Some(large) => {
                if let Some((slot, generation)) = self.next_chunk(&large) {
                    self.shared.index.replace_if(&self.shared.words, large.next_id(), slot, slot.hit());
                    self.read_item(read, ItemRead { slot, generation, large: Some(large), ..ended });
                    return Fetched::Continued;
                }
            }
            None => {}
        }
        self.stats.misses += 1;
        if ended.promotes {
            // The head is useless without all of its chunks.
            self.forget(ended.id);
        }
        Fetched::Miss
    }

    /// The verified frame of an index slot, from the blocks that `extent_of` names.
    pub(super) fn frame_of<'a>(&self, slot: Slot, generation: u64, blocks: &'a mut [u8]) -> Option<Frame<'a>> {
        let bytes = blocks.get_mut((slot.file_offset() % self.sector_bytes) as usize..)?;
        let is_valid = self.verify_and_decrypt(bytes, self.address(generation, slot.file_offset()));
        frame::parse(bytes, self.tag_bytes).filter(|_| is_valid)
    }

    /// Queues a read of part of a region, for reclaim.
    pub(crate) fn read_region(&mut self, at: u64, bytes: usize) {
        let read = ReadId(self.name());
        self.reads.insert(read, Read::Region { at, bytes });
        self.ops.push_back(DiskOp::Read { id: read, at, bytes });
    }

    /// Queues a read for a walk. The tier drops its handle of the page when the read has ended.
    pub(super) fn read_page(&mut self, (at, bytes): (u64, usize)) -> Page {
        let (read, page) = (ReadId(self.name()), Page::default());
        self.pins[self.geometry.region_of(at).0 as usize] += 1;
        self.reads.insert(read, Read::Page { at, bytes, into: Arc::clone(&page) });
        self.ops.push_back(DiskOp::Read { id: read, at, bytes });
        page
    }
}
