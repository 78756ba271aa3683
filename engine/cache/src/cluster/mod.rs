//! Cluster state: the part that all cores share, and each core's own copy.

mod imports;
mod membership;
mod proof;
mod state;

pub(crate) use self::imports::IncomingSlots;
pub use self::membership::LocalNode;
pub(crate) use self::membership::{ClusterMember, SlotError};
pub use self::proof::ReplicaProof;
pub use self::state::{ClusterState, ClusterStats, Clustering, ViewStore};
