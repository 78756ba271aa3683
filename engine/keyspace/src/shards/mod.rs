//! All items of one core, by key, and the memory that its shards share.
//!
//! ```text
//! slot --fixed--> shard number --owners--> core, index among its shards
//! ```
//!
//! During a loan, operations on a key also find the shards of the borrowed cores (see `borrowed`).
//!
//! Invariants
//! - Every change goes through `commit`. A change that adds bytes then frees a proportional amount of memory if
//!   needed, but never by evicting its own key.
//! - All observers see every change, whichever core holds the shard (see `crate::changes`).
//! - Each database maps to one keyspace at any time, and no two databases share one.

mod bans;
mod borrowed;
mod cold_read;
mod collections;
mod compress;
mod copies;
mod copy;
mod cursors;
mod demotions;
mod fences;
mod indexes;
mod journal;
mod largest;
mod load;
mod local_expiries;
mod maintenance;
mod outbox;
mod owners;
mod prefetch;
mod room;
mod sampling;
mod shard;
mod slots;
mod snapshot;
mod spill;
mod ssd_scan;
mod ssd_transfer;
mod tiers;
mod waits;
mod walk;

use std::io;

use item::{Key, KeyPlace, Keyspace};
use l1::{Footprint, Item, LagHistogram, Memory, MemoryOptions, NoRoom, Put, Value};

use self::borrowed::Borrowed;
pub use self::borrowed::{BorrowedUse, Lendable};
pub use self::cold_read::ItemCopy;
use self::cold_read::{ColdRead, Doorkeeper};
use self::copies::Granted;
pub use self::copies::{CopyGrant, Epochs};
pub use self::indexes::IndexReport;
pub use self::largest::LargeKey;
use self::owners::Owner;
pub use self::owners::{MoveError, ShardStats, initial_owner};
pub use self::room::RemovalCounts;
pub use self::sampling::INDEX_BYTES_PER_ITEM;
use self::shard::Shard;
pub use self::slots::LargeExport;
pub use self::snapshot::SsdPart;
pub use self::spill::SpillCursor;
pub use self::ssd_scan::{SSD_CURSOR, SsdScan, SsdScanState};
use self::ssd_transfer::Pace;
pub use self::ssd_transfer::{LoadedKeys, Progress, UnsentSsdItems};
pub use self::tiers::{FinishedRead, ReadOutcome, SsdOptions, TierReport};
use crate::changes::{Change, Event, EventNames, EventSource, Fences, Group, Observers, SerialPosition};
use crate::cores::CoreId;
use crate::random::Random;
use crate::route::{self, DATABASE_COUNT, Routing, SLOT_COUNT, SlotMap};

