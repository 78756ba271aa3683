//! The packed format: a small collection as one run of bytes. It is used in records, on the SSD, and as the serialized
//! form of a table.
//!
//! ```text
//!   | type and flags | count | elements, see `run` |
//!   |       1        |   3   |
//! ```

use super::order::offset_of;
use super::run::{Content, Entry, Run, cut, replace};
use super::score::compare;
use super::{MutableCollection, PackingLimits, Score, Table, Type};

pub(super) const HEAD_BYTES: usize = 4;
const TYPE_MASK: u8 = 0x0F;
/// Some element has or had a TTL.
const TIMED: u8 = 0x80;
/// Some name is or was not an integer.
const MIXED: u8 = 0x40;
/// The largest count in a header. A collection with this count may have more elements and must become a table.
pub(super) const COUNT_MAX: usize = (1 << 24) - 1;

/// A view of a packed collection.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    pub(super) kind: Type,
    pub(super) is_timed: bool,
    pub(super) is_mixed: bool,
    pub(super) count: usize,
    pub(super) run: &'a [u8],
}

impl<'a> Packed<'a> {
    /// Views `bytes`, or returns `None` if they have no valid header.
    #[inline]
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Packed<'a>> {
        let (head, run) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let [marks, a, b, c] = *head;
        let kind = Type::of_code(marks & TYPE_MASK, a)?;
        let count = u32::from_le_bytes([a, b, c, 0]) as usize;
        Some(Packed { kind, is_timed: marks & TIMED != 0, is_mixed: marks & MIXED != 0, count, run })
    }

    #[inline]
    pub(super) fn entries(self) -> Run<'a> {
        Run::new(self.run, self.kind.has_values())
    }

    /// Bytes of its elements.
    pub(super) fn content_bytes(self) -> usize {
        self.run.len()
    }

    /// The earliest expiry time of any element.
    pub(crate) fn next_expiry_ms(self) -> Option<u64> {
        if !self.is_timed {
            return None;
        }
        self.entries().filter_map(|(_, entry)| entry.expires_at_ms).min()
    }
}

/// A packed collection being modified.
#[derive(Debug)]
pub(crate) struct Packing<'a> {
    bytes: &'a mut Vec<u8>,
    kind: Type,
    count: usize,
}

