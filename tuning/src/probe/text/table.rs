//! A text table with automatic column widths, and free-form lines between rows.

use std::fmt;

use crate::words::printable;

/// Blanks before each line, and between two columns.
const INDENT: usize = 2;

/// A table of rows and free-form lines.
#[derive(Default)]
pub struct Table(Vec<Row>);

enum Row {
    Cells(Vec<String>),
    Line(String),
}

impl Table {
    /// True if it has no rows.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a row.
    pub fn row(&mut self, cells: impl Into<Vec<String>>) {
        self.0.push(Row::Cells(cells.into().iter().map(|cell| printable(cell)).collect()));
    }

    /// Adds a line.
    pub fn line(&mut self, line: String) {
        self.0.push(Row::Line(printable(&line)));
    }

    fn widths(&self) -> Vec<usize> {
        let mut widths = Vec::new();
        for row in &self.0 {
            let Row::Cells(cells) = row else { continue };
            widths.resize(widths.len().max(cells.len()), 0);
            for (width, cell) in widths.iter_mut().zip(cells) {
                *width = cell.chars().count().max(*width);
            }
        }
        widths
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths = self.widths();
        for row in &self.0 {
            let line = match row {
                Row::Line(line) => line.clone(),
                // A column that no row uses takes no room.
                Row::Cells(cells) => {
                    let cells = cells.iter().zip(&widths).filter(|(_, width)| **width > 0);
                    cells.map(|(cell, &width)| format!("{cell:width$}  ")).collect()
                }
            };
            writeln!(f, "{:INDENT$}{}", "", line.trim_end())?;
        }
        Ok(())
    }
}