/// All data of a core.
pub struct Shards {
    core: CoreId,
    core_count: usize,
    /// The owner of each shard, by shard number; identical on every core.
    owners: Box<[Owner]>,
    /// Shard moves so far, between any cores; identical on every core.
    moves: u64,
    /// The local shards, in order.
    shards: Vec<Shard>,
    /// The observers of this core's keys, with the notifications, snapshot and journal that they collect.
    pub observers: Observers,
    /// The copies of this core's keys on other cores.
    granted: Granted,
    /// An item that reads see although it is not in memory.
    cold_read: ColdRead,
    doorkeeper: Doorkeeper,
    /// Tells `memory` of the evicted values that a tier takes over.
    handover: l1::Handover,
    /// The lookups in the SSD tiers so far.
    lookup_count: u64,
    /// The scans that may have missed keys of the SSD, since this was last taken.
    pub incomplete_scans: u64,
    decompressor: compression::Decompressor,
    /// Compression is on, or has been.
    has_compression: bool,
    /// The dictionaries that the keys of the current load may name.
    named_dictionaries: Vec<std::sync::Arc<compression::Dictionary>>,
    /// Banned items may be in memory on this core or a borrowed one, so reads take the slow path. Also set while
    /// `substitutes` is in use, which needs the same path.
    has_bans: bool,
    /// Copies that the current command sees instead of the stored items of these keys.
    substitutes: hashbrown::HashMap<u64, Option<cold_read::Substitute>>,
    /// A reusable buffer for encoding an item's marks as a record's extension block.
    block: Vec<u8>,
    /// Items read from the SSD for which memory had no room.
    failed_promotions: u64,
    /// Items that were meant for the SSD tier of a server that has none.
    skipped_ssd_items: u64,
    /// See `TierReport::transfer_drops`.
    pub transfer_drops: u64,
    /// A database has been flushed since startup, as it is before a full sync or a restore.
    has_flushed: bool,
    ssd_options: SsdOptions,
    /// Limits how fast the SSD is read for snapshots, replicas and migrations.
    pace: Pace,
    /// Limits the large values that are read from the SSD at once.
    read_budget: l2::ReadBudget,
    /// The data borrowed for the current command.
    borrowed: Vec<Borrowed>,
    /// Keys that borrowers accessed, to be counted by this core.
    borrowed_uses: Vec<BorrowedUse>,
    memory: Memory,
    /// Since when an SSD tier has been behind with its writes, in Unix milliseconds.
    ssd_behind_since_ms: Option<u64>,
    /// Background eviction waits, because a snapshot or unsent replies would keep the evicted values, or because of a
    /// shutdown.
    pub is_eviction_held: bool,
    /// With an SSD tier: a snapshot or an AOF is being loaded, which pauses while the tier is behind.
    pub is_loading: bool,
    routing: Routing,
    random: Random,
    /// The keyspace of each database.
    databases: [Keyspace; DATABASE_COUNT],
    /// The time of this tick, in Unix milliseconds.
    now_ms: u64,
    /// When active expiry was turned off, if it is off. Its clock is frozen at that time.
    expiry_stopped_at_ms: Option<u64>,
    /// When memcached's delayed flush is due, in Unix milliseconds.
    flush_at_ms: Option<u64>,
    /// Disk operations for these shards are in flight, so no shard may move.
    is_disk_busy: bool,
    /// While these shards are lent: the keys on which their core has queued requests until the SSD has been read.
    pub awaited_reads: hashbrown::HashSet<u64>,
    /// How an unfinished script affects other commands on this data.
    busy: Busy,
    /// The data follows a primary, which alone decides what expires.
    is_replica: bool,
    /// See `set_writes_paused`.
    are_writes_paused: bool,
    is_stream_full: bool,
    /// The journal continues the file that is being loaded.
    is_loading_base: bool,
    /// The last CAS number issued.
    last_cas: u64,
    removal_counts: RemovalCounts,
    /// Samples what this core does, also to borrowed keys.
    pub sampler: crate::sample::Sampler,
    /// The source of the current changes.
    source: EventSource,
    /// New commands join the current group of changes instead of starting their own, as inside EXEC.
    is_grouped: bool,
    /// The position of the next changes in the order of all cores, and whether other cores have parts of their command.
    position: SerialPosition,
    is_part: bool,
    /// The number of groups started on this core.
    groups: u64,
    /// The next change moves or copies another key's value, and the caller propagates that itself.
    is_transfer: bool,
}

/// How commands are handled while an unfinished script is using their data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Busy {
    /// No script is using the data.
    #[default]
    No,
    /// Commands wait.
    Held,
    /// Commands fail with `-BUSY`.
    Refused,
}

