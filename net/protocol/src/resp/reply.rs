//! Reply parsing for clients: `parse_reply` builds a value; `Scanner` only finds where a reply ends.
//!
//! Invariants
//! - Nesting depth and line length are bounded, except in `Scanner::scan_unbounded`.
//! - Memory grows with the bytes received, not with announced lengths.
//! - Whenever `parse_reply` finds the end of a reply, `Scanner` finds the same end.
//!
//! Absent on purpose: RESP3's streamed strings and arrays, which no server sends.

use std::fmt;

use bytes::Bytes;
use memchr::memchr;

use super::{HEADER_BYTES_MAX, header};

/// Maximum nesting depth of a parsed reply.
pub const DEPTH_MAX: usize = 64;

/// Longest string in a reply, in bytes.
pub const BULK_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// A parsed reply. Strings hold raw bytes, which need not be UTF-8.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// `+`, one line.
    Simple(Bytes),
    /// `-` or `!`: the message, starting with the error code.
    Error(Bytes),
    /// `:`.
    Integer(i64),
    /// `$`.
    Bulk(Bytes),
    /// `_`, `$-1` or `*-1`.
    Null,
    /// `*`.
    Array(Vec<Value>),
    /// `,`.
    Double(f64),
    /// `#`.
    Boolean(bool),
    /// `(`: the decimal digits.
    BigNumber(Bytes),
    /// `=`.
    Verbatim {
        /// The format tag, such as `txt`.
        format: [u8; 3],
        /// The text.
        text: Bytes,
    },
    /// `%`.
    Map(Vec<(Value, Value)>),
    /// `~`.
    Set(Vec<Value>),
    /// `>`: an out-of-band message, not the reply to a request.
    Push(Vec<Value>),
}

impl Value {
    /// The content of a simple, bulk or verbatim string.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        if let Value::Simple(text) | Value::Bulk(text) | Value::Verbatim { text, .. } = self {
            Some(text)
        } else {
            None
        }
    }

    /// The content of a string, if it is UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        str::from_utf8(self.as_bytes()?).ok()
    }

    /// The value of an integer reply.
    pub fn as_integer(&self) -> Option<i64> {
        if let Value::Integer(number) = self { Some(*number) } else { None }
    }

    /// The elements of an array, set or push message; empty for other types.
    pub fn items(&self) -> &[Value] {
        if let Value::Array(items) | Value::Set(items) | Value::Push(items) = self { items } else { &[] }
    }
}

/// Why the input is not a valid reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyError {
    /// Unknown type byte.
    Kind(u8),
    /// A malformed length, integer, double or boolean.
    Number,
    /// A string exceeds `BULK_BYTES_MAX`, or the element count overflows.
    Length,
    /// CRLF is missing, or a line is longer than `HEADER_BYTES_MAX`.
    Line,
    /// A verbatim string without its format.
    Format,
    /// Nested deeper than `DEPTH_MAX`.
    Depth,
}

impl fmt::Display for ReplyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ReplyError::Kind(byte) => write!(f, "unknown reply type byte {byte:#04x}"),
            ReplyError::Number => f.write_str("malformed number in reply"),
            ReplyError::Length => f.write_str("reply length out of range"),
            ReplyError::Line => f.write_str("unterminated line in reply"),
            ReplyError::Format => f.write_str("verbatim string without a format"),
            ReplyError::Depth => write!(f, "reply nested deeper than {DEPTH_MAX}"),
        }
    }
}

impl std::error::Error for ReplyError {}

/// Parses the reply at the start of `input`. Returns the value and its encoded length, or `None` if it is incomplete.
/// Attributes are read and dropped.
///
/// # Errors
/// `input` does not start with a reply.
pub fn parse_reply(input: &[u8]) -> Result<Option<(Value, usize)>, ReplyError> {
    let mut reader = Reader { input, at: 0, is_bounded: true };
    match reader.value(0) {
        Ok(value) => Ok(Some((value, reader.at))),
        Err(Stop::Incomplete) => Ok(None),
        Err(Stop::Invalid(error)) => Err(error),
    }
}

/// Finds the end of a reply that arrives in pieces. Elements that are complete are not scanned again.
#[derive(Clone, Copy, Debug, Default)]
pub struct Scanner {
    /// Offset of the first element that has not been scanned.
    at: usize,
    /// The number of elements still expected after the one at `at`. Counting them replaces recursion into nested
    /// arrays.
    remaining: u64,
}

