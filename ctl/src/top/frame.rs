//! Lays out one sample of `top` as lines that fit a screen.

use std::collections::VecDeque;

use status::text::{bytes, count};
use status::{Core, Permitted, Point, Severity, Status};

use super::sampler::Sample;
use crate::style::{Style, bar, clip, microseconds, percent, rate, table, width, wrap};
use crate::target::Target;
use crate::{nodes, summary, verdict};

/// The problems that are named below the main one.
const OTHER_PROBLEMS_MAX: usize = 2;
/// The width that is assumed without a screen.
const PIPED_COLUMNS: usize = 120;
/// The space between tables that stand side by side.
const GAP: usize = 4;
/// The fewest lines of a shortened section: a blank one, the headings, a row, and the number of the other rows.
const SECTION_LINES_MIN: usize = 4;

/// The size of a screen in characters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Size {
    pub columns: usize,
    pub rows: usize,
}

pub struct Frame<'f> {
    pub target: &'f Target,
    pub sample: &'f Sample,
    /// The latest points, newest first. Without any there are no charts.
    pub history: &'f VecDeque<Point>,
}

impl Frame<'_> {
    /// The lines for a screen, or all lines if there is none.
    pub fn lines(&self, screen: Option<Size>) -> Vec<String> {
        let columns = screen.map_or(PIPED_COLUMNS, |size| size.columns);
        let status = self.sample.report.as_ref().map(|report| &report.status);
        let title = status.map_or(self.target.address.to_string(), |status| summary::server(self.target, status));
        let hint = if screen.is_some() { Style::Dim.paint("  q quits") } else { String::new() };
        let mut lines = vec![Style::Bold.paint(clip(&title, columns.saturating_sub(width(&hint)))) + &hint];
        lines.extend(self.verdict(columns));
        let mut sections = Vec::new();
        if let Some(status) = status {
            lines.push(String::new());
            lines.extend(self.figures(status, screen));
            sections.push(core_table(&status.cores));
            sections.extend(status.cluster.iter().flat_map(|it| [nodes::node_table(it), nodes::migration_table(it)]));
            sections.push(self.key_tables(columns));
        }
        sections.retain(|section| !section.is_empty());
        let room = screen.map_or(usize::MAX, |size| size.rows.saturating_sub(lines.len()));
        lines.extend(fit(sections, room));
        let Some(size) = screen else { return lines };
        lines.iter().take(size.rows).map(|line| clip(line, size.columns)).collect()
    }

    fn verdict(&self, columns: usize) -> Vec<String> {
        let mut problems = self.sample.problems.iter().peekable();
        let mut lines = match problems.next_if(|problem| problem.severity > Severity::Notice) {
            Some(main) => [verdict::headline(main), main.remedy.clone()].map(|text| wrap(&text, columns)).concat(),
            None => vec![verdict::healthy()],
        };
        lines.extend(problems.take(OTHER_PROBLEMS_MAX).map(verdict::headline));
        lines
    }

    fn figures(&self, status: &Status, screen: Option<Size>) -> Vec<String> {
        let mut rows = summary::figures(status);
        // The table of cores has the same figures.
        rows.retain(|(name, _)| *name != "Cores");
        rows.extend(summary::features(status));
        if let Some(size) = screen.filter(|size| size.rows >= 24) {
            let columns = size.columns.saturating_sub(width(&summary::row("", "")));
            rows.insert(2, ("  p99", self.chart(columns, |point| point.p99_us.unwrap_or(0.0), microseconds)));
            rows.insert(1, ("  per second", self.chart(columns, |point| point.requests, rate)));
        }
        rows.iter().map(|(name, text)| summary::row(name, text)).collect()
    }

    /// One character for each recent point, oldest first, and the value of the highest.
    fn chart(&self, columns: usize, value: impl Fn(&Point) -> f64, format: impl Fn(f64) -> String) -> String {
        const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
        const LABEL_COLUMNS: usize = 16;
        let values: Vec<f64> = self.history.iter().take(columns.saturating_sub(LABEL_COLUMNS)).map(value).collect();
        let highest = values.iter().copied().fold(0.0, f64::max);
        let level = |value: &f64| LEVELS[((value / highest * 7.0).round() as usize).min(7)];
        let levels: String = values.iter().rev().map(level).collect();
        format!("{} {}", Style::Cyan.paint(levels), Style::Dim.paint(format!("max {}", format(highest))))
    }

    /// The hot and the largest keys, side by side.
    fn key_tables(&self, columns: usize) -> Vec<String> {
        let name = |key: &str, database| if database == 0 { key.to_owned() } else { format!("{key} (db {database})") };
        let hot = key_table(&self.sample.hot_keys, [">REQUESTS/S", "HOT KEY"], |it| {
            [count(it.requests), name(&it.key, it.database)]
        });
        let largest = key_table(&self.sample.largest_keys, [">SIZE", "TYPE", "LARGEST KEY"], |it| {
            [bytes(it.bytes), it.kind.clone(), name(&it.key, it.database)]
        });
        let half = hot.iter().map(|line| width(line) + GAP).max().unwrap_or(0).min(columns / 2);
        let line = |index: usize| {
            let left = hot.get(index).map(|line| clip(line, half.saturating_sub(GAP))).unwrap_or_default();
            let right = largest.get(index).map_or("", String::as_str);
            format!("{left}{}{right}", " ".repeat(half.saturating_sub(width(&left)))).trim_end().to_owned()
        };
        (0..hot.len().max(largest.len())).map(line).collect()
    }
}

