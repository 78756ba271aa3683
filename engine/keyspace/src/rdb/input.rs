//! Buffered input of an RDB file, which keeps the checksum and finds where values end.
//!
//! Invariants
//! - Memory is allocated only for bytes that have actually arrived.
//! - A chunk of a value ends where the decoder can pause: after an element, a listpack or a pending entry, or
//!   inside a string of a module value that has its body in its strings.

use std::io::{self, Read};

use super::file::Check;
use super::module::tag;
use super::parser::FileError;
use super::reader::Reader;
use super::{kind, special};

/// Captured values of at least this size are moved out instead of copied.
const COPIED_BYTES_MAX: usize = 4096;

/// The size of one read.
const BUFFER_BYTES: usize = 256 * 1024;

/// A large value is delivered in chunks of about this size.
const CHUNK_BYTES: usize = 32 * 1024;

/// Receives all chunks of a value but the last. With `None`, the value is kept whole.
pub(super) type Chunks<'a, 'b> = Option<&'a mut (dyn FnMut(Vec<u8>) + 'b)>;

/// A buffered reader with a running checksum.
pub(super) struct Input<R> {
    source: R,
    buffer: Vec<u8>,
    /// Bytes of the buffer already consumed.
    at: usize,
    /// Bytes of the buffer already added to the checksum.
    summed: usize,
    check: Check,
    /// The file offset of the buffer.
    passed: u64,
    /// The bytes captured since `keep`.
    kept: Vec<u8>,
    /// The buffer offset from which bytes have yet to be captured.
    kept_from: Option<usize>,
}

impl<R: Read> Input<R> {
    pub fn new(source: R) -> Input<R> {
        Input {
            source,
            buffer: Vec::new(),
            at: 0,
            summed: 0,
            check: Check::default(),
            passed: 0,
            kept: Vec::new(),
            kept_from: None,
        }
    }

    pub fn position(&self) -> u64 {
        self.passed + self.at as u64
    }

    /// Returns the unconsumed bytes and the source.
    pub fn into_rest(self) -> (Vec<u8>, R) {
        (self.buffer[self.at..].to_vec(), self.source)
    }

    /// The checksum of all consumed bytes.
    pub fn sum(&mut self) -> u64 {
        self.check.add(&self.buffer[self.summed..self.at]);
        self.summed = self.at;
        std::mem::take(&mut self.check).sum()
    }

    /// Refills the buffer, which must be fully consumed.
    #[cold]
    fn refill(&mut self) -> Result<(), FileError> {
        self.gather();
        self.kept_from = self.kept_from.map(|_| 0);
        self.check.add(&self.buffer[self.summed..]);
        self.passed += self.buffer.len() as u64;
        (self.at, self.summed) = (0, 0);
        self.buffer.resize(BUFFER_BYTES, 0);
        loop {
            match self.source.read(&mut self.buffer) {
                Ok(count) => {
                    self.buffer.truncate(count);
                    return if count == 0 { Err(FileError::Truncated) } else { Ok(()) };
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.buffer.clear();
                    return Err(FileError::Read(error));
                }
            }
        }
    }

    /// Consumes between 1 and `bytes_max` bytes.
    #[inline]
    fn piece(&mut self, bytes_max: u64) -> Result<&[u8], FileError> {
        if self.at == self.buffer.len() {
            self.refill()?;
        }
        let there = self.buffer.len() - self.at;
        let count = usize::try_from(bytes_max).map_or(there, |bytes_max| bytes_max.min(there));
        let piece = &self.buffer[self.at..self.at + count];
        self.at += count;

        Ok(piece)
    }

    /// Starts capturing consumed bytes, after the prefix `first`.
    pub fn keep(&mut self, first: &[u8]) {
        self.kept.clear();
        self.kept.extend_from_slice(first);
        self.kept_from = Some(self.at);
    }

    /// Appends the consumed part of the buffer to the captured bytes.
    fn gather(&mut self) {
        if let Some(from) = &mut self.kept_from {
            self.kept.extend_from_slice(&self.buffer[std::mem::replace(from, self.at)..self.at]);
        }
    }

