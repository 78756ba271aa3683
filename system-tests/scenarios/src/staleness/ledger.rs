//! The acknowledged writes, and the staleness of the reads.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use harness::history::{Time, Timeline};
use harness::keys::Popularity;
use hdrhistogram::Histogram;
use rustix::time::{ClockId, clock_gettime};

pub const KEY_COUNT: u64 = 200;
/// How the readers and the writer choose keys.
pub const DISTRIBUTIONS: [(&str, Popularity); 3] = [
    ("uniform", Popularity::Uniform),
    ("Zipf", Popularity::Zipf { alpha: 0.99 }),
    ("shifting", Popularity::Hotspot { keys: 0.1, requests: 0.9, every: 100 }),
];

/// How a reader keeps its cache current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Ttl,
    PubSub,
    Tracking,
    Rust,
    Python,
    Replica,
    Edge,
}

impl Kind {
    pub const ALL: [Kind; 7] =
        [Kind::Ttl, Kind::PubSub, Kind::Tracking, Kind::Rust, Kind::Python, Kind::Replica, Kind::Edge];

    pub fn name(self) -> &'static str {
        ["1 s TTL", "pub/sub", "tracking", "Rust client", "Python client", "replica", "edge"][self as usize]
    }

    pub fn is_bounded(self) -> bool {
        self >= Kind::Rust
    }
}

/// The reads of one kind under one distribution.
pub struct Tally {
    pub distribution: usize,
    pub kind: Kind,
    pub failed_count: u64,
    pub max_us: u64,
    staleness_us: Histogram<u64>,
}

impl Tally {
    pub fn read_count(&self) -> u64 {
        self.staleness_us.len()
    }

    pub fn quantile_us(&self, quantile: f64) -> u64 {
        self.staleness_us.value_at_quantile(quantile).min(self.max_us)
    }

    pub fn share_above(&self, us: u64) -> f64 {
        1.0 - self.staleness_us.quantile_below(us)
    }
}

/// What all threads share.
#[derive(Default)]
pub struct Ledger {
    /// An index into `DISTRIBUTIONS`.
    pub distribution: AtomicUsize,
    /// The number of writes that were acknowledged.
    pub write_count: AtomicU64,
    /// The readers' processes are stopped.
    pub is_stalled: AtomicBool,
    pub is_over: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// By key: the acknowledged values, which increase.
    writes: BTreeMap<u64, Timeline<u64>>,
    tallies: BTreeMap<(usize, Kind), Tally>,
}

impl Ledger {
    pub fn record_write(&self, key: u64, value: u64) {
        // The time is taken under the lock, so no later read is judged without this write.
        let (mut state, now_ns) = (self.state(), now_ns());
        state.writes.entry(key).or_default().write(Some(value), now_ns, now_ns);
        self.write_count.fetch_add(1, Ordering::Relaxed);
    }

    /// `value` is 0 for a missing key, and `None` if the read has failed.
    pub fn record_read(&self, kind: Kind, key: u64, value: Option<u64>, began_ns: u64) {
        let (State { writes, tallies }, distribution) = (&mut *self.state(), self.distribution.load(Ordering::Relaxed));
        let tally = tallies.entry((distribution, kind)).or_insert_with(|| {
            let staleness_us = Histogram::new(3).expect("the precision is valid");
            Tally { distribution, kind, failed_count: 0, max_us: 0, staleness_us }
        });
        let Some(value) = value else { return tally.failed_count += 1 };
        // A value that was never acknowledged is replaced together with the one before it.
        let is_at_most = |written: Option<&u64>| written <= Some(&value);
        let verdict = writes.entry(key).or_default().judge(began_ns, Time::MAX, is_at_most);
        let staleness_us = verdict.age(began_ns).expect("the missing key matches every value").div_ceil(1000);
        tally.staleness_us.record(staleness_us).expect("the histogram grows");
        tally.max_us = tally.max_us.max(staleness_us);
    }

    pub fn into_tallies(self) -> Vec<Tally> {
        std::mem::take(&mut self.state().tallies).into_values().collect()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All keys have one slot, so one node has them all.
pub fn key_name(key: u64) -> String {
    format!("{{s}}{key}")
}

/// The clock that Python's `time.monotonic_ns` reads too.
pub fn now_ns() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}
