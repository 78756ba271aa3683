//! Raft's links to the other members.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use cluster::{NodeId, View};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::watch;
use tonic::{Request, Status};

use crate::channels::{Channels, NodeChannel};
use crate::codec::{self, Malformed};
use crate::raft::{Member, Types, Vote};
use crate::route::{Route, first_reply};
use crate::wire;
use crate::wire::raft_client::RaftClient;

/// How long a member may take to store entries or a snapshot. openraft allows only one heartbeat interval, which a slow
/// disk exceeds. A dead connection is noticed sooner, by its keep-alives.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Creates Raft's links.
#[derive(Clone)]
pub struct Links {
    /// This node.
    pub own: NodeId,
    /// The connections.
    pub channels: Channels,
    /// The current view, for addresses and relays.
    pub views: watch::Receiver<Arc<View>>,
}

/// The link to one member.
pub struct Link {
    to: u64,
    member: Member,
    links: Links,
    route: Route,
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, to: u64, member: &Member) -> Link {
        Link { to, member: member.clone(), links: self.clone(), route: Route::default() }
    }
}

impl Link {
    fn client(&self) -> Result<RaftClient<NodeChannel>, Unreachable<Types>> {
        let channel = self.links.channels.to(&self.member, &self.links.views.borrow());
        channel.map(RaftClient::new).map_err(|status| unreachable(&status))
    }
}

fn unreachable(status: &Status) -> Unreachable<Types> {
    Unreachable::from_string(status.message())
}

fn malformed(malformed: &Malformed) -> Unreachable<Types> {
    Unreachable::from_string(malformed.0)
}

fn timed<T>(message: T, timeout: Duration) -> Request<T> {
    let mut request = Request::new(message);
    request.set_timeout(timeout);
    request
}

fn vote_request(to: u64, request: &VoteRequest<Types>) -> wire::VoteRequest {
    let last = request.last_log_id.as_ref().map(codec::log_id);
    wire::VoteRequest { to, vote: Some(codec::vote(&request.vote)), last, is_transfer: request.leadership_transfer }
}

fn read_vote_reply(reply: wire::VoteReply) -> Result<VoteResponse<Types>, Malformed> {
    Ok(VoteResponse::new(codec::read_vote(reply.vote)?, reply.last.map(codec::read_log_id), reply.granted))
}

fn read_append_reply(reply: wire::AppendReply) -> Result<AppendEntriesResponse<Types>, Malformed> {
    use wire::append_reply::Result as Outcome;
    // The generated accessor would read an unknown result as a success.
    let outcome =
        Outcome::try_from(reply.result).map_err(|_| Malformed("this version does not know the result of an append"))?;
    Ok(match outcome {
        Outcome::Success => AppendEntriesResponse::Success,
        Outcome::Partial => AppendEntriesResponse::PartialSuccess(reply.last.map(codec::read_log_id)),
        Outcome::Conflict => AppendEntriesResponse::Conflict,
        Outcome::HigherVote => AppendEntriesResponse::HigherVote(codec::read_vote(reply.vote)?),
    })
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = wire::State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let message = wire::AppendRequest {
            to: self.to,
            vote: Some(codec::vote(&request.vote)),
            previous: request.prev_log_id.as_ref().map(codec::log_id),
            entries: request.entries.iter().map(codec::entry).collect(),
            committed: request.leader_commit.as_ref().map(codec::log_id),
        };
        let paths = self.route.begin(&self.links.views.borrow(), self.links.own, Some(self.member.node));
        let replies = first_reply(paths, |relay| {
            let channel = self.links.channels.to(relay.as_ref().unwrap_or(&self.member), &self.links.views.borrow());
            let message = timed(message.clone(), STORE_TIMEOUT);
            async move {
                let mut client = RaftClient::new(channel?);
                if relay.is_some() { client.relay_append(message).await } else { client.append(message).await }
            }
        });
        let (reply, path) = replies.await.map_err(|status| unreachable(&status))?;
        self.route.confirm(path);
        Ok(read_append_reply(reply.into_inner()).map_err(|error| malformed(&error))?)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = timed(vote_request(self.to, &request), option.hard_ttl());
        let reply = self.client()?.vote(message).await.map_err(|status| unreachable(&status))?;
        Ok(read_vote_reply(reply.into_inner()).map_err(|error| malformed(&error))?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let message = timed(vote_request(self.to, &request), option.hard_ttl());
        let reply = self.client()?.pre_vote(message).await.map_err(|status| unreachable(&status))?;
        Ok(read_vote_reply(reply.into_inner()).map_err(|error| malformed(&error))?)
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let (vote, last) = (Some(codec::vote(request.from_leader())), request.last_log_id().map(codec::log_id));
        let message = wire::TransferRequest { to: self.to, vote, successor: *request.to_node_id(), last };
        self.client()?.transfer(timed(message, option.hard_ttl())).await.map_err(|status| unreachable(&status))?;
        Ok(Ok(()))
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, wire::State>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let message =
            wire::InstallRequest { to: self.to, vote: Some(codec::vote(&vote)), state: Some(snapshot.snapshot) };
        let mut client = self.client()?;
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = client.install(timed(message, STORE_TIMEOUT)) => reply.map_err(|status| unreachable(&status))?,
        };
        let vote = codec::read_vote(reply.into_inner().vote).map_err(|error| malformed(&error))?;
        Ok(SnapshotResponse::new(vote))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_result_is_not_a_success() {
        assert!(read_append_reply(wire::AppendReply::default()).is_ok());
        assert!(read_append_reply(wire::AppendReply { result: 9, ..wire::AppendReply::default() }).is_err());
    }
}
