//! Raft's links to the other members.
//!
//! openraft sends a heartbeat only when the previous one has ended. A link therefore abandons a heartbeat after one
//! interval, a tenth of the node timeout, but keeps it in flight, and its reply answers the next equal request. So a
//! broken link is soon bypassed, and slow round trips do not depose a leader.

use std::future::Future;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use cluster::{Deadline, NodeId, View};
use futures_util::future::{BoxFuture, FutureExt};
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use tokio::sync::watch;
use tokio::time::timeout;
use tonic::{Request, Status};

use crate::acks::Acks;
use crate::channels::{Channels, NodeChannel};
use crate::codec::{self, Malformed};
use crate::raft::{Member, Types, Vote};
use crate::route::{Path, Route, first_reply};
use crate::wire;
use crate::wire::raft_client::RaftClient;

/// How long a member may take to store entries or a snapshot. openraft allows only one heartbeat interval, which a slow
/// disk exceeds. A dead connection is noticed sooner, by its keep-alives.
const STORE_TIMEOUT: Deadline = Deadline::new(10_000, 200);

/// The most abandoned requests that a link keeps in flight.
const ABANDONED_MAX: usize = 8;

/// Creates Raft's links.
#[derive(Clone)]
pub struct Links {
    /// This node.
    pub own: NodeId,
    /// The connections.
    pub channels: Channels,
    /// The current view, for addresses and relays.
    pub views: watch::Receiver<Arc<View>>,
    /// Receives the acknowledgements.
    pub acks: Acks,
}

/// The link to one member.
pub struct Link {
    to: u64,
    member: Member,
    links: Links,
    route: Route,
    /// The mutex is never locked. It only makes the link `Sync`, which openraft requires.
    in_flight: Mutex<InFlight>,
    request_count: u64,
}

type InFlight = FuturesUnordered<BoxFuture<'static, Appended>>;

/// The vote and the previous entry of a request without entries.
type Heartbeat = (Option<wire::Vote>, Option<wire::LogId>);

/// The end of an append request.
struct Appended {
    number: u64,
    heartbeat: Option<Heartbeat>,
    reply: Result<(AppendResult<Types>, Path), Unreachable<Types>>,
}

impl RaftNetworkFactory<Types> for Links {
    type Network = Link;

    async fn new_client(&mut self, to: u64, member: &Member) -> Link {
        Link {
            to,
            member: member.clone(),
            links: self.clone(),
            route: Route::default(),
            in_flight: Mutex::default(),
            request_count: 0,
        }
    }
}

impl Link {
    fn in_flight(&mut self) -> &mut InFlight {
        self.in_flight.get_mut().expect("the mutex is never locked")
    }

    /// Sends a request on the paths of the route, and records an acknowledgement.
    #[expect(clippy::disallowed_methods, reason = "leases use the host's clock")]
    fn send_append(&mut self, message: wire::AppendRequest, term: u64) {
        let view = Arc::clone(&self.links.views.borrow());
        let paths = self.route.begin(&view, self.links.own, Some(self.member.node));
        let (Links { channels, acks, .. }, member, to) = (self.links.clone(), self.member.clone(), self.to);
        let heartbeat = message.entries.is_empty().then_some((message.vote, message.previous));
        let (previous, last) = (message.previous, message.entries.last().map_or(message.previous, |entry| entry.id));
        self.request_count += 1;
        let (number, sent) = (self.request_count, Instant::now());
        self.in_flight().push(Box::pin(async move {
            let replies = first_reply(paths, |relay| {
                let channel = channels.to(relay.as_ref().unwrap_or(&member), &view);
                let message = timed(message.clone(), STORE_TIMEOUT.of(view.lease()));
                async move {
                    let mut client = RaftClient::new(channel?);
                    if relay.is_some() { client.relay_append(message).await } else { client.append(message).await }
                }
            });
            let reply = replies.await.map_err(|status| unreachable(&status)).and_then(|(reply, path)| {
                Ok((read_append_reply(reply.into_inner(), previous, last).map_err(|error| malformed(&error))?, path))
            });
            if reply.as_ref().is_ok_and(|(reply, _)| !matches!(reply, Err(AppendError::HigherVote(_)))) {
                acks.note(to, term, sent);
            }
            Appended { number, heartbeat, reply }
        }));
    }

