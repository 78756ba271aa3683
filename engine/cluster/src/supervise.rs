//! The Raft leader's rules for granting leases, detecting failed nodes and failing over.
//!
//! ```text
//!   node --report: epoch, offset--> leader: a lease for the next second --> its cores may serve its slots
//!                                      |
//!       a primary is silent and its lease expires: its replicas halt and report their offsets,
//!       and the one with the highest offset is promoted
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

use core::time::Duration;
use std::cmp::Reverse;
use std::collections::HashMap;

use crate::{Cause, Change, Loss, Node, NodeId, View};

/// The value of [`Report::files_until_ms`] for files whose age cannot be told.
pub const FILES_OF_UNKNOWN_AGE: u64 = 1;
/// By how much the files of two nodes must differ in age for the difference not to be blamed on their clocks.
const CLOCK_OFFSET_MAX_MS: u64 = 10_000;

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

    /// How long a failover waits for a silent primary to return if all its replicas are far behind.
    fn grace(self) -> Duration {
        self.lease * 5
    }

    /// How long a failover waits for a reachable replica to halt.
    fn timeout(self) -> Duration {
        self.lease / 2
    }
}

/// A node's periodic status report to the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The epoch of the view that the node's cores have applied.
    pub epoch: u64,
    /// The node's replication offset; zero during the first full sync.
    pub offset: u64,
    /// For a replica: the time since it was last known to be caught up; `None` if it has never caught up with its
    /// current primary, as after a failover.
    ///
    /// For a primary: zero, or `None` if it restarted without its data and has no lease yet. Until it gets a lease, it
    /// serves neither clients nor its replicas, because they may still have the data.
    pub stale_for: Option<Duration>,
    /// For a replica: it has stopped replicating, as instructed.
    pub has_halted: bool,
    /// For a replica: it has every write acknowledged before this time, by the primary's clock; 0 if unknown.
    pub whole_until_ms: u64,
    /// For a node that has neither served nor synced since it started: the files that it loaded have the writes up to
    /// this time, by its own clock; 0 if it has none.
    pub files_until_ms: u64,
    /// For a replica: whether it may be promoted.
    pub promotion: Promotion,
    /// The version of the users that the node's cores have applied; `None` if its version of Pinion has no users.
    pub users_version: Option<u64>,
}

/// The conditions under which a replica is promoted automatically.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Promotion {
    /// Never.
    pub is_disabled: bool,
    /// Among replicas with the same data, the one with the lowest value is promoted.
    pub priority: u32,
    /// Not if it is further behind than this; `None` for no limit.
    pub lag_max: Option<Duration>,
    /// For how long it has been disconnected while leaders considered its primary alive. A new leader has no other way
    /// to tell how far behind it is.
    pub missed: Duration,
    /// Only if no replica with the same writes has received all items from its primary's SSD.
    pub lacks_ssd_items: bool,
}

/// The leader's response to a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Grant {
    /// How long the node may serve its slots, counted from when it sent the report; zero denies it.
    pub lease: Duration,
    /// The full length of a lease, from which the node derives how often it reports.
    pub timeout: Duration,
    /// The oldest view epoch under which any node may still be serving slots.
    pub settled: u64,
    /// For a replica: its primary is silent, so it must stop replicating.
    pub must_halt: bool,
}

