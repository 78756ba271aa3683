//! The ways back into a cluster: after a lost log, after being forgotten, and after the loss of a majority.
//!
//! ```text
//!   no lease --survey of the others--> forgotten, replaced or superseded --discard the log--> rejoin, without slots
//!   PINION RECOVER --survey: nobody has a lease--> a new log, of a higher generation, that starts with the newest view
//! ```
//!
//! Invariants
//! - A node that rejoins brings no slots. It has those that the cluster's view still assigns to it.
//! - A node requests no lease before it has surveyed the others once. The nodes of a superseded generation therefore do
//!   not serve again when they restart, if they can reach the recovered cluster.

use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{Deadline, Node, View};
use openraft::async_runtime::WatchReceiver;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{Current, Member, lock, random};
use crate::error::Error;
use crate::{codec, raft, wire};

/// The pause between the surveys of a node without a lease.
const SURVEY_EVERY: Duration = Duration::from_millis(200);
/// How long a survey waits for responses, and how long one for a recovery does.
const SURVEY_TIMEOUT: Deadline = Deadline::new(300, 30);
const RECOVERY_SURVEY_TIMEOUT: Deadline = Deadline::new(2000, 50);
/// The most nodes that one survey asks.
const SURVEYED_MAX: usize = 16;
/// How long a new Raft instance ignores nodes that do not know it: their views may not have its admission yet.
pub(super) const ADMISSION_TIMEOUT: Deadline = Deadline::new(2000, 100);
/// A node that was up this recently, when it learns that it has been forgotten, was removed by an operator. The leader
/// waits longer before it forgets a dead node.
const REMOVED_WITHIN: Deadline = Deadline::new(10_000, 300);
/// How long a node without a log waits for a majority before it suggests a recovery.
const HINT_AFTER: Deadline = Deadline::new(10_000, 300);
/// How far a recovery raises the epoch, to pass the views that only the lost nodes had.
const EPOCH_JUMP: u64 = 4096;

/// This node's standing in the cluster.
#[derive(Default)]
pub(super) struct Standing {
    /// Since when this node has had no log, and has been trying to rejoin.
    rejoining_since: Option<Instant>,
    /// The end of its last lease under a view in which it was not down, and the leader's node timeout then.
    pub up_until: Option<(Duration, Duration)>,
    /// It was forgotten while it was running, and stays out until it restarts.
    is_removed: bool,
    /// The member ID of a log that contradicts the leader's.
    pub diverged_log: Option<u64>,
    /// It has surveyed the other nodes since its log was opened or recovered.
    pub has_surveyed: bool,
    /// It has left a cluster by CLUSTER RESET.
    pub has_been_reset: bool,
}

impl Standing {
    /// The standing of a node that has just left its cluster.
    pub fn after_reset() -> Standing {
        Standing { has_surveyed: true, has_been_reset: true, ..Standing::default() }
    }
}

type Responses = Vec<(raft::Member, Result<wire::SurveyReply, Status>)>;

/// The Raft term, and the member ID of its leader or 0.
fn term_and_leader(current: &Current) -> (u64, u64) {
    let metrics = current.raft.metrics().borrow_watched().clone();
    (metrics.current_term, metrics.current_leader.unwrap_or(0))
}

impl Member {
    pub(super) fn note_lost_log(&self) {
        let path = self.0.plan.path.display();
        tracing::warn!("{path} is missing or empty; this node serves nothing until its cluster has admitted it again");
        lock(&self.0.standing).rejoining_since = Some(Instant::now());
    }

    fn is_leased(&self) -> bool {
        *lock(&self.0.leased_until) > self.0.host.now()
    }

    pub(crate) fn answer_survey(&self, request: &wire::SurveyRequest) -> Result<wire::SurveyReply, Status> {
        if codec::read_id(&request.to)? != self.0.plan.own {
            return Err(Status::not_found("another node has this address"));
        }
        let (sender, known) = (codec::read_id(&request.node)?, self.known_view());
        let mut members = Vec::new();
        if let Some(current) = self.current() {
            let stored = Arc::clone(&current.raft.metrics().borrow_watched().membership_config);
            members.extend(stored.membership().nodes().filter(|(_, it)| it.node == sender).map(|(id, _)| *id));
        }
        let (term, leader) = self.current().map_or((0, 0), |current| term_and_leader(&current));
        Ok(wire::SurveyReply {
            term,
            leader,
            generation: self.generation(),
            cluster_id: known.parameters.cluster_id,
            epoch: known.epoch(),
            is_leased: self.is_leased(),
            knows_node: known.node(sender).is_some(),
            members,
            view: request
                .wants_view
                .then(|| wire::State { users: Some(codec::users(&self.user_table())), ..codec::view(&known) }),
        })
    }

