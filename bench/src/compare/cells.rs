//! One server under one load pattern: a cell of the tables of `compare` and `scale`.

use super::report::{CellReport, Round};
use crate::load::counters::Counters;
use crate::load::drive::{Load, Outcome};
use crate::load::report::{Latency, LoadReport};
use crate::load::workload::Workload;
use crate::rounds::Series;
use crate::servers::ServerProcess;

/// A cell that is being measured.
pub struct Cell<'a> {
    /// The server.
    pub server: &'a ServerProcess,
    /// The load pattern, and the results that do not come from the rounds.
    pub report: CellReport,
    tally: Counters,
}

impl<'a> Cell<'a> {
    /// Creates a cell for the load pattern in `setup`.
    pub fn new(server: &'a ServerProcess, setup: CellReport) -> Cell<'a> {
        Cell { server, report: CellReport { server: server.name.clone(), ..setup }, tally: Counters::new() }
    }

    /// A closed loop against the server, which also measures its CPU time.
    pub fn load<'b>(&self, workload: &'b Workload) -> Load<'b>
    where
        'a: 'b,
    {
        let load = Load::new(&self.server.target, self.server.protocol, workload);
        Load { pipeline: self.report.pipeline, pid: Some(self.server.process.pid()), ..load }
    }

    /// Adds a round's counts to the cell's, and returns its figures.
    pub fn count(&mut self, outcome: &Outcome) -> Round {
        self.tally.merge(&outcome.tally);
        let report = LoadReport::of(outcome);
        Round {
            cpu_us_per_request: report.server_cpu_us_per_request.unwrap_or(f64::NAN),
            system_share: outcome.server_usage.system_share(),
            switches_per_request: outcome.server_usage.switches as f64 / report.requests.max(1) as f64,
            rate: report.rate,
            p50_us: report.latency.p50_us,
            p99_us: report.latency.p99_us,
            p999_us: report.latency.p999_us,
            lag_p99_us: report.lag_p99_us,
            lag_p999_us: report.lag_p999_us,
            foreign_share: None,
        }
    }

    /// The results of a cell with these rounds.
    pub fn finish((cell, rounds): (Cell<'_>, Series<Round>)) -> CellReport {
        let tally = cell.tally;
        CellReport {
            hits: Some(tally.hits),
            misses: tally.misses,
            faults: tally.faults(),
            broken: Some(tally.broken),
            latency: Latency::of(&tally.all_ns()),
            errors: tally.errors,
            rounds,
            ..cell.report
        }
    }
}
