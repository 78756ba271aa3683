//! Sends this node's periodic reports to the leader, and receives its lease.
//!
//! Invariant: a lease counts from when the node requested it.

use std::time::Duration;

use cluster::{Grant, Report, Stall, Status, Timing, Vote};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::Fatal;
use tokio::time::{sleep, timeout};

use super::leading::{chosen_voters, wanted_voters};
use super::proposing::await_other_leader;
use super::{Current, Member, RETRY_DELAY, RaftStatus, lock};
use crate::error::Error;
use crate::route::first_reply;
use crate::{report_codec, wire};

/// Time allowed for the cores to apply a new view before the next report.
const VIEW_APPLY_DELAY: Duration = Duration::from_millis(6);
/// After this many late responses from one leader, with no grant in between, this node's lease has expired.
const LATE_MAX: u32 = 3;

/// Why the leader did not answer a report with a grant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unanswered {
    /// The leader may have received it, but the response was late or lost.
    Late,
    /// There is no leader, or no connection.
    Failed,
}

impl Current {
    /// Completes when there is a new view or new users.
    async fn await_change(&mut self) {
        tokio::select! {
            _ = self.views.changed() => {}
            _ = self.tables.changed() => {}
        }
    }
}

impl Member {
    /// Reports to the leader and passes its grants to the cache. Returns the fatal error that stops it.
    pub(super) async fn run_reporter(&self) -> Error {
        let (mut timing, mut late_count, mut term, mut has_resigned) = (self.timing(), 0, 0, false);
        loop {
            let interruption = lock(&self.0.interruption).take();
            if let Some(why) = self.find_fault().or(interruption) {
                return why;
            }
            let has_surveyed = lock(&self.0.standing).has_surveyed || self.known_view().nodes().len() == 1;
            let Some(mut current) = self.current().filter(|_| has_surveyed) else {
                sleep(RETRY_DELAY).await;
                continue;
            };
            self.note_raft(&current);
            let epoch = current.views.borrow_and_update().epoch();
            current.tables.mark_unchanged();
            let (sent, mut report) = (self.0.host.now(), self.0.host.report());
            // A node that cannot store the log falls behind the view, and gets no lease.
            let unleased_for = sent.saturating_sub(*lock(&self.0.leased_until));
            let is_log_stuck = !unleased_for.is_zero() && self.store().busy_for() > timing.lease;
            let log_stall = is_log_stuck.then(|| unleased_for.min(self.store().busy_for()));
            if std::mem::replace(&mut term, current.raft.metrics().borrow_watched().current_term) != term {
                late_count = 0;
            }
            // A node that hears no grant in time cannot serve, but its reports may arrive and prevent a failover.
            let link_stall = (late_count >= LATE_MAX && report.stale_for.is_some()).then_some(unleased_for);
            report.stall = report.stall.or(log_stall.or(link_stall).map(Stall::Disk));
            let answer = self.report(&current, &report, sent, timing).await;
            late_count = match answer {
                Ok(_) => 0,
                Err(Unanswered::Late) => late_count + 1,
                // Keep-alives time out on a slow link, and close its connections.
                Err(Unanswered::Failed) => late_count,
            };
            if late_count >= LATE_MAX && report.stale_for.is_none() && self.can_be_replaced() {
                // The leader would keep choosing this restarted primary for its data, unless it falls silent.
                let _ = timeout(timing.lease * 3 / 2, await_other_leader(&current)).await;
                late_count = 0;
            }
            // The log may have been discarded while the report was on its way.
            let grant = answer.ok().filter(|_| self.current().is_some_and(|now| now.id == current.id));
            if let Some(grant) = grant {
                if !grant.lease.is_zero() {
                    timing.lease = grant.timeout;
                    *lock(&self.0.leased_until) = sent + grant.lease;
                    if self.known_view().node(self.0.plan.own).is_some_and(|own| !own.is_down) {
                        lock(&self.0.standing).up_until = Some((sent + grant.lease, grant.timeout));
                    }
                    self.0.host.allow(sent + grant.lease, grant.settled);
                }
                self.0.host.follow(&grant);
                self.note_granted(grant.timeout);
                // Only once per stall, or two such nodes would pass the leadership back and forth.
                let is_replaced = grant.lease.is_zero() && report.stale_for.is_some();
                has_resigned =
                    report.stall.is_some() && (has_resigned || is_replaced && self.resign_before_failover().await);
            }
            let (every, elapsed) = (timing.report_every(), self.0.host.now() - sent);
            // Report again sooner if this node has no lease, or if it or another node has not applied the latest view
            // yet.
            let is_calm = grant.is_some_and(|grant| !grant.lease.is_zero() && grant.settled.min(report.epoch) >= epoch);
            if !is_calm || self.is_loading_as_primary(&report) || !self.are_users_settled() {
                sleep(RETRY_DELAY.min(every)).await;
            } else if elapsed < every {
                tokio::select! {
                    () = self.next_round(every) => {}
                    () = current.await_change() => sleep(VIEW_APPLY_DELAY).await,
                }
            }
        }
    }

