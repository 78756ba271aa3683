//! Detects runs whose results do not reflect the server's speed.

use harness::stats::joined;
use serde::{Deserialize, Serialize};

use super::report::LoadReport;

/// Send lag (how late requests leave, compared with the schedule) dominates the result once it is this share of the
/// latency.
const LAG_SHARE_MIN: f64 = 0.5;
/// The cache counts as empty from this miss ratio on.
const MISS_SHARE_MIN: f64 = 0.9;
/// A load thread that is busier than this is saturated.
const BUSY_MIN: f64 = 0.95;
/// A caveat names at most this many affected runs; beyond that it gives only their number.
const NAMES_MAX: usize = 3;

/// A reason to distrust a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Caveat {
    /// No request got a reply.
    NoReplies,
    /// Requests were answered wrongly or not at all, or connections broke.
    Faults,
    /// memtier_benchmark's replies have the size of errors.
    UncountedErrors,
    /// memtier_benchmark's rate contradicts its latencies or its seconds.
    Mistimed,
    /// Merged load generators did not run at the same time.
    NotConcurrent,
    /// Open loop: send lag makes up most of the median or p99 latency.
    LoadWasLate,
    /// Closed loop: the load threads were saturated, but the server was not.
    LoadWasBusy,
    /// Nearly all reads missed.
    ReadsMissed,
    /// Open loop: send lag dominates only the tail latency.
    TailWasLate,
}

impl Caveat {
    const ALL: [Caveat; 9] = [
        Caveat::NoReplies,
        Caveat::Faults,
        Caveat::UncountedErrors,
        Caveat::Mistimed,
        Caveat::NotConcurrent,
        Caveat::LoadWasLate,
        Caveat::LoadWasBusy,
        Caveat::ReadsMissed,
        Caveat::TailWasLate,
    ];

    /// False if only the tail latency is affected.
    pub fn is_severe(self) -> bool {
        self != Caveat::TailWasLate
    }

    /// The prefix of the message on a terminal.
    pub fn label(self) -> &'static str {
        if self.is_severe() { "WARNING" } else { "note" }
    }

    /// A short label to show next to a result.
    pub fn name(self) -> &'static str {
        match self {
            Caveat::NoReplies => "no request was answered",
            Caveat::Faults | Caveat::UncountedErrors => "requests failed",
            Caveat::Mistimed => "the rate is wrong",
            Caveat::NotConcurrent => "the runs were not simultaneous",
            Caveat::LoadWasLate | Caveat::LoadWasBusy => "the load was the limit",
            Caveat::ReadsMissed => "nearly all reads missed",
            Caveat::TailWasLate => "the tail is the load's lag",
        }
    }

    /// An explanation, with a fix.
    pub fn text(self) -> &'static str {
        match self {
            Caveat::NoReplies => "no request was answered: check the server's address and protocol",
            Caveat::Faults => "requests failed or connections broke, which distorts these results: fix the cause first",
            Caveat::UncountedErrors => {
                "requests failed: replies have the size of errors such as NOAUTH or OOM, which memtier_benchmark \
                 counts as successes; its output has the messages"
            }
            Caveat::Mistimed => {
                "the rate is wrong, because memtier_benchmark mistimed the run: repeat it with a longer duration"
            }
            Caveat::NotConcurrent => {
                "the runs were not simultaneous, so the sum of their rates is too high: start them together, with the \
                 same duration and synchronized clocks"
            }
            Caveat::LoadWasLate => {
                "the load was the limit, not the server: requests left so late that these latencies are mostly the \
                 load's own lag; use more --threads, each with its own --core, or a quieter machine"
            }
            Caveat::LoadWasBusy => {
                "the load was the limit, not the server: its threads were busy all the time; use more --threads, \
                 each with its own --core"
            }
            Caveat::ReadsMissed => {
                "nearly all reads missed: these are the results for an empty cache; --populate writes every key first"
            }
            Caveat::TailWasLate => "p99.9 and above are mostly the load's own lag, not the server's time",
        }
    }
}

/// True if a run with these caveats can be called better or worse than another.
pub fn is_valid(caveats: &[Caveat]) -> bool {
    !caveats.iter().any(|caveat| caveat.is_severe())
}

/// True if send lag makes up most of the latency.
pub fn is_late(lag_us: Option<f64>, latency_us: f64) -> bool {
    lag_us.is_some_and(|lag_us| lag_us > 0.0 && lag_us >= LAG_SHARE_MIN * latency_us)
}

/// True if nearly all reads missed.
pub fn is_empty_cache(hits: u64, misses: u64) -> bool {
    misses > 0 && misses as f64 >= MISS_SHARE_MIN * (hits + misses) as f64
}

impl LoadReport {
    /// All caveats that apply, the most severe first.
    pub fn caveats(&self) -> Vec<Caveat> {
        Caveat::ALL.into_iter().filter(|caveat| self.has(*caveat) || self.stated_caveats.contains(caveat)).collect()
    }

