//! Changes: whatever happens to the keys of a core passes here, once, and all who listen hear of it.
//!
//! ```text
//!   commands ----------------+
//!   expiry, eviction --------+--> note ---> the SSD tier of the shard
//!   flushes, SWAPDB ---------+         +--> watched keys
//!   keys lost on the SSD ----+         +--> the list of ready keys, if somebody waits for the key
//!                                      +--> the journal, for those who have copies
//!                                      +--> the keys that a move of slots has yet to send
//!                                      +--> a recorder, with the origin
//!   about to happen ---------------------> a snapshot, which wants what was there
//!                                      +--> fences: leases end, versions leave tombstones
//! ```
//!
//! Invariants
//! - All who listen have heard of a change before anybody is told that it was made.
//! - An item that comes back from the SSD has not changed: it is no event.
//! - What changes several cores at one moment happens while one of them has the data of all, and is one group. So no
//!   two cores disagree about the order of two groups.
//! - While nobody listens an event costs one test of one word.

mod bans;
mod event;
mod fences;
mod journal;
mod news;
mod readers;
mod reminders;
mod retell;
mod snapshot;
mod unsent;
mod waiters;
mod watches;

pub use self::bans::tag_of;
pub use self::event::{Change, Event, Group, Names, Origin};
pub(crate) use self::event::{packed, unpacked};
pub(crate) use self::fences::{Fences, version_of};
pub use self::fences::{Lease, TOMBSTONE_MS};
pub(crate) use self::journal::Journal;
pub use self::journal::{Chunk, request};
pub use self::news::{Interest, Notice, Stale};
pub(crate) use self::snapshot::Snapshot;
pub(crate) use self::unsent::Unsent;
pub use self::waiters::{ReadyKey, Waiter};

use bytes::Bytes;
use item::{Key, Keyspace};
use l1::{Cause, Departure, Item, Stored};
use l2::{Offer, Refusal, Tier};

use self::news::NewsQueue;
use self::readers::Readers;
use self::reminders::Reminders;
use self::waiters::Waiters;
use self::watches::Watches;
use crate::route::{DATABASE_COUNT, Routing};
use crate::values;

