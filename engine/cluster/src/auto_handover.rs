//! Decides when the Raft leader moves the role of a degraded primary to one of its replicas.
//!
//! Invariants
//! - Two actions, and an action and any change of roles, are at least `PAUSE` apart.
//! - The successor is in sync, and has been healthy for `HEALTHY_PERIOD`.
//! - A node that has handed its role over gets it back only from a primary that was healthy for `PROVING_PERIOD`. So a
//!   load that is too much for every node of a shard visits each at most once.
//!
//! Absent on purpose: safety. A handover is an ordinary planned failover.

use core::time::Duration;
use std::collections::BTreeMap;

use crate::Deadline;
use crate::health::{SCORE_DEGRADED, Signal};
use crate::{Cause, Health, Healths, Node, NodeId, Status, View};

/// A signal above this score is healthy. One at or below it is on its way to degraded.
const SCORE_STRAINED: u8 = 75;
/// Long enough for the reports of other nodes to show the same load peak.
const DEGRADED_PERIOD: Duration = Duration::from_secs(2);
/// A healthy disk stalls for some seconds when another process writes much.
const SLOW_SYNCS_PERIOD: Duration = Duration::from_secs(10);
const HEALTHY_PERIOD: Duration = Duration::from_secs(5);
const PROVING_PERIOD: Duration = Duration::from_secs(600);
/// Longer than a planned failover may take.
const PAUSE: Duration = Duration::from_secs(5);
const RESIGN_EVERY: Duration = Duration::from_secs(600);
const LAG_MAX: Deadline = Deadline::new(1000, 25);

type Condition<'a> = &'a dyn Fn(&Node) -> bool;

/// What the leader should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverStep {
    /// Have `replica` take over from `primary`.
    HandOver {
        /// The degraded primary.
        primary: NodeId,
        /// Its successor.
        replica: NodeId,
    },
    /// Pass the leadership on, because all leases depend on this degraded node.
    Resign,
    /// Leave this degraded primary in place, for this reason.
    Keep(NodeId, &'static str),
}

/// What one node has seen of another in its present role.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    primary: Option<NodeId>,
    degraded_since: Option<Duration>,
    healthy_since: Option<Duration>,
    is_proven: bool,
}

/// The history that decisions need. Every node keeps one, so a new leader can act at once.
#[derive(Debug, Default)]
pub struct AutoHandover {
    records: BTreeMap<NodeId, Record>,
    quiet_since: Duration,
    resigned_at: Option<Duration>,
}

impl AutoHandover {
    /// Adds the latest reports. Call it several times a second.
    pub fn observe(&mut self, view: &View, healths: &Healths, now: Duration) {
        let before = std::mem::take(&mut self.records);
        for node in view.nodes() {
            let known = before.get(&node.id).filter(|record| record.primary == node.primary);
            self.quiet_since = if known.is_some() { self.quiet_since } else { now };
            let mut record = known.copied().unwrap_or(Record { primary: node.primary, ..Record::default() });
            let score = healths.get(&node.id).filter(|_| !node.is_down).map(Health::score);
            let since = |is_so: bool, since: Option<Duration>| is_so.then(|| since.unwrap_or(now));
            record.degraded_since = since(score.is_some_and(|it| it <= SCORE_DEGRADED), record.degraded_since);
            record.healthy_since = since(score.is_some_and(|it| it > SCORE_STRAINED), record.healthy_since);
            record.is_proven |= has_lasted(record.healthy_since, PROVING_PERIOD, now);
            self.records.insert(node.id, record);
        }
    }

    /// The next step of the leader `own`, which must take it. The arguments are those of the last `observe`.
    pub fn decide(&mut self, view: &View, healths: &Healths, own: NodeId, now: Duration) -> Option<HandoverStep> {
        if now < self.quiet_since + PAUSE {
            return None;
        }
        let is_degraded = |node: &&Node| {
            let syncs_slowly = |it| signals_up_to(it, SCORE_DEGRADED).all(|name| name == Signal::DiskSync.name());
            let period =
                if healths.get(&node.id).is_some_and(syncs_slowly) { SLOW_SYNCS_PERIOD } else { DEGRADED_PERIOD };
            has_lasted(self.records[&node.id].degraded_since, period, now)
        };
        let stays = |node: &&Node| !Status::is_leaving(node, healths);
        let degraded = Vec::from_iter(view.nodes().iter().filter(is_degraded).filter(stays));
        let steps = degraded.iter().filter(|node| !node.slots.is_empty()).map(|primary| {
            let successor = self.successor(primary, view, healths, now);
            (successor.is_err(), healths[&primary.id].score(), primary.id, successor)
        });
        let step = steps.min().map(|(.., primary, successor)| match successor {
            Ok(replica) => HandoverStep::HandOver { primary, replica },
            Err(why) => HandoverStep::Keep(primary, why),
        });
        let is_replica_or_next = |node: &&Node| {
            node.slots.is_empty() || matches!(step, Some(HandoverStep::HandOver { primary, .. }) if primary == own)
        };
        let healthy_count = self.records.values().filter(|record| record.healthy_since.is_some()).count();
        let may_resign = healthy_count > self.records.len() / 2
            && self.resigned_at.is_none_or(|resigned_at| now >= resigned_at + RESIGN_EVERY);
        if may_resign && degraded.iter().any(|node| node.id == own && is_replica_or_next(node)) {
            (self.resigned_at, self.quiet_since) = (Some(now), now);
            return Some(HandoverStep::Resign);
        }
        if let Some(HandoverStep::HandOver { .. }) = step {
            self.quiet_since = now;
        }
        step
    }

