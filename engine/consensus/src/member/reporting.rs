//! Reporting: this node asks the leader for its lease.
//!
//! Invariant: a lease begins when the node has asked for it.

use std::time::{Duration, Instant};

use cluster::{Grant, Report};
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};

use super::{Current, Member, RETRY_AFTER, line, lock};
use crate::wire;

/// How soon a node reports again while others wait for its word, or it for theirs.
const REPORT_SOON: Duration = Duration::from_millis(5);

impl Member {
    /// Tells the leader how this node is, and its data whether they may be served.
    pub(super) async fn keep_reporting(self) {
        let timing = self.0.plan.timing;
        loop {
            let Some(mut current) = self.current() else {
                sleep(RETRY_AFTER).await;
                continue;
            };
            self.note_leader(&current);
            let epoch = current.views.borrow_and_update().epoch();
            let (sent, report) = (Instant::now(), self.0.host.report());
            let grant = self.report(report).await.ok();
            let mut is_settled = true;
            if let Some(grant) = grant {
                if !grant.lease.is_zero() {
                    self.0.host.allow(sent + grant.lease, grant.settled);
                }
                self.0.host.halt(grant.must_halt);
                is_settled = grant.settled >= epoch && report.epoch >= epoch;
            }
            let pause = if is_settled { timing.report_every() } else { REPORT_SOON };
            // Others may wait until this node has said that it knows a new view.
            let _ = timeout(pause.saturating_sub(sent.elapsed()), current.views.changed()).await;
        }
    }

    fn note_leader(&self, current: &Current) {
        let metrics = current.raft.metrics().borrow_watched().clone();
        let members = metrics.membership_config.membership();
        let leader = metrics.current_leader.and_then(|leader| members.get_node(&leader));
        self.0.host.note_leader(leader.map(|leader| leader.node), members.voter_ids().count());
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
        };
        let mut client = self.client_of(&leader)?;
        let reply = match timeout(self.0.plan.timing.lease / 5, client.report(request)).await {
            Ok(Ok(reply)) => reply.into_inner(),
            failed => {
                *lock(&self.0.way) = None;
                return Err(failed.map_or_else(line, |status| status.err().map_or_else(String::new, line)));
            }
        };
        let lease = Duration::from_millis(reply.lease_ms);
        Ok(Grant { lease, settled: reply.settled, must_halt: reply.must_halt })
    }
}
