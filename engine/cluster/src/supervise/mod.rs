//! The Raft leader's rules for granting leases, detecting failed nodes and failing over.
//!
//! ```text
//!   node --report: epoch, offset--> leader: a lease for the next second --> its cores may serve its slots
//!                                      |
//!       a primary is silent, stalled or has restarted, and its lease expires: `succession` finds the best copy
//! ```
//!
//! Invariants
//! - A slot gets a new primary only after the old one's lease has expired, or that node has acknowledged the change. So
//!   two primaries never serve one slot, provided that clocks run at nearly the same rate.
//! - A replica's report covers everything that it acknowledged before it halted. So a write counted by WAIT survives as
//!   long as one replica that has it is reachable.
//! - A lease ends no later than its full length after a majority last acknowledged the leader that granted it. That was
//!   before any later election, so a new leader need only assume that every node got a lease when it was elected.
//! - A node without a lease gets one only with the newest users. One that holds a lease may be one report behind.
//! - No lease is longer than the length recorded in the view, whatever the settings of the nodes.
//!
//! Absent on purpose: clocks, the network and the Raft log. Times are measured on the leader's clock, from an arbitrary
//! start.

mod report;
mod succession;
#[cfg(test)]
mod tests;

use core::time::Duration;
use std::collections::HashMap;

pub use self::report::{Grant, Promotion, Report, Stall};
use self::succession::Step;
use crate::{Cause, Change, Loss, Node, NodeId, View};

/// Timing parameters. Those of the leader apply to the whole cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// How long a primary may serve after requesting a lease.
    pub lease: Duration,
}

impl Timing {
    /// How often a node reports.
    pub fn report_every(self) -> Duration {
        self.lease / 10
    }

    /// How long after granting a lease the leader can be sure that it has expired, if clock rates differ by up to 10 %.
    pub fn over_after(self) -> Duration {
        self.lease + self.lease / 10
    }

    /// How long a primary may be silent before its replicas are told to stop replicating. This is shorter than a lease,
    /// so that their final offsets are known when the lease expires.
    fn suspect_after(self) -> Duration {
        self.lease * 7 / 10
    }

    /// How long a leader may go without any report, even its own, before it assumes that it was itself paused. It then
    /// collects reports for the same length of time before it proposes any change.
    fn stall_after(self) -> Duration {
        self.lease * 4 / 10
    }

    /// How long a new node may take from its admission to its first report.
    fn join_within(self) -> Duration {
        self.lease * 10
    }

    /// How long a failover waits for a silent primary to return if all its replicas are far behind.
    fn grace(self) -> Duration {
        self.lease * 5
    }

