//! Validates text against RFC 8259, and gives it the normal form.
//!
//! Text that already has that form is not copied. The errors have Redis's words and positions.

use std::borrow::Cow;

use interface::CommandError;
use xxhash_rust::xxh3::xxh3_64;

use super::{DEPTH_MAX, FloatType, Number, Value, members, string};
use crate::meter::{Meter, Result, SCANNED_AT_ONCE};

const NUMBER_BYTES_MAX: usize = 1024;
/// Up to this many names are compared in pairs.
const FEW_NAMES: usize = 16;
const HASHED_NAME_BYTES_MAX: usize = 256;

const END_IN_VALUE: &str = "EOF while parsing a value";
const END_IN_STRING: &str = "EOF while parsing a string";
const END_IN_OBJECT: &str = "EOF while parsing an object";
const INVALID_NUMBER: &str = "invalid number";
const LONE_SURROGATE: &str = "lone leading surrogate in hex escape";

/// A value in normal form.
pub struct Parsed<'a> {
    pub text: Cow<'a, [u8]>,
    /// How deeply its arrays and objects are nested.
    pub depth: u32,
}

/// Parses one value. With `floats`, the numbers that begin an array are rounded to that type.
#[inline]
pub fn parse<'a>(input: &'a [u8], floats: Option<FloatType>, meter: &Meter<'_>) -> Result<Parsed<'a>> {
    check_utf8(input, meter)?;
    let (output, hashes) = (Vec::new(), Vec::new());
    let mut parser =
        Parser { input, at: 0, counted: 0, copied: 0, output, hashes, may_repeat: false, depth: 0, floats, meter };
    let result = parser.value(0).and_then(|()| parser.peek().map_or(Ok(()), |_| Err("trailing characters")));
    if let Err(message) = result {
        return Err(parser.error(message));
    }
    let mut text = Cow::Borrowed(input);
    if parser.copied > 0 {
        parser.replace(input.len(), b"");
        text = Cow::Owned(parser.output);
    }
    if parser.may_repeat {
        text = Cow::Owned(members::without_duplicates(Value::root(&text, &Meter::unlimited(meter.stepper))));
    }
    Ok(Parsed { text, depth: parser.depth })
}

#[inline]
fn check_utf8(mut bytes: &[u8], meter: &Meter<'_>) -> Result<()> {
    while !bytes.is_empty() {
        let part = &bytes[..bytes.len().min(SCANNED_AT_ONCE)];
        meter.stepper.visit(part.len());
        bytes = match std::str::from_utf8(part) {
            Ok(_) => &bytes[part.len()..],
            // The part may end inside a character.
            Err(error) if error.valid_up_to() > 0 => &bytes[error.valid_up_to()..],
            Err(_) => return Err(CommandError::text("Couldn't parse as UTF-8 string")),
        };
    }
    Ok(())
}

/// After an error, `Parser::at` is the offending byte.
type Step<T = ()> = std::result::Result<T, &'static str>;

struct Parser<'a> {
    input: &'a [u8],
    at: usize,
    counted: usize,
    /// The input before this is in `output`, in normal form.
    copied: usize,
    output: Vec<u8>,
    /// Of the names in the objects that are open.
    hashes: Vec<u64>,
    /// Some object may have a name twice.
    may_repeat: bool,
    depth: u32,
    floats: Option<FloatType>,
    meter: &'a Meter<'a>,
}

