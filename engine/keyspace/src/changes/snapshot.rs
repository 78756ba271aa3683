//! Snapshot: the items of a core as they were at one moment, written down while clients go on changing them.
//!
//! ```text
//!   walk --------------------------------------> written, unless settled
//!   a key ahead of the walk is about to change -> what it was is written first, and the key is settled
//! ```
//!
//! Invariants
//! - Each item that there was at the moment is written once; no other one is.
//! - A key that changes costs eight bytes until the walk has passed its shard. No value is copied to wait for the walk.
//! - A large value is shared with its piece, not copied: no item takes long, whatever its size.
//!
//! Absent on purpose: the walk, the RDB format, and where the pieces go.

use std::ops::Range;

use hashbrown::HashTable;
use item::{Key, Keyspace};
use l1::{Item, Stored, cursor_of};

use super::bans::Bans;
use crate::rdb::Piece;
use crate::route::{DATABASE_COUNT, SLOT_COUNT};

/// A place of the walk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct At {
    /// By position.
    pub shard: usize,
    pub keyspace: u16,
    pub cursor: u64,
}

/// See the module.
pub(crate) struct Snapshot {
    /// Which one it is, the same on all cores.
    pub number: u64,
    /// Where the walk goes on.
    pub at: At,
    /// By position of the shard: what had ended at its moment and was still in memory.
    pub bans: Vec<Bans>,
    /// Its moment, in Unix milliseconds.
    moment_ms: u64,
    /// The database that each keyspace was then.
    databases: [usize; DATABASE_COUNT],
    /// Keys ahead of the walk that have changed since, by their slots: many small tables, as a large one takes
    /// milliseconds to grow.
    settled: Box<[HashTable<u64>]>,
    /// By keyspace: where the walk was when it was emptied for the first time. What comes into it later is no part.
    flushed: [Option<At>; DATABASE_COUNT],
    /// Complete ones, then the one under way.
    pieces: Vec<Piece>,
    open: Piece,
    /// Allocations for the next ones.
    spare: Vec<Vec<u8>>,
    piece_bytes: usize,
    /// The most that one value counts for when the store drops it: one huge value must not fail the snapshot.
    value_bytes_max: usize,
}

/// Slots that have one table of what is settled.
const SLOTS_PER_TABLE: usize = 16;
/// Pieces are cut at about this length.
const PIECE_BYTES: usize = 64 * 1024;
/// What is allocated for one: most items that go beyond that length still fit.
const PIECE_ROOM_BYTES: usize = PIECE_BYTES + 16 * 1024;

impl Snapshot {
    /// One of this moment.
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
            at: At::default(),
            bans: Vec::new(),
            moment_ms,
            databases,
            settled: (0..usize::from(SLOT_COUNT) / SLOTS_PER_TABLE).map(|_| HashTable::new()).collect(),
            flushed: [None; DATABASE_COUNT],
            pieces: Vec::new(),
            open: Piece::new(Vec::new(), moment_ms),
            spare: Vec::new(),
            piece_bytes: 0,
            value_bytes_max,
        }
    }

    /// Begins with these bytes.
    pub fn put_first(&mut self, bytes: &[u8]) {
        self.open.push_raw(bytes);
    }

    /// A key is about to change, or its item to leave memory. `item` is what it was until now, expired or not.
    /// `is_dropped`: the store will not keep its value.
    pub fn before_change(&mut self, shard: usize, key: &Key<'_>, item: Option<&Item<'_>>, is_dropped: bool) {
        let is_part = self.flushed[usize::from(key.keyspace.0)].is_none();
        if is_part
            && at(shard, key) >= self.at
            && self.settle(key)
            && let Some(item) = item
        {
            self.write(shard, key, item.record, item.value, is_dropped);
        }
    }

    /// The walk meets an item.
    pub fn visit(&mut self, shard: usize, key: &Key<'_>, item: &Item<'_>) {
        if !self.is_settled(key) {
            self.write(shard, key, item.record, item.value, false);
        }
    }

    /// A keyspace is emptied: its items come one by one, to `rescued`.
    pub fn note_flushed(&mut self, keyspace: Keyspace) {
        self.flushed[usize::from(keyspace.0)].get_or_insert(self.at);
    }

    /// True if a keyspace was emptied since the moment.
    pub fn is_flushed(&self, keyspace: Keyspace) -> bool {
        self.flushed[usize::from(keyspace.0)].is_some()
    }

    /// An item that was cleared with its keyspace.
    pub fn rescued(&mut self, shard: usize, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>) {
        let was_ahead = self.flushed[usize::from(key.keyspace.0)].is_some_and(|flushed| at(shard, key) >= flushed);
        if was_ahead && !self.is_settled(key) {
            self.write(shard, key, record, value, true);
        }
    }

    /// The walk has passed a shard with these slots: nobody asks for what has changed there.
    pub fn forget_settled(&mut self, slots: Range<u16>) {
        if self.flushed.iter().all(Option::is_none) {
            let whole = usize::from(slots.start).div_ceil(SLOTS_PER_TABLE)..usize::from(slots.end) / SLOTS_PER_TABLE;
            self.settled.get_mut(whole).into_iter().flatten().for_each(|table| *table = HashTable::new());
        }
    }

    fn is_settled(&self, key: &Key<'_>) -> bool {
        let mark = mark(key);
        self.settled[usize::from(key.place.slot) / SLOTS_PER_TABLE].find(mark, |other| *other == mark).is_some()
    }

    /// Notes that a key has changed; false if it had before.
    fn settle(&mut self, key: &Key<'_>) -> bool {
        let mark = mark(key);
        let table = &mut self.settled[usize::from(key.place.slot) / SLOTS_PER_TABLE];
        let entry = table.entry(mark, |other| *other == mark, |other| *other);
        let is_new = matches!(entry, hashbrown::hash_table::Entry::Vacant(_));
        entry.or_insert(mark);
        is_new
    }

    fn write(&mut self, shard: usize, key: &Key<'_>, record: item::Record<'_>, value: Stored<'_>, is_dropped: bool) {
        let is_banned = self.bans.get(shard).is_some_and(|bans| bans.is_dead(key, record));
        if is_banned || record.expires_at_ms().is_some_and(|at_ms| at_ms <= self.moment_ms) {
            return;
        }
        let database = self.databases[usize::from(key.keyspace.0)];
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

    /// Takes an allocation back.
    pub fn reuse(&mut self, buffer: Vec<u8>) {
        self.spare.push(buffer);
    }

    /// Bytes that were written and not taken yet.
    pub fn pending_bytes(&self) -> usize {
        self.piece_bytes + self.open.weight()
    }

    /// About what it takes, in bytes.
    pub fn held_bytes(&self) -> usize {
        let marks = self.settled.iter().map(HashTable::capacity).sum::<usize>();
        (self.pieces.len() + 1) * PIECE_ROOM_BYTES + marks * (size_of::<u64>() + 1)
    }

    /// Takes what was written since the last time.
    pub fn take(&mut self) -> Vec<Piece> {
        self.cut();
        self.piece_bytes = 0;
        std::mem::take(&mut self.pieces)
    }
}

fn at(shard: usize, key: &Key<'_>) -> At {
    At { shard, keyspace: key.keyspace.0, cursor: cursor_of(key.place) }
}

/// What stands for a key: two with the same are one in 2^64 pairs, of the same few slots.
fn mark(key: &Key<'_>) -> u64 {
    const SPREAD: u64 = 0x9E37_79B9_7F4A_7C15;
    key.place.hash ^ u64::from(key.keyspace.0).wrapping_mul(SPREAD)
}
