//! pinion-cluster: the rules of a cluster, as pure functions.
//!
//! Absent on purpose: sockets, files, clocks and threads, which the server crate provides.
#![forbid(unsafe_code)]

mod auto_handover;
mod change;
mod claim;
mod consistency;
mod copy;
mod deadline;
mod failover;
mod health;
mod node;
mod plan;
mod repair;
mod ring;
mod roles;
mod scaling;
mod status;
mod supervise;
mod term;
mod text;
mod users;
mod view;
mod voters;

pub use auto_handover::{AutoHandover, HandoverStep};
pub use change::{Change, runs};
pub use consistency::Classes;
pub use copy::{Position, ShardCopy};
pub use deadline::{Deadline, FAILOVER_EXPIRY};
pub use failover::{Cause, Failover, Failovers, Loss};
pub use health::{Health, Healths, Monitor, OUTLOOK_S, Reading, Signal, Usage, advise, state_of};
pub use node::{Arrival, Node, NodeId};
pub use plan::{Move, balance, balance_by_memory, slot_count};
pub use repair::{Repair, are_shards_synced, is_role_change_due, next_repair};
pub use ring::balance_by_ring;
pub use roles::appoint;
pub use scaling::{Departure, extra_shard, next_departure, rebalancing_moves};
pub use status::{HitCurve, MigrationState, MigrationStatus, NodeProblem, Status, Traffic};
pub use supervise::{Grant, Promotion, Report, Stall, Supervisor, Timing};
pub use term::{TermChange, term_change};
pub use text::Parsed;
pub use users::{Rotation, SharedUser, UserTable};
pub use view::{Parameters, SLOT_COUNT, View};
pub use voters::{Vote, choose_voters, leaving_as_down};
