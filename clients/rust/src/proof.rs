//! How long the values that were read on one connection may be served locally.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

/// A clock that keeps running while the host is suspended, which `Instant` does not.
#[cfg(any(target_os = "linux", target_os = "android"))]
const CLOCK: ClockId = ClockId::Boottime;
#[cfg(not(any(target_os = "linux", target_os = "android")))]
const CLOCK: ClockId = ClockId::Monotonic;

#[inline]
pub fn now_ns() -> u64 {
    let time = clock_gettime(CLOCK);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

pub fn nanos(duration: Duration) -> u64 {
    duration.as_nanos().try_into().unwrap_or(u64::MAX)
}

/// The state that a connection shares with the values that it has read.
#[derive(Debug)]
pub struct Proof {
    /// When the last answered PINION SYNC was sent.
    synced_ns: AtomicU64,
    /// The client's own bound, and the lowest one that a value of this connection has had.
    staleness_ns: u64,
    tightest_ns: AtomicU64,
    /// Key prefixes with their bounds in milliseconds.
    classes: Mutex<Vec<(Vec<u8>, u64)>>,
    /// Counts the invalidations of all keys.
    generation: AtomicU64,
    was_used: AtomicBool,
}

impl Proof {
    pub fn new(staleness_ns: u64) -> Proof {
        let (synced_ns, classes, generation, was_used) = Default::default();
        Proof { synced_ns, staleness_ns, tightest_ns: staleness_ns.into(), classes, generation, was_used }
    }

    /// How stale a key may be; `None` if it is strict. It holds for a value whose generation was read earlier.
    pub fn bound_ns(&self, key: &[u8]) -> Option<u64> {
        let classes = self.classes.lock().unwrap_or_else(PoisonError::into_inner);
        let class = classes.iter().filter(|(prefix, _)| key.starts_with(prefix)).max_by_key(|(prefix, _)| prefix.len());
        let bound_ns = class.map_or(u64::MAX, |(_, ms)| ms.saturating_mul(1_000_000)).min(self.staleness_ns);
        (bound_ns > 0).then_some(bound_ns).inspect(|ns| _ = self.tightest_ns.fetch_min(*ns, Ordering::Relaxed))
    }

    pub fn tightest_ns(&self) -> u64 {
        self.tightest_ns.load(Ordering::Relaxed)
    }

    /// Drops all values if the classes have changed.
    pub fn set_classes(&self, classes: Vec<(Vec<u8>, u64)>) {
        let mut known = self.classes.lock().unwrap_or_else(PoisonError::into_inner);
        if *known != classes {
            *known = classes;
            self.tightest_ns.store(self.staleness_ns, Ordering::Relaxed);
            self.invalidate_all();
        }
    }

    /// True if a value that was requested in `generation` may be served at `now_ns`.
    #[inline]
    pub fn covers(&self, generation: u64, bound_ns: u64, now_ns: u64) -> bool {
        // Checked first, so that concurrent readers share the cache line.
        if !self.was_used.load(Ordering::Relaxed) {
            self.was_used.store(true, Ordering::Relaxed);
        }
        now_ns < self.synced_ns.load(Ordering::Acquire).saturating_add(bound_ns) && generation == self.generation()
    }

    #[inline]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Only `Store::extend` calls this.
    pub fn extend(&self, synced_ns: u64) {
        self.synced_ns.fetch_max(synced_ns, Ordering::AcqRel);
    }

    pub fn invalidate_all(&self) {
        self.generation.fetch_add(1, Ordering::AcqRel);
    }

    /// True if a read has relied on it since the last call.
    pub fn take_use(&self) -> bool {
        self.was_used.swap(false, Ordering::Relaxed)
    }
}
