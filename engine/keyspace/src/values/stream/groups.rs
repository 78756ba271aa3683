//! Consumer groups, their consumers and their pending entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use l1::allocated_size;

use super::id_map::IdMap;
use super::{ARC_BYTES, StreamId, btree_bytes};

/// The consumer that has the entries which XNACK has released. Clients do not see it.
pub const RELEASED: &[u8] = b"\0released";

/// A consumer group.
#[derive(Clone, Debug, Default)]
pub struct Group {
    /// The last delivered ID.
    pub last_id: StreamId,
    /// The number of entries read, if known.
    pub read: Option<u64>,
    pub(super) pending: IdMap<Pending>,
    pub(super) consumers: BTreeMap<Arc<[u8]>, Consumer>,
    /// Bytes allocated for the consumers' names and pending lists.
    consumer_bytes: usize,
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Debug)]
pub struct Pending {
    /// The consumer's name.
    // Arc: all pending entries of a consumer share the name.
    pub consumer: Arc<[u8]>,
    /// The time of the last delivery, in Unix milliseconds.
    pub delivered_ms: u64,
    /// The delivery count.
    pub count: u64,
}

impl Pending {
    /// Its consumer; `None` if it was released.
    pub fn owner(&self) -> Option<&[u8]> {
        Some(&*self.consumer).filter(|name| *name != RELEASED)
    }
}

/// A consumer in a group.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    /// The time of its last attempt to read or claim, in Unix milliseconds.
    pub seen_ms: u64,
    /// The time it last received entries, in Unix milliseconds.
    pub active_ms: Option<u64>,
    pub(super) pending: IdMap<()>,
}

impl Consumer {
    /// The IDs of its pending entries, starting at `from`.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = StreamId> {
        self.pending.ascending(from).map(|(id, ())| id)
    }

    /// The number of its pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }
}

impl Group {
    /// The pending entries, starting at `from`.
    pub fn pending_from(&self, from: StreamId) -> impl Iterator<Item = (StreamId, &Pending)> {
        self.pending.ascending(from)
    }

    /// The number of pending entries.
    pub fn pending_len(&self) -> usize {
        self.pending.len()
    }

    /// The highest pending ID.
    pub fn last_pending(&self) -> Option<StreamId> {
        self.pending.descending(StreamId::MAX).next().map(|(id, _)| id)
    }

    /// The pending entry with this ID.
    pub fn pending(&self, id: StreamId) -> Option<&Pending> {
        self.pending.get(id)
    }

    /// The consumers, sorted by name.
    pub fn consumers(&self) -> impl ExactSizeIterator<Item = (&[u8], &Consumer)> {
        self.consumers.iter().map(|(name, consumer)| (&**name, consumer))
    }

    /// The number of the consumers that clients see, and those.
    pub fn visible_consumers(&self) -> (usize, impl Iterator<Item = (&[u8], &Consumer)>) {
        let count = self.consumers.len() - usize::from(self.consumers.contains_key(RELEASED));
        (count, self.consumers().filter(|(name, _)| *name != RELEASED))
    }

    /// The consumer with this name.
    pub fn consumer(&self, name: &[u8]) -> Option<&Consumer> {
        self.consumers.get(name)
    }

    /// The bytes that the group has allocated.
    pub(super) fn held_bytes(&self) -> usize {
        self.pending.held_bytes() + btree_bytes(&self.consumers) + self.consumer_bytes
    }

    /// Updates a consumer's seen time. Returns true if it had to be created.
    pub(super) fn see(&mut self, name: &[u8], seen_ms: u64, is_active: bool) -> bool {
        let is_new = !self.consumers.contains_key(name);
        if is_new {
            self.consumers.insert(Arc::from(name), Consumer::default());
            self.consumer_bytes += allocated_size(ARC_BYTES + name.len());
        }
        if let Some(consumer) = self.consumers.get_mut(name) {
            consumer.seen_ms = seen_ms;
            if is_active {
                consumer.active_ms = Some(seen_ms);
            }
        }
        is_new
    }

    /// Removes a consumer and its pending entries.
    pub(super) fn remove_consumer(&mut self, name: &[u8]) -> bool {
        let Some(consumer) = self.consumers.remove(name) else { return false };
        consumer.pending_from(StreamId::MIN).for_each(|id| _ = self.pending.remove(id));
        self.consumer_bytes -= allocated_size(ARC_BYTES + name.len()) + consumer.pending.held_bytes();
        true
    }

    /// Makes an entry pending for a consumer, taking it from any previous one.
    pub(super) fn deliver(&mut self, id: StreamId, consumer: &[u8], delivered_ms: u64, count: u64) {
        let Some((name, _)) = self.consumers.get_key_value(consumer) else { return };
        let pending = Pending { consumer: name.clone(), delivered_ms, count };
        let old = self.pending.insert(id, pending);
        if let Some(old) = old {
            if *old.consumer == *consumer {
                return;
            }
            self.change_pending_of(&old.consumer, |ids| ids.remove(id));
        }
        self.change_pending_of(consumer, |ids| ids.insert(id, ()));
    }

    /// While loading: adds a pending entry whose consumer is a placeholder. False if it is there already.
    pub(crate) fn add_unassigned(&mut self, id: StreamId, pending: Pending) -> bool {
        self.pending.insert(id, pending).is_none()
    }

    /// While loading: assigns a pending entry to its consumer. Returns `None` unless `placeholder` owned it.
    pub(crate) fn assign(&mut self, id: StreamId, consumer: &[u8], placeholder: &Arc<[u8]>) -> Option<()> {
        let pending = self.pending.get_mut(id).filter(|pending| Arc::ptr_eq(&pending.consumer, placeholder))?;
        pending.consumer = Arc::clone(self.consumers.get_key_value(consumer)?.0);
        self.change_pending_of(consumer, |ids| ids.insert(id, ()));
        Some(())
    }

    /// Removes a pending entry. Returns false if it was not pending.
    pub(super) fn acknowledge(&mut self, id: StreamId) -> bool {
        let Some(old) = self.pending.remove(id) else { return false };
        self.change_pending_of(&old.consumer, |ids| ids.remove(id));
        true
    }

    /// Frees one pending entry or consumer. Returns false if none is left.
    pub(super) fn free_some(&mut self) -> bool {
        let first = self.pending.ascending(StreamId::MIN).next().map(|(id, _)| id);
        if let Some(id) = first {
            return self.acknowledge(id);
        }
        self.consumers.keys().next().cloned().is_some_and(|name| self.remove_consumer(&name))
    }

    /// Changes a consumer's pending list, and updates the memory use.
    fn change_pending_of(&mut self, name: &[u8], change: impl FnOnce(&mut IdMap<()>) -> Option<()>) {
        if let Some(Consumer { pending, .. }) = self.consumers.get_mut(name) {
            self.consumer_bytes -= pending.held_bytes();
            change(pending);
            self.consumer_bytes += pending.held_bytes();
        }
    }
}
