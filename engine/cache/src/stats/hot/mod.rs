//! Hot keys: the most requested keys, alerts on their request rate, and the cost per key.
//!
//! ```text
//!              hotkeys::sample ----------> Detection: always, 1 of N requests; rates, alerts
//! request --->
//!              hotkeys::begin_command ---> Tracking: between HOTKEYS START and STOP; time and bytes
//!              hotkeys::end_command
//! ```
//!
//! A request is counted on the core that executes it, and each part of a multi-core request on the core that owns the
//! key. Detection always counts a key on its owner, so one core knows its full rate. The cost of a command that borrows
//! shards is tracked on the core where it ran.
//!
//! Both count in a `Sketch` and keep the heaviest keys in a `Top`. Each core produces a `HotReport`, and
//! `HotReport::merge` combines them for HOTKEYS, INFO and the metrics.
//!
//! Invariants
//! - Without tracking, a request costs a decrement and a branch (bench `commands`), and a sampled one allocates
//!   nothing.
//! - Memory is bounded: 200 KiB per core, plus 300 KiB while tracking results exist.

mod detection;
mod frequency;
mod report;
mod sketch;
mod steps;
pub(crate) mod top;
mod tracking;
#[cfg(test)]
mod zipf;

use interface::config::CacheSettings;

pub(crate) use detection::{Crossing, Detection};
pub use report::{HotAlert, HotReport, TrackingReport};
pub use top::COUNT_MAX;
pub use top::HotKey;
pub use tracking::Slots;
pub(crate) use tracking::Tracking;
pub use tracking::TrackingOptions;
pub use tracking::{Cost, ResourceUsage};

/// The maximum number of keys counted per request.
pub(crate) const KEYS_PER_REQUEST_MAX: usize = 64;

/// The hot key state of one core.
#[derive(Debug)]
pub struct HotKeys {
    /// The sampling that is always on.
    pub detection: Detection,
    /// The measurement that HOTKEYS START has begun.
    pub tracking: Option<Box<Tracking>>,
    /// The sequence number of the last HOTKEYS START, STOP or RESET applied on this core. Those commands can reach a
    /// core out of order, and older ones are then ignored.
    pub tracking_number: u64,
}

impl HotKeys {
    /// Creates an empty state.
    pub fn new(settings: &CacheSettings) -> HotKeys {
        HotKeys { detection: Detection::new(settings), tracking: None, tracking_number: 0 }
    }

    /// Applies changed settings.
    pub fn apply_settings(&mut self, settings: &CacheSettings) {
        self.detection.apply_settings(settings);
    }

    /// The request rates of the `count_max` hottest keys, in descending order.
    pub fn rates(&self, count_max: usize) -> Vec<u64> {
        let mut rates: Vec<u64> = self.detection.rates().map(|(_, rate, _)| rate).collect();
        rates.sort_unstable_by(|a, b| b.cmp(a));
        rates.truncate(count_max);
        rates
    }

    /// The number of alerts since startup.
    pub fn alerts_total(&self) -> u64 {
        self.detection.crossings_total()
    }

    /// Heap memory of tracking, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.tracking.as_ref().map_or(0, |tracking| tracking.held_bytes())
    }
}
