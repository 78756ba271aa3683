//! Adds, drops and builds secondary indexes, and keeps their memory charged (see `changes::indexes`).
//!
//! A new index is built in steps, from the keys in memory and on the SSD. Changes update it meanwhile as they would
//! later. The keys that it finds on the SSD are promoted, and never return there.

use std::sync::Arc;

use item::{Key, Keyspace};
use l1::{Item, NoRoom, Put, Stored};
use l2::Step;

use super::{Busy, Shards};
use crate::changes::{
    Build, Change, Index, IndexPart, IndexUpdate, Installed, ItemSource, Items, QueryCounts, ShardIndex, database_of,
};
use crate::cores::CoreSet;
use crate::rdb;
use crate::stepper::{BYTES_PER_WORK, LOOKUP_WORK};
use crate::values::Type;

/// The work of one step of a build.
const BUILD_WORK: usize = 1024;
/// A build scans this many keys at a time.
const SCANNED_KEYS: usize = 64;
/// A build waits for at most this many reads from the SSD per shard.
const AWAITED_MAX: usize = 8;
/// A build reads a key this often if the disk is too slow, or the key finds no room.
const READS_MAX: u8 = 16;
/// The uses that keep an item under any eviction policy: the highest `Tuning::promotion_threshold`.
const USES: usize = 3;
/// About what a document takes in memory besides its key and value.
const ENTRY_BYTES: usize = 200;

/// The size and use of an index.
#[derive(Clone, Debug)]
pub struct IndexReport {
    /// Its database.
    pub database: usize,
    /// Its name.
    pub name: Box<[u8]>,
    /// Its documents, including expired ones not yet removed.
    pub documents: u64,
    /// Its memory.
    pub bytes: u64,
    /// The shards in which it is being built.
    pub building_shards: u64,
    /// Its queries. They are the same on every core.
    pub queries: QueryCounts,
}

impl IndexReport {
    /// Adds the reports of another core.
    pub fn merge(total: &mut Vec<IndexReport>, more: &[IndexReport]) {
        // Cores list their indexes in the same order, unless one was created or dropped between their reports.
        for (at, index) in more.iter().enumerate() {
            let is_it = |known: &IndexReport| known.database == index.database && known.name == index.name;
            let at = if total.get(at).is_some_and(is_it) { Some(at) } else { total.iter().position(is_it) };
            match at.map(|at| &mut total[at]) {
                Some(known) => {
                    known.documents += index.documents;
                    known.bytes += index.bytes;
                    known.building_shards += index.building_shards;
                }
                None => total.push(index.clone()),
            }
        }
    }
}

impl Shards {
    /// The indexes of a keyspace, oldest first.
    pub fn indexes(&self, keyspace: Keyspace) -> impl Iterator<Item = &Arc<dyn Index>> {
        self.observers.indexes.list.iter().filter(move |it| it.keyspace == keyspace).map(|it| &it.index)
    }

    /// The indexes of all keyspaces.
    pub fn all_indexes(&self) -> impl ExactSizeIterator<Item = &dyn Index> {
        self.observers.indexes.list.iter().map(|it| &*it.index)
    }

    /// Adds an index on all held cores, in place of any with its name. `step_indexes` builds it.
    pub fn add_index(&mut self, keyspace: Keyspace, index: &Arc<dyn Index>) {
        self.for_each_held(|shards| shards.add_own_index(keyspace, index));
    }

    fn add_own_index(&mut self, keyspace: Keyspace, index: &Arc<dyn Index>) {
        let new_shard = |shard: &super::Shard| {
            let mut part = Arc::clone(index).new_part(self.memory.policy().evicts_all_keys());
            let wants_walk = !self.observers.tiers.is_empty();
            let cursor = (shard.store.len(keyspace) > 0).then_some(0);
            let build = (cursor.is_some() || wants_walk).then(|| Build { cursor, wants_walk, ..Build::default() });
            if build.is_none() {
                part.end_build();
            }
            ShardIndex { part, build: build.map(Box::new) }
        };
        let (parts, coverage) = (self.shards.iter().map(new_shard).collect(), index.coverage().clone());
        let indexes = &mut self.observers.indexes;
        indexes.retire(|it| it.keyspace == keyspace && it.index.name() == index.name());
        indexes.decompressor.dictionaries = self.decompressor.dictionaries.clone();
        indexes.list.push(Installed {
            keyspace,
            index: Arc::clone(index),
            coverage,
            shards: parts,
            ssd_bytes: 0,
            has_work: true,
        });
        self.recount_indexes();
    }