    /// The healthiest replica that may take over, or why none may.
    fn successor(&self, primary: &Node, view: &View, healths: &Healths, now: Duration) -> Result<NodeId, &'static str> {
        let health = &healths[&primary.id];
        if is_cluster_wide(primary, view, healths) {
            return Err("other primaries have the same problem");
        }
        let is_in_sync =
            |status: &Status| status.has_copy && status.lag.is_some_and(|lag| lag <= LAG_MAX.of(view.lease()));
        let is_willing = |status: &Status| !status.is_failover_disabled && !status.is_leaving;
        let has_handed_over = |node: &Node| {
            view.failovers.recent.iter().any(|it| it.primary == node.id && it.loss.cause == Cause::Planned)
        };
        let conditions: [(Condition<'_>, &str); 4] = [
            (
                &|node| Status::of(node, healths).is_some_and(|status| is_in_sync(status) && is_willing(status)),
                "no replica is in sync and may be promoted",
            ),
            (&|node| has_lasted(self.records[&node.id].healthy_since, HEALTHY_PERIOD, now), "no replica is healthy"),
            (
                &|node| !lacks_only_cpu_quota(health) || has_more_cpu_quota(&healths[&node.id], health),
                "its load would exceed the CPU quota of its replicas too",
            ),
            (
                &|node| self.records[&primary.id].is_proven || !has_handed_over(node),
                "its replicas are former primaries, and it has not been healthy for 10 minutes since it took over",
            ),
        ];
        let mut replicas = Vec::from_iter(view.replicas_of(primary.id));
        for (holds, why) in conditions {
            replicas.retain(|replica| holds(replica));
            if replicas.is_empty() {
                return Err(why);
            }
        }
        Ok(replicas.iter().max_by_key(|replica| healths[&replica.id].score()).expect("one is left").id)
    }
}

fn has_lasted(since: Option<Duration>, length: Duration, now: Duration) -> bool {
    since.is_some_and(|since| now >= since + length)
}

/// The names of the signals with at most this score.
fn signals_up_to(health: &Health, score: u8) -> impl Iterator<Item = &str> {
    health.readings.iter().filter(move |reading| reading.score <= score).map(|reading| reading.signal.as_str())
}

/// True if a shortage of CPU raises this signal.
fn depends_on_cpu(name: &str) -> bool {
    [Signal::CpuWait, Signal::CpuQuota, Signal::CpuThrottled, Signal::Lease].map(Signal::name).contains(&name)
}

/// True if each of a primary's degraded signals is strained on at least half of the other primaries, as in a load peak.
fn is_cluster_wide(primary: &Node, view: &View, healths: &Healths) -> bool {
    let others = view.nodes().iter().filter(|node| node.id != primary.id && !node.slots.is_empty());
    let others = Vec::from_iter(others.filter_map(|node| healths.get(&node.id)));
    signals_up_to(&healths[&primary.id], SCORE_DEGRADED).all(|name| {
        let is_alike = |other: &str| other == name || depends_on_cpu(other) && depends_on_cpu(name);
        let count = others.iter().filter(|health| signals_up_to(health, SCORE_STRAINED).any(is_alike)).count();
        count > 0 && 2 * count >= others.len()
    })
}

/// True if a node's CPU quota explains all of its degraded signals. The load that uses it up moves with the role.
fn lacks_only_cpu_quota(health: &Health) -> bool {
    let is_of_quota = |name: &str| name == Signal::CpuQuota.name() || name == Signal::CpuThrottled.name();
    signals_up_to(health, SCORE_STRAINED).any(is_of_quota) && signals_up_to(health, SCORE_DEGRADED).all(depends_on_cpu)
}

