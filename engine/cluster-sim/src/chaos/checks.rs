//! The properties that must hold in every episode. No check knows of a particular bug.

use std::fs;
use std::time::Duration;

use cluster::{Cause, FAILOVER_EXPIRY, Failover};
use redis::Value;

use super::clients::{History, Write};
use super::faults::{Fault, Kind, PLANNED_FAILOVER};
use super::nodes::{Cluster, Survey, TAGS};
use crate::kernel::LinkFault;
use crate::node::files;

/// A failed primary is replaced within this many leases.
const FAILOVER_LEASES: u32 = 5;
/// A stall that causes no failover lasts for at most this many.
const STALL_LEASES: u32 = 3;
/// A primary acknowledges writes for at most this many leases after its last write that reaches a healthy replica.
const UNREPLICATED_LEASES: u32 = 3;
/// The default of `shutdown-timeout`.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// What can be violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Property {
    /// No node acknowledges a write once the slot's next owner has, and none is replaced during its lease.
    OnePrimary,
    /// No write is lost without a fault, or while a healthy replica has it after WAIT has confirmed it.
    KeepsConfirmedWrites,
    /// A confirmed write that any process or synced file still had is set aside, if it is lost.
    DeletesNoCopySilently,
    /// A primary that restarts never overwrites a confirmed write that a running replica has.
    KeepsBestCopy,
    /// A failover's report covers every write that it has lost.
    ReportsLosses,
    /// A primary does not go on acknowledging writes that its healthy replicas do not get.
    KeepsReplicating,
    /// A shard with a healthy replica serves again soon, if only its primary has faults.
    ReplacesFailedPrimary,
    /// The faults of one node cost other shards no request.
    IsolatesFaults,
    /// Delays below a quarter of the node timeout cost no request, and cause no failover.
    ToleratesDelays,
    /// After a failover, the replicas that had no fault need no full sync.
    ResyncsPartially,
    /// A planned failover takes effect before it expires, or not at all.
    ExpiresRequests,
    /// The cluster is healthy again soon after the faults have ended.
    Recovers,
}

/// A violation, with its circumstances.
#[derive(Debug)]
pub struct Finding {
    /// What was violated.
    pub property: Property,
    /// How it showed.
    pub text: String,
    /// The faults of the node that should have served or kept the data.
    pub of_primary: Vec<Kind>,
    /// The faults of the Raft leader.
    pub of_leader: Vec<Kind>,
    /// A replica of that node has `replica-priority 0`.
    pub has_barred_replica: bool,
    /// The faults of that node's replicas.
    pub of_replicas: Vec<Kind>,
}

pub(super) struct Episode<'e> {
    pub cluster: &'e Cluster,
    pub faults: &'e [Fault],
    pub before: Survey,
    /// The length of each node's log by then.
    pub log_lengths: Vec<usize>,
    /// The wall clock when the first fault could begin.
    pub began_ms: u64,
    pub history: History,
}

