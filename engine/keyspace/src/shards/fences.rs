//! Leases, version tombstones and cached missing rows for the keys of this core and borrowed ones (see
//! `crate::changes::Fences`).
//!
//! Invariant: once a core has used a mark, lease or ban, all its changes go through `apply_fenced`; until then none do.

use std::any::Any;

use item::{Fields, Fill, Key, Keyspace, Marks, Tag};
use l1::{NoRoom, Put};

use super::Shards;
use crate::changes::{Change, EventSource, Fences, Lease, database_of, version_of};

/// One tombstone (about 64 bytes) is allowed per this many bytes of the memory limit.
const BYTES_PER_TOMBSTONE: u64 = 2048;

impl Shards {
    /// Stores a value derived from the existing string, as INCR does, keeping its tags and version.
    #[inline]
    pub fn rewrite(&mut self, key: &Key<'_>, put: Put<'_>) -> Result<bool, NoRoom> {
        if self.holder(key.place.slot).observers.is_fenced {
            return self.rewrite_marked(key, put);
        }
        self.commit(Change::Put { key: *key, put })
    }

    fn rewrite_marked(&mut self, key: &Key<'_>, Put { value, fields }: Put<'_>) -> Result<bool, NoRoom> {
        let mut bytes = std::mem::take(&mut self.block);
        let Marks { version, tags, .. } = self.peek_stored(key).map(|item| item.record.marks()).unwrap_or_default();
        let block = Marks { version, tags, ..Marks::default() }.write(&mut bytes);
        let result = self.commit(Change::Put { key: *key, put: Put { value, fields: Fields { block, ..fields } } });
        self.block = bytes;
        result
    }

    /// Applies a change on a core that uses fences or is about to store its first mark.
    pub(super) fn apply_fenced(&mut self, change: &Change<'_>) -> Result<bool, NoRoom> {
        if self.cold_read.is_overlay {
            // The command ran on a temporary copy of the item (see `overlay`). Discard its change, since the key may
            // belong to another core by now.
            return Ok(true);
        }
        let (key, slot) = (change.key(), change.key().place.slot);
        let (holder, shard) = self.fenced(key);
        if holder.has_bans {
            holder.remove_if_banned(shard, key);
        }
        if change.is_visible() || matches!(change, Change::Mark { block, .. } if is_outdated(Marks::of(*block))) {
            holder.observers.fences[shard].void(key);
        }
        let before = holder.shards[shard].store.peek(key, 0).and_then(|item| version_of(item.record));
        let result = self.apply_observed(change);
        let Shards { shards, observers, has_bans, .. } = self.holder_mut(slot);
        if before.is_some() || *has_bans {
            let (fences, item) = (&mut observers.fences[shard], shards[shard].store.peek(key, 0));
            item.iter().for_each(|item| fences.bans.renew(key, item.record));
            if let Some(version) = before.filter(|_| item.and_then(|item| version_of(item.record)) < before) {
                fences.add_tombstone(key, version, observers.clock_ms);
            }
        }
        result
    }

    /// Exempts an item loaded from the SSD or a file from earlier bans.
    pub(super) fn note_arrival(&mut self, shard: usize, key: &Key<'_>) {
        self.use_fences();
        if let Some(item) = self.shards[shard].store.peek(key, 0) {
            self.observers.fences[shard].bans.renew(key, item.record);
        }
    }

    /// Routes every change on this core through the fences from now on.
    pub fn use_fences(&mut self) {
        self.observers.use_fences();
    }

    /// Sizes the fences according to the memory limit.
    pub(super) fn size_fences(&mut self) {
        let count_max = (self.memory.limit() / BYTES_PER_TOMBSTONE) as usize / self.owners.len();
        self.observers.fences.iter_mut().for_each(|fences| fences.count_max = count_max);
    }

    /// Does a bounded amount of maintenance. Returns true if more is due.
    pub(super) fn maintain_fences(&mut self) -> bool {
        let now_ms = self.observers.clock_ms;
        let more = self.observers.fences.iter_mut().fold(false, |more, fences| fences.expire(now_ms) | more);
        (self.has_bans && self.sweep_bans()) | more
    }

    /// When `maintain_fences` is next due, in Unix milliseconds.
    pub(super) fn next_fence_ms(&self) -> Option<u64> {
        let sweep_ms = self.has_bans.then_some(self.now_ms + 1);
        self.observers.fences.iter().filter_map(Fences::next_lease_end_ms).chain(sweep_ms).min()
    }

    /// Grants a lease on a key, replacing any existing one, and returns its token.
    pub fn grant_lease(&mut self, key: &Key<'_>, until_ms: u64, holder: Box<dyn Any + Send>) -> u64 {
        let now_ms = self.now_ms;
        self.fences_mut(key).grant(key, [now_ms, until_ms], holder)
    }

    /// True if the leases of the key's shard have reached their memory limit.
    pub fn has_many_leases(&self, key: &Key<'_>) -> bool {
        self.fences(key).is_crowded()
    }

