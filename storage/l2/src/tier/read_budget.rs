//! Limits the memory of the large values that are being read at once. Further reads wait in order of arrival.
//!
//! Invariant: a read waits only while another one is running, so a value above the limit is read alone.

use std::collections::VecDeque;

use super::{DiskOp, ReadId};

/// The reads of large values, each with the length of its value.
#[derive(Debug, Default)]
pub(super) struct ReadBudget {
    pub bytes_max: usize,
    running: Vec<(ReadId, usize)>,
    waiting: VecDeque<(ReadId, usize, DiskOp)>,
}

impl ReadBudget {
    /// The total length of the values that are being read.
    pub fn held_bytes(&self) -> usize {
        self.running.iter().map(|(_, bytes)| bytes).sum()
    }

    /// True if other reads wait for this one to end.
    pub fn is_blocking(&self, read: ReadId) -> bool {
        !self.waiting.is_empty() && self.position(read).is_some()
    }

    /// Adds the read of a value's next chunk to `ops`, now or when the value fits.
    pub fn submit(&mut self, read: ReadId, value_bytes: usize, op: DiskOp, ops: &mut VecDeque<DiskOp>) {
        if self.position(read).is_some() {
            return ops.push_back(op);
        }
        self.waiting.push_back((read, value_bytes, op));
        self.admit(ops);
    }

    /// Call when a read needs no more chunks.
    pub fn end(&mut self, read: ReadId, ops: &mut VecDeque<DiskOp>) {
        self.running.retain(|(id, _)| *id != read);
        self.admit(ops);
    }

    /// Call when a read is given up. Each waiting read then tries one chunk, so that with a hung disk they time out
    /// together instead of one after another.
    pub fn abandon(&mut self, read: ReadId, ops: &mut VecDeque<DiskOp>) {
        if let Some(at) = self.position(read) {
            self.running.swap_remove(at);
            ops.extend(self.waiting.drain(..).map(|(_, _, op)| op));
        }
    }

    fn position(&self, read: ReadId) -> Option<usize> {
        self.running.iter().position(|(id, _)| *id == read)
    }

    fn admit(&mut self, ops: &mut VecDeque<DiskOp>) {
        while let Some(&(read, bytes, _)) = self.waiting.front()
            && (self.running.is_empty() || self.held_bytes() + bytes <= self.bytes_max)
        {
            self.running.push((read, bytes));
            ops.extend(self.waiting.pop_front().map(|(_, _, op)| op));
        }
    }
}
