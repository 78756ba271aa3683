//! A point-in-time snapshot of a core's items, recorded while clients keep changing them.
//!
//! ```text
//!   scan --------------------------------------> item is written, unless its key is settled
//!   a key ahead of the scan is about to change -> its old value is written first, and the key is settled
//! ```
//!
//! Invariants
//! - Each item that existed at the start is written exactly once, and no other item is.
//! - A changed key is remembered as *settled* (to be skipped by the scan). That costs eight bytes until the scan has
//!   passed its shard. No value is copied to wait for the scan.
//! - Items are collected in batches (`Piece`). A batch references a large value instead of copying it, so recording an
//!   item is fast whatever its size.
//! - If the SSD's items are included, they follow those in memory. A key that is in both places is written once.
//!
//! Absent on purpose: the scan itself, the RDB format, and the destination of the pieces.

use std::ops::Range;

use hashbrown::HashTable;
use item::{Key, Keyspace};
use l1::{Item, Stored, cursor_of};
use l2::Walk;

use super::bans::Bans;
use crate::rdb::Piece;
use crate::route::{DATABASE_COUNT, SLOT_COUNT};

/// A position of the scan.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanPosition {
    /// The shard's index on this core.
    pub shard: usize,
    pub keyspace: u16,
    pub cursor: u64,
}

/// The state of a snapshot in progress on one core.
pub(crate) struct Snapshot {
    /// Identifies the snapshot; equal on all cores.
    pub number: u64,
    /// Where the scan resumes.
    pub at: ScanPosition,
    /// Per shard: the bans whose items were still in memory when the snapshot started.
    pub bans: Vec<Bans>,
    pub dictionaries: compression::Dictionaries,
    /// Per shard: the walk of its SSD tier, until that ends. Empty if the SSD's items are left out.
    pub walks: Vec<Option<Walk>>,
    /// If there are walks: the keys that have been written from memory, in tables like those of `settled`.
    written: Box<[HashTable<u64>]>,
    /// The start time in Unix milliseconds.
    moment_ms: u64,
    /// The database of each keyspace at the start.
    databases: [usize; DATABASE_COUNT],
    /// Keys ahead of the scan that have changed since the start. Split by slot into many small tables, because a large
    /// table takes milliseconds to grow.
    settled: Box<[HashTable<u64>]>,
    /// The memory of `written` and `settled`.
    key_set_bytes: usize,
    /// Per keyspace: the scan position at its first flush. Items stored after that flush are not in the snapshot.
    flushed: [Option<ScanPosition>; DATABASE_COUNT],
    /// Complete pieces; `open` is being filled.
    pieces: Vec<Piece>,
    open: Piece,
    /// Buffers for later pieces.
    spare: Vec<Vec<u8>>,
    piece_bytes: usize,
    /// The most bytes that one value dropped by the store adds to the count of pending bytes, so that writes do not
    /// wait for one huge value.
    value_bytes_max: usize,
}

/// Slots that share one table of settled keys.
const SLOTS_PER_TABLE: usize = 16;
/// The most buffers that are kept for reuse.
const SPARES_MAX: usize = 4;
/// A piece is closed at about this size.
const PIECE_BYTES: usize = 64 * 1024;
/// The capacity of a piece's buffer. Most items that cross `PIECE_BYTES` still fit.
const PIECE_ROOM_BYTES: usize = PIECE_BYTES + 16 * 1024;

impl Snapshot {
    /// Starts a snapshot of the state at `moment_ms`.
    pub fn new(
        number: u64,
        moment_ms: u64,
        keyspaces: &[Keyspace; DATABASE_COUNT],
        value_bytes_max: usize,
    ) -> Snapshot {
        let mut databases = [0; DATABASE_COUNT];
        keyspaces.iter().enumerate().for_each(|(database, keyspace)| databases[usize::from(keyspace.0)] = database);
        Snapshot {
            number,
            at: ScanPosition::default(),
            bans: Vec::new(),
            dictionaries: Default::default(),
            walks: Vec::new(),
            written: Box::default(),
            moment_ms,
            databases,
            settled: key_tables(),
            key_set_bytes: 0,
            flushed: [None; DATABASE_COUNT],
            pieces: Vec::new(),
            open: Piece::new(Vec::new(), moment_ms),
            spare: Vec::new(),
            piece_bytes: 0,
            value_bytes_max,
        }
    }