impl Scanner {
    /// Returns the length of the reply at the start of `input` and resets the scanner, or `None` if the reply is
    /// incomplete. The next call must then pass the same bytes, followed by any new ones.
    ///
    /// # Errors
    /// `input` does not start with a reply.
    pub fn scan(&mut self, input: &[u8]) -> Result<Option<usize>, ReplyError> {
        self.scan_with(input, |_| {})
    }

    /// Like [`Scanner::scan`], and calls `on_error` once with the text of each error element, at any depth.
    ///
    /// # Errors
    /// `input` does not start with a reply.
    pub fn scan_with(&mut self, input: &[u8], on_error: impl FnMut(&[u8])) -> Result<Option<usize>, ReplyError> {
        self.advance(Reader { input, at: self.at, is_bounded: true }, on_error)
    }

    /// Like [`Scanner::scan`], for a trusted server: lines and strings may have any length. Each call searches an
    /// incomplete line from its start.
    ///
    /// # Errors
    /// `input` does not start with a reply.
    pub fn scan_unbounded(&mut self, input: &[u8]) -> Result<Option<usize>, ReplyError> {
        self.advance(Reader { input, at: self.at, is_bounded: false }, |_| {})
    }

    fn advance(
        &mut self,
        mut reader: Reader<'_>,
        mut on_error: impl FnMut(&[u8]),
    ) -> Result<Option<usize>, ReplyError> {
        // Each iteration consumes at least one byte, so the input length bounds the loop.
        loop {
            let children = match reader.skip_element(&mut on_error) {
                Ok(children) => children,
                Err(Stop::Incomplete) => return Ok(None),
                Err(Stop::Invalid(error)) => return Err(error),
            };
            let expected = self.remaining.checked_add(children).ok_or(ReplyError::Length)?;
            let Some(remaining) = expected.checked_sub(1) else {
                *self = Scanner::default();
                return Ok(Some(reader.at));
            };
            *self = Scanner { at: reader.at, remaining };
        }
    }
}

/// Why reading stopped before the end of a reply.
enum Stop {
    Incomplete,
    Invalid(ReplyError),
}

impl From<ReplyError> for Stop {
    fn from(error: ReplyError) -> Self {
        Stop::Invalid(error)
    }
}

struct Reader<'i> {
    input: &'i [u8],
    at: usize,
    /// `HEADER_BYTES_MAX` and `BULK_BYTES_MAX` apply.
    is_bounded: bool,
}

impl<'i> Reader<'i> {
    fn value(&mut self, depth: usize) -> Result<Value, Stop> {
        if depth > DEPTH_MAX {
            return Err(ReplyError::Depth.into());
        }
        let kind = self.kind()?;
        Ok(match kind {
            b'+' => Value::Simple(copy(self.line()?)),
            b'-' => Value::Error(copy(self.line()?)),
            b':' => Value::Integer(self.number()?),
            b'(' => Value::BigNumber(copy(self.line()?)),
            b',' => Value::Double(double(self.line()?)?),
            b'#' => Value::Boolean(boolean(self.line()?)?),
            b'_' => {
                self.line()?;
                Value::Null
            }
            b'$' => self.bulk()?.map_or(Value::Null, |text| Value::Bulk(copy(text))),
            b'!' => self.bulk()?.map_or(Value::Null, |text| Value::Error(copy(text))),
            b'=' => match self.bulk()? {
                Some(text) => verbatim(text)?,
                None => Value::Null,
            },
            b'*' => match self.count()? {
                Some(count) => Value::Array(self.values(count, depth)?),
                None => Value::Null,
            },
            b'~' => match self.count()? {
                Some(count) => Value::Set(self.values(count, depth)?),
                None => Value::Null,
            },
            b'>' => match self.count()? {
                Some(count) => Value::Push(self.values(count, depth)?),
                None => Value::Null,
            },
            b'%' => match self.count()? {
                Some(count) => Value::Map(self.pairs(count, depth)?),
                None => Value::Null,
            },
            b'|' => {
                let count = self.count()?.unwrap_or(0);
                self.pairs(count, depth)?;
                self.value(depth + 1)?
            }
            other => return Err(ReplyError::Kind(other).into()),
        })
    }

    fn values(&mut self, count: u64, depth: usize) -> Result<Vec<Value>, Stop> {
        let mut values = Vec::new();
        for _ in 0..count {
            values.push(self.value(depth + 1)?);
        }
        Ok(values)
    }

