//! Unsent: keys of slots on their way to another node that it does not have as they are now.
//!
//! Invariant: such a key lies ahead of the walk, or is among the changed ones, or the move is void.

use std::collections::BTreeSet;

use item::Key;

use super::Event;

/// Changed keys that are remembered, in bytes; with more the move begins anew.
const CHANGED_BYTES_MAX: usize = 256 << 20;
/// What the set takes for a key beside its bytes.
const ENTRY_BYTES: usize = 40;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Unsent {
    /// Of the slots, in ascending order.
    pub positions: Vec<u16>,
    /// Where the walk goes on, as SCAN counts.
    pub cursor: u64,
    /// `Shards::moves` when it began: a shard that changes its core would escape the walk.
    pub moves: u64,
    /// More has changed than the keys here.
    pub is_void: bool,
    /// A ban may have ended items that were sent.
    pub has_bans: bool,
    pub held_bytes: usize,
    changed: BTreeSet<Box<[u8]>>,
    taken_last: Box<[u8]>,
}

impl Unsent {
    /// All keys of these slots.
    pub fn new(mut positions: Vec<u16>, moves: u64) -> Unsent {
        positions.sort_unstable();
        Unsent { positions, moves, ..Unsent::default() }
    }

    pub fn note(&mut self, event: &Event<'_>) {
        match event {
            Event::Changed(change) => self.add(change.key()),
            Event::Expired(key) | Event::Evicted(key, _) | Event::Lost(key) => self.add(key),
            Event::Flushed(_) | Event::Swapped(_) => self.is_void = true,
        }
    }

    /// A key has changed, or has come back into memory.
    pub fn add(&mut self, key: &Key<'_>) {
        if !self.is_void && self.positions.binary_search(&key.place.slot).is_ok() && !self.changed.contains(key.bytes) {
            self.changed.insert(key.bytes.into());
            self.held_bytes += key.bytes.len() + ENTRY_BYTES;
            self.is_void = self.held_bytes > CHANGED_BYTES_MAX;
        }
    }

    /// Takes up to `count` changed keys; of more, not always the same hot ones.
    pub fn take_changed(&mut self, count: usize) -> Vec<Box<[u8]>> {
        let mut keys: Vec<Box<[u8]>> =
            self.changed.extract_if(self.taken_last.clone().., |_| true).take(count).collect();
        let room = count - keys.len();
        keys.extend(std::iter::from_fn(|| self.changed.pop_first()).take(room));
        self.taken_last = keys.last().cloned().unwrap_or_default();
        self.held_bytes -= keys.iter().map(|key| key.len() + ENTRY_BYTES).sum::<usize>();
        keys
    }
}
