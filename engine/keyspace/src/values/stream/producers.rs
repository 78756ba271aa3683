//! The recent messages of a stream's idempotent producers, by which their retries are recognized.
//!
//! Invariant: what is forgotten depends only on the IDs of entries, so a replica forgets the same.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::StreamId;

/// The memory of a message and of a producer, without their names.
pub(super) const MESSAGE_BYTES: usize = 112;
pub(super) const PRODUCER_BYTES: usize = 640;
/// Each new message removes up to this many expired ones.
const EXPIRED_AT_ONCE: usize = 4;

/// How long and how many messages of a producer are remembered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// IDMP-DURATION.
    pub seconds: u64,
    /// IDMP-MAXSIZE.
    pub count: u64,
}

impl Default for Retention {
    fn default() -> Retention {
        Retention { seconds: 100, count: 100 }
    }
}

impl Retention {
    fn covers(self, id: StreamId, now_ms: u64) -> bool {
        now_ms.saturating_sub(id.ms) / 1000 < self.seconds
    }
}

#[derive(Clone, Default)]
struct Producer {
    ids: BTreeMap<Arc<[u8]>, StreamId>,
    /// Oldest first.
    order: VecDeque<(Arc<[u8]>, StreamId)>,
}

/// The idempotent producers of a stream.
#[derive(Clone, Default)]
pub struct Producers {
    /// The stream's limits.
    pub retention: Retention,
    /// The messages that were ever remembered.
    pub added: u64,
    /// The retries that this server has recognized. A retry is no change of the stream.
    pub duplicates: Arc<AtomicU64>,
    by_name: BTreeMap<Arc<[u8]>, Arc<Producer>>,
    /// Each producer with its oldest message.
    by_age: BTreeSet<(StreamId, Arc<[u8]>)>,
    pub(super) held_bytes: usize,
}

impl Producers {
    /// The entry that a message has become, unless that was too long ago.
    pub fn find(&self, [producer, message]: [&[u8]; 2], now_ms: u64) -> Option<StreamId> {
        self.by_name.get(producer)?.ids.get(message).copied().filter(|id| self.retention.covers(*id, now_ms))
    }

    /// Each producer with its messages, oldest first.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)> {
        self.by_name.iter().map(|(name, it)| (&**name, it.order.iter().map(|(message, id)| (&**message, *id))))
    }

    /// As in Redis, a change forgets all messages.
    pub(crate) fn configure(&mut self, retention: Retention) {
        if retention != self.retention {
            *self =
                Producers { retention, added: self.added, duplicates: self.duplicates.clone(), ..Producers::default() };
        }
    }

    pub(crate) fn remember(&mut self, [name, message]: [&[u8]; 2], id: StreamId) {
        let (name, message) = (Arc::<[u8]>::from(name), Arc::<[u8]>::from(message));
        let producer = Arc::make_mut(self.by_name.entry(name.clone()).or_insert_with(|| {
            self.held_bytes += PRODUCER_BYTES + name.len();
            self.by_age.insert((id, name.clone()));
            Arc::default()
        }));
        (self.added, self.held_bytes) = (self.added.saturating_add(1), self.held_bytes + MESSAGE_BYTES + message.len());
        producer.ids.insert(message.clone(), id);
        producer.order.push_back((message, id));
        if producer.order.len() as u64 > self.retention.count {
            self.forget_oldest(name);
        }
        for _ in 0..EXPIRED_AT_ONCE {
            let expired = self.by_age.first().filter(|(oldest, _)| !self.retention.covers(*oldest, id.ms));
            expired.cloned().and_then(|(_, name)| self.forget_oldest(name));
        }
    }

    fn forget_oldest(&mut self, name: Arc<[u8]>) -> Option<()> {
        let producer = Arc::make_mut(self.by_name.get_mut(&name)?);
        let (message, id) = producer.order.pop_front()?;
        // It may have been sent again after it had expired.
        if producer.ids.get(&message) == Some(&id) {
            producer.ids.remove(&message);
        }
        self.held_bytes -= MESSAGE_BYTES + message.len();
        self.by_age.remove(&(id, name.clone()));
        match producer.order.front() {
            Some((_, next)) => _ = self.by_age.insert((*next, name)),
            None => self.held_bytes -= self.by_name.remove(&name).map(|_| PRODUCER_BYTES + name.len())?,
        }
        Some(())
    }
}
