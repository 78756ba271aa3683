//! What an index stores about one document: its key, and the normalized values of its fields.
//!
//! The data is a sequence of *chunks*, which are bytes preceded by their length. The first is the key. Each field that
//! the document has adds its number and one chunk, which holds a chunk for each of its values:
//!
//! ```text
//! TAG       the tag
//! NUMERIC   eight bytes
//! TEXT      the term, and a chunk with its stem if that differs. There are none until a query needs them
//! VECTOR    four bytes for its row in the table of codes. For JSON, the vector follows in binary form
//! ```

use crate::args::{self, Result, fail, quoted};
use crate::schema::{Field, Kind, Schema};
use crate::source::{Scalar, Source};
use crate::text;

/// Separates the terms of two values of a field, so that no phrase spans them. It is not valid UTF-8.
pub const GAP: &[u8] = b"\xff";
/// A length byte with this value is followed by the length in four bytes.
const LONG: u8 = u8::MAX;
pub const ROW_BYTES: usize = 4;

pub struct Document {
    pub data: Box<[u8]>,
    /// Unix milliseconds, or `u64::MAX`.
    pub expires_at_ms: u64,
    /// Increases with each write to any document of the index. It orders results that tie.
    pub serial: u64,
    /// The number of its terms.
    pub length: u32,
    /// It is a hash whose fields may expire.
    pub has_timed_fields: bool,
}

/// An iterator over chunks.
#[derive(Clone, Copy, Default)]
pub struct Chunks<'a>(pub &'a [u8]);

impl<'a> Iterator for Chunks<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        let length = match *self.0.split_off_first()? {
            LONG => u32::from_le_bytes(*self.0.split_off(..4)?.first_chunk()?) as usize,
            short => usize::from(short),
        };
        self.0.split_off(..length)
    }
}

impl<'a> Chunks<'a> {
    /// The values of a NUMERIC field.
    pub fn numbers(self) -> impl Iterator<Item = f64> {
        self.filter_map(|chunk| Some(f64::from_le_bytes(*chunk.first_chunk()?)))
    }

    /// The terms of a TEXT field, each with its stem.
    pub fn terms(mut self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + Clone {
        std::iter::from_fn(move || {
            let (term, stem) = (self.next()?, self.next()?);
            Some((term, if stem.is_empty() { term } else { stem }))
        })
    }

    /// The rows of a VECTOR field, each with the vector that is stored beside it.
    pub fn rows(self) -> impl Iterator<Item = (u32, &'a [u8])> {
        self.filter_map(|chunk| chunk.split_first_chunk().map(|(row, vector)| (u32::from_le_bytes(*row), vector)))
    }
}

pub fn push_chunk(into: &mut Vec<u8>, parts: &[&[u8]]) {
    match parts.iter().map(|part| part.len()).sum::<usize>() {
        length if length < usize::from(LONG) => into.push(length as u8),
        length => into.extend([LONG].into_iter().chain((length as u32).to_le_bytes())),
    }
    parts.iter().for_each(|part| into.extend_from_slice(part));
}

/// A document's data, before its vectors have rows.
#[derive(Default)]
pub struct Draft {
    pub data: Vec<u8>,
    pub length: u32,
    /// The decoded vectors with their fields, in the order of `data`.
    pub vectors: Vec<(u8, Vec<f64>)>,
}

impl Draft {
    /// Reads a document. Its TEXT fields get their terms only `with_terms`.
    ///
    /// # Errors
    /// Why it cannot be indexed.
    pub fn new(schema: &Schema, key: &[u8], source: Source<'_>, with_terms: bool) -> Result<Draft> {
        let (mut draft, mut values) = (Draft::default(), Vec::new());
        push_chunk(&mut draft.data, &[key]);
        for (number, field) in schema.numbered().filter(|(_, field)| !field.is_unindexed) {
            let mut is_present = false;
            values.clear();
            source.scalars(field, &mut |scalar| {
                is_present = true;
                match (&field.kind, scalar) {
                    (Kind::Text { .. }, Scalar::Bytes(text)) if with_terms => {
                        draft.length += push_terms(schema, field, text, &mut values);
                    }
                    (Kind::Tag { .. }, Scalar::Bytes(text)) => push_tags(field, text, &mut values),
                    (Kind::Numeric, scalar) => push_chunk(&mut values, &[&number_of(&scalar)?.to_le_bytes()]),
                    (Kind::Vector { space, .. }, Scalar::Bytes(bytes)) => {
                        draft.vectors.push((number, space.decode(bytes).map_or_else(|| refuse(*space, bytes), Ok)?));
                        // Parsing the text of a vector would take twenty times as long as comparing it.
                        push_chunk(&mut values, &[&[u8::MAX; ROW_BYTES], if schema.is_json() { bytes } else { &[] }]);
                    }
                    _ => {}
                }
                Ok(())
            })?;
            if is_present {
                draft.data.push(number);
                push_chunk(&mut draft.data, &[&values]);
            }
        }
        Ok(draft)
    }
}

impl Document {
    pub fn key(&self) -> &[u8] {
        Chunks(&self.data).next().unwrap_or_default()
    }

