//! `cluster status`: the nodes, migrations and failovers, as one node sees them.

use cluster::SLOT_COUNT;
use serde_json::json;
use status::text::{bytes, count, duration, plural};
use status::{Cluster, Failover, Migration, Node, Status};

use crate::failure::{Exit, Failure, Kind};
use crate::output::Output;
use crate::style::{Style, microseconds, table};
use crate::target::Target;
use crate::verdict;

/// The digits of a node ID that are shown.
const ID_DIGITS: usize = 8;

pub fn run(target: &Target, output: &mut Output) -> Result<Exit, Failure> {
    let Some(report) = verdict::report_or_print(target, output)? else { return Ok(Exit::Critical) };
    let (status, cluster) = (&report.status, cluster_of(target, &report.status)?);
    let mut lines = verdict::lines(&status.problems);
    let failovers: Vec<_> = cluster.failovers.iter().map(|it| failover_row(cluster, it, status.time_ms)).collect();
    let failovers = table(["FAILOVER", "FROM", "TO", "CAUSE", "MAY HAVE LOST"], &failovers);
    for section in [vec![overview(cluster)], node_table(cluster), migration_table(cluster), failovers] {
        lines.extend((!section.is_empty()).then(String::new));
        lines.extend(section);
    }
    output.result(&verdict::document(&status.problems, json!({ "cluster": report.json["cluster"] })), &lines);
    Ok(verdict::exit(&status.problems))
}

/// The server's view of its cluster, or the failure for a standalone server.
pub fn cluster_of<'s>(target: &Target, status: &'s Status) -> Result<&'s Cluster, Failure> {
    let message =
        || format!("{} is not a cluster node; for a standalone server, run pinion-ctl status", target.address);
    status.cluster.as_ref().ok_or_else(|| Kind::Refused.because(message()))
}

/// One line on the whole cluster.
pub fn overview(cluster: &Cluster) -> String {
    let up = cluster.nodes.iter().filter(|node| node.state != "down").count();
    let (nodes, voters) = (plural(cluster.nodes.len() as u64, "node"), plural(cluster.voters, "voter"));
    let served = u64::from(SLOT_COUNT).saturating_sub(cluster.slots_down.saturating_add(cluster.slots_unassigned));
    match cluster.has_lease {
        true => format!("{up} of {nodes} up, {} slots served, {voters}, epoch {}", count(served), cluster.epoch),
        false => format!("no majority; the last view, of epoch {}, has {nodes}", cluster.epoch),
    }
}

/// Each primary, followed by its replicas.
pub fn node_table(cluster: &Cluster) -> Vec<String> {
    let mut nodes: Vec<&Node> = cluster.nodes.iter().collect();
    let shard = |node: &Node| address_of(cluster, node.primary.as_ref().unwrap_or(&node.id));
    nodes.sort_by_cached_key(|node| (shard(node), node.primary.is_some(), node.address.clone()));
    let rows: Vec<_> = nodes.into_iter().map(|node| node_row(cluster, node)).collect();
    table(["NODE", "ID", "ROLE", "ZONE", ">SLOTS", ">MEMORY", ">LAG", "STATE", "NOTE"], &rows)
}

/// The migrations that have not succeeded.
pub fn migration_table(cluster: &Cluster) -> Vec<String> {
    let row = |it: &Migration| {
        let state = if it.has_error && it.state == "running" { "retrying" } else { &it.state };
        let slots =
            format!("{} of {}", count(it.moved_slots), count(it.moved_slots.saturating_add(it.remaining_slots)));
        let (source, target) = (address_of(cluster, &it.source), address_of(cluster, &it.target));
        [state.to_owned(), source, target, slots, count(it.moved_keys)]
    };
    let rows: Vec<_> = cluster.migrations.iter().filter(|it| it.state != "success").map(row).collect();
    table(["MIGRATION", "FROM", "TO", ">SLOTS", ">KEYS"], &rows)
}

pub fn short_id(id: &str) -> String {
    id.chars().take(ID_DIGITS).collect()
}

/// What a failover may have lost, given the length of its loss window.
pub fn loss(window_ms: Option<u64>) -> String {
    match window_ms {
        None => "any write".to_owned(),
        Some(0) => "nothing".to_owned(),
        Some(ms) => format!("the last {} of writes", microseconds(ms as f64 * 1e3)),
    }
}

fn node_row(cluster: &Cluster, node: &Node) -> [String; 9] {
    let is_primary = node.primary.is_none();
    let colour = match node.state.as_str() {
        "ok" => Style::Green,
        "down" => Style::Red,
        _ => Style::Yellow,
    };
    let notes = [
        (cluster.leader.as_ref() == Some(&node.id)).then_some("Raft leader"),
        (!is_primary && node.has_data == Some(false)).then_some("no data yet"),
        node.problem.as_ref().map(|problem| problem.id.as_str()).filter(|id| *id != "node-degraded"),
        (node.state == "degraded").then_some(&node.reason),
    ];
    [
        format!("{}{}", if is_primary { "" } else { "  " }, node.address),
        short_id(&node.id),
        if is_primary { "primary" } else { "replica" }.to_owned(),
        node.zone.clone(),
        if is_primary { count(node.slots) } else { String::new() },
        node.used_bytes.map(bytes).unwrap_or_default(),
        node.lag_s.map(|seconds| format!("{seconds:.1} s")).unwrap_or_default(),
        colour.paint(&node.state),
        notes.into_iter().flatten().collect::<Vec<_>>().join(", "),
    ]
}

fn failover_row(cluster: &Cluster, failover: &Failover, now_ms: u64) -> [String; 5] {
    let age = format!("{} ago", duration(now_ms.saturating_sub(failover.time_ms) / 1000));
    let (old, new) = (address_of(cluster, &failover.old_primary), address_of(cluster, &failover.new_primary));
    [age, old, new, failover.cause.clone(), loss(failover.loss_ms)]
}

/// A node's address, or the start of its ID if it has been forgotten.
fn address_of(cluster: &Cluster, id: &str) -> String {
    cluster.nodes.iter().find(|node| node.id == id).map_or_else(|| short_id(id), |node| node.address.clone())
}
