//! Writes values to replies: as JSON text, which may be indented, or as RESP.

use interface::CommandError;
use interface::steps::Output;

use crate::meter::{Meter, Result, SCANNED_AT_ONCE};
use crate::text::{Kind, Place, Value, string};

/// The longest text in a reply.
const REPLY_BYTES_MAX: usize = 2 << 30;

/// Takes the next part of a string.
type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<()>;

/// Call after each part of a reply.
#[inline]
pub fn check(out: &mut Output<'_, '_>) -> Result<()> {
    out.stepper.spend(1);
    out.check(CommandError::TOO_MANY_ELEMENTS)
}

/// Fails if it costs too much to write these values. Call it before the reply begins.
pub fn check_cost(root: Value<'_>, places: &[Place]) -> Result<()> {
    places.iter().try_for_each(|place| {
        root.at(*place).bytes();
        root.meter.check()
    })
}

/// Writes a bulk string of known length.
fn bulk(out: &mut Output<'_, '_>, length: usize, write: impl FnOnce(Sink<'_>) -> Result<()>) -> Result<()> {
    out.begin_bulk(length);
    write(&mut |text| {
        text.chunks(SCANNED_AT_ONCE).try_for_each(|part| {
            out.raw(part);
            check(out)
        })
    })?;
    out.end_bulk();
    check(out)
}

/// Writes the content of the string that `quoted` begins with.
pub fn content(out: &mut Output<'_, '_>, quoted: &[u8], meter: &Meter<'_>) -> Result<()> {
    bulk(out, string::length(quoted, meter), |sink| string::unquote(quoted, meter).try_for_each(sink))
}

/// The whitespace that JSON.GET adds.
#[derive(Clone, Copy, Default)]
pub struct Style<'a> {
    pub indent: &'a [u8],
    pub newline: &'a [u8],
    pub space: &'a [u8],
}

/// Passes JSON text to a sink, in parts that each consist of whole tokens.
pub type Source<'a> = &'a dyn Fn(Sink<'_>) -> Result<()>;

impl Style<'_> {
    /// The length of a text in this style.
    pub fn measure(self, source: Source<'_>, meter: &Meter<'_>) -> Result<usize> {
        let mut length = 0;
        self.print(source, meter, &mut |part| {
            length += part.len();
            meter.scan(0);
            meter.check().and(meter.require(length <= REPLY_BYTES_MAX, "ERR the reply would exceed 2 GiB"))
        })?;
        Ok(length)
    }

    /// Writes a text whose length `measure` has returned, as a bulk string.
    pub fn write(self, out: &mut Output<'_, '_>, length: usize, source: Source<'_>, meter: &Meter<'_>) -> Result<()> {
        bulk(out, length, |sink| self.print(source, meter, sink))
    }

    /// Writes a text as a bulk string, inside a reply that has begun and so cannot fail for its cost.
    pub fn write_inner(self, out: &mut Output<'_, '_>, source: Source<'_>) -> Result<()> {
        let meter = Meter::unlimited(out.stepper);
        self.write(out, self.measure(source, &meter)?, source, &meter)
    }

    fn print(self, source: Source<'_>, meter: &Meter<'_>, sink: Sink<'_>) -> Result<()> {
        if [self.indent, self.newline, self.space].iter().all(|it| it.is_empty()) {
            return source(sink);
        }
        let mut depth = 0;
        source(&mut |mut text| {
            while !text.is_empty() {
                let length = match text {
                    [b'[', b']', ..] | [b'{', b'}', ..] => 2,
                    [b'"', ..] => string::end(text, 0, meter),
                    _ => text.iter().take_while(|it| !b"[]{},:".contains(it)).count().max(1),
                };
                meter.scan(length.min(SCANNED_AT_ONCE));
                self.print_token(text.split_off(..length).unwrap_or_default(), &mut depth, sink)?;
            }
            Ok(())
        })
    }

    fn print_token(self, token: &[u8], depth: &mut usize, sink: Sink<'_>) -> Result<()> {
        let is_closing = matches!(token, b"]" | b"}");
        *depth = *depth + usize::from(matches!(token, b"[" | b"{")) - usize::from(is_closing);
        sink(if is_closing { b"" } else { token })?;
        match token {
            b":" => sink(self.space),
            b"[" | b"{" | b"," | b"]" | b"}" => {
                sink(self.newline)?;
                (0..if self.indent.is_empty() { 0 } else { *depth }).try_for_each(|_| sink(self.indent))?;
                sink(if is_closing { token } else { b"" })
            }
            _ => Ok(()),
        }
    }
}

/// Passes the text of an array with these elements to a sink.
pub fn array<'a>(elements: impl Iterator<Item = &'a [u8]>, sink: Sink<'_>) -> Result<()> {
    let mut is_empty = true;
    for element in elements {
        sink(if std::mem::take(&mut is_empty) { b"[" } else { b"," })?;
        sink(element)?;
    }
    sink(if is_empty { b"[]" } else { b"]" })
}

/// How a value becomes RESP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// As JSON text.
    Text,
    /// `FORMAT EXPAND1`: null, booleans and numbers as RESP3, and anything else as JSON text.
    Scalars,
    /// `FORMAT EXPAND`: as RESP3.
    Expanded,
    /// That of JSON.RESP, in which the first element of an array tells an array from an object.
    Tagged,
}

impl Form {
    pub fn write(self, out: &mut Output<'_, '_>, value: Value<'_>, style: Style<'_>) -> Result<()> {
        let kind = value.kind();
        match (self, kind) {
            (Form::Text, _) | (Form::Scalars, Kind::String | Kind::Array | Kind::Object) => {
                let text = value.bytes();
                style.write_inner(out, &|sink| sink(text))?;
            }
            (_, Kind::Null) => out.null(),
            (Form::Tagged, Kind::Boolean) => out.simple(if value.is_true() { "true" } else { "false" }),
            (_, Kind::Boolean) => out.boolean(value.is_true()),
            (_, Kind::Number) => match value.number().as_i64() {
                Some(integer) => out.integer(integer),
                None => out.double(value.number().as_f64()),
            },
            (_, Kind::String) => content(out, value.onward(), value.meter)?,
            (_, Kind::Array | Kind::Object) => {
                let is_object = kind == Kind::Object;
                match (self, is_object) {
                    (Form::Tagged, _) => {
                        out.array(1 + value.len() * if is_object { 2 } else { 1 });
                        out.simple(if is_object { "{" } else { "[" });
                    }
                    (_, true) => out.map(value.len()),
                    (_, false) => out.array(value.len()),
                }
                for child in value.children() {
                    is_object.then(|| content(out, child.name(), value.meter)).transpose()?;
                    self.write(out, child, style)?;
                }
            }
        }
        check(out)
    }
}
