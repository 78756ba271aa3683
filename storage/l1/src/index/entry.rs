//! An index entry: eight bytes per item.
//!
//! ```text
//!   63        42     41     40       36 35         18 17         2 1    0
//!  +------------+----------+-----------+-------------+------------+------+
//!  |  hash, 22  | deferred | period, 5 | segment, 18 | offset, 16 | freq |
//!  +------------+----------+-----------+-------------+------------+------+
//! ```
//! A record stores 32 bits of its key's hash. The entry has the top 22 of them, and the bucket's tag the lowest 8.

use crate::log::{Location, SegmentNumber};

/// Bits of the hash that an entry keeps.
pub(crate) const HASH_BITS: u32 = 22;
/// The maximum access count.
pub(crate) const FREQUENCY_MAX: u8 = 3;

const FREQUENCY_MASK: u64 = 0x3;
const OFFSET_SHIFT: u32 = 2;
const OFFSET_BITS: u32 = 16;
const SEGMENT_SHIFT: u32 = OFFSET_SHIFT + OFFSET_BITS;
const SEGMENT_BITS: u32 = 18;
const PERIOD_SHIFT: u32 = SEGMENT_SHIFT + SEGMENT_BITS;
/// The periods in which an item may last have been accessed.
pub(crate) const PERIOD_COUNT: usize = 32;
const PERIOD_MASK: u64 = (PERIOD_COUNT as u64 - 1) << PERIOD_SHIFT;
/// The item has no timer yet.
const DEFERRED: u64 = (PERIOD_COUNT as u64) << PERIOD_SHIFT;
const HASH_SHIFT: u32 = DEFERRED.ilog2() + 1;

const _: () = assert!(HASH_SHIFT + HASH_BITS == 64);

/// Most segments that one store can have.
pub(crate) const SEGMENT_COUNT_MAX: u32 = 1 << SEGMENT_BITS;
/// The largest segment that the offset, in 8-byte units, can address.
pub(crate) const SEGMENT_BYTES_MAX: usize = 8 << OFFSET_BITS;

/// One item of the index.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Entry(u64);

impl Entry {
    #[inline]
    pub(crate) fn new(hash_high: u32, location: Location, frequency: u8) -> Entry {
        debug_assert!(frequency <= FREQUENCY_MAX && location.segment.0 < SEGMENT_COUNT_MAX);
        Entry(
            (u64::from(hash_high) >> (32 - HASH_BITS) << HASH_SHIFT)
                | (u64::from(location.segment.0) << SEGMENT_SHIFT)
                | (u64::from(location.unit) << OFFSET_SHIFT)
                | u64::from(frequency),
        )
    }

    #[inline]
    pub(crate) fn from_bits(bits: u64) -> Entry {
        Entry(bits)
    }

    #[inline]
    pub(crate) fn bits(self) -> u64 {
        self.0
    }

    /// Truncates a hash to the bits that an entry keeps.
    #[inline]
    pub(crate) const fn hash_bits(hash_high: u32) -> u32 {
        hash_high >> (32 - HASH_BITS) << (32 - HASH_BITS)
    }

    /// The entry's 22 hash bits as the top bits of a 32-bit hash; the low 10 bits are zero.
    #[inline]
    pub(crate) fn hash_high(self) -> u32 {
        ((self.0 >> HASH_SHIFT) as u32) << (32 - HASH_BITS)
    }

    #[inline]
    pub(crate) fn location(self) -> Location {
        Location {
            segment: SegmentNumber((self.0 >> SEGMENT_SHIFT) as u32 & (SEGMENT_COUNT_MAX - 1)),
            unit: (self.0 >> OFFSET_SHIFT) as u32 & ((1 << OFFSET_BITS) - 1),
        }
    }

    #[inline]
    pub(crate) fn frequency(self) -> u8 {
        (self.0 & FREQUENCY_MASK) as u8
    }

    /// Counts one more access, saturating.
    #[inline]
    pub(crate) fn used(self, period: u8) -> Entry {
        Entry(self.0 + u64::from(self.0 & FREQUENCY_MASK != FREQUENCY_MASK)).in_period(period)
    }

    /// Takes back one access. There must be one.
    pub(crate) fn aged(self) -> Entry {
        Entry(self.0 - 1)
    }

    #[inline]
    pub(crate) fn period(self) -> u8 {
        ((self.0 & PERIOD_MASK) >> PERIOD_SHIFT) as u8
    }

    #[inline]
    pub(crate) fn in_period(self, period: u8) -> Entry {
        Entry(self.0 & !PERIOD_MASK | u64::from(period) << PERIOD_SHIFT)
    }

    /// The entry for the same item at a new location.
    #[inline]
    pub(crate) fn moved(self, location: Location, frequency: u8) -> Entry {
        Entry(Entry::new(0, location, frequency).0 | self.0 >> PERIOD_SHIFT << PERIOD_SHIFT)
    }

    #[inline]
    pub(crate) fn is_deferred(self) -> bool {
        self.0 & DEFERRED != 0
    }

    #[inline]
    pub(crate) fn deferred(self, is_deferred: bool) -> Entry {
        Entry(self.0 & !DEFERRED | if is_deferred { DEFERRED } else { 0 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_fields_round_trip() {
        for (hash, segment, unit, frequency) in [
            (0, 0, 0, 0),
            (u32::MAX, SEGMENT_COUNT_MAX - 1, (1 << OFFSET_BITS) - 1, FREQUENCY_MAX),
            (0x8000_0400, 1, 5, 2),
        ] {
            let location = Location { segment: SegmentNumber(segment), unit };
            let entry = Entry::new(hash, location, frequency);
            assert_eq!(entry.location(), location);
            assert_eq!(entry.frequency(), frequency);
            assert_eq!(entry.hash_high(), hash & 0xFFFF_FC00);
            assert_eq!(Entry::from_bits(entry.bits()), entry);
        }
    }

    #[test]
    fn use_count_saturates() {
        let mut entry = Entry::new(1 << 31, Location { segment: SegmentNumber(3), unit: 9 }, 0);
        for expected in [1, 2, 3, 3] {
            entry = entry.used(31);
            assert_eq!(entry.frequency(), expected);
            assert_eq!(entry.location().unit, 9);
        }
    }
}
