//! The script lock: at most one script at a time runs on some cores' shards while it may still need the others.
//!
//! Such a script cannot be undone, so when it reaches a key on another core, it keeps its own shards and borrows the
//! rest. Two of them would each wait for the other's shards. Scripts that are limited to their declared keys, or that
//! have all shards from the start, need no lock.
//!
//! Invariant: the holder never waits for anything that waits for the lock. A quiescing loan waits for the requests in
//! flight, which may be queued behind a script, so it is withdrawn while `blocks_quiescence` is true.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering};

const FREE: u8 = 0;
const RUNNING: u8 = 1;
const SUSPENDED: u8 = 2;

/// How often a core polls for a running holder to finish: some tens of microseconds, or about ten typical scripts.
const POLLS_MAX: u32 = 2000;

/// A handle to the lock, shared by all cores.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptLock(Arc<Shared>);

#[derive(Debug, Default)]
#[repr(align(128))]
struct Shared {
    state: AtomicU8,
    /// The number of suspended scripts that need a loan, or may never end.
    stalled: AtomicUsize,
    /// The client of the script that was suspended last, with or without the lock.
    suspended_client_id: AtomicU64,
}

impl ScriptLock {
    /// Takes the lock, unless its holder is suspended or does not finish at once.
    pub fn acquire(&self) -> bool {
        let state = &self.0.state;
        for _ in 0..POLLS_MAX {
            match state.load(Ordering::Relaxed) {
                FREE if state.compare_exchange(FREE, RUNNING, Ordering::Acquire, Ordering::Relaxed).is_ok() => {
                    return true;
                }
                SUSPENDED => return false,
                _ => std::hint::spin_loop(),
            }
        }
        false
    }

    /// True if the holder keeps the lock beyond its tick.
    pub fn is_suspended(&self) -> bool {
        self.0.state.load(Ordering::Relaxed) == SUSPENDED
    }

    /// Tells the other cores that the holder keeps the lock beyond this tick.
    pub fn suspend(&self) {
        self.0.state.store(SUSPENDED, Ordering::Relaxed);
    }

    /// The client of the script that was suspended last. It is only shown to operators.
    pub fn suspended_client_id(&self) -> u64 {
        self.0.suspended_client_id.load(Ordering::Relaxed)
    }

    /// Records that client.
    pub fn set_suspended_client_id(&self, id: u64) {
        self.0.suspended_client_id.store(id, Ordering::Relaxed);
    }

    /// Frees the lock.
    pub fn release(&self) {
        self.0.state.store(FREE, Ordering::Release);
    }

    /// Counts a script for `blocks_quiescence`, or stops counting it.
    pub fn set_stalled(&self, is_stalled: bool) {
        match is_stalled {
            true => self.0.stalled.fetch_add(1, Ordering::Relaxed),
            false => self.0.stalled.fetch_sub(1, Ordering::Relaxed),
        };
    }

    /// True while the requests that are queued behind a script may not finish without a loan, or not at all.
    pub fn blocks_quiescence(&self) -> bool {
        self.0.stalled.load(Ordering::Relaxed) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lock_has_one_holder() {
        let (lock, other) = (ScriptLock::default(), ScriptLock::default());
        assert!(lock.acquire() && other.acquire());
        assert!(!lock.clone().acquire());
        lock.suspend();
        assert!(!lock.acquire());
        lock.release();
        assert!(lock.acquire());
    }
}
