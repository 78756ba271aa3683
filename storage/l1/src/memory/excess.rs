//! The excess of the process's resident memory over the bytes that the cores account for: code, stacks, receive
//! buffers, and the allocator's waste.
//!
//! Single readings are noisy, and a command's temporary memory must not evict the cache, so the estimate is a moving
//! average of what two readings in a row have found. It skips ahead when waiting would break the limit. It
//! also does without eviction, where data that was admitted meanwhile would stay, and block later writes.

/// The weight of a new reading in the moving average.
const WEIGHT: f64 = 0.125;
/// The first readings raise the estimate at once: the process is still starting, and some caches fill up in a second.
const EARLY_READINGS: u32 = 10;
/// The first is taken while threads are still starting, so it takes this many until two in a row have seen them all.
const START_READINGS: u32 = 3;

/// An estimate of the excess.
#[derive(Default)]
pub(super) struct Excess {
    /// May be negative.
    average_bytes: f64,
    last_bytes: f64,
    readings: u32,
}

impl Excess {
    /// Adds a reading. With `is_urgent`, a lasting rise counts in full at once.
    pub(super) fn add_reading(&mut self, bytes: i64, is_urgent: bool) {
        let bytes = bytes as f64;
        let lasting_bytes = bytes.min(self.last_bytes);
        self.average_bytes += (lasting_bytes - self.average_bytes) * WEIGHT;
        if self.readings < EARLY_READINGS {
            self.readings += 1;
            self.average_bytes = self.average_bytes.max(if self.readings == 1 { bytes } else { lasting_bytes });
        } else if is_urgent {
            self.average_bytes = self.average_bytes.max(lasting_bytes);
        }
        self.last_bytes = bytes;
    }

    /// True if further readings like the last would change the estimate by less than `tolerance_bytes`.
    pub(super) fn is_settled(&self, tolerance_bytes: u64) -> bool {
        self.readings >= START_READINGS && (self.average_bytes - self.last_bytes).abs() < tolerance_bytes as f64
    }

    pub(super) fn bytes(&self) -> u64 {
        self.average_bytes.max(0.0) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_excess_over_the_limit_skips_the_average() {
        for (readings, expected) in
            [(&[(1600, false), (1600, false)][..], 900), (&[(1600, true)], 800), (&[(1600, true), (1600, true)], 1600)]
        {
            let mut excess = Excess::default();
            (0..EARLY_READINGS).for_each(|_| excess.add_reading(800, false));
            assert_eq!(excess.bytes(), 800);
            readings.iter().for_each(|(bytes, is_over_limit)| excess.add_reading(*bytes, *is_over_limit));
            assert_eq!(excess.bytes(), expected, "{readings:?}");
        }
    }
}
