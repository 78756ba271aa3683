//! Forms a cluster from the nodes in `cluster-seeds`, or joins the cluster that they are already in.
//!
//! ```text
//!   alone --a seed is in a cluster--> join it; `repairs` then gives this node its role
//!     |
//!     +--all are alone--> join the lowest ID --all have joined--> that node assigns the slots
//! ```
//!
//! Invariants
//! - Until slots are assigned, a node joins another only when all seeds respond, so all nodes choose the same one.
//!   Groups that formed separately would wait for each other forever.
//! - Slots are assigned once, and only when every address of every seed is in the cluster. A missing node could
//!   otherwise start a second cluster.
//! - New nodes wait for an invitation from `seed_watch` before they assign slots. So seeds that have all lost their
//!   files do not form a second cluster.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use cache::{ClusterState, ClusterStats, Clustering};
use cluster::{Change, Healths, View, appoint, balance_by_memory};
use consensus::Order;
use settings::Settings;
use tokio::sync::mpsc::UnboundedSender;

use crate::cluster::dial::{Dialer, connect, fetch_view};
use crate::cluster::peers::meet;

/// How often the seeds are asked.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// How long a request to the Raft member may take to show in the view.
const REQUEST_DELAY: Duration = Duration::from_secs(1);
/// How long a complete group waits to be invited by an existing cluster.
const INVITATION_PERIOD: Duration = Duration::from_millis(2500);
/// The fewest nodes that form a cluster. A smaller one would lose its quorum when one node fails.
const NODES_MIN: usize = 3;

/// The state of the task that joins the cluster.
#[derive(Clone)]
pub struct SeedJoiner {
    /// The shared cluster state.
    pub clustering: Clustering,
    /// Opens the connections. Its settings name the seeds.
    pub dialer: Dialer,
    /// The queue of the Raft member.
    pub orders: UnboundedSender<Order>,
}

/// The next step in joining.
enum Step {
    /// This node is in a cluster that has slots.
    Done,
    /// Send this request to the Raft member.
    Request(Order),
    /// Assign the slots with this change.
    Assign(Change),
    /// Wait for other nodes, for this reason.
    Wait(String),
    /// Stay alone until an operator acts, for this reason.
    Refuse(String),
}

