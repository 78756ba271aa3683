//! Picks the one or two headline numbers of each result file.

use harness::stats::grouped;

use super::clusters;
use super::origins;
use super::page::Headline;
use super::samples::at_or_above;
use super::source::{Results, Source};
use super::unit::Unit;
use crate::compare::memory::MemoryReport;
use crate::compare::report::{CellReport, CompareReport};
use crate::load::caveat::Caveat;
use crate::load::report::LoadReport;
use crate::replay::ReplayReport;
use crate::sweep::{Step, SweepReport};

/// The headline latency is taken at up to this share of the saturation rate, a realistic operating point.
const USUAL_SHARE: f64 = 0.8;
/// The value size for the memory headline, if it was measured.
const USUAL_VALUE_BYTES: usize = 64;
/// The baseline server, which is left out of headlines.
const BASELINE: &str = "floor";

/// Numbers with their descriptions, and the caveats that apply.
type Findings = (Vec<(String, String)>, Vec<Caveat>);

/// The headline of a file.
pub fn headline(source: &Source) -> Headline {
    let (stats, caveats) = match &source.results {
        Results::Load(report) => of_load(report),
        Results::Sweep(report) if report.steps.iter().all(Step::is_open) => of_rates(report),
        Results::Sweep(report) => of_clients(report),
        Results::Compare(report) => of_compare(report),
        Results::Replay(report) => (of_replay(report), Vec::new()),
        Results::Cluster(report) => (clusters::headline(report), Vec::new()),
        Results::Origin(report) => (origins::headline(report), Vec::new()),
        Results::Curve(points) => {
            (at_or_above(points, 0.99).map(|us| (Unit::Us.write(us), "p99".into())).into_iter().collect(), Vec::new())
        }
    };
    let what = source.about().map(|about| about.title.clone()).unwrap_or_default();
    Headline { name: source.name.clone(), what, stats, caveats }
}

fn per_second(rate: f64, what: &str) -> (String, String) {
    // memtier_benchmark has no rate for a run that is too short to time.
    (if rate > 0.0 { Unit::Count.write(rate.round()) } else { "unknown".into() }, format!("requests per second{what}"))
}

fn of_load(report: &LoadReport) -> Findings {
    if report.requests == 0 {
        return (vec![("0".into(), "requests were answered".into())], report.caveats());
    }
    let p99 = (Unit::Us.write(report.latency.p99_us), "p99 latency".to_owned());
    let stats = match report.lag_p999_us {
        Some(_) => vec![p99, per_second(report.rate, ", open loop")],
        None => vec![per_second(report.rate, ""), p99],
    };
    (stats, report.caveats())
}

/// The saturation rate, and the latency at a rate below it.
fn of_rates(report: &SweepReport) -> Findings {
    let fastest = report.steps.iter().map(|step| &step.report).max_by(|a, b| a.rate.total_cmp(&b.rate));
    let Some(most) = report.saturation.as_ref().or(fastest) else { return Findings::default() };
    let mut findings = (vec![per_second(most.rate, " at most")], most.caveats());
    let is_usual = |step: &&Step| step.report.rate <= USUAL_SHARE * most.rate;
    if let Some(step) = report.steps.iter().filter(is_usual).max_by(|a, b| a.report.rate.total_cmp(&b.report.rate)) {
        let what = format!("p99 latency at {}", step.name());
        findings.0.push((Unit::Us.write(step.report.latency.p99_us), what));
        findings.1.extend(step.report.caveats());
        findings.1.sort();
        findings.1.dedup();
    }
    findings
}

fn of_clients(report: &SweepReport) -> Findings {
    let fastest = report.steps.iter().max_by(|a, b| a.report.rate.total_cmp(&b.report.rate));
    let Some(step) = fastest else { return Findings::default() };
    let rate = per_second(step.report.rate, &format!(" at most, with {}", step.name()));
    (vec![rate, (Unit::Us.write(step.report.latency.p99_us), "p99 latency there".into())], step.report.caveats())
}

/// Pinion, or the first server, and the best of the others.
fn ours_and_best<T>(all: &[T], name: fn(&T) -> &str, cost: fn(&T) -> f64) -> Vec<&T> {
    let ours = all.iter().find(|one| name(one) == "pinion").or(all.first());
    let others = all.iter().filter(|one| name(one) != BASELINE && ours.is_some_and(|ours| name(ours) != name(one)));
    ours.into_iter().chain(others.min_by(|a, b| cost(a).total_cmp(&cost(b)))).collect()
}

fn of_compare(report: &CompareReport) -> Findings {
    if let Some(cells) = report.cells.chunk_by(CellReport::is_beside).next() {
        let told = ours_and_best(cells, |cell| &cell.server, CellReport::cpu_us);
        let figure = |cell: &&CellReport| {
            (Unit::Us.write(cell.cpu_us()), format!("of CPU per request: {}, {}", cell.server, cell.setup()))
        };
        let mut caveats: Vec<Caveat> = told.iter().flat_map(|cell| cell.caveats()).collect();
        caveats.sort();
        caveats.dedup();
        return (told.iter().map(figure).collect(), caveats);
    }
    let Some(first) = report.memory.first() else { return Findings::default() };
    let is_measured = report.memory.iter().any(|memory| memory.value_bytes == USUAL_VALUE_BYTES);
    let value_bytes = if is_measured { USUAL_VALUE_BYTES } else { first.value_bytes };
    let of_size: Vec<MemoryReport> =
        report.memory.iter().filter(|memory| memory.value_bytes == value_bytes).cloned().collect();
    let figure = |memory: &&MemoryReport| {
        (Unit::Bytes.write(memory.overhead()), format!("over key and a value of {value_bytes} B: {}", memory.server))
    };
    let told = ours_and_best(&of_size, |memory| &memory.server, MemoryReport::overhead);
    (told.iter().map(figure).collect(), Vec::new())
}

/// The two policies with the best mean hit ratio.
fn of_replay(report: &ReplayReport) -> Vec<(String, String)> {
    let mut policies: Vec<&str> = report.rows.iter().map(|row| row.policy.as_str()).collect();
    policies.sort_unstable();
    policies.dedup();
    let mut means: Vec<(f64, String)> = Vec::new();
    for policy in policies {
        let ratios: Vec<f64> = report.rows.iter().filter(|row| row.policy == policy).map(|row| row.hit_ratio).collect();
        let what = match ratios.len() {
            1 => format!("of reads hit: {policy}"),
            count => format!("of reads hit: {policy}, mean of {} caches", grouped(count as u64)),
        };
        means.push((ratios.iter().sum::<f64>() / ratios.len() as f64, what));
    }
    means.sort_by(|a, b| b.0.total_cmp(&a.0));
    means.truncate(2);
    means.into_iter().map(|(ratio, what)| (Unit::Percent.write(ratio), what)).collect()
}
