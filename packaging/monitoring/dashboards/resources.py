"""The views of memory, CPUs and disks."""

from panels import Row, dashboard, graph, quantile, rate

CORE = "{{instance}} core {{core}}"
CORE_LOAD = rate("pinion_core_cpu_seconds_total", "instance, core")

MEMORY = [
    [
        graph("Memory", "bytes", "The sum over the selected servers.",
              {"used": "sum(pinion_memory_used_bytes)", "resident": "sum(pinion_memory_resident_bytes)",
               "maxmemory": "sum(pinion_memory_limit_bytes)"}),
        graph("Share of maxmemory", "percentunit", "A cache that evicts normally stays near 100%.",
              {"{{instance}}": "pinion_memory_used_bytes / (pinion_memory_limit_bytes > 0)"}),
        graph("Memory by purpose", "bytes", "Live items, dead items that await compaction, and bookkeeping.",
              {"{{part}}": "sum by (part) (pinion_memory_part_bytes)"}, stacked=True),
    ],
]

EVICTION = [
    [
        graph("Evictions", "ops", "Keys evicted because of maxmemory.",
              {"{{instance}}": rate("pinion_evicted_keys_total", "instance")}, stacked=True),
        graph("Reclaim", "ops", "Items kept because they were accessed, items moved, and attempts that freed nothing.",
              {"kept": rate("pinion_kept_items_total"), "compacted": rate("pinion_compacted_items_total"),
               "stalls": rate("pinion_reclaim_stalls_total")}),
    ],
    [
        graph("Keys", "short", "Keys in memory, including those on replicas.",
              {"all": "sum(pinion_keys)", "with a TTL": "sum(pinion_keys_with_deadline)"}),
        graph("Expirations", "ops", "Keys removed because their TTL elapsed.",
              {"{{instance}}": rate("pinion_expired_keys_total", "instance")}, stacked=True),
        graph("Expiry delay", "s", "From a key's expiry to its removal, on the slowest server.",
              {"p50": "max(pinion_expiry_lag_p50_seconds)", "p99": "max(pinion_expiry_lag_p99_seconds)"}),
    ],
]

CORES = [
    [
        graph("Load by core", "percentunit", "The CPU time of each event loop.", {CORE: CORE_LOAD}),
        graph("Requests by core", "reqps", "Requests that each core executed, for clients of any core.",
              {CORE: rate("pinion_core_commands_total", "instance, core")}),
        graph("Hand-offs by core", "reqps", "Requests that each core sent to the core that owns their key.",
              {CORE: rate("pinion_core_handoffs_total", "instance, core")}),
    ],
    [
        graph("Cores and CPUs", "short", "Fewer cores than CPUs leaves capacity unused.",
              {"CPUs available": "sum(pinion_cpus_available)", "cores": "sum(pinion_cores)",
               "CPUs busy": rate("pinion_cpu_seconds_total"), "cores overloaded": "sum(pinion_overloaded_cores)"}),
        graph("Event loop ticks", "s", "99th percentile. A long tick delays all clients of its core.",
              {"{{instance}}": quantile(0.99, "pinion_tick_duration_seconds", "instance")}),
        graph("Remote memory", "bytes", "Memory that is on another NUMA node than its core.",
              {"{{instance}}": "sum by (instance) (pinion_core_memory_remote_bytes)"}),
    ],
]

SSD = [
    [
        graph("SSD lookups", "ops", "Hits on the disk or in a write buffer, and misses.",
              {"hits: {{where}}": rate("pinion_l2_hits_total", "where"), "misses": rate("pinion_l2_misses_total")},
              stacked=True),
        graph("SSD read time", "s", "Mean latency of recent disk reads.",
              {"{{instance}}": "pinion_l2_disk_read_seconds"}),
        graph("SSD writes", "Bps", "The ratio of the two is the write amplification.",
              {"written": rate("pinion_l2_written_bytes_total"), "admitted": rate("pinion_l2_admitted_bytes_total")}),
    ],
    [
        graph("SSD admission", "ops", "Evicted items that the tier took, and why it refused others.",
              {"admitted": rate("pinion_l2_admitted_total"), "{{reason}}": rate("pinion_l2_refused_total", "reason")}),
        graph("SSD errors", "ops", "I/O errors, and items dropped as stale, mismatched or corrupt.",
              {"I/O errors": rate("pinion_l2_errors_total"), "{{guard}}": rate("pinion_l2_guards_total", "guard")}),
        graph("SSD state", "short", "Both should be 0.",
              {"shards disabled": "sum(pinion_l2_shards_off)", "cores overloaded": "sum(pinion_l2_overloaded_cores)"}),
    ],
]

PERSISTENCE = [
    [
        graph("Disk use", "percentunit", "The file system of dir.",
              {"{{instance}}": "pinion_disk_used_bytes / (pinion_disk_used_bytes + pinion_disk_available_bytes)"}),
        graph("AOF size", "bytes", "It shrinks with each rewrite.",
              {"{{instance}}": "pinion_aof_size_bytes and pinion_aof_enabled == 1"}),
        graph("Snapshot age", "s", "Time since the last successful snapshot.",
              {"{{instance}}": "time() - (pinion_snapshot_saved_timestamp_seconds > 0)"}),
        graph("Failing saves", "short", "Servers on which the last attempt failed.",
              {"snapshot": "sum(pinion_snapshot_failed)", "AOF write": "sum(pinion_aof_write_failed)",
               "AOF rewrite": "sum(pinion_aof_rewrite_failed)"}),
    ],
]

DASHBOARD = dashboard(
    "pinion-resources",
    "Pinion resources",
    "Memory, eviction and expiry, cores, the SSD tier and persistence.",
    [
        Row("Memory", MEMORY),
        Row("Eviction and expiry", EVICTION),
        Row("Cores", CORES),
        Row("SSD", SSD),
        Row("Persistence", PERSISTENCE),
    ],
)
