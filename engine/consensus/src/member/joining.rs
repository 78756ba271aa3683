//! Joining and leaving a cluster.
//!
//! ```text
//!   alone: a cluster of one --MEET--> joining: it decides nothing, and serves nothing --taken in--> one of many
//!             ^                                            |
//!             +------------------ refused -----------------+
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Change, Node};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::recovery::{ADMISSION_TIMEOUT, Standing};
use super::{CHANGE_TIMEOUT, Member, RETRY_DELAY, lock, random};
use crate::error::Error;
use crate::wire::cluster_client::ClusterClient;
use crate::{codec, raft, wire};

/// Nodes that start together are admitted one after the other, which is not worth a warning.
const WARNING_DELAY: Duration = Duration::from_secs(2);

impl Member {
    /// Forwards a join request to the leader; `None` if this node is the leader.
    pub(crate) async fn forward_join(&self, request: &wire::JoinRequest) -> Result<Option<wire::JoinReply>, Status> {
        // A founder must be in its own view before any other node is.
        if self.current().is_none_or(|current| current.views.borrow().nodes().is_empty()) {
            let is_joining = self.store().joining().is_ok_and(|joining| joining.is_some());
            return Err(match is_joining {
                true => Status::failed_precondition("that node is joining a cluster itself"),
                false => Status::unavailable("that node has just been started"),
            });
        }
        let Some(leader) = self.leader()? else { return Ok(None) };
        let mut client = self.client_of(&leader)?;
        // Clear `reached`: it is the address at which the joining node reached this node, and the leader would take it
        // for its own.
        let request = wire::JoinRequest { reached: String::new(), is_forwarded: true, ..request.clone() };
        client.join(request).await.map(|reply| Some(reply.into_inner()))
    }

    /// Admits a node. Runs on the leader.
    pub(crate) async fn admit(
        &self,
        id: u64,
        member: raft::Member,
        reached: String,
        change: Change,
    ) -> Result<Result<(), String>, Status> {
        let failed = |error: &dyn ToString| Status::unavailable(error.to_string());
        let current = self.require_current()?;
        let membership = current.raft.metrics().borrow_watched().membership_config.membership().clone();
        let view = Arc::clone(&current.views.borrow());
        if view.nodes().len() == 1
            && let Err(refusal) = self.0.host.may_join().ok_or_else(|| failed(&"that node is loading its data"))?
        {
            return Ok(Err(refusal));
        }
        if let Some(own) = view.node(self.0.plan.own).filter(|own| own.ip.is_empty() && !reached.is_empty()) {
            // This node listens on all interfaces and does not know its own address, so adopt the one at which the
            // joining node reached it.
            let _ = self.write(Change::Describe { node: Node { ip: reached, ..own.clone() } }).await?;
        }
        if let Err(refusal) = self.write(change).await? {
            return Ok(Err(refusal));
        }
        if let Some((_, rules)) = lock(&self.0.supervisor).as_mut() {
            rules.welcome(member.node, view.node(member.node).is_none(), self.0.began.elapsed());
        }
        // A node that has lost its Raft log rejoins under a new member ID, so its old IDs must stop being voters.
        let old: BTreeSet<u64> = membership
            .nodes()
            .filter(|(other, old)| **other != id && old.node == member.node)
            .map(|(id, _)| *id)
            .collect();
        current.raft.add_learner(id, member, false).await.map_err(|error| failed(&error))?;
        let old_voters: BTreeSet<u64> = membership.voter_ids().filter(|id| old.contains(id)).collect();
        let changes = [
            (!old_voters.is_empty()).then_some(ChangeMembers::RemoveVoters(old_voters)),
            (!old.is_empty()).then_some(ChangeMembers::RemoveNodes(old)),
        ];
        for change in changes.into_iter().flatten() {
            current.raft.change_membership(change, true).await.map_err(|error| failed(&error))?;
        }
        Ok(Ok(()))
    }

