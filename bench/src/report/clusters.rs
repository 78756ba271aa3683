//! Report sections for `cluster`: writes over time, the distribution of gaps, and a table of faults.

use harness::cluster::shards::slots_of;
use harness::stats::{grouped, rounded};
use system_tests::cluster::outcome::{ClusterReport, Fault, ports_of, spread};
use system_tests::cluster::write_stats::WriteTimeline;

use super::chart::{Axis, Chart, Line, Mark, Series, Titled};
use super::grid::{self, Cell, Grid};
use super::page::{Note, Section};
use super::sections::titled;
use super::unit::Unit;

/// With more shards than this, the chart shows only their sum.
const SHARDS_MAX: usize = 8;
/// The maximum number of bars in the histogram of gaps.
const BARS_MAX: f64 = 12.0;
const US_PER_S: f64 = 1e6;
const US_PER_MS: f64 = 1e3;

/// The sections of a run: charts and gaps by kind of fault, each fault, and slot migrations.
pub fn of_cluster(name: &str, report: &ClusterReport) -> Vec<Section> {
    let mut charts = vec![titled("Acknowledged writes, and when a fault began", rate(report))];
    charts.extend(gaps(&report.faults));
    let pictures =
        Section { heading: format!("{name}Writes"), charts, grid: Some(kinds(report)), ..Section::default() };
    let broken = report.violations.iter().map(|text| Note { is_severe: true, text: text.clone() });
    let lost =
        "lost: acknowledged, but missing after the fault. A write that WAIT has confirmed must never be among them.";
    let windows = "reported window: how long before a failover the server says that writes may be lost. \
                   true window: how long before it the first lost write was acknowledged.";
    let remarks = [lost, windows].map(str::to_owned).into_iter().chain(report.remarks());
    let notes = broken.chain(remarks.map(Note::from)).collect();
    let grid = Some(faults(&report.faults));
    let mut sections = vec![pictures, Section { heading: format!("{name}Faults"), notes, grid, charts: Vec::new() }];
    let moves = rebalances(&report.faults);
    if !moves.rows.is_empty() {
        sections.push(Section { heading: format!("{name}Slot moves"), grid: Some(moves), ..Section::default() });
    }
    sections
}

/// The headline numbers.
pub fn headline(report: &ClusterReport) -> Vec<(String, String)> {
    let gap = |share| Unit::Us.write(report.gap_s(share) * US_PER_S);
    let broken = report.sum(Fault::violations) + report.violations_between + report.preloaded_wrong;
    let [lost, broken] = [report.sum(|fault| fault.lost), broken].map(grouped);
    vec![
        (gap(0.5), format!("without writes at a fault: median of {}, {} at most", report.faults.len(), gap(1.0))),
        (format!("{lost} lost"), format!("of {} acknowledged writes", grouped(report.writes))),
        (format!("{broken} violations"), "stale replies, and losses that violate a guarantee".into()),
    ]
}

/// Writes per second, stacked by shard, with a mark at each fault.
fn rate(report: &ClusterReport) -> Chart {
    let WriteTimeline { span_ms, shards } = &report.pulse;
    let seconds = *span_ms as f64 / 1000.0;
    let columns = shards.first().map_or(0, Vec::len);
    // Skip the time spent forming the cluster.
    let begin = (0..columns).find(|at| shards.iter().all(|shard| shard[*at] > 0)).unwrap_or(0);
    let line = |name: String, writes: &dyn Fn(usize) -> u32| Line {
        name,
        is_dashed: false,
        points: (begin..columns).map(|at| (at as f64 * seconds, f64::from(writes(at)) / seconds)).collect(),
    };
    let of_shard = |(at, shard): (usize, &Vec<u32>)| {
        let (first, last) = slots_of(at, shards.len());
        line(format!("slots {first} to {last}"), &|at| shard[at])
    };
    let lines = match shards.len() {
        0..=SHARDS_MAX => shards.iter().enumerate().map(of_shard).collect(),
        _ => vec![line("all slots".into(), &|at| shards.iter().map(|shard| shard[at]).sum())],
    };
    let marks = report.faults.iter().map(|fault| Mark { at: fault.at_s, name: fault.number.to_string() });
    let y = Axis { from_zero: true, ..Axis::new("writes per second", Unit::Count, false) };
    Chart::Areas { x: Axis::new("time", Unit::Seconds, false), y, lines, marks: marks.collect() }
}

