//! Builds the report sections for loads, sweeps and replays, and compares results of the same kind.

use std::iter::once;

use harness::stats::grouped;

use super::breakdown;
use super::chart::{Axis, Chart, Line, Titled};
use super::clusters;
use super::compares;
use super::grid::{Cell, Grid, Mark};
use super::headline::headline;
use super::origins;
use super::page::{Note, Page, Section};
use super::samples::at_or_above;
use super::source::{Results, Source};
use super::unit::Unit;
use crate::compare::report::CompareReport;
use crate::load::caveat::{self, Caveat};
use crate::load::report::{LoadReport, unreached};
use crate::load::timeline::TimelineReport;
use crate::replay::{self, ReplayReport};
use crate::sweep::{Step, SweepReport};

/// Differences up to this share count as noise.
const DIFFERENCE_MIN: f64 = 0.05;
/// Up to this many runs are shown as columns; more become rows.
const COLUMNS_MAX: usize = 3;
/// The most charts of imported latency over time. A log may have hundreds of tags.
const HISTORIES_MAX: usize = 32;

/// The page of all sources.
pub fn page(title: Option<&str>, sources: &[Source]) -> Page {
    let mut page = Page { results: sources.iter().map(headline).collect(), ..Page::default() };
    let about = |source: &Source| Some((source.name.clone(), source.about()?.clone()));
    page.runs = sources.iter().filter_map(about).collect();
    let mut loads: Vec<(&str, &LoadReport)> = Vec::new();
    let mut curves: Vec<(&str, &[(f64, f64)])> = Vec::new();
    let mut compares: Vec<(&str, &CompareReport)> = Vec::new();
    let mut sweeps: Vec<(&str, &SweepReport)> = Vec::new();
    let mut replays = Vec::new();
    for Source { name, results, .. } in sources {
        match results {
            Results::Load(report) => loads.push((name, report)),
            Results::Curve(points) => curves.push((name, points)),
            Results::Compare(report) => compares.push((name, report)),
            Results::Sweep(report) => sweeps.push((name, report)),
            Results::Replay(report) => {
                // With a single file, headings need not include its name.
                let name = if sources.len() > 1 { format!("{name}: ") } else { String::new() };
                replays.extend(of_replay(&name, report));
            }
            Results::Origin(report) => {
                let name = if sources.len() > 1 { format!("{name}: ") } else { String::new() };
                page.sections.extend(origins::of_origin(&name, report));
            }
            Results::Cluster(report) => {
                let name = if sources.len() > 1 { format!("{name}: ") } else { String::new() };
                page.sections.extend(clusters::of_cluster(&name, report));
            }
        }
    }
    page.sections.extend(of_sweeps(&sweeps));
    page.sections.extend(sweeps.iter().map(|(name, report)| of_sweep(name, report)));
    page.sections.extend(replays);
    page.sections.extend(of_loads(&loads, &curves, sources));
    page.sections.extend(sources.iter().filter_map(breakdown::of_commands));
    if let [before, after] = compares[..] {
        page.sections.extend(compares::of_two(before, after));
    }
    for (name, report) in &compares {
        let name = if sources.len() > 1 { format!("{name}: ") } else { String::new() };
        page.sections.extend(compares::of_compare(&name, report));
    }
    page.sections.iter_mut().for_each(|section| section.charts.retain(|titled| titled.chart.has_stats()));
    let names: Vec<&str> = sources.iter().map(|source| source.name.as_str()).collect();
    page.title = title.map_or_else(|| harness::stats::joined(&names), str::to_owned);
    page
}

/// A chart with its heading.
pub fn titled(title: impl Into<String>, chart: Chart) -> Titled {
    Titled { title: title.into(), chart }
}

/// Latency by percentile. The maximum is omitted, because it lies at infinity on this axis.
pub fn percentiles<'a>(curves: impl IntoIterator<Item = (&'a str, &'a [(f64, f64)])>, is_ordered: bool) -> Titled {
    let line = |(name, points): (&str, &[(f64, f64)])| Line {
        name: name.to_owned(),
        is_dashed: false,
        points: points
            .iter()
            .filter(|(quantile, us)| *quantile < 1.0 && *us > 0.0)
            .map(|(quantile, us)| (1.0 / (1.0 - quantile), *us))
            .collect(),
    };
    let lines = curves.into_iter().map(line).collect();
    let x = Axis::new("percentile of requests", Unit::Percentile, true);
    let y = Axis::new("latency", Unit::Us, true);
    titled("Latency by percentile", Chart::Lines { x, y, lines, is_ordered })
}