    /// Joins another cluster, bringing this node's slots.
    pub(super) async fn join(&self, host: String, port: u16, own: String, may_leave: bool) -> Result<(), Error> {
        if may_leave && self.is_in_forming_group() {
            self.reset().await?;
        }
        let _lifecycle = self.0.lifecycle.lock().await;
        let current = self.require_current()?;
        let view = Arc::clone(&current.views.borrow());
        if view.nodes().len() > 1 {
            return Err(Error::InCluster(view.nodes().len()));
        }
        if view.node(self.0.plan.own).is_none() {
            // This node was admitted to a cluster, but has not received the log entry that adds it to the view yet.
            return Err(Error::AwaitsCluster);
        }
        self.check_keys().await?;
        let mut nodes: Vec<Node> = view.nodes().to_vec();
        nodes.iter_mut().filter(|node| node.ip.is_empty()).for_each(|node| node.ip.clone_from(&own));
        let request = wire::JoinRequest { reached: host.clone(), ..self.join_request(&nodes[0], view.epoch()) };
        let joining = wire::Joining { request: Some(request), host, port: u32::from(port) };
        // No other node knows this one, so its cores may keep serving until it is admitted.
        self.stop_raft().await;
        self.store().set_joining(Some(joining.clone())).await.map_err(|error| self.disk_failure(&error))?;
        self.finish_joining(&joining).await?
    }

    /// Fails if this node would lose keys by joining. After a start, the cache needs a moment to count them.
    async fn check_keys(&self) -> Result<(), Error> {
        let counted = self.0.plan.environment.until_some(|| self.0.host.may_join());
        timeout(self.within(CHANGE_TIMEOUT), counted).await.map_err(|_| Error::Loading)?.map_err(Error::Refused)
    }

    /// True if this node has joined other nodes, and knows of no slots among them.
    fn is_in_forming_group(&self) -> bool {
        let Some(current) = self.current() else { return false };
        let view = Arc::clone(&current.views.borrow());
        view.assigned_slots() == 0 && view.nodes().len() > 1 || self.is_abandoned()
    }

    /// True if this node was admitted, but its log has not reached the admission in time. The node that admitted it may
    /// have left, or the cluster may have forgotten it.
    pub(super) fn is_abandoned(&self) -> bool {
        let Some(current) = self.current() else { return false };
        let is_in_view = current.views.borrow().node(self.0.plan.own).is_some();
        !is_in_view
            && self.known_view().assigned_slots() == 0
            && current.began.elapsed() > self.within(ADMISSION_TIMEOUT)
    }

    /// Asks a node of this node's cluster to admit it again, with a new log. False if it did not.
    pub(super) async fn rejoin(&self, sponsor: &raft::Member) -> Result<bool, Error> {
        let known = self.known_view();
        let saved = known.node(self.0.plan.own).expect("the known view includes this node");
        let own = Node { ip: saved.ip.clone(), ..self.empty_node() }.described_as(&self.0.host.describe());
        let (request, sponsor) = (self.join_request(&own, known.epoch()), self.0.channels.locate(sponsor, &known));
        let why = match self.ask_to_join(&sponsor.host, sponsor.port, request.clone()).await {
            Ok(reply) if reply.refusal.is_empty() => {
                tracing::info!("the cluster has admitted this node again");
                return self.begin_as_follower(&request, &reply).await.map(|()| true);
            }
            Ok(reply) => reply.refusal,
            Err(status) => status.message().to_owned(),
        };
        self.0.warnings.warn(format!("{sponsor} has not admitted this node yet: {why}"));
        Ok(false)
    }

    /// Leaves the cluster and forms a new one alone.
    pub(super) async fn reset(&self) -> Result<(), Error> {
        let (_lifecycle, own) = (self.0.lifecycle.lock().await, self.0.plan.own);
        let view = self.current().map(|current| Arc::clone(&current.views.borrow()));
        if view.as_ref().is_some_and(|view| view.nodes().len() > 1 && view.node(own).is_some()) {
            // Ignore a failure: the other nodes may have forgotten this one already.
            let _ = timeout(self.timing().lease * 2, self.propose(Change::Forget { node: own })).await;
        }
        if view.is_some_and(|view| view.assigned_slots() > 0 && view.node(own).is_none_or(|it| it.slots.is_empty())) {
            self.give_up_vote().await;
        }
        self.stop_raft().await;
        *lock(&self.0.standing) = Standing::after_reset();
        self.0.host.note_fault(None);
        self.store().begin(Some(self.new_log())).await.map_err(|error| self.disk_failure(&error))?;
        self.begin().await
    }

