//! A buffered reader for RESP input. Unlike `BufReader`, it grows to hold a whole reply, and bytes can be pushed back.

use std::io::{self, Read};

use crate::RETAINED_BYTES_MAX;

/// Size of one read from the source, in bytes.
const READ_BYTES: usize = 64 * 1024;
/// Longest line accepted, in bytes.
const LINE_BYTES_MAX: usize = 16 * 1024;

/// Buffers a socket or a file. Methods that need more input fail with `UnexpectedEof` at its end.
#[derive(Debug)]
pub struct Reader<R: ?Sized> {
    /// `buffer[start..end]` has been read from the source and not consumed.
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    source: R,
}

impl<R> Reader<R> {
    /// Wraps `source`.
    pub fn new(source: R) -> Reader<R> {
        Reader { source, buffer: Vec::new(), start: 0, end: 0 }
    }

    /// Returns the source and drops the buffered bytes.
    pub fn into_inner(self) -> R {
        self.source
    }
}

impl<R: ?Sized> Reader<R> {
    /// The source.
    pub fn get_ref(&self) -> &R {
        &self.source
    }

    /// The source. Reading from it directly skips the buffered bytes.
    pub fn get_mut(&mut self) -> &mut R {
        &mut self.source
    }

    /// The bytes that are available without reading from the source.
    pub fn buffered(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Consumes and returns the first `count` buffered bytes.
    pub fn consume(&mut self, count: usize) -> &[u8] {
        self.start += count;
        &self.buffer[..self.end][self.start - count..self.start]
    }

    /// Puts `bytes` back in front of the buffered bytes.
    pub fn unread(&mut self, mut bytes: Vec<u8>) {
        bytes.extend_from_slice(self.buffered());
        (self.start, self.end, self.buffer) = (0, bytes.len(), bytes);
    }
}

impl<R: Read + ?Sized> Reader<R> {
    /// Reads once from the source and appends to the buffered bytes.
    pub fn fill(&mut self) -> io::Result<()> {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
            self.buffer.truncate(self.end + READ_BYTES);
            self.buffer.shrink_to(RETAINED_BYTES_MAX);
        }
        self.buffer.resize(self.end + READ_BYTES, 0);
        self.end += loop {
            match self.source.read(&mut self.buffer[self.end..]) {
                Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")),
                Ok(count) => break count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        };
        Ok(())
    }

    /// Appends the next line to `out`, including `terminator`, and returns its length without the terminator.
    ///
    /// # Errors
    /// `InvalidData` if the line is longer than 16 KiB.
    pub fn append_line(&mut self, out: &mut Vec<u8>, terminator: &[u8]) -> io::Result<usize> {
        let from = out.len();
        while !out[from..].ends_with(terminator) {
            if out.len() - from > LINE_BYTES_MAX {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "protocol error: line too long"));
            }
            if self.start == self.end {
                self.fill()?;
            }
            out.push(self.buffer[self.start]);
            self.start += 1;
        }
        Ok(out.len() - from - terminator.len())
    }

    /// Appends exactly `count` bytes to `out`.
    pub fn append_exact(&mut self, out: &mut Vec<u8>, mut count: usize) -> io::Result<()> {
        while count > 0 {
            if self.start == self.end {
                self.fill()?;
            }
            let available = count.min(self.end - self.start);
            out.extend_from_slice(self.consume(available));
            count -= available;
        }
        Ok(())
    }
}

impl<R: Read + ?Sized> Read for Reader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.start == self.end {
            return self.source.read(out);
        }
        let count = out.len().min(self.end - self.start);
        out[..count].copy_from_slice(self.consume(count));
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_bytes_come_before_buffered_and_new_ones() {
        let (mut reader, mut out) = (Reader::new((&b"a\r\nb"[..]).chain(&b"c"[..])), Vec::new());
        assert_eq!(reader.append_line(&mut out, b"\r\n").unwrap(), 1);
        reader.unread(b"xy".to_vec());
        reader.append_exact(&mut out, 1).unwrap();
        reader.read_to_end(&mut out).unwrap();
        assert_eq!(out, b"a\r\nxybc");
    }

    #[test]
    fn an_endless_line_is_an_error() {
        let error = Reader::new(io::repeat(b'x')).append_line(&mut Vec::new(), b"\n").unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }
}