impl Shards {
    /// Creates the empty shards of `core`, one of `core_count`. `count` is the number of shards on all cores.
    pub fn new(
        count: usize,
        [core, core_count]: [usize; 2],
        routing: Routing,
        memory: MemoryOptions,
    ) -> io::Result<Shards> {
        assert!((1..=usize::from(SLOT_COUNT)).contains(&count), "a shard owns at least one slot");
        assert!(core < core_count && core_count <= count, "each core has a shard");
        let shards = owners::initial_shards(count, core, core_count, routing);
        let mut shards = Shards {
            core: CoreId(core as u16),
            core_count,
            owners: owners::initial_owners(count, core_count),
            moves: 0,
            observers: Observers::new(shards.len()),
            shards,
            granted: Granted::new(core_count),
            cold_read: ColdRead::default(),
            doorkeeper: Doorkeeper::idle(),
            handover: l1::Handover::default(),
            incomplete_scans: 0,
            lookup_count: 0,
            decompressor: Default::default(),
            has_compression: false,
            named_dictionaries: Vec::new(),
            has_bans: false,
            sampler: Default::default(),
            substitutes: hashbrown::HashMap::new(),
            block: Vec::new(),
            failed_promotions: 0,
            skipped_ssd_items: 0,
            transfer_drops: 0,
            has_flushed: false,
            ssd_options: SsdOptions::default(),
            pace: Pace::default(),
            read_budget: l2::ReadBudget::default(),
            borrowed: Vec::new(),
            borrowed_uses: Vec::new(),
            ssd_behind_since_ms: None,
            is_eviction_held: false,
            is_loading: false,
            memory: Memory::new(memory)?,
            routing,
            random: Random::new(routing.seed.wrapping_add(core as u64)),
            databases: std::array::from_fn(|database| Keyspace(database as u16)),
            now_ms: 0,
            expiry_stopped_at_ms: None,
            flush_at_ms: None,
            is_disk_busy: false,
            awaited_reads: hashbrown::HashSet::new(),
            busy: Busy::No,
            is_replica: false,
            are_writes_paused: false,
            is_stream_full: false,
            is_loading_base: false,
            last_cas: 0,
            removal_counts: RemovalCounts::default(),
            source: EventSource::default(),
            is_grouped: false,
            position: SerialPosition::default(),
            is_part: false,
            groups: 0,
            is_transfer: false,
        };
        shards.size_fences();
        Ok(shards)
    }

    /// Sets the time of a new tick on all held cores.
    #[inline]
    pub fn begin_tick(&mut self, now_ms: u64) {
        (self.now_ms, self.observers.clock_ms) = (now_ms, now_ms);
        if self.flush_at_ms.is_some() | self.observers.is_recorded() | !self.borrowed.is_empty() {
            self.begin_tick_slow();
        }
    }

    #[cold]
    fn begin_tick_slow(&mut self) {
        // Until a command starts, the server is the source of any change.
        self.source = EventSource::default();
        let now_ms = self.now_ms;
        self.for_each_held(|shards| {
            shards.now_ms = now_ms;
            shards.flush_if_due();
        });
    }

    /// Runs the delayed flush if it is due. It also removes items stored after it was requested.
    fn flush_if_due(&mut self) {
        if self.flush_at_ms.is_some_and(|at_ms| at_ms <= self.now_ms) {
            // Each core flushes on its own clock. Replicas get only the removals of the keys, so the indexes stay.
            self.journal_own_flush(DELAYED_FLUSH_DATABASE);
            let keyspace = self.databases[DELAYED_FLUSH_DATABASE];
            self.keeping_indexes(keyspace, |it| it.clear_own(DELAYED_FLUSH_DATABASE, &EventSource::default(), 0));
            self.set_own_flush_at_ms(None);
        }
    }

    /// Starts a client's command. Its changes form a new group (an atomic unit for observers), or join the current one
    /// after `hold_group(true)`.
    pub fn begin_group(&mut self, client: u64, names: EventNames) {
        if !self.borrowed.is_empty() {
            self.gather_journals();
        }
        let group = if self.is_grouped {
            self.source.group
        } else {
            self.groups += 1;
            let number = self.groups * self.core_count as u64 + u64::from(self.core.0);
            Group { number, cores: self.held_cores() }
        };
        self.source = EventSource { client, names, group, is_invisible: false };
    }

    /// Sets whether further commands join the current group of changes instead of starting their own, as inside EXEC.
    pub fn hold_group(&mut self, is_held: bool) {
        self.is_grouped = is_held;
    }

    /// The group of the current changes.
    pub fn group(&self) -> Group {
        self.source.group
    }

