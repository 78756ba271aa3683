//! Time slices, which bound each phase of a tick, so that no backlog of work delays new requests for long.
//!
//! Absent on purpose: reading a clock. A slice is measured with the readings that time commands anyway.

/// The time that one phase of a tick has spent on requests.
#[derive(Debug, Default)]
pub struct TimeSlice {
    /// When the slice ends, or 0 before its first work has begun.
    until_ns: u64,
    is_spent: bool,
}

impl TimeSlice {
    /// Starts a new slice. Its time counts from the first work.
    #[inline]
    pub fn restart(&mut self) {
        *self = TimeSlice::default();
    }

    /// Records work between two clock readings, for a slice of `length_ns`.
    #[inline]
    pub fn record(&mut self, began_ns: u64, ended_ns: u64, length_ns: u64) {
        if self.until_ns == 0 {
            self.until_ns = began_ns + length_ns;
        }
        self.is_spent = ended_ns > self.until_ns;
    }

    /// True if further work should wait for a later slice.
    #[inline]
    pub fn is_spent(&self) -> bool {
        self.is_spent
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slice_runs_from_its_first_work_and_includes_gaps() {
        let mut slice = TimeSlice::default();
        assert!(!slice.is_spent());
        slice.record(5_000, 5_400, 1_000);
        assert!(!slice.is_spent());
        slice.record(5_900, 6_001, 1_000);
        assert!(slice.is_spent());
        slice.restart();
        assert!(!slice.is_spent());
        slice.record(9_000, 10_001, 1_000);
        assert!(slice.is_spent(), "the first work counts too");
    }
}
