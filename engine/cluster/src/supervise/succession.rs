//! Chooses the node that serves a shard whose primary is silent, is stalled or has restarted.
//!
//! ```text
//!   replicas halt --> the best position is known --+--> the restarted primary has it: it gets a lease
//!                                                  +--> a replica that may be promoted has it: failover
//!                                                  +--> only a donor has it: one of those fetches it first
//! ```
//!
//! Invariants
//! - A primary that has restarted serves only after every replica has reported, or one that was in sync until the end.
//!   A replica that lacks writes in the primary's files was not, so those that may have been in sync must report too.
//! - The node that serves next has the best position among the replicas that have halted.
//! - A replica in a full sync counts with the position of its old data, since the new data includes those writes.
//! - A replica that lacks SSD items is a donor, if a complete one can catch up with it in time.
//! - A stalled primary loses its lease only if a replica that works can take over.
//!
//! Only `Report::replica_wait` and nodes of older versions limit the first two.

use core::time::Duration;
use std::cmp::Reverse;

use super::{NodeState, Promotion, Report, Stall, Supervisor};
use crate::{Cause, Node, NodeId, Position, View};

/// What has to happen next in a shard. Its primary gets a lease only with `Keep`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The primary stays.
    Keep,
    /// The replicas have yet to halt, or the primary to load its files or to apply its promotion.
    Wait,
    /// This replica may have newer data, and is down or loading.
    Await(NodeId),
    /// The next primary lacks writes that the donor has.
    Fetch { node: NodeId, donor: NodeId },
    /// This replica takes over, once the primary's lease has expired.
    Promote { replica: NodeId, whole_until_ms: u64 },
}

/// Orders copies: a term and an offset.
type Rank = (u64, u64);

const NO_DATA: Rank = (0, 0);
const UNKNOWN: Rank = (0, Position::UNKNOWN.offset);

/// A replica whose position is known.
struct Candidate {
    id: NodeId,
    report: Report,
    rank: Rank,
    /// It has halted or is fetching, so it gets no more writes from its primary.
    is_final: bool,
    /// It is not further behind than `cluster-replica-validity-factor` allows.
    is_valid: bool,
    /// It was in sync until its primary stopped serving.
    is_fresh: bool,
}

impl Candidate {
    fn has_ssd_items(&self) -> bool {
        self.report.offset > 0 && !self.report.promotion.lacks_ssd_items
    }

    /// True if it has every write of a primary that still reports, even one that has stalled before it could serve.
    fn has_all(&self, primary: &NodeState) -> bool {
        let [own, its] = [self.report.position, primary.report.position].map(|it| (it.term, it.offset));
        self.is_valid && self.report.offset > 0 && its.0 > 0 && own >= its
    }
}

impl Supervisor {
    /// Why a primary may have to be replaced.
    pub(super) fn trouble_of(&self, primary: NodeId, now: Duration) -> Option<Cause> {
        if self.silence(primary, now) >= self.timing.suspect_after() {
            return Some(Cause::Silent);
        }
        let report = &self.known.get(&primary)?.report;
        if report.stale_for.is_none() { Some(Cause::Restarted) } else { report.stall.map(|_| Cause::Stalled) }
    }

    /// The replicas of a stalled primary keep receiving its writes for as long as it can acknowledge any.
    pub(super) fn must_replicas_halt(&self, view: &View, primary: NodeId, step: Step, now: Duration) -> bool {
        match self.trouble_of(primary, now) {
            Some(Cause::Stalled) => step != Step::Keep && self.has_lease_expired(primary, now),
            Some(Cause::Silent) => self.silence(primary, now) >= self.halt_after(view, primary, now),
            trouble => trouble.is_some(),
        }
    }

    /// How long a primary may be silent before its replicas halt. A halt closes the link, so a replica that is syncing
    /// would have to start again, and might never finish if the sync itself makes the primary late.
    fn halt_after(&self, view: &View, primary: NodeId, now: Duration) -> Duration {
        let all =
            |holds: fn(&Report) -> bool| self.live_replicas(view, primary, now).all(|(_, known)| holds(&known.report));
        if all(|report| report.is_loading) {
            // Their old data cannot be promoted before the grace period ends.
            self.timing.grace() - self.timing.lease
        } else if all(|report| report.promotion.lacks_ssd_items) {
            self.timing.over_after()
        } else {
            self.timing.suspect_after()
        }
    }

