//! Leading: what the leader does beside keeping the log: leases, failovers, and who votes.

use std::collections::BTreeSet;
use std::sync::Arc;

use cluster::{Change, Grant, NodeId, Report, Supervisor, View, choose_voters};
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, ServerState};
use tokio::time::sleep;

use super::{Current, Member, line, lock};

impl Member {
    /// Takes a report, as the leader; `None` if this node is none.
    pub(crate) fn hear(&self, id: NodeId, report: Report) -> Option<Grant> {
        let current = self.current()?;
        let metrics = current.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader {
            *lock(&self.0.supervisor) = None;
            return None;
        }
        let is_sole = metrics.membership_config.membership().voter_ids().eq([current.id]);
        let acked = metrics.last_quorum_acked.map(|acked| openraft::Instant::elapsed(&acked.into_inner()));
        // Clocks may differ in their rate.
        let knows_all = metrics.last_applied.is_some_and(|last| last.leader_id.term == metrics.current_term);
        let is_confirmed = knows_all && (is_sole || acked.is_some_and(|since| since < self.election_lease() * 8 / 10));
        let now = self.0.began.elapsed();
        let mut supervisor = lock(&self.0.supervisor);
        if supervisor.as_ref().is_none_or(|(term, _)| *term != metrics.current_term) {
            *supervisor = Some((metrics.current_term, Supervisor::new(self.0.plan.timing, now)));
        }
        let view = Arc::clone(&current.views.borrow());
        supervisor.as_mut().map(|(_, rules)| rules.hear(id, report, &view, is_confirmed, now))
    }

    /// What a leader does besides: failovers, and who votes.
    pub(super) async fn keep_leading(self) {
        loop {
            sleep(self.0.plan.timing.report_every() / 2).await;
            let Some(current) = self.current() else { continue };
            if current.raft.metrics().borrow_watched().state != ServerState::Leader {
                *lock(&self.0.supervisor) = None;
                continue;
            }
            let view = Arc::clone(&current.views.borrow());
            let now = self.0.began.elapsed();
            let supervised = lock(&self.0.supervisor).as_ref().map(|(_, rules)| rules.decide(&view, now));
            let Some(decision) = supervised else { continue };
            match decision {
                Some(change) => {
                    tracing::info!("the cluster changes: {change}{}", self.tell_loss(&change));
                    match self.write(change).await {
                        Ok(Err(why)) => tracing::warn!("that was not possible: {why}"),
                        Err(status) => tracing::warn!("that was not possible: {}", status.message()),
                        Ok(Ok(_)) => {}
                    }
                }
                None => {
                    if let Err(why) = self.appoint_voters(&current, &view).await {
                        tracing::warn!("the nodes that vote stay as they are: {why}");
                        sleep(self.0.plan.timing.lease).await;
                    }
                }
            }
        }
    }

    /// What may be lost by a failover.
    fn tell_loss(&self, change: &Change) -> String {
        let Change::Failover { master, replica, .. } = change else { return String::new() };
        let now = self.0.began.elapsed();
        match lock(&self.0.supervisor).as_ref().and_then(|(_, rules)| rules.lag(*master, *replica, now)) {
            Some((bytes, since)) => format!(
                "; it lacked {bytes} bytes of changes {} ms ago, and may lack what was written since",
                since.as_millis()
            ),
            None => "; what it lacks is not known".to_owned(),
        }
    }

    async fn appoint_voters(&self, current: &Current, view: &View) -> Result<(), String> {
        let membership = current.raft.metrics().borrow_watched().membership_config.membership().clone();
        let node = |id: u64| membership.get_node(&id).map(|member| member.node);
        let voters: Vec<NodeId> = membership.voter_ids().filter_map(node).collect();
        let wanted = choose_voters(view, &voters);
        let ids = membership.nodes().filter(|(_, member)| wanted.contains(&member.node)).map(|(id, _)| *id);
        let ids: BTreeSet<u64> = ids.collect();
        let gone = membership.nodes().filter(|(_, member)| view.node(member.node).is_none()).map(|(id, _)| *id);
        let gone: BTreeSet<u64> = gone.filter(|id| *id != current.id).collect();
        if ids.len() == wanted.len() && !ids.is_empty() && !membership.voter_ids().eq(ids.iter().copied()) {
            tracing::info!("{} nodes vote on changes of the cluster now", ids.len());
            let change = ChangeMembers::ReplaceAllVoters(ids);
            current.raft.change_membership(change, true).await.map_err(line)?;
        } else if !gone.is_empty() {
            let change = ChangeMembers::RemoveNodes(gone);
            current.raft.change_membership(change, true).await.map_err(line)?;
        }
        Ok(())
    }
}
