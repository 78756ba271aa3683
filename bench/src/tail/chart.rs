//! Draws the p99.9 of each server beside each kind of work as an SVG image, on a logarithmic scale.

use harness::stats::duration;
use harness::svg::{INK, Svg, Text};

use super::Row;

const LEFT: f64 = 260.0;
/// The axis runs from 10 us to 10 s.
const DECADE_WIDTH: f64 = 74.0;
const TICKS: [(f64, &str); 5] = [(1e2, "100 µs"), (1e3, "1 ms"), (1e4, "10 ms"), (1e5, "100 ms"), (1e6, "1 s")];
const TOP: f64 = 64.0;
const ROW_HEIGHT: f64 = 19.0;
const BAR_HEIGHT: f64 = 14.0;
const GROUP_GAP: f64 = 9.0;
/// For Pinion and for the others: the corrected bar, and the raw one behind it.
const COLORS: [[&str; 2]; 2] = [["#0969da", "#b6d7fb"], ["#6e7781", "#d0d7de"]];

pub(super) fn svg(title: &str, rows: &[Row]) -> String {
    let groups = Vec::from_iter(rows.chunk_by(|one, next| one.neighbor == next.neighbor));
    let bottom = TOP + rows.len() as f64 * ROW_HEIGHT + groups.len() as f64 * GROUP_GAP;
    let (mut svg, mut y) = (Svg::new(title, bottom + 36.0, 12), TOP);
    let width = |us: f64| (us.clamp(10.0, 1e7).log10() - 1.0) * DECADE_WIDTH;
    for (us, label) in TICKS {
        let x = LEFT + width(us);
        svg.line(&[(x, TOP - 4.0), (x, bottom - GROUP_GAP)], if us == 1e3 { INK } else { "#d0d7de" }, 1, true);
        svg.text((x, TOP - 10.0), Text::Centered, label);
    }
    for group in groups {
        svg.text((16.0, y + 11.0), Text::Heading, &format!("Beside {}", group[0].neighbor.title()));
        for row in group {
            let ([raw, _, corrected], colors) = (row.p999_us(), COLORS[usize::from(!row.server.starts_with("pinion"))]);
            svg.text((LEFT - 8.0, y + 11.0), Text::Right, &row.server);
            svg.bar((LEFT, y), (width(raw), BAR_HEIGHT), colors[1]);
            svg.bar((LEFT, y), (width(corrected), BAR_HEIGHT), colors[0]);
            let label = format!("{} (raw {})", duration(corrected), duration(raw));
            svg.text((LEFT + width(raw.max(corrected)) + 6.0, y + 11.0), Text::Plain, &label);
            y += ROW_HEIGHT;
        }
        y += GROUP_GAP;
    }
    for (x, color, name) in [(LEFT, 0, "Corrected: without the host's own gaps"), (LEFT + 270.0, 1, "Raw")] {
        svg.bar((x, bottom + 4.0), (BAR_HEIGHT, BAR_HEIGHT), COLORS[0][color]);
        svg.text((x + 20.0, bottom + 15.0), Text::Plain, name);
    }
    svg.finish()
}
