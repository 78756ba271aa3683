//! Reads values from a hash or a JSON document, for an index and for a result.

use bytes::Bytes;
use json::{Content, Selected};
use keyspace::{Element, Elements, Type};
use l1::{Item, Stored};

use crate::args::{self, Args, Result};
use crate::schema::{Field, Kind, Locator, Schema};
use crate::value::{Fields, Value};

/// The most arguments of RETURN or LOAD.
pub const LOADS_MAX: usize = 1024;

/// The value of a document.
#[derive(Clone, Copy)]
pub enum Source<'a> {
    Hash(Elements<'a>),
    /// The text, and its allocation if it has one.
    Json(&'a [u8], Option<&'a Bytes>),
}

/// One value of an indexed field.
pub enum Scalar<'a> {
    Bytes(&'a [u8]),
    Number(f64),
}

/// A value to return.
#[derive(Clone)]
pub struct Load {
    pub name: Bytes,
    /// `None` for the key.
    pub locator: Option<Locator>,
    pub is_numeric: bool,
}

impl Load {
    pub fn of_field(field: &Field) -> Load {
        let is_numeric = matches!(field.kind, Kind::Numeric);
        Load { name: field.name.clone(), locator: Some(field.locator.clone()), is_numeric }
    }
}

/// Parses the list of RETURN or LOAD. A name that is neither a field nor a valid path has no value in any document.
pub fn parse_loads(schema: &Schema, mut names: Args<'_>) -> Result<Vec<Load>> {
    let mut loads = Vec::new();
    while let Some(name) = names.next() {
        let name = name.strip_prefix(b"@").unwrap_or(name);
        let alias = Bytes::copy_from_slice(if names.take("AS") { names.value("AS")? } else { name });
        let (locator, is_numeric) = match schema.field(name) {
            Some((_, field)) => (Some(field.locator.clone()), matches!(field.kind, Kind::Numeric)),
            None if name == b"__key" => (None, false),
            None if schema.is_json() && !name.starts_with(b"$") => {
                (Some(Locator { text: alias.clone(), path: None }), false)
            }
            None => (Some(schema.locator(name)?), false),
        };
        loads.push(Load { name: alias, locator, is_numeric });
    }
    Ok(loads)
}

