//! Commits this node's claims of abandoned slots. They form batches, since `redis-cli --cluster fix` claims thousands
//! of slots one at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use cache::ClusterState;
use cluster::Change;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::cluster::peers::MigrationTask;

/// How long a claim waits for others.
const BATCH_DELAY: Duration = Duration::from_millis(200);
/// Attempts to commit a batch. One fails whenever another change comes first, such as another primary's claim.
const ATTEMPTS_MAX: u32 = 100;

/// The claims that have not been committed.
#[derive(Default)]
pub(super) struct Claims {
    slots: BTreeSet<u16>,
    failures: u32,
}

impl Claims {
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Adds `task` if it is a claim, and the claims that follow it. Returns the first other task.
    pub async fn collect(
        &mut self,
        mut task: Option<MigrationTask>,
        tasks: &mut UnboundedReceiver<MigrationTask>,
    ) -> Option<MigrationTask> {
        if matches!(task, Some(MigrationTask::Claim(_))) {
            tokio::time::sleep(BATCH_DELAY).await;
        }
        while let Some(MigrationTask::Claim(slots)) = task {
            self.slots.extend(slots);
            (self.failures, task) = (0, tasks.try_recv().ok());
        }
        task
    }

    /// Makes one attempt with `propose`, which returns true if its change was applied.
    pub fn commit(&mut self, state: &ClusterState, propose: impl FnOnce(Change) -> bool) {
        if self.is_empty() {
            return;
        }
        let count = self.slots.iter().filter(|slot| state.view.is_abandoned(**slot)).count();
        match state.view.claiming(state.own, &self.slots).map(propose) {
            Some(true) => tracing::warn!("took over {count} slots that no node served, without their keys"),
            Some(false) if self.failures < ATTEMPTS_MAX => return self.failures += 1,
            Some(false) | None => tracing::warn!("did not take over {} slots: the cluster changed", self.slots.len()),
        }
        self.slots.clear();
    }
}
