//! Decides which strings and module values are stored compressed, and rewrites their records.
//!
//! ```text
//!   written --> compressed --used often--> plain and hot --unused while others got hot--> compressed
//!      +--no dictionary yet, or part of a long operation--> plain --sweep--> compressed
//! ```
//!
//! Invariant: a rewrite is no change. It keeps the item's fields, its queue and its access count. Only a hot
//! key loses one of a full count, when it is stored plain or gets a second chance. Its next use restores that.

use std::sync::Arc;

use compression::{Dictionaries, Dictionary, VALUE_BYTES};
use item::{Class, Draft, Key, KeyPlace, Keyspace, MODULE_HEADER_BYTES, MODULE_MARK, Record};

use super::codec::{Codec, CompressionStats, HotKey, Sweep};
use super::{Store, stored};
use crate::index::{Entry, FREQUENCY_MAX, Position};
use crate::log::{Cursor, Stream};
use crate::memory::{Growth, Memory, NoRoom, Purpose};

/// With a longer key, the plain value might not fit into a record.
const KEY_BYTES_MAX: usize = 1024;
/// A compressed value takes at most a segment divided by this.
const SEGMENT_DIVISOR: usize = 8;
/// A transaction, script or MSET that has added this much leaves its other values to maintenance.
const OPERATION_BYTES_MAX: u64 = 4096;
/// Beyond this backlog it does not, or keys would be evicted for values that are about to shrink.
const POSTPONED_SEGMENTS_MAX: usize = 4;
/// The work of looking at a record, in bytes that could be compressed meanwhile.
const RECORD_WORK: usize = 16;

/// Edited strings, such as bitmaps, would have to be compressed again after each change.
#[inline]
fn is_candidate(Draft { key, value, fields, .. }: &Draft<'_>) -> bool {
    VALUE_BYTES.contains(&value.len())
        && (fields.class == Class::String || fields.class == Class::Packed && value[0] == MODULE_MARK)
        && !fields.is_edited
        && key.bytes.len() <= KEY_BYTES_MAX
}

/// Completes the compressed form of a draft's value.
fn add_header(draft: &Draft<'_>, compressed: &mut Vec<u8>) {
    if draft.fields.class != Class::String {
        compressed.splice(..0, draft.value[..MODULE_HEADER_BYTES].iter().copied());
    }
}

fn encode(draft: &Draft<'_>, is_compressed: bool) -> Option<Vec<u8>> {
    let mut record = vec![0; draft.span()?.bytes()];
    draft.encode(&mut record)?;
    if is_compressed {
        Record::mark_compressed(&mut record);
    }
    Some(record)
}

impl Store {
    /// Follows the settings and the trainer of these dictionaries, and frees the values that reads have decompressed.
    #[inline]
    pub fn refresh_compression(&mut self, dictionaries: &Dictionaries) {
        let codec = self.codec.get_or_insert_with(|| Box::new(Codec::new(dictionaries.clone())));
        codec.release();
        if codec.compressor.refresh() {
            codec.unswept_serial = 0;
        }
        // A snapshot may have yet to take flushed values.
        if self.rescue.is_none() {
            codec.drop_unused_dictionaries();
        }
    }

    /// Has the following writes use this dictionary instead of their family's, until a call with `None`.
    pub fn choose_dictionary(&mut self, dictionary: Option<Arc<Dictionary>>) {
        if let Some(codec) = &mut self.codec {
            codec.compressor.chosen = dictionary;
        }
    }

    /// The compressed values.
    pub fn compression_stats(&self) -> CompressionStats {
        self.codec.as_ref().map(|codec| codec.stats).unwrap_or_default()
    }

    /// True while plain values wait to be compressed.
    pub fn is_compressing(&self) -> bool {
        self.codec.as_ref().is_some_and(|codec| codec.sweep.is_some() || codec.unswept_serial < u64::MAX)
    }

