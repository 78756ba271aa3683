//! The replication backlog: the tail of the stream, shared by all connected replicas and kept for partial resyncs.
//!
//! Invariant: blocks are contiguous in the stream, first those on disk and then those in memory.

use std::collections::VecDeque;
use std::io;
use std::path::Path;

use super::spill::Spill;

/// The capacity of a block.
const BLOCK_BYTES: usize = 64 * 1024;
const BLOCKS_PER_SHRINK: usize = 64;
/// The first and the last block may be mostly unused.
const SLACK_BYTES: usize = 2 * BLOCK_BYTES;
/// The disk's free space is checked once per this many bytes of the stream.
const CHECKED_EVERY_BYTES: u64 = 8 << 20;

struct Block {
    /// The offset of its first byte.
    start: u64,
    bytes: Vec<u8>,
}

/// A queue of blocks, addressed by stream offset.
#[derive(Default)]
pub struct Backlog {
    spill: Option<Spill>,
    blocks: VecDeque<Block>,
    /// The offset after the last byte.
    end: u64,
    /// The value of `end` when the disk was last found to have room.
    checked_end: Option<u64>,
    /// Why blocks could not be moved to the disk.
    failure: Option<io::Error>,
}

/// What the backlog may use.
pub struct Room<'a> {
    /// No replica needs the bytes before this offset.
    pub needed_offset: u64,
    /// Memory.
    pub bytes_max: u64,
    /// Where the rest goes.
    pub directory: &'a Path,
    /// The space that stays free there.
    pub disk_bytes_min: u64,
}

impl Backlog {
    /// Adds `by` to all offsets.
    pub fn shift(&mut self, by: u64) {
        self.spill.iter_mut().for_each(|spill| spill.shift(by));
        self.blocks.iter_mut().for_each(|block| block.start += by);
        self.end += by;
    }

    /// Adds the bytes that precede the offset `end`, if the backlog starts there and is all in memory.
    pub fn prepend(&mut self, end: u64, mut bytes: Vec<u8>) {
        if self.start() != end || self.spill.is_some() {
            return;
        }
        while !bytes.is_empty() {
            let block = bytes.split_off(bytes.len().saturating_sub(BLOCK_BYTES));
            self.blocks.push_front(Block { start: self.memory_start() - block.len() as u64, bytes: block });
            // The whole backlog must not be in memory twice.
            if self.blocks.len().is_multiple_of(BLOCKS_PER_SHRINK) {
                bytes.shrink_to_fit();
            }
        }
    }

    /// The offset of the first retained byte.
    pub fn start(&self) -> u64 {
        self.spill.as_ref().and_then(Spill::start).unwrap_or(self.memory_start())
    }

    /// The offset after the last byte, which is the length of the stream.
    pub fn end(&self) -> u64 {
        self.end
    }

