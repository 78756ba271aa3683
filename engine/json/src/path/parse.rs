//! Parses paths. Spaces may stand between any two tokens.
//!
//! ```text
//!   segment     .name   .*   [selector]   .[selector]   ..name   ..*   ..[selector]
//!   selector    *   1,-2   start:end:step   'name',"name"   ?condition
//!   condition   term   term operator term   (condition)   condition && condition   condition || condition
//!   term        @segments   $segments   1.5   'text'   "text"   true   false   null
//! ```

use std::cmp::Ordering;

use interface::CommandError;

use super::{Condition, Operator, Path, Segment, Term, is_modern, is_root};
use crate::meter::{Meter, Result};
use crate::text::string;

pub(super) const PATH_BYTES_MAX: usize = 64 * 1024;
/// Of filters and parentheses.
const NESTING_MAX: usize = 32;

const OPERATORS: [(&str, Operator); 7] = [
    ("==", Operator::Equal),
    ("!=", Operator::NotEqual),
    ("=~", Operator::Matches),
    (">=", Operator::Order(Ordering::is_ge)),
    ("<=", Operator::Order(Ordering::is_le)),
    (">", Operator::Order(Ordering::is_gt)),
    ("<", Operator::Order(Ordering::is_lt)),
];

impl Path {
    pub fn parse(text: &[u8], meter: &Meter<'_>) -> Result<Path> {
        let is_modern = is_modern(text);
        if is_root(text) {
            return Ok(Path { is_modern, ..Path::default() });
        }
        meter.require(text.len() <= PATH_BYTES_MAX, "ERR the path is longer than 65536 bytes")?;
        let text = std::str::from_utf8(text).map_err(|_| CommandError::text("Couldn't parse as UTF-8 string"))?;
        let mut parser = Parser { rest: &text[usize::from(is_modern)..], nesting: 0, rooted: Vec::new(), meter };
        match parser.whole() {
            Ok(segments) => Ok(Path { is_modern, segments, rooted: parser.rooted }),
            Err(expected) => {
                let position = text.len() - parser.rest.len();
                Err(CommandError::new(format!("ERR invalid path at position {position}: expected {expected}")))
            }
        }
    }
}

/// The error says what was expected.
type Step<T> = std::result::Result<T, &'static str>;

struct Parser<'a> {
    rest: &'a str,
    nesting: usize,
    rooted: Vec<Vec<Segment>>,
    meter: &'a Meter<'a>,
}

impl<'a> Parser<'a> {
    fn whole(&mut self) -> Step<Vec<Segment>> {
        let segments = Some(self.segments()?).filter(|it| !it.is_empty() && self.peek().is_none());
        segments.ok_or("a name, '.' or '['")
    }

    /// The next byte that is not a space.
    fn peek(&mut self) -> Option<u8> {
        self.meter.scan(0);
        self.rest = self.rest.trim_start_matches(' ');
        self.rest.bytes().next()
    }

    /// Passes a token if it is next.
    fn take(&mut self, token: &str) -> bool {
        self.peek();
        self.rest.strip_prefix(token).map(|rest| self.rest = rest).is_some()
    }

