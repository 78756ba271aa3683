//! Remembers how often keys were requested during the last minutes, for OBJECT FREQ and so for `redis-cli --hotkeys`.
//!
//! Each key competes for one cell, as in HeavyKeeper (Gong et al. 2018): its own samples raise the count, and those of
//! other keys lower it, the less likely the higher it is.
//!
//! Invariant: a count never exceeds the key's samples, so a key that is rarely requested never appears to be hot.

use keyspace::Random;

const CELLS: usize = 1024;
/// Counts are halved this often. A key then cools down in about as many minutes as with Redis's defaults.
const HALF_LIFE_US: u64 = 300_000_000;

#[derive(Clone, Copy, Debug, Default)]
struct Cell {
    fingerprint: u32,
    samples: u32,
}

/// The sampled requests of the most requested keys of one core.
#[derive(Debug)]
pub(super) struct Frequencies {
    cells: Box<[Cell]>,
    random: Random,
    halved_us: u64,
}

impl Frequencies {
    pub fn new() -> Frequencies {
        Frequencies { cells: vec![Cell::default(); CELLS].into(), random: Random::new(1), halved_us: 0 }
    }

    /// Counts a sample.
    pub fn note(&mut self, id: u64) {
        let (cell, fingerprint) = (&mut self.cells[id as usize % CELLS], (id >> 32) as u32);
        if cell.fingerprint == fingerprint || cell.samples == 0 {
            *cell = Cell { fingerprint, samples: cell.samples.saturating_add(1) };
        } else if self.random.below(cell.samples.into()) == 0 {
            cell.samples -= 1;
        }
    }

    /// Halves the counts if that is due.
    pub fn decay(&mut self, now_us: u64) {
        if now_us.saturating_sub(self.halved_us) >= HALF_LIFE_US {
            self.halved_us = now_us;
            self.cells.iter_mut().for_each(|cell| cell.samples /= 2);
        }
    }

    /// The counter that Redis's LFU would have with its default `lfu-log-factor`; 0 for a key with too few samples.
    pub fn counter(&self, id: u64, sample_ratio: u32) -> u8 {
        let cell = self.cells[id as usize % CELLS];
        // A single request can be sampled, so the first sample proves nothing.
        let samples = if cell.fingerprint == (id >> 32) as u32 { cell.samples.saturating_sub(1) } else { 0 };
        // Redis starts at 5, and needs 10 * n + 1 requests on average for the step after the n-th.
        let requests = u64::from(samples) * u64::from(sample_ratio);
        if requests == 0 { 0 } else { u8::try_from(5 + (requests / 5).isqrt()).unwrap_or(u8::MAX) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hot_key_outlasts_other_traffic_and_cools_down() {
        let (mut frequencies, mut others, hot) = (Frequencies::new(), Random::new(7), 0xABCD_0000_1234);
        (0..5000 / 64).for_each(|_| frequencies.note(hot));
        assert_eq!(frequencies.counter(hot, 64), 36);
        let cold: Vec<u64> = (0..200_000).map(|_| others.below(u64::MAX)).collect();
        cold.iter().for_each(|id| frequencies.note(*id));
        assert!(frequencies.counter(hot, 64) > 30);
        assert!(cold.iter().all(|id| frequencies.counter(*id, 64) == 0));
        (1..=7).for_each(|step| frequencies.decay(step * HALF_LIFE_US));
        assert_eq!(frequencies.counter(hot, 64), 0);
    }
}
