//! The stream of changes: every event on a core's keys passes through here once and reaches all observers.
//!
//! ```text
//!   commands ----------------+
//!   expiry, eviction --------+--> note ---> the SSD tier of the shard
//!   flushes, SWAPDB ---------+         +--> watched keys
//!   keys lost on the SSD ----+         +--> the ready keys, if a client is blocked on the key
//!                                      +--> the journal, for replicas and the AOF
//!                                      +--> the keys that a slot migration has yet to send
//!                                      +--> the logs of commands that read many keys in steps
//!                                      +--> a recorder, with the event's source
//!   before the change -------------------> a snapshot, which needs the old value
//!                                      +--> fences: leases end, versions leave tombstones
//!   before and after it -----------------> secondary indexes
//! ```
//!
//! Invariants
//! - All observers see a change before it is acknowledged to any client.
//! - Promoting an item from the SSD is not a change and raises no event.
//! - An atomic change across cores runs while one core holds the data of all, and forms one group. No two cores
//!   therefore disagree about the order of two groups.
//! - With no observers, an event costs one comparison.

mod bans;
mod demotions;
mod event;
mod fences;
mod frozen;
mod indexes;
mod journal;
mod key_log;
mod outbox;
mod propagate;
mod snapshot;
mod ssd;
pub(crate) mod ssd_commands;
mod ssd_expiries;
mod tracking;
mod unsent;
mod waiters;
mod watches;

pub use self::bans::tag_of;
pub use self::event::{Change, Event, EventNames, EventSource, Group};
pub(crate) use self::event::{packed, unpacked};
pub(crate) use self::fences::{Fences, version_of};
pub use self::fences::{Lease, TOMBSTONE_MS};
pub use self::frozen::FrozenValue;
pub(crate) use self::indexes::{Build, Indexes, Installed, ItemSource, ShardIndex};
pub use self::indexes::{
    Coverage, Index, IndexLoader, IndexPart, IndexUpdate, Items, QueryCounts, load_index, register_index_loader,
};
pub(crate) use self::journal::Journal;
pub use self::journal::{Chunk, Commands, RecordEnd, SerialPosition};
pub use self::key_log::KeyLog;
pub use self::outbox::{Interest, Notification, QueuedInvalidation};
pub(crate) use self::snapshot::Snapshot;
pub(crate) use self::ssd::{Resend, offer};
pub use self::ssd_commands::{DEMOTION_MARK, DICTIONARIES_PREFIX, WRAPPED_PREFIX, store_command};
pub(crate) use self::unsent::UnsentKeys;
pub use self::waiters::{ReadyKey, Waiter};

use std::sync::{Arc, Weak};

use bytes::Bytes;
use item::{Key, Keyspace};
use l1::{Cause, Item, RemovedItem};
use l2::Tier;

use self::demotions::Demotions;
use self::outbox::Outbox;
use self::ssd::{refuse_indexed, update_ssd_expiry, update_tier};
use self::ssd_expiries::SsdExpiries;
use self::tracking::TrackingTable;
use self::waiters::Waiters;
use self::watches::Watches;
use crate::rdb::Piece;
use crate::route::{DATABASE_COUNT, Routing};

