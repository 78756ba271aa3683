//! `pinion-bench sweep`: how latency grows with the rate, or with the number of clients.
//!
//! By rate: a closed loop finds the saturation rate, then open loops run at equal steps up to it. By clients: one
//! closed loop per client count.

use std::fmt::Write as _;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use harness::about::About;
use harness::progress::Progress;
use harness::stats::{grouped, joined, micros};
use harness::table::Table;
use harness::{files, print};
use serde::{Deserialize, Serialize};

use crate::load::caveat::{self, Caveat};
use crate::load::drive::{Load, Outcome, Pacing, drive};
use crate::load::report::{LoadReport, unreached};
use crate::load::target::Target;
use crate::load::workload::Workload;
use crate::load::{self, fill};

/// Flags of `pinion-bench sweep`.
#[derive(clap::Args)]
#[group(id = "sweep")]
pub struct Options {
    #[command(flatten)]
    load: load::Options,
    /// Number of rates between zero and saturation
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=100))]
    steps: u32,
    /// Client counts to run in turn, instead of rates: 1,10,100
    #[arg(long, value_delimiter = ',')]
    #[arg(conflicts_with_all = ["steps", "rate", "rate_limiting", "requests_per_connection"])]
    staircase: Vec<u32>,
}

/// One step.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Step {
    /// Clients.
    pub clients: u32,
    /// The target rate; `None` for a closed loop.
    pub asked: Option<f64>,
    /// The results.
    pub report: LoadReport,
}

/// What `--json` writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SweepReport {
    /// Command, machine and date.
    pub about: About,
    /// In a sweep by rate, the results of the closed loop that found the saturation rate.
    #[serde(default)]
    pub saturation: Option<LoadReport>,
    /// In the order in which they ran.
    pub steps: Vec<Step>,
}

/// Runs the sweep.
///
/// # Errors
/// The server is unreachable or disconnects.
pub fn run(options: &Options, stop: &AtomicBool) -> io::Result<()> {
    let target = options.load.target()?;
    let workload = options.load.workload()?;
    let headline = options.headline(&target, &workload);
    print::opening(&headline, options.load.json.is_some())?;
    let base = options.load.load(&target, &workload)?;
    if options.load.populate {
        fill(&base, stop)?;
    }
    let mut report = SweepReport { about: About::new(headline), saturation: None, steps: Vec::new() };
    let outcome = if options.staircase.is_empty() {
        by_rate(options, &base, &mut report, stop)
    } else {
        by_clients(options, &base, &mut report.steps, stop)
    };
    if outcome.as_ref().is_err_and(print::is_stdout_closed) {
        return outcome;
    }
    if stop.load(Ordering::Relaxed) {
        print::stderr("interrupted; showing the completed steps");
    }
    let told = print::line(format_args!("\n{}", report.describe()));
    if let Some(path) = &options.load.json {
        files::write_json(path, &report)?;
    }
    outcome.and(told)
}

fn by_rate(options: &Options, base: &Load<'_>, report: &mut SweepReport, stop: &AtomicBool) -> io::Result<()> {
    let closed = Load { pacing: Pacing::Closed, ..base.clone() };
    let saturation = report.saturation.insert(LoadReport::of(&measure("saturation", &closed, stop)?));
    let line = format!("saturated at {} requests per second", grouped(saturation.rate as u64));
    print::opening(line, options.load.json.is_some())?;
    let most = options.load.total_rate().unwrap_or(saturation.rate);
    for number in 1..=options.steps {
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        let rate = most * f64::from(number) / f64::from(options.steps);
        let open = Load { pacing: Pacing::Open { rate, arrivals: options.load.arrivals }, ..base.clone() };
        let outcome = measure(&format!("{} per second", grouped(rate as u64)), &open, stop)?;
        let step = LoadReport::of(&outcome);
        report.steps.push(Step { clients: options.load.connections, asked: Some(rate), report: step });
    }
    Ok(())
}