    /// Waits for the reply to the last request, or to an earlier heartbeat that equals it.
    async fn await_reply(&mut self, own: Option<Heartbeat>) -> Result<AppendResult<Types>, RPCError<Types>> {
        let mut answer = None;
        // Every reply that has arrived is taken, so that the backlog of a pause does not stay.
        while let Some(Appended { number, heartbeat, reply }) = match answer {
            None => self.in_flight().next().await,
            Some(_) => self.in_flight().next().now_or_never().flatten(),
        } {
            if number == self.request_count || own.is_some() && heartbeat == own && reply.is_ok() {
                answer = Some(reply);
            }
        }
        let (reply, path) = answer.expect("this request was in flight")?;
        self.route.confirm(path);
        Ok(reply)
    }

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
    let is_transfer = request.leadership_transfer_from.is_some();
    wire::VoteRequest { to, vote: Some(codec::vote(&request.vote)), last, is_transfer }
}

fn read_vote_reply(reply: wire::VoteReply) -> Result<VoteResponse<Types>, Malformed> {
    Ok(VoteResponse::new(codec::read_vote(reply.vote)?, reply.last.map(codec::read_log_id), reply.granted))
}

/// Reads the reply to a request with the entries after `previous`, up to `last`.
fn read_append_reply(
    reply: wire::AppendReply,
    previous: Option<wire::LogId>,
    last: Option<wire::LogId>,
) -> Result<AppendResult<Types>, Malformed> {
    use wire::append_reply::Result as Outcome;
    // The generated accessor would read an unknown result as a success.
    let outcome =
        Outcome::try_from(reply.result).map_err(|_| Malformed("this version does not know the result of an append"))?;
    Ok(match outcome {
        Outcome::Success => Ok(last.map(codec::read_log_id)),
        Outcome::Partial => Ok(reply.last.map(codec::read_log_id)),
        Outcome::Conflict => {
            let previous = previous.ok_or(Malformed("the start of a log cannot conflict"))?;
            Err(AppendError::Conflict { log_id: codec::read_log_id(previous), hint: None })
        }
        Outcome::HigherVote => Err(AppendError::HigherVote(codec::read_vote(reply.vote)?)),
    })
}

impl RaftNetworkV2<Types> for Link {
    type SnapshotData = wire::State;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let message = wire::AppendRequest {
            to: self.to,
            vote: Some(codec::vote(&request.vote)),
            previous: request.prev_log_id.as_ref().map(codec::log_id),
            entries: request.entries.iter().map(codec::entry).collect(),
            committed: request.leader_commit.as_ref().map(codec::log_id),
        };
        let own = message.entries.is_empty().then_some((message.vote, message.previous));
        if self.in_flight().len() > ABANDONED_MAX {
            self.in_flight().clear();
        }
        self.send_append(message, request.vote.leader_id.term);
        if own.is_none() {
            return self.await_reply(own).await;
        }
        // Unlike `Unreachable`, this error causes no backoff.
        let late = |_| NetworkError::from_string("the heartbeat has not been answered yet");
        timeout(option.hard_ttl(), self.await_reply(own)).await.map_err(late)?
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
        let (mut client, timeout) = (self.client()?, STORE_TIMEOUT.of(self.links.views.borrow().lease()));
        let reply = tokio::select! {
            closed = cancel => return Err(closed.into()),
            reply = client.install(timed(message, timeout)) => reply.map_err(|status| unreachable(&status))?,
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
        let read = |result| read_append_reply(wire::AppendReply { result, ..wire::AppendReply::default() }, None, None);
        assert!(matches!(read(0), Ok(Ok(None))));
        assert!(read(9).is_err());
    }
}
