//! Always-on hot key detection by sampling, with alerts for keys above a request rate.
//!
//! ```text
//! request ---> 1 of `hotkeys-sample-ratio`? ---> Sketch, Top ---> end of a window: halve ---> rate ---> alert?
//! ```
//!
//! All weights are halved at the end of every second, so a key with `n` requests per second converges to weight `n`.
//! The halved weight is therefore an exponential moving average of the rate: a key that turns hot shows half of its
//! rate after one second and 94 percent after four. With `s` sampled requests per second, the relative error is about
//! `0.6 / sqrt(s)`.
//!
//! ```text
//!         rate at the threshold or above: alert
//!   quiet -------------------------------------> over
//!         <-------------------------------------
//!         rate below half of the threshold, or no longer among the `COUNT_MAX` heaviest
//! ```
//!
//! Invariants
//! - A request that is not sampled costs a decrement and a branch.
//! - Sampling a request allocates nothing. The end of a window allocates if there are alerts.
//! - Only the newest `ALERTS_MAX` alerts are kept.
//!
//! The clock is not read per request, so requests that are not sampled count in the window of the next sampled one.

use std::collections::VecDeque;

use interface::config::CacheSettings;
use interface::time::Now;
use item::Keyspace;
use keyspace::Random;

use super::frequency::Frequencies;
use super::sketch::Sketch;
use super::steps;
use super::top::{self, Name, Top};

/// The number of alerts that are kept.
pub(crate) const ALERTS_MAX: usize = 128;
/// The length of a counting window.
const WINDOW_US: u64 = 1_000_000;
/// Cells per row of the sketch. A key's estimate is rarely too high by more than `e / 2048` of the core's requests,
/// where `e` is Euler's number.
const WIDTH: usize = 2048;
/// The weight of one request. It is well above 1, so that integer weights stay accurate over several halvings.
const UNIT: u64 = 256;

/// A key that crossed the alert threshold.
#[derive(Clone, Debug)]
pub struct Crossing {
    /// The time of the crossing, in Unix milliseconds.
    pub unix_ms: u64,
    /// The key.
    pub name: Name,
    /// Requests per second.
    pub rate: u64,
}

/// The hot key detector of one core.
#[derive(Debug)]
pub struct Detection {
    /// Requests up to and including the next sampled one; never 0 between requests.
    until_next: u32,
    /// One in this many requests is sampled; 0 disables sampling.
    sample_ratio: u32,
    /// The request rate of a key that raises an alert; 0 disables alerts.
    threshold: u64,
    steps: Random,
    sketch: Sketch,
    top: Top,
    frequencies: Frequencies,
    window_ends_us: u64,
    /// Newest last.
    crossings: VecDeque<Crossing>,
    crossings_total: u64,
    /// How many of the newest crossings the server has not logged yet.
    unlogged: usize,
}

impl Detection {
    /// Creates an empty detector.
    pub fn new(settings: &CacheSettings) -> Detection {
        let mut detection = Detection {
            until_next: 1,
            sample_ratio: 0,
            threshold: 0,
            steps: Random::new(steps::SEED),
            sketch: Sketch::new(WIDTH),
            top: Top::new(top::COUNT_MAX),
            frequencies: Frequencies::new(),
            window_ends_us: 0,
            crossings: VecDeque::new(),
            crossings_total: 0,
            unlogged: 0,
        };
        detection.apply_settings(settings);
        detection
    }

    /// Applies the sample ratio and the alert threshold.
    pub fn apply_settings(&mut self, settings: &CacheSettings) {
        self.threshold = settings.hotkeys_alert_threshold;
        if self.sample_ratio != settings.hotkeys_sample_ratio {
            self.sample_ratio = settings.hotkeys_sample_ratio;
            self.step();
        }
    }

    /// Whether this request is to be sampled. If so, the caller must call `step`.
    #[inline]
    pub fn is_due(&mut self) -> bool {
        self.until_next -= 1;
        self.until_next == 0
    }

    /// How many of the next `requests` are to be sampled.
    pub fn samples_among(&mut self, mut requests: u32) -> u32 {
        let mut samples = 0;
        while requests >= self.until_next {
            requests -= self.until_next;
            samples += u32::from(self.step());
        }
        self.until_next -= requests;
        samples
    }

    /// Schedules the next sample. Returns whether sampling is enabled.
    pub fn step(&mut self) -> bool {
        self.until_next = match self.sample_ratio {
            0 => u32::MAX,
            ratio => steps::next(&mut self.steps, ratio),
        };
        self.sample_ratio > 0
    }

