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
#[derive(Clone, Copy)]
pub struct Timer<'a> {
    clock: Clock,
    stop: &'a AtomicBool,
    poll_ns_min: Nanos,
}

impl<'a> Timer<'a> {
    /// Starts the clock.
    pub fn new(stop: &'a AtomicBool) -> Timer<'a> {
        Timer { clock: Clock::start(), stop, poll_ns_min: POLL_NS_MIN }
    }

    /// Starts a clock whose waits ignore Ctrl-C.
    pub fn uninterrupted() -> Timer<'static> {
        static NEVER: AtomicBool = AtomicBool::new(false);
        Timer::new(&NEVER)
    }

    /// The same clock, with the longest pause between all polls. For polls that cost the servers much.
    pub fn polling_slowly(self) -> Timer<'a> {
        Timer { poll_ns_min: POLL_NS_MAX, ..self }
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
    pub fn until(&self, what: &str, is_done: impl FnMut() -> io::Result<bool>) -> io::Result<()> {
        let late = || io::Error::other(format!("gave up after {TIMEOUT:?} of waiting until {what}"));
        self.within(TIMEOUT, is_done)?.then_some(()).ok_or_else(late)
    }

    /// Polls until `is_done` returns true; false if that does not happen within `limit`.
    pub fn within<E: From<io::Error>>(
        &self,
        limit: Duration,
        mut is_done: impl FnMut() -> Result<bool, E>,
    ) -> Result<bool, E> {
        let start = self.now();
        loop {
            // Read the clock before polling, so that the last poll starts after the limit even if this thread was
            // descheduled for a long time.
            let waited_ns = self.now() - start;
            if is_done()? {
                return Ok(true);
            }
            self.check()?;
            if waited_ns > nanos(limit) {
                return Ok(false);
            }
            thread::sleep(Duration::from_nanos((waited_ns / 8).clamp(self.poll_ns_min, POLL_NS_MAX)));
        }
    }
}
