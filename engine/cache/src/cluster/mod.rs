//! Cluster state: the part that all cores share, and each core's own copy.

mod membership;
mod proof;
mod state;

pub use self::membership::LocalNode;
pub(crate) use self::membership::{ClusterMember, SlotError};
pub use self::proof::ReplicaProof;
pub(crate) use self::state::IncomingSlots;
pub use self::state::{ClusterState, ClusterStats, Clustering, ViewStore};
