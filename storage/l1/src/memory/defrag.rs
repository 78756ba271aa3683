//! Decides when heap values are moved, so that the allocator can return the pages between them.
//!
//! Evicting small heap values leaves gaps in the allocator's pages, and frees hardly any resident memory. The gaps
//! count as excess, which lowers the limit and evicts more: unchecked, a small excess would evict most of the cache.
//!
//! Invariant: from the start of a pass until its result has been read, the excess rises only with resident memory.

/// A pass begins once the excess has risen by the limit divided by this.
const RISE_DIVISOR: i64 = 32;
/// The same where a lower limit refuses writes. The gaps of deleted values would otherwise cancel the room they make.
const REFUSING_RISE_DIVISOR: i64 = 128;
/// Readings lag behind, so this many new ones after a pass may not show its result.
const LATE_READINGS: u32 = 3;

/// The process's memory at one moment, in bytes.
#[derive(Clone, Copy, Default)]
pub(super) struct Reading {
    pub excess: i64,
    pub resident: i64,
}

/// The next part of a heap value to move.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position {
    pub store: usize,
    pub number: u32,
    pub part: usize,
}

#[derive(Default)]
pub(crate) struct Defrag {
    /// `None` between passes.
    pub position: Option<Position>,
    /// When values were last moved, in Unix milliseconds.
    pub moved_ms: u64,
    /// Writes are refused at the limit, since nothing is evicted.
    pub refuses_writes: bool,
    /// The lowest excess since the last pass began. Gaps that appear behind a pass count towards the next.
    lowest: Option<i64>,
    /// The estimate and the resident memory from before the pass, and the readings for which they still count.
    before: Reading,
    readings_left: u32,
    /// The last two readings, the newer one first.
    earlier: [Reading; 2],
}

impl Defrag {
    /// May begin a pass, and returns the excess that the limit should follow. `estimate` is what it follows now.
    pub(super) fn filter(&mut self, reading: Reading, estimate: i64, limit: i64, has_heap: bool) -> i64 {
        let [last, second_last] = self.earlier;
        self.earlier = [reading, last];
        if self.readings_left == 0 {
            let lasting = reading.excess.min(last.excess);
            let level = reading.excess.max(estimate);
            let lowest = *self.lowest.insert(self.lowest.unwrap_or(level).min(level));
            let rise_min = limit / if self.refuses_writes { REFUSING_RISE_DIVISOR } else { RISE_DIVISOR };
            if !has_heap || reading.resident < limit / 8 * 7 || lasting.saturating_sub(lowest) < rise_min {
                return reading.excess;
            }
            self.before = Reading { excess: estimate, resident: last.resident.min(second_last.resident) };
            self.lowest = Some(reading.excess.max(last.excess));
            (self.position, self.readings_left) = (Some(Position::default()), LATE_READINGS);
        } else if self.position.is_none() && reading.excess != last.excess {
            self.readings_left -= 1;
        }
        let growth = reading.resident.saturating_sub(self.before.resident).max(0);
        reading.excess.min(self.before.excess.saturating_add(growth))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives readings of `(excess, resident)` to a limit of 320, whose estimate is 10. Returns the last result.
    fn feed(defrag: &mut Defrag, has_heap: bool, readings: &[(i64, i64)]) -> (i64, bool) {
        let filter = |&(excess, resident)| defrag.filter(Reading { excess, resident }, 10, 320, has_heap);
        (*Vec::from_iter(readings.iter().map(filter)).last().unwrap(), defrag.position.is_some())
    }

    #[test]
    fn a_pass_needs_a_lasting_rise_a_full_memory_and_heap_values() {
        for (has_heap, readings, expected) in [
            (true, [(10, 320), (50, 320), (50, 320)], (10, true)),
            (true, [(10, 320), (50, 360), (50, 360)], (50, true)),
            (true, [(10, 320), (10, 320), (50, 320)], (50, false)),
            (true, [(10, 320), (19, 320), (19, 320)], (19, false)),
            (true, [(10, 200), (50, 200), (50, 200)], (50, false)),
            (false, [(10, 320), (50, 320), (50, 320)], (50, false)),
        ] {
            assert_eq!(feed(&mut Defrag::default(), has_heap, &readings), expected, "{readings:?}");
        }
    }

    #[test]
    fn a_smaller_rise_starts_a_pass_where_writes_are_refused() {
        let mut defrag = Defrag { refuses_writes: true, ..Defrag::default() };
        assert_eq!(feed(&mut defrag, true, &[(10, 320), (13, 320), (13, 320)]), (10, true));
    }

    #[test]
    fn gaps_that_appear_during_a_pass_start_another() {
        let mut defrag = Defrag::default();
        feed(&mut defrag, true, &[(10, 320), (30, 320), (30, 320), (90, 320)]);
        assert!(defrag.position.take().is_some());
        assert_eq!(feed(&mut defrag, true, &[(91, 320), (92, 320), (90, 320), (90, 320)]), (10, true));
    }

    #[test]
    fn an_excess_that_outlasts_a_pass_counts_and_starts_no_other() {
        let mut defrag = Defrag::default();
        feed(&mut defrag, true, &[(10, 320)]);
        assert_eq!(feed(&mut defrag, true, &[(50, 320); 20]), (10, true));
        defrag.position = None;
        assert_eq!(feed(&mut defrag, true, &[(50, 320); 20]), (10, false), "these readings may be old");
        assert_eq!(feed(&mut defrag, true, &[(51, 320), (52, 320), (50, 320)]), (10, false));
        assert_eq!(feed(&mut defrag, true, &[(50, 320); 20]), (50, false));
    }
}
