//! The layout of an RDB file, as Redis saves it and sends it to replicas.
//!
//! ```text
//!   | REDIS0010 | AUX | libraries | database | expiry, type, key, content | ... | database | ... | end | checksum |
//!   |     9     |                                                                               |  1  |    8     |
//! ```
//!
//! Redis 7.0 and later can read the output. Hashes with field TTLs need Redis 7.4.

use crc::{Digest, Table};

use super::opcode;
use super::output::Output;
use super::payload::CRC;

/// The file header of Redis 7.0, and that of Valkey 9.
pub(super) const HEAD: &[u8] = b"REDIS0010";
pub(super) const VALKEY_HEAD: &[u8] = b"VALKEY080";

/// The AUX field with the version of Pinion's extensions to the format. A file without it has version 1.
pub(super) const FORMAT_AUX: &str = "pinion-format";
pub(super) const FORMAT: u32 = 1;

/// The AUX field with the memcached flags of the next key. Redis skips AUX fields that it does not know.
pub(super) const FLAGS_AUX: &[u8] = b"mc-flags";
/// The AUX field with the marks of the next key.
pub(super) const MARKS_AUX: &[u8] = b"pinion-marks";
/// The AUX field that says that the next key was on the SSD tier, not in memory.
pub(super) const SSD_AUX: &[u8] = b"pinion-ssd";
/// The AUX field with an update of the compression dictionaries.
pub(super) const UPDATE_AUX: &[u8] = b"pinion-dictionaries";
/// The AUX field with the ID of the next key's dictionary, if that is not its family's.
pub(super) const DICTIONARY_AUX: &[u8] = b"pinion-dict";
/// The AUX field with a secondary index: one byte for its database, and its definition.
pub(super) const INDEX_AUX: &[u8] = b"pinion-index";

/// The name under which Redis's search module saves its indexes. Their format is private.
pub const SEARCH_MODULE: &str = "scdtype00";

/// The AUX fields that belong to one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyAux {
    /// The memcached flags.
    pub flags: u32,
    /// The extension block that holds the key's marks.
    pub marks: Vec<u8>,
    /// The key was on the SSD tier, not in memory.
    pub is_on_ssd: bool,
    /// The ID of the dictionary that the value was compressed with, if that is not its family's.
    pub dictionary: Option<u32>,
}

/// Appends AUX fields. They may precede any key.
pub fn write_aux_fields(notes: &[(&str, &str)], into: &mut Vec<u8>) {
    let mut out = Output::new(into);
    notes.iter().for_each(|(name, text)| write_aux_field(&mut out, name.as_bytes(), text.as_bytes()));
}

pub(super) fn write_aux_field(out: &mut Output<'_>, name: &[u8], value: &[u8]) {
    out.byte(opcode::AUX);
    out.string(name);
    out.string(value);
}

/// Appends the definition of a secondary index. It must precede the keys.
pub(crate) fn write_index(database: usize, definition: &[u8], into: &mut Vec<u8>) {
    write_aux_field(&mut Output::new(into), INDEX_AUX, &[&[database as u8], definition].concat());
}

/// The running checksum of a file.
pub struct Check(Digest<'static, u64, Table<16>>);

impl Default for Check {
    fn default() -> Check {
        Check(CRC.digest())
    }
}

impl Check {
    /// Adds the next bytes of the file.
    pub fn add(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The file's trailer: the EOF opcode and the checksum.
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
