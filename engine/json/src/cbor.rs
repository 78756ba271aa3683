//! Converts the CBOR (RFC 8949) that Redis 8.8 stores documents in to JSON text.
//!
//! Redis writes only definite lengths, and an array of numbers of one type as a typed array (RFC 8746).

use crate::meter::Meter;
use crate::text::{DEPTH_MAX, FloatType, Number, string};

/// The text of one value, which has yet to be parsed, or `None` if the bytes are invalid.
pub fn to_text(bytes: &[u8], meter: &Meter<'_>) -> Option<Vec<u8>> {
    let mut converter = Converter { rest: bytes, text: Vec::new(), meter };
    converter.value(0)?;
    converter.rest.is_empty().then_some(converter.text)
}

mod major {
    pub const UNSIGNED: u8 = 0;
    pub const NEGATIVE: u8 = 1;
    pub const BYTES: u8 = 2;
    pub const TEXT: u8 = 3;
    pub const ARRAY: u8 = 4;
    pub const MAP: u8 = 5;
    pub const TAG: u8 = 6;
    pub const SIMPLE: u8 = 7;
}

#[derive(Clone, Copy)]
enum Element {
    Unsigned,
    Signed,
    Float(FloatType),
}

/// The type and the width of the little-endian elements that a tag announces.
fn typed_array(tag: u64) -> Option<(Element, usize)> {
    Some(match tag {
        64 | 69..=71 => (Element::Unsigned, 1 << (tag & 3)),
        72 | 77..=79 => (Element::Signed, 1 << (tag & 3)),
        84 => (Element::Float(FloatType::F16), 2),
        85 => (Element::Float(FloatType::F32), 4),
        86 => (Element::Float(FloatType::F64), 8),
        0x1_0000 => (Element::Float(FloatType::BF16), 2),
        _ => return None,
    })
}

struct Converter<'a> {
    rest: &'a [u8],
    text: Vec<u8>,
    meter: &'a Meter<'a>,
}

impl<'a> Converter<'a> {
    fn take(&mut self, count: u64) -> Option<&'a [u8]> {
        self.rest.split_off(..usize::try_from(count).ok()?)
    }

    /// The major type, the argument, and how many bytes that takes after the first.
    fn head(&mut self) -> Option<(u8, u64, u8)> {
        let first = *self.rest.split_off_first()?;
        let width = match first & 31 {
            small @ ..24 => return Some((first >> 5, small.into(), 0)),
            code @ 24..28 => 1 << (code - 24),
            _ => return None,
        };
        Some((first >> 5, self.take(width.into())?.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)), width))
    }

    fn write(&mut self, text: &[u8]) {
        self.meter.append(&mut self.text, text);
    }

    /// Writes null for a number that JSON lacks.
    fn number(&mut self, number: Option<Number>) {
        match number.filter(|it| it.as_f64().is_finite()) {
            Some(number) => number.with_text(|text| self.write(text)),
            None => self.write(b"null"),
        }
    }

    fn value(&mut self, depth: u32) -> Option<()> {
        let float = |of: FloatType, bits| Some(Number::Float(of.of_bits(bits)));
        self.meter.stepper.spend(2);
        match self.head()? {
            (major::UNSIGNED, number, _) => self.number(Some(Number::Integer(number.into()))),
            (major::NEGATIVE, number, _) => self.number(Some(Number::Integer(-1 - i128::from(number)))),
            (major::TEXT, length, _) => string::quote(self.take(length)?, &mut self.text, self.meter),
            (kind @ (major::ARRAY | major::MAP), count, _) if depth < DEPTH_MAX => {
                self.write(if kind == major::MAP { b"{" } else { b"[" });
                for number in 0..count {
                    self.write(if number > 0 { b"," } else { b"" });
                    if kind == major::MAP {
                        self.value(depth + 1).map(|()| self.write(b":"))?;
                    }
                    self.value(depth + 1)?;
                }
                self.write(if kind == major::MAP { b"}" } else { b"]" });
            }
            (major::TAG, tag, _) => self.typed_array(tag)?,
            (major::SIMPLE, 20, 0) => self.write(b"false"),
            (major::SIMPLE, 21, 0) => self.write(b"true"),
            (major::SIMPLE, 22, 0) => self.write(b"null"),
            (major::SIMPLE, bits, 2) => self.number(float(FloatType::F16, bits)),
            (major::SIMPLE, bits, 4) => self.number(float(FloatType::F32, bits)),
            (major::SIMPLE, bits, 8) => self.number(float(FloatType::F64, bits)),
            _ => return None,
        }
        Some(())
    }

    fn typed_array(&mut self, tag: u64) -> Option<()> {
        /// What it takes to find the digits of a narrow number.
        const ELEMENT_WORK: usize = 16;
        let ((element, width), (major::BYTES, length, _)) = (typed_array(tag)?, self.head()?) else { return None };
        let bytes = self.take(length).filter(|it| it.len().is_multiple_of(width))?;
        self.write(b"[");
        for (number, bytes) in bytes.chunks(width).enumerate() {
            let (bits, unused) = (bytes.iter().rev().fold(0, |sum, byte| sum << 8 | u64::from(*byte)), 64 - 8 * width);
            self.meter.stepper.spend(ELEMENT_WORK);
            self.write(if number > 0 { b"," } else { b"" });
            self.number(match element {
                Element::Unsigned => Some(Number::Integer(bits.into())),
                Element::Signed => Some(Number::Integer(((bits << unused).cast_signed() >> unused).into())),
                Element::Float(of) => of.narrow(of.of_bits(bits)),
            });
        }
        self.write(b"]");
        Some(())
    }
}
