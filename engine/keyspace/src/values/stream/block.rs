//! A block of consecutive stream entries.
//!
//! ```text
//!   | number of names | names |  entry | entry | ...            the field names of the first entry
//!
//!   entry:  | length | ms since the first ID | seq | 0           | values           |   with the block's names
//!                                                  | field count | names and values |   with other names
//! ```
//!
//! Numbers are LEB128 varints and strings are length-prefixed. Within the first millisecond, seq is relative to that of
//! the first ID.

use l1::allocated_size;

use super::StreamId;
use crate::values::PackingLimits;

/// An encoded block of entries.
#[derive(Debug)]
pub(super) struct Block {
    bytes: Vec<u8>,
    /// The offset of the first entry.
    head_bytes: u32,
    count: u32,
    /// The entries removed since the block was created or loaded. They count towards its limit, so that blocks end
    /// where they do in Redis, and approximate trims have the same result.
    removed: u32,
    pub last_id: StreamId,
}

/// A clone keeps the capacity, so that a stream's memory accounting stays right when a shared block is copied.
impl Clone for Block {
    fn clone(&self) -> Block {
        let mut bytes = Vec::with_capacity(self.bytes.capacity());
        bytes.extend_from_slice(&self.bytes);
        Block { bytes, ..*self }
    }
}

/// A stream entry.
#[derive(Clone, Copy, Debug)]
pub struct Entry<'a> {
    /// The entry's ID.
    pub id: StreamId,
    /// The block's shared field names, unless the entry has its own.
    names: Option<&'a [u8]>,
    values: &'a [u8],
    count: usize,
}

/// An iterator over an entry's field names and values.
#[derive(Clone, Debug)]
pub struct FieldsOfEntry<'a>(Entry<'a>);

impl<'a> Entry<'a> {
    /// The number of fields.
    pub fn field_count(&self) -> usize {
        self.count
    }

    /// The field names and values, in order.
    pub fn fields(&self) -> FieldsOfEntry<'a> {
        FieldsOfEntry(*self)
    }
}

impl<'a> Iterator for FieldsOfEntry<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let entry = &mut self.0;
        entry.count = entry.count.checked_sub(1)?;
        let name = match &mut entry.names {
            Some(names) => take_string(names)?,
            None => take_string(&mut entry.values)?,
        };
        Some((name, take_string(&mut entry.values)?))
    }
}

#[inline]
pub(super) fn put_number(into: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        into.push(number as u8 | 0x80);
        number >>= 7;
    }
    into.push(number as u8);
}

/// The size of a number as a varint.
#[inline]
fn number_bytes(number: u64) -> usize {
    (number.max(1).ilog2() / 7 + 1) as usize
}