    /// The lease of a key, if it may still fill a value with these tags.
    pub fn lease(&self, key: &Key<'_>, tags: &[Tag]) -> Option<&Lease> {
        self.fences(key).lease(key, tags, self.now_ms)
    }

    /// Replaces the holder of a key's lease, keeping its token and end time.
    pub fn set_lease_holder(&mut self, key: &Key<'_>, holder: Box<dyn Any + Send>) {
        self.fences_mut(key).set_holder(key, holder);
    }

    /// Ends and returns a key's lease, valid or not, if it matches `is_it`.
    pub fn end_lease_if(&mut self, key: &Key<'_>, is_it: impl FnOnce(&Lease) -> bool) -> Option<Lease> {
        self.fences_mut(key).end_lease_if(key, is_it)
    }

    /// Ends all leases and forgets all cached missing rows, on this core and borrowed ones. Used when any key may have
    /// changed without these fences seeing it, for example on another server.
    pub fn end_leases(&mut self) {
        self.for_each_held(|shards| {
            for fences in &mut shards.observers.fences {
                shards.databases.iter().for_each(|keyspace| fences.void_all(*keyspace));
            }
        });
    }

    /// The lowest version that a write to this key must carry. With `has_lease`, the bound from tombstones evicted
    /// early is skipped: a removal of the key would have ended the lease.
    pub fn version_min(&self, key: &Key<'_>, has_lease: bool) -> u64 {
        // An expired item that is still stored has not left its tombstone yet.
        let own = self.shard(key.place.slot).store.peek(key, 0).and_then(|item| version_of(item.record));
        let fences = self.fences(key);
        let floor = own.unwrap_or_else(|| if has_lease { 0 } else { fences.floor(key, self.observers.clock_ms) });
        floor.max(fences.tombstone(key))
    }

    /// Ends a key's lease and rejects versions below `version` from now on.
    pub fn add_tombstone(&mut self, key: &Key<'_>, version: u64) {
        let now_ms = self.observers.clock_ms;
        self.fences_mut(key).void(key);
        self.fences_mut(key).add_tombstone(key, version, now_ms);
    }

    /// Propagates a Pinion-only command for a keyspace.
    pub fn propagate_pinion_command(&mut self, keyspace: Keyspace, args: &[&[u8]]) {
        self.gather_journals();
        if let Some(journal) = &mut self.observers.journal {
            journal.begin(database_of(&self.databases, keyspace), self.source.group.number);
            journal.push_pinion_only(args);
        }
    }

    /// Records that the database has no row for a key.
    pub fn note_absence(&mut self, key: &Key<'_>, fill: Fill, until_ms: u64) {
        self.fences_mut(key).note_absence(key, fill, until_ms);
    }

    /// The fill that found no row for a key, unless the key or one of these tags has been invalidated since.
    pub fn absence(&self, key: &Key<'_>, tags: &[Tag]) -> Option<Fill> {
        self.fences(key).absence(key, tags)
    }

    /// Applies a change on behalf of the server, not a client.
    pub fn commit_as_server(&mut self, change: Change<'_>) -> Result<bool, NoRoom> {
        let source = std::mem::take(&mut self.source);
        let result = self.commit(change);
        self.source = source;
        result
    }

    /// Drops the item, lease and absence of a key that changed elsewhere, and invalidates it for tracking clients.
    pub fn invalidate(&mut self, key: &Key<'_>) {
        if self.commit_as_server(Change::Remove { key: *key }) != Ok(true) {
            let (holder, shard) = self.fenced(key);
            holder.observers.touch_watched(shard, key);
            holder.observers.invalidate(shard, key, EventSource::default().client);
        }
    }

    /// Sends an invalidation to the tracking clients that read a key. For values that are not stored, whose expiry
    /// would never trigger one.
    pub fn untrack_key(&mut self, key: &Key<'_>) {
        let (holder, shard) = self.fenced(key);
        holder.observers.untrack_key(shard, key);
    }

    pub(super) fn fences(&self, key: &Key<'_>) -> &Fences {
        let holder = self.holder(key.place.slot);
        &holder.observers.fences[holder.index_of(key.place.slot)]
    }

    fn fences_mut(&mut self, key: &Key<'_>) -> &mut Fences {
        let (holder, shard) = self.fenced(key);
        &mut holder.observers.fences[shard]
    }

    /// Enables fences on the core that holds `key`. Returns that core's data and the shard index.
    fn fenced(&mut self, key: &Key<'_>) -> (&mut Shards, usize) {
        let holder = self.holder_mut(key.place.slot);
        holder.use_fences();
        let shard = holder.index_of(key.place.slot);
        (holder, shard)
    }
}

/// True if the item was just marked stale and no client has claimed the refresh.
fn is_outdated(marks: Marks<'_>) -> bool {
    marks.is_stale && !marks.is_claimed
}
