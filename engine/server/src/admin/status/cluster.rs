//! The status of the cluster, from this node's view and the health reports of the others.

use std::net::{IpAddr, SocketAddr};

use cache::{Clustering, Now};
use cluster::{Healths, MigrationStatus, NodeId, NodeProblem, SLOT_COUNT, Traffic, advise, state_of};
use status::{Cluster, Failover, Migration, Node, Point, Problem, Severity};

use super::links::address;
use super::rates::set_percentiles;

/// The failovers that the status lists.
const FAILOVERS_MAX: usize = 10;

pub(super) fn describe(clustering: &Clustering, wanted_replicas: u16, now: Now) -> Cluster {
    let state = clustering.cluster_state();
    let (leader, voters, healths, own_migrations, awaited, set_aside) = {
        let stats = clustering.stats();
        (
            stats.leader,
            stats.voter_count,
            stats.healths.clone(),
            stats.migrations.clone(),
            stats.awaited,
            stats.set_aside.clone(),
        )
    };
    let advice = advise(&state.view, &healths);
    let mut nodes: Vec<Node> =
        state.view.nodes().iter().map(|node| describe_node(node, &healths, advice.as_ref())).collect();
    // This node knows better than its last report.
    for own in nodes.iter_mut().filter(|node| node.primary.is_some() && node.id == state.own.to_string()) {
        own.has_data = Some(clustering.has_copy());
    }
    let others = healths.iter().filter(|(id, _)| **id != state.own);
    let lists = others.filter_map(|(id, health)| Some((*id, &health.status.as_ref()?.migrations)));
    let lists = lists.chain([(state.own, &own_migrations)]);
    let failovers = state.view.failovers.recent.iter().rev().take(FAILOVERS_MAX).map(|failover| Failover {
        time_ms: failover.loss.at_ms,
        old_primary: failover.primary.to_string(),
        new_primary: failover.successor.to_string(),
        cause: failover.loss.cause.name().to_owned(),
        loss_ms: failover.loss.window_ms(),
    });
    Cluster {
        myself: state.own.to_string(),
        leader: leader.map(|id| id.to_string()),
        voters: voters as u64,
        node_timeout_ms: state.view.parameters.lease_ms,
        has_lease: clustering.leased_until_us() > now.mono_us,
        awaited: awaited.map(|id| id.to_string()),
        set_aside: set_aside
            .filter(|path| path.exists())
            .and_then(|path| Some(path.file_name()?.to_string_lossy().into_owned())),
        epoch: state.view.epoch(),
        slots_unassigned: (usize::from(SLOT_COUNT) - state.view.assigned_slots()) as u64,
        slots_down: nodes.iter().filter(|node| node.state == "down").map(|node| node.slots).sum(),
        wanted_replicas: wanted_replicas.into(),
        nodes,
        migrations: lists
            .flat_map(|(source, list)| list.iter().map(move |it| describe_migration(source, it)))
            .collect(),
        failovers: failovers.collect(),
    }
}

/// Puts this node's most important problem into its health report.
pub(super) fn share_problem(clustering: &Clustering, cluster: &Cluster) {
    let problem = cluster.node(&cluster.myself).and_then(|node| node.problem.clone());
    clustering.stats().problem = problem.map(|Problem { id, severity, summary, remedy, .. }| NodeProblem {
        id,
        is_critical: severity == Severity::Critical,
        summary,
        remedy,
    });
}

/// Puts this node's last second, and the URL of its dashboard, into its health report.
pub(super) fn share_traffic(clustering: &Clustering, point: &Point, dashboard: Option<(SocketAddr, &str)>) {
    let state = clustering.cluster_state();
    let url = dashboard.and_then(|(bound, scheme)| dashboard_url(scheme, bound, state.myself().host()));
    let mut stats = clustering.stats();
    (stats.traffic, stats.dashboard) = (Some(traffic_of(point)), url.unwrap_or_default());
}