    /// Waits until the cluster has replaced this forgotten node as a voter and as its leader. The other nodes may have
    /// no majority without it until then.
    async fn give_up_vote(&self) {
        let Some(current) = self.current() else { return };
        let is_replaced = |now: &openraft::RaftMetrics<raft::Types>| {
            let is_committed = now.last_applied >= *now.membership_config.log_id();
            let votes = now.membership_config.membership().voter_ids().any(|id| id == current.id);
            !votes && (is_committed || !now.state.is_leader())
        };
        // A follower may be dropped before it hears the result, or have no majority.
        let within =
            if matches!(self.leader(), Ok(None)) { self.within(CHANGE_TIMEOUT) } else { self.timing().lease * 2 };
        let _ = current.raft.wait(Some(within)).metrics(is_replaced, "other voters").await;
        // If this fails, the voters elect a leader after their timeout.
        let _ = self.resign().await;
    }

    /// Builds a request to join as `own`, under a new member ID. `epoch` is that of this node's current view.
    fn join_request(&self, own: &Node, epoch: u64) -> wire::JoinRequest {
        let member = raft::Member { node: own.id, host: own.host().to_owned(), port: own.bus_port };
        wire::JoinRequest {
            member: Some(codec::member(random(), &member)),
            nodes: Some(wire::change::Nodes { nodes: vec![codec::node(own)], epoch }),
            reached: String::new(),
            place: self.0.plan.place,
            supports_users: true,
            supports_classes: true,
            is_forwarded: false,
        }
    }

    async fn begin_as_follower(&self, request: &wire::JoinRequest, reply: &wire::JoinReply) -> Result<(), Error> {
        let member = request.member.as_ref().map_or(0, |member| member.id);
        let (generation, users) = (reply.generation, reply.users.clone());
        if users.as_ref().is_some_and(|table| table.has_users) {
            // The lease that this node gave itself while alone does not prove that its users were this cluster's.
            self.0.host.revoke();
        }
        let log = wire::Log { member, awaits_leader: true, generation, restore: None, users };
        self.store().begin(Some(log)).await.map_err(|error| self.disk_failure(&error))?;
        self.begin().await
    }

    /// Repeats a stored join request until it is answered. The inner error is the cluster's refusal.
    pub(super) async fn finish_joining(&self, joining: &wire::Joining) -> Result<Result<(), Error>, Error> {
        let request = joining.request.clone().ok_or(Error::Malformed("the stored join request is missing"))?;
        // If the other node is itself joining, give up after a random time. Two nodes that try to join each other would
        // otherwise wait forever.
        let (mut warnings, mut is_unheard, timeout) = (String::new(), true, Duration::from_millis(random() % 500));
        let began = Instant::now();
        loop {
            let refusal = match self.ask_to_join(&joining.host, joining.port as u16, request.clone()).await {
                Ok(reply) if reply.refusal.is_empty() => return self.begin_as_follower(&request, &reply).await.map(Ok),
                Ok(reply) => Some(reply.refusal),
                Err(status) if status.code() == Code::FailedPrecondition => {
                    (is_unheard && began.elapsed() > timeout).then(|| status.message().to_owned())
                }
                Err(status) => {
                    // The request may have succeeded despite the error, so from now on this node must not give up after
                    // `timeout`.
                    is_unheard = false;
                    if status.message() != warnings && began.elapsed() > WARNING_DELAY {
                        let (host, port) = (&joining.host, joining.port);
                        tracing::warn!("{host}:{port} has not admitted this node yet: {}", status.message());
                        status.message().clone_into(&mut warnings);
                    }
                    None
                }
            };
            if let Some(refusal) = refusal {
                self.store().set_joining(None).await.map_err(|error| self.disk_failure(&error))?;
                return self.begin().await.map(|()| Err(Error::Refused(refusal)));
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn ask_to_join(&self, host: &str, port: u16, request: wire::JoinRequest) -> Result<wire::JoinReply, Status> {
        let mut client = ClusterClient::new(self.0.channels.to_address(host, port, self.timing().lease)?);
        let reply = timeout(self.within(CHANGE_TIMEOUT), client.join(request))
            .await
            .map_err(|_| Status::unavailable("no answer"))?;
        reply.map(|reply| reply.into_inner()).inspect_err(|status| self.note_refusal(status))
    }
}
