//! Ends the imports whose sources have gone without committing them, so that their keys are removed.

use std::time::Duration;

use super::Migrator;
use super::handover::Environment;
use crate::cluster::dial::slots_command;

/// A source repeats its proposal until the cluster decides, so this long with a Raft leader is ample.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Tracks one interrupted import at a time.
#[derive(Default)]
pub(super) struct AbandonedImports {
    /// Its ID, and since when this node has been ready without hearing of a commit.
    waiting: Option<(u64, Duration)>,
}

impl AbandonedImports {
    /// Cancels the import once it is overdue. A failure is retried at the next call.
    pub fn poll(&mut self, migrator: &Migrator) {
        let session = migrator.clustering.interrupted_import().filter(|_| migrator.clustering.stats().is_ready);
        self.waiting.take_if(|(waiting, _)| Some(*waiting) != session);
        let (Some(session), now) = (session, migrator.now()) else { return };
        if now - self.waiting.get_or_insert((session, now)).1 >= ABANDONED_AFTER {
            let cancel = slots_command(&["EXPECT-SLOTS", &session.to_string()], &[]);
            if migrator.connect_local().and_then(|mut local| local.call(cancel)).is_ok() {
                tracing::info!("removing the keys of a slot migration that its source has abandoned");
            }
        }
    }
}
