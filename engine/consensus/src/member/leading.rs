//! The leader's duties besides the Raft log: leases, failovers and the choice of voters.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cluster::{Change, Deadline, Healths, NodeId, Parameters, Supervisor, View, choose_voters, leaving_as_down};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError};
use openraft::metrics::WaitError;
use openraft::{ChangeMembers, ServerState};
use tokio::time::sleep;
use tonic::Status;

use super::{Current, Member, lock, random};
use crate::error::Error;
use crate::raft::{self, Membership};
use crate::{report_codec, wire};

/// A smaller difference between the two clocks is taken for a delay between reading them.
const CLOCK_READ_DELAY: Duration = Duration::from_millis(10);
/// How long a leader may put off a failover because of its own pauses.
const WITHHELD_MAX: Deadline = Deadline::new(0, 100);
/// How long a stopping node waits for a change of voters.
const STOP_WAIT_MAX: Deadline = Deadline::new(8000, 200);

/// Notices that the host was suspended. Raft measures time with `Instant`, which stands still meanwhile.
pub(super) struct Suspension {
    /// The last readings of the host's clock and of `Instant`.
    read: (Duration, Instant),
    /// When the latest suspension was noticed.
    noticed_at: Option<Instant>,
}

impl Suspension {
    pub fn new(now: Duration) -> Suspension {
        Suspension { read: (now, Instant::now()), noticed_at: None }
    }

    /// The time since `then`; `None` if the host may have been suspended since.
    fn elapsed(&mut self, then: Instant, now: Duration) -> Option<Duration> {
        let (before, instant) = std::mem::replace(&mut self.read, (now, Instant::now()));
        if now.saturating_sub(before) > self.read.1 - instant + CLOCK_READ_DELAY {
            self.noticed_at = Some(self.read.1);
        }
        self.noticed_at.is_none_or(|noticed_at| noticed_at < then).then(|| then.elapsed())
    }
}

/// The nodes that should vote. Some may not be members yet.
pub(super) fn chosen_voters(membership: &Membership, view: &View, healths: &Healths) -> Vec<NodeId> {
    let node = |id: u64| membership.get_node(&id).map(|member| member.node);
    let voters: Vec<NodeId> = membership.voter_ids().filter_map(node).collect();
    choose_voters(leaving_as_down(view, healths).as_ref().unwrap_or(view), &voters)
}

/// The voters that the cluster should have instead of its current ones, if they differ and are all members.
pub(super) fn wanted_voters(membership: &Membership, view: &View, healths: &Healths) -> Option<BTreeSet<u64>> {
    let wanted = chosen_voters(membership, view, healths);
    let ids = membership.nodes().filter(|(_, member)| wanted.contains(&member.node)).map(|(id, _)| *id);
    let ids: BTreeSet<u64> = ids.collect();
    let is_current = membership.get_joint_config().len() == 1 && membership.voter_ids().eq(ids.iter().copied());
    (ids.len() == wanted.len() && !ids.is_empty() && !is_current).then_some(ids)
}

/// The member IDs of the voters that are not down, apart from `own`.
pub(super) fn other_voters_up(membership: &Membership, view: &View, own: u64) -> impl Iterator<Item = u64> {
    let is_up = |id: &u64| membership.get_node(id).and_then(|it| view.node(it.node)).is_some_and(|node| !node.is_down);
    membership.voter_ids().filter(move |id| *id != own).filter(is_up)
}

