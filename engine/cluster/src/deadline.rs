//! How long a node, or an operator's tool, waits for another node.
//!
//! Invariant: every such wait grows with `cluster-node-timeout`, so that one setting adapts a cluster to a slow host or
//! network. Tidy refuses a bare duration where nodes wait for each other.

use core::time::Duration;

/// A share of the node timeout, with a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadline {
    min: Duration,
    percent: u32,
}

impl Deadline {
    /// `percent` of the node timeout, and at least `min_ms` milliseconds.
    pub const fn new(min_ms: u64, percent: u32) -> Deadline {
        Deadline { min: Duration::from_millis(min_ms), percent }
    }

    /// Its length at a node timeout of `lease`.
    pub fn of(self, lease: Duration) -> Duration {
        self.min.max(lease.saturating_mul(self.percent) / 100)
    }
}

/// How long after its request a planned failover may still be proposed.
pub const FAILOVER_EXPIRY: Deadline = Deadline::new(6000, 400);
