//! Separates the host's delays from the server's.
//!
//! A thread of the highest priority wakes on each watched CPU every 200 us. When it is late, nothing else has run there
//! either: the hypervisor, the firmware or the kernel had the CPU. Such a *gap* is then taken out of each request.
//!
//! ```text
//! raw         from the time at which a request was due, to its reply
//! baseline    what a server that takes no time would show: the wait for the end of a gap
//! corrected   each request's service time without the gaps, and the queueing that follows from those times
//! ```
//!
//! Absent on purpose: the server's own system calls. One that the kernel does not preempt looks like a gap.

use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use harness::clock::{Clock, Nanos};
use harness::host;
use serde::{Deserialize, Serialize};
use uring::scheduler::set_realtime_priority;

use super::counters::latency_histogram;
use super::report::Latency;

const PERIOD_NS: Nanos = 200_000;
/// A wake-up that is later than this ends a gap.
const LATE_NS: Nanos = 100_000;
const WATCH_PRIORITY: u8 = 99;
/// The most requests of one thread that are kept for the correction, with 16 bytes each.
pub const REQUESTS_MAX: usize = 20_000_000;

/// The host's part in the latencies of a run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct HostReport {
    /// The gaps on any watched CPU.
    pub gap_count: usize,
    /// Their total time.
    pub gap_ms: f64,
    /// The latencies that the gaps alone would cause.
    pub baseline: Latency,
    /// The latencies without the gaps.
    pub corrected: Latency,
}

/// Gives a thread (0: the calling one) real-time priority.
pub fn raise_priority(thread: u32, priority: u8) -> io::Result<()> {
    set_realtime_priority(thread, priority).map_err(|error| {
        io::Error::other(format!("cannot use real-time priority {priority}: {error}; run as root, or raise ulimit -r"))
    })
}

/// Runs `action` while the CPUs are watched. Returns its result, and their gaps in any order.
pub fn watching<T>(cpus: &[usize], clock: &Clock, action: impl FnOnce() -> T) -> io::Result<(T, Vec<Range<Nanos>>)> {
    // Fail before the run, not after it.
    let try_cpu = |cpu| host::pin_to(cpu).and_then(|()| raise_priority(0, WATCH_PRIORITY));
    let has_ended = &AtomicBool::new(false);
    thread::scope(|scope| {
        cpus.iter().try_for_each(|&cpu| scope.spawn(move || try_cpu(cpu)).join().expect("it does not panic"))?;
        let start = |&cpu: &usize| scope.spawn(move || try_cpu(cpu).map(|()| find_gaps(clock, has_ended)));
        let watchers: Vec<_> = cpus.iter().map(start).collect();
        let result = action();
        has_ended.store(true, Ordering::Relaxed);
        let gaps: io::Result<Vec<_>> = watchers.into_iter().map(|it| it.join().expect("it does not panic")).collect();
        Ok((result, gaps?.concat()))
    })
}

fn find_gaps(clock: &Clock, has_ended: &AtomicBool) -> Vec<Range<Nanos>> {
    let (mut gaps, mut now) = (Vec::new(), clock.now());
    while !has_ended.load(Ordering::Relaxed) {
        let due = now + PERIOD_NS;
        thread::sleep(Duration::from_nanos(PERIOD_NS));
        now = clock.now();
        gaps.extend((now > due + LATE_NS).then_some(due..now));
    }
    gaps
}

/// Gaps in order, without overlaps, each with the length of all before it.
struct Gaps(Vec<(Range<Nanos>, Nanos)>);

impl Gaps {
    fn new(mut gaps: Vec<Range<Nanos>>) -> Gaps {
        gaps.sort_by_key(|gap| gap.start);
        let mut merged: Vec<(Range<Nanos>, Nanos)> = Vec::new();
        for gap in gaps {
            match merged.last_mut() {
                Some((last, _)) if gap.start <= last.end => last.end = last.end.max(gap.end),
                last => {
                    let before = last.map_or(0, |(last, before)| *before + last.end - last.start);
                    merged.push((gap, before));
                }
            }
        }
        Gaps(merged)
    }

