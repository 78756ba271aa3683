//! The gRPC services for other nodes. `member::listening` has authenticated each request.

use std::time::Duration;

use cluster::Change;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteRequest, VoteResponse};
use openraft::storage::SnapshotMeta;
use openraft::type_config::alias::SnapshotOf;
use openraft::vote::RaftLeaderId;
use tokio::time::sleep;
use tonic::{Request, Response, Status};

use crate::codec::{self, Malformed};
use crate::credentials::REFUSAL;
use crate::member::Member;
use crate::raft::{Types, Vote};
use crate::wire::{self, append_reply};

/// How long a heartbeat waits for Raft, which responds only after all earlier entries are on disk.
const HEARTBEAT_DELAY: Duration = Duration::from_millis(10);

/// The services of this node.
#[derive(Clone)]
pub struct Service(pub Member);

fn failed(error: impl ToString) -> Status {
    Status::unavailable(error.to_string())
}

/// `own` is this node's vote.
fn read_vote_request(request: wire::VoteRequest, own: Vote) -> Result<VoteRequest<Types>, Malformed> {
    let (vote, last_log_id) = (codec::read_vote(request.vote)?, request.last.map(codec::read_log_id));
    // A term has one leader, and its successor campaigns in the next. A delayed transfer from an earlier leader must
    // not depose the current one.
    let is_from_own_leader = request.is_transfer && vote.leader_id().term() == own.leader_id().term() + 1;
    Ok(VoteRequest { vote, last_log_id, leadership_transfer_from: is_from_own_leader.then_some(own) })
}

fn vote_reply(response: &VoteResponse<Types>) -> Response<wire::VoteReply> {
    let last = response.last_log_id.as_ref().map(codec::log_id);
    Response::new(wire::VoteReply { vote: Some(codec::vote(&response.vote)), granted: response.vote_granted, last })
}

#[tonic::async_trait]
impl wire::raft_server::Raft for Service {
    async fn append(&self, request: Request<wire::AppendRequest>) -> Result<Response<wire::AppendReply>, Status> {
        let raft = self.0.raft_for(request.get_ref().to)?;
        let request = request.into_inner();
        let heartbeat = request.vote.filter(|_| request.entries.is_empty()).map(|vote| (vote, request.previous));
        let entries = request.entries.into_iter().map(codec::read_entry).collect::<Result<_, _>>()?;
        let request = AppendEntriesRequest {
            vote: codec::read_vote(request.vote)?,
            prev_log_id: request.previous.map(codec::read_log_id),
            entries,
            leader_commit: request.committed.map(codec::read_log_id),
        };
        // A heartbeat claims nothing new about the log, so it need not wait for a slow disk. The leader needs the
        // response in time to grant leases.
        let is_accepted = async {
            sleep(HEARTBEAT_DELAY).await;
            heartbeat.is_some_and(|(vote, previous)| self.0.store().has_accepted(&vote, previous.as_ref()))
        };
        let refusal = tokio::select! {
            biased;
            response = raft.append_entries(request) => response.map_err(failed)?.err(),
            true = is_accepted => None,
        };
        let (result, vote) = match refusal {
            None => (append_reply::Result::Success, None),
            Some(AppendError::Conflict { .. }) => (append_reply::Result::Conflict, None),
            Some(AppendError::HigherVote(vote)) => (append_reply::Result::HigherVote, Some(codec::vote(&vote))),
        };
        Ok(Response::new(wire::AppendReply { result: result.into(), last: None, vote }))
    }

    async fn relay_append(&self, request: Request<wire::AppendRequest>) -> Result<Response<wire::AppendReply>, Status> {
        self.0.raft_client(request.get_ref().to)?.append(request.into_inner()).await
    }

    async fn vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let raft = self.0.raft_for(request.get_ref().to)?;
        // A vote for a leadership transfer is allowed even just after a restart: the old leader no longer relies on the
        // voters' promises not to elect another.
        if !request.get_ref().is_transfer {
            self.0.check_may_vote()?;
        }
        let own = raft.metrics().borrow_watched().vote;
        let response = raft.vote(read_vote_request(request.into_inner(), own)?).await.map_err(failed)?;
        Ok(vote_reply(&response))
    }

    async fn pre_vote(&self, request: Request<wire::VoteRequest>) -> Result<Response<wire::VoteReply>, Status> {
        let raft = self.0.raft_for(request.get_ref().to)?;
        self.0.check_may_vote()?;
        let own = raft.metrics().borrow_watched().vote;
        let response = raft.pre_vote(read_vote_request(request.into_inner(), own)?).await.map_err(failed)?;
        Ok(vote_reply(&response))
    }

    async fn transfer(&self, request: Request<wire::TransferRequest>) -> Result<Response<wire::TransferReply>, Status> {
        let raft = self.0.raft_for(request.get_ref().to)?;
        let wire::TransferRequest { vote, successor, last, .. } = request.into_inner();
        let request = TransferLeaderRequest::new(codec::read_vote(vote)?, successor, last.map(codec::read_log_id));
        raft.handle_transfer_leader(request).await.map_err(failed)?.map_err(failed)?;
        Ok(Response::new(wire::TransferReply {}))
    }

    async fn install(&self, request: Request<wire::InstallRequest>) -> Result<Response<wire::InstallReply>, Status> {
        let raft = self.0.raft_for(request.get_ref().to)?;
        let request = request.into_inner();
        let state = request.state.ok_or(Malformed("there is no state"))?;
        let (last_log_id, last_membership, _) = codec::read_state(state.clone())?;
        let snapshot: SnapshotOf<Types, wire::State> =
            openraft::Snapshot { meta: SnapshotMeta { last_log_id, last_membership }, snapshot: state };
        let response = raft.install_full_snapshot(codec::read_vote(request.vote)?, snapshot).await.map_err(failed)?;
        Ok(Response::new(wire::InstallReply { vote: Some(codec::vote(&response.vote)) }))
    }
}

