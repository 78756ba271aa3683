//! Outlasts a disk that is full or failing: Raft stops, and resumes from the file once that can be written again.
//!
//! Invariant: to the other nodes this looks like a restart. The node answers none of them meanwhile, and then knows
//! only what it had synced.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use super::Member;
use super::leading::other_voters_up;
use crate::error::Error;

/// How often a failed disk is tried again.
const RETRY_EVERY: Duration = Duration::from_millis(500);

impl Member {
    /// Runs the tasks that need the log. Returns an error that no retry would end.
    pub(super) async fn run_with_disk(&self) -> Error {
        let mut resumed_at: Option<Instant> = None;
        loop {
            let mut outcome = tokio::select! {
                why = self.run_reporter() => Err(why),
                ended = self.run_surveys() => ended,
                ended = self.run_election_tuner() => ended,
            };
            let _lifecycle = self.0.lifecycle.lock().await;
            // A primary that keeps failing on the same entry must stay silent for long enough to be replaced.
            let lease = self.timing().lease.max(self.known_view().lease());
            let is_repeated = resumed_at.is_some_and(|at| at.elapsed() < lease * 2) && self.can_be_replaced();
            let pause = if is_repeated { lease * 3 / 2 } else { Duration::ZERO };
            while let Err(error) = outcome {
                if let Err(fatal) = self.await_disk(error, pause).await {
                    return fatal;
                }
                outcome = self.resume().await;
            }
            resumed_at = Some(Instant::now());
        }
    }

    /// Transfers the leadership of a primary that is about to be replaced for a disk error. It could probably not store
    /// its own failover, and the election would only begin then. Returns false if this node does not lead, has no such
    /// error, or is needed for a majority.
    pub(super) async fn resign_before_failover(&self) -> bool {
        let Some(current) = self.current().filter(|_| self.0.host.has_disk_error()) else { return false };
        let (metrics, view) = (current.raft.metrics().borrow_watched().clone(), self.known_view());
        let members = metrics.membership_config.membership();
        let others_up = other_voters_up(members, &view, current.id).count();
        let is_due = metrics.state.is_leader() && others_up * 2 > members.voter_ids().count();
        if is_due {
            tracing::info!("this node hands over the Raft leadership, because it cannot write its files");
            // If this fails, the voters elect a leader after their timeout.
            let _ = self.resign().await;
        }
        is_due
    }

    /// Any call into openraft can fail because of a write, and then returns an error of its own.
    pub(super) fn cause_of(&self, error: Error) -> Error {
        match (&error, self.store().failure()) {
            (Error::Library(_), Some(failure)) => self.disk_failure(&failure),
            _ => error,
        }
    }

    /// Stops Raft, and waits until the file can be written, but at least for `pause`. Returns `error` if it is not the
    /// disk's.
    pub(super) async fn await_disk(&self, error: Error, pause: Duration) -> Result<(), Error> {
        let error = self.cause_of(error);
        if !error.is_of_disk() {
            return Err(error);
        }
        self.0.has_stopped.store(true, Ordering::Relaxed);
        // Its reports end here, so its replicas will halt before the lease expires.
        self.revoke();
        self.0.host.note_fault(Some(&error));
        self.stop_raft().await;
        sleep(RETRY_EVERY.max(pause)).await;
        while self.store().reopen(self.0.plan.path.clone()).await.is_err() {
            sleep(RETRY_EVERY).await;
        }
        self.0.host.note_fault(None);
        Ok(())
    }
}
