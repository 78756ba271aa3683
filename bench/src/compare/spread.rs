//! The second table of a comparison: how latency varies between rounds, and ratios to the first server.

use super::report::{CellReport, Round};
use crate::stats::{micros, with_quartiles};
use crate::table::Table;

/// The table for the servers of one setup. Ratios are taken per round, and shown as their median and quartiles.
pub fn table(cells: &[CellReport]) -> Table {
    let first = &cells[0];
    let ratio = format!("x {}", first.server);
    let cpu_ratio = format!("CPU {ratio}");
    let mut table = Table::new(["server", &cpu_ratio, "p50 µs", "min..max", &ratio, "p99.9 µs", "min..max", &ratio]);
    let latencies: [fn(&Round) -> f64; 2] = [|round| round.p50_us, |round| round.p999_us];
    let shown = |us: f64| micros((us * 1000.0) as u64);
    for cell in cells {
        let mut row = vec![cell.server.clone(), with_quartiles(&cell.ratios(first, |round| round.cpu_us_per_request))];
        for latency in latencies {
            let (low, high) = cell.range_of(latency);
            row.push(shown(cell.median_of(latency)));
            row.push(format!("{}..{}", shown(low), shown(high)));
            row.push(with_quartiles(&cell.ratios(first, latency)));
        }
        table.row(row);
    }
    table
}
