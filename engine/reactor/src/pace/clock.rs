//! The `Clock` that the reactor reads once per tick.
//!
//! The host's clock is here, and the simulator has a virtual one.

use cache::Now;
use environment::Environment;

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
    environment: Environment,
    start_ns: u64,
    /// Wall time at the monotonic origin.
    unix_ms_at_start: u64,
    synced_at_us: u64,
}

const RESYNC_US: u64 = 10_000;

impl HostClock {
    /// Creates a clock whose monotonic origin is at most a millisecond ago.
    pub fn new(environment: Environment) -> HostClock {
        let now_ns = environment.now_ns();
        let unix_us = environment.wall_time().as_micros() as u64;
        // One extra microsecond covers the nanoseconds that both readings truncate.
        let start_ns = now_ns - (unix_us % 1000 + 1) * 1000;
        HostClock { environment, start_ns, unix_ms_at_start: unix_us / 1000, synced_at_us: 0 }
    }

    /// Converts a reading of [`Environment::now_ns`] to this clock's `mono_us`.
    pub fn mono_us_at(&self, time_ns: u64) -> u64 {
        time_ns.saturating_sub(self.start_ns) / 1000
    }

    /// The current `mono_us`.
    pub fn mono_us(&self) -> u64 {
        self.mono_us_at(self.environment.now_ns())
    }

    #[cold]
    fn resync(&mut self, mono_us: u64) {
        self.unix_ms_at_start = rounded_ms((self.environment.wall_time().as_micros() as u64).saturating_sub(mono_us));
        self.synced_at_us = mono_us;
    }
}

impl Default for HostClock {
    fn default() -> Self {
        HostClock::new(Environment::default())
    }
}

impl Clock for HostClock {
    #[inline(always)]
    fn now(&mut self) -> Now {
        let mono_us = (self.environment.now_ns() - self.start_ns) / 1000;
        if mono_us - self.synced_at_us >= RESYNC_US {
            self.resync(mono_us);
        }
        Now { unix_ms: self.unix_ms_at_start + mono_us / 1000, mono_us }
    }
}

fn rounded_ms(us: u64) -> u64 {
    us.saturating_add(500) / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    /// If the offset were rounded down, an expiry time ten seconds ahead of the client's clock would show a TTL of
    /// 10001 ms.
    #[test]
    fn wall_time_is_not_behind_the_host() {
        for _ in 0..1000 {
            let mut clock = HostClock::new(Environment::default());
            let host_ms = (Environment::default().wall_time().as_micros() as u64) / 1000;
            assert!(clock.now().unix_ms >= host_ms);
        }
    }
}
