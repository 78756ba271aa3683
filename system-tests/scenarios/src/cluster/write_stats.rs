//! Tracks acknowledged writes per shard: the rate over time, and the longest gap between writes.

use harness::clock::Nanos;
use serde::{Deserialize, Serialize};

const SPAN_NS_MIN: Nanos = 100_000_000;
/// Columns are widened to stay within this count.
const COLUMNS_MAX: usize = 1200;

/// Write counts over time, and gaps, for each shard.
#[derive(Clone, Debug)]
pub struct WriteStats {
    span_ns: Nanos,
    /// By shard, then by time.
    columns: Vec<Vec<u32>>,
    /// The time of each shard's last acknowledged write.
    last_at: Vec<Nanos>,
    /// Each shard's longest gap since `forget_gaps`.
    gaps: Vec<Nanos>,
    /// The longest completed gap.
    longest: Nanos,
    /// Acknowledged writes.
    pub writes: u64,
    /// Requests that failed or timed out.
    pub errors: u64,
}

impl WriteStats {
    /// Creates an empty record.
    pub fn new(shard_count: usize) -> WriteStats {
        WriteStats {
            span_ns: SPAN_NS_MIN,
            columns: vec![Vec::new(); shard_count],
            last_at: vec![0; shard_count],
            gaps: vec![0; shard_count],
            longest: 0,
            writes: 0,
            errors: 0,
        }
    }

    /// Records an acknowledged write.
    pub fn record_write(&mut self, shard: usize, now: Nanos) {
        self.writes += 1;
        let last_at = std::mem::replace(&mut self.last_at[shard], now);
        if last_at > 0 {
            self.gaps[shard] = self.gaps[shard].max(now.saturating_sub(last_at));
            self.longest = self.longest.max(self.gaps[shard]);
        }
        while (now / self.span_ns) as usize >= COLUMNS_MAX {
            self.widen();
        }
        let at = (now / self.span_ns) as usize;
        let columns = &mut self.columns[shard];
        columns.resize(columns.len().max(at + 1), 0);
        columns[at] += 1;
    }

    fn widen(&mut self) {
        self.span_ns *= 2;
        for columns in &mut self.columns {
            *columns = columns.chunks(2).map(|pair| pair.iter().sum()).collect();
        }
    }

    /// When the last write of a shard was acknowledged.
    pub fn last_at(&self, shard: usize) -> Nanos {
        self.last_at[shard]
    }

    /// The longest time between two writes of a shard.
    pub fn gap(&self, shard: usize) -> Nanos {
        self.gaps[shard]
    }

    /// The longest gap of any shard, including gaps that are still open.
    pub fn longest(&self, now: Nanos) -> Nanos {
        let open = self.last_at.iter().filter(|last_at| **last_at > 0).map(|last_at| now.saturating_sub(*last_at));
        open.fold(self.longest, Nanos::max)
    }

    /// Resets the per-shard gaps.
    pub fn forget_gaps(&mut self) {
        self.gaps.fill(0);
    }

    /// The serialisable form, without the incomplete last column.
    pub fn report(&self) -> WriteTimeline {
        let whole = self.columns.iter().map(Vec::len).max().unwrap_or(0).saturating_sub(1);
        let filled = self.columns.iter().map(|columns| {
            let mut columns = columns.clone();
            columns.resize(whole, 0);
            columns
        });
        WriteTimeline { span_ms: self.span_ns / 1_000_000, shards: filled.collect() }
    }
}

/// Write counts over time, as stored in JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WriteTimeline {
    /// Width of a column.
    pub span_ms: u64,
    /// By shard, then by time: writes that were acknowledged.
    pub shards: Vec<Vec<u32>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    #[test]
    fn the_gap_is_the_longest_time_without_a_write_of_the_shard() {
        let mut pulse = WriteStats::new(2);
        for (shard, at) in [(0, 1), (1, 2), (0, 3), (1, 9), (0, 4)] {
            pulse.record_write(shard, at * SECOND);
        }
        assert_eq!([pulse.gap(0), pulse.gap(1)], [2 * SECOND, 7 * SECOND]);
        pulse.forget_gaps();
        pulse.record_write(0, 5 * SECOND);
        assert_eq!([pulse.gap(0), pulse.gap(1)], [SECOND, 0]);
    }

    #[test]
    fn a_long_run_keeps_its_writes_in_wider_columns() {
        let mut pulse = WriteStats::new(1);
        (1..=400).for_each(|at| pulse.record_write(0, at * SECOND));
        let report = pulse.report();
        assert_eq!((report.span_ms, report.shards[0].len()), (400, 1000));
        assert_eq!(report.shards[0].iter().sum::<u32>(), 399);
    }
}
