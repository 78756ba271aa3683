//! Tables in plain text or Markdown. The first column is left-aligned, the others right-aligned.

use std::fmt;

const GAP: &str = "  ";

/// A table under construction.
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with these column headers.
    pub fn new<S: Into<String>>(heads: impl IntoIterator<Item = S>) -> Table {
        Table { rows: vec![heads.into_iter().map(Into::into).collect()] }
    }

    /// Adds a row, padded with empty cells to the width of the header.
    pub fn row<S: Into<String>>(&mut self, cells: impl IntoIterator<Item = S>) {
        let mut cells: Vec<String> = cells.into_iter().map(Into::into).collect();
        assert!(cells.len() <= self.rows[0].len(), "more cells than headers");
        cells.resize(self.rows[0].len(), String::new());
        self.rows.push(cells);
    }

    /// The table in Markdown, padded so that it is also readable as text.
    pub fn markdown(&self) -> String {
        let widths = self.widths();
        let line = |row: &Vec<String>| {
            let padded = row.iter().zip(&widths).enumerate().map(|(at, (cell, &width))| match at {
                0 => format!("| {cell:<width$} "),
                _ => format!("| {cell:>width$} "),
            });
            padded.collect::<String>() + "|\n"
        };
        let rule = widths.iter().enumerate().map(|(at, &width)| format!("{:->width$}", if at == 0 { "" } else { ":" }));
        [&self.rows[0], &rule.collect()].into_iter().chain(&self.rows[1..]).map(line).collect()
    }

    fn widths(&self) -> Vec<usize> {
        let column = |at: usize| self.rows.iter().map(|row| row[at].chars().count()).max().unwrap_or(0);
        (0..self.rows[0].len()).map(column).collect()
    }
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let widths = self.widths();
        for (number, row) in self.rows.iter().enumerate() {
            let mut line = String::new();
            for (at, (cell, &width)) in row.iter().zip(&widths).enumerate() {
                if at == 0 {
                    line.push_str(&format!("{cell:<width$}"));
                } else {
                    line.push_str(&format!("{GAP}{cell:>width$}"));
                }
            }
            writeln!(f, "  {}", line.trim_end())?;
            if number == 0 {
                let rule = widths.iter().sum::<usize>() + GAP.len() * (widths.len() - 1);
                writeln!(f, "  {}", "─".repeat(rule))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_line_up() {
        let mut table = Table::new(["server", "µs", "rate"]);
        table.row(["pinion", "5.70", "170,000"]);
        table.row(["x", "12.00"]);
        let expected =
            "  server     µs     rate\n  ──────────────────────\n  pinion   5.70  170,000\n  x       12.00\n";
        assert_eq!(table.to_string(), expected);
    }
}