    /// Rewrites or examines one record, and returns the work in bytes; `None` if there is nothing to do. The values of
    /// hot keys may take `hot_bytes_max`.
    pub fn compress_next(&mut self, memory: &mut Memory, hot_bytes_max: usize) -> Option<usize> {
        if let Some(oldest) = self.codec.as_ref()?.oldest_of_too_many(hot_bytes_max) {
            let found = self.find_hot(oldest);
            let codec = self.codec.as_mut()?;
            if let Some((position, entry)) = found.filter(|(_, entry)| entry.frequency() == FREQUENCY_MAX) {
                codec.keep_oldest();
                position.replace(&mut self.lines, entry.aged());
                return Some(RECORD_WORK);
            }
            codec.cool_oldest();
            return Some(RECORD_WORK + found.and_then(|found| self.recode(memory, found, Stream::Head)).unwrap_or(0));
        }
        if let Some(key) = self.codec.as_mut()?.warming.pop() {
            // The uses that have made it hot do not earn it a second chance.
            let aged = |entry: Entry| if entry.frequency() == FREQUENCY_MAX { entry.aged() } else { entry };
            let found = self.find_hot(&key).map(|(position, entry)| (position, aged(entry)));
            return Some(RECORD_WORK + found.and_then(|found| self.recode(memory, found, Stream::Head)).unwrap_or(0));
        }
        let codec = self.codec.as_mut()?;
        if let Some(cursor) = codec.postponed.last_mut() {
            let at = *cursor;
            if self.log.advance(cursor).is_none() {
                codec.postponed.pop();
                return Some(RECORD_WORK);
            }
            return Some(RECORD_WORK + self.compress_at(memory, at).unwrap_or(0));
        }
        if codec.sweep.is_none() && codec.unswept_serial < u64::MAX {
            let from_serial = std::mem::replace(&mut codec.unswept_serial, u64::MAX);
            codec.sweep = Some(Sweep { from_serial, began_serial: memory.last_serial(), next_number: 0, cursor: None });
        }
        codec.sweep.is_some().then(|| RECORD_WORK + self.sweep_next(memory).unwrap_or(0))
    }

    fn find_hot(&self, HotKey { id: (keyspace, hash_high), name, .. }: &HotKey) -> Option<(Position, Entry)> {
        let place = KeyPlace { slot: (self.slot_of)(name), hash: u64::from(*hash_high) << 32 };
        self.find(&Key { keyspace: Keyspace(*keyspace), place, bytes: name })
    }

    /// The compressed record of an item that goes straight to the SSD.
    pub fn compress_for_ssd(&mut self, draft: &Draft<'_>) -> Option<Vec<u8>> {
        let Codec { compressor, buffer, .. } = self.codec.as_deref_mut().filter(|_| is_candidate(draft))?;
        let (key, value) = (draft.key.bytes, draft.value);
        (compressor.offer(key, value, true) && compressor.compress(key, value, buffer)).then_some(())?;
        add_header(draft, buffer);
        encode(&Draft { value: buffer, ..*draft }, true)
    }

    /// `None` if the value has to be stored plain.
    #[inline(never)]
    pub(super) fn put_compressed(
        &mut self,
        memory: &mut Memory,
        draft: &Draft<'_>,
        found: Option<(Position, Entry)>,
    ) -> Option<Result<(), NoRoom>> {
        let codec = self.codec.as_mut().filter(|_| is_candidate(draft))?;
        let Draft { key: Key { keyspace, place, bytes: name }, value, .. } = *draft;
        if !codec.compressor.offer(name, value, true)
            || codec.is_hot(keyspace, place.hash_high())
            || found.is_some() && codec.heat(keyspace, place.hash_high(), name, value.len())
        {
            return None;
        }
        let may_postpone = memory.operation_bytes() > OPERATION_BYTES_MAX && codec.compressor.chosen.is_none();
        if may_postpone && codec.postponed.len() < POSTPONED_SEGMENTS_MAX {
            return Some(self.put_for_later(memory, draft, found));
        }
        codec.release();
        if !codec.compressor.compress(name, value, &mut codec.buffer)
            || codec.buffer.len() > memory.segment_bytes() / SEGMENT_DIVISOR
        {
            return None;
        }
        let (compressed_bytes, mut buffer) = (codec.buffer.len(), std::mem::take(&mut codec.buffer));
        add_header(draft, &mut buffer);
        Some(self.put_inline(memory, &Draft { value: &buffer, ..*draft }, found).map(|()| {
            let tail = self.find(&draft.key).and_then(|(_, entry)| self.log.tail_mut(entry.location()));
            Record::mark_compressed(tail.expect("it was just stored"));
            let codec = self.codec.as_mut().expect("it has compressed the value");
            codec.count(&buffer[buffer.len() - compressed_bytes..], 1);
            codec.buffer = buffer;
        }))
    }