#[tonic::async_trait]
impl wire::cluster_server::Cluster for Service {
    async fn report(&self, request: Request<wire::ReportRequest>) -> Result<Response<wire::ReportReply>, Status> {
        let request = request.into_inner();
        // The sender would keep using a relay that answers, even one that belongs to another cluster by now.
        if request.may_relay && self.0.known_view().node(codec::read_id(&request.node)?).is_none() {
            return Err(Status::failed_precondition("that node is not in this node's cluster"));
        }
        if let Some(mut leader) = self.0.relay_target(request.may_relay)? {
            return leader.report(wire::ReportRequest { may_relay: false, ..request }).await;
        }
        self.0.answer_report(&request).map(Response::new)
    }

    async fn share_health(&self, request: Request<wire::Healths>) -> Result<Response<wire::Healths>, Status> {
        let request = request.into_inner();
        if let Some(mut leader) = self.0.relay_target(request.may_relay)? {
            return leader.share_health(wire::Healths { may_relay: false, ..request }).await;
        }
        self.0.learn_healths(request);
        Ok(Response::new(self.0.healths()))
    }

    async fn survey(&self, request: Request<wire::SurveyRequest>) -> Result<Response<wire::SurveyReply>, Status> {
        // The view comes with the secrets.
        if request.get_ref().wants_view && self.0.is_locked_out(codec::read_id(&request.get_ref().node)?, &request) {
            return Err(Status::unauthenticated(REFUSAL));
        }
        self.0.answer_survey(request.get_ref()).map(Response::new)
    }

    async fn propose(&self, request: Request<wire::ProposeRequest>) -> Result<Response<wire::ProposeReply>, Status> {
        let request = request.into_inner();
        if let Some(mut leader) = self.0.relay_target(request.may_relay)? {
            return leader.propose(wire::ProposeRequest { may_relay: false, ..request }).await;
        }
        let wire::ProposeRequest { change, place, .. } = request;
        let change = codec::read_change(change.ok_or(Malformed("there is no change"))?)?;
        if let Change::Describe { node } = &change {
            self.0.check_instance(node.id, place, 0)?;
        }
        let reply = match self.0.write(change).await? {
            Ok(epoch) => wire::ProposeReply { refusal: String::new(), epoch },
            Err(refusal) => wire::ProposeReply { refusal, epoch: 0 },
        };
        Ok(Response::new(reply))
    }

    async fn join(&self, request: Request<wire::JoinRequest>) -> Result<Response<wire::JoinReply>, Status> {
        let (id, member) =
            codec::read_member(request.get_ref().member.clone().ok_or(Malformed("there is no member"))?)?;
        if !request.get_ref().is_forwarded && self.0.is_locked_out(member.node, &request) {
            return Err(Status::unauthenticated(REFUSAL));
        }
        let request = request.into_inner();
        if let Some(reply) = self.0.forward_join(&request).await? {
            return Ok(Response::new(reply));
        }

        let nodes = wire::Change { kind: request.nodes.map(wire::change::Kind::Join), ..wire::Change::default() };
        let change = codec::read_change(nodes)?;
        if !matches!(&change, Change::Join { nodes, .. } if nodes.iter().any(|node| node.id == member.node)) {
            return Err(Malformed("a node joins with others only").into());
        }
        self.0.check_instance(member.node, request.place, 0)?;
        let lacks_users = !request.supports_users && self.0.user_table().users.is_some();
        let lacks_classes = !request.supports_classes && !self.0.known_view().classes.is_empty();
        let refusal = match lacks_users.then_some("users").or(lacks_classes.then_some("consistency classes")) {
            None => self.0.admit(id, member, request.reached, change).await?.err().unwrap_or_default(),
            Some(what) => format!("the cluster has {what}, which that node's version does not support; upgrade it"),
        };
        let users = refusal.is_empty().then(|| codec::users(&self.0.user_table()));
        Ok(Response::new(wire::JoinReply { refusal, generation: self.0.generation(), users }))
    }
}