    /// Runs a flush of this core's keys that keeps the definitions of their indexes.
    pub(super) fn keeping_indexes(&mut self, keyspace: Keyspace, flush: impl FnOnce(&mut Shards)) {
        let indexes = Vec::from_iter(self.indexes(keyspace).cloned());
        flush(self);
        indexes.iter().for_each(|index| self.add_own_index(keyspace, index));
    }

    /// Drops an index on all held cores.
    pub fn drop_index(&mut self, index: &dyn Index) {
        self.for_each_held(|shards| {
            shards.observers.indexes.retire(|it| std::ptr::addr_eq(&*it.index, index));
            shards.recount_indexes();
        });
    }

    /// Passes all keys in memory to an index again, on all held cores.
    pub fn rebuild_index(&mut self, index: &dyn Index) {
        self.for_each_held(|shards| {
            let indexes = &mut shards.observers.indexes;
            for installed in indexes.list.iter_mut().filter(|it| std::ptr::addr_eq(&*it.index, index)) {
                installed.shards.iter_mut().for_each(|shard| shard.build.get_or_insert_default().cursor = Some(0));
                (installed.has_work, indexes.has_work) = (true, true);
            }
        });
    }

    /// Calls `each` with the parts of an index on all held cores. Returns the cores on which it then has work, or
    /// `None` if it has been dropped.
    pub fn visit_index(
        &mut self,
        index: &dyn Index,
        each: &mut dyn FnMut(&mut dyn IndexPart, &Items<'_>),
    ) -> Option<CoreSet> {
        let mut working = None;
        self.for_each_held(|held| {
            let Shards { shards, observers, routing, core, .. } = held;
            let indexes = &mut *observers.indexes;
            let Some(installed) = indexes.list.iter_mut().find(|it| std::ptr::addr_eq(&*it.index, index)) else {
                return;
            };
            for (at, ShardIndex { part, build }) in installed.shards.iter_mut().enumerate() {
                let (source, bans) = (ItemSource::Store(&shards[at].store), &observers.fences[at].bans);
                indexes.held_bytes -= part.held_bytes();
                each(&mut **part, &Items { source, bans, keyspace: installed.keyspace, routing: *routing });
                indexes.held_bytes += part.held_bytes();
                installed.has_work |= part.has_work() || build.is_some();
            }
            indexes.has_work |= installed.has_work;
            let cores: CoreSet = working.unwrap_or_default();
            working = Some(if installed.has_work { cores.with(*core) } else { cores });
            held.charge_indexes();
        });
        working
    }

    /// False if `step_indexes` has nothing to do.
    #[inline]
    pub fn has_index_work(&self) -> bool {
        self.observers.indexes.has_work
    }

    /// Does one step of a query, a build or the freeing of an index on this core. Returns the cores on which a query
    /// can now continue, or `None` if no step is possible now.
    pub fn step_indexes(&mut self) -> Option<CoreSet> {
        let (indexes, shard_count) = (&mut self.observers.indexes, self.shards.len());
        let (first, count) = (indexes.turn, indexes.list.len());
        indexes.turn = indexes.turn.wrapping_add(1);
        let mut woken = self.free_retired_part().then(CoreSet::default);
        for at in (0..count).map(|offset| first.wrapping_add(offset) % count) {
            if !self.observers.indexes.list[at].has_work {
                continue;
            }
            let mut turns = (0..shard_count).map(|offset| (first / count).wrapping_add(offset) % shard_count);
            if let Some(cores) = turns.find_map(|shard| self.step_part(at, shard)) {
                woken = Some(cores);
                break;
            }
            let installed = &mut self.observers.indexes.list[at];
            installed.has_work = installed.shards.iter().any(|shard| shard.build.is_some());
        }
        let indexes = &mut self.observers.indexes;
        indexes.has_work = woken.is_some() || indexes.list.iter().any(|it| it.has_work);
        self.charge_indexes();
        self.refresh_compression();
        woken
    }

    /// Does up to `steps` steps of building an index, on any of the held cores.
    pub fn build_index(&mut self, index: &dyn Index, mut steps: usize) {
        self.for_each_held(|shards| {
            let at = shards.observers.indexes.list.iter().position(|it| std::ptr::addr_eq(&*it.index, index));
            for (at, shard) in at.into_iter().flat_map(|at| std::iter::repeat(at).zip(0..)).take(shards.shards.len()) {
                steps -= (0..steps).take_while(|_| shards.step_build(at, shard)).count();
            }
        });
    }

    /// True if a held core cannot continue building an index for lack of memory.
    pub fn lacks_room_for_index(&mut self, index: &dyn Index) -> bool {
        let mut lacks_room = false;
        self.for_each_held(|shards| {
            let mut own = shards.observers.indexes.list.iter().filter(|it| std::ptr::addr_eq(&*it.index, index));
            lacks_room |= own.any(|it| it.shards.iter().any(|it| it.build.is_some()) && !shards.has_room_to_build(it));
        });
        lacks_room
    }

    /// The item of a key in memory, even if it has expired or is banned.
    pub fn stored_item(&self, key: &Key<'_>) -> Option<Item<'_>> {
        self.shard(key.place.slot).store.read(key, 0)
    }

    /// Propagates a command that has changed the indexes of a keyspace, and counts it as a change.
    pub fn propagate_index_change(&mut self, keyspace: Keyspace, args: &[&[u8]]) {
        self.shard_mut(0).count_change();
        self.journal_for_all(Some(database_of(&self.databases, keyspace)), args);
    }

    /// This core's part of each index.
    pub fn index_reports(&self) -> Vec<IndexReport> {
        let report = |it: &Installed| IndexReport {
            database: database_of(&self.databases, it.keyspace),
            name: it.index.name().into(),
            documents: it.shards.iter().map(|shard| shard.part.document_count() as u64).sum(),
            bytes: it.shards.iter().map(|shard| shard.part.held_bytes() as u64).sum(),
            building_shards: it.shards.iter().filter(|shard| shard.build.is_some()).count() as u64,
            queries: it.index.queries(),
        };
        self.observers.indexes.list.iter().map(report).collect()
    }

    /// Appends the definitions of all indexes, as a snapshot has them.
    pub(super) fn save_indexes(&self, into: &mut Vec<u8>) {
        for installed in &self.observers.indexes.list {
            rdb::write_index(database_of(&self.databases, installed.keyspace), &installed.index.save(), into);
        }
    }

    /// Applies a change to a local shard and its indexes.
    #[inline]
    pub(super) fn commit_indexed(&mut self, shard: usize, change: &Change<'_>) -> Result<bool, NoRoom> {
        let is_indexed = self.before_index_change(shard, change.key());
        let result = self.shards[shard].commit(&mut self.memory, change);
        let result = if result.is_err() { self.commit_again(shard, change) } else { result };
        if is_indexed {
            let update = match change {
                Change::Expire { .. } | Change::SetCas { .. } | Change::Mark { .. } | Change::MarkEdited { .. } => {
                    IndexUpdate::Expiry
                }
                _ if result == Ok(true) => IndexUpdate::Value,
                _ => IndexUpdate::Refresh,
            };
            self.update_indexes(shard, change.key(), update);
        }
        result
    }

    /// Stores an item in a local shard and its indexes.
    pub(super) fn put_indexed(&mut self, shard: usize, key: &Key<'_>, put: &Put<'_>) -> Result<(), NoRoom> {
        let is_indexed = self.before_index_change(shard, key);
        let result = self.shards[shard].put(&mut self.memory, key, put);
        if is_indexed {
            self.update_indexes(shard, key, IndexUpdate::Value);
        }
        result
    }

    /// Removes an item from a local shard and its indexes.
    pub(super) fn remove_indexed(&mut self, shard: usize, key: &Key<'_>) {
        let is_indexed = self.before_index_change(shard, key);
        self.shards[shard].store.remove(&mut self.memory, key);
        if is_indexed {
            self.update_indexes(shard, key, IndexUpdate::Value);
        }
    }

    /// Lets running queries read an item that is about to change. Returns true if `update_indexes` has to follow.
    #[inline]
    pub(super) fn before_index_change(&mut self, shard: usize, key: &Key<'_>) -> bool {
        let is_covered = self.observers.indexes.may_cover(key.bytes);
        if is_covered {
            self.tell_indexes(shard, key);
        }
        is_covered
    }

    #[inline(never)]
    fn tell_indexes(&mut self, shard: usize, key: &Key<'_>) {
        let (source, bans) = (ItemSource::Store(&self.shards[shard].store), &self.observers.fences[shard].bans);
        let items = Items { source, bans, keyspace: key.keyspace, routing: self.routing };
        self.observers.indexes.for_parts_of(shard, key, |part| part.before_change(key, &items));
    }

    #[inline(never)]
    fn update_indexes(&mut self, shard: usize, key: &Key<'_>, update: IndexUpdate) {
        let item = self.shards[shard].store.read(key, 0);
        self.observers.indexes.grown_bytes = 0;
        self.observers.indexes.for_parts_of(shard, key, |part| _ = part.update(key, item.as_ref(), update));
        self.charge_indexes();
    }

    /// Makes the memory limit count the indexes as they are now.
    #[inline]
    pub(super) fn charge_indexes(&mut self) {
        self.memory.charge_secondary_indexes(self.observers.indexes.held_bytes as u64);
    }

    /// Like `make_room`, for a write that may also have made the indexes grow.
    #[inline]
    pub(super) fn make_room_with_indexes(&mut self, written_bytes: usize) {
        let grown_bytes = std::mem::take(&mut self.observers.indexes.grown_bytes);
        self.make_room(written_bytes + grown_bytes);
    }

    pub(super) fn recount_indexes(&mut self) {
        self.observers.indexes.recount();
        self.observers.recount();
        self.charge_indexes();
    }

    fn free_retired_part(&mut self) -> bool {
        let indexes = &mut self.observers.indexes;
        let Some(mut part) = indexes.retired.pop() else { return false };
        indexes.held_bytes -= part.held_bytes();
        if part.free_some() {
            indexes.held_bytes += part.held_bytes();
            indexes.retired.push(part);
        }
        true
    }

    /// Does a step of the queries of a part, and one of its build. `None` if neither can.
    fn step_part(&mut self, at: usize, shard: usize) -> Option<CoreSet> {
        let (source, bans) = (ItemSource::Store(&self.shards[shard].store), &self.observers.fences[shard].bans);
        let installed = &mut self.observers.indexes.list[at];
        let items = Items { source, bans, keyspace: installed.keyspace, routing: self.routing };
        let part = &mut installed.shards[shard].part;
        let woken = part.has_work().then(|| part.step(&items));
        let has_built = self.step_build(at, shard);
        woken.or(has_built.then(CoreSet::default))
    }

    /// Documents from the SSD that cannot all fit would evict each other, and so be lost. They stay there instead.
    /// A build continues after writes are refused, so that a full server can rebuild its indexes after a restart.
    fn has_room_to_build(&self, installed: &Installed) -> bool {
        installed.ssd_bytes <= self.memory.even_limit() && (self.is_replica || !self.memory.is_exhausted())
    }

    /// Returns false if the build has ended, or has to wait.
    fn step_build(&mut self, at: usize, shard: usize) -> bool {
        // A suspended script must not see evictions.
        if self.observers.indexes.list[at].shards[shard].build.is_none() || self.busy != Busy::No {
            return false;
        }
        if !self.has_room_to_build(&self.observers.indexes.list[at]) {
            return false;
        }
        let mut build = self.observers.indexes.list[at].shards[shard].build.take().unwrap_or_default();
        let has_advanced = match build.cursor.is_some() || !build.found.is_empty() {
            true => self.build_from_memory(at, shard, &mut build),
            false => self.build_from_ssd(at, shard, &mut build),
        };
        let has_ended = build.cursor.is_none() && build.found.is_empty() && build.awaited.is_empty();
        let shard_index = &mut self.observers.indexes.list[at].shards[shard];
        match has_ended && !build.is_walking() {
            true => shard_index.part.end_build(),
            false => shard_index.build = Some(build),
        }
        let installed = &mut self.observers.indexes.list[at];
        if installed.shards.iter().all(|shard| shard.build.is_none()) {
            installed.ssd_bytes = 0;
        }
        self.charge_indexes();
        self.refresh_compression();
        if !self.are_writes_paused {
            self.make_room_with_indexes(0);
        }
        has_advanced
    }

    fn build_from_memory(&mut self, at: usize, shard: usize, build: &mut Build) -> bool {
        let (store, bans, indexes) =
            (&self.shards[shard].store, &self.observers.fences[shard].bans, &mut *self.observers.indexes);
        let Installed { keyspace, coverage, shards, .. } = &mut indexes.list[at];
        let items = Items { source: ItemSource::Store(store), bans, keyspace: *keyspace, routing: self.routing };
        let (part, mut work) = (&mut shards[shard].part, 0);
        let before_bytes = part.held_bytes();
        while work < BUILD_WORK {
            if let Some(bytes) = build.found.pop() {
                let key = Key { keyspace: *keyspace, place: self.routing.place(&bytes), bytes: &bytes };
                part.before_change(&key, &items);
                work += LOOKUP_WORK + part.update(&key, store.read(&key, 0).as_ref(), IndexUpdate::Refresh);
            } else if let Some(cursor) = build.cursor {
                let next = store.scan(*keyspace, cursor, SCANNED_KEYS, |key, _| {
                    build.found.extend(coverage.has_key(key).then(|| key.into()));
                });
                (build.cursor, work) = (Some(next).filter(|next| *next != 0), work + 4 * SCANNED_KEYS);
            } else {
                break;
            }
        }
        indexes.held_bytes = indexes.held_bytes + part.held_bytes() - before_bytes;
        indexes.grown_bytes = part.held_bytes().saturating_sub(before_bytes);
        true
    }

    /// Returns false if it waits for the SSD.
    fn build_from_ssd(&mut self, at: usize, shard: usize, build: &mut Build) -> bool {
        // A load or a primary's command may be about to replace these keys, and a pause must not see them arrive.
        if self.is_loading || self.now_ms == 0 || self.are_writes_paused {
            return false;
        } else if build.is_walking() {
            return self.walk_ssd(at, shard, build);
        }
        let (keyspace, count) = (self.observers.indexes.list[at].keyspace, build.awaited.len());
        let mut next = build.awaited.split_off(count.saturating_sub(AWAITED_MAX));
        next.retain_mut(|(key, failures)| {
            let key = self.key_of(keyspace, key);
            let is_reading = self.fetch(&key, false);
            // One that a client has promoted before the index existed counts as used too.
            let has_failed = (0..USES).any(|_| self.get(&key).is_none()) && !is_reading && self.needs_ssd_read(&key);
            *failures += u8::from(has_failed);
            is_reading || has_failed && *failures < READS_MAX
        });
        build.awaited.append(&mut next);
        build.awaited.len() < count
    }

    /// Makes a document that has just come from the SSD count as used. Otherwise the next arrivals could evict it, and
    /// so delete it, before anything that can go to the SSD.
    pub(super) fn protect_document(&mut self, shard: usize, key: &Key<'_>) {
        let indexes = &self.observers.indexes;
        if indexes.may_cover(key.bytes) && self.shards[shard].store.peek(key, 0).is_some_and(|it| indexes.covers(&it)) {
            (0..USES).for_each(|_| _ = self.shards[shard].get(&mut self.memory, key, self.now_ms));
        }
    }

    /// Looks for more keys of an index that are only on the SSD. Returns false if it waits for a read.
    fn walk_ssd(&mut self, at: usize, shard: usize, build: &mut Build) -> bool {
        let (store, routing, now_ms) = (&self.shards[shard].store, self.routing, self.observers.clock_ms);
        let Installed { keyspace, coverage, ssd_bytes, .. } = &mut self.observers.indexes.list[at];
        let Some(tier) = self.observers.tiers.get_mut(shard) else {
            (build.walk, build.wants_walk, build.moved_below) = (None, false, None);
            return true;
        };
        let mut note = |l2::Item { record, value }: l2::Item<'_>| {
            let (key, value) = (record.key(), value.unwrap_or(record.value()));
            let is_covered = record.keyspace() == *keyspace
                && coverage.has_key(key)
                && Type::of_value(record.kind().class(), &Stored::Inline(value)) == Some(coverage.kind);
            if is_covered
                && store.peek(&Key { keyspace: *keyspace, place: routing.place(key), bytes: key }, 0).is_none()
            {
                *ssd_bytes += (key.len() + value.len() + ENTRY_BYTES) as u64;
                build.awaited.push((key.into(), 0));
            }
            value.len()
        };
        let mut work = 0;
        tier.moved.enter_scan(build.wants_walk, now_ms);
        if std::mem::take(&mut build.wants_walk) {
            tier.unwritten_large(now_ms).for_each(|large| _ = note(large.item()));
            (build.walk, build.moved_below, work) = (tier.walk_keys(keyspace.0, 0), Some(u64::MAX), 1);
        }
        while let Some(walk) = build.walk.as_mut().filter(|_| work < BUILD_WORK) {
            let bytes = match tier.step(walk, now_ms) {
                Step::Item(item) => note(item),
                Step::Large(large) => note(large.item()),
                Step::Outdated(_, bytes) | Step::Skipped(bytes) => bytes,
                Step::Waiting => break,
                Step::Done => {
                    // A walk covers one region.
                    build.walk = tier.walk_keys(keyspace.0, walk.position());
                    0
                }
            };
            work += LOOKUP_WORK + bytes / BYTES_PER_WORK;
        }
        while let Some(below) = build.moved_below.filter(|_| build.walk.is_none() && work < BUILD_WORK) {
            let moved = tier.moved.before(below);
            let covered = moved.filter(|(_, of, key)| of == keyspace && coverage.has_key(key));
            build.awaited.extend(covered.map(|(_, _, key)| (key.into(), 0)));
            (build.moved_below, work) = (moved.map(|(number, ..)| number), work + LOOKUP_WORK);
            if build.moved_below.is_none() {
                self.incomplete_scans += u64::from(tier.moved.has_overflowed() && tier.has_reclaimed());
                tier.moved.end_scan();
            }
        }
        work > 0
    }
}
