//! Ends the imports whose sources have gone without committing them, so that their keys are removed.

use std::time::Duration;

use cluster::Deadline;
use durability::migration::slots_command;

use super::Migrator;
use super::handover::SourceNode;

/// A source repeats its proposal until the cluster decides, so this long with a Raft leader is ample.
const ABANDONED_AFTER: Deadline = Deadline::new(60_000, 1000);

/// Tracks one interrupted import at a time.
#[derive(Default)]
pub(super) struct AbandonedImports {
    /// Its ID, and since when this node has been ready without hearing of a commit.
    waiting: Option<(u64, Duration)>,
}

impl AbandonedImports {
    /// The import, once it is overdue.
    pub fn overdue(&mut self, migrator: &Migrator) -> Option<u64> {
        let session = migrator.clustering.interrupted_import().filter(|_| migrator.clustering.stats().is_ready);
        self.waiting.take_if(|(waiting, _)| Some(*waiting) != session);
        let (session, now) = (session?, migrator.now());
        (now - self.waiting.get_or_insert((session, now)).1 >= migrator.within(ABANDONED_AFTER)).then_some(session)
    }

    /// Cancels an overdue import. A failure is retried at the next call.
    pub fn cancel_overdue(&mut self, migrator: &Migrator) {
        if let Some(session) = self.overdue(migrator) {
            let cancel = slots_command(&["EXPECT-SLOTS", &session.to_string()], &[]);
            if migrator.connect_local().and_then(|mut local| local.call(cancel)).is_ok() {
                tracing::info!("removing the keys of a slot migration that its source has abandoned");
            }
        }
    }
}
