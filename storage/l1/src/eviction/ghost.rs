//! The ghost table of S3-FIFO: fingerprints of items recently evicted from the small queue.
//!
//! An entry is four bytes, 16 per cache line: a 22-bit fingerprint and a 10-bit stamp for the epoch of the eviction.
//! The table remembers evicted items up to a total of `size_bytes`, and an epoch ends after 1/128 of that has been
//! evicted. Bytes are counted per epoch, and when their sum exceeds `size_bytes`, the whole oldest epoch is forgotten.
//! The table is thus FIFO to within one epoch without a queue, and removing an entry lets the others live longer.
//!
//! ```text
//!   31            10 9         0          epoch_bytes: [ 12 ][  9 ][ 12 ][ 11 ][  3 ]
//!  +----------------+-----------+                        ^ oldest              ^ present
//!  | fingerprint 22 | stamp 10  |         stamp 0 marks a free entry
//!  +----------------+-----------+
//! ```
//!
//! Other hash bits split the table into parts that grow independently, so no insert moves more than one part. Within a
//! part, the fingerprint scaled to the line count selects the line, so growing needs no other bits.
//!
//! Invariants
//! - An entry of a forgotten epoch is never found, unless it survives until the stamps wrap around. That takes
//!   evictions of eight times `size_bytes`, during which hundreds of entries pass through its cache line.
//! - An entry may be lost early: a full line drops its oldest.
//! - The false positive rate is below lines-per-part * 16 / 2^22, about 1 in 4000. A false positive admits an item
//!   straight to the main queue.

use crate::allocation::allocated_size;

const FINGERPRINT_BITS: u32 = 22;
const STAMP_BITS: u32 = 10;
const STAMP_MASK: u32 = (1 << STAMP_BITS) - 1;
/// Stamps count from 1 to this value and wrap around.
const STAMPS: u32 = STAMP_MASK;
/// The number of epochs that `size_bytes` of evictions span if no entry is removed.
const SIZE_EPOCHS: u64 = 128;
const PLACES: usize = 16;
/// The target number of entries per part when the table is created.
const PART_ENTRIES: usize = 512;
const PARTS_MAX: usize = 1 << 14;

#[derive(Clone, Copy)]
#[repr(C, align(64))]
struct Line([u32; PLACES]);

#[derive(Default)]
struct Part {
    lines: Vec<Line>,
    /// An upper bound on the number of entries: the result of the last recount plus the inserts since.
    len_bound: usize,
}

/// A bounded FIFO set of hashes.
pub(crate) struct Ghost {
    parts: Vec<Part>,
    size_bytes: u64,
    /// The total size of the remembered items of each epoch, indexed by its stamp.
    epoch_bytes: Box<[u64; STAMPS as usize + 1]>,
    /// The sum of `epoch_bytes`.
    remembered_bytes: u64,
    /// Bytes that were evicted in the present epoch.
    present_bytes: u64,
    window: Window,
    bytes: usize,
}

/// The epochs that are remembered.
#[derive(Clone, Copy)]
struct Window {
    /// Stamp of the present epoch.
    present: u32,
    /// The number of remembered epochs before the present one.
    len: u32,
}

impl Ghost {
    /// A table for about `entries` entries that remembers `size_bytes` of evicted items.
    pub(crate) fn new(entries: usize, size_bytes: u64) -> Ghost {
        let part_count = (entries / PART_ENTRIES).next_power_of_two().clamp(1, PARTS_MAX);
        let parts: Vec<Part> = std::iter::repeat_with(Part::default).take(part_count).collect();
        let epoch_bytes = Box::new([0; STAMPS as usize + 1]);
        let bytes = allocated_size(part_count * size_of::<Part>()) + allocated_size(size_of_val(&*epoch_bytes));
        let window = Window { present: 1, len: 0 };
        Ghost { parts, size_bytes, epoch_bytes, remembered_bytes: 0, present_bytes: 0, window, bytes }
    }

    /// Bytes allocated.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets how many evicted bytes the table remembers.
    pub(crate) fn set_size(&mut self, size_bytes: u64) {
        self.size_bytes = size_bytes;
    }