/// Loads and histograms share their charts, but not their table.
fn of_loads(loads: &[(&str, &LoadReport)], curves: &[(&str, &[(f64, f64)])], sources: &[Source]) -> Vec<Section> {
    let section = |heading: &str, grid| Section { heading: heading.into(), grid: Some(grid), ..Section::default() };
    let mut sections = match (loads, curves) {
        ([], []) => return Vec::new(),
        ([], _) => vec![section("Load", curve_grid(curves))],
        (_, []) => vec![section("Load", load_grid(loads))],
        _ => vec![section("Load", load_grid(loads)), section("Histograms", curve_grid(curves))],
    };
    let section = &mut sections[0];
    let of_loads = loads.iter().map(|(name, report)| (*name, report.latency.curve.as_slice()));
    section.charts.push(percentiles(of_loads.chain(curves.iter().copied()), false));
    for (name, report, host) in loads.iter().filter_map(|(name, report)| Some((name, report, report.host.as_ref()?))) {
        let curves = [
            ("raw: as clients see it", &report.latency),
            ("baseline: the host's gaps alone", &host.baseline),
            ("corrected: without the host's gaps", &host.corrected),
        ];
        let chart = percentiles(curves.map(|(name, latency)| (name, &latency.curve[..])), false).chart;
        section.charts.push(titled(format!("Host and server, {name}"), chart));
    }
    let caveats = caveat::merge_caveats(loads.iter().map(|(name, report)| ((*name).to_owned(), report.caveats())));
    section.notes.extend(caveats.into_iter().map(Note::from));
    section.notes.extend(loads.iter().flat_map(|(name, report)| notes(name, report)).map(Note::from));
    if loads.iter().any(|(_, report)| report.are_faults_unknown) {
        let text = "memtier_benchmark does not record error replies: look for \"error response\" in its output";
        section.notes.push(text.to_owned().into());
    }
    for Source { name, details, .. } in sources {
        section.notes.extend(details.notes.iter().map(|note| format!("{name}: {note}").into()));
    }
    let lines = sources.iter().filter_map(|source| match &source.results {
        Results::Load(report) if report.timeline.columns.is_empty() => Some(breakdown::throughput(source)),
        Results::Load(report) => Some(throughput(&source.name, &report.timeline)),
        // A log's counts may include the samples that correct for coordinated omission.
        Results::Curve(_) => None,
        Results::Compare(_) | Results::Sweep(_) | Results::Replay(_) | Results::Cluster(_) | Results::Origin(_) => None,
    });
    // A single point cannot form a line. Its run stays in the legend, so that each run has one color in all charts.
    let mut lines: Vec<Line> = lines.collect();
    lines.iter_mut().filter(|line| line.points.len() == 1).for_each(|line| line.points.clear());
    let x = Axis::new("time", Unit::Seconds, false);
    let y = Axis { from_zero: true, ..Axis::new("requests per second", Unit::Count, false) };
    section.charts.push(titled("Throughput", Chart::Lines { x, y, lines, is_ordered: false }));
    for (name, report) in loads {
        let TimelineReport { span_ms, bands_us, columns } = report.timeline.clone();
        section.charts.push(titled(format!("Latency over time, {name}"), Chart::Heat { span_ms, bands_us, columns }));
    }
    let mut timed = sources.iter().filter(|source| source.details.history.intervals.len() > 1);
    section.charts.extend(timed.by_ref().take(HISTORIES_MAX).map(breakdown::latency_over_time));
    if timed.next().is_some() {
        section
            .notes
            .push(format!("only the first {HISTORIES_MAX} histories have a chart of latency over time").into());
    }
    sections
}

