//! Reporting: this node asks the leader for its lease.
//!
//! Invariant: a lease begins when the node has asked for it.

use std::time::{Duration, Instant};

use cluster::{Grant, Report};
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::{Current, Member, RETRY_AFTER, line, lock};
use crate::wire;

/// How long the cores are given to obey a new view before the next report.
const OBEYED_AFTER: Duration = Duration::from_millis(6);

impl Member {
    /// Tells the leader how this node is, and its data whether they may be served. Returns why it cannot go on.
    pub(super) async fn keep_reporting(&self) -> String {
        let every = self.0.plan.timing.report_every();
        loop {
            let Some(mut current) = self.current() else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            if let Some(why) = self.find_fault(&current) {
                return why;
            }
            self.note_leader(&current);
            let epoch = current.views.borrow_and_update().epoch();
            let (sent, report) = (Instant::now(), self.0.host.report());
            let grant = self.report(report).await.ok();
            if let Some(grant) = grant {
                if !grant.lease.is_zero() {
                    self.0.host.allow(sent + grant.lease, grant.settled);
                }
                self.0.host.halt(grant.must_halt);
            }
            // Otherwise it waits for a lease or for others, or they for it.
            let is_calm = grant.is_some_and(|grant| !grant.lease.is_zero() && grant.settled.min(report.epoch) >= epoch);
            if !is_calm {
                sleep(RETRY_AFTER.min(every)).await;
            } else if timeout(every.saturating_sub(sent.elapsed()), current.views.changed()).await.is_ok() {
                sleep(OBEYED_AFTER).await;
            }
        }
    }

    /// Why this node must not ask for leases any more.
    fn find_fault(&self, current: &Current) -> Option<String> {
        let path = self.0.plan.path.display();
        if self.is_twin() {
            let id = self.0.plan.own.id;
            return Some(format!(
                "another process is node {id}, and {path} is a copy; start this one with an empty dir"
            ));
        }
        let error = current.raft.metrics().borrow_watched().running_state.clone().err()?;
        Some(format!("cannot keep {path}: {error}; make room on its disk or mend it, and start the node again"))
    }

    fn note_leader(&self, current: &Current) {
        let metrics = current.raft.metrics().borrow_watched().clone();
        let members = metrics.membership_config.membership();
        let leader = metrics.current_leader.and_then(|leader| members.get_node(&leader));
        self.0.host.note_leader(
            leader.map(|leader| leader.node),
            members.voter_ids().count(),
            metrics.last_log_index.unwrap_or(0),
        );
    }

    async fn report(&self, report: Report) -> Result<Grant, String> {
        let own = self.0.plan.own.id;
        let Some(leader) = self.leader()? else {
            return self.hear(own, report).ok_or_else(|| "this node is not the leader any more".to_owned());
        };
        let request = wire::ReportRequest {
            node: own.to_string(),
            epoch: report.epoch,
            offset: report.offset,
            stale_for_ms: report.stale_for.map(|stale| stale.as_millis() as u64),
            has_halted: report.has_halted,
            whole_until_ms: report.whole_until_ms,
            place: self.0.plan.place,
        };
        let mut client = self.client_of(&leader)?;
        let reply = match timeout(self.0.plan.timing.lease / 5, client.report(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            failed => {
                *lock(&self.0.way) = None;
                if let Ok(Err(status)) = &failed {
                    self.note_refusal(status);
                }
                return Err(failed.map_or_else(line, |status| status.err().map_or_else(String::new, line)));
            }
        };
        let lease = Duration::from_millis(reply.lease_ms);
        Ok(Grant { lease, settled: reply.settled, must_halt: reply.must_halt })
    }
}
