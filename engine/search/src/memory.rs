//! The bound on the memory that the results of all queries take together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use interface::CommandError;

use crate::args::Result;

/// All queries and cursors may take `maxmemory` divided by this, and at least `SHARED_BYTES_MIN`.
const MEMORY_DIVISOR: u64 = 16;
const SHARED_BYTES_MIN: usize = 8 << 20;
/// A query may always take this much, so that large ones do not make small ones fail.
const OWN_BYTES: usize = 256 * 1024;

/// Its code is not OOM, which counts as a write that a full server has refused.
pub const EXCEEDED: CommandError = CommandError::text(
    "ERR the results of the running queries and open cursors exceed 1/16 of 'maxmemory'; match fewer documents, load \
     fewer fields, or delete cursors",
);

/// The memory of one query. All cores add to it.
#[derive(Debug)]
pub struct Charge {
    bytes: AtomicUsize,
    shared_bytes: Arc<AtomicUsize>,
    shared_bytes_max: usize,
}

impl Charge {
    /// `shared_bytes` counts the queries of its index, and `other_bytes` is what those of the others have now.
    pub fn new(shared_bytes: &Arc<AtomicUsize>, other_bytes: usize, maxmemory: u64) -> Charge {
        let shared_bytes_max = SHARED_BYTES_MIN.max((maxmemory / MEMORY_DIVISOR) as usize).saturating_sub(other_bytes);
        Charge { bytes: AtomicUsize::new(0), shared_bytes: Arc::clone(shared_bytes), shared_bytes_max }
    }

    /// Counts memory, and fails if that is too much. It stays counted even then.
    pub fn add(&self, bytes: usize) -> Result<()> {
        let own_bytes = self.bytes.fetch_add(bytes, Relaxed) + bytes;
        let shared_bytes = self.shared_bytes.fetch_add(bytes, Relaxed) + bytes;
        if own_bytes <= OWN_BYTES || shared_bytes <= self.shared_bytes_max { Ok(()) } else { Err(EXCEEDED) }
    }

    pub fn release(&self, bytes: usize) {
        let before = self.bytes.try_update(Relaxed, Relaxed, |held| Some(held.saturating_sub(bytes)));
        self.shared_bytes.fetch_sub(before.unwrap_or(0).min(bytes), Relaxed);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.load(Relaxed)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.release(usize::MAX);
    }
}