    fn pairs(&mut self, count: u64, depth: usize) -> Result<Vec<(Value, Value)>, Stop> {
        let mut pairs = Vec::new();
        for _ in 0..count {
            pairs.push((self.value(depth + 1)?, self.value(depth + 1)?));
        }
        Ok(pairs)
    }

    /// Skips a scalar or the header of an aggregate, and returns the number of elements that it announces.
    fn skip_element(&mut self, on_error: &mut impl FnMut(&[u8])) -> Result<u64, Stop> {
        match self.kind()? {
            b'+' | b':' | b'(' | b',' | b'#' | b'_' => _ = self.line()?,
            b'$' | b'=' => _ = self.bulk()?,
            b'-' => on_error(self.line()?),
            b'!' => self.bulk()?.into_iter().for_each(on_error),
            b'*' | b'~' | b'>' => return Ok(self.count()?.unwrap_or(0)),
            // A count is at most `i64::MAX`, so these cannot overflow.
            b'%' => return Ok(self.count()?.unwrap_or(0) * 2),
            b'|' => return Ok(self.count()?.unwrap_or(0) * 2 + 1),
            other => return Err(ReplyError::Kind(other).into()),
        }
        Ok(0)
    }

    fn kind(&mut self) -> Result<u8, Stop> {
        let kind = *self.input.get(self.at).ok_or(Stop::Incomplete)?;
        self.at += 1;
        Ok(kind)
    }

    /// Reads up to the next CRLF.
    fn line(&mut self) -> Result<&'i [u8], Stop> {
        let rest = &self.input[self.at..];
        let bytes_max = if self.is_bounded { HEADER_BYTES_MAX } else { usize::MAX };
        let searched = &rest[..rest.len().min(bytes_max)];
        let Some(len) = memchr(b'\r', searched) else {
            return Err(if searched.len() == bytes_max { ReplyError::Line.into() } else { Stop::Incomplete });
        };
        match rest.get(len + 1) {
            Some(b'\n') => {
                self.at += len + 2;
                Ok(&rest[..len])
            }
            Some(_) => Err(ReplyError::Line.into()),
            None => Err(Stop::Incomplete),
        }
    }

    fn number(&mut self) -> Result<i64, Stop> {
        Ok(header::decimal(self.line()?).ok_or(ReplyError::Number)?)
    }

    /// Reads an element count; `None` for a null.
    fn count(&mut self) -> Result<Option<u64>, Stop> {
        match self.number()? {
            -1 => Ok(None),
            count => Ok(Some(u64::try_from(count).map_err(|_| ReplyError::Number)?)),
        }
    }

    /// Reads a length-prefixed string; `None` for a null.
    fn bulk(&mut self) -> Result<Option<&'i [u8]>, Stop> {
        let Some(len) = self.count()? else { return Ok(None) };
        let len = usize::try_from(len)
            .ok()
            .filter(|len| *len <= BULK_BYTES_MAX || !self.is_bounded)
            .ok_or(ReplyError::Length)?;
        let rest = &self.input[self.at..];
        let (text, trailer) = rest.split_at_checked(len).ok_or(Stop::Incomplete)?;
        match trailer.first_chunk() {
            Some(b"\r\n") => {
                self.at += len + 2;
                Ok(Some(text))
            }
            Some(_) => Err(ReplyError::Line.into()),
            None => Err(Stop::Incomplete),
        }
    }
}

fn copy(text: &[u8]) -> Bytes {
    Bytes::copy_from_slice(text)
}

fn double(text: &[u8]) -> Result<f64, ReplyError> {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).ok_or(ReplyError::Number)
}

fn boolean(text: &[u8]) -> Result<bool, ReplyError> {
    match text {
        b"t" => Ok(true),
        b"f" => Ok(false),
        _ => Err(ReplyError::Number),
    }
}

