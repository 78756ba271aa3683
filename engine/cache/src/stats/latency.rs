//! The latency monitor: the worst latency per second of a few events, for LATENCY LATEST, HISTORY, GRAPH and DOCTOR.
//!
//! Invariants
//! - A series holds at most `SAMPLES_MAX` samples, one per second: the worst of that second.
//! - No event is recorded while `latency-monitor-threshold` is 0.

use std::collections::{BTreeMap, VecDeque};

use super::LateTicks;

/// The number of samples kept per event, as in Redis.
pub(crate) const SAMPLES_MAX: usize = 160;

/// An event that the monitor times.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A command that may be slow.
    Command,
    /// A command that is flagged as fast.
    FastCommand,
    /// A cycle of active expiry.
    ExpireCycle,
    /// A cycle of eviction.
    EvictionCycle,
}

impl Event {
    /// All events.
    pub const ALL: [Event; 4] = [Event::Command, Event::FastCommand, Event::ExpireCycle, Event::EvictionCycle];

    /// The event's name in Redis.
    pub fn name(self) -> &'static str {
        match self {
            Event::Command => "command",
            Event::FastCommand => "fast-command",
            Event::ExpireCycle => "expire-cycle",
            Event::EvictionCycle => "eviction-cycle",
        }
    }

    /// Finds an event by name, ignoring case.
    pub fn parse(name: &[u8]) -> Option<Event> {
        Event::ALL.into_iter().find(|event| event.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The worst latency within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// The second, as Unix time.
    pub unix_seconds: u64,
    /// The latency in milliseconds.
    pub ms: u64,
}

/// The samples of one event.
#[derive(Clone, Debug, Default)]
pub struct Series {
    samples: VecDeque<Sample>,
    /// The worst latency since the last reset.
    pub ms_max: u64,
}

impl Series {
    /// The samples, oldest first.
    pub fn samples(&self) -> impl ExactSizeIterator<Item = &Sample> {
        self.samples.iter()
    }

    /// The newest sample.
    pub fn latest(&self) -> Option<&Sample> {
        self.samples.back()
    }

    /// Adds another core's samples, keeping the worst of each second.
    fn merge(&mut self, other: &Series) {
        let mut by_second: BTreeMap<u64, u64> = BTreeMap::new();
        for Sample { unix_seconds, ms } in self.samples.iter().chain(&other.samples) {
            let worst = by_second.entry(*unix_seconds).or_default();
            *worst = (*ms).max(*worst);
        }
        let left_out = by_second.len().saturating_sub(SAMPLES_MAX);
        let samples = by_second.into_iter().map(|(unix_seconds, ms)| Sample { unix_seconds, ms });
        self.samples = samples.skip(left_out).collect();
        self.ms_max = self.ms_max.max(other.ms_max);
    }

    fn add(&mut self, sample: Sample) {
        self.ms_max = self.ms_max.max(sample.ms);
        if let Some(last) = self.samples.back_mut()
            && last.unix_seconds == sample.unix_seconds
        {
            last.ms = last.ms.max(sample.ms);
            return;
        }
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
    }
}

/// The series of all events.
#[derive(Clone, Debug, Default)]
pub struct LatencyMonitor {
    series: [Series; Event::ALL.len()],
    /// These are recorded whatever the threshold.
    pub late: LateTicks,
}

impl LatencyMonitor {
    /// Records an event that exceeded the threshold.
    #[cold]
    pub fn add(&mut self, event: Event, unix_seconds: u64, ms: u64) {
        self.series[event as usize].add(Sample { unix_seconds, ms });
    }

    /// Merges the monitors of all cores.
    pub fn merged(monitors: &[LatencyMonitor]) -> LatencyMonitor {
        let mut merged = LatencyMonitor::default();
        for (series, others) in monitors.iter().map(|monitor| &monitor.series).flat_map(|all| all.iter().enumerate()) {
            merged.series[series].merge(others);
        }
        monitors.iter().for_each(|monitor| merged.late.merge(&monitor.late));
        merged
    }

    /// An event's series.
    pub fn series(&self, event: Event) -> &Series {
        &self.series[event as usize]
    }

    /// The events that have samples.
    pub fn seen(&self) -> impl Iterator<Item = (Event, &Series)> + Clone {
        Event::ALL.into_iter().zip(&self.series).filter(|(_, series)| !series.samples.is_empty())
    }

    /// Clears an event's samples, and returns whether there were any.
    pub fn reset(&mut self, event: Event) -> bool {
        let series = std::mem::take(&mut self.series[event as usize]);
        !series.samples.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_keeps_the_worst_sample_of_recent_seconds() {
        let mut monitor = LatencyMonitor::default();
        for (second, ms) in [(5, 10), (5, 30), (5, 20), (6, 1)] {
            monitor.add(Event::Command, second, ms);
        }
        let samples: Vec<_> = monitor.series(Event::Command).samples().copied().collect();
        assert_eq!(samples, [Sample { unix_seconds: 5, ms: 30 }, Sample { unix_seconds: 6, ms: 1 }]);
        for second in 7..1000 {
            monitor.add(Event::Command, second, 2);
        }
        let series = monitor.series(Event::Command);
        assert_eq!((series.samples().len(), series.ms_max), (SAMPLES_MAX, 30));
        assert_eq!(series.latest(), Some(&Sample { unix_seconds: 999, ms: 2 }));
    }

    #[test]
    fn cores_are_merged_by_the_second() {
        let mut monitors = [LatencyMonitor::default(), LatencyMonitor::default()];
        for (core, second, ms) in [(0, 5, 10), (0, 7, 5), (1, 4, 1), (1, 5, 20), (1, 6, 2)] {
            monitors[core].add(Event::Command, second, ms);
        }
        let merged = LatencyMonitor::merged(&monitors);
        let samples: Vec<_> =
            merged.series(Event::Command).samples().map(|each| (each.unix_seconds, each.ms)).collect();
        assert_eq!(samples, [(4, 1), (5, 20), (6, 2), (7, 5)]);
        assert_eq!((merged.series(Event::Command).ms_max, merged.seen().count()), (20, 1));
        (100..300).for_each(|second| monitors[0].add(Event::Command, second, 1));
        assert_eq!(LatencyMonitor::merged(&monitors).series(Event::Command).samples().len(), SAMPLES_MAX);
    }

    #[test]
    fn a_reset_forgets_one_event() {
        let mut monitor = LatencyMonitor::default();
        monitor.add(Event::ExpireCycle, 1, 1);
        assert_eq!(monitor.seen().count(), 1);
        assert!(!monitor.reset(Event::Command));
        assert!(monitor.reset(Event::ExpireCycle));
        assert_eq!(monitor.seen().count(), 0);
    }
}