/// A histogram of the faults' gaps.
fn gaps(faults: &[Fault]) -> Option<Titled> {
    let gaps: Vec<f64> = faults.iter().map(|fault| fault.gap_s).collect();
    let (least, most) = (gaps.iter().copied().reduce(f64::min)?, gaps.iter().copied().reduce(f64::max)?);
    let widths = (-3..6).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
    let width = widths.into_iter().find(|width| (most / width).floor() - (least / width).floor() < BARS_MAX)?;
    let bar = |gap: f64| (gap / width).floor() as i64;
    let bars = bar(least)..=bar(most);
    let name = |bar: i64| {
        let [from, to] = [bar, bar + 1].map(|bound| rounded(bound as f64 * width, 3));
        format!("{from} to {to} s")
    };
    let mut kinds: Vec<&str> = faults.iter().map(|fault| fault.kind.as_str()).collect();
    kinds.sort_unstable();
    kinds.dedup();
    let count = |kind: &str, wanted: i64| {
        faults.iter().filter(|fault| fault.kind == kind && bar(fault.gap_s) == wanted).count() as f64
    };
    let of_kind = |kind: &str| bars.clone().map(|bar| count(kind, bar)).collect();
    let series = kinds.into_iter().map(|kind| Series { name: kind.to_owned(), values: of_kind(kind) }).collect();
    let categories = bars.map(name).collect();
    Some(titled("Time without writes", Chart::Bars { name: "faults".into(), unit: Unit::Count, categories, series }))
}

fn time(seconds: Option<f64>) -> Cell {
    Cell::known(seconds.map(|seconds| seconds * US_PER_S), Unit::Us)
}

/// The number of samples, then their p50, p99 and maximum.
fn spread_cells(samples: &[f64]) -> impl Iterator<Item = Cell> {
    let times = spread(samples).map(|seconds| time((!samples.is_empty()).then_some(seconds)));
    [Cell::figure(samples.len() as f64, Unit::Count)].into_iter().chain(times)
}

fn kinds(report: &ClusterReport) -> Grid {
    let mut grid =
        Grid::new([("fault", "fault"), ("count", "count"), ("p50", "p50 µs"), ("p99", "p99 µs"), ("max", "max µs")]);
    for (name, samples) in report.samples() {
        grid.rows.push([name.into()].into_iter().chain(spread_cells(&samples)).collect());
    }
    grid
}

fn rebalances(faults: &[Fault]) -> Grid {
    let mut grid = Grid::new([
        ("fault", "fault"),
        ("took", "took µs"),
        ("primaries", "masters"),
        ("slots moved", "slots moved"),
        ("lower bound", "lower bound"),
        ("imbalance", "imbalance slots"),
        ("redirected writes", "redirected writes"),
        ("pause p50", "pause p50 µs"),
        ("p99", "pause p99 µs"),
        ("max", "pause max µs"),
    ]);
    for fault in faults {
        let Some(moves) = &fault.rebalance else { continue };
        let mut row = vec![fault.number.to_string().into(), time(Some(moves.took_s))];
        let counts = [moves.master_count, moves.slots_moved, moves.slots_moved_min, moves.imbalance];
        row.extend(counts.map(|count| Cell::figure(count as f64, Unit::Count)));
        row.extend(spread_cells(&moves.pauses_s));
        grid.rows.push(row);
    }
    grid
}

fn faults(faults: &[Fault]) -> Grid {
    let mut grid = Grid::new([
        ("fault", "fault"),
        ("at", "at s"),
        ("nodes", "nodes"),
        ("what", "what"),
        ("took over", "took over"),
        ("leader", "leader"),
        ("gap", "gap µs"),
        ("gap elsewhere", "gap elsewhere µs"),
        ("lost", "lost"),
        ("true window", "true window µs"),
        ("reported window", "reported window"),
        ("lost unreported", "lost unreported"),
        ("lost despite WAIT", "lost despite WAIT"),
        ("stale replies", "stale replies"),
        ("healthy after", "whole after µs"),
    ]);
    for fault in faults {
        let must_be_none = |count: u64| Cell {
            mark: if count > 0 { grid::Mark::Worse } else { grid::Mark::None },
            ..Cell::figure(count as f64, Unit::Count)
        };
        grid.rows.push(vec![
            fault.number.to_string().into(),
            Cell::figure(fault.at_s, Unit::Seconds),
            ports_of(&fault.hit()).into(),
            fault.kind.as_str().into(),
            ports_of(&fault.successors).into(),
            fault.leader().into(),
            time(Some(fault.gap_s)),
            time(fault.other_gap_s),
            if fault.lost_planned > 0 {
                must_be_none(fault.lost)
            } else {
                Cell::figure(fault.lost as f64, Unit::Count)
            },
            Cell::known(fault.lost_window_ms.map(|ms| ms as f64 * US_PER_MS), Unit::Us),
            fault.reported().into(),
            must_be_none(fault.lost_unreported),
            must_be_none(fault.lost_copied),
            must_be_none(fault.stale),
            time(fault.whole_after_s),
        ]);
    }
    grid
}