    /// Makes `group`, saved earlier, the current group of changes again. Further commands join it.
    pub fn resume_group(&mut self, group: Group) {
        self.source.group = group;
        self.is_grouped = true;
    }

    /// Undoes `resume_group`. The changes of the group so far stay in this core's journal.
    pub fn suspend_group(&mut self) {
        self.gather_journals();
        self.is_grouped = false;
    }

    /// Flags the data of this core and all borrowed ones as in use by an unfinished script, or as free. Borrowed data
    /// keeps the flag after it is returned to its owner.
    pub fn set_busy(&mut self, busy: Busy) {
        self.for_each_held(|shards| shards.busy = busy);
    }

    /// Sets whether the data on all held cores follows a primary. A replica expires only what its own clients write.
    pub fn set_replica(&mut self, is_replica: bool) {
        self.end_leases();
        if self.is_replica {
            self.raise_cas(0, self.now_ms);
        }
        self.for_each_held(|shards| {
            shards.is_replica = is_replica;
            shards.memory.keep_expired(is_replica);
            if is_replica {
                // A replica runs no delayed flush of its own.
                shards.set_own_flush_at_ms(None);
            } else {
                shards.shards.iter_mut().for_each(|shard| shard.local_expiries = Default::default());
            }
        });
    }

    /// True if the data follows a primary.
    #[inline]
    pub fn is_replica(&self) -> bool {
        self.is_replica
    }

    /// Overrides the time on all held cores until the next tick or call.
    pub fn set_time(&mut self, now_ms: u64) {
        self.for_each_held(|shards| shards.now_ms = now_ms);
    }

    /// Whether an unfinished script is using the data of this core or a borrowed one.
    #[inline]
    pub fn busy(&self) -> Busy {
        self.borrowed.iter().fold(self.busy, |busy, lender| busy.max(lender.shards.busy))
    }

    /// True while all commands join one group.
    #[inline]
    pub fn is_group_held(&self) -> bool {
        self.is_grouped
    }

    /// Adds a watcher to `key` and returns its change count.
    pub fn watch(&mut self, key: &Key<'_>) -> u64 {
        let holder = self.holder_mut(key.place.slot);
        holder.observers.watch(holder.index_of(key.place.slot), key)
    }

    /// Removes a watcher from `key` and returns its change count.
    pub fn unwatch(&mut self, key: &Key<'_>) -> u64 {
        let holder = self.holder_mut(key.place.slot);
        holder.observers.unwatch(holder.index_of(key.place.slot), key)
    }

    /// The slot position and hash of `key`.
    #[inline]
    pub fn place(&self, key: &[u8]) -> KeyPlace {
        self.routing.place(key)
    }

