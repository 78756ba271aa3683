//! The CLUSTER subcommands that report node health, failovers and migrations.

use cache::cluster::ClusterStats;
use cache::dispatch::Cache;
use cluster::{Health, MigrationStatus, Node, NodeId, Status, advise, state_of};
use interface::spec::{Spec, flag};
use interface::{Call, CommandError};
use protocol::Reply;

use crate::cluster::CLUSTER;
use crate::cluster::topology::cluster_state;

fn text(name: &str, value: &str, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    reply.bulk(value.as_bytes());
}

fn number(name: &str, value: Option<u64>, reply: &mut Reply<'_>) {
    reply.bulk(name.as_bytes());
    match value {
        Some(value) => reply.integer(value as i64),
        None => reply.null(),
    }
}

pub(crate) const CLUSTER_HEALTH: Spec = Spec {
    name: "cluster|health",
    arity: 2,
    since: "8.0.0",
    tips: &["nondeterministic_output"],
    summary: "Returns the state, health score and signals of every node, least healthy first.",
    complexity: "O(N) where N is the number of nodes",
    ..CLUSTER
};

pub(crate) fn health(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let clustering = cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?;
    let (cluster_state, healths) = (clustering.cluster_state(), clustering.stats().healths.clone());
    let health_of = |node: &Node| healths.get(&node.id).filter(|_| !node.is_down);
    let advice = advise(&cluster_state.view, &healths);
    let mut nodes: Vec<&Node> = cluster_state.view.nodes().iter().collect();
    nodes.sort_by_key(|node| health_of(node).map(Health::score));
    reply.array(nodes.len());
    for node in nodes {
        let health = health_of(node);
        reply.map(14);
        text("id", &node.id.to_string(), reply);
        text("address", &format!("{}:{}", node.host(), node.port), reply);
        text("role", if node.primary.is_none() { "master" } else { "replica" }, reply);
        text("state", state_of(node, &healths), reply);
        number("score", health.map(|health| health.score().into()), reply);
        text("reason", health.map_or("no recent health report", |health| &health.reason), reply);
        text("advice", advice.as_ref().filter(|(id, _)| *id == node.id).map_or("", |(_, advice)| advice), reply);
        number("used-memory", health.map(|health| health.usage.used_bytes), reply);
        number("maxmemory", health.map(|health| health.usage.limit_bytes), reply);
        number("evictions-per-second", health.map(|health| health.usage.evictions_per_s), reply);
        number("slots-to-move", health.map(|health| health.usage.slots_to_move), reply);
        let readings = health.map_or(&[][..], |health| &health.readings);
        reply.bulk(b"signals");
        reply.map(readings.len());
        for reading in readings {
            reply.bulk(reading.signal.as_bytes());
            reply.double((reading.value * 1000.0).round() / 1000.0);
        }
        let status = Status::of(node, &healths);
        number("replication-offset", status.map(|status| status.offset), reply);
        number("lag-ms", status.and_then(|status| status.lag).map(|lag| lag.as_millis() as u64), reply);
    }
    Ok(())
}

pub(crate) const CLUSTER_FAILOVERS: Spec = Spec {
    name: "cluster|failovers",
    summary: "Returns recent failovers, newest first, with the window in which each may have lost writes.",
    complexity: "O(1)",
    ..CLUSTER_HEALTH
};

pub(crate) fn failovers(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let recent = &cluster_state(cache)?.view.failovers.recent;
    reply.array(recent.len());
    for failover in recent.iter().rev() {
        reply.map(7);
        number("epoch", Some(failover.epoch), reply);
        number("time-ms", Some(failover.loss.at_ms), reply);
        text("master", &failover.primary.to_string(), reply);
        text("heir", &failover.successor.to_string(), reply);
        text("cause", failover.loss.cause.name(), reply);
        number("lost-from-ms", failover.loss.from_ms(), reply);
        number("lost-window-ms", failover.loss.window_ms(), reply);
    }
    Ok(())
}

pub(crate) const CLUSTER_GETSLOTMIGRATIONS: Spec = Spec {
    name: "cluster|getslotmigrations",
    flags: CLUSTER_HEALTH.flags | flag::ADMIN,
    since: "9.0.0",
    summary: "Returns the running and recent slot migrations of all nodes, with their progress and errors.",
    ..CLUSTER_HEALTH
};

pub(crate) fn getslotmigrations(cache: &mut Cache, _: &Call<'_>, reply: &mut Reply<'_>) -> Result<(), CommandError> {
    let (own, clustering) = (cluster_state(cache)?.own, cache.cluster.clustering().ok_or(CommandError::NO_CLUSTER)?);
    let stats = clustering.stats();
    let others = stats.healths.iter().filter(|(id, _)| **id != own);
    let others = others.filter_map(|(id, health)| Some((*id, &health.status.as_ref()?.migrations)));
    let all = others.chain([(own, &stats.migrations)]).flat_map(|(id, list)| list.iter().map(move |it| (id, it)));
    reply.array(all.clone().count());
    for (source, MigrationStatus { to, state, remaining_slots, moved_slots, moved_keys, error }) in all {
        reply.map(7);
        text("source_node", &source.to_string(), reply);
        text("target_node", &to.to_string(), reply);
        text("state", state.name(), reply);
        text("message", error, reply);
        number("remaining_slots", Some(*remaining_slots), reply);
        number("moved_slots", Some(*moved_slots), reply);
        number("moved_keys", Some(*moved_keys), reply);
    }
    Ok(())
}

/// Appends Pinion's own fields to the output of CLUSTER INFO.
pub(crate) fn write_stats(stats: &ClusterStats, own: NodeId, users_version: u64, text: &mut String) {
    let others = stats.healths.iter().filter(|(id, _)| **id != own).map(|(_, health)| health.usage.slots_to_move);
    let (commits_us, pauses_us) = (stats.commits.quantiles_us(), stats.pauses.quantiles_us());
    *text += &format!("cluster_leader:{}\r\n", stats.leader.map(|id| id.to_string()).unwrap_or_default());
    for (name, value) in [
        ("voters", stats.voter_count as u64),
        ("log_index", stats.log_index),
        ("users_version", users_version),
        ("slots_to_move", stats.slots_to_move + others.sum::<u64>()),
        ("commits", stats.commits.count),
        ("commit_p50_us", commits_us[0]),
        ("commit_p99_us", commits_us[1]),
        ("pauses", stats.pauses.count),
        ("pause_p50_us", pauses_us[0]),
        ("pause_p99_us", pauses_us[1]),
    ] {
        *text += &format!("cluster_{name}:{value}\r\n");
    }
}
