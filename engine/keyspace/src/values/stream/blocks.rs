//! The blocks of a stream, by the id of the first entry that each ever had.
//!
//! Invariants
//! - The last one stands apart, as long as there is any: entries are added there.
//! - A clone shares all others, which are copied on write.

use std::sync::Arc;

use super::StreamId;
use super::block::Block;
use super::id_map::IdMap;

#[derive(Clone, Default)]
pub struct Blocks {
    last: Option<(StreamId, Block)>,
    // Arc: shared with snapshots. The count is touched only when a block is closed, changed or removed.
    before: IdMap<Arc<Block>>,
}

impl Blocks {
    pub fn len(&self) -> usize {
        self.before.len() + usize::from(self.last.is_some())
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

    /// Those that begin at or after an id.
    pub fn ascending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Block)> {
        let last = self.last().filter(|(base, _)| *base >= from);
        self.before.ascending(from).map(|(base, block)| (base, &**block)).chain(last)
    }

    /// Those that begin at or before an id, the last one first.
    pub fn descending(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Block)> {
        let last = self.last().filter(|(base, _)| *base <= from);
        last.into_iter().chain(self.before.descending(from).map(|(base, block)| (base, &**block)))
    }

    /// The one where an id belongs.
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

    /// Adds one behind the others.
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

    /// Removes the first block; returns its number of entries and the bytes that it was charged.
    pub fn pop_first(&mut self) -> Option<(usize, usize)> {
        let (base, block) = self.first()?;
        let removed = (block.count(), block.held_bytes());
        self.remove(base);
        Some(removed)
    }
}
