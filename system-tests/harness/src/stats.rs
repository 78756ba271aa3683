//! Formats numbers for display.

pub use status::text::count as grouped;

/// Formats microseconds with three digits in a suitable unit: "85.3 µs", "2.3 ms".
pub fn duration(us: f64) -> String {
    match us {
        _ if us < 999.5 => format!("{} µs", rounded(us, 3)),
        _ if us < 999_500.0 => format!("{} ms", rounded(us / 1e3, 3)),
        _ => format!("{} s", rounded(us / 1e6, 3)),
    }
}

/// Rounds to `digits` significant digits, but keeps the whole integer part. Drops trailing zeros.
pub fn rounded(figure: f64, digits: i32) -> String {
    let whole_digits = if figure == 0.0 { 1 } else { figure.abs().log10().floor() as i32 + 1 };
    let scale = 10_f64.powi((digits - whole_digits).max(0));
    let figure = (figure.abs() * scale).round() / scale * figure.signum();
    let (whole, part) = (figure.abs().trunc(), figure.abs().fract());
    let sign = if figure < 0.0 { "-" } else { "" };
    // Printing the fraction on its own would expose floating-point error.
    let point = if part == 0.0 { String::new() } else { figure.abs().to_string() };
    let behind = point.split_once('.').map_or(String::new(), |(_, digits)| format!(".{digits}"));
    format!("{sign}{}{behind}", grouped(whole as u64))
}

/// Nanoseconds as microseconds with about four significant digits.
pub fn micros(ns: u64) -> String {
    let us = ns as f64 / 1000.0;
    if us < 100.0 {
        format!("{us:.2}")
    } else if us < 10_000.0 {
        format!("{us:.1}")
    } else {
        grouped(us.round() as u64)
    }
}

/// Microseconds of CPU, three decimals.
pub fn cpu_micros(us: f64) -> String {
    format!("{us:.3}")
}

/// Joins names as in a sentence: "a", "a and b", "a, b and c".
pub fn joined(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => (*one).to_owned(),
        [most @ .., last] => format!("{} and {last}", most.join(", ")),
    }
}

/// The median; `None` for an empty slice.
pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len() / 2;
    match sorted.len() {
        0 => None,
        len if len % 2 == 1 => Some(sorted[middle]),
        _ => Some(f64::midpoint(sorted[middle - 1], sorted[middle])),
    }
}

/// The median of `ratios` with their quartiles, as in "1.20 (1.15..1.31)"; a dash if there are none.
pub fn with_quartiles(ratios: &[f64]) -> String {
    let mut sorted = ratios.to_vec();
    sorted.sort_by(f64::total_cmp);
    // Both halves include the middle value of an odd number of values.
    let (lower, upper) = (&sorted[..sorted.len().div_ceil(2)], &sorted[sorted.len() / 2..]);
    match [lower, &sorted, upper].map(median) {
        [Some(low), Some(middle), Some(high)] => format!("{middle:.2} ({low:.2}..{high:.2})"),
        _ => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn micros_keep_their_precision() {
        for (ns, text) in [(1_234, "1.23"), (99_990, "99.99"), (456_789, "456.8"), (12_345_678, "12,346")] {
            assert_eq!(micros(ns), text);
        }
    }

    #[test]
    fn quartiles_are_the_medians_of_the_halves() {
        assert_eq!(with_quartiles(&[9.0, 1.0, 3.0, 2.0, 4.0]), "3.00 (2.00..4.00)");
        assert_eq!(with_quartiles(&[4.0, 1.0, 2.0, 3.0]), "2.50 (1.50..3.50)");
        assert_eq!(with_quartiles(&[1.0]), "1.00 (1.00..1.00)");
        assert_eq!(with_quartiles(&[]), "-");
    }

    #[test]
    fn the_median_is_the_middle() {
        assert_eq!(median(&[]), None);
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