    /// Builds a `Key`, computing its slot and hash.
    #[inline]
    pub fn key_of<'k>(&self, keyspace: Keyspace, bytes: &'k [u8]) -> Key<'k> {
        Key { keyspace, place: self.place(bytes), bytes }
    }

    /// The position of a key's slot.
    #[inline]
    pub fn slot(&self, key: &[u8]) -> u16 {
        self.routing.map.position(route::slot(key))
    }

    /// How slots are assigned to shards.
    pub fn slot_map(&self) -> SlotMap {
        self.routing.map
    }

    /// The current keyspace of `database`.
    #[inline]
    pub fn keyspace(&self, database: usize) -> Keyspace {
        self.databases[database]
    }

    /// Returns the item of `key` and counts an access for eviction.
    #[inline]
    pub fn get(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.has_cold_read() | self.has_bans {
            return self.get_slow(key);
        }
        self.get_stored(key)
    }

    /// Like `get`, for an item in memory.
    #[inline(never)]
    fn get_stored(&mut self, key: &Key<'_>) -> Option<Item<'_>> {
        let now_ms = self.now_ms;
        let holder = self.holder_mut(key.place.slot);
        let index = holder.index_of(key.place.slot);
        holder.shards[index].get(&mut holder.memory, key, now_ms)
    }

    /// Returns the item of `key` without counting an access.
    #[inline]
    pub fn peek(&self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.has_cold_read() | self.has_bans {
            return self.peek_slow(key, Shard::peek);
        }
        self.shard(key.place.slot).peek(key, self.now_ms)
    }

    /// Like `peek`, for callers that do not read the value of a string. It may still be compressed.
    #[inline]
    pub fn peek_stored(&self, key: &Key<'_>) -> Option<Item<'_>> {
        if self.has_cold_read() | self.has_bans {
            return self.peek_slow(key, Shard::peek_stored);
        }
        self.shard(key.place.slot).peek_stored(key, self.now_ms)
    }

    /// An item in memory that has expired, but has not been removed yet.
    pub fn peek_expired(&self, key: &Key<'_>) -> Option<Item<'_>> {
        let item = self.shard(key.place.slot).store().peek(key, 0);
        item.filter(|item| item.record.expires_at_ms().is_some_and(|at_ms| at_ms <= self.now_ms))
    }

    /// The memory use of an item, if it exists. Counts no access.
    pub fn footprint(&self, key: &Key<'_>) -> Option<Footprint> {
        self.shard(key.place.slot).store().footprint(key, self.now_ms).filter(|_| self.is_unbanned(key))
    }

    /// Whether a command modified part of the value since it was last stored whole.
    pub fn is_edited(&self, key: &Key<'_>) -> bool {
        self.shard(key.place.slot).store().is_edited(key, self.now_ms)
    }

    /// A lower bound on an item's idle time, in seconds.
    pub fn idle_s(&self, key: &Key<'_>) -> Option<u64> {
        self.shard(key.place.slot).store().idle_s(key, self.now_ms).filter(|_| self.is_unbanned(key))
    }

    /// Makes an item's idle time at most `idle_s`, and as close to it as the store can record.
    pub fn set_idle_s(&mut self, key: &Key<'_>, idle_s: u64) {
        let accessed_ms = self.now_ms.saturating_sub(idle_s.saturating_mul(1000));
        self.shard_mut(key.place.slot).store.backdate(key, accessed_ms);
    }

    /// Applies a change, and evicts for the memory that it has used. Returns true if an item changed.
    #[inline]
    pub fn commit(&mut self, change: Change<'_>) -> Result<bool, NoRoom> {
        if matches!(change, Change::MarkEdited { .. } | Change::Remove { .. } | Change::Release { .. }) {
            return self.apply(&change);
        }
        let slot = change.key().place.slot;
        let _visit = if self.is_borrowing() { self.visit_owner(slot) } else { None };
        self.holder_mut(slot).memory.pin(change.key());
        let has_changed = self.apply(&change)?;
        if has_changed && !self.holder(slot).memory.has_room() {
            self.make_room_after(&change);
        }
        Ok(has_changed)
    }

    /// Evicts and compacts in proportion to a change that has been applied.
    #[inline(never)]
    fn make_room_after(&mut self, change: &Change<'_>) {
        let key = change.key();
        let value_bytes = match change {
            Change::Put { put: Put { value: Value::Object(_), .. }, .. } => {
                self.footprint(key).map_or(0, |footprint| footprint.heap_bytes as usize)
            }
            Change::Put { put, .. } => put.value.len() + put.fields.block.bytes().len(),
            Change::Mark { block, .. } => block.bytes().len(),
            Change::Expire { .. } | Change::SetCas { .. } => 0,
            Change::Edit { edit, .. } if edit.op.adds() => edit.grown_bytes(),
            // An edit that drains data evicts nothing. The caller of an in-place write knows its growth.
            Change::Edit { .. }
            | Change::Write { .. }
            | Change::MarkEdited { .. }
            | Change::Remove { .. }
            | Change::Release { .. } => return,
        };
        self.holder_mut(key.place.slot).make_room_with_indexes(RECORD_BYTES + key.bytes.len() + value_bytes);
    }

    /// Applies a change, without pinning its key or evicting afterwards.
    #[inline]
    fn apply(&mut self, change: &Change<'_>) -> Result<bool, NoRoom> {
        // The commands of a primary run at time 0.
        let is_local_on_replica = self.is_replica && self.now_ms != 0;
        let result = if is_local_on_replica { self.apply_on_replica(change) } else { self.apply_unsampled(change) };
        if self.sampler.wants(change.key()) && result.is_ok() {
            self.sample_change(change);
        }
        result
    }

    #[inline]
    fn apply_unsampled(&mut self, change: &Change<'_>) -> Result<bool, NoRoom> {
        let slot = change.key().place.slot;
        let holder = self.holder_mut(slot);
        let shard = holder.index_of(slot);
        holder.granted.end(|| change.key().place.hash);
        if holder.observers.is_active() && !holder.observers.ignores(change.key().bytes) || change.has_marks() {
            let is_fenced = holder.observers.is_fenced || change.has_marks();
            return if is_fenced { self.apply_fenced(change) } else { self.apply_observed(change) };
        }
        let result = holder.shards[shard].commit(&mut holder.memory, change);
        if result.is_err() { holder.commit_again(shard, change) } else { result }
    }

    /// Applies a change and passes it to the observers.
    #[inline(never)]
    fn apply_observed(&mut self, change: &Change<'_>) -> Result<bool, NoRoom> {
        let (key, now_ms, source) = (change.key(), self.now_ms, self.source);
        let is_transfer = std::mem::take(&mut self.is_transfer);
        let holder = self.holder_mut(key.place.slot);
        let shard = holder.index_of(key.place.slot);
        if holder.snapshot().is_some() && (change.is_visible() || change.has_marks()) {
            holder.keep_for_snapshot(shard, key, matches!(change, Change::Put { .. } | Change::Remove { .. }));
        }
        let was_alive = holder.shards[shard].store().peek(key, 0).map(|item| item.is_alive(now_ms));
        // For observers, an expired item no longer exists.
        let was_expired = holder.observers.distinguishes_expiry() && was_alive == Some(false);
        let is_new = was_alive != Some(true);
        if !holder.observers.tiers.is_empty() && (is_transfer || !matches!(change, Change::Put { .. })) {
            holder.before_partial_change(shard, key, was_alive.is_some());
        }
        let has_changed = holder.commit_indexed(shard, change)?;
        if matches!(change, Change::Edit { .. }) {
            if !has_changed && holder.shards[shard].store.peek(key, 0).is_some() {
                // The edit matched no element and changed nothing.
                return Ok(false);
            }
            if is_new && !holder.observers.tiers.is_empty() {
                // The edit created the key. An older value may have been on the SSD and dropped, so report it as lost:
                // observers must not apply the edit on top of that value.
                holder.observers.note(shard, &Event::Lost(*key), &EventSource::default(), now_ms);
            }
        }
        if was_expired {
            holder.observers.note(shard, &Event::Expired(*key), &EventSource::default(), now_ms);
            holder.journal_removal(key);
        }
        let is_change = has_changed && !(was_expired && matches!(change, Change::Remove { .. }));
        // The item may be missing because it was evicted.
        let event = if is_change { Event::Changed(change) } else { Event::Lost(*key) };
        if is_change && is_new && matches!(change, Change::Put { .. } | Change::Edit { .. }) {
            holder.observers.note_new_key(key);
        }
        if is_change && holder.observers.is_journaled() && !is_transfer {
            holder.journal_change(shard, change, &source);
        }
        if is_change && holder.observers.unsent.is_some() {
            holder.record_for_migration(shard, change, source.names);
        }
        if is_change && holder.observers.has_recorder() && holder.note_object(shard, change, &source) {
            return Ok(true);
        }
        if is_change || is_new && !holder.observers.tiers.is_empty() {
            holder.observers.note(shard, &event, &source, now_ms);
        }
        if let Change::Edit { key, edit } = change
            && edit.outcome.get().is_gone
        {
            holder.observers.note(shard, &Event::Changed(&Change::Remove { key: *key }), &source, now_ms);
        }
        Ok(has_changed)
    }

    /// Retries a failed change for as long as memory can be freed without evicting for it.
    #[cold]
    fn commit_again(&mut self, shard: usize, change: &Change<'_>) -> Result<bool, NoRoom> {
        let mut result = Err(NoRoom);
        while result.is_err() && self.make_room_to_retry() {
            result = self.shards[shard].commit(&mut self.memory, change);
        }
        result
    }

    /// Swaps two databases on all held cores. Clients keep their selected database number.
    pub fn swap(&mut self, [a, b]: [usize; 2]) {
        self.end_leases();
        let (source, flush) = (self.source, self.next_flush());
        self.for_each_held(|shards| {
            shards.observers.swap_waiters([shards.databases[a], shards.databases[b]]);
            shards.touch_swapped([shards.databases[a], shards.databases[b]]);
            shards.granted.end_all();
            shards.databases.swap(a, b);
            // SWAPDB counts as one change, which the first shard records.
            if let Some(first) = shards.shards.iter_mut().find(|shard| shard.slots().contains(&0)) {
                first.count_change();
            }
            shards.observers.note_for_all(&Event::Swapped(&shards.databases), &source, shards.now_ms, flush);
        });
        let [a, b] = [a, b].map(|database| database.to_string());
        self.propagate_command(&[b"SWAPDB", a.as_bytes(), b.as_bytes()]);
    }

    /// Counts a change for each watched key that exists in one of two keyspaces that are swapped.
    fn touch_swapped(&mut self, keyspaces: [Keyspace; 2]) {
        if keyspaces[0] == keyspaces[1] {
            return;
        }
        for (keyspace, bytes) in self.observers.watched_in(keyspaces) {
            let key = self.key_of(keyspace, &bytes);
            if keyspaces.into_iter().any(|keyspace| self.peek_stored(&Key { keyspace, ..key }).is_some()) {
                self.observers.touch_watched(self.index_of(key.place.slot), &key);
            }
        }
    }

    /// Flushes a database on all held cores.
    pub fn clear(&mut self, database: usize) {
        self.clear_silently(database);
        self.flush_dictionaries(false);
        self.journal_for_all(Some(database), &[b"FLUSHDB"]);
    }

    /// Flushes all databases on all held cores.
    pub fn clear_all(&mut self) {
        (0..DATABASE_COUNT).for_each(|database| self.clear_silently(database));
        self.for_each_held(|shards| shards.observers.fences.iter_mut().for_each(Fences::forget_versions));
        self.flush_dictionaries(true);
        self.propagate_command(&[b"FLUSHALL"]);
    }

    /// Flushes a database without propagating the flush.
    fn clear_silently(&mut self, database: usize) {
        let (source, flush) = (self.source, self.next_flush());
        self.for_each_held(|shards| shards.clear_own(database, &source, flush));
    }

    fn clear_own(&mut self, database: usize, source: &EventSource, flush: u64) {
        let keyspace = self.databases[database];
        self.has_flushed = true;
        self.sample_flush(keyspace);
        self.granted.end_all();
        for shard in &mut self.shards {
            shard.clear(&mut self.memory, keyspace);
        }
        self.observers.note_for_all(&Event::Flushed(keyspace), source, self.now_ms, flush);
        self.observers.swap_waiters([keyspace; 2]);
        self.recount_indexes();
    }

    /// Schedules a flush of database 0 on all held cores, in Unix milliseconds; `None` cancels it. The SSD tier
    /// persists the time, so the flush survives a restart.
    pub fn set_flush_at_ms(&mut self, at_ms: Option<u64>) {
        self.for_each_held(|shards| shards.set_own_flush_at_ms(at_ms));
    }

    fn set_own_flush_at_ms(&mut self, at_ms: Option<u64>) {
        // The flush is due at that time even if this core is asleep.
        self.granted.end_all();
        self.flush_at_ms = at_ms;
        self.observers.tiers.iter_mut().for_each(|tier| tier.set_flush_at_ms(at_ms));
    }

    /// Changes by clients since startup, counted as Redis counts them for save points.
    pub fn changes(&self) -> u64 {
        self.shards.iter().map(Shard::changes).sum()
    }

    /// Expirations and evictions since startup or the last reset.
    pub fn removal_counts(&self) -> RemovalCounts {
        self.removal_counts
    }

    /// Resets the counts of expirations and evictions.
    pub fn reset_removal_counts(&mut self) {
        self.removal_counts = RemovalCounts::default();
    }

    /// Whether a list, stream or sorted set was evicted since the last call, and not kept on the SSD.
    pub fn take_lost_queue(&mut self) -> bool {
        std::mem::take(&mut self.removal_counts.has_lost_queue)
    }

    /// The CAS number of an item, if it has one.
    pub fn cas(&self, key: &Key<'_>) -> Option<u64> {
        self.shard(key.place.slot).store().cas(key, self.now_ms).filter(|_| self.is_unbanned(key))
    }

    /// Returns a new CAS number, which no item now on the core that owns `slot` has ever had.
    pub fn next_cas(&mut self, slot: u16) -> u64 {
        let holder = self.holder_mut(slot);
        // The low bits are the core's number, so that two keys never get the same value.
        let mask = (holder.core_count().next_power_of_two() - 1) as u64;
        holder.last_cas = (holder.last_cas | mask) + 1 + holder.core.index() as u64;
        holder.last_cas
    }

    /// Makes future CAS numbers on all held cores greater than those of earlier processes and primaries. They start at
    /// the time in microseconds, since no process issues a million per second for long. Each `epoch` of a cluster adds
    /// about 12 days, so that the nodes' clocks need not agree.
    pub fn raise_cas(&mut self, epoch: u64, now_ms: u64) {
        let to = (epoch << 40) + now_ms * 1000;
        self.for_each_held(|shards| shards.last_cas = shards.last_cas.max(to));
    }

    /// Turns active expiry on or off on all held cores.
    pub fn set_active_expiry(&mut self, is_on: bool) {
        self.for_each_held(|shards| {
            let stopped_at_ms = shards.expiry_stopped_at_ms.unwrap_or(shards.now_ms);
            shards.expiry_stopped_at_ms = (!is_on).then_some(stopped_at_ms);
        });
    }

    /// True if active expiry is off.
    #[inline]
    pub fn is_expiry_stopped(&self) -> bool {
        self.expiry_stopped_at_ms.is_some()
    }

    /// Removes an item if it has expired, where active expiry does not.
    #[cold]
    pub fn expire_key(&mut self, key: &Key<'_>) {
        if self.peek_stored(key).is_none() {
            // A removal needs no room.
            let removed = self.apply(&Change::Remove { key: *key });
            self.holder_mut(key.place.slot).removal_counts.expired += u64::from(removed == Ok(true));
        }
    }

    /// The memory that all shards share.
    pub fn memory_mut(&mut self) -> &mut Memory {
        &mut self.memory
    }

    /// The memory that all shards share, read-only.
    pub fn memory(&self) -> &Memory {
        &self.memory
    }

    /// The delay between expiry times and removal by active expiry, over all shards.
    pub fn expiry_lag(&self) -> LagHistogram {
        let mut lag = LagHistogram::default();
        self.shards.iter().for_each(|shard| lag.merge(shard.store().lag()));
        lag
    }
}

/// The database that memcached's delayed flush empties.
pub const DELAYED_FLUSH_DATABASE: usize = 0;

/// An upper bound on a record's overhead, used to estimate how much memory to free after a write.
const RECORD_BYTES: usize = 32;

/// About how much memory a stored value takes.
#[inline]
pub(super) fn written_bytes(key: &Key<'_>, put: &Put<'_>) -> usize {
    let value_bytes = match &put.value {
        Value::Object(parcel) => parcel.with(|object| object.held_bytes()).unwrap_or(0),
        Value::Inline(_) | Value::Large(_) => put.value.len(),
    };
    RECORD_BYTES + key.bytes.len() + value_bytes + put.fields.block.bytes().len()
}
