//! The cursors that clients see. They are small numbers, since clients keep them in 32-bit integers or Lua numbers.
//!
//! A position in memory ends in many zero bits, so its cursor has the bits in reverse order, and stays below 2^30.
//! With an SSD tier, that cursor is doubled, and the odd ones count the positions in the files.

use super::Shards;
use super::ssd_scan::{MEMORY_CURSOR, REPEATS_MEMORY, ROUND_SHIFT, SSD_CURSOR};

/// A position in memory is a slot and a hash.
const POSITION_BITS: u32 = 14 + 32;
/// The SSD, the SSD with a second pass over memory to follow, and that pass.
const PHASES: u64 = 3;

fn reversed(number: u64) -> u64 {
    number.reverse_bits() >> (u64::BITS - POSITION_BITS)
}

impl Shards {
    /// The cursor for a position of `scan` or an `SsdScan`.
    pub fn encode_cursor(&self, position: u64, has_tiers: bool) -> u64 {
        let (phase, rest) = match position {
            ..SSD_CURSOR => return reversed(position) << u32::from(has_tiers),
            MEMORY_CURSOR.. => (2, reversed(position - MEMORY_CURSOR)),
            _ => {
                let (round, units) = ((position % REPEATS_MEMORY) >> ROUND_SHIFT, position % (1 << ROUND_SHIFT));
                (position / REPEATS_MEMORY % 2, units * self.round_count() + round)
            }
        };
        (rest * PHASES + phase) * 2 + 1
    }

    /// The inverse of `encode_cursor`. A cursor that it cannot have returned ends the iteration.
    pub fn decode_cursor(&self, cursor: u64, has_tiers: bool) -> u64 {
        let (phase, rest) = (cursor / 2 % PHASES, cursor / 2 / PHASES);
        let (units, round) = (rest / self.round_count(), rest % self.round_count());
        match has_tiers && cursor % 2 == 1 {
            false if cursor >> POSITION_BITS == 0 => reversed(cursor >> u32::from(has_tiers)),
            true if phase == 2 => MEMORY_CURSOR + reversed(rest),
            true if units >> ROUND_SHIFT == 0 => SSD_CURSOR + phase * REPEATS_MEMORY + (round << ROUND_SHIFT) + units,
            false | true => u64::MAX,
        }
    }

    fn round_count(&self) -> u64 {
        2 * self.owners.len() as u64
    }
}
