//! Draws the share of reads that were older than a given time, with one panel per key distribution.

use super::ledger::{DISTRIBUTIONS, Kind, Tally};

const COLORS: [&str; Kind::ALL.len()] = ["#8c959f", "#bf8700", "#cf222e", "#0969da", "#1a7f37", "#8250df", "#1b7c83"];
const WIDTH: usize = 796;
const HEIGHT: usize = 320;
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
    let title = format!("Share of reads that were older than a given time: {title}");
    let mut lines = vec![
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{HEIGHT}' viewBox='0 0 {WIDTH} {HEIGHT}' \
             font-family='Helvetica, Arial, sans-serif' font-size='12' fill='#1f2328'>"
        ),
        format!("<title>{title}</title><rect width='{WIDTH}' height='{HEIGHT}' rx='8' fill='#f6f8fa'/>"),
        format!("<text x='16' y='26' font-size='13' fill='#59636e'>{title}</text>"),
    ];
    let bottom = TOP + 4.0 * DECADE_HEIGHT;
    for (panel, (name, _)) in DISTRIBUTIONS.iter().enumerate() {
        let left = LEFT + panel as f64 * PANEL_STEP;
        lines.push(format!("<text x='{left}' y='{}' font-weight='bold'>{name} keys</text>", TOP - 12.0));
        for (step, (time, share)) in TIMES.iter().zip(SHARES).enumerate() {
            let (x, y) = (left + step as f64 * DECADE, TOP + step as f64 * DECADE_HEIGHT);
            lines.push(format!("<path d='M{x} {TOP}V{bottom}M{left} {y}h{}' stroke='#d1d9e0'/>", 4.0 * DECADE));
            lines.push(format!("<text x='{x}' y='{}' text-anchor='middle'>{time}</text>", bottom + 18.0));
            let label = || format!("<text x='{}' y='{}' text-anchor='end'>{share}</text>", left - 8.0, y + 4.0);
            lines.extend((panel == 0).then(label));
        }
        let x = left + (bound_us as f64 / 1e3).log10() * DECADE;
        lines.push(format!("<path d='M{x:.1} {TOP}V{bottom}' stroke='#1f2328' stroke-dasharray='3 3'/>"));
        lines.extend(tallies.iter().filter(|tally| tally.distribution == panel).map(|tally| curve(tally, left)));
    }
    let mut x = LEFT as usize;
    for kind in Kind::ALL.into_iter().filter(|kind| tallies.iter().any(|tally| tally.kind == *kind)) {
        let (color, name, y) = (COLORS[kind as usize], kind.name(), HEIGHT - 26);
        lines.push(format!("<path d='M{x} {y}h20' stroke='{color}' stroke-width='3'/>"));
        lines.push(format!("<text x='{}' y='{}'>{name}</text>", x + 26, y + 4));
        x += 42 + 7 * name.len();
    }
    lines.join("\n") + "\n</svg>\n"
}

/// It ends where it reaches the bottom.
fn curve(tally: &Tally, left: f64) -> String {
    let mut points = Vec::new();
    for decades in (0..=4 * POINTS_PER_DECADE).map(|step| f64::from(step) / f64::from(POINTS_PER_DECADE)) {
        let depth = -tally.share_above((1e3 * 10_f64.powf(decades)) as u64).log10();
        points.push(format!("{:.1},{:.1}", left + decades * DECADE, TOP + depth.min(4.0) * DECADE_HEIGHT));
        if depth >= 4.0 {
            break;
        }
    }
    let (points, color) = (points.join(" "), COLORS[tally.kind as usize]);
    format!("<polyline points='{points}' fill='none' stroke='{color}' stroke-width='2'/>")
}
