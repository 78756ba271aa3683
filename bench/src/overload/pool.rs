//! Pipelines of requests, encoded in advance, so that sending one costs the load far less than serving it costs the
//! server.

use std::collections::VecDeque;
use std::ops::Range;

use crate::load::protocol::Protocol;
use crate::load::workload::{Generator, Order, Workload};

/// No further batch is added beyond this size.
const BYTES_MAX: usize = 64 << 20;
/// With this many requests per key, a larger pool would add little variety.
const REQUESTS_PER_KEY_MAX: u64 = 16;

/// Batches of equally many requests, which the senders repeat in a cycle.
pub struct Pool {
    bytes: Vec<u8>,
    /// The start of each batch, and the end of the last.
    offsets: Vec<usize>,
    /// Requests per batch.
    pub pipeline: u32,
}

impl Pool {
    /// Encodes at least one batch.
    pub fn new(workload: &Workload, pipeline: u32) -> Pool {
        let mut generator = Generator::new(workload, Protocol::Resp, Order::Drawn, None);
        let (mut bytes, mut offsets) = (Vec::new(), vec![0]);
        let batches_max = (workload.key_count * REQUESTS_PER_KEY_MAX).div_ceil(u64::from(pipeline));
        while bytes.len() < BYTES_MAX && offsets.len() as u64 <= batches_max {
            for _ in 0..pipeline {
                let draft = generator.draw();
                generator.write(&draft, &mut bytes, &mut VecDeque::new());
            }
            offsets.push(bytes.len());
        }
        Pool { bytes, offsets, pipeline }
    }

    /// The number of batches.
    pub fn batch_count(&self) -> usize {
        self.offsets.len() - 1
    }

    /// Takes up to `wanted` consecutive batches at `cursor`, and advances it. Returns their number and their bytes.
    pub fn take(&self, cursor: &mut usize, wanted: usize) -> (usize, &[u8]) {
        let Range { start, end } = *cursor..(*cursor + wanted).min(self.batch_count());
        *cursor = end % self.batch_count();
        (end - start, &self.bytes[self.offsets[start]..self.offsets[end]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_are_taken_in_a_cycle() {
        let workload = Workload { key_count: 1, commands: vec![("PING".parse().unwrap(), 1.0)], ..Workload::default() };
        let (pool, mut cursor) = (Pool::new(&workload, 4), 0);
        let counts = [3, 3, 3].map(|wanted| {
            let (count, bytes) = pool.take(&mut cursor, wanted);
            assert_eq!(bytes, b"*1\r\n$4\r\nPING\r\n".repeat(count * 4));
            count
        });
        assert_eq!(counts, [3, 1, 3]);
    }
}
