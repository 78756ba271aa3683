//! Stores the arguments of a request during assembly.
//!
//! Small arguments are packed into one vector with a four-byte end offset each, so a million of them stay cheap. Large
//! ones have their own allocations.
//!
//! Invariants
//! - Memory use is proportional to the bytes received, never to the lengths that a client announces.
//! - `small[..last small end]` are whole arguments; what follows is the argument that is arriving.
//!
//! Absent on purpose: limits and syntax, which are the assemblers'.

use bytes::Bytes;

use crate::Arg;

/// `clear` keeps a vector's allocation for reuse if it is at most this many bytes.
pub const KEPT_BYTES_MAX: usize = 64 * 1024;

/// The maximum total size of the small arguments, since their end offsets are stored in 31 bits.
pub const SMALL_BYTES_MAX: usize = i32::MAX as usize;

/// One argument: its end offset in `small`, or its index in `large`.
#[derive(Clone, Copy, Debug)]
struct Part(u32);

/// Marks a large argument.
const LARGE: u32 = 1 << 31;

/// The arguments of one request so far.
#[derive(Debug, Default)]
pub struct Parts {
    small: Vec<u8>,
    parts: Vec<Part>,
    large: Vec<Bytes>,
    large_bytes: usize,
}

impl Parts {
    /// Appends bytes of the small argument that is arriving.
    #[inline]
    pub fn extend_small(&mut self, bytes: &[u8]) {
        let length = self.small.len() + bytes.len();
        if length > self.small.capacity() {
            // The memory of a request must not depend on the size of its first packet.
            self.small.reserve_exact(length.next_power_of_two() - self.small.len());
        }
        self.small.extend_from_slice(bytes);
        assert!(self.small.len() <= SMALL_BYTES_MAX, "the assembler bounds a request");
    }

    /// Completes the small argument being received.
    pub fn end_small(&mut self) {
        self.parts.push(Part(self.small.len() as u32));
    }

    /// Turns a line, received as one small argument, into one argument per word. `split` packs the words and reports
    /// where each ends.
    pub fn split_line<R>(&mut self, split: impl FnOnce(&mut Vec<u8>, &mut dyn FnMut(usize)) -> R) -> R {
        let parts = &mut self.parts;
        split(&mut self.small, &mut |end| parts.push(Part(end as u32)))
    }

    /// The bytes of small arguments, the arriving one included.
    pub fn small(&self) -> &[u8] {
        &self.small
    }

    /// Bytes of small arguments, the arriving one included.
    pub fn small_bytes(&self) -> usize {
        self.small.len()
    }

    /// Appends a whole large argument.
    pub fn push_large(&mut self, value: Bytes) {
        self.parts.push(Part(LARGE | self.large.len() as u32));
        self.large_bytes += value.len();
        self.large.push(value);
    }

    /// Removes the last complete argument.
    pub fn pop(&mut self) {
        let Some(part) = self.parts.pop() else { return };
        if part.0 & LARGE != 0 {
            self.large_bytes -= self.large.pop().map_or(0, |value| value.len());
        } else {
            let small = self.parts.iter().rev().find(|part| part.0 & LARGE == 0);
            self.small.truncate(small.map_or(0, |part| part.0 as usize));
        }
    }

    /// Number of whole arguments.
    pub(crate) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Bytes that are stored, bookkeeping included.
    pub fn stored_bytes(&self) -> usize {
        self.small.len() + self.large_bytes + self.parts.len() * size_of::<Part>()
    }

    /// Bytes of memory that are held.
    pub fn held_bytes(&self) -> usize {
        self.small.capacity()
            + self.large_bytes
            + self.parts.capacity() * size_of::<Part>()
            + self.large.capacity() * size_of::<Bytes>()
    }

    /// The whole arguments in order.
    pub fn args(&self) -> impl Iterator<Item = Arg<'_>> {
        let mut start = 0;
        self.parts.iter().map(move |part| {
            if part.0 & LARGE != 0 {
                return Arg::large(&self.large[(part.0 & !LARGE) as usize]);
            }
            let end = part.0 as usize;
            let small = Arg::new(&self.small[start..end]);
            start = end;
            small
        })
    }

    /// The last whole argument, if it is small.
    pub fn last_small(&self) -> Option<&[u8]> {
        let (last, before) = self.parts.split_last().filter(|(last, _)| last.0 & LARGE == 0)?;
        let start = before.iter().rev().find(|part| part.0 & LARGE == 0).map_or(0, |part| part.0);
        Some(&self.small[start as usize..last.0 as usize])
    }

    /// Forgets all arguments; keeps small allocations.
    pub fn clear(&mut self) {
        keep_small(&mut self.small);
        keep_small(&mut self.parts);
        keep_small(&mut self.large);
        self.large_bytes = 0;
    }
}

fn keep_small<T>(vector: &mut Vec<T>) {
    vector.clear();
    if vector.capacity() * size_of::<T>() > KEPT_BYTES_MAX {
        *vector = Vec::new();
    }
}