fn by_clients(options: &Options, base: &Load<'_>, steps: &mut Vec<Step>, stop: &AtomicBool) -> io::Result<()> {
    for clients in &options.staircase {
        if stop.load(Ordering::Relaxed) {
            return Ok(());
        }
        let load = Load { connections: (*clients).max(1) as usize, pacing: Pacing::Closed, ..base.clone() };
        let outcome = measure(&format!("{clients} clients"), &load, stop)?;
        steps.push(Step { clients: *clients, asked: None, report: LoadReport::of(&outcome) });
    }
    Ok(())
}

fn measure(name: &str, load: &Load<'_>, stop: &AtomicBool) -> io::Result<Outcome> {
    let progress = Progress::new(name);
    let outcome = drive(load, &|part| progress.set(part), stop)?;
    progress.finish();
    Ok(outcome)
}

impl Options {
    /// Describes the sweep, for the line printed before it starts.
    fn headline(&self, target: &Target, workload: &Workload) -> String {
        if !self.staircase.is_empty() {
            let clients: Vec<String> = self.staircase.iter().map(u32::to_string).collect();
            let clients = joined(&clients.iter().map(String::as_str).collect::<Vec<&str>>());
            return self.load.headline(target, workload, clients, "closed loops");
        }
        let most = self.load.total_rate().map_or_else(
            || "what a closed loop reaches".to_owned(),
            |rate| format!("{} per second", grouped(rate as u64)),
        );
        let pacing = format!("open loops at {} rates up to {most}", self.steps);
        self.load.headline(target, workload, self.load.connections, &pacing)
    }
}

impl Step {
    /// True for an open loop.
    pub fn is_open(&self) -> bool {
        self.asked.is_some()
    }

    /// The label of this step.
    pub fn name(&self) -> String {
        match self.asked {
            Some(rate) => format!("{} requests/s", grouped(rate.round() as u64)),
            None if self.clients == 1 => "1 client".to_owned(),
            None => format!("{} clients", grouped(self.clients.into())),
        }
    }
}

impl SweepReport {
    /// Repairs a report from a version that had no `saturation` field; those versions labelled open loops as closed.
    pub fn repaired(mut self) -> SweepReport {
        if self.saturation.is_none() && !self.steps.is_empty() && self.steps.iter().all(Step::is_open) {
            self.about.title = self.about.title.replace("closed loop", "open loops");
        }
        self
    }

    /// Reasons why some results may mislead.
    pub fn caveats(&self) -> Vec<(Caveat, String)> {
        let saturation = self.saturation.iter().map(|report| ("the closed loop".to_owned(), report.caveats()));
        let steps = self.steps.iter().map(|step| (step.name(), step.report.caveats()));
        caveat::merge_caveats(saturation.chain(steps))
    }

    /// Further notes on the results.
    pub fn notes(&self) -> Vec<String> {
        self.steps.iter().filter_map(|step| unreached(step.asked, &step.report)).collect()
    }

    /// Formats the results as a table.
    fn describe(&self) -> String {
        let mut out = String::new();
        for (caveat, text) in self.caveats() {
            let _ = writeln!(out, "  {}: {text}", caveat.label());
        }
        let heads =
            ["clients", "asked/s", "answered/s", "p50 µs", "p99 µs", "p99.9 µs", "max µs", "load's lag µs", "faults"];
        let mut table = Table::new(heads);
        for step in &self.steps {
            let report = &step.report;
            let us = |us: f64| micros((us * 1000.0) as u64);
            table.row([
                grouped(step.clients.into()),
                step.asked.map_or_else(|| "-".to_owned(), |rate| grouped(rate.round() as u64)),
                grouped(report.rate.round() as u64),
                us(report.latency.p50_us),
                us(report.latency.p99_us),
                us(report.latency.p999_us),
                us(report.latency.max_us),
                report.lag_p999_us.map_or_else(|| "-".to_owned(), us),
                grouped(report.faults()),
            ]);
        }
        let _ = write!(out, "{table}");
        for note in self.notes() {
            let _ = writeln!(out, "  note: {note}");
        }
        out
    }
}
