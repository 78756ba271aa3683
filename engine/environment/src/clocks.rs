//! The monotonic clock, the wall clock, and sleeping.

use std::time::{Duration, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};

use crate::handle::Environment;
use crate::simulation::Simulation;

/// The time since the host booted, in nanoseconds. It includes time in which the host was suspended, so a cluster lease
/// does not outlast a suspension.
#[inline]
pub fn monotonic_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    // It counts from boot, so both parts are non-negative and the sum does not overflow for centuries.
    now.tv_sec as u64 * 1_000_000_000 + now.tv_nsec as u64
}

impl Environment {
    /// The time since boot, in nanoseconds.
    #[inline(always)]
    pub fn now_ns(self) -> u64 {
        match self.simulation {
            None => monotonic_ns(),
            Some(simulation) => simulation.stopwatch()(),
        }
    }

    /// The time since boot.
    pub fn now(self) -> Duration {
        Duration::from_nanos(self.now_ns())
    }

    /// The time since the Unix epoch. It can jump in either direction.
    pub fn wall_time(self) -> Duration {
        self.simulation.map_or_else(|| UNIX_EPOCH.elapsed().unwrap_or_default(), Simulation::wall_time)
    }

    /// The time since the Unix epoch, in milliseconds.
    pub fn unix_ms(self) -> u64 {
        self.wall_time().as_millis() as u64
    }

    /// `now_ns` as a plain function, for the cores.
    pub fn stopwatch(self) -> fn() -> u64 {
        self.simulation.map_or(monotonic_ns, Simulation::stopwatch)
    }

    /// `sleep` as a plain function, for the cores.
    pub fn sleeper(self) -> fn(Duration) {
        self.simulation.map_or(std::thread::sleep, Simulation::sleeper)
    }

    /// Lets time pass. To wait for another thread, use `wait_until`.
    pub fn sleep(self, time: Duration) {
        self.sleeper()(time);
    }
}