    /// Stops capturing and returns the captured bytes.
    pub fn take_kept(&mut self) -> Vec<u8> {
        self.gather();
        self.kept_from = None;
        // Keep the allocation for the next value, unless copying costs more.
        if self.kept.len() < COPIED_BYTES_MAX { self.kept.clone() } else { std::mem::take(&mut self.kept) }
    }

    #[inline]
    pub fn byte(&mut self) -> Result<u8, FileError> {
        if let Some(byte) = self.buffer.get(self.at) {
            self.at += 1;
            return Ok(*byte);
        }
        Ok(self.piece(1)?[0])
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], FileError> {
        let (mut array, mut filled) = ([0; N], 0);
        while filled < N {
            let piece = self.piece((N - filled) as u64)?;
            array[filled..filled + piece.len()].copy_from_slice(piece);
            filled += piece.len();
        }
        Ok(array)
    }

    #[inline]
    fn skip(&mut self, mut count: u64) -> Result<(), FileError> {
        while count > 0 {
            count -= self.piece(count)?.len() as u64;
        }
        Ok(())
    }

    /// Reads a length, or the code of a special string encoding.
    #[inline(always)]
    fn length_or_special(&mut self) -> Result<Result<u64, u8>, FileError> {
        let first = self.byte()?;
        Ok(Ok(match (first >> 6, first) {
            (0, _) => u64::from(first & 0x3F),
            (1, _) => u64::from(u16::from_be_bytes([first & 0x3F, self.byte()?])),
            (_, 0x80) => u64::from(u32::from_be_bytes(self.array()?)),
            (_, 0x81) => u64::from_be_bytes(self.array()?),
            (3, _) => return Ok(Err(first & 0x3F)),
            _ => return Err(FileError::Unknown(first)),
        }))
    }

    pub fn length(&mut self) -> Result<u64, FileError> {
        self.length_or_special()?.map_err(FileError::Unknown)
    }

    pub fn lengths(&mut self, count: usize) -> Result<(), FileError> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    #[inline(always)]
    fn skip_string(&mut self) -> Result<(), FileError> {
        let prefix = self.length_or_special()?;
        self.skip_string_after(prefix)
    }

    #[inline(always)]
    fn skip_string_after(&mut self, prefix: Result<u64, u8>) -> Result<(), FileError> {
        let bytes = match prefix {
            Ok(bytes) => bytes,
            Err(special::INT8) => 1,
            Err(special::INT16) => 2,
            Err(special::INT32) => 4,
            Err(special::LZF) => {
                let bytes = self.length()?;
                self.length()?;
                bytes
            }
            Err(other) => return Err(FileError::Unknown(other)),
        };
        self.skip(bytes)
    }

    /// Reads and decodes a string.
    pub fn string(&mut self) -> Result<Vec<u8>, FileError> {
        // Fast path: most strings are short, unencoded and fully buffered.
        if let Some(&first @ 0..0x40) = self.buffer.get(self.at)
            && let Some(string) = self.buffer.get(self.at + 1..self.at + 1 + usize::from(first))
        {
            self.at += 1 + string.len();
            return Ok(string.to_vec());
        }
        self.keep(&[]);
        self.skip_string()?;
        self.gather();
        self.kept_from = None;
        Reader::new(&self.kept).string().map(|string| string.into_owned()).ok_or(FileError::Truncated)
    }

    /// Skips the content of a value.
    pub fn content(&mut self, kind: u8, chunks: &mut Chunks<'_, '_>) -> Result<(), FileError> {
        if matches!(kind, kind::HASH_METADATA | kind::HASH_LISTPACK_EX) {
            self.skip(8)?;
        }
        match kind {
            _ if kind == kind::STRING || kind::is_one_string(kind) => self.skip_string(),
            kind::LIST | kind::SET | kind::LIST_QUICKLIST => self.each(chunks, |input, _| input.skip_string()),
            kind::MODULE => self.module_fields(chunks),
            kind::HASH => self.each(chunks, |input, _| input.skip_pair()),
            kind::ZSET => self.each(chunks, |input, _| {
                input.skip_string()?;
                let bytes = input.byte()?;
                input.skip(if bytes > 252 { 0 } else { bytes.into() })
            }),
            kind::ZSET_2 => self.each(chunks, |input, _| input.skip_string().and_then(|()| input.skip(8))),
            kind::LIST_QUICKLIST_2 => self.each(chunks, |input, _| input.length().and_then(|_| input.skip_string())),
            kind::HASH_2 => self.each(chunks, |input, _| input.skip_pair().and_then(|()| input.skip(8))),
            kind::HASH_METADATA | kind::HASH_METADATA_EARLY => {
                self.each(chunks, |input, _| input.length().and_then(|_| input.skip_pair()))
            }
            kind::STREAM_LISTPACKS
            | kind::STREAM_LISTPACKS_2
            | kind::STREAM_LISTPACKS_3
            | kind::STREAM_LISTPACKS_4
            | kind::STREAM_LISTPACKS_5 => self.stream(kind, chunks),
            other => Err(FileError::Unknown(other)),
        }
    }