#[derive(Clone, Copy, Debug)]
struct NodeState {
    report: Report,
    reported_at: Duration,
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
            has_been_confirmed: false,
            connected_period: (now, now),
            known: HashMap::new(),
            users_version: 0,
        }
    }

    /// The lease length to record in the view, in milliseconds, if it should change. A shorter length is recorded only
    /// after the longer leases have expired.
    pub fn lease_to_record(&self, view: &View, now: Duration) -> Option<u64> {
        let (own_ms, recorded_ms) = (self.own_timing.lease.as_millis() as u64, view.parameters.lease_ms);
        let is_due = own_ms > recorded_ms || own_ms < recorded_ms && now >= self.inherited_until;
        (self.has_been_confirmed && is_due).then_some(own_ms)
    }

    fn note_recorded_lease(&mut self, view: &View, is_confirmed: bool) {
        let recorded = Timing { lease: Duration::from_millis(view.parameters.lease_ms) };
        if !self.has_been_confirmed {
            self.inherited_until = self.inherited_until.max(self.elected_at + recorded.over_after());
        }
        self.has_been_confirmed |= is_confirmed;
        let is_capped = !recorded.lease.is_zero() && recorded.lease < self.own_timing.lease;
        self.timing = if is_capped { recorded } else { self.own_timing };
    }

    /// Registers a new node, so that it is not considered silent before it has had time to report.
    pub fn welcome(&mut self, id: NodeId, now: Duration) {
        let new_node = NodeState {
            report: Report::default(),
            reported_at: now,
            granted_at: None,
            halt_ordered_at: None,
            due_epoch: 0,
            due_users_version: 0,
            primary: None,
        };
        self.known.entry(id).or_insert(new_node);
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
        self.note_recorded_lease(view, acked_ago.is_some());
        let (timeout, age) = (self.timing.lease, acked_ago.unwrap_or(Duration::MAX));
        let is_confirmed = age < timeout;
        let proposed =
            view.node(id).filter(|_| self.has_caught_up(now)).and_then(|node| self.decide_for(view, node, now));
        if matches!(proposed, Some(Change::Failover { .. })) {
            // The node is back too late for a lease: its failover may already be committing. Its report is not
            // recorded, so its replicas stay halted.
            return Grant { lease: Duration::ZERO, timeout, settled: self.settled(view, now), must_halt: false };
        }
        if age < self.timing.stall_after() {
            let (since, until) = self.connected_period;
            self.connected_period = (if now < until + self.timing.stall_after() { since } else { now }, now);
        }
        let is_member = view.node(id).is_some();
        let keeps_up = report.epoch == view.epoch() || report.epoch < view.epoch() && self.may_lag(id, report, now);
        let has_users = self.has_users(id, report, now);
        if is_member {
            let before = self.known.get(&id);
            let (granted_at, halt_ordered_at) =
                before.map_or((None, None), |known| (known.granted_at, known.halt_ordered_at));
            let due_epoch = view.epoch().max(report.epoch);
            let lagging = before.filter(|_| report.epoch < view.epoch());
            let primary = lagging.map_or(view.node(id).and_then(|node| node.primary), |known| known.primary);
            let (reported_at, due_users_version) = (now, self.users_version);
            let state =
                NodeState { report, reported_at, granted_at, halt_ordered_at, due_epoch, due_users_version, primary };
            self.known.insert(id, state);
        }
        // A node with an old view may believe that it owns a slot that has moved.
        let is_current = is_confirmed && is_member && keeps_up && has_users;
        // A primary that has restarted may serve only if no replica with newer data can replace it.
        let has_lost = report.stale_for.is_none() && view.node(id).is_some_and(|node| !node.slots.is_empty());
        let may_serve = is_current && !(has_lost && self.may_have_successor(view, id, now));
        let must_halt = self.must_halt(view, id, report, is_confirmed, now);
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
        Grant { lease, timeout, settled: self.settled(view, now), must_halt }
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

    /// True if every node has reported that it supports the table of users, and has none yet.
    pub fn all_await_users(&self, view: &View) -> bool {
        view.nodes().iter().all(|node| self.known.get(&node.id).is_some_and(|it| it.report.users_version == Some(0)))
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

    /// False if this leader was itself paused or partitioned and has yet to catch up on reports.
    fn has_caught_up(&self, now: Duration) -> bool {
        let (since, until) = self.connected_period;
        now < until + self.timing.stall_after() && now >= since + self.timing.stall_after()
    }

    fn decide_for(&self, view: &View, node: &Node, now: Duration) -> Option<Change> {
        let is_silent = self.silence(node.id, now) >= self.timing.suspect_after();
        let lease_expired = self.has_lease_expired(node.id, now);
        if lease_expired && !node.slots.is_empty() && self.is_lost(node.id, now) {
            match self.choose_successor(view, node.id, now) {
                Some(Successor::Ready(replica)) => {
                    let cause = if is_silent { Cause::Silent } else { Cause::Restarted };
                    let whole_until_ms = self.known[&replica].relative_to(node.id, view).report.whole_until_ms;
                    // The caller fills in the wall-clock time.
                    let loss = Loss { cause, at_ms: 0, whole_until_ms };
                    return Some(Change::Failover { primary: node.id, replica, is_down: is_silent, loss });
                }
                Some(Successor::Awaited) => return None,
                None => {}
            }
        }
        let is_back = !is_silent && self.known.contains_key(&node.id);
        let is_down = if node.is_down { !is_back } else { is_silent && lease_expired };
        (is_down != node.is_down).then_some(Change::Health { node: node.id, is_down })
    }

    /// True if `primary` has a replica that may be alive and may be promoted. A replica that has not reported to this
    /// leader yet counts for as long as the election is recent.
    fn may_have_successor(&self, view: &View, primary: NodeId, now: Duration) -> bool {
        view.replicas_of(primary).any(|replica| {
            let known = self.known.get(&replica.id).map(|known| known.relative_to(primary, view));
            let has_data = |known: &NodeState| known.report.offset > 0 || self.has_newer_files(view, primary, known);
            let may_succeed = known.is_none_or(|known| has_data(&known) && self.is_eligible(primary, &known));
            may_succeed && self.silence(replica.id, now) < self.timing.over_after()
        })
    }

    /// Chooses the replica to promote; `None` if none qualifies.
    fn choose_successor(&self, view: &View, primary: NodeId, now: Duration) -> Option<Successor> {
        let alive = view.replicas_of(primary).filter_map(|replica| {
            let known = self.known.get(&replica.id)?.relative_to(primary, view);
            let is_alive = now.saturating_sub(known.reported_at) < self.timing.suspect_after();
            let has_data = self.is_fresh(primary, &known, now) || self.has_newer_files(view, primary, &known);
            let qualifies = has_data && self.is_eligible(primary, &known);
            (is_alive && qualifies).then_some((known, replica.id))
        });
        let alive: Vec<(NodeState, NodeId)> = alive.collect();
        if alive.is_empty() {
            return None;
        }
        let is_awaited = |known: &NodeState| {
            !known.report.has_halted
                && known.halt_ordered_at.is_none_or(|halt_ordered_at| now < halt_ordered_at + self.timing.timeout())
        };
        if alive.iter().any(|(known, _)| is_awaited(known)) {
            return Some(Successor::Awaited);
        }
        let halted = alive.iter().map(|(known, id)| (known.report, id)).filter(|(report, _)| report.has_halted);
        // Offsets are comparable only within one replication stream. So prefer replicas that have caught up with this
        // primary at some point; the others' offsets may come from an earlier primary.
        let best = halted.max_by_key(|(report, id)| {
            let Promotion { lacks_ssd_items, priority, .. } = report.promotion;
            (report.stale_for.is_some(), report.offset, report.files_until_ms, !lacks_ssd_items, Reverse(priority), *id)
        });
        Some(best.map_or(Successor::Awaited, |(_, id)| Successor::Ready(*id)))
    }

    /// False if a replica's settings rule out its promotion, or if its primary has restarted with newer data.
    fn is_eligible(&self, primary: NodeId, replica: &NodeState) -> bool {
        let (known, Report { stale_for, whole_until_ms, promotion, .. }) = (self.known.get(&primary), replica.report);
        let served_until = known.and_then(|known| known.granted_at);
        let behind =
            served_until.zip(stale_for).map(|(until, stale)| (until + stale).saturating_sub(replica.reported_at));
        let lag = behind.unwrap_or_default().max(promotion.missed);
        let files_until_ms = known.map_or(0, |known| known.report.files_until_ms);
        let has_older_data = whole_until_ms > 0 && whole_until_ms < files_until_ms;
        !promotion.is_disabled && promotion.lag_max.is_none_or(|lag_max| lag <= lag_max) && !has_older_data
    }

    /// True if a replica has restarted with files, and its primary has restarted with clearly older ones or none, or
    /// has left its address to a new node.
    fn has_newer_files(&self, view: &View, primary: NodeId, replica: &NodeState) -> bool {
        let restarted = self.known.get(&primary).filter(|known| known.report.stale_for.is_none());
        let is_replaced = view.node(primary).is_some_and(|dead| view.nodes().iter().any(|node| node.replaces(dead)));
        match (restarted.map(|known| known.report.files_until_ms), replica.report.files_until_ms) {
            (_, 0) => false,
            _ if is_replaced => true,
            (None | Some(FILES_OF_UNKNOWN_AGE), _) => false,
            (Some(0), _) => true,
            (Some(until_ms), replica_until_ms) => replica_until_ms > until_ms + CLOCK_OFFSET_MAX_MS,
        }
    }

    /// True if a replica's data is recent enough for it to be promoted now.
    fn is_fresh(&self, primary: NodeId, replica: &NodeState, now: Duration) -> bool {
        let known = self.known.get(&primary);
        let has_lost = known.is_some_and(|known| known.report.stale_for.is_none());
        if has_lost || self.silence(primary, now) >= self.timing.grace() {
            // Stale data is better than none.
            return replica.report.offset > 0;
        }
        let Some(stale_for) = replica.report.stale_for else { return false };
        // The replica must have been caught up no more than about one lease before the primary's last report. If the
        // primary has not reported since the election, its time of death is unknown, so any lag is accepted.
        known.is_none_or(|known| replica.reported_at + self.timing.over_after() >= known.reported_at + stale_for)
    }

    /// The time since a node's last report.
    fn silence(&self, id: NodeId, now: Duration) -> Duration {
        now.saturating_sub(self.known.get(&id).map_or(self.elected_at, |known| known.reported_at))
    }

    /// True if a primary is silent or has restarted without its data, which makes it a candidate for failover.
    fn is_lost(&self, primary: NodeId, now: Duration) -> bool {
        let lacks_items = self.known.get(&primary).is_some_and(|known| known.report.stale_for.is_none());
        lacks_items || self.silence(primary, now) >= self.timing.suspect_after()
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

    fn must_halt(&self, view: &View, id: NodeId, report: Report, is_confirmed: bool, now: Duration) -> bool {
        let Some(primary) = view.node(id).and_then(|node| node.primary) else { return false };
        // A halted replica resumes only when both it and this leader know that its primary is still a primary.
        let may_follow = is_confirmed && report.epoch >= view.epoch() && self.known.contains_key(&primary);
        self.is_lost(primary, now) || report.has_halted && !may_follow
    }
}

enum Successor {
    /// This replica has halted and has the highest offset.
    Ready(NodeId),
    /// Some replicas have not reported their final offsets yet.
    Awaited,
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENTH: Duration = Duration::from_millis(100);

    fn id(number: u8) -> NodeId {
        NodeId::parse(&format!("{number:040x}")).expect("a valid value")
    }

    /// A cluster of primary 1 with replicas 2 and 3, and primary 4.
    struct Scene {
        rules: Supervisor,
        view: View,
        now: Duration,
    }

    impl Scene {
        fn new() -> Scene {
            let node = |number: u8| Node {
                primary: matches!(number, 2 | 3).then(|| id(1)),
                slots: if number == 1 { vec![0..=9] } else { Vec::new() },
                ..Node::new(id(number), 1)
            };
            let view = View::new(7, (1..5).map(node).collect()).expect("a valid view");
            let timing = Timing { lease: TENTH * 10 };
            Scene { rules: Supervisor::new(timing, TENTH), view, now: TENTH }
        }

        fn on_report(&mut self, number: u8, report: Report) -> Grant {
            self.rules.on_report(id(number), Report { epoch: 7, ..report }, &self.view, Some(Duration::ZERO), self.now)
        }

        /// Advances time while these nodes report ten times per lease, and replicas halt when told.
        fn pass(&mut self, tenths: u32, reports: &[(u8, Report)]) -> Option<Change> {
            let mut halted = [false; 5];
            for _ in 0..tenths {
                self.now += TENTH;
                for (number, report) in reports {
                    let has_halted = halted[usize::from(*number)];
                    halted[usize::from(*number)] = self.on_report(*number, Report { has_halted, ..*report }).must_halt;
                }
                if let Some(change) = self.rules.decide(&self.view, self.now) {
                    return Some(change);
                }
            }
            None
        }
    }

    #[test]
    fn users_settle_once_every_node_has_them_or_has_lost_its_lease() {
        let with = |version| Report { users_version: Some(version), ..at(0, Some(0)) };
        let (mut scene, settled) = (Scene::new(), |scene: &Scene| scene.rules.settled_users(&scene.view, scene.now));
        scene.pass(1, &[1, 2, 3].map(|number| (number, with(0))));
        assert!(!scene.rules.all_await_users(&scene.view));
        scene.pass(12, &[1, 2, 3, 4].map(|number| (number, with(0))));
        assert!(scene.rules.all_await_users(&scene.view));
        scene.rules.require_users(2);
        // Node 4 keeps reporting the old users. It gets one more lease.
        let reports = [(1, with(2)), (2, with(2)), (3, with(2)), (4, with(1))];
        scene.pass(11, &reports);
        assert_eq!(settled(&scene), 1);
        scene.pass(1, &reports);
        assert_eq!(settled(&scene), 2);
        assert!(scene.on_report(4, with(1)).lease.is_zero() && scene.on_report(4, at(0, Some(0))).lease.is_zero());
        assert!(!scene.on_report(4, with(2)).lease.is_zero());
        // A new leader knows nothing about the leases of its predecessor.
        scene.rules = Supervisor::new(Timing { lease: TENTH * 10 }, scene.now);
        scene.rules.require_users(2);
        scene.pass(10, &reports[..3]);
        assert_eq!(settled(&scene), 0);
        scene.pass(1, &reports[..3]);
        assert_eq!(settled(&scene), 2);
    }

    fn at(offset: u64, stale_for: Option<u32>) -> Report {
        Report { offset, stale_for: stale_for.map(|tenths| TENTH * tenths), ..Report::default() }
    }

    fn failover(replica: u8, is_down: bool) -> Option<Change> {
        let loss = Loss { cause: if is_down { Cause::Silent } else { Cause::Restarted }, at_ms: 0, whole_until_ms: 0 };
        Some(Change::Failover { primary: id(1), replica: id(replica), is_down, loss })
    }

    /// How far it was behind the deposed primary says nothing about the successor's writes.
    #[test]
    fn a_replica_that_has_missed_a_failover_understates_no_loss() {
        let (mut scene, stale) = (Scene::new(), Report { whole_until_ms: 5000, ..at(50, Some(0)) });
        assert_eq!(scene.pass(12, &[1, 2, 3, 4].map(|number| (number, stale))), None);
        let loss = Loss { cause: Cause::Forced, at_ms: 0, whole_until_ms: 0 };
        scene.view =
            scene.view.apply(&Change::Failover { primary: id(1), replica: id(2), is_down: true, loss }).unwrap();
        let loss = (0..100).find_map(|_| {
            scene.now += TENTH;
            [3, 4].into_iter().for_each(|number| _ = scene.on_report(number, Report { has_halted: true, ..stale }));
            let change = scene.rules.decide(&scene.view, scene.now)?;
            scene.view = scene.view.apply(&change).unwrap();
            if let Change::Failover { loss, .. } = change { Some(loss) } else { None }
        });
        assert_eq!(loss.map(|loss| loss.whole_until_ms), Some(0));
    }

    #[test]
    fn a_new_node_is_given_time_to_report() {
        let mut scene = Scene::new();
        let alive = [1, 2, 3].map(|number| (number, Report { stale_for: Some(Duration::ZERO), ..Report::default() }));
        scene.now += TENTH * 20;
        scene.on_report(1, alive[0].1);
        scene.rules.welcome(id(4), scene.now);
        assert_eq!(scene.pass(6, &alive), None);
        assert_eq!(scene.pass(6, &alive), Some(Change::Health { node: id(4), is_down: true }));
    }

    #[test]
    fn the_most_advanced_replica_replaces_a_silent_primary() {
        let others = [(2, at(50, Some(0))), (3, at(40, Some(0))), (4, at(0, Some(0)))];
        let mut scene = Scene::new();
        let all = [&[(1, at(50, Some(0)))], &others[..]].concat();
        assert_eq!(scene.pass(50, &all), None);
        assert_eq!(scene.pass(10, &others), None, "its lease is not over");
        assert_eq!(scene.pass(3, &others), failover(2, true));
        let late = scene.on_report(1, at(50, Some(0)));
        assert_eq!(late.lease, Duration::ZERO, "its failover may be committed already");
    }

    #[test]
    fn replicas_of_a_primary_that_died_long_before_the_election_are_good_enough() {
        let others = [(2, at(40, Some(90))), (3, at(50, Some(95))), (4, at(0, Some(0)))];
        assert_eq!(Scene::new().pass(20, &others), failover(3, true));
    }

    #[test]
    fn a_primary_without_its_items_yields_to_a_replica_that_has_them() {
        let others = |offset| [(1, at(0, None)), (2, at(offset, Some(1))), (3, at(0, None)), (4, at(0, Some(0)))];
        assert_eq!(Scene::new().pass(20, &others(50)), failover(2, false));
        let mut scene = Scene::new();
        assert_eq!(scene.pass(20, &others(0)), None);
        assert_eq!(scene.on_report(1, at(0, None)).lease, TENTH * 10, "no replica has the data");
    }

    #[test]
    fn a_restarted_primary_stays_if_its_files_are_newer_than_its_replicas() {
        for (whole_until_ms, is_replaced) in [(4_000, false), (6_000, true), (0, true)] {
            let restarted = Report { files_until_ms: 5_000, ..at(0, None) };
            let all = [(1, restarted), (2, Report { whole_until_ms, ..at(50, Some(1)) }), (3, at(0, None))];
            let (mut scene, all) = (Scene::new(), [&all[..], &[(4, at(0, Some(0)))]].concat());
            assert_eq!(scene.pass(20, &all).is_some(), is_replaced, "{whole_until_ms}");
            assert_eq!(scene.on_report(1, restarted).lease.is_zero(), is_replaced, "{whole_until_ms}");
        }
    }

    #[test]
    fn a_restarted_replica_is_promoted_if_its_files_are_clearly_newer() {
        let restarted = |files_until_ms| Report { files_until_ms, ..at(0, None) };
        for (primary_ms, replica_ms, is_promoted) in
            [(0, 5_000, true), (5_000, 16_000, true), (5_000, 9_000, false), (FILES_OF_UNKNOWN_AGE, 16_000, false)]
        {
            let all = [(1, restarted(primary_ms)), (2, restarted(replica_ms)), (3, at(0, None)), (4, at(0, Some(0)))];
            assert_eq!(Scene::new().pass(20, &all), failover(2, false).filter(|_| is_promoted), "{primary_ms}");
        }
    }

    #[test]
    fn settings_decide_which_replicas_are_promoted() {
        let limited = Promotion { lag_max: Some(TENTH * 100), ..Promotion::default() };
        let down = Some(Change::Health { node: id(1), is_down: true });
        for (second, third, stale_for, expected) in [
            (limited, limited, 0, failover(3, true)),
            (limited, Promotion { priority: 1, ..limited }, 0, failover(2, true)),
            (
                Promotion { priority: 1, ..limited },
                Promotion { lacks_ssd_items: true, ..limited },
                0,
                failover(2, true),
            ),
            (limited, Promotion { is_disabled: true, ..limited }, 0, failover(2, true)),
            (limited, Promotion { missed: TENTH * 101, ..limited }, 0, failover(2, true)),
            (limited, limited, 500, down),
        ] {
            let replica = |promotion| Report { promotion, ..at(50, Some(stale_for)) };
            let all = [(1, at(50, Some(0))), (2, replica(second)), (3, replica(third)), (4, at(0, Some(0)))];
            let mut scene = Scene::new();
            assert_eq!(scene.pass(20, &all), None);
            assert_eq!(scene.pass(20, &all[1..]), expected, "{third:?}");
            if let Some(change @ Change::Health { .. }) = expected {
                scene.view = scene.view.apply(&change).expect("it was up").at_epoch(7);
                assert_eq!(scene.pass(100, &all[1..]), None, "waiting does not make them eligible");
            }
        }
    }

    #[test]
    fn a_leader_with_a_shorter_timeout_waits_for_the_recorded_lease() {
        let others = [(2, at(50, Some(0))), (3, at(40, Some(0))), (4, at(0, Some(0)))];
        let mut scene = Scene::new();
        scene.view.parameters.lease_ms = 15_000;
        assert_eq!(scene.pass(160, &others), None);
        assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), None);
        assert_eq!(scene.pass(10, &others), failover(2, true));
        assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), Some(1_000));
    }

    #[test]
    fn a_lease_is_limited_by_the_record_and_by_the_last_acknowledgement() {
        let mut scene = Scene::new();
        scene.view.parameters.lease_ms = 500;
        for (acked_tenths_ago, tenths) in [(0, 5), (2, 3), (7, 0)] {
            let report = Report { epoch: 7, ..at(0, Some(0)) };
            let grant = scene.rules.on_report(id(4), report, &scene.view, Some(TENTH * acked_tenths_ago), scene.now);
            assert_eq!(grant.lease, TENTH * tenths);
        }
        assert_eq!(scene.rules.lease_to_record(&scene.view, scene.now), Some(1_000));
    }

    #[test]
    fn a_new_leader_resumes_replicas_only_after_their_primary_reports() {
        let mut scene = Scene::new();
        let halted = Report { has_halted: true, ..at(50, Some(3)) };
        assert!(scene.on_report(2, halted).must_halt);
        scene.on_report(1, at(50, Some(0)));
        assert!(!scene.on_report(2, halted).must_halt);
    }

    #[test]
    fn a_leader_that_was_paused_listens_before_it_decides() {
        let all = [(1, at(50, Some(0))), (2, at(50, Some(0))), (3, at(50, Some(0))), (4, at(0, Some(0)))];
        let mut scene = Scene::new();
        assert_eq!(scene.pass(20, &all), None);
        scene.now += TENTH * 20;
        assert_eq!(scene.rules.decide(&scene.view, scene.now), None);
        assert_eq!(scene.pass(1, &all[3..]), None, "the others are still to be read");
        assert_eq!(scene.pass(20, &all), None);
    }

    #[test]
    fn a_removed_node_counts_until_its_lease_expires() {
        let all = [(1, at(50, Some(0))), (2, at(50, Some(0))), (3, at(50, Some(0))), (4, at(0, Some(0)))];
        let mut scene = Scene::new();
        assert_eq!(scene.pass(20, &all), None);
        scene.view = scene.view.apply(&Change::Forget { node: id(4) }).expect("it has no slots");
        let report = Report { epoch: 8, ..at(50, Some(0)) };
        let mut settled = |tenths| {
            scene.now += TENTH * tenths;
            let on_report = |number| {
                scene.rules.on_report(id(number), report, &scene.view, Some(Duration::ZERO), scene.now).settled
            };
            [1, 2, 3].map(on_report)[2]
        };
        assert_eq!([settled(1), settled(5), settled(5)], [7, 7, 8]);
    }

    #[test]
    fn a_node_keeps_its_lease_while_it_lags_by_one_report() {
        let mut scene = Scene::new();
        for (tenths, newest, applied, is_granted) in [
            (1, 8, 7, false),
            (1, 8, 8, true),
            (1, 12, 9, true),
            (1, 15, 12, true),
            (1, 15, 14, false),
            (11, 16, 15, false),
            (1, 16, 17, false),
        ] {
            scene.now += TENTH * tenths;
            let (view, report) = (scene.view.clone().at_epoch(newest), Report { epoch: applied, ..at(0, Some(0)) });
            let grant = scene.rules.on_report(id(4), report, &view, Some(Duration::ZERO), scene.now);
            assert_eq!(!grant.lease.is_zero(), is_granted, "{applied} of {newest}");
        }
    }
}
