//! Parses inline commands: one line of words, as typed by hand.
//!
//! Blanks separate words. A word may end in a quoted part. In double quotes `\n`, `\r`, `\t`, `\b`, `\a` and `\xHH`
//! are single bytes, and a backslash escapes any other byte; in single quotes only `\'` is an escape.
//!
//! Invariants
//! - Unquoting never lengthens, so `split` works in the line's own memory.
//! - A line without quotes means the same to `parse` and to `split`.
//!
//! Absent on purpose: a meaning for NUL. It is a byte like any other.

use memchr::{memchr, memchr2};

use super::{Limits, Parsed, ProtocolError};
use crate::{Arg, Foreign};

/// Parses the line at the start of `input` in place, if it is whole and has no quotes.
#[inline(never)]
pub fn parse<'a>(input: &'a [u8], limits: &Limits, args: &mut Vec<Arg<'a>>) -> Parsed {
    if input.first().is_some_and(|first| Foreign::of(*first).is_some()) {
        return Parsed::Incomplete;
    }
    let searched = &input[..input.len().min(limits.inline_bytes_max.saturating_add(1))];
    let Some(line_bytes) = memchr(b'\n', searched) else { return Parsed::Incomplete };
    let mut rest = &input[..line_bytes];
    if memchr2(b'"', b'\'', rest).is_some() {
        return Parsed::Incomplete;
    }
    let start = args.len();
    loop {
        let blanks = rest.iter().take_while(|b| is_blank(**b)).count();
        rest = &rest[blanks..];
        let word_bytes = rest.iter().take_while(|b| !ends_word(**b)).count();
        if word_bytes == 0 {
            break;
        }
        let (word, after) = rest.split_at(word_bytes);
        args.push(Arg::new(word));
        rest = after;
    }
    let (consumed, argc) = (line_bytes + 1, args.len() - start);
    if argc == 0 { Parsed::Nothing { consumed } } else { Parsed::Request { consumed, argc } }
}

/// Splits `line` into words, unquotes and packs them in place, and calls `end_word` with the end of each.
///
/// # Errors
/// A quote is not closed, or the closing one is not followed by a blank.
pub fn split(line: &mut Vec<u8>, end_word: &mut dyn FnMut(usize)) -> Result<(), ProtocolError> {
    let mut splitter = Splitter { line, read: 0, written: 0 };
    splitter.run(end_word)?;
    let written = splitter.written;
    line.truncate(written);
    Ok(())
}

/// The words of `line` as owned vectors; `None` if its quotes are unbalanced.
pub fn words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    let (mut unquoted, mut ends) = (line.to_vec(), Vec::new());
    split(&mut unquoted, &mut |end| ends.push(end)).ok()?;
    let mut from = 0;
    Some(ends.into_iter().map(|end| unquoted[std::mem::replace(&mut from, end)..end].to_vec()).collect())
}

/// The word at the start of `line`, unquoted, and the rest of the line; `None` if its quotes are unbalanced.
pub fn first_word(line: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut copy = line.to_vec();
    let mut splitter = Splitter { line: &mut copy, read: 0, written: 0 };
    splitter.word().ok()?;
    let Splitter { read, written, .. } = splitter;
    Some((copy[..written].to_vec(), &line[read..]))
}

/// True for the white space that may precede a word.
fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r' | 0x0b | 0x0c)
}

/// True for the bytes that end a word. As in Redis, vertical tab and form feed do not.
fn ends_word(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | b'\r')
}

/// A line that is rewritten in place while it is read: `written <= read` always.
struct Splitter<'l> {
    line: &'l mut [u8],
    read: usize,
    written: usize,
}

