//! Colours, tables and figures for a terminal.
//!
//! Text is always built with its colours, and [`plain`] removes them where they are unwanted. That is safe because
//! text from servers contains no escape characters.

use status::text::count;

/// The argument of an ANSI sequence that selects a colour or a weight.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Style {
    Bold = 1,
    Dim = 2,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

impl Style {
    pub fn paint(self, text: impl std::fmt::Display) -> String {
        format!("\x1b[{}m{text}\x1b[0m", self as u8)
    }
}

/// The text without its styles.
pub fn plain(text: &str) -> String {
    characters(text).filter(|(_, is_visible)| *is_visible).map(|(character, _)| character).collect()
}

/// The number of visible characters.
pub fn width(text: &str) -> usize {
    characters(text).filter(|(_, is_visible)| *is_visible).count()
}

/// Shortens a line to `columns` characters, and keeps its styles.
pub fn clip(text: &str, columns: usize) -> String {
    if width(text) <= columns {
        return text.to_owned();
    }
    let mut seen = 0;
    let kept = characters(text).filter_map(|(character, is_visible)| {
        seen += usize::from(is_visible);
        (!is_visible || seen <= columns).then_some(if is_visible && seen == columns { '…' } else { character })
    });
    kept.collect()
}

/// Breaks text between words into lines of at most `columns` characters, where its words allow that.
pub fn wrap(text: &str, columns: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut().filter(|line| width(line) + 1 + width(word) <= columns) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Aligns rows below their headings. A heading that starts with `>` aligns its column to the right. Columns without any
/// text are left out.
pub fn table<const COLUMNS: usize>(headings: [&str; COLUMNS], rows: &[[String; COLUMNS]]) -> Vec<String> {
    let titles = headings.map(|heading| Style::Dim.paint(heading.trim_start_matches('>')));
    let widest = |column: usize| rows.iter().map(|row| width(&row[column])).max().filter(|widest| *widest > 0);
    let columns: Vec<_> = (0..COLUMNS).filter_map(|at| Some((at, widest(at)?.max(width(&titles[at]))))).collect();
    let line = |row: &[String; COLUMNS]| {
        let cells = columns.iter().map(|&(at, columns)| {
            let padding = " ".repeat(columns - width(&row[at]));
            if headings[at].starts_with('>') { padding + &row[at] } else { row[at].clone() + &padding }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned()
    };
    [&titles].into_iter().filter(|_| !rows.is_empty()).chain(rows).map(line).collect()
}

/// A bar of `columns` characters, filled to a fraction from 0 to 1.
pub fn bar(fraction: f64, columns: usize) -> String {
    let filled = ((fraction * columns as f64).round() as usize).min(columns);
    "█".repeat(filled) + &Style::Dim.paint("░".repeat(columns - filled))
}

/// `12,345`, rounded.
pub fn rate(per_second: f64) -> String {
    count(per_second.round() as u64)
}

/// `45%`.
pub fn percent(fraction: f64) -> String {
    format!("{:.0}%", fraction * 100.0)
}

/// `0.8 µs`, `250 µs`, `1.5 ms` or `2.0 s`.
pub fn microseconds(us: f64) -> String {
    match us {
        ..10.0 => format!("{us:.1} µs"),
        ..1e3 => format!("{us:.0} µs"),
        ..1e6 => format!("{:.1} ms", us / 1e3),
        _ => format!("{:.1} s", us / 1e6),
    }
}

/// Each character, and whether it is outside of a style's sequence.
fn characters(text: &str) -> impl Iterator<Item = (char, bool)> {
    let mut is_in_sequence = false;
    text.chars().map(move |character| {
        let is_hidden = is_in_sequence || character == '\x1b';
        is_in_sequence = is_hidden && character != 'm';
        (character, !is_hidden)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn styles_take_no_room() {
        let line = format!("{} µs", Style::Red.paint("maximum"));
        assert_eq!((plain(&line).as_str(), width(&line)), ("maximum µs", 10));
        assert_eq!(clip(&line, 4), "\x1b[31mmax…\x1b[0m");
        assert_eq!((clip(&line, 10), plain(&clip(&line, 0))), (line, String::new()));
        assert_eq!(wrap("aa bb cc dddddd", 5), ["aa bb", "cc", "dddddd"]);
    }

    #[test]
    fn a_table_aligns_its_cells_and_drops_empty_columns() {
        let rows = [["a", "", "1"], ["bcdef", "", "200"]].map(|row| row.map(str::to_owned));
        let lines: Vec<_> = table(["NAME", "ZONE", ">N"], &rows).iter().map(|line| plain(line)).collect();
        assert_eq!(lines, ["NAME     N", "a        1", "bcdef  200"]);
        assert!(table::<1>(["NAME"], &[]).is_empty());
    }
}
