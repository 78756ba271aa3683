//! Tells a client that reads slowly from one that has stopped.
//!
//! A send completes only once much of the socket's buffer is free, and TCP reopens a window in steps. A slow reader can
//! therefore look stalled for seconds. So the buffer is sampled, and a client earns patience by reading.

/// A client that has read for this long is steady, in microseconds. Filling its receive buffer takes less.
const STEADY_US: u64 = 200_000;
/// A client earns twice the time for which it has been reading, up to this, in microseconds.
const EARNED_US_MAX: u64 = 5_000_000;

/// The progress of a client whose socket's buffer is full. Times are monotonic microseconds.
#[derive(Clone, Copy, Debug)]
pub struct Reading {
    first_us: u64,
    /// When `position` last changed.
    advanced_us: u64,
    /// The bytes that the socket has accepted, and those that it still has.
    position: (u64, usize),
}

impl Reading {
    /// The first sample.
    pub fn new(position: (u64, usize), now_us: u64) -> Reading {
        Reading { first_us: now_us, advanced_us: now_us, position }
    }

    /// Adds a sample. Returns true if the client has read since the last.
    pub fn record(&mut self, position: (u64, usize), now_us: u64) -> bool {
        let has_read = std::mem::replace(&mut self.position, position) != position;
        if has_read {
            self.advanced_us = now_us;
        }
        has_read
    }

    /// True if the client has kept reading.
    pub fn is_steady(&self) -> bool {
        self.advanced_us - self.first_us >= STEADY_US
    }

    /// True if the client has read nothing for `patience_us` and the time that it has earned.
    pub fn has_stalled(&self, now_us: u64, patience_us: u64) -> bool {
        now_us - self.advanced_us >= patience_us + EARNED_US_MAX.min(2 * (self.advanced_us - self.first_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_has_been_reading_may_pause_for_longer() {
        const S: u64 = 1_000_000;
        let mut reading = Reading::new((10, 9), 0);
        assert!(!reading.record((10, 9), S) && reading.has_stalled(S, S) && !reading.is_steady());
        assert!(reading.record((10, 8), 2 * S) && reading.is_steady());
        assert_eq!([6, 7].map(|s| reading.has_stalled(s * S, S)), [false, true]);
        assert!(reading.record((11, 8), 100 * S));
        assert_eq!([105, 106].map(|s| reading.has_stalled(s * S, S)), [false, true]);
    }
}