    /// Counts a key of a sampled request, weighted for the skipped requests.
    pub fn note(&mut self, hash: u64, keyspace: Keyspace, key: &[u8]) {
        let id = id(hash, keyspace);
        let weight = u64::from(self.sample_ratio) * UNIT;
        let estimate = self.sketch.add(id, weight);
        self.top.note(id, weight, estimate, || Name::new(keyspace, key));
        self.frequencies.note(id);
    }

    /// A key's requests of the last minutes on the scale of Redis's LFU counter; 0 unless it has had many.
    pub fn frequency(&self, hash: u64, keyspace: Keyspace) -> u8 {
        self.frequencies.counter(id(hash, keyspace), self.sample_ratio)
    }

    /// Ends the window if it has elapsed. Call it before counting keys, and with each sweep.
    #[inline]
    pub fn roll(&mut self, now: Now) {
        if now.mono_us >= self.window_ends_us {
            self.end_window(now);
        }
    }

    #[cold]
    fn end_window(&mut self, now: Now) {
        let windows = 1 + (now.mono_us - self.window_ends_us) / WINDOW_US;
        self.window_ends_us += windows * WINDOW_US;
        let times = u32::try_from(windows).unwrap_or(u32::MAX);
        self.sketch.decay(times);
        self.top.decay(times);
        self.frequencies.decay(now.mono_us);
        self.check_alerts(now.unix_ms);
    }

    /// Stores each key's rate, and raises alerts for keys above the threshold. Called just after the weights are
    /// halved, which is when they equal the rates.
    fn check_alerts(&mut self, unix_ms: u64) {
        let threshold = self.threshold;
        for (weight, entry) in self.top.iter_mut() {
            let rate = weight / UNIT;
            entry.rate = rate;
            if threshold == 0 || rate < threshold.div_ceil(2) {
                entry.is_over = false;
            } else if rate >= threshold && !entry.is_over {
                entry.is_over = true;
                if self.crossings.len() == ALERTS_MAX {
                    self.crossings.pop_front();
                }
                self.crossings.push_back(Crossing { unix_ms, name: entry.name, rate });
                self.crossings_total += 1;
                self.unlogged = (self.unlogged + 1).min(ALERTS_MAX);
            }
        }
    }

    /// The hottest keys as of the last window, unordered, as (ID, requests per second, name).
    pub fn rates(&self) -> impl Iterator<Item = (u64, u64, &Name)> {
        self.top.iter().map(|(id, _, entry)| (id, entry.rate, &entry.name)).filter(|(_, rate, _)| *rate > 0)
    }

    /// The threshold crossings, newest first.
    pub fn crossings(&self) -> impl Iterator<Item = &Crossing> {
        self.crossings.iter().rev()
    }

    /// The number of crossings since startup.
    pub fn crossings_total(&self) -> u64 {
        self.crossings_total
    }

    /// Whether there are crossings that the server has not logged yet.
    #[inline]
    pub fn has_unlogged(&self) -> bool {
        self.unlogged > 0
    }

    /// Takes the crossings that the server has not logged yet, oldest first.
    pub fn take_unlogged(&mut self) -> impl Iterator<Item = &Crossing> {
        let logged = self.crossings.len() - std::mem::take(&mut self.unlogged);
        self.crossings.iter().skip(logged)
    }
}

/// Combines a key's hash with its database. Keyspace 0 leaves the hash unchanged.
fn id(hash: u64, keyspace: Keyspace) -> u64 {
    // Multiplying by 2^64 divided by the golden ratio spreads the small keyspace number over all 64 bits.
    hash.wrapping_add(u64::from(keyspace.0).wrapping_mul(0x9E37_79B9_7F4A_7C15))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alert_history_is_bounded() {
        let settings = CacheSettings { hotkeys_sample_ratio: 1, hotkeys_alert_threshold: 1, ..Default::default() };
        let mut detection = Detection::new(&settings);
        let roll = |detection: &mut Detection, seconds: u64| {
            detection.roll(Now { unix_ms: 0, mono_us: seconds * WINDOW_US });
        };
        let rounds = 10;
        for round in 0..rounds {
            // The rounds are far enough apart for all weights to decay.
            roll(&mut detection, 40 * round);
            for hash in 0..32u64 {
                (0..4).for_each(|_| detection.note(hash << 48 | hash, Keyspace(0), b"k"));
            }
            roll(&mut detection, 40 * round + 1);
        }
        assert_eq!(detection.crossings_total(), rounds * 32);
        assert_eq!((detection.crossings().count(), detection.take_unlogged().count()), (ALERTS_MAX, ALERTS_MAX));
        assert!(!detection.has_unlogged());
    }

    #[test]
    fn key_ids_differ_between_databases() {
        assert_eq!(id(5, Keyspace(0)), 5);
        assert_ne!(id(5, Keyspace(1)), id(5, Keyspace(2)));
    }
}
