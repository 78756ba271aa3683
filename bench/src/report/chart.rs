//! The data model of the charts that `report.js` draws.

use serde::Serialize;

use super::unit::Unit;

/// A chart with its heading.
#[derive(Clone, Debug)]
pub struct Titled {
    /// The title.
    pub title: String,
    /// The chart.
    pub chart: Chart,
}

/// A chart's type and data.
#[derive(Clone, Debug, Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Chart {
    /// Lines over two axes.
    Lines {
        /// The horizontal axis.
        x: Axis,
        /// The vertical axis.
        y: Axis,
        /// The lines.
        lines: Vec<Line>,
        /// The lines form an ascending series, shown by a colour gradient.
        is_ordered: bool,
    },
    /// Stacked areas.
    Areas {
        /// The horizontal axis.
        x: Axis,
        /// The vertical axis.
        y: Axis,
        /// From the lowest area to the highest, all with the same x values.
        lines: Vec<Line>,
        /// Events to mark on the horizontal axis.
        marks: Vec<Mark>,
    },
    /// Requests by time and latency.
    Heat {
        /// Width of a column.
        span_ms: u64,
        /// Where each band begins, and where the last one ends.
        bands_us: Vec<f64>,
        /// By column: (band, requests).
        columns: Vec<Vec<(u8, u32)>>,
    },
    /// Stacked bars.
    Bars {
        /// The label of the value axis.
        name: String,
        /// Its unit.
        unit: Unit,
        /// One bar each.
        categories: Vec<String>,
        /// The parts of all bars.
        series: Vec<Series>,
    },
}

/// An axis.
#[derive(Clone, Debug, Serialize)]
pub struct Axis {
    /// The label.
    pub name: String,
    /// Its unit.
    pub unit: Unit,
    /// The scale is logarithmic.
    pub is_log: bool,
    /// The axis always starts at zero.
    pub from_zero: bool,
    /// Values that the lines should not exceed.
    pub limits: Vec<Line>,
}

/// A line of a chart.
#[derive(Clone, Debug, Serialize)]
pub struct Line {
    /// Its name.
    pub name: String,
    /// Dashed lines accompany the previous line, as a reference value or the send lag.
    pub is_dashed: bool,
    /// From left to right.
    pub points: Vec<(f64, f64)>,
}

/// An event marked on a chart.
#[derive(Clone, Debug, Serialize)]
pub struct Mark {
    /// Its position on the horizontal axis.
    pub at: f64,
    /// A short label.
    pub name: String,
}

/// Parts of bars.
#[derive(Clone, Debug, Serialize)]
pub struct Series {
    /// Their name.
    pub name: String,
    /// By category.
    pub values: Vec<f64>,
}

impl Axis {
    /// An axis that fits its data.
    pub fn new(name: &str, unit: Unit, is_log: bool) -> Axis {
        Axis { name: name.to_owned(), unit, is_log, from_zero: false, limits: Vec::new() }
    }
}

impl Chart {
    /// False if there is nothing to draw: a run may end before its first reply.
    pub fn has_stats(&self) -> bool {
        match self {
            Chart::Lines { lines, .. } | Chart::Areas { lines, .. } => lines.iter().any(|line| line.points.len() > 1),
            Chart::Heat { columns, .. } => columns.len() > 1,
            Chart::Bars { series, .. } => series.iter().flat_map(|series| &series.values).any(|value| *value > 0.0),
        }
    }
}
