//! Turns the cores' counters into rates, and into counts over the last seconds.
//!
//! Cores report up to 100 ms apart, so each core's counters are divided by its own interval. A counter that has gone
//! down was reset by CONFIG RESETSTAT, and has grown by its new value.

use std::collections::VecDeque;

use cache::{Cause, DURATION_BUCKETS, DurationBuckets, Report, ResponseTimes, TickCounters, duration_bucket};
use l2::Rejection;
use status::{Core, Errors, LateCause, LateCommand, LateTicks, Point, Ssd};

/// The bucket of `DurationBuckets` with which `Point::latency` begins: up to 128 ns.
const BUCKET_FIRST: usize = 7;
/// The lengths of the windows of `Errors`.
pub(super) const SHORT_US: u64 = 10_000_000;
pub(super) const LONG_US: u64 = 60_000_000;

fn growth(before: u64, now: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

/// Microseconds per second as a fraction with three digits.
fn share(us: f64) -> f64 {
    (us / 1000.0).round().clamp(0.0, 1000.0) / 1000.0
}

/// The growth of `N` counters during the last minute.
pub(super) struct Window<const N: usize> {
    last: [u64; N],
    /// The time of each sample, and the growth since the one before.
    steps: VecDeque<(u64, [u64; N])>,
}

impl<const N: usize> Default for Window<N> {
    fn default() -> Self {
        Window { last: [0; N], steps: VecDeque::new() }
    }
}

impl<const N: usize> Window<N> {
    /// Adds the current values.
    pub fn add(&mut self, counters: [u64; N], now_us: u64) {
        let before = std::mem::replace(&mut self.last, counters);
        self.steps.retain(|(at_us, _)| now_us - at_us < LONG_US);
        self.steps.push_back((now_us, std::array::from_fn(|at| growth(before[at], counters[at]))));
    }

    /// The growth during the last `length_us`.
    pub fn sum(&self, length_us: u64, now_us: u64) -> [u64; N] {
        let steps = self.steps.iter().filter(|(at_us, _)| now_us - at_us < length_us);
        std::array::from_fn(|at| steps.clone().map(|(_, step)| step[at]).sum())
    }
}

/// The cumulative counters of one core.
#[derive(Clone, Copy, Default)]
struct Totals {
    at_us: u64,
    cpu_us: u64,
    spun_us: u64,
    requests: u64,
    handoffs: u64,
    hits: u64,
    misses: u64,
    ssd_hits: u64,
    origin_hits: u64,
    origin_misses: u64,
    evictions: u64,
    expirations: u64,
    errors: u64,
    received_bytes: u64,
    sent_bytes: u64,
    /// In the order of the fields of `Errors`.
    failures: [u64; 4],
    durations: DurationBuckets,
    responses: ResponseTimes,
}

impl Totals {
    fn of(report: &Report) -> Totals {
        let (counters, info) = (&report.counters, &report.server_info);
        let mut durations = counters.memcache_durations;
        for more in report.commands.iter().filter_map(|command| command.durations) {
            durations.iter_mut().zip(more).for_each(|(count, more)| *count += more);
        }
        let denied = counters.acl_denied_command
            + counters.acl_denied_key
            + counters.acl_denied_channel
            + counters.acl_denied_database;
        Totals {
            at_us: report.uptime_us,
            cpu_us: info.thread_cpu_us,
            spun_us: info.tick.spun_us,
            requests: report.commands_processed,
            handoffs: info.tick.forwarded_requests,
            hits: counters.keyspace_hits,
            misses: counters.keyspace_misses,
            ssd_hits: report.tiers.map_or(0, |tiers| tiers.stats.hits + tiers.stats.buffer_hits),
            origin_hits: counters.origin_hits,
            origin_misses: counters.origin_misses,
            evictions: report.evicted_keys,
            expirations: report.expired_keys,
            errors: counters.error_replies,
            received_bytes: info.connections.received_bytes,
            sent_bytes: info.connections.sent_bytes,
            failures: [counters.refused_writes, counters.unreplicated_writes, counters.acl_denied_auth, denied],
            durations,
            responses: info.tick.responses,
        }
    }
}

/// The counters of the previous sample.
#[derive(Default)]
pub(super) struct Rates {
    cores: Vec<Totals>,
    errors: Window<4>,
    /// In the order of the counts of `Ssd`.
    ssd: Window<5>,
    /// The time of each cause of late ticks, and their number.
    late: Window<{ Cause::ALL.len() + 1 }>,
    /// The sum of `Totals::failures`, without resets. A reset can fall between the reports of two cores.
    failures: [u64; 4],
    /// See `Sample::reads`.
    pub reads: [u64; 4],
}

impl Rates {
    /// The rates since the previous call, of the server and of each core. `reports` has one per core.
    pub fn advance(&mut self, reports: &[Report]) -> (Point, Vec<Core>) {
        self.cores.resize(reports.len(), Totals::default());
        let now: Vec<Totals> = reports.iter().map(Totals::of).collect();
        let before = std::mem::replace(&mut self.cores, now.clone());
        let pairs = || before.iter().zip(&now);
        // The first interval is short and is spent starting, so it is stretched to the usual length.
        let seconds = |(old, new): (&Totals, &Totals)| {
            (new.at_us - old.at_us).max(if old.at_us == 0 { 1_000_000 } else { 1 }) as f64 / 1e6
        };
        let core_rate =
            |pair: (&Totals, &Totals), of: fn(&Totals) -> u64| growth(of(pair.0), of(pair.1)) as f64 / seconds(pair);
        let rate = |of: fn(&Totals) -> u64| pairs().map(|pair| core_rate(pair, of)).sum::<f64>().round();
        let count = |of: fn(&Totals) -> u64| pairs().map(|(old, new)| growth(of(old), of(new))).sum::<u64>();
        // These move between cores with their shards, so only their sums grow steadily.
        let moving =
            |of: fn(&Totals) -> u64| now.iter().map(of).sum::<u64>().saturating_sub(before.iter().map(of).sum());
        let mean_s = pairs().map(seconds).sum::<f64>() / reports.len().max(1) as f64;

        for (old, new) in pairs() {
            self.failures = std::array::from_fn(|at| self.failures[at] + growth(old.failures[at], new.failures[at]));
        }
        // The SSD also counts hits for writes, such as APPEND.
        let cached = count(|it| it.hits).saturating_sub(count(|it| it.origin_hits));
        let (ssd, origin) = (moving(|it| it.ssd_hits).min(cached), count(|it| it.origin_hits + it.origin_misses));
        let reads = [cached - ssd, ssd, origin, count(|it| it.misses).saturating_sub(count(|it| it.origin_misses))];
        self.reads = std::array::from_fn(|at| self.reads[at] + reads[at]);
        let [memory_hits, ssd_hits, origin_reads, misses] = reads.map(|count| (count as f64 / mean_s).round());
        let fine_responses = histogram(&before, &now, |it| &it.responses.counts);
        let mut point = Point {
            requests: rate(|it| it.requests),
            memory_hits,
            ssd_hits,
            origin_reads,
            misses,
            evictions: (moving(|it| it.evictions) as f64 / mean_s).round(),
            expirations: (moving(|it| it.expirations) as f64 / mean_s).round(),
            errors: rate(|it| it.errors),
            received_bytes: rate(|it| it.received_bytes),
            sent_bytes: rate(|it| it.sent_bytes),
            latency: by_power((0..).map(|power| 1 << power).zip(histogram(&before, &now, |it| &it.durations))),
            responses: by_power(ResponseTimes::bounds_ns().chain([u64::MAX]).zip(fine_responses.iter().copied())),
            fine_responses,
            ..Point::default()
        };
        set_percentiles(&mut point);
        let cores = pairs().zip(reports.iter().flat_map(|report| &report.cores)).map(|(pair, core)| Core {
            cpu: core.placement.cpu.map(|cpu| cpu as u64),
            numa_node: core.placement.node.map(|node| node as u64),
            load: share(core_rate(pair, |it| it.cpu_us) - core_rate(pair, |it| it.spun_us)),
            requests: core_rate(pair, |it| it.requests).round(),
            handoffs: core_rate(pair, |it| it.handoffs).round(),
            is_overloaded: core.is_overloaded,
            clients: core.clients,
            keys: core.keys,
            used_bytes: core.used_bytes,
            remote_bytes: core.placement.remote_bytes,
        });
        (point, cores.collect())
    }

    /// The late ticks of the last minute.
    pub fn late_ticks(&mut self, tick: &TickCounters, now_us: u64) -> LateTicks {
        self.late.add(std::array::from_fn(|at| tick.late_us.get(at).copied().unwrap_or(tick.late_ticks)), now_us);
        let ([times @ .., count], ms) = (self.late.sum(LONG_US, now_us), |us: u64| us as f64 / 1000.0);
        let cause = |(cause, us): (Cause, u64)| LateCause {
            name: cause.name().into(),
            ms: ms(us),
            remedy: cause.remedy().into(),
        };
        let mut causes = Vec::from_iter(Cause::ALL.into_iter().zip(times).filter(|(_, us)| *us > 0).map(cause));
        causes.sort_by(|one, other| other.ms.total_cmp(&one.ms));
        let command = Some(tick.late_command).filter(|it| it.us > 0);
        let command = command.map(|it| LateCommand { name: it.name.into(), client_id: it.client_id, ms: ms(it.us) });
        LateTicks { count, causes, command }
    }

    /// The recent failures.
    pub fn errors(&mut self, now_us: u64) -> Errors {
        self.errors.add(self.failures, now_us);
        let ([out_of_memory, no_replicas, ..], [.., failed_logins, denied]) =
            (self.errors.sum(SHORT_US, now_us), self.errors.sum(LONG_US, now_us));
        Errors { out_of_memory, no_replicas, failed_logins, denied }
    }

    /// The state of the SSD tier, if there is one.
    pub fn ssd(&mut self, report: &Report, now_us: u64) -> Option<Ssd> {
        let (stats, disk) = (report.tiers?.stats, &report.server_info.disk);
        let [size, busy, no_region, budget] =
            [Rejection::Size, Rejection::Busy, Rejection::NoRegion, Rejection::Budget]
                .map(|it| stats.refused[it as usize]);
        self.ssd.add([stats.admitted, size, stats.displaced, busy + no_region, budget], now_us);
        let [admitted, oversized, displaced, late, throttled] = self.ssd.sum(LONG_US, now_us);
        let (shards_off, read_us, is_overloaded) = (stats.off, disk.read_us, disk.overloaded_cores > 0);
        Some(Ssd { shards_off, read_us, is_overloaded, admitted, oversized, displaced, late, throttled })
    }
}

/// The growth of a histogram between two samples.
fn histogram(before: &[Totals], now: &[Totals], of: fn(&Totals) -> &[u64]) -> Vec<u64> {
    let buckets = now.first().map_or(0, |totals| of(totals).len());
    (0..buckets).map(|at| before.iter().zip(now).map(|(old, new)| growth(of(old)[at], of(new)[at])).sum()).collect()
}

/// Turns bounds in nanoseconds and their counts into the form of `Point::latency`.
fn by_power(buckets: impl Iterator<Item = (u64, u64)>) -> Vec<u64> {
    let mut counts = vec![0; DURATION_BUCKETS - BUCKET_FIRST];
    buckets.for_each(|(bound_ns, count)| counts[duration_bucket(bound_ns).saturating_sub(BUCKET_FIRST)] += count);
    counts.truncate(counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1));
    counts
}

