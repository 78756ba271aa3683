//! The monotonic clock. Other modules take nanoseconds as an argument.

#![allow(clippy::disallowed_methods, reason = "a load generator measures real time; it reads the clock here only")]

use std::io;
use std::time::{Duration, Instant};

/// Nanoseconds since the clock started.
pub type Nanos = u64;

/// The load generator's time source: the real clock, or a fake in tests.
pub trait Time {
    /// Time since the start.
    fn now(&self) -> Nanos;
}

/// A monotonic clock that starts at zero.
#[derive(Clone, Copy)]
pub struct Clock {
    origin: Instant,
}

impl Clock {
    /// A clock that reads zero now.
    pub fn start() -> Clock {
        Clock { origin: Instant::now() }
    }

    /// Time since the start.
    pub fn now(&self) -> Nanos {
        self.origin.elapsed().as_nanos() as Nanos
    }
}

impl Time for Clock {
    fn now(&self) -> Nanos {
        Clock::now(self)
    }
}

/// `duration` in nanoseconds; 584 years fit.
pub fn nanos(duration: Duration) -> Nanos {
    duration.as_nanos() as Nanos
}

/// Converts a number of seconds, which must be positive.
pub fn seconds(number: f64) -> io::Result<Duration> {
    let duration = Duration::try_from_secs_f64(number).ok().filter(|duration| !duration.is_zero());
    duration.ok_or_else(|| {
        io::Error::new(io::ErrorKind::InvalidInput, format!("{number} is not a positive number of seconds"))
    })
}
