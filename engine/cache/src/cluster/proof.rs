//! A replica's proof of how current it is, which lets it serve keys of a bounded consistency class.
//!
//! Invariants
//! - The replica has applied every write that its primary acknowledged before the confirmed time.
//! - That covers a slot only if the primary owned it then, and has not given it away since, as far as its stream shows.

use std::sync::atomic::{AtomicU64, Ordering};

use cluster::View;

/// Written by the thread that applies the stream, and read by the cores.
#[derive(Debug, Default)]
pub struct ReplicaProof {
    /// When the last answered question was sent, in monotonic microseconds; 0 if there is none.
    confirmed_us: AtomicU64,
    /// The epoch of the primary's view when it answered.
    confirmed_epoch: AtomicU64,
    /// The primary's epoch as of the last command received.
    primary_epoch: AtomicU64,
}

impl ReplicaProof {
    /// Records an answer, once the commands before it have run.
    pub fn confirm(&self, sent_us: u64, epoch: u64) {
        self.confirmed_epoch.store(epoch, Ordering::Release);
        self.confirmed_us.store(sent_us, Ordering::Release);
    }

    /// Records the primary's epoch, before the commands after it run. They may delete the keys of slots that have left.
    pub fn note_primary_epoch(&self, epoch: u64) {
        self.primary_epoch.store(epoch, Ordering::Release);
    }

    /// True if no key of the slot is staler than `bound_ms`. The view must say that the primary owns it.
    pub(crate) fn covers(&self, view: &View, slot: u16, bound_ms: u64, now_us: u64) -> bool {
        let confirmed_us = self.confirmed_us.load(Ordering::Acquire);
        confirmed_us > 0
            && now_us < confirmed_us + bound_ms * 1000
            && view.owned_since(slot) <= self.confirmed_epoch.load(Ordering::Acquire)
            && self.primary_epoch.load(Ordering::Acquire) <= view.epoch()
    }
}