impl Episode<'_> {
    /// Returns the first violation of each property.
    pub fn check(&self, recovered: Result<(), String>) -> Vec<Finding> {
        let mut findings = Vec::from_iter(
            recovered.clone().err().map(|why| self.finding(Property::Recovers, self.faults[0].node, why)),
        );
        if let Some((node, at)) = self.history.early_failover {
            findings.push(self.finding(
                Property::OnePrimary,
                node,
                format!("a replaced primary has a lease at {at:?}"),
            ));
        }
        findings.extend(self.check_delays());
        findings.extend(self.check_expiry());
        findings.extend(recovered.is_ok().then(|| self.check_resyncs()).flatten());
        for tag in 0..TAGS.len() {
            let writes = Vec::from_iter(self.history.writes.iter().filter(|write| write.tag == tag));
            findings.extend(self.check_owners(&writes));
            findings.extend(self.check_service(tag, &writes));
            findings.extend(self.check_replication(tag, &writes));
            if recovered.is_ok() {
                findings.extend(self.check_data(tag, &writes));
            }
        }
        findings.sort_by_key(|finding| finding.property as u8);
        findings.dedup_by_key(|finding| finding.property);
        findings.iter().for_each(|finding| tracing::warn!("{:?}: {}", finding.property, finding.text));
        findings
    }

    fn check_delays(&self) -> Option<Finding> {
        let delay = self.faults.iter().map(|fault| fault.kind.delay()).sum::<Option<Duration>>()?;
        (delay < self.cluster.shortest_lease() / 4).then_some(())?;
        let refusal = self.history.refusals.first().map(|(_, node, text)| (*node, format!("answered {text}")));
        let closed = self.history.closed.first().map(|node| (*node, "lost a connection".to_owned()));
        let failover = self.failovers().first().map(|_| (self.faults[0].node, "saw a failover".to_owned()));
        let (node, what) = refusal.or(closed).or(failover)?;
        Some(self.finding(Property::ToleratesDelays, node, format!("with delays of {delay:?}, node {node} {what}")))
    }

    /// Applies if no fault delays the request on its way, or leads to another planned failover.
    fn check_expiry(&self) -> Option<Finding> {
        let is_harmless = |it: &Fault| matches!(it.kind, Kind::Command(_) | Kind::Migrate(_) | Kind::SlowReads(_));
        let requests = self.faults.iter().filter(|it| it.kind == PLANNED_FAILOVER);
        let request = requests.max_by_key(|it| it.after).filter(|_| self.faults.iter().all(is_harmless))?;
        let planned = self.failovers().into_iter().rfind(|it| it.loss.cause == Cause::Planned)?;
        let delay = Duration::from_millis(planned.loss.at_ms - self.began_ms).saturating_sub(request.after);
        // A tenth covers the drift of the clocks.
        (delay > FAILOVER_EXPIRY.of(self.cluster.settings.lease) * 11 / 10)
            .then(|| self.finding(Property::ExpiresRequests, request.node, format!("a failover took {delay:?}")))
    }

    /// Applies if one fault of a primary has led to one failover.
    fn check_resyncs(&self) -> Option<Finding> {
        let shard = self.before.shards.iter().find(|shard| self.faults.iter().all(|fault| fault.node == shard[0]))?;
        // A primary that restarts in time keeps its role for a while, and starts a new stream.
        let is_plain = self.faults.iter().filter(|fault| fault.kind.ends_process()).count() <= 1
            && self.faults.iter().all(|fault| !matches!(fault.kind, Kind::Migrate(_)));
        let is_short = shard.iter().any(|node| self.cluster.has_short_backlog(*node));
        let [failover] = &self.failovers()[..] else { return None };
        (is_plain && !is_short && (self.faults.len() == 1 || failover.loss.cause == Cause::Silent)).then_some(())?;
        // A replica that may not take over can be a PING ahead of the successor.
        let node = shard[1..]
            .iter()
            .filter(|node| !self.cluster.is_barred(**node))
            .find(|node| self.cluster.has_synced_elsewhere(**node, self.log_lengths[**node], shard[0]))?;
        Some(self.finding(Property::ResyncsPartially, shard[0], format!("node {node} took a full sync")))
    }

    /// The failovers of this episode.
    fn failovers(&self) -> Vec<Failover> {
        let state = self.cluster.members.iter().filter_map(|it| it.cluster_state()).max_by_key(|it| it.view.epoch());
        let all = state.iter().flat_map(|state| &state.view.failovers.recent);
        all.filter(|it| it.epoch > self.before.epoch).copied().collect()
    }

    fn check_owners(&self, writes: &[&Write]) -> Option<Finding> {
        let precedes = |new: &Write, old: &Write| {
            new.id != old.id && new.times[1] < old.times[0] && new.epochs[0] >= old.epochs[1]
        };
        let stale = writes.iter().find(|old| writes.iter().any(|new| precedes(new, old)))?;
        Some(self.about(Property::OnePrimary, stale, "was acknowledged after a write of the next owner"))
    }

    /// Applies if only one node has faults, so that the others are a healthy majority.
    fn check_service(&self, tag: usize, writes: &[&Write]) -> Option<Finding> {
        let (shard, failed) = (&self.before.shards[tag], self.faults.first()?.node);
        if self.faults.iter().any(|fault| fault.node != failed || matches!(fault.kind, Kind::Migrate(_))) {
            return None;
        }
        let refusal = self.history.refusals.iter().rfind(|it| (it.0, it.1) == (tag, shard[0])).map(|it| &it.2);
        if !shard.contains(&failed) {
            // A leader whose heartbeats still arrive is replaced only after the leases have expired.
            // A smaller delay shortens the leases, so that they expire during the election after another fault.
            let delay_max = self.cluster.shortest_lease() * if self.faults.len() == 1 { 40 } else { 5 } / 100;
            let is_slow = |it: &Fault| match it.kind {
                // A report waits for 40% of a lease before it takes a relay, which is such a delay.
                Kind::Network(LinkFault::Cut, percent) => percent < 100 && self.faults.len() > 1,
                kind => matches!(kind, Kind::Network(..)) && kind.delay() >= Some(delay_max),
            };
            // So is one whose timeout is much shorter than that of the voters.
            let is_hasty = self.cluster.shortest_lease() * 2 < self.cluster.settings.lease;
            (self.before.leader != Some(failed) || !is_hasty && !self.faults.iter().any(is_slow)).then_some(())?;
            return Some(self.finding(
                Property::IsolatesFaults,
                shard[0],
                format!("a healthy primary answered {}", refusal?),
            ));
        }
        let times = Vec::from_iter(writes.iter().map(|write| write.times[1]).chain([self.history.ended]));
        let outage = times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max()?;
        let is_barred = |node: &usize| self.cluster.is_barred(*node);
        // Replicas that lag by a delay are not promoted at once, and the primary's last reports arrive that much later.
        let delay =
            self.faults.iter().filter_map(|it| it.kind.delay().filter(|_| matches!(it.kind, Kind::Network(..))));
        // A primary keeps its role if it restarts with the best data, or if a stall ends just before the failover. It
        // may only then fail for another reason. A failover also waits if one fault has left the replicas behind.
        let earlier_leases = match self.faults.len() {
            1 => 0,
            _ if self.faults.iter().any(|it| it.kind.ends_process()) => FAILOVER_LEASES,
            _ => STALL_LEASES,
        };
        let outage_max =
            self.cluster.settings.lease * (earlier_leases + FAILOVER_LEASES) + delay.sum() + self.shutdown_pause();
        let is_late = outage > outage_max && !shard[1..].iter().all(is_barred);
        let has_loaded = self.history.refusals.iter().any(|it| it.1 == shard[0] && it.2.contains("oading"));
        let text = format!("no write for {outage:?}{}", if has_loaded { ", with a loading primary" } else { "" });
        is_late.then(|| self.finding(Property::ReplacesFailedPrimary, shard[0], text))
    }

    /// How long a primary that shuts down pauses writes for replicas that it cannot reach, as Redis does.
    fn shutdown_pause(&self) -> Duration {
        let Some(restart) = self.faults.iter().find(|it| it.kind == Kind::Restart) else { return Duration::ZERO };
        let is_cut = |it: &&Fault| matches!(it.kind, Kind::Network(LinkFault::Cut, _)) && it.after <= restart.after;
        let healed = self.faults.iter().filter(is_cut).map(|it| it.after + it.lasts).max().unwrap_or_default();
        healed.saturating_sub(restart.after).min(SHUTDOWN_TIMEOUT)
    }

    fn check_data(&self, tag: usize, writes: &[&Write]) -> Vec<Finding> {
        let owner = self.cluster.survey().shards[tag][0];
        let commands = Vec::from_iter(writes.iter().map(|write| format!("EXISTS {}", write.key)));
        let replies = self.cluster.server(owner).client().send(&Vec::from_iter(commands.iter().map(String::as_str)));
        let is_served =
            writes.last().is_some_and(|last| last.times[1] + self.cluster.settings.lease > self.history.ended);
        if !is_served || replies.iter().filter(|reply| matches!(reply, Value::Int(_))).count() < writes.len() {
            return vec![self.finding(Property::Recovers, owner, "a ready primary does not serve".to_owned())];
        }
        let lost = writes.iter().zip(replies).filter(|(_, reply)| *reply == Value::Int(0));
        let view = &self.cluster.members[owner].cluster_state().expect("it has just answered").view;
        let failovers = Vec::from_iter(view.failovers.recent.iter().filter(|it| it.epoch > self.before.epoch));
        lost.filter_map(|(write, _)| self.check_loss(write, &failovers)).collect()
    }

    fn check_loss(&self, write: &Write, failovers: &[&Failover]) -> Option<Finding> {
        let has_any = |is_meant: fn(Kind) -> bool| self.faults.iter().any(|fault| is_meant(fault.kind));
        if !has_any(|kind| !matches!(kind, Kind::Command(_) | Kind::Migrate(_))) {
            return Some(self.about(Property::KeepsConfirmedWrites, write, "is lost without a fault"));
        }
        // After a migration, the nodes that had a write are right to delete it.
        if !self.cluster.survey().shards[write.tag].contains(&write.node) && has_any(Kind::ends_process) {
            return None;
        }
        // A failover during the transfer of an SSD tier loses the remaining items, and reports that.
        if write.is_demoted && failovers.iter().any(|it| it.loss.whole_until_ms == 0) {
            return None;
        }
        // So does a fetch from a replica if a further fault ends it early, with a warning.
        let has_warned = || self.cluster.server(write.node).log().contains("before all its SSD items arrived");
        if write.is_demoted && self.faults.iter().any(|fault| fault.node != write.node) && has_warned() {
            return None;
        }
        // A replica drops the items that its hung SSD does not take for 10 s, and counts them.
        let has_dropped = |node: usize| {
            let info = self.cluster.server(node).client().send(&["INFO l2"]);
            self.faults_of(node).contains(&Kind::HungDisk) && !format!("{info:?}").contains("l2_transfer_dropped:0")
        };
        if write.is_demoted && has_dropped(self.cluster.survey().shards[write.tag][0]) {
            return None;
        }
        let running = write.holders.iter().filter(|(_, process)| process.is_alive());
        if running.clone().any(|(node, _)| self.faults_of(*node).is_empty()) {
            return Some(self.about(Property::KeepsConfirmedWrites, write, "is lost, and a healthy replica had it"));
        }
        let is_covered = |it: &&Failover| {
            it.loss
                .from_ms()
                .is_some_and(|from_ms| from_ms <= write.unix_ms || has_any(|kind| matches!(kind, Kind::ClockJump(_))))
        };

        // A node without persistence gives its data up if its disk is full.
        let is_in_memory = running.clone().any(|(node, _)| {
            !self.cluster.settings.persistence.is_empty() || !self.faults_of(*node).contains(&Kind::FullDisk)
        });
        let is_on_disk = self.cluster.settings.persistence.contains("always")
            && !self.faults_of(write.node).iter().any(|kind| matches!(kind, Kind::DataLoss | Kind::Replacement));
        if write.is_confirmed && (is_in_memory || is_on_disk) && !self.is_in_a_file(write) {
            return Some(self.about(Property::DeletesNoCopySilently, write, "is gone from a node that had it"));
        }
        if failovers.iter().any(is_covered) {
            return None;
        }
        if running.count() > 0 {
            return Some(self.about(
                Property::KeepsBestCopy,
                write,
                "is lost without a failover, and a replica had it",
            ));
        }
        let is_understated = failovers.iter().any(|it| it.primary == write.id && it.epoch > write.epochs[0])
            && !self.faults.iter().any(|fault| fault.node != write.node && fault.kind.ends_process());
        is_understated.then(|| self.about(Property::ReportsLosses, write, "is lost before the reported window"))
    }

    /// Applies if only the primary has faults, and none of them concerns its network.
    fn check_replication(&self, tag: usize, writes: &[&Write]) -> Option<Finding> {
        let shard = &self.before.shards[tag];
        let (lease, is_local) = (self.cluster.settings.lease, |kind| !matches!(kind, Kind::Network(..)));
        let is_unconfirmed = |write: &Write| write.node == shard[0] && !write.is_confirmed;
        let mut runs =
            writes.chunk_by(|a, b| is_unconfirmed(a) && is_unconfirmed(b) && b.times[1] < a.times[1] + lease);
        let run = runs.find(|run| run[run.len() - 1].times[1] - run[0].times[1] > lease * UNREPLICATED_LEASES)?;
        // After a restart the replicas wait for a snapshot. Its thread may be reading back the previous one.
        let delays_snapshots = |kind| matches!(kind, Kind::Stall("pinion-saves") | Kind::SlowReads(_));
        let awaits_snapshot = self.faults.iter().any(|fault| delays_snapshots(fault.kind))
            && self.faults.iter().any(|fault| fault.kind.ends_process());
        (shard.len() > 1
            && !awaits_snapshot
            && self.faults.iter().all(|fault| fault.node == shard[0] && is_local(fault.kind)))
        .then(|| self.about(Property::KeepsReplicating, run[0], &format!("began {} without a replica", run.len())))
    }

    fn is_in_a_file(&self, write: &Write) -> bool {
        let all = self.cluster.members.iter().flat_map(|member| files(&member.directory));
        all.flat_map(fs::read).any(|bytes| String::from_utf8_lossy(&bytes).contains(&write.key))
    }

    fn faults_of(&self, node: usize) -> Vec<Kind> {
        self.faults.iter().filter(|fault| fault.node == node).map(|fault| fault.kind).collect()
    }

    fn about(&self, property: Property, write: &Write, what: &str) -> Finding {
        let host = self.cluster.members[write.node].host.0;
        self.finding(property, write.node, format!("the write to host {host} at {:?} {what}", write.times[1]))
    }

    fn finding(&self, property: Property, primary: usize, text: String) -> Finding {
        let shard = self.before.shards.iter().find(|shard| shard.contains(&primary));
        let replicas = shard.into_iter().flatten().filter(|node| **node != primary);
        let of_leader = self.before.leader.map(|leader| self.faults_of(leader)).unwrap_or_default();
        Finding {
            property,
            text,
            of_primary: self.faults_of(primary),
            of_leader,
            has_barred_replica: replicas.clone().any(|node| self.cluster.is_barred(*node)),
            of_replicas: replicas.flat_map(|node| self.faults_of(*node)).collect(),
        }
    }
}
