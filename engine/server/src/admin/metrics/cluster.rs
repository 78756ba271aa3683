//! The metric families of a cluster node.

use cache::Clustering;
use cluster::{Health, Loss, MigrationState, Node, SLOT_COUNT, state_of};

use super::{Family, Labeled, labelled, maybe, of_cluster, of_sample, one, only};

pub(super) const FAMILIES: &[Family] = &[
    labelled(
        "state",
        of_sample("pinion_cluster_slots", "Slots that are served, whose primary is down, or unassigned.", |s| {
            let Some(cluster) = &s.status.cluster else { return Vec::new() };
            let (down, unassigned) = (cluster.slots_down as f64, cluster.slots_unassigned as f64);
            one([("served", f64::from(SLOT_COUNT) - down - unassigned), ("down", down), ("unassigned", unassigned)])
        }),
    ),
    of_sample("pinion_cluster_own_slots", "Slots that this node owns.", |s| {
        maybe(s.status.cluster.as_ref().and_then(|cluster| Some(cluster.node(&cluster.myself)?.slots as f64)))
    }),
    of_sample(
        "pinion_cluster_shards_missing_replicas",
        "Primaries with fewer usable replicas than cluster-replicas.",
        |s| maybe(s.status.cluster.as_ref().map(|cluster| cluster.primaries_missing_replicas().count() as f64)),
    ),
    of_sample("pinion_cluster_has_lease", "1 while this node is in contact with a majority, and so may serve.", |s| {
        maybe(s.status.cluster.as_ref().map(|cluster| cluster.has_lease))
    }),
    labelled("role,state", of_cluster("pinion_cluster_nodes", "Nodes by role, up or down.", nodes)),
    labelled(
        "state",
        of_cluster(
            "pinion_cluster_migrations",
            "This node's outgoing slot migrations, and whether the last has failed.",
            migrations,
        ),
    ),
    of_cluster("pinion_cluster_epoch", "Version of this node's view of the cluster.", |c| {
        only(c.cluster_state().view.epoch() as f64)
    }),
    of_cluster("pinion_raft_has_leader", "1 if this node knows a Raft leader.", |c| {
        only(c.stats().leader.is_some().into())
    }),
    of_cluster("pinion_raft_is_leader", "1 on the Raft leader.", |c| {
        let own = c.cluster_state().own;
        only((c.stats().leader == Some(own)).into())
    }),
    of_cluster("pinion_raft_voters", "Raft voters.", |c| only(c.stats().voter_count as f64)),
    of_cluster("pinion_raft_log_index", "Last index of this node's Raft log.", |c| only(c.stats().log_index as f64)),
    of_cluster(
        "pinion_raft_commit_p99_seconds",
        "99th percentile of the commit time of this node's last 1,024 proposals.",
        |c| {
            let commits = c.stats().commits.clone();
            only(commits.quantiles_us()[1] as f64 / 1e6)
        },
    ),
    labelled(
        "node,state",
        of_cluster(
            "pinion_cluster_node_state",
            "1 for each node, labelled with its state: ok, degraded, down or unknown.",
            |c| {
                let (cluster_state, stats) = (c.cluster_state(), c.stats());
                let state = |node| (vec![address(node), state_of(node, &stats.healths).to_owned()], 1.0);
                cluster_state.view.nodes().iter().map(state).collect()
            },
        ),
    ),
    labelled(
        "node",
        of_cluster(
            "pinion_cluster_node_score",
            "Health score of a node, from 100 to 0; 50 or less is degraded.",
            |c| by_node(c, |health| only(health.score().into())),
        ),
    ),
    labelled(
        "node,signal",
        of_cluster(
            "pinion_cluster_node_signal",
            "Value of a node's health signal, as a fraction or in seconds.",
            |c| by_node(c, |health| health.readings.iter().map(|it| (vec![it.signal.clone()], it.value)).collect()),
        ),
    ),
    labelled(
        "node,signal",
        of_cluster(
            "pinion_cluster_node_signal_score",
            "Score of a health signal; the lowest determines the node's score.",
            |c| {
                by_node(c, |health| {
                    health.readings.iter().map(|it| (vec![it.signal.clone()], it.score.into())).collect()
                })
            },
        ),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_memory_used_bytes", "Memory that counts against a node's maxmemory.", |c| {
            by_node(c, |health| only(health.usage.used_bytes as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_memory_limit_bytes", "A node's maxmemory.", |c| {
            by_node(c, |health| only(health.usage.limit_bytes as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_evictions_per_second", "Items that a node evicted in the last second.", |c| {
            by_node(c, |health| only(health.usage.evictions_per_s as f64))
        }),
    ),
    labelled(
        "node",
        of_cluster("pinion_cluster_node_slots_to_move", "Slots that a node still has to migrate.", |c| {
            by_node(c, |health| only(health.usage.slots_to_move as f64))
        }),
    ),
    labelled(
        "kind",
        of_cluster(
            "pinion_cluster_failovers_total",
            "Planned and unplanned failovers since the cluster was formed.",
            |c| {
                let failovers = &c.cluster_state().view.failovers;
                one([("planned", failovers.planned as f64), ("unplanned", failovers.unplanned as f64)])
            },
        ),
    ),
    of_cluster(
        "pinion_cluster_failover_loss_seconds",
        "Length of the window of writes that the last unplanned failover may have lost; infinite if unknown.",
        |c| {
            let last =
                c.cluster_state().view.failovers.recent.iter().map(|it| it.loss).rfind(|it| it.from_ms().is_some());
            only(last.map_or(Some(0), Loss::window_ms).map_or(f64::INFINITY, |ms| ms as f64 / 1000.0))
        },
    ),
    of_cluster(
        "pinion_cluster_commits_total",
        "Cluster changes that this node proposed and that were committed.",
        |c| only(c.stats().commits.count as f64),
    ),
];

fn nodes(clustering: &Clustering) -> Labeled<f64> {
    let view = &clustering.cluster_state().view;
    let count = |(role, state): (&str, &str)| {
        let matches = |node: &&Node| node.primary.is_some() == (role == "replica") && node.is_down == (state == "down");
        (vec![role.to_owned(), state.to_owned()], view.nodes().iter().filter(matches).count() as f64)
    };
    [("primary", "up"), ("primary", "down"), ("replica", "up"), ("replica", "down")].map(count).into()
}

fn migrations(clustering: &Clustering) -> Labeled<f64> {
    let migrations = clustering.stats().migrations.clone();
    let running = migrations.iter().filter(|it| it.state == MigrationState::Running);
    let (retrying, smooth): (Vec<_>, Vec<_>) = running.partition(|it| !it.error.is_empty());
    let has_failed = migrations.first().is_some_and(|it| it.state == MigrationState::Failed);
    one([("running", smooth.len() as f64), ("retrying", retrying.len() as f64), ("failed", has_failed.into())])
}

fn address(node: &Node) -> String {
    format!("{}:{}", node.host(), node.port)
}

/// Samples for each node that has reported its health, with its address as the first label.
fn by_node(clustering: &Clustering, values: fn(&Health) -> Labeled<f64>) -> Labeled<f64> {
    let (cluster_state, healths) = (clustering.cluster_state(), clustering.stats().healths.clone());
    let mut all = Vec::new();
    for node in cluster_state.view.nodes().iter().filter(|node| !node.is_down) {
        let own = healths.get(&node.id).into_iter().flat_map(values);
        all.extend(own.map(|(labels, value)| ([vec![address(node)], labels].concat(), value)));
    }
    all
}
