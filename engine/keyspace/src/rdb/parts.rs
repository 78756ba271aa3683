//! Parts: a file, or the same from another server, cut into keys with their values while it comes.
//!
//! Invariants
//! - No bytes, however damaged, make it panic, or take memory before that many bytes have come.
//! - A fault says at which byte, and in which key.
//!
//! Absent on purpose: what values are. `read` tells, on whatever core they belong to.

use std::fmt;
use std::io::{self, Read};

use super::file::{Check, FLAGS_NOTE, MARKS_NOTE, Notes};
use super::reader::Reader;
use super::{kind, opcode, special};

/// Something of a file.
#[derive(Debug, PartialEq, Eq)]
pub enum Part {
    /// The keys which follow are of this database.
    Database(u64),
    /// The text of a library of functions.
    Library(Vec<u8>),
    /// A key with its value, as `read` takes it.
    Item {
        /// The key.
        key: Vec<u8>,
        /// When it goes, in Unix milliseconds.
        expires_at_ms: Option<u64>,
        /// What only Pinion stores with it.
        notes: Notes,
        /// Its type and content.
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

/// Values from here on are handed out as they were gathered.
const COPIED_BYTES_MAX: usize = 4096;
/// Bytes that are read at once.
const BUFFER_BYTES: usize = 256 * 1024;

/// A deadline that may be before 1970, or stand for none.
fn deadline(at_ms: i64, is_none: bool) -> Option<u64> {
    (!is_none).then(|| u64::try_from(at_ms).unwrap_or(0))
}

/// Cuts a file into parts.
pub struct Parts<R> {
    input: Input<R>,
    version: u32,
    is_valkey: bool,
    stream_database: u64,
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
        Ok(Parts { input, version, is_valkey, stream_database: 0, begin: 0, key: Vec::new() })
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
        self.stream_database
    }

    /// What was read beyond the end, and where more of it comes from.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        let Input { source, buffer, at, .. } = self.input;
        (buffer[at..].to_vec(), source)
    }