    /// The memory of its data. The allocator rounds sizes up by an eighth on average.
    pub fn held_bytes(&self) -> usize {
        (self.data.len() + self.data.len() / 8).next_multiple_of(8)
    }

    /// The fields that it has, by number.
    pub fn fields(&self) -> impl Iterator<Item = (u8, Chunks<'_>)> {
        let mut rest = Chunks(&self.data);
        rest.next();
        std::iter::from_fn(move || Some((*rest.0.split_off_first()?, Chunks(rest.next()?))))
    }

    pub fn field(&self, number: u8) -> Option<Chunks<'_>> {
        self.fields().find(|(own, _)| *own == number).map(|(_, values)| values)
    }

    /// Replaces the first occurrence of a row in a VECTOR field.
    pub fn replace_row(&mut self, field: u8, old: u32, new: u32) {
        let chunk = self.field(field).and_then(|mut it| it.find(|chunk| chunk.starts_with(&old.to_le_bytes())));
        let at = chunk.expect("a document lists its rows").as_ptr().addr() - self.data.as_ptr().addr();
        self.data[at..][..ROW_BYTES].copy_from_slice(&new.to_le_bytes());
    }
}

/// Returns the number of the terms.
fn push_terms(schema: &Schema, field: &Field, text: &[u8], values: &mut Vec<u8>) -> u32 {
    let mut push = |term: &[u8], stem: &[u8]| {
        push_chunk(values, &[term]);
        push_chunk(values, &[if stem == term { &[] } else { stem }]);
    };
    if text.is_empty() && field.indexes_empty {
        push(b"", b"");
    }
    let is_stemmed = matches!(field.kind, Kind::Text { is_stemmed: true, .. });
    let terms = text::terms(text).filter(|term| !schema.is_stop_word(term));
    let count = terms.map(|term| push(&term, &if is_stemmed { text::stem(&term) } else { term[..].into() })).count();
    if schema.is_json() {
        push(GAP, GAP);
    }
    count as u32
}

fn push_tags(field: &Field, text: &[u8], values: &mut Vec<u8>) {
    let Kind::Tag { separator, is_case_sensitive } = field.kind else { return };
    let tags =
        text.split(|byte| Some(*byte) == separator).map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
    for tag in tags.filter(|tag| !tag.is_empty() || field.indexes_empty) {
        push_chunk(values, &[&if is_case_sensitive { tag.to_vec() } else { text::lower_case(tag.to_vec()) }]);
    }
}

fn number_of(scalar: &Scalar<'_>) -> Result<f64> {
    match scalar {
        Scalar::Number(number) => Ok(number + 0.0),
        Scalar::Bytes(text) => {
            args::number(text).map_or_else(|| fail(format!("Invalid numeric value: '{}'", quoted(text))), Ok)
        }
    }
}

fn refuse<T>(space: vectors::Space, bytes: &[u8]) -> Result<T> {
    fail(match (bytes.len(), space.vector_bytes()) {
        (found, expected) if found == expected => "Could not add a vector with an infinity or NaN".into(),
        (found, expected) => format!("Could not add vector with blob size {found} (expected size {expected})"),
    })
}