fn verbatim(text: &[u8]) -> Result<Value, ReplyError> {
    match text {
        [a, b, c, b':', text @ ..] => Ok(Value::Verbatim { format: [*a, *b, *c], text: copy(text) }),
        _ => Err(ReplyError::Format),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(copy(text.as_bytes()))
    }

    fn check(input: &[u8], expected: Value) {
        let shown = input.escape_ascii();
        assert_eq!(parse_reply(&[input, b"+OK\r\n"].concat()), Ok(Some((expected, input.len()))), "{shown}");
        assert_eq!(Scanner::default().scan(&[input, b"+OK\r\n"].concat()), Ok(Some(input.len())), "{shown}");
        let mut scanner = Scanner::default();
        for cut in 0..input.len() {
            assert_eq!(scanner.scan(&input[..cut]), Ok(None), "{shown} cut at {cut}");
            assert_eq!(parse_reply(&input[..cut]), Ok(None), "{shown} cut at {cut}");
        }
        assert_eq!([scanner.scan(input), scanner.scan(input)], [Ok(Some(input.len())); 2], "{shown}");
    }

    fn check_invalid(input: &[u8], expected: ReplyError) {
        assert_eq!(parse_reply(input), Err(expected), "{}", input.escape_ascii());
    }

    #[test]
    fn every_kind_of_reply_is_read() {
        check(b"+OK\r\n", Value::Simple(copy(b"OK")));
        check(b"+\r\n", Value::Simple(copy(b"")));
        check(b"-ERR no\r\n", Value::Error(copy(b"ERR no")));
        check(b"!6\r\nERR\r\n!\r\n", Value::Error(copy(b"ERR\r\n!")));
        check(b":-9223372036854775808\r\n", Value::Integer(i64::MIN));
        check(b"$0\r\n\r\n", bulk(""));
        check(b"$2\r\n\r\n\r\n", bulk("\r\n"));
        check(format!("$1234\r\n{}\r\n", "x".repeat(1234)).as_bytes(), bulk(&"x".repeat(1234)));
        check(b"$-1\r\n", Value::Null);
        check(b"*-1\r\n", Value::Null);
        check(b"_\r\n", Value::Null);
        check(b",-inf\r\n", Value::Double(f64::NEG_INFINITY));
        check(b",1e-7\r\n", Value::Double(1e-7));
        check(b"#t\r\n", Value::Boolean(true));
        check(b"#f\r\n", Value::Boolean(false));
        check(b"(3492890328409238509324850943850943825024385\r\n", {
            Value::BigNumber(copy(b"3492890328409238509324850943850943825024385"))
        });
        check(b"=8\r\ntxt:Some\r\n", Value::Verbatim { format: *b"txt", text: copy(b"Some") });
        check(b"*0\r\n", Value::Array(vec![]));
        check(b"~2\r\n:1\r\n:2\r\n", Value::Set(vec![Value::Integer(1), Value::Integer(2)]));
        check(b">1\r\n$1\r\nm\r\n", Value::Push(vec![bulk("m")]));
        check(b"*2\r\n*1\r\n$1\r\na\r\n%1\r\n+k\r\n_\r\n", {
            Value::Array(vec![
                Value::Array(vec![bulk("a")]),
                Value::Map(vec![(Value::Simple(copy(b"k")), Value::Null)]),
            ])
        });
        check(b"|1\r\n+ttl\r\n:3\r\n$1\r\nv\r\n", bulk("v"));
    }

    #[test]
    fn malformed_replies_are_rejected() {
        check_invalid(b"?\r\n", ReplyError::Kind(b'?'));
        check_invalid(b"*1\r\nx", ReplyError::Kind(b'x'));
        check_invalid(b":\r\n", ReplyError::Number);
        check_invalid(b":1x\r\n", ReplyError::Number);
        check_invalid(b"$-2\r\n", ReplyError::Number);
        check_invalid(b"*-2\r\n", ReplyError::Number);
        check_invalid(b",one\r\n", ReplyError::Number);
        check_invalid(b"#x\r\n", ReplyError::Number);
        check_invalid(b"$1\r\nabc", ReplyError::Line);
        check_invalid(b"+a\rb\r\n", ReplyError::Line);
        check_invalid(&[b'+'; HEADER_BYTES_MAX + 1], ReplyError::Line);
        check_invalid(b"$9223372036854775807\r\n", ReplyError::Length);
        check_invalid(b"=3\r\ntxt\r\n", ReplyError::Format);
        check_invalid(&b"*1\r\n".repeat(DEPTH_MAX + 2), ReplyError::Depth);
        check_invalid(&b"|0\r\n".repeat(DEPTH_MAX + 2), ReplyError::Depth);
    }

    #[test]
    fn the_element_count_cannot_overflow() {
        let input = b"%9223372036854775807\r\n".repeat(3);
        assert_eq!(Scanner::default().scan(&input), Err(ReplyError::Length));
        assert_eq!(parse_reply(&input), Ok(None));
    }
}