    /// Includes the SSD's items. Call it before any item is recorded.
    pub fn include_ssd(&mut self, walks: impl Iterator<Item = Walk>) {
        (self.walks, self.written) = (walks.map(Some).collect(), key_tables());
    }

    /// Records an item from the SSD, unless its key was in memory at the start.
    pub fn add_from_ssd(&mut self, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>) {
        if !contains(&self.written, key) {
            self.open.hold_dictionary(record, &self.dictionaries);
            self.open.push_from_ssd(self.databases[usize::from(key.keyspace.0)], record, value);
            if self.open.weight() >= PIECE_BYTES {
                self.cut();
            }
        }
    }

    /// Records an item that is on its way to the SSD at the start. Its key is then skipped everywhere else.
    pub fn add_unwritten(&mut self, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>) {
        self.add_from_ssd(key, record, value);
        insert(&mut self.written, key, &mut self.key_set_bytes);
    }

    /// Has these dictionaries precede all items.
    pub fn include_dictionaries(&mut self, checkpoint: compression::Checkpoint) {
        self.open.set_checkpoint(checkpoint);
    }

    /// Adds RDB bytes that precede all items.
    pub fn put_first(&mut self, bytes: &[u8]) {
        self.open.push_raw(bytes);
    }

    /// Call before a key changes or is evicted. `item` is its current item, expired or not. `is_dropped` means that the
    /// store will not keep the value.
    pub fn before_change(&mut self, shard: usize, key: &Key<'_>, item: Option<&Item<'_>>, is_dropped: bool) {
        let is_part = self.flushed[usize::from(key.keyspace.0)].is_none();
        if is_part
            && at(shard, key) >= self.at
            && insert(&mut self.settled, key, &mut self.key_set_bytes)
            && let Some(item) = item
        {
            self.write(shard, key, item.record, item.value, is_dropped);
        }
    }

    /// Records an item that the scan reached.
    pub fn visit(&mut self, shard: usize, key: &Key<'_>, item: &Item<'_>) {
        if !contains(&self.settled, key) {
            self.write(shard, key, item.record, item.value, false);
        }
    }

    /// Records that a keyspace was flushed. Its items then arrive through `add_flushed`.
    pub fn note_flushed(&mut self, keyspace: Keyspace) {
        self.flushed[usize::from(keyspace.0)].get_or_insert(self.at);
    }

    /// True if the keyspace was flushed since the start.
    pub fn is_flushed(&self, keyspace: Keyspace) -> bool {
        self.flushed[usize::from(keyspace.0)].is_some()
    }

    /// Records an item that a flush removed.
    pub fn add_flushed(&mut self, shard: usize, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>) {
        let was_ahead = self.flushed[usize::from(key.keyspace.0)].is_some_and(|flushed| at(shard, key) >= flushed);
        if was_ahead && !contains(&self.settled, key) {
            self.write(shard, key, record, value, true);
        }
    }

    /// Frees the sets of changed (settled) keys for these slots, once the scan has passed them.
    pub fn forget_settled(&mut self, slots: Range<u16>) {
        if self.flushed.iter().all(Option::is_none) {
            let whole = usize::from(slots.start).div_ceil(SLOTS_PER_TABLE)..usize::from(slots.end) / SLOTS_PER_TABLE;
            for table in self.settled.get_mut(whole).into_iter().flatten() {
                self.key_set_bytes -= std::mem::take(table).allocation_size();
            }
        }
    }

