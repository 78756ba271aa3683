//! Holds the oldest part of the replication stream on disk, while a replica needs it and memory has no room for it.
//!
//! The file has no name, so the kernel removes it however the process ends.
//!
//! Invariant: each block is encrypted with a key that exists only in memory, so no data reaches the disk in the clear,
//! and a block that was damaged there is never sent.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use rustix::fs::{FallocateFlags, fallocate, fstatfs, fstatvfs};

/// The magic numbers of tmpfs and ramfs.
const MEMORY_FILE_SYSTEMS: [u64; 2] = [0x0102_1994, 0x8584_58f6];

struct Block {
    /// The stream offset of its first byte.
    start: u64,
    /// Its position in the file, which is also its nonce.
    position: u64,
    /// Its length in the file.
    sealed_bytes: usize,
}

/// Contiguous blocks of the stream.
pub struct Spill {
    file: File,
    key: LessSafeKey,
    blocks: VecDeque<Block>,
    file_bytes: u64,
    /// The position of the block that was read last, and its content.
    last_read: (Option<u64>, Vec<u8>),
}

impl Spill {
    /// Creates an empty file in `directory`.
    pub fn create(directory: &Path) -> io::Result<Spill> {
        let secret = ring::rand::generate::<[u8; 32]>(&ring::rand::SystemRandom::new());
        let key = secret.and_then(|secret| UnboundKey::new(&AES_256_GCM, &secret.expose()));
        let key = LessSafeKey::new(key.map_err(|_| io::Error::other("no random key"))?);
        let file = tempfile::tempfile_in(directory)?;
        Ok(Spill { file, key, blocks: VecDeque::new(), file_bytes: 0, last_read: (None, Vec::new()) })
    }

    /// Fails unless the file is on a disk with `bytes` free.
    pub fn check_disk(&self, bytes: u64) -> io::Result<()> {
        let space = fstatvfs(&self.file)?;
        if u64::try_from(fstatfs(&self.file)?.f_type).is_ok_and(|kind| MEMORY_FILE_SYSTEMS.contains(&kind)) {
            Err(io::Error::other("it is in memory"))
        } else if space.f_bavail.saturating_mul(space.f_frsize) < bytes {
            Err(io::Error::other("it has less free space than maxmemory"))
        } else {
            Ok(())
        }
    }

    /// The offset of the first byte; `None` if it is empty.
    pub fn start(&self) -> Option<u64> {
        self.blocks.front().map(|block| block.start)
    }

    /// Appends the bytes from offset `start` on.
    pub fn push(&mut self, start: u64, bytes: &[u8]) -> io::Result<()> {
        let (position, mut sealed) = (self.file_bytes, Vec::with_capacity(bytes.len() + AES_256_GCM.tag_len()));
        sealed.extend_from_slice(bytes);
        self.key
            .seal_in_place_append_tag(nonce(position), Aad::empty(), &mut sealed)
            .map_err(|_| io::ErrorKind::InvalidInput)?;
        // Even after a failed write, no nonce is used twice.
        self.file_bytes += sealed.len() as u64;
        self.file.write_all_at(&sealed, position)?;
        self.blocks.push_back(Block { start, position, sealed_bytes: sealed.len() });
        Ok(())
    }

    /// The bytes from `offset` to the end of its block; empty if no block has it.
    pub fn slice_from(&mut self, offset: u64) -> io::Result<&[u8]> {
        let next = self.blocks.partition_point(|block| block.start <= offset);
        let Some(block) = next.checked_sub(1).map(|at| &self.blocks[at]) else { return Ok(&[]) };
        let (position, bytes) = &mut self.last_read;
        if *position != Some(block.position) {
            *position = None;
            bytes.resize(block.sealed_bytes, 0);
            self.file.read_exact_at(bytes, block.position)?;
            let opened = self.key.open_in_place(nonce(block.position), Aad::empty(), bytes);
            let length = opened.map_err(|_| io::Error::other("the disk has damaged the replication stream"))?.len();
            bytes.truncate(length);
            *position = Some(block.position);
        }
        Ok(bytes.get((offset - block.start) as usize..).unwrap_or(&[]))
    }

    /// Frees the blocks that end at or before `offset`, except the last block.
    pub fn drop_before(&mut self, offset: u64) {
        let count = self.blocks.partition_point(|block| block.start <= offset).saturating_sub(1);
        if count > 0 {
            let from = self.blocks[0].position & !0xffff;
            self.blocks.drain(..count);
            // A file system without holes frees the space with the whole file.
            let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            let _ = fallocate(&self.file, flags, from, self.blocks[0].position - from);
        }
    }

    /// Adds `by` to all offsets.
    pub fn shift(&mut self, by: u64) {
        self.blocks.iter_mut().for_each(|block| block.start += by);
    }
}

fn nonce(position: u64) -> Nonce {
    let mut bytes = [0; 12];
    bytes[..8].copy_from_slice(&position.to_le_bytes());
    Nonce::assume_unique_for_key(bytes)
}