/// A row of percentiles for each histogram.
fn curve_grid(curves: &[(&str, &[(f64, f64)])]) -> Grid {
    let mut grid =
        Grid::new([("", ""), ("p50", "p50 µs"), ("p99", "p99 µs"), ("p99.9", "p99.9 µs"), ("max", "max µs")]);
    for (name, points) in curves {
        let cells = [0.5, 0.99, 0.999, 1.0].map(|quantile| Cell::known(at_or_above(points, quantile), Unit::Us));
        grid.rows.push(once(Cell::from(*name)).chain(cells).collect());
    }
    grid
}

/// Notes on a run, other than its caveats.
fn notes(name: &str, report: &LoadReport) -> Vec<String> {
    let mut notes: Vec<String> = unreached(report.asked_rate, report).into_iter().collect();
    if report.faults() > 0 {
        let [all, wrong, refused, lost] = [report.faults(), report.wrong, report.refused(), report.lost].map(grouped);
        notes.push(format!(
            "{all} requests were answered wrongly or not at all: {wrong} wrong, {refused} refused, {lost} lost"
        ));
    }
    notes.extend(report.errors.iter().map(|(text, count)| format!("{} x {text}", grouped(*count))));
    notes.extend(report.wrong_values.iter().cloned());
    notes.iter().map(|note| format!("{name}: {note}")).collect()
}

/// Requests per second for each timeline column, except the incomplete last one.
fn throughput(name: &str, timeline: &TimelineReport) -> Line {
    let seconds = timeline.span_ms as f64 / 1000.0;
    let rate = |(at, column): (usize, &Vec<(u8, u32)>)| {
        let requests: u64 = column.iter().map(|(_, count)| u64::from(*count)).sum();
        (at as f64 * seconds, requests as f64 / seconds)
    };
    let whole = timeline.columns.len().saturating_sub(1).max(1);
    Line {
        name: name.to_owned(),
        is_dashed: false,
        points: timeline.columns.iter().enumerate().take(whole).map(rate).collect(),
    }
}

/// A metric of a run: its display and CSV names, its getter, its unit, and whether higher is better.
type Figure = ((&'static str, &'static str), fn(&LoadReport) -> Option<f64>, Unit, bool);

const STATS: [Figure; 11] = [
    (("requests per second", "requests per second"), |it| (it.rate > 0.0).then_some(it.rate), Unit::Count, true),
    (("p50", "p50 µs"), |report| Some(report.latency.p50_us), Unit::Us, false),
    (("p99", "p99 µs"), |report| Some(report.latency.p99_us), Unit::Us, false),
    (("p99.9", "p99.9 µs"), |report| Some(report.latency.p999_us), Unit::Us, false),
    (("p99.99", "p99.99 µs"), |report| Some(report.latency.p9999_us), Unit::Us, false),
    (("max", "max µs"), |report| Some(report.latency.max_us), Unit::Us, false),
    (("host's baseline p99.9", "baseline p99.9 µs"), |it| Some(it.host.as_ref()?.baseline.p999_us), Unit::Us, false),
    (("corrected p99.9", "corrected p99.9 µs"), |it| Some(it.host.as_ref()?.corrected.p999_us), Unit::Us, false),
    (("load's lag p99.9", "load's lag p99.9 µs"), |report| report.lag_p999_us, Unit::Us, false),
    (("server's CPU per request", "server's CPU µs/request"), |it| it.server_cpu_us_per_request, Unit::Us, false),
    (("reads that hit", "hits %"), hits_percent, Unit::Percent, true),
];

fn hits_percent(report: &LoadReport) -> Option<f64> {
    let reads = report.hits + report.misses;
    (reads > 0).then(|| report.hits as f64 * 100.0 / reads as f64)
}