    /// The last gap that has begun at `time`.
    fn last_at(&self, time: Nanos) -> Option<&(Range<Nanos>, Nanos)> {
        self.0[..self.0.partition_point(|(gap, _)| gap.start <= time)].last()
    }

    /// The time in gaps between two times.
    fn between(&self, from: Nanos, to: Nanos) -> Nanos {
        self.until(to).saturating_sub(self.until(from))
    }

    /// The time in gaps up to `time`.
    fn until(&self, time: Nanos) -> Nanos {
        self.last_at(time).map_or(0, |(gap, before)| before + time.min(gap.end) - gap.start)
    }
}

impl HostReport {
    /// Corrects requests, each of which is the time at which it was due and the time of its reply.
    pub fn of(mut requests: Vec<[Nanos; 2]>, gaps: Vec<Range<Nanos>>) -> HostReport {
        let (gaps, mut baseline, mut corrected) = (Gaps::new(gaps), latency_histogram(), latency_histogram());
        requests.sort_unstable();
        // When all earlier requests had been answered, and when they would have been.
        let (mut last_done, mut last_corrected) = (0, 0);
        for [due, done] in requests {
            let without_gaps = |from: Nanos| done.saturating_sub(from).saturating_sub(gaps.between(from, done));
            last_corrected = due.max(last_corrected) + without_gaps(due.max(last_done));
            last_done = last_done.max(done);
            // A request that has overtaken others does not wait for them.
            corrected.saturating_record((last_corrected - due).min(without_gaps(due)));
            baseline.saturating_record(gaps.last_at(due).map_or(0, |(gap, _)| gap.end.saturating_sub(due)));
        }
        let (gap_count, gap_ms) = (gaps.0.len(), gaps.until(Nanos::MAX) as f64 / 1e6);
        HostReport { gap_count, gap_ms, baseline: Latency::of(&baseline), corrected: Latency::of(&corrected) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Nanos = 1000;

    /// One request per 100 us for a second, each served in 20 us by a server that does nothing during `pauses`.
    fn report(pauses: &[Range<Nanos>], gaps: &[Range<Nanos>]) -> HostReport {
        let mut done = 0;
        let request = |number: u64| {
            let (due, began) = (number * 100 * US, done.max(number * 100 * US));
            done = pauses.iter().find(|pause| pause.contains(&began)).map_or(began, |pause| pause.end) + 20 * US;
            [due, done]
        };
        HostReport::of((0..10_000).map(request).collect(), gaps.to_vec())
    }

    #[test]
    fn a_gap_and_the_queue_behind_it_are_taken_out_and_a_stall_of_the_server_is_not() {
        let (gap, stall) = (100_000 * US..110_000 * US, 500_000 * US..503_000 * US);
        let overlapping = [gap.clone(), gap.start + US..gap.end - US];
        let host_only = report(std::slice::from_ref(&gap), &overlapping);
        assert_eq!((host_only.gap_count, host_only.gap_ms), (1, 10.0));
        assert_eq!((host_only.corrected.max_us.round(), host_only.baseline.p50_us), (20.0, 0.0));
        assert!((host_only.baseline.max_us - 10_000.0).abs() < 10.0, "{}", host_only.baseline.max_us);
        let both = report(&[gap, stall], &overlapping);
        assert!((both.corrected.max_us - 3020.0).abs() < 5.0, "{}", both.corrected.max_us);
    }

    #[test]
    fn the_order_of_the_replies_after_a_gap_does_not_matter() {
        let reversed = (0..10).map(|number| [number * 1000 * US, (10_100 - number * 10) * US]).collect();
        let report = HostReport::of(reversed, Vec::from_iter(Some(0..10_000 * US)));
        assert!((report.corrected.max_us - 100.0).abs() < 1.0, "{}", report.corrected.max_us);
    }
}
