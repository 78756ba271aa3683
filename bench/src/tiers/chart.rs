//! Draws the runs as an SVG image: three panels with one bar per run, divided by tier.

use harness::stats::duration;
use harness::svg::{Svg, Text};

use super::{Run, TIERS};

const COLORS: [&str; 3] = ["#0969da", "#54aeff", "#bf8700"];
const LABEL_WIDTH: usize = 140;
const PANEL_WIDTH: usize = 216;
/// The longest bar leaves room for its number.
const BAR_WIDTH_MAX: f64 = 145.0;
const BAR_HEIGHT: f64 = 18.0;
const TOP: f64 = 66.0;
const ROW_HEIGHT: f64 = 28.0;
/// From the top of a bar to the baseline of the text beside it.
const BASELINE: f64 = 14.0;

struct Panel {
    title: &'static str,
    part: fn(&Run, usize) -> f64,
    /// The text after a bar with these parts.
    label: fn([f64; 3]) -> String,
}

const PANELS: [Panel; 3] = [
    Panel { title: "Reads, and hit ratio", part: Run::percent, label: |parts| format!("{:.0} %", 100.0 - parts[2]) },
    Panel { title: "Mean latency", part: Run::mean_part_us, label: |parts| duration(parts.iter().sum()) },
    Panel {
        title: "Cost per million reads",
        part: |run, tier| run.costs[tier],
        label: |parts| format!("${:.2}", parts.iter().sum::<f64>()),
    },
];

pub(super) fn svg(title: &str, runs: &[Run]) -> String {
    let rows = || runs.iter().enumerate().map(|(at, run)| (run, TOP + at as f64 * ROW_HEIGHT));
    let legend_y = TOP + runs.len() as f64 * ROW_HEIGHT + 6.0;
    let mut svg = Svg::new(title, legend_y + ROW_HEIGHT, 13);
    rows().for_each(|(run, y)| svg.text((16.0, y + BASELINE), Text::Plain, &run.label));
    for (panel, left) in PANELS.iter().zip((LABEL_WIDTH..).step_by(PANEL_WIDTH)) {
        svg.text((left as f64, TOP - 12.0), Text::Heading, panel.title);
        let parts = |run| [0, 1, 2].map(|tier| (panel.part)(run, tier));
        let longest = runs.iter().map(|run| parts(run).iter().sum()).fold(f64::MIN_POSITIVE, f64::max);
        for (run, y) in rows() {
            let mut x = left as f64;
            for (width, color) in parts(run).map(|part| part / longest * BAR_WIDTH_MAX).into_iter().zip(COLORS) {
                svg.bar((x, y), (width, BAR_HEIGHT), color);
                x += width;
            }
            svg.text((x + 6.0, y + BASELINE), Text::Plain, &(panel.label)(parts(run)));
        }
    }
    for ((name, color), x) in TIERS.iter().zip(COLORS).zip((LABEL_WIDTH..).step_by(100)) {
        svg.bar((x as f64, legend_y), (BAR_HEIGHT, BAR_HEIGHT), color);
        svg.text((x as f64 + 24.0, legend_y + BASELINE), Text::Plain, name);
    }
    svg.finish()
}
