//! File: a whole dataset, as Redis writes it to a disk and sends it to its replicas.
//!
//! ```text
//!   | REDIS0010 | notes | libraries | database | deadline, type, key, content | ... | database | ... | end | check |
//!   |     9     |                                                                                   |  1  |   8   |
//! ```
//!
//! What is written can be read by Redis since 7.0; hashes with deadlines of fields by Redis since 7.4.

use crc::{Digest, Table};

use super::opcode;
use super::output::Output;
use super::payload::CRC;

/// What a file begins with: the format of Redis 7.0, or that of Valkey 9.
pub(super) const HEAD: &[u8] = b"REDIS0010";
pub(super) const VALKEY_HEAD: &[u8] = b"VALKEY080";

/// The note with the version of all that Pinion adds to the format; a file without it has version 1.
pub(super) const FORMAT_NOTE: &str = "pinion-format";
pub(super) const FORMAT: u32 = 1;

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

/// Appends notes, which Redis calls AUX fields, by name. They may stand before any key.
pub fn write_notes(notes: &[(&str, &str)], into: &mut Vec<u8>) {
    let mut out = Output::new(into);
    notes.iter().for_each(|(name, text)| write_note(&mut out, name.as_bytes(), text.as_bytes()));
}

pub(super) fn write_note(out: &mut Output<'_>, name: &[u8], value: &[u8]) {
    out.byte(opcode::NOTE);
    out.string(name);
    out.string(value);
}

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
