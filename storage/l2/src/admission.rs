//! Admission: decides which items evicted from memory are worth writing to the SSD.
//!
//! ```text
//! enough TTL left --> seen twice --> within the write budget --> admitted
//! ```
//!
//! Cheap checks come first. Rejecting an item cannot leave an outdated copy on the SSD, because the key's last write
//! already invalidated any copy there.

use crate::budget::Budget;

/// The admission limits.
#[derive(Clone, Copy, Debug)]
pub struct AdmissionOptions {
    /// Items with a shorter remaining TTL are not worth a write, in milliseconds.
    pub ttl_ms_min: u64,
    /// The limit on the writes of all tiers that share a `Budget`, in bytes per second; `None` for no limit.
    pub bytes_per_second: Option<u64>,
    /// How many times a key must be evicted from memory before it is admitted. An item that was accessed while in
    /// memory needs no repeat.
    pub seen_min: u8,
    /// How many 256 KiB write buffers (pieces) may wait for the disk before items are rejected. The buffers count
    /// against the memory available for items.
    pub pieces_max: usize,
}

impl Default for AdmissionOptions {
    fn default() -> AdmissionOptions {
        AdmissionOptions { ttl_ms_min: 10_000, bytes_per_second: None, seen_min: 2, pieces_max: 8 }
    }
}

/// Why an item was not admitted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// Its value is larger than the tier takes.
    Size,
    /// It expires soon.
    ShortLived,
    /// It was never accessed in memory, and has been offered fewer than `seen_min` times.
    SeenOnce,
    /// The write budget is used up.
    Budget,
    /// The disk cannot keep up.
    Busy,
    /// No region is free because reclaim cannot keep up.
    NoRegion,
    /// The keyspace number is too high.
    Keyspace,
    /// The tier already has it unchanged, or has another key whose hash is indistinguishable in the index.
    Held,
    /// The tier is disabled after too many disk errors.
    Off,
    /// A search index covers it.
    Indexed,
}

impl Rejection {
    /// True if the item would be admitted once the disk has caught up.
    pub fn is_temporary(self) -> bool {
        matches!(self, Rejection::Busy | Rejection::NoRegion)
    }

    /// The label in INFO and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Rejection::Size => "size",
            Rejection::ShortLived => "short_lived",
            Rejection::SeenOnce => "seen_once",
            Rejection::Budget => "budget",
            Rejection::Busy => "busy",
            Rejection::NoRegion => "no_region",
            Rejection::Keyspace => "keyspace",
            Rejection::Held => "held",
            Rejection::Off => "off",
            Rejection::Indexed => "indexed",
        }
    }

    /// All reasons, in the order of `Stats::refused`.
    pub const ALL: [Rejection; 10] = [
        Rejection::Size,
        Rejection::ShortLived,
        Rejection::SeenOnce,
        Rejection::Budget,
        Rejection::Busy,
        Rejection::NoRegion,
        Rejection::Keyspace,
        Rejection::Held,
        Rejection::Off,
        Rejection::Indexed,
    ];
}

const SKETCH_ROWS: usize = 2;
const SKETCH_BITS: u32 = 16;
/// All counts are halved after this many items, so that old popularity fades.
const SKETCH_AGES_AFTER: u32 = 4 << SKETCH_BITS;

/// The admission state of one tier.
#[derive(Debug)]
pub(crate) struct Admission {
    options: AdmissionOptions,
    /// The rows of a Count-Min sketch of how often each key was offered.
    sketch: Box<[u8]>,
    counted: u32,
    pub budget: Budget,
}

impl Admission {
    pub fn new(options: AdmissionOptions) -> Admission {
        let sketch = vec![0; SKETCH_ROWS << SKETCH_BITS].into_boxed_slice();
        Admission { options, sketch, counted: 0, budget: Budget::default() }
    }

    /// Memory use in bytes.
    pub fn held_bytes(&self) -> usize {
        self.sketch.len()
    }

    /// Decides whether to admit an item of `bytes`. `uses` is its access count in memory.
    pub fn admit(
        &mut self,
        id: u64,
        bytes: usize,
        uses: u8,
        expires_at_ms: Option<u64>,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        if expires_at_ms.is_some_and(|at_ms| at_ms < now_ms + self.options.ttl_ms_min) {
            return Err(Rejection::ShortLived);
        }
        if uses == 0 && self.options.seen_min > 1 && self.count(id) < self.options.seen_min {
            return Err(Rejection::SeenOnce);
        }
        self.spend(bytes as u64, now_ms)
    }

    /// Counts an ID and returns its estimated count.
    fn count(&mut self, id: u64) -> u8 {
        self.counted += 1;
        if self.counted >= SKETCH_AGES_AFTER {
            self.counted = 0;
            self.sketch.iter_mut().for_each(|count| *count /= 2);
        }
        let mut least = u8::MAX;
        for row in 0..SKETCH_ROWS {
            let column = (id >> (row as u32 * SKETCH_BITS)) as usize & ((1 << SKETCH_BITS) - 1);
            let count = &mut self.sketch[(row << SKETCH_BITS) + column];
            *count = count.saturating_add(1);
            least = least.min(*count);
        }
        least
    }

    /// Counts a write against the write rate.
    pub fn spend(&self, bytes: u64, now_ms: u64) -> Result<(), Rejection> {
        let fits = self.options.bytes_per_second.is_none_or(|rate| self.budget.try_write(bytes, rate, now_ms));
        if fits { Ok(()) } else { Err(Rejection::Budget) }
    }

    /// Like `spend`, for the padding of a write.
    pub fn spend_anyway(&self, bytes: u64) {
        self.options.bytes_per_second.into_iter().for_each(|_| self.budget.add_write(bytes));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_check_has_its_rejection() {
        let options = AdmissionOptions { bytes_per_second: Some(1000), ..AdmissionOptions::default() };
        let mut admission = Admission::new(options);
        assert_eq!(admission.admit(1, 100, 1, Some(9_999), 0), Err(Rejection::ShortLived));
        assert_eq!(admission.admit(1, 100, 0, None, 0), Err(Rejection::SeenOnce));
        assert_eq!(admission.admit(1, 100, 0, None, 0), Ok(()), "the second time");
        assert_eq!(admission.admit(2, 900, 1, Some(10_000), 0), Ok(()));
        assert_eq!(admission.admit(3, 100, 1, None, 0), Err(Rejection::Budget));
        assert_eq!(admission.admit(3, 100, 1, None, 100), Ok(()));
        assert_eq!(admission.admit(3, 3000, 1, None, 100_000), Ok(()), "a larger value is paid for afterwards");
        assert_eq!([102_000, 102_100].map(|ms| admission.admit(4, 100, 1, None, ms)), [Err(Rejection::Budget), Ok(())]);
    }

    #[test]
    fn counts_are_forgotten_in_time() {
        let mut admission = Admission::new(AdmissionOptions::default());
        let counts: Vec<u8> = (0..3).map(|_| admission.count(1)).collect();
        assert_eq!(counts, [1, 2, 3]);
        assert_eq!(admission.count(1), 4);
        admission.counted = SKETCH_AGES_AFTER - 1;
        assert_eq!(admission.count(1), 3);
    }
}
