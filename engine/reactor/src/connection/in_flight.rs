//! What is known about a connection's requests that have not been answered yet, for ordering the later ones.
//!
//! The summary starts over whenever no reply is pending. Until then it may include requests that have been answered,
//! which only makes a later request wait, or go to the key's owner, when it would not have to.

use cache::{CoreId, WaitReason};

/// A summary of the pending requests of one connection.
#[derive(Debug, Default)]
pub struct InFlight {
    /// The core to which all of them were forwarded, if there is one.
    pub only_core: Option<CoreId>,
    /// One of them is a script that may access any key, or waits behind a script on this core. Later requests may only
    /// follow it to another core.
    pub has_script: bool,
    /// One of them is for a congested core, so no more are started.
    pub is_congested: bool,
    /// The mesh's round when the last was forwarded, if later requests have to keep their order with it; otherwise 0.
    pub round: u64,
    /// One bit for the hash of each key that they may access.
    keys: [u64; 4],
    /// The first queued job is a request that had to wait for requests on other cores.
    pub has_conflict: bool,
    /// What one of them waits for, unless all just wait for their cores.
    pub reason: Option<WaitReason>,
}

impl InFlight {
    /// Adds a request that was forwarded to `core`, or with `None`, that waits for anything else. `is_first`: no other
    /// request is pending.
    #[inline]
    pub fn add(&mut self, core: Option<CoreId>, is_first: bool) {
        if is_first {
            (self.only_core, self.has_script, self.is_congested, self.keys) = (core, false, false, [0; 4]);
            self.reason = None;
        } else if self.only_core != core {
            self.only_core = None;
        }
    }

    /// Records the key of a request that is forwarded to another core; `None` if it may access several.
    #[inline]
    pub fn add_key(&mut self, hash: Option<u64>) {
        match hash {
            Some(hash) => self.keys[word(hash)] |= 1 << (hash % 64),
            None => self.keys = [u64::MAX; 4],
        }
    }

    /// True if a forwarded request may access the key with this hash.
    #[inline]
    pub fn may_access(&self, hash: u64) -> bool {
        self.keys[word(hash)] >> (hash % 64) & 1 == 1
    }
}

#[inline]
fn word(hash: u64) -> usize {
    (hash / 64 % 4) as usize
}