/// True if a replica has no CPU quota, or a quarter more than its primary. An older version does not report its size.
fn has_more_cpu_quota(replica: &Health, primary: &Health) -> bool {
    let has_quota = replica.readings.iter().any(|reading| reading.signal == Signal::CpuQuota.name());
    let [own, other] = [replica, primary].map(|health| health.usage.cpu_quota_millicores);
    !has_quota || other > 0 && own / 5 >= other / 4
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, Loss, Monitor, Usage};

    /// A node's signals and its CPU quota, by its number, its role (true for a primary) and the second.
    type Scenario<'s> = &'s dyn Fn(u16, bool, u64) -> (Vec<(Signal, f64)>, u64);

    const SLOW_DISK: (Signal, f64) = (Signal::DiskQuota, 0.99);
    const THROTTLED: (Signal, f64) = (Signal::CpuQuota, 1.0);
    const WITHIN_QUOTA: (Signal, f64) = (Signal::CpuQuota, 0.2);

    fn id(number: u16) -> NodeId {
        NodeId::parse(&format!("{number:040x}")).expect("a valid ID")
    }

    /// Runs three shards for an hour: primaries 1, 2 and 3, with replicas 11, 12 and 13. Node 3 is the first leader.
    /// Returns the second of each step, with the successor, or 0 for a resignation.
    fn steps(scenario: Scenario<'_>) -> Vec<(u64, u16)> {
        let node = |number| Node { ip: "192.0.2.1".to_owned(), ..Node::new(id(number), number) };
        let primaries = (1..=3).map(|number| Node { slots: vec![number..=number], ..node(number) });
        let replicas = (1..=3).map(|number| Node { primary: Some(id(number)), ..node(10 + number) });
        let mut view = View::new(1, primaries.chain(replicas).collect()).expect("a valid view");
        let (mut monitors, mut state, mut leader) = (BTreeMap::<u16, Monitor>::new(), AutoHandover::default(), id(3));
        let mut steps = Vec::new();
        for second in 0..3600 {
            let health = |node: &Node| {
                let (signals, cpu_quota_millicores) = scenario(node.port, node.primary.is_none(), second);
                let usage = Usage { cpu_quota_millicores, ..Usage::default() };
                let status = Some(Status { has_copy: true, lag: Some(Duration::ZERO), ..Status::default() });
                (node.id, Health { status, ..monitors.entry(node.port).or_default().observe(&signals, usage) })
            };
            let (healths, now) = (Healths::from_iter(view.nodes().iter().map(health)), Duration::from_secs(second));
            state.observe(&view, &healths, now);
            match state.decide(&view, &healths, leader, now) {
                Some(HandoverStep::HandOver { primary, replica }) => {
                    let loss = Loss { cause: Cause::Planned, at_ms: 0, whole_until_ms: 0 };
                    view = view.apply(&Change::Failover { primary, replica, is_down: false, loss }).expect("valid");
                    steps.push((second, view.node(replica).expect("a member").port));
                }
                Some(HandoverStep::Resign) => {
                    leader = id(12);
                    steps.push((second, 0));
                }
                Some(HandoverStep::Keep(..)) | None => {}
            }
        }
        steps
    }

    fn when(is_so: bool, signal: (Signal, f64)) -> (Vec<(Signal, f64)>, u64) {
        (Vec::from_iter(is_so.then_some(signal)), 0)
    }

    #[test]
    fn a_degraded_primary_hands_over_once() {
        assert_eq!(steps(&|node, _, second| when(node == 1 && second >= 100, SLOW_DISK)), [(104, 11)]);
        assert_eq!(steps(&|node, _, second| when(node == 1 && second % 100 < 4, SLOW_DISK)), []);
    }

    #[test]
    fn a_disk_that_stalls_for_some_seconds_causes_no_handover() {
        let stall = |seconds| steps(&move |node, _, at| when(node == 1 && at % 100 < seconds, (Signal::DiskSync, 0.5)));
        assert_eq!([stall(6).len(), stall(30).len()], [0, 1]);
    }

    #[test]
    fn a_degraded_leader_resigns_first() {
        assert_eq!(steps(&|node, _, second| when(node == 3 && second >= 100, SLOW_DISK)), [(104, 0), (109, 13)]);
    }

    #[test]
    fn two_faults_are_handled_one_at_a_time() {
        let signal = |node| if node == 1 { SLOW_DISK } else { (Signal::Memory, 0.95) };
        assert_eq!(steps(&|node, _, second| when(node <= 2 && second >= 100, signal(node))), [(104, 11), (110, 12)]);
    }

    #[test]
    fn the_successor_must_be_healthy() {
        let strained = (Signal::Memory, 0.92);
        assert_eq!(steps(&|node, _, _| when(node % 10 == 1, if node == 1 { SLOW_DISK } else { strained })), []);
        assert_eq!(steps(&|node, _, second| when(node == 1 || node == 11 && second < 50, SLOW_DISK)), [(55, 11)]);
    }

    #[test]
    fn a_role_returns_only_after_ten_healthy_minutes() {
        assert_eq!(steps(&|node, is_primary, _| when(node % 10 == 1 && is_primary, SLOW_DISK)), [(5, 11)]);
        let first_then_second = |from| {
            steps(&move |node, _, second| when(node == 1 && second < 50 || node == 11 && second >= from, SLOW_DISK))
        };
        assert_eq!(first_then_second(500), [(5, 11)]);
        assert_eq!(first_then_second(700), [(5, 11), (704, 1)]);
    }

    #[test]
    fn a_load_peak_causes_no_handover() {
        let waits = (Signal::CpuWait, 0.9);
        assert_eq!(steps(&|node, is_primary, second| when(is_primary && second >= 100 + u64::from(node), waits)), []);
        let hot_shard = |replica_quota| {
            steps(&move |node, _, _| match node {
                1 => (vec![THROTTLED, waits], 1000),
                _ => (vec![WITHIN_QUOTA], replica_quota),
            })
        };
        assert_eq!([1000, 0, 1250].map(hot_shard), [vec![], vec![], vec![(5, 11)]]);
    }
}
