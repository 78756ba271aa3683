//! Parses HdrHistogram's percentile tables: rows of a value, its percentile, a count and 1/(1-percentile).
//!
//! Columns are aligned or CSV. Other text may surround the tables, as in wrk2's output.

use super::{CURVES_MAX, Curve, numbers};

const ROWS_MAX: usize = 1_000_000;

/// All tables of the text; none if it has no row.
///
/// # Errors
/// A table has an invalid row, no table has a request, or the text exceeds the limits.
pub fn read(text: &str, unit_us: f64) -> Result<Vec<Curve>, String> {
    let mut tables: Vec<Curve> = Vec::new();
    let (mut table, mut is_uncorrected, mut row_count) = (None::<Curve>, false, 0);
    for (at, line) in text.lines().map(str::trim).enumerate().filter(|(_, line)| !line.is_empty()) {
        let fields =
            if line.starts_with(|first: char| first.is_ascii_digit() || first == '"') { row(line) } else { None };
        is_uncorrected |= line.contains("HdrHistogram - Uncorrected Latency");
        match (&mut table, fields.as_deref()) {
            (Some(table), Some([value, quantile, rest @ ..])) => {
                table.points.push((*quantile, value * unit_us));
                table.details.requests = table.details.requests.max(rest.first().map_or(0, |count| *count as u64));
            }
            // The first row of a table whose header was left out.
            (None, Some([value, 0.0, _, 1.0])) => table.insert(Curve::default()).points.push((0.0, value * unit_us)),
            (Some(Curve { points, .. }), _) if points.last().is_some_and(|last| last.0 < 1.0) && !is_end(line) => {
                return Err(format!("line {} is not a row of a percentile table: correct or remove it", at + 1));
            }
            _ => {
                if let Some(mut table) = table.take().filter(|table| !table.points.is_empty()) {
                    table.tag = if std::mem::take(&mut is_uncorrected) { "uncorrected".into() } else { String::new() };
                    tables.push(table);
                }
                table = is_header(line).then(Curve::default);
            }
        }
        row_count += usize::from(table.is_some());
        if row_count > ROWS_MAX || tables.len() > CURVES_MAX {
            return Err("exceeds the limits for percentile tables: split the file".into());
        }
    }
    tables.extend(table.filter(|table| !table.points.is_empty()));
    // Without requests, the C library prints one row of zeros.
    let is_empty = |table: &Curve| table.details.requests == 0 && table.points == [(1.0, 0.0)];
    if !tables.is_empty() && tables.iter().all(is_empty) {
        return Err("is a percentile table without a latency: the run that wrote it answered nothing".into());
    }
    tables.retain(|table| !is_empty(table));
    Ok(tables)
}

fn row(line: &str) -> Option<Vec<f64>> {
    let is_valid = |row: &Vec<f64>| matches!(row[..], [0.0..1e100, 0.0..=1.0, ..]);
    numbers(line).filter(is_valid)
}

fn is_header(line: &str) -> bool {
    let names = line.split([' ', '\t', ',', ';', '"']).filter(|name| !name.is_empty());
    names.take(2).eq(["Value", "Percentile"])
}

fn is_end(line: &str) -> bool {
    line.starts_with('#') || is_header(line)
}