    /// Remembers that the item with this hash and a size of `bytes` was evicted.
    pub(crate) fn insert(&mut self, hash: u64, bytes: u64) {
        self.pass(bytes);
        let window = self.window;
        let number = self.part_of(hash);
        let part = &mut self.parts[number];
        if part.len_bound >= part.lines.len() * PLACES * 4 / 5 {
            let before = allocated_size(part.lines.len() * size_of::<Line>());
            part.recount_or_grow(window);
            self.bytes = self.bytes - before + allocated_size(part.lines.len() * size_of::<Line>());
        }
        part.insert(fingerprint_of(hash), window);
    }

    /// Removes `hash` because its item, of `bytes`, is stored again. Returns whether it was present.
    pub(crate) fn take(&mut self, hash: u64, bytes: u64) -> bool {
        let number = self.part_of(hash);
        let Some(stamp) = self.parts[number].take(fingerprint_of(hash), self.window) else { return false };
        // The item's size may have changed, so do not let the epoch's count underflow.
        let taken = bytes.min(self.epoch_bytes[stamp as usize]);
        self.epoch_bytes[stamp as usize] -= taken;
        self.remembered_bytes -= taken;
        true
    }

    /// Whether `hash` is remembered.
    pub(crate) fn contains(&mut self, hash: u64) -> bool {
        let number = self.part_of(hash);
        self.parts[number].find(fingerprint_of(hash), self.window).is_some()
    }

    /// Prefetches the line of `hash`.
    pub(crate) fn prefetch(&self, hash: u64) {
        let part = &self.parts[self.part_of(hash)];
        crate::raw::prefetch(&part.lines, part.line_of(fingerprint_of(hash)));
    }

    /// Advances the epoch clock by the bytes of one eviction.
    fn pass(&mut self, bytes: u64) {
        if self.present_bytes >= self.size_bytes / SIZE_EPOCHS {
            self.present_bytes = 0;
            self.window.present = self.window.present % STAMPS + 1;
            self.window.len += 1;
            if self.window.len == STAMPS {
                self.forget_oldest();
            }
        }
        self.present_bytes += bytes;
        self.epoch_bytes[self.window.present as usize] += bytes;
        self.remembered_bytes += bytes;
        // Terminates: the present epoch is never forgotten.
        while self.remembered_bytes > self.size_bytes && self.window.len > 0 {
            self.forget_oldest();
        }
    }

    fn forget_oldest(&mut self) {
        let oldest = (self.window.present + STAMPS - 1 - self.window.len) % STAMPS + 1;
        self.remembered_bytes -= std::mem::take(&mut self.epoch_bytes[oldest as usize]);
        self.window.len -= 1;
    }

    fn part_of(&self, hash: u64) -> usize {
        (hash >> 32) as usize & (self.parts.len() - 1)
    }
}

impl Part {
    fn line_of(&self, fingerprint: u32) -> usize {
        (fingerprint as usize * self.lines.len()) >> FINGERPRINT_BITS
    }

    fn insert(&mut self, fingerprint: u32, window: Window) {
        let line = self.line_of(fingerprint);
        let places = &mut self.lines[line].0;
        // The first free place, or else the first of the oldest. The loop has no branch, so it is vectorized.
        let mut best = 0;
        for (at, entry) in places.iter_mut().enumerate() {
            let age = age(*entry, window);
            *entry = if age.is_some() { *entry } else { 0 };
            best = best.max(age.unwrap_or(STAMPS) * PLACES as u32 + (PLACES - 1 - at) as u32);
        }
        places[PLACES - 1 - best as usize % PLACES] = (fingerprint << STAMP_BITS) | window.present;
        self.len_bound += 1;
    }

    /// Removes an entry and returns its stamp.
    fn take(&mut self, fingerprint: u32, window: Window) -> Option<u32> {
        self.find(fingerprint, window).map(|entry| std::mem::take(entry) & STAMP_MASK)
    }

    #[inline]
    fn find(&mut self, fingerprint: u32, window: Window) -> Option<&mut u32> {
        if self.lines.is_empty() {
            return None;
        }
        let line = self.line_of(fingerprint);
        let is_match = |entry: u32| entry >> STAMP_BITS == fingerprint && age(entry, window).is_some();
        self.lines[line].0.iter_mut().find(|entry| is_match(**entry))
    }

