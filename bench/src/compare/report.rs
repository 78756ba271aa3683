//! The results of a comparison: a text table per setup, and JSON.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use harness::about::About;
use harness::host::Machine;
use harness::stats::{cpu_micros, duration, grouped, median, micros, with_quartiles};
use harness::table::Table;
use serde::{Deserialize, Deserializer, Serialize};

use super::memory::MemoryReport;
use crate::load::caveat::{self, Caveat};
use crate::load::per_get;
use crate::load::report::{Latency, broken_of, one_key};
use crate::rounds::Series;

/// Warn if other processes used more than this share of the server's core.
const FOREIGN_SHARE_MAX: f64 = 0.05;
/// Warn if rounds differ by more than this share.
const SPREAD_MAX: f64 = 0.1;
/// The limit on send lag (how late requests leave, compared with the schedule). Above it, an open loop measures the
/// load generator instead of the server.
const LAG_US_MAX: f64 = 200.0;

/// One measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Round {
    /// Server CPU time per request; NaN if the server exited.
    #[serde(deserialize_with = "known_or_nan")]
    pub cpu_us_per_request: f64,
    /// The share of that time spent in the kernel.
    #[serde(default)]
    pub system_share: Option<f64>,
    /// Context switches per request.
    #[serde(default)]
    pub switches_per_request: f64,
    /// Requests per second.
    pub rate: f64,
    /// Median latency.
    pub p50_us: f64,
    /// p99 latency.
    pub p99_us: f64,
    /// p99.9 latency.
    pub p999_us: f64,
    /// Open loop: p99 of the send lag.
    #[serde(default)]
    pub lag_p99_us: Option<f64>,
    /// Open loop: p99.9 of the send lag.
    pub lag_p999_us: Option<f64>,
    /// The share of the server's core that other processes used.
    pub foreign_share: Option<f64>,
}

/// The results of one server under one load pattern and workload.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CellReport {
    /// The server's name.
    pub server: String,
    /// The workload's name, if there are several.
    #[serde(default)]
    pub workload: String,
    /// Requests in flight per connection, or per burst.
    pub pipeline: u32,
    /// Requests per second of an open loop.
    pub open_rate: Option<f64>,
    /// `open_rate` only limited a closed loop, which is all that an external generator offers.
    #[serde(default)]
    pub is_rate_limited: bool,
    /// Hits in all rounds.
    #[serde(default)]
    pub hits: Option<u64>,
    /// Misses in all rounds.
    pub misses: u64,
    /// Requests with a wrong reply or none, in all rounds.
    pub faults: u64,
    /// Connections that broke; older files count them among the faults.
    #[serde(default)]
    pub broken: Option<u64>,
    /// Error replies and connection errors, counted by message.
    pub errors: BTreeMap<String, u64>,
    /// System calls per request, where perf can count them.
    #[serde(default)]
    pub syscalls_per_request: Option<f64>,
    /// Resident memory per key after filling.
    #[serde(default)]
    pub rss_bytes_per_item: Option<f64>,
    /// Latency over all rounds.
    pub latency: Latency,
    /// The rounds.
    pub rounds: Series<Round>,
}

/// Reads JSON's null as NaN.
fn known_or_nan<'de, D: Deserializer<'de>>(input: D) -> Result<f64, D::Error> {
    Ok(Option::deserialize(input)?.unwrap_or(f64::NAN))
}

impl Round {
    /// The main figure: the server's CPU time per request.
    pub fn cpu_us(&self) -> f64 {
        self.cpu_us_per_request
    }
}

impl CellReport {
    /// A short label: the server and the load.
    fn name(&self) -> String {
        let rate = self.open_rate.map_or_else(String::new, |rate| format!("{} per second, ", grouped(rate as u64)));
        format!("{}, {rate}pipeline {}", self.server, self.pipeline)
    }

