//! Keeps an item on the SSD while a replica stores the same value in memory, as it does for its primary's promotion.
//!
//! Any write invalidates the SSD's copy. Without this, every read on the primary would cost its replicas a disk write
//! at the next eviction, and so displace their cold items.
//!
//! Invariant: a suspended item is invalid until it is resumed, so a stream that ends in between leaves no old value.

use item::Key;

use super::{Tier, id_of};
use crate::frame;
use crate::slot::{Slot, tag_of};

/// The one item of a tier that may return to the index.
#[derive(Clone, Copy, Debug)]
pub(super) struct Suspended {
    id: u64,
    slot: Slot,
}

impl Suspended {
    /// True if the slot may belong to another key with this ID, which the index cannot tell from the suspended one.
    #[inline]
    pub fn is_confusable_with(self, id: u64) -> bool {
        self.id != id && tag_of(self.id) == tag_of(id)
    }
}

impl Tier {
    /// Invalidates a key in a way that `resume` can undo. Only one key is suspended at a time.
    pub fn suspend(&mut self, key: &Key<'_>) {
        let id = id_of(key.keyspace.0, key.place.hash);
        let slot = self.shared.index.find(&self.shared.words, id).filter(|slot| self.may_resume(*slot));
        self.invalidate(key);
        self.suspended = slot.map(|slot| Suspended { id, slot });
    }

    /// Makes the suspended copy of a key valid again, if there still is one. The key must have its old value.
    pub fn resume(&mut self, key: &Key<'_>) {
        let id = id_of(key.keyspace.0, key.place.hash);
        if let Some(Suspended { slot, .. }) = self.suspended.take_if(|it| it.id == id)
            && self.may_resume(slot)
            && !self.pending.contains_key(&id)
            && !self.queue.contains(id)
        {
            self.index(id, slot, None);
        }
    }

    /// Invalidates a key if its copy may have been flushed. That would still be in the index, and so keep the item from
    /// being written again.
    pub fn invalidate_if_flushed(&mut self, key: &Key<'_>) {
        let id = id_of(key.keyspace.0, key.place.hash);
        if self.shared.index.find(&self.shared.words, id).is_some_and(|slot| !self.is_after_flush(slot)) {
            self.forget(id);
        }
    }

    /// A point-in-time walk has its own record of the items that were invalidated.
    fn may_resume(&self, slot: Slot) -> bool {
        self.retained.is_none() && self.is_after_flush(slot)
    }

    fn is_after_flush(&self, slot: Slot) -> bool {
        self.generation_of(slot).is_some_and(|(_, generation)| frame::sequence_of(generation) > self.flushed_sequence)
    }
}
