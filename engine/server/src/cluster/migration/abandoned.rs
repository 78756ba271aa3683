//! Ends the imports from before a restart that their sources have not committed, so that their keys are removed.

use std::time::Duration;

use super::Migrator;
use super::handover::Environment;
use crate::cluster::dial::slots_command;

/// A source repeats its proposal until the cluster decides, so this long with a Raft leader is ample.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Tracks how long this node has been ready while it has such imports.
#[derive(Default)]
pub(super) struct AbandonedImports {
    ready_since: Option<Duration>,
}

impl AbandonedImports {
    /// Cancels the imports once they are overdue. A failure is retried at the next call.
    pub fn poll(&mut self, migrator: &Migrator) {
        let session = migrator.clustering.cluster_state().restored_imports().next();
        let Some(session) = session.filter(|_| migrator.clustering.stats().is_ready) else {
            self.ready_since = None;
            return;
        };
        let now = migrator.now();
        if now - *self.ready_since.get_or_insert(now) >= ABANDONED_AFTER {
            let cancel = slots_command(&["EXPECT-SLOTS", &session.to_string()], &[]);
            if migrator.connect_local().and_then(|mut local| local.call(cancel)).is_ok() {
                tracing::info!("removing the keys of a slot migration that a restart has interrupted");
            }
        }
    }
}
