//! Counts the keys on the SSD and iterates over them, for DBSIZE, SCAN, KEYS and RANDOMKEY.
//!
//! ```text
//!   cursor:  [ SSD_CURSOR, bit 51 ][ REPEATS_MEMORY ][ shard number, 13 ][ round, 1 ][ file offset / 16, 36 ]
//!            [ MEMORY_CURSOR, bit 52 ][ a cursor of memory ]
//! ```
//!
//! Clients see these positions in a shorter form (see `cursors`). The SSD is scanned after memory,
//! so a key that was evicted meanwhile is found here. One that was promoted or rewritten meanwhile is found through the
//! frame that it left behind. A full tier may have reused that frame's region, so memory is then scanned again. A key
//! that moves within a file is found in the second round. Any of these may have been returned before.

use item::Keyspace;
use l1::{Item, Stored};
use l2::{Step, Tier, Walk};

use super::Shards;
use crate::cores::CoreId;

/// The first cursor of the SSD.
pub const SSD_CURSOR: u64 = 1 << 51;
pub(super) const MEMORY_CURSOR: u64 = 1 << 52;
pub(super) const REPEATS_MEMORY: u64 = 1 << 50;
pub(super) const ROUND_SHIFT: u32 = 36;
const OFFSET_UNIT: u64 = 16;
/// The work of one call, in bytes of the file.
const SLICE_BYTES: usize = 16 * 1024;
/// The least that a step costs, in bytes.
const STEP_BYTES_MIN: usize = 128;

/// A position in the SSD's keys, with the data that was read from there on.
#[derive(Debug, Default)]
pub struct SsdScan {
    /// Each shard has two rounds.
    round: usize,
    offset: u64,
    repeats_memory: bool,
    /// The position in the second pass over memory.
    memory_cursor: Option<u64>,
    /// It looks for any key, and leaves the tiers' second rounds alone.
    is_sample: bool,
    walk: Option<Walk>,
    /// The work so far, in bytes of the file.
    pub scanned_bytes: usize,
}

/// Why a call of `Shards::scan_ssd` has returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SsdScanState {
    /// The next call can continue at once, possibly on another core.
    More,
    /// Everything that was read has been visited. The next call starts a read or waits for it.
    Waiting,
}

impl SsdScan {
    /// The position of a cursor; `None` if that is not one of the SSD.
    pub fn at(cursor: u64) -> Option<SsdScan> {
        if (MEMORY_CURSOR..MEMORY_CURSOR + SSD_CURSOR).contains(&cursor) {
            return Some(SsdScan {
                round: usize::MAX,
                memory_cursor: Some(cursor - MEMORY_CURSOR),
                ..SsdScan::default()
            });
        }
        let rest = cursor.checked_sub(SSD_CURSOR).filter(|rest| *rest < SSD_CURSOR)?;
        let (round, offset) =
            (((rest % REPEATS_MEMORY) >> ROUND_SHIFT) as usize, rest % (1 << ROUND_SHIFT) * OFFSET_UNIT);
        Some(SsdScan { round, offset, repeats_memory: rest >= REPEATS_MEMORY, ..SsdScan::default() })
    }

    /// A search for any key, from the start.
    pub fn sample() -> SsdScan {
        SsdScan { is_sample: true, ..SsdScan::default() }
    }

    /// The cursor that continues from here.
    pub fn cursor(&self) -> u64 {
        if let Some(cursor) = self.memory_cursor {
            return MEMORY_CURSOR + cursor;
        }
        // No frame starts in the last unit of the largest file.
        let units = (self.walk.as_ref().map_or(self.offset, Walk::position) / OFFSET_UNIT).min((1 << ROUND_SHIFT) - 1);
        SSD_CURSOR + u64::from(self.repeats_memory) * REPEATS_MEMORY + ((self.round as u64) << ROUND_SHIFT) + units
    }
}

impl Shards {
    /// The keys of a keyspace that only this core's SSD tiers have, including expired ones not yet recounted.
    pub fn ssd_len(&self, keyspace: Keyspace) -> u64 {
        self.observers.tiers.iter().map(|tier| tier.key_count(keyspace.0)).sum()
    }

    /// Has this core's tiers recounted if `ssd_len` may be wrong.
    pub fn request_ssd_recount(&mut self, keyspace: Keyspace) {
        let now_ms = self.observers.clock_ms;
        self.observers.tiers.iter_mut().for_each(|tier| tier.request_recount(keyspace.0, now_ms));
    }

