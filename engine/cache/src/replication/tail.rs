//! A replica's backlog: the end of its primary's stream. After a failover, the nodes that are behind this one get their
//! missing writes from here, and need no full sync.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};

#[derive(Debug, Default)]
struct Tail {
    bytes: VecDeque<u8>,
    /// The offset after the last byte.
    end: u64,
    /// After a promotion: the offset at which the data ends, and the bytes before it.
    retired: Option<(u64, VecDeque<u8>)>,
    /// How many bytes are kept.
    bytes_max: usize,
}

impl Tail {
    /// How many of the bytes precede `offset`. None count if the stream has not reached it.
    fn len_until(&self, offset: u64) -> usize {
        self.end.checked_sub(offset).map_or(0, |later| self.bytes.len().saturating_sub(later as usize))
    }
}

/// Written by the replica thread, and read by the propagation thread once replication has halted.
#[derive(Clone, Debug, Default)]
pub struct SharedTail(Arc<Mutex<Tail>>);

impl SharedTail {
    /// Starts again at `offset`.
    pub fn reset(&self, offset: u64) {
        let mut tail = self.lock();
        *tail = Tail { end: offset, bytes_max: tail.bytes_max, ..Tail::default() };
    }

    /// Continues at `offset` after a partial resync, and keeps what precedes it.
    pub fn resume(&self, offset: u64) {
        let mut tail = self.lock();
        let len = tail.len_until(offset);
        tail.bytes.truncate(len);
        (tail.end, tail.retired) = (offset, None);
    }

    /// Ends the stream at `offset`, at a promotion. `take_retired` gets what precedes it.
    pub fn retire(&self, offset: u64) {
        let mut tail = self.lock();
        let (len, mut bytes) = (tail.len_until(offset), std::mem::take(&mut tail.bytes));
        bytes.truncate(len);
        *tail = Tail { retired: Some((offset, bytes)), bytes_max: tail.bytes_max, ..Tail::default() };
    }

    /// Takes the retired bytes. They are empty unless they end at `offset`.
    pub fn take_retired(&self, offset: Option<u64>) -> VecDeque<u8> {
        self.lock().retired.take().filter(|(end, _)| Some(*end) == offset).map(|(_, bytes)| bytes).unwrap_or_default()
    }

    /// Sets how many bytes the next pushes keep.
    pub fn set_bytes_max(&self, bytes_max: usize) {
        self.lock().bytes_max = bytes_max;
    }

    /// Adds the next bytes of the stream. Unless `is_kept`, it only counts them, and forgets the earlier ones.
    pub fn push(&self, next: &[u8], is_kept: bool) {
        let Tail { bytes, end, bytes_max, .. } = &mut *self.lock();
        let bytes_max = if is_kept { *bytes_max } else { 0 };
        *end += next.len() as u64;
        let next = &next[next.len().saturating_sub(bytes_max)..];
        bytes.drain(..(bytes.len() + next.len()).saturating_sub(bytes_max));
        bytes.shrink_to(bytes_max);
        bytes.reserve_exact(bytes_max - bytes.len());
        bytes.extend(next);
    }

    /// Calls `read` with the kept bytes that end at `offset`.
    pub fn read_until(&self, offset: u64, read: impl FnOnce(&[u8])) {
        let mut tail = self.lock();
        let len = tail.len_until(offset);
        read(&tail.bytes.make_contiguous()[..len]);
    }

    /// The offset of the first byte that is kept.
    pub fn start(&self) -> u64 {
        let Tail { bytes, end, .. } = &*self.lock();
        end - bytes.len() as u64
    }

    /// Its memory, in bytes.
    pub fn held_bytes(&self) -> usize {
        self.lock().bytes.len()
    }

    fn lock(&self) -> MutexGuard<'_, Tail> {
        self.0.lock().expect("the lock is not poisoned")
    }
}
