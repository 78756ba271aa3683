//! A strict RESP2 and RESP3 reply parser, which rejects anything that the protocol does not allow.
//!
//! The soak parses replies into a [`Value`], and the differential test into a tree of its own.
//!
//! Invariant: a RESP2 connection accepts no RESP3 type, and a RESP3 connection no RESP2 null.
//!
//! Absent on purpose: the code of `net/protocol`. A checker that shares the parser shares its bugs.

use std::str::FromStr;

/// The nesting limit, well above that of any real reply.
const DEPTH_MAX: usize = 16;
/// Longest header line.
const LINE_BYTES_MAX: usize = 64;

/// The protocol version that replies must follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    /// RESP2.
    Two,
    /// RESP3.
    Three,
    /// Either version, for the reply to HELLO, which uses the version requested.
    Either,
}

/// A reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// Simple string.
    Simple(&'a [u8]),
    /// Error, code first.
    Error(&'a [u8]),
    /// Integer.
    Integer(i64),
    /// Bulk string, a verbatim one without its format, or a big number.
    Bulk(&'a [u8]),
    /// Null of either version.
    Null,
    /// Array, set or push.
    Array(Vec<Value<'a>>),
    /// Map, as keys and values in turn.
    Map(Vec<Value<'a>>),
    /// Double.
    Double(f64),
    /// Boolean.
    Boolean(bool),
}

/// A representation of replies.
pub trait Tree<'a>: Sized {
    /// Builds a valid element from its type byte, its line or content, and its children. A null has `None` for these.
    fn element(marker: u8, text: &'a [u8], items: Option<Vec<Self>>) -> Self;
}

impl<'a> Tree<'a> for Value<'a> {
    fn element(marker: u8, text: &'a [u8], items: Option<Vec<Value<'a>>>) -> Value<'a> {
        let Some(items) = items else { return Value::Null };
        match marker {
            b'+' => Value::Simple(text),
            b'-' => Value::Error(text),
            b':' => Value::Integer(number(text).expect("the parser has checked it")),
            b',' => Value::Double(number(text).expect("the parser has checked it")),
            b'#' => Value::Boolean(text == b"t"),
            b'$' | b'(' => Value::Bulk(text),
            b'=' => Value::Bulk(&text[4..]),
            b'%' => Value::Map(items),
            _ => Value::Array(items),
        }
    }
}

/// The result of parsing the start of the input.
#[derive(Debug, PartialEq)]
pub enum Parsed<T> {
    /// A complete reply and its length in bytes.
    Whole(T, usize),
    /// More input is needed.
    Partial,
    /// A protocol violation.
    Broken(&'static str),
}

/// Reads one reply from the front of `input`.
pub fn parse<'a, T: Tree<'a>>(input: &'a [u8], version: Version) -> Parsed<T> {
    let mut reader = Reader { input, at: 0, version };
    reader.element(DEPTH_MAX).map_or_else(|stop| stop, |element| Parsed::Whole(element, reader.at))
}

/// Parses a line or a string as a number.
pub fn number<N: FromStr>(text: &[u8]) -> Option<N> {
    str::from_utf8(text).ok()?.parse().ok()
}

struct Reader<'a> {
    input: &'a [u8],
    at: usize,
    version: Version,
}

impl<'a> Reader<'a> {
    fn element<T: Tree<'a>>(&mut self, depth: usize) -> Result<T, Parsed<T>> {
        require(depth > 0, "nested too deeply")?;
        let marker = *self.input.get(self.at).ok_or(Parsed::Partial)?;
        self.at += 1;
        require(b"+-:$*".contains(&marker) || self.version != Version::Two, "a type that RESP2 lacks")?;
        require(b"+-:$*=~>%_,(#".contains(&marker), "an unknown type")?;
        let line = self.line()?;
        // INCREX prints a double without an exponent.
        require(line.len() <= LINE_BYTES_MAX || b"+-,".contains(&marker), "a header line too long")?;
        match (marker, line) {
            (b'_', b"") => return Ok(T::element(marker, line, None)),
            (b'_', _) => return Err(Parsed::Broken("a null with a payload")),
            (b'$' | b'*', b"-1") => {
                require(self.version != Version::Three, "RESP2's null on a RESP3 connection")?;
                return Ok(T::element(marker, line, None));
            }
            (b'$' | b'=', _) => {
                let text = self.content(length(line)?)?;
                require(marker == b'$' || text.get(3) == Some(&b':'), "a verbatim string without format")?;
                return Ok(T::element(marker, text, Some(Vec::new())));
            }
            (b'*' | b'~' | b'>' | b'%', _) => {
                let count = length(line)? * if marker == b'%' { 2 } else { 1 };
                let items = (0..count).map(|_| self.element(depth - 1)).collect::<Result<_, _>>()?;
                return Ok(T::element(marker, b"", Some(items)));
            }
            (b':', _) => _ = integer(line)?,
            (b',', _) => require(number::<f64>(line).is_some(), "an invalid double")?,
            (b'(', _) => require(line.iter().all(|byte| b"-0123456789".contains(byte)), "an invalid big number")?,
            (b'#', _) => require(line == b"t" || line == b"f", "an invalid boolean")?,
            _ => {}
        }
        Ok(T::element(marker, line, Some(Vec::new())))
    }

    /// The content of a string of this length, which CR LF must follow.
    fn content<T>(&mut self, bytes: usize) -> Result<&'a [u8], Parsed<T>> {
        let rest = &self.input[self.at..];
        require(rest.get(bytes..bytes + 2).ok_or(Parsed::Partial)? == b"\r\n", "an unterminated bulk string")?;
        self.at += bytes + 2;
        Ok(&rest[..bytes])
    }

    /// Bytes up to CR LF, which must be the first CR or LF.
    fn line<T>(&mut self) -> Result<&'a [u8], Parsed<T>> {
        let rest = &self.input[self.at..];
        let end = rest.iter().position(|byte| matches!(byte, b'\r' | b'\n')).ok_or(Parsed::Partial)?;
        match (rest[end], rest.get(end + 1)) {
            (b'\r', Some(b'\n')) => {}
            (b'\r', None) => return Err(Parsed::Partial),
            _ => return Err(Parsed::Broken("a bare CR or LF in a line")),
        }
        self.at += end + 2;
        Ok(&rest[..end])
    }
}