/// A column per run, plus the difference if there are two. Many runs become rows instead.
fn load_grid(loads: &[(&str, &LoadReport)]) -> Grid {
    let mut grid = Grid::new([("", "")]);
    grid.heads.extend(loads.iter().map(|(name, _)| Cell::from(*name)));
    if loads.len() == 2 {
        grid.heads.push("difference".into());
    }
    let are_valid = loads.iter().all(|(_, report)| caveat::is_valid(&report.caveats()));
    for ((name, plain), figure, unit, is_more_better) in STATS {
        let values: Vec<Option<f64>> = loads.iter().map(|(_, it)| figure(it).filter(|_| it.requests > 0)).collect();
        if values.iter().all(Option::is_none) {
            continue;
        }
        let mut row = vec![super::grid::Value::Name(name, plain).into()];
        row.extend(values.iter().map(|value| Cell::known(*value, unit)));
        if let [Some(before), Some(after)] = values[..] {
            row.push(difference(before, after, are_valid.then_some(is_more_better)));
        }
        row.resize(grid.heads.len(), Cell::default());
        grid.rows.push(row);
    }
    let mut row: Vec<Cell> = once("faults".into()).chain(loads.iter().map(|(_, report)| faults(report))).collect();
    row.resize(grid.heads.len(), Cell::default());
    grid.rows.push(row);
    if loads.len() > COLUMNS_MAX { grid.transposed() } else { grid }
}

fn faults(report: &LoadReport) -> Cell {
    match report.faults() {
        0 if report.are_faults_unknown => "unknown".into(),
        count if report.are_faults_unknown => format!("at least {}", grouped(count)).into(),
        count => Cell::figure(count as f64, Unit::Count),
    }
}

/// The relative change from `before` to `after`, highlighted if it exceeds the noise. `is_more_better` is `None` if a
/// run is invalid, and then nothing is highlighted.
pub fn difference(before: f64, after: f64, is_more_better: Option<bool>) -> Cell {
    if before <= 0.0 || !before.is_finite() || !after.is_finite() {
        return Cell::default();
    }
    let share = after / before - 1.0;
    let mark = match is_more_better.filter(|_| share.abs() >= DIFFERENCE_MIN) {
        None => Mark::None,
        Some(is_more_better) if (share > 0.0) == is_more_better => Mark::Better,
        Some(_) => Mark::Worse,
    };
    let (sign, percent) = (if share < 0.0 { '-' } else { '+' }, (share.abs() * 100.0).round() as u64);
    Cell { mark, ..format!("{sign}{} %", grouped(percent)).into() }
}

/// Several sweeps by rate in one chart.
fn of_sweeps(sweeps: &[(&str, &SweepReport)]) -> Option<Section> {
    let by_rate: Vec<_> = sweeps.iter().filter(|(_, report)| report.steps.iter().all(Step::is_open)).collect();
    if by_rate.len() < 2 {
        return None;
    }
    let line = |(name, report): &&(&str, &SweepReport)| Line {
        name: (*name).to_owned(),
        is_dashed: false,
        points: report.steps.iter().filter_map(|step| Some((step.asked?, step.report.latency.p99_us))).collect(),
    };
    let (x, y) =
        (Axis::new("requests per second that were due", Unit::Count, false), Axis::new("latency", Unit::Us, true));
    let lines = by_rate.iter().map(line).collect();
    let chart = titled("p99 as the load grows", Chart::Lines { x, y, lines, is_ordered: false });
    Some(Section { heading: "Side by side".into(), charts: vec![chart], ..Section::default() })
}

