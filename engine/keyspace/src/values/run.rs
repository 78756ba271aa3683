//! A run: consecutive encoded elements, in a packed value or in a leaf of a table.
//!
//! ```text
//!   | length | name | 255 |  expiry  | length | value |     in a set: | length | name |
//!                   |  1  |    6     |  only with a TTL
//!   length    0 to 250 itself; 251: two bytes follow; 252: four bytes follow
//!   253       instead of length and value: the four-byte number of an external value
//!   254       instead of length and name: the four-byte number of an external name, and one byte of its hash
//! ```
//!
//! Invariants
//! - Only tables have external names and values.
//! - No input makes a reader panic: corrupt bytes end the run.
//!
//! Absent on purpose: element counts, and checks for expiry.

use std::ops::Range;

use item::work;

use super::Score;
use super::buffer::Splice;

const TWO_BYTES: u8 = 251;
const FOUR_BYTES: u8 = 252;
const EXTERNAL: u8 = 253;
const EXTERNAL_NAME: u8 = 254;
const EXPIRY: u8 = 255;
const EXPIRY_BYTES: usize = 6;
/// The latest expiry time that an element can have, in Unix milliseconds.
pub const EXPIRES_AT_MS_MAX: u64 = (1 << (8 * EXPIRY_BYTES)) - 1;

/// An element's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content<'a> {
    Bytes(&'a [u8]),
    /// The number of a value in the table's `LongValues`.
    External(u32),
}

impl Content<'_> {
    /// The value's number, if it is external.
    pub fn number(self) -> Option<u32> {
        match self {
            Content::Bytes(_) => None,
            Content::External(number) => Some(number),
        }
    }
}

/// Stands for a name in the table's `LongNames`: its number, and the low byte of its hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reference([u8; 5]);

impl Reference {
    pub fn new(number: u32, hash: u64) -> Reference {
        let [a, b, c, d] = number.to_le_bytes();
        Reference([a, b, c, d, hash as u8])
    }

    #[inline]
    pub fn number(self) -> u32 {
        let [number @ .., _] = self.0;
        u32::from_le_bytes(number)
    }

    /// False if the name certainly has another hash.
    #[inline]
    pub fn may_be(self, hash: u64) -> bool {
        self == Reference::new(self.number(), hash)
    }
}

/// One element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry<'a> {
    /// The name, or the bytes of a `Reference`.
    pub name: &'a [u8],
    pub is_reference: bool,
    pub content: Content<'a>,
    pub expires_at_ms: Option<u64>,
}

impl<'a> Entry<'a> {
    /// An element whose name and value are both in the run.
    #[inline]
    pub fn new(name: &'a [u8], value: &'a [u8], expires_at_ms: Option<u64>) -> Entry<'a> {
        Entry { name, is_reference: false, content: Content::Bytes(value), expires_at_ms }
    }

    /// An element that has `reference` in place of its name, if there is one.
    #[inline]
    pub fn named(
        name: &'a [u8],
        reference: &'a Option<Reference>,
        content: Content<'a>,
        expires_at_ms: Option<u64>,
    ) -> Entry<'a> {
        let name = reference.as_ref().map_or(name, |reference| &reference.0);
        Entry { name, is_reference: reference.is_some(), content, expires_at_ms }
    }

    #[inline]
    pub fn reference(&self) -> Option<Reference> {
        if self.is_reference { self.name.first_chunk().copied().map(Reference) } else { None }
    }

    #[inline]
    pub fn is_alive(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_none_or(|at_ms| at_ms > now_ms)
    }

    /// The value decoded as a score.
    #[inline]
    pub fn score(&self) -> f64 {
        match self.content {
            Content::Bytes(bytes) => Score::read(bytes),
            Content::External(_) => 0.0,
        }
    }

    /// The encoded size.
    #[inline]
    pub fn bytes(&self, has_values: bool) -> usize {
        let name = string_bytes(self.name.len());
        let expiry = if self.expires_at_ms.is_some() { 1 + EXPIRY_BYTES } else { 0 };
        let value = match self.content {
            _ if !has_values => 0,
            Content::Bytes(bytes) => string_bytes(bytes.len()),
            Content::External(_) => 1 + size_of::<u32>(),
        };
        name + expiry + value
    }
}

/// Iterates over the elements of a run with their byte ranges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run<'a> {
    bytes: &'a [u8],
    at: usize,
    has_values: bool,
}