    pub(super) fn next_step(&self, view: &View, id: NodeId, now: Duration) -> Step {
        let has_choice = |node: &&Node| !node.slots.is_empty() && view.replicas_of(id).next().is_some();
        let Some(cause) = self.trouble_of(id, now) else { return Step::Keep };
        let Some(primary) = view.node(id).filter(has_choice) else { return Step::Keep };
        let known = self.known.get(&id).copied().unwrap_or_default();
        let is_loading = cause == Cause::Restarted && known.report.is_loading;
        let own = (cause == Cause::Restarted && !is_loading)
            .then(|| rank_of_files(known.report.position, primary).unwrap_or(UNKNOWN));
        let is_patient = known.report.replica_wait.is_none_or(|wait| now < known.waiting_since.saturating_add(wait));
        let (candidates, stay) =
            (self.candidates(view, primary, now), if is_loading { Step::Wait } else { Step::Keep });
        let is_replaced = |dead: &Node| view.nodes().iter().any(|node| node.replaces(dead));
        let is_any_fresh = candidates.iter().any(|it| it.is_fresh || cause == Cause::Stalled && it.has_all(&known));
        let are_all_behind = own.is_some() && candidates.iter().all(|it| !it.is_fresh || Some(it.rank) < own);
        if !is_any_fresh || are_all_behind {
            if own.is_some() || is_replaced(primary) {
                let may_be_newer = |node: &&Node| !is_any_fresh || !self.has_failed_before(node.id, &known);
                let is_missing = |node: &&Node| !is_replaced(node) && candidates.iter().all(|it| it.id != node.id);
                let mut missing = view.replicas_of(id).filter(is_missing).filter(may_be_newer);
                if let Some(node) = missing.find(|it| is_patient || self.silence(it.id, now) < self.timing.over_after())
                {
                    // A node that has yet to learn of its promotion only looks as if it had restarted.
                    return if own.is_some() && known.primary.is_some() { Step::Wait } else { Step::Await(node.id) };
                }
            } else {
                // Stale data is better than none, but not better than data that will soon be served again.
                let is_overdue =
                    !is_loading && now >= known.served_until.unwrap_or(self.elected_at) + self.timing.grace();
                if !is_overdue || !candidates.iter().any(|it| it.is_valid && it.report.offset > 0) {
                    return stay;
                }
            }
        }
        let Some(best) = candidates.iter().max_by_key(|it| (it.rank, it.has_ssd_items(), it.id)) else { return stay };
        let has_time =
            is_patient && self.known[&best.id].halt_ordered_at.is_none_or(|at| now < at + self.timing.grace());
        // A primary that has come back without its SSD items loses a tie with a replica that has them.
        let is_lesser = has_time && known.report.promotion.lacks_ssd_items && best.has_ssd_items();
        let own = own.map(|rank| if is_lesser && rank == best.rank { NO_DATA } else { rank });
        let successor =
            choose(&candidates, best, has_time).filter(|it| cause != Cause::Stalled || it.report.stall.is_none());
        if best.rank == NO_DATA || successor.is_none() && own.is_none() {
            return stay;
        }
        let mut loading = self.live_replicas(view, id, now).filter(|(_, it)| it.report.is_loading);
        if candidates.iter().any(|it| !it.is_final) || loading.clone().any(|(_, it)| !is_told_to_halt(&it)) {
            return Step::Wait;
        }
        let is_ahead = |it: &NodeState| rank_of_files(it.report.position, primary) > own.max(Some(best.rank));
        if let Some((replica, _)) = loading.find(|(_, it)| !is_any_fresh || is_ahead(it)) {
            return Step::Await(replica);
        }
        if own >= Some(best.rank) {
            return Step::Keep;
        }
        let (node, report, rank) = successor.map_or((id, known.report, NO_DATA), |it| (it.id, it.report, it.rank));
        if rank < best.rank && is_patient && report.is_fetching.is_some() && best.report.position.term > 0 {
            return if self.has_lease_expired(id, now) { Step::Fetch { node, donor: best.id } } else { Step::Wait };
        }
        if rank <= own.unwrap_or(NO_DATA) {
            return stay;
        }
        let covered = candidates.iter().filter(|it| it.rank <= rank).map(|it| it.report.whole_until_ms);
        // The SSD items that it has not received can be of any age.
        let whole_until_ms = covered.max().filter(|_| !report.promotion.lacks_ssd_items).unwrap_or(0);
        match report.has_halted && report.is_fetching != Some(true) {
            true => Step::Promote { replica: node, whole_until_ms },
            false => Step::Wait,
        }
    }

    /// True if a replica had been out of service for over a lease when its primary stopped serving.
    fn has_failed_before(&self, replica: NodeId, primary: &NodeState) -> bool {
        let served_until = self.known.get(&replica).and_then(|known| known.served_until);
        served_until.is_none() && self.inherited_down.contains(&replica)
            || primary.served_until > Some(served_until.unwrap_or(self.elected_at) + self.timing.over_after())
    }

    /// The replicas that report and are not stuck.
    fn live_replicas(
        &self,
        view: &View,
        primary: NodeId,
        now: Duration,
    ) -> impl Iterator<Item = (NodeId, NodeState)> + Clone {
        view.replicas_of(primary).filter_map(move |replica| {
            let known = self.known.get(&replica.id)?.relative_to(primary, view);
            let works = !matches!(known.report.stall, Some(Stall::Thread(_)));
            (works && self.silence(replica.id, now) < self.timing.suspect_after()).then_some((replica.id, known))
        })
    }

