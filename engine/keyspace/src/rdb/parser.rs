//! A streaming parser that splits an RDB file or full sync into keys and their encoded values.
//!
//! Invariants
//! - No input makes it panic, and it allocates only for bytes that have actually arrived.
//! - An error can be located by byte offset and key.
//!
//! Absent on purpose: decoding values. `Decoder` does that on the core that owns the key.

use std::fmt;
use std::io::{self, Read};

use item::Marks;

use super::file::{DICTIONARY_AUX, FLAGS_AUX, FORMAT, FORMAT_AUX, KeyAux, MARKS_AUX, SSD_AUX, UPDATE_AUX};
use super::input::{Chunks, Input};
use super::module::TypeId;
use super::{kind, opcode};

/// One record of an RDB file.
#[derive(Debug, PartialEq, Eq)]
pub enum FileEntry {
    /// Selects the database of the following keys.
    Database(u64),
    /// The source code of a function library.
    Library(Vec<u8>),
    /// An update of the compression dictionaries, for the keys that follow.
    Dictionaries(Vec<u8>),
    /// A secondary index.
    Index {
        /// Its database, which exists.
        database: usize,
        /// Its definition, for `load_index`.
        definition: Vec<u8>,
    },
    /// A key with its encoded value, ready for `Decoder`.
    Item {
        /// The key.
        key: Vec<u8>,
        /// The expiry time in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// Pinion's AUX fields for this key.
        notes: KeyAux,
        /// The value's type and content, or their remainder after the chunks of `next_in_chunks`.
        value: Vec<u8>,
    },
    /// Module data that was skipped, since no registered type reads it.
    Module {
        /// The key, or `None` for module data that belongs to no key.
        key: Option<Vec<u8>>,
        /// The module's name for the type.
        name: String,
    },
}

/// Why an RDB file could not be parsed.
#[derive(Debug)]
pub enum FileError {
    /// Reading failed.
    Read(io::Error),
    /// The header is not that of an RDB file.
    NotRdb,
    /// The RDB version is too new.
    TooNew(u32),
    /// The file ends early.
    Truncated,
    /// An unknown type, opcode or encoding byte.
    Unknown(u8),
    /// The checksum does not match.
    Check,
    /// The file has functions in the encoding of Redis 7.0 release candidates.
    EarlyLibrary,
    /// The version of Pinion's extensions is too new.
    NewerFormat(String),
    /// This Pinion AUX field has a value that this version does not understand.
    UnknownAux(&'static str),
}

impl fmt::Display for FileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileError::Read(error) => write!(f, "cannot be read: {error}"),
            FileError::NotRdb => f.write_str("is no RDB file"),
            FileError::TooNew(version) => write!(f, "has version {version} of the format, which is not known here"),
            FileError::Truncated => f.write_str("is truncated"),
            FileError::Unknown(byte) => write!(f, "has {byte} where a type or mark should be"),
            FileError::Check => f.write_str("is damaged: its checksum does not match"),
            FileError::NewerFormat(version) => write!(
                f,
                "was written by a newer Pinion: it has {FORMAT_AUX} {version}, and this version reads up to {FORMAT}"
            ),
            FileError::UnknownAux(name) => write!(f, "has a {name} field that this version of Pinion does not know"),
            FileError::EarlyLibrary => {
                f.write_str("has functions in a form that only release candidates of Redis 7.0 wrote")
            }
        }
    }
}

/// The newest supported Redis RDB version.
const REDIS_VERSION_MAX: u32 = 15;
/// The newest supported Valkey RDB version.
const VALKEY_VERSION_MAX: u32 = 81;
/// The first version with a trailing checksum.
const CHECKED_VERSION_MIN: u32 = 5;

/// Limits on the number and size of the file-level AUX fields that are kept.
const AUX_FIELDS_MAX: usize = 64;
const AUX_BYTES_MAX: usize = 1024;

/// Converts a stored expiry time, which may be negative or mean "none".
fn expiry(at_ms: i64, is_none: bool) -> Option<u64> {
    (!is_none).then(|| u64::try_from(at_ms).unwrap_or(0))
}

/// Receives a key and the next chunk of its value.
pub type Chunk<'a> = &'a mut dyn FnMut(&[u8], Vec<u8>);

