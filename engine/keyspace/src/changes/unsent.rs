//! The keys of migrating slots that the target node does not yet have in their current state.
//!
//! A large value is copied once and then *followed*: its edits are recorded as commands, so that a small change does
//! not send the whole value again.
//!
//! Invariants
//! - Unless the migration must restart, each unsent key is either still ahead of the migration's scan or in the set of
//!   changed keys.
//! - The copy of a followed key, with all its recorded commands applied, equals its value. Any change that is not
//!   recorded ends the following.

use std::collections::{BTreeMap, BTreeSet};

use item::Key;
use l1::Item;
use l2::Walk;

use super::{Change, Event, EventNames, Journal, propagate};

/// The size limit of the changed set. Beyond it the migration restarts.
const CHANGED_BYTES_MAX: usize = 256 << 20;
/// The most bytes of commands that are kept for a followed key. Beyond that it is copied again.
const EDIT_BYTES_MAX: usize = 32 << 20;
/// The set's overhead per key.
const ENTRY_BYTES: usize = 40;

/// One core's progress in a slot migration.
#[derive(Debug, Default)]
pub(crate) struct UnsentKeys {
    /// Positions of the migrating slots, ascending.
    pub positions: Vec<u16>,
    /// The SCAN cursor at which the scan resumes.
    pub cursor: u64,
    /// The number of shard moves between cores when the scan started. A later move restarts the migration, since the
    /// scan could miss the moved shard.
    pub moves: u64,
    /// The changed set is incomplete, so the migration must restart.
    pub must_restart: bool,
    /// A ban may have invalidated items that were already sent.
    pub has_bans: bool,
    pub held_bytes: usize,
    /// The items on the SSD go to the target's SSD.
    pub carries_ssd_items: bool,
    /// Per shard: the walk of its SSD tier, until that ends. `None` before the walks begin.
    pub walks: Option<Vec<Option<Walk>>>,
    /// Encoded commands that repeat the latest bans on the target's SSD, which has items that no sweep here can find.
    ssd_bans: Vec<Vec<u8>>,
    changed: BTreeSet<Box<[u8]>>,
    taken_last: Box<[u8]>,
    followed: BTreeMap<Box<[u8]>, Journal>,
}

impl UnsentKeys {
    /// Starts with all keys of these slots unsent.
    pub fn new(mut positions: Vec<u16>, moves: u64, carries_ssd_items: bool) -> UnsentKeys {
        positions.sort_unstable();
        UnsentKeys { positions, moves, carries_ssd_items, ..UnsentKeys::default() }
    }

    pub fn note(&mut self, event: &Event<'_>) {
        match event {
            Event::Changed(change @ (Change::Put { .. } | Change::Remove { .. } | Change::Release { .. })) => {
                self.add(change.key());
            }
            // `record` has seen the edits. The TTL and the marks of a followed key are sent with its commands.
            Event::Changed(change) => self.mark_changed(change.key()),
            Event::Expired(key) | Event::Evicted(key, _) | Event::Lost(key) => self.add(key),
            Event::Flushed(_) | Event::Swapped(_) => self.must_restart = true,
        }
    }

    /// Records a ban for the target's SSD, if the migration carries the SSD's items.
    pub fn add_ssd_ban(&mut self, command: Vec<u8>) {
        if self.carries_ssd_items && !self.must_restart {
            self.held_bytes += command.len();
            self.must_restart = self.held_bytes > CHANGED_BYTES_MAX;
            self.ssd_bans.push(command);
        }
    }

    /// Takes the bans that were recorded since the last call.
    pub fn take_ssd_bans(&mut self) -> Vec<Vec<u8>> {
        self.held_bytes -= self.ssd_bans.iter().map(Vec::len).sum::<usize>();
        std::mem::take(&mut self.ssd_bans)
    }

    /// True if the edits of a key are recorded.
    pub fn is_followed(&self, key: &[u8]) -> bool {
        self.followed.contains_key(key)
    }

    /// Records the edits of a key from now on.
    pub fn follow(&mut self, key: &[u8], journal: Journal) {
        self.followed.insert(key.into(), journal);
    }

    /// Records a change of a followed key. `item` is its state after the change.
    pub fn record(&mut self, change: &Change<'_>, names: EventNames, item: Option<&Item<'_>>) {
        let Some(journal) = self.followed.get_mut(change.key().bytes) else { return };
        let bytes_before = journal.pending_bytes();
        journal.begin(0, 0);
        propagate::edit_of_copy(journal, change, names, item);
        self.held_bytes += journal.pending_bytes() - bytes_before;
        if journal.pending_bytes() > EDIT_BYTES_MAX {
            self.add(change.key());
        }
    }

    /// Takes the commands that were recorded for a key; `None` if it is not followed.
    pub fn take_edits(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        let journal = self.followed.get_mut(key)?;
        self.held_bytes -= journal.pending_bytes();
        Some(journal.take(Vec::new(), false, None).unwrap_or_default().bytes)
    }

    /// Records that a key has to be sent in full.
    pub fn add(&mut self, key: &Key<'_>) {
        self.held_bytes -= self.followed.remove(key.bytes).map_or(0, |journal| journal.pending_bytes());
        self.mark_changed(key);
    }

    fn mark_changed(&mut self, key: &Key<'_>) {
        if !self.must_restart
            && self.positions.binary_search(&key.place.slot).is_ok()
            && !self.changed.contains(key.bytes)
        {
            self.changed.insert(key.bytes.into());
            self.held_bytes += key.bytes.len() + ENTRY_BYTES;
            self.must_restart = self.held_bytes > CHANGED_BYTES_MAX;
        }
    }

    /// Takes up to `count` changed keys, round-robin so that hot keys do not starve the others.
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
