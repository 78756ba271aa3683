//! Rules about a cluster. Without a majority the view may be out of date, so only that is reported.

use super::{and_more, found};
use crate::Severity::{Critical, Notice, Warning};
use crate::text::{count, duration, plural};
use crate::{Cluster, Failover, Node, Problem, Status};

const SLOT_COUNT: u64 = 16_384;
/// How long an unplanned failover is shown.
const RECENT_MS: u64 = 600_000;

impl Cluster {
    /// The node with this ID.
    pub fn node(&self, id: &str) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The primaries that have slots, and fewer live replicas with their data than `cluster-replicas`.
    pub fn primaries_missing_replicas(&self) -> impl Iterator<Item = &Node> {
        let is_short = |primary: &&Node| (self.usable_replicas(primary).count() as u64) < self.wanted_replicas;
        self.nodes.iter().filter(|node| node.slots > 0).filter(is_short)
    }

    fn usable_replicas<'a>(&'a self, primary: &'a Node) -> impl Iterator<Item = &'a Node> {
        let replicas = self.nodes.iter().filter(|node| node.primary.as_ref() == Some(&primary.id));
        replicas.filter(|replica| !replica.is_down() && replica.has_data != Some(false))
    }

    /// The address of a node, or the start of its ID if it was forgotten.
    fn name(&self, id: &str) -> String {
        self.node(id).map_or_else(|| id.chars().take(8).collect(), |node| node.address.clone())
    }
}

impl Node {
    fn is_down(&self) -> bool {
        self.state == "down"
    }
}

impl Failover {
    fn loss(&self) -> String {
        match self.loss_ms {
            Some(0) => "no write was lost".to_owned(),
            Some(ms) => format!("writes of the last {} ms before it may be lost", count(ms)),
            None => "any write before it may be lost".to_owned(),
        }
    }
}

fn current(status: &Status) -> Option<&Cluster> {
    status.cluster.as_ref().filter(|cluster| cluster.has_lease)
}

pub(super) fn raft_stopped(status: &Status) -> Option<Problem> {
    let outage = status.server.outage.as_ref().filter(|outage| outage.cause.starts_with("raft-"))?;
    let remedy = match outage.cause == "raft-log" {
        true => "Fix the disk of `dir`. The node returns to its cluster by itself.",
        false => "Remove that cause, and restart the node.",
    };
    found(Critical, format!("This node takes no part in its cluster: {}", outage.text), remedy)
}

pub(super) fn no_majority(status: &Status) -> Option<Problem> {
    if raft_stopped(status).is_some() {
        return None;
    }
    let cluster =
        status.cluster.as_ref().filter(|cluster| !cluster.has_lease && cluster.slots_unassigned < SLOT_COUNT)?;
    if cluster.leader.is_some() && (cluster.awaited.is_some() || status.server.loading_percent.is_some()) {
        // The leader withholds the lease until it knows which node has the newest data.
        return None;
    }
    found(
        Critical,
        "This node cannot reach a majority of the cluster, and serves no slots",
        "Start the stopped nodes, or repair the network. If most are lost for good, run `pinion-ctl cluster recover`.",
    )
}

pub(super) fn awaiting_replica(status: &Status) -> Option<Problem> {
    let cluster = status.cluster.as_ref().filter(|cluster| cluster.leader.is_some())?;
    let id = cluster.awaited.as_ref().filter(|id| **id != cluster.myself)?;
    found(
        Critical,
        format!("This shard is not served: it waits for the replica {}, which may have newer data", cluster.name(id)),
        format!("Start that replica, or let it finish. To go on without its data, run `CLUSTER FORGET {id}`."),
    )
}

pub(super) fn data_set_aside(status: &Status) -> Option<Problem> {
    let name = status.cluster.as_ref()?.set_aside.as_ref()?;
    found(
        Warning,
        format!("This node may have had writes that the cluster has lost; its data is set aside in {name}"),
        "To look for them, start a standalone server on a copy of that directory. Then delete the directory.",
    )
}

pub(super) fn slots_unserved(status: &Status) -> Option<Problem> {
    if status.cluster.as_ref()?.slots_unassigned == SLOT_COUNT {
        let remedy =
            "Start all `cluster-seeds`, at least three nodes with one password, or run `redis-cli --cluster create`.";
        return found(Critical, "16,384 slots are not served: the cluster has not been formed", remedy);
    }
    let cluster = current(status)?;
    let unserved = Some(cluster.slots_down + cluster.slots_unassigned).filter(|slots| *slots > 0)?;
    let slots = format!("{} {} not served", plural(unserved, "slot"), if unserved == 1 { "is" } else { "are" });
    let dead = || cluster.nodes.iter().filter(|node| node.is_down() && node.slots > 0);
    let Some(primary) = dead().next() else {
        return found(
            Critical,
            format!("{slots}: they have no primary"),
            "Assign them with `pinion-ctl cluster rebalance`.",
        );
    };
    let remedy = match cluster.usable_replicas(primary).next() {
        Some(replica) => {
            format!("Start it, or promote its replica: `pinion-ctl cluster failover {} --force`.", replica.address)
        }
        None => {
            let is_live_replica = |node: &&Node| node.primary.as_ref() == Some(&primary.id) && !node.is_down();
            let command = match cluster.nodes.iter().find(is_live_replica) {
                Some(empty) => format!("failover {} --force", empty.address),
                None => format!("drain {}", primary.address),
            };
            format!("Start it with its files. To give up its keys instead, run `pinion-ctl cluster {command}`.")
        }
    };
    found(Critical, format!("{slots}: the primary {} is down{}", primary.address, and_more(dead().count())), remedy)
}