/// Parses an RDB file entry by entry.
pub struct FileParser<R> {
    input: Input<R>,
    version: u32,
    is_valkey: bool,
    notes: Vec<(Vec<u8>, Vec<u8>)>,
    /// The offset of the current entry, and its key once known.
    begin: u64,
    key: Vec<u8>,
}

impl<R: Read> FileParser<R> {
    /// Reads the header.
    ///
    /// # Errors
    /// The input is not an RDB file, or its version is too new.
    pub fn new(source: R) -> Result<FileParser<R>, FileError> {
        let mut input = Input::new(source);
        let head: [u8; 9] = input.array().map_err(|error| match error {
            FileError::Truncated => FileError::NotRdb,
            other => other,
        })?;
        let (is_valkey, digits) = match (head.strip_prefix(b"VALKEY"), head.strip_prefix(b"REDIS")) {
            (Some(digits), _) => (true, digits),
            (None, Some(digits)) => (false, digits),
            (None, None) => return Err(FileError::NotRdb),
        };
        let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let version = version.ok_or(FileError::NotRdb)?;
        if version > if is_valkey { VALKEY_VERSION_MAX } else { REDIS_VERSION_MAX } {
            return Err(FileError::TooNew(version));
        }
        Ok(FileParser { input, version, is_valkey, notes: Vec::new(), begin: 0, key: Vec::new() })
    }

    /// Bytes consumed so far.
    pub fn position(&self) -> u64 {
        self.input.position()
    }

    /// The offset and key of the current entry, for error messages.
    pub fn location(&self) -> String {
        match &self.key[..] {
            [] => format!("at byte {}", self.begin),
            key => format!("at byte {}, in key \"{}\"", self.begin, String::from_utf8_lossy(key).escape_debug()),
        }
    }

    /// The database that is selected at the start of the replication stream following this file.
    pub fn stream_database(&self) -> u64 {
        self.aux_field("repl-stream-db").and_then(parse).unwrap_or(0)
    }

    /// The value of a file-level AUX field, if it has been read.
    pub fn aux_field(&self, name: &str) -> Option<&[u8]> {
        self.notes.iter().rev().find(|(found, _)| found == name.as_bytes()).map(|(_, value)| &value[..])
    }