    /// A primary cannot use a lease until it has loaded its files, and needs one soon afterwards.
    fn is_loading_as_primary(&self, report: &Report) -> bool {
        report.is_loading && self.known_view().node(self.0.plan.own).is_some_and(|own| own.primary.is_none())
    }

    pub(super) fn can_be_replaced(&self) -> bool {
        self.known_view().replicas_of(self.0.plan.own).next().is_some()
    }

    /// Returns a fatal condition, if there is one. This node must then stop requesting leases.
    pub(super) fn find_fault(&self) -> Option<Error> {
        if self.is_duplicate() {
            return Some(Error::Duplicate(self.0.plan.own, self.0.plan.path.clone()));
        }
        let error = self.current()?.raft.metrics().borrow_watched().running_state.clone().err();
        let error = error.filter(|error| *error != Fatal::Stopped).map(|error| error.to_string());
        // Raft learns of a failed deferred write only with its next one, which may be that of a failover.
        error.or_else(|| self.store().failure()).map(|error| self.disk_failure(&error))
    }

    pub(super) fn disk_failure(&self, error: &dyn ToString) -> Error {
        // The last part of the message is the system's error.
        Error::Write(self.0.plan.path.clone(), error.to_string().rsplit(": ").next().unwrap_or_default().to_owned())
    }

    pub(super) fn unreadable(&self, error: std::io::Error) -> Error {
        Error::Read(self.0.plan.path.clone(), error)
    }

    fn note_raft(&self, current: &Current) {
        let metrics = current.raft.metrics().borrow_watched().clone();
        let members = metrics.membership_config.membership();
        let (view, healths) = (self.known_view(), lock(&self.0.healths));
        let are_voters_settled = wanted_voters(members, &view, &healths).is_none();
        let is_leaving = view.node(self.0.plan.own).is_some_and(|own| Status::is_leaving(own, &healths));
        let is_needed = is_leaving && chosen_voters(members, &view, &healths).contains(&self.0.plan.own);
        drop(healths);
        self.0.host.note_raft(RaftStatus {
            vote: match members.voter_ids().any(|id| id == current.id) {
                true if is_needed && are_voters_settled => Vote::Needed,
                true => Vote::Held,
                false => Vote::None,
            },
            leader: metrics.current_leader.and_then(|leader| members.get_node(&leader)).map(|leader| leader.node),
            // During a membership change there are two sets of voters, the old and the new. Report the smaller size.
            voter_count: members.get_joint_config().iter().map(|voters| voters.len()).min().unwrap_or(0),
            are_voters_settled,
            log_index: metrics.last_log_index.unwrap_or(0),
        });
    }

    async fn report(
        &self,
        current: &Current,
        report: &Report,
        now: Duration,
        timing: Timing,
    ) -> Result<Grant, Unanswered> {
        let (own, known, leader) = (self.0.plan.own, self.known_view(), self.leader());
        let applied = std::sync::Arc::clone(&current.views.borrow());
        let metrics = current.raft.metrics().borrow_watched().clone();
        let users = self.report_users();
        let request = wire::ReportRequest {
            users: Some(users),
            term: metrics.current_term,
            applied_index: metrics.last_applied.map_or(0, |last| last.index),
            layout_checksum: Some(applied.layout_checksum()),
            place: self.0.plan.place,
            sequence: now.as_micros() as u64,
            generation: current.generation,
            checksum: Some(applied.parameters_checksum()),
            checksum_epoch: applied.epoch(),
            ..report_codec::report(own, report)
        };
        if matches!(leader, Ok(None)) {
            let reply = self.answer_report(&request).map_err(|_| Unanswered::Failed)?;
            self.note_users_standing(current, users, reply.users);
            return Ok(report_codec::read_grant(&reply));
        }
        let leader = leader.ok().flatten();
        let paths = lock(&self.0.route).begin(&known, own, leader.as_ref().map(|leader| leader.node));
        let replies = first_reply(paths, |relay| {
            let next_hop = relay.as_ref().or(leader.as_ref()).expect("a direct path has a target");
            let client = self.client_of(next_hop);
            let request = wire::ReportRequest { may_relay: relay.is_some(), ..request.clone() };
            async move { client?.report(request).await.inspect_err(|status| self.note_refusal(status)) }
        });
        let reply = tokio::select! {
            () = await_other_leader(current) => Err(Unanswered::Failed),
            reply = timeout(timing.lease * 4 / 10, replies) => reply.map_err(|_| Unanswered::Late),
        };
        // After an election too, the next report takes several paths: too little of the lease is left for two attempts.
        let (reply, path) = reply?.map_err(|_| Unanswered::Failed)?;
        lock(&self.0.route).confirm(path);
        if reply.get_ref().has_diverged {
            lock(&self.0.standing).diverged_log = Some(current.id);
            self.revoke();
        }
        self.note_users_standing(current, users, reply.get_ref().users);
        Ok(report_codec::read_grant(reply.get_ref()))
    }
}
