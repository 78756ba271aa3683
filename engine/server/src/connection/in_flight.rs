//! What is known about a connection's requests that have not been answered yet, for ordering the later ones.
//!
//! The summary starts over whenever no reply is pending. Until then it may include requests that have been answered,
//! which only makes a later request wait, or go to the key's owner, when it would not have to.

use cache::CoreId;

/// A summary of the pending requests of one connection.
#[derive(Debug, Default)]
pub struct InFlight {
    /// The core to which all of them were forwarded, if there is one.
    pub only_core: Option<CoreId>,
    /// One of them is a script that may access any key. Later requests may only follow it to its core.
    pub has_script: bool,
    /// The first queued job is a request that had to wait for requests on other cores.
    pub has_conflict: bool,
}

impl InFlight {
    /// Adds a request that was forwarded to `core`, or with `None`, that waits for anything else. `is_first`: no other
    /// request is pending.
    #[inline]
    pub fn add(&mut self, core: Option<CoreId>, is_first: bool) {
        if is_first {
            (self.only_core, self.has_script) = (core, false);
        } else if self.only_core != core {
            self.only_core = None;
        }
    }
}