fn key_table<T, const COLUMNS: usize>(
    list: &Permitted<T>,
    headings: [&str; COLUMNS],
    row: impl Fn(&T) -> [String; COLUMNS],
) -> Vec<String> {
    match list {
        Permitted::Entries(entries) => table(headings, &entries.iter().map(row).collect::<Vec<_>>()),
        Permitted::Denied(why) => vec![Style::Dim.paint(headings[COLUMNS - 1]), why.clone()],
    }
}

/// The cores in their order, or the busiest first if there are so many that some may not fit.
fn core_table(cores: &[Core]) -> Vec<String> {
    const IN_ORDER_MAX: usize = 4;
    let mut cores: Vec<(usize, &Core)> = cores.iter().enumerate().collect();
    if cores.len() > IN_ORDER_MAX {
        cores.sort_by(|(_, one), (_, other)| other.load.total_cmp(&one.load));
    }
    let row = |(number, core): (usize, &Core)| {
        let colour = if core.is_overloaded { Style::Red } else { Style::Cyan };
        let optional = |number: Option<u64>| number.map(|number| number.to_string()).unwrap_or_default();
        [
            number.to_string(),
            optional(core.cpu),
            optional(core.numa_node),
            format!("{} {:>4}", colour.paint(bar(core.load, 10)), percent(core.load)),
            rate(core.requests),
            rate(core.handoffs),
            count(core.clients),
            bytes(core.used_bytes),
        ]
    };
    let rows: Vec<_> = cores.into_iter().map(row).collect();
    table([">CORE", ">CPU", ">NUMA", "LOAD", ">REQUESTS/S", ">HAND-OFFS/S", ">CLIENTS", ">MEMORY"], &rows)
}

/// Joins sections, each after a blank line, in at most `room` lines. The longest lose rows first, and then the last
/// are left out.
fn fit(sections: Vec<Vec<String>>, room: usize) -> Vec<String> {
    let mut heights: Vec<usize> = sections.iter().map(|section| section.len() + 1).collect();
    while heights.iter().sum::<usize>() > room {
        match heights.iter_mut().filter(|height| **height > SECTION_LINES_MIN).max() {
            Some(tallest) => *tallest -= 1,
            None => _ = heights.pop(),
        }
    }
    let mut lines = Vec::new();
    for (mut section, height) in sections.into_iter().zip(heights) {
        if section.len() >= height {
            let hidden = section.split_off(height - 2).len();
            section.push(Style::Dim.paint(format!("… {hidden} more")));
        }
        lines.push(String::new());
        lines.extend(section);
    }
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use status::{Cluster, HotKey, Node};

    use super::*;
    use crate::arguments::Connection;
    use crate::link::Report;
    use crate::style::plain;

    fn lines(columns: usize, rows: usize) -> Vec<String> {
        let cluster = Some(Cluster { nodes: vec![Node::default(); 30], ..Cluster::default() });
        let mut status = Status { cores: vec![Core::default(); 64], cluster, ..Status::default() };
        status.cores[63].load = 0.9;
        let sample = Sample {
            problems: Vec::new(),
            report: Some(Report { status, ..Report::default() }),
            hot_keys: Permitted::Entries(vec![HotKey { key: "k".repeat(500), ..HotKey::default() }]),
            largest_keys: Permitted::Denied("denied".to_owned()),
        };
        let target = Target::new(&Connection::default(), Duration::ZERO, &|_| None).unwrap();
        let frame = Frame { target: &target, sample: &sample, history: &vec![Point::default(); 300].into() };
        frame.lines(Some(Size { columns, rows })).iter().map(|line| plain(line)).collect()
    }

    #[test]
    fn a_frame_fits_any_screen() {
        for (columns, rows) in [(1, 1), (7, 13), (40, 16), (80, 24), (300, 200)] {
            let lines = lines(columns, rows);
            assert!(lines.len() <= rows && lines.iter().all(|line| width(line) <= columns), "{lines:#?}");
        }
    }

    #[test]
    fn a_small_screen_keeps_every_section_and_the_busiest_core() {
        let screen = lines(80, 24).join("\n");
        for part in ["HEALTHY", "  63  █████████░  90%", "… 62 more", "ROLE", "kkk…", "denied"]
        {
            assert!(screen.contains(part), "{part} in {screen}");
        }
    }
}