fn require<T>(holds: bool, violation: &'static str) -> Result<(), Parsed<T>> {
    if holds { Ok(()) } else { Err(Parsed::Broken(violation)) }
}

fn integer<T>(line: &[u8]) -> Result<i64, Parsed<T>> {
    let integer: i64 = number(line).ok_or(Parsed::Broken("an invalid number"))?;
    require(integer.to_string().as_bytes() == line, "a non-canonical number").map(|()| integer)
}

fn length<T>(line: &[u8]) -> Result<usize, Parsed<T>> {
    usize::try_from(integer(line)?).map_err(|_| Parsed::Broken("a negative length"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, version: Version, expected: &str) {
        let outcome = match parse::<Value<'_>>(text.as_bytes(), version) {
            Parsed::Whole(value, consumed) => {
                assert_eq!(consumed, text.len(), "{text:?}");
                format!("{value:?}")
            }
            other => format!("{other:?}"),
        };
        assert!(outcome.starts_with(expected), "{text:?}: {outcome}");
    }

    #[test]
    fn replies_of_both_versions_are_read() {
        check("+OK\r\n", Version::Two, "Simple");
        check("*2\r\n$1\r\na\r\n$-1\r\n", Version::Two, "Array([Bulk([97]), Null])");
        check("%1\r\n+a\r\n:1\r\n", Version::Three, "Map([Simple([97]), Integer(1)])");
        check("=5\r\ntxt:a\r\n", Version::Three, "Bulk([97])");
        check(",1.5\r\n", Version::Three, "Double(1.5)");
        check("_\r\n", Version::Three, "Null");
    }

    #[test]
    fn protocol_violations_are_rejected() {
        for text in ["x\r\n", ":1x\r\n", ":01\r\n", "$3\r\nabcd\r\n", "$-2\r\n", "+a\nb\r\n", "*1\r\n?\r\n"] {
            check(text, Version::Either, "Broken");
        }
        check("%1\r\n+a\r\n:1\r\n", Version::Two, "Broken");
        check("_\r\n", Version::Two, "Broken");
        check("$-1\r\n", Version::Three, "Broken");
        check(&"*1\r\n".repeat(20), Version::Two, "Broken");
    }

    #[test]
    fn every_proper_prefix_is_partial() {
        let text = b"*3\r\n$3\r\nabc\r\n:-12\r\n*1\r\n+OK\r\n";
        for end in 0..text.len() {
            assert_eq!(parse::<Value<'_>>(&text[..end], Version::Two), Parsed::Partial, "{end}");
        }
    }
}
