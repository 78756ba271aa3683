//! Converts encoded replies to Lua values, and a script's return value to a reply.
//!
//! ```text
//! :1 -> 1    $.. -> string    $-1 -> false    +OK -> { ok = "OK" }    -ERR x -> { err = "ERR x" }    *.. -> { .. }
//! ```
//! With RESP3 there are `nil`, booleans, `{ double = }`, `{ map = }`, `{ set = }`, `{ big_number = }` and
//! `{ verbatim_string = }` besides.

use lua::{Result, Table, Value};
use protocol::{Reply, Version};

use crate::instruction::{Ending, Failure};
use crate::natives::{self, Lua, Output, push_tagged};

/// Maximum nesting depth of a script's return value.
const DEPTH_MAX: usize = 1000;

/// Room for a number, or for the header and the line ends of any other element.
const FRAMING_BYTES_MAX: usize = 64;

/// Parses a command's reply into Lua values. The input comes from our own encoder, so it is trusted.
pub(crate) struct Reader<'a> {
    pub input: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Pushes the next value.
    pub fn push(&mut self, lua: &mut Lua<'_, '_>) -> Result<()> {
        let (kind, line) = self.line();
        match kind {
            b':' => lua.push_number(integer(line) as f64),
            b'$' | b'*' if line == b"-1" => lua.push_boolean(false),
            b'$' => lua.push_string(self.text(integer(line))),
            b'*' | b'>' => self.elements(lua, integer(line) as usize),
            b'+' => push_tagged(lua, "ok", line),
            b'-' => push_tagged(lua, "err", line),
            b'_' => lua.push_nil(),
            b'#' => lua.push_boolean(line == b"t"),
            b',' => wrapped(lua, "double", |lua| lua.push_number(double(line))),
            b'(' => push_tagged(lua, "big_number", line),
            b'=' => wrapped(lua, "verbatim_string", |lua| {
                let text = self.text(integer(line));
                push_tagged(lua, "format", &text[..3])?;
                lua.set_field("string", |lua| lua.push_string(&text[4..]))
            }),
            b'%' => wrapped(lua, "map", |lua| self.entries(lua, integer(line) as usize, true)),
            b'~' => wrapped(lua, "set", |lua| self.entries(lua, integer(line) as usize, false)),
            // Scripts do not see attributes.
            b'|' => {
                self.elements(lua, 2 * integer(line) as usize)?;
                lua.pop(1);
                self.push(lua)
            }
            other => unreachable!("the encoder writes no {other}"),
        }
    }

    fn elements(&mut self, lua: &mut Lua<'_, '_>, count: usize) -> Result<()> {
        lua.push_table(count, 0)?;
        for index in 1..=count {
            self.push(lua)?;
            lua.set_element(index)?;
        }
        Ok(())
    }

    /// Pushes a map, or a set as a table whose values are `true`.
    fn entries(&mut self, lua: &mut Lua<'_, '_>, count: usize, has_values: bool) -> Result<()> {
        lua.push_table(0, count)?;
        for _ in 0..count {
            self.push(lua)?;
            if has_values { self.push(lua) } else { lua.push_boolean(true) }?;
            lua.set_entry()?;
        }
        Ok(())
    }

    /// The kind of the next element and the rest of its line.
    fn line(&mut self) -> (u8, &'a [u8]) {
        let end = self.input.iter().position(|byte| *byte == b'\r').expect("a reply is whole");
        let (line, rest) = self.input.split_at(end);
        self.input = &rest[2..];
        (line[0], &line[1..])
    }

    fn text(&mut self, length: i64) -> &'a [u8] {
        let (text, rest) = self.input.split_at(length as usize);
        self.input = &rest[2..];
        text
    }
}

fn integer(digits: &[u8]) -> i64 {
    let (is_negative, digits) = digits.strip_prefix(b"-").map_or((false, digits), |digits| (true, digits));
    let value = digits.iter().fold(0_i64, |value, digit| value.wrapping_mul(10).wrapping_sub(i64::from(digit - b'0')));
    if is_negative { value } else { value.wrapping_neg() }
}

fn double(text: &[u8]) -> f64 {
    std::str::from_utf8(text).ok().and_then(|text| text.parse().ok()).unwrap_or(f64::NAN)
}

/// Pushes a table whose only entry is `field`.
fn wrapped<'f, 'v>(
    lua: &mut Lua<'f, 'v>,
    field: &str,
    push: impl FnOnce(&mut Lua<'f, 'v>) -> Result<()>,
) -> Result<()> {
    lua.push_table(0, 1)?;
    lua.set_field(field, push)
}

/// Encodes the top value, which a script has returned, in the caller's RESP version, unless it is an error.
pub(crate) fn write(lua: &mut Lua<'_, '_>, version: Version) -> Result<Ending> {
    if let Value::Table(table) = lua.top()
        && let Value::String(_) = table.field("err")
    {
        return Ok(Ending::Failed(Failure::of(lua.top())));
    }
    let context = lua.host();
    let writer = Writer { version, script_version: context.version() };
    natives::fill(lua, &mut context.exchange.reply.borrow_mut(), |lua, out| writer.value(out, lua.top(), 0))?;
    Ok(Ending::Reply)
}