pub(super) fn node_down(status: &Status) -> Option<Problem> {
    let cluster = current(status)?;
    let down = || cluster.nodes.iter().filter(|node| node.is_down());
    let (node, more) = (down().next()?, and_more(down().count()));
    let involves = |it: &&Failover| it.old_primary == node.id || it.new_primary == node.id;
    let summary = match cluster
        .failovers
        .iter()
        .find(involves)
        .filter(|it| it.old_primary == node.id && it.cause != "planned")
    {
        Some(it) if status.time_ms.saturating_sub(it.time_ms) < RECENT_MS => {
            format!("The primary {} is down, and {} has taken over{more}", node.address, cluster.name(&it.new_primary))
        }
        _ if node.primary.is_some() => format!("The replica {} is down{more}", node.address),
        _ => format!("The primary {} is down{more}", node.address),
    };
    let remedy =
        format!("Start it again, or start a new node and run `pinion-ctl cluster replace {} NEW`.", node.address);
    found(Warning, summary, remedy)
}

pub(super) fn missing_replicas(status: &Status) -> Option<Problem> {
    let cluster = current(status)?;
    let short = || cluster.primaries_missing_replicas().filter(|primary| !primary.is_down());
    let (primary, wanted) = (short().next()?, plural(cluster.wanted_replicas, "replica"));
    let usable = cluster.usable_replicas(primary).count();
    found(
        Warning,
        format!("The primary {} has {usable} of {wanted}{}", primary.address, and_more(short().count())),
        "Start the stopped nodes or add new ones with the same seeds, and wait for their full sync.",
    )
}

pub(super) fn shard_in_one_zone(status: &Status) -> Option<Problem> {
    let cluster = current(status)?;
    let is_confined = |primary: &&Node| {
        let mut replicas = cluster.nodes.iter().filter(|node| node.primary.as_ref() == Some(&primary.id)).peekable();
        let has_other_zone = cluster.nodes.iter().any(|node| !node.zone.is_empty() && node.zone != primary.zone);
        has_other_zone && replicas.peek().is_some() && replicas.all(|replica| replica.zone == primary.zone)
    };
    let confined = || cluster.nodes.iter().filter(|node| node.slots > 0 && !node.zone.is_empty()).filter(is_confined);
    let (primary, more) = (confined().next()?, and_more(confined().count()));
    found(
        Warning,
        format!("The primary {} and all its replicas are in the zone {}{more}", primary.address, primary.zone),
        format!("Run `CLUSTER REPLICATE {}` on a new or spare node in another zone.", primary.id),
    )
}

pub(super) fn migration_failing(status: &Status) -> Option<Problem> {
    let cluster = current(status)?;
    let retried = cluster.migrations.iter().find(|it| it.state == "running" && it.has_error);
    // A source lists its newest migration first. An older failure has been dealt with.
    let mut newest = cluster.migrations.chunk_by(|one, next| one.source == next.source).map(|of_source| &of_source[0]);
    let migration = retried.or_else(|| newest.find(|it| it.state == "failed"))?;
    let (severity, verb) = if retried.is_some() { (Warning, "is failing") } else { (Notice, "has failed") };
    let (source, target) = (cluster.name(&migration.source), cluster.name(&migration.target));
    found(
        severity,
        format!("The migration of {} from {source} to {target} {verb}", plural(migration.remaining_slots, "slot")),
        "`CLUSTER GETSLOTMIGRATIONS` shows the error. Fix it, then continue with `pinion-ctl cluster rebalance`.",
    )
}

pub(super) fn node_degraded(status: &Status) -> Option<Problem> {
    let cluster = current(status)?;
    let node = cluster.node(&cluster.myself).filter(|node| node.state == "degraded")?;
    let advice =
        if node.advice.is_empty() { String::new() } else { format!(" `{}` would reduce its load.", node.advice) };
    let remedy = format!("`CLUSTER HEALTH` shows its signals. Give it more of what it lacks.{advice}");
    found(Warning, format!("The node is degraded: {}", node.reason), remedy)
}

pub(super) fn recent_failover(status: &Status) -> Option<Problem> {
    let cluster = status.cluster.as_ref()?;
    let failover = cluster.failovers.iter().find(|failover| failover.cause != "planned")?;
    let age_ms = Some(status.time_ms.saturating_sub(failover.time_ms)).filter(|age_ms| *age_ms < RECENT_MS)?;
    let (old, new) = (cluster.name(&failover.old_primary), cluster.name(&failover.new_primary));
    found(
        Notice,
        format!("{new} took over from {old} {} ago; {}", duration(age_ms / 1000), failover.loss()),
        "The old primary's log shows why it stopped. `CLUSTER FAILOVERS` has the exact times.",
    )
}
