//! Units, and the number format of tables and charts.
//!
//! `report.js` formats chart labels by the same rules, and a test compares the two.

use harness::stats::{duration, rounded};
use serde::Serialize;

/// The unit of a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Unit {
    /// Microseconds.
    Us,
    /// Seconds.
    Seconds,
    /// A number.
    Count,
    /// Percent.
    Percent,
    /// Bytes.
    Bytes,
    /// A percentile, given as N where one in N requests is slower.
    Percentile,
}

impl Unit {
    /// Formats a number with at least three digits, thousands separators and its unit.
    pub fn write(self, figure: f64) -> String {
        if !figure.is_finite() {
            return "-".to_owned();
        }
        match self {
            Unit::Us => duration(figure),
            Unit::Seconds => format!("{} s", rounded(figure, 3)),
            Unit::Count => rounded(figure, 3),
            Unit::Percent => format!("{} %", rounded(figure, 4)),
            Unit::Bytes => format!("{} B", rounded(figure, 3)),
            Unit::Percentile => format!("p{}", rounded(100.0 - 100.0 / figure, 9)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stats_have_three_digits_and_a_unit() {
        for (unit, figure, text) in [
            (Unit::Us, 0.0, "0 µs"),
            (Unit::Us, 0.1234, "0.123 µs"),
            (Unit::Us, 85.31, "85.3 µs"),
            (Unit::Us, 999.6, "1 ms"),
            (Unit::Us, 146_801.0, "147 ms"),
            (Unit::Us, 1_234_567_000.0, "1,235 s"),
            (Unit::Count, 470_123.4, "470,123"),
            (Unit::Count, 0.5, "0.5"),
            (Unit::Percent, 99.954, "99.95 %"),
            (Unit::Percent, 100.0, "100 %"),
            (Unit::Bytes, 55.26, "55.3 B"),
            (Unit::Bytes, -4.04, "-4.04 B"),
            (Unit::Percentile, 1000.0, "p99.9"),
            (Unit::Us, f64::NAN, "-"),
        ] {
            assert_eq!(unit.write(figure), text, "{figure}");
        }
    }
}
