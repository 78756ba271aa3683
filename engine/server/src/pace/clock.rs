//! The `Clock` that the reactor reads once per tick.
//!
//! The host's clock is here, and the simulator has a virtual one.

use std::time::{SystemTime, UNIX_EPOCH};

use cache::Now;
use rustix::time::{ClockId, clock_gettime};

/// A source of time.
pub trait Clock {
    /// The current time. `mono_us` never decreases.
    fn now(&mut self) -> Now;
}

/// The host's clocks.
///
/// Wall time is the monotonic clock plus an offset that is refreshed every `RESYNC_US`. That saves a clock read per
/// tick, and a step of the wall clock is still seen within that interval.
///
/// The offset is a whole number of milliseconds. Monotonic time zero is placed on a millisecond boundary of the wall
/// clock, so that no rounding is needed: a client that sends a timestamp from its own clock must not find ours behind.
#[derive(Clone, Debug)]
pub struct HostClock {
    start_ns: u64,
    /// Wall time at the monotonic origin.
    unix_ms_at_start: u64,
    synced_at_us: u64,
}

const RESYNC_US: u64 = 10_000;

impl HostClock {
    /// Creates a clock whose monotonic origin is at most a millisecond ago.
    pub fn new() -> HostClock {
        let now_ns = monotonic_ns();
        let unix_us = unix_us();
        // One extra microsecond covers the nanoseconds that both readings truncate.
        let start_ns = now_ns - (unix_us % 1000 + 1) * 1000;
        HostClock { start_ns, unix_ms_at_start: unix_us / 1000, synced_at_us: 0 }
    }

    /// Converts a reading of [`monotonic_ns`] to this clock's `mono_us`.
    pub fn mono_us_at(&self, time_ns: u64) -> u64 {
        time_ns.saturating_sub(self.start_ns) / 1000
    }

    #[cold]
    fn resync(&mut self, mono_us: u64) {
        self.unix_ms_at_start = rounded_ms(unix_us().saturating_sub(mono_us));
        self.synced_at_us = mono_us;
    }
}

impl Default for HostClock {
    fn default() -> Self {
        HostClock::new()
    }
}

impl Clock for HostClock {
    #[inline(always)]
    fn now(&mut self) -> Now {
        let mono_us = (monotonic_ns() - self.start_ns) / 1000;
        if mono_us - self.synced_at_us >= RESYNC_US {
            self.resync(mono_us);
        }
        Now { unix_ms: self.unix_ms_at_start + mono_us / 1000, mono_us }
    }
}

fn rounded_ms(us: u64) -> u64 {
    us.saturating_add(500) / 1000
}

#[allow(clippy::disallowed_methods, reason = "this is the one place that reads the host's clocks")]
fn unix_us() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX)
}

/// The time since the host booted, in nanoseconds. It includes time in which the host was suspended, so a cluster lease
/// does not outlast a suspension.
#[inline]
pub fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    // It counts from boot, so both parts are non-negative and the sum does not overflow for centuries.
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the offset were rounded down, an expiry time ten seconds ahead of the client's clock would show a TTL of
    /// 10001 ms.
    #[test]
    fn wall_time_is_not_behind_the_host() {
        for _ in 0..1000 {
            let mut clock = HostClock::new();
            let host_ms = unix_us() / 1000;
            assert!(clock.now().unix_ms >= host_ms);
        }
    }
}