    /// Asks nodes how they see the cluster. Leaves out those that belong to another cluster by now.
    async fn survey(&self, nodes: Vec<&Node>, wants_view: bool, within: Duration) -> Responses {
        let mut asked = JoinSet::new();
        for member in nodes.into_iter().filter_map(raft::Member::of) {
            let request =
                wire::SurveyRequest { to: member.node.to_string(), node: self.0.plan.own.to_string(), wants_view };
            let Ok(mut client) = self.client_of(&member) else { continue };
            asked.spawn(async move {
                let reply = timeout(within, client.survey(request)).await;
                (member, reply.unwrap_or_else(|_| Err(Status::unavailable("no answer"))).map(|it| it.into_inner()))
            });
        }
        let (own_id, mut responses) = (self.known_view().parameters.cluster_id, asked.join_all().await);
        let is_known = responses.iter().any(|(_, reply)| reply.as_ref().is_ok_and(|reply| reply.knows_node));
        // The files of an older version have no cluster ID. A node with no log to lose then takes any cluster.
        let takes_any = own_id == 0 && !is_known && self.current().is_none();
        let is_ours = |it: &wire::SurveyReply| it.knows_node || own_id != 0 && it.cluster_id == own_id || takes_any;
        responses.retain(|(_, reply)| reply.as_ref().is_ok_and(is_ours) || reply.is_err());
        responses
    }

    /// Surveys the other nodes whenever this one may have lost its place. Returns only after a disk error.
    pub(super) async fn run_surveys(&self) -> Result<(), Error> {
        for round in 0_usize.. {
            let (known, member) = (self.known_view(), self.current().map(|current| current.id));
            if self.is_abandoned() && self.0.host.may_join().is_none() {
                // The node joins its seeds again once the cache has counted its keys, which it does for each view.
                self.0.host.apply_view(Arc::clone(&known));
            }
            // With a lease, only the leader asks, and only the nodes that are down: they may have recovered without it.
            let (is_lost, is_leader) = (!self.is_leased(), matches!(self.leader(), Ok(None)));
            let is_asked = |node: &&Node| node.id != self.0.plan.own && (is_lost || is_leader && node.is_down);
            let asked = known.nodes().iter().filter(is_asked);
            let count = asked.clone().count();
            let asked = asked.cycle().skip(round * SURVEYED_MAX % count.max(1)).take(count.min(SURVEYED_MAX));
            let responses = self.survey(asked.collect(), false, self.within(SURVEY_TIMEOUT)).await;
            if is_lost && self.may_elect(&responses) {
                self.0.host.expect_lease(self.0.host.now() + (SURVEY_EVERY + self.within(SURVEY_TIMEOUT)) * 3);
            }
            let lifecycle = self.0.lifecycle.lock().await;
            if member == self.current().map(|current| current.id) {
                self.act_on_survey(&responses).await?;
                lock(&self.0.standing).has_surveyed = true;
            }
            drop(lifecycle);
            self.next_round(SURVEY_EVERY).await;
        }
        Ok(())
    }

    /// True if no node that has answered has a lease, and fewer than half of the voters are silent or have no log.
    fn may_elect(&self, responses: &Responses) -> bool {
        let Some(current) = self.current() else { return false };
        let stored = Arc::clone(&current.raft.metrics().borrow_watched().membership_config);
        let voters = Vec::from_iter(stored.voter_ids().filter_map(|id| Some(stored.membership().get_node(&id)?.node)));
        let is_lost = |(member, reply): &&(raft::Member, Result<wire::SurveyReply, Status>)| {
            voters.contains(&member.node) && !reply.as_ref().is_ok_and(|reply| reply.term > 0)
        };
        let is_any_leased = responses.iter().flat_map(|(_, reply)| reply).map(|reply| reply.is_leased).max();
        is_any_leased == Some(false) && responses.iter().filter(is_lost).count() * 2 < voters.len()
    }

    async fn act_on_survey(&self, responses: &Responses) -> Result<(), Error> {
        let replies = || responses.iter().filter_map(|(member, reply)| Some((member, reply.as_ref().ok()?)));
        let mut errors = responses.iter().filter_map(|(member, reply)| Some((member, reply.as_ref().err()?)));
        if let Some((member, status)) = errors.find(|(_, status)| status.code() == Code::Unauthenticated) {
            self.0.warnings.warn(format!("{member} refuses this node: {}", status.message()));
        }
        if replies().next().is_none() {
            // A leader with a shorter node timeout may be the one that forgets this node while it is cut off.
            let is_past =
                |(until, _): &mut (Duration, _)| self.0.host.now() > *until + REMOVED_WITHIN.of(Duration::ZERO);
            lock(&self.0.standing).up_until.take_if(is_past);
        }
        if let Some(why) = replies().find_map(|(_, reply)| self.reason_to_rejoin(reply)) {
            tracing::warn!("{why}; this node discards its Raft log and joins again");
            self.revoke();
            self.stop_raft().await;
            self.store().begin(None).await.map_err(|error| self.disk_failure(&error))?;
            lock(&self.0.standing).rejoining_since = Some(Instant::now());
        }
        let Some(since) = lock(&self.0.standing).rejoining_since else { return Ok(()) };
        let newest = replies().map(|(_, reply)| reply.generation).max();
        let sponsor = replies().find(|(_, reply)| reply.is_leased && Some(reply.generation) == newest);
        let Some((sponsor, _)) = sponsor else {
            if since.elapsed() > self.within(HINT_AFTER) {
                let hint = "start the other nodes, or run PINION RECOVER on one node if they are lost for good";
                self.0.warnings.warn(format!("no node with a majority answers, so this one cannot rejoin; {hint}"));
            }
            return Ok(());
        };
        if self.rejoin(sponsor).await? {
            lock(&self.0.standing).rejoining_since = None;
        }
        Ok(())
    }