/// Hears of every event on a core.
pub type Recorder = Box<dyn FnMut(&Event<'_>, &Origin) + Send>;

/// Who listens on a core.
#[derive(Default)]
pub(crate) struct Listeners {
    /// Watched, awaited and read keys, tiers, recorders, interests and snapshots. 0: nobody listens.
    count: usize,
    /// By position of the shard.
    watches: Vec<Watches>,
    /// By position of the shard.
    waiters: Vec<Waiters>,
    /// Keys that somebody waits for and that have changed.
    ready: Vec<ReadyKey>,
    /// By position of the shard.
    readers: Vec<Readers>,
    /// Keys in all of them.
    read_keys: usize,
    /// By position of the shard.
    reminders: Vec<Reminders>,
    /// By position of the shard.
    pub fences: Vec<Fences>,
    /// Marks, leases or bans have been used here.
    pub is_fenced: bool,
    /// The time of this tick, also while a master's commands run before all deadlines.
    pub clock_ms: u64,
    /// What is to be told to clients.
    pub news: NewsQueue,
    /// By position of the shard; none without an SSD.
    pub tiers: Vec<Tier>,
    recorder: Option<Recorder>,
    pub journal: Option<Box<Journal>>,
    snapshot: Option<Box<Snapshot>>,
    pub unsent: Option<Box<Unsent>>,
    /// Somebody wants to know who has caused an event, and what the command calls it.
    is_recorded: bool,
}

impl Listeners {
    /// Nobody listens to these shards.
    pub fn new(shard_count: usize) -> Listeners {
        let watches = (0..shard_count).map(|_| Watches::default()).collect();
        let waiters = (0..shard_count).map(|_| Waiters::default()).collect();
        let readers = (0..shard_count).map(|_| Readers::default()).collect();
        let reminders = (0..shard_count).map(|_| Reminders::default()).collect();
        let fences = (0..shard_count).map(|_| Fences::default()).collect();
        Listeners { watches, waiters, readers, reminders, fences, ..Listeners::default() }
    }

    /// True if somebody listens.
    #[inline]
    pub fn are_any(&self) -> bool {
        self.count > 0
    }

    /// True if somebody wants to know who has caused an event.
    #[inline]
    pub fn is_recorded(&self) -> bool {
        self.is_recorded
    }

    /// From now on the fences hear of every change.
    pub fn use_fences(&mut self) {
        self.count += usize::from(!std::mem::replace(&mut self.is_fenced, true));
    }

    /// Begins a journal, or ends it.
    pub fn set_journal(&mut self, journal: Option<Journal>) {
        self.journal = journal.map(Box::new);
        self.recount();
    }

    /// Begins to note changes of slots that move, or ends that.
    pub fn set_unsent(&mut self, unsent: Option<Unsent>) {
        self.unsent = unsent.map(Box::new);
        self.recount();
    }

    /// Writes into the journal what has been done to a key of this database, which has `item` now.
    pub fn journal_change(&mut self, database: usize, change: &Change<'_>, origin: &Origin, item: Option<&Item<'_>>) {
        if let Some(journal) = &mut self.journal {
            journal.begin(database, origin.group.number);
            retell::change(journal, change, origin.names, item);
        }
    }

    /// Writes into the journal that a key is gone by itself.
    pub fn journal_removal(&mut self, database: usize, key: &[u8]) {
        if let Some(journal) = &mut self.journal {
            journal.begin(database, 0);
            journal.push(&[b"UNLINK", key]);
        }
    }

    /// Writes into the journal what a key has that has come back into memory.
    pub fn journal_arrival(&mut self, database: usize, key: &[u8], item: &Item<'_>) {
        if let Some(journal) = &mut self.journal {
            journal.begin(database, 0);
            retell::arrived(journal, key, item);
        }
    }

    /// True if somebody wants to have whole values.
    pub fn has_recorder(&self) -> bool {
        self.recorder.is_some()
    }

    /// The snapshot that is under way.
    #[inline]
    pub fn snapshot(&self) -> Option<&Snapshot> {
        self.snapshot.as_deref()
    }

    /// The same, to add to it.
    #[inline]
    pub fn snapshot_mut(&mut self) -> Option<&mut Snapshot> {
        self.snapshot.as_deref_mut()
    }

    /// Begins a snapshot, or ends it.
    pub fn set_snapshot(&mut self, snapshot: Option<Snapshot>) {
        self.snapshot = snapshot.map(Box::new);
        self.recount();
    }

    /// True if somebody would take the removal of an expired item for a change.
    pub fn tell_expiry_apart(&self) -> bool {
        self.count > self.tiers.len()
    }

    /// Tells all who listen to a shard.
    pub fn note(&mut self, shard: usize, event: &Event<'_>, origin: &Origin, now_ms: u64) {
        if let Some(tier) = self.tiers.get_mut(shard) {
            let is_kept = tell_tier(tier, event, now_ms);
            if self.news.interest.departures || !self.reminders[shard].is_empty() {
                remind(&mut self.reminders[shard], event, is_kept);
            }
        }
        if let Event::Changed(change) = event
            && change.is_visible()
        {
            self.watches[shard].changed(change.key());
        }
        if self.waiters[shard].len() > 0
            && let Some(key) = event.key()
        {
            self.touch(shard, key);
        }
        if self.readers[shard].len() > 0 || self.news.interest.is_any() {
            self.add_news(shard, event, origin);
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.note(event);
        }
        if let Some(recorder) = &mut self.recorder {
            recorder(event, origin);
        }
    }

    fn add_news(&mut self, shard: usize, event: &Event<'_>, origin: &Origin) {
        self.news.note(event, origin);
        if let Some(key) = event.key() {
            self.outdate(shard, key, origin.client);
        }
    }

    /// Tells those who have read a key, and nobody else, not to keep what they got.
    pub fn forget_readers(&mut self, shard: usize, key: &Key<'_>) {
        if let Some(readers) = self.take_readers(shard, key) {
            self.news.stale.push(Stale::Forgotten { key: key.bytes.into(), readers });
        }
    }

    /// Tells all clients not to keep anything; `flush` as for `note_for_all`.
    pub fn outdate_all(&mut self, flush: u64) {
        self.readers.iter_mut().for_each(Readers::clear);
        self.news.add_flush(flush);
        self.recount();
    }

    fn take_readers(&mut self, shard: usize, key: &Key<'_>) -> Option<Vec<u64>> {
        let readers = if self.readers[shard].len() > 0 { self.readers[shard].take(key) } else { None };
        if readers.is_some() {
            (self.count, self.read_keys) = (self.count - 1, self.read_keys - 1);
        }
        readers
    }

    /// Tells clients that keep what they read that the client `by` has changed a key.
    pub fn outdate(&mut self, shard: usize, key: &Key<'_>, by: u64) {
        let readers = self.take_readers(shard, key);
        if readers.is_some() || self.news.interest.touches {
            let readers = readers.unwrap_or_default();
            self.news.stale.push(Stale::Key { key: key.bytes.into(), readers, by });
        }
    }

    /// Tells all who listen of what concerns all shards.
    /// All cores that this happens on at one moment give it the same number, greater than the last one; 0 if it happens
    /// here alone.
    pub fn note_for_all(&mut self, event: &Event<'_>, origin: &Origin, now_ms: u64, flush: u64) {
        self.tiers.iter_mut().for_each(|tier| _ = tell_tier(tier, event, now_ms));
        if let (Event::Flushed(keyspace), Some(snapshot)) = (event, &mut self.snapshot) {
            snapshot.note_flushed(*keyspace);
        }
        if let Event::Flushed(keyspace) = event {
            self.reminders.iter_mut().for_each(|reminders| reminders.clear(*keyspace));
            self.fences.iter_mut().for_each(|fences| fences.void_all(*keyspace));
        }
        if matches!(event, Event::Flushed(_) | Event::Swapped(_)) {
            self.outdate_all(flush);
        }
        if let Some(unsent) = &mut self.unsent {
            unsent.note(event);
        }
        if let Some(recorder) = &mut self.recorder {
            recorder(event, origin);
        }
    }

    /// Notes that a command has made a key.
    pub fn note_birth(&mut self, key: &Key<'_>) {
        if self.news.interest.births {
            self.news.add_named(key, "new");
        }
    }

    /// Changes what is to be noted for clients.
    pub fn set_interest(&mut self, interest: Interest) {
        self.news.interest = interest;
        self.recount();
    }

    /// A client is about to get the value of a key of a shard, and will keep it.
    pub fn add_reader(&mut self, shard: usize, key: &Key<'_>, client: u64) {
        let before = self.readers[shard].len();
        if let Some(readers) = self.readers[shard].add(key, client) {
            self.news.stale.push(Stale::Forgotten { key: key.bytes.into(), readers });
        }
        let added = self.readers[shard].len() - before;
        (self.count, self.read_keys) = (self.count + added, self.read_keys + added);
        // Upkeep does the rest.
        if self.news.reads_max.is_some_and(|reads_max| self.read_keys > reads_max + READS_ABOVE_MAX) {
            self.forget_reads(READS_FORGOTTEN_AT_ONCE);
        }
    }

    /// Keys that clients have read, and how often that was.
    pub fn reads(&self) -> [usize; 2] {
        [self.read_keys, self.readers.iter().map(|readers| readers.client_count).sum()]
    }

    /// What is noted of clients that have read, of keys on SSDs, in fences and for a snapshot or a move, in bytes.
    #[inline]
    pub fn reader_bytes(&self) -> usize {
        if !self.are_any() {
            return 0;
        }
        let unsent_bytes = self.unsent.as_ref().map_or(0, |unsent| unsent.held_bytes);
        let copy_bytes = self.snapshot().map_or(0, Snapshot::held_bytes) + unsent_bytes;
        let reminder_bytes = self.reminders.iter().map(|reminders| reminders.held_bytes).sum::<usize>();
        let fence_bytes = if self.is_fenced { self.fences.iter().map(Fences::held_bytes).sum() } else { 0 };
        self.readers.iter().map(|readers| readers.held_bytes).sum::<usize>() + reminder_bytes + copy_bytes + fence_bytes
    }

    /// When the first item expires that left memory for an SSD, as far as somebody wants to hear of it.
    #[inline]
    pub fn next_reminder_ms(&self) -> Option<u64> {
        if self.tiers.is_empty() {
            return None;
        }
        self.reminders.iter().filter_map(Reminders::next_ms).min()
    }

    /// Takes a key of a shard that has expired on an SSD.
    pub fn take_expired_below(&mut self, shard: usize, now_ms: u64) -> Option<(Keyspace, Bytes)> {
        self.reminders[shard].take_due(now_ms)
    }

    /// Forgets who has read up to `count` keys, and tells those who still keep what they read.
    pub fn forget_reads(&mut self, mut count: usize) {
        for readers in &mut self.readers {
            if count == 0 {
                break;
            }
            let taken = readers.take_some(count);
            count -= taken.len();
            if self.news.interest.reads {
                let forgotten = |(key, readers)| Stale::Forgotten { key, readers };
                self.news.stale.extend(taken.into_iter().map(forgotten));
            }
        }
        self.recount();
    }

    /// Somebody may wait for this key, and has to look at it now.
    pub fn touch(&mut self, shard: usize, key: &Key<'_>) {
        if self.waiters[shard].is_touched(key) {
            self.ready.push(ReadyKey { keyspace: key.keyspace, bytes: key.bytes.into() });
        }
    }

    /// Those who wait for keys of one of these keyspaces wait for keys of the other one, and have to look at them.
    pub fn swap_waiters(&mut self, keyspaces: [Keyspace; 2]) {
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

    /// True if somebody has to look at a key.
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Takes all keys that somebody has to look at.
    pub fn take_ready(&mut self) -> Vec<ReadyKey> {
        std::mem::take(&mut self.ready)
    }

    /// Those who wait for keys of a shard.
    pub fn waiters(&self, shard: usize) -> &Waiters {
        &self.waiters[shard]
    }

    /// The same, to change lines.
    pub fn with_waiters<T>(&mut self, shard: usize, change: impl FnOnce(&mut Waiters) -> T) -> T {
        self.count -= self.waiters[shard].len();
        let result = change(&mut self.waiters[shard]);
        self.count += self.waiters[shard].len();
        result
    }

    /// Tells of an item that leaves by itself.
    pub fn departed(
        &mut self,
        shard: usize,
        departure: &Departure<'_>,
        (routing, databases): (Routing, &[Keyspace; DATABASE_COUNT]),
        now_ms: u64,
    ) {
        let place = routing.place(departure.key);
        let key = Key { keyspace: departure.keyspace, place, bytes: departure.key };
        let event = match departure.cause {
            Cause::Expired => Event::Expired(key),
            // The SSD must not take it for a new one.
            Cause::Evicted if self.fences[shard].bans.is_dead(&key, departure.record) => Event::Expired(key),
            Cause::Evicted => Event::Evicted(key, departure),
        };
        if let Some(version) = version_of(departure.record) {
            self.fences[shard].bury(&key, version, self.clock_ms);
        }
        if let Some(snapshot) = &mut self.snapshot
            && departure.cause == Cause::Evicted
        {
            let item = Item { value: departure.value, record: departure.record, frequency: 0 };
            snapshot.before_change(shard, &key, Some(&item), true);
        }
        self.note(shard, &event, &Origin::default(), now_ms);
        if self.journal.is_some() {
            self.journal_removal(database_of(databases, departure.keyspace), departure.key);
        }
    }

    /// Gives each shard its tier.
    pub fn set_tiers(&mut self, tiers: Vec<Tier>) {
        assert_eq!(tiers.len(), self.watches.len(), "each shard has its tier");
        self.tiers = tiers;
        self.recount();
    }

    /// Takes the tiers away.
    pub fn take_tiers(&mut self) -> Vec<Tier> {
        let tiers = std::mem::take(&mut self.tiers);
        self.recount();
        tiers
    }

    /// From now on every event is told to `recorder`.
    pub fn set_recorder(&mut self, recorder: Recorder) {
        self.recorder = Some(recorder);
        self.recount();
    }

    /// One more client watches a key of a shard; the changes of it so far.
    pub fn watch(&mut self, shard: usize, key: &Key<'_>) -> u64 {
        self.count -= self.watches[shard].len();
        let changes = self.watches[shard].watch(key);
        self.count += self.watches[shard].len();
        changes
    }

    /// One client less watches a key of a shard; the changes of it so far.
    pub fn unwatch(&mut self, shard: usize, key: &Key<'_>) -> u64 {
        self.count -= self.watches[shard].len();
        let changes = self.watches[shard].unwatch(key);
        self.count += self.watches[shard].len();
        changes
    }

    /// Keys that are watched, by however many.
    pub fn watched_keys(&self) -> usize {
        self.watches.iter().map(Watches::len).sum()
    }

    /// Keys for which somebody waits who is so.
    pub fn awaited_keys(&self, is: impl Fn(&Waiter) -> bool) -> usize {
        self.waiters.iter().map(|waiters| waiters.count(&is)).sum()
    }

    /// Who listens to shard `from` goes along with it, to be shard `position` of another core.
    pub fn hand_over(&mut self, from: usize, to: &mut Listeners, position: usize) {
        to.watches.insert(position, self.watches.remove(from));
        let waiters = self.waiters.remove(from);
        // A pause of all clients holds back those who wait, too.
        let ready = waiters.ready();
        self.ready.retain(|key| !ready.contains(key));
        to.ready.extend(ready);
        to.waiters.insert(position, waiters);
        to.readers.insert(position, self.readers.remove(from));
        to.reminders.insert(position, self.reminders.remove(from));
        to.fences.insert(position, self.fences.remove(from));
        to.is_fenced |= self.is_fenced;
        if !self.tiers.is_empty() {
            to.tiers.insert(position, self.tiers.remove(from));
        }
        self.recount();
        to.recount();
    }

    fn recount(&mut self) {
        let awaited_keys = self.waiters.iter().map(Waiters::len).sum::<usize>();
        self.read_keys = self.readers.iter().map(Readers::len).sum();
        let is_copied = self.journal.is_some();
        let others = [
            self.recorder.is_some(),
            self.news.interest.is_any(),
            self.snapshot.is_some(),
            self.unsent.is_some(),
            self.is_fenced,
            is_copied,
        ];
        let others = others.map(usize::from).iter().sum::<usize>();
        self.count = self.watched_keys() + awaited_keys + self.read_keys + self.tiers.len() + others;
        self.is_recorded = is_copied || self.recorder.is_some() || self.news.interest.is_in_origins();
    }
}

/// What stands for a key in tables: two with the same are one in 2^64 pairs.
fn id_of(key: &Key<'_>) -> u64 {
    l2::id_of(key.keyspace.0, key.place.hash)
}

/// The database that a keyspace is.
pub(crate) fn database_of(databases: &[Keyspace; DATABASE_COUNT], keyspace: Keyspace) -> usize {
    databases.iter().position(|other| *other == keyspace).unwrap_or(0)
}

/// Read keys above the limit from which on each new one costs others.
const READS_ABOVE_MAX: usize = 10_000;
/// So many.
const READS_FORGOTTEN_AT_ONCE: usize = 200;

/// What an event means for the end of an item that only an SSD has.
fn remind(reminders: &mut Reminders, event: &Event<'_>, is_kept: bool) {
    match event {
        Event::Evicted(key, departure) if is_kept => {
            if let Some(at_ms) = departure.record.expires_at_ms() {
                reminders.add(key, at_ms);
            }
        }
        _ => {
            if let Some(key) = event.key() {
                reminders.remove(key);
            }
        }
    }
}

/// What an event means for the copies on the SSD. True if that has an item now which has left memory.
fn tell_tier(tier: &mut Tier, event: &Event<'_>, now_ms: u64) -> bool {
    match event {
        Event::Changed(change) => tier.invalidate(change.key()),
        Event::Lost(key) => tier.invalidate(key),
        // Why it was not taken is counted there.
        Event::Evicted(key, departure) => {
            return matches!(offer(tier, key.place.hash, departure, now_ms), Ok(()) | Err(Refusal::Held));
        }
        // Its deadline is the same on the SSD.
        Event::Expired(_) => {}
        Event::Flushed(keyspace) => tier.flush(keyspace.0),
        Event::Swapped(keyspaces) => tier.set_databases(packed(keyspaces)),
    }
    false
}

/// Offers an item in memory to the tier of its shard.
pub(crate) fn offer(tier: &mut Tier, hash: u64, item: &Departure<'_>, now_ms: u64) -> Result<(), Refusal> {
    let mut written = Vec::new();
    let value = match item.value {
        Stored::Inline(_) => None,
        Stored::Large(bytes) => Some(&bytes[..]),
        Stored::Object(object) => {
            if !values::write_down(object, &mut written, l2::FRAME_BYTES_MAX) {
                return Err(tier.refuse(Refusal::Size));
            }
            Some(&written[..])
        }
    };
    tier.offer(&Offer { record: item.record, hash, value, uses: item.was_used.into() }, now_ms)
}