    fn put_for_later(
        &mut self,
        memory: &mut Memory,
        draft: &Draft<'_>,
        found: Option<(Position, Entry)>,
    ) -> Result<(), NoRoom> {
        self.put_inline(memory, draft, found)?;
        if let Some(((_, entry), codec)) = self.find(&draft.key).zip(self.codec.as_mut()) {
            let (at, serial) = (entry.location(), self.log.segment(entry.location().segment).serial);
            match codec.postponed.iter_mut().find(|it| it.serial == serial) {
                Some(cursor) => cursor.at.unit = cursor.at.unit.min(at.unit),
                None => codec.postponed.push(Cursor { at, serial }),
            }
        }
        Ok(())
    }

    fn sweep_next(&mut self, memory: &mut Memory) -> Option<usize> {
        let codec = self.codec.as_mut()?;
        let sweep = codec.sweep.as_mut()?;
        let Some((cursor, _)) = sweep.cursor.as_mut().and_then(|it| Some((*it, self.log.advance(it)?))) else {
            let next = self.log.segment_if_used(sweep.next_number).filter(|(_, it)| it.serial >= sweep.from_serial);
            (sweep.cursor, sweep.next_number) =
                (next.map(|(number, _)| self.log.cursor(number)), sweep.next_number + 1);
            codec.sweep.take_if(|sweep| sweep.next_number > self.log.number_bound());
            return None;
        };
        let (began_serial, count_before) = (sweep.began_serial, codec.stats.keys);
        let work = self.compress_at(memory, cursor);
        // Reclaim may have moved other plain records behind the sweep.
        let codec = self.codec.as_mut().filter(|codec| codec.stats.keys > count_before);
        codec.into_iter().for_each(|codec| codec.unswept_serial = codec.unswept_serial.min(began_serial));
        work
    }

    fn compress_at(&mut self, memory: &mut Memory, Cursor { at, serial }: Cursor) -> Option<usize> {
        let (record, segment) = (self.log.record(at)?, self.log.segment(at.segment));
        let is_done = record.is_compressed() && !self.codec.as_ref()?.compressor.is_retired(record.compressed_value());
        let found = (!is_done && self.is_live(record, serial)).then(|| self.find(&self.key_of(record)))??;
        self.recode(memory, found, Stream::Survivors { age: segment.age, written_s: segment.written_s })
    }

    /// Gives a record the form that it should have. Returns the length of its value if that took work.
    fn recode(&mut self, memory: &mut Memory, (position, entry): (Position, Entry), stream: Stream) -> Option<usize> {
        let (old, chain) = (self.log.record(entry.location())?, self.log.chain_of(entry.location()));
        let (key, codec) = (self.key_of(old), self.codec.as_mut()?);
        let plain = if old.is_compressed() { Some(codec.decompress(old.compressed_value())?) } else { None };
        let value = plain.as_deref().unwrap_or(stored(&self.heap, old).bytes());
        let (draft, length, expiry_ms) =
            (Draft { key, is_stub: false, value, fields: old.fields() }, value.len(), old.expires_at_ms());
        let has_dictionary = is_candidate(&draft) && codec.compressor.offer(key.bytes, value, false);
        // A hot value that cannot be compressed again would stay plain, so reads could expand all the data.
        if !has_dictionary && old.is_compressed() && !codec.compressor.is_retired(old.compressed_value()) {
            return Some(length);
        }
        let is_wanted = has_dictionary && !codec.is_hot(key.keyspace, old.hash_high());
        let dictionary =
            is_wanted.then(|| codec.compressor.compress_stored(key.bytes, value, &mut codec.buffer)).flatten();
        let is_compressed = dictionary.is_some() && codec.buffer.len() <= memory.segment_bytes() / SEGMENT_DIVISOR;
        // A read must not take the last room for writes.
        let may_grow = || memory.fits_after_eviction(Growth { bytes: length as u64, is_backlog: true }, 0);
        let record = match is_compressed {
            true => {
                add_header(&draft, &mut codec.buffer);
                encode(&Draft { value: &codec.buffer, ..draft }, true)?
            }
            false if old.is_compressed() && may_grow() => encode(&draft, false)?,
            false => return Some(if is_wanted { length } else { length.min(*VALUE_BYTES.end()) / 16 }),
        };
        let new = Record::parse(&record).ok()?;
        let location = self.log.append(memory, chain, stream, new.span(), Purpose::Copy)?;
        self.log.tail_mut(location).expect("append made room")[..record.len()].copy_from_slice(&record);
        if is_compressed {
            codec.count(new.compressed_value(), 1);
        }
        self.free_record(memory, entry.location());
        self.repoint(memory, position, entry.moved(location, entry.frequency()), expiry_ms);
        Some(length)
    }
}
