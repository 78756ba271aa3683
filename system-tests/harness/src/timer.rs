//! The clock and progress display of a run, and waits that end on timeout or Ctrl-C.

use std::io::{self, IsTerminal};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::clock::{Clock, Nanos, nanos};
use crate::print;
use crate::progress::Progress;

/// The longest wait for a reply or a state.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// Polling backs off, because it competes for CPU with the work that it waits for.
const POLL_NS_MIN: Nanos = 1_000_000;
const POLL_NS_MAX: Nanos = 100_000_000;

/// The clock and the stop flag.
pub struct Timer<'a> {
    clock: Clock,
    stop: &'a AtomicBool,
}

impl<'a> Timer<'a> {
    /// Starts the clock.
    pub fn new(stop: &'a AtomicBool) -> Timer<'a> {
        Timer { clock: Clock::start(), stop }
    }

    /// Time since the start.
    pub fn now(&self) -> Nanos {
        self.clock.now()
    }

    /// Announces a step: with a bar on a terminal, else with a line.
    pub fn begin(&self, step: &str) -> Progress {
        if !io::stderr().is_terminal() {
            print::stderr(format_args!("{:>6.1} s  {step}", self.now() as f64 / 1e9));
        }
        let progress = Progress::new(step);
        progress.set(0.0);
        progress
    }

    /// An error after SIGINT or SIGTERM.
    pub fn check(&self) -> io::Result<()> {
        if self.stop.load(Ordering::Relaxed) { Err(io::Error::other("interrupted")) } else { Ok(()) }
    }

    /// Polls `is_done` for at most [`TIMEOUT`].
    pub fn until(&self, what: &str, mut is_done: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
        let start = self.now();
        while !is_done()? {
            self.check()?;
            let waited_ns = self.now() - start;
            if waited_ns > nanos(TIMEOUT) {
                return Err(io::Error::other(format!("gave up after {TIMEOUT:?} of waiting until {what}")));
            }
            thread::sleep(Duration::from_nanos((waited_ns / 8).clamp(POLL_NS_MIN, POLL_NS_MAX)));
        }
        Ok(())
    }
}
