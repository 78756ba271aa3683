//! Opens input files: decompresses them, and converts text to UTF-8 without a byte order mark.
//!
//! ```text
//!   file --open--> gzip, zstd or plain --text--> UTF-8, or UTF-16 of either order --> UTF-8
//! ```
//!
//! Absent on purpose: legacy code pages. Column names, numbers and operations are ASCII, and keys are compared as
//! bytes.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;

use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// A buffered input stream.
pub type Input = Box<dyn BufRead>;

const BUFFER_BYTES: usize = 64 * 1024;
const GZIP: &[u8] = &[0x1f, 0x8b, 8];
const ZSTD: &[u8] = &[0x28, 0xb5, 0x2f, 0xfd];
/// Bytes 1 to 3 of the magic number of a skippable zstd frame. Byte 0 is 0x50 to 0x5f.
const ZSTD_SKIPPED: &[u8] = &[0x2a, 0x4d, 0x18];
/// Magic numbers of unsupported formats, each with a hint for the user.
const FOREIGN: &[(&[u8], &str)] = &[
    (b"\xfd7zXZ\0", "is compressed with xz: decompress it, or use gzip or zstd"),
    (b"BZh", "is compressed with bzip2: decompress it, or use gzip or zstd"),
    (b"\x04\x22\x4d\x18", "is compressed with lz4: decompress it, or use gzip or zstd"),
    (b"PK\x03\x04", "is a spreadsheet or a ZIP archive: save the table as CSV, or unpack it"),
    (b"\xd0\xcf\x11\xe0", "is a spreadsheet: save the table as CSV"),
];

/// Opens a file and decompresses it if necessary.
///
/// # Errors
/// The file is unreadable, or compressed in an unsupported format.
pub fn open(path: &Path) -> io::Result<Input> {
    let mut input = BufReader::with_capacity(BUFFER_BYTES, File::open(path)?);
    let start = input.fill_buf()?;
    if let Some((_, what)) = FOREIGN.iter().find(|(magic, _)| start.starts_with(magic)) {
        return Err(io::Error::other(*what));
    }
    let is_skipped = start.first().is_some_and(|first| first >> 4 == 5) && start[1..].starts_with(ZSTD_SKIPPED);
    if start.starts_with(GZIP) {
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, MultiGzDecoder::new(input))))
    } else if start.starts_with(ZSTD) || is_skipped {
        let frames = Frames { source: input, decoder: FrameDecoder::new() };
        Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, frames)))
    } else {
        Ok(Box::new(input))
    }
}

/// Returns up to `count` leading bytes without consuming them.
pub fn peek(input: &mut Input, count: usize) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    input.by_ref().take(count as u64).read_to_end(&mut head)?;
    let rest = std::mem::replace(input, Box::new(io::empty()));
    *input = Box::new(Cursor::new(head.clone()).chain(rest));
    Ok(head)
}

/// Whether a file that starts with `head` is text.
pub fn is_text(head: &[u8]) -> bool {
    match head {
        [0xff, 0xfe, text @ ..] | [0xfe, 0xff, text @ ..] => !text.as_chunks().0.contains(&[0, 0]),
        _ => missing_mark(head).is_some() || head.iter().all(|byte| *byte >= b'\t'),
    }
}

/// Converts the input to UTF-8. Invalid sequences are passed through or become U+FFFD.
pub fn text(mut input: Input) -> io::Result<Input> {
    let mark = missing_mark(&peek(&mut input, 16)?).unwrap_or_default();
    let marked = Cursor::new(mark).chain(input);
    let text = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(marked);
    Ok(Box::new(BufReader::with_capacity(BUFFER_BYTES, text)))
}

/// Detects UTF-16 without a byte order mark, where every other byte is zero, and returns the missing mark.
fn missing_mark(head: &[u8]) -> Option<&'static [u8]> {
    let is_ascii = |byte: u8| (b'\t'..0x7f).contains(&byte);
    let mut units = head.as_chunks::<2>().0.iter();
    match head {
        [_, 0, _, 0, ..] if units.all(|unit| is_ascii(unit[0]) && unit[1] == 0) => Some(&[0xff, 0xfe]),
        [0, _, 0, _, ..] if units.all(|unit| is_ascii(unit[1]) && unit[0] == 0) => Some(&[0xfe, 0xff]),
        _ => None,
    }
}

/// Decodes all frames of a zstd file: `pzstd` and `cat` produce several.
struct Frames<R> {
    source: R,
    decoder: FrameDecoder,
}

impl<R: BufRead> Read for Frames<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        loop {
            while !self.decoder.is_finished() && self.decoder.can_collect() < out.len() {
                let wanted = BlockDecodingStrategy::UptoBytes(out.len() - self.decoder.can_collect());
                self.decoder.decode_blocks(&mut self.source, wanted).map_err(io::Error::other)?;
            }
            let count = self.decoder.read(out)?;
            if count > 0 || out.is_empty() || !self.begin_next()? {
                return Ok(count);
            }
        }
    }
}

impl<R: BufRead> Frames<R> {
    /// Finishes the current frame and advances to the next data frame. Returns false if there is none.
    fn begin_next(&mut self) -> io::Result<bool> {
        let sum = self.decoder.get_checksum_from_data();
        if sum.is_some() && sum != self.decoder.get_calculated_checksum() {
            return Err(io::Error::other("checksum mismatch: the file is corrupt"));
        }
        while !self.source.fill_buf()?.is_empty() {
            match self.decoder.init(&mut self.source) {
                Ok(()) => return Ok(true),
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    io::copy(&mut self.source.by_ref().take(length.into()), &mut io::sink())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
        Ok(false)
    }
}
