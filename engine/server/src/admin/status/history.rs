//! The last hour of samples, in steps of five, for the charts of a dashboard that has just been opened.

use std::collections::VecDeque;

use status::Point;

use super::rates::set_percentiles;

/// Samples per point.
const SAMPLES_PER_POINT: usize = 5;
const STEP_MS: u64 = SAMPLES_PER_POINT as u64 * 1000;
const KEPT_US: u64 = 3_600_000_000;
/// With about 500 bytes each, the history takes 350 KiB.
const POINTS_MAX: usize = (KEPT_US / 1000 / STEP_MS) as usize;

/// The points of the last hour.
#[derive(Default)]
pub struct History {
    /// With their times on the monotonic clock, oldest first.
    points: VecDeque<(u64, Point)>,
    /// The samples since the last point.
    pending: Vec<Point>,
}

impl History {
    /// Adds a sample.
    pub(super) fn add(&mut self, sample: &Point, now_us: u64) {
        self.pending.push(sample.clone());
        if self.pending.len() < SAMPLES_PER_POINT {
            return;
        }
        // Times must ascend, also after the clock has been set back.
        self.points.retain(|(at_us, point)| now_us - at_us < KEPT_US && point.time_ms < sample.time_ms);
        if self.points.len() == POINTS_MAX {
            self.points.pop_front();
        }
        self.points.push_back((now_us, average(&std::mem::take(&mut self.pending), sample)));
    }

    /// The points after `since_ms`.
    pub fn since(&self, since_ms: u64) -> status::History {
        let points = self.points.iter().map(|(_, point)| point).filter(|point| point.time_ms > since_ms);
        status::History { step_ms: STEP_MS, points: points.cloned().collect() }
    }
}

/// The mean rates and the whole histograms of `samples`, with the time and memory of the `last`.
fn average(samples: &[Point], last: &Point) -> Point {
    let mean = |rate: fn(&Point) -> f64| {
        (samples.iter().map(rate).sum::<f64>() * 100.0 / samples.len() as f64).round() / 100.0
    };
    let sum = |of: fn(&Point) -> &Vec<u64>| {
        let buckets = samples.iter().map(|sample| of(sample).len()).max().unwrap_or(0);
        (0..buckets).map(|at| samples.iter().filter_map(|sample| of(sample).get(at)).sum()).collect()
    };
    let mut point = Point {
        requests: mean(|it| it.requests),
        memory_hits: mean(|it| it.memory_hits),
        ssd_hits: mean(|it| it.ssd_hits),
        origin_reads: mean(|it| it.origin_reads),
        misses: mean(|it| it.misses),
        evictions: mean(|it| it.evictions),
        expirations: mean(|it| it.expirations),
        errors: mean(|it| it.errors),
        received_bytes: mean(|it| it.received_bytes),
        sent_bytes: mean(|it| it.sent_bytes),
        latency: sum(|it| &it.latency),
        responses: sum(|it| &it.responses),
        fine_responses: sum(|it| &it.fine_responses),
        ..*last
    };
    set_percentiles(&mut point);
    Point { fine_responses: Vec::new(), ..point }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_is_kept_in_steps_of_five_seconds() {
        let mut history = History::default();
        for second in 1..=4000 {
            let latency = vec![1; 1 + second as usize % 2];
            let sample = Point { time_ms: second * 1000, requests: second as f64, latency, ..Point::default() };
            history.add(&sample, second * 1_000_000);
        }
        let points = history.since(0).points;
        assert_eq!((points.len(), points[0].time_ms), (720, 405_000));
        assert_eq!((points[719].requests, &points[719].latency[..]), (3998.0, &[5, 2][..]));
        assert_eq!(history.since(3_995_000).points.len(), 1);
        (1..=5).for_each(|it| history.add(&Point { time_ms: 412_000, ..Point::default() }, (4000 + it) * 1_000_000));
        assert_eq!(history.since(0).points.iter().map(|it| it.time_ms).collect::<Vec<_>>(), [410_000, 412_000]);
    }
}
