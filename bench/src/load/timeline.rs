//! A coarse latency histogram over time, for heat maps. Requests are placed by their scheduled send time.
//!
//! ```text
//!  columns: [ 0 .. span ) [ span .. 2 span ) ...      a column counts requests by latency band, two per octave
//! ```
//!
//! Invariant: there are at most `COLUMNS_MAX` columns. Each covers 100 ms at first. Whenever the run outgrows them,
//! adjacent columns are merged in pairs, which doubles the time that each covers.

use harness::clock::Nanos;
use serde::{Deserialize, Serialize};

const COLUMNS_MAX: usize = 256;
const SPAN_NS_MIN: Nanos = 100_000_000;
/// The number of latency bands, which cover 1 us to 64 s.
const BANDS: usize = 52;

/// Request counts by time and latency band.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timeline {
    span_ns: Nanos,
    columns: Vec<[u32; BANDS]>,
}

impl Default for Timeline {
    fn default() -> Timeline {
        Timeline { span_ns: SPAN_NS_MIN, columns: Vec::new() }
    }
}

impl Timeline {
    /// Counts a request.
    #[inline]
    pub fn count(&mut self, since: Nanos, latency: Nanos) {
        let mut at = (since / self.span_ns) as usize;
        while at >= COLUMNS_MAX {
            self.widen();
            at = (since / self.span_ns) as usize;
        }
        if at >= self.columns.len() {
            self.columns.resize(at + 1, [0; BANDS]);
        }
        self.columns[at][band(latency)] += 1;
    }

    /// Merges another thread's timeline.
    pub fn merge(&mut self, other: &Timeline) {
        let mut other = other.clone();
        while self.span_ns < other.span_ns {
            self.widen();
        }
        while other.span_ns < self.span_ns {
            other.widen();
        }
        self.columns.resize(self.columns.len().max(other.columns.len()), [0; BANDS]);
        for (own, theirs) in self.columns.iter_mut().zip(&other.columns) {
            own.iter_mut().zip(theirs).for_each(|(own, theirs)| *own += theirs);
        }
    }

    fn widen(&mut self) {
        self.span_ns *= 2;
        let sum = |pair: &[[u32; BANDS]]| {
            let second = pair.get(1).unwrap_or(&[0; BANDS]);
            std::array::from_fn(|band| pair[0][band] + second[band])
        };
        self.columns = self.columns.chunks(2).map(sum).collect();
    }

    /// The serialisable form.
    pub fn report(&self) -> TimelineReport {
        let cells = self.columns.iter().map(|column| {
            let counted = column.iter().enumerate().filter(|(_, count)| **count > 0);
            counted.map(|(band, count)| (band as u8, *count)).collect()
        });
        TimelineReport {
            span_ms: self.span_ns / 1_000_000,
            bands_us: (0..=BANDS).map(lower_bound_us).collect(),
            columns: cells.collect(),
        }
    }
}

/// Two bands per octave of microseconds: the top bit selects the octave, and the next bit its half.
fn band(latency: Nanos) -> usize {
    let us = (latency / 1000).max(1);
    let octave = us.ilog2() as usize;
    let half = if octave == 0 { 0 } else { (us >> (octave - 1)) as usize & 1 };
    (2 * octave + half).min(BANDS - 1)
}

fn lower_bound_us(band: usize) -> f64 {
    let octave = (1_u64 << (band / 2)) as f64;
    octave * if band % 2 == 1 { 1.5 } else { 1.0 }
}

/// A timeline, as stored in JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimelineReport {
    /// Width of a column.
    pub span_ms: u64,
    /// Where each band begins, and where the last one ends.
    pub bands_us: Vec<f64>,
    /// By column: (band, requests), without empty bands.
    pub columns: Vec<Vec<(u8, u32)>>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Nanos = 1_000_000_000;

    #[test]
    fn a_band_begins_where_the_table_says() {
        for (us, expected) in
            [(0, 0), (1, 0), (2, 2), (3, 3), (4, 4), (6, 5), (8, 6), (1000, 19), (u64::MAX / 1000, 51)]
        {
            assert_eq!(band(us * 1000), expected, "{us}");
            assert!(us == 0 || expected == BANDS - 1 || lower_bound_us(expected) <= us as f64, "{us}");
            assert!(expected == BANDS - 1 || lower_bound_us(expected + 1) > us as f64, "{us}");
        }
    }

    #[test]
    fn a_long_run_keeps_its_requests_in_wider_columns() {
        let mut timeline = Timeline::default();
        (0..600).for_each(|at| timeline.count(at * SECOND, 50_000));
        let report = timeline.report();
        assert_eq!((report.span_ms, report.columns.len()), (3200, 188));
        let counts = report.columns.iter().flatten().map(|(_, count)| count);
        assert_eq!(counts.sum::<u32>(), 600);
    }

    #[test]
    fn timelines_of_different_widths_add_up() {
        let (mut short, mut long) = (Timeline::default(), Timeline::default());
        short.count(0, 1_000_000);
        long.count(0, 1_000_000);
        long.count(100 * SECOND, 2_000_000);
        let mut sum = short.clone();
        sum.merge(&long);
        long.merge(&short);
        assert_eq!(sum, long);
        assert_eq!(sum.report().columns[0], [(19, 2)]);
    }
}