/// The sum of this node's last second and of the latest that each other live node has reported.
pub(super) fn total_traffic(clustering: &Clustering, own: &Point, time_ms: u64) -> Point {
    let (state, mut sum) = (clustering.cluster_state(), Point { time_ms, fine_responses: Vec::new(), ..own.clone() });
    let stats = clustering.stats();
    for node in state.view.nodes().iter().filter(|node| node.id != state.own) {
        let Some(traffic) = cluster::Status::of(node, &stats.healths).and_then(|it| it.traffic.as_ref()) else {
            continue;
        };
        sum.rates_mut().into_iter().zip(&traffic.rates).for_each(|(sum, rate)| *sum += *rate as f64);
        sum.used_bytes = sum.used_bytes.saturating_add(traffic.used_bytes);
        sum.limit_bytes = sum.limit_bytes.saturating_add(traffic.limit_bytes);
        for (sum, more) in [(&mut sum.latency, &traffic.latency), (&mut sum.responses, &traffic.responses)] {
            sum.resize(sum.len().max(more.len().min(cache::DURATION_BUCKETS)), 0);
            sum.iter_mut().zip(more).for_each(|(sum, count)| *sum = sum.saturating_add(*count));
        }
    }
    set_percentiles(&mut sum);
    sum
}

fn traffic_of(point: &Point) -> Traffic {
    let mut point = point.clone();
    let rates = point.rates_mut().map(|rate| *rate as u64).into();
    let Point { used_bytes, limit_bytes, latency, responses, .. } = point;
    Traffic { rates, used_bytes, limit_bytes, latency, responses }
}

/// `None` if the port is on loopback, and the node, whose address for clients is `host`, is not.
fn dashboard_url(scheme: &str, bound: SocketAddr, host: &str) -> Option<String> {
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let authority = match (bound.ip(), host.parse()) {
        (ip, _) if ip.is_loopback() && !is_local => return None,
        (ip, _) if !ip.is_unspecified() => bound.to_string(),
        (_, Ok(ip)) => SocketAddr::new(ip, bound.port()).to_string(),
        (_, Err(_)) => address(host, bound.port()),
    };
    Some(format!("{scheme}://{authority}/"))
}

fn describe_node(node: &cluster::Node, healths: &Healths, advice: Option<&(NodeId, String)>) -> Node {
    let (health, status) = (healths.get(&node.id).filter(|_| !node.is_down), cluster::Status::of(node, healths));
    let address = address(node.host(), node.port);
    let problem =
        status.and_then(|status| status.problem.clone()).map(|NodeProblem { id, is_critical, summary, remedy }| {
            let severity = if is_critical { Severity::Critical } else { Severity::Warning };
            Problem { id, severity, node: Some(address.clone()), summary, remedy }
        });
    Node {
        id: node.id.to_string(),
        address,
        tls_port: node.tls_port,
        dashboard: status.map(|status| status.dashboard.clone()).unwrap_or_default(),
        zone: node.zone.clone(),
        primary: node.primary.map(|id| id.to_string()),
        slots: node.slots.iter().map(|range| range.len() as u64).sum(),
        state: state_of(node, healths).to_owned(),
        score: health.map(|health| health.score()),
        reason: health.map(|health| health.reason.clone()).unwrap_or_default(),
        advice: advice.filter(|(id, _)| *id == node.id).map(|(_, command)| command.clone()).unwrap_or_default(),
        has_data: status.map(|status| status.has_copy),
        lag_s: status.and_then(|status| status.lag).map(|lag| lag.as_millis() as f64 / 1000.0),
        used_bytes: health.map(|health| health.usage.used_bytes),
        limit_bytes: health.map(|health| health.usage.limit_bytes),
        problem,
    }
}

/// The error is left out, because it can name a key.
fn describe_migration(source: NodeId, migration: &MigrationStatus) -> Migration {
    Migration {
        source: source.to_string(),
        target: migration.to.to_string(),
        state: migration.state.name().to_owned(),
        has_error: !migration.error.is_empty(),
        moved_slots: migration.moved_slots,
        remaining_slots: migration.remaining_slots,
        moved_keys: migration.moved_keys,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_dashboard_is_linked_at_an_address_that_reaches_it() {
        for (bound, host, expected) in [
            ("0.0.0.0:9121", "cache1", "http://cache1:9121/"),
            ("[::]:9121", "2001:db8::1", "http://[2001:db8::1]:9121/"),
            ("192.0.2.7:80", "192.0.2.1", "http://192.0.2.7:80/"),
            ("127.0.0.1:9121", "127.0.0.1", "http://127.0.0.1:9121/"),
            ("127.0.0.1:9121", "192.0.2.1", ""),
        ] {
            assert_eq!(super::dashboard_url("http", bound.parse().unwrap(), host).unwrap_or_default(), expected);
        }
    }
}
