//! Writes a stream in RDB format: listpacks of entries keyed by their first ID, then the stream's metadata, then its
//! consumer groups. `stream_decoder` reads them.
//!
//! ```text
//!   listpack:  entry count, deleted count, field count, field names, 0 | entry | entry | ...
//!   entry:     flags, ms and seq relative to the first ID, [field count, names and] values, element count
//! ```

use super::listpack::{Listpack, Nodes};
use super::output::Output;
use crate::values::{Entry, Group, Producers, Stream, StreamId};

/// Entry flags.
pub(super) const IS_DELETED: i64 = 1;
pub(super) const HAS_SAME_NAMES: i64 = 2;

/// A group's entries-read counter when it is unknown.
pub(super) const UNKNOWN: u64 = u64::MAX;

/// Limits per listpack: entries, and approximate bytes of their fields and values.
const ENTRIES_MAX: usize = 100;
const BYTES_MAX: usize = 8192;
/// The work of encoding a small entry.
const ENTRY_WORK: usize = 4;

fn id_bytes(id: StreamId) -> [u8; 16] {
    (u128::from(id.ms) << 64 | u128::from(id.seq)).to_be_bytes()
}

pub(super) fn id_of(bytes: [u8; 16]) -> StreamId {
    let number = u128::from_be_bytes(bytes);
    StreamId { ms: (number >> 64) as u64, seq: number as u64 }
}

fn put_id(out: &mut Output<'_>, id: StreamId) {
    out.length(id.ms);
    out.length(id.seq);
}

/// Writes a stream, without its type. The number of listpacks comes first, so the entries are visited twice.
pub(super) fn write(stream: &Stream, producers: Option<&Producers>, mut pack: Listpack, out: &mut Output<'_>) {
    let mut count = 0;
    each_block(stream, |entries| {
        out.spend(entries.len());
        count += 1;
    });
    out.length(count);
    each_block(stream, |entries| {
        out.binary(&id_bytes(entries[0].id));
        out.spend(entries.len() * ENTRY_WORK);
        pack_block(entries, &mut pack);
        out.binary(pack.finish());
        pack.clear();
    });
    out.length(stream.len() as u64);
    put_id(out, stream.last_id);
    put_id(out, stream.first_id().unwrap_or_default());
    put_id(out, stream.deleted_id);
    out.length(stream.added);
    out.length(stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        out.string(name);
        write_group(group, producers.is_some(), out);
    }
    let Some(producers) = producers else { return };
    [producers.retention.seconds, producers.retention.count, producers.iter().len() as u64]
        .into_iter()
        .for_each(|it| out.length(it));
    for (name, messages) in producers.iter() {
        out.string(name);
        out.length(messages.len() as u64);
        for (message, id) in messages {
            out.string(message);
            put_id(out, id);
        }
    }
    out.length(producers.added);
    // The count of duplicates is not part of the data.
    out.length(0);
}

/// Visits the entries in runs that each make one listpack.
fn each_block(stream: &Stream, mut each: impl FnMut(&[Entry<'_>])) {
    let (mut nodes, mut entries) = (Nodes::new(ENTRIES_MAX, BYTES_MAX), Vec::new());
    stream.each(StreamId::MIN, StreamId::MAX, |entry| {
        let bytes = entry.fields().map(|(name, value)| name.len() + value.len()).sum();
        if nodes.begins_with(bytes) && !entries.is_empty() {
            each(&entries);
            entries.clear();
        }
        entries.push(entry);
        true
    });
    if !entries.is_empty() {
        each(&entries);
    }
}

fn write_group(group: &Group, has_active_times: bool, out: &mut Output<'_>) {
    put_id(out, group.last_id);
    out.length(group.read.unwrap_or(UNKNOWN));
    out.length(group.pending_len() as u64);
    for (id, pending) in group.pending_from(StreamId::MIN) {
        out.raw(&id_bytes(id));
        out.raw(&pending.delivered_ms.to_le_bytes());
        out.length(pending.count);
    }
    out.length(group.consumers().len() as u64);
    for (name, consumer) in group.consumers() {
        out.string(name);
        out.raw(&consumer.seen_ms.to_le_bytes());
        if has_active_times {
            out.raw(&consumer.active_ms.unwrap_or(u64::MAX).to_le_bytes());
        }
        out.length(consumer.pending_len() as u64);
        consumer.pending_from(StreamId::MIN).for_each(|id| out.raw(&id_bytes(id)));
    }
}

fn pack_block(entries: &[Entry<'_>], pack: &mut Listpack) {
    let (base, names) = (entries[0].id, || entries[0].fields().map(|(name, _)| name));
    pack.number(entries.len() as i64);
    pack.number(0);
    pack.number(entries[0].field_count() as i64);
    names().for_each(|name| pack.string(name));
    pack.number(0);
    for entry in entries {
        let has_same_names = entry.fields().map(|(name, _)| name).eq(names());
        pack.number(if has_same_names { HAS_SAME_NAMES } else { 0 });
        pack.number(entry.id.ms.wrapping_sub(base.ms) as i64);
        pack.number(entry.id.seq.wrapping_sub(base.seq) as i64);
        let mut count = 3 + entry.field_count();
        if !has_same_names {
            pack.number(entry.field_count() as i64);
            count += 1 + entry.field_count();
        }
        for (name, value) in entry.fields() {
            if !has_same_names {
                pack.string(name);
            }
            pack.string(value);
        }
        pack.number(count as i64);
    }
}