    /// The live replicas that are not loading, and have halted or still have time to.
    fn candidates(&self, view: &View, primary: &Node, now: Duration) -> Vec<Candidate> {
        let alive = self.live_replicas(view, primary.id, now).filter(|(_, it)| !it.report.is_loading);
        // An empty stream is enough to replace a primary that is gone, but not one that has restarted.
        let is_gone = self.trouble_of(primary.id, now) != Some(Cause::Restarted);
        let has_synced = |report: &Report| report.offset > 0 || is_gone && report.stale_for.is_some();
        let has_older_version = alive.clone().any(|(_, it)| has_synced(&it.report) && it.report.position.term == 0);
        // A primary's files have no position if it ran an older version. Files from before its promotion are no better.
        let is_unknown = !is_gone && self.known[&primary.id].report.position == Position::UNKNOWN;
        let promotion = view.failovers.recent.iter().rfind(|it| is_unknown && it.successor == primary.id);
        let rank = |report: &Report| match report.offset {
            _ if !has_synced(report) => {
                let rank = rank_of_files(report.position, primary).unwrap_or(NO_DATA);
                if promotion.is_some_and(|it| report.position.epoch() < it.epoch) { rank.min(UNKNOWN) } else { rank }
            }
            // Offsets are comparable only among the replicas that have synced with this primary.
            offset if has_older_version => (u64::MAX - u64::from(report.stale_for.is_none()), offset),
            _ => (report.position.term, report.position.offset),
        };
        let best_halted = alive.clone().filter(|(_, it)| it.report.has_halted).map(|(_, it)| rank(&it.report)).max();
        let candidate = |(id, known): (NodeId, NodeState)| {
            let (report, rank, lag) = (known.report, rank(&known.report), self.lag(primary.id, &known));
            let is_final = report.has_halted || report.is_fetching == Some(true);
            let timeout = if Some(rank) > best_halted { self.timing.grace() } else { self.timing.timeout() };
            let is_valid = report.promotion.lag_max.is_none_or(|lag_max| lag.max(report.promotion.missed) <= lag_max);
            let is_fresh = is_valid && report.stale_for.is_some() && lag <= self.timing.over_after();
            let has_time = is_final || known.halt_ordered_at.is_none_or(|ordered_at| now < ordered_at + timeout);
            has_time.then_some(Candidate { id, report, rank, is_final, is_valid, is_fresh })
        };
        alive.filter_map(candidate).collect()
    }

    /// For how long a primary served after a replica had last heard from it.
    fn lag(&self, primary: NodeId, replica: &NodeState) -> Duration {
        // If the primary has not reported since the election, its time of death is unknown, so any lag is accepted.
        let Some(known) = self.known.get(&primary) else { return Duration::ZERO };
        // One that has restarted since may have been the last leader, whose replacement took up to a lease.
        let stale_for = replica.report.stale_for.unwrap_or_default();
        let (served_until, election) =
            known.served_until.map_or((self.elected_at, self.timing.lease), |at| (at, Duration::ZERO));
        (served_until + stale_for).saturating_sub(replica.reported_at + election)
    }
}

/// Until then, a loading replica could finish and acknowledge more writes.
fn is_told_to_halt(replica: &NodeState) -> bool {
    replica.halt_ordered_at.is_some_and(|at| at < replica.reported_at)
}

/// `None` if the files are from another shard.
fn rank_of_files(Position { shard, term, offset }: Position, primary: &Node) -> Option<Rank> {
    (term == 0 || shard == Position::shard_of(primary.shard_id())).then_some((term, offset))
}

/// The best of the replicas that may be promoted. `newest` has the best position. If it lacks SSD items and the shard
/// `has_time`, a complete replica that can fetch its writes is better.
fn choose<'c>(candidates: &'c [Candidate], newest: &Candidate, has_time: bool) -> Option<&'c Candidate> {
    let Promotion { is_disabled, lacks_ssd_items, kept_from, .. } = newest.report.promotion;
    let kept_from = kept_from.filter(|_| has_time && newest.report.position.term > 0);
    let is_preferred = |Candidate { report, rank, .. }: &Candidate| {
        if is_disabled || !lacks_ssd_items {
            return report.is_fetching == Some(true);
        }
        // One that has restarted has no offset, and would need a full sync.
        let can_resume = report.is_fetching.is_some() && report.offset > 0;
        can_resume && !report.promotion.lacks_ssd_items && kept_from.is_some_and(|from| *rank >= (newest.rank.0, from))
    };
    candidates.iter().filter(|it| !it.report.promotion.is_disabled).max_by_key(|it| {
        let Report { stall, promotion: Promotion { lacks_ssd_items, priority, .. }, .. } = it.report;
        // The others can resume only from a replica that has also received the last PING.
        let tie = (Reverse(priority), it.report.offset, it.id);
        (stall.is_none(), is_preferred(it), it.rank, it.is_valid, !lacks_ssd_items, tie)
    })
}