/// Computes the percentiles from the finest histograms that the point has.
pub(super) fn set_percentiles(point: &mut Point) {
    let powers = Vec::from_iter((BUCKET_FIRST..DURATION_BUCKETS).map(|power| 1 << power));
    [point.p50_us, point.p99_us, point.p999_us] = percentiles(&point.latency, &powers);
    let [p50, p99, p999] = match point.fine_responses.is_empty() {
        true => percentiles(&point.responses, &powers),
        false => percentiles(&point.fine_responses, &Vec::from_iter(ResponseTimes::bounds_ns())),
    };
    point.response_us = p50.zip(p99).zip(p999).map(|((p50, p99), p999)| [p50, p99, p999]);
}

/// Like Prometheus, it interpolates linearly within a bucket, and does not go beyond the last bound.
fn percentiles(counts: &[u64], bounds_ns: &[u64]) -> [Option<f64>; 3] {
    let (total, bound_ns) = (counts.iter().sum::<u64>(), |at: usize| bounds_ns[at.min(bounds_ns.len() - 1)] as f64);
    [0.5, 0.99, 0.999].map(|quantile| {
        let mut rank = quantile * total as f64;
        for (bucket, &count) in counts.iter().enumerate().filter(|(_, count)| **count > 0) {
            if rank <= count as f64 {
                let (start_ns, end_ns) = (bucket.checked_sub(1).map_or(0.0, bound_ns), bound_ns(bucket));
                return Some((start_ns + (end_ns - start_ns) * rank / count as f64).round() / 1000.0);
            }
            rank -= count as f64;
        }
        None
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_interpolated() {
        let mut point = Point { latency: vec![0, 900, 0, 99, 0, 1], ..Point::default() };
        set_percentiles(&mut point);
        assert_eq!([point.p50_us, point.p99_us, point.p999_us], [0.199, 0.977, 1.024].map(Some));
        point.latency.clear();
        set_percentiles(&mut point);
        assert_eq!(point.p50_us, None);
    }

    #[test]
    fn response_percentiles_are_within_a_fifth_also_beyond_a_second() {
        for us in [70, 70_000, 4_500_000] {
            let mut times = ResponseTimes::default();
            times.record(us, 1000);
            let mut point = Point { fine_responses: times.counts.into(), ..Point::default() };
            set_percentiles(&mut point);
            assert!(point.response_us.unwrap().iter().all(|it| (it / us as f64 - 1.0).abs() <= 0.2), "{point:?}");
        }
    }

    #[test]
    fn a_window_forgets_old_growth_and_survives_a_reset() {
        let mut window = Window::default();
        for (second, value) in [(1, 5), (30, 7), (55, 1), (62, 2)] {
            window.add([value], second * 1_000_000);
        }
        assert_eq!([SHORT_US, LONG_US].map(|length| window.sum(length, 62_000_000)), [[2], [4]]);
    }
}
