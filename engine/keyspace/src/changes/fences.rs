//! Fences: what a shard remembers of keys beside their items, so that a late fill never brings an old value back.
//!
//! | what | says | ends |
//! |---|---|---|
//! | lease | somebody fetches the value | with any write or removal of the key, a ban, or its time |
//! | tombstone | the version of an item that has gone | after [`TOMBSTONE_MS`] |
//! | absence | the database has no such row | as a lease does |
//!
//! Invariant: a tombstone that has to go early raises the floor of a bucket of keys for the rest of its time. So a full
//! table refuses more, never less.

use std::any::Any;
use std::collections::{BTreeSet, VecDeque};

use hashbrown::HashMap;
use item::{Fill, Key, Keyspace, Record, Tag};

use super::bans::Bans;
use super::id_of;

/// How long a version is remembered, and the longest lease: no fill may take longer.
pub const TOMBSTONE_MS: u64 = 60_000;
const BUCKETS: usize = 4096;
/// Entries of each kind that one call of `expire` drops.
const EXPIRED_AT_ONCE: usize = 256;
/// About what the holder of a lease takes beside the key.
const LEASE_BYTES: usize = 384;

/// The right to fill a key.
pub struct Lease {
    /// No other lease of the key has had it.
    pub token: u64,
    /// Who fills. It is dropped when the lease ends.
    pub holder: Box<dyn Any + Send>,
    keyspace: Keyspace,
    until_ms: u64,
    ban_count: u64,
    held_bytes: usize,
}

/// Values by key that go in the order in which they came.
struct Recent<T> {
    /// Each with the number of its place in the queue.
    values: HashMap<u64, (T, u64)>,
    /// Key, and when it goes.
    queue: VecDeque<(u64, u64)>,
    popped: u64,
}

impl<T> Default for Recent<T> {
    fn default() -> Recent<T> {
        Recent { values: HashMap::new(), queue: VecDeque::new(), popped: 0 }
    }
}

impl<T> Recent<T> {
    fn get(&self, id: u64) -> Option<&T> {
        self.values.get(&id).map(|(value, _)| value)
    }

    /// Adds one. Returns the key, value and time of one that had to make room.
    fn push(&mut self, id: u64, value: T, until_ms: u64, count_max: usize) -> Option<(u64, T, u64)> {
        self.values.insert(id, (value, self.popped + self.queue.len() as u64));
        self.queue.push_back((id, until_ms));
        if self.queue.len() > count_max { self.pop() } else { None }
    }

    fn pop(&mut self) -> Option<(u64, T, u64)> {
        let (id, until_ms) = self.queue.pop_front()?;
        self.popped += 1;
        self.values.get(&id).filter(|(_, number)| *number < self.popped)?;
        self.values.remove(&id).map(|(value, _)| (id, value, until_ms))
    }

    /// True if more are due.
    fn expire(&mut self, now_ms: u64) -> bool {
        for _ in 0..EXPIRED_AT_ONCE {
            if self.queue.front().is_none_or(|(_, until_ms)| *until_ms > now_ms) {
                return false;
            }
            self.pop();
            if self.queue.is_empty() {
                *self = Recent::default();
            }
        }
        true
    }

    fn held_bytes(&self) -> usize {
        self.values.allocation_size() + self.queue.capacity() * size_of::<(u64, u64)>()
    }
}

/// See the module.
#[derive(Default)]
pub(crate) struct Fences {
    pub bans: Bans,
    /// Tombstones that there is room for; as many absences.
    pub count_max: usize,
    leases: HashMap<u64, Lease>,
    /// When they end, and their keys.
    lease_ends: BTreeSet<(u64, u64)>,
    lease_bytes: usize,
    last_token: u64,
    tombstones: Recent<u64>,
    /// By bucket of keys: the highest version of the tombstones that went early, and until when it counts.
    floors: Vec<(u64, u64)>,
    /// Each with the bans that there were.
    absences: Recent<(Fill, u64)>,
}

impl Fences {
    /// Begins a lease in place of the one that there is, and returns its token.
    pub fn grant(&mut self, key: &Key<'_>, [now_ms, until_ms]: [u64; 2], holder: Box<dyn Any + Send>) -> u64 {
        self.end_lease(id_of(key));
        // Of the clock, so that no earlier process or other node gave it; below 2^53, so that Lua can hold it.
        self.last_token = (self.last_token + 1).max(now_ms << 10);
        let (token, ban_count, held_bytes) = (self.last_token, self.bans.count, LEASE_BYTES + key.bytes.len());
        let lease = Lease { token, holder, keyspace: key.keyspace, until_ms, ban_count, held_bytes };
        self.leases.insert(id_of(key), lease);
        self.lease_ends.insert((until_ms, id_of(key)));
        self.lease_bytes += held_bytes;
        token
    }

