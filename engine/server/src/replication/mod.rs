//! Replication: the primary's side, which serves replicas, and the replica's link to its primary.

pub(crate) mod login;
pub(crate) mod node_id;
pub mod primary;
pub mod proof;
pub mod replica;
pub mod tail;
