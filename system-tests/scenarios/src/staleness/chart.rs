//! Draws the share of reads that were older than a given time, with one panel per key distribution.

use harness::svg::{INK, Svg, Text};

use super::ledger::{DISTRIBUTIONS, Kind, Tally};

const COLORS: [&str; Kind::ALL.len()] = ["#8c959f", "#bf8700", "#cf222e", "#0969da", "#1a7f37", "#8250df", "#1b7c83"];
const GRID_COLOR: &str = "#d1d9e0";
const HEIGHT: f64 = 320.0;
const LEFT: f64 = 66.0;
const TOP: f64 = 66.0;
const PANEL_STEP: f64 = 248.0;
/// Both axes have four decades: from 1 ms, and down from 100 %.
const DECADE: f64 = 50.0;
const DECADE_HEIGHT: f64 = 44.0;
const TIMES: [&str; 5] = ["1 ms", "10 ms", "100 ms", "1 s", "10 s"];
const SHARES: [&str; 5] = ["100 %", "10 %", "1 %", "0.1 %", "0.01 %"];
const POINTS_PER_DECADE: u32 = 40;

pub fn svg(title: &str, tallies: &[Tally], bound_us: u64) -> String {
    let mut svg = Svg::new(&format!("Share of reads that were older than a given time: {title}"), HEIGHT, 12);
    let bottom = TOP + 4.0 * DECADE_HEIGHT;
    for (panel, (name, _)) in DISTRIBUTIONS.iter().enumerate() {
        let left = LEFT + panel as f64 * PANEL_STEP;
        svg.text((left, TOP - 12.0), Text::Heading, &format!("{name} keys"));
        for (step, (time, share)) in TIMES.iter().zip(SHARES).enumerate() {
            let (x, y) = (left + step as f64 * DECADE, TOP + step as f64 * DECADE_HEIGHT);
            svg.line(&[(x, TOP), (x, bottom)], GRID_COLOR, 1, false);
            svg.line(&[(left, y), (left + 4.0 * DECADE, y)], GRID_COLOR, 1, false);
            svg.text((x, bottom + 18.0), Text::Centered, time);
            if panel == 0 {
                svg.text((left - 8.0, y + 4.0), Text::Right, share);
            }
        }
        let x = left + (bound_us as f64 / 1e3).log10() * DECADE;
        svg.line(&[(x, TOP), (x, bottom)], INK, 1, true);
        for tally in tallies.iter().filter(|tally| tally.distribution == panel) {
            svg.line(&curve(tally, left), COLORS[tally.kind as usize], 2, false);
        }
    }
    let (mut x, y) = (LEFT, HEIGHT - 26.0);
    for kind in Kind::ALL.into_iter().filter(|kind| tallies.iter().any(|tally| tally.kind == *kind)) {
        svg.line(&[(x, y), (x + 20.0, y)], COLORS[kind as usize], 3, false);
        svg.text((x + 26.0, y + 4.0), Text::Plain, kind.name());
        x += (42 + 7 * kind.name().len()) as f64;
    }
    svg.finish()
}

/// It ends where it reaches the bottom.
fn curve(tally: &Tally, left: f64) -> Vec<(f64, f64)> {
    let mut points = Vec::new();
    for decades in (0..=4 * POINTS_PER_DECADE).map(|step| f64::from(step) / f64::from(POINTS_PER_DECADE)) {
        let depth = -tally.share_above((1e3 * 10_f64.powf(decades)) as u64).log10();
        points.push((left + decades * DECADE, TOP + depth.min(4.0) * DECADE_HEIGHT));
        if depth >= 4.0 {
            break;
        }
    }
    points
}