#[inline]
pub(super) fn take_number(from: &mut &[u8]) -> Option<u64> {
    if let [byte @ 0..0x80, rest @ ..] = *from {
        *from = rest;
        return Some(u64::from(*byte));
    }
    let mut number = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let (&byte, rest) = from.split_first()?;
        *from = rest;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

#[inline]
pub(super) fn put_string(into: &mut Vec<u8>, string: &[u8]) {
    put_number(into, string.len() as u64);
    into.extend_from_slice(string);
}

#[inline]
pub(super) fn take_string<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    item::work::count(item::work::ELEMENT);
    let length = usize::try_from(take_number(from)?).ok()?;
    let (string, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(string)
}

/// Builds a block from a listpack in an RDB file, which groups entries the same way.
pub(crate) struct BlockBuilder {
    pub(super) base: StreamId,
    pub(super) block: Block,
    /// The strings of the next entry.
    strings: Vec<u8>,
}

impl BlockBuilder {
    /// Starts a block of about `bytes` for entries from `base` on. Call `add_name` `name_count` times next.
    pub fn new(base: StreamId, name_count: u64, bytes: usize) -> BlockBuilder {
        let mut bytes = Vec::with_capacity(bytes);
        put_number(&mut bytes, name_count);
        let block = Block { head_bytes: bytes.len() as u32, bytes, count: 0, removed: 0, last_id: StreamId::MIN };
        BlockBuilder { base, block, strings: Vec::new() }
    }

    /// Adds one of the shared field names.
    pub fn add_name(&mut self, name: &[u8]) -> Option<()> {
        put_string(&mut self.block.bytes, name);
        self.block.head_bytes = u32::try_from(self.block.bytes.len()).ok()?;
        Some(())
    }

    /// Adds a name or value to the next entry.
    #[inline(always)]
    pub fn add_string(&mut self, string: &[u8]) {
        put_string(&mut self.strings, string);
    }

    /// Drops the strings since the last entry.
    pub fn skip_entry(&mut self) {
        self.strings.clear();
        self.block.removed = self.block.removed.saturating_add(1);
    }

    /// Completes an entry from the strings added since the last one. `own_names` is its field count, or 0 if it uses
    /// the block's shared names. Returns `None` if `id` is out of order.
    #[inline(always)]
    pub fn end_entry(&mut self, id: StreamId, own_names: u64) -> Option<()> {
        let BlockBuilder { base, block, strings } = self;
        (id >= *base && id > block.last_id && !strings.is_empty()).then_some(())?;
        let ms = id.ms - base.ms;
        let seq = if ms == 0 { id.seq - base.seq } else { id.seq };
        let length = number_bytes(ms) + number_bytes(seq) + number_bytes(own_names) + strings.len();
        for number in [length as u64, ms, seq, own_names] {
            put_number(&mut block.bytes, number);
        }
        block.bytes.append(strings);
        (block.count, block.last_id) = (block.count.checked_add(1)?, id);
        Some(())
    }
}

impl Block {
    /// Creates an empty block with the field names of `fields`, which alternates names and values.
    pub fn new(fields: &[&[u8]]) -> Block {
        let mut bytes = Vec::new();
        put_number(&mut bytes, fields.len() as u64 / 2);
        fields.iter().step_by(2).for_each(|name| put_string(&mut bytes, name));
        Block { head_bytes: bytes.len() as u32, bytes, count: 0, removed: 0, last_id: StreamId::MIN }
    }

    /// Prefetches the field names and the end of the block.
    pub fn prefetch(&self) {
        l1::prefetch(&self.bytes, 0);
        l1::prefetch(&self.bytes, self.bytes.len().saturating_sub(1));
    }

    /// The number of entries.
    pub fn count(&self) -> usize {
        self.count as usize
    }

    /// True if an entry of this size fits. A limit of 0 means no limit.
    pub fn has_room(&self, bytes: usize, limits: PackingLimits) -> bool {
        let fits = limits.bytes == 0 || self.bytes.len() + bytes < limits.bytes;
        let has_slot = limits.count == 0 || self.count() + (self.removed as usize) < limits.count;
        fits && has_slot && self.bytes.len() + bytes < u32::MAX as usize / 2
    }

    pub fn held_bytes(&self) -> usize {
        allocated_size(self.bytes.capacity())
    }

    /// Whether moving it can close a gap in the allocator's pages.
    pub fn shares_pages(&self) -> bool {
        l1::shares_pages(self.bytes.capacity())
    }

    /// Frees spare capacity once the block is full.
    pub fn shrink(&mut self) {
        // Not `shrink_to_fit`: the allocator would keep an allocation that stays at least half full.
        if allocated_size(self.bytes.len()) < self.held_bytes() {
            self.bytes = self.bytes.as_slice().to_vec();
        }
    }

    /// Appends an entry. `base` is the block's first ID.
    pub fn add(&mut self, base: StreamId, id: StreamId, fields: &[&[u8]]) {
        let ms = id.ms - base.ms;
        let seq = if ms == 0 { id.seq - base.seq } else { id.seq };
        let has_same_names = self.has_names(fields);
        let count = if has_same_names { 0 } else { fields.len() as u64 / 2 };
        let from = usize::from(has_same_names);
        let strings = || fields[from..].iter().step_by(1 + from);
        let numbers = [ms, seq, count];
        let length = numbers.map(number_bytes).iter().sum::<usize>()
            + strings().map(|string| number_bytes(string.len() as u64) + string.len()).sum::<usize>();
        self.bytes.reserve(number_bytes(length as u64) + length);
        put_number(&mut self.bytes, length as u64);
        numbers.into_iter().for_each(|number| put_number(&mut self.bytes, number));
        strings().for_each(|string| put_string(&mut self.bytes, string));
        self.count += 1;
        self.last_id = id;
    }

    fn has_names(&self, fields: &[&[u8]]) -> bool {
        let mut names = &self.bytes[..self.head_bytes as usize];
        take_number(&mut names) == Some(fields.len() as u64 / 2)
            && fields.iter().step_by(2).all(|name| take_string(&mut names) == Some(name))
    }

    /// Iterates over the entries.
    pub fn entries(&self, base: StreamId) -> impl Iterator<Item = Entry<'_>> {
        self.spans(base).map(|(entry, _)| entry)
    }

    /// Iterates over the entries in reverse. Entries have no back links, so this first follows their lengths, and then
    /// decodes only those that are asked for.
    pub fn entries_back(&self, base: StreamId) -> impl Iterator<Item = Entry<'_>> {
        let mut rest = &self.bytes[self.head_bytes as usize..];
        let mut encoded = Vec::with_capacity(self.count());
        encoded.extend(std::iter::from_fn(|| take_string(&mut rest)));
        let decode = self.decoder(base);
        encoded.into_iter().rev().map_while(decode)
    }

    /// Iterates over the entries with their end offsets.
    fn spans(&self, base: StreamId) -> impl Iterator<Item = (Entry<'_>, usize)> {
        let (decode, mut rest) = (self.decoder(base), &self.bytes[self.head_bytes as usize..]);
        std::iter::from_fn(move || Some((decode(take_string(&mut rest)?)?, self.bytes.len() - rest.len())))
    }

    /// Returns a function that decodes an entry from the bytes after its length.
    #[inline]
    fn decoder<'b>(&'b self, base: StreamId) -> impl Fn(&'b [u8]) -> Option<Entry<'b>> {
        let mut names = &self.bytes[..self.head_bytes as usize];
        let name_count = take_number(&mut names).unwrap_or(0) as usize;
        move |mut values| {
            let (ms, seq) = (take_number(&mut values)?, take_number(&mut values)?);
            let id = if ms == 0 {
                StreamId { seq: base.seq.checked_add(seq)?, ..base }
            } else {
                StreamId { ms: base.ms.checked_add(ms)?, seq }
            };
            Some(match take_number(&mut values)? as usize {
                0 => Entry { id, names: Some(names), values, count: name_count },
                count => Entry { id, names: None, values, count },
            })
        }
    }

    /// Removes an entry. Returns false if it does not exist.
    pub fn delete(&mut self, base: StreamId, id: StreamId) -> bool {
        let (mut start, mut previous_id, mut found) = (self.head_bytes as usize, StreamId::MIN, None);
        for (entry, end) in self.spans(base) {
            if entry.id >= id {
                found = (entry.id == id).then_some(start..end);
                break;
            }
            (start, previous_id) = (end, entry.id);
        }
        let Some(range) = found else { return false };
        self.bytes.drain(range);
        (self.count, self.removed) = (self.count - 1, self.removed.saturating_add(1));
        if id == self.last_id {
            self.last_id = previous_id;
        }
        true
    }

    /// Removes the entries below an ID and returns how many. At least one entry must remain.
    pub fn trim(&mut self, base: StreamId, below: StreamId) -> usize {
        let gone = self.spans(base).take_while(|(entry, _)| entry.id < below).map(|(_, end)| end);
        let (count, end) = gone.fold((0, self.head_bytes as usize), |(count, _), end| (count + 1, end));
        self.bytes.drain(self.head_bytes as usize..end);
        (self.count, self.removed) = (self.count - count as u32, self.removed.saturating_add(count as u32));
        count
    }

    /// Appends the serialized block.
    pub fn serialize(&self, into: &mut Vec<u8>) {
        put_number(into, u64::from(self.head_bytes));
        put_string(into, &self.bytes);
    }

    /// Deserializes a block. Returns `None` if it is corrupt or empty.
    pub fn read(base: StreamId, from: &mut &[u8]) -> Option<Block> {
        let head_bytes = u32::try_from(take_number(from)?).ok()?;
        let bytes = take_string(from)?.to_vec();
        let mut names = bytes.get(..head_bytes as usize)?;
        let name_count = take_number(&mut names)?;
        for _ in 0..name_count {
            take_string(&mut names)?;
        }
        let mut block = Block { bytes, head_bytes, count: 0, removed: 0, last_id: StreamId::MIN };
        let (mut count, mut end, mut last_id) = (0, head_bytes as usize, StreamId::MIN);
        for (entry, entry_end) in block.spans(base) {
            let is_whole = entry.fields().count() == entry.field_count();
            if !is_whole || entry.id <= last_id && count > 0 {
                return None;
            }
            (count, end, last_id) = (count + 1, entry_end, entry.id);
        }
        let is_whole = end == block.bytes.len() && count > 0;
        (block.count, block.last_id) = (count, last_id);
        is_whole.then_some(block)
    }
}