    /// Returns the bytes buffered past the end of the file, and the source.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.input.into_rest()
    }

    /// The next entry, or `None` at the end.
    ///
    /// # Errors
    /// See `FileError`; `location` gives the position. The parser cannot continue after an error.
    #[allow(clippy::should_implement_trait, reason = "it cannot continue after an error, unlike an iterator")]
    pub fn next(&mut self) -> Result<Option<FileEntry>, FileError> {
        self.part(None)
    }

    /// Like `next`, but in bounded memory: a large value is passed to `chunk` before its item is returned.
    ///
    /// # Errors
    /// As for `next`.
    pub fn next_in_chunks(&mut self, chunk: Chunk<'_>) -> Result<Option<FileEntry>, FileError> {
        self.part(Some(chunk))
    }

    fn part(&mut self, chunk: Option<Chunk<'_>>) -> Result<Option<FileEntry>, FileError> {
        let (mut expires_at_ms, mut notes) = (None, KeyAux::default());
        self.key.clear();
        self.begin = self.position();
        loop {
            let mark = self.input.byte()?;
            match mark {
                opcode::END => {
                    self.check_end()?;
                    return Ok(None);
                }
                opcode::DATABASE => return Ok(Some(FileEntry::Database(self.input.length()?))),
                opcode::LIBRARY_EARLY => return Err(FileError::EarlyLibrary),
                opcode::LIBRARY => return Ok(Some(FileEntry::Library(self.input.string()?))),
                opcode::EXPIRY_S => {
                    let at_s = i32::from_le_bytes(self.input.array()?);
                    expires_at_ms = expiry(i64::from(at_s).saturating_mul(1000), at_s == -1);
                }
                opcode::EXPIRY_MS => {
                    let at_ms = i64::from_le_bytes(self.input.array()?);
                    expires_at_ms = expiry(at_ms, at_ms == -1);
                }
                opcode::AUX => match (self.input.string()?, self.input.string()?) {
                    (name, update) if name == UPDATE_AUX => return Ok(Some(FileEntry::Dictionaries(update))),
                    (name, value) if name == super::file::INDEX_AUX => return index_entry(&value).map(Some),
                    (name, value) => self.note_aux_field(name, value, &mut notes)?,
                },
                opcode::SIZES => self.input.lengths(2)?,
                opcode::IDLE => self.input.lengths(1)?,
                opcode::FREQUENCY => _ = self.input.byte()?,
                opcode::SLOT => self.input.lengths(3)?,
                opcode::KEY_METADATA if !self.is_valkey => {
                    for _ in 0..self.input.length()? {
                        self.input.array::<4>()?;
                        self.input.module_value()?;
                    }
                }
                opcode::SLOT_IMPORT => {
                    self.input.string()?;
                    for _ in 0..self.input.length()? {
                        self.input.lengths(2)?;
                    }
                }
                opcode::MODULE => {
                    let name = TypeId(self.input.length()?).name();
                    self.input.lengths(2)?;
                    self.input.module_value()?;
                    return Ok(Some(FileEntry::Module { key: None, name }));
                }
                _ => return self.item(mark, expires_at_ms, notes, chunk).map(Some),
            }
        }
    }

    /// Keeps an AUX field of the next key or of the file.
    fn note_aux_field(&mut self, name: Vec<u8>, value: Vec<u8>, of_key: &mut KeyAux) -> Result<(), FileError> {
        match &name[..] {
            FLAGS_AUX => of_key.flags = parse(&value).ok_or(FileError::UnknownAux("mc-flags"))?,
            SSD_AUX => of_key.is_on_ssd = true,
            DICTIONARY_AUX => of_key.dictionary = parse(&value),
            MARKS_AUX if Marks::is_known(&value) => of_key.marks = value,
            MARKS_AUX => return Err(FileError::UnknownAux("pinion-marks")),
            _ if name == FORMAT_AUX.as_bytes() && parse::<u32>(&value).is_none_or(|version| version > FORMAT) => {
                return Err(FileError::NewerFormat(
                    value[..value.len().min(AUX_FIELDS_MAX)].escape_ascii().to_string(),
                ));
            }
            _ if self.notes.len() < AUX_FIELDS_MAX && name.len() + value.len() <= AUX_BYTES_MAX => {
                self.notes.push((name, value))
            }
            _ => {}
        }
        Ok(())
    }

    fn item(
        &mut self,
        mark: u8,
        expires_at_ms: Option<u64>,
        notes: KeyAux,
        chunk: Option<Chunk<'_>>,
    ) -> Result<FileEntry, FileError> {
        if mark > kind::LAST {
            return Err(FileError::Unknown(mark));
        }
        self.key = self.input.string()?;
        // Redis 7.4 release candidates used the same type code as Valkey for hashes with field TTLs.
        let kind = if mark == kind::HASH_2 && !self.is_valkey { kind::HASH_METADATA_EARLY } else { mark };
        self.input.keep(&[kind]);
        let mut may_be_chunked = true;
        if kind == kind::MODULE {
            let id = TypeId(self.input.length()?);
            let Some(of) = id.readable() else {
                self.input.take_kept();
                self.input.module_value()?;
                return Ok(FileEntry::Module { key: Some(self.key.clone()), name: id.name() });
            };
            may_be_chunked = of.has_body_in_strings();
        }
        let mut with_key = chunk.filter(|_| may_be_chunked).map(|chunk| |bytes| chunk(&self.key, bytes));
        let mut chunks: Chunks<'_, '_> = with_key.as_mut().map(|chunk| chunk as _);
        self.input.content(kind, &mut chunks)?;
        Ok(FileEntry::Item { key: self.key.clone(), expires_at_ms, notes, value: self.input.take_kept() })
    }

    fn check_end(&mut self) -> Result<(), FileError> {
        if self.version < CHECKED_VERSION_MIN {
            return Ok(());
        }
        let sum = self.input.sum();
        let check = u64::from_le_bytes(self.input.array()?);
        // A checksum of 0 means that the writer computed none.
        if check == 0 || check == sum { Ok(()) } else { Err(FileError::Check) }
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

fn index_entry(value: &[u8]) -> Result<FileEntry, FileError> {
    let parts = value.split_first().filter(|(database, _)| usize::from(**database) < crate::route::DATABASE_COUNT);
    let (database, definition) = parts.ok_or(FileError::UnknownAux("pinion-index"))?;
    Ok(FileEntry::Index { database: usize::from(*database), definition: definition.to_vec() })
}