impl Splitter<'_> {
    fn run(&mut self, end_word: &mut dyn FnMut(usize)) -> Result<(), ProtocolError> {
        loop {
            while self.peek(0).is_some_and(is_blank) {
                self.read += 1;
            }
            if self.peek(0).is_none() {
                return Ok(());
            }
            self.word()?;
            end_word(self.written);
        }
    }

    fn word(&mut self) -> Result<(), ProtocolError> {
        while let Some(byte) = self.peek(0) {
            match byte {
                b'"' => return self.quoted(Self::double_quoted),
                b'\'' => return self.quoted(Self::single_quoted),
                byte if ends_word(byte) => break,
                byte => self.emit(byte, 1),
            }
        }
        Ok(())
    }

    /// Reads a quoted section. `part` reads its contents and must leave `read` at the closing quote.
    fn quoted(&mut self, part: fn(&mut Self) -> Result<(), ProtocolError>) -> Result<(), ProtocolError> {
        self.read += 1;
        part(self)?;
        self.read += 1;
        match self.peek(0) {
            Some(byte) if !is_blank(byte) => Err(ProtocolError::InlineQuotes),
            Some(_) | None => Ok(()),
        }
    }

    fn double_quoted(&mut self) -> Result<(), ProtocolError> {
        loop {
            match (self.peek(0), self.peek(1)) {
                (None, _) | (Some(b'\\'), None) => return Err(ProtocolError::InlineQuotes),
                (Some(b'"'), _) => return Ok(()),
                (Some(b'\\'), Some(escaped)) => self.escape(escaped),
                (Some(byte), _) => self.emit(byte, 1),
            }
        }
    }

    fn single_quoted(&mut self) -> Result<(), ProtocolError> {
        loop {
            match (self.peek(0), self.peek(1)) {
                (None, _) => return Err(ProtocolError::InlineQuotes),
                (Some(b'\''), _) => return Ok(()),
                (Some(b'\\'), Some(b'\'')) => self.emit(b'\'', 2),
                (Some(byte), _) => self.emit(byte, 1),
            }
        }
    }

    /// Handles a backslash followed by `escaped`.
    fn escape(&mut self, escaped: u8) {
        let hex = |at| self.peek(at).and_then(|byte| char::from(byte).to_digit(16));
        if let (b'x', Some(high), Some(low)) = (escaped, hex(2), hex(3)) {
            // Two hex digits make at most 255.
            return self.emit((high * 16 + low) as u8, 4);
        }
        let byte = match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            b'b' => 0x08,
            b'a' => 0x07,
            plain => plain,
        };
        self.emit(byte, 2);
    }

    fn peek(&self, ahead: usize) -> Option<u8> {
        self.line.get(self.read + ahead).copied()
    }

    /// Consumes `taken` bytes of the line and writes `byte` in their place.
    fn emit(&mut self, byte: u8, taken: usize) {
        self.line[self.written] = byte;
        self.written += 1;
        self.read += taken;
        debug_assert!(self.written <= self.read, "unquoting never lengthens");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(line: &[u8], expected: Result<&[&[u8]], ProtocolError>) {
        let (mut text, mut ends) = (line.to_vec(), Vec::new());
        let result = split(&mut text, &mut |end| ends.push(end));
        let starts = std::iter::once(0).chain(ends.iter().copied());
        let words: Vec<&[u8]> = starts.zip(&ends).map(|(start, end)| &text[start..*end]).collect();
        assert_eq!(result.map(|()| &words[..]), expected, "{}", line.escape_ascii());
        if !line.iter().any(|b| matches!(b, b'"' | b'\'' | b'\n')) {
            let (input, mut args) = ([line, b"\n"].concat(), Vec::new());
            parse(&input, &Limits::default(), &mut args);
            let in_place: Vec<&[u8]> = args.iter().map(|arg| arg.bytes()).collect();
            assert_eq!(expected, Ok(&in_place[..]), "{}", line.escape_ascii());
        }
    }

    #[test]
    fn words_can_be_returned_as_owned_vectors() {
        let expected: [&[u8]; 4] = [b"#!lua", b"name=a b", b"c\"d", b""];
        assert_eq!(words(b"#!lua  name=\"a b\" 'c\"d' \"\"\t").unwrap(), expected);
        assert!(words(b"").unwrap().is_empty());
        assert_eq!(words(b"name=\"a"), None);
    }

    #[test]
    fn words_are_split_and_unquoted() {
        let cases: &[(&[u8], &[&[u8]])] = &[
            (b"", &[]),
            (b"   \t\r ", &[]),
            (b"PING", &[b"PING"]),
            (b" set  k\tv \r", &[b"set", b"k", b"v"]),
            (b"a\rb", &[b"a", b"b"]),
            (b"a\x0bb \x0c c", &[b"a\x0bb", b"c"]),
            (b"a\\nb c\\", &[b"a\\nb", b"c\\"]),
            (b"nul\0byte", &[b"nul\0byte"]),
            (b"set k \"a b\"", &[b"set", b"k", b"a b"]),
            (b"\"\" ''", &[b"", b""]),
            (b"pre\"fix ed\" 'x'", &[b"prefix ed", b"x"]),
            (b"\"\\n\\r\\t\\b\\a\\q\\\\\\\"\"", &[b"\n\r\t\x08\x07q\\\""]),
            (b"\"\\x00\\xfF\\xg0\\x1\"", &[b"\x00\xffxg0x1"]),
            (b"'a\\'b\\n\"'", &[b"a'b\\n\""]),
            (b"\"'\" '\"'", &[b"'", b"\""]),
            (b"\"a\"\tb", &[b"a", b"b"]),
            (b"\"a\"\x0bb", &[b"a", b"b"]),
        ];
        for (line, words) in cases {
            check(line, Ok(words));
        }
    }

    #[test]
    fn unbalanced_quotes_are_refused() {
        let cases: [&[u8]; 9] =
            [b"\"", b"'", b"set k \"v", b"set k 'v", b"\"a\"b", b"'a'b", b"\"a\"\"b\"", b"\"a\\\"", b"\"a\\"];
        for line in cases {
            check(line, Err(ProtocolError::InlineQuotes));
        }
    }
}