fn of_sweep(name: &str, report: &SweepReport) -> Section {
    let by_rate = report.steps.iter().all(Step::is_open);
    let mut grid = Grid::new([
        ("clients", "clients"),
        ("asked", "asked/s"),
        ("answered", "answered/s"),
        ("p50", "p50 µs"),
        ("p99", "p99 µs"),
        ("p99.9", "p99.9 µs"),
        ("max", "max µs"),
        ("load's lag p99.9", "load's lag p99.9 µs"),
        ("faults", "faults"),
    ]);
    for Step { clients, asked, report } in &report.steps {
        let latency = &report.latency;
        let mut row =
            vec![Cell::figure(f64::from(*clients), Unit::Count), Cell::known(asked.map(f64::round), Unit::Count)];
        row.push(Cell::figure(report.rate.round(), Unit::Count));
        let latencies = [latency.p50_us, latency.p99_us, latency.p999_us, latency.max_us];
        row.extend(latencies.map(|us| Cell::figure(us, Unit::Us)));
        // Mark the runs that the note refers to.
        let mark = if report.caveats().contains(&Caveat::LoadWasLate) { Mark::Worse } else { Mark::None };
        row.push(Cell { mark, ..Cell::known(report.lag_p999_us, Unit::Us) });
        row.push(Cell::figure(report.faults() as f64, Unit::Count));
        grid.rows.push(row);
    }
    let at = |step: &Step| step.asked.filter(|_| by_rate).unwrap_or(f64::from(step.clients));
    let line = |name: &str, is_dashed: bool, latency: fn(&LoadReport) -> Option<f64>| Line {
        name: name.into(),
        is_dashed,
        points: report.steps.iter().filter_map(|step| Some((at(step), latency(&step.report)?))).collect(),
    };
    let mut lines = vec![
        line("p99.9", false, |report| Some(report.latency.p999_us)),
        line("load's lag p99.9", true, |report| report.lag_p999_us.filter(|us| *us > 0.0)),
        line("p99", false, |report| Some(report.latency.p99_us)),
        line("p50", false, |report| Some(report.latency.p50_us)),
    ];
    lines.retain(|line| !line.points.is_empty());
    let x = Axis::new(if by_rate { "requests per second that were due" } else { "clients" }, Unit::Count, !by_rate);
    let y = Axis::new("latency", Unit::Us, true);
    let curves: Vec<(String, &[(f64, f64)])> =
        report.steps.iter().map(|step| (step.name(), step.report.latency.curve.as_slice())).collect();
    let caveats = report.caveats().into_iter().map(Note::from);
    Section {
        heading: format!("{name}: latency and throughput"),
        notes: caveats.chain(report.notes().into_iter().map(Note::from)).collect(),
        grid: Some(grid),
        charts: vec![
            titled("Latency as the load grows", Chart::Lines { x, y, lines, is_ordered: false }),
            percentiles(curves.iter().map(|(name, points)| (name.as_str(), *points)), true),
        ],
    }
}

/// A section for each trace and unit: hit ratios by size, ours and the reference's.
fn of_replay(name: &str, report: &ReplayReport) -> Vec<Section> {
    let is_one = |a: &replay::Row, b: &replay::Row| (&a.trace, a.unit) == (&b.trace, b.unit);
    report.rows.chunk_by(is_one).map(|rows| of_trace(name, rows)).collect()
}

fn of_trace(name: &str, rows: &[replay::Row]) -> Section {
    let unit = if rows[0].unit == replay::Unit::Objects { "objects" } else { "bytes" };
    let mut grid = Grid::new([
        ("policy", "policy"),
        ("size", "size"),
        ("hits", "hits %"),
        ("bytes", "bytes %"),
        ("reference", "reference %"),
        ("difference in points", "difference"),
    ]);
    for row in rows {
        let size = if row.size == 0 { "its own".into() } else { Cell::figure(row.size as f64, Unit::Count) };
        let reference = row.reference.map_or_else(Cell::default, |ratio| Cell::figure(ratio, Unit::Percent));
        let difference = row.reference.map_or_else(String::new, |ratio| format!("{:+.2}", row.hit_ratio - ratio));
        let [hits, bytes] = [row.hit_ratio, row.byte_hit_ratio].map(|ratio| Cell::figure(ratio, Unit::Percent));
        grid.rows.push(vec![row.policy.as_str().into(), size, hits, bytes, reference, difference.into()]);
    }
    let mut lines = Vec::new();
    for rows in rows.chunk_by(|a, b| a.policy == b.policy) {
        let points = |ratio: fn(&replay::Row) -> Option<f64>| {
            rows.iter().filter_map(|row| Some((row.size.max(1) as f64, ratio(row)?))).collect::<Vec<_>>()
        };
        let name = &rows[0].policy;
        lines.push(Line { name: name.clone(), is_dashed: false, points: points(|row| Some(row.hit_ratio)) });
        let reference = points(|row| row.reference);
        if !reference.is_empty() {
            lines.push(Line { name: format!("{name}, reference"), is_dashed: true, points: reference });
        }
    }
    let (x, y) = (Axis::new(unit, Unit::Count, true), Axis::new("hit ratio", Unit::Percent, false));
    let refused = rows.iter().filter(|row| row.refused > 0);
    Section {
        heading: format!("{name}{}, sizes in {unit}", rows[0].trace),
        notes: refused.map(replay::too_small).map(Note::from).collect(),
        grid: Some(grid),
        charts: vec![titled("Hit ratio by size", Chart::Lines { x, y, lines, is_ordered: false })],
    }
}