    fn has(&self, caveat: Caveat) -> bool {
        let latency = &self.latency;
        let was_late = is_late(self.lag_p50_us, latency.p50_us) || is_late(self.lag_p99_us, latency.p99_us);
        match caveat {
            Caveat::NoReplies => self.requests == 0,
            Caveat::Faults => self.faults() > 0 || !self.errors.is_empty(),
            Caveat::UncountedErrors | Caveat::Mistimed | Caveat::NotConcurrent => false,
            Caveat::LoadWasLate => was_late,
            Caveat::TailWasLate => !was_late && is_late(self.lag_p999_us, latency.p999_us),
            Caveat::LoadWasBusy => {
                let had_server_time = self.server_cpu_share.is_some_and(|share| share < BUSY_MIN);
                self.lag_p999_us.is_none() && had_server_time && self.load_cpu_share.is_some_and(|it| it >= BUSY_MIN)
            }
            Caveat::ReadsMissed => is_empty_cache(self.hits, self.misses),
        }
    }
}

/// Merges the caveats of several runs. Each appears once, with the names of the affected runs.
pub fn merge_caveats(runs: impl Iterator<Item = (String, Vec<Caveat>)>) -> Vec<(Caveat, String)> {
    let runs: Vec<(String, Vec<Caveat>)> = runs.collect();
    let of_kind = |caveat: Caveat| {
        let names: Vec<&str> =
            runs.iter().filter(|(_, caveats)| caveats.contains(&caveat)).map(|(name, _)| name.as_str()).collect();
        let whose = match names.len() {
            0 => return None,
            count if count > NAMES_MAX => format!("{count} of {} runs", runs.len()),
            _ => joined(&names),
        };
        Some((caveat, format!("{whose}: {}", caveat.text())))
    };
    Caveat::ALL.into_iter().filter_map(of_kind).collect()
}

#[cfg(test)]
mod tests {
    use super::super::counters::latency_histogram;
    use super::super::report::Latency;
    use super::*;

    /// A run whose requests took 100 us, and the slowest 1 ms.
    fn report(change: impl FnOnce(&mut LoadReport)) -> LoadReport {
        let json = serde_json::json!({
            "requests": 1000, "seconds": 1.0, "rate": 1000.0, "hits": 900, "misses": 0, "stored": 100, "wrong": 0,
            "lost": 0, "out_of_memory": 0, "errors": {}, "latency": Latency::of(&latency_histogram()),
        });
        let mut report: LoadReport = serde_json::from_value(json).unwrap();
        report.latency = Latency { p50_us: 100.0, p99_us: 100.0, p999_us: 1000.0, ..report.latency };
        change(&mut report);
        report
    }

    fn check(expected: &[Caveat], change: impl FnOnce(&mut LoadReport)) {
        assert_eq!(report(change).caveats(), expected);
    }

    #[test]
    fn send_lag_is_distinguished_from_a_slow_server() {
        check(&[], |report| report.lag_p999_us = Some(10.0));
        check(&[Caveat::TailWasLate], |report| report.lag_p999_us = Some(900.0));
        check(&[Caveat::LoadWasLate], |report| {
            (report.lag_p50_us, report.lag_p99_us, report.lag_p999_us) = (Some(1.0), Some(60.0), Some(900.0));
        });
    }

    #[test]
    fn a_closed_loop_is_the_loads_limit_if_only_the_load_was_busy() {
        let busy = |server, load| {
            move |report: &mut LoadReport| {
                (report.server_cpu_share, report.load_cpu_share) = (server, Some(load));
            }
        };
        check(&[Caveat::LoadWasBusy], busy(Some(0.5), 0.99));
        check(&[], busy(Some(0.99), 0.99));
        check(&[], busy(Some(0.5), 0.5));
        check(&[], busy(None, 0.99));
    }

    #[test]
    fn an_empty_cache_is_distinguished_from_some_misses() {
        check(&[Caveat::ReadsMissed], |report| (report.hits, report.misses) = (50, 850));
        check(&[], |report| (report.hits, report.misses) = (500, 400));
        check(&[], |report| (report.hits, report.misses) = (0, 0));
    }

    #[test]
    fn common_caveats_are_merged() {
        let empty = report(|report| (report.hits, report.misses) = (0, 900));
        let runs = [("a", &empty), ("b", &report(|_| ())), ("c", &empty)];
        let runs = runs.map(|(name, run)| (name.to_owned(), run.caveats()));
        let [(Caveat::ReadsMissed, text)] = &merge_caveats(runs.into_iter())[..] else { panic!("one caveat") };
        assert!(text.starts_with("a and c: nearly all reads missed"), "{text}");
        let runs = ["a", "b", "c", "d"].map(|name| (name.to_owned(), empty.caveats()));
        assert!(merge_caveats(runs.into_iter())[0].1.starts_with("4 of 4 runs: "));
    }
}
