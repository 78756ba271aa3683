//! Writes, probes and reads one block, without copying it in user space.
//!
//! A block consists of random bytes, which do not compress. Each piece of it starts and ends with a stamp, derived
//! from the block's seed and the piece's index. A reader checks only the length and the stamps.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, Read, Write};

use client::{Connection, Error, Value};
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

/// Smaller than a chunk of the SSD tier, so that every chunk has a stamp, and small enough for a CPU's cache.
const PIECE_BYTES: usize = 128 << 10;
const STAMP_BYTES: usize = size_of::<u64>();

/// One version of a block.
pub struct Block {
    /// Its key.
    pub key: String,
    /// Its length.
    pub bytes: usize,
    /// Differs between blocks, and between writes of one block.
    pub seed: (u64, usize),
}

/// The outcome of a request for a block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The block was stored, exists, or was read with the right content.
    Present,
    /// The server does not have the block.
    Missing,
    /// The value has the wrong length or stamps.
    Wrong,
    /// An error reply.
    Refused(String),
}

/// A connection with a reusable buffer.
pub struct BlockClient {
    connection: Connection,
    /// A whole block for a writer, and one piece for a reader.
    buffer: Vec<u8>,
}

impl BlockClient {
    /// A client for [`BlockClient::set`].
    pub fn writer(connection: Connection, block_bytes: usize) -> BlockClient {
        let mut buffer = vec![0; block_bytes];
        Xoshiro256PlusPlus::seed_from_u64(1).fill(&mut buffer[..]);
        BlockClient { connection, buffer }
    }

    /// A client for [`BlockClient::exists`] and [`BlockClient::get`].
    pub fn reader(connection: Connection) -> BlockClient {
        BlockClient { connection, buffer: vec![0; PIECE_BYTES] }
    }

    /// Sends SET.
    pub fn set(&mut self, block: &Block) -> io::Result<Answer> {
        block.stamp(&mut self.buffer);
        let header = format!("*3\r\n$3\r\nSET\r\n${}\r\n{}\r\n${}\r\n", block.key.len(), block.key, block.bytes);
        let stream = self.connection.reader().get_mut();
        for part in [header.as_bytes(), &self.buffer, b"\r\n"] {
            stream.write_all(part).map_err(Error::from)?;
        }
        answer(self.connection.receive_ok(), |_| true)
    }

    /// Sends EXISTS.
    pub fn exists(&mut self, block: &Block) -> io::Result<Answer> {
        answer(self.connection.call(["EXISTS", &block.key]), |reply| *reply == Value::Integer(1))
    }

    /// Sends GET, and checks the value as it arrives.
    pub fn get(&mut self, block: &Block) -> io::Result<Answer> {
        self.connection.send(["GET", &block.key]);
        let line = self.connection.receive_line()?;
        if let Some(text) = line.strip_prefix('-') {
            return Ok(Answer::Refused(text.to_owned()));
        }
        if line == "$-1" || line == "_" {
            return Ok(Answer::Missing);
        }
        let bytes = line.strip_prefix('$').and_then(|digits| digits.parse().ok());
        let bytes = bytes.ok_or_else(|| io::Error::other(format!("GET {}: unexpected reply {line:.80}", block.key)))?;
        Ok(block.check(self.connection.reader(), bytes, &mut self.buffer).map_err(Error::from)?)
    }
}

impl Block {
    fn stamp(&self, value: &mut [u8]) {
        assert_eq!(value.len(), self.bytes);
        for (index, piece) in value.chunks_mut(PIECE_BYTES).enumerate() {
            let (stamp, len) = (self.stamp_of(index), piece.len());
            let stamp = &stamp[..STAMP_BYTES.min(len / 2)];
            piece[..stamp.len()].copy_from_slice(stamp);
            piece[len - stamp.len()..].copy_from_slice(stamp);
        }
    }

    /// Consumes a value of `bytes` and its line ending, a piece at a time.
    fn check(&self, input: &mut impl Read, bytes: usize, buffer: &mut [u8]) -> io::Result<Answer> {
        let mut is_right = bytes == self.bytes;
        for (index, offset) in (0..bytes).step_by(PIECE_BYTES).enumerate() {
            let piece = &mut buffer[..PIECE_BYTES.min(bytes - offset)];
            input.read_exact(piece)?;
            let stamp = &self.stamp_of(index)[..STAMP_BYTES.min(piece.len() / 2)];
            is_right &= piece.starts_with(stamp) && piece.ends_with(stamp);
        }
        input.read_exact(&mut [0; 2])?;
        Ok(if is_right { Answer::Present } else { Answer::Wrong })
    }

    fn stamp_of(&self, piece_index: usize) -> [u8; STAMP_BYTES] {
        let mut hasher = DefaultHasher::new();
        (self.seed, piece_index).hash(&mut hasher);
        hasher.finish().to_le_bytes()
    }
}

fn answer(reply: Result<Value, Error>, is_present: impl FnOnce(&Value) -> bool) -> io::Result<Answer> {
    match reply {
        Ok(reply) => Ok(if is_present(&reply) { Answer::Present } else { Answer::Missing }),
        Err(Error::Server(text)) => Ok(Answer::Refused(text)),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stamps a value as block 0 of version 0, changes it, and checks it as the block with `seed`.
    fn check(bytes: usize, seed: (u64, usize), change: impl FnOnce(&mut Vec<u8>)) -> Answer {
        let (block, mut value) = (Block { key: String::new(), bytes, seed: (0, 0) }, vec![0; bytes]);
        block.stamp(&mut value);
        change(&mut value);
        let mut input = value.as_slice().chain(&b"\r\n"[..]);
        Block { seed, ..block }.check(&mut input, value.len(), &mut vec![0; PIECE_BYTES]).unwrap()
    }

    #[test]
    fn only_the_block_that_was_written_passes_the_check() {
        for bytes in [1024, PIECE_BYTES, PIECE_BYTES + 1, PIECE_BYTES + 9, 3 * PIECE_BYTES] {
            assert_eq!(check(bytes, (0, 0), |_| {}), Answer::Present);
            assert_eq!(check(bytes, (0, 1), |_| {}), Answer::Wrong, "another block");
            assert_eq!(check(bytes, (1, 0), |_| {}), Answer::Wrong, "a stale version");
            assert_eq!(check(bytes, (0, 0), |value| value.truncate(bytes - 1)), Answer::Wrong);
        }
        let repeat_piece = |value: &mut Vec<u8>| value.copy_within(..PIECE_BYTES, PIECE_BYTES);
        assert_eq!(check(3 * PIECE_BYTES, (0, 0), repeat_piece), Answer::Wrong);
        assert_eq!(check(1024, (0, 0), |value| value[1023] ^= 1), Answer::Wrong);
    }
}