    /// Counts the unexpired entries, and grows by a sixth if there are still too many.
    #[cold]
    fn recount_or_grow(&mut self, window: Window) {
        let is_valid = |entry: &u32| age(*entry, window).is_some();
        self.len_bound = self.lines.iter().map(|line| line.0.into_iter().filter(is_valid).count()).sum();
        if self.len_bound * 10 >= self.lines.len() * PLACES * 7 {
            let count = self.lines.len() + self.lines.len() / 6 + 1;
            let old = std::mem::replace(&mut self.lines, vec![Line([0; PLACES]); count]);
            for entry in old.iter().flat_map(|line| line.0).filter(is_valid) {
                let line = self.line_of(entry >> STAMP_BITS);
                if let Some(place) = self.lines[line].0.iter_mut().find(|place| **place == 0) {
                    *place = entry;
                }
            }
        }
    }
}

/// Epochs since the entry was made, or `None` if it is free or forgotten.
fn age(entry: u32, window: Window) -> Option<u32> {
    let made = entry & STAMP_MASK;
    let age = window.present + if made > window.present { STAMPS } else { 0 } - made;
    ((made != 0) & (age <= window.len)).then_some(age)
}

fn fingerprint_of(hash: u64) -> u32 {
    hash as u32 >> (32 - FINGERPRINT_BITS)
}

/// An item's hash in the ghost table. It uses only the top half of the key's hash, because records store no more.
#[inline]
pub(crate) fn ghost_hash(keyspace: u16, slot: u16, hash_high: u32) -> u64 {
    let seed = (u64::from(keyspace) << 48) | (u64::from(slot) << 32) | u64::from(hash_high);
    // Finaliser of SplitMix64: every output bit depends on every input bit.
    let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash(id: u32) -> u64 {
        ghost_hash(0, (id % 16384) as u16, id.wrapping_mul(0x9E37_79B1))
    }

    #[test]
    fn entry_is_found_once_within_its_reach_and_not_beyond() {
        for entries in [10usize, 1000, 50_000] {
            let mut ghost = Ghost::new(entries, entries as u64 * 100);
            let total = entries as u32 * 3;
            for id in 0..total {
                ghost.insert(hash(id), 100);
            }
            // Pass size 0, so that a removal does not extend the life of the other entries.
            let found = (0..total).filter(|id| ghost.take(hash(*id), 0)).count();
            let expected = entries as f64;
            assert!((found as f64) > expected * 0.97 && (found as f64) < expected * 1.01 + 2.0, "{found} of {entries}");
            assert_eq!((0..total).filter(|id| ghost.take(hash(*id), 0)).count(), 0);
        }
    }

    #[test]
    fn room_of_taken_entries_goes_to_others() {
        let mut ghost = Ghost::new(1000, 1000);
        for id in 0..1000 {
            ghost.insert(hash(id), 1);
        }
        // Removing half of the entries lets the other half survive 500 more inserts.
        for id in (0..1000).step_by(2) {
            ghost.take(hash(id), 1);
        }
        for id in 1000..1300 {
            ghost.insert(hash(id), 1);
        }
        let old = (1..1000).step_by(2).filter(|id| ghost.take(hash(*id), 0)).count();
        assert!(old > 450, "{old}");
    }

    #[test]
    fn bytes_per_entry_stay_below_eight() {
        let mut ghost = Ghost::new(20_000, 100_000 * 64);
        for id in 0..300_000 {
            ghost.insert(hash(id), 64);
        }
        assert!(ghost.bytes() < 100_000 * 8, "{}", ghost.bytes());
    }

    #[test]
    fn false_positives_are_rare() {
        let mut ghost = Ghost::new(50_000, 50_000);
        for id in 0..100_000 {
            ghost.insert(hash(id), 1);
        }
        let wrong = (1_000_000..1_100_000).filter(|id| ghost.take(hash(*id), 0)).count();
        assert!(wrong < 200, "{wrong}");
    }
}
