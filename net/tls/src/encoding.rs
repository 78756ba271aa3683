//! Reads DER values and PEM sections.
//!
//! Object identifiers stay encoded, so private ones of any size are harmless.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use der::{Decode, Encode, Length, Reader, SliceReader, Tag};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UNIVERSAL_STRING: u8 = 0x1c;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// The constructed field `[0]`; add the number of another.
pub(crate) const FIELD: u8 = 0xa0;

/// One DER value.
#[derive(Clone, Copy)]
pub(crate) struct Value<'a> {
    pub tag: u8,
    pub contents: &'a [u8],
    /// With the tag and the length.
    pub encoded: &'a [u8],
}

/// Consecutive DER values. A method that returns `None` for a wrong tag consumes nothing, which suits optional fields.
#[derive(Clone, Copy, Default)]
pub(crate) struct Fields<'a>(pub &'a [u8]);

impl<'a> Fields<'a> {
    /// The fields of the sequence that is all of `encoded`.
    pub fn of(encoded: &'a [u8]) -> Option<Fields<'a>> {
        let mut outer = Fields(encoded);
        outer.enter(SEQUENCE).filter(|_| outer.0.is_empty())
    }

    pub fn any(&mut self) -> Option<Value<'a>> {
        let mut reader = SliceReader::new(self.0).ok()?;
        let tag = *self.0.first()?;
        // `der` has no tag for this type.
        if tag == UNIVERSAL_STRING {
            reader.read_byte().ok()?;
        } else {
            Tag::decode(&mut reader).ok()?;
        }
        let length = Length::decode(&mut reader).ok()?;
        let contents = reader.read_slice(length).ok()?;
        let encoded = self.0.split_off(..usize::try_from(reader.position()).ok()?)?;
        Some(Value { tag, contents, encoded })
    }

    pub fn value(&mut self, tag: u8) -> Option<Value<'a>> {
        if self.0.first() == Some(&tag) { self.any() } else { None }
    }

    pub fn take(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.value(tag).map(|value| value.contents)
    }

    pub fn enter(&mut self, tag: u8) -> Option<Fields<'a>> {
        self.take(tag).map(Fields)
    }

    /// A bit string of whole bytes.
    pub fn bits(&mut self) -> Option<&'a [u8]> {
        self.take(BIT_STRING)?.strip_prefix(&[0])
    }

    pub fn number(&mut self) -> Option<u32> {
        u32::from_der(self.value(INTEGER)?.encoded).ok()
    }

    /// A boolean that is false by default.
    pub fn flag(&mut self) -> bool {
        self.take(BOOLEAN).is_some_and(|contents| contents != [0])
    }

    /// Applies `read`, which must consume a value, until nothing is left.
    pub fn list<T>(mut self, mut read: impl FnMut(&mut Fields<'a>) -> Option<T>) -> Option<Vec<T>> {
        std::iter::from_fn(|| (!self.0.is_empty()).then(|| read(&mut self))).collect()
    }
}

/// Encodes a DER value whose contents are the concatenation of `parts`.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Option<Vec<u8>> {
    let contents = parts.concat();
    Some([vec![tag], Length::try_from(contents.len()).ok()?.to_der().ok()?, contents].concat())
}

/// A length as TLS encodes it.
pub(crate) fn big_endian(bytes: &[u8]) -> usize {
    bytes.iter().fold(0, |number, byte| number << 8 | usize::from(*byte))
}

/// A section of a PEM file.
pub(crate) struct Section {
    pub label: String,
    /// The `DEK-Info` header of a key that is encrypted in OpenSSL's traditional format.
    pub encryption: Option<String>,
    pub bytes: Vec<u8>,
}

/// Splits a PEM file, and ignores text between its sections. `None` if a section is damaged or cut off.
pub(crate) fn sections(file: &[u8]) -> Option<Vec<Section>> {
    const BEGIN: &str = "-----BEGIN ";
    let text = String::from_utf8_lossy(file);
    let mut lines = text.split(['\n', '\r']).map(|line| line.trim_start_matches('\u{feff}').trim());
    if lines.clone().next_back().is_some_and(|last| !last.is_empty() && BEGIN.starts_with(last)) {
        return None;
    }
    let mut sections = Vec::new();
    while let Some(rest) = lines.find_map(|line| line.strip_prefix(BEGIN)) {
        let (label, end) = (rest.strip_suffix("-----")?.to_owned(), format!("-----END {rest}"));
        let (mut encryption, mut body) = (None, String::new());
        loop {
            let line = lines.next()?;
            match line.split_once(':') {
                Some(("DEK-Info", value)) => encryption = Some(value.trim().to_owned()),
                Some(_) => {}
                None if line == end => break,
                None => body.extend(line.split_ascii_whitespace()),
            }
        }
        sections.push(Section { label, encryption, bytes: BASE64_STANDARD.decode(body).ok()? });
    }
    Some(sections)
}
