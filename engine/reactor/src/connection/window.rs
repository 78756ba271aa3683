//! Limits a connection's requests in flight by the memory that their replies will probably take.
//!
//! The size of a reply from another core, the SSD, an origin or another node is unknown until it arrives, and then it
//! is too late to refuse it. So the connection's recent replies decide how many it may wait for.

/// An estimate falls by itself divided by this with each smaller reply.
const DECAY_DIVISOR: usize = 16;
/// The least that a first reply sets the estimate to, since one small reply proves little.
const FIRST_BYTES_MIN: usize = 16 * 1024;

/// The recent peak size of what a connection has in flight, per request.
#[derive(Clone, Copy, Debug, Default)]
pub struct SizeEstimate {
    /// 0 until the first size is known.
    bytes: usize,
}

/// The memory for the requests in flight of several connections.
#[derive(Clone, Copy, Debug)]
pub struct Window {
    /// For all of them together.
    pub bytes: usize,
    /// The size to assume before the first reply. Not 0.
    pub unknown_bytes: usize,
    /// The requests that each connection may have in flight regardless. Not 0.
    pub count_min: usize,
}

impl Default for Window {
    /// A window without a limit.
    fn default() -> Window {
        Window { bytes: usize::MAX, unknown_bytes: 1, count_min: 1 }
    }
}

impl SizeEstimate {
    /// Records the size of a reply or of a large request.
    #[inline]
    pub fn record(&mut self, bytes: usize) {
        self.record_many(bytes, 1);
    }

    /// Records `count` replies, the largest of which has this size. They at most halve the estimate.
    #[inline]
    pub fn record_many(&mut self, bytes: usize, count: usize) {
        let decayed = self.bytes - self.bytes / DECAY_DIVISOR * count.min(DECAY_DIVISOR / 2);
        self.bytes = bytes.max(if self.bytes == 0 { FIRST_BYTES_MIN } else { decayed });
    }

    /// How many requests fit into an even share of `window`, which has at least one sharer.
    #[inline]
    pub fn count_in(self, window: Window, sharer_count: usize) -> usize {
        let bytes = if self.bytes == 0 { window.unknown_bytes } else { self.bytes };
        (window.bytes / (bytes * sharer_count)).max(window.count_min)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_closes_at_once_and_opens_gradually() {
        let (mut estimate, window) =
            (SizeEstimate::default(), Window { bytes: 4 << 20, unknown_bytes: 1 << 20, count_min: 2 });
        assert_eq!(estimate.count_in(window, 1), 4);
        for (bytes, times, counts) in [(5, 1, 256..=256), (8 << 20, 1, 2..=2), (5, 20, 2..=2), (5, 200, 1024..=1 << 20)]
        {
            (0..times).for_each(|_| estimate.record(bytes));
            assert!(counts.contains(&estimate.count_in(window, 1)), "{bytes} {times}: {estimate:?}");
        }
    }
}
