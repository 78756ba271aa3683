//! Command statistics since startup or CONFIG RESETSTAT.
//!
//! Counting must not show up in a profile: these are plain per-core integers, with one addition per event.

use std::borrow::Cow;
use std::collections::BTreeMap;

use interface::spec::{COMMANDS_MAX, Command};

use crate::stats::durations::duration_bucket;
use crate::stats::{CommandCounters, Durations};

/// The maximum number of distinct error codes; scripts can invent any number. As in Valkey, further ones share one
/// counter.
const ERROR_CODES_MAX: usize = 128;
/// As in Redis, an error whose first word is longer, or is its only one, counts as `ERR`.
const ERROR_CODE_BYTES_MAX: usize = 31;
/// The characters that separate the parts of a line in INFO.
const INFO_DELIMITERS: [char; 4] = ['#', ':', ',', '='];

/// The statistics of one core. The arrays are indexed by command.
#[derive(Debug)]
pub struct Statistics {
    /// The counters that do not belong to one command.
    pub counters: CommandCounters,
    /// Calls, including failed ones.
    pub calls: [u64; COMMANDS_MAX],
    /// Total execution time in nanoseconds.
    pub spent_ns: [u64; COMMANDS_MAX],
    /// Latency histograms; `None` for a command that was never called while `latency-tracking` was on.
    pub durations: [Option<Box<Durations>>; COMMANDS_MAX],
    /// The part of `spent_ns` that is missing from `durations` because `latency-tracking` was off.
    pub untracked_ns: [u64; COMMANDS_MAX],
    /// Calls rejected before execution.
    pub rejected: [u64; COMMANDS_MAX],
    /// Calls that failed during execution.
    pub failed: [u64; COMMANDS_MAX],
    /// Error replies by code.
    pub errors: BTreeMap<String, u64>,
}

impl Default for Statistics {
    fn default() -> Self {
        Statistics {
            counters: CommandCounters::default(),
            calls: [0; COMMANDS_MAX],
            spent_ns: [0; COMMANDS_MAX],
            durations: std::array::from_fn(|_| None),
            untracked_ns: [0; COMMANDS_MAX],
            rejected: [0; COMMANDS_MAX],
            failed: [0; COMMANDS_MAX],
            errors: BTreeMap::new(),
        }
    }
}

impl Statistics {
    /// RESP commands executed, which are the only ones that MONITOR shows.
    pub fn calls(&self) -> u64 {
        self.calls.iter().sum()
    }

    /// Commands executed over both protocols.
    pub fn commands_processed(&self) -> u64 {
        self.calls() + self.counters.memcache_requests
    }

    /// Total execution time over both protocols, in nanoseconds. EXEC is excluded, since its commands are already
    /// counted.
    pub fn commands_ns(&self) -> u64 {
        self.spent_ns.iter().sum::<u64>() - self.spent_ns[Command::EXEC.index()] + self.counters.memcache_spent_ns
    }

    /// Records `calls` calls that took `ns_each` each, plus a remainder of `left_ns` in total. The histogram is updated
    /// if `is_tracked`.
    #[inline]
    pub fn ran(&mut self, command: Command, calls: u64, ns_each: u64, left_ns: u64, is_tracked: bool) {
        let index = command.index();
        let spent_ns = ns_each * calls + left_ns;
        self.calls[index] += calls;
        self.spent_ns[index] += spent_ns;
        if is_tracked {
            self.durations[index].get_or_insert_with(|| Box::new(Durations::new())).record(ns_each, calls);
        } else {
            self.untracked_ns[index] += spent_ns;
        }
    }

    /// Adds time to a call that has been counted.
    pub fn ran_longer(&mut self, command: Command, spent_ns: u64) {
        self.spent_ns[command.index()] += spent_ns;
        self.untracked_ns[command.index()] += spent_ns;
    }

    /// Records `calls` memcached requests that took `ns_each` each.
    #[inline]
    pub fn ran_memcache(&mut self, calls: u64, ns_each: u64) {
        self.counters.memcache_requests += calls;
        self.counters.memcache_spent_ns += calls * ns_each;
        self.counters.memcache_durations[duration_bucket(ns_each)] += calls;
    }

    /// Counts a failed call.
    #[cold]
    pub fn failed(&mut self, command: Command) {
        self.failed[command.index()] += 1;
    }

    /// Counts an error reply under its code, the first word of `text`. A script chooses that word, so this limits it
    /// to what can be part of a field name in INFO.
    #[cold]
    pub fn error(&mut self, text: &str) {
        self.counters.error_replies += 1;
        let word = text.split_once(|it: char| it.is_whitespace() || it.is_control()).unwrap_or_default().0;
        let code = match word {
            _ if word.is_empty() || word.len() > ERROR_CODE_BYTES_MAX => Cow::Borrowed("ERR"),
            _ if word.contains(INFO_DELIMITERS) => Cow::Owned(word.replace(INFO_DELIMITERS, "_")),
            _ => Cow::Borrowed(word),
        };
        let code = code.as_ref();
        self.counters.refused_writes += u64::from(code == "OOM");
        self.counters.unreplicated_writes += u64::from(code == "NOREPLICAS");
        if let Some(count) = self.errors.get_mut(code) {
            *count += 1;
        } else {
            let has_room = self.errors.len() < ERROR_CODES_MAX || code == "ERR";
            *self.errors.entry(if has_room { code } else { "ERRORSTATS_OVERFLOW" }.to_owned()).or_default() += 1;
        }
    }
}