impl<'a> Run<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8], has_values: bool) -> Run<'a> {
        Run { bytes, at: 0, has_values }
    }

    /// The byte offset of the next element.
    #[inline]
    pub fn offset(&self) -> usize {
        self.at
    }

    /// The same run, continuing at a byte offset.
    #[inline]
    pub fn at(self, offset: usize) -> Run<'a> {
        Run { at: offset, ..self }
    }

    /// The same run, continuing after the next `count` elements.
    #[inline]
    pub fn skipped(mut self, count: usize) -> Run<'a> {
        let is_sound = (0..count).all(|_| self.pass().is_some());
        self.at(if is_sound { self.at.min(self.bytes.len()) } else { self.bytes.len() })
    }

    /// The element with this name, which is not external.
    #[inline]
    pub fn named(self, name: &[u8]) -> Option<(Range<usize>, Entry<'a>)> {
        self.like(&Entry::new(name, &[], None))
    }

    /// The element with the same name or reference as `entry`.
    #[inline]
    pub fn like(mut self, entry: &Entry<'_>) -> Option<(Range<usize>, Entry<'a>)> {
        // Names in a collection share prefixes more often than suffixes, so compare the last bytes first.
        let suffix = |name: &[u8]| match name.last_chunk() {
            Some(last) => u32::from_le_bytes(*last),
            None => name.last().map_or(0, |last| u32::from(*last)),
        };
        let wanted = (entry.name.len(), suffix(entry.name));
        loop {
            let start = self.at;
            let (name, is_reference) = self.name()?;
            if (suffix(name) == wanted.1) & (name.len() == wanted.0)
                && name == entry.name
                && is_reference == entry.is_reference
            {
                return self.at(start).next();
            }
            self.pass_content()?;
        }
    }

    /// Reads a name, or the bytes of a reference and true.
    #[inline]
    fn name(&mut self) -> Option<(&'a [u8], bool)> {
        work::count(work::ELEMENT);
        let first = *self.bytes.get(self.at)?;
        if first < TWO_BYTES {
            self.at += 1;
            return Some((self.take(usize::from(first))?, false));
        }
        if first == EXTERNAL_NAME {
            self.at += 1;
            return Some((self.take(size_of::<Reference>())?, true));
        }
        let name_bytes = self.length()?;
        Some((self.take(name_bytes)?, false))
    }

    /// Skips an element.
    #[inline]
    fn pass(&mut self) -> Option<()> {
        self.name()?;
        self.pass_content()
    }

    /// Skips the expiry time and value after a name.
    #[inline]
    fn pass_content(&mut self) -> Option<()> {
        if !self.has_values {
            return Some(());
        }
        let first = *self.bytes.get(self.at)?;
        if first < TWO_BYTES {
            self.at += 1 + usize::from(first);
            return Some(());
        }
        if first == EXPIRY {
            self.at += 1 + EXPIRY_BYTES;
        }
        let content_bytes = match *self.bytes.get(self.at)? {
            EXTERNAL => 1 + size_of::<u32>(),
            _ => self.length()?,
        };
        self.at += content_bytes;
        Some(())
    }

    #[inline(always)]
    fn read(&mut self) -> Option<Entry<'a>> {
        let (name, is_reference) = self.name()?;
        let mut entry = Entry { is_reference, ..Entry::new(name, &[], None) };
        if !self.has_values {
            return Some(entry);
        }
        if self.bytes.get(self.at) == Some(&EXPIRY) {
            self.at += 1;
            let mut expiry = [0; 8];
            expiry[..EXPIRY_BYTES].copy_from_slice(self.take(EXPIRY_BYTES)?);
            entry.expires_at_ms = Some(u64::from_le_bytes(expiry));
        }
        entry.content = if self.bytes.get(self.at) == Some(&EXTERNAL) {
            self.at += 1;
            Content::External(u32::from_le_bytes(*self.take(size_of::<u32>())?.first_chunk()?))
        } else {
            let value_bytes = self.length()?;
            Content::Bytes(self.take(value_bytes)?)
        };
        Some(entry)
    }

    #[inline]
    fn length(&mut self) -> Option<usize> {
        let first = *self.bytes.get(self.at)?;
        self.at += 1;
        if first < TWO_BYTES {
            return Some(usize::from(first));
        }
        match first {
            TWO_BYTES => Some(usize::from(u16::from_le_bytes(*self.take(2)?.first_chunk()?))),
            FOUR_BYTES => Some(u32::from_le_bytes(*self.take(4)?.first_chunk()?) as usize),
            _ => None,
        }
    }

    #[inline]
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let bytes = self.bytes.get(self.at..self.at.checked_add(count)?)?;
        self.at += count;
        Some(bytes)
    }
}

