//! Tables and charts of a source's details: by command, and over time.

use super::chart::{Axis, Chart, Line, Titled};
use super::details::{Command, History};
use super::grid::{Cell, Grid};
use super::page::Section;
use super::sections::{percentiles, titled};
use super::source::Source;
use super::unit::Unit;

/// A longer history is drawn in wider intervals.
const INTERVALS_MAX: f64 = 1000.0;

/// A row and a curve for each command; `None` if the source does not tell commands apart.
pub fn of_commands(source: &Source) -> Option<Section> {
    let commands = Some(&source.details.commands).filter(|commands| !commands.is_empty())?;
    let mut grid = Grid::new([
        ("command", "command"),
        ("requests", "requests"),
        ("requests/s", "requests/s"),
        ("hits/s", "hits/s"),
        ("misses/s", "misses/s"),
        ("KiB/s", "KiB/s"),
        ("mean", "mean µs"),
        ("p50", "p50 µs"),
        ("p99", "p99 µs"),
        ("p99.9", "p99.9 µs"),
        ("max", "max µs"),
    ]);
    for Command { name, rates, latency, .. } in commands {
        let mut row = vec![name.as_str().into(), Cell::figure(latency.count as f64, Unit::Count)];
        row.extend(rates.map(|rate| Cell::known(rate, Unit::Count)));
        let latencies = [latency.mean_us, latency.p50_us, latency.p99_us, latency.p999_us, latency.max_us];
        row.extend(latencies.map(|us| Cell::figure(us, Unit::Us)));
        grid.rows.push(row);
    }
    let curves = commands.iter().map(|command| (command.name.as_str(), command.latency.curve.as_slice()));
    let charts = if commands.len() > 1 { vec![percentiles(curves, false)] } else { Vec::new() };
    Some(Section { heading: format!("{}: commands", source.name), grid: Some(grid), charts, notes: Vec::new() })
}

/// A line for each percentile that the source's intervals have.
pub fn latency_over_time(source: &Source) -> Titled {
    let intervals = drawn(&source.details.history).intervals;
    let mut points: Vec<(f64, (f64, f64))> = Vec::new();
    for interval in intervals {
        let positive = interval.percentiles.into_iter().filter(|(_, us)| *us > 0.0);
        points.extend(positive.map(|(quantile, us)| (quantile, (interval.at_s, us))));
    }
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    let line = |points: &[(f64, (f64, f64))]| Line {
        name: if points[0].0 < 1.0 { Unit::Percentile.write(1.0 / (1.0 - points[0].0)) } else { "max".into() },
        is_dashed: false,
        points: points.iter().map(|(_, point)| *point).collect(),
    };
    let lines = points.chunk_by(|a, b| a.0 == b.0).map(line).collect();
    let (x, y) = (Axis::new("time", Unit::Seconds, false), Axis::new("latency", Unit::Us, true));
    titled(format!("Latency over time, {}", source.name), Chart::Lines { x, y, lines, is_ordered: true })
}

/// Requests per second in each interval, except the incomplete last one.
pub fn throughput(source: &Source) -> Line {
    let History { span_s, intervals, .. } = drawn(&source.details.history);
    let mut points = Vec::new();
    for pair in intervals.windows(2) {
        points.push((pair[0].at_s, pair[0].requests as f64 / span_s));
        // memtier_benchmark omits the seconds in which nothing was answered.
        if pair[1].at_s - pair[0].at_s > 1.5 * span_s {
            points.extend([(pair[0].at_s + span_s, 0.0), (pair[1].at_s - span_s, 0.0)]);
        }
    }
    Line { name: source.name.clone(), is_dashed: false, points }
}

fn drawn(history: &History) -> History {
    match (history.intervals.len() as f64 / INTERVALS_MAX).ceil() {
        ..=1.0 => history.clone(),
        factor => History::overlay(&[history], history.span_s * factor),
    }
}