    /// The next part; `None` at the end.
    ///
    /// # Errors
    /// See `FileFault`; `place` tells where. Nothing can be read after that.
    #[allow(clippy::should_implement_trait, reason = "a fault ends it, so it is no iterator")]
    pub fn next(&mut self) -> Result<Option<Part>, FileFault> {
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
                opcode::NOTE => {
                    let (name, value) = (self.input.string()?, self.input.string()?);
                    let text = std::str::from_utf8(&value).unwrap_or_default();
                    match &name[..] {
                        b"repl-stream-db" => self.stream_database = text.parse().unwrap_or(0),
                        FLAGS_NOTE => notes.flags = text.parse().unwrap_or(0),
                        MARKS_NOTE => notes.marks = value,
                        _ => {}
                    }
                }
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
                _ => return self.item(mark, expires_at_ms, notes).map(Some),
            }
        }
    }

    fn item(&mut self, mark: u8, expires_at_ms: Option<u64>, notes: Notes) -> Result<Part, FileFault> {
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
        self.input.content(kind)?;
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

/// The name of a module's type: nine letters of six bits, and a version.
fn module_name(id: u64) -> String {
    const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    (0..9).map(|at| char::from(LETTERS[(id >> (10 + 6 * (8 - at)) & 0x3F) as usize])).collect()
}

/// Bytes as they come, with their check.
struct Input<R> {
    source: R,
    buffer: Vec<u8>,
    /// What was taken of the buffer.
    at: usize,
    /// What the check has of it.
    summed: usize,
    check: Check,
    /// Bytes before the buffer.
    passed: u64,
    /// What was taken since somebody wanted to have it.
    kept: Vec<u8>,
    is_kept: bool,
}

impl<R: Read> Input<R> {
    fn new(source: R) -> Input<R> {
        Input {
            source,
            buffer: Vec::new(),
            at: 0,
            summed: 0,
            check: Check::default(),
            passed: 0,
            kept: Vec::new(),
            is_kept: false,
        }
    }

    fn position(&self) -> u64 {
        self.passed + self.at as u64
    }

    /// The check of all that was taken.
    fn sum(&mut self) -> u64 {
        self.check.add(&self.buffer[self.summed..self.at]);
        self.summed = self.at;
        std::mem::take(&mut self.check).sum()
    }

    /// Reads more; all that is there was taken.
    fn refill(&mut self) -> Result<(), FileFault> {
        self.check.add(&self.buffer[self.summed..]);
        self.passed += self.buffer.len() as u64;
        (self.at, self.summed) = (0, 0);
        self.buffer.resize(BUFFER_BYTES, 0);
        loop {
            match self.source.read(&mut self.buffer) {
                Ok(count) => {
                    self.buffer.truncate(count);
                    return if count == 0 { Err(FileFault::Truncated) } else { Ok(()) };
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.buffer.clear();
                    return Err(FileFault::Read(error));
                }
            }
        }
    }

    /// Takes what is there of the next bytes, at most so many, and at least one.
    fn piece(&mut self, bytes_max: u64) -> Result<&[u8], FileFault> {
        if self.at == self.buffer.len() {
            self.refill()?;
        }
        let there = self.buffer.len() - self.at;
        let count = usize::try_from(bytes_max).map_or(there, |bytes_max| bytes_max.min(there));
        let piece = &self.buffer[self.at..self.at + count];
        self.at += count;
        if self.is_kept {
            self.kept.extend_from_slice(piece);
        }
        Ok(piece)
    }

    /// From now on keeps what is taken, behind these bytes.
    fn keep(&mut self, first: &[u8]) {
        self.kept.clear();
        self.kept.extend_from_slice(first);
        self.is_kept = true;
    }

    /// Hands out what was kept.
    fn take_kept(&mut self) -> Vec<u8> {
        self.is_kept = false;
        // The allocation stays for the next one, unless a copy costs more.
        if self.kept.len() < COPIED_BYTES_MAX { self.kept.clone() } else { std::mem::take(&mut self.kept) }
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, FileFault> {
        if !self.is_kept
            && let Some(byte) = self.buffer.get(self.at)
        {
            self.at += 1;
            return Ok(*byte);
        }
        Ok(self.piece(1)?[0])
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FileFault> {
        let (mut array, mut filled) = ([0; N], 0);
        while filled < N {
            let piece = self.piece((N - filled) as u64)?;
            array[filled..filled + piece.len()].copy_from_slice(piece);
            filled += piece.len();
        }
        Ok(array)
    }

    fn skip(&mut self, mut count: u64) -> Result<(), FileFault> {
        while count > 0 {
            count -= self.piece(count)?.len() as u64;
        }
        Ok(())
    }

    /// A length, or how else a string is written.
    fn length_or_special(&mut self) -> Result<Result<u64, u8>, FileFault> {
        let first = self.byte()?;
        Ok(Ok(match (first >> 6, first) {
            (0, _) => u64::from(first & 0x3F),
            (1, _) => u64::from(u16::from_be_bytes([first & 0x3F, self.byte()?])),
            (_, 0x80) => u64::from(u32::from_be_bytes(self.array()?)),
            (_, 0x81) => u64::from_be_bytes(self.array()?),
            (3, _) => return Ok(Err(first & 0x3F)),
            _ => return Err(FileFault::Unknown(first)),
        }))
    }

    fn length(&mut self) -> Result<u64, FileFault> {
        self.length_or_special()?.map_err(FileFault::Unknown)
    }

    fn lengths(&mut self, count: usize) -> Result<(), FileFault> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn skip_string(&mut self) -> Result<(), FileFault> {
        let bytes = match self.length_or_special()? {
            Ok(bytes) => bytes,
            Err(special::INT8) => 1,
            Err(special::INT16) => 2,
            Err(special::INT32) => 4,
            Err(special::LZF) => {
                let bytes = self.length()?;
                self.length()?;
                bytes
            }
            Err(other) => return Err(FileFault::Unknown(other)),
        };
        self.skip(bytes)
    }

    /// A string as what it means.
    fn string(&mut self) -> Result<Vec<u8>, FileFault> {
        // Most are short and plain, and all there.
        if let Some(&first @ 0..0x40) = self.buffer.get(self.at)
            && let Some(string) = self.buffer.get(self.at + 1..self.at + 1 + usize::from(first))
        {
            self.at += 1 + string.len();
            return Ok(string.to_vec());
        }
        self.keep(&[]);
        self.skip_string()?;
        self.is_kept = false;
        Reader::new(&self.kept).string().map(|string| string.into_owned()).ok_or(FileFault::Truncated)
    }

    /// Passes over the content of a value.
    fn content(&mut self, kind: u8) -> Result<(), FileFault> {
        match kind {
            kind::STRING
            | kind::HASH_ZIPMAP
            | kind::LIST_ZIPLIST
            | kind::SET_INTSET
            | kind::ZSET_ZIPLIST
            | kind::HASH_ZIPLIST
            | kind::HASH_LISTPACK
            | kind::ZSET_LISTPACK
            | kind::SET_LISTPACK
            | kind::HASH_LISTPACK_EX_EARLY => self.skip_string(),
            kind::HASH_LISTPACK_EX => {
                self.skip(8)?;
                self.skip_string()
            }
            kind::LIST | kind::SET | kind::LIST_QUICKLIST => self.each(|input| input.skip_string()),
            kind::HASH => self.each(|input| input.skip_string().and_then(|()| input.skip_string())),
            kind::ZSET => self.each(|input| {
                input.skip_string()?;
                let bytes = input.byte()?;
                input.skip(if bytes > 252 { 0 } else { bytes.into() })
            }),
            kind::ZSET_2 => self.each(|input| input.skip_string().and_then(|()| input.skip(8))),
            kind::LIST_QUICKLIST_2 => self.each(|input| input.length().and_then(|_| input.skip_string())),
            kind::HASH_2 => self.each(|input| {
                input.skip_string()?;
                input.skip_string()?;
                input.skip(8)
            }),
            kind::HASH_METADATA | kind::HASH_METADATA_EARLY => {
                self.skip(if kind == kind::HASH_METADATA { 8 } else { 0 })?;
                self.each(|input| {
                    input.length()?;
                    input.skip_string()?;
                    input.skip_string()
                })
            }
            kind::STREAM_LISTPACKS
            | kind::STREAM_LISTPACKS_2
            | kind::STREAM_LISTPACKS_3
            | kind::STREAM_LISTPACKS_4
            | kind::STREAM_LISTPACKS_5 => self.stream(kind),
            other => Err(FileFault::Unknown(other)),
        }
    }

    fn each(&mut self, mut pass: impl FnMut(&mut Self) -> Result<(), FileFault>) -> Result<(), FileFault> {
        for _ in 0..self.length()? {
            pass(self)?;
        }
        Ok(())
    }

    fn stream(&mut self, kind: u8) -> Result<(), FileFault> {
        // Each form has a higher number than the one before.
        let is_from = |first| kind >= first;
        self.each(|input| input.skip_string().and_then(|()| input.skip_string()))?;
        self.lengths(if is_from(kind::STREAM_LISTPACKS_2) { 8 } else { 3 })?;
        self.each(|input| {
            input.skip_string()?;
            input.lengths(if is_from(kind::STREAM_LISTPACKS_2) { 3 } else { 2 })?;
            input.each(|input| input.skip(24).and_then(|()| input.lengths(1)))?;
            input.each(|input| {
                input.skip_string()?;
                input.skip(if is_from(kind::STREAM_LISTPACKS_3) { 16 } else { 8 })?;
                input.each(|input| input.skip(16))
            })?;
            if is_from(kind::STREAM_LISTPACKS_5) { input.each(|input| input.skip(16)) } else { Ok(()) }
        })?;
        if !is_from(kind::STREAM_LISTPACKS_4) {
            return Ok(());
        }
        self.lengths(2)?;
        self.each(|input| {
            input.skip_string()?;
            input.each(|input| input.skip_string().and_then(|()| input.lengths(2)))
        })?;
        self.lengths(2)
    }

    /// Passes over what a module has written: values, each with its type before it, up to a 0.
    fn module_value(&mut self) -> Result<(), FileFault> {
        loop {
            match self.length()? {
                0 => return Ok(()),
                1 | 2 => self.lengths(1)?,
                3 => self.skip(4)?,
                4 => self.skip(8)?,
                5 => self.skip_string()?,
                other => return Err(FileFault::Unknown(other as u8)),
            }
        }
    }
}
