//! Parses the decimal number between a RESP type byte and CRLF.
//!
//! Invariants
//! - Only the canonical form of a number is accepted, by both `short` and `decimal`: no leading zero, `+`, `-0` or
//!   space.
//!
//! Absent on purpose: bounds on the number. Each caller has its own.

use super::HEADER_BYTES_MAX;

/// The length of the shortest bulk string, `$0` CRLF CRLF. No complete element of a request is shorter.
const ELEMENT_BYTES_MIN: usize = 6;

/// Bytes of the longest number, `i64::MIN`.
const DECIMAL_BYTES_MAX: usize = 20;

/// Most digits that `short` reads.
const SHORT_DIGITS_MAX: usize = 9;

/// Parses `<kind><number>CRLF` at the start of `input` if the number is short and not negative, and returns it with the
/// bytes after it. `None` may mean incomplete, too long or malformed.
#[inline(always)]
pub fn short(input: &[u8], kind: u8) -> Option<(usize, &[u8])> {
    // Any complete element is at least this long, so one length check covers headers of up to three digits.
    let window: &[u8; ELEMENT_BYTES_MIN] = input.first_chunk()?;
    // If the other three bytes are right, this leaves only the digit's value.
    let first =
        (u32::from_le_bytes(*window.first_chunk()?) ^ u32::from_le_bytes([kind, b'0', b'\r', b'\n'])).rotate_right(8);
    if first <= 9 {
        return Some((first as usize, &input[4..]));
    }
    let first = usize::from(first as u8);
    if window[0] != kind || !(1..=9).contains(&first) {
        return None;
    }
    let two = first * 10 + digit(window[2])?;
    if [window[3], window[4]] == *b"\r\n" {
        return Some((two, &input[5..]));
    }
    let three = two * 10 + digit(window[3])?;
    if [window[4], window[5]] == *b"\r\n" {
        return Some((three, &input[6..]));
    }
    std::hint::cold_path();
    more_digits(input, three)
}

#[inline(always)]
fn digit(byte: u8) -> Option<usize> {
    let value = byte.wrapping_sub(b'0');
    if value <= 9 { Some(usize::from(value)) } else { None }
}

/// Continues parsing after the third digit.
#[inline(always)]
fn more_digits(input: &[u8], mut value: usize) -> Option<(usize, &[u8])> {
    for at in 4..=SHORT_DIGITS_MAX {
        value = value * 10 + digit(*input.get(at)?)?;
        if input.get(at + 1..at + 3)? == b"\r\n" {
            return Some((value, &input[at + 3..]));
        }
    }
    None
}

/// A header that arrives in pieces, without its type byte.
#[derive(Debug, Default)]
pub struct Line {
    /// The first bytes of the line. A longer line cannot be a valid number, so further bytes are only counted.
    text: [u8; DECIMAL_BYTES_MAX],
    len: usize,
    returned: bool,
}

/// The state of a `Line`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// All input was consumed and the line is incomplete.
    Open,
    /// The line is complete and contains this number.
    Number(i64),
    /// The line is complete but is not a valid number, or its CR is not followed by LF.
    Broken,
    /// There is no CR within `HEADER_BYTES_MAX`.
    Endless,
}

impl Line {
    /// Consumes input up to the LF. Returns the bytes consumed and the line's state.
    pub fn feed(&mut self, input: &[u8]) -> (usize, Progress) {
        for (at, &byte) in input.iter().enumerate() {
            let progress = self.take(byte);
            if progress != Progress::Open {
                return (at + 1, progress);
            }
        }
        (input.len(), Progress::Open)
    }

    fn take(&mut self, byte: u8) -> Progress {
        if self.returned {
            let text = self.text.get(..self.len).filter(|_| byte == b'\n');
            return text.and_then(decimal).map_or(Progress::Broken, Progress::Number);
        }
        if byte == b'\r' {
            self.returned = true;
            return Progress::Open;
        }
        // Add one for the type byte, which counts towards the limit but is not in `len`.
        if self.len + 1 >= HEADER_BYTES_MAX {
            return Progress::Endless;
        }
        if let Some(place) = self.text.get_mut(self.len) {
            *place = byte;
        }
        self.len += 1;
        Progress::Open
    }
}

