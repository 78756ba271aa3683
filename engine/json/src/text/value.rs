//! Navigates text in normal form. A value is a position, and its end is found only when it is needed.

use super::{Number, string};
use crate::meter::{Meter, SCANNED_AT_ONCE};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

/// Where a value is in its text.
#[derive(Clone, Copy, Debug, Default)]
pub struct Place {
    /// The offset of its name in an object, or else `start`.
    pub member: u32,
    pub start: u32,
    /// The number of arrays and objects around it.
    pub depth: u32,
}

#[derive(Clone, Copy)]
pub struct Value<'a> {
    /// The whole document.
    pub text: &'a [u8],
    pub meter: &'a Meter<'a>,
    pub place: Place,
}

impl<'a> Value<'a> {
    #[inline]
    pub fn root(text: &'a [u8], meter: &'a Meter<'a>) -> Value<'a> {
        Value { text, meter, place: Place::default() }
    }

    /// Another value of the same document.
    #[inline]
    pub fn at(self, place: Place) -> Value<'a> {
        Value { place, ..self }
    }

    #[inline]
    pub fn start(self) -> usize {
        self.place.start as usize
    }

    /// The text from its start to the end of the document.
    #[inline]
    pub fn onward(self) -> &'a [u8] {
        &self.text[self.start()..]
    }

    #[inline]
    pub fn kind(self) -> Kind {
        match self.text[self.start()] {
            b'n' => Kind::Null,
            b't' | b'f' => Kind::Boolean,
            b'"' => Kind::String,
            b'[' => Kind::Array,
            b'{' => Kind::Object,
            _ => Kind::Number,
        }
    }

    pub fn is_true(self) -> bool {
        self.text[self.start()] == b't'
    }

    /// True for an array or object without children.
    pub fn is_empty(self) -> bool {
        matches!(self.onward(), [b'[', b']', ..] | [b'{', b'}', ..])
    }

    /// The offset after it.
    pub fn end(self) -> usize {
        let Value { text, meter, .. } = self;
        let (mut at, mut counted, mut depth) = (self.start(), self.start(), 0);
        match self.kind() {
            _ if at == 0 => return text.len(),
            Kind::String => at = string::end(text, at, meter),
            Kind::Null | Kind::Boolean | Kind::Number => {
                at += text[at..].iter().take_while(|it| !matches!(it, b',' | b']' | b'}')).count();
            }
            Kind::Array | Kind::Object => loop {
                match text[at] {
                    b'"' => at = string::end(text, at, meter) - 1,
                    b'[' | b'{' => depth += 1,
                    b']' | b'}' if depth == 1 => break at += 1,
                    b']' | b'}' => depth -= 1,
                    _ => {}
                }
                at += 1;
                if at - counted >= SCANNED_AT_ONCE {
                    meter.scan((at - std::mem::replace(&mut counted, at)).min(2 * SCANNED_AT_ONCE));
                }
            },
        }
        meter.scan((at - counted).min(SCANNED_AT_ONCE));
        at
    }

    pub fn bytes(self) -> &'a [u8] {
        &self.text[self.start()..self.end()]
    }

    /// The name of a member, with its quotes.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        &self.text[self.place.member as usize..self.start() - 1]
    }

    /// The value of a number.
    pub fn number(self) -> Number {
        // Only the literal of a filter can be too large.
        Number::parse(self.bytes()).unwrap_or(Number::Float(f64::NAN))
    }

    /// The elements of an array, or the members of an object. Any other value has none.
    #[inline]
    pub fn children(self) -> impl Iterator<Item = Value<'a>> {
        let (kind, mut previous) = (self.kind(), None::<Value<'a>>);
        let mut has_ended = !matches!(kind, Kind::Array | Kind::Object);
        std::iter::from_fn(move || {
            let at = (!has_ended).then(|| previous.map_or(self.start() + 1, Value::end))?;
            has_ended = matches!(self.text[at], b']' | b'}');
            let member = (!has_ended).then_some(at + usize::from(previous.is_some()))?;
            let start = if kind == Kind::Object { string::end(self.text, member, self.meter) + 1 } else { member };
            self.meter.scan((start - member).min(SCANNED_AT_ONCE));
            previous = Some(self.at(Place { member: member as u32, start: start as u32, depth: self.place.depth + 1 }));
            previous
        })
    }

    /// The number of its children.
    pub fn len(self) -> usize {
        self.children().count()
    }

    /// The member with this quoted name, if this is an object.
    pub fn member(self, name: &[u8]) -> Option<Value<'a>> {
        (self.kind() == Kind::Object).then(|| self.children().find(|child| child.name() == name))?
    }
}