    /// Warnings about these results.
    pub fn warnings(&self) -> Vec<String> {
        let mut lines = Vec::new();
        if self.spread() > SPREAD_MAX {
            lines.push(format!("CPU differs by {:.0} % between rounds", self.spread() * 100.0));
        }
        if self.fault_count() > 0 || !self.errors.is_empty() {
            let texts: Vec<String> =
                self.errors.iter().map(|(text, count)| format!(", {} x {text}", grouped(*count))).collect();
            let faults = grouped(self.fault_count());
            lines.push(format!("{faults} requests answered wrongly or not at all{}", texts.concat()));
        }
        if self.misses > 0 {
            lines.push(format!("{} keys were not found, though every one was written", grouped(self.misses)));
        }
        let foreign = self.rounds.median(|round| round.foreign_share.unwrap_or(0.0));
        if foreign > FOREIGN_SHARE_MAX {
            lines.push(format!("others used {:.0} % of the server's core", foreign * 100.0));
        }
        let lag_us = self.rounds.median(|round| round.lag_p999_us.unwrap_or(0.0));
        if lag_us > LAG_US_MAX {
            lines.push(format!("the load generator fell {} behind its schedule", duration(lag_us)));
        }
        lines
    }

    /// Requests that were answered wrongly or not at all, each counted once.
    pub fn fault_count(&self) -> u64 {
        match self.broken {
            Some(_) => self.faults,
            None => self.faults.saturating_sub(broken_of(&self.errors)),
        }
    }

    /// Reasons why these results may mislead.
    pub fn caveats(&self) -> Vec<Caveat> {
        let is_late = |lag: fn(&Round) -> Option<f64>, latency: fn(&Round) -> f64| {
            caveat::is_late(Some(self.rounds.median(|round| lag(round).unwrap_or(0.0))), self.rounds.median(latency))
        };
        let mut caveats = Vec::new();
        if self.fault_count() > 0 || !self.errors.is_empty() {
            caveats.push(Caveat::Faults);
        }
        if is_late(|round| round.lag_p99_us, |round| round.p99_us) {
            caveats.push(Caveat::LoadWasLate);
        } else if is_late(|round| round.lag_p999_us, |round| round.p999_us) {
            caveats.push(Caveat::TailWasLate);
        }
        if self.hits.is_some_and(|hits| caveat::is_empty_cache(hits, self.misses)) {
            caveats.push(Caveat::ReadsMissed);
        }
        caveats
    }

    /// The median of the server's CPU time per request.
    pub fn cpu_us(&self) -> f64 {
        self.rounds.median(Round::cpu_us)
    }

    /// The largest difference in CPU time between rounds, relative to the median: a measure of noise.
    pub fn spread(&self) -> f64 {
        let (low, high) = self.rounds.range(Round::cpu_us);
        if self.rounds.0.is_empty() { 0.0 } else { (high - low) / self.cpu_us() }
    }

    /// True if both cells have the same setup.
    pub fn is_beside(&self, other: &CellReport) -> bool {
        (&self.workload, self.pipeline, self.open_rate) == (&other.workload, other.pipeline, other.open_rate)
    }

    /// Describes the load.
    pub fn setup(&self) -> String {
        let loops = match self.open_rate {
            None => format!("closed loop, pipeline {}", self.pipeline),
            Some(rate) if self.is_rate_limited => {
                format!(
                    "closed loop limited to {} requests per second, pipeline {}",
                    grouped(rate as u64),
                    self.pipeline
                )
            }
            Some(rate) => {
                format!("open loop at {} requests per second, {} at a time", grouped(rate as u64), self.pipeline)
            }
        };
        if self.workload.is_empty() { loops } else { format!("{}: {loops}", self.workload) }
    }
}

/// A whole comparison.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CompareReport {
    /// Where it ran.
    pub machine: Machine,
    /// A description of the load.
    pub setting: String,
    /// Keys per read.
    #[serde(default = "one_key")]
    pub keys_per_get: u32,
    /// Name, version and program of each server.
    pub servers: Vec<String>,
    /// Servers that were skipped, and why.
    pub absent: Vec<String>,
    /// Warnings that apply to all results.
    #[serde(default)]
    pub notes: Vec<String>,
    /// Speed results, grouped by setup.
    pub cells: Vec<CellReport>,
    /// Memory per item.
    pub memory: Vec<MemoryReport>,
    /// Command and date.
    #[serde(default)]
    pub about: Option<About>,
}

impl CompareReport {
    /// Reasons why some results may mislead.
    pub fn caveats(&self) -> Vec<(Caveat, String)> {
        caveat::merge_caveats(self.cells.iter().map(|cell| {
            let name = format!("{} at pipeline {}", cell.server, cell.pipeline);
            (name, cell.caveats())
        }))
    }