impl<'a> Iterator for Run<'a> {
    type Item = (Range<usize>, Entry<'a>);

    #[inline(always)]
    fn next(&mut self) -> Option<(Range<usize>, Entry<'a>)> {
        let from = self.at;
        if from >= self.bytes.len() {
            return None;
        }
        let entry = self.read();
        if entry.is_none() {
            self.at = self.bytes.len();
        }
        Some((from..self.at, entry?))
    }
}

/// The encoded size of a name or value of this length.
#[inline]
pub(super) fn string_bytes(length: usize) -> usize {
    length_bytes(length) + length
}

#[inline]
fn length_bytes(length: usize) -> usize {
    match length {
        _ if length < usize::from(TWO_BYTES) => 1,
        _ if length <= usize::from(u16::MAX) => 3,
        _ => 5,
    }
}

/// Replaces the bytes of `range` with an element. An empty range inserts.
pub(super) fn replace(run: &mut impl Splice, range: Range<usize>, entry: &Entry<'_>, has_values: bool) {
    let mut into = run.open(range, entry.bytes(has_values));
    if entry.is_reference {
        put(&mut into, &[EXTERNAL_NAME]);
        put(&mut into, entry.name);
    } else {
        put_string(&mut into, entry.name);
    }
    if !has_values {
        return;
    }
    if let Some(at_ms) = entry.expires_at_ms {
        put(&mut into, &[EXPIRY]);
        put(&mut into, &at_ms.min(EXPIRES_AT_MS_MAX).to_le_bytes()[..EXPIRY_BYTES]);
    }
    match entry.content {
        Content::Bytes(value) => put_string(&mut into, value),
        Content::External(number) => {
            put(&mut into, &[EXTERNAL]);
            put(&mut into, &number.to_le_bytes());
        }
    }
}

/// Appends an element.
#[inline(always)]
pub(super) fn push(run: &mut Vec<u8>, name: &[u8], value: Option<&[u8]>, expires_at_ms: Option<u64>) {
    let is_short = |bytes: &[u8]| bytes.len() < usize::from(TWO_BYTES);
    if !is_short(name) || !value.is_none_or(is_short) || expires_at_ms.is_some() {
        let entry = Entry::new(name, value.unwrap_or_default(), expires_at_ms);
        return replace(run, run.len()..run.len(), &entry, value.is_some());
    }
    run.push(name.len() as u8);
    run.extend_from_slice(name);
    if let Some(value) = value {
        run.push(value.len() as u8);
        run.extend_from_slice(value);
    }
}

/// Removes the bytes of an element.
pub(super) fn cut(run: &mut impl Splice, range: Range<usize>) {
    run.open(range, 0);
}

#[inline]
fn put_string(into: &mut &mut [u8], bytes: &[u8]) {
    match length_bytes(bytes.len()) {
        1 => put(into, &[bytes.len() as u8]),
        3 => {
            put(into, &[TWO_BYTES]);
            put(into, &(bytes.len() as u16).to_le_bytes());
        }
        _ => {
            put(into, &[FOUR_BYTES]);
            put(into, &(bytes.len() as u32).to_le_bytes());
        }
    }
    put(into, bytes);
}

#[inline]
fn put(into: &mut &mut [u8], bytes: &[u8]) {
    let (start, rest) = std::mem::take(into).split_at_mut(bytes.len());
    start.copy_from_slice(bytes);
    *into = rest;
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn elements_of_all_lengths_are_read_as_they_were_written() {
        let long = vec![7; 70_000];
        let mut run = Vec::new();
        let reference = Some(Reference::new(70_000, u64::MAX));
        let entries = [
            Entry::new(b"", b"", None),
            Entry::new(b"a", &long[..250], Some(1)),
            Entry::new(&long[..251], &long[..65_535], None),
            Entry::new(&long[..65_536], b"x", Some(EXPIRES_AT_MS_MAX)),
            Entry::named(b"far", &None, Content::External(9), None),
            Entry::named(&long, &reference, Content::Bytes(b"x"), Some(2)),
        ];
        for entry in &entries {
            let end = run.len();
            replace(&mut run, end..end, entry, true);
        }
        let read: Vec<Entry<'_>> = Run::new(&run, true).map(|(_, entry)| entry).collect();
        assert_eq!(read, entries);
        for (at, entry) in entries.iter().enumerate() {
            assert_eq!(Run::new(&run, true).skipped(at).next().unwrap().1, *entry);
            assert_eq!(Run::new(&run, true).like(entry).unwrap().1, *entry);
        }
        assert_eq!(Run::new(&run, true).named(entries[5].name), None);
    }

    #[test]
    fn an_element_is_replaced_and_removed_in_place() {
        let mut run = Vec::new();
        for name in [b"a", b"b", b"c"] {
            replace(&mut run, 0..0, &Entry::new(name, b"12345", None), true);
        }
        for value in [&b"1"[..], b"123456789", b"123456789"] {
            let (range, _) = Run::new(&run, true).named(b"b").unwrap();
            replace(&mut run, range, &Entry::new(b"b", value, None), true);
            assert_eq!(Run::new(&run, true).named(b"b").unwrap().1.content, Content::Bytes(value));
            assert_eq!(Run::new(&run, true).count(), 3);
        }
        let (range, _) = Run::new(&run, true).named(b"b").unwrap();
        cut(&mut run, range);
        let names: Vec<&[u8]> = Run::new(&run, true).map(|(_, entry)| entry.name).collect();
        assert_eq!(names, [b"c", b"a"]);
    }

    proptest! {
        #[test]
        fn no_bytes_make_a_reader_panic(bytes in vec(any::<u8>(), 0..64), has_values: bool) {
            prop_assert!(Run::new(&bytes, has_values).count() <= bytes.len());
            prop_assert!(Run::new(&bytes, has_values).skipped(3).offset() <= bytes.len());
        }
    }
}
