//! What a node tells the leader ten times per lease, and the answer.

use core::time::Duration;

use crate::{NodeId, Position};

/// A node's periodic status report to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The epoch of the view that the node's cores have applied.
    pub epoch: u64,
    /// The node's replication offset; zero during the first full sync.
    pub offset: u64,
    /// For a replica: the time since it was last known to be caught up; `None` if it has never caught up with its
    /// current primary, as after a failover.
    ///
    /// For a primary: zero, or `None` if it has had no lease since it started. Until it gets one, it serves neither
    /// clients nor its replicas, because they may have more data.
    pub stale_for: Option<Duration>,
    /// For a replica: it has stopped replicating, as instructed.
    pub has_halted: bool,
    /// For a replica: it has every write acknowledged before this time, by the primary's clock; 0 if unknown.
    pub whole_until_ms: u64,
    /// The position of its data. During a full sync, that of the data that is being replaced.
    pub position: Position,
    /// It is loading files or a snapshot, so its final position is not known yet.
    pub is_loading: bool,
    /// It is fetching writes from a donor; `None` if its version cannot.
    pub is_fetching: Option<bool>,
    /// What has made no progress for too long.
    pub stall: Option<Stall>,
    /// For a primary: how long its shard waits for a replica that may have newer data; `None` for no limit.
    pub replica_wait: Option<Duration>,
    /// For a replica: whether it may be promoted.
    pub promotion: Promotion,
    /// The version of the users that the node's cores have applied; `None` if its version of Pinion has no users.
    pub users_version: Option<u64>,
    /// Its version of Pinion can replace the cluster's secret.
    pub supports_rotation: bool,
}

/// Why a node that reports does not work, and for how long it has not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// It cannot write its AOF or its Raft log, or hears the leader too late. It can still send its data.
    Disk(Duration),
    /// A core or the propagation thread is stuck.
    Thread(Duration),
}

/// The conditions under which a replica is promoted automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promotion {
    /// Never.
    pub is_disabled: bool,
    /// Among replicas with the same data, the one with the lowest value is promoted.
    pub priority: u32,
    /// Not if it is further behind than this; `None` for no limit.
    pub lag_max: Option<Duration>,
    /// For how long it has been disconnected while leaders considered its primary alive. A new leader has no other way
    /// to tell how far behind it is.
    pub missed: Duration,
    /// Only if no replica with all items from its primary's SSD has the same writes, or can fetch them.
    /// A restarted primary sets it if its SSD tier has come up empty.
    pub lacks_ssd_items: bool,
    /// The offset from which another replica can fetch its writes without a full sync; `None` in older versions.
    pub kept_from: Option<u64>,
}

/// The leader's response to a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// How long the node may serve its slots, counted from when it sent the report; zero denies it.
    pub lease: Duration,
    /// The full length of a lease, from which the node derives how often it reports.
    pub timeout: Duration,
    /// The oldest view epoch under which any node may still be serving slots.
    pub settled: u64,
    /// For a replica: its primary may be replaced, so it must stop replicating.
    pub must_halt: bool,
    /// The replica from which this node must fetch the writes up to a position.
    pub donor: Option<(NodeId, Position)>,
    /// The replica for whose data this node's shard waits.
    pub awaited: Option<NodeId>,
}
