//! Parses numbers from tables, with a decimal point or comma and optional thousands separators.
//!
//! | written | means |
//! |---|---|
//! | `0.5`, `0,5`, `1234.567`, `1.5E+09` | a fraction, with either decimal mark |
//! | `1.234,5`, `1,234.5`, `1 234`, `1.234.567` | groups of three digits |
//! | `1.234`, `1,234` | ambiguous: decided by the file's other numbers, else by its column separator |
//!
//! Invariants
//! - An ambiguous number is rejected unless the file itself shows which reading is meant.

/// The number format of one table.
#[derive(Clone, Copy, Debug)]
pub struct NumberFormat {
    /// The usual decimal mark for this column separator.
    usual: u8,
    /// The decimal mark that an earlier number in this table used.
    seen: Option<u8>,
}

/// Why a field could not be parsed as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NumberError {
    /// Not a number.
    Invalid,
    /// The mark could be a decimal mark or a thousands separator.
    Ambiguous,
}

impl NumberFormat {
    /// The format of a table with this column separator. A semicolon implies decimal commas.
    pub fn between(separator: u8) -> NumberFormat {
        NumberFormat { usual: if separator == b';' { b',' } else { b'.' }, seen: None }
    }

    /// Parses a number. With `is_whole`, three digits after a mark are a thousands group.
    pub fn read(&mut self, text: &[u8], is_whole: bool) -> Result<f64, NumberError> {
        if let Some(number) = digits(text) {
            return Ok(number as f64);
        }
        let text = std::str::from_utf8(text).map_err(|_| NumberError::Invalid)?;
        let Some(at) = text.rfind(['.', ',']) else { return parse(text, "") };
        let (before, mark, after) = (&text[..at], text.as_bytes()[at], &text[at + 1..]);
        let other = if mark == b'.' { b',' } else { b'.' };
        let may_be_group = digits(after.as_bytes()).is_some() && after.len() == 3 && is_grouped(text);
        let is_group = if before.as_bytes().contains(&mark) {
            self.seen.get_or_insert(other);
            true
        } else if !may_be_group || before.as_bytes().contains(&other) {
            self.seen.get_or_insert(mark);
            false
        } else {
            match (self.seen, is_whole) {
                (Some(seen), _) => seen != mark,
                (None, _) if (mark == self.usual) == is_whole => return Err(NumberError::Ambiguous),
                (None, is_whole) => is_whole,
            }
        };
        if is_group { parse(text, "") } else { parse(before, after) }
    }
}

/// Parses a plain string of at most 19 digits.
#[inline]
pub fn digits(text: &[u8]) -> Option<u64> {
    if text.is_empty() || text.len() > 19 {
        return None;
    }
    text.iter().try_fold(0, |number, byte| byte.is_ascii_digit().then(|| number * 10 + u64::from(byte - b'0')))
}

/// Detects a number that a spreadsheet has rounded, such as `1.23457E+18`. The original cannot be recovered.
pub fn is_shortened(text: &[u8]) -> bool {
    let Some(at) = text.windows(2).position(|pair| pair == b"E+") else { return false };
    let (digit, fraction) = text[..at].split_at(1.min(at));
    let is_fraction = |text: &[u8]| matches!(text, [b'.' | b',', rest @ ..] if digits(rest).is_some());
    digits(digit).is_some() && (fraction.is_empty() || is_fraction(fraction)) && digits(&text[at + 2..]).is_some()
}

const GROUP_MARKS: &[char] = &['.', ',', '\'', '’', ' ', '\u{a0}', '\u{202f}'];

/// One to three digits without a leading zero, then three digits after each separator.
fn is_grouped(text: &str) -> bool {
    let mut groups = text.split(GROUP_MARKS);
    let is_first = |group: &str| (1..=3).contains(&group.len()) && !group.starts_with('0');
    let are_digits = |group: &str| digits(group.as_bytes()).is_some();
    groups.next().is_some_and(|first| is_first(first) && are_digits(first))
        && groups.all(|group| group.len() == 3 && are_digits(group))
}

/// Parses an integer part, optionally grouped, and its fraction.
fn parse(whole: &str, fraction: &str) -> Result<f64, NumberError> {
    let is_plain = !whole.contains(GROUP_MARKS);
    if !is_plain && !is_grouped(whole) {
        return Err(NumberError::Invalid);
    }
    let whole = whole.replace(GROUP_MARKS, "");
    let text = if fraction.is_empty() { whole } else { format!("{whole}.{fraction}") };
    text.parse().ok().filter(|number: &f64| number.is_finite()).ok_or(NumberError::Invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(separator: u8, is_whole: bool, cases: &[(&str, Result<f64, NumberError>)]) {
        for (text, expected) in cases {
            assert_eq!(NumberFormat::between(separator).read(text.as_bytes(), is_whole), *expected, "{text}");
        }
    }

    #[test]
    fn numbers_are_read_in_every_usual_form() {
        for separator in *b",;\t" {
            for is_whole in [false, true] {
                check(
                    separator,
                    is_whole,
                    &[
                        ("7", Ok(7.0)),
                        ("0.5", Ok(0.5)),
                        ("0,5", Ok(0.5)),
                        ("0.127", Ok(0.127)),
                        ("1234.567", Ok(1234.567)),
                        ("512.0", Ok(512.0)),
                        ("1.5E+09", Ok(1.5e9)),
                        ("2e3", Ok(2000.0)),
                        ("1.234,5", Ok(1234.5)),
                        ("1,234.5", Ok(1234.5)),
                        ("1 234", Ok(1234.0)),
                        ("1\u{202f}234\u{202f}567", Ok(1_234_567.0)),
                        ("1.234.567", Ok(1_234_567.0)),
                        ("x", Err(NumberError::Invalid)),
                        ("nan", Err(NumberError::Invalid)),
                        ("1.2.3", Err(NumberError::Invalid)),
                        ("12 34", Err(NumberError::Invalid)),
                        ("", Err(NumberError::Invalid)),
                        ("1,", Ok(1.0)),
                    ],
                );
            }
        }
    }

    #[test]
    fn an_ambiguous_number_is_rejected_until_the_format_is_known() {
        let (one, thousand, unclear) = (Ok(1.234), Ok(1234.0), Err(NumberError::Ambiguous));
        check(b',', false, &[("1.234", one), ("1,234", unclear)]);
        check(b';', false, &[("1,234", one), ("1.234", unclear)]);
        check(b',', true, &[("1.234", unclear), ("1,234", thousand)]);
        check(b';', true, &[("1,234", unclear), ("1.234", thousand)]);
        for (told, expected) in [("0.5", one), ("0,5", thousand), ("1,234.5", one), ("1.234.567", thousand)] {
            for is_whole in [false, true] {
                let mut numerals = NumberFormat::between(b',');
                numerals.read(told.as_bytes(), false).unwrap();
                assert_eq!(numerals.read(b"1.234", is_whole), expected, "{told}");
            }
        }
    }

    #[test]
    fn keys_rounded_by_a_spreadsheet_are_detected() {
        for (text, expected) in [
            ("1.23457E+18", true),
            ("1,23457E+18", true),
            ("5E+15", true),
            ("1.23457e+18", false),
            ("12.3E+18", false),
            ("aE+b", false),
            ("E+1", false),
            ("1234", false),
        ] {
            assert_eq!(is_shortened(text.as_bytes()), expected, "{text}");
        }
    }
}