    fn take_while(&mut self, is_part: impl Fn(u8) -> bool) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(self.rest.bytes().take_while(|byte| is_part(*byte)).count());
        taken
    }

    /// One or more items with `separator` between them.
    fn list<T>(&mut self, separator: &str, item: fn(&mut Self) -> Step<T>) -> Step<Vec<T>> {
        let mut items = vec![item(self)?];
        while self.take(separator) {
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// The first segment needs no dot.
    fn segments(&mut self) -> Step<Vec<Segment>> {
        let mut segments = Vec::from_iter(self.name_or_wildcard());
        loop {
            let is_descent = self.take("..");
            let has_dot = is_descent || self.take(".");
            segments.extend(is_descent.then_some(Segment::Descendants));
            if self.take("[") {
                segments.push(self.selector()?);
                self.take("]").then_some(()).ok_or("']'")?;
            } else if has_dot {
                segments.push(self.name_or_wildcard().ok_or("a name, '*' or '['")?);
            } else {
                return Ok(segments);
            }
        }
    }

    fn name_or_wildcard(&mut self) -> Option<Segment> {
        if self.take("*") {
            return Some(Segment::Children);
        }
        let name = self.take_while(|it| it.is_ascii_alphanumeric() || !it.is_ascii() || b"-_`~+#%$^/:".contains(&it));
        (!name.is_empty()).then(|| Segment::Names(vec![[b"\"", name.as_bytes(), b"\""].concat()]))
    }

    fn selector(&mut self) -> Step<Segment> {
        if self.take("*") {
            return Ok(Segment::Children);
        }
        if self.take("?") {
            return self.condition().map(Segment::Filter);
        }
        let mut indexes = match self.peek() {
            Some(b'"' | b'\'') => return self.list(",", Self::string).map(Segment::Names),
            Some(b':') => vec![0],
            _ => self.list(",", |it| it.integer().ok_or("an index, a slice, a quoted name, '*' or '?'"))?,
        };
        if indexes.len() > 1 || !self.take(":") {
            return Ok(Segment::Indexes(indexes));
        }
        let (start, end) = (indexes.remove(0), self.integer().unwrap_or(i64::MAX));
        let step = self.take(":").then(|| self.integer()).flatten().unwrap_or(1);
        Ok(Segment::Slice {
            start,
            end,
            step: usize::try_from(step).ok().filter(|it| *it > 0).ok_or("a positive step")?,
        })
    }

    /// The text of an integer without leading zeroes, if one is next.
    fn integer_text(&mut self) -> Option<&'a str> {
        let sign_bytes = usize::from(self.peek()? == b'-');
        let digits = self.rest[sign_bytes..].bytes().take_while(u8::is_ascii_digit).count();
        let digits = if self.rest[sign_bytes..].starts_with('0') { 1 } else { Some(digits).filter(|it| *it > 0)? };
        let text;
        (text, self.rest) = self.rest.split_at(sign_bytes + digits);
        Some(text)
    }

    fn integer(&mut self) -> Option<i64> {
        self.integer_text().map(|text| text.parse().unwrap_or(if text.starts_with('-') { i64::MIN } else { i64::MAX }))
    }

    /// A string in normal form. A backslash escapes only itself and the string's own quote.
    fn string(&mut self) -> Step<Vec<u8>> {
        let quote = self.peek().filter(|it| b"\"'".contains(it)).ok_or("a quoted name")?;
        let (mut content, mut quoted) = (Vec::new(), Vec::new());
        loop {
            self.rest = &self.rest[1..];
            content.extend_from_slice(self.take_while(|byte| byte != quote && byte != b'\\').as_bytes());
            match *self.rest.as_bytes() {
                [b'\\', escaped, ..] if escaped == quote || escaped == b'\\' => content.push(escaped),
                [b'\\', ..] => return Err("a quote or backslash after the backslash"),
                [] => return Err("a closing quote"),
                _ => break self.rest = &self.rest[1..],
            }
            self.rest = &self.rest[1..];
        }
        string::quote(&content, &mut quoted, self.meter);
        Ok(quoted)
    }

    fn condition(&mut self) -> Step<Condition> {
        self.nesting += 1;
        if self.nesting > NESTING_MAX {
            return Err("at most 32 levels of filters and parentheses");
        }
        let any = self.list("||", |it| it.list("&&", Self::comparison).map(Condition::All))?;
        self.nesting -= 1;
        Ok(Condition::Any(any))
    }

    fn comparison(&mut self) -> Step<Condition> {
        if self.take("(") {
            let condition = self.condition()?;
            return self.take(")").then_some(condition).ok_or("')'");
        }
        let left = self.term()?;
        Ok(match OPERATORS.into_iter().find(|(token, _)| self.take(token)) {
            Some((_, operator)) => Condition::Compare(left, operator, self.term()?),
            None => Condition::Exists(left),
        })
    }

    fn term(&mut self) -> Step<Term> {
        if self.take("@") {
            return self.segments().map(Term::Current);
        }
        if self.take("$") {
            let segments = self.segments()?;
            self.rooted.push(segments);
            return Ok(Term::Rooted(self.rooted.len() - 1));
        }
        if let Some(b'"' | b'\'') = self.peek() {
            return self.string().map(Term::Literal);
        }
        if let Some(word) = ["true", "false", "null"].into_iter().find(|word| self.take(word)) {
            return Ok(Term::Literal(word.into()));
        }
        let mut number = Vec::from(self.integer_text().ok_or("'@', '$' or a literal")?);
        if let [b'.', b'0'..=b'9', ..] = self.rest.as_bytes() {
            self.rest = &self.rest[1..];
            number.extend([b".", self.take_while(|byte| byte.is_ascii_digit()).as_bytes()].concat());
        }
        Ok(Term::Literal(number))
    }
}