impl Parser<'_> {
    #[cold]
    fn error(&self, message: &str) -> CommandError {
        let (mut line, mut column) = (1, 0);
        for part in self.input[..self.input.len().min(self.at + 1)].chunks(SCANNED_AT_ONCE) {
            self.meter.scan(part.len());
            part.iter()
                .for_each(|byte| (line, column) = if *byte == b'\n' { (line + 1, 0) } else { (line, column + 1) });
        }
        let floats = self.floats.filter(|_| message.ends_with("for ")).map(|it| format!("{it:?}")).unwrap_or_default();
        CommandError::new(format!("{message}{floats} at line {line} column {column}"))
    }

    /// Puts `text` in place of the input from `start` to `at`.
    fn replace(&mut self, start: usize, text: &[u8]) {
        if self.copied == 0 {
            self.output.reserve_exact(self.input.len());
        }
        self.meter.append(&mut self.output, &self.input[self.copied..start]);
        if !text.is_empty() {
            self.meter.append(&mut self.output, text);
        }
        self.copied = self.at;
    }

    #[inline]
    fn count(&mut self) {
        if self.at - self.counted >= SCANNED_AT_ONCE / 4 {
            // Parsing takes about twice as long as scanning.
            self.meter.scan(2 * (self.at - std::mem::replace(&mut self.counted, self.at)));
        }
    }

    #[inline]
    fn byte(&self) -> Option<u8> {
        self.input.get(self.at).copied()
    }

    /// The next byte that is not whitespace.
    #[inline]
    fn peek(&mut self) -> Option<u8> {
        match self.byte() {
            Some(b' ' | b'\t' | b'\n' | b'\r') => self.skip_whitespace(),
            other => other,
        }
    }

    #[inline(never)]
    fn skip_whitespace(&mut self) -> Option<u8> {
        let start = self.at;
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.byte() {
            self.at += 1;
            self.count();
        }
        self.replace(start, b"");
        self.byte()
    }

    /// Parses a value inside `depth` arrays and objects.
    #[inline(always)]
    fn value(&mut self, depth: u32) -> Step {
        self.count();
        match self.peek().ok_or(END_IN_VALUE)? {
            b'"' => self.string().map(drop),
            b'-' | b'0'..=b'9' => self.number(None),
            b'[' | b'{' if depth == DEPTH_MAX => Err("recursion limit exceeded"),
            b'[' => self.array(depth + 1),
            b'{' => self.object(depth + 1),
            b't' => self.word(b"true"),
            b'f' => self.word(b"false"),
            b'n' => self.word(b"null"),
            _ => Err("expected value"),
        }
    }

    #[inline]
    fn word(&mut self, word: &[u8]) -> Step {
        for letter in word {
            if self.byte().ok_or(END_IN_VALUE)? != *letter {
                return Err("expected ident");
            }
            self.at += 1;
        }
        Ok(())
    }

    /// Passes what precedes the next element or member. Returns false after the closing bracket.
    #[inline(always)]
    fn has_next(&mut self, is_first: bool, closing: u8) -> Step<bool> {
        let is_array = closing == b']';
        match self.peek().ok_or(if is_array { "EOF while parsing a list" } else { END_IN_OBJECT })? {
            byte if byte == closing => {
                self.at += 1;
                Ok(false)
            }
            _ if is_first => Ok(true),
            b',' => {
                self.at += 1;
                if self.peek().ok_or(END_IN_VALUE)? == closing { Err("trailing comma") } else { Ok(true) }
            }
            _ => Err(if is_array { "expected `,` or `]`" } else { "expected `,` or `}`" }),
        }
    }

    fn array(&mut self, depth: u32) -> Step {
        (self.at, self.depth) = (self.at + 1, self.depth.max(depth));
        let (mut is_first, mut floats) = (true, self.floats);
        while self.has_next(std::mem::take(&mut is_first), b']')? {
            floats = floats.filter(|_| matches!(self.byte(), Some(b'-' | b'0'..=b'9')));
            if floats.is_some() { self.number(floats)? } else { self.value(depth)? }
        }
        Ok(())
    }

    fn object(&mut self, depth: u32) -> Step {
        (self.at, self.depth) = (self.at + 1, self.depth.max(depth));
        let first = self.hashes.len();
        while self.has_next(self.hashes.len() == first, b'}')? {
            if self.byte() != Some(b'"') {
                return Err("key must be a string");
            }
            let (start, is_rewritten) = (self.at, self.string()?);
            let name = &self.input[start..self.at.min(start + HASHED_NAME_BYTES_MAX)];
            self.may_repeat |= is_rewritten;
            self.meter.push(&mut self.hashes, xxh3_64(name));
            if self.peek().ok_or(END_IN_OBJECT)? != b':' {
                return Err("expected `:`");
            }
            self.at += 1;
            self.value(depth)?;
        }
        self.may_repeat = self.may_repeat || has_repeats(&mut self.hashes[first..], self.meter);
        self.hashes.truncate(first);
        Ok(())
    }

    /// Returns true if its normal form differs.
    #[inline(always)]
    fn string(&mut self) -> Step<bool> {
        let mut is_rewritten = false;
        self.at += 1;
        loop {
            self.at += string::plain_run(&self.input[self.at..]);
            match self.byte().ok_or(END_IN_STRING)? {
                b'"' => break self.at += 1,
                b'\\' => is_rewritten |= self.escape()?,
                ..0x20 => return Err("control character (\\u0000-\\u001F) found while parsing a string"),
                _ => {}
            }
            self.count();
        }
        Ok(is_rewritten)
    }

    /// Returns true if its normal form differs.
    #[inline(never)]
    fn escape(&mut self) -> Step<bool> {
        let start = self.at;
        self.at += 1;
        let character = match self.byte().ok_or(END_IN_STRING)? {
            b'u' => self.code_point()?,
            b'/' => '/',
            letter => string::of_short_escape(letter).ok_or("invalid escape")?.into(),
        };
        self.at += 1;
        let buffer = &mut [0; 6];
        let normal = match u8::try_from(character) {
            Ok(byte) if string::needs_escape(byte) => string::escape(byte, buffer),
            _ => character.encode_utf8(buffer).as_bytes(),
        };
        Ok((*normal != self.input[start..self.at]).then(|| self.replace(start, normal)).is_some())
    }

    /// Reads one `\u` escape or a pair of them, from the `u` to the last digit.
    fn code_point(&mut self) -> Step<char> {
        let mut units = [self.code_unit()?, 0];
        if (0xD800..0xDC00).contains(&units[0]) {
            for expected in *b"\\u" {
                self.at += 1;
                if self.byte().ok_or(END_IN_STRING)? != expected {
                    return Err("unexpected end of hex escape");
                }
            }
            units[1] = self.code_unit()?;
        }
        char::decode_utf16(units).next().and_then(|it| it.ok()).ok_or(LONE_SURROGATE)
    }

    fn code_unit(&mut self) -> Step<u16> {
        self.at += 4;
        let mut digits = self.input.get(self.at - 3..=self.at).ok_or(END_IN_STRING)?.iter();
        digits
            .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
            .ok_or("invalid escape")
    }

    /// Passes one or more digits, and returns their number.
    #[inline]
    fn digits(&mut self) -> Step<usize> {
        let count =
            self.input[self.at..].iter().take(NUMBER_BYTES_MAX + 1).take_while(|it| it.is_ascii_digit()).count();
        self.at += count;
        match count {
            0 => Err(self.byte().map_or(END_IN_VALUE, |_| INVALID_NUMBER)),
            1..=NUMBER_BYTES_MAX => Ok(count),
            _ => Err("number has more than 1024 digits"),
        }
    }

    fn number(&mut self, floats: Option<FloatType>) -> Step {
        /// An `f64` keeps any decimal number with this many digits.
        const EXACT_DIGITS: usize = 15;
        let start = self.at;
        self.at += usize::from(self.byte() == Some(b'-'));
        let first = self.at;
        let whole_digits = self.digits()?;
        if whole_digits > 1 && self.input[first] == b'0' {
            self.at = first + 1;
            return Err(INVALID_NUMBER);
        }
        let mut is_normal = whole_digits < 19 && (first == start || self.input[first] != b'0');
        if self.byte() == Some(b'.') {
            self.at += 1;
            let decimals = self.digits()?;
            is_normal = whole_digits + decimals <= EXACT_DIGITS
                && (decimals == 1 || self.input[self.at - 1] != b'0')
                && !self.input[first..].starts_with(b"0.00000");
        }
        if let Some(b'e' | b'E') = self.byte() {
            self.at += 1;
            self.at += usize::from(matches!(self.byte(), Some(b'+' | b'-')));
            is_normal = self.digits().map(|_| false)?;
        }
        if is_normal && floats.is_none() { Ok(()) } else { self.rewrite_number(start, floats) }
    }

    #[inline(never)]
    fn rewrite_number(&mut self, start: usize, floats: Option<FloatType>) -> Step {
        /// What it takes to convert a number and to print it, and to find the digits of a narrow one.
        const WORK: [usize; 2] = [4, 32];
        self.meter.stepper.spend(WORK[usize::from(floats.is_some())]);
        let input = &self.input[start..self.at];
        let number = Number::parse(input).ok_or("number out of range").inspect_err(|_| self.at -= 1)?;
        let number = floats.map_or(Some(number), |it| it.narrow(number.as_f64())).ok_or("value out of range for ")?;
        number.with_text(|text| (text != input).then(|| self.replace(start, text)));
        Ok(())
    }
}

#[inline]
fn has_repeats(hashes: &mut [u64], meter: &Meter<'_>) -> bool {
    if hashes.len() <= FEW_NAMES {
        return (1..hashes.len()).any(|at| hashes[..at].contains(&hashes[at]));
    }
    meter.stepper.sort(hashes, |a, b| {
        meter.stepper.spend(1);
        a.cmp(b)
    });
    hashes.windows(2).inspect(|_| meter.stepper.spend(1)).any(|pair| pair[0] == pair[1])
}
