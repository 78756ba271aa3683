//! The history of failovers, and the writes that each may have lost.
//!
//! Writes that a dead primary acknowledged but never replicated cannot be counted, so the loss is reported as a time
//! window. A primary puts timestamps into its replication stream, and the promoted replica has every write that
//! precedes the last timestamp it received.

use std::fmt;

use crate::NodeId;

/// Failovers that a view remembers.
const RECENT_MAX: usize = 64;

/// Why a primary was replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// Proposed by a version that does not record the cause.
    Unknown,
    /// The primary handed over after its successor had caught up.
    Planned,
    /// An operator forced it, without the primary's cooperation.
    Forced,
    /// The primary was unreachable.
    Silent,
    /// The primary restarted with less data than a replica, or was still loading it.
    Restarted,
    /// The primary was reachable, but a thread or its disk made no progress.
    Stalled,
}

impl Cause {
    /// The name that CLUSTER FAILOVERS shows.
    pub fn name(self) -> &'static str {
        match self {
            Cause::Unknown => "unknown",
            Cause::Planned => "planned",
            Cause::Forced => "forced",
            Cause::Silent => "silent",
            Cause::Restarted => "restarted",
            Cause::Stalled => "stalled",
        }
    }
}

/// What a failover may have lost. Times are in Unix milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The cause of the failover.
    pub cause: Cause,
    /// When the failover was proposed.
    pub at_ms: u64,
    /// The successor has every write acknowledged before this time, by the primary's clock; 0 if unknown.
    pub whole_until_ms: u64,
}

impl Loss {
    /// The time from which acknowledged writes may be missing; `None` if none are.
    pub fn from_ms(self) -> Option<u64> {
        (self.cause != Cause::Planned).then_some(self.whole_until_ms)
    }

    /// The time from `from_ms` to the failover: 0 if no write was lost, `None` if unknown.
    pub fn window_ms(self) -> Option<u64> {
        self.from_ms().map_or(Some(0), |from_ms| (from_ms > 0).then(|| self.at_ms.saturating_sub(from_ms)))
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cause = self.cause.name();
        match (self.from_ms(), self.window_ms()) {
            (None, _) => write!(formatter, "{cause}, no write is lost"),
            (_, Some(ms)) => write!(formatter, "{cause}, writes of the last {ms} ms may be lost"),
            (_, None) => write!(formatter, "{cause}, any write may be lost"),
        }
    }
}

/// A past failover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Failover {
    /// The epoch of the view that the failover produced.
    pub epoch: u64,
    /// The old primary.
    pub primary: NodeId,
    /// The new primary.
    pub successor: NodeId,
    /// The writes that may have been lost.
    pub loss: Loss,
}

/// The failovers of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Failovers {
    /// The most recent failovers, oldest first.
    pub recent: Vec<Failover>,
    /// Planned failovers since the cluster was created.
    pub planned: u64,
    /// Unplanned failovers since the cluster was created.
    pub unplanned: u64,
}

impl Failovers {
    pub(crate) fn add(&mut self, failover: Failover) {
        let count = if failover.loss.cause == Cause::Planned { &mut self.planned } else { &mut self.unplanned };
        *count += 1;
        self.recent.push(failover);
        self.recent.drain(..self.recent.len().saturating_sub(RECENT_MAX));
    }
}
