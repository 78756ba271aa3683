//! A report table whose cells keep their numbers: the page shows "2.3 ms", and CSV has 2300.

use std::fmt::Write as _;

use harness::table::Table;

use super::page::escape;
use super::unit::Unit;

/// A table. The first column holds labels, the others values.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Grid {
    /// The column headers.
    pub heads: Vec<Cell>,
    /// The rows, each as long as `heads`.
    pub rows: Vec<Vec<Cell>>,
}

/// A cell of a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Cell {
    /// The content.
    pub value: Value,
    /// Whether it is highlighted as better or worse.
    pub mark: Mark,
}

/// The content of a cell.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Plain text.
    Text(String),
    /// A label: (for display, for CSV). The CSV label includes the unit, since its numbers do not.
    Name(&'static str, &'static str),
    /// A number with its unit.
    Figure(f64, Unit),
}

/// How a value compares with its neighbour.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mark {
    /// Equal, or not compared.
    #[default]
    None,
    /// It is better.
    Better,
    /// It is worse.
    Worse,
}

impl Default for Value {
    fn default() -> Value {
        Value::Text(String::new())
    }
}

impl Cell {
    /// A numeric cell.
    pub fn figure(figure: f64, unit: Unit) -> Cell {
        Value::Figure(figure, unit).into()
    }

    /// A numeric cell, or a dash for `None`.
    pub fn known(figure: Option<f64>, unit: Unit) -> Cell {
        figure.map_or_else(|| Cell::from("-"), |figure| Cell::figure(figure, unit))
    }

    /// The text for display.
    pub fn text(&self) -> String {
        match &self.value {
            Value::Text(text) => text.clone(),
            Value::Name(name, _) => (*name).to_owned(),
            Value::Figure(figure, unit) => unit.write(*figure),
        }
    }

    /// The text for CSV.
    fn plain(&self) -> String {
        let text = match &self.value {
            Value::Text(text) => text,
            Value::Name(_, name) => *name,
            Value::Figure(figure, _) if !figure.is_finite() => "-",
            Value::Figure(figure, _) => return ((figure * 1000.0).round() / 1000.0).to_string(),
        };
        quoted(text)
    }
}

impl From<Value> for Cell {
    fn from(value: Value) -> Cell {
        Cell { value, mark: Mark::None }
    }
}

impl<S: Into<String>> From<S> for Cell {
    fn from(text: S) -> Cell {
        Value::Text(text.into()).into()
    }
}

/// Quotes a CSV field if necessary.
pub fn quoted(text: &str) -> String {
    match text.contains([',', '"', '\n']) {
        true => format!("\"{}\"", text.replace('"', "\"\"")),
        false => text.to_owned(),
    }
}

impl Grid {
    /// Creates a table with these headers: (for display, for CSV).
    pub fn new<const COLUMNS: usize>(heads: [(&'static str, &'static str); COLUMNS]) -> Grid {
        Grid { heads: heads.map(|(name, plain)| Value::Name(name, plain).into()).to_vec(), rows: Vec::new() }
    }

    /// Transposes the table.
    pub fn transposed(self) -> Grid {
        let mut lines = self.rows;
        lines.insert(0, self.heads);
        let mut columns = (0..lines[0].len()).map(|at| lines.iter().map(|line| line[at].clone()).collect());
        Grid { heads: columns.next().unwrap_or_default(), rows: columns.collect() }
    }

    /// Renders it as plain text.
    pub fn text(&self) -> Table {
        let mut table = Table::new(self.heads.iter().map(Cell::text));
        self.rows.iter().for_each(|row| table.row(row.iter().map(Cell::text)));
        table
    }

    /// Comma-separated values, `section` in the first column.
    pub fn write_csv(&self, section: &str, out: &mut String) {
        let line = |cells: &[Cell]| cells.iter().map(Cell::plain).collect::<Vec<String>>().join(",");
        let _ = writeln!(out, "section,{}", line(&self.heads));
        for row in &self.rows {
            let _ = writeln!(out, "{},{}", quoted(section), line(row));
        }
    }

    /// Renders it as HTML, scrolling horizontally if the page is too narrow.
    pub fn write_html(&self, out: &mut String) {
        out.push_str("<div class=\"scroll\" tabindex=\"0\"><table>\n<thead><tr>");
        for head in &self.heads {
            let _ = write!(out, "<th scope=\"col\">{}</th>", escape(&head.text()));
        }
        out.push_str("</tr></thead>\n<tbody>\n");
        for row in &self.rows {
            out.push_str("<tr>");
            for (at, cell) in row.iter().enumerate() {
                let class = match cell.mark {
                    Mark::None => "",
                    Mark::Better => " class=\"better\"",
                    Mark::Worse => " class=\"worse\"",
                };
                let text = escape(&cell.text());
                let _ = match at {
                    0 => write!(out, "<th scope=\"row\">{text}</th>"),
                    _ => write!(out, "<td{class}>{text}</td>"),
                };
            }
            out.push_str("</tr>\n");
        }
        out.push_str("</tbody></table></div>\n");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_has_units_and_csv_plain_numbers() {
        let mut grid = Grid::new([("", ""), ("p99", "p99 µs"), ("requests", "requests")]);
        grid.rows.push(vec!["a, b".into(), Cell::figure(2300.4567, Unit::Us), Cell::figure(470_123.0, Unit::Count)]);
        let mut csv = String::new();
        grid.write_csv("s", &mut csv);
        assert_eq!(csv, "section,,p99 µs,requests\ns,\"a, b\",2300.457,470123\n");
        let text = grid.text().to_string();
        assert!(text.contains("2.3 ms") && text.contains("470,123"), "{text}");
    }

    #[test]
    fn a_transposed_table_has_every_cell() {
        let grid = Grid {
            heads: vec!["".into(), "a".into(), "b".into()],
            rows: vec![vec!["x".into(), "1".into(), "2".into()], vec!["y".into(), "3".into(), "4".into()]],
        };
        let transposed = grid.clone().transposed();
        assert_eq!(transposed.heads, ["", "x", "y"].map(Cell::from));
        assert_eq!(transposed.rows[1], ["b", "2", "4"].map(Cell::from));
        assert_eq!(transposed.transposed(), grid);
    }
}