    /// Why this node's log is of no use any more, if another node's reply shows that.
    fn reason_to_rejoin(&self, reply: &wire::SurveyReply) -> Option<&'static str> {
        let current = self.current()?;
        if reply.generation > current.generation {
            return Some("the cluster has been recovered without this node");
        }
        let (epoch, mut standing) = (self.known_view().epoch(), lock(&self.0.standing));
        // A voter that was restored from a backup may vote twice, so that a term has two leaders.
        let (term, leader) = term_and_leader(&current);
        let is_same_term = reply.generation == current.generation && reply.term == term && reply.knows_node;
        let has_other_leader = is_same_term && leader != 0 && ![0, leader].contains(&reply.leader);
        if reply.is_leased && (standing.diverged_log == Some(current.id) || has_other_leader && !self.is_leased()) {
            return Some("the cluster has lost changes that this node has applied, as after the restore of a backup");
        }
        let is_informed = reply.is_leased && reply.generation == current.generation && reply.epoch >= epoch;
        if !is_informed || current.began.elapsed() < self.within(ADMISSION_TIMEOUT) || standing.is_removed {
            return None;
        }
        if reply.knows_node {
            return (!reply.members.contains(&current.id)).then_some("the cluster does not know this node's Raft log");
        }
        standing.is_removed =
            standing.up_until.is_some_and(|(until, timeout)| self.0.host.now() < until + REMOVED_WITHIN.of(timeout));
        if standing.is_removed {
            self.0.host.revoke();
            self.0.host.note_fault(Some(&Error::Removed));
        }
        (!standing.is_removed).then_some("the cluster has forgotten this node")
    }

    pub(super) fn revoke(&self) {
        *lock(&self.0.leased_until) = Duration::ZERO;
        self.0.host.revoke();
    }

    /// Starts a new log from the newest view of the reachable nodes, with this node as its only voter. The other nodes
    /// find it in their surveys, and the usual rules then replace the lost primaries.
    pub(super) async fn recover(&self) -> Result<(), Error> {
        let (_lifecycle, known) = (self.0.lifecycle.lock().await, self.known_view());
        let others = known.nodes().iter().filter(|node| node.id != self.0.plan.own);
        // The last leases of the lost majority end at slightly different times.
        let leases_end = Instant::now() + known.lease().max(self.timing().lease);
        let responses = loop {
            let responses = self.survey(others.clone().collect(), true, self.within(RECOVERY_SURVEY_TIMEOUT)).await;
            let is_any_leased = responses.iter().any(|(_, reply)| reply.as_ref().is_ok_and(|reply| reply.is_leased));
            if !is_any_leased || Instant::now() > leases_end {
                break responses;
            }
            sleep(SURVEY_EVERY).await;
        };
        let (mut newest, mut generation) = (View::clone(&known), self.generation());
        let mut tables = vec![codec::users(&self.user_table())];
        for (member, reply) in responses {
            match reply {
                Ok(reply) if reply.is_leased || reply.generation > self.generation() && self.current().is_some() => {
                    return Err(Error::OtherHasMajority(member.to_string()));
                }
                Ok(reply) => {
                    tables
                        .extend(reply.view.as_ref().and_then(|state| state.users.clone()).filter(|_| reply.knows_node));
                    let view = codec::read_state(reply.view.unwrap_or_default())
                        .map_err(|malformed| Error::Malformed(malformed.0))?
                        .2;
                    generation = generation.max(reply.generation);
                    if view.epoch() > newest.epoch() && reply.knows_node {
                        newest = view;
                    }
                }
                Err(status) if matches!(status.code(), Code::Unimplemented | Code::Unauthenticated) => {
                    return Err(Error::CannotSurvey(member.to_string()));
                }
                Err(_) => {}
            }
        }
        if self.is_leased() {
            return Err(Error::HasMajority);
        }
        // The random half decides between recoveries that were started on several nodes at once.
        let generation = ((generation >> 32) + 1) << 32 | random() >> 32;
        let (epoch, count) = (newest.epoch(), newest.nodes().len());
        let restore = Some(codec::view(&newest.at_epoch(epoch + EPOCH_JUMP)));
        let users = tables.into_iter().max_by_key(|table| table.version);
        tracing::warn!("recovering the cluster of {count} nodes from its view of epoch {epoch}");
        self.stop_raft().await;
        self.store()
            .begin(Some(wire::Log { member: random(), awaits_leader: false, generation, restore, users }))
            .await
            .map_err(|error| self.disk_failure(&error))?;
        *lock(&self.0.standing) = Standing::default();
        self.0.host.note_fault(None);
        self.begin().await
    }
}
