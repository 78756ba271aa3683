//! What each node tells the others about its replication and migrations, as a part of its health report.
//!
//! Absent on purpose: anything that safety depends on. A status is up to a few seconds old.

use core::time::Duration;

use crate::{Healths, Node, NodeId};

/// The state of a node, and its settings that concern the layout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Its replication offset.
    pub offset: u64,
    /// It has its shard's data. False for a replica before its first full sync, and for a primary without slots.
    pub has_copy: bool,
    /// For a replica: the time since it last heard from its primary; `None` if it never has.
    pub lag: Option<Duration>,
    /// No primary should hand over to it: its settings rule that out, or it cannot persist writes.
    pub is_failover_disabled: bool,
    /// `cluster-replicas`, if the node has seeds and so leaves the choice of its role to the cluster.
    pub wanted_replicas: Option<u16>,
    /// For a replica: it may move to another primary if this many replicas stay behind. `None`: it never moves.
    pub migration_barrier: Option<u32>,
    /// It is shutting down, and leaves the cluster first.
    pub is_leaving: bool,
    /// Its outgoing migrations: those in progress, then the latest that have ended.
    pub migrations: Vec<MigrationStatus>,
    /// The most important of its own problems, so that every node's dashboard shows it.
    pub problem: Option<NodeProblem>,
    /// Its version has consistency classes.
    pub supports_classes: bool,
    /// Its advisor's curve, so that every node can show the cluster's.
    pub curve: Option<HitCurve>,
    /// Its last second, so that every node can chart the cluster's.
    pub traffic: Option<Traffic>,
    /// The URL of its dashboard, or empty.
    pub dashboard: String,
}

/// One second of a node, as its dashboard charts it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Requests, hits, bytes and so on, in the order of the status document.
    pub rates: Vec<u64>,
    /// Memory in use, with the overhead of the process.
    pub used_bytes: u64,
    /// `maxmemory`.
    pub limit_bytes: u64,
    /// The histogram of execution times.
    pub latency: Vec<u64>,
    /// The histogram of response times.
    pub responses: Vec<u64>,
}

/// The hit ratios that a primary would have with other values of `maxmemory`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HitCurve {
    /// Its reads, by which the curve is weighted.
    pub reads_per_hour: u64,
    /// Hits per million reads, at the advisor's sizes.
    pub hits_per_million: Vec<u32>,
}

/// A problem of one node. It is all text, because a newer node may have kinds that this version does not know.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeProblem {
    /// Its kind.
    pub id: String,
    /// It is critical, not a warning.
    pub is_critical: bool,
    /// Its cause.
    pub summary: String,
    /// What to do.
    pub remedy: String,
}

impl Status {
    /// The status of a node that is up and has reported one recently.
    pub fn of<'h>(node: &Node, healths: &'h Healths) -> Option<&'h Status> {
        healths.get(&node.id).filter(|_| !node.is_down)?.status.as_ref()
    }

    /// True if a node has announced that it leaves the cluster.
    pub fn is_leaving(node: &Node, healths: &Healths) -> bool {
        Status::of(node, healths).is_some_and(|status| status.is_leaving)
    }
}

/// The progress of a migration to one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MigrationStatus {
    /// The target.
    pub to: NodeId,
    /// How it stands.
    pub state: MigrationState,
    /// The number of slots that have not moved.
    pub remaining_slots: u64,
    /// The number of slots that have moved.
    pub moved_slots: u64,
    /// The number of keys in them.
    pub moved_keys: u64,
    /// Why the last attempt failed; empty if it did not.
    pub error: String,
}

/// The stages of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationState {
    /// Slots are moving, or waiting for their turn.
    Running,
    /// All slots have moved.
    Success,
    /// It was given up after repeated errors.
    Failed,
    /// An operator or a shutdown stopped it.
    Cancelled,
}

impl MigrationState {
    /// All states.
    pub const ALL: [MigrationState; 4] =
        [MigrationState::Running, MigrationState::Success, MigrationState::Failed, MigrationState::Cancelled];

    /// The name that CLUSTER GETSLOTMIGRATIONS shows.
    pub fn name(self) -> &'static str {
        match self {
            MigrationState::Running => "running",
            MigrationState::Success => "success",
            MigrationState::Failed => "failed",
            MigrationState::Cancelled => "cancelled",
        }
    }
}
