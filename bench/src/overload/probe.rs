//! A light client that sends one request at a time throughout the run, and what its latencies show.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use client::{Connection, Error};
use harness::clock::{Clock, Nanos, nanos};
use hdrhistogram::Histogram;

use super::totals::ErrorCounts;
use crate::load::counters::latency_histogram;
use crate::load::target::Target;

/// The time from one request to the next.
const INTERVAL: Duration = Duration::from_millis(5);
/// Latency is normal up to this multiple of the idle server's p99, and always up to [`NORMAL_MIN`].
const NORMAL_FACTOR: u64 = 2;
const NORMAL_MIN: Duration = Duration::from_millis(1);
/// Recovery needs this many normal requests in a row.
const NORMAL_RUN: usize = 20;
/// Counted among the errors for a request without a reply.
const NO_REPLY: &str = "(disconnected)";

/// One request.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// When it was sent.
    pub sent_ns: Nanos,
    /// The time until it was answered or failed.
    pub latency_ns: Nanos,
    /// It got a reply other than an error.
    pub is_served: bool,
}

/// All requests of a probe.
#[derive(Debug, Default)]
pub struct Probed {
    /// In the order of sending.
    pub samples: Vec<Sample>,
    /// Why requests were not served.
    pub errors: ErrorCounts,
}

/// Sends `commands` in a cycle until `is_done` is set. Reconnects after a failure.
pub fn run(target: &Target, commands: &[Vec<String>], clock: &Clock, is_done: &AtomicBool) -> Probed {
    let (mut probed, mut connection) = (Probed::default(), None);
    for command in commands.iter().cycle().take_while(|_| !is_done.load(Ordering::Relaxed)) {
        let sent_ns = clock.now();
        connection = connection.or_else(|| target.connect().ok().map(Connection::new));
        let reply = connection.as_mut().map(|connection| connection.call(command));
        let latency_ns = clock.now() - sent_ns;
        probed.samples.push(Sample { sent_ns, latency_ns, is_served: matches!(reply, Some(Ok(_))) });
        match reply {
            Some(Ok(_)) => {}
            Some(Err(Error::Server(text))) => probed.errors.add(text.as_bytes(), 1),
            Some(Err(_)) | None => {
                probed.errors.add(NO_REPLY.as_bytes(), 1);
                connection = None;
            }
        }
        thread::sleep(INTERVAL.saturating_sub(Duration::from_nanos(latency_ns)));
    }
    probed
}

impl Probed {
    /// The latencies of the requests sent in `period`. A slow request also stands for those that were due meanwhile,
    /// which corrects for coordinated omission.
    pub fn latencies(&self, period: &Range<Nanos>) -> Histogram<u64> {
        let mut histogram = latency_histogram();
        for sample in self.samples.iter().filter(|sample| period.contains(&sample.sent_ns)) {
            let latency_ns = sample.latency_ns.min(histogram.high());
            histogram.record_correct(latency_ns, nanos(INTERVAL)).expect("the latency is within the bounds");
        }
        histogram
    }

    /// The highest latency that counts as normal, given the period in which the server was `idle`.
    pub fn normal_ns(&self, idle: &Range<Nanos>) -> Nanos {
        (self.latencies(idle).value_at_quantile(0.99) * NORMAL_FACTOR).max(nanos(NORMAL_MIN))
    }

    /// The time from `stopped_ns` to the start of the first run of normal requests; `None` if there is no such run.
    pub fn recovery_ns(&self, stopped_ns: Nanos, normal_ns: Nanos) -> Option<Nanos> {
        let later = &self.samples[self.samples.partition_point(|sample| sample.sent_ns < stopped_ns)..];
        let is_normal = |sample: &Sample| sample.is_served && sample.latency_ns <= normal_ns;
        later.windows(NORMAL_RUN).find(|run| run.iter().all(is_normal)).map(|run| run[0].sent_ns - stopped_ns)
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const MS: Nanos = 1_000_000;

    /// A probe whose requests took these times, given as (count, milliseconds).
    pub fn probed(runs: &[(usize, f64)]) -> Probed {
        let (mut probed, mut sent_ns) = (Probed::default(), 0);
        for ms in runs.iter().flat_map(|(count, ms)| std::iter::repeat_n(ms, *count)) {
            let latency_ns = (ms * MS as f64) as Nanos;
            probed.samples.push(Sample { sent_ns, latency_ns, is_served: true });
            sent_ns += latency_ns.max(nanos(INTERVAL));
        }
        probed
    }

    #[test]
    fn a_stall_counts_for_every_request_that_was_due() {
        let latencies = probed(&[(200, 0.1), (1, 1000.0)]).latencies(&(0..Nanos::MAX));
        assert_eq!(latencies.len(), 400);
        assert!(latencies.value_at_quantile(0.99) > 900 * MS);
    }

    #[test]
    fn recovery_needs_a_run_of_normal_requests() {
        let mut probed = probed(&[(20, 0.1), (2, 50.0), (5, 0.1), (1, 75.0), (20, 0.1)]);
        let normal_ns = probed.normal_ns(&(0..100 * MS));
        assert_eq!((normal_ns, probed.recovery_ns(120 * MS, normal_ns)), (MS, Some(180 * MS)));
        probed.samples[40].is_served = false;
        assert_eq!(probed.recovery_ns(120 * MS, normal_ns), None);
    }
}
