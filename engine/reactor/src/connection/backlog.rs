//! A connection's received but unserved input.
//!
//! The input is stored in pieces, so serving the front of a long backlog does not move the rest. A request that spans
//! two pieces is assembled like one that spans two receives.

use std::collections::VecDeque;

/// The maximum size of a piece.
const PIECE_BYTES: usize = 64 * 1024;

/// A queue of input bytes.
#[derive(Debug, Default)]
pub struct Backlog {
    pieces: VecDeque<Vec<u8>>,
    /// Bytes of the first piece that have been served.
    served: usize,
    len: usize,
    held_bytes: usize,
    /// The period over which the bytes arrived, in monotonic microseconds.
    pub arrived_us: [u64; 2],
}

impl Backlog {
    /// The number of queued bytes.
    #[inline]
    pub fn len(&self) -> usize {
        self.len
    }

    /// True if no bytes are queued.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Allocated bytes.
    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Appends bytes that arrived in this period.
    pub fn push(&mut self, mut bytes: &[u8], [first_us, last_us]: [u64; 2]) {
        let before_us = if self.is_empty() { [first_us; 2] } else { self.arrived_us };
        self.arrived_us = [before_us[0], before_us[1].max(last_us)];
        self.len += bytes.len();
        while !bytes.is_empty() {
            if self.pieces.back().is_none_or(|last| last.len() == PIECE_BYTES) {
                self.pieces.push_back(Vec::new());
            }
            let last = self.pieces.back_mut().expect("just pushed");
            let (taken, rest) = bytes.split_at(bytes.len().min(PIECE_BYTES - last.len()));
            let before = last.capacity();
            if before < last.len() + taken.len() {
                let wanted = (2 * before).max(last.len() + taken.len()).min(PIECE_BYTES);
                last.reserve_exact(wanted - last.len());
            }
            last.extend_from_slice(taken);
            self.held_bytes += last.capacity() - before;
            bytes = rest;
        }
    }

    /// Passes the pieces in order to `serve`, which returns how many bytes it consumed. Stops at the first piece that
    /// is not consumed entirely. Returns about when the last consumed byte arrived.
    pub fn serve(&mut self, mut serve: impl FnMut(&[u8]) -> usize) -> u64 {
        let ([first_us, last_us], len_before) = (self.arrived_us, self.len);
        while let Some(piece) = self.pieces.front() {
            let count = serve(&piece[self.served..]);
            self.served += count;
            self.len -= count;
            if self.served < piece.len() {
                let left_us = (last_us - first_us).saturating_mul(self.len as u64) / len_before as u64;
                self.arrived_us[0] = last_us - left_us;
                return self.arrived_us[0];
            }
            self.held_bytes -= piece.capacity();
            self.served = 0;
            self.pieces.pop_front();
        }
        // Free the deque too: only a client that floods the server needs it again.
        *self = Backlog::default();
        last_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_are_served_in_order_and_then_freed() {
        let sent: Vec<u8> = (0..PIECE_BYTES * 3 + 17).map(|i| (i ^ i >> 8) as u8).collect();
        for (portion, share) in [(1000, 700), (PIECE_BYTES * 2, PIECE_BYTES), (7, 100_000)] {
            let (mut backlog, mut got) = (Backlog::default(), Vec::new());
            for bytes in sent.chunks(portion) {
                backlog.push(bytes, [0, sent.len() as u64]);
            }
            assert_eq!(backlog.len(), sent.len());
            assert!((sent.len()..sent.len() + PIECE_BYTES).contains(&backlog.held_bytes()), "{}", backlog.held_bytes());
            loop {
                let mut left = share;
                let arrived_us = backlog.serve(|bytes| {
                    let count = bytes.len().min(left);
                    got.extend_from_slice(&bytes[..count]);
                    left -= count;
                    count
                });
                assert_eq!((backlog.len(), arrived_us), (sent.len() - got.len(), got.len() as u64));
                if backlog.is_empty() {
                    break;
                }
            }
            assert_eq!(got, sent);
            assert_eq!(backlog.held_bytes(), 0);
        }
    }
}
