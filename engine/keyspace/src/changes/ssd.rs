//! The SSD tier as an observer of changes, and what replicas and the AOF are told of it.
//!
//! The journal describes the primary's memory. An item that moves to the SSD is *demoted* there, and one that returns
//! is propagated whole. Each server's SSD drops items on its own, so a replica may have an item that its primary lacks.
//!
//! Invariant: with an SSD tier, a write to a key that is not in memory is preceded in the journal by the key's removal,
//! unless it replaces the value. That holds even if the write changes nothing here.

use item::Key;
use l1::{RemovedItem, Stored};
use l2::{Offer, Rejection, Tier, Walk};

use super::ssd_commands::{self, DEMOTION_MARK};
use super::ssd_expiries::SsdExpiries;
use super::{Event, Observers, id_of, packed};
use crate::values::ObjectRef;

/// A shard's progress in sending its SSD items to replicas that have had a full sync.
#[derive(Debug, Default)]
pub(crate) struct Resend {
    /// The number of the last request that was started.
    pub round: u64,
    pub walk: Option<Walk>,
    /// The end of the round has yet to be reported.
    pub is_unreported: bool,
}

impl Observers {
    /// The tier of a shard, and the expiry times of its keys.
    pub(crate) fn tier_and_expiries(&mut self, shard: usize) -> Option<(&mut Tier, &mut SsdExpiries)> {
        Some((self.tiers.get_mut(shard)?, &mut self.ssd_expiries[shard]))
    }

    /// Starts the recounts that find the SSD's keys with a TTL, once a subscriber needs their notifications.
    pub(crate) fn find_ssd_expiries(&mut self) {
        for (tier, expiries) in self.tiers.iter_mut().zip(&mut self.ssd_expiries) {
            expiries.is_complete = match self.outbox.interest.removals {
                true => expiries.is_complete || tier.recount_expiring(self.clock_ms),
                // Without subscribers, evictions are recorded only while there are entries.
                false => expiries.is_complete && !expiries.is_empty(),
            };
        }
    }

    /// The number of SSD keys since the last call that will get no "expired" notification, because there are too many.
    pub fn take_skipped_ssd_expiries(&mut self) -> u64 {
        self.ssd_expiries.iter_mut().map(|it| std::mem::take(&mut it.skipped_count)).sum()
    }

    /// Propagates the move of a key to the SSD.
    pub(crate) fn journal_demotion(&mut self, database: usize, key: &[u8]) {
        self.last_lost = None;
        if let Some(journal) = &mut self.journal {
            journal.begin(database, 0);
            journal.push(&[b"UNLINK", key, DEMOTION_MARK]);
        }
    }

    /// Propagates that a key which is not in memory must not be on any SSD either.
    pub(crate) fn journal_loss(&mut self, database: usize, key: &Key<'_>) {
        if self.last_lost.replace(id_of(key)) != Some(id_of(key)) {
            self.journal_removal(database, key.bytes);
        }
    }

    /// Propagates one of the encoded commands of `ssd_commands`.
    pub(crate) fn journal_ssd_command(&mut self, database: Option<usize>, command: &[u8]) {
        self.last_lost = None;
        if let Some(journal) = &mut self.journal {
            journal.begin(database.unwrap_or(journal.selected()), 0);
            ssd_commands::push_wrapped(journal, command);
        }
    }

    /// Like `journal_ssd_command`, for an item that has arrived from another SSD with the payload `received`.
    pub(crate) fn journal_ssd_item(&mut self, database: usize, item: &l1::Item<'_>, received: &[u8]) {
        self.last_lost = None;
        if let Some(journal) = &mut self.journal {
            journal.begin(database, 0);
            ssd_commands::push_store(journal, item, received);
        }
    }
}

/// Updates the expiry times of SSD-only items for an event.
pub(super) fn update_ssd_expiry(ssd_expiries: &mut SsdExpiries, event: &Event<'_>, is_kept: bool) {
    match event {
        Event::Evicted(key, removed) if is_kept => ssd_expiries.add(key, removed.record.expires_at_ms()),
        _ => {
            if let Some(key) = event.key() {
                ssd_expiries.remove(key);
            }
        }
    }
}

/// Applies an event to the SSD tier. Returns true if the tier now holds an item that was evicted from memory.
pub(super) fn update_tier(tier: &mut Tier, event: &Event<'_>, now_ms: u64) -> bool {
    match event {
        Event::Changed(change) => tier.invalidate(change.key()),
        Event::Lost(key) => tier.invalidate(key),
        // The reason for a rejection is not needed here: the tier counts it in its own stats.
        Event::Evicted(key, removed) => {
            return matches!(offer(tier, key.place.hash, removed, now_ms, false), Ok(()) | Err(Rejection::Held));
        }
        // Nothing to do: a copy on the SSD has the same expiry time, so it has expired too.
        Event::Expired(_) => {}
        Event::Flushed(keyspace) => tier.flush(keyspace.0),
        Event::Swapped(keyspaces) => tier.set_databases(packed(keyspaces)),
    }
    false
}

/// Keeps an evicted item that an index covers off the SSD, where no query would find it. Returns false.
pub(super) fn refuse_indexed(tier: &mut Tier, key: &Key<'_>) -> bool {
    tier.invalidate(key);
    tier.reject(Rejection::Indexed);
    false
}

/// Offers an item in memory to the tier of its shard. See `Offer` for `may_retry`.
pub(crate) fn offer(
    tier: &mut Tier,
    hash: u64,
    item: &RemovedItem<'_>,
    now_ms: u64,
    may_retry: bool,
) -> Result<(), Rejection> {
    let serialized;
    let shared = match item.value {
        Stored::Inline(_) => None,
        Stored::Large(bytes) => Some(bytes),
        Stored::Object(object) => {
            let is_large = object.held_bytes() > l2::PIECE_BYTES;
            if is_large && may_retry && tier.is_behind_for(item.keyspace.0, hash) {
                return Err(Rejection::Busy);
            }
            let mut written = Vec::new();
            if !ObjectRef::of(object).serialize(&mut written, tier.collection_bytes_max()) {
                return Err(tier.reject(Rejection::Size));
            }
            serialized = bytes::Bytes::from(written);
            Some(&serialized)
        }
    };
    let value = shared.map(|bytes| &bytes[..]);
    tier.offer(&Offer { record: item.record, hash, value, shared, uses: item.was_used.into(), may_retry }, now_ms)
}
