//! The keys that have left their frame during a scan. Reclaim may drop that frame before the scan reaches
//! it, and the key may then be in memory or at a place that the scan has passed. So the scan also visits these keys.
//!
//! Invariant: from the moment a scan enters the shard's memory until it ends here, every key that leaves a frame is
//! listed, or `has_overflowed` is set. A scan that takes over an hour for that counts as abandoned.

use std::cell::Cell;
use std::collections::VecDeque;

use hashbrown::HashMap;
use item::Keyspace;

const SCAN_MS_MAX: u64 = 60 * 60 * 1000;
/// What a key costs apart from its name, in bytes.
const ENTRY_BYTES: usize = 96;

#[derive(Debug)]
struct Entry {
    id: u64,
    added_ms: u64,
    keyspace: Keyspace,
    key: Box<[u8]>,
}

/// The moved keys of one tier, numbered in the order of their moves.
#[derive(Debug, Default)]
pub struct MovedKeys {
    /// The scans that have entered the shard and have not left, and when the last one did.
    scan_count: Cell<u32>,
    entered_ms: Cell<u64>,
    entries: VecDeque<Entry>,
    /// The number of the first entry.
    first: u64,
    /// When each key ID was last added.
    added_ms: HashMap<u64, u64>,
    now_ms: u64,
    overflowed_ms: Option<u64>,
    bytes: usize,
    pub(super) bytes_max: usize,
}

impl MovedKeys {
    /// Call whenever a scan visits the shard's memory. `is_first` is set for its first visit.
    pub fn enter_scan(&self, is_first: bool, now_ms: u64) {
        self.scan_count.set(self.scan_count.get().saturating_add(is_first.into()).max(1));
        self.entered_ms.set(now_ms);
    }

    /// Call when a scan has visited the keys.
    pub fn end_scan(&mut self) {
        match self.scan_count.get() {
            0 | 1 => *self = MovedKeys { bytes_max: self.bytes_max, now_ms: self.now_ms, ..MovedKeys::default() },
            count => self.scan_count.set(count - 1),
        }
    }

    /// True if a key that a scan needs may be missing from the list.
    pub fn has_overflowed(&self) -> bool {
        self.overflowed_ms.is_some()
    }

    /// The last key below this number, with its own number.
    pub fn before(&self, number: u64) -> Option<(u64, Keyspace, &[u8])> {
        let at = number.checked_sub(self.first)?.min(self.entries.len() as u64).checked_sub(1)?;
        self.entries.get(at as usize).map(|it| (self.first + at, it.keyspace, &*it.key))
    }

    /// The memory in use, in bytes.
    pub(super) fn held_bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    pub(crate) fn is_recording(&self) -> bool {
        self.scan_count.get() > 0
    }

    /// Forgets abandoned scans, and what only they need.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
        if now_ms.abs_diff(self.entered_ms.get()) > SCAN_MS_MAX {
            self.scan_count.set(0);
            return self.end_scan();
        }
        self.overflowed_ms.take_if(|at_ms| now_ms.abs_diff(*at_ms) > SCAN_MS_MAX);
        // An entry also stands for the moves of its key in the following hour.
        if let Some(old) = self.entries.pop_front_if(|it| now_ms.abs_diff(it.added_ms) > 2 * SCAN_MS_MAX) {
            (self.first, self.bytes) = (self.first + 1, self.bytes - ENTRY_BYTES - old.key.len());
            if self.added_ms.get(&old.id) == Some(&old.added_ms) {
                self.added_ms.remove(&old.id);
            }
        }
    }

    /// Records that a key leaves its frame.
    pub(crate) fn add(&mut self, keyspace: Keyspace, key: &[u8], id: u64) {
        let now_ms = self.now_ms.max(self.entered_ms.get());
        if !self.is_recording() || self.added_ms.get(&id).is_some_and(|at_ms| now_ms.abs_diff(*at_ms) < SCAN_MS_MAX) {
            return;
        }
        if self.bytes + ENTRY_BYTES + key.len() > self.bytes_max {
            return self.overflowed_ms = Some(now_ms);
        }
        self.bytes += ENTRY_BYTES + key.len();
        self.added_ms.insert(id, now_ms);
        self.entries.push_back(Entry { id, added_ms: now_ms, keyspace, key: key.into() });
    }
}
