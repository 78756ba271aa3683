//! The provided buffers that multishot receives fill.
//!
//! A buffer is in one of three states:
//!
//! ```text
//!            publish              a completion names it
//! reserve ------------> kernel ---------------------------> lent (a Chunk is out)
//!    ^                     |                                  |
//!    +---------------------+----------------------------------+
//!       reclaim (nothing was received)          recycle
//! ```
//!
//! Invariants
//! - Every buffer is in exactly one state: `reserve.len()` + `published` + the lent buffers = `buffer_count`.
//! - Only the kernel touches a published buffer, and it touches no other.
//! - `lent[buffer]` is the length of the outstanding chunk, or 0. A forged or twice-recycled chunk therefore trips an
//!   assertion and never reads or frees a buffer that the kernel owns.
//!
//! The reserve is a stack, and only `window` buffers are published at a time. The kernel consumes buffers in
//! publication order and would otherwise cycle through all of them. Buffers beyond the window stay untouched until a
//! burst needs them, which saves 3.5 MiB of resident memory per core at the default sizes. (Windows of 32, 128 and 1024
//! cost the same per request on a Zen 4 with 1 MiB of L2 cache.) A burst that runs out of buffers doubles the window
//! permanently, unless it has filled most of them: more of such bulk input would only make the tick longer.
//! Buffer addresses are staggered by a cache line so that they do not all map to the same cache sets.

use std::io;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::Submitter;
use io_uring::types::BufRingEntry;

use crate::mapping::Mapping;
use crate::ring::Chunk;

/// The one buffer group of a ring.
pub(crate) const GROUP: u16 = 0;

/// Maximum number of buffers in a group.
pub(crate) const BUFFER_COUNT_MAX: u16 = 1 << 15;

/// Distance between the end of a buffer and the next one's start, in bytes.
const STAGGER_BYTES: usize = 64;

/// The initial `window`: how many buffers are handed to the kernel at a time.
const WINDOW_MIN: u16 = 128;

/// The buffers and the ring through which the kernel takes them.
pub(crate) struct Buffers {
    /// The ring of `buffer_count` buffer descriptors that the kernel reads. Its tail index is stored in the first
    /// entry.
    entries: Mapping,
    bytes: Mapping,
    buffer_bytes: u32,
    buffer_count: u16,
    tail: u16,
    published: u16,
    window: u16,
    /// The kernel ran out of published buffers since the last `publish`.
    starved: bool,
    /// The buffers that it has filled completely since then.
    full_count: u16,
    reserve: Vec<u16>,
    lent: Box<[u32]>,
}

impl Buffers {
    /// Maps `buffer_count` (a power of two) buffers of `buffer_bytes` each.
    pub(crate) fn new(buffer_count: u16, buffer_bytes: u32) -> io::Result<Buffers> {
        assert!(buffer_count.is_power_of_two() && buffer_count <= BUFFER_COUNT_MAX);
        assert!(buffer_bytes > 0);
        let count = usize::from(buffer_count);
        Ok(Buffers {
            entries: Mapping::new(count * size_of::<BufRingEntry>())?,
            bytes: Mapping::new(count * stride(buffer_bytes))?,
            buffer_bytes,
            buffer_count,
            tail: 0,
            published: 0,
            window: buffer_count.min(WINDOW_MIN),
            starved: false,
            full_count: 0,
            reserve: (0..buffer_count).rev().collect(),
            lent: vec![0; count].into_boxed_slice(),
        })
    }

    /// Registers the buffer ring with the kernel.
    pub(crate) fn register(&self, submitter: &Submitter<'_>) -> io::Result<()> {
        let address = self.entries.start().as_ptr() as u64;
        // SAFETY: the address is a page-aligned mapping of `buffer_count` entries. It stays mapped until `unregister`,
        // or until the ring is gone: `KernelRing::drop` unmaps it only then, and leaks it otherwise.
        unsafe { submitter.register_buf_ring_with_flags(address, self.buffer_count, GROUP, 0) }
    }

    /// Unregisters the buffer ring.
    pub(crate) fn unregister(&self, submitter: &Submitter<'_>) -> io::Result<()> {
        submitter.unregister_buf_ring(GROUP)
    }

    /// Publishes reserve buffers until the window is full, with a single store of the tail.
    #[inline]
    pub(crate) fn publish(&mut self) {
        if self.starved {
            self.starved = false;
            if self.full_count < self.window / 2 {
                self.window = self.window.saturating_mul(2).min(self.buffer_count);
            }
        }
        self.full_count = 0;
        let before = self.tail;
        while self.published < self.window {
            let Some(buffer) = self.reserve.pop() else { break };
            self.write_entry(buffer);
            self.published += 1;
        }
        if self.tail != before {
            self.store_tail();
        }
    }

