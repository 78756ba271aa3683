//! Collects the rounds of one server under one setup.

use crate::compare::report::{CellReport, Round};
use crate::load::counters::Counters;
use crate::load::drive::Outcome;
use crate::load::report::{Latency, LoadReport};
use crate::load::schedule::Arrivals;
use crate::stats::median;

/// How requests are sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Loop {
    /// Requests in flight per connection, or per burst.
    pub pipeline: u32,
    /// The rate and arrival process of an open loop; `None` for a closed loop.
    pub open: Option<(f64, Arrivals)>,
    /// The rate only limits a closed loop.
    pub is_rate_limited: bool,
}

impl Loop {
    /// A closed loop.
    pub fn closed(pipeline: u32) -> Loop {
        Loop { pipeline, open: None, is_rate_limited: false }
    }
}

/// The measurements of one server under one load pattern: a cell of the comparison table.
pub struct Cell {
    /// The load pattern.
    pub setup: Loop,
    /// The server's name.
    pub server: String,
    /// The workload's name, if there are several.
    pub workload: String,
    /// See `CellReport`.
    pub syscalls_per_request: Option<f64>,
    /// See `CellReport`.
    pub rss_bytes_per_item: Option<f64>,
    rounds: Vec<Round>,
    tally: Counters,
}

impl Cell {
    /// Creates a cell without rounds.
    pub fn new(setup: Loop, server: &str) -> Cell {
        Cell {
            setup,
            server: server.to_owned(),
            workload: String::new(),
            syscalls_per_request: None,
            rss_bytes_per_item: None,
            rounds: Vec::new(),
            tally: Counters::new(),
        }
    }

    /// Adds a round. `core_busy_ns` is the busy time of the server's core, from any process, and the time observed.
    pub fn add(&mut self, outcome: &Outcome, core_busy_ns: Option<(u64, u64)>) {
        let report = LoadReport::of(outcome);
        let server_ns = outcome.server_cpu_ns.unwrap_or(0);
        let foreign = core_busy_ns.map(|(busy, wall_ns)| busy.saturating_sub(server_ns) as f64 / wall_ns.max(1) as f64);
        self.rounds.push(Round {
            cpu_us_per_request: report.server_cpu_us_per_request.unwrap_or(f64::NAN),
            system_share: outcome.server_usage.system_share(),
            switches_per_request: outcome.server_usage.switches as f64 / report.requests.max(1) as f64,
            rate: report.rate,
            p50_us: report.latency.p50_us,
            p99_us: report.latency.p99_us,
            p999_us: report.latency.p999_us,
            lag_p99_us: report.lag_p99_us,
            lag_p999_us: report.lag_p999_us,
            foreign_share: foreign,
        });
        self.tally.merge(&outcome.tally);
    }

    /// The median rate of the rounds.
    pub fn median_rate(&self) -> Option<f64> {
        median(&self.rounds.iter().map(|round| round.rate).collect::<Vec<_>>())
    }

    /// False if nothing was measured.
    pub fn has_rounds(&self) -> bool {
        !self.rounds.is_empty()
    }

    /// Converts to the serialisable form.
    pub fn into_report(self) -> CellReport {
        CellReport {
            server: self.server,
            workload: self.workload,
            syscalls_per_request: self.syscalls_per_request,
            rss_bytes_per_item: self.rss_bytes_per_item,
            pipeline: self.setup.pipeline,
            open_rate: self.setup.open.map(|(rate, _)| rate),
            is_rate_limited: self.setup.is_rate_limited,
            hits: Some(self.tally.hits),
            misses: self.tally.misses,
            faults: self.tally.faults(),
            broken: Some(self.tally.broken),
            errors: self.tally.errors.clone(),
            latency: Latency::of(&self.tally.all_ns()),
            rounds: self.rounds,
        }
    }

    #[cfg(test)]
    pub fn push_rate(&mut self, rate: f64) {
        self.rounds.push(Round { rate, ..Round::default() });
    }
}
