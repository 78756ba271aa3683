//! Paths and values for the indexes of documents.

use std::borrow::Cow;

use interface::CommandError;
use keyspace::Stepper;

use crate::meter::Meter;
use crate::path::Path;
use crate::text::{Kind, Value, string};

/// A parsed path.
pub struct Selector(Path);

/// A value of a document.
#[derive(Clone, Copy)]
pub struct Selected<'a>(Value<'a>);

/// The content of a `Selected`.
#[allow(missing_docs, reason = "the names are those of JSON")]
pub enum Content<'a> {
    Null,
    Boolean(bool),
    Number(f64),
    String(Cow<'a, [u8]>),
    Array,
    Object,
}

impl Selector {
    /// Parses a path.
    ///
    /// # Errors
    /// The error of a JSON command with this path.
    pub fn parse(text: &[u8]) -> Result<Selector, CommandError> {
        Path::parse(text, &Meter::new(&Stepper::at_once(), text.len())).map(Selector)
    }

    /// Calls `each` with the values that it selects in a stored document.
    ///
    /// # Errors
    /// The path costs too much on this document.
    pub fn select(&self, document: &[u8], each: &mut dyn FnMut(Selected<'_>)) -> Result<(), CommandError> {
        let stepper = Stepper::at_once();
        let meter = Meter::new(&stepper, document.len());
        let root = Value::root(document, &meter);
        self.0.select(root)?.into_iter().for_each(|place| each(Selected(root.at(place))));
        Ok(())
    }
}

impl<'a> Selected<'a> {
    /// Its JSON text.
    pub fn text(self) -> &'a [u8] {
        self.0.bytes()
    }

    /// Its type, and the value of a scalar.
    pub fn content(self) -> Content<'a> {
        match self.0.kind() {
            Kind::Null => Content::Null,
            Kind::Boolean => Content::Boolean(self.0.is_true()),
            Kind::Number => Content::Number(self.0.number().as_f64()),
            Kind::String => Content::String(string::unquote(self.0.onward(), self.0.meter).fold(
                Cow::Borrowed(&[]),
                |whole, part| if whole.is_empty() { Cow::Borrowed(part) } else { append(whole, part) },
            )),
            Kind::Array => Content::Array,
            Kind::Object => Content::Object,
        }
    }

    /// The elements of an array.
    pub fn elements(self) -> impl Iterator<Item = Selected<'a>> {
        self.0.children().map(Selected)
    }
}

fn append<'a>(mut whole: Cow<'a, [u8]>, part: &[u8]) -> Cow<'a, [u8]> {
    whole.to_mut().extend_from_slice(part);
    whole
}
