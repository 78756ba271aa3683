//! Counts the keys on the SSD and iterates over them, for DBSIZE, SCAN, KEYS and RANDOMKEY.
//!
//! ```text
//!   cursor:  [ SSD_CURSOR, bit 51 ][ REPEATS_MEMORY ][ shard number, 13 ][ round, 1 ][ file offset / 16, 36 ]
//!            [ MEMORY_CURSOR, bit 52 ][ a cursor of memory ]
//! ```
//!
//! Clients see these positions in a shorter form (see `cursors`). The SSD is scanned after memory, so a key that was
//! evicted meanwhile is found here. A shard's second round visits the keys that have left their frames since the scan
//! entered its memory (`l2::MovedKeys`), wherever they are by then. If that list has overflowed, such keys are found
//! through their old frames instead, unless a full tier has dropped those; memory is then scanned again.
//! Any key may have been returned before.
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
    /// A file offset. In a second round: 0, or a moved key's number plus one, in `OFFSET_UNIT`s.
    offset: u64,
    repeats_memory: bool,
    /// The position in the second pass over memory.
    memory_cursor: Option<u64>,
    /// It looks for any key, and has no second rounds.
    is_sample: bool,
    walk: Option<Walk>,
    sought: Option<Sought>,
    /// The work so far, in bytes of the file.
    pub scanned_bytes: usize,
}

/// A key that has moved, and is being looked for.
#[derive(Debug)]
struct Sought {
    key: Box<[u8]>,
    /// The offset from which the scan finds it again.
    offset: u64,
    /// The read of its frame, and the offset of that.
    walk: Option<(Walk, u64)>,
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
        let offset = self.sought.as_ref().map(|it| it.offset).or(self.walk.as_ref().map(Walk::position));
        let units = (offset.unwrap_or(self.offset) / OFFSET_UNIT).min((1 << ROUND_SHIFT) - 1);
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

    /// Visits one frame or moved key, and returns its size; `None` if it has to be read first.
    fn step_on_ssd(&mut self, keyspace: Keyspace, scan: &mut SsdScan, each: impl FnMut(&Item<'_>)) -> Option<usize> {
        let shard = self.position_of(scan.round / 2);
        if scan.sought.is_some() {
            return self.seek(keyspace, shard, scan, each);
        }
        let bytes = match shard < self.observers.tiers.len() {
            true if scan.round.is_multiple_of(2) => self.step_in_file(keyspace, shard, scan, each)?,
            true if !scan.is_sample => self.step_in_moved(keyspace, shard, scan),
            true | false => None,
        };
        if bytes.is_none() {
            (scan.round, scan.offset) = (scan.round + 1, 0);
            scan.memory_cursor = (scan.repeats_memory && self.owner_of_ssd_scan(scan).is_none()).then_some(0);
        }
        Some(bytes.unwrap_or(0))
    }

    /// A step of a shard's first round. The inner result is `None` at the end.
    fn step_in_file(
        &mut self,
        keyspace: Keyspace,
        shard: usize,
        scan: &mut SsdScan,
        mut each: impl FnMut(&Item<'_>),
    ) -> Option<Option<usize>> {
        let (now_ms, tier) = (self.observers.clock_ms, &mut self.observers.tiers[shard]);
        if scan.walk.is_none() {
            if scan.offset == 0 {
                tier.unwritten_large(now_ms).for_each(|item| _ = visit(keyspace, item.item(), &mut each));
            }
            scan.walk = tier.walk_keys(keyspace.0, scan.offset);
        }
        let Some(walk) = &mut scan.walk else { return Some(None) };
        let offset = walk.position();
        Some(Some(match tier.step(walk, now_ms) {
            Step::Item(item) => visit(keyspace, item, &mut each),
            Step::Large(large) => visit(keyspace, large.item(), &mut each),
            Step::Outdated(record, bytes) => {
                let is_sought = record.keyspace() == keyspace && (tier.moved.has_overflowed() || scan.is_sample);
                scan.sought = is_sought.then(|| Sought { key: record.key().into(), offset, walk: None });
                bytes
            }
            Step::Skipped(bytes) => bytes,
            Step::Waiting => return None,
            Step::Done => {
                (scan.offset, scan.walk) = (walk.position(), None);
                0
            }
        }))
    }

    /// A step of a shard's second round, which goes from the newest key to the oldest. `None` at the end.
    fn step_in_moved(&mut self, keyspace: Keyspace, shard: usize, scan: &mut SsdScan) -> Option<usize> {
        let tier = &mut self.observers.tiers[shard];
        let below = (scan.offset / OFFSET_UNIT).checked_sub(1).unwrap_or(u64::MAX);
        let Some((number, of, key)) = tier.moved.before(below) else {
            let is_incomplete = tier.moved.has_overflowed() && tier.has_reclaimed();
            tier.moved.end_scan();
            scan.repeats_memory |= is_incomplete;
            self.incomplete_scans += u64::from(is_incomplete);
            return None;
        };
        scan.offset = (number + 1) * OFFSET_UNIT;
        scan.sought =
            (of == keyspace).then(|| Sought { key: key.into(), offset: scan.offset + OFFSET_UNIT, walk: None });
        Some(0)
    }

    /// Takes one step towards a key that has moved, and visits it if it exists.
    fn seek(
        &mut self,
        keyspace: Keyspace,
        shard: usize,
        scan: &mut SsdScan,
        mut each: impl FnMut(&Item<'_>),
    ) -> Option<usize> {
        let mut sought = scan.sought.take()?;
        let (key, now_ms) = (self.key_of(keyspace, &sought.key), self.observers.clock_ms);
        if let Some(item) = self.peek_stored(&key) {
            each(&item);
            return Some(0);
        }
        let Some(tier) = self.observers.tiers.get_mut(shard) else { return Some(0) };
        if let Some(item) = tier.unwritten(&key, now_ms) {
            return Some(visit(keyspace, item, &mut each));
        }
        let Some(current) = tier.walk_frame(l2::id_of(keyspace.0, key.place.hash)) else { return Some(0) };
        // It may have moved again during the read.
        let offset = current.position();
        sought.walk.take_if(|(_, read_offset)| *read_offset != offset);
        match tier.step(&mut sought.walk.get_or_insert((current, offset)).0, now_ms) {
            Step::Item(item) => Some(visit(keyspace, item, &mut each)),
            Step::Large(large) => Some(visit(keyspace, large.item(), &mut each)),
            Step::Outdated(..) | Step::Skipped(_) | Step::Done => Some(0),
            Step::Waiting => {
                scan.sought = Some(sought);
                None
            }
        }
    }
}

/// Passes an item of the keyspace on, and returns the size of its value.
fn visit(keyspace: Keyspace, l2::Item { record, value }: l2::Item<'_>, each: &mut impl FnMut(&Item<'_>)) -> usize {
    let value = value.unwrap_or(record.value());
    if record.keyspace() == keyspace {
        each(&Item { record, value: Stored::Inline(value), frequency: 0 });
    }
    value.len().min(SLICE_BYTES)
}
