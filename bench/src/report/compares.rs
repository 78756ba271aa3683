//! Report sections for `compare`: one per load pattern, one for memory, and sections that show two result files side by
//! side.

use harness::stats::grouped;

use super::chart::{Chart, Series};
use super::grid::{Cell, Grid};
use super::page::{Note, Section};
use super::sections::{difference, percentiles, titled};
use super::unit::Unit;
use crate::compare::report::{CellReport, CompareReport};
use crate::load::caveat::is_valid;

/// All sections of one comparison, with `name` before each heading.
pub fn of_compare(name: &str, report: &CompareReport) -> Vec<Section> {
    let mut sections: Vec<Section> = report.cells.chunk_by(CellReport::is_beside).map(of_cells).collect();
    sections.extend(of_memory(report));
    if sections.is_empty() {
        // Keep a section for the notes that explain why there are no results.
        sections.push(Section { heading: "Comparison".into(), ..Section::default() });
    }
    let caveats = report.caveats().into_iter().map(Note::from);
    let own = std::mem::take(&mut sections[0].notes);
    sections[0].notes = caveats.chain(report.remarks().into_iter().map(Note::from)).chain(own).collect();
    sections.iter_mut().for_each(|section| section.heading.insert_str(0, name));
    sections
}

/// Memory per item: a row per server, a column per size.
fn of_memory(report: &CompareReport) -> Option<Section> {
    let first = report.memory.first()?;
    let mut grid = Grid::new([("server", "server")]);
    let sizes = report.memory.iter().filter(|memory| memory.server == first.server);
    grid.heads.extend(sizes.map(|memory| Cell::from(Unit::Bytes.write(memory.value_bytes as f64))));
    for rows in report.memory.chunk_by(|a, b| a.server == b.server) {
        let cells = rows.iter().map(|memory| Cell::figure(memory.overhead(), Unit::Bytes));
        let mut row: Vec<Cell> = [Cell::from(rows[0].server.as_str())].into_iter().chain(cells).collect();
        row.resize(grid.heads.len(), Cell::default());
        grid.rows.push(row);
    }
    let heading = format!("Bytes per item over key and value, {} items", grouped(first.items));
    Some(Section { heading, grid: Some(grid), ..Section::default() })
}

/// The warnings about one server's results, as one note.
fn note(cell: &CellReport) -> Option<Note> {
    let warnings = cell.warnings();
    (!warnings.is_empty()).then(|| format!("{}: {}", cell.server, warnings.join("; ")).into())
}

fn of_cells(cells: &[CellReport]) -> Section {
    let mut grid = Grid::new([
        ("server", "server"),
        ("CPU per request", "CPU µs/request"),
        ("requests per second", "requests/s"),
        ("p50", "p50 µs"),
        ("p99", "p99 µs"),
        ("p99.9", "p99.9 µs"),
        ("load's lag p99.9", "load's lag p99.9 µs"),
        ("spread of CPU", "spread"),
    ]);
    for cell in cells {
        let us = [
            cell.rounds.median(|round| round.p50_us),
            cell.rounds.median(|round| round.p99_us),
            cell.rounds.median(|round| round.p999_us),
        ];
        let lag_us = cell.rounds.median(|round| round.lag_p999_us.unwrap_or(f64::NAN));
        let mut row = vec![cell.server.as_str().into()];
        row.push(Cell::figure(cell.cpu_us(), Unit::Us));
        row.push(Cell::figure(cell.rounds.median(|round| round.rate).round(), Unit::Count));
        row.extend(us.map(|us| Cell::figure(us, Unit::Us)));
        row.extend([Cell::figure(lag_us, Unit::Us), format!("{:.0} %", cell.spread() * 100.0).into()]);
        grid.rows.push(row);
    }
    let part = |name: &str, share: fn(f64) -> f64| Series {
        name: name.into(),
        values: cells
            .iter()
            .map(|cell| {
                let system = cell.rounds.median(|round| round.system_share.unwrap_or(0.0));
                cell.cpu_us() * share(system)
            })
            .collect(),
    };
    let bars = Chart::Bars {
        name: "CPU per request".into(),
        unit: Unit::Us,
        categories: cells.iter().map(|cell| cell.server.clone()).collect(),
        series: vec![part("user", |system| 1.0 - system), part("system", |system| system)],
    };
    Section {
        heading: cells[0].setup(),
        notes: cells.iter().filter_map(note).collect(),
        grid: Some(grid),
        charts: vec![
            titled("Server's CPU per request", bars),
            percentiles(cells.iter().map(|cell| (cell.server.as_str(), cell.latency.curve.as_slice())), false),
        ],
    }
}

/// Compares two reports: a section for each common setup, with each server before and after.
pub fn of_two((before, old): (&str, &CompareReport), (after, new): (&str, &CompareReport)) -> Vec<Section> {
    let mut sections = Vec::new();
    for cells in new.cells.chunk_by(CellReport::is_beside) {
        let mut grid = Grid::new([("server", "server")]);
        grid.heads.extend([before, after].map(|name| Cell::from(format!("CPU per request, {name}"))));
        grid.heads.push("difference".into());
        let mut curves = Vec::new();
        for cell in cells {
            let Some(other) = old.cells.iter().find(|other| other.server == cell.server && other.is_beside(cell))
            else {
                continue;
            };
            let [was, is] = [other, cell].map(CellReport::cpu_us);
            let stats = [was, is].map(|us| Cell::figure(us, Unit::Us));
            let [was_cell, is_cell] = stats;
            let are_valid = is_valid(&other.caveats()) && is_valid(&cell.caveats());
            let change = difference(was, is, are_valid.then_some(false));
            grid.rows.push(vec![cell.server.as_str().into(), was_cell, is_cell, change]);
            curves.push((format!("{}, {after}", cell.server), cell.latency.curve.as_slice()));
            curves.push((format!("{}, {before}", other.server), other.latency.curve.as_slice()));
        }
        if grid.rows.is_empty() {
            continue;
        }
        let curves = curves.iter().map(|(name, points)| (name.as_str(), *points));
        sections.push(Section {
            heading: format!("{before} and {after}: {}", cells[0].setup()),
            notes: Vec::new(),
            grid: Some(grid),
            charts: vec![percentiles(curves, false)],
        });
    }
    sections
}