    /// How long a failover waits for a reachable replica to halt.
    fn timeout(self) -> Duration {
        self.lease / 2
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct NodeState {
    report: Report,
    reported_at: Duration,
    /// When the node last worked with its data; `None` if this leader has not seen it do so.
    served_until: Option<Duration>,
    /// Until when its reports may be those that the network has held back during its latest silence.
    backlog_until: Duration,
    /// For a primary that has restarted, when it had loaded its files. Otherwise the same as `reported_at`.
    waiting_since: Duration,
    /// When the node was last granted a lease, on the leader's clock.
    granted_at: Option<Duration>,
    /// When the node was first told to stop replicating; `None` if it is not being told to.
    halt_ordered_at: Option<Duration>,
    /// The newest epoch at the time of the node's last report. It must have applied that epoch by its next report.
    due_epoch: u64,
    /// Likewise, the version of the users.
    due_users_version: u64,
    /// The node's primary, as of its last report that was made under the current view.
    primary: Option<NodeId>,
}

impl NodeState {
    /// This state, with the replica's lag (`stale_for`, `whole_until_ms`) cleared unless it was measured against
    /// `primary`. A replica that reported under an older view may have been replicating another node.
    fn relative_to(mut self, primary: NodeId, view: &View) -> NodeState {
        let is_news = view.failovers.recent.iter().any(|it| it.successor == primary && it.epoch > self.report.epoch);
        if is_news || self.primary != Some(primary) {
            (self.report.stale_for, self.report.whole_until_ms) = (None, 0);
        }
        self
    }
}

/// A leader's supervision state for one term.
#[derive(Clone, Debug)]
pub struct Supervisor {
    /// The timing that this node is configured with.
    own_timing: Timing,
    /// The timing in effect: `own_timing`, unless the view does not allow leases that long yet.
    timing: Timing,
    elected_at: Duration,
    /// When all leases of earlier leaders have expired. Final once `has_been_confirmed`.
    inherited_until: Duration,
    /// The nodes that earlier leaders had found to be down. Final once `has_been_confirmed`.
    inherited_down: Vec<NodeId>,
    has_been_confirmed: bool,
    /// The start and end of the latest unbroken period in which reports arrived on time and leadership was confirmed.
    connected_period: (Duration, Duration),
    known: HashMap<NodeId, NodeState>,
    /// The version of the users that a lease requires.
    users_version: u64,
}

impl Supervisor {
    /// Starts supervising after an election.
    pub fn new(timing: Timing, now: Duration) -> Supervisor {
        Supervisor {
            own_timing: timing,
            timing,
            elected_at: now,
            inherited_until: now + timing.over_after(),
            inherited_down: Vec::new(),
            has_been_confirmed: false,
            connected_period: (now, now),
            known: HashMap::new(),
            users_version: 0,
        }
    }

    /// Follows a change of this node's setting. The leases that it has granted keep their length.
    pub fn set_timing(&mut self, timing: Timing, now: Duration) {
        if timing.lease < self.timing.lease {
            self.inherited_until = self.inherited_until.max(now + self.timing.over_after());
        }
        self.own_timing = timing;
    }

    /// The lease length to record in the view, in milliseconds, if it should change. A shorter length is recorded only
    /// after the longer leases have expired.
    pub fn lease_to_record(&self, view: &View, now: Duration) -> Option<u64> {
        let (own_ms, recorded_ms) = (self.own_timing.lease.as_millis() as u64, view.parameters.lease_ms);
        let is_due = own_ms > recorded_ms || own_ms < recorded_ms && now >= self.inherited_until;
        (self.has_been_confirmed && is_due).then_some(own_ms)
    }

    fn note_view(&mut self, view: &View, is_confirmed: bool) {
        let recorded = Timing { lease: view.lease() };
        if !self.has_been_confirmed {
            self.inherited_until = self.inherited_until.max(self.elected_at + recorded.over_after());
            self.inherited_down = view.nodes().iter().filter(|node| node.is_down).map(|node| node.id).collect();
        }
        self.has_been_confirmed |= is_confirmed;
        let is_capped = !recorded.lease.is_zero() && recorded.lease < self.own_timing.lease;
        self.timing = if is_capped { recorded } else { self.own_timing };
    }

    /// Registers an admitted node, so that it is not considered silent before it has had time to report. It can report
    /// only after several syncs of both logs. A new node gets time for slow disks, since no failover waits for it.
    pub fn welcome(&mut self, id: NodeId, is_new: bool, now: Duration) {
        let report = Report { is_loading: true, ..Report::default() };
        let reported_at = if is_new { now + self.timing.join_within() } else { now };
        self.known.entry(id).or_insert(NodeState { report, reported_at, ..NodeState::default() });
    }

    /// Handles a report. A node's reports must be passed in the order sent. `acked_ago` is the age of the latest
    /// message of this leader that a majority has acknowledged; `None` unless `view` includes the changes of all
    /// earlier leaders.
    pub fn on_report(
        &mut self,
        id: NodeId,
        report: Report,
        view: &View,
        acked_ago: Option<Duration>,
        now: Duration,
    ) -> Grant {
        self.note_view(view, acked_ago.is_some());
        let (timeout, age) = (self.timing.lease, acked_ago.unwrap_or(Duration::MAX));
        let is_confirmed = age < timeout;
        let proposed =
            view.node(id).filter(|_| self.has_caught_up(now)).and_then(|node| self.decide_for(view, node, now));
        if matches!(proposed, Some(Change::Failover { .. })) {
            // The node is back too late for a lease: its failover may already be committing. Its report is not
            // recorded, so its replicas stay halted.
            return Grant { timeout, settled: self.settled(view, now), ..Grant::default() };
        }
        if age < self.timing.stall_after() {
            let (since, until) = self.connected_period;
            self.connected_period = (if now < until + self.timing.stall_after() { since } else { now }, now);
        }
        let is_member = view.node(id).is_some();
        let keeps_up = report.epoch == view.epoch() || report.epoch < view.epoch() && self.may_lag(id, report, now);
        let has_users = self.has_users(id, report, now);
        if is_member {
            self.record(id, report, view, now);
        }
        // A node with an old view may believe that it owns a slot that has moved.
        let is_current = is_confirmed && is_member && keeps_up && has_users;
        let primary = view.node(id).and_then(|node| node.primary).unwrap_or(id);
        let step = self.next_step(view, primary, now);
        let may_serve = is_current && (primary != id || step == Step::Keep);
        let (donor, awaited) = match step {
            Step::Fetch { node, donor } if node == id => {
                (Some((donor, self.known[&donor].report.position)), Some(donor))
            }
            Step::Fetch { donor: replica, .. } | Step::Await(replica) => (None, Some(replica)),
            Step::Keep | Step::Wait | Step::Promote { .. } => (None, None),
        };
        // A halted replica resumes only when both it and this leader know that its primary is still a primary.
        let may_follow = is_confirmed && report.epoch >= view.epoch() && self.known.contains_key(&primary);
        let must_halt = primary != id
            && donor.is_none()
            && (self.must_replicas_halt(view, primary, step, now) || report.has_halted && !may_follow);
        if let Some(known) = self.known.get_mut(&id) {
            known.granted_at = if may_serve { Some(now) } else { known.granted_at };
            known.halt_ordered_at = must_halt.then(|| known.halt_ordered_at.unwrap_or(now));
        }
        if self.known.len() > view.nodes().len() {
            // A node that has left may still hold a lease.
            let is_gone = |id: &&NodeId| view.node(**id).is_none() && self.has_lease_expired(**id, now);
            let gone: Vec<NodeId> = self.known.keys().filter(is_gone).copied().collect();
            gone.iter().for_each(|id| _ = self.known.remove(id));
        }
        let lease = if may_serve { timeout - age } else { Duration::ZERO };
        Grant { lease, timeout, settled: self.settled(view, now), must_halt, donor, awaited }
    }

    fn record(&mut self, id: NodeId, report: Report, view: &View, now: Duration) {
        let before = self.known.get(&id).copied();
        let lagging = before.filter(|_| report.epoch < view.epoch());
        let waiting = before.filter(|it| it.report.stale_for.or(report.stale_for).is_none() && !it.report.is_loading);
        let before = before.unwrap_or_default();
        let ends_silence = now >= before.reported_at + self.timing.suspect_after();
        let backlog_until = match ends_silence && before.served_until == Some(before.reported_at) {
            true => now + self.timing.report_every() * 3,
            false => before.backlog_until,
        };
        let state = NodeState {
            report,
            backlog_until,
            reported_at: now,
            served_until: match report.stall {
                _ if report.stale_for.is_none() || now < backlog_until => before.served_until,
                Some(Stall::Disk(time) | Stall::Thread(time)) => Some(now.saturating_sub(time)),
                None => Some(now),
            },
            waiting_since: waiting.map_or(now, |known| known.waiting_since),
            // A replica cannot halt while it loads, so its time to do so starts afterwards.
            halt_ordered_at: before.halt_ordered_at.filter(|_| report.is_loading || !before.report.is_loading),
            due_epoch: view.epoch().max(report.epoch),
            due_users_version: self.users_version,
            primary: lagging.map_or(view.node(id).and_then(|node| node.primary), |known| known.primary),
            ..before
        };
        self.known.insert(id, state);
    }

    /// True if a node may get a lease although its view is outdated. During a migration, views change faster than nodes
    /// report, so a node whose lease has not lapsed may be one report behind. This is safe because `settled` has
    /// included its epoch all along, so no other node serves a slot that it believes it owns.
    fn may_lag(&self, id: NodeId, report: Report, now: Duration) -> bool {
        let is_leased = |known: &NodeState| known.granted_at.is_some_and(|at| now < at + self.timing.lease);
        let has_kept_up = self.known.get(&id).is_some_and(|known| is_leased(known) && report.epoch >= known.due_epoch);
        // A restarted node has forgotten which slots it was handing over.
        has_kept_up && report.stale_for.is_some()
    }

    /// Sets the version of the users that a lease requires, as of the view of the next report.
    pub fn require_users(&mut self, version: u64) {
        self.users_version = version;
    }

    /// True if a node's users allow it a lease. Its lag is safe for the same reason as in `may_lag`.
    fn has_users(&self, id: NodeId, report: Report, now: Duration) -> bool {
        let leased =
            self.known.get(&id).filter(|known| known.granted_at.is_some_and(|at| now < at + self.timing.lease));
        report.users_version.unwrap_or(0) >= leased.map_or(self.users_version, |known| known.due_users_version)
    }

    /// The oldest version of the users with which any node may be serving, now or later.
    pub fn settled_users(&self, view: &View, now: Duration) -> u64 {
        let is_missing = |node: &Node| !self.known.contains_key(&node.id);
        if !self.has_been_confirmed || now < self.inherited_until && view.nodes().iter().any(is_missing) {
            return 0;
        }
        let serving = self.known.iter().filter(|(id, _)| !self.has_lease_expired(**id, now));
        serving.map(|(_, known)| known.report.users_version.unwrap_or(0)).fold(self.users_version, u64::min)
    }

    /// True if every node has reported that it has this version of the table of users.
    pub fn all_have_users(&self, view: &View, version: u64) -> bool {
        let reported = |node: &Node| self.known.get(&node.id)?.report.users_version;
        view.nodes().iter().all(|node| reported(node) == Some(version))
    }

    /// True if every node that is up has reported, and none runs a version that cannot replace the secret.
    pub fn can_rotate(&self, view: &View) -> bool {
        view.nodes().iter().all(|node| self.known.get(&node.id).map_or(node.is_down, |it| it.report.supports_rotation))
    }

    /// True if some node is new, or has reported without supporting the table of users.
    pub fn has_nodes_without_users(&self, view: &View) -> bool {
        view.nodes().iter().any(|node| self.known.get(&node.id).is_some_and(|it| it.report.users_version.is_none()))
    }

    /// The next change to propose, if any.
    pub fn decide(&self, view: &View, now: Duration) -> Option<Change> {
        if !self.has_caught_up(now) {
            return None;
        }
        let changes = view.nodes().iter().filter_map(|node| self.decide_for(view, node, now));
        // Failovers come first, since nobody is serving the failed primary's slots.
        changes.min_by_key(|change| !matches!(change, Change::Failover { .. }))
    }

    /// True if `decide` would propose a failover, but for a recent pause of this leader.
    pub fn withholds_failover(&self, view: &View, now: Duration) -> bool {
        let is_due = |node| matches!(self.decide_for(view, node, now), Some(Change::Failover { .. }));
        !self.has_caught_up(now) && view.nodes().iter().any(is_due)
    }

    /// True if a node is marked as down, and has not reported since.
    pub fn is_dead(&self, view: &View, id: NodeId, now: Duration) -> bool {
        let is_silent = self.has_caught_up(now) && self.silence(id, now) >= self.timing.suspect_after();
        is_silent && view.node(id).is_some_and(|node| node.is_down)
    }

    /// False if this leader was itself paused or partitioned and has yet to catch up on reports.
    fn has_caught_up(&self, now: Duration) -> bool {
        let (since, until) = self.connected_period;
        now < until + self.timing.stall_after() && now >= since + self.timing.stall_after()
    }

    fn decide_for(&self, view: &View, node: &Node, now: Duration) -> Option<Change> {
        let is_silent = self.silence(node.id, now) >= self.timing.suspect_after();
        let lease_expired = self.has_lease_expired(node.id, now);
        match self.trouble_of(node.id, now).filter(|_| lease_expired).map(|it| (it, self.next_step(view, node.id, now)))
        {
            Some((cause, Step::Promote { replica, whole_until_ms })) => {
                // The caller fills in the wall-clock time.
                let loss = Loss { cause, at_ms: 0, whole_until_ms };
                return Some(Change::Failover { primary: node.id, replica, is_down: is_silent, loss });
            }
            Some((Cause::Silent, Step::Wait)) => return None,
            Some(_) | None => {}
        }
        let is_back = !is_silent && self.known.contains_key(&node.id);
        let is_down = if node.is_down { !is_back } else { is_silent && lease_expired };
        (is_down != node.is_down).then_some(Change::Health { node: node.id, is_down })
    }

    /// The time since a node's last report.
    fn silence(&self, id: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.known.get(&id).map_or(self.elected_at, |known| known.reported_at))
    }

    /// True if a node cannot hold a lease of this or any earlier leader.
    fn has_lease_expired(&self, id: NodeId, now: Duration) -> bool {
        let granted_at = self.known.get(&id).and_then(|known| known.granted_at);
        now >= self.inherited_until && granted_at.is_none_or(|at| now >= at + self.timing.over_after())
    }

    /// The oldest epoch among the nodes that may be serving slots, including those that left since the election.
    fn settled(&self, view: &View, now: Duration) -> u64 {
        let is_new = now < self.inherited_until;
        if is_new && view.nodes().iter().any(|node| !self.known.contains_key(&node.id)) {
            // A node that has not reported yet may hold a lease from an earlier leader, under any epoch.
            return 0;
        }
        let serving = self.known.iter().filter(|(id, _)| !self.has_lease_expired(**id, now));
        serving.map(|(_, known)| known.report.epoch).min().unwrap_or(view.epoch()).min(view.epoch())
    }
}