    /// The machine and the load, printed before the run.
    pub fn headline(&self) -> String {
        let mut out = format!("{}\n{}\n", self.machine, self.setting);
        for line in &self.absent {
            let _ = writeln!(out, "left out: {line}");
        }
        out
    }

    /// Formats the results as text.
    pub fn describe(&self) -> String {
        let mut out = String::new();
        for (caveat, text) in self.caveats() {
            let _ = writeln!(out, "  {}: {text}", caveat.label());
        }
        for line in &self.servers {
            let _ = writeln!(out, "  {line}");
        }
        for cells in self.cells.chunk_by(CellReport::is_beside) {
            let _ = write!(out, "\n{}{}\n{}", cells[0].setup(), per_get(self.keys_per_get), speed_table(cells));
            let _ = write!(out, "\n{}", spread_table(cells));
        }
        if !self.memory.is_empty() {
            let _ = write!(out, "{}", super::memory::describe(&self.memory));
        }
        let warnings = self.warnings();
        if !warnings.is_empty() {
            out.push('\n');
        }
        for line in warnings {
            let _ = writeln!(out, "  note: {line}");
        }
        out
    }

    /// Warnings about the results.
    fn warnings(&self) -> Vec<String> {
        let of_cell = |cell: &CellReport| {
            let name = cell.name();
            cell.warnings().into_iter().map(move |line| format!("{name}: {line}"))
        };
        self.remarks().into_iter().chain(self.cells.iter().flat_map(of_cell)).collect()
    }

    /// Notes that concern no single server: skipped servers and general warnings.
    pub fn remarks(&self) -> Vec<String> {
        let absent = self.absent.iter().map(|line| format!("left out: {line}"));
        absent.chain(self.notes.iter().cloned()).collect()
    }
}

fn speed_table(cells: &[CellReport]) -> Table {
    let heads = [
        "server",
        "CPU µs/req",
        "min..max",
        "x floor",
        "x pinion",
        "req/s",
        "p50 µs",
        "p99 µs",
        "p99.9 µs",
        "system",
        "switches/req",
        "calls/req",
        "B/item",
    ];
    let mut table = Table::new(heads);
    let reference = |name: &str| cells.iter().find(|cell| cell.server == name);
    let (floor, pinion) = (reference("floor"), reference("pinion"));
    for cell in cells {
        let (low, high) = cell.rounds.range(Round::cpu_us);
        let ratio = |other: Option<&CellReport>| {
            let ratio = other.and_then(|other| median(&cell.rounds.ratios(&other.rounds, Round::cpu_us)));
            ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"))
        };
        let system = cell.rounds.median(|round| round.system_share.unwrap_or(0.0)) * 100.0;
        let known = |figure: Option<f64>, digits: usize| {
            figure.map_or_else(|| "-".to_owned(), |figure| format!("{figure:.digits$}"))
        };
        let us = |figure: fn(&Round) -> f64| micros((cell.rounds.median(figure) * 1000.0) as u64);
        table.row([
            cell.server.clone(),
            cpu_micros(cell.cpu_us()),
            format!("{}..{}", cpu_micros(low), cpu_micros(high)),
            ratio(floor),
            ratio(pinion),
            grouped(cell.rounds.median(|round| round.rate).round() as u64),
            us(|round| round.p50_us),
            us(|round| round.p99_us),
            us(|round| round.p999_us),
            known(cell.rounds.0.iter().find_map(|round| round.system_share).map(|_| system), 0) + " %",
            known(Some(cell.rounds.median(|round| round.switches_per_request)), 3),
            known(cell.syscalls_per_request, 3),
            known(cell.rss_bytes_per_item, 0),
        ]);
    }
    table
}

