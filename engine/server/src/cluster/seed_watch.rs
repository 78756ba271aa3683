//! Keeps a node that is in a cluster in touch with its seeds.
//!
//! New nodes find the cluster only through the seeds. If the seeds themselves are replaced, some other node has to
//! invite them. And if all nodes restart at new addresses, only the seeds lead to them.

use std::collections::{BTreeSet, HashMap};
use std::net::SocketAddr;
use std::time::Duration;

use cache::ClusterState;
use client::{Connection, Error};
use cluster::{Node, NodeId};
use consensus::Order;
use durability::replication::fetch_node_id;

use crate::cluster::dial::{connect, fetch_bus_port};
use crate::cluster::seeds::{SeedJoiner, resolve_seeds};

const VISIT_EVERY: Duration = Duration::from_millis(400);
/// Rounds between two resolutions of the seeds' names, on a node that visits them and on one that does not.
const RESOLVE_ROUNDS: [u64; 2] = [2, 25];
/// The number of nodes that visit the seeds while the cluster is well.
const WATCHER_COUNT: usize = 2;

/// Joins the cluster, and then watches the seeds.
pub async fn run(joiner: SeedJoiner) {
    joiner.join().await;
    let (environment, lease) = (joiner.dialer.live.environment(), joiner.dialer.live.settings().lease());
    let (mut leased_until_us, mut waited, mut is_visiting) = (0, Duration::ZERO, false);
    let (mut seeds, mut connections) = (BTreeSet::new(), HashMap::new());
    for round in 0..=u64::MAX {
        if round % RESOLVE_ROUNDS[usize::from(!is_visiting)] == 0 {
            let settings = joiner.dialer.settings();
            seeds = environment.run_job(move || resolve_seeds(&settings).0).await;
        }
        let before_us = std::mem::replace(&mut leased_until_us, joiner.clustering.leased_until_us());
        waited = if before_us == leased_until_us { waited + VISIT_EVERY } else { Duration::ZERO };
        let (state, is_lost) = (joiner.clustering.cluster_state(), waited >= lease);
        is_visiting = state.view.assigned_slots() > 0 && (is_lost || is_watcher(&state, &seeds));
        connections.retain(|address, _| is_visiting && seeds.contains(address));
        if is_visiting {
            let (joiner, seeds) = (joiner.clone(), seeds.clone());
            let visit = move |address: SocketAddr| {
                let open = || connect(&address.ip().to_string(), address.port(), &joiner.dialer);
                let mut seed = connections.remove(&address).map_or_else(open, Ok).ok()?;
                visit(&mut seed, &joiner, &state, is_lost).ok().map(|()| (address, seed))
            };
            connections = environment.run_job(|| seeds.into_iter().filter_map(visit).collect()).await;
        }
        tokio::time::sleep(VISIT_EVERY).await;
    }
}

/// True if this node is among the first live nodes that are not seeds.
fn is_watcher(state: &ClusterState, seeds: &BTreeSet<SocketAddr>) -> bool {
    let is_at = |node: &Node, port| node.ip.parse().is_ok_and(|ip| seeds.contains(&SocketAddr::new(ip, port)));
    let is_seed = |node: &Node| is_at(node, node.port) || is_at(node, node.tls_port);
    let others = state.view.nodes().iter().filter(|node| !node.is_down && !is_seed(node));
    let ids: BTreeSet<NodeId> = others.map(|node| node.id).collect();
    ids.into_iter().take(WATCHER_COUNT).any(|id| id == state.own)
}

/// Invites a seed that is not in the cluster. Without a lease, reports a member's address to the Raft member.
fn visit(seed: &mut Connection, joiner: &SeedJoiner, state: &ClusterState, is_lost: bool) -> Result<(), Error> {
    let id = fetch_node_id(seed)?;
    if state.view.node(id).is_none() {
        let ip = state.myself().ip.parse().unwrap_or(seed.stream().local_addr()?.ip().to_canonical());
        let port = joiner.dialer.live.settings().announced_port();
        seed.call(["PINION", "INVITE", &ip.to_string(), &port.to_string()])?;
    } else if is_lost {
        let host = seed.stream().peer_addr()?.ip().to_canonical().to_string();
        let _ = joiner.orders.send(Order::Found(id, host, fetch_bus_port(seed)?));
    }
    Ok(())
}