impl Member {
    /// Handles a report, as the leader.
    pub(crate) fn answer_report(&self, request: &wire::ReportRequest) -> Result<wire::ReportReply, Status> {
        let (current, (id, report)) = (self.require_current()?, report_codec::read_report(request)?);
        let metrics = current.raft.metrics().borrow_watched().clone();
        if metrics.state != ServerState::Leader || metrics.current_term == self.0.resigned_term.load(Ordering::Relaxed)
        {
            *lock(&self.0.supervisor) = None;
            return Err(Status::failed_precondition("this node is not the leader"));
        }
        if request.generation != current.generation {
            return Err(Status::failed_precondition("the cluster has been recovered without that node"));
        }
        self.check_instance(id, request.place, request.sequence)?;
        let membership = metrics.membership_config.membership();
        let acked_ago = match current.acks.of_majority(membership, current.id, metrics.current_term, Instant::now()) {
            _ if metrics.last_applied.is_none_or(|last| last.leader_id.term != metrics.current_term) => None,
            _ if membership.voter_ids().eq([current.id]) => Some(Duration::ZERO),
            acked_at => acked_at.and_then(|at| lock(&self.0.suspension).elapsed(at, self.0.host.now())),
        };
        // A leader whose disk hangs does not learn of its successor, and the sender would keep using it as a relay.
        if request.term > metrics.current_term && acked_ago.is_none_or(|age| age > self.election_lease()) {
            return Err(Status::failed_precondition("this node is no longer the leader"));
        }
        let (now, view) = (self.0.began.elapsed(), Arc::clone(&current.views.borrow()));
        // This happens when a voter was restored from a backup, and then helped to elect a leader that was behind.
        let is_ahead =
            request.term == metrics.current_term && request.applied_index > metrics.last_log_index.unwrap_or(0);
        let differs = request.layout_checksum.is_some_and(|it| it != view.layout_checksum());
        // A new node at the address of a dead leader leads a cluster of its own, and knows nothing about the sender.
        if acked_ago.is_some()
            && view.node(id).is_some()
            && (is_ahead || request.checksum_epoch == view.epoch() && differs)
        {
            return Ok(wire::ReportReply { has_diverged: true, ..wire::ReportReply::default() });
        }
        if request.checksum_epoch == view.epoch() && request.checksum.is_some_and(|it| it != view.parameters_checksum())
        {
            self.0.must_record.store(true, Ordering::Relaxed);
        }
        let mut supervisor = lock(&self.0.supervisor);
        supervisor.take_if(|(term, _)| *term != metrics.current_term);
        let (_, rules) =
            supervisor.get_or_insert_with(|| (metrics.current_term, Supervisor::new(self.0.host.timing(), now)));
        let table = Arc::clone(&current.tables.borrow());
        rules.set_timing(self.0.host.timing(), now);
        rules.require_users(table.required_version());
        let grant = report_codec::grant(rules.on_report(id, report, &view, acked_ago, now));
        let (settled_version, has_older_nodes) =
            (rules.settled_users(&view, now), rules.has_nodes_without_users(&view));
        let can_rotate = rules.can_rotate(&view);
        drop(supervisor);
        let is_caught_up = metrics.last_applied.is_some_and(|last| request.applied_index >= last.index);
        if is_caught_up && request.users.is_some_and(|users| users.stored_version < table.version) {
            self.repeat_users();
        }
        let users = wire::UsersStanding { version: table.version, settled_version, has_older_nodes, can_rotate };
        Ok(wire::ReportReply { users: Some(users), ..grant })
    }

    /// The change that the supervisor asks for, or else one that forgets a dead node or records the parameters. A node
    /// that is forgotten after it has been marked as back would take that for an operator's decision, and stay out.
    fn next_change(&self, rules: &Supervisor, view: &View) -> Option<Change> {
        let now = self.0.began.elapsed();
        let forget_dead = || {
            let node = lock(&self.0.dead_node).take().filter(|node| rules.is_dead(view, *node, now))?;
            Some(Change::Forget { node })
        };
        rules.decide(view, now).or_else(forget_dead).or_else(|| {
            let Parameters { cluster_id, lease_ms } = view.parameters;
            let is_disputed = self.0.must_record.swap(false, Ordering::Relaxed) && lease_ms > 0;
            let lease_ms = rules.lease_to_record(view, now).or(is_disputed.then_some(lease_ms))?;
            Some(
                view.recording(Parameters {
                    cluster_id: if cluster_id == 0 { random() } else { cluster_id },
                    lease_ms,
                }),
            )
        })
    }

    /// The leader's loop, which proposes failovers and adjusts the voters.
    pub(super) async fn run_leader(self) {
        let mut withheld_since = None;
        loop {
            let checks_per_report = if lock(&self.0.supervisor).is_some() { 2 } else { 1 };
            self.next_round(self.timing().report_every() / checks_per_report).await;
            let Some(current) = self.current() else { continue };
            if current.raft.metrics().borrow_watched().state != ServerState::Leader {
                (*lock(&self.0.supervisor), *lock(&self.0.dead_node), withheld_since) = (None, None, None);
                continue;
            }
            let view = Arc::clone(&current.views.borrow());
            if view.nodes().is_empty() {
                continue;
            }
            if self.has_withheld_too_long(&view, &mut withheld_since) {
                tracing::warn!("this node hands over the Raft leadership: it pauses too often to decide on a failover");
                // If this fails, the voters elect a leader after their timeout.
                let _ = self.resign().await;
                continue;
            }
            let supervised = lock(&self.0.supervisor).as_ref().map(|(_, rules)| self.next_change(rules, &view));
            let Some(decision) = supervised else { continue };
            match decision {
                Some(mut change) => {
                    if let Change::Failover { loss, .. } = &mut change {
                        loss.at_ms = self.0.plan.environment.unix_ms();
                    }
                    tracing::info!("proposing a cluster change: {change}");
                    match self.write(change).await {
                        Ok(Err(why)) => tracing::warn!("the change failed: {why}"),
                        Err(status) => tracing::warn!("the change failed: {}", status.message()),
                        Ok(Ok(_)) => {}
                    }
                }
                None => {
                    if let Err(why) = self.appoint_voters(&current, &view).await.map_err(|error| error.to_string()) {
                        tracing::warn!("cannot change the voters: {why}");
                        sleep(self.timing().lease).await;
                    }
                }
            }
        }
    }

    /// A leader decides nothing shortly after a pause of its own, so one that keeps pausing would never fail over.
    fn has_withheld_too_long(&self, view: &View, since: &mut Option<Instant>) -> bool {
        let now = self.0.began.elapsed();
        let withholds = lock(&self.0.supervisor).as_ref().is_some_and(|(_, rules)| rules.withholds_failover(view, now));
        *since = withholds.then(|| since.unwrap_or_else(Instant::now));
        since.take_if(|since| since.elapsed() > self.within(WITHHELD_MAX)).is_some()
    }

