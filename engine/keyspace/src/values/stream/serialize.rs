//! The serialized form of a stream, used on the SSD and for copies to another core or server.
//!
//! ```text
//!   | header, as for a packed collection | last ID, highest deleted ID, entries added | blocks | groups | producers |
//! ```
//!
//! Invariant: any input either yields a valid stream or is rejected.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::block::{Block, put_number, put_string, take_number, take_string};
use super::{Group, Retention, Stream, StreamId};
use crate::values::Type;
use crate::values::packed::HEAD_BYTES;

fn put_id(into: &mut Vec<u8>, id: StreamId) {
    put_number(into, id.ms);
    put_number(into, id.seq);
}

fn take_id(from: &mut &[u8]) -> Option<StreamId> {
    Some(StreamId { ms: take_number(from)?, seq: take_number(from)? })
}

/// Writes `number + 1`, or 0 for `None`.
fn put_optional(into: &mut Vec<u8>, number: Option<u64>) {
    put_number(into, number.map_or(0, |number| number.saturating_add(1)));
}

fn take_optional(from: &mut &[u8]) -> Option<Option<u64>> {
    Some(take_number(from)?.checked_sub(1))
}

impl Stream {
    /// Serializes the stream. Returns false if it needs more than `bytes_max`.
    pub fn serialize(&self, into: &mut Vec<u8>, bytes_max: usize) -> bool {
        if self.block_bytes / 2 > bytes_max {
            return false;
        }
        into.clear();
        into.extend_from_slice(&[Type::Stream.code(), 0, 0, 0]);
        put_id(into, self.last_id);
        put_id(into, self.deleted_id);
        put_number(into, self.added);
        put_number(into, self.blocks.len() as u64);
        for (base, block) in self.blocks.iter() {
            put_id(into, base);
            block.serialize(into);
        }
        put_number(into, self.groups.len() as u64);
        for (name, group) in &self.groups {
            put_string(into, name);
            group.serialize(into);
        }
        if let Some(producers) = self.producers() {
            [producers.retention.seconds, producers.retention.count, producers.added]
                .into_iter()
                .for_each(|it| put_number(into, it));
            for (name, (message, id)) in producers.iter().flat_map(|(name, all)| all.map(move |it| (name, it))) {
                put_string(into, name);
                put_string(into, message);
                put_id(into, id);
            }
        }
        into.len() <= bytes_max
    }

    /// Deserializes a stream. Returns `None` if the bytes are corrupt.
    pub fn read(bytes: &[u8]) -> Option<Stream> {
        let mut rest = bytes.get(HEAD_BYTES..)?;
        let from = &mut rest;
        let mut stream = Stream { last_id: take_id(from)?, deleted_id: take_id(from)?, ..Stream::default() };
        stream.added = take_number(from)?;
        for _ in 0..take_number(from)? {
            let base = take_id(from)?;
            let block = Block::read(base, from)?;
            if stream.top_id().is_some_and(|top_id| base <= top_id) {
                return None;
            }
            stream.len += block.count();
            stream.block_bytes += block.held_bytes();
            stream.blocks.push(base, block);
        }
        for _ in 0..take_number(from)? {
            let name = take_string(from)?;
            stream.add_group(name, Group::read(from)?);
        }
        if !from.is_empty() {
            let producers = stream.producers_mut();
            producers.configure(Retention { seconds: take_number(from)?, count: take_number(from)? });
            let added = take_number(from)?;
            while !from.is_empty() {
                producers.remember([take_string(from)?, take_string(from)?], take_id(from)?);
            }
            producers.added = added;
        }
        stream.top_id().is_none_or(|top_id| top_id <= stream.last_id).then_some(stream)
    }
}

impl Group {
    fn serialize(&self, into: &mut Vec<u8>) {
        put_id(into, self.last_id);
        put_optional(into, self.read);
        put_number(into, self.consumers.len() as u64);
        let mut numbers: BTreeMap<Arc<[u8]>, u64> = BTreeMap::new();
        for (number, (name, consumer)) in (0..).zip(&self.consumers) {
            put_string(into, name);
            put_number(into, consumer.seen_ms);
            put_optional(into, consumer.active_ms);
            numbers.insert(name.clone(), number);
        }
        put_number(into, self.pending.len() as u64);
        for (id, pending) in self.pending_from(StreamId::MIN) {
            put_id(into, id);
            put_number(into, numbers.get(&pending.consumer).copied().unwrap_or(0));
            put_number(into, pending.delivered_ms);
            put_number(into, pending.count);
        }
    }

    fn read(from: &mut &[u8]) -> Option<Group> {
        let mut group = Group::default();
        (group.last_id, group.read) = (take_id(from)?, take_optional(from)?);
        let mut names = Vec::new();
        for _ in 0..take_number(from)? {
            let name = take_string(from)?;
            group.see(name, take_number(from)?, false);
            let active_ms = take_optional(from)?;
            if let Some(consumer) = group.consumers.get_mut(name) {
                consumer.active_ms = active_ms;
            }
            names.push(name);
        }
        for _ in 0..take_number(from)? {
            let id = take_id(from)?;
            let name = names.get(usize::try_from(take_number(from)?).ok()?)?;
            group.deliver(id, name, take_number(from)?, take_number(from)?);
        }
        Some(group)
    }
}
