//! Command timing without a clock read per command.
//!
//! ```text
//! begin_batch   GET GET SET ...   KEYS                       GET ...   end_batch
//!     read      counted only      read  timed alone     read counted      read
//!     |---------- shared ---------|---------------------|--- shared ------|
//! ```
//!
//! A span is a run of consecutive commands whose cost does not depend on their data. They share its duration evenly.
//! Any other command (`Shape::timed_from`) gets two clock reads of its own, and a job gets the sum of its slices.
//!
//! Every command is timed individually while `slowlog-log-slower-than` is below `PRECISE_BELOW_US`. The same applies
//! for one second after a span exceeds a threshold, to identify a slow command that recurs. This is limited to twice a
//! minute; otherwise a host that often preempts the process would keep individual timing on permanently.
//!
//! Invariants
//! - The clock is read at most twice per batch, plus once per individually timed command, or twice if untimed work
//!   preceded it.
//! - Counting a command in a shared span allocates nothing except the command's histogram, once.

use std::time::Duration;

use interface::config::CacheSettings;
use interface::spec::{COMMANDS_MAX, Command};

use crate::session::ClientIndex;
use crate::stats::LateCommand;

/// A monotonic clock in nanoseconds, with an arbitrary origin.
pub type Stopwatch = fn() -> u64;

/// A slow log threshold below this many microseconds makes every command individually timed.
const PRECISE_BELOW_US: i64 = 1000;
/// How long every command is timed individually after a slow span.
pub(crate) const PRECISE_FOR_US: u64 = 1_000_000;
/// The minimum interval between the starts of two `PRECISE_FOR_US` periods.
pub(crate) const PRECISE_EVERY_US: u64 = 30_000_000;

/// The state of the current timing span.
pub struct Timing {
    pub stopwatch: Stopwatch,
    /// Total time of requested sleeps (DEBUG SLEEP), which `read` adds to the clock.
    pub slept_ns: u64,
    /// When the current span began.
    pub since_ns: u64,
    /// Whether untimed work has run since `since_ns`. If so, the next timed command cannot use that as its start time.
    pub has_gap: bool,
    /// Calls in the current span, by command.
    pub counts: [u32; COMMANDS_MAX],
    /// The first `seen_count` entries are the commands with a non-zero count.
    pub seen: [Command; COMMANDS_MAX],
    pub seen_count: usize,
    /// memcached requests in the current span.
    pub others: u32,
    /// Whether every command is timed individually.
    pub is_precise: bool,
    /// When individual timing after a slow span ends, in monotonic microseconds.
    pub precise_until_us: u64,
    /// The earliest time at which a slow span may enable individual timing again, in monotonic microseconds.
    pub precise_again_us: u64,
    /// The duration from which a span or command counts as slow: the lower of the slow log and latency monitor
    /// thresholds.
    pub slow_ns: u64,
    /// The last command that ran for long without a break, its client, and when it ended.
    pub long_run: Option<(LateCommand, ClientIndex, u64)>,
}

impl Timing {
    /// Starts with an empty span.
    pub fn new(stopwatch: Stopwatch, settings: &CacheSettings) -> Timing {
        let mut timing = Timing {
            stopwatch,
            slept_ns: 0,
            since_ns: 0,
            has_gap: false,
            counts: [0; COMMANDS_MAX],
            seen: [Command::GET; COMMANDS_MAX],
            seen_count: 0,
            others: 0,
            is_precise: false,
            precise_until_us: 0,
            precise_again_us: 0,
            slow_ns: u64::MAX,
            long_run: None,
        };
        timing.apply_settings(settings);
        timing
    }

    /// Applies the thresholds in `settings`.
    pub fn apply_settings(&mut self, settings: &CacheSettings) {
        let slowlog_ns = u64::try_from(settings.slowlog_log_slower_than).map_or(u64::MAX, |us| us.saturating_mul(1000));
        let monitor_ns = match settings.latency_monitor_threshold {
            0 => u64::MAX,
            ms => ms.saturating_mul(1_000_000),
        };
        self.slow_ns = slowlog_ns.min(monitor_ns);
        self.is_precise = is_precise(settings) || self.precise_until_us > 0;
    }

    /// Reads the clock, in nanoseconds.
    #[inline]
    pub fn read(&self) -> u64 {
        (self.stopwatch)() + self.slept_ns
    }

    /// Charges a sleep to the command that requests it. The server sleeps only after the command has returned.
    pub fn add_sleep(&mut self, time: Duration) {
        self.slept_ns += u64::try_from(time.as_nanos()).unwrap_or(u64::MAX / 2).min(u64::MAX / 2 - self.slept_ns);
    }

    /// Records untimed work: queued, rejected or deferred commands, and MONITOR output.
    #[inline]
    pub fn note_gap(&mut self) {
        self.has_gap = true;
    }

    /// The number of calls in the current span.
    pub fn pending(&self) -> u64 {
        self.seen[..self.seen_count].iter().map(|command| u64::from(self.counts[command.index()])).sum()
    }

    /// Counts a command whose parts run on other cores.
    pub fn count(&mut self, command: Command) {
        self.note(command);
    }

    /// Counts a command that shares the span's time.
    #[inline]
    pub fn note(&mut self, command: Command) {
        let count = &mut self.counts[command.index()];
        if *count == 0 {
            // Each command appears at most once, so the array cannot overflow.
            self.seen[self.seen_count] = command;
            self.seen_count += 1;
        }
        *count += 1;
    }

    /// Takes back the last `note`, unless commands are timed individually.
    #[cold]
    pub fn undo_note(&mut self, command: Command) {
        let count = &mut self.counts[command.index()];
        // A command that was noted once is the last one seen.
        self.seen_count -= usize::from(*count == 1 && !self.is_precise);
        *count -= u32::from(!self.is_precise);
    }

    /// Counts a memcached request, which shares the span's time but has separate statistics.
    #[inline]
    pub fn note_memcache(&mut self) {
        self.others += 1;
    }
}

/// Whether the slow log threshold requires every command to be timed individually.
pub(crate) fn is_precise(settings: &CacheSettings) -> bool {
    (0..PRECISE_BELOW_US).contains(&settings.slowlog_log_slower_than)
}
