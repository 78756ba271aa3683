//! Parts: a file, or the same from another server, cut into keys with their values while it comes.
//!
//! Invariants
//! - No bytes, however damaged, make it panic, or take memory before that many bytes have come.
//! - A fault says at which byte, and in which key.
//!
//! Absent on purpose: what values are. `Decoder` tells, on whatever core they belong to.

use std::fmt;
use std::io::{self, Read};

use item::Marks;

use super::file::{FLAGS_NOTE, FORMAT, FORMAT_NOTE, MARKS_NOTE, Notes};
use super::input::{Chunks, Input};
use super::{kind, opcode};

/// Something of a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    /// The keys which follow are of this database.
    Database(u64),
    /// The text of a library of functions.
    Library(Vec<u8>),
    /// A key with its value, as `Decoder` takes it.
    Item {
        /// The key.
        key: Vec<u8>,
        /// When it goes, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// What only Pinion stores with it.
        notes: Notes,
        /// Its type and content, or what is left of them after the chunks of `next_in_chunks`.
        value: Vec<u8>,
    },
    /// A value of a module was passed over.
    Module {
        /// Its key; none for what a module keeps beside keys.
        key: Option<Vec<u8>>,
        /// The module's name for the type.
        name: String,
    },
}

/// Why a file is not read further.
#[derive(Debug)]
pub enum FileFault {
    /// It cannot be read.
    Read(io::Error),
    /// It does not begin as such files do.
    Foreign,
    /// Its version.
    TooNew(u32),
    /// It ends before its end.
    Truncated,
    /// This does not belong there.
    Unknown(u8),
    /// The check does not match.
    Check,
    /// Functions as the release candidates of Redis 7.0 wrote them.
    EarlyLibrary,
    /// The version of what Pinion adds to the format.
    NewerFormat(String),
    /// A note of Pinion's with this name has a value that this version does not know.
    UnknownNote(&'static str),
}

impl fmt::Display for FileFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            FileFault::Read(error) => write!(f, "cannot be read: {error}"),
            FileFault::Foreign => f.write_str("is no RDB file"),
            FileFault::TooNew(version) => write!(f, "has version {version} of the format, which is not known here"),
            FileFault::Truncated => f.write_str("is truncated"),
            FileFault::Unknown(byte) => write!(f, "has {byte} where a type or mark should be"),
            FileFault::Check => f.write_str("is damaged: its checksum does not match"),
            FileFault::NewerFormat(version) => write!(
                f,
                "was written by a newer Pinion: it has {FORMAT_NOTE} {version}, and this version reads up to {FORMAT}"
            ),
            FileFault::UnknownNote(name) => write!(f, "has a {name} field that this version of Pinion does not know"),
            FileFault::EarlyLibrary => {
                f.write_str("has functions in a form that only release candidates of Redis 7.0 wrote")
            }
        }
    }
}

/// The last version of Redis's format that is read here.
const REDIS_VERSION_MAX: u32 = 15;
/// Valkey's.
const VALKEY_VERSION_MAX: u32 = 81;
/// From this one on there is a check at the end.
const CHECKED_VERSION_MIN: u32 = 5;

/// Notes about the whole file that are kept, and the length of one.
const NOTES_MAX: usize = 64;
const NOTE_BYTES_MAX: usize = 1024;

/// A deadline that may be before 1970, or stand for none.
fn deadline(at_ms: i64, is_none: bool) -> Option<u64> {
    (!is_none).then(|| u64::try_from(at_ms).unwrap_or(0))
}

/// Takes a key, and the next chunk of its value.
pub type Chunk<'a> = &'a mut dyn FnMut(&[u8], Vec<u8>);

/// Cuts a file into parts.
pub struct Parts<R> {
    input: Input<R>,
    version: u32,
    is_valkey: bool,
    notes: Vec<(Vec<u8>, Vec<u8>)>,
    /// Where the part under way begins, and its key once that is known.
    begin: u64,
    key: Vec<u8>,
}

impl<R: Read> Parts<R> {
    /// Reads the head.
    ///
    /// # Errors
    /// It is no such file, or a newer one.
    pub fn new(source: R) -> Result<Parts<R>, FileFault> {
        let mut input = Input::new(source);
        let head: [u8; 9] = input.array().map_err(|fault| match fault {
            FileFault::Truncated => FileFault::Foreign,
            other => other,
        })?;
        let (is_valkey, digits) = match (head.strip_prefix(b"VALKEY"), head.strip_prefix(b"REDIS")) {
            (Some(digits), _) => (true, digits),
            (None, Some(digits)) => (false, digits),
            (None, None) => return Err(FileFault::Foreign),
        };
        let version = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        let version = version.ok_or(FileFault::Foreign)?;
        if version > if is_valkey { VALKEY_VERSION_MAX } else { REDIS_VERSION_MAX } {
            return Err(FileFault::TooNew(version));
        }
        Ok(Parts { input, version, is_valkey, notes: Vec::new(), begin: 0, key: Vec::new() })
    }

    /// Bytes that were taken so far.
    pub fn position(&self) -> u64 {
        self.input.position()
    }

    /// Where a fault is, for people: the byte, and the key if there is one.
    pub fn place(&self) -> String {
        match &self.key[..] {
            [] => format!("at byte {}", self.begin),
            key => format!("at byte {}, in key \"{}\"", self.begin, String::from_utf8_lossy(key).escape_debug()),
        }
    }

