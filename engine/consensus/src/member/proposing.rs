//! Finds the way to the leader, and proposes changes to it.

use std::sync::Arc;
use std::time::Instant;

use cluster::{Cause, Change};
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::{CHANGE_TIMEOUT, Current, Member, RETRY_DELAY, lock};
use crate::channels::NodeChannel;
use crate::error::Error;
use crate::raft::{self, Applied, Types};
use crate::wire::cluster_client::ClusterClient;
use crate::wire::raft_client::RaftClient;
use crate::{codec, wire};

pub(super) fn no_leader() -> Status {
    Status::unavailable("the cluster has no leader; a majority of the voters must be connected")
}

impl Member {
    /// The leader; `None` if it is this node.
    pub(super) fn leader(&self) -> Result<Option<raft::Member>, Status> {
        let current = self.current().ok_or_else(no_leader)?;
        let metrics = current.raft.metrics().borrow_watched().clone();
        let leader = metrics.current_leader.ok_or_else(no_leader)?;
        let member = metrics.membership_config.membership().get_node(&leader).ok_or_else(no_leader)?;
        Ok((leader != current.id).then(|| member.clone()))
    }

    pub(super) fn client_of(&self, member: &raft::Member) -> Result<ClusterClient<NodeChannel>, Status> {
        self.0.channels.to(member, &self.known_view()).map(ClusterClient::new)
    }

    /// A client for the Raft member with this ID.
    pub(crate) fn raft_client(&self, id: u64) -> Result<RaftClient<NodeChannel>, Status> {
        let members = Arc::clone(&self.require_current()?.raft.metrics().borrow_watched().membership_config);
        let member = members.membership().get_node(&id).ok_or_else(|| Status::unavailable("no such member"))?;
        self.0.channels.to(member, &self.known_view()).map(RaftClient::new)
    }

    /// The leader, if a request that `may_relay` has reached another node.
    pub(crate) fn relay_target(&self, may_relay: bool) -> Result<Option<ClusterClient<NodeChannel>>, Status> {
        let leader = if may_relay { self.leader()? } else { None };
        leader.map(|leader| self.client_of(&leader)).transpose()
    }

    /// A client that reaches the leader on the route of the last successful report, and whether that is a relay. `None`
    /// if this node is the leader.
    pub(super) fn client_to_leader(&self) -> Result<Option<(ClusterClient<NodeChannel>, bool)>, Status> {
        let (leader, relay) = (self.leader(), lock(&self.0.route).path());
        match (leader, relay) {
            (Ok(None), _) => Ok(None),
            (_, Some(relay)) => Ok(Some((self.client_of(&relay)?, true))),
            (Ok(Some(leader)), None) => Ok(Some((self.client_of(&leader)?, false))),
            (Err(status), None) => Err(status),
        }
    }

    /// Proposes a change and returns whether it was applied or rejected. On `Err` the outcome is unknown.
    pub(super) async fn propose(&self, change: Change) -> Result<Applied, Error> {
        if matches!(&change, Change::Failover { loss, .. } if loss.cause == Cause::Forced) {
            // A leader without a majority would keep the change in its log, and commit it at some later time.
            let _ = self.propose_until_timeout(Change::nothing()).await?;
        }
        self.propose_until_timeout(change).await
    }

    async fn propose_until_timeout(&self, change: Change) -> Result<Applied, Error> {
        let began = Instant::now();
        loop {
            match self.propose_once(&change).await {
                Ok(applied) => {
                    // Leave joins out of the commit latency: the first change of a new log also waits for an election.
                    if !matches!(change, Change::Join { .. } | Change::Record { .. } | Change::Users { .. }) {
                        self.0.host.note_commit(began.elapsed());
                    }
                    return Ok(applied);
                }
                Err(status) if began.elapsed() >= self.within(CHANGE_TIMEOUT) => return Err(status.into()),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Like `propose`, but a rejection is an error.
    pub(super) async fn commit(&self, change: Change) -> Result<(), Error> {
        self.propose(change).await?.map(drop).map_err(Error::Refused)
    }

    pub(super) async fn propose_once(&self, change: &Change) -> Result<Applied, Status> {
        let current = self.require_current()?;
        let Some((client, may_relay)) = self.client_to_leader()? else { return self.write(change.clone()).await };
        tokio::select! {
            () = await_other_leader(&current) => Err(no_leader()),
            applied = self.ask_to_propose(client, change, may_relay) => applied,
        }
    }

    pub(super) async fn ask_to_propose(
        &self,
        mut client: ClusterClient<NodeChannel>,
        change: &Change,
        may_relay: bool,
    ) -> Result<Applied, Status> {
        let request = wire::ProposeRequest { change: Some(codec::change(change)), place: self.0.plan.place, may_relay };
        let reply = timeout(self.within(CHANGE_TIMEOUT), client.propose(request)).await.map_err(|_| no_leader())?;
        let reply = reply.inspect_err(|status| self.note_refusal(status))?.into_inner();
        Ok(if reply.refusal.is_empty() { Ok(reply.epoch) } else { Err(reply.refusal) })
    }

    /// Appends a change to the log, as the leader.
    pub(crate) async fn write(&self, change: Change) -> Result<Applied, Status> {
        // A partitioned leader would otherwise wait forever.
        let written = timeout(self.within(CHANGE_TIMEOUT), self.require_current()?.raft.client_write(change)).await;
        let written = written.map_err(|_| Status::unavailable("a majority of the voters does not respond"))?;
        written.map(|response| response.data).map_err(|error| match error.forward_to_leader() {
            Some(_) => Status::unavailable("the Raft leader has changed"),
            None => Status::unavailable(error.to_string()),
        })
    }
}

/// Completes when the known leader changes, is lost, or is elected again.
pub(super) async fn await_other_leader(current: &Current) {
    let term_and_leader = |metrics: &RaftMetrics<Types>| (metrics.current_term, metrics.current_leader);
    let first = term_and_leader(&current.raft.metrics().borrow_watched());
    let _ = current.raft.wait(None).metrics(|now| term_and_leader(now) != first, "another leader").await;
}