    /// Appends bytes to the stream.
    pub fn push(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if self.blocks.back().is_none_or(|block| block.bytes.len() == BLOCK_BYTES) {
                self.blocks.push_back(Block { start: self.end, bytes: Vec::with_capacity(BLOCK_BYTES) });
            }
            let last = &mut self.blocks.back_mut().expect("a block with room was just ensured").bytes;
            let (taken, rest) = bytes.split_at(bytes.len().min(BLOCK_BYTES - last.len()));
            last.extend_from_slice(taken);
            (self.end, bytes) = (self.end + taken.len() as u64, rest);
        }
    }

    /// Like `push`, but frees the oldest blocks or moves them to the disk, as `room` requires.
    pub fn push_within(&mut self, bytes: &[u8], room: &Room<'_>) {
        for part in bytes.chunks(BLOCK_BYTES) {
            self.push(part);
            while self.exceeds(room.bytes_max) {
                if self.blocks[1].start <= room.needed_offset {
                    self.drop_before(self.blocks[1].start);
                } else if self.failure.is_none() {
                    self.failure = self.spill_oldest(room).err();
                } else {
                    break;
                }
            }
        }
    }

    /// True if it takes more memory than `bytes_max`.
    pub fn exceeds(&self, bytes_max: u64) -> bool {
        self.held_bytes().saturating_sub(SLACK_BYTES) as u64 > bytes_max
    }

    /// Why the disk cannot be used.
    pub fn failure(&self) -> Option<&io::Error> {
        self.failure.as_ref()
    }

    /// Lets the next push try the disk again.
    pub fn forget_failure(&mut self) {
        self.failure = None;
    }

    /// The bytes from `offset` to the end of its block; empty if `offset` is not retained.
    pub fn slice_from(&mut self, offset: u64) -> io::Result<&[u8]> {
        let next = self.blocks.partition_point(|block| block.start <= offset);
        match next.checked_sub(1).map(|at| &self.blocks[at]) {
            Some(block) => Ok(block.bytes.get((offset - block.start) as usize..).unwrap_or(&[])),
            None => self.spill.as_mut().map_or(Ok(&[]), |spill| spill.slice_from(offset)),
        }
    }

    /// Frees the blocks that end at or before `offset`, except the last block.
    pub fn drop_before(&mut self, offset: u64) {
        if offset >= self.memory_start() && self.spill.as_ref().is_some_and(|spill| spill.start().is_some()) {
            self.spill = None;
        }
        self.spill.iter_mut().for_each(|spill| spill.drop_before(offset));
        while self.blocks.len() > 1 && self.blocks[1].start <= offset {
            self.blocks.pop_front();
        }
    }

    /// The allocated size, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.blocks.len() * BLOCK_BYTES
    }

    fn memory_start(&self) -> u64 {
        self.blocks.front().map_or(self.end, |block| block.start)
    }

    #[cold]
    fn spill_oldest(&mut self, room: &Room<'_>) -> io::Result<()> {
        let spill = match &mut self.spill {
            Some(spill) => spill,
            None => self.spill.insert(Spill::create(room.directory)?),
        };
        if self.checked_end.is_none_or(|end| self.end.saturating_sub(end) >= CHECKED_EVERY_BYTES) {
            spill.check_disk(room.disk_bytes_min)?;
            self.checked_end = Some(self.end);
        }
        spill.push(self.blocks[0].start, &self.blocks[0].bytes)?;
        self.blocks.pop_front();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pushed_bytes_are_readable_from_any_offset() {
        let (mut backlog, mut all) = (Backlog::default(), Vec::new());
        for length in [1usize, 70_000, 10, 65_000, 65_000, 300] {
            let piece: Vec<u8> = (0..length).map(|at| (at * 7 + length) as u8).collect();
            backlog.push(&piece);
            all.extend(piece);
        }
        backlog.shift(1000);
        assert_eq!((backlog.start(), backlog.end()), (1000, 1000 + all.len() as u64));
        for from in [0, 1, 2, 69_999, 70_001, 70_011, 200_310, all.len()] {
            let (mut read, mut at) = (Vec::new(), 1000 + from as u64);
            while !backlog.slice_from(at).unwrap().is_empty() {
                let piece = backlog.slice_from(at).unwrap();
                (read, at) = ([&read[..], piece].concat(), at + piece.len() as u64);
            }
            assert!(read == all[from..], "from {from}");
        }
        backlog.drop_before(1000 + 70_005);
        assert!((1001..=1000 + 70_005).contains(&backlog.start()), "{}", backlog.start());
        assert_eq!(backlog.slice_from(backlog.end()).unwrap(), b"");
    }

    #[test]
    fn what_a_replica_needs_beyond_the_memory_is_read_back_from_disk() {
        let directory = tempfile::tempdir().unwrap();
        let all: Vec<u8> = (0..3_000_000_u32).map(|at| (at % 251) as u8).collect();
        let mut backlog = Backlog { spill: Some(Spill::create(directory.path()).unwrap()), ..Backlog::default() };
        let room = Room { needed_offset: 100_000, bytes_max: 200_000, directory: directory.path(), disk_bytes_min: 0 };
        backlog.checked_end = Some(u64::MAX);
        all.chunks(700_000).for_each(|chunk| backlog.push_within(chunk, &room));
        assert!(backlog.held_bytes() <= 200_000 + SLACK_BYTES && backlog.failure().is_none());
        assert_eq!(backlog.start(), BLOCK_BYTES as u64);
        let mut read = Vec::new();
        while let slice @ [_, ..] = backlog.slice_from(100_000 + read.len() as u64).unwrap() {
            read.extend_from_slice(slice);
            backlog.drop_before(100_000 + read.len() as u64);
        }
        assert!(read == all[100_000..] && backlog.spill.is_none());
    }

    #[test]
    fn without_a_disk_nothing_is_lost_and_the_backlog_is_full() {
        let room = Room { needed_offset: 0, bytes_max: 100_000, directory: Path::new("/dev/null"), disk_bytes_min: 0 };
        let mut backlog = Backlog::default();
        backlog.push_within(&[7; 1_000_000], &room);
        assert!(backlog.start() == 0 && backlog.exceeds(100_000) && backlog.failure().is_some());
    }
}
