//! The results of a soak, as text and JSON.

use std::fmt;

use harness::stats::grouped;
use harness::table::Table;
use serde::Serialize;

use super::ledger::Ledger;
use super::resources::Trend;
use super::templates::NEVER;

const MIB: f64 = 1_048_576.0;

/// What `--json` writes.
#[derive(Debug, Serialize)]
pub struct Summary {
    /// The random seed.
    pub seed: u64,
    /// The duration of the run.
    pub seconds: f64,
    /// The server's limit.
    pub maxmemory_bytes: u64,
    /// Requests, answered or without reply by design.
    pub requests: u64,
    /// Memory and descriptors.
    pub trend: Trend,
    /// The other counts, and the failures.
    #[serde(flatten)]
    pub ledger: Ledger,
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ledger = &self.ledger;
        let mut table = Table::new(["command", "calls", "errors that were allowed"]);
        for (name, calls) in ledger.commands.iter().chain(&ledger.verbs) {
            let errors: Vec<String> =
                calls.errors.iter().map(|(code, count)| format!("{code} {}", grouped(*count))).collect();
            table.row([name.clone(), grouped(calls.calls), errors.join(", ")]);
        }
        writeln!(f, "{table}")?;
        writeln!(f, "never called: {}", NEVER.join(", "))?;
        let ends: Vec<String> =
            ledger.endings.iter().map(|(how, count)| format!("{how} {}", grouped(*count))).collect();
        writeln!(f, "connections: {}", ends.join(", "))?;
        let (requests, verified) = (grouped(self.requests), grouped(ledger.values_verified));
        writeln!(f, "{requests} requests in {:.0} s, {verified} values verified", self.seconds)?;
        let mib = |bytes: u64| bytes as f64 / MIB;
        let Trend { resident_bytes_early: early, resident_bytes_late: late, resident_bytes_max: most, .. } = self.trend;
        writeln!(
            f,
            "resident: {:.1} MiB early, {:.1} MiB late, {:.1} MiB at most, of {:.1} MiB; descriptors: {} at most",
            mib(early),
            mib(late),
            mib(most),
            mib(self.maxmemory_bytes),
            self.trend.descriptors_max
        )?;
        if self.trend.is_above_limit() {
            let seconds = self.trend.samples_above_limit as f64 / 2.0;
            writeln!(f, "note: above 101 % of maxmemory for {seconds:.1} s")?;
        }
        for fault in &ledger.faults {
            writeln!(f, "\nERROR {fault}")?;
        }
        match ledger.fault_count {
            0 => write!(f, "no error; seed {}", self.seed),
            count => write!(f, "\n{} errors; seed {}", grouped(count), self.seed),
        }
    }
}
