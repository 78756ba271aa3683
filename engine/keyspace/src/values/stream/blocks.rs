//! The blocks of a stream, keyed by the ID of their original first entry.
//!
//! Invariants
//! - The last block, which receives new entries, is kept outside the map.
//! - A clone shares all other blocks, which are copied on write.

use std::sync::Arc;

use l1::allocated_size;

use super::block::Block;
use super::id_map::IdMap;
use super::{ARC_BYTES, StreamId};

#[derive(Clone, Default)]
pub struct Blocks {
    last: Option<(StreamId, Block)>,
    // Arc: shared with snapshots. The reference count is touched only when a block fills up, changes or is removed.
    before: IdMap<Arc<Block>>,
    /// Where `reallocate` continues.
    moved_to: StreamId,
}

impl Blocks {
    pub fn len(&self) -> usize {
        self.before.len() + usize::from(self.last.is_some())
    }

    /// The bytes allocated for the map, excluding the blocks' entries.
    pub fn held_bytes(&self) -> usize {
        self.before.held_bytes() + self.before.len() * allocated_size(ARC_BYTES + size_of::<Block>())
    }

    pub fn first(&self) -> Option<(StreamId, &Block)> {
        self.iter().next()
    }

    #[inline]
    pub fn last(&self) -> Option<(StreamId, &Block)> {
        self.last.as_ref().map(|(base, block)| (*base, block))
    }

    #[inline]
    pub fn last_mut(&mut self) -> Option<&mut (StreamId, Block)> {
        self.last.as_mut()
    }

    pub fn iter(&self) -> impl Iterator<Item = (StreamId, &Block)> {
        self.ascending(StreamId::MIN)
    }

    /// The blocks that start at or after an ID.
    pub fn ascending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Block)> {
        let last = self.last().filter(|(base, _)| *base >= from);
        self.before.ascending(from).map(|(base, block)| (base, &**block)).chain(last)
    }

    /// The blocks that start at or before an ID, last first.
    pub fn descending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Block)> {
        let last = self.last().filter(|(base, _)| *base <= from);
        last.into_iter().chain(self.before.descending(from).map(|(base, block)| (base, &**block)))
    }

    /// The block whose range contains an ID.
    pub fn of(&self, id: StreamId) -> Option<(StreamId, &Block)> {
        self.last().filter(|(base, _)| *base <= id).or_else(|| self.descending(id).next())
    }

    pub fn of_mut(&mut self, id: StreamId) -> Option<(StreamId, &mut Block)> {
        let (base, _) = self.of(id)?;
        match &mut self.last {
            Some((last, block)) if *last == base => Some((base, block)),
            _ => self.before.get_mut(base).map(|block| (base, Arc::make_mut(block))),
        }
    }

    /// Appends a block.
    pub fn push(&mut self, base: StreamId, block: Block) {
        if let Some((base, full)) = self.last.replace((base, block)) {
            self.before.insert(base, Arc::new(full));
        }
    }

    pub fn remove(&mut self, base: StreamId) {
        if self.before.remove(base).is_none() {
            let last = self.before.descending(StreamId::MAX).next().map(|(base, _)| base);
            self.last = last.and_then(|base| Some((base, Arc::unwrap_or_clone(self.before.remove(base)?))));
        }
    }

    /// Moves the next block to a new allocation. See `Object::reallocate`.
    pub fn reallocate(&mut self, part: usize) -> Option<usize> {
        let from = if part == 0 { StreamId::MIN } else { self.moved_to };
        let (base, block) = self.ascending(from).next()?;
        let bytes = if block.shares_pages() { block.held_bytes() } else { 0 };
        self.moved_to = base.next()?;
        match &mut self.last {
            _ if bytes == 0 => {}
            Some((last, block)) if *last == base => *block = block.clone(),
            // A copy of a block that a snapshot shares would only add memory.
            _ => self.before.get_mut(base).filter(|it| Arc::strong_count(it) == 1).into_iter().for_each(|block| {
                *block = Arc::new(Block::clone(block));
            }),
        }
        Some(bytes)
    }

    /// Removes the first block; returns its number of entries and the bytes that it was charged.
    pub fn pop_first(&mut self) -> Option<(usize, usize)> {
        let (base, block) = self.first()?;
        let removed = (block.count(), block.held_bytes());
        self.remove(base);
        if self.last.is_none() {
            self.before = IdMap::default();
        }
        Some(removed)
    }
}
