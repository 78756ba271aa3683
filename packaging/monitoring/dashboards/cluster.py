"""The views of the links to other servers and to databases.

Every node reports its own view of the whole cluster, so those metrics are combined with max or min, not summed.
"""

from panels import Row, dashboard, graph, rate, stat

REPLICA = "{{replica}} of {{instance}}"
ZERO_IS_GOOD: dict[float | None, str] = {None: "green", 1: "red"}
STATEMENTS = "pinion_origin_statements_total"

REPLICATION = [
    [
        graph("Replica lag", "s", "The age of the oldest write that a replica has not acknowledged.",
              {REPLICA: "pinion_replication_replica_lag_seconds"}),
        graph("Replica lag in bytes", "bytes", "The part of the stream that a replica has not acknowledged.",
              {REPLICA: "pinion_replication_replica_lag_bytes"}),
        graph("Replicas", "short", "All replicas should have their link up.",
              {"all": "sum(pinion_replication_is_replica)", "link up": "sum(pinion_replication_link_up)",
               "in a full sync": "sum(pinion_replication_sync_in_progress)",
               "stopped": "sum(pinion_replication_stopped)"}),
    ],
    [
        graph("Replication traffic", "Bps", "Bytes sent to replicas, including snapshots.",
              {"{{instance}}": rate("pinion_replication_sent_bytes_total", "instance")}, stacked=True),
        graph("Syncs", "opm", "Repeated full syncs suggest that the backlog or the replica output limit is too small.",
              {"full": f"60 * {rate('pinion_replication_full_syncs_total')}",
               "partial": f"60 * {rate('pinion_replication_partial_syncs_total')}",
               "partial refused": f"60 * {rate('pinion_replication_partial_syncs_refused_total')}"}),
        graph("Replication memory", "bytes", "The backlog, and what is kept beyond it for lagging replicas.",
              {"backlog": "sum(pinion_replication_backlog_bytes)",
               "beyond the backlog": "sum(pinion_replication_lagging_bytes)"}, stacked=True),
    ],
]

RAFT = [
    [
        stat("Slots not served", "none", "Slots without an owner, or whose primary is down.",
             'max(sum by (instance) (pinion_cluster_slots{state!="served"}))', ZERO_IS_GOOD),
        stat("Nodes down", "none", "Nodes that the cluster has marked as down.",
             'max(sum by (instance) (pinion_cluster_nodes{state="down"}))', ZERO_IS_GOOD),
        stat("Nodes without a lease", "none", "Nodes that have not heard from a leader with a majority.",
             "sum(1 - pinion_cluster_has_lease)", ZERO_IS_GOOD),
        stat("Shards short of replicas", "none", "Shards with fewer live replicas than cluster-replicas.",
             "max(pinion_cluster_shards_missing_replicas)", {None: "green", 1: "orange"}),
        stat("Raft voters", "none", "More than half of them must be up.", "max(pinion_raft_voters)"),
        stat("Last loss window", "s", "Writes of this long before the last unplanned failover may have been lost.",
             "max(pinion_cluster_failover_loss_seconds)"),
    ],
    [
        graph("Raft leader", "none", "1 on the leader. Frequent changes suggest a slow disk, network or CPU.",
              {"{{instance}}": "pinion_raft_is_leader"}, stacked=True),
        graph("Raft commit time", "s", "99th percentile for the changes that each node proposed.",
              {"{{instance}}": "pinion_raft_commit_p99_seconds"}),
        graph("Failovers", "short", "The total since the cluster was formed.",
              {"{{kind}}": "max by (kind) (pinion_cluster_failovers_total)"}),
    ],
    [
        graph("Node health", "none", "From 100 down to 0. At 50 or less, a node is degraded.",
              {"{{node}}": "min by (node) (pinion_cluster_node_score)"}),
        graph("Slots by server", "none", "A failover or a migration shows as a shift between servers.",
              {"{{instance}}": "pinion_cluster_own_slots"}, stacked=True),
        graph("Slots to migrate", "none", "Slots that each node still has to hand over.",
              {"{{node}}": "max by (node) (pinion_cluster_node_slots_to_move)"}, stacked=True),
    ],
]

ORIGINS = [
    [
        graph("Origin reads", "reqps", "Reads of each origin's keys, by outcome. A miss waits for the database.",
              {"{{origin}} {{kind}}": rate("pinion_origin_reads_total", "origin, kind")}, stacked=True),
        graph("Database statements", "ops", "One query can fetch many keys.",
              {"{{origin}} {{kind}}": rate(STATEMENTS, "origin, kind"),
               "{{origin}} slow": rate("pinion_origin_slow_queries_total", "origin")}),
        graph("Statement time", "s", "The mean duration.",
              {"{{origin}}": f"{rate('pinion_origin_query_seconds_total', 'origin')} / {rate(STATEMENTS, 'origin')}"}),
    ],
    [
        graph("Database failures", "ops", "Requests that failed, timed out or were refused.",
              {"{{origin}} {{kind}}": rate("pinion_origin_failures_total", "origin, kind")}),
        graph("Change feed lag", "s", "Time since the feed was last known to be current, on the slowest server.",
              {"{{origin}}": "max by (origin) (pinion_origin_lag_seconds)"}),
        graph("Origin state", "short", "Servers whose circuit breaker is open, or whose change feed is behind.",
              {"{{origin}} failing": "sum by (origin) (pinion_origin_failing)",
               "{{origin}} behind": "sum by (origin) (pinion_origin_behind)"}),
    ],
]

DASHBOARD = dashboard(
    "pinion-cluster",
    "Pinion cluster and origins",
    "Replication, Raft and failovers, and read-through origins.",
    [Row("Replication", REPLICATION), Row("Raft and failovers", RAFT), Row("Origins", ORIGINS)],
)