/// A callback for every event on a core.
pub type Recorder = Box<dyn FnMut(&Event<'_>, &EventSource) + Send>;

/// All observers of a core's keys. The vectors have one entry per shard, by its index on this core.
#[derive(Default)]
pub struct Observers {
    /// The number of watched, blocking and tracked keys, tiers and other active observers. 0 enables the fast path.
    count: usize,
    watches: Vec<Watches>,
    waiters: Vec<Waiters>,
    /// Changed keys that have blocked clients.
    ready: Vec<ReadyKey>,
    readers: Vec<TrackingTable>,
    /// Tracked keys over all shards.
    tracked_keys: usize,
    ssd_expiries: Vec<SsdExpiries>,
    pub(crate) fences: Vec<Fences>,
    /// Marks, leases or bans have been used on this core.
    pub(crate) is_fenced: bool,
    /// The real time of this tick, in Unix milliseconds. Unlike `Shards::now_ms`, it is not set back while a replica
    /// applies commands from its primary.
    pub(crate) clock_ms: u64,
    /// Notifications and invalidations waiting to be sent.
    pub(crate) outbox: Outbox,
    /// The SSD tier of each shard; empty if no SSD is configured.
    pub(crate) tiers: Vec<Tier>,
    pub(crate) demotions: Vec<Demotions>,
    pub(crate) resends: Vec<Resend>,
    /// The key whose loss was journaled last, unless an item has gone to the SSD since. Repeating that is needless.
    last_lost: Option<u64>,
    recorder: Option<Recorder>,
    pub(crate) journal: Option<Box<Journal>>,
    snapshot: Option<Box<Snapshot>>,
    pub(crate) unsent: Option<Box<UnsentKeys>>,
    key_logs: Vec<Weak<KeyLog>>,
    pub(crate) indexes: Box<Indexes>,
    /// Some observer needs the `EventSource` of each event.
    is_recorded: bool,
}

/// The memory of a core's observers, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct ObserverBytes {
    /// The client tracking table.
    pub tracking: usize,
    /// Items that a snapshot has recorded, and that have not been taken.
    pub snapshot: usize,
    /// Changes that a migration has yet to send.
    pub migration: usize,
    /// Other state about keys.
    pub keys: usize,
}

impl Observers {
    /// Creates the state for `shard_count` shards, with no observers.
    pub(crate) fn new(shard_count: usize) -> Observers {
        let watches = (0..shard_count).map(|_| Watches::default()).collect();
        let waiters = (0..shard_count).map(|_| Waiters::default()).collect();
        let readers = (0..shard_count).map(|_| TrackingTable::default()).collect();
        let ssd_expiries = (0..shard_count).map(|_| SsdExpiries::default()).collect();
        let fences = (0..shard_count).map(|_| Fences::default()).collect();
        let demotions = (0..shard_count).map(|_| Demotions::default()).collect();
        let resends = (0..shard_count).map(|_| Resend::default()).collect();
        Observers { watches, waiters, readers, ssd_expiries, fences, demotions, resends, ..Observers::default() }
    }

    /// True if there is any observer.
    #[inline]
    pub(crate) fn is_active(&self) -> bool {
        self.count > 0
    }

    /// True if the only observers are indexes, and a key has none of their prefixes.
    #[inline]
    pub(crate) fn ignores(&self, key: &[u8]) -> bool {
        !self.indexes.list.is_empty() && self.count == 1 && !self.indexes.may_cover(key)
    }

    /// True if some observer needs the source of each event.
    #[inline]
    pub fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// Routes every change through the fences from now on.
    pub(crate) fn use_fences(&mut self) {
        self.count += usize::from(!std::mem::replace(&mut self.is_fenced, true));
    }

    /// Starts or stops the journal.
    pub(crate) fn set_journal(&mut self, journal: Option<Journal>) {
        (self.journal, self.last_lost) = (journal.map(Box::new), None);
        self.recount();
    }

    /// Starts or stops tracking changes in migrating slots.
    pub(crate) fn set_unsent(&mut self, unsent: Option<UnsentKeys>) {
        self.unsent = unsent.map(Box::new);
        self.recount();
    }

    /// Records all changes in `log`, for as long as it exists.
    pub fn add_key_log(&mut self, log: &Arc<KeyLog>) {
        self.key_logs.push(Arc::downgrade(log));
        self.recount();
    }

    #[cold]
    fn note_in_key_logs(&mut self, key: Option<&Key<'_>>) {
        let before = self.key_logs.len();
        self.key_logs.retain(|log| log.upgrade().map(|log| log.note(key)).is_some());
        self.count -= before - self.key_logs.len();
    }

    /// Propagates a change to a key of `database`. `item` is the key's state after the change.
    pub(crate) fn journal_change(
        &mut self,
        database: usize,
        change: &Change<'_>,
        source: &EventSource,
        item: Option<&Item<'_>>,
    ) {
        if let Some(journal) = &mut self.journal {
            journal.begin(database, source.group.number);
            propagate::change(journal, change, source.names, item);
        }
    }