    /// The lease of a key, if it may fill a value with these tags.
    pub fn lease(&self, key: &Key<'_>, tags: &[Tag], now_ms: u64) -> Option<&Lease> {
        let lease = self.leases.get(&id_of(key))?;
        (now_ms < lease.until_ms && !self.bans.is_banned_since(lease.ban_count, key, tags)).then_some(lease)
    }

    /// A key has changed: returns the lease that this ends.
    pub fn void(&mut self, key: &Key<'_>) -> Option<Lease> {
        if !self.absences.values.is_empty() {
            self.absences.values.remove(&id_of(key));
        }
        if self.leases.is_empty() { None } else { self.end_lease(id_of(key)) }
    }

    /// Any key of a keyspace may have changed.
    pub fn void_all(&mut self, keyspace: Keyspace) {
        let of_it = self.leases.iter().filter(|(_, lease)| lease.keyspace == keyspace);
        of_it.map(|(id, _)| *id).collect::<Vec<_>>().into_iter().for_each(|id| drop(self.end_lease(id)));
        self.absences = Recent::default();
    }

    /// Versions begin anew.
    pub fn forget_versions(&mut self) {
        (self.tombstones, self.floors) = Default::default();
    }

    pub fn set_holder(&mut self, key: &Key<'_>, holder: Box<dyn Any + Send>) {
        if let Some(lease) = self.leases.get_mut(&id_of(key)) {
            lease.holder = holder;
        }
    }

    pub fn end_lease_if(&mut self, key: &Key<'_>, is_it: impl FnOnce(&Lease) -> bool) -> Option<Lease> {
        self.leases.get(&id_of(key)).filter(|lease| is_it(lease))?;
        self.end_lease(id_of(key))
    }

    fn end_lease(&mut self, id: u64) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.lease_ends.remove(&(lease.until_ms, id));
        self.lease_bytes -= lease.held_bytes;
        Some(lease)
    }

    /// From now on versions of a key below this one are old.
    pub fn bury(&mut self, key: &Key<'_>, version: u64, now_ms: u64) {
        let version = version.max(self.tombstone(key));
        let early = self.tombstones.push(id_of(key), version, now_ms + TOMBSTONE_MS, self.count_max);
        if let Some((id, version, until_ms)) = early {
            self.floors.resize(BUCKETS, (0, 0));
            let floor = &mut self.floors[id as usize % BUCKETS];
            *floor = (if floor.1 > now_ms { version.max(floor.0) } else { version }, until_ms.max(floor.1));
        }
    }

    /// The version in the tombstone of a key; 0 without one.
    pub fn tombstone(&self, key: &Key<'_>) -> u64 {
        self.tombstones.get(id_of(key)).copied().unwrap_or(0)
    }

    /// The highest version that a tombstone of a key may have had which went early.
    pub fn floor(&self, key: &Key<'_>, now_ms: u64) -> u64 {
        let floor = self.floors.get(id_of(key) as usize % BUCKETS);
        floor.filter(|(_, until_ms)| *until_ms > now_ms).map_or(0, |(version, _)| *version)
    }

    pub fn note_absence(&mut self, key: &Key<'_>, fill: Fill, until_ms: u64) {
        self.absences.push(id_of(key), (fill, self.bans.count), until_ms, self.count_max);
    }

    /// The query that found no row for a key, unless the key or one of these tags was invalidated since.
    pub fn absence(&self, key: &Key<'_>, tags: &[Tag]) -> Option<Fill> {
        let (fill, ban_count) = self.absences.get(id_of(key))?;
        (!self.bans.is_banned_since(*ban_count, key, tags)).then_some(*fill)
    }

    /// Drops a bounded number of entries whose time is over. True if there are more.
    pub fn expire(&mut self, now_ms: u64) -> bool {
        for _ in 0..EXPIRED_AT_ONCE {
            let Some(&(_, id)) = self.lease_ends.first().filter(|(until_ms, _)| *until_ms <= now_ms) else { break };
            self.end_lease(id);
        }
        self.tombstones.expire(now_ms) | self.absences.expire(now_ms)
    }

    /// When the first lease ends.
    pub fn next_deadline_ms(&self) -> Option<u64> {
        self.lease_ends.first().map(|(until_ms, _)| *until_ms)
    }

    /// True if leases take as much as they may.
    pub fn is_crowded(&self) -> bool {
        self.lease_bytes > self.count_max * LEASE_BYTES / 2
    }

    pub fn held_bytes(&self) -> usize {
        let versions = self.tombstones.held_bytes() + self.floors.len() * size_of::<(u64, u64)>();
        versions + self.absences.held_bytes() + self.lease_bytes + self.bans.held_bytes()
    }
}

/// The version that an item leaves in a tombstone. The server's own fills always have a lease, and need none.
pub(crate) fn version_of(record: Record<'_>) -> Option<u64> {
    let marks = record.marks();
    marks.version.filter(|_| marks.fill.is_none())
}