/// How latency varies between rounds, and the median and quartiles of the per-round ratios to the first server.
fn spread_table(cells: &[CellReport]) -> Table {
    let first = &cells[0];
    let ratio = format!("x {}", first.server);
    let cpu_ratio = format!("CPU {ratio}");
    let mut table = Table::new(["server", &cpu_ratio, "p50 µs", "min..max", &ratio, "p99.9 µs", "min..max", &ratio]);
    let latencies: [fn(&Round) -> f64; 2] = [|round| round.p50_us, |round| round.p999_us];
    let shown = |us: f64| micros((us * 1000.0) as u64);
    for cell in cells {
        let mut row = vec![cell.server.clone(), with_quartiles(&cell.rounds.ratios(&first.rounds, Round::cpu_us))];
        for latency in latencies {
            let (low, high) = cell.rounds.range(latency);
            row.push(shown(cell.rounds.median(latency)));
            row.push(format!("{}..{}", shown(low), shown(high)));
            row.push(with_quartiles(&cell.rounds.ratios(&first.rounds, latency)));
        }
        table.row(row);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cell(server: &str, cpu: &[f64]) -> CellReport {
        let round =
            |&cpu_us_per_request: &f64| Round { cpu_us_per_request, rate: 1e6, p50_us: 50.0, ..Round::default() };
        let rounds = Series(cpu.iter().map(round).collect());
        CellReport { server: server.into(), pipeline: 16, rounds, ..CellReport::default() }
    }

    fn report() -> CompareReport {
        let cells = [("pinion", [0.5, 0.6, 0.4]), ("floor", [0.4, 0.4, 0.4]), ("redis", [1.0, 2.4, 0.8])];
        let cells = cells.iter().map(|(server, cpu)| cell(server, cpu)).collect();
        CompareReport { keys_per_get: 1, cells, ..CompareReport::default() }
    }

    #[test]
    fn ratios_are_medians_of_ratios_within_rounds() {
        let text = report().describe();
        let line = |name: &str| text.lines().find(|line| line.trim_start().starts_with(name)).unwrap().to_owned();
        let args: Vec<_> = line("pinion").split_whitespace().map(String::from).collect();
        assert_eq!(args[..6], ["pinion", "0.500", "0.400..0.600", "1.25", "1.00", "1,000,000"]);
        // Round by round: 2.5, 6 and 2 times the floor; 2, 4 and 2 times pinion.
        let args: Vec<_> = line("redis").split_whitespace().map(String::from).collect();
        assert_eq!(args[3..5], ["2.50", "2.00"]);
        assert!(text.contains("closed loop, pipeline 16"), "{text}");
    }

    #[test]
    fn latency_has_a_range_and_ratios_to_the_first_server() {
        let mut report = report();
        for (round, us) in report.cells[2].rounds.0.iter_mut().zip([100.0, 50.0, 200.0]) {
            round.p50_us = us;
        }
        let text = report.describe();
        let line = text.lines().rfind(|line| line.trim_start().starts_with("redis ")).unwrap();
        let words: Vec<_> = line.split_whitespace().collect();
        assert_eq!(words[1..7], ["2.00", "(2.00..3.00)", "100.0", "50.00..200.0", "2.00", "(1.50..3.00)"]);
    }

    #[test]
    fn noisy_results_get_warnings() {
        let mut report = report();
        report.cells[0].rounds.0[0].foreign_share = Some(0.5);
        report.cells[0].rounds.0[1].foreign_share = Some(0.4);
        report.cells[1].misses = 3;
        report.cells[2].rounds.0.iter_mut().for_each(|round| (round.p99_us, round.lag_p99_us) = (100.0, Some(80.0)));
        report.absent.push("valkey: no valkey-server".into());
        let text = report.describe();
        for part in [
            "others used 40 %",
            "redis, pipeline 16: CPU differs by 160 %",
            "floor, pipeline 16: 3 keys were not found",
            "WARNING: redis at pipeline 16: the load was the limit",
            "left out: valkey",
        ] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }

    #[test]
    fn the_report_survives_json() {
        let text = serde_json::to_string(&report()).unwrap();
        let back: CompareReport = serde_json::from_str(&text).unwrap();
        assert_eq!(back.describe(), report().describe());
    }

    /// Regression test: the null in its JSON must be accepted.
    #[test]
    fn a_round_whose_server_has_ended_can_be_read() {
        let round = Round { cpu_us_per_request: f64::NAN, ..Round::default() };
        let back: Round = serde_json::from_str(&serde_json::to_string(&round).unwrap()).unwrap();
        assert!(back.cpu_us_per_request.is_nan());
    }

    #[test]
    fn the_heading_says_how_many_keys_a_read_asks_for() {
        let text = CompareReport { keys_per_get: 100, ..report() }.describe();
        assert!(text.contains("closed loop, pipeline 16, 100 keys per get\n"), "{text}");
        assert!(report().describe().contains("closed loop, pipeline 16\n"));
    }
}
