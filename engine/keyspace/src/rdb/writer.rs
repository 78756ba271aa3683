//! Writer: an item's value as Redis would write it.

use item::Class;
use l1::{Item, Stored};

use super::{kind, special, stream};
use crate::values::{Elements, Stream, Type};

/// Version of the format in which all that is written here exists, but for deadlines of fields.
const VERSION: u16 = 9;
/// The one that has streams as they are written here.
const VERSION_OF_STREAMS: u16 = 10;
/// The one that has those deadlines.
const VERSION_OF_DEADLINES: u16 = 12;

/// Appends a value, elements that have expired left out, and returns the version of the format that its reader has to
/// know. `None` if nothing is left of it, and nothing was appended.
pub fn write(item: &Item<'_>, now_ms: u64, into: &mut Vec<u8>) -> Option<u16> {
    write_value(item.record.kind().class(), &item.value, None, now_ms, into)
}

/// A string as DUMP answers it.
pub(crate) fn dump_string(value: &[u8], into: &mut Vec<u8>) {
    begin(into, kind::STRING, None);
    string(into, value);
    super::seal(into, VERSION);
}

/// The same with the key, which stands between the type and the content in a file.
pub(super) fn write_value(
    class: Class,
    value: &Stored<'_>,
    key: Option<&[u8]>,
    now_ms: u64,
    into: &mut Vec<u8>,
) -> Option<u16> {
    if class == Class::String {
        begin(into, kind::STRING, key);
        string(into, value.bytes());
        return Some(VERSION);
    }
    match Type::of_value(class, value)? {
        Type::Hash => hash(Elements::of_value(value, Type::Hash)?, key, now_ms, into),
        of @ (Type::Set | Type::List) => {
            let members = Elements::of_value(value, of)?;
            begin(into, if of == Type::List { kind::LIST } else { kind::SET }, key);
            length(into, members.len(now_ms) as u64);
            members.each(now_ms, |member| string(into, member.name));
            Some(VERSION)
        }
        Type::SortedSet => {
            let members = Elements::of_value(value, Type::SortedSet)?;
            begin(into, kind::ZSET_2, key);
            length(into, members.len(now_ms) as u64);
            members.each(now_ms, |member| {
                string(into, member.name);
                into.extend_from_slice(&member.score().to_le_bytes());
            });
            Some(VERSION)
        }
        Type::Stream => {
            let Stored::Object(object) = value else { return None };
            let stream = Stream::of_object(*object)?;
            begin(into, kind::STREAM_LISTPACKS_2, key);
            stream::write(stream, into);
            Some(VERSION_OF_STREAMS)
        }
        Type::String => None,
    }
}

fn begin(into: &mut Vec<u8>, kind: u8, key: Option<&[u8]>) {
    into.push(kind);
    if let Some(key) = key {
        string(into, key);
    }
}

fn hash(fields: Elements<'_>, key: Option<&[u8]>, now_ms: u64, into: &mut Vec<u8>) -> Option<u16> {
    let (mut count, mut first_ms) = (0, None);
    fields.each(now_ms, |field| {
        count += 1;
        if let Some(at_ms) = field.expires_at_ms {
            first_ms = Some(first_ms.map_or(at_ms, |first_ms: u64| first_ms.min(at_ms)));
        }
    });
    if count == 0 {
        return None;
    }
    begin(into, if first_ms.is_some() { kind::HASH_METADATA } else { kind::HASH }, key);
    if let Some(first_ms) = first_ms {
        into.extend_from_slice(&first_ms.to_le_bytes());
    }
    length(into, count);
    fields.each(now_ms, |field| {
        if let Some(first_ms) = first_ms {
            length(into, field.expires_at_ms.map_or(0, |at_ms| at_ms - first_ms + 1));
        }
        string(into, field.name);
        string(into, field.value);
    });
    Some(if first_ms.is_some() { VERSION_OF_DEADLINES } else { VERSION })
}

pub(super) fn length(into: &mut Vec<u8>, length: u64) {
    match length {
        0..0x40 => into.push(length as u8),
        0x40..0x4000 => into.extend_from_slice(&(length as u16 | 0x4000).to_be_bytes()),
        0x4000..0x1_0000_0000 => {
            into.push(0x80);
            into.extend_from_slice(&(length as u32).to_be_bytes());
        }
        _ => {
            into.push(0x81);
            into.extend_from_slice(&length.to_be_bytes());
        }
    }
}

pub(super) fn string(into: &mut Vec<u8>, bytes: &[u8]) {
    match number(bytes) {
        Some(number) if i8::try_from(number).is_ok() => into.extend_from_slice(&[0xC0 | special::INT8, number as u8]),
        Some(number) if i16::try_from(number).is_ok() => {
            into.push(0xC0 | special::INT16);
            into.extend_from_slice(&(number as i16).to_le_bytes());
        }
        Some(number) => {
            into.push(0xC0 | special::INT32);
            into.extend_from_slice(&number.to_le_bytes());
        }
        None => {
            length(into, bytes.len() as u64);
            into.extend_from_slice(bytes);
        }
    }
}

/// The number that these bytes are the one decimal text of.
fn number(bytes: &[u8]) -> Option<i32> {
    /// That of -2147483648.
    const DIGITS_MAX: usize = 11;
    if bytes.len() > DIGITS_MAX {
        return None;
    }
    let number: i32 = std::str::from_utf8(bytes).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == bytes).then_some(number)
}