/// Parses `text` as a decimal integer in canonical form.
pub fn decimal(text: &[u8]) -> Option<i64> {
    let (negative, digits) = match text {
        b"0" => return Some(0),
        [b'-', digits @ ..] => (true, digits),
        digits => (false, digits),
    };
    if !matches!(digits.first(), Some(b'1'..=b'9')) {
        return None;
    }
    // Accumulate as a negative number, whose range is larger by one.
    let mut value = 0i64;
    for &byte in digits {
        value = value.checked_mul(10)?.checked_sub(digit(byte)? as i64)?;
    }
    if negative { Some(value) } else { value.checked_neg() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: Option<i64>) {
        assert_eq!(decimal(text.as_bytes()), expected, "{text:?}");
        let line = format!("${text}\r\n");
        let short_expected = expected.filter(|n| *n >= 0 && text.len() <= SHORT_DIGITS_MAX);
        let padded = format!("{line}..");
        assert_eq!(
            short(padded.as_bytes(), b'$'),
            short_expected.map(|n| (n as usize, &padded.as_bytes()[line.len()..])),
            "{text:?}"
        );
        assert_eq!(short(padded.as_bytes(), b'*'), None, "{text:?}");
        let ended = expected.map_or(Progress::Broken, Progress::Number);
        for cut in 0..line.len() {
            let (mut pieces, (head, tail)) = (Line::default(), line.as_bytes().split_at(cut));
            assert_eq!(pieces.feed(head.get(1..).unwrap_or_default()).1, Progress::Open, "{text:?} cut at {cut}");
            let tail = if cut == 0 { &tail[1..] } else { tail };
            assert_eq!(pieces.feed(&[tail, b"more"].concat()), (tail.len(), ended), "{text:?} cut at {cut}");
            assert_eq!(short(&line.as_bytes()[..cut], b'$'), None, "{text:?} cut at {cut}");
        }
    }

    #[test]
    fn a_number_has_one_spelling() {
        for (text, expected) in [
            ("0", Some(0)),
            ("7", Some(7)),
            ("10", Some(10)),
            ("999", Some(999)),
            ("1000", Some(1000)),
            ("16383", Some(16383)),
            ("123456789", Some(123_456_789)),
            ("1234567890", Some(1_234_567_890)),
            ("9223372036854775807", Some(i64::MAX)),
            ("9223372036854775808", None),
            ("-9223372036854775808", Some(i64::MIN)),
            ("-9223372036854775809", None),
            ("18446744073709551616", None),
            ("99999999999999999999999999", None),
            ("-1", Some(-1)),
            ("-5", Some(-5)),
            ("", None),
            ("-", None),
            ("-0", None),
            ("00", None),
            ("01", None),
            ("007", None),
            ("+1", None),
            (" 1", None),
            ("1 ", None),
            ("1a", None),
            ("a", None),
            ("12:", None),
            ("1/2", None),
            ("0x10", None),
            ("1\n2", None),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn a_line_without_end_is_bounded() {
        for (len, expected) in [
            (HEADER_BYTES_MAX - 1, (HEADER_BYTES_MAX - 1, Progress::Open)),
            (HEADER_BYTES_MAX, (HEADER_BYTES_MAX, Progress::Endless)),
            (HEADER_BYTES_MAX + 7, (HEADER_BYTES_MAX, Progress::Endless)),
        ] {
            assert_eq!(Line::default().feed(&vec![b'1'; len]), expected);
        }
    }

    #[test]
    fn a_carriage_return_alone_breaks_the_line() {
        assert_eq!(Line::default().feed(b"12\r34\r\n"), (4, Progress::Broken));
        assert_eq!(Line::default().feed(b"12\r\r\n"), (4, Progress::Broken));
    }
}
