//! Number parsing with Redis's rules. Integers are decimal, within `i64`, without `+`, leading zeroes or spaces.

use super::extended::{Extended, Parsed};

/// Parses an integer in canonical decimal form.
#[inline]
pub fn parse(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        [b'0'] => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if digits.is_empty() || digits.len() > DIGITS_MAX || digits[0] == b'0' {
        return None;
    }
    // 19 digits are below 10^19, which fits in a u64.
    let mut magnitude = 0u64;
    for &digit in digits {
        let value = digit.wrapping_sub(b'0');
        if value > 9 {
            return None;
        }
        magnitude = magnitude * 10 + u64::from(value);
    }
    if negative { 0i64.checked_sub_unsigned(magnitude) } else { i64::try_from(magnitude).ok() }
}

/// Parses a float: decimal with an optional exponent, hexadecimal, or a named infinity.
pub fn parse_float(text: &[u8]) -> Option<f64> {
    if let Some(integer) = parse(text) {
        return Some(integer as f64);
    }
    if let [b'0', b'x' | b'X', ..] | [b'-' | b'+', b'0', b'x' | b'X', ..] = text {
        return match Extended::parse(text)? {
            Parsed::Finite(number) => Some(number.to_f64()).filter(|number| number.is_finite()),
            Parsed::Infinite => None,
        };
    }
    let number: f64 = std::str::from_utf8(text).ok()?.parse().ok()?;
    let digits = text.split(|byte| byte.eq_ignore_ascii_case(&b'e')).next().unwrap_or_default();
    let is_out_of_range =
        (number.is_infinite() || number == 0.0) && digits.iter().any(|byte| matches!(byte, b'1'..=b'9'));
    (!number.is_nan() && !is_out_of_range).then_some(number)
}

/// Digits of `i64::MAX` and of `i64::MIN`.
const DIGITS_MAX: usize = 19;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn floats_may_be_hexadecimal() {
        let table = [
            ("0x10", Some(16.0)),
            ("-0X1.8p1", Some(-3.0)),
            ("0x7FFFFFFFFFFFFF", Some(36_028_797_018_963_967.0)),
            ("0x1p2000", None),
            ("0x", None),
            ("1.5e3", Some(1500.0)),
            ("nan", None),
            ("-inf", Some(f64::NEG_INFINITY)),
            ("1e999", None),
            ("1e-999", None),
            ("0.0e-999", Some(0.0)),
            ("5e-324", Some(5e-324)),
        ];
        for (text, expected) in table {
            assert_eq!(parse_float(text.as_bytes()), expected, "{text:?}");
        }
    }

    #[test]
    fn only_canonical_integers_are_numbers() {
        let table: &[(&str, Option<i64>)] = &[
            ("0", Some(0)),
            ("-0", None),
            ("00", None),
            ("01", None),
            ("-01", None),
            ("+1", None),
            (" 1", None),
            ("1 ", None),
            ("", None),
            ("-", None),
            ("1", Some(1)),
            ("-1", Some(-1)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("-9223372036854775808", Some(i64::MIN)),
            ("-9223372036854775809", None),
            ("99999999999999999999", None),
            ("1a", None),
            ("1\n", None),
        ];
        for (text, expected) in table {
            assert_eq!(parse(text.as_bytes()), *expected, "{text:?}");
        }
    }
}
