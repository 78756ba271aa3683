//! Cluster state: the part that all cores share, and each core's own copy.

mod hidden;
mod imports;
mod membership;
mod proof;
mod state;

pub(crate) use self::hidden::HiddenKeys;
pub(crate) use self::imports::IncomingSlots;
pub use self::membership::LocalNode;
pub(crate) use self::membership::{ClusterMember, SlotError};
pub use self::proof::ReplicaProof;
pub use self::state::{ClusterState, ClusterStats, Clustering, RaftFault, ViewStore};

/// Persists no cluster state, for tests.
pub struct NoPersistence;

impl ViewStore for NoPersistence {
    fn save(&self, _: std::sync::Arc<ClusterState>, _: bool) -> bool {
        true
    }

    fn finish(&self) -> bool {
        true
    }
}