    /// The database that the commands of a replica's stream behind this are about.
    pub fn stream_database(&self) -> u64 {
        self.note("repl-stream-db").and_then(parse).unwrap_or(0)
    }

    /// The value of a note about the whole file, an AUX field, if one with this name was read so far.
    pub fn note(&self, name: &str) -> Option<&[u8]> {
        self.notes.iter().rev().find(|(found, _)| found == name.as_bytes()).map(|(_, value)| &value[..])
    }

    /// What was read beyond the end, and where more of it comes from.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        self.input.into_rest()
    }

    /// The next part; `None` at the end.
    ///
    /// # Errors
    /// See `FileFault`; `place` tells where. Nothing can be read after that.
    #[allow(clippy::should_implement_trait, reason = "a fault ends it, so it is no iterator")]
    pub fn next(&mut self) -> Result<Option<Part>, FileFault> {
        self.part(None)
    }

    /// The next part, in bounded memory: a large value goes to `chunk`, with its key, before its item is returned.
    ///
    /// # Errors
    /// As for `next`.
    pub fn next_in_chunks(&mut self, chunk: Chunk<'_>) -> Result<Option<Part>, FileFault> {
        self.part(Some(chunk))
    }

    fn part(&mut self, chunk: Option<Chunk<'_>>) -> Result<Option<Part>, FileFault> {
        let (mut expires_at_ms, mut notes) = (None, Notes::default());
        self.key.clear();
        self.begin = self.position();
        loop {
            let mark = self.input.byte()?;
            match mark {
                opcode::END => {
                    self.check_end()?;
                    return Ok(None);
                }
                opcode::DATABASE => return Ok(Some(Part::Database(self.input.length()?))),
                opcode::LIBRARY_EARLY => return Err(FileFault::EarlyLibrary),
                opcode::LIBRARY => return Ok(Some(Part::Library(self.input.string()?))),
                opcode::DEADLINE_S => {
                    let at_s = i32::from_le_bytes(self.input.array()?);
                    expires_at_ms = deadline(i64::from(at_s).saturating_mul(1000), at_s == -1);
                }
                opcode::DEADLINE_MS => {
                    let at_ms = i64::from_le_bytes(self.input.array()?);
                    expires_at_ms = deadline(at_ms, at_ms == -1);
                }
                opcode::NOTE => self.read_note(&mut notes)?,
                opcode::SIZES => self.input.lengths(2)?,
                opcode::IDLE => self.input.lengths(1)?,
                opcode::FREQUENCY => _ = self.input.byte()?,
                opcode::SLOT => self.input.lengths(3)?,
                opcode::KEY_NOTES if !self.is_valkey => {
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
                    let name = module_name(self.input.length()?);
                    self.input.lengths(2)?;
                    self.input.module_value()?;
                    return Ok(Some(Part::Module { key: None, name }));
                }
                _ => return self.item(mark, expires_at_ms, notes, chunk).map(Some),
            }
        }
    }

    /// Reads a note about the next key, or about the file.
    fn read_note(&mut self, of_key: &mut Notes) -> Result<(), FileFault> {
        let (name, value) = (self.input.string()?, self.input.string()?);
        match &name[..] {
            FLAGS_NOTE => of_key.flags = parse(&value).ok_or(FileFault::UnknownNote("mc-flags"))?,
            MARKS_NOTE if Marks::is_known(&value) => of_key.marks = value,
            MARKS_NOTE => return Err(FileFault::UnknownNote("pinion-marks")),
            _ if name == FORMAT_NOTE.as_bytes() && parse::<u32>(&value).is_none_or(|version| version > FORMAT) => {
                return Err(FileFault::NewerFormat(value[..value.len().min(NOTES_MAX)].escape_ascii().to_string()));
            }
            _ if self.notes.len() < NOTES_MAX && name.len() + value.len() <= NOTE_BYTES_MAX => {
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
        notes: Notes,
        chunk: Option<Chunk<'_>>,
    ) -> Result<Part, FileFault> {
        if mark > kind::LAST {
            return Err(FileFault::Unknown(mark));
        }
        self.key = self.input.string()?;
        if mark == kind::MODULE {
            let name = module_name(self.input.length()?);
            self.input.module_value()?;
            return Ok(Part::Module { key: Some(self.key.clone()), name });
        }
        // The first hashes with deadlines have the number that Valkey has given to its own.
        let kind = if mark == kind::HASH_2 && !self.is_valkey { kind::HASH_METADATA_EARLY } else { mark };
        self.input.keep(&[kind]);
        let mut with_key = chunk.map(|chunk| |bytes| chunk(&self.key, bytes));
        let mut chunks: Chunks<'_, '_> = with_key.as_mut().map(|chunk| chunk as _);
        self.input.content(kind, &mut chunks)?;
        Ok(Part::Item { key: self.key.clone(), expires_at_ms, notes, value: self.input.take_kept() })
    }

    fn check_end(&mut self) -> Result<(), FileFault> {
        if self.version < CHECKED_VERSION_MIN {
            return Ok(());
        }
        let sum = self.input.sum();
        let check = u64::from_le_bytes(self.input.array()?);
        // Who writes no check writes 0.
        if check == 0 || check == sum { Ok(()) } else { Err(FileFault::Check) }
    }
}

fn parse<T: std::str::FromStr>(text: &[u8]) -> Option<T> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// The name of a module's type: nine letters of six bits, and a version.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (10 + 6 * (8 - at)) & 0x3F) as usize])).collect()
}