    fn write(&mut self, shard: usize, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>, is_dropped: bool) {
        if !self.walks.is_empty() {
            insert(&mut self.written, key, &mut self.key_set_bytes);
        }
        let is_banned = self.bans.get(shard).is_some_and(|bans| bans.is_dead(key, record));
        if is_banned || record.expires_at_ms().is_some_and(|at_ms| at_ms <= self.moment_ms) {
            return;
        }
        let database = self.databases[usize::from(key.keyspace.0)];
        self.open.hold_dictionary(record, &self.dictionaries);
        self.open.push(database, record, value, if is_dropped { self.value_bytes_max } else { 0 });
        if self.open.weight() >= PIECE_BYTES {
            self.cut();
        }
    }

    fn cut(&mut self) {
        if self.open.weight() > 0 {
            self.piece_bytes += self.open.weight();
            let next = self.spare.pop().unwrap_or_else(|| Vec::with_capacity(PIECE_ROOM_BYTES));
            self.pieces.push(std::mem::replace(&mut self.open, Piece::new(next, self.moment_ms)));
        }
    }

    /// Takes back the buffer of an encoded batch (`Piece`) for reuse. One that a large item has grown is freed, because
    /// it would fill the snapshot's account until the snapshot ends.
    pub fn reuse(&mut self, buffer: Vec<u8>) {
        if self.spare.len() < SPARES_MAX && buffer.capacity() <= PIECE_ROOM_BYTES {
            self.spare.push(buffer);
        }
    }

    /// Frees the buffers that hold no items.
    pub fn shrink(&mut self) {
        self.spare.clear();
        self.open.shrink();
    }

    /// Bytes recorded and not yet taken.
    pub fn pending_bytes(&self) -> usize {
        self.piece_bytes + self.open.weight()
    }

    /// The memory of the pieces that have not been taken, in bytes.
    pub fn held_bytes(&self) -> usize {
        let pieces = self.pieces.iter().chain([&self.open]).map(Piece::held_bytes);
        pieces.chain(self.spare.iter().map(Vec::capacity)).sum()
    }

    /// The memory of the sets of keys, in bytes.
    pub fn key_set_bytes(&self) -> usize {
        self.key_set_bytes
    }

    /// Takes the pieces recorded since the last call.
    pub fn take(&mut self) -> Vec<Piece> {
        self.cut();
        self.piece_bytes = 0;
        std::mem::take(&mut self.pieces)
    }
}

fn key_tables() -> Box<[HashTable<u64>]> {
    (0..usize::from(SLOT_COUNT) / SLOTS_PER_TABLE).map(|_| HashTable::new()).collect()
}

fn contains(tables: &[HashTable<u64>], key: &Key<'_>) -> bool {
    let mark = mark(key);
    tables[usize::from(key.place.slot) / SLOTS_PER_TABLE].find(mark, |other| *other == mark).is_some()
}

/// Returns false if the key was already there. Adds the tables' growth to `held_bytes`.
fn insert(tables: &mut [HashTable<u64>], key: &Key<'_>, held_bytes: &mut usize) -> bool {
    let (mark, table) = (mark(key), &mut tables[usize::from(key.place.slot) / SLOTS_PER_TABLE]);
    let bytes_before = table.allocation_size();
    let entry = table.entry(mark, |it| *it == mark, |it| *it);
    let is_new = matches!(entry, hashbrown::hash_table::Entry::Vacant(_));
    entry.or_insert(mark);
    *held_bytes += table.allocation_size() - bytes_before;
    is_new
}

fn at(shard: usize, key: &Key<'_>) -> ScanPosition {
    ScanPosition { shard, keyspace: key.keyspace.0, cursor: cursor_of(key.place) }
}

/// The 64-bit ID of a key. Two keys in the same few slots collide with probability 2^-64.
fn mark(key: &Key<'_>) -> u64 {
    const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
    key.place.hash ^ u64::from(key.keyspace.0).wrapping_mul(SPREAD)
}