    /// Propagates the expiry or eviction of a key.
    pub(crate) fn journal_removal(&mut self, database: usize, key: &[u8]) {
        if let Some(journal) = &mut self.journal {
            journal.begin(database, 0);
            journal.push(&[b"UNLINK", key]);
        }
    }

    /// Propagates an item that was promoted from the SSD.
    pub(crate) fn journal_promotion(&mut self, database: usize, key: &[u8], item: &Item<'_>) {
        self.journal_ssd_command(Some(database), &ssd_commands::promote_command(key, false));
        if let Some(journal) = &mut self.journal {
            journal.push_atomically(database, |journal| propagate::promoted(journal, key, item));
        }
        self.journal_ssd_command(Some(database), &ssd_commands::promote_command(key, true));
    }

    /// True if a recorder callback is set. Events for it must carry collections in serialized form.
    pub(crate) fn has_recorder(&self) -> bool {
        self.recorder.is_some()
    }

    /// The snapshot in progress.
    #[inline]
    pub(crate) fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_deref()
    }

    /// The snapshot in progress, mutably.
    #[inline]
    pub(crate) fn snapshot_mut(&mut self) -> Option<&mut Snapshot> {
        self.snapshot.as_deref_mut()
    }

    /// The snapshot in progress, with the SSD tiers that it reads.
    pub(crate) fn snapshot_and_tiers(&mut self) -> Option<(&mut Snapshot, &mut [Tier])> {
        Some((self.snapshot.as_deref_mut()?, &mut self.tiers))
    }

    /// Starts or ends a snapshot.
    pub(crate) fn set_snapshot(&mut self, snapshot: Option<Snapshot>) {
        self.tiers.iter_mut().for_each(Tier::end_snapshot);
        self.snapshot = snapshot.map(Box::new);
        self.recount();
    }

    /// True if some observer would mistake the removal of an expired item for a change.
    pub(crate) fn distinguishes_expiry(&self) -> bool {
        self.count > self.tiers.len()
    }

    /// Passes an event to all observers of a shard.
    pub(crate) fn note(&mut self, shard: usize, event: &Event<'_>, source: &EventSource, now_ms: u64) {
        let is_kept = self.tiers.get_mut(shard).is_some_and(|tier| update_tier(tier, event, now_ms));
        self.note_after_tier(shard, event, source, is_kept);
    }

    /// Like `note`, for an event that the SSD tier has seen. `is_kept` means that it holds the evicted item.
    #[inline]
    fn note_after_tier(&mut self, shard: usize, event: &Event<'_>, source: &EventSource, is_kept: bool) {
        if !self.tiers.is_empty() {
            if !self.demotions[shard].is_empty() {
                self.demotions[shard].note(event);
            }
            if self.outbox.interest.removals || !self.ssd_expiries[shard].is_empty() {
                update_ssd_expiry(&mut self.ssd_expiries[shard], event, is_kept);
            }
        }
        if let Event::Changed(change) = event
            && change.is_watched()
        {
            self.watches[shard].changed(change.key());
        }
        if self.waiters[shard].len() > 0
            && let Some(key) = event.key()
        {
            self.touch(shard, key);
        }
        if self.readers[shard].len() > 0 || self.outbox.interest.is_any() {
            self.queue_notifications(shard, event, source);
        }
        if !self.key_logs.is_empty() {
            self.note_in_key_logs(event.key());
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.note(event);
        }
        if let Some(recorder) = &mut self.recorder {
            recorder(event, source);
        }
    }

    fn queue_notifications(&mut self, shard: usize, event: &Event<'_>, source: &EventSource) {
        self.outbox.note(event, source);
        if let Some(key) = event.key().filter(|_| !source.is_invisible) {
            self.invalidate(shard, key, source.client);
        }
    }

    /// Stops tracking a key, and sends an invalidation only to the clients that read it.
    pub(crate) fn untrack_key(&mut self, shard: usize, key: &Key<'_>) {
        if let Some(readers) = self.take_readers(shard, key) {
            self.outbox.invalidations.push(QueuedInvalidation::Untracked { key: key.bytes.into(), readers });
        }
    }

    /// Invalidates all keys for all tracking clients. `flush` is as in `note_for_all`.
    pub(crate) fn invalidate_all(&mut self, flush: u64) {
        self.readers.iter_mut().for_each(TrackingTable::clear);
        self.note_in_key_logs(None);
        self.outbox.add_flush(flush);
        self.recount();
    }

    fn take_readers(&mut self, shard: usize, key: &Key<'_>) -> Option<Vec<u64>> {
        let readers = if self.readers[shard].len() > 0 { self.readers[shard].take(key) } else { None };
        if readers.is_some() {
            (self.count, self.tracked_keys) = (self.count - 1, self.tracked_keys - 1);
        }
        readers
    }

    /// Queues an invalidation for the clients that track a key, which the client `by` has changed.
    pub(crate) fn invalidate(&mut self, shard: usize, key: &Key<'_>, by: u64) {
        let readers = self.take_readers(shard, key);
        if readers.is_some() || self.outbox.interest.broadcast {
            let readers = readers.unwrap_or_default();
            self.outbox.invalidations.push(QueuedInvalidation::Key { key: key.bytes.into(), readers, by });
        }
    }

    /// Passes an event that affects all shards (a flush or SWAPDB) to all observers. `flush` numbers the event: all
    /// cores that apply it atomically pass the same number, greater than any before; 0 means that it affects only this
    /// core.
    pub(crate) fn note_for_all(&mut self, event: &Event<'_>, source: &EventSource, now_ms: u64, flush: u64) {
        self.tiers.iter_mut().for_each(|tier| _ = update_tier(tier, event, now_ms));
        self.demotions.iter_mut().for_each(|demotions| demotions.note(event));
        if let (Event::Flushed(keyspace), Some(snapshot)) = (event, &mut self.snapshot) {
            snapshot.note_flushed(*keyspace);
        }
        if let Event::Flushed(keyspace) = event {
            self.ssd_expiries.iter_mut().for_each(|ssd_expiries| ssd_expiries.clear(*keyspace));
            self.fences.iter_mut().for_each(|fences| fences.void_all(*keyspace));
            self.indexes.retire(|installed| installed.keyspace == *keyspace);
        }
        if matches!(event, Event::Flushed(_) | Event::Swapped(_)) {
            self.invalidate_all(flush);
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.note(event);
        }
        if let Some(recorder) = &mut self.recorder {
            recorder(event, source);
        }
    }

    /// Queues the "new" notification for a key that a command created.
    pub(crate) fn note_new_key(&mut self, key: &Key<'_>) {
        if self.outbox.interest.new_keys {
            self.outbox.add_named(key, "new");
        }
    }

    /// Sets which events are queued for clients.
    pub fn set_interest(&mut self, interest: Interest) {
        self.outbox.interest = interest;
        self.recount();
    }

    /// Starts tracking a key for a client that is about to read it.
    pub(crate) fn track_key(&mut self, shard: usize, key: &Key<'_>, client: u64) {
        let before = self.readers[shard].len();
        if let Some(readers) = self.readers[shard].add(key, client) {
            self.outbox.invalidations.push(tracking::untracked((key.bytes.into(), readers)));
        }
        let added = self.readers[shard].len() - before;
        (self.count, self.tracked_keys) = (self.count + added, self.tracked_keys + added);
        // Evict here only when far over the limit; periodic maintenance evicts a smaller excess.
        if self
            .outbox
            .tracked_keys_max
            .is_some_and(|tracked_keys_max| self.tracked_keys > tracked_keys_max + TRACKED_EXCESS_MAX)
        {
            self.evict_tracked_keys(TRACKED_EVICTED_AT_ONCE);
        }
    }

    /// The number of tracked keys, and of (key, client) pairs.
    pub fn tracking_counts(&self) -> [usize; 2] {
        [self.tracked_keys, self.readers.iter().map(|readers| readers.client_count).sum()]
    }

    /// The memory of the observers.
    pub fn held_bytes(&self) -> ObserverBytes {
        if !self.is_active() {
            return ObserverBytes::default();
        }
        let ssd_expiry_bytes = self.ssd_expiries.iter().map(|ssd_expiries| ssd_expiries.held_bytes).sum::<usize>();
        let fence_bytes = if self.is_fenced { self.fences.iter().map(Fences::held_bytes).sum() } else { 0 };
        ObserverBytes {
            tracking: self.readers.iter().map(|readers| readers.held_bytes).sum(),
            snapshot: self.snapshot().map_or(0, Snapshot::held_bytes),
            migration: self.unsent.as_ref().map_or(0, |unsent| unsent.held_bytes),
            keys: ssd_expiry_bytes + fence_bytes + self.snapshot().map_or(0, Snapshot::key_set_bytes),
        }
    }

    /// The earliest recorded expiry time of an item that is only on the SSD.
    #[inline]
    pub(crate) fn next_ssd_expiry_ms(&self) -> Option<u64> {
        if self.tiers.is_empty() {
            return None;
        }
        self.ssd_expiries.iter().filter_map(SsdExpiries::next_ms).min()
    }

    /// Takes one key of a shard that has expired on the SSD.
    pub(crate) fn take_expired_on_ssd(&mut self, shard: usize, now_ms: u64) -> Option<(Keyspace, Bytes)> {
        self.ssd_expiries[shard].take_due(now_ms)
    }

    /// Stops tracking up to `count` keys, and invalidates them for their clients.
    pub(crate) fn evict_tracked_keys(&mut self, mut count: usize) {
        for readers in &mut self.readers {
            if count == 0 {
                break;
            }
            let taken = readers.take_some(count);
            count -= taken.len();
            if self.outbox.interest.tracking || self.outbox.interest.broadcast {
                self.outbox.invalidations.extend(taken.into_iter().map(tracking::untracked));
            }
        }
        self.recount();
    }

    /// Marks a key as ready if clients are blocked on it.
    pub(crate) fn touch(&mut self, shard: usize, key: &Key<'_>) {
        if self.waiters[shard].mark_ready(key) {
            self.ready.push(ReadyKey { keyspace: key.keyspace, bytes: key.bytes.into() });
        }
    }

    /// Swaps the blocked clients of two keyspaces and marks all their keys as ready.
    pub(crate) fn swap_waiters(&mut self, keyspaces: [Keyspace; 2]) {
        let [a, b] = keyspaces;
        for ready in &mut self.ready {
            ready.keyspace = match ready.keyspace {
                keyspace if keyspace == a => b,
                keyspace if keyspace == b => a,
                other => other,
            };
        }
        self.waiters.iter_mut().for_each(|waiters| waiters.swap(keyspaces, &mut self.ready));
    }

    /// True if any key is ready.
    #[inline]
    pub(crate) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes all ready keys.
    pub(crate) fn take_ready(&mut self) -> Vec<ReadyKey> {
        std::mem::take(&mut self.ready)
    }

    /// The blocked clients of a shard.
    pub(crate) fn waiters(&self, shard: usize) -> &Waiters {
        &self.waiters[shard]
    }

    /// Modifies the blocked clients of a shard and keeps the observer count current.
    pub(crate) fn with_waiters<T>(&mut self, shard: usize, change: impl FnOnce(&mut Waiters) -> T) -> T {
        self.count -= self.waiters[shard].len();
        let result = change(&mut self.waiters[shard]);
        self.count += self.waiters[shard].len();
        result
    }

    /// Passes the expiry or eviction of an item to all observers.
    pub(crate) fn on_removed(
        &mut self,
        shard: usize,
        removed: &RemovedItem<'_>,
        (routing, databases): (Routing, &[Keyspace; DATABASE_COUNT]),
        now_ms: u64,
    ) {
        let place = routing.place(removed.key);
        let key = Key { keyspace: removed.keyspace, place, bytes: removed.key };
        let event = match removed.cause {
            Cause::Expired => Event::Expired(key),
            // A banned item must not reach the SSD, where it would look newer than the ban.
            Cause::Evicted if self.fences[shard].bans.is_dead(&key, removed.record) => Event::Expired(key),
            Cause::Evicted => Event::Evicted(key, removed),
        };
        let is_indexed = self.indexes.may_cover(key.bytes) && {
            self.indexes.note_removed(shard, &key, removed, (&self.fences[shard].bans, routing));
            self.indexes.covers(&Item { value: removed.value, record: removed.record, frequency: 0 })
        };
        let is_kept = self.tiers.get_mut(shard).is_some_and(|tier| match event {
            Event::Evicted(..) if is_indexed => refuse_indexed(tier, &key),
            _ => update_tier(tier, &event, now_ms),
        });
        self.note_departure(shard, (&key, removed), &event, is_kept);
        if self.journal.is_some() {
            self.journal_departure(database_of(databases, removed.keyspace), removed.key, is_kept);
        }
    }

    /// Tells all observers but the SSD tier and the journal that an item leaves memory.
    pub(crate) fn note_departure(
        &mut self,
        shard: usize,
        (key, removed): (&Key<'_>, &RemovedItem<'_>),
        event: &Event<'_>,
        is_kept: bool,
    ) {
        if let Some(version) = version_of(removed.record) {
            self.fences[shard].add_tombstone(key, version, self.clock_ms);
        }
        if let Some(snapshot) = &mut self.snapshot
            && removed.cause == Cause::Evicted
        {
            let item = Item { value: removed.value, record: removed.record, frequency: 0 };
            snapshot.before_change(shard, key, Some(&item), true);
        }
        self.note_after_tier(shard, event, &EventSource::default(), is_kept);
    }

    /// Propagates that a key has left memory. `is_kept` means that it is on the SSD.
    pub(crate) fn journal_departure(&mut self, database: usize, key: &[u8], is_kept: bool) {
        if is_kept { self.journal_demotion(database, key) } else { self.journal_removal(database, key) }
    }

    /// Attaches one tier to each shard.
    pub(crate) fn set_tiers(&mut self, tiers: Vec<Tier>) {
        assert_eq!(tiers.len(), self.watches.len(), "each shard has its tier");
        self.tiers = tiers;
        self.recount();
    }

    /// Detaches the tiers.
    pub(crate) fn take_tiers(&mut self) -> Vec<Tier> {
        let tiers = std::mem::take(&mut self.tiers);
        self.recount();
        tiers
    }

    /// Passes every event to `recorder` from now on.
    pub fn set_recorder(&mut self, recorder: Recorder) {
        self.recorder = Some(recorder);
        self.recount();
    }

    /// Adds a watcher to a key and returns the key's change count.
    pub(crate) fn watch(&mut self, shard: usize, key: &Key<'_>) -> u64 {
        self.count -= self.watches[shard].len();
        let changes = self.watches[shard].watch(key);
        self.count += self.watches[shard].len();
        changes
    }

    /// Removes a watcher from a key and returns the key's change count.
    pub(crate) fn unwatch(&mut self, shard: usize, key: &Key<'_>) -> u64 {
        self.count -= self.watches[shard].len();
        let changes = self.watches[shard].unwatch(key);
        self.count += self.watches[shard].len();
        changes
    }

    /// The watched keys in these keyspaces.
    pub(crate) fn watched_in(&self, keyspaces: [Keyspace; 2]) -> Vec<(Keyspace, Box<[u8]>)> {
        self.watches.iter().flat_map(|watches| watches.keys_in(keyspaces)).collect()
    }

    /// Makes the transactions that watch a key fail.
    pub(crate) fn touch_watched(&mut self, shard: usize, key: &Key<'_>) {
        self.watches[shard].changed(key);
    }

    /// Makes all transactions that watch a key of this core fail.
    pub(crate) fn touch_all_watched(&mut self) {
        self.watches.iter_mut().for_each(Watches::all_changed);
        self.note_in_key_logs(None);
    }

    /// The number of distinct watched keys.
    pub fn watched_keys(&self) -> usize {
        self.watches.iter().map(Watches::len).sum()
    }

    /// The number of keys with a blocked client that matches `is`.
    pub fn blocking_keys(&self, is: impl Fn(&Waiter) -> bool) -> usize {
        self.waiters.iter().map(|waiters| waiters.count(&is)).sum()
    }

    /// Moves the observers of shard `from` to another core, where the shard has index `position`.
    pub(crate) fn hand_over(&mut self, from: usize, to: &mut Observers, position: usize) {
        to.watches.insert(position, self.watches.remove(from));
        let waiters = self.waiters.remove(from);
        // Keys may still be ready, since CLIENT PAUSE also holds back blocked clients.
        let ready = waiters.ready();
        self.ready.retain(|key| !ready.contains(key));
        to.ready.extend(ready);
        to.waiters.insert(position, waiters);
        to.readers.insert(position, self.readers.remove(from));
        to.ssd_expiries.insert(position, self.ssd_expiries.remove(from));
        to.fences.insert(position, self.fences.remove(from));
        to.demotions.insert(position, self.demotions.remove(from));
        to.resends.insert(position, self.resends.remove(from));
        self.indexes.hand_over(from, &mut to.indexes, position);
        (self.last_lost, to.last_lost) = (None, None);
        to.is_fenced |= self.is_fenced;
        if !self.tiers.is_empty() {
            to.tiers.insert(position, self.tiers.remove(from));
        }
        self.recount();
        to.recount();
    }

    /// Which events on this core's keys are queued.
    pub fn interest(&self) -> Interest {
        self.outbox.interest
    }

    /// True if notifications or invalidations are queued.
    #[inline]
    pub fn has_notifications(&self) -> bool {
        !self.outbox.notifications.is_empty() | !self.outbox.invalidations.is_empty()
    }

    /// The number of queued notifications.
    #[inline]
    pub fn notification_count(&self) -> usize {
        self.outbox.notifications.len()
    }

    /// Takes the queued notifications, in order.
    pub fn take_notifications(&mut self) -> Vec<Notification> {
        std::mem::take(&mut self.outbox.notifications)
    }

    /// Takes the queued invalidations. They must reach clients after all earlier replies from this core.
    pub fn take_invalidations(&mut self) -> Vec<QueuedInvalidation> {
        std::mem::take(&mut self.outbox.invalidations)
    }

    /// Invalidates all keys for all tracking clients.
    pub fn invalidate_clients(&mut self) {
        self.invalidate_all(0);
    }

    /// True if a change can cause a keyspace notification or an invalidation.
    pub fn notifies_clients(&self) -> bool {
        self.outbox.interest.is_any()
    }

    /// Sets the limit on this core's tracked keys; `None` for no limit.
    pub fn set_tracked_keys_max(&mut self, tracked_keys_max: Option<usize>) {
        self.outbox.tracked_keys_max = tracked_keys_max;
        self.trim_tracking();
    }

    /// Evicts tracked keys above the limit.
    pub fn maintain_tracking(&mut self) {
        if !self.outbox.interest.tracking && !self.outbox.interest.broadcast {
            // The last tracking client has left.
            self.evict_tracked_keys(TRIMMED_AT_ONCE);
        } else if !self.outbox.is_untrimmed {
            self.trim_tracking();
        }
    }

    /// Invalidates a bounded number of tracked keys, to free about `bytes`.
    pub fn shrink_tracking(&mut self, bytes: usize) {
        self.evict_tracked_keys(bytes.div_ceil(TRACKED_KEY_BYTES).min(TRIMMED_AT_ONCE));
    }

    fn trim_tracking(&mut self) {
        let excess = self
            .outbox
            .tracked_keys_max
            .map_or(0, |tracked_keys_max| self.tracking_counts()[0].saturating_sub(tracked_keys_max));
        if excess > 0 {
            self.evict_tracked_keys(excess.min(TRIMMED_AT_ONCE));
        }
    }

    /// The bytes that `take_snapshot` would return.
    pub fn snapshot_pending_bytes(&self) -> usize {
        self.snapshot().map_or(0, Snapshot::pending_bytes)
    }

    /// Takes the snapshot items recorded since the last call, in batches for an `Encoder` to write as RDB.
    pub fn take_snapshot(&mut self) -> Vec<Piece> {
        self.snapshot_mut().map(Snapshot::take).unwrap_or_default()
    }

    /// Hands the buffer of an encoded batch (`Piece`) back to the snapshot for reuse.
    pub fn reuse_piece(&mut self, buffer: Vec<u8>) {
        if let Some(snapshot) = self.snapshot_mut() {
            snapshot.reuse(buffer);
        }
    }

    /// Frees the snapshot's unused buffers.
    pub fn shrink_snapshot(&mut self) {
        if let Some(snapshot) = self.snapshot_mut() {
            snapshot.shrink();
        }
    }

    /// Queues writes for everything that the tiers have buffered.
    pub fn write_tiers(&mut self) {
        self.tiers.iter_mut().for_each(Tier::flush_buffers);
    }

    /// True if an SSD tier may soon reject evicted items because its writes are backlogged.
    pub fn is_tier_backlogged(&self) -> bool {
        self.tiers.iter().any(Tier::is_backlogged)
    }

    /// The items that the SSD tiers have dropped because they were full.
    pub fn tier_evictions(&self) -> u64 {
        self.tiers.iter().map(|tier| tier.stats().evicted).sum()
    }

    /// True if items wait in memory because an SSD tier cannot take them yet.
    pub fn has_waiting_demotions(&self) -> bool {
        self.demotions.iter().any(|demotions| demotions.waiting_bytes > 0)
    }

    /// True if there is a journal.
    #[inline]
    pub fn is_journaled(&self) -> bool {
        self.journal.is_some()
    }

    /// Marks the journal as broken: a change could not be expressed as commands, so replicas need a full sync.
    pub(crate) fn break_journal(&mut self) {
        if let Some(journal) = &mut self.journal {
            journal.is_broken = true;
        }
    }

    pub(crate) fn recount(&mut self) {
        let blocking_keys = self.waiters.iter().map(Waiters::len).sum::<usize>();
        self.tracked_keys = self.readers.iter().map(TrackingTable::len).sum();
        let is_copied = self.journal.is_some();
        let others = [
            self.recorder.is_some(),
            self.outbox.interest.is_any(),
            self.snapshot.is_some(),
            self.unsent.is_some(),
            self.is_fenced,
            !self.indexes.list.is_empty(),
            is_copied,
        ];
        let others = others.map(usize::from).iter().sum::<usize>() + self.key_logs.len();
        self.count = self.watched_keys() + blocking_keys + self.tracked_keys + self.tiers.len() + others;
        self.is_recorded =
            is_copied || self.recorder.is_some() || self.unsent.is_some() || self.outbox.interest.needs_source();
    }
}

/// The 64-bit ID of a key in tables. Two keys collide with probability 2^-64.
fn id_of(key: &Key<'_>) -> u64 {
    l2::id_of(key.keyspace.0, key.place.hash)
}

/// The database that currently maps to `keyspace`.
pub(crate) fn database_of(databases: &[Keyspace; DATABASE_COUNT], keyspace: Keyspace) -> usize {
    databases.iter().position(|other| *other == keyspace).unwrap_or(0)
}

/// How far tracked keys may exceed their limit before each new one evicts others.
const TRACKED_EXCESS_MAX: usize = 10_000;
/// How many tracked keys are evicted at once when `TRACKED_EXCESS_MAX` is exceeded.
const TRACKED_EVICTED_AT_ONCE: usize = 200;
/// Maximum tracked keys evicted per call: a few hundred microseconds.
const TRIMMED_AT_ONCE: usize = 2000;
/// The typical memory of a tracked key.
const TRACKED_KEY_BYTES: usize = 160;
