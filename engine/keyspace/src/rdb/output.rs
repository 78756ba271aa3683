//! Writes RDB lengths and strings into a buffer that is flushed to a sink when full.

use super::lzf::Compressor;
use super::special;
use crate::stepper::Stepper;

/// The buffer is flushed at this size, and long strings are compressed in parts of this size.
const CHUNK_BYTES: usize = 64 * 1024;

/// The most compressed bytes that are buffered. RDB puts the compressed length before the data, so a string with a
/// longer result is compressed twice: once to measure it and once to write it.
const KEPT_BYTES_MAX: usize = 256 * 1024;

/// Shorter strings are not compressed, as in Redis.
const COMPRESSED_BYTES_MIN: usize = 21;

/// A string is stored compressed only if that saves this many bytes, since the compressed form has an extra length
/// field.
const SAVED_BYTES_MIN: usize = 4;

/// Receives a chunk and returns false to stop the output.
pub(super) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> bool;

/// A compressor and its output buffer.
pub(super) struct Compression {
    compressor: Compressor,
    bytes: Vec<u8>,
}

impl Compression {
    pub fn new() -> Compression {
        Compression { compressor: Compressor::new(), bytes: Vec::new() }
    }

    /// Compresses a prefix of `bytes` into the buffer and returns the rest.
    fn take<'b>(&mut self, mut bytes: &'b [u8]) -> &'b [u8] {
        self.bytes.clear();
        while !bytes.is_empty() && self.bytes.len() < KEPT_BYTES_MAX {
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK_BYTES));
            self.compressor.compress(part, &mut self.bytes);
            bytes = rest;
        }
        bytes
    }

    /// Compresses `bytes` and passes the result to `each` in parts. Returns the number of parts.
    fn each(&mut self, mut bytes: &[u8], mut each: impl FnMut(&[u8])) -> usize {
        let mut count = 0;
        while !bytes.is_empty() {
            bytes = self.take(bytes);
            each(&self.bytes);
            count += 1;
        }
        count
    }
}

/// A buffered writer of RDB primitives.
pub(super) struct Output<'a> {
    buffer: &'a mut Vec<u8>,
    /// With `None`, all output stays in the buffer.
    sink: Option<Sink<'a>>,
    compression: Option<&'a mut Compression>,
    /// The sink has stopped; further output is dropped.
    is_closed: bool,
    pub stepper: Option<&'a Stepper<'a>>,
}

impl<'a> Output<'a> {
    /// Appends to `buffer`, without compression.
    pub fn new(buffer: &'a mut Vec<u8>) -> Output<'a> {
        Output { buffer, sink: None, compression: None, is_closed: false, stepper: None }
    }

    /// Writes chunks to `sink`. Call `flush` for the last one.
    pub fn chunked(buffer: &'a mut Vec<u8>, sink: Sink<'a>, compression: Option<&'a mut Compression>) -> Output<'a> {
        Output { buffer, sink: Some(sink), compression, is_closed: false, stepper: None }
    }

    /// Counts work, if the output is written in steps.
    #[inline]
    pub fn spend(&self, work: usize) {
        self.stepper.inspect(|stepper| stepper.spend(work));
    }

    /// Passes the buffered bytes to the sink.
    pub fn flush(&mut self) {
        if let Some(sink) = &mut self.sink {
            self.is_closed = self.is_closed || !self.buffer.is_empty() && !sink(self.buffer);
            self.buffer.clear();
        }
    }

    /// Writes bytes without a length.
    #[inline]
    pub fn raw(&mut self, bytes: &[u8]) {
        self.spend(1);
        if self.buffer.len() + bytes.len() < CHUNK_BYTES || self.sink.is_none() {
            return self.buffer.extend_from_slice(bytes);
        }
        for part in bytes.chunks(CHUNK_BYTES) {
            self.flush();
            self.buffer.extend_from_slice(part);
        }
    }

    #[inline]
    pub fn byte(&mut self, byte: u8) {
        self.buffer.push(byte);
    }

    #[inline]
    pub fn length(&mut self, length: u64) {
        match length {
            0..0x40 => self.byte(length as u8),
            0x40..0x4000 => self.raw(&(length as u16 | 0x4000).to_be_bytes()),
            0x4000..0x1_0000_0000 => {
                self.byte(0x80);
                self.raw(&(length as u32).to_be_bytes());
            }
            _ => {
                self.byte(0x81);
                self.raw(&length.to_be_bytes());
            }
        }
    }

    /// Writes a string in its shortest encoding: integer, compressed or plain.
    #[inline]
    pub fn string(&mut self, bytes: &[u8]) {
        let Some(number) = number(bytes).and_then(|number| i32::try_from(number).ok()) else {
            return self.binary(bytes);
        };
        let (encoding, width) = match number {
            -0x80..0x80 => (special::INT8, 1),
            -0x8000..0x8000 => (special::INT16, 2),
            _ => (special::INT32, 4),
        };
        self.byte(0xC0 | encoding);
        self.raw(&number.to_le_bytes()[..width]);
    }

    /// Writes a string without trying the integer encoding.
    #[inline]
    pub fn binary(&mut self, bytes: &[u8]) {
        if bytes.len() < COMPRESSED_BYTES_MIN || self.is_closed || !self.compressed(bytes) {
            self.length(bytes.len() as u64);
            self.raw(bytes);
        }
    }

    /// Writes a compressed string. Returns false, having written nothing, if compression is off or does not pay.
    fn compressed(&mut self, bytes: &[u8]) -> bool {
        let Some(compression) = self.compression.take() else { return false };
        let mut length = 0;
        let part_count = compression.each(bytes, |part| length += part.len());
        let pays = length + SAVED_BYTES_MIN <= bytes.len();
        if pays {
            self.byte(0xC0 | special::LZF);
            self.length(length as u64);
            self.length(bytes.len() as u64);
            if part_count == 1 {
                self.raw(&compression.bytes);
            } else {
                compression.each(bytes, |part| self.raw(part));
            }
        }
        self.compression = Some(compression);
        pays
    }
}

/// Parses the canonical decimal text of an integer.
#[inline]
pub(super) fn number(bytes: &[u8]) -> Option<i64> {
    /// The length of `i64::MIN` as text.
    const BYTES_MAX: usize = 20;
    match bytes {
        b"0" => Some(0),
        [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] if bytes.len() <= BYTES_MAX => {
            std::str::from_utf8(bytes).ok()?.parse().ok()
        }
        _ => None,
    }
}