impl<'a> Source<'a> {
    /// `None` unless the item has this type.
    pub fn of(item: &Item<'a>, kind: Type) -> Option<Source<'a>> {
        if kind == Type::Hash {
            return Elements::of(item, kind).map(Source::Hash);
        }
        let large = if let Stored::Large(bytes) = item.value { Some(bytes) } else { None };
        (Type::of(item) == Some(kind)).then(|| Source::Json(keyspace::Source::of_module(item.value).flat(), large))
    }

    /// Calls `each` with the values of a field. A vector of a JSON document is given in its binary form.
    ///
    /// # Errors
    /// Why the document cannot be indexed.
    pub fn scalars(self, field: &Field, each: &mut dyn FnMut(Scalar<'_>) -> Result<()>) -> Result<()> {
        match (self, &field.locator.path) {
            (Source::Hash(hash), _) => {
                hash.get(&field.locator.text, 0).map_or(Ok(()), |it| each(Scalar::Bytes(it.value)))
            }
            (Source::Json(text, _), Some(path)) => {
                let mut result = Ok(());
                path.select(text, &mut |value| {
                    if result.is_ok() {
                        result = json_scalars(value, &field.kind, true, each);
                    }
                })?;
                result
            }
            (Source::Json(..), None) => Ok(()),
        }
    }

    /// The value at a place as a client gets it, which for JSON is the first.
    pub fn value(self, locator: &Locator, is_numeric: bool, now_ms: u64) -> Result<Option<Value>> {
        let mut found = None;
        match (self, &locator.path) {
            (Source::Hash(hash), _) => {
                let number = |field: &Element<'_>| is_numeric.then(|| args::number(field.value))?.map(Value::Number);
                found = hash.get(&locator.text, now_ms).map(|field| number(&field).unwrap_or_else(|| text_of(&field)));
            }
            (Source::Json(text, large), Some(path)) => path.select(text, &mut |value| {
                found.get_or_insert_with(|| match value.content() {
                    Content::Null => Value::Null,
                    Content::Boolean(is_true) => Value::Number(u8::from(is_true).into()),
                    // The text of a number is exact, and `Value::Number` prints only twelve digits.
                    Content::Number(number) if is_numeric || prints_exactly(number, value.text()) => {
                        Value::Number(number)
                    }
                    Content::String(string) => Value::text(&string),
                    Content::Number(_) | Content::Array | Content::Object => part_of(large, value.text()),
                });
            })?,
            (Source::Json(..), None) => {}
        }
        Ok(found)
    }

    /// An estimate of the work of finding this many values.
    pub fn load_work(self, count: usize) -> usize {
        count * if let Source::Json(text, _) = self { 1 + text.len() / 64 } else { 1 }
    }

    /// Adds values to `fields`: those of `loads`, and with `loads_all` the whole document.
    pub fn load(self, key: &[u8], (loads, loads_all): (&[Load], bool), now_ms: u64, fields: &mut Fields) -> Result<()> {
        for Load { name, locator, is_numeric } in loads {
            let value = match locator {
                Some(locator) => self.value(locator, *is_numeric, now_ms)?,
                None => Some(Value::text(key)),
            };
            value.into_iter().for_each(|value| fields.set(name, value));
        }
        let given = fields.0.len();
        let mut add = |name: &[u8], value: Value| {
            if fields.0[..given].iter().all(|(own, _)| own != name) {
                fields.0.push((Bytes::copy_from_slice(name), value));
            }
        };
        match self {
            _ if !loads_all => {}
            Source::Hash(hash) => hash.each(now_ms, |field| add(field.name, text_of(&field))),
            Source::Json(text, large) => add(b"$", part_of(large, text)),
        }
        Ok(())
    }
}

fn prints_exactly(number: f64, text: &[u8]) -> bool {
    let printed = crate::value::format_number(number);
    printed.as_bytes() == text.strip_suffix(b".0").unwrap_or(text)
}

fn text_of(field: &Element<'_>) -> Value {
    part_of(field.large.filter(|large| large.len() == field.value.len()), field.value)
}

/// A part of an allocation by reference if it is most of it, and otherwise a copy.
fn part_of(large: Option<&Bytes>, part: &[u8]) -> Value {
    match large.filter(|large| part.len() > large.len() / 2) {
        Some(large) if large.len() == part.len() => Value::Text(large.clone()),
        Some(large) => Value::Text(large.slice_ref(part)),
        None => Value::text(part),
    }
}

fn json_scalars(
    value: Selected<'_>,
    kind: &Kind,
    is_outermost: bool,
    each: &mut dyn FnMut(Scalar<'_>) -> Result<()>,
) -> Result<()> {
    match (value.content(), kind) {
        (Content::Null, _) => Ok(()),
        (Content::String(string), Kind::Text { .. } | Kind::Tag { .. }) => each(Scalar::Bytes(&string)),
        (Content::Boolean(_), Kind::Tag { .. }) => each(Scalar::Bytes(value.text())),
        (Content::Number(number), Kind::Numeric) => each(Scalar::Number(number)),
        (Content::Array, Kind::Vector { space, .. }) => {
            let mut bytes = Vec::with_capacity(space.vector_bytes());
            for element in value.elements().take(space.dimensions + 1) {
                let Content::Number(number) = element.content() else {
                    return args::fail("Invalid vector: its elements must be numbers".into());
                };
                space.element.encode(number, &mut bytes);
            }
            each(Scalar::Bytes(&bytes))
        }
        (Content::Array, _) if is_outermost => value.elements().try_for_each(|it| json_scalars(it, kind, false, each)),
        _ => args::fail(format!("Invalid JSON type for this field: {}", args::quoted(value.text()))),
    }
}
