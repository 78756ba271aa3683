//! Access to string values, with the type check that produces WRONGTYPE.

use bytes::Bytes;
use item::{Class, Record};
use keyspace::Source;
use l1::{Item, Stored, Value};
use protocol::Arg;

use crate::error::CommandError;

/// A stored string.
#[derive(Clone, Copy, Debug)]
pub struct Text<'a> {
    /// The value.
    pub bytes: &'a [u8],
    /// The value as a shared buffer, if it is large.
    pub large: Option<&'a Bytes>,
    /// The record, for the item's metadata.
    pub record: Record<'a>,
}

impl<'a> Text<'a> {
    /// The value, as the source of a command that may run in steps.
    #[inline]
    pub fn source(self) -> Source<'a> {
        self.large.map_or(Source::Bytes(self.bytes), Source::Large)
    }
}

/// An argument, as the source of a command that may run in steps.
#[inline]
pub fn source_of<'a>(arg: &Arg<'a>) -> Source<'a> {
    arg.as_large().map_or(Source::Bytes(arg.bytes()), Source::Large)
}

/// Converts an argument to a value to store. A large argument is shared instead of copied.
#[inline]
pub fn value_of(arg: Arg<'_>) -> Value<'_> {
    match arg.as_large() {
        Some(large) => Value::Large(large.clone()),
        None => Value::Inline(arg.bytes()),
    }
}

/// The result of a key lookup, as string commands use it.
pub trait Found<'a> {
    /// The string; `None` if the key does not exist.
    fn string(self) -> Result<Option<Text<'a>>, CommandError>;

    /// The bytes of the string; empty if the key does not exist.
    fn string_bytes(self) -> Result<&'a [u8], CommandError>
    where
        Self: Sized,
    {
        Ok(self.string()?.map_or(&[], |text| text.bytes))
    }
}

impl<'a> Found<'a> for Option<Item<'a>> {
    #[inline]
    fn string(self) -> Result<Option<Text<'a>>, CommandError> {
        let Some(Item { value, record, .. }) = self else { return Ok(None) };
        let (bytes, large) = match value {
            _ if record.kind().class() != Class::String => return Err(CommandError::WRONG_TYPE),
            Stored::Inline(bytes) => (bytes, None),
            Stored::Large(value) => (&value[..], Some(value)),
            Stored::Object(_) => return Err(CommandError::WRONG_TYPE),
        };
        Ok(Some(Text { bytes, large, record }))
    }
}
