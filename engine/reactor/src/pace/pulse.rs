//! Signs of life from the threads that requests depend on. A cluster node that lacks one reports itself as stalled.

use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU64, Ordering};

/// A counter that one thread raises at least every 200 ms, on a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
pub struct Pulse {
    count: AtomicU64,
    thread: AtomicI32,
    /// For a core: a script makes it answer -BUSY.
    pub is_script_busy: AtomicBool,
}

impl Pulse {
    /// Raises the counter.
    #[inline]
    pub fn beat(&self) {
        let count = self.count();
        if count == 0 {
            self.thread.store(rustix::thread::gettid().as_raw_nonzero().get(), Ordering::Relaxed);
        }
        self.count.store(count + 1, Ordering::Relaxed);
    }

    /// The counter; 0 until the thread has started.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    /// The ID of the thread.
    pub fn thread(&self) -> i32 {
        self.thread.load(Ordering::Relaxed)
    }
}

/// The pulses of a server.
#[derive(Debug, Default)]
pub struct Pulses {
    /// That of each core.
    pub cores: Vec<Pulse>,
    /// That of the propagation thread.
    pub feed: Pulse,
    /// Raised by the propagation thread while the AOF keeps no write from being acknowledged.
    pub aof: Pulse,
}