    /// How long this core's oldest recount has been running.
    pub fn ssd_recount_age_ms(&self) -> Option<u64> {
        let running = self.observers.tiers.iter().filter_map(Tier::recount_began_ms);
        running.map(|began_ms| self.observers.clock_ms.abs_diff(began_ms)).max()
    }

    /// A scan that begins at a random key among those that only this core's SSD tiers have.
    pub fn sample_ssd(&mut self, keyspace: Keyspace) -> Option<SsdScan> {
        let (mut left, random) = (self.random_below(self.ssd_len(keyspace).max(1)), self.random_below(u64::MAX));
        let is_chosen = |tier: &Tier| left.checked_sub(tier.key_count(keyspace.0)).map(|rest| left = rest).is_none();
        let shard = self.observers.tiers.iter().position(is_chosen)?;
        let offset = self.observers.tiers[shard].random_offset(keyspace.0, random).unwrap_or(0);
        Some(SsdScan { round: self.number_at(shard) * 2, offset, ..SsdScan::sample() })
    }

    /// The core that continues a scan; `None` if it has ended.
    pub fn owner_of_ssd_scan(&self, scan: &SsdScan) -> Option<CoreId> {
        scan.memory_cursor.map_or_else(|| self.owner_of_shard(scan.round / 2), |cursor| self.owner_of_cursor(cursor))
    }

    /// Visits the next items of a keyspace, if the scan is in a shard of this core. `each` returns
    /// false to stop soon.
    pub fn scan_ssd(
        &mut self,
        keyspace: Keyspace,
        scan: &mut SsdScan,
        mut each: impl FnMut(&Item<'_>) -> bool,
    ) -> SsdScanState {
        let (until_bytes, mut wants_more) = (scan.scanned_bytes + SLICE_BYTES, true);
        while wants_more && self.owner_of_ssd_scan(scan) == Some(self.core) && scan.scanned_bytes < until_bytes {
            let mut visit = |item: &Item<'_>| wants_more &= each(item);
            let bytes = if let Some(cursor) = scan.memory_cursor {
                let count = SLICE_BYTES / STEP_BYTES_MIN;
                let next = self.scan(keyspace, cursor, count, |_, item| visit(item));
                scan.memory_cursor = next.filter(|next| *next != 0);
                Some(SLICE_BYTES)
            } else {
                self.step_on_ssd(keyspace, scan, visit)
            };
            let Some(bytes) = bytes else { return SsdScanState::Waiting };
            scan.scanned_bytes += bytes.max(STEP_BYTES_MIN);
        }
        SsdScanState::More
    }

    /// Visits one frame, and returns its size; `None` if it has to be read first.
    fn step_on_ssd(
        &mut self,
        keyspace: Keyspace,
        scan: &mut SsdScan,
        mut each: impl FnMut(&Item<'_>),
    ) -> Option<usize> {
        let (shard, now_ms, is_second) =
            (self.position_of(scan.round / 2), self.observers.clock_ms, scan.round % 2 == 1);
        let mut visit = |l2::Item { record, value }: l2::Item<'_>| {
            let value = value.unwrap_or(record.value());
            if record.keyspace() == keyspace {
                each(&Item { record, value: Stored::Inline(value), frequency: 0 });
            }
            value.len()
        };
        let Some(tier) = self.observers.tiers.get_mut(shard) else {
            scan.round += 1;
            return Some(0);
        };
        if scan.walk.is_none() && !(is_second && scan.is_sample) {
            if scan.offset == 0 && !is_second && !scan.is_sample {
                tier.begin_scan(now_ms);
            }
            scan.walk = tier.walk_keys(keyspace.0, scan.offset, is_second);
        }
        let Some(walk) = &mut scan.walk else {
            if !is_second {
                tier.unwritten_large(now_ms).for_each(|item| _ = visit(item));
            } else if !scan.is_sample {
                scan.repeats_memory |= tier.end_scan();
            }
            (scan.round, scan.offset) = (scan.round + 1, 0);
            scan.memory_cursor = (scan.repeats_memory && self.owner_of_ssd_scan(scan).is_none()).then_some(0);
            return Some(0);
        };
        match tier.step(walk, now_ms) {
            Step::Item(item) => Some(visit(item)),
            Step::Outdated(record, bytes) => {
                let key = self.key_of(keyspace, record.key());
                if let Some(item) = (record.keyspace() == keyspace).then(|| self.peek_stored(&key)).flatten() {
                    each(&item);
                }
                Some(bytes)
            }
            Step::Skipped(bytes) => Some(bytes),
            Step::Waiting => None,
            Step::Done => {
                (scan.offset, scan.walk) = (walk.position(), None);
                Some(0)
            }
        }
    }
}
