"""The views of what clients experience."""

from panels import Row, dashboard, graph, heat_map, percentiles, quantile, rate, severities, stat, verdict

DURATION = "pinion_command_duration_seconds"
RESPONSE = "pinion_response_duration_seconds"
HITS = 'pinion_reads_total{result=~"memory|ssd"}'
HIT_RATIO = f"{rate(HITS)} / {rate('pinion_reads_total')}"

OVERVIEW = [
    [
        verdict("Verdict", "The worst problem that any server reports. A server that is down reports none.",
                "max(pinion_problem)"),
        stat("Servers down", "none", "Targets that do not answer scrapes.",
             "count(up) - sum(up)", {None: "green", 1: "red"}),
        stat("Requests", "reqps", "Requests over both protocols.", rate("pinion_commands_total")),
        stat("Hit ratio", "percentunit", "Reads served from memory or the SSD.", HIT_RATIO),
        stat("p99", "s", "99th percentile of the time in the server, with queueing.", quantile(0.99, RESPONSE)),
        stat("Keys", "short", "Keys in the memory of primaries.",
             "sum(pinion_keys and on (instance) pinion_replication_is_replica == 0)"),
    ],
    [
        severities("Problems", "Empty while there are none. Each ID is a heading in the runbooks.",
                   {"{{problem}}": "max by (problem) (pinion_problem) > 0"}),
        severities("Servers", "The worst problem of each server. One that does not answer is critical.",
                   {"{{instance}}": "max by (instance) (pinion_problem or (up == 0) + 3)"}),
    ],
    [
        graph("Requests by server", "reqps", "Requests over both protocols.",
              {"{{instance}}": rate("pinion_commands_total", "instance")}, stacked=True),
        graph("Requests by command", "reqps", "The ten most frequent commands, and all memcached requests.",
              {"{{command}}": f"topk(10, {rate('pinion_command_calls_total', 'command')})",
               "memcached": rate("pinion_memcached_requests_total")}),
        graph("Network", "Bps", "Traffic with clients.",
              {"received": rate("pinion_received_bytes_total"), "sent": rate("pinion_sent_bytes_total")}),
    ],
]

HIT_RATIOS = [
    [
        graph("Hit ratio by server", "percentunit", "Reads served from memory or the SSD, over both protocols.",
              {"{{instance}}": f"{rate(HITS, 'instance')} / {rate('pinion_reads_total', 'instance')}"}),
        graph("Reads by result", "reqps", "The tier that served each read, or a miss.",
              {"{{result}}": rate("pinion_reads_total", "result")}, stacked=True),
        graph("Lookups by protocol", "ops", "Keys found and not found.",
              {"Redis hits": rate("pinion_keyspace_hits_total"),
               "Redis misses": rate("pinion_keyspace_misses_total"),
               "memcached hits": rate("pinion_memcached_hits_total"),
               "memcached misses": rate("pinion_memcached_misses_total")}),
    ],
]

LATENCY = [
    [
        graph("Response time", "s", "Time in the server, with queueing.", percentiles(RESPONSE)),
        heat_map("Response time distribution", "Requests per second, by time in the server.", RESPONSE),
    ],
    [
        graph("Execution time", "s", "Redis commands, without network and queueing.", percentiles(DURATION)),
        graph("Late ticks by cause", "percentunit", "The share of a core's time in ticks of 1 ms or longer.",
              {"{{cause}}": rate("pinion_late_seconds_total", "cause")}, stacked=True),
    ],
    [
        graph("Slowest commands", "s", "The five commands with the highest 99th percentile.",
              {"{{command}}": f"topk(5, {quantile(0.99, DURATION, 'command')} > 0)"}),
        graph("memcached execution time", "s", "memcached requests, without network and queueing.",
              percentiles("pinion_memcached_request_duration_seconds")),
        graph("Queueing", "s", "The longest wait of a client for its turn, in the 100 ms before each scrape.",
              {"{{instance}}": "pinion_queue_delay_seconds"}),
    ],
]

CLIENTS = [
    [
        graph("Clients", "short", "Open connections, and those among them in a special state.",
              {"connected": "sum(pinion_clients)", "blocked": "sum(pinion_blocked_clients)",
               "subscribed": "sum(pinion_pubsub_clients)", "tracking": "sum(pinion_tracking_clients)"}),
        graph("Share of maxclients", "percentunit", "New connections are refused at 100%.",
              {"{{instance}}": "pinion_clients / pinion_clients_limit"}),
        graph("Connections", "ops", "A high rate of accepted connections means that clients lack a pool.",
              {"accepted": rate("pinion_connections_total"),
               "refused": rate("pinion_connections_refused_total"),
               "evicted": rate("pinion_evicted_clients_total"),
               "closed at the output limit": rate("pinion_output_limit_closes_total")}),
    ],
]

HOT_KEYS = [
    [
        graph("Hottest key by server", "reqps", "Metrics contain no key names; HOTKEYS TOP shows them.",
              {"{{instance}}": 'pinion_hot_key_requests_per_second{rank="1"}'}),
        graph("Hot keys by rank", "reqps", "The highest rate on any server, for each of the eight hottest keys.",
              {"rank {{rank}}": "max by (rank) (pinion_hot_key_requests_per_second)"}),
        graph("Hot key handling", "ops", "Reads served from another core's copy, and keys over the alert threshold.",
              {"reads from copies": rate("pinion_copy_hits_total"), "alerts": rate("pinion_hot_key_alerts_total")}),
    ],
]

ERRORS = [
    [
        graph("Error replies", "ops", "By error code. In a cluster, MOVED is a redirect.",
              {"{{code}}": rate("pinion_error_replies_total", "code")}),
        graph("Refused requests", "ops", "Requests refused for lack of memory, under overload, or as malformed.",
              {"out of memory": rate("pinion_memory_refused_writes_total"),
               "overload": rate("pinion_overload_rejections_total"),
               "protocol errors": rate("pinion_protocol_errors_total")}),
    ],
    [
        graph("Denied access", "ops", "ACL LOG shows the users and addresses.",
              {kind: rate(f"pinion_acl_denied_{kind}_total")
               for kind in ["logins", "commands", "keys", "channels", "databases"]}),
        graph("TLS handshakes", "ops", "Completed handshakes include the resumed ones.",
              {"completed": rate("pinion_tls_handshakes_total"),
               "resumed": rate("pinion_tls_resumed_handshakes_total"),
               "failed": rate("pinion_tls_failed_handshakes_total")}),
        graph("Certificate lifetime", "s", "Time until the first certificate of each kind expires.",
              {"{{certificate}}": "min by (certificate) (pinion_tls_certificate_expires_in_seconds)"}),
    ],
]

DASHBOARD = dashboard(
    "pinion-service",
    "Pinion service",
    "Health, hit ratio, latency, clients, hot keys and errors.",
    [
        Row("Overview", OVERVIEW),
        Row("Hit ratio", HIT_RATIOS),
        Row("Latency", LATENCY),
        Row("Clients", CLIENTS),
        Row("Hot keys", HOT_KEYS),
        Row("Errors and security", ERRORS),
    ],
)