struct Writer {
    version: Version,
    /// The RESP version that the script selected, which decides how booleans convert.
    script_version: Version,
}

impl Writer {
    /// Writes one element, whose payload has `bytes`.
    #[inline]
    fn reply(&self, out: &mut Output<'_, '_>, bytes: usize, write: impl FnOnce(&mut Reply<'_>)) -> Result<()> {
        let mut splices = Vec::new();
        write(&mut Reply::new(out.reserve(bytes + FRAMING_BYTES_MAX)?, &mut splices, self.version));
        debug_assert!(splices.is_empty(), "all is copied");
        Ok(())
    }

    fn value(&self, out: &mut Output<'_, '_>, value: Value<'_>, depth: usize) -> Result<()> {
        match value {
            Value::String(text) => self.reply(out, text.len(), |reply| reply.bulk(text)),
            // Truncate, as a C cast to an integer does.
            Value::Number(number) => self.reply(out, 0, |reply| reply.integer(number as i64)),
            Value::Boolean(value) if self.script_version == Version::Resp3 => {
                self.reply(out, 0, |reply| reply.boolean(value))
            }
            Value::Boolean(true) => self.reply(out, 0, |reply| reply.integer(1)),
            Value::Table(_) if depth >= DEPTH_MAX => line(out, b"-", b"ERR reached lua stack limit"),
            Value::Table(table) => self.table(out, table, depth + 1),
            _ => self.reply(out, 0, |reply| reply.null()),
        }
    }

    fn table(&self, out: &mut Output<'_, '_>, table: Table<'_>, depth: usize) -> Result<()> {
        if let Value::String(text) = table.field("err") {
            return line(out, b"-", natives::message(text).as_bytes());
        }
        if let Value::String(text) = table.field("ok") {
            return line(out, b"+", text);
        }
        if let Value::Number(number) = table.field("double") {
            return self.reply(out, 0, |reply| reply.double(number));
        }
        if let Value::String(digits) = table.field("big_number") {
            return match self.version {
                Version::Resp2 => line(out, format!("${}\r\n", digits.len()).as_bytes(), digits),
                Version::Resp3 => line(out, b"(", digits),
            };
        }
        if let Value::Table(verbatim) = table.field("verbatim_string")
            && let (Value::String(format), Value::String(text)) = (verbatim.field("format"), verbatim.field("string"))
        {
            return self.verbatim(out, format, text);
        }
        if let Value::Table(map) = table.field("map") {
            self.reply(out, 0, |reply| reply.map(map.entries().count()))?;
            return map.entries().flat_map(<[_; 2]>::from).try_for_each(|value| self.value(out, value, depth));
        }
        if let Value::Table(set) = table.field("set") {
            self.reply(out, 0, |reply| reply.set(set.entries().count()))?;
            return set.entries().try_for_each(|(element, _)| self.value(out, element, depth));
        }
        let count = (1..).take_while(|index| !matches!(table.element(*index), Value::Nil)).count();
        self.reply(out, 0, |reply| reply.array(count))?;
        (1..=count).try_for_each(|index| self.value(out, table.element(index), depth))
    }

    fn verbatim(&self, out: &mut Output<'_, '_>, format: &[u8], text: &[u8]) -> Result<()> {
        if self.version == Version::Resp2 {
            return self.reply(out, text.len(), |reply| reply.bulk(text));
        }
        // The format is always three characters, whatever the script gave.
        let format: Vec<u8> = format.iter().copied().chain(*b"   ").take(3).collect();
        let header = format!("={}\r\n", format.len() + 1 + text.len());
        [header.as_bytes(), &format, b":", text, b"\r\n"].iter().try_for_each(|part| out.put(part))
    }
}

/// Writes `header`, and `text` as one line: its line breaks become spaces.
fn line(out: &mut Output<'_, '_>, header: &[u8], text: &[u8]) -> Result<()> {
    out.put(header)?;
    out.reserve(text.len())?.extend(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }));
    out.put(b"\r\n")
}

impl Failure {
    /// Describes an error that a script raised or returned.
    pub(crate) fn of(error: Value<'_>) -> Failure {
        let (text, is_counted) = match error {
            Value::Table(table) => {
                let text = if let Value::String(text) = table.field("err") { text } else { b"ERR unknown error" };
                let mark = table.field("ignore_error_stats_update");
                (natives::message(text), !matches!(mark, Value::Nil | Value::Boolean(false)))
            }
            Value::Boolean(value) => (format!("ERR {value}"), false),
            other => {
                let text = natives::text_of(other).unwrap_or(other.type_name().as_bytes().into());
                (format!("ERR {}", natives::message(&text)), false)
            }
        };
        Failure { text, place: None, is_counted }
    }
}