impl<'a> Packing<'a> {
    /// Starts an empty collection in `bytes`.
    pub fn begin(bytes: &'a mut Vec<u8>, kind: Type) -> Packing<'a> {
        bytes.clear();
        bytes.extend_from_slice(&[kind.code(), 0, 0, 0]);
        Packing { bytes, kind, count: 0 }
    }

    /// Continues the collection in `bytes`, or starts an empty one if they have no valid header.
    pub fn resume(bytes: &'a mut Vec<u8>, kind: Type) -> Packing<'a> {
        match Packed::parse(bytes).map(|packed| packed.count) {
            Some(count) => Packing { bytes, kind, count },
            None => Packing::begin(bytes, kind),
        }
    }

    /// True if the collection may stay packed.
    pub fn fits(&self, limits: PackingLimits) -> bool {
        if self.kind == Type::List {
            return self.count <= limits.count && self.bytes.len() <= limits.bytes;
        }
        let has_numbers_alone = self.kind == Type::Set && self.bytes[0] & MIXED == 0;
        self.count <= if has_numbers_alone { limits.numbers.max(limits.count) } else { limits.count }
    }

    /// A table with the same elements.
    pub fn to_table(&self, seed: u64) -> Table {
        Packed::parse(self.bytes).map_or_else(|| Table::new(self.kind, seed), |packed| Table::of(packed, seed))
    }

    /// The size so far, including the header.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Appends an element whose name is not present.
    pub(super) fn append(&mut self, entry: &Entry<'_>) {
        let end = self.bytes.len();
        self.write(end..end, entry);
        self.set_count(self.count + 1);
    }

    /// Sets a member's score and moves it to its rank.
    fn rate(&mut self, name: &[u8], score: &[u8], expiry: impl FnOnce(Option<Option<u64>>) -> Option<u64>) -> bool {
        let new = Score::read(score);
        let old = self.find(name).map(|(range, entry)| (range, entry.score()));
        expiry(old.as_ref().map(|_| None));
        if let Some((range, old)) = old {
            if old == new {
                return false;
            }
            cut(self.bytes, range);
            self.set_count(self.count - 1);
        }
        let mut members = Run::new(self.bytes, true).at(HEAD_BYTES);
        let next = members.find(|(_, entry)| compare((entry.score(), entry.name), (new, name)).is_gt());
        let at = next.map_or(self.bytes.len(), |(range, _)| range.start);
        self.write(at..at, &Entry::new(name, Score::packed(new).as_bytes(), None));
        self.set_count(self.count + 1);
        true
    }

    fn find(&self, name: &[u8]) -> Option<(std::ops::Range<usize>, Entry<'_>)> {
        let (range, entry) = Run::new(&self.bytes[HEAD_BYTES..], self.kind.has_values()).named(name)?;
        Some((range.start + HEAD_BYTES..range.end + HEAD_BYTES, entry))
    }

    fn write(&mut self, range: std::ops::Range<usize>, entry: &Entry<'_>) {
        replace(self.bytes, range, entry, self.kind.has_values());
        if entry.expires_at_ms.is_some() {
            self.bytes[0] |= TIMED;
        }
        // Only sets use this flag.
        if self.kind == Type::Set && self.bytes[0] & MIXED == 0 && !is_number(entry.name) {
            self.bytes[0] |= MIXED;
        }
    }

    fn set_count(&mut self, count: usize) {
        self.count = count;
        self.bytes[1..HEAD_BYTES].copy_from_slice(&(count.min(COUNT_MAX) as u32).to_le_bytes()[..3]);
    }
}

impl MutableCollection for Packing<'_> {
    fn len(&self) -> usize {
        self.count
    }

    fn put(
        &mut self,
        name: &[u8],
        value: &l1::Value<'_>,
        expiry: impl FnOnce(Option<Option<u64>>) -> Option<u64>,
    ) -> bool {
        if self.kind == Type::SortedSet {
            return self.rate(name, value.bytes(), expiry);
        }
        let old = self.find(name).map(|(range, entry)| (range, entry.expires_at_ms));
        let expires_at_ms = expiry(old.as_ref().map(|(_, expires_at_ms)| *expires_at_ms));
        let entry = Entry::new(name, value.bytes(), expires_at_ms);
        let is_changed = old.is_none() || self.kind != Type::Set;
        match old {
            Some((range, _)) => self.write(range, &entry),
            None => self.append(&entry),
        }
        is_changed
    }

    fn set_expiry(&mut self, name: &[u8], expires_at_ms: Option<u64>) {
        let Some((range, entry)) = self.find(name) else { return };
        let Content::Bytes(value) = entry.content else { return };
        let value = value.to_vec();
        self.write(range, &Entry::new(name, &value, expires_at_ms));
    }

    fn remove(&mut self, name: &[u8]) -> Option<Option<u64>> {
        let (range, expires_at_ms) = self.find(name).map(|(range, entry)| (range, entry.expires_at_ms))?;
        cut(self.bytes, range);
        self.set_count(self.count - 1);
        Some(expires_at_ms)
    }

    fn splice(&mut self, at: usize, removed: usize, added: &[&[u8]]) {
        let (run, has_values) = (&self.bytes[HEAD_BYTES..], self.kind.has_values());
        let start = if at >= self.count { run.len() } else { offset_of(run, has_values, at) };
        let end = start + offset_of(&run[start..], has_values, removed);
        cut(self.bytes, HEAD_BYTES + start..HEAD_BYTES + end);
        let mut at = HEAD_BYTES + start;
        for value in added {
            let entry = Entry::new(value, &[], None);
            self.write(at..at, &entry);
            at += entry.bytes(false);
        }
        self.set_count((self.count + added.len()).saturating_sub(removed));
    }

    fn cut(&mut self, places: &[usize]) {
        places.iter().rev().for_each(|at| self.splice(*at, 1, &[]));
    }

    fn purge(&mut self, now_ms: u64, mut gone: impl FnMut(&[u8])) -> usize {
        let mut left = self.bytes[..HEAD_BYTES].to_vec();
        let run = &self.bytes[HEAD_BYTES..];
        let (mut count, before) = (0, self.count);
        for (range, entry) in Run::new(run, self.kind.has_values()) {
            if !entry.is_alive(now_ms) {
                gone(entry.name);
                continue;
            }
            left.extend_from_slice(&run[range]);
            count += 1;
        }
        *self.bytes = left;
        self.set_count(count);
        before - count
    }

    fn next_expiry_ms(&self) -> Option<u64> {
        Packed::parse(self.bytes)?.next_expiry_ms()
    }
}

/// True if a name is the canonical decimal text of an `i64`.
pub(super) fn is_number(name: &[u8]) -> bool {
    /// The length of `i64::MIN` as text.
    const DIGITS_MAX: usize = 20;
    let digits = name.strip_prefix(b"-").unwrap_or(name);
    let is_plain = name == b"0" || !matches!(digits.first(), None | Some(b'0'));
    let is_decimal = name.len() <= DIGITS_MAX && is_plain && digits.iter().all(u8::is_ascii_digit);
    is_decimal && std::str::from_utf8(name).is_ok_and(|text| text.parse::<i64>().is_ok())
}