    #[inline]
    fn skip_pair(&mut self) -> Result<(), FileError> {
        self.skip_string()?;
        self.skip_string()
    }

    /// Skips a count and that many elements. A chunk may end after each element.
    fn each(
        &mut self,
        chunks: &mut Chunks<'_, '_>,
        mut pass: impl FnMut(&mut Self, &mut Chunks<'_, '_>) -> Result<(), FileError>,
    ) -> Result<(), FileError> {
        for _ in 0..self.length()? {
            pass(self, chunks)?;
            self.end_chunk_if_full(chunks);
        }
        Ok(())
    }

    #[inline(always)]
    fn end_chunk_if_full(&mut self, chunks: &mut Chunks<'_, '_>) {
        if let (Some(chunks), Some(from)) = (chunks, self.kept_from)
            && self.kept.len() + self.at - from >= CHUNK_BYTES
        {
            self.gather();
            chunks(std::mem::take(&mut self.kept));
        }
    }

    fn stream(&mut self, kind: u8, chunks: &mut Chunks<'_, '_>) -> Result<(), FileError> {
        // Later stream encodings have higher type numbers.
        let is_from = |first| kind >= first;
        self.each(chunks, |input, _| input.skip_pair())?;
        self.lengths(if is_from(kind::STREAM_LISTPACKS_2) { 8 } else { 3 })?;
        self.each(chunks, |input, chunks| {
            input.skip_string()?;
            input.lengths(if is_from(kind::STREAM_LISTPACKS_2) { 3 } else { 2 })?;
            input.each(chunks, |input, _| input.skip(24).and_then(|()| input.lengths(1)))?;
            input.each(chunks, |input, chunks| {
                input.skip_string()?;
                input.skip(if is_from(kind::STREAM_LISTPACKS_3) { 16 } else { 8 })?;
                input.each(chunks, |input, _| input.skip(16))
            })?;
            if is_from(kind::STREAM_LISTPACKS_5) { input.each(chunks, |input, _| input.skip(16)) } else { Ok(()) }
        })?;
        if !is_from(kind::STREAM_LISTPACKS_4) {
            return Ok(());
        }
        self.lengths(2)?;
        self.each(&mut None, |input, whole| {
            input.skip_string()?;
            input.each(whole, |input, _| input.skip_string().and_then(|()| input.lengths(2)))
        })?;
        self.lengths(2)
    }

    /// Skips the fields of a module's data.
    pub fn module_value(&mut self) -> Result<(), FileError> {
        self.module_fields(&mut None)
    }

    fn module_fields(&mut self, chunks: &mut Chunks<'_, '_>) -> Result<(), FileError> {
        loop {
            match self.length()? {
                tag::END => return Ok(()),
                tag::SIGNED | tag::UNSIGNED => self.lengths(1)?,
                tag::FLOAT => self.skip(4)?,
                tag::DOUBLE => self.skip(8)?,
                tag::STRING => match self.length_or_special()? {
                    Ok(mut left) => {
                        while left > 0 {
                            left -= self.piece(left.min(CHUNK_BYTES as u64))?.len() as u64;
                            self.end_chunk_if_full(chunks);
                        }
                    }
                    special => self.skip_string_after(special)?,
                },
                other => return Err(FileError::Unknown(other as u8)),
            }
        }
    }
}
