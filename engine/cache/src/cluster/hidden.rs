//! The keys that a node stores but does not list, because their slots belong to another shard. They are being imported,
//! or are left over from a migration.

use std::sync::Arc;

use item::Keyspace;
use keyspace::{SLOT_COUNT, Shards};

use super::membership::LocalNode;
use super::state::ClusterState;

/// Random keys that are tried before the slots are searched, and the keys of each slot that the search visits.
const PICKS_MAX: usize = 16;

/// The keys that are hidden under one view. A standalone server has none.
#[derive(Clone)]
pub(crate) struct HiddenKeys(Option<Arc<ClusterState>>);

impl HiddenKeys {
    pub fn of(node: &LocalNode) -> HiddenKeys {
        HiddenKeys(node.membership.as_ref().map(|membership| Arc::clone(&membership.cluster_state)))
    }

    #[inline]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.0.as_ref().is_some_and(|state| state.is_of_other_shard(keyspace::slot(key)))
    }

    /// A random key of one core that is not hidden. The choice is not uniform if nearly all keys are.
    pub fn random_other_key(&self, shards: &mut Shards, keyspace: Keyspace) -> Option<Vec<u8>> {
        for _ in 0..PICKS_MAX {
            let key = shards.random_key(keyspace)?;
            if !self.contains(&key) {
                return Some(key);
            }
        }
        let (state, first) = (self.0.as_ref()?, shards.random_below(SLOT_COUNT.into()) as u16);
        let slots = (first..SLOT_COUNT).chain(0..first).filter(|slot| !state.is_of_other_shard(*slot));
        let positions = slots.map(|slot| shards.slot_map().position(slot));
        positions.filter(|position| shards.owner(*position) == shards.core()).find_map(|position| {
            let mut found = None;
            shards.scan_slot(keyspace, position, PICKS_MAX, |key| found = Some(key.to_vec()));
            found
        })
    }
}