impl SeedJoiner {
    /// Completes once this node is in a cluster that has slots.
    pub async fn join(&self) {
        let (mut logged, mut complete_for) = (String::new(), Duration::ZERO);
        loop {
            let (state, dialer) = (self.clustering.cluster_state(), self.dialer.clone());
            let stats = self.clustering.stats().clone();
            let step = dialer.live.environment().run_job(move || next_step(&state, &stats, &dialer)).await;
            complete_for = if matches!(step, Step::Assign(_)) { complete_for + POLL_EVERY } else { Duration::ZERO };
            let pause = match step {
                Step::Done => return,
                Step::Assign(_) if complete_for <= INVITATION_PERIOD => POLL_EVERY,
                Step::Assign(change) => self.request(Order::Change(change)),
                Step::Request(order) => self.request(order),
                Step::Wait(reason) => {
                    if reason != logged {
                        tracing::info!("{reason}");
                        logged = reason;
                    }
                    POLL_EVERY
                }
                Step::Refuse(reason) => {
                    if reason != logged {
                        tracing::error!("this node does not join its seeds: {reason}");
                        logged = reason;
                    }
                    POLL_EVERY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Sends a request to the Raft member, and returns how long to wait for its effect.
    fn request(&self, order: Order) -> Duration {
        let _ = self.orders.send(order);
        REQUEST_DELAY
    }
}

fn next_step(state: &ClusterState, stats: &ClusterStats, dialer: &Dialer) -> Step {
    let settings = &dialer.settings();
    let (view, myself, healths) = (&state.view, state.myself(), &stats.healths);
    if myself.primary.is_some() || view.assigned_slots() > 0 {
        if myself.primary.is_none()
            && myself.slots.is_empty()
            && settings.cluster_replicas == 0
            && !settings.cluster_auto_rebalance
        {
            tracing::info!("this node has no slots; run PINION REBALANCE to give it its share");
        }
        return Step::Done;
    }
    match if view.nodes().len() == 1 { stats.may_join() } else { Some(Ok(())) } {
        None => return Step::Wait("loading the data before joining the seeds".to_owned()),
        Some(Err(reason)) => return Step::Refuse(reason),
        Some(Ok(())) => {}
    }
    let (addresses, unreachable) = resolve_seeds(settings);
    let inviter = stats.inviter.iter().filter_map(|(ip, port)| Some(SocketAddr::new(ip.parse().ok()?, *port)));
    let waiting = match join(state, &addresses.iter().copied().chain(inviter).collect(), unreachable, dialer) {
        Ok(step) => return step,
        Err(unreachable) => unreachable,
    };
    let wanted = addresses.len().max(NODES_MIN);
    if view.nodes().len() < wanted || !waiting.is_empty() {
        return wait_for(view.nodes().len(), wanted, &waiting);
    }
    let have_all_reported = view.nodes().iter().all(|node| node.is_down || healths.contains_key(&node.id));
    match view.nodes().iter().filter(|node| !node.is_down).map(|node| node.id).min() {
        Some(first) if first == myself.id && have_all_reported => {
            Step::Assign(initial_layout(view, healths, settings.cluster_replicas.into()))
        }
        _ => Step::Wait("all nodes have joined; waiting for the slots to be assigned".to_owned()),
    }
}

fn wait_for(present: usize, wanted: usize, unreachable: &[String]) -> Step {
    let missing =
        if unreachable.is_empty() { String::new() } else { format!("; no answer from {}", unreachable.join(", ")) };
    Step::Wait(format!("waiting for {} nodes to form the cluster, have {present}{missing}", wanted.max(NODES_MIN)))
}

/// Resolves the seeds. Returns their addresses, and the hosts that do not resolve.
pub(super) fn resolve_seeds(settings: &Settings) -> (BTreeSet<SocketAddr>, Vec<String>) {
    let (mut addresses, mut unreachable) = (BTreeSet::new(), Vec::new());
    for seed in &settings.cluster_seeds {
        match (seed.host.as_str(), seed.port).to_socket_addrs() {
            Ok(found) => {
                // A host with IPv4 and IPv6 addresses counts as one node.
                let found = found.map(|address| SocketAddr::new(address.ip().to_canonical(), seed.port));
                let (ipv4, ipv6): (Vec<_>, Vec<_>) = found.partition(SocketAddr::is_ipv4);
                addresses.extend(if ipv4.is_empty() { ipv6 } else { ipv4 });
            }
            Err(_) => unreachable.push(seed.host.clone()),
        }
    }
    (addresses, unreachable)
}

/// Joins a cluster with slots or, if this node is alone, the best of the other groups. If there is none to join,
/// returns the seeds that do not answer.
fn join(
    state: &ClusterState,
    addresses: &BTreeSet<SocketAddr>,
    mut unreachable: Vec<String>,
    dialer: &Dialer,
) -> Result<Step, Vec<String>> {
    let view_of = |address: &SocketAddr| fetch_view(&mut connect(&address.ip().to_string(), address.port(), dialer)?);
    // The lowest rank wins: a cluster with slots, then one that is forming, then a node that is alone.
    let rank = |view: &View| {
        (view.assigned_slots() == 0, view.nodes().len() == 1, view.nodes().iter().map(|node| node.id).min())
    };
    let mut others = Vec::new();
    for address in addresses {
        match view_of(address) {
            Ok(view) if view.node(state.own).is_none() => others.push((rank(&view), *address)),
            Ok(_) => {}
            Err(_) => unreachable.push(address.to_string()),
        }
    }
    let best = others.into_iter().min().filter(|(other, _)| *other < rank(&state.view));
    let may_choose = state.view.nodes().len() == 1 && unreachable.is_empty();
    let (_, address) = best.filter(|((has_no_slots, ..), _)| !has_no_slots || may_choose).ok_or(unreachable)?;
    Ok(match meet(state, &address.ip().to_string(), address.port(), dialer) {
        Ok(Some(order)) => Step::Request(order),
        Ok(None) => Step::Wait(format!("joining {address}")),
        Err(error) => Step::Wait(format!("cannot join {address}: {error}")),
    })
}

/// Chooses the primaries, their replicas and their slots for a new cluster.
fn initial_layout(view: &View, healths: &Healths, replicas: usize) -> Change {
    let mut nodes = view.nodes().to_vec();
    appoint(&mut nodes, replicas);
    balance_by_memory(&mut nodes, healths);
    Change::Arrange { nodes, epoch: view.epoch() }
}
