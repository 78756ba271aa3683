//! File: a whole dataset, as Redis writes it to a disk and sends it to its replicas.
//!
//! ```text
//!   | REDIS0010 | notes | libraries | database | deadline, type, key, content | ... | database | ... | end | check |
//!   |     9     |                                                                                   |  1  |   8   |
//! ```
//!
//! What is written can be read by Redis since 7.0; hashes with deadlines of fields by Redis since 7.4.

use bytes::Bytes;
use crc::{Digest, Table};
use item::{Class, Fields};
use l1::Stored;

use super::payload::CRC;
use super::{kind, opcode, writer};

/// The format's version in the head.
const VERSION: &str = "0010";

/// The note that has memcached's flags of the next key. Redis passes over notes that it does not know.
pub(super) const FLAGS_NOTE: &[u8] = b"mc-flags";
/// The note that has its marks.
pub(super) const MARKS_NOTE: &[u8] = b"pinion-marks";

/// What notes say of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// What a memcached client has stored with it.
    pub flags: u32,
    /// The block of its marks.
    pub marks: Vec<u8>,
}

/// Appends what comes first: the head, and notes by name.
pub fn write_head(notes: &[(&str, &str)], into: &mut Vec<u8>) {
    into.extend_from_slice(b"REDIS");
    into.extend_from_slice(VERSION.as_bytes());
    for (name, text) in notes {
        into.push(opcode::NOTE);
        writer::string(into, name.as_bytes());
        writer::string(into, text.as_bytes());
    }
}

/// Appends that the keys which follow are of this database.
pub fn write_database(number: usize, into: &mut Vec<u8>) {
    into.push(opcode::DATABASE);
    writer::length(into, number as u64);
}

/// A key with its value, elements that have expired by `now_ms` left out. A long string is handed back instead of being
/// appended: its bytes come next. Nothing is appended if nothing is left of the value.
pub fn write_item(
    key: &[u8],
    Fields { class, expires_at_ms, flags, block, .. }: Fields<'_>,
    value: Stored<'_>,
    now_ms: u64,
    into: &mut Vec<u8>,
) -> Option<Bytes> {
    let start = into.len();
    if flags != 0 {
        into.push(opcode::NOTE);
        writer::string(into, FLAGS_NOTE);
        writer::string(into, flags.to_string().as_bytes());
    }
    if !block.bytes().is_empty() {
        into.push(opcode::NOTE);
        writer::string(into, MARKS_NOTE);
        writer::string(into, block.bytes());
    }
    if let Some(at_ms) = expires_at_ms {
        into.push(opcode::DEADLINE_MS);
        into.extend_from_slice(&at_ms.to_le_bytes());
    }
    if let (Class::String, Stored::Large(bytes)) = (class, value)
        && bytes.len() >= HANDED_BACK_BYTES_MIN
    {
        into.push(kind::STRING);
        writer::string(into, key);
        writer::length(into, bytes.len() as u64);
        return Some(bytes.clone());
    }
    if writer::write_value(class, &value, Some(key), now_ms, into).is_none() {
        into.truncate(start);
    }
    None
}

/// Strings from here on are no numbers, and worth a piece of their own.
const HANDED_BACK_BYTES_MIN: usize = 1024;

/// The check of a file, of which the parts are added in order.
pub struct Check(Digest<'static, u64, Table<16>>);

impl Default for Check {
    fn default() -> Check {
        Check(CRC.digest())
    }
}

impl Check {
    /// Adds what comes next.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// What comes last: the mark of the end, and the check.
    pub fn end(mut self) -> [u8; 9] {
        self.add(&[opcode::END]);
        let mut end = [opcode::END; 9];
        end[1..].copy_from_slice(&self.0.finalize().to_le_bytes());
        end
    }

    pub(super) fn sum(self) -> u64 {
        self.0.finalize()
    }
}