    /// Records that the kernel wrote `len` (at least 1) bytes into `buffer`. The caller may read them until `recycle`.
    #[inline]
    pub(crate) fn lend(&mut self, buffer: u16, len: u32) -> Chunk {
        assert!(len > 0 && len <= self.buffer_bytes);
        let lent = &mut self.lent[usize::from(buffer)];
        assert!(*lent == 0, "the kernel gave a buffer that it does not own");
        *lent = len;
        self.full_count += u16::from(len == self.buffer_bytes);
        self.published -= 1;
        Chunk { buffer, len }
    }

    /// Takes back a buffer that a completion returned without data for the caller.
    pub(crate) fn reclaim(&mut self, buffer: u16) {
        assert!(self.lent[usize::from(buffer)] == 0, "the kernel gave a buffer that it does not own");
        self.published -= 1;
        self.reserve.push(buffer);
    }

    /// The bytes of an outstanding chunk.
    #[inline]
    pub(crate) fn bytes(&self, chunk: &Chunk) -> &[u8] {
        let buffer = usize::from(chunk.buffer);
        assert!(chunk.len <= self.lent[buffer], "the chunk is not outstanding");
        let start = self.bytes.start().as_ptr().wrapping_add(buffer * stride(self.buffer_bytes));
        // SAFETY: `buffer` indexes `lent`, so the stride is within the mapping and `lent` bytes fit in it. They are
        // initialised (the mapping was zeroed) and not written while the chunk is outstanding: the kernel released the
        // buffer on completion, and `recycle` needs `&mut self`.
        unsafe { std::slice::from_raw_parts(start, chunk.len as usize) }
    }

    /// Returns a chunk's buffer to the reserve. A later `publish` hands it to the kernel.
    #[inline]
    pub(crate) fn recycle(&mut self, chunk: Chunk) {
        let lent = &mut self.lent[usize::from(chunk.buffer)];
        assert!(*lent != 0, "the chunk is not outstanding");
        *lent = 0;
        self.reserve.push(chunk.buffer);
    }

    /// Records that the kernel ran out of published buffers; the next `publish` may double the window.
    pub(crate) fn starve(&mut self) {
        self.starved = true;
    }

    /// Restores the initial window. Buffers beyond it stay with the kernel until it has used them.
    pub(crate) fn narrow(&mut self) {
        self.window = self.buffer_count.min(WINDOW_MIN);
    }

    /// Releases the pages of all buffers. Requires that no receive is in flight and no chunk is outstanding.
    pub(crate) fn discard(&mut self) {
        assert!(self.lent.iter().all(|len| *len == 0), "the bytes of a chunk stay until it is recycled");
        // SAFETY: slices of the mapping borrow `self`, so none is alive.
        unsafe { self.bytes.discard() };
    }

    /// The number of buffers that are not lent: those in the reserve and those with the kernel.
    #[cfg(test)]
    pub(crate) fn unlent_count(&self) -> usize {
        self.reserve.len() + usize::from(self.published)
    }

    #[inline]
    fn write_entry(&mut self, buffer: u16) {
        let index = usize::from(self.tail & (self.buffer_count - 1));
        let address = self.bytes.start().as_ptr().wrapping_add(usize::from(buffer) * stride(self.buffer_bytes));
        // SAFETY: `index < buffer_count`, so the entry is within the mapping, which is aligned and initialised. The
        // kernel does not read it before the tail is stored, and the entry's setters do not touch the tail (in the
        // first entry).
        let entry = unsafe { &mut *self.entries.start().as_ptr().cast::<BufRingEntry>().add(index) };
        entry.set_addr(address as u64);
        entry.set_len(self.buffer_bytes);
        entry.set_bid(buffer);
        self.tail = self.tail.wrapping_add(1);
    }

    #[inline]
    fn store_tail(&self) {
        // SAFETY: the mapping starts with an initialised entry, whose tail field has the alignment of a u16.
        let tail = unsafe { BufRingEntry::tail(self.entries.start().as_ptr().cast()) };
        // SAFETY: the field is a valid, aligned u16 of the mapping. Only this thread writes it, and the kernel reads it
        // atomically; no plain access to it exists.
        let tail = unsafe { AtomicU16::from_ptr(tail.cast_mut()) };
        tail.store(self.tail, Ordering::Release);
    }
}

const fn stride(buffer_bytes: u32) -> usize {
    buffer_bytes as usize + STAGGER_BYTES
}