    /// Prepares this node to stop. It first waits until forgotten nodes have lost their votes: operators stop such
    /// nodes for good, and the change needs a majority of the old voters.
    pub(super) async fn prepare_stop(&self) -> Result<(), Error> {
        let Some(current) = self.current() else { return Ok(()) };
        // The entry that forgets this node may have arrived without being applied yet.
        let last = current.raft.metrics().borrow_watched().last_log_index;
        let _ = current.raft.wait(Some(self.timing().lease)).applied_index_at_least(last, "its log").await;
        let has_forgotten_voter = |members: &Membership| {
            let mut voters = members.voter_ids().filter_map(|id| members.get_node(&id));
            let view = current.views.borrow();
            !view.nodes().is_empty() && voters.any(|voter| view.node(voter.node).is_none())
        };
        let wait = current.raft.wait(Some(self.within(STOP_WAIT_MAX)));
        // A follower is not needed once it has the last entry of the change, and may never learn of its commit.
        let is_replaced = |now: &openraft::RaftMetrics<raft::Types>| {
            let config = if now.state.is_leader() { &now.committed_membership_config } else { &now.membership_config };
            !has_forgotten_voter(config.membership())
        };
        let replaced = wait.metrics(is_replaced, "voters");
        if let Err(WaitError::Timeout(..)) = replaced.await {
            tracing::warn!(
                "a forgotten node may still be a Raft voter; keep this node's files until the cluster is healthy"
            );
        }
        self.resign().await
    }

    /// Transfers leadership to another voter, which avoids waiting for an election timeout.
    pub(super) async fn resign(&self) -> Result<(), Error> {
        let Some(current) = self.current() else { return Ok(()) };
        let (metrics, view) = (current.raft.metrics().borrow_watched().clone(), Arc::clone(&current.views.borrow()));
        let others = other_voters_up(metrics.membership_config.membership(), &view, current.id);
        let matched = |id: &u64| *metrics.replication.as_ref()?.get(id)?;
        let heard = |id: &u64| *metrics.heartbeat.as_ref()?.get(id)?;
        let successor = others.max_by_key(|id| (matched(id), heard(id).map(|at| at.into_inner())));
        let Some(successor) = successor.filter(|_| metrics.state == ServerState::Leader) else { return Ok(()) };
        // Stop granting leases first: the next leader assumes that this one grants none after the election.
        self.0.resigned_term.store(metrics.current_term, Ordering::Relaxed);
        current.raft.trigger().transfer_leader(successor).await.map_err(Error::library)?;
        let wait = current.raft.wait(Some(self.timing().lease));
        let waited = wait.metrics(|now| now.current_leader.is_some_and(|id| id != current.id), "a successor").await;
        waited.map(drop).map_err(|_| Error::NoSuccessor)
    }

    async fn appoint_voters(&self, current: &Current, view: &View) -> Result<(), Error> {
        let membership = current.raft.metrics().borrow_watched().membership_config.membership().clone();
        let gone = membership.nodes().filter(|(_, member)| view.node(member.node).is_none()).map(|(id, _)| *id);
        let gone: BTreeSet<u64> = gone.filter(|id| *id != current.id).collect();
        let wanted = wanted_voters(&membership, view, &lock(&self.0.healths));
        if let Some(ids) = wanted {
            tracing::info!("the cluster now has {} voters", ids.len());
            self.change_members(current, ChangeMembers::ReplaceAllVoters(ids)).await?;
        } else if !gone.is_empty() {
            self.change_members(current, ChangeMembers::RemoveNodes(gone)).await?;
        } else if membership.get_node(&current.id).is_some_and(|own| view.node(own.node).is_none()) {
            // A forgotten leader would keep leading without a vote, and keep the log.
            self.resign().await?;
        }
        Ok(())
    }

    /// Proposes a change of members. A new leader or an unfinished earlier change only postpones it to a later round.
    async fn change_members(&self, current: &Current, change: ChangeMembers<u64, raft::Member>) -> Result<(), Error> {
        let Err(error) = current.raft.change_membership(change, true).await else { return Ok(()) };
        let is_postponed = matches!(
            error.api_error(),
            Some(
                ClientWriteError::ForwardToLeader(_)
                    | ClientWriteError::LogEntryDiscarded(_)
                    | ClientWriteError::ChangeMembershipError(ChangeMembershipError::InProgress(_))
            )
        );
        if !is_postponed {
            return Err(Error::library(error));
        }
        sleep(self.timing().lease).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_acknowledgement_from_before_a_suspension_has_no_age() {
        let (before, mut suspension) = (Instant::now(), Suspension::new(Duration::ZERO));
        assert!(suspension.elapsed(before, Duration::ZERO).is_some());
        let resumed = Duration::from_secs(3600);
        assert_eq!([suspension.elapsed(before, resumed), suspension.elapsed(before, resumed)], [None, None]);
        assert!(suspension.elapsed(Instant::now() + Duration::from_nanos(1), resumed).is_some());
    }
}
